//! Reads a message. Fields without a column are skipped, and the types bound the recursion.

use std::borrow::Cow;

use bigdecimal::num_bigint::BigInt;
use jiff::civil::{Date, Time};
use ottla_schema::protobuf::{Reader, WireError, WireType};

use super::{EPOCH, packed, primitive, write::is_zero};
use crate::{
    format::{
        Budget,
        loss::{Loss, Losses},
        map_of, scalar,
    },
    model::{Column, Error, NullableRepresentation, Result, SqlType, Value},
};

/// Fills `out` with the columns that are `needed`, and returns whether the message has an explicit
/// zero that [`write`](super::write()) would omit.
pub(in crate::format) fn read(
    bytes: &[u8],
    nullable: Option<NullableRepresentation>,
    columns: &[Column],
    needed: &[bool],
    out: &mut [Value],
    losses: &mut Losses,
) -> Result<bool> {
    let budget = Budget::for_payload(bytes.len());
    let mut decoder = Decoder { nullable, budget, losses, has_explicit_zero: false };
    decoder.message(bytes, columns, Some(needed), out)?;
    Ok(decoder.has_explicit_zero)
}

/// One occurrence of a field.
#[derive(Clone, Copy)]
enum Raw<'a> {
    Varint(u64),
    Double(f64),
    Delimited(&'a [u8]),
}

impl<'a> Raw<'a> {
    fn read(reader: &mut Reader<'a>, wire_type: WireType) -> Result<Self, WireError> {
        let bits = |bytes: &[u8]| bytes.iter().rev().fold(0, |bits, it| bits << 8 | u64::from(*it));
        Ok(match wire_type {
            WireType::Varint => Self::Varint(reader.varint()?),
            WireType::Fixed64 => Self::Double(f64::from_bits(bits(reader.take(8)?))),
            WireType::Fixed32 => Self::Double(f32::from_bits(bits(reader.take(4)?) as u32).into()),
            _ => Self::Delimited(reader.delimited()?),
        })
    }

    /// The value of an absent primitive.
    const fn zero(wire_type: WireType) -> Self {
        match wire_type {
            WireType::Varint => Self::Varint(0),
            WireType::Fixed64 => Self::Double(0.0),
            _ => Self::Delimited(&[]),
        }
    }
}

/// The occurrences of the fields 1 to `count`.
fn fields(message: &[u8], count: usize) -> Result<Vec<Vec<Raw<'_>>>> {
    let (mut reader, mut fields) = (Reader(message), vec![Vec::new(); count]);
    while !reader.0.is_empty() {
        let tag = reader.tag().map_err(Error::data)?;
        let is_group = matches!(tag.wire_type, WireType::StartGroup | WireType::EndGroup);
        match fields.get_mut(tag.number as usize - 1) {
            Some(_) if is_group => return Err(Error::data("groups are not supported")),
            Some(field) => field.push(Raw::read(&mut reader, tag.wire_type).map_err(Error::data)?),
            None => reader.skip(tag, 0).map_err(Error::data)?,
        }
    }
    Ok(fields)
}

/// The occurrences of a message merge, as their concatenation does.
fn merged<'a>(found: &[Raw<'a>], sql_type: &SqlType) -> Result<Cow<'a, [u8]>> {
    let mut merged = Cow::Borrowed(&[][..]);
    for raw in found {
        let Raw::Delimited(bytes) = *raw else { return Err(scalar::mismatch(sql_type)) };
        if merged.is_empty() {
            merged = Cow::Borrowed(bytes);
        } else {
            merged.to_mut().extend_from_slice(bytes);
        }
    }
    Ok(merged)
}

struct Decoder<'a> {
    nullable: Option<NullableRepresentation>,
    budget: Budget,
    losses: &'a mut Losses,
    has_explicit_zero: bool,
}

