//! Converts the text output of one column's type to values, and describes what they lose. No I/O.

use ottla_connect_api::{Lossy, Value, calendar::MICROS_PER_DAY};
use serde_json::Value as Json;

use super::{temporal, text};
use crate::values::{BinaryMode, Unit, binary, from_hex, iso, unscaled};

/// The conversion of one column.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Codec {
    Boolean,
    Int16,
    Int32,
    Int64,
    Float32,
    Float64,
    String,
    Json,
    Uuid,
    Enum,
    Decimal(i32),
    VariableDecimal,
    /// A numeric value as text.
    DecimalString,
    DecimalDouble,
    Money(u8, Box<Self>),
    Bits,
    /// With its longest length, which the field's schema has as if it were the only one.
    VaryingBits(Option<usize>),
    Bytea(BinaryMode),
    Unknown(BinaryMode),
    Date,
    IsoDate,
    Time(Unit),
    Timestamp(Unit),
    ZonedTime {
        is_utc: bool,
    },
    ZonedTimestamp(usize),
    IntervalMicros {
        averages_months: bool,
    },
    IntervalString,
    HstoreJson,
    HstoreMap,
    Point,
    Vector(Box<Self>),
    Array(Box<Self>),
}

impl Codec {
    /// Returns `None` if the schema cannot represent the value.
    pub(crate) fn decode(&self, text: &str) -> Option<Value> {
        let string = |text: String| Value::String(text.into());
        Some(match self {
            Self::Boolean | Self::VaryingBits(Some(1)) => {
                Value::Boolean(matches!(text, "t" | "true" | "1"))
            }
            Self::Int16 => Value::Int16(text.parse().ok()?),
            Self::Int32 => Value::Int32(text.parse().ok()?),
            Self::Int64 => Value::Int64(text.parse().ok()?),
            Self::Float32 => Value::Float32(text.parse().ok()?),
            Self::Float64 => Value::Float64(text.parse().ok()?),
            Self::DecimalDouble => {
                let fits = |number: &f64| !number.is_infinite() || text.ends_with("Infinity");
                Value::Float64(text.parse().ok().filter(fits)?)
            }
            Self::String | Self::Json | Self::Uuid | Self::Enum => text.into(),
            Self::Decimal(scale) => Value::Bytes(unscaled(text, *scale)?),
            Self::VariableDecimal => {
                let fraction = text.split_once('.').map_or("", |(_, fraction)| fraction);
                let scale = fraction.trim_end_matches('0').len().try_into().ok()?;
                Value::Struct(vec![Value::Int32(scale), Value::Bytes(unscaled(text, scale)?)])
            }
            Self::DecimalString => Value::from(match text {
                "NaN" => "NAN",
                "Infinity" => "POSITIVE_INFINITY",
                "-Infinity" => "NEGATIVE_INFINITY",
                number => number,
            }),
            Self::Money(scale, number) => number.decode(&text::money(text, (*scale).into()))?,
            Self::Bits | Self::VaryingBits(_) => Value::Bytes(text::bits(text).into()),
            Self::Bytea(mode) => binary(from_hex(text.strip_prefix("\\x")?)?, *mode),
            Self::Unknown(mode) => binary(text.into(), *mode),
            Self::Date => Value::Int32(temporal::date(text)?.try_into().ok()?),
            Self::IsoDate => string(iso::date(temporal::date(text)?) + "Z"),
            Self::Time(unit) => match (unit, temporal::time(text)?) {
                (Unit::Millis, time) => Value::Int32((time / 1000).try_into().ok()?),
                (Unit::Micros, time) => Value::Int64(time),
                (Unit::Nanos, time) => Value::Int64(time * 1000),
                (Unit::Iso, time) => string(iso::time(time % MICROS_PER_DAY)),
            },
            Self::Timestamp(unit) => match (unit, temporal::timestamp(text)?) {
                (Unit::Iso, temporal::INFINITY) => "+292278994-08-16T23:00:00Z".into(),
                (Unit::Iso, temporal::MINUS_INFINITY) => "-292275055-05-16T23:00:00Z".into(),
                (Unit::Iso, time) => string(iso::timestamp(time, 0)),
                (Unit::Millis, time @ (temporal::INFINITY | temporal::MINUS_INFINITY)) => {
                    Value::Int64(time)
                }
                (_, temporal::INFINITY) => Value::Int64(i64::MAX),
                (_, temporal::MINUS_INFINITY) => Value::Int64(i64::MIN),
                (Unit::Millis, time) => Value::Int64(time.div_euclid(1000)),
                (Unit::Micros, time) => Value::Int64(time),
                (Unit::Nanos, time) => Value::Int64(time.checked_mul(1000)?),
            },
            Self::ZonedTime { is_utc } => string(temporal::zoned_time(text, *is_utc)?),
            Self::ZonedTimestamp(_) if text.ends_with("infinity") => text.into(),
            Self::ZonedTimestamp(digits) => {
                string(iso::timestamp(temporal::timestamp(text)?, *digits))
            }
            Self::IntervalMicros { .. } => Value::Int64(match text {
                "infinity" => i64::MAX,
                "-infinity" => i64::MIN,
                _ => temporal::Interval::parse(text)?.micros()?,
            }),
            Self::IntervalString if text.ends_with("infinity") => text.into(),
            Self::IntervalString => string(temporal::Interval::parse(text)?.format()),
            Self::HstoreJson => {
                let entry = |(key, value)| format!("{}:{}", Json::from(key), Json::from(value));
                let entries: Vec<_> = text::hstore(text)?.into_iter().map(entry).collect();
                string(format!("{{{}}}", entries.join(",")))
            }
            Self::HstoreMap => {
                let entries = text::hstore(text)?.into_iter().map(|(key, value)| {
                    (Value::from(&*key), value.as_deref().map_or(Value::Null, Value::from))
                });
                Value::Map(entries.collect())
            }
            Self::Point => {
                let (x, y) = text.strip_prefix('(')?.strip_suffix(')')?.split_once(',')?;
                let (x, y): (f64, f64) = (x.parse().ok()?, y.parse().ok()?);
                let wkb = [&[1, 1, 0, 0, 0][..], &x.to_le_bytes(), &y.to_le_bytes()].concat();
                let wkb = Value::Bytes(wkb.into());
                Value::Struct(vec![Value::Float64(x), Value::Float64(y), wkb, Value::Null])
            }
            Self::Vector(element) => {
                let numbers = text.strip_prefix('[')?.strip_suffix(']')?.split(',');
                Value::Array(numbers.map(|text| element.decode(text)).collect::<Option<_>>()?)
            }
            Self::Array(element) => {
                let decode = |text: &text::Element<'_>| {
                    text.as_deref().map_or(Some(Value::Null), |text| element.decode(text))
                };
                Value::Array(text::array(text)?.iter().map(decode).collect::<Option<_>>()?)
            }
        })
    }

    /// Whether a copy needs the text of a value that converts.
    pub(crate) fn needs_text(&self, text: &str) -> bool {
        match self {
            // The field has neither the value's length nor whether it varies.
            Self::VaryingBits(limit) if *limit != Some(1) => true,
            Self::Array(element) if matches!(**element, Self::VaryingBits(_)) => true,
            Self::Array(_) if text.starts_with('[') => true,
            Self::Array(element) if element.is_temporal() => (text::array(text).iter())
                .any(|all| all.iter().flatten().any(|text| element.needs_text(text))),
            Self::DecimalString => text.ends_with(['N', 'y']),
            Self::IntervalMicros { .. } => has_months(text),
            Self::ZonedTime { is_utc } => *is_utc && !text.ends_with("+00"),
            Self::Time(Unit::Millis) | Self::Timestamp(Unit::Millis) => (text.split_once('.'))
                .is_some_and(|(_, digits)| digits.trim_end_matches(" BC").len() > 3),
            _ => self.loss(text).is_some(),
        }
    }

    const fn is_temporal(&self) -> bool {
        matches!(
            self,
            Self::IntervalMicros { .. }
                | Self::ZonedTime { .. }
                | Self::Time(_)
                | Self::Timestamp(_)
        )
    }

    /// What the field loses of a value that converts, unless the config has chosen that with a key.
    pub(crate) fn loss(&self, text: &str) -> Option<(Lossy, &'static str)> {
        match self {
            Self::Array(_) if text.starts_with('[') => {
                Some((Lossy::DropFields, "the bounds of an array; start it at 1"))
            }
            Self::Array(element)
                if element.is_temporal() || matches!(**element, Self::VaryingBits(_)) =>
            {
                text::array(text)?.iter().flatten().find_map(|text| element.loss(text))
            }
            Self::VaryingBits(limit) => {
                let is_lost = limit.map_or(text.starts_with('0'), |limit| text.len() < limit);
                is_lost.then_some((Lossy::RoundNumbers, "the length of a varbit; use bit(n)"))
            }
            Self::IntervalMicros { averages_months: false } if has_months(text) => Some((
                Lossy::TruncateTimes,
                "the months of an interval; set interval.handling.mode=string",
            )),
            Self::Time(Unit::Iso) if text.starts_with("24") => {
                Some((Lossy::TruncateTimes, "the time 24:00; change time.precision.mode"))
            }
            _ => None,
        }
    }

    /// The next step if [`Self::decode`] fails.
    pub(crate) fn advice(&self) -> &'static str {
        match self {
            Self::Decimal(_) | Self::VariableDecimal => {
                "for NaN and infinity, set decimal.handling.mode to string or double"
            }
            Self::IntervalMicros { .. } => {
                "for over 292,000 years, set interval.handling.mode=string"
            }
            Self::Money(..) => "raise money.fraction.digits",
            Self::Array(_) => "only one-dimensional arrays of convertible values are supported",
            _ => "the value is outside the range of the field's type",
        }
    }

    /// The type's zero, which stands for a column that a key-only row does not contain.
    pub(crate) fn zero(&self) -> Value {
        let text = match self {
            Self::String | Self::Uuid | Self::Json | Self::Enum => "",
            Self::Unknown(_) | Self::HstoreJson | Self::HstoreMap => "",
            Self::Bytea(_) => "\\x",
            Self::Date | Self::IsoDate => "1970-01-01",
            Self::Timestamp(_) => "1970-01-01 00:00:00",
            Self::ZonedTimestamp(_) => return "1970-01-01T00:00:00Z".into(),
            Self::IntervalMicros { .. } | Self::IntervalString => "PT0S",
            Self::Point => "(0,0)",
            Self::Vector(_) | Self::Array(_) => return Value::Array(Vec::new()),
            _ => "0",
        };
        self.decode(text).unwrap_or_default()
    }

    /// What stands for an unchanged TOAST value. Null if the type cannot hold the placeholder.
    pub(crate) fn unavailable(&self, placeholder: &[u8]) -> Value {
        let text = String::from_utf8_lossy(placeholder);
        let numbers = |number: fn(i8) -> Value| {
            Value::Array(placeholder.iter().map(|byte| number(byte.cast_signed())).collect())
        };
        match self {
            Self::Bytea(BinaryMode::Bytes) | Self::Unknown(BinaryMode::Bytes) => {
                Value::Bytes(placeholder.to_vec().into())
            }
            // Differs from Debezium, which has null for vectors and for arrays of other types.
            Self::Vector(element) | Self::Array(element)
                if matches!(**element, Self::Float64 | Self::DecimalDouble) =>
            {
                numbers(|byte| Value::Float64(byte.into()))
            }
            Self::Vector(element) | Self::Array(element) if **element == Self::Float32 => {
                numbers(|byte| Value::Float32(byte.into()))
            }
            Self::String | Self::Json | Self::Enum | Self::DecimalString => Value::from(&*text),
            Self::Bytea(_) | Self::Unknown(_) => Value::from(&*text),
            Self::HstoreJson => Value::from(&*serde_json::json!({ &*text: text }).to_string()),
            Self::HstoreMap => Value::Map(vec![(Value::from(&*text), Value::from(&*text))]),
            Self::Array(element) => match &**element {
                Self::Int32 | Self::Date => numbers(|byte| Value::Int32(byte.into())),
                Self::Int16 => numbers(|byte| Value::Int16(byte.into())),
                Self::Int64 => numbers(|byte| Value::Int64(byte.into())),
                Self::Uuid => Value::Array(vec![Value::from(&*name_uuid(placeholder))]),
                element => match element.unavailable(placeholder) {
                    Value::Null => Value::Null,
                    value => Value::Array(vec![value]),
                },
            },
            _ => Value::Null,
        }
    }

    /// The literal default of a type for which [`Self::default_value`] has none, if every converter
    /// can write it.
    ///
    /// Differs from Debezium: without it, a registry rejects the schema with such a new required field.
    pub(crate) fn literal_default(&self, expression: &str) -> Option<Value> {
        // PostgreSQL puts any other expression that starts with a literal in parentheses.
        let is_literal = expression.starts_with('\'') && !matches!(self, Self::Money(..));
        let text = first_literal(expression).filter(|_| is_literal)?;
        let is_plain = |value: &Value| {
            value.as_i64().is_some()
                || matches!(value, Value::Boolean(_) | Value::Bytes(_) | Value::String(_))
        };
        let exact = self.decode(&text).filter(|_| self.loss(&text).is_none());
        exact.filter(|value| match value {
            Value::Array(elements) => elements.iter().all(is_plain),
            Value::Map(entries) => entries.is_empty(),
            // Kafka's `JsonConverter` rejects a schema in which a struct has a default.
            value => is_plain(value),
        })
    }

    /// The schema's default for a column's default expression. A function yields the type's zero.
    pub(crate) fn default_value(&self, expression: &str) -> Option<Value> {
        let is_call =
            expression.trim_start_matches('(').split_once('(').is_some_and(|(name, _)| {
                !name.is_empty() && name.chars().all(|c| c.is_alphanumeric() || "_.".contains(c))
            });
        let is_now = ["CURRENT_TIME", "CURRENT_DATE", "LOCALTIME"]
            .iter()
            .any(|keyword| expression.starts_with(keyword));
        match self {
            Self::VariableDecimal | Self::Money(..) | Self::Bytea(_) | Self::Unknown(_) => None,
            Self::ZonedTime { .. } | Self::HstoreJson | Self::HstoreMap | Self::Point => None,
            Self::Vector(_) | Self::Array(_) => None,
            _ if expression.starts_with("NULL::") => None,
            Self::Enum if is_call => None,
            Self::Json if is_call => Some("{}".into()),
            Self::Uuid if is_call => Some("00000000-0000-0000-0000-000000000000".into()),
            Self::DecimalString if is_call => Some("0.0".into()),
            Self::ZonedTimestamp(_) if is_call || is_now => self.decode("1970-01-01 00:00:00"),
            _ if is_call || is_now => Some(self.zero()),
            _ => self.decode(&first_literal(expression).unwrap_or_else(|| expression.to_owned())),
        }
    }
}

