//! Writes AVRO, PROTOBUF and JSON_SR, and registers their schemas.
//!
//! A writer uses the first of these: the format's schema ID; the derived schema, if the subject has
//! it; the subject's latest version, if that can hold the columns; the derived schema, which it then
//! registers. So a key has the same schema ID, and partition, as that of another producer.
//!
//! A [copied](super::copies) key or value keeps its own schema.

use std::{collections::BTreeMap, sync::Arc};

use bigdecimal::{BigDecimal, num_bigint::BigInt};
use ottla_core::security::Operation;
use ottla_data::{
    api::{self, Converter, Data, Field, Schema, SchemaRef, Type, logical},
    converter::{json, registry::classify},
};
use ottla_schema::{
    client::{Definition, VersionName},
    wire::{self, SchemaId},
};
use serde::de::IgnoredAny;

use super::{
    Connection, Reader, Registry, converted, copies, found, schema, schema_type, subject, wrappers,
};
use crate::{
    format::{
        Part, bare_column,
        protobuf::{Nulls, Outcome},
    },
    model::{Error, ErrorKind, Original, Result, Source, SqlType, Value},
};

/// Parsing a number takes quadratic time.
const DECIMAL_TEXT_BYTES: usize = 16 << 10;
/// The schemas for which a writer remembers its subject's ID.
const COPIED_IDS: usize = 1024;
/// The versions before the latest in which a writer that copies looks for one that holds its columns.
const EARLIER_VERSIONS: usize = 1000;

pub(in crate::format) struct Writer {
    connection: Arc<Connection>,
    /// For a Protobuf schema that is not derived, once a record was written with it.
    nulls: Option<Nulls>,
    source: Arc<Source>,
    part: Part,
    /// Known after the first record.
    target: Option<Target>,
    /// The records in which it has rounded a number to a float. With `None`, it rejects them.
    pub(in crate::format) rounded: Option<u64>,
    /// The subject's ID for each schema of a copied record, unless the subject rejects it.
    copied_ids: BTreeMap<SchemaId, Option<i32>>,
    /// Whether it also tries earlier versions, because a copied record may have added the latest.
    pub(in crate::format) tries_earlier: bool,
}

struct Target {
    converter: Box<dyn Converter>,
    schema: SchemaRef,
    is_derived: bool,
}

impl Writer {
    pub(in crate::format) fn new(
        registry: &Registry,
        source: &Arc<Source>,
        part: Part,
    ) -> Result<Self> {
        let connection = Arc::clone(registry.connection(part.of(source).0.kind)?);
        Ok(Self {
            connection,
            nulls: None,
            source: Arc::clone(source),
            part,
            target: None,
            rounded: None,
            copied_ids: BTreeMap::new(),
            tries_earlier: false,
        })
    }

    /// Whether it has written a record with the schema that is derived from the columns.
    pub(in crate::format) fn uses_derived_schema(&self) -> bool {
        self.target.as_ref().is_some_and(|target| target.is_derived)
    }

    /// Whether a Protobuf schema that is not derived has turned a null of `values` into a zero in `bytes`.
    pub(in crate::format) async fn has_zeroed(
        &mut self,
        values: &[Value],
        bytes: &[u8],
    ) -> Result<bool> {
        let nulls = self.nulls.get_or_insert_with(|| Nulls::new(self.part.of(&self.source).1));
        let outcome = nulls.of_row(values);
        if outcome != Outcome::Unknown {
            return Ok(outcome == Outcome::Zeroed);
        }
        let registry = Registry(Some(Arc::clone(&self.connection)));
        let mut reader = Box::new(Reader::new(&registry, &self.source, self.part)?);
        let mut read = vec![Value::Null; values.len()];
        match Box::pin(reader.read(bytes.to_vec().into(), None, &mut read)).await {
            Ok(_) => nulls.learn(values, &read),
            // The record is valid, even if its columns cannot read it.
            Err(error) if error.kind == ErrorKind::Data => {}
            Err(error) => return Err(error),
        }
        Ok(nulls.of_row(values) != Outcome::Kept)
    }

