//! Version 3 of the REST Proxy's produce API.
//!
//! A body is a sequence of JSON objects, each of which is one record. The response has one report
//! for each, in the same order, and a rejected record does not stop the others.

use std::{collections::BTreeMap, sync::Arc};

use ottla_client::{Delivery, Header, Record, TopicView};
use ottla_core::security::Operation;
use ottla_schema::{
    format::{Format, Schema, with_large_stack},
    wire::Part,
};
use serde::{Deserialize, Serialize, de::IgnoredAny};
use serde_json::{Value, json, value::RawValue};

use super::{
    call::{Call, JSON, Reply, reply},
    encode::{Budget, Encoding, RECORDS, Registered, Selector, decode_base64, too_large},
    failure::{bad_request, check_partition},
    produce_stream,
    sessions::Outgoing,
    text::{format_time, parse_time},
};
use crate::{
    error::{ApiError, code},
    state::{DEFAULT_CONTEXT, LATEST, context_of, qualify},
};

/// The different schemas that one body may name.
const SCHEMAS: usize = 100;
/// The message of one report, which may quote the record or a schema.
const MESSAGE_BYTES: usize = 1 << 10;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Item {
    id: Option<IgnoredAny>,
    partition_id: Option<i32>,
    headers: Option<Vec<HeaderItem>>,
    key: Option<Datum>,
    value: Option<Datum>,
    timestamp: Option<String>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct HeaderItem {
    name: String,
    /// In base64.
    value: Option<String>,
}

/// A key or a value.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Datum {
    #[serde(rename = "type")]
    kind: Option<Kind>,
    subject: Option<String>,
    subject_name_strategy: Option<Strategy>,
    #[serde(default, deserialize_with = "ottla_schema::quoted::deserialize")]
    schema_id: Option<i32>,
    #[serde(default, deserialize_with = "ottla_schema::quoted::deserialize")]
    schema_version: Option<i32>,
    schema: Option<String>,
    // Differs from Confluent: this selects a Protobuf message other than the first.
    message: Option<String>,
    data: Option<Box<RawValue>>,
}

#[derive(Clone, Copy, Serialize, Deserialize)]
#[serde(rename_all = "UPPERCASE")]
enum Kind {
    Binary,
    Json,
    String,
    Avro,
    JsonSchema,
    Protobuf,
}

#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Deserialize)]
enum Strategy {
    #[default]
    #[serde(rename = "TOPIC_NAME")]
    Topic,
    #[serde(rename = "RECORD_NAME")]
    Record,
    #[serde(rename = "TOPIC_RECORD_NAME")]
    TopicRecord,
}

impl Kind {
    const fn format(self) -> Option<Format> {
        match self {
            Self::Binary | Self::Json | Self::String => None,
            Self::Avro => Some(Format::Avro),
            Self::JsonSchema => Some(Format::Json),
            Self::Protobuf => Some(Format::Protobuf),
        }
    }

    fn of(encoding: &Encoding) -> Self {
        match encoding {
            Encoding::Binary => Self::Binary,
            Encoding::Json => Self::Json,
            Encoding::Text => Self::String,
            Encoding::Schema { registered, .. } => match registered.schema.format() {
                Format::Avro => Self::Avro,
                Format::Json => Self::JsonSchema,
                Format::Protobuf => Self::Protobuf,
            },
        }
    }
}

/// The members of a [`Datum`] that select its schema.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
struct Naming {
    /// `key` or `value`.
    part: &'static str,
    format: Option<Format>,
    subject: Option<String>,
    strategy: Option<Strategy>,
    id: Option<i32>,
    version: Option<i32>,
    text: Option<String>,
}

impl Naming {
    /// May parse the schema's text.
    fn selector(self, topic: &str) -> Result<Selector, ApiError> {
        if let (Some(id), None, None) = (self.id, self.version, &self.text) {
            let context = self.subject.as_deref().map_or(DEFAULT_CONTEXT, context_of).to_owned();
            return Ok(Selector::Id { context, id });
        }
        if self.id.is_some() || (self.version.is_some() && self.text.is_some()) {
            return Err(bad_request("Give only one of schema_id, schema_version and schema"));
        }
        let subject = qualify(DEFAULT_CONTEXT, &self.subject(topic)?);
        match (self.text, self.format) {
            (Some(text), Some(format)) => Ok(Selector::Text { subject, format, text }),
            (Some(_), None) => Err(bad_request("\"schema\" needs a \"type\"")),
            (None, _) => Ok(Selector::Version { subject, version: self.version.unwrap_or(LATEST) }),
        }
    }

