//! The routes under `/subjects` and `/compatibility`.

use std::{collections::BTreeSet, sync::Arc};

use ottla_core::security::Operation;
use ottla_schema::protobuf::is_descriptor;
use serde_json::json;

use super::{
    body::{self, Identity},
    call::Call,
    response::{Reply, SchemaBody, array, formatted, in_format, json, raw, version_reply},
};
use crate::{
    error::{ApiError, code},
    state::{Command, LATEST, SchemaRequest, Seen, State, TaggedRequest, to_json},
};

pub(super) async fn list(call: Call) -> Reply {
    let state = call.catalog.latest().await?;
    call.offload(move |call| {
        let subjects = call.matching_subjects(&state, Operation::Describe).into_iter();
        let listed = subjects.filter(|subject| call.lists(!state.is_live(subject)));
        array(call.page(listed)?, |subject| to_json(&&**subject))
    })
    .await
}

pub(super) async fn versions(call: Call) -> Reply {
    let (state, subject) = call.open(Operation::Describe).await?;
    state.check_exists(&subject, call.lists(true))?;
    let (live, deleted) = (call.lists(false), call.lists(true));
    let listed =
        state.versions(&subject).filter(|found| if found.deleted { deleted } else { live });
    let sign = if call.flag("deletedAsNegative") { -1 } else { 1 };
    json(&call.page(
        listed.map(|found| found.version.saturating_mul(if found.deleted { sign } else { 1 })),
    )?)
}

pub(super) async fn version(call: Call) -> Reply {
    let (state, subject) = call.open(Operation::Read).await?;
    let version = state.select(&subject, call.version()?, call.flag("deleted"))?;
    version_reply(&call, &state, version).await
}

pub(super) async fn text(call: Call) -> Reply {
    let (state, subject) = call.open(Operation::Read).await?;
    let version = state.select(&subject, call.version()?, call.flag("deleted"))?;
    raw(&formatted(&call, &state, version).await?)
}

pub(super) async fn referenced_by(call: Call) -> Reply {
    let (state, subject) = call.open(Operation::Read).await?;
    call.offload(move |call| {
        let referrers = state.referrers(state.select(&subject, call.version()?, true)?);
        let listed = referrers.filter(|found| {
            call.lists(found.deleted) && call.allows(Operation::Describe, &found.subject)
        });
        json(&call.page(listed.map(|found| found.id).collect::<BTreeSet<_>>().into_iter())?)
    })
    .await
}

/// The latest version whose metadata has every `key` with its `value`.
pub(super) async fn with_metadata(call: Call) -> Reply {
    let (state, subject) = call.open(Operation::Read).await?;
    let deleted = call.flag("deleted");
    state.check_exists(&subject, deleted)?;
    let wanted: Vec<_> = call.parameters("key").zip(call.parameters("value")).collect();
    if call.parameters("key").count() != call.parameters("value").count() {
        return Err(ApiError::new(code::BAD_REQUEST, "Give one value for each key"));
    }
    let found = state.versions(&subject).rfind(|found| {
        let contract = &found.schema.contract;
        (deleted || !found.deleted)
            && wanted.iter().all(|(key, value)| contract.property(key) == Some(*value))
    });
    version_reply(&call, &state, found.ok_or_else(|| not_under(&subject))?).await
}

fn not_under(subject: &str) -> ApiError {
    ApiError::new(code::SCHEMA_NOT_FOUND, format!("Schema not found under subject '{subject}'"))
}

pub(super) async fn register(call: Call) -> Reply {
    let subject = call.subject();
    call.audit(format!("register a schema under subject {subject:?}"));
    // Before the body is parsed, so that a caller without rights costs little.
    call.catalog.authorize(&call.caller, Operation::Write, &subject)?;
    let ((tagged, identity), normalize) = (body::read(&call).await?, call.flag("normalize"));
    let request = if tagged.edits_tags() {
        let (state, subject) = call.open(Operation::Write).await?;
        prepare(&call, &state, &subject, tagged).await?
    } else {
        tagged.request
    };
    let sent_descriptor = call.is_extended && request.schema.as_deref().is_some_and(is_descriptor);
    let version = call.catalog.register(&call.caller, &subject, request, normalize).await?;
    identity.compare(&call, Some(&version));
    let (subject, number, id) = (&version.subject, version.version, version.id);
    call.audit(format!("register schema {id} as version {number} of subject {subject:?}"));
    if !call.is_extended {
        return json(&json!({ "id": id }));
    }
    // The version may have inherited its text, metadata or rules.
    if !call.allows(Operation::Read, subject) {
        return json(&json!({ "id": id, "version": number, "guid": version.guid.to_string() }));
    }
    // Java takes its message indexes from this text. Python caches it for its deserializer, which
    // parses only descriptors.
    let mut text = call.catalog.text(&version).await?;
    if sent_descriptor && let Ok(state) = call.catalog.latest().await {
        // The registration has succeeded, even if a mirrored schema has no descriptor.
        text = in_format(&call, &state, &version, Some("serialized")).await.unwrap_or(text);
    }
    json(&SchemaBody::version(&version, &text, true))
}

