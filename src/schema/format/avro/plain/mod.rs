//! Translates between plain JSON and Avro's JSON encoding.
//!
//! Each branch of a union has a [`Shape`]. A bare value goes to the one branch of its shape that it
//! fits, and otherwise to the one that accepts it in another form, such as a decimal in a string.
//! A value is printed with its branch's name whenever it could select another branch without it.

mod parse;
mod print;

use ottla_core::base::error_text::USE_PLAIN_JSON;
use serde_json::Value;

use super::{
    AvroSchema,
    binary::Mismatch,
    decode::{BadValue, decode},
    model::{Kind, Primitive, Type},
};
use crate::format::{
    PayloadError,
    plain::{calendar::Temporal, decimal},
    syntax::{Json, Node},
};

/// The members of a duration, in the order of their bytes.
const DURATION_PARTS: [&str; 3] = ["months", "days", "milliseconds"];

impl AvroSchema {
    pub(in crate::format) fn decode_plain(&self, payload: &[u8]) -> Result<String, PayloadError> {
        Ok(print::print(&self.graph, &self.decode(payload)?, BadValue::Fails)?)
    }

    /// Like [`Self::decode_plain`], with a marker for each invalid value whose end is known.
    pub(in crate::format) fn decode_partial(&self, payload: &[u8]) -> Result<String, PayloadError> {
        let value = decode(&self.graph, payload, BadValue::IsMarked)?;
        Ok(print::print(&self.graph, &value, BadValue::IsMarked)?)
    }

    pub(in crate::format) fn encode_plain(&self, json: &Json) -> Result<Vec<u8>, PayloadError> {
        self.encode(&parse::parse(&self.graph, json)?, None)
    }
}

/// Rejects the bytes of a decimal that exceed its precision.
pub(super) fn check_precision(of: &Type, bytes: &[u8]) -> Result<(), Mismatch> {
    let Some(Logical::Decimal { precision, .. }) = Logical::of(of) else { return Ok(()) };
    decimal::check_precision(bytes, precision).map_err(|error| {
        Mismatch::new(format!(
            "{error}: Avro's JSON encoding takes the bytes of the unscaled value; \
             {USE_PLAIN_JSON} to write a number"
        ))
    })
}

pub(super) fn is_decimal(of: &Type) -> bool {
    matches!(Logical::of(of), Some(Logical::Decimal { .. } | Logical::BigDecimal))
}

/// A warning if the bytes of a decimal spell a number, which the user has probably meant instead.
pub(super) fn text_as_decimal(of: &Type, text: &str) -> Option<String> {
    /// Longer bytes are slow to convert, and their number is too long to show.
    const CONVERTED_BYTES: usize = 40;
    if !is_decimal(of) || decimal::Decimal::parse(&text.trim().replace(',', "")).is_none() {
        return None;
    }
    let stored = match Logical::of(of)? {
        Logical::Decimal { scale, .. } if text.len() <= CONVERTED_BYTES => {
            format!(
                ", which mean {}",
                decimal::Decimal::from_unscaled(&to_bytes(text), scale).ok()?
            )
        }
        _ => String::new(),
    };
    Some(format!(
        "the decimal {} is not read as a number but as the bytes of its encoding{stored}; \
         {USE_PLAIN_JSON} to write a number",
        super::quoted(text)
    ))
}

/// A logical type of the Avro 1.12 specification.
#[derive(Debug, Clone, Copy)]
enum Logical {
    Decimal { precision: u64, scale: i32 },
    BigDecimal,
    Uuid,
    Temporal(Temporal),
    Duration,
}

impl Logical {
    /// As the specification requires, an unknown or invalid logical type is ignored.
    fn of(annotated: &Type) -> Option<Self> {
        use Primitive::{Bytes, Int, Long, String};
        let property = |key| annotated.properties.iter().find(|it| it.key == key);
        let number = |key| match &property(key)?.value.node {
            Node::Number(text) => text.parse::<u32>().ok(),
            _ => None,
        };
        Some(match (property("logicalType")?.value.as_str()?, &annotated.kind) {
            ("decimal", Kind::Primitive(Bytes) | Kind::Fixed(_)) => {
                let precision = number("precision").filter(|digits| *digits > 0)?;
                let scale = property("scale").map_or(Some(0), |_| number("scale"))?;
                let scale = scale.try_into().ok().filter(|_| scale <= precision)?;
                Self::Decimal { precision: precision.into(), scale }
            }
            ("big-decimal", Kind::Primitive(Bytes)) => Self::BigDecimal,
            ("uuid", Kind::Primitive(String) | Kind::Fixed(16)) => Self::Uuid,
            ("duration", Kind::Fixed(12)) => Self::Duration,
            ("date", Kind::Primitive(Int)) => Self::Temporal(Temporal::Date),
            ("time-millis", Kind::Primitive(Int)) => Self::Temporal(Temporal::Time(3)),
            (name, Kind::Primitive(Long)) => Self::Temporal(match name {
                "time-micros" => Temporal::Time(6),
                "timestamp-millis" => Temporal::Timestamp(3),
                "timestamp-micros" => Temporal::Timestamp(6),
                "timestamp-nanos" => Temporal::Timestamp(9),
                "local-timestamp-millis" => Temporal::LocalTimestamp(3),
                "local-timestamp-micros" => Temporal::LocalTimestamp(6),
                "local-timestamp-nanos" => Temporal::LocalTimestamp(9),
                _ => return None,
            }),
            _ => return None,
        })
    }
}

/// A type of JSON value.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Shape {
    Null,
    Boolean,
    Number,
    String,
    Array,
    Object,
}

impl Shape {
    /// The usual shape of a type's values.
    fn of_type(of: &Type) -> Self {
        match (Logical::of(of), &of.kind) {
            (Some(Logical::Decimal { .. } | Logical::BigDecimal), _) => Self::Number,
            (Some(Logical::Duration), _) | (_, Kind::Map(_) | Kind::Record(_) | Kind::Union(_)) => {
                Self::Object
            }
            (Some(_), _)
            | (
                _,
                Kind::Primitive(Primitive::Bytes | Primitive::String)
                | Kind::Enum(_)
                | Kind::Fixed(_),
            ) => Self::String,
            (_, Kind::Primitive(Primitive::Null)) => Self::Null,
            (_, Kind::Primitive(Primitive::Boolean)) => Self::Boolean,
            (_, Kind::Primitive(_)) => Self::Number,
            (_, Kind::Array(_)) => Self::Array,
        }
    }

    const fn of_json(json: &Json) -> Self {
        match &json.node {
            Node::Null => Self::Null,
            Node::Boolean(_) => Self::Boolean,
            Node::Number(_) => Self::Number,
            Node::String(_) => Self::String,
            Node::Array(_) => Self::Array,
            Node::Object(_) => Self::Object,
        }
    }
}

/// Bytes in Avro's JSON encoding.
fn from_bytes(bytes: &[u8]) -> Value {
    Value::String(bytes.iter().copied().map(char::from).collect())
}

fn to_bytes(text: &str) -> Vec<u8> {
    text.chars().map(|character| character as u8).collect()
}