    fn subject(&self, topic: &str) -> Result<String, ApiError> {
        match (&self.subject, self.strategy.unwrap_or_default()) {
            (Some(subject), _) => Ok(subject.clone()),
            (None, Strategy::Topic) => Ok(format!("{topic}-{}", self.part)),
            (None, Strategy::Record) => self.record_name(),
            (None, Strategy::TopicRecord) => Ok(format!("{topic}-{}", self.record_name()?)),
        }
    }

    fn record_name(&self) -> Result<String, ApiError> {
        let (text, format) = self.text.as_ref().zip(self.format).ok_or_else(|| {
            bad_request("This subject_name_strategy needs \"schema\" and \"type\", or a schema_id")
        })?;
        let schema = Schema::parse(format, text, &[]).map_err(ApiError::invalid_schema)?;
        let name = schema.record_name(&[]);
        name.ok_or_else(|| bad_request("The schema has no record name; give a \"subject\""))
    }

    async fn resolve(self, call: &Call, topic: &str) -> Result<Registered, ApiError> {
        let (format, topic) = (self.format, topic.to_owned());
        let selector = call.catalog().run(move || self.selector(&topic)).await??;
        selector.resolve(call).await?.expect_format(format)
    }
}

/// The outcome of each schema lookup of a body.
type Schemas = BTreeMap<Naming, Result<Registered, ApiError>>;

impl Datum {
    fn naming(&self, part: &'static str) -> Naming {
        Naming {
            part,
            format: self.kind.and_then(Kind::format),
            subject: self.subject.clone(),
            strategy: self.subject_name_strategy,
            id: self.schema_id,
            version: self.schema_version,
            text: self.schema.clone(),
        }
    }

    fn needs_schema(&self) -> bool {
        self.data.is_some() && self.kind.is_none_or(|kind| kind.format().is_some())
    }

    fn encoding(&self, part: &'static str, schemas: &Schemas) -> Result<Encoding, ApiError> {
        let names_schema = self.subject.is_some()
            || self.schema.is_some()
            || self.schema_id.or(self.schema_version).is_some();
        match (self.kind, schemas.get(&self.naming(part)).filter(|_| self.needs_schema())) {
            (_, Some(found)) => {
                Ok(Encoding::Schema { registered: found.clone()?, message: self.message.clone() })
            }
            _ if names_schema => Err(bad_request(format!(
                "The {part} names a schema, so its type must be AVRO, JSONSCHEMA or PROTOBUF"
            ))),
            (Some(Kind::Json), None) => Ok(Encoding::Json),
            (Some(Kind::String), None) => Ok(Encoding::Text),
            _ => Ok(Encoding::Binary),
        }
    }
}

/// Records to write together, and the schemas that they need.
#[derive(Default)]
pub(super) struct Parsed {
    items: Vec<Result<Item, ApiError>>,
    namings: Vec<Naming>,
}

impl Parsed {
    /// Adds a record. An invalid one gets its own report. Only an entry of a batch has an ID.
    pub(super) fn push(&mut self, json: &[u8], has_id: bool) -> Result<(), ApiError> {
        let item = match serde_json::from_slice::<Item>(json) {
            Ok(Item { id: Some(_), .. }) if !has_id => {
                Err(bad_request("Invalid record: only an entry of records:batch has an \"id\""))
            }
            item => item.map_err(|error| bad_request(format!("Invalid record: {error}"))),
        };
        if let Ok(Item { key, value, .. }) = &item {
            for (part, datum) in [("key", key), ("value", value)] {
                let datum = datum.as_ref().filter(|datum| datum.needs_schema());
                let naming = datum.map(|datum| datum.naming(part));
                self.namings.extend(naming.filter(|naming| !self.namings.contains(naming)));
            }
        }
        self.items.push(item);
        if self.items.len() > RECORDS || self.namings.len() > SCHEMAS {
            return Err(too_large(&format!("{RECORDS} records and {SCHEMAS} different schemas")));
        }
        Ok(())
    }
}