/// Checks a request's sizes and the rights on its references, and applies its tags.
async fn prepare(
    call: &Call,
    state: &Arc<State>,
    subject: &str,
    tagged: TaggedRequest,
) -> Result<SchemaRequest, ApiError> {
    let (catalog, caller) = (call.catalog.clone(), call.caller.clone());
    let (state, subject) = (Arc::clone(state), subject.to_owned());
    let check = move || {
        tagged.request.check()?;
        catalog.authorize_references(&caller, &state, &subject, &tagged.request.references)?;
        state.apply_tags(&subject, tagged)
    };
    call.catalog.run(check).await?
}

/// The schema of a lookup or a compatibility check.
async fn schema_request(
    call: &Call,
    state: &Arc<State>,
    subject: &str,
) -> Result<(SchemaRequest, Identity), ApiError> {
    let (tagged, identity) = body::read(call).await?;
    let request = prepare(call, state, subject, tagged).await?;
    Ok((SchemaRequest { id: None, version: None, ..request }, identity))
}

pub(super) async fn look_up(call: Call) -> Reply {
    let (state, subject) = call.open(Operation::Read).await?;
    let (deleted, normalize) = (call.flag("deleted"), call.flag("normalize"));
    state.check_exists(&subject, deleted)?;
    let (request, identity) = schema_request(&call, &state, &subject).await?;
    let (catalog, searched) = (call.catalog.clone(), Arc::clone(&state));
    let search = move || {
        let candidate = catalog.candidate(&searched, &subject, &request, normalize)?;
        searched.look_up(&candidate, deleted).cloned().ok_or_else(|| not_under(&subject))
    };
    let version = call.catalog.run(search).await??;
    identity.compare(&call, Some(&version));
    version_reply(&call, &state, &version).await
}

/// Checks a schema against the version in the path, or against those that the level selects.
pub(super) async fn check(call: Call) -> Reply {
    let is_verbose = call.flag("verbose");
    let messages = match incompatibilities(call).await {
        Err(error) if is_verbose && error.code == code::INVALID_SCHEMA => vec![error.message],
        other => other?,
    };
    if is_verbose {
        json(&json!({ "is_compatible": messages.is_empty(), "messages": messages }))
    } else {
        json(&json!({ "is_compatible": messages.is_empty() }))
    }
}

async fn incompatibilities(call: Call) -> Result<Vec<String>, ApiError> {
    let (state, subject) = call.open(Operation::Write).await?;
    let (request, identity) = schema_request(&call, &state, &subject).await?;
    identity.compare(&call, None);
    call.offload(move |call| {
        let only = match call.segment("version").map(|_| call.version()).transpose()? {
            None => None,
            // A subject without versions accepts any schema.
            Some(LATEST) => state.latest(&subject),
            Some(number) => {
                let found = state.version(&subject, number).filter(|found| !found.deleted);
                Some(found.ok_or_else(|| {
                    let message =
                        format!("Version {number} not found. Subject '{subject}' lacks it.");
                    ApiError::new(code::VERSION_NOT_FOUND, message)
                })?)
            }
        };
        let candidate = state.candidate(&subject, &request, call.flag("normalize"))?;
        candidate.check_new()?;
        Ok(state.incompatibilities(&candidate, only))
    })
    .await
}

const fn deletion(permanent: bool) -> &'static str {
    if permanent { "permanently delete" } else { "soft-delete" }
}

pub(super) async fn delete(call: Call) -> Reply {
    let permanent = call.flag("permanent");
    call.audit(format!("{} subject {:?}", deletion(permanent), call.subject()));
    let (state, subject) = call.open(Operation::Delete).await?;
    call.audit(format!("{} subject {subject:?}", deletion(permanent)));
    json(&call.catalog.delete_subject(&state, subject, permanent).await?)
}

pub(super) async fn delete_version(call: Call) -> Reply {
    let permanent = call.flag("permanent");
    call.audit(format!("{} a version of subject {:?}", deletion(permanent), call.subject()));
    let (state, subject) = call.open(Operation::Delete).await?;
    let seen = Seen::of(&[state.deletable_version(&subject, call.version()?, permanent)?]);
    call.audit(format!("{} version {} of subject {subject:?}", deletion(permanent), seen.version));
    call.catalog.submit(&Command::DeleteVersion { subject, seen, permanent }).await?;
    json(&seen.version)
}
