//! The routes under `/config`, `/mode` and `/contexts`.

use axum::{http::StatusCode, response::IntoResponse as _};
use ottla_core::security::{Operation, Resource};
use serde::{Deserialize, de::DeserializeOwned};
use serde_json::Value;

use super::{
    call::Call,
    response::{Reply, json},
};
use crate::{
    error::{ApiError, code},
    state::{
        Command, Config, DEFAULT_CONTEXT, Level, Mode, ModeBody, Patch, State, context_of,
        describe, name_of, qualify,
    },
};

const MODES: &str = "READWRITE, READONLY, READONLY_OVERRIDE or IMPORT";
/// The level's name in `PUT /config`.
const LEVEL_IN_UPDATE: &str = "compatibility";
/// Its name in a record and in a response to GET, which PUT also accepts.
const LEVEL: &str = "compatibilityLevel";

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct ModeUpdate {
    mode: Option<String>,
}

/// Reads the name of an enum's variant, in any case.
fn variant<T: DeserializeOwned>(name: &str) -> Option<T> {
    serde_json::from_value(Value::String(name.to_ascii_uppercase())).ok()
}

/// The scope in the path, once the caller's right on it is checked.
fn authorized_scope(call: &Call, operation: Operation) -> Result<String, ApiError> {
    let scope = call.subject();
    call.catalog.authorize_scope(&call.caller, operation, &scope)?;
    Ok(scope)
}

fn scope_to_change(call: &Call, action: &str) -> Result<String, ApiError> {
    call.audit(format!("{action} of {}", describe(&call.subject())));
    authorized_scope(call, Operation::AlterConfigs)
}

/// Whether the request falls back to inherited settings.
fn inherits(call: &Call) -> bool {
    call.segment("subject").is_none() || call.subject().is_empty() || call.flag("defaultToGlobal")
}

fn not_set(code: u32, setting: &str, scope: &str) -> ApiError {
    let scope = describe(scope);
    ApiError::new(code, format!("No {setting} is set for {scope}; add defaultToGlobal=true"))
}

/// A scope's own config. Clients expect a level, so an absent one is inherited.
fn own_config(state: &State, scope: &str) -> Option<Config> {
    let mut own = state.own_config(scope)?.clone();
    own.compatibility_level = state.config(scope).compatibility_level;
    Some(own)
}

pub(super) async fn config(call: Call) -> Reply {
    let scope = authorized_scope(&call, Operation::DescribeConfigs)?;
    let state = call.catalog.latest().await?;
    let config =
        if inherits(&call) { Some(state.config(&scope)) } else { own_config(&state, &scope) };
    json(&config.ok_or_else(|| not_set(code::CONFIG_NOT_FOUND, "config", &scope))?)
}

pub(super) async fn update_config(call: Call) -> Reply {
    let scope = scope_to_change(&call, "change the config")?;
    let mut patch: Patch = call.json().await?;
    let names = [patch.remove(LEVEL_IN_UPDATE), patch.remove(LEVEL)];
    if let Some(name) = names.into_iter().flatten().min_by_key(Value::is_null) {
        let level = (!name.is_null()).then(|| name.as_str().unwrap_or_default().parse::<Level>());
        let level = level.transpose()?;
        if let Some(level) = level {
            call.audit(format!("set the level of {} to {level}", describe(&scope)));
        }
        patch.insert(LEVEL.to_owned(), serde_json::json!(level));
    }
    let mut patch = Config::check_patch(&scope, patch)?;
    call.catalog.submit(&Command::PatchConfig { scope, patch: patch.clone() }).await?;
    if let Some(level) = patch.remove(LEVEL) {
        patch.insert(LEVEL_IN_UPDATE.to_owned(), level);
    }
    patch.retain(|_, value| !value.is_null());
    json(&patch)
}

/// The settings that a deletion removes. A context or the registry always has some.
fn previous<T>(scope: &str, own: Option<T>, inherited: T) -> Result<T, ApiError> {
    let inherited = name_of(scope).is_empty().then_some(inherited);
    own.or(inherited).ok_or_else(|| ApiError::subject_not_found(scope))
}

pub(super) async fn delete_config(call: Call) -> Reply {
    let scope = scope_to_change(&call, "delete the config")?;
    let state = call.catalog.latest().await?;
    let config = previous(&scope, own_config(&state, &scope), state.config(&scope))?;
    call.catalog.submit(&Command::DeleteConfig { scope }).await?;
    json(&config)
}

pub(super) async fn mode(call: Call) -> Reply {
    let scope = authorized_scope(&call, Operation::DescribeConfigs)?;
    let state = call.catalog.latest().await?;
    let mode = if inherits(&call) { Some(state.mode(&scope)) } else { state.own_mode(&scope) };
    json(&ModeBody { mode: mode.ok_or_else(|| not_set(code::MODE_NOT_FOUND, "mode", &scope))? })
}

pub(super) async fn set_mode(call: Call) -> Reply {
    let scope = scope_to_change(&call, "change the mode")?;
    let name = call.json::<ModeUpdate>().await?.mode.unwrap_or_default();
    let invalid = || ApiError::new(code::INVALID_MODE, format!("Invalid mode; use {MODES}"));
    let mode = variant(&name).ok_or_else(invalid)?;
    // An import chooses IDs, so it could use up those that all subjects of a context share.
    if mode == Mode::Import {
        call.catalog.authorize_resource(
            &call.caller,
            Operation::AlterConfigs,
            Resource::CLUSTER,
        )?;
    }
    call.audit(format!("set the mode of {} to {name}", describe(&scope)));
    call.catalog.submit(&Command::SetMode { scope, mode, force: call.flag("force") }).await?;
    json(&ModeBody { mode })
}

pub(super) async fn delete_mode(call: Call) -> Reply {
    let scope = scope_to_change(&call, "delete the mode")?;
    let state = call.catalog.latest().await?;
    let mode = previous(&scope, state.own_mode(&scope), state.mode(&scope))?;
    call.catalog.submit(&Command::DeleteMode { scope }).await?;
    json(&ModeBody { mode })
}

/// The default context, and those in which the caller may describe something.
pub(super) async fn contexts(call: Call) -> Reply {
    let state = call.catalog.latest().await?;
    call.offload(move |call| {
        let visible = state.named_contexts().filter(|context| {
            let scope = qualify(context, "");
            let mut subjects = state.subjects_with_prefix(&scope);
            call.allows(Operation::Describe, &scope)
                || subjects.any(|subject| call.allows(Operation::Describe, subject))
        });
        let prefix = call.parameter("contextPrefix").unwrap_or_default();
        let all = [DEFAULT_CONTEXT.to_owned()].into_iter().chain(visible);
        json(&call.page(all.filter(|context| context.starts_with(prefix)))?)
    })
    .await
}

pub(super) async fn delete_context(call: Call) -> Reply {
    call.audit(format!("delete context {:?}", call.context()));
    let scope = authorized_scope(&call, Operation::AlterConfigs)?;
    call.catalog.submit(&Command::DeleteContext { context: context_of(&scope).into() }).await?;
    Ok(StatusCode::NO_CONTENT.into_response())
}