impl Decoder<'_> {
    /// Only the outermost message has a mask of `needed` columns.
    fn message(
        &mut self,
        bytes: &[u8],
        columns: &[Column],
        needed: Option<&[bool]>,
        out: &mut [Value],
    ) -> Result<()> {
        self.budget.spend(columns.len())?;
        for (index, found) in fields(bytes, columns.len())?.iter().enumerate() {
            if needed.is_none_or(|needed| needed[index]) {
                if needed.is_some() {
                    self.losses.column = Some(index);
                }
                let Column { name, sql_type } = &columns[index];
                let value = self.field(self.nullable, sql_type, found);
                out[index] = value.map_err(|error| error.context(format_args!("field {name}")))?;
                self.has_explicit_zero |=
                    self.nullable.is_none() && !found.is_empty() && is_zero(&out[index]);
            }
        }
        Ok(())
    }

    fn field(
        &mut self,
        nullable: Option<NullableRepresentation>,
        sql_type: &SqlType,
        found: &[Raw<'_>],
    ) -> Result<Value> {
        match (sql_type, primitive(sql_type), nullable, found.last()) {
            (SqlType::Array(item), ..) => self.array(item, found),
            (SqlType::Map(key, value), ..) => {
                let entries = found.chunks(1).map(|entry| {
                    let entry = merged(entry, sql_type)?;
                    let pair = fields(&entry, 2)?;
                    Ok((self.field(None, key, &pair[0])?, self.field(nullable, value, &pair[1])?))
                });
                entries.collect::<Result<_>>().map(map_of)
            }
            (_, Some(wire_type), None, None) => self.value(sql_type, Raw::zero(wire_type)),
            (.., None) => Ok(Value::Null),
            (_, Some(_), Some(NullableRepresentation::Wrapper), _) => {
                self.field(None, sql_type, &fields(&merged(found, sql_type)?, 1)?[0])
            }
            (_, Some(_), _, Some(last)) => self.value(sql_type, *last),
            _ => self.value(sql_type, Raw::Delimited(&merged(found, sql_type)?)),
        }
    }

    fn array(&mut self, item: &SqlType, found: &[Raw<'_>]) -> Result<Value> {
        let mut items = Vec::new();
        for raw in found {
            let (Raw::Delimited(bytes), Some(wire_type)) = (*raw, packed(item)) else {
                items.push(self.value(item, *raw)?);
                continue;
            };
            let mut reader = Reader(bytes);
            while !reader.0.is_empty() {
                let raw = Raw::read(&mut reader, wire_type).map_err(Error::data)?;
                items.push(self.value(item, raw)?);
            }
        }
        Ok(Value::Array(items))
    }

    fn value(&mut self, sql_type: &SqlType, raw: Raw<'_>) -> Result<Value> {
        let value = match (sql_type, raw) {
            (SqlType::Boolean, Raw::Varint(bits)) => Some(Value::Boolean(bits != 0)),
            (SqlType::Integer | SqlType::Bigint, Raw::Varint(bits)) => {
                scalar::from_integer(sql_type, bits.cast_signed())
            }
            (SqlType::Double, Raw::Double(number)) => Some(Value::Double(number)),
            (SqlType::String, Raw::Delimited(bytes)) => str::from_utf8(bytes).ok().map(Value::from),
            (SqlType::Bytes, Raw::Delimited(bytes)) => Some(Value::Bytes(bytes.into())),
            (SqlType::Struct(columns), Raw::Delimited(bytes)) => {
                let mut values = vec![Value::Null; columns.len()];
                self.message(bytes, columns, None, &mut values)?;
                Some(Value::Struct(values))
            }
            (_, Raw::Delimited(bytes)) if primitive(sql_type).is_none() => {
                well_known(sql_type, &fields(bytes, 4)?, self.losses)
            }
            _ => None,
        };
        value.ok_or_else(|| scalar::mismatch(sql_type))
    }
}

/// Reads a decimal, a date or a time from the first four fields of its message.
fn well_known(sql_type: &SqlType, fields: &[Vec<Raw<'_>>], losses: &mut Losses) -> Option<Value> {
    let integer = |index: usize| match fields[index].last() {
        None => Some(0),
        Some(Raw::Varint(bits)) => Some(bits.cast_signed()),
        Some(_) => None,
    };
    let small = |index: usize| i8::try_from(integer(index)?).ok();
    let mut nanos = |index: usize| {
        integer(index).inspect(|nanos| {
            if nanos % 1_000_000 != 0 {
                losses.add(Loss::Nanos);
            }
        })
    };
    let number = match sql_type {
        SqlType::Decimal { .. } => {
            let Raw::Delimited(bytes) = fields[0].last().copied().unwrap_or(Raw::Delimited(&[]))
            else {
                return None;
            };
            let unscaled = i128::try_from(BigInt::from_signed_bytes_be(bytes)).ok()?;
            let text = format!("{unscaled}e{}", integer(2)?.checked_neg()?);
            return scalar::parse(sql_type, &text, false);
        }
        SqlType::Date => {
            let date = Date::new(integer(0)?.try_into().ok()?, small(1)?, small(2)?).ok()?;
            date.duration_since(EPOCH).as_hours() / 24
        }
        SqlType::Time => {
            let time = Time::new(small(0)?, small(1)?, small(2)?, nanos(3)?.try_into().ok()?);
            time.ok()?.duration_since(Time::midnight()).as_millis() as i64
        }
        SqlType::Timestamp => {
            let ms = i128::from(integer(0)?) * 1000 + i128::from(nanos(1)?) / 1_000_000;
            ms.try_into().ok()?
        }
        _ => return None,
    };
    scalar::from_integer(sql_type, number)
}