pub(super) fn empty_body() -> ApiError {
    bad_request("The body is empty; send one JSON object for each record")
}

fn parse(body: &[u8]) -> Result<Parsed, ApiError> {
    let mut parsed = Parsed::default();
    for json in serde_json::Deserializer::from_slice(body).into_iter::<&RawValue>() {
        let json = json.map_err(|error| {
            bad_request(format!("No record was written: the body is not JSON: {error}"))
        })?;
        parsed.push(json.get().as_bytes(), false)?;
    }
    if parsed.items.is_empty() { Err(empty_body()) } else { Ok(parsed) }
}

/// What the report of a written record repeats.
struct Echo {
    timestamp_ms: i64,
    key: Option<DatumReport>,
    value: Option<DatumReport>,
}

impl Echo {
    fn warning(&self) -> Option<&str> {
        [&self.key, &self.value].into_iter().flatten().find_map(|datum| datum.warning.as_deref())
    }
}

#[derive(Serialize)]
struct DatumReport {
    #[serde(rename = "type")]
    kind: Kind,
    size: usize,
    #[serde(skip_serializing_if = "Option::is_none")]
    subject: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    schema_id: Option<i32>,
    #[serde(skip_serializing_if = "Option::is_none")]
    schema_version: Option<i32>,
    #[serde(skip)]
    warning: Option<String>,
}

fn encode_datum(
    part: &'static str,
    datum: Option<Datum>,
    schemas: &Schemas,
) -> Result<Option<(bytes::Bytes, DatumReport)>, ApiError> {
    let Some(datum @ Datum { data: Some(data), .. }) = &datum else { return Ok(None) };
    let encoding = datum.encoding(part, schemas)?;
    let (bytes, warning) =
        encoding.encode(data).map_err(|cause| bad_request(format!("The {part} {cause}")))?;
    let version = encoding.registered().map(|found| &found.version);
    let report = DatumReport {
        kind: Kind::of(&encoding),
        size: bytes.len(),
        subject: version.map(|found| found.subject.to_string()),
        schema_id: version.map(|found| found.id),
        schema_version: version.map(|found| found.version),
        warning: warning.map(|warning| format!("In the {part}, {warning}")),
    };
    Ok(Some((bytes, report)))
}

fn encode_header(HeaderItem { name, value }: HeaderItem) -> Result<Header, ApiError> {
    let value = value.as_deref().map(decode_base64).transpose();
    let value = value.map_err(|cause| bad_request(format!("Header {name:?} {cause}")))?;
    Ok(Header { name: name.into(), value })
}

fn encode_item(
    item: Item,
    topic: &TopicView,
    schemas: &Schemas,
    now_ms: i64,
) -> Result<(Outgoing, Echo), ApiError> {
    check_partition(topic, item.partition_id)?;
    let timestamp_ms = item.timestamp.as_deref().map_or(Some(now_ms), parse_time);
    let timestamp_ms = timestamp_ms
        .ok_or_else(|| bad_request("The timestamp must have the form 2026-01-31T12:00:00Z"))?;
    let headers = item.headers.into_iter().flatten().map(encode_header);
    let headers: Vec<_> = headers.collect::<Result<_, _>>()?;
    for (part, datum) in [(Part::Key, &item.key), (Part::Value, &item.value)] {
        if datum.as_ref().is_some_and(Datum::needs_schema) {
            let outcome = part.reject_header(headers.iter().map(|header| &*header.name));
            outcome.map_err(|error| bad_request(format!("Invalid record: {error}")))?;
        }
    }
    let (key, key_report) = encode_datum("key", item.key, schemas)?.unzip();
    let (value, value_report) = encode_datum("value", item.value, schemas)?.unzip();
    let record = Record { key, value, headers, timestamp_ms };
    let echo = Echo { timestamp_ms, key: key_report, value: value_report };
    Ok((Outgoing { partition: item.partition_id, record }, echo))
}

/// The valid records, and an entry for each item.
struct Encoded {
    records: Vec<Outgoing>,
    echoes: Vec<Result<Echo, ApiError>>,
}

