//! Chooses a record's directory below its topic's.

use std::fmt::Write;

use jiff::{
    Timestamp,
    civil::{Date, DateTime},
    tz::{Offset, TimeZone},
};
use ottla_connect_api::{
    Config, Data, Error, Problem, Record, Result, Schema, SinkRecord, Value, logical,
};

use super::path_format::PathFormat;

pub(super) const DAY_MS: i64 = 86_400_000;
const HOUR_MS: i64 = 3_600_000;
const DAILY: &str = "'year'=YYYY/'month'=MM/'day'=dd";
const HOURLY: &str = "'year'=YYYY/'month'=MM/'day'=dd/'hour'=HH";
/// The limit of stores that keep objects in a file system.
const MAX_SEGMENT_BYTES: usize = 255;

/// Makes any text one segment of a path, with the percent escapes that Hive and Spark decode.
pub(super) fn escape(text: &str) -> String {
    match text {
        "" => return "%00".into(),
        "." | ".." => return "%2E".repeat(text.len()),
        _ => {}
    }
    let mut escaped = String::with_capacity(text.len());
    for c in text.chars() {
        // The last two are not allowed in the XML of a listing.
        if c.is_ascii_control() || "\"#%'*/:=?\\[]^{\u{fffe}\u{ffff}".contains(c) {
            for byte in c.encode_utf8(&mut [0; 4]).bytes() {
                let _ = write!(escaped, "%{byte:02X}");
            }
        } else {
            escaped.push(c);
        }
    }
    escaped
}

pub(super) enum Partitioner {
    Default,
    Fields(Vec<String>),
    Time { format: PathFormat, duration_ms: i64, zone: TimeZone },
}

impl Partitioner {
    pub(super) fn new(config: &Config, zone: &TimeZone) -> Result<Self, Problem> {
        let missing = |key| Problem::new(key, format!("this partitioner.class needs {key}"));
        let (pattern, duration_ms) = match config.choice("partitioner.class").rsplit('.').next() {
            Some("FieldPartitioner") => {
                let names = config.list("partition.field.name");
                if names.is_empty() {
                    return Err(missing("partition.field.name"));
                }
                return Ok(Self::Fields(names.into_iter().map(str::to_owned).collect()));
            }
            Some("TimeBasedPartitioner") => (
                config.get("path.format").ok_or_else(|| missing("path.format"))?,
                config.number("partition.duration.ms"),
            ),
            Some("HourlyPartitioner") => (HOURLY, HOUR_MS),
            Some("DailyPartitioner") => (DAILY, DAY_MS),
            _ => return Ok(Self::Default),
        };
        if duration_ms <= 0 {
            return Err(missing("partition.duration.ms"));
        }
        let format = PathFormat::parse(pattern, config.text("locale"))?;
        Ok(Self::Time { format, duration_ms, zone: zone.clone() })
    }

    pub(super) const fn needs_timestamp(&self) -> bool {
        matches!(self, Self::Time { .. })
    }

    pub(super) fn encode(&self, record: &SinkRecord, timestamp_ms: i64) -> Result<String> {
        match self {
            Self::Default => Ok(format!("partition={}", record.origin.partition.partition)),
            Self::Fields(names) => {
                let segments = names.iter().map(|name| segment(&record.record.value, name));
                Ok(segments.collect::<Result<Vec<_>>>()?.join("/"))
            }
            Self::Time { format, duration_ms, zone } => {
                let start = local_ms(timestamp_ms, zone).and_then(|local| {
                    let start = local.checked_sub(local.rem_euclid(*duration_ms))?;
                    Timestamp::from_millisecond(start).ok()
                });
                let start = start.ok_or_else(|| Error::data("the timestamp is out of range"))?;
                Ok(format.format(Offset::UTC.to_datetime(start)))
            }
        }
    }
}

/// Shifts a timestamp by the zone's offset at that time.
pub(super) fn local_ms(timestamp_ms: i64, zone: &TimeZone) -> Option<i64> {
    let offset = zone.to_offset(Timestamp::from_millisecond(timestamp_ms).ok()?);
    Some(timestamp_ms + i64::from(offset.seconds()) * 1000)
}

fn segment(data: &Data, name: &str) -> Result<String> {
    let text = match find(data, name)?.1 {
        Value::Null => "null".into(),
        Value::Boolean(flag) => flag.to_string(),
        Value::String(text) if text.is_empty() => String::new(),
        Value::String(text) => escape(text),
        other => other.as_i64().map(|number| number.to_string()).ok_or_else(|| {
            Error::data(format!("the partition field '{name}' is not a string, integer or boolean"))
        })?,
    };
    let segment = format!("{}={text}", escape(name));
    if segment.len() > MAX_SEGMENT_BYTES {
        let reason = format!("the partition field '{name}' exceeds {MAX_SEGMENT_BYTES} bytes");
        return Err(Error::data(reason));
    }
    Ok(segment)
}

/// Finds a field by its name, or by a path with dots.
fn find<'a>(data: &'a Data, name: &str) -> Result<(Option<&'a Schema>, &'a Value)> {
    let step = |(schema, value): (Option<&'a Schema>, &'a Value), name| {
        value.field(schema, name).map(|(schema, value)| (schema.map(|schema| &**schema), value))
    };
    let root = (data.schema.as_deref(), &data.value);
    (step(root, name).or_else(|| name.split('.').try_fold(root, step)))
        .ok_or_else(|| Error::data(format!("the record's value has no field '{name}'")))
}

/// The source of a record's timestamp.
pub(super) enum Extractor {
    Wallclock,
    Record,
    Field(String),
}

impl Extractor {
    pub(super) fn new(config: &Config) -> Self {
        match config.choice("timestamp.extractor") {
            "Record" => Self::Record,
            "RecordField" => Self::Field(config.text("timestamp.field").into()),
            _ => Self::Wallclock,
        }
    }

    pub(super) fn timestamp_ms(&self, record: &Record, now_ms: i64) -> Result<i64> {
        let name = match self {
            Self::Wallclock => return Ok(now_ms),
            Self::Record => {
                return record
                    .timestamp_ms
                    .ok_or_else(|| Error::data("the record has no timestamp"));
            }
            Self::Field(name) => name,
        };
        let (schema, value) = find(&record.value, name)?;
        let timestamp_ms = match (value, schema.and_then(|schema| schema.name.as_deref())) {
            (Value::String(text), _) => parse_time(text).map(Timestamp::as_millisecond),
            (Value::Int32(days), Some(logical::DATE | "io.debezium.time.Date")) => {
                Some(i64::from(*days) * DAY_MS)
            }
            (Value::Int64(micros), Some("io.debezium.time.MicroTimestamp")) => {
                Some(micros.div_euclid(1000))
            }
            (Value::Int64(nanos), Some("io.debezium.time.NanoTimestamp")) => {
                Some(nanos.div_euclid(1_000_000))
            }
            _ => value.as_i64(),
        };
        timestamp_ms.ok_or_else(|| {
            Error::data(format!("the field '{name}' holds neither milliseconds nor ISO 8601 text"))
        })
    }
}

/// Text without an offset is in UTC.
fn parse_time(text: &str) -> Option<Timestamp> {
    text.parse().ok().or_else(|| {
        let civil = text.parse::<DateTime>().or_else(|_| text.parse::<Date>().map(Into::into));
        Offset::UTC.to_timestamp(civil.ok()?).ok()
    })
}