    /// Appends the original of `values`. Returns false if the subject has no schema for it.
    pub(in crate::format) async fn copy(
        &mut self,
        out: &mut Vec<u8>,
        original: &Original,
        values: &[Value],
    ) -> Result<bool> {
        match original {
            Original::Payload { id, bytes, .. } => {
                let own = match self.copied_ids.get(id) {
                    Some(own) => *own,
                    None => {
                        let own =
                            copies::id_in_sink(&self.connection, &self.source, self.part, *id);
                        let own = Box::pin(own).await?;
                        if self.copied_ids.len() >= COPIED_IDS {
                            self.copied_ids.clear();
                        }
                        self.copied_ids.insert(*id, own);
                        own
                    }
                };
                let Some(own) = own else { return Ok(false) };
                out.push(0);
                out.extend(own.to_be_bytes());
                out.extend_from_slice(bytes);
                Ok(true)
            }
            Original::Json(row) => {
                Box::pin(self.write(out, values, true)).await?;
                out.truncate(out.len() - wire::split(out).map_or(0, |(_, payload)| payload.len()));
                let (format, columns) = self.part.of(&self.source);
                crate::format::json::Writer::of(format, columns).write_text(out, row);
                Ok(self.uses_derived_schema())
            }
            Original::Bytes(_) => Ok(false),
        }
    }

    /// Without `registers`, a subject that has no suitable schema is a data error.
    pub(in crate::format) async fn write(
        &mut self,
        out: &mut Vec<u8>,
        values: &[Value],
        registers: bool,
    ) -> Result<()> {
        let Target { converter, schema, .. } = match &mut self.target {
            Some(target) => target,
            None => {
                let subject = Subject::new(&self.connection, &self.source, self.part);
                let tries_earlier = self.tries_earlier;
                let target =
                    Box::pin(async { subject?.target(registers, tries_earlier).await }).await;
                // It would reject every record, so the query must stop instead.
                self.target.insert(target.map_err(|error| match error.kind {
                    ErrorKind::Data if registers => Error::fatal(error.message),
                    _ => error,
                })?)
            }
        };
        let (format, columns) = self.part.of(&self.source);
        let mut rounding =
            if self.rounded.is_some() { Rounding::Allowed } else { Rounding::Forbidden };
        let value = match (bare_column(format, columns), values) {
            (Some(_), [value]) => connect_value(value, schema, &mut rounding)?,
            _ => connect_struct(values, schema, &mut rounding)?,
        };
        let data = Data::new(schema.clone(), value);
        let bytes = converter.serialize(&self.source.topic, &data).await.map_err(converted)?;
        out.extend_from_slice(&bytes.unwrap_or_default());
        if let Some(rounded) = &mut self.rounded {
            *rounded += u64::from(rounding == Rounding::Done);
        }
        Ok(())
    }
}

/// See [`Registry::register`].
pub(super) async fn register(
    connection: &Connection,
    source: &Source,
    part: Part,
    replaces: bool,
    is_dry_run: bool,
) -> Result<()> {
    let mut subject = Subject { is_dry_run, ..Subject::new(connection, source, part)? };
    let latest = connection.latest(&source.topic, part).await?;
    if latest.is_some() && !replaces {
        return Ok(());
    }
    if let Some(id) = part.of(source).0.schema_id {
        subject.aligned(id).await?;
        let definition = connection.client.schema("", id).await;
        return subject.register(&definition.map_err(|error| converted(classify(&error)))?).await;
    }
    let definition = subject.definition()?;
    match (subject.register(&definition).await, latest) {
        (Err(error), Some(latest)) if error.kind == ErrorKind::Data => {
            subject.aligned(latest.id).await.map(drop).map_err(|_| error)
        }
        (result, _) => result,
    }
}

/// Registers the versions of a source's schema for its sink. Only the last one must be accepted.
pub(super) async fn register_copied(
    connection: &Connection,
    sink: &Source,
    part: Part,
    versions: &[Definition],
    is_dry_run: bool,
) -> Result<()> {
    let mut subject = Subject { is_dry_run, ..Subject::new(connection, sink, part)? };
    let Some((last, earlier)) = versions.split_last() else { return Ok(()) };
    for version in earlier.iter().filter(|_| !is_dry_run) {
        match subject.register(version).await {
            Err(error) if error.kind == ErrorKind::Data => {}
            result => result?,
        }
    }
    subject.register(last).await
}

