//! Converts one column's cells to values. This runs for every cell, so a codec decides all that it
//! can in advance.

use std::{
    net::{Ipv4Addr, Ipv6Addr},
    str::FromStr,
};

use bytes::Bytes;
use ottla_connect_api::Value;

use super::{
    charset::Charset,
    decimal, json,
    temporal::{self, Civil, Moment},
};
use crate::{
    mysql::binlog::{Cursor, Storage, big_endian, inflate, little_endian},
    values::{self, BinaryMode, DecimalMode, Unit},
};

/// A cell whose field cannot have its exact value.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct Inexact {
    /// The text with its invalid characters replaced. `None` if the cell does not convert.
    pub replacement: Option<Value>,
    /// The cause and the next step.
    pub advice: &'static str,
}

pub(super) const fn unconvertible(advice: &'static str) -> Inexact {
    Inexact { replacement: None, advice }
}

const MALFORMED: &str = "the stored value is not valid for its type; correct the row";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Integer {
    Int8,
    Int16,
    Int32,
    Int64,
    /// Negative from 2^63.
    WrappingInt64,
    Decimal,
    Boolean,
    /// 1 for a positive number, and otherwise 0.
    Flag,
}

/// The representation of a column.
#[derive(Debug, Clone, PartialEq)]
pub(super) enum Form {
    Integer {
        is_signed: bool,
        output: Integer,
    },
    Year {
        adjusts: bool,
    },
    Float32,
    Float64,
    Decimal {
        precision: u8,
        scale: u8,
        mode: DecimalMode,
    },
    Bit,
    Bits,
    Time(Unit),
    /// `zero` stands for a zero date, which otherwise does not convert.
    Moment {
        moment: Moment,
        zero: Option<Value>,
        adjusts: bool,
    },
    Text(Charset),
    /// The binlog omits the zeros that pad a value to `length`.
    Binary {
        mode: BinaryMode,
        length: usize,
    },
    /// The first label stands for an invalid value.
    Enum(Charset, Vec<Value>),
    Set(Charset, Vec<String>),
    Json,
    Geometry {
        is_point: bool,
    },
    Vector,
    Uuid,
    Inet4,
    Inet6,
}

#[derive(Debug, Clone, PartialEq)]
pub(crate) struct Codec {
    pub(super) form: Form,
    pub(super) storage: Storage,
    pub(super) is_compressed: bool,
    /// What a converter emits for NULL.
    pub(super) null: Value,
}

fn parse<T: FromStr>(text: &[u8]) -> Option<T> {
    str::from_utf8(text).ok()?.parse().ok()
}

/// Restores the zeros that the binlog omits at the end of a fixed-length value.
fn padded<const N: usize>(bytes: &[u8]) -> Option<[u8; N]> {
    let mut whole = [0; N];
    whole.get_mut(..bytes.len())?.copy_from_slice(bytes);
    Some(whole)
}

#[expect(clippy::wrong_self_convention, reason = "the names tell the cell's origin")]
impl Codec {
    /// Converts a cell of a snapshot, which selects [`Column::select`](super::Column::select) in a
    /// [`SESSION`](super::SESSION).
    #[inline]
    pub(crate) fn from_text(&self, cell: Option<&[u8]>) -> Result<Value, Inexact> {
        let Some(text) = cell else { return Ok(self.null.clone()) };
        self.text(text).unwrap_or(Err(unconvertible(MALFORMED)))
    }

    /// Converts a cell of a row image.
    #[inline]
    pub(crate) fn from_binlog(&self, cell: Option<&[u8]>) -> Result<Value, Inexact> {
        let value = match cell {
            None => return Ok(self.null.clone()),
            // The first byte is the method, or zero if the rest is not compressed.
            Some([0, plain @ ..]) if self.is_compressed => self.image(plain),
            Some(bytes @ [_, ..]) if self.is_compressed => {
                inflate(bytes).and_then(|it| self.image(&it))
            }
            Some(bytes) => self.image(bytes),
        };
        value.unwrap_or(Err(unconvertible(MALFORMED)))
    }

