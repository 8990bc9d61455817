//! Decodes keys and values for the message browser.

use std::{collections::BTreeMap, net::IpAddr, sync::Arc, time::Duration};

use bytes::Bytes;
use ottla_console::tools::Decoded;
use ottla_core::{http::Caller, security::CallerIdentity};
use ottla_registry::{
    catalog::Catalog,
    state::{State, Version},
};
use ottla_schema::{
    error::{ApiError, code},
    format::{Format, Schema, plain::JsonStyle},
    subject::DEFAULT_CONTEXT,
    to_partial_json,
    wire::{Frame, SchemaId},
};
use parking_lot::Mutex;
use tokio::time::{Instant, timeout};

use super::{
    browse::{READ_TIMEOUT, timed_out},
    external::OUTPUT_BYTES,
};

/// How long a failed lookup is remembered.
const FAILURE_LIFETIME: Duration = Duration::from_secs(5);
const FAILURES_MAX: usize = 1_024;

/// A caller, its address and a schema ID.
type Lookup = (CallerIdentity, IpAddr, SchemaId);

/// The name of a format in the console's API.
pub(super) const fn format_name(format: Format) -> &'static str {
    match format {
        Format::Avro => "avro",
        Format::Json => "json-schema",
        Format::Protobuf => "protobuf",
    }
}

/// A masked view shows no cause, because one could quote hidden data.
fn decode_for_mask(
    schema: &Schema,
    header: Option<&[u8]>,
    data: &[u8],
) -> Result<(Format, String), ApiError> {
    let payload = Frame::read(header, data).ok().and_then(|it| it.payload(schema.format()).ok());
    let json = payload.and_then(|payload| to_partial_json(schema, &payload).ok());
    let json = json.filter(|json| json.len() <= OUTPUT_BYTES);
    let undecodable = || ApiError::new(code::UNPROCESSABLE, "The data cannot be decoded");
    Ok((schema.format(), json.ok_or_else(undecodable)?))
}

/// Remembers failed lookups. Otherwise each record with an unknown ID would cost a quorum read, and
/// each with a forbidden one an audit event.
#[derive(Debug, Default)]
pub(super) struct Decoder {
    failures: Mutex<BTreeMap<Lookup, (Instant, ApiError)>>,
}

impl Decoder {
    pub(super) async fn decode(
        &self,
        catalog: &Catalog,
        caller: &Caller,
        header: Option<Bytes>,
        data: Bytes,
        style: JsonStyle,
    ) -> Result<Option<Decoded>, ApiError> {
        let Ok(Frame { id, .. }) = Frame::read(header.as_deref(), &data) else { return Ok(None) };
        let (state, version) = self.authorized(catalog, caller, id).await?;
        let (format, json) = if caller.is_masked {
            let schema = catalog.parsed(&state, &version).await?;
            catalog.run(move || decode_for_mask(&schema, header.as_deref(), &data)).await??
        } else {
            catalog.decode(&state, &version, header, data, style).await?
        };
        Ok(Some(Decoded { format: format_name(format), schema_id: version.id, json }))
    }

    /// A version with the schema, if the caller may read it.
    async fn authorized(
        &self,
        catalog: &Catalog,
        caller: &Caller,
        id: SchemaId,
    ) -> Result<(Arc<State>, Version), ApiError> {
        let lookup = (caller.identity.clone(), caller.address.ip(), id);
        if let Some((at, error)) = self.failures.lock().get(&lookup)
            && at.elapsed() < FAILURE_LIFETIME
        {
            return Err(error.clone());
        }
        let find = async {
            // An ID never changes its meaning, so a soft-deleted one needs no quorum read either.
            let state = match catalog.store().local() {
                Ok(state) if state.versions_named(DEFAULT_CONTEXT, id).next().is_some() => state,
                _ => timeout(READ_TIMEOUT, catalog.latest()).await.map_err(|_| timed_out())??,
            };
            let version = catalog.authorize_named(caller, &state, DEFAULT_CONTEXT, id)?.clone();
            Ok((state, version))
        };
        find.await.inspect_err(|error: &ApiError| {
            let mut failures = self.failures.lock();
            if failures.len() >= FAILURES_MAX {
                failures.clear();
            }
            failures.insert(lookup, (Instant::now(), error.clone()));
        })
    }
}
