//! Reads values in Protobuf's binary encoding.

use std::fmt::Write as _;

use bigdecimal::num_bigint::BigInt;
use bytes::Bytes;
use jiff::{SignedDuration, civil::Date};
use ottla_core::base::{calendar, varint};
use ottla_schema::protobuf::{Reader, WireError, WireType};
use serde_json::Value as Json;

use super::{Cardinality, JsonMessage, Member, Message, Scalar, Shape, Slot, Unsigned};
use crate::{
    api::{Error, Loss, Losses, Result, Schema, Type, Value, logical},
    converter::{
        Tracker,
        limits::{ValueBudget, deeper},
        values::{self, in_field},
    },
};

/// Reads a message. `shape` matches `schema`, whose depth bounds the recursion.
pub(super) fn read(
    shape: &Shape,
    schema: &Schema,
    payload: &[u8],
    unsigned: Unsigned,
    tracker: &Tracker,
) -> Result<Value> {
    let budget = ValueBudget::for_payload(payload.len());
    let mut decoder =
        Decoder { budget, top_field: None, losses: Losses::default(), unsigned, tracker };
    let value = decoder.value(shape, schema, Raw::delimited(payload));
    tracker.losses.set(decoder.losses);
    value
}

/// One occurrence of a field.
#[derive(Clone, Copy)]
struct Raw<'a> {
    wire_type: WireType,
    bits: u64,
    bytes: &'a [u8],
}

impl<'a> Raw<'a> {
    /// The value of an absent field.
    const fn zero(wire_type: WireType) -> Self {
        Self { wire_type, bits: 0, bytes: &[] }
    }

    const fn delimited(bytes: &'a [u8]) -> Self {
        Self { wire_type: WireType::Delimited, bits: 0, bytes }
    }

    fn read(reader: &mut Reader<'a>, wire_type: WireType) -> Result<Self, WireError> {
        let fixed = |bytes: &[u8]| bytes.iter().rev().fold(0, |bits, b| bits << 8 | u64::from(*b));
        let bits = match wire_type {
            WireType::Varint => reader.varint()?,
            WireType::Fixed32 => fixed(reader.take(4)?),
            WireType::Fixed64 => fixed(reader.take(8)?),
            _ => return reader.delimited().map(Self::delimited),
        };
        Ok(Self { bits, ..Self::zero(wire_type) })
    }

    fn expect(self, wire_type: WireType) -> Result<Self> {
        if self.wire_type != wire_type {
            return Err(invalid("a field's wire type does not match its type"));
        }
        Ok(self)
    }
}

fn invalid(problem: impl std::fmt::Display) -> Error {
    Error::data(format!("invalid Protobuf payload: {problem}"))
}

/// Calls `visit` with the number and the value of each field but groups.
fn scan<'a>(message: &'a [u8], mut visit: impl FnMut(u32, Raw<'a>) -> Result<()>) -> Result<()> {
    let mut reader = Reader(message);
    while !reader.0.is_empty() {
        let tag = reader.tag().map_err(invalid)?;
        match tag.wire_type {
            WireType::StartGroup | WireType::EndGroup => reader.skip(tag, 0).map_err(invalid)?,
            wire_type => visit(tag.number, Raw::read(&mut reader, wire_type).map_err(invalid)?)?,
        }
    }
    Ok(())
}

/// The last values of the fields 1 to `N`, which have the given wire types.
fn leading<const N: usize>(message: &[u8], wire_types: [WireType; N]) -> Result<[Raw<'_>; N]> {
    let mut fields = wire_types.map(Raw::zero);
    scan(message, |number, raw| {
        if let Some(field) = (number as usize).checked_sub(1).and_then(|i| fields.get_mut(i)) {
            *field = raw.expect(field.wire_type)?;
        }
        Ok(())
    })?;
    Ok(fields)
}

fn integers<const N: usize>(message: &[u8]) -> Result<[i64; N]> {
    Ok(leading(message, [WireType::Varint; N])?.map(|raw| raw.bits.cast_signed()))
}

/// An occurrence with the positions of its slot and of its member in a `oneof`.
type Found<'a> = ((usize, usize), Raw<'a>);

struct Decoder<'a> {
    budget: ValueBudget,
    /// The position of the top-level field that it is reading.
    top_field: Option<usize>,
    losses: Losses,
    unsigned: Unsigned,
    tracker: &'a Tracker,
}

