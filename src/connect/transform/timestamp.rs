//! `TimestampConverter`, which converts between representations of a time.

use std::sync::Arc;

use jiff::{Timestamp, civil::DateTime};
use ottla_connect_api::{
    Config, ConfigDef, Data, Environment, Error, Importance, Key, KeyType, Lossy, LossyModes,
    Plugin, Record, Result, Schema, SchemaCache, SchemaRef, Transform, Type, Value, logical,
};
use ottla_core::base::{Clock, calendar::EPOCH};

use super::{
    Nulls, Side,
    date_format::{DateFormat, MILLIS_PER_DAY},
    keys, replace_null_key,
    row::{self, Row, in_field},
};

const NANOS_PER_MILLI: i128 = 1_000_000;
const NANOS_PER_SECOND: i128 = 1_000_000_000;

pub(super) const PLUGINS: [Plugin<dyn Transform>; 2] = [
    Plugin {
        classes: &["org.apache.kafka.connect.transforms.TimestampConverter$Key"],
        definition,
        create: |config, _, environment| create(config, Side::Key, environment),
    },
    Plugin {
        classes: &["org.apache.kafka.connect.transforms.TimestampConverter$Value"],
        definition,
        create: |config, _, environment| create(config, Side::Value, environment),
    },
];

fn definition() -> ConfigDef {
    let key = |name, doc| Key::new(name, KeyType::String, doc).importance(Importance::High);
    keys([
        key("field", "The field to convert. By default, the whole key or value."),
        key("target.type", "The representation to convert to.").required().choices(&[
            "string",
            "unix",
            "Date",
            "Time",
            "Timestamp",
        ]),
        key("format", "The SimpleDateFormat pattern of strings, in UTC.").check(DateFormat::check),
        key("unix.precision", "The unit of a plain int64.").default("milliseconds").choices(&[
            "seconds",
            "milliseconds",
            "microseconds",
            "nanoseconds",
        ]),
        replace_null_key(),
    ])
}

