//! Writes AVRO, PROTOBUF and JSON_SR.

use std::sync::Arc;

use bigdecimal::{BigDecimal, num_bigint::BigInt};
use bytes::Bytes;
use ottla_data::{
    api::{self, Data, Field, PRESENCE, Schema, SchemaRef, Type, logical},
    converter::json,
};
use serde::de::IgnoredAny;

use super::{
    Connection, Reader, Registry, converted, schema,
    subjects::{Subject, Target},
};
use crate::{
    format::{Part, bare_column, loss::Losses, protobuf::Nulls},
    model::{Detail, Error, ErrorKind, Result, Source, Value},
};

/// Parsing a number takes quadratic time.
const DECIMAL_TEXT_BYTES: usize = 16 << 10;

pub(in crate::format) struct Writer {
    connection: Arc<Connection>,
    source: Arc<Source>,
    part: Part,
    /// Known after the first record.
    target: Option<Target>,
    /// See [`Source::is_lossy`].
    is_lossy: bool,
}

impl Writer {
    pub(in crate::format) fn new(
        registry: &Registry,
        source: &Arc<Source>,
        part: Part,
    ) -> Result<Self> {
        let connection = Arc::clone(registry.connection(part.of(source).0.kind())?);
        let is_lossy = source.is_lossy();
        Ok(Self { connection, source: Arc::clone(source), part, target: None, is_lossy })
    }

    /// Whether it has written a record and uses only the unrefined derived schema.
    pub(in crate::format) fn uses_plain_schema(&self) -> bool {
        self.target.as_ref().is_some_and(|target| target.is_plain)
    }

    /// Reads the Protobuf message `bytes` back, to learn which nulls of its `values` it has kept.
    pub(in crate::format) async fn learn_nulls(
        &mut self,
        nulls: &mut Nulls,
        values: &[Value],
        bytes: &[u8],
    ) -> Result<()> {
        let registry = Registry(Some(Arc::clone(&self.connection)));
        let mut reader = Box::new(Reader::new(&registry, &self.source, self.part)?);
        let mut read = vec![Value::Null; values.len()];
        let bytes = Bytes::copy_from_slice(bytes);
        match Box::pin(reader.read((&bytes, bytes.len()), None, &mut read, &mut Losses::default()))
            .await
        {
            Ok(_) => nulls.learn(values, &read),
            // The record is valid, even if its columns cannot read it.
            Err(error) if error.kind == ErrorKind::Data => {}
            Err(error) => return Err(error),
        }
        Ok(())
    }

    /// `details` has a member for each value. Without `registers`, it only locates a key, and a
    /// subject that has no suitable schema is a data error.
    pub(in crate::format) async fn write(
        &mut self,
        out: &mut Vec<u8>,
        values: &[Value],
        details: &Detail,
        registers: bool,
    ) -> Result<()> {
        let Target { converter, schema, is_derived, refined_key, .. } = match &mut self.target {
            Some(target) => target,
            None => {
                let subject = Subject::new(&self.connection, &self.source, self.part);
                let target = Box::pin(async { subject?.target(registers).await }).await;
                // It would reject every record, so the query must stop instead.
                self.target.insert(target.map_err(|error| match error.kind {
                    ErrorKind::Data if registers => Error::fatal(error.message),
                    _ => error,
                })?)
            }
        };
        let (format, columns) = self.part.of(&self.source);
        let rules = Rules {
            // A key stays a JSON string, because its bytes select its partition.
            restores_json: !*is_derived && self.part == Part::Value,
            wraps_negative: self.is_lossy || !registers,
            // Different keys would become equal.
            rounds: self.is_lossy && self.part == Part::Value,
        };
        let convert = |schema: &SchemaRef| -> Result<(Data, Conversion)> {
            let mut conversion = Conversion { rules, needs_refinement: false };
            let value = match (bare_column(format, columns), values) {
                (Some(_), [value]) => conversion.value(value, details.member(0), schema)?,
                _ => conversion.fields(values, details, schema)?,
            };
            Ok((Data::new(schema.clone(), value), conversion))
        };
        let data = match refined_key.as_ref().map(convert) {
            Some(Ok((data, conversion))) if conversion.needs_refinement => data,
            _ => convert(schema)?.0,
        };
        let bytes = converter.serialize(&self.source.topic, &data).await.map_err(converted)?;
        out.extend_from_slice(&bytes.unwrap_or_default());
        Ok(())
    }
}

#[derive(Clone, Copy)]
struct Rules {
    /// Whether any `STRING` with an object or an array is that JSON in an untyped field.
    restores_json: bool,
    /// Whether a number may change its sign between a signed and an unsigned type.
    wraps_negative: bool,
    /// Whether a `DOUBLE` may lose digits in a `float` field.
    rounds: bool,
}

/// Turns one key or value into Connect's values.
struct Conversion {
    rules: Rules,
    /// Whether the derived schema holds it only if it is refined.
    needs_refinement: bool,
}

