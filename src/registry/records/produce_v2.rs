//! Version 2 of the REST Proxy's produce API.
//!
//! Every record is encoded before the first is sent, so an invalid one fails the whole request.
//! After that, the response has the outcome of each record.

use std::{fmt, marker::PhantomData};

use ottla_client::{Delivery, Record, TopicView};
use ottla_core::security::Operation;
use ottla_schema::format::{Format, with_large_stack};
use serde::{
    Deserialize, Deserializer,
    de::{IgnoredAny, SeqAccess, Visitor},
};
use serde_json::{Value, json, value::RawValue};

use super::{
    call::{Call, Reply},
    encode::{Budget, Encoding, RECORDS, Selector, too_large},
    failure::{
        INVALID_DATA, KAFKA_RETRIABLE, KEY_SCHEMA_MISSING, VALUE_SCHEMA_MISSING, check_partition,
    },
    sessions::Outgoing,
};
use crate::{
    error::{ApiError, code},
    state::DEFAULT_CONTEXT,
    warnings::Warnings,
};

/// The embedded format that the media type names.
#[derive(Debug, Clone, Copy)]
enum Embedded {
    Binary,
    Json,
    Schema(Format),
}

impl Embedded {
    fn of(media_type: &str) -> Result<Self, ApiError> {
        let vendor = media_type.strip_prefix("application/vnd.kafka");
        match vendor.and_then(|rest| rest.strip_suffix("+json")).unwrap_or(media_type) {
            ".binary.v2" | ".v2" | "application/json" | "application/octet-stream" => {
                Ok(Self::Binary)
            }
            ".json.v2" => Ok(Self::Json),
            ".avro.v2" => Ok(Self::Schema(Format::Avro)),
            ".jsonschema.v2" => Ok(Self::Schema(Format::Json)),
            ".protobuf.v2" => Ok(Self::Schema(Format::Protobuf)),
            _ => Err(ApiError::new(
                code::UNSUPPORTED_MEDIA_TYPE,
                "Set Content-Type to application/vnd.kafka.FORMAT.v2+json, with the FORMAT \
                 binary, json, avro, jsonschema or protobuf",
            )),
        }
    }
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Request {
    key_schema: Option<String>,
    #[serde(default, deserialize_with = "ottla_schema::quoted::deserialize")]
    key_schema_id: Option<i32>,
    value_schema: Option<String>,
    #[serde(default, deserialize_with = "ottla_schema::quoted::deserialize")]
    value_schema_id: Option<i32>,
    #[serde(deserialize_with = "bounded")]
    records: Vec<Item>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Item {
    key: Option<Box<RawValue>>,
    value: Option<Box<RawValue>>,
    partition: Option<i32>,
}

/// Keeps at most one record more than the limit.
pub(super) fn bounded<'de, D: Deserializer<'de>, T: Deserialize<'de>>(
    deserializer: D,
) -> Result<Vec<T>, D::Error> {
    struct Items<T>(PhantomData<T>);

    impl<'de, T: Deserialize<'de>> Visitor<'de> for Items<T> {
        type Value = Vec<T>;

        fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
            f.write_str("an array of records")
        }

        fn visit_seq<A: SeqAccess<'de>>(self, mut array: A) -> Result<Vec<T>, A::Error> {
            let mut items = Vec::new();
            while items.len() <= RECORDS {
                let Some(item) = array.next_element()? else { return Ok(items) };
                items.push(item);
            }
            while array.next_element::<IgnoredAny>()?.is_some() {}
            Ok(items)
        }
    }

    deserializer.deserialize_seq(Items(PhantomData))
}

impl Request {
    fn parse(body: &[u8]) -> Result<Self, ApiError> {
        let request: Self = serde_json::from_slice(body).map_err(|error| {
            let code = if error.is_data() { code::UNPROCESSABLE } else { code::BAD_REQUEST };
            ApiError::new(code, format!("Invalid request body: {error}"))
        })?;
        match request.records.len() {
            0 => Err(ApiError::new(code::UNPROCESSABLE, "\"records\" must not be empty")),
            1..=RECORDS => Ok(request),
            _ => Err(too_large(&format!("{RECORDS} records"))),
        }
    }
}

/// What a request states about its keys or its values.
struct Part {
    name: &'static str,
    schema: Option<String>,
    schema_id: Option<i32>,
    is_used: bool,
    missing_code: u32,
}

impl Part {
    fn check(&self, embedded: Embedded) -> Result<(), ApiError> {
        let (name, has_schema) = (self.name, self.schema.is_some() || self.schema_id.is_some());
        match embedded {
            Embedded::Schema(_) if self.is_used && !has_schema => Err(ApiError::new(
                self.missing_code,
                format!("The request has {name}s, so it needs {name}_schema or {name}_schema_id"),
            )),
            Embedded::Binary | Embedded::Json if has_schema => Err(ApiError::new(
                code::UNPROCESSABLE,
                format!("A {name} schema needs an avro, jsonschema or protobuf Content-Type"),
            )),
            _ => Ok(()),
        }
    }

