//! Debezium's representations of values, and the keys that choose among them. No I/O.

mod decimal;
pub(super) mod iso;

use std::fmt::Write;

use base64::{Engine, prelude::*};
pub(super) use decimal::{signed_bytes, unscaled};
use ottla_connect_api::{Config, Field, Schema, Type, Value, logical};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum DecimalMode {
    Precise,
    Double,
    String,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum BinaryMode {
    Bytes,
    Base64,
    Base64UrlSafe,
    Hex,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum TimeMode {
    Adaptive,
    AdaptiveTimeMicroseconds,
    Connect,
    IsoString,
    Microseconds,
    Nanoseconds,
}

impl DecimalMode {
    pub(super) fn new(config: &Config) -> Self {
        match config.choice("decimal.handling.mode") {
            "double" => Self::Double,
            "string" => Self::String,
            _ => Self::Precise,
        }
    }
}

impl BinaryMode {
    pub(super) fn new(config: &Config) -> Self {
        match config.choice("binary.handling.mode") {
            "base64" => Self::Base64,
            "base64-url-safe" => Self::Base64UrlSafe,
            "hex" => Self::Hex,
            _ => Self::Bytes,
        }
    }
}

impl TimeMode {
    pub(super) fn new(config: &Config) -> Self {
        match config.choice("time.precision.mode") {
            "adaptive_time_microseconds" => Self::AdaptiveTimeMicroseconds,
            "connect" => Self::Connect,
            "isostring" => Self::IsoString,
            "microseconds" => Self::Microseconds,
            "nanoseconds" => Self::Nanoseconds,
            _ => Self::Adaptive,
        }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Unit {
    Millis,
    Micros,
    Nanos,
    Iso,
}

pub(super) fn time(mode: TimeMode, digits: usize) -> (Unit, Schema) {
    match mode {
        TimeMode::Connect => (Unit::Millis, logical::time()),
        TimeMode::IsoString => (Unit::Iso, named(Type::String, "time.IsoTime")),
        TimeMode::Nanoseconds => (Unit::Nanos, named(Type::Int64, "time.NanoTime")),
        TimeMode::Adaptive if digits <= 3 => (Unit::Millis, named(Type::Int32, "time.Time")),
        _ => (Unit::Micros, named(Type::Int64, "time.MicroTime")),
    }
}

pub(super) fn timestamp(mode: TimeMode, digits: usize) -> (Unit, Schema) {
    match mode {
        TimeMode::Connect => (Unit::Millis, logical::timestamp()),
        TimeMode::IsoString => (Unit::Iso, named(Type::String, "time.IsoTimestamp")),
        TimeMode::Nanoseconds => (Unit::Nanos, named(Type::Int64, "time.NanoTimestamp")),
        TimeMode::Adaptive | TimeMode::AdaptiveTimeMicroseconds if digits <= 3 => {
            (Unit::Millis, named(Type::Int64, "time.Timestamp"))
        }
        _ => (Unit::Micros, named(Type::Int64, "time.MicroTimestamp")),
    }
}

pub(super) fn date_schema(mode: TimeMode) -> Schema {
    match mode {
        TimeMode::Connect => logical::date(),
        TimeMode::IsoString => named(Type::String, "time.IsoDate"),
        _ => named(Type::Int32, "time.Date"),
    }
}

pub(super) fn point_schema() -> Schema {
    let fields = vec![
        required("x", Type::Float64),
        required("y", Type::Float64),
        optional("wkb", Type::Bytes),
        optional("srid", Type::Int32),
    ];
    documented(fields, "data.geometry.Point", "Geometry (POINT)")
}

pub(super) fn binary_schema(mode: BinaryMode) -> Schema {
    Schema::new(if mode == BinaryMode::Bytes { Type::Bytes } else { Type::String })
}

/// Version 1 of a schema in Debezium's namespace.
pub(super) fn named(kind: Type, name: &str) -> Schema {
    Schema::new(kind).with_name(format!("io.debezium.{name}")).with_version(1)
}

pub(super) fn documented(fields: Vec<Field>, name: &str, doc: &str) -> Schema {
    Schema { doc: Some(doc.to_owned()), ..named(Type::Struct(fields), name) }
}

pub(super) fn required(name: &str, kind: Type) -> Field {
    Field::new(name, Schema::new(kind))
}

pub(super) fn optional(name: &str, kind: Type) -> Field {
    Field::new(name, Schema::new(kind).with_optional(true))
}

pub(super) fn binary(bytes: Vec<u8>, mode: BinaryMode) -> Value {
    let text = match mode {
        BinaryMode::Bytes => return Value::Bytes(bytes.into()),
        BinaryMode::Base64 => BASE64_STANDARD.encode(bytes),
        BinaryMode::Base64UrlSafe => BASE64_URL_SAFE.encode(bytes),
        BinaryMode::Hex => to_hex(&bytes),
    };
    Value::String(text.into())
}

pub(super) fn to_hex(bytes: &[u8]) -> String {
    bytes.iter().fold(String::with_capacity(bytes.len() * 2), |mut text, byte| {
        let _ = write!(text, "{byte:02x}");
        text
    })
}

pub(super) fn from_hex(text: &str) -> Option<Vec<u8>> {
    let digit = |byte: u8| char::from(byte).to_digit(16);
    let mut bytes = Vec::with_capacity(text.len() / 2);
    for pair in text.as_bytes().chunks(2) {
        bytes.push((digit(pair[0])? << 4 | digit(*pair.get(1)?)?) as u8);
    }
    Some(bytes)
}