impl Decoder<'_> {
    /// Reports the part of `nanos` that a time in milliseconds lacks.
    fn time(&mut self, millis: Value, nanos: i128) -> Result<Value> {
        let rest = (nanos % 1_000_000) as i32;
        if rest == 0 {
            return Ok(millis);
        }
        self.losses.truncated_times |= Losses::bit(self.top_field.unwrap_or(0));
        if self.tracker.keeps_details {
            return Ok(millis.with_detail(Value::Int32(rest)));
        }
        let cause = "the time is finer than the milliseconds of its Connect type";
        self.tracker.lose(Loss::TruncatedTime, cause).map(|()| millis)
    }

    /// As in every Protobuf runtime, a 32-bit type keeps the low bits of a varint.
    fn scalar(&self, scalar: Scalar, kind: &Type, raw: Raw<'_>) -> Result<Value> {
        let Raw { bits, bytes, .. } = raw;
        let integer = match scalar {
            Scalar::Bool => return Ok(Value::Boolean(bits != 0)),
            Scalar::Float => return Ok(Value::Float32(f32::from_bits(bits as u32))),
            Scalar::Double => return Ok(Value::Float64(f64::from_bits(bits))),
            Scalar::Bytes => return Ok(Value::Bytes(Bytes::copy_from_slice(bytes))),
            Scalar::String => {
                return str::from_utf8(bytes)
                    .map(Value::from)
                    .map_err(|_| invalid("a string is not UTF-8"));
            }
            Scalar::Int32 | Scalar::Sfixed32 => (bits as i32).into(),
            Scalar::Uint32 | Scalar::Fixed32 => (bits as u32).into(),
            Scalar::Int64 | Scalar::Sfixed64 => bits.cast_signed(),
            Scalar::Uint64 | Scalar::Fixed64 => return self.unsigned(kind, bits),
            Scalar::Sint32 => varint::unzigzag((bits as u32).into()),
            Scalar::Sint64 => varint::unzigzag(bits),
        };
        values::integer(kind, integer)
    }

    fn unsigned(&self, kind: &Type, number: u64) -> Result<Value> {
        if matches!(kind, Type::Bytes) {
            return Ok(Value::Bytes(BigInt::from(number).to_signed_bytes_be().into()));
        }
        if number.cast_signed() < 0 && self.unsigned != Unsigned::Long {
            self.tracker.overflow(
                "the unsigned number does not fit an int64; set the converter's \
                 ottla.uint64.handling.mode=precise to read it as a decimal",
            )?;
        }
        Ok(Value::Int64(number.cast_signed()))
    }

    fn value(&mut self, shape: &Shape, schema: &Schema, raw: Raw<'_>) -> Result<Value> {
        self.budget.spend(1)?;
        let Raw { bits, bytes, .. } = raw.expect(shape.wire_type())?;
        let out_of_range = || Error::data("the date or time is invalid or out of range");
        match shape {
            Shape::Scalar(kind) => self.scalar(*kind, &schema.kind, raw),
            Shape::Enum(_) if schema.kind == Type::Int32 => Ok(Value::Int32(bits as i32)),
            Shape::Enum(values) => Ok(Value::String(match values.names.get(&(bits as i32)) {
                Some(name) => name.clone(),
                // Java's name for a number that the schema lacks.
                None => format!("UNKNOWN_ENUM_VALUE_{:.100}_{}", values.name, bits as i32).into(),
            })),
            Shape::Wrapper(kind) => {
                let [value] = leading(bytes, [kind.wire_type()])?;
                self.scalar(*kind, &schema.kind, value)
            }
            Shape::Message(message) => {
                let fields = schema.fields().iter().map(|field| (&*field.name, &*field.schema));
                self.message(message, fields, bytes).map(Value::Struct)
            }
            Shape::Decimal => {
                let wire_types = [WireType::Delimited, WireType::Varint, WireType::Varint];
                let [unscaled, _, scale] = leading(bytes, wire_types)?;
                let (scale, declared) = (scale.bits as i32, logical::scale(schema)?);
                if scale == declared && !unscaled.bytes.is_empty() {
                    return Ok(Value::Bytes(Bytes::copy_from_slice(unscaled.bytes)));
                }
                // Rescaling can produce this many digits from a few bytes.
                self.budget.spend(scale.abs_diff(declared).min(1 << 16) as usize / 16)?;
                logical::from_decimal(&logical::to_decimal(unscaled.bytes, scale)?, declared)
                    .map_err(|error| {
                        Error::data(format!("{error}; declare the scale in the field's field_meta"))
                    })
            }
            Shape::Date => {
                let days = |[year, month, day]: [i64; 3]| {
                    let date = Date::new(
                        year.try_into().ok()?,
                        month.try_into().ok()?,
                        day.try_into().ok()?,
                    );
                    Some(date.ok()?.duration_since(Date::constant(1970, 1, 1)).as_hours() / 24)
                };
                values::integer(&Type::Int32, days(integers(bytes)?).ok_or_else(out_of_range)?)
            }
            Shape::Time => {
                let [hours, minutes, seconds, nanos] = integers(bytes)?.map(i128::from);
                let seconds = hours * 3600 + minutes * 60 + seconds;
                if matches!(schema.kind, Type::Int64) {
                    let all = (seconds * 1_000_000_000 + nanos).try_into();
                    return all.map(Value::Int64).map_err(|_| out_of_range());
                }
                let millis = seconds * 1000 + nanos / 1_000_000;
                self.time(Value::Int32(millis.try_into().map_err(|_| out_of_range())?), nanos)
            }
            Shape::Timestamp if matches!(schema.kind, Type::String) => {
                let [seconds, nanos] = integers(bytes)?;
                let time = SignedDuration::from_secs(seconds)
                    .checked_add(SignedDuration::from_nanos(nanos))
                    .and_then(calendar::civil_time);
                let mut text = String::with_capacity("-009999-12-31T23:59:59.999999999Z".len());
                write!(text, "{}Z", time.ok_or_else(out_of_range)?).map_err(Error::data)?;
                Ok(Value::from(&*text))
            }
            Shape::Timestamp => {
                let [seconds, nanos] = integers(bytes)?.map(i128::from);
                let millis = seconds * 1000 + nanos / 1_000_000;
                self.time(Value::Int64(millis.try_into().map_err(|_| out_of_range())?), nanos)
            }
            Shape::Json(message) => {
                Ok(Value::String(self.json(*message, raw, 0)?.to_string().into()))
            }
        }
    }

    /// Reads a message as Protobuf's JSON mapping defines.
    fn json(&mut self, message: JsonMessage, raw: Raw<'_>, depth: usize) -> Result<Json> {
        let depth = deeper(depth)?;
        let text = |raw: Raw<'_>| {
            let text = str::from_utf8(raw.expect(WireType::Delimited)?.bytes);
            text.map(String::from).map_err(|_| invalid("a string is not UTF-8"))
        };
        let (mut members, mut items, mut value) = (serde_json::Map::new(), Vec::new(), Json::Null);
        scan(raw.expect(WireType::Delimited)?.bytes, |number, raw| {
            self.budget.spend(1)?;
            match (message, number) {
                (JsonMessage::Struct, 1) => {
                    let entry = raw.expect(WireType::Delimited)?.bytes;
                    let [name, member] = leading(entry, [WireType::Delimited; 2])?;
                    members.insert(text(name)?, self.json(JsonMessage::Value, member, depth)?);
                }
                (JsonMessage::ListValue, 1) => {
                    items.push(self.json(JsonMessage::Value, raw, depth)?);
                }
                (JsonMessage::Value, 1) => value = Json::Null,
                (JsonMessage::Value, 2) => {
                    value = json_number(raw.expect(WireType::Fixed64)?.bits)?;
                }
                (JsonMessage::Value, 3) => value = text(raw)?.into(),
                (JsonMessage::Value, 4) => value = (raw.expect(WireType::Varint)?.bits != 0).into(),
                (JsonMessage::Value, 5) => value = self.json(JsonMessage::Struct, raw, depth)?,
                (JsonMessage::Value, 6) => value = self.json(JsonMessage::ListValue, raw, depth)?,
                _ => {}
            }
            Ok(())
        })?;
        Ok(match message {
            JsonMessage::Struct => members.into(),
            JsonMessage::ListValue => items.into(),
            JsonMessage::Value => value,
        })
    }

    fn message<'a>(
        &mut self,
        message: &Message,
        fields: impl Iterator<Item = (&'a str, &'a Schema)>,
        bytes: &[u8],
    ) -> Result<Vec<Value>> {
        let mut found: Vec<Found<'_>> = Vec::new();
        scan(bytes, |number, raw| {
            match message.by_number.get(&number) {
                Some(position) => found.push((*position, raw)),
                None => {
                    let cause = "a Protobuf message has a field that its schema does not declare";
                    self.tracker.lose(Loss::DroppedField, cause)?;
                }
            }
            self.budget.spend(1)
        })?;
        found.sort_by_key(|((slot, _), _)| *slot);
        self.budget.spend(message.slots.len())?;
        let (mut rest, mut values) = (&found[..], Vec::with_capacity(message.slots.len()));
        let is_top = self.top_field.is_none();
        for (index, (slot, (name, schema))) in message.slots.iter().zip(fields).enumerate() {
            if is_top {
                self.top_field = Some(index);
            }
            let own;
            (own, rest) = rest.split_at(rest.partition_point(|((slot, _), _)| *slot == index));
            values.push(self.slot(slot, schema, own).map_err(in_field(name))?);
        }
        Ok(values)
    }

    fn slot(&mut self, slot: &Slot, schema: &Schema, found: &[Found<'_>]) -> Result<Value> {
        match (slot, found.last()) {
            (Slot::Field(member), _) => self.field(member, schema, found),
            (Slot::Oneof(_), None) => Ok(Value::Null),
            (Slot::Oneof(members), Some(((_, index), _))) => {
                // Each member replaces the one before it.
                let count = found.iter().rev().take_while(|((_, other), _)| other == index).count();
                let schema = &schema.fields()[*index].schema;
                let value = self.field(&members[*index], schema, &found[found.len() - count..])?;
                self.budget.spend(members.len())?;
                Ok(values::union_of(members.len(), *index, value))
            }
        }
    }

    fn field(&mut self, member: &Member, schema: &Schema, found: &[Found<'_>]) -> Result<Value> {
        let shape = &member.shape;
        match (member.cardinality, &schema.kind, shape, found) {
            (Cardinality::Repeated { .. }, Type::Map { key, value }, Shape::Message(entry), _) => {
                let entries = found.iter().map(|(_, raw)| {
                    let bytes = raw.expect(WireType::Delimited)?.bytes;
                    let fields = [("key", &**key), ("value", &**value)].into_iter();
                    let mut pair = self.message(entry, fields, bytes)?.into_iter();
                    Ok((pair.next().unwrap_or_default(), pair.next().unwrap_or_default()))
                });
                entries.collect::<Result<_>>().map(Value::Map)
            }
            (Cardinality::Repeated { .. }, Type::Array(item), ..) => self.array(shape, item, found),
            (Cardinality::Explicit, _, _, []) => {
                self.budget.copy(values::or_default(schema, &Value::Null, !schema.optional)?)
            }
            (.., []) => self.value(shape, schema, Raw::zero(shape.wire_type())),
            (_, _, Shape::Scalar(_) | Shape::Enum(_), [.., (_, last)]) | (.., [(_, last)]) => {
                self.value(shape, schema, *last)
            }
            // The occurrences of a message merge, as their concatenation does.
            _ => {
                let mut merged = Vec::new();
                for (_, raw) in found {
                    merged.extend_from_slice(raw.expect(WireType::Delimited)?.bytes);
                }
                self.budget.spend(merged.len() / size_of::<Value>())?;
                self.value(shape, schema, Raw::delimited(&merged))
            }
        }
    }

    fn array(&mut self, shape: &Shape, schema: &Schema, found: &[Found<'_>]) -> Result<Value> {
        let mut items = Vec::new();
        for (_, raw) in found {
            if raw.wire_type == shape.wire_type() {
                items.push(self.value(shape, schema, *raw)?);
                continue;
            }
            let mut packed = Reader(raw.expect(WireType::Delimited)?.bytes);
            while !packed.0.is_empty() {
                let raw = Raw::read(&mut packed, shape.wire_type()).map_err(invalid)?;
                items.push(self.value(shape, schema, raw)?);
            }
        }
        Ok(Value::Array(items))
    }
}

/// A double, without a fraction if it is a whole number.
fn json_number(bits: u64) -> Result<Json> {
    let number = f64::from_bits(bits);
    if number.abs() < 1e15 && (number as i64 as f64).to_bits() == bits {
        return Ok((number as i64).into());
    }
    let finite = serde_json::Number::from_f64(number).map(Json::Number);
    finite.ok_or_else(|| invalid("a google.protobuf.Value has a number that JSON cannot hold"))
}