    fn text(&self, text: &[u8]) -> Option<Result<Value, Inexact>> {
        Some(match &self.form {
            Form::Integer { is_signed: true, output } => {
                integer(parse::<i64>(text)?.into(), *output)
            }
            Form::Integer { output, .. } => integer(parse::<u64>(text)?.into(), *output),
            Form::Year { adjusts } => Ok(year(parse(text)?, *adjusts)),
            Form::Float32 => Ok(Value::Float32(parse::<f64>(text)? as f32)),
            Form::Float64 => Ok(Value::Float64(parse(text)?)),
            Form::Decimal { scale, mode, .. } => {
                Ok(decimal_value(str::from_utf8(text).ok()?, *scale, *mode)?)
            }
            Form::Time(unit) => temporal::time_value(*unit, temporal::time_from_text(text)?),
            Form::Moment { moment, zero, adjusts } => {
                moment.convert(Civil::from_text(text)?, zero.as_ref(), *adjusts)
            }
            Form::Enum(charset, _) | Form::Set(charset, _) => string(charset, text),
            Form::Json | Form::Uuid | Form::Inet4 => Ok(str::from_utf8(text).ok()?.into()),
            // MariaDB's notation differs from RFC 5952 for some addresses.
            Form::Inet6 => Ok(Value::from(&*parse::<Ipv6Addr>(text)?.to_string())),
            Form::Bit
            | Form::Bits
            | Form::Text(_)
            | Form::Binary { .. }
            | Form::Geometry { .. }
            | Form::Vector => {
                return self.image(text);
            }
        })
    }

    fn image(&self, bytes: &[u8]) -> Option<Result<Value, Inexact>> {
        Some(Ok(match &self.form {
            Form::Integer { is_signed: true, output } => {
                let unused = 64_usize.checked_sub(8 * bytes.len()).filter(|bits| *bits < 64)?;
                let number = little_endian(bytes).cast_signed() << unused >> unused;
                return Some(integer(number.into(), *output));
            }
            Form::Integer { output, .. } => {
                return Some(integer(little_endian(bytes).into(), *output));
            }
            Form::Year { adjusts } => {
                let offset = i32::from(*bytes.first()?);
                year(if offset == 0 { 0 } else { 1900 + offset }, *adjusts)
            }
            Form::Float32 => Value::Float32(self.real(bytes)? as f32),
            Form::Float64 => Value::Float64(self.real(bytes)?),
            Form::Decimal {
                precision: precision @ ..=decimal::MAX_SMALL_PRECISION,
                scale,
                mode: DecimalMode::Precise,
            } => Value::Bytes(values::signed_bytes(decimal::unscaled(bytes, *precision, *scale)?)),
            Form::Decimal { precision, scale, mode } => {
                decimal_value(&decimal::text(bytes, *precision, *scale)?, *scale, *mode)?
            }
            Form::Bit => Value::Boolean(big_endian(bytes) != 0),
            Form::Bits => Value::Bytes(bytes.iter().rev().copied().collect()),
            Form::Time(unit) => {
                return Some(temporal::time_value(
                    *unit,
                    temporal::time_from_binlog(self.storage, bytes)?,
                ));
            }
            Form::Moment { moment, zero, adjusts } => {
                return Some(moment.convert(
                    Civil::from_binlog(self.storage, bytes)?,
                    zero.as_ref(),
                    *adjusts,
                ));
            }
            Form::Text(charset) => return Some(string(charset, bytes)),
            Form::Binary { mode, length } => {
                let mut bytes = bytes.to_vec();
                bytes.resize(bytes.len().max(*length), 0);
                values::binary(bytes, *mode)
            }
            Form::Enum(charset, labels) => {
                let index = usize::try_from(little_endian(bytes)).ok()?;
                return Some(label(charset, labels.get(index)?.clone()));
            }
            Form::Set(charset, labels) => {
                return Some(label(charset, set(labels, little_endian(bytes))));
            }
            Form::Json => Value::from(&*json::text(bytes)?),
            Form::Geometry { is_point } => geometry(Cursor(bytes), *is_point)?,
            Form::Vector => {
                let (numbers, []) = bytes.as_chunks() else { return None };
                Value::Array(
                    numbers.iter().map(|it| Value::Float32(f32::from_le_bytes(*it))).collect(),
                )
            }
            Form::Uuid => Value::from(
                &*uuid::Uuid::from_bytes(padded(bytes)?).hyphenated().encode_lower(&mut [0; 36]),
            ),
            Form::Inet4 => Value::from(&*Ipv4Addr::from(padded::<4>(bytes)?).to_string()),
            Form::Inet6 => Value::from(&*Ipv6Addr::from(padded::<16>(bytes)?).to_string()),
        }))
    }