fn encode(
    items: Vec<Result<Item, ApiError>>,
    topic: &TopicView,
    schemas: &Schemas,
    now_ms: i64,
) -> Result<Encoded, ApiError> {
    let (mut records, mut echoes, mut budget) = (Vec::new(), Vec::new(), Budget::default());
    for item in items {
        match item.and_then(|item| encode_item(item, topic, schemas, now_ms)) {
            Ok((outgoing, echo)) => {
                budget.charge(outgoing.record.size_bytes())?;
                records.push(outgoing);
                echoes.push(Ok(echo));
            }
            Err(ApiError { code, message }) => {
                let message = message[..message.floor_char_boundary(MESSAGE_BYTES)].to_owned();
                echoes.push(Err(ApiError { code, message }));
            }
        }
    }
    Ok(Encoded { records, echoes })
}

/// The outcome of each record.
pub(super) type Reports = Vec<Result<Value, ApiError>>;

/// The topic of a request, after the checks that precede reading its body.
pub(super) async fn open(call: &Call) -> Result<Arc<TopicView>, ApiError> {
    if call.media_type() != JSON {
        let message = "Set Content-Type to application/json";
        return Err(ApiError::new(code::UNSUPPORTED_MEDIA_TYPE, message));
    }
    call.topic(&call.session()?.client, Operation::Write).await
}

pub(super) async fn produce(call: Call) -> Reply {
    let topic = open(&call).await?;
    if call.header("transfer-encoding").is_some() {
        return produce_stream::produce(call).await;
    }
    let body = call.body().await?;
    let parsed = call.catalog().run(move || parse(&body)).await??;
    reply(JSON, lines(write(&call, topic, parsed).await?))
}

pub(super) fn lines(reports: Reports) -> String {
    let reports = reports.into_iter().map(|report| report.unwrap_or_else(|error| json!(error)));
    reports.map(|report| format!("{report}\n")).collect()
}

/// Writes the valid records. After an error, none was written.
pub(super) async fn write(
    call: &Call,
    topic: Arc<TopicView>,
    Parsed { items, namings }: Parsed,
) -> Result<Reports, ApiError> {
    let (session, catalog, name) = (call.session()?, call.catalog(), topic.name.clone());
    let mut schemas = Schemas::new();
    for naming in namings {
        match naming.clone().resolve(call, &name).await {
            // Nothing is written yet, so the client can repeat the whole request.
            Err(error) if error.status().is_server_error() => return Err(error),
            found => drop(schemas.insert(naming, found)),
        }
    }
    let permit = session.admit().await?;
    let now_ms = catalog.host().clock().wall_ms();
    let job = move || with_large_stack(|| encode(items, &topic, &schemas, now_ms));
    let Encoded { records, echoes } = catalog.run(job).await??;
    if let Some(warning) = echoes.iter().flatten().find_map(Echo::warning) {
        call.warnings.add(warning);
    }
    let mut outcomes = session.produce(permit, &call.share, &name, records).await?.into_iter();
    let cluster_id = catalog.host().cluster_id().to_string();
    let reports = echoes.into_iter().filter_map(|echo| match echo {
        Ok(echo) => Some(outcomes.next()?.map(|written| report(&cluster_id, &name, written, echo))),
        Err(error) => Some(Err(error)),
    });
    Ok(reports.collect())
}

fn report(cluster_id: &str, topic: &str, delivery: Delivery, echo: Echo) -> Value {
    let appended_ms = Some(delivery.log_append_time_ms).filter(|time_ms| *time_ms >= 0);
    let mut report = json!({
        "error_code": 200,
        "cluster_id": cluster_id,
        "topic_name": topic,
        "partition_id": delivery.partition,
        "offset": delivery.offset,
        "timestamp": format_time(appended_ms.unwrap_or(echo.timestamp_ms)),
    });
    // A stream has sent its headers already. Clients know this member from the reports of failures.
    if let Some(warning) = echo.warning() {
        report["message"] = warning.into();
    }
    for (part, datum) in [("key", echo.key), ("value", echo.value)] {
        if let Some(datum) = datum {
            report[part] = json!(datum);
        }
    }
    report
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_schema_id_or_version_may_be_quoted() {
        let datum: Datum =
            serde_json::from_str(r#"{"schema_id":"7","schema_version":"2"}"#).unwrap();
        assert_eq!((datum.schema_id, datum.schema_version), (Some(7), Some(2)));
    }
}