/// The subject of a source's key or value.
struct Subject<'a> {
    connection: &'a Connection,
    source: &'a Source,
    part: Part,
    name: String,
    converter: Box<dyn Converter>,
    /// Whether `register` only checks a schema.
    is_dry_run: bool,
}

impl<'a> Subject<'a> {
    fn new(connection: &'a Connection, source: &'a Source, part: Part) -> Result<Self> {
        let converter = connection.converter_of(part.of(source).0, part, &[])?;
        let name = subject(&source.topic, part);
        Ok(Self { connection, source, part, name, converter, is_dry_run: false })
    }

    /// The derived schema.
    fn definition(&self) -> Result<Definition> {
        let schema = self.converter.derive_schema(&schema::derive(self.source, self.part));
        let schema_type = schema_type(self.part.of(self.source).0.kind);
        Ok(Definition { schema_type, schema: schema.map_err(converted)?, ..Definition::default() })
    }

    async fn register(&mut self, definition: &Definition) -> Result<()> {
        let (client, name) = (&self.connection.client, &self.name);
        self.connection.require(Operation::Write, name).await?;
        if !self.is_dry_run {
            let id = client.register(name, definition, false).await;
            return id.map(drop).map_err(|error| converted(classify(&error)));
        }
        // An earlier version can be registered again, even if it is incompatible with the latest.
        if found(client.look_up(name, definition, false).await)?.is_none()
            && let Some(verdict) = found(client.check(name, None, definition, false).await)?
            && !verdict.is_compatible
        {
            return Err(Error::data(format!(
                "it is incompatible with an earlier version: {}; change the columns, or use \
                 another topic",
                verdict.messages.join("; ")
            )));
        }
        Ok(())
    }

    async fn aligned(&mut self, id: i32) -> Result<Schema> {
        let format = self.part.of(self.source).0;
        self.connection.require_id(id).await?;
        let settings = [wrappers(self.source.matches_ksqldb())];
        let mut converter = self.connection.converter_of(format, self.part, &settings)?;
        let own = schema::type_of(self.source, self.part);
        let aligned = match schema::registered(&mut *converter, id, format).await {
            Ok(Some(target)) => schema::aligned(&own, &target, self.part),
            Ok(None) if own == SqlType::String && self.part == Part::Value => Ok(schema::untyped()),
            Ok(None) => Ok(schema::derive(self.source, self.part)),
            Err(error) => Err(error),
        };
        aligned.map_err(|error| error.context(format_args!("cannot write with schema {id}")))
    }

    async fn target(mut self, registers: bool, tries_earlier: bool) -> Result<Target> {
        let (connection, source, part) = (self.connection, self.source, self.part);
        let format = part.of(source).0;
        let with_id = |id: i32, schema: Schema| {
            let settings = [
                ("use.schema.id", &*id.to_string()),
                ("id.compatibility.strict", "false"),
                wrappers(source.matches_ksqldb()),
            ];
            let converter = connection.converter_of(format, part, &settings)?;
            Ok(Target { converter, schema: schema.into(), is_derived: false })
        };
        if let Some(id) = format.schema_id {
            return with_id(id, self.aligned(id).await?);
        }
        let definition = self.definition()?;
        connection.require(Operation::Read, &self.name).await?;
        if found(connection.client.look_up(&self.name, &definition, false).await)?.is_none() {
            let mut version = connection.latest(&source.topic, part).await?;
            let latest = version.as_ref().map_or(0, |it| it.version);
            let mut earlier =
                (1..latest).rev().take(if tries_earlier { EARLIER_VERSIONS } else { 0 });
            loop {
                if let Some(version) = version {
                    match self.aligned(version.id).await {
                        Ok(schema) => return with_id(version.id, schema),
                        Err(error) if error.kind == ErrorKind::Data => {}
                        Err(error) => return Err(error),
                    }
                }
                let Some(number) = earlier.next().map(VersionName::Number) else { break };
                version = found(connection.client.version(&self.name, number, false).await)?;
            }
            if !registers {
                return Err(Error::data(format!("subject {} has no schema for it", self.name)));
            }
            self.register(&definition).await?;
        }
        let schema = schema::derive(source, part).into();
        Ok(Target { converter: self.converter, schema, is_derived: true })
    }
}

