//! The routes under `/schemas`: lookups by ID and GUID, and the list of all versions.

use std::{collections::BTreeSet, sync::Arc};

use ottla_core::security::Operation;
use ottla_schema::format::Format;
use serde_json::json;
use uuid::Uuid;

use super::{
    call::Call,
    response::{Reply, SchemaBody, array, formatted, json, raw},
};
use crate::{
    error::ApiError,
    state::{DEFAULT_CONTEXT, State, Version, context_of, name_of, qualify, to_json},
};

/// A version, and the state that has it.
struct Found {
    state: Arc<State>,
    version: Version,
}

/// What the path names.
#[derive(Clone, Copy)]
enum Name {
    Id(i32),
    Guid(Uuid),
}

impl Name {
    fn of(call: &Call) -> Result<Self, ApiError> {
        let id = call.segment("id").and_then(|id| id.parse().ok()).map(Self::Id);
        let guid = || call.segment("guid").and_then(|guid| guid.parse().ok()).map(Self::Guid);
        id.or_else(guid).ok_or_else(|| ApiError::schema_not_found(label(call)))
    }

    /// A schema may have two GUIDs. A response has the one that the request named.
    const fn guid(self, version: &Version) -> Uuid {
        match self {
            Self::Id(_) => version.guid,
            Self::Guid(guid) => guid,
        }
    }
}

fn label(call: &Call) -> &str {
    call.segment("id").or_else(|| call.segment("guid")).unwrap_or_default()
}

/// The `subject` parameter, which selects the context of an ID.
fn hint(call: &Call) -> String {
    qualify(call.context(), call.parameter("subject").unwrap_or_default())
}

/// The context of an ID. If the default context lacks it, another context may have it under a
/// subject with the hint's name.
fn context_of_id(state: &State, hint: &str, id: i32) -> String {
    let context = context_of(hint);
    let is_settled = context != DEFAULT_CONTEXT || name_of(hint).is_empty();
    if is_settled || state.schema(context, id).is_some() {
        return context.to_owned();
    }
    let other = state.named_contexts().find(|other| state.is_live_under(&qualify(other, hint), id));
    other.unwrap_or_else(|| context.to_owned())
}

/// A live version that this node has and that the caller may read.
fn find_local(call: &Call, name: Name) -> Option<Found> {
    let state = call.catalog.store().local().ok()?;
    let is_usable =
        |found: &&Version| !found.deleted && call.allows(Operation::Read, &found.subject);
    let version = match name {
        Name::Id(id) => state.versions_of_id(context_of(&hint(call)), id).find(is_usable),
        Name::Guid(guid) => state.versions_of_guid(guid).find(is_usable),
    };
    let version = version?.clone();
    Some(Found { state, version })
}

async fn find_latest(call: &Call, name: Name) -> Result<Found, ApiError> {
    let Call { catalog, caller, .. } = call;
    let state = catalog.latest().await?;
    let version = match name {
        Name::Id(id) => {
            let context = context_of_id(&state, &hint(call), id);
            catalog.readable(caller, state.versions_of_id(&context, id), id)
        }
        Name::Guid(guid) => catalog.readable(caller, state.versions_of_guid(guid), guid),
    };
    let version = version?.clone();
    Ok(Found { state, version })
}

async fn find(call: &Call) -> Result<Found, ApiError> {
    let name = Name::of(call)?;
    match find_local(call, name).filter(|_| !call.flag("fetchMaxId")) {
        Some(found) => Ok(found),
        None => find_latest(call, name).await,
    }
}

/// Serves lookups by ID and by GUID.
pub(super) async fn get(call: Call) -> Reply {
    let Found { state, version } = find(&call).await?;
    let text = formatted(&call, &state, &version).await?;
    let name = Name::of(&call)?;
    let mut body = match name {
        Name::Id(id) if call.is_extended => {
            let hint = hint(&call);
            let hinted = state.uses_under(&hint, id, false).last().filter(|hinted| {
                hinted.guid == version.guid && call.allows(Operation::Read, &hinted.subject)
            });
            SchemaBody::located(hinted.unwrap_or(&version), &text)
        }
        _ => SchemaBody::schema(&version, &text, call.is_extended),
    };
    body.guid = call.is_extended.then(|| name.guid(&version).to_string());
    body.max_id = call.flag("fetchMaxId").then(|| state.max_id(context_of(&version.subject)));
    json(&body)
}

pub(super) async fn text(call: Call) -> Reply {
    let Found { state, version } = find(&call).await?;
    raw(&formatted(&call, &state, &version).await?)
}

/// The listed versions that share `version`'s ID.
fn uses<'a>(call: &Call, state: &'a State, version: &Version) -> impl Iterator<Item = &'a Version> {
    let uses = state.versions_of_id(context_of(&version.subject), version.id);
    uses.filter(|found| {
        call.lists(found.deleted) && call.allows(Operation::Describe, &found.subject)
    })
}

pub(super) async fn subjects_of_id(call: Call) -> Reply {
    let Found { state, version } = find_latest(&call, Name::of(&call)?).await?;
    call.offload(move |call| {
        let subjects = uses(call, &state, &version).map(|found| found.subject.to_string());
        array(call.page(subjects.collect::<BTreeSet<_>>().into_iter())?, to_json)
    })
    .await
}

pub(super) async fn versions_of_id(call: Call) -> Reply {
    let Found { state, version } = find_latest(&call, Name::of(&call)?).await?;
    call.offload(move |call| {
        let slots =
            uses(call, &state, &version).map(|used| (used.subject.to_string(), used.version));
        array(call.page(slots)?, |(subject, version)| {
            to_json(&json!({ "subject": subject, "version": version }))
        })
    })
    .await
}

pub(super) async fn ids_of_guid(call: Call) -> Reply {
    let Found { state, version } = find_latest(&call, Name::of(&call)?).await?;
    call.offload(move |call| {
        let uses = state.versions_of_guid(Name::of(call)?.guid(&version));
        let uses = uses.filter(|found| call.allows(Operation::Read, &found.subject));
        let ids = uses.map(|found| (context_of(&found.subject).to_owned(), found.id));
        array(call.page(ids.collect::<BTreeSet<_>>().into_iter())?, |(context, id)| {
            to_json(&json!({ "context": context, "id": id }))
        })
    })
    .await
}

pub(super) async fn types(_: Call) -> Reply {
    json(&[Format::Json, Format::Protobuf, Format::Avro])
}

pub(super) async fn list(call: Call) -> Reply {
    let state = call.catalog.latest().await?;
    call.offload(move |call| {
        let (is_extended, latest_only) = (call.is_extended, call.flag("latestOnly"));
        let subjects = call.matching_subjects(&state, Operation::Read);
        let versions = subjects.iter().flat_map(|subject| {
            let listed = || state.versions(subject).filter(|found| call.lists(found.deleted));
            let first = listed().next_back().filter(|_| latest_only).map(|last| last.version);
            listed().filter(move |found| first.is_none_or(|first| found.version == first))
        });
        let has_rule = |version: &&Arc<Version>| {
            let rules = version.schema.contract.rule_set.as_ref();
            let wanted = call.parameter("ruleType");
            wanted.is_none_or(|wanted| rules.is_some_and(|rules| rules.has_type(wanted)))
        };
        let page = call.page(versions.filter(has_rule).cloned())?.into_iter();
        let page = page.map(|version| (call.catalog.text_in(&state, &version), version));
        array(page.collect(), move |(text, version)| {
            to_json(&SchemaBody::version(version, text, is_extended))
        })
    })
    .await
}
