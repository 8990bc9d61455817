//! Kafka's `SimpleHeaderConverter`, which writes values as text and infers their types from text.
//!
//! Differs from Kafka: inference never loses data. A type is inferred only if its value is written
//! as the same text, so `007` stays a string. A header that is not UTF-8 stays bytes.

use bigdecimal::BigDecimal;
use bytes::Bytes;
use jiff::{Timestamp, civil, tz::Offset};

use super::{
    Local, common_keys,
    limits::deeper,
    text,
    values::{self, MILLIS_PER_DAY},
};
use crate::api::{Converter, Data, Plugin, Result, Schema, SchemaRef, Type, Value, logical};

/// A longer text is always a string, which bounds the memory of the inferred schemas.
const MAX_INFERRED_BYTES: usize = 64 << 10;

pub(super) const PLUGIN: Plugin<dyn Converter> = Plugin {
    classes: &["org.apache.kafka.connect.storage.SimpleHeaderConverter"],
    definition: common_keys,
    create: |_, _, _| Ok(Box::new(SimpleHeader { string: Schema::new(Type::String).into() })),
};

struct SimpleHeader {
    string: SchemaRef,
}

impl Local for SimpleHeader {
    fn write(&mut self, data: &Data) -> Result<Option<Bytes>> {
        if data.value.is_null() {
            return Ok(None);
        }
        Ok(Some(text::convert_to_string(data.schema.as_deref(), &data.value)?.into()))
    }

    fn read(&mut self, bytes: Option<Bytes>) -> Result<Data> {
        let Some(bytes) = bytes else { return Ok(Data::default()) };
        let Ok(text) = str::from_utf8(&bytes) else {
            return Ok(Data::new(Schema::new(Type::Bytes), Value::Bytes(bytes)));
        };
        Ok(infer(text).unwrap_or_else(|| Data::new(self.string.clone(), text.into())))
    }
}

/// Infers a typed value from text. Returns `None` for a plain string.
#[must_use]
pub fn infer(text: &str) -> Option<Data> {
    let mut parser = Parser(text);
    let data = if text.len() > MAX_INFERRED_BYTES {
        None
    } else if text.starts_with(['[', '{']) {
        parser.value(0, false)
    } else {
        literal(text).filter(|data| !data.value.is_null())
    };
    data.filter(|data| is_written_as(data, text))
}

fn is_written_as(data: &Data, text: &str) -> bool {
    text::convert_to_string(data.schema.as_deref(), &data.value).is_ok_and(|own| own == text)
}

/// The text that is not parsed yet.
struct Parser<'a>(&'a str);

impl Parser<'_> {
    fn value(&mut self, depth: usize, is_key: bool) -> Option<Data> {
        if self.accept('"') {
            return self.string();
        }
        if self.accept('[') {
            let mut items = Vec::new();
            while self.has_next(']', items.is_empty())? {
                items.push(self.value(deeper(depth).ok()?, false)?);
            }
            let (schema, items) = unify(items);
            let schema = schema.map(|item| Schema::new(Type::Array(item)).into());
            return Some(Data { schema, value: Value::Array(items) });
        }
        if self.accept('{') {
            let (mut keys, mut values) = (Vec::new(), Vec::new());
            while self.has_next('}', keys.is_empty())? {
                keys.push(
                    self.value(deeper(depth).ok()?, true).filter(|key| !key.value.is_null())?,
                );
                self.accept(':').then_some(())?;
                values.push(self.value(deeper(depth).ok()?, false)?);
            }
            let ((key, keys), (value, values)) = (unify(keys), unify(values));
            let kind = key.zip(value).map(|(key, value)| Type::Map { key, value });
            let value = Value::Map(keys.into_iter().zip(values).collect());
            return Some(Data { schema: kind.map(|kind| Schema::new(kind).into()), value });
        }
        let end = self.0.find(|c| matches!(c, ',' | ']' | '}') || (is_key && c == ':'))?;
        let (token, rest) = self.0.split_at(end);
        self.0 = rest;
        literal(token.trim())
    }

    fn string(&mut self) -> Option<Data> {
        let (mut text, mut characters) = (String::new(), self.0.chars());
        loop {
            match characters.next()? {
                '"' => break,
                '\\' if characters.as_str().starts_with(['"', '\\']) => {
                    text.extend(characters.next());
                }
                character => text.push(character),
            }
        }
        self.0 = characters.as_str();
        Some(typed(Type::String, Value::String(text.into())))
    }

    /// Consumes the comma before the next item, or the closing bracket.
    fn has_next(&mut self, close: char, is_first: bool) -> Option<bool> {
        if self.accept(close) {
            Some(false)
        } else {
            (is_first || self.accept(',')).then_some(true)
        }
    }

    fn accept(&mut self, token: char) -> bool {
        let rest = self.0.trim_start().strip_prefix(token);
        self.0 = rest.unwrap_or(self.0);
        rest.is_some()
    }
}