impl Conversion {
    /// `schema` is derived from the value's type, or aligned with it.
    fn value(&mut self, value: &Value, detail: &Detail, schema: &Schema) -> Result<api::Value> {
        let connect = match (value, &schema.kind) {
            (Value::Null, _) => {
                self.needs_refinement |= schema.parameters.contains_key(PRESENCE);
                api::Value::Null
            }
            (Value::Boolean(flag), _) => api::Value::Boolean(*flag),
            (Value::Integer(..0) | Value::Bigint(..0), _)
                if schema::is_unsigned(schema)
                    && *detail != Detail::Unsigned
                    && !self.rules.wraps_negative =>
            {
                return Err(Error::data(
                    "it is negative, but its field is unsigned; correct the number, or use a schema \
                     with a signed field",
                ));
            }
            (Value::Integer(number) | Value::Date(number) | Value::Time(number), _) => {
                api::Value::Int32(*number)
            }
            (Value::Bigint(number), _) if *detail == Detail::Unsigned => {
                let holds = schema::is_unsigned(schema);
                if !holds && !self.rules.wraps_negative {
                    return Err(Error::data(
                        "it is too large for its signed field; declare the column as \
                         DECIMAL(20, 0), or use a schema with a uint64",
                    ));
                }
                self.needs_refinement |= holds;
                api::Value::Int64(*number)
            }
            (Value::Bigint(number) | Value::Timestamp(number), _) => api::Value::Int64(*number),
            (Value::Double(number), Type::Float32) => {
                let has_more_digits = matches!(detail, Detail::Digits(_));
                let float = nearest_float(*number, has_more_digits, self.rules.rounds)?;
                return Ok(api::Value::Float32(float));
            }
            (Value::Double(number), _) => api::Value::Float64(*number),
            (Value::Decimal { unscaled, .. }, _) => {
                api::Value::Bytes(BigInt::from(*unscaled).to_signed_bytes_be().into())
            }
            (Value::String(text), Type::Bytes) => decimal(text, schema)?,
            (Value::String(text), _) => self.string(text, detail, schema),
            (Value::Bytes(bytes), _) => api::Value::Bytes(bytes.to_vec().into()),
            (Value::Array(items), Type::Array(item)) => {
                let items = items.iter().enumerate();
                let items = items.map(|(index, it)| self.value(it, detail.member(index), item));
                api::Value::Array(items.collect::<Result<_>>()?)
            }
            (Value::Map(entries), Type::Map { key, value }) => {
                let entries = entries.iter().enumerate().map(|(index, it)| {
                    let detail = detail.member(index);
                    let key = self.value(&it.0, detail.member(0), key)?;
                    Ok((key, self.value(&it.1, detail.member(1), value)?))
                });
                api::Value::Map(entries.collect::<Result<_>>()?)
            }
            (Value::Struct(values), _) => self.fields(values, detail, schema)?,
            _ => {
                return Err(Error::fatal("a value does not have its type; please report this bug"));
            }
        };
        Ok(match detail {
            Detail::Nanos(nanos) => connect.with_detail(api::Value::Int32(*nanos)),
            Detail::Digits(text) => connect.with_detail(api::Value::String(Arc::clone(text))),
            _ => connect,
        })
    }

    fn fields(
        &mut self,
        values: &[Value],
        details: &Detail,
        schema: &Schema,
    ) -> Result<api::Value> {
        let fields = values.iter().zip(schema.fields()).enumerate();
        let fields = fields.map(|(index, (value, Field { name, schema }))| {
            self.value(value, details.member(index), schema)
                .map_err(|error| error.context(format_args!("field {name}")))
        });
        fields.collect::<Result<_>>().map(api::Value::Struct)
    }

    /// Reverses the reading of an untyped JSON value, which removes the quotes of a string. Without
    /// a detail, only an object or an array can be told from a string with the same text.
    fn string(&mut self, text: &Arc<str>, detail: &Detail, schema: &Schema) -> api::Value {
        if !schema.is_named(json::UNTYPED) {
            return api::Value::String(Arc::clone(text));
        }
        self.needs_refinement |= matches!(detail, Detail::Json(json) if !json.starts_with('"'));
        let is_json =
            || text.starts_with(['{', '[']) && serde_json::from_str::<IgnoredAny>(text).is_ok();
        api::Value::String(match detail {
            Detail::Json(json) => Arc::clone(json),
            _ if self.rules.restores_json && is_json() => Arc::clone(text),
            _ => serde_json::Value::from(&**text).to_string().into(),
        })
    }
}

fn nearest_float(number: f64, has_more_digits: bool, rounds: bool) -> Result<f32> {
    let float = number as f32;
    if (float.is_infinite() && number.is_finite()) || (float == 0.0 && number != 0.0) {
        return Err(Error::data("it is outside the range of a float; use a schema with a double"));
    }
    // 0.1 is not rounded, because its float is also displayed as 0.1.
    let is_same = |other: f64| other.to_bits() == number.to_bits();
    let is_exact =
        number.is_nan() || is_same(float.into()) || format!("{float:e}").parse().is_ok_and(is_same);
    if rounds || (is_exact && !has_more_digits) {
        return Ok(float);
    }
    Err(Error::data(
        "it has more digits than a float holds; round it, or use a schema with a double",
    ))
}

fn decimal(text: &str, schema: &Schema) -> Result<api::Value> {
    let number = Some(text).filter(|it| it.len() <= DECIMAL_TEXT_BYTES);
    let number: BigDecimal = (number.and_then(|it| it.parse().ok()))
        .ok_or_else(|| Error::data("it is not a decimal number"))?;
    logical::from_decimal(&number, logical::scale(schema).map_err(converted)?).map_err(converted)
}