fn create(config: &Config, side: Side, environment: &Environment) -> Result<Box<dyn Transform>> {
    let target = match config.choice("target.type") {
        "string" => Form::String,
        "unix" => Form::Unix,
        "Date" => Form::Date,
        "Time" => Form::Time,
        _ => Form::Timestamp,
    };
    let format = config.get("format").map(DateFormat::new).transpose().map_err(Error::fatal)?;
    match &format {
        None if target == Form::String => {
            return Err(Error::fatal("target.type=string requires format"));
        }
        Some(format) if target != Form::String && !format.can_parse() => {
            let message = "format cannot parse the week letters Y, w, W and F; the year is yyyy";
            return Err(Error::fatal(message));
        }
        _ => {}
    }
    let units_per_second = match config.choice("unix.precision") {
        "seconds" => 1,
        "milliseconds" => 1_000,
        "microseconds" => 1_000_000,
        _ => 1_000_000_000,
    };
    let (nulls, clock) = (Nulls::new(config), environment.clock.clone());
    Ok(Box::new(TimestampConverter {
        side,
        field: config.get("field").map(str::to_owned),
        rule: Rule {
            target,
            format,
            units_per_second,
            clock,
            modes: LossyModes::new(config.raw()),
        },
        nulls,
        schemas: SchemaCache::default(),
    }))
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Form {
    String,
    Unix,
    Date,
    Time,
    Timestamp,
}

impl Form {
    fn schema(self, optional: bool) -> SchemaRef {
        let schema = match self {
            Self::String => Schema::new(Type::String),
            Self::Unix => Schema::new(Type::Int64),
            Self::Date => logical::date(),
            Self::Time => logical::time(),
            Self::Timestamp => logical::timestamp(),
        };
        schema.with_optional(optional).into()
    }
}

struct Rule {
    target: Form,
    format: Option<DateFormat>,
    units_per_second: i128,
    clock: Arc<dyn Clock>,
    modes: LossyModes,
}

impl Rule {
    fn convert(&self, schema: Option<&Schema>, value: &Value) -> Result<Value> {
        if value.is_null() {
            return Ok(Value::Null);
        }
        let nanos = self.read(schema, value)?;
        // The other targets name their precision in the config.
        if matches!(self.target, Form::Time | Form::Timestamp) && nanos % NANOS_PER_MILLI != 0 {
            let cause =
                "the time is finer than a millisecond, which only target.type=unix can hold";
            self.modes.require(Lossy::TruncateTimes, cause)?;
        }
        let millis: i64 = narrow(nanos.div_euclid(NANOS_PER_MILLI))?;
        let (days, time) = (millis.div_euclid(MILLIS_PER_DAY), millis.rem_euclid(MILLIS_PER_DAY));
        // Without a schema, only milliseconds keep their meaning.
        Ok(match self.target {
            Form::String => Value::String(self.format()?.format(millis)?.into()),
            Form::Unix => Value::Int64(narrow(nanos / (NANOS_PER_SECOND / self.units_per_second))?),
            Form::Date if schema.is_some() => Value::Int32(narrow(days.into())?),
            Form::Date => Value::Int64(narrow(i128::from(millis) - i128::from(time))?),
            Form::Time if schema.is_some() => Value::Int32(narrow(time.into())?),
            Form::Time => Value::Int64(time),
            // Toward zero, as in Kafka.
            Form::Timestamp => Value::Int64(narrow(nanos / NANOS_PER_MILLI)?),
        })
    }

    /// Returns nanoseconds since the epoch.
    fn read(&self, schema: Option<&Schema>, value: &Value) -> Result<i128> {
        let from_millis = |millis: i64| i128::from(millis) * NANOS_PER_MILLI;
        match (schema.and_then(|schema| schema.name.as_deref()), value) {
            (Some(logical::DATE), Value::Int32(days)) => {
                Ok(from_millis(i64::from(*days) * MILLIS_PER_DAY))
            }
            (Some(logical::TIME), Value::Int32(millis)) => Ok(from_millis((*millis).into())),
            (Some(logical::TIMESTAMP), Value::Int64(millis)) => Ok(from_millis(*millis)),
            (name, Value::Int64(units)) => {
                // Differs from Kafka, which reads Debezium's types in the unit of unix.precision.
                let unit =
                    name.and_then(debezium_units_per_second).unwrap_or(self.units_per_second);
                Ok(i128::from(*units) * (NANOS_PER_SECOND / unit))
            }
            // No format reads its fraction, whose length varies.
            (Some(logical::ZONED_TIMESTAMP), Value::String(text)) => {
                parse_iso(text).map_or_else(|| self.parse(text).map(from_millis), Ok)
            }
            (_, Value::String(text)) => self.parse(text).map(from_millis),
            _ => Err(Error::data(format!(
                "cannot read a time from {}; cast it to int64 first",
                row::type_name(value)
            ))),
        }
    }

    fn parse(&self, text: &str) -> Result<i64> {
        let reading = (self.format()?.parse(text, self.clock.wall_ms()))
            .ok_or_else(|| Error::data("the string does not match the transform's format"))?;
        if reading.is_out_of_range {
            return Err(Error::data(
                "a part of the time is out of range; check the format, in which SSS reads exactly \
                 three digits",
            ));
        }
        if reading.has_rest {
            let cause = "the format does not read the end of the string, which may be a zone";
            self.modes.require(Lossy::DropZones, cause)?;
        }
        Ok(reading.millis)
    }

    fn format(&self) -> Result<&DateFormat> {
        let missing =
            || Error::data("cannot read a time from a string; set the transform's format");
        self.format.as_ref().ok_or_else(missing)
    }
}

/// The nanoseconds since the epoch of an instant in ISO 8601.
fn parse_iso(text: &str) -> Option<i128> {
    match text.strip_suffix('Z') {
        // A `Timestamp` lacks 9999-12-31.
        Some(utc) => Some(utc.parse::<DateTime>().ok()?.duration_since(EPOCH).as_nanos()),
        None => text.parse().ok().map(Timestamp::as_nanosecond),
    }
}

/// The unit of one of Debezium's logical types for a time in an int64.
pub(super) fn debezium_units_per_second(name: &str) -> Option<i128> {
    match name.strip_prefix("io.debezium.time.")? {
        "Timestamp" => Some(1_000),
        "MicroTimestamp" | "MicroTime" => Some(1_000_000),
        "NanoTimestamp" | "NanoTime" => Some(1_000_000_000),
        _ => None,
    }
}

fn narrow<T: TryFrom<i128>>(number: i128) -> Result<T> {
    T::try_from(number).map_err(|_| Error::data("the time is out of range; check unix.precision"))
}

struct TimestampConverter {
    side: Side,
    field: Option<String>,
    nulls: Nulls,
    rule: Rule,
    schemas: SchemaCache<SchemaRef>,
}

impl TimestampConverter {
    fn convert_value(&self, data: &mut Data) -> Result<()> {
        let Some(name) = self.field.as_deref().filter(|_| !data.value.is_null()) else {
            data.value = self.rule.convert(data.schema.as_deref(), &data.value)?;
            return Ok(());
        };
        match self.nulls.row(data)? {
            Row::Map(entries) => row::update_entry(entries, name, |it| self.rule.convert(None, it)),
            Row::Struct(schema, values) => {
                if let Some((index, schema)) = schema.field(name) {
                    let converted = self.rule.convert(Some(schema), &values[index]);
                    values[index] = converted.map_err(in_field(name))?;
                }
                Ok(())
            }
        }
    }
}

impl Transform for TimestampConverter {
    fn apply(&mut self, mut record: Record) -> Result<Option<Record>> {
        let data = self.side.of(&mut record);
        self.convert_value(data)?;
        if let Some(schema) = &mut data.schema {
            let target = self.rule.target;
            let derived = self.schemas.get_or_try_insert(schema, || {
                let Some(name) = &self.field else { return Ok(target.schema(schema.optional)) };
                let Some((index, field)) = schema.field(name) else { return Ok(schema.clone()) };
                let mut fields = schema.fields().to_vec();
                fields[index].schema = target.schema(field.optional);
                Ok(row::derive_struct(schema, fields)?.with_optional(schema.optional).into())
            })?;
            *schema = derived.clone();
        }
        Ok(Some(record))
    }
}