fn typed(kind: Type, value: Value) -> Data {
    Data::new(Schema::new(kind), value)
}

fn literal(token: &str) -> Option<Data> {
    match token {
        "null" => Some(Data::default()),
        "true" | "false" => Some(typed(Type::Boolean, Value::Boolean(token == "true"))),
        _ if token.starts_with(|c: char| c.is_ascii_digit() || c == '-') => {
            temporal(token).or_else(|| number(token))
        }
        _ => None,
    }
}

fn temporal(token: &str) -> Option<Data> {
    let has_shape = |shape: &str| {
        let fits = |(byte, like): (u8, u8)| byte == like || (like == b'0' && byte.is_ascii_digit());
        token.len() == shape.len() && token.bytes().zip(shape.bytes()).all(fits)
    };
    if has_shape("0000-00-00") {
        let midnight = token.parse::<civil::Date>().ok()?.at(0, 0, 0, 0);
        let days = Offset::UTC.to_timestamp(midnight).ok()?.as_millisecond() / MILLIS_PER_DAY;
        Some(Data::new(logical::date(), Value::Int32(days.try_into().ok()?)))
    } else if has_shape("00:00:00.000Z") {
        let time: Timestamp = format!("1970-01-01T{token}").parse().ok()?;
        Some(Data::new(logical::time(), Value::Int32(time.as_millisecond().try_into().ok()?)))
    } else if has_shape("0000-00-00T00:00:00.000Z") {
        let time: Timestamp = token.parse().ok()?;
        Some(Data::new(logical::timestamp(), Value::Int64(time.as_millisecond())))
    } else {
        None
    }
}

/// The narrowest type that holds the number with its digits.
fn number(token: &str) -> Option<Data> {
    if let Ok(whole) = token.parse() {
        let mut kinds = [Type::Int8, Type::Int16, Type::Int32, Type::Int64].into_iter();
        return kinds
            .find_map(|kind| Some(typed(kind.clone(), values::integer(&kind, whole).ok()?)));
    }
    // Text such as the hexadecimal ID `12e4567` is not a number that anyone means.
    let is_moderate = |number: &BigDecimal| number.fractional_digit_count().abs() <= 400;
    let exact = values::parse_decimal(token).filter(is_moderate)?;
    let scale = exact.fractional_digit_count().try_into().ok()?;
    let (narrow, wide): (f32, f64) = (token.parse().ok()?, token.parse().ok()?);
    Some(if text::float32(narrow).to_string() == token {
        typed(Type::Float32, Value::Float32(narrow))
    } else if text::float64(wide).to_string() == token {
        typed(Type::Float64, Value::Float64(wide))
    } else {
        Data::new(logical::decimal(scale), logical::from_decimal(&exact, scale).ok()?)
    })
}

/// The schema that all items share, if there is one. Numbers are widened to it.
fn unify(items: Vec<Data>) -> (Option<SchemaRef>, Vec<Value>) {
    const WIDTHS: [Type; 6] =
        [Type::Int8, Type::Int16, Type::Int32, Type::Int64, Type::Float32, Type::Float64];
    let present = || items.iter().filter(|item| !item.value.is_null());
    let width = |item: &Data| {
        let schema = item.schema.as_ref().filter(|schema| schema.name.is_none())?;
        WIDTHS.iter().position(|kind| *kind == schema.kind)
    };
    let widest = present().map(width).try_fold(0, |widest, width| Some(widest.max(width?)));
    let first = present().next().and_then(|item| item.schema.clone());
    let widened = widest.and_then(|widest| {
        let kind = WIDTHS[widest].clone();
        let values = items.iter().map(|item| widen(&kind, &item.value));
        Some((values.collect::<Option<Vec<_>>>()?, Schema::new(kind)))
    });
    let (schema, values) = match widened.filter(|_| first.is_some()) {
        Some((values, schema)) => (Some(schema), values),
        None => {
            let shared = first.filter(|first| present().all(|i| i.schema.as_ref() == Some(first)));
            let values = items.into_iter().map(|item| item.value).collect();
            (shared.map(SchemaRef::unwrap_or_clone), values)
        }
    };
    let has_null = values.iter().any(Value::is_null);
    (schema.map(|schema| schema.with_optional(has_null).into()), values)
}

/// Converts through the number's text, and only if that stays the same.
fn widen(kind: &Type, value: &Value) -> Option<Value> {
    let text = text::to_string(None, value).ok()?;
    let widened = match kind {
        _ if value.is_null() => return Some(Value::Null),
        Type::Float32 => Value::Float32(text.parse().ok()?),
        Type::Float64 => Value::Float64(text.parse().ok()?),
        _ => values::integer(kind, value.as_i64()?).ok()?,
    };
    (text::to_string(None, &widened).ok()? == text).then_some(widened)
}
