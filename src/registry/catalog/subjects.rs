//! Operations on subjects for callers within the process, with the rights of the REST API.
//!
//! Subjects and scopes are qualified.

use bytes::Bytes;
use ottla_core::{
    http::Caller,
    security::{Operation, Resource},
};
use ottla_schema::{
    format::{
        Format,
        plain::{JsonError, JsonStyle},
    },
    wire::{self, Frame, SchemaId},
};

use super::Catalog;
use crate::{
    error::{ApiError, code},
    records::{DECODED_BYTES, STRUCTURED_BYTES},
    state::{
        Command, Config, LATEST, Level, Outcome, Patch, SchemaRequest, Seen, State, Version,
        is_global,
    },
};

fn unprocessable(message: String) -> ApiError {
    ApiError::new(code::UNPROCESSABLE, message)
}

impl Catalog {
    /// Checks a right on the settings of a subject, a context or the registry.
    pub(crate) fn authorize_scope(
        &self,
        caller: &Caller,
        operation: Operation,
        scope: &str,
    ) -> Result<(), ApiError> {
        let resource = if is_global(scope) { Resource::CLUSTER } else { Resource::subject(scope) };
        self.authorize_resource(caller, operation, resource)
    }

    /// The reasons why the subject's level rejects a schema. Checks the caller's rights.
    pub async fn check(
        &self,
        caller: &Caller,
        subject: &str,
        request: SchemaRequest,
    ) -> Result<Vec<String>, ApiError> {
        let (state, subject) = self.open_subject(caller, Operation::Write, subject).await?;
        let (catalog, caller) = (self.clone(), caller.clone());
        self.run(move || {
            request.check()?;
            catalog.authorize_references(&caller, &state, &subject, &request.references)?;
            let candidate = state.candidate(&subject, &request, false)?;
            candidate.check_new()?;
            Ok(state.incompatibilities(&candidate, None))
        })
        .await?
    }

    /// Sets the level of a scope, or lets it inherit one. Checks the caller's rights.
    pub async fn set_level(
        &self,
        caller: &Caller,
        scope: String,
        level: Option<Level>,
    ) -> Result<(), ApiError> {
        self.authorize_scope(caller, Operation::AlterConfigs, &scope)?;
        if level.is_none() {
            let state = self.latest().await?;
            let Some(mut rest) = state.own_config(&scope).cloned() else { return Ok(()) };
            if rest.compatibility_level.take().is_none() {
                return Ok(());
            }
            if rest == Config::default() {
                return self.submit(&Command::DeleteConfig { scope }).await.map(drop);
            }
        }
        let patch = Patch::from_iter([("compatibilityLevel".to_owned(), serde_json::json!(level))]);
        self.submit(&Command::PatchConfig { scope, patch }).await.map(drop)
    }

    /// Soft-deletes one version or all, and returns their numbers. Checks the caller's rights.
    pub async fn soft_delete(
        &self,
        caller: &Caller,
        subject: &str,
        version: Option<i32>,
    ) -> Result<Vec<i32>, ApiError> {
        let (state, subject) = self.open_subject(caller, Operation::Delete, subject).await?;
        let Some(version) = version else {
            return self.delete_subject(&state, subject, false).await;
        };
        let seen = Seen::of(&[state.deletable_version(&subject, version, false)?]);
        self.submit(&Command::DeleteVersion { subject, seen, permanent: false }).await?;
        Ok(vec![seen.version])
    }

    /// Returns the numbers of the deleted versions. The caller's rights must have been checked.
    pub(crate) async fn delete_subject(
        &self,
        state: &State,
        subject: String,
        permanent: bool,
    ) -> Result<Vec<i32>, ApiError> {
        let versions = state.deletable_versions(&subject, permanent)?;
        let command = Command::DeleteSubject { subject, seen: Seen::of(&versions), permanent };
        match self.submit(&command).await? {
            Outcome::Deleted(numbers) => Ok(numbers),
            // An earlier delivery of the command deleted them.
            _ => Ok(versions.iter().map(|found| found.version).collect()),
        }
    }

    /// Encodes JSON text with the latest version of a subject. Checks the caller's rights. It also
    /// returns a warning if the JSON probably does not mean what was typed.
    pub async fn encode(
        &self,
        caller: &Caller,
        subject: &str,
        json: &str,
        style: JsonStyle,
    ) -> Result<(Bytes, Option<String>), ApiError> {
        let (state, subject) = self.open_subject(caller, Operation::Read, subject).await?;
        if json.len() > STRUCTURED_BYTES {
            return Err(unprocessable(format!(
                "The JSON exceeds {} MiB; produce the record with a Kafka client",
                STRUCTURED_BYTES >> 20
            )));
        }
        let version = state.select(&subject, LATEST, false)?;
        let (schema, id, json) = (self.parsed(&state, version).await?, version.id, json.to_owned());
        self.run(move || {
            let encoded = schema.encode_typed_json(json.as_bytes(), style, None);
            let (payload, warning) = encoded.map_err(|error| {
                unprocessable(match error {
                    JsonError::Syntax(_) => format!("The text is not JSON: {error}"),
                    JsonError::Mismatch(_) => {
                        format!("The JSON does not match schema {id}: {error}")
                    }
                })
            })?;
            Ok((wire::join(id, &payload).into(), warning))
        })
        .await?
    }

    /// The version whose schema a record names, if the caller may read it.
    pub fn authorize_named<'a>(
        &self,
        caller: &Caller,
        state: &'a State,
        context: &str,
        id: SchemaId,
    ) -> Result<&'a Version, ApiError> {
        self.readable(caller, state.versions_named(context, id), id)
    }

    /// Converts a key or a value, with its schema ID header, to JSON text. The caller's rights must
    /// have been checked.
    pub async fn decode(
        &self,
        state: &State,
        version: &Version,
        header: Option<Bytes>,
        data: Bytes,
        style: JsonStyle,
    ) -> Result<(Format, String), ApiError> {
        let (schema, id) = (self.parsed(state, version).await?, version.id);
        self.run(move || {
            let frame = Frame::read(header.as_deref(), &data);
            let frame = frame.map_err(|error| unprocessable(format!("Invalid data: {error}")))?;
            let json = frame.payload(schema.format()).and_then(|it| schema.to_json(&it, style));
            let json = json.map_err(|error| {
                unprocessable(format!("The data does not match schema {id}: {error}"))
            })?;
            if json.len() > DECODED_BYTES {
                return Err(unprocessable(format!(
                    "The decoded JSON exceeds {} MiB; read the record with a Kafka client",
                    DECODED_BYTES >> 20
                )));
            }
            Ok((schema.format(), json))
        })
        .await?
    }
}