fn has_months(interval: &str) -> bool {
    interval.split_once('T').map_or(interval, |(date, _)| date).contains(['Y', 'M'])
}

fn first_literal(expression: &str) -> Option<String> {
    let mut chars = expression.split_once('\'')?.1.chars();
    let mut literal = String::new();
    loop {
        match chars.next()? {
            '\'' if chars.next() != Some('\'') => return Some(literal),
            other => literal.push(other),
        }
    }
}

/// Java's `UUID.nameUUIDFromBytes`: the MD5 digest as a version 3 UUID.
fn name_uuid(name: &[u8]) -> String {
    let digest = postgres_protocol::password::md5(name, "");
    let digest = from_hex(digest.trim_start_matches("md5")).and_then(|bytes| bytes.try_into().ok());
    uuid::Builder::from_md5_bytes(digest.unwrap_or_default()).into_uuid().to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn defaults_follow_debezium() {
        for (codec, expression, expected) in [
            (Codec::Int32, "nextval('public.t_id_seq'::regclass)", Some(Value::Int32(0))),
            (Codec::Int32, "'-1'::integer", Some(Value::Int32(-1))),
            (Codec::Int32, "(1 + 2)", None),
            (Codec::String, "'it''s (a)'::text", Some("it's (a)".into())),
            (Codec::String, "NULL::character varying", None),
            (Codec::Decimal(2), "1.2", Some(Value::Bytes(vec![120].into()))),
            (Codec::Timestamp(Unit::Micros), "CURRENT_TIMESTAMP", Some(Value::Int64(0))),
            (Codec::ZonedTimestamp(6), "now()", Some("1970-01-01T00:00:00.000000Z".into())),
            (Codec::Array(Codec::Int32.into()), "'{1}'::integer[]", None),
        ] {
            assert_eq!(codec.default_value(expression), expected, "{expression}");
        }
    }

    #[test]
    fn arrays_have_placeholders() {
        let placeholder = |element: Codec| Codec::Array(element.into()).unavailable(b"a");
        assert_eq!(placeholder(Codec::Int64), Value::Array(vec![Value::Int64(97)]));
        let uuid = "0cc175b9-c0f1-36a8-b1c3-99e269772661";
        assert_eq!(placeholder(Codec::Uuid), Value::Array(vec![uuid.into()]));
        assert_eq!(placeholder(Codec::Float64), Value::Array(vec![Value::Float64(97.0)]));
        assert_eq!(placeholder(Codec::Boolean), Value::Null);
    }

    #[test]
    fn losses_are_recognized() {
        let interval = Codec::IntervalMicros { averages_months: false };
        for (codec, exact, lossy) in [
            (Codec::Array(Codec::Int32.into()), "{1}", "[0:0]={1}"),
            (Codec::Array(interval.into()), "{P1DT1M}", "{NULL,P1M}"),
            (Codec::VaryingBits(None), "10", "01"),
            (Codec::VaryingBits(Some(3)), "001", "10"),
            (Codec::VaryingBits(Some(1)), "0", ""),
            (Codec::Time(Unit::Iso), "23:00:00", "24:00:00"),
        ] {
            let found = [exact, lossy].map(|text| codec.loss(text).is_some());
            assert!(found == [false, true] && codec.needs_text(lossy), "{codec:?}");
        }
    }

    #[test]
    fn a_chosen_mode_may_round_but_not_overflow() {
        let interval = Codec::IntervalMicros { averages_months: true };
        for (codec, text) in [(interval, "P1M"), (Codec::Time(Unit::Millis), "00:00:00.1234")] {
            assert!(codec.loss(text).is_none() && codec.needs_text(text), "{codec:?}");
        }
        assert_eq!(Codec::DecimalDouble.decode(&"9".repeat(400)), None);
        assert_eq!(Codec::DecimalDouble.decode("Infinity"), Some(Value::Float64(f64::INFINITY)));
    }
}