    fn real(&self, bytes: &[u8]) -> Option<f64> {
        Some(match self.storage {
            Storage::Float => f32::from_le_bytes(bytes.try_into().ok()?).into(),
            _ => f64::from_le_bytes(bytes.try_into().ok()?),
        })
    }
}

#[inline]
fn integer(number: i128, output: Integer) -> Result<Value, Inexact> {
    Ok(match output {
        Integer::Int8 => Value::Int8(number as i8),
        Integer::Int16 => Value::Int16(number as i16),
        Integer::Int32 => Value::Int32(number as i32),
        Integer::Int64 => Value::Int64(number.try_into().map_err(|_| {
            unconvertible("it exceeds int64; set bigint.unsigned.handling.mode=precise")
        })?),
        Integer::WrappingInt64 => Value::Int64(number as i64),
        Integer::Decimal => Value::Bytes(values::signed_bytes(number)),
        Integer::Boolean => Value::Boolean(number != 0),
        Integer::Flag => Value::Int16((number > 0).into()),
    })
}

const fn year(year: i32, adjusts: bool) -> Value {
    Value::Int32(if year == 0 && adjusts { 2000 } else { year })
}

fn decimal_value(text: &str, scale: u8, mode: DecimalMode) -> Option<Value> {
    Some(match mode {
        DecimalMode::Precise => Value::Bytes(values::unscaled(text, scale.into())?),
        DecimalMode::Double => Value::Float64(text.parse().ok()?),
        DecimalMode::String => decimal::without_padding(text).into(),
    })
}

#[inline]
fn string(charset: &Charset, bytes: &[u8]) -> Result<Value, Inexact> {
    let (text, is_exact) = charset.decode(bytes);
    let value = Value::from(&*text);
    if is_exact { Ok(value) } else { Err(replaced(value)) }
}

/// The labels of a binary `ENUM` or `SET` were decoded with replacements for invalid UTF-8.
fn label(charset: &Charset, value: Value) -> Result<Value, Inexact> {
    let has_replacement = |text: &str| text.contains(char::REPLACEMENT_CHARACTER);
    let is_replaced = charset.is_binary() && value.as_str().is_some_and(has_replacement);
    if is_replaced { Err(replaced(value)) } else { Ok(value) }
}

const fn replaced(value: Value) -> Inexact {
    let advice = "Unicode lacks a character of the text; correct the row, or use a binary type";
    Inexact { replacement: Some(value), advice }
}

fn set(labels: &[String], members: u64) -> Value {
    let mut text = String::new();
    for (_, label) in labels.iter().take(64).enumerate().filter(|(bit, _)| members >> bit & 1 == 1)
    {
        // As in the server, no comma follows an empty first label.
        if !text.is_empty() {
            text.push(',');
        }
        text.push_str(label);
    }
    Value::from(&*text)
}

/// A geometry is its SRID and then little-endian WKB.
fn geometry(mut cursor: Cursor<'_>, is_point: bool) -> Option<Value> {
    let srid = cursor.u32()?.cast_signed();
    let srid = if srid == 0 { Value::Null } else { Value::Int32(srid) };
    let wkb = Value::Bytes(Bytes::copy_from_slice(cursor.0));
    if !is_point {
        return Some(Value::Struct(vec![wkb, srid, Value::Null]));
    }
    cursor.take(5).filter(|head| *head == [1, 1, 0, 0, 0])?;
    let mut coordinate = || cursor.u64().map(|bits| Value::Float64(f64::from_bits(bits)));
    Some(Value::Struct(vec![coordinate()?, coordinate()?, wkb, srid]))
}