/// Whether a `DOUBLE` of one record may lose digits in a `float` field.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Rounding {
    Forbidden,
    Allowed,
    Done,
}

/// `schema` is derived from the value's type, or aligned with it.
fn connect_value(value: &Value, schema: &Schema, rounding: &mut Rounding) -> Result<api::Value> {
    Ok(match (value, &schema.kind) {
        (Value::Null, _) => api::Value::Null,
        (Value::Boolean(flag), _) => api::Value::Boolean(*flag),
        (Value::Integer(number) | Value::Date(number) | Value::Time(number), _) => {
            api::Value::Int32(*number)
        }
        (Value::Bigint(number) | Value::Timestamp(number), _) => api::Value::Int64(*number),
        (Value::Double(number), Type::Float32) => {
            api::Value::Float32(nearest_float(*number, rounding)?)
        }
        (Value::Double(number), _) => api::Value::Float64(*number),
        (Value::Decimal { unscaled, .. }, _) => {
            api::Value::Bytes(BigInt::from(*unscaled).to_signed_bytes_be().into())
        }
        (Value::String(text), Type::Bytes) => decimal(text, schema)?,
        (Value::String(text), _) if schema.is_named(json::UNTYPED) => json_text(text),
        (Value::String(text), _) => api::Value::String(Arc::clone(text)),
        (Value::Bytes(bytes), _) => api::Value::Bytes(bytes.to_vec().into()),
        (Value::Array(items), Type::Array(item)) => api::Value::Array(
            items.iter().map(|it| connect_value(it, item, rounding)).collect::<Result<_>>()?,
        ),
        (Value::Map(entries), Type::Map { key, value }) => {
            let entry = |it: &(Value, Value)| {
                Ok((connect_value(&it.0, key, rounding)?, connect_value(&it.1, value, rounding)?))
            };
            api::Value::Map(entries.iter().map(entry).collect::<Result<_>>()?)
        }
        (Value::Struct(values), _) => connect_struct(values, schema, rounding)?,
        _ => return Err(Error::fatal("a value does not have its type; please report this bug")),
    })
}

fn connect_struct(
    values: &[Value],
    schema: &Schema,
    rounding: &mut Rounding,
) -> Result<api::Value> {
    let fields = values.iter().zip(schema.fields()).map(|(value, Field { name, schema })| {
        connect_value(value, schema, rounding)
            .map_err(|error| error.context(format_args!("field {name}")))
    });
    fields.collect::<Result<_>>().map(api::Value::Struct)
}

/// Reverses the reading of an untyped JSON value, which removes the quotes of a string. Only an
/// object or an array can be told from a string with the same text.
fn json_text(text: &Arc<str>) -> api::Value {
    if text.starts_with(['{', '[']) && serde_json::from_str::<IgnoredAny>(text).is_ok() {
        return api::Value::String(Arc::clone(text));
    }
    api::Value::String(serde_json::Value::from(&**text).to_string().into())
}

fn nearest_float(number: f64, rounding: &mut Rounding) -> Result<f32> {
    let float = number as f32;
    if (float.is_infinite() && number.is_finite()) || (float == 0.0 && number != 0.0) {
        return Err(Error::data("it is outside the range of a float; use a schema with a double"));
    }
    // 0.1 is not rounded, because its float is also displayed as 0.1.
    let is_same = |other: f64| other.to_bits() == number.to_bits();
    if number.is_nan() || is_same(float.into()) || format!("{float:e}").parse().is_ok_and(is_same) {
        return Ok(float);
    }
    if *rounding == Rounding::Forbidden {
        return Err(Error::data(
            "it has more digits than a float holds; round it, or use a schema with a double",
        ));
    }
    *rounding = Rounding::Done;
    Ok(float)
}

fn decimal(text: &str, schema: &Schema) -> Result<api::Value> {
    let number = Some(text).filter(|it| it.len() <= DECIMAL_TEXT_BYTES);
    let number: BigDecimal = (number.and_then(|it| it.parse().ok()))
        .ok_or_else(|| Error::data("it is not a decimal number"))?;
    logical::from_decimal(&number, logical::scale(schema).map_err(converted)?).map_err(converted)
}
