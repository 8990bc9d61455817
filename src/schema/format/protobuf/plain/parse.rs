//! Converts plain JSON to the JSON mapping, which then reports unknown fields and wrong types.

use std::collections::BTreeSet;

use base64::Engine as _;
use prost_reflect::{Kind, MessageDescriptor};
use serde_json::{Value, json};

use super::{
    BASE64, DATE, DECIMAL, Fault, Slot, TEXT_DECIMAL, TIME_OF_DAY, is_integer, is_well_known,
    packed_type, wrapped,
};
use crate::format::{
    plain::{
        calendar::{Temporal, numbers},
        decimal::Decimal,
    },
    syntax::{Json, Node},
};

/// The unscaled values of one message. A few digits with an exponent can stand for a long number.
const DECIMAL_BYTES: usize = 4 << 20;

pub(super) fn parse(message: &MessageDescriptor, json: &Json) -> Result<Value, Fault> {
    Parser { decimal_bytes: 0 }.value(Some(&Slot::of(Kind::Message(message.clone()))), json)
}

struct Parser {
    decimal_bytes: usize,
}

impl Parser {
    /// Without a slot, the value is passed on as it is.
    fn value(&mut self, slot: Option<&Slot>, json: &Json) -> Result<Value, Fault> {
        let message = slot.and_then(|slot| slot.kind.as_message());
        if let (Some(slot), Some(message), Some(text)) = (slot, message, json.text())
            && let Some(value) = self.special(slot, message, text)?
        {
            return Ok(value);
        }
        Ok(match &json.node {
            Node::Null => Value::Null,
            Node::Boolean(flag) => (*flag).into(),
            Node::String(text) => text.as_str().into(),
            Node::Number(text) => {
                let kind = message.and_then(wrapped).or_else(|| slot.map(|it| it.kind.clone()));
                number(kind.as_ref(), text).ok_or_else(|| {
                    Fault::new(format!("{} does not fit the type", json.describe()))
                })?
            }
            Node::Array(items) => (items.iter().enumerate())
                .map(|(index, item)| self.value(slot, item).map_err(|fault| fault.within(index)))
                .collect::<Result<_, _>>()?,
            Node::Object(members) => {
                let url = members.get("@type").and_then(Json::text);
                let packed = message.and_then(|message| packed_type(message, url));
                let packed = packed.map(|packed| Slot::of(Kind::Message(packed)));
                let (parent, mut seen) = (packed.as_ref().or(slot), BTreeSet::new());
                let member = |(name, json): (&String, &Json)| {
                    if parent.and_then(|it| identity(it, name)).is_some_and(|it| !seen.insert(it)) {
                        let problem = "the member is repeated in another spelling; remove one";
                        return Err(Fault::new(problem).within(name));
                    }
                    let slot = parent.and_then(|slot| slot.member(name));
                    let value = self.value(slot.as_ref(), json).map_err(|it| it.within(name))?;
                    Ok((name.clone(), value))
                };
                members.iter().map(member).collect::<Result<_, Fault>>()?
            }
        })
    }

    /// The message that a number or a string stands for, if its type has such a form.
    fn special(
        &mut self,
        slot: &Slot,
        message: &MessageDescriptor,
        text: &str,
    ) -> Result<Option<Value>, Fault> {
        let expected = |wanted: String| Fault::new(format!("expected {wanted}"));
        let decimal =
            || Decimal::parse(text).ok_or_else(|| expected("a decimal such as 19.99".into()));
        let count = |it: Temporal| it.parse(text).ok_or_else(|| expected(it.describe()));
        Ok(Some(match message.full_name() {
            DECIMAL => self.decimal(slot, &decimal()?)?,
            TEXT_DECIMAL => decimal().map(|_| json!({ "value": text }))?,
            DATE => {
                let parts = count(Temporal::Date).map(|_| numbers(text, '-', [4, 2, 2]))?;
                let [year, month, day] = parts.unwrap_or_default();
                json!({ "year": year, "month": month, "day": day })
            }
            TIME_OF_DAY => {
                let nanos = count(Temporal::Time(9))?;
                let (seconds, nanos) = (nanos / 1_000_000_000, nanos % 1_000_000_000);
                let (hours, minutes, seconds) = (seconds / 3_600, seconds / 60 % 60, seconds % 60);
                json!({ "hours": hours, "minutes": minutes, "seconds": seconds, "nanos": nanos })
            }
            "google.protobuf.Timestamp" | "google.protobuf.Duration" => {
                let fraction = text.split_once('.').unwrap_or_default().1.bytes();
                if fraction.take_while(u8::is_ascii_digit).skip(9).any(|digit| digit != b'0') {
                    return Err(expected("at most 9 digits after the seconds; round it".into()));
                }
                return Ok(None);
            }
            _ => return Ok(None),
        }))
    }

    /// It has the field's scale and precision, if the schema declares them.
    fn decimal(&mut self, slot: &Slot, number: &Decimal) -> Result<Value, Fault> {
        let scale = slot.parameter("scale").unwrap_or_else(|| number.scale());
        let precision = slot.parameter("precision").filter(|digits| *digits > 0);
        let bytes = number.unscaled(scale, precision).map_err(Fault::new)?;
        self.decimal_bytes += bytes.len();
        if self.decimal_bytes > DECIMAL_BYTES {
            return Err(Fault::new(format!("the decimals exceed {DECIMAL_BYTES} bytes")));
        }
        let (value, precision) = (BASE64.encode(bytes), precision.unwrap_or(0));
        Ok(json!({ "value": value, "precision": precision, "scale": scale }))
    }
}

/// What all spellings of a member's name share: the number of a field, or an integer key of a map.
fn identity(parent: &Slot, name: &str) -> Option<i128> {
    let message = parent.kind.as_message().filter(|message| !is_well_known(message))?;
    if message.is_map_entry() {
        return name.parse().ok().filter(|_| is_integer(&message.map_entry_key_field().kind()));
    }
    let field = message.get_field_by_json_name(name).or_else(|| message.get_field_by_name(name));
    field.map(|field| field.number().into())
}

fn number(kind: Option<&Kind>, text: &str) -> Option<Value> {
    let integer = || serde_json::Number::from_i128(Decimal::parse(text)?.to_integer()?);
    let float = match kind {
        Some(kind) if is_integer(kind) => return integer().map(Value::Number),
        Some(Kind::Float) => text.parse::<f32>().ok()?.into(),
        Some(Kind::Double) => text.parse().ok()?,
        _ => match integer() {
            Some(integer) => return Some(integer.into()),
            None => text.parse().ok()?,
        },
    };
    serde_json::Number::from_f64(float).map(Value::Number)
}