    async fn encoding(
        self,
        call: &Call,
        topic: &str,
        embedded: Embedded,
    ) -> Result<Encoding, ApiError> {
        let (format, selector) = match (embedded, self.schema_id, self.schema) {
            (Embedded::Json, ..) => return Ok(Encoding::Json),
            (Embedded::Binary, ..) | (_, None, None) => return Ok(Encoding::Binary),
            (Embedded::Schema(format), Some(id), _) => {
                (format, Selector::Id { context: DEFAULT_CONTEXT.to_owned(), id })
            }
            (Embedded::Schema(format), None, Some(text)) => {
                (format, Selector::Text { subject: format!("{topic}-{}", self.name), format, text })
            }
        };
        let registered = selector.resolve(call).await?.expect_format(Some(format))?;
        Ok(Encoding::Schema { registered, message: None })
    }
}

/// Turns the items of a request into records.
struct Encoder {
    key: Encoding,
    value: Encoding,
    /// The partition in the path, which overrides those of the items.
    partition: Option<i32>,
    timestamp_ms: i64,
    warnings: Warnings,
}

impl Encoder {
    fn encode(&self, topic: &TopicView, items: Vec<Item>) -> Result<Vec<Outgoing>, ApiError> {
        let (mut budget, mut first_warning) = (Budget::default(), None);
        let encode_item = |(index, item): (usize, Item)| -> Result<Outgoing, ApiError> {
            let mut encode = |name: &str, encoding: &Encoding, data: Option<Box<RawValue>>| {
                let Some(data) = data else { return Ok::<_, ApiError>(None) };
                let (bytes, warning) = encoding.encode(&data).map_err(|cause| {
                    let message = format!("No record was written: records[{index}].{name} {cause}");
                    ApiError::new(INVALID_DATA, message)
                })?;
                if let Some(warning) = warning {
                    first_warning
                        .get_or_insert_with(|| format!("In records[{index}].{name}, {warning}"));
                }
                Ok(Some(bytes))
            };
            let partition = self.partition.or(item.partition);
            check_partition(topic, partition)?;
            let record = Record {
                key: encode("key", &self.key, item.key)?,
                value: encode("value", &self.value, item.value)?,
                headers: Vec::new(),
                timestamp_ms: self.timestamp_ms,
            };
            budget.charge(record.size_bytes())?;
            Ok(Outgoing { partition, record })
        };
        let records = items.into_iter().enumerate().map(encode_item).collect::<Result<_, _>>()?;
        if let Some(warning) = first_warning {
            self.warnings.add(&warning);
        }
        Ok(records)
    }
}

pub(super) async fn produce(call: Call) -> Reply {
    let embedded = Embedded::of(&call.media_type())?;
    let (session, catalog) = (call.session()?, call.catalog());
    let topic = call.topic(&session.client, Operation::Write).await?;
    let partition = call.names_partition().then(|| call.partition(&topic)).transpose()?;
    let body = call.body().await?;
    let request = catalog.run(move || Request::parse(&body)).await??;
    let items = request.records;
    let key = Part {
        name: "key",
        schema: request.key_schema,
        schema_id: request.key_schema_id,
        is_used: items.iter().any(|item| item.key.is_some()),
        missing_code: KEY_SCHEMA_MISSING,
    };
    let value = Part {
        name: "value",
        schema: request.value_schema,
        schema_id: request.value_schema_id,
        is_used: items.iter().any(|item| item.value.is_some()),
        missing_code: VALUE_SCHEMA_MISSING,
    };
    key.check(embedded).and(value.check(embedded))?;
    let name = topic.name.clone();
    let encoder = Encoder {
        key: key.encoding(&call, &name, embedded).await?,
        value: value.encoding(&call, &name, embedded).await?,
        partition,
        timestamp_ms: catalog.host().clock().wall_ms(),
        warnings: call.warnings.clone(),
    };
    let id = |encoding: &Encoding| encoding.registered().map(|found| found.version.id);
    let (key_id, value_id) = (id(&encoder.key), id(&encoder.value));
    let permit = session.admit().await?;
    let records = catalog.run(move || with_large_stack(|| encoder.encode(&topic, items))).await??;
    let outcomes = session.produce(permit, &call.share, &name, records).await?;
    let offsets: Vec<_> = outcomes.into_iter().map(report).collect();
    let body = json!({ "key_schema_id": key_id, "value_schema_id": value_id, "offsets": offsets });
    call.reply_v2(body.to_string())
}

fn report(outcome: Result<Delivery, ApiError>) -> Value {
    match outcome {
        Ok(Delivery { partition, offset, .. }) => {
            json!({ "partition": partition, "offset": offset, "error_code": null, "error": null })
        }
        Err(ApiError { code, message }) => {
            let code = if code == KAFKA_RETRIABLE { 2 } else { 1 };
            json!({ "partition": null, "offset": null, "error_code": code, "error": message })
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_schema_id_may_be_quoted() {
        let request: Request =
            serde_json::from_str(r#"{"value_schema_id":"7","records":[]}"#).unwrap();
        assert_eq!((request.key_schema_id, request.value_schema_id), (None, Some(7)));
    }
}
