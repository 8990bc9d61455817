//! Writes values in Protobuf's binary encoding.

use ottla_core::base::{calendar, varint};
use ottla_schema::protobuf::{Tag, WireType};

use super::{Cardinality, Enum, Layout, Member, Options, Scalar, Shape, Slot};
use crate::{
    api::{Error, Loss, Result, Schema, Type, Value, logical},
    converter::{
        Tracker,
        registry::HAS_NO_NULL,
        values::{self, MILLIS_PER_DAY, in_field, mismatch},
    },
};

/// The prefixes of Debezium's structs that describe DDL and transactions, or hold a geometry. Their
/// fields are not columns, and a null list or map in them means an empty one.
const METADATA: [&str; 2] = ["io.debezium.connector.", "io.debezium.data.geometry."];

pub(super) struct Encoder<'a> {
    pub(super) out: &'a mut Vec<u8>,
    pub(super) options: &'a Options,
    pub(super) tracker: &'a Tracker,
}

impl Encoder<'_> {
    /// Appends a value without its tag and length. `shape` matches `schema`.
    pub(super) fn body(&mut self, shape: &Shape, schema: &Schema, value: &Value) -> Result<()> {
        let integer = || value.as_i64().ok_or_else(|| mismatch(schema.kind.name(), value));
        // Its milliseconds, and the nanoseconds below them.
        let time = || match value.detail().and_then(|(ms, rest)| ms.as_i64().zip(rest.as_i64())) {
            Some(parts) => Ok(parts),
            None => integer().map(|millis| (millis, 0)),
        };
        match (shape, value) {
            (Shape::Scalar(scalar), _) => self.scalar(*scalar, schema, value)?,
            (Shape::Enum(values), Value::String(name)) => self.varint(number(values, name)?.into()),
            (Shape::Enum(_), _) => self.varint(integer()?),
            (Shape::Wrapper(scalar), _) => {
                let (shape, cardinality) = (Shape::Scalar(*scalar), Cardinality::Implicit);
                self.field(&Member { number: 1, shape, cardinality }, schema, value)?;
            }
            (Shape::Message(message), Value::Struct(values))
                if values.len() == message.slots.len() =>
            {
                let is_sorted = self.options.layout == Layout::Nested;
                let mut write = |index: usize| {
                    let field =
                        schema.fields().get(index).ok_or_else(|| mismatch("struct", value))?;
                    self.slot(&message.slots[index], schema, &field.schema, &values[index])
                        .map_err(in_field(&field.name))
                };
                if is_sorted {
                    // Confluent's converter writes fields in the order of their numbers.
                    for &(index, member) in message.by_number.values() {
                        if member == chosen_member(&message.slots[index], &values[index]) {
                            write(index)?;
                        }
                    }
                } else {
                    (0..values.len()).try_for_each(write)?;
                }
            }
            (Shape::Decimal, Value::Bytes(unscaled)) => {
                values::check_precision(schema, unscaled)?;
                Tag { number: 1, wire_type: WireType::Delimited }.write(self.out);
                varint::write(self.out, unscaled.len() as u64);
                self.out.extend_from_slice(unscaled);
                let declared = schema.parameters.get(logical::PRECISION);
                // A key must keep its bytes, and Confluent's converter writes the value's digits.
                let precision = match self.options.layout {
                    Layout::Flat => declared.and_then(|digits| digits.parse::<u32>().ok()),
                    Layout::Nested => {
                        u32::try_from(logical::to_decimal(unscaled, 0)?.digits()).ok()
                    }
                };
                self.integers(&[0, precision.unwrap_or(0).into(), logical::scale(schema)?.into()]);
            }
            (Shape::Date, _) => {
                let millis = integer()?.saturating_mul(MILLIS_PER_DAY);
                let date = calendar::utc(millis)
                    .ok_or_else(|| Error::data("the date is not within the years ±9999"))?;
                self.integers(&[date.year().into(), date.month().into(), date.day().into()]);
            }
            (Shape::Time, _) => {
                let (millis, rest) = time()?;
                let (seconds, nanos) = (millis / 1000, millis % 1000 * 1_000_000 + rest);
                self.integers(&[seconds / 3600, seconds / 60 % 60, seconds % 60, nanos]);
            }
            (Shape::Timestamp, _) => {
                let (millis, rest) = time()?;
                let nanos = millis.rem_euclid(1000) * 1_000_000 + rest;
                self.integers(&[millis.div_euclid(1000), nanos]);
            }
            _ => return Err(mismatch(schema.kind.name(), value)),
        }
        Ok(())
    }

    fn slot(&mut self, slot: &Slot, parent: &Schema, schema: &Schema, value: &Value) -> Result<()> {
        let value = self.tracker.or_required_default(schema, value, self.options.replaces_null)?;
        match (slot, value) {
            (
                Slot::Field(Member { cardinality: Cardinality::Repeated { .. }, .. }),
                Value::Null,
            ) => self.lose_null(parent, schema),
            (_, Value::Null) => Ok(()),
            (Slot::Field(member), _) => self.field(member, schema, value),
            (Slot::Oneof(members), Value::Struct(values)) if members.len() == values.len() => {
                let set = values::union_member(values)?;
                let set = set.and_then(|(index, value)| {
                    Some((&members[index], schema.fields().get(index)?, value))
                });
                set.map_or(Ok(()), |(member, field, value)| {
                    self.field(member, &field.schema, value)
                })
            }
            (Slot::Oneof(_), _) => Err(mismatch("oneof", value)),
        }
    }

    /// Reports a null array or map in `parent`, which every reader takes for an empty one.
    fn lose_null(&self, parent: &Schema, schema: &Schema) -> Result<()> {
        let name = parent.name.as_deref().unwrap_or_default();
        let is_metadata = METADATA.iter().any(|prefix| name.starts_with(prefix));
        // Fitting the value to a registered schema has reported this null.
        let is_reported = schema.parameters.contains_key(HAS_NO_NULL);
        if is_metadata || is_reported || !self.options.optional_for_nullables {
            return Ok(());
        }
        let cause =
            "Protobuf would turn a null array or map into an empty one, unlike Avro and JSON";
        self.tracker.lose(Loss::DroppedField, cause)
    }

    fn field(&mut self, member: &Member, schema: &Schema, value: &Value) -> Result<()> {
        let Member { number, shape, cardinality } = member;
        let Cardinality::Repeated { is_packed } = *cardinality else {
            let start = self.out.len();
            let body = self.tagged(*number, shape.wire_type(), |e| e.body(shape, schema, value))?;
            // Protobuf omits a zero, which matters for the partitioning of keys.
            let is_zero = match shape.wire_type() {
                WireType::Delimited => body == 0,
                _ => self.out[self.out.len() - body..].iter().all(|byte| *byte == 0),
            };
            if *cardinality == Cardinality::Implicit && is_zero {
                self.out.truncate(start);
            }
            return Ok(());
        };
        match (shape, &schema.kind, value) {
            (_, Type::Array(_), Value::Array(items)) if items.is_empty() => {}
            (_, Type::Array(schema), Value::Array(items)) if is_packed => {
                self.tagged(*number, WireType::Delimited, |encoder| {
                    items.iter().try_for_each(|item| encoder.item(shape, schema, item))
                })?;
            }
            (_, Type::Array(schema), Value::Array(items)) => {
                for item in items {
                    self.tagged(*number, shape.wire_type(), |e| e.item(shape, schema, item))?;
                }
            }
            (Shape::Message(entry), Type::Map { key, value }, Value::Map(entries)) => {
                for pair in entries {
                    self.tagged(*number, WireType::Delimited, |encoder| {
                        encoder.slot(&entry.slots[0], schema, key, &pair.0)?;
                        encoder.slot(&entry.slots[1], schema, value, &pair.1)
                    })?;
                }
            }
            _ => return Err(mismatch(schema.kind.name(), value)),
        }
        Ok(())
    }

    fn item(&mut self, shape: &Shape, schema: &Schema, item: &Value) -> Result<()> {
        match self.tracker.or_required_default(schema, item, self.options.replaces_null)? {
            Value::Null => {
                Err(Error::data("a Protobuf array cannot hold a null; use Avro or JSON"))
            }
            item => self.body(shape, schema, item),
        }
    }

    /// Appends a tag, the length if the wire type has one, and a body. Returns the body's size.
    fn tagged(
        &mut self,
        number: u32,
        wire_type: WireType,
        body: impl FnOnce(&mut Self) -> Result<()>,
    ) -> Result<usize> {
        Tag { number, wire_type }.write(self.out);
        let start = self.out.len();
        body(self)?;
        let size = self.out.len() - start;
        if wire_type == WireType::Delimited {
            varint::write(self.out, size as u64);
            let length_bytes = self.out.len() - start - size;
            self.out[start..].rotate_right(length_bytes);
        }
        Ok(size)
    }

    fn scalar(&mut self, scalar: Scalar, schema: &Schema, value: &Value) -> Result<()> {
        let wrong = || mismatch(schema.kind.name(), value);
        let long = || value.as_i64().ok_or_else(wrong);
        let signed = || i32::try_from(long()?).map_err(|_| wrong());
        let unsigned = || {
            u32::try_from(long()?)
                .map_err(|_| Error::data("the number does not fit the type uint32"))
        };
        match (scalar, value) {
            (Scalar::Bool, Value::Boolean(flag)) => self.out.push((*flag).into()),
            (Scalar::Int32, _) => self.varint(signed()?.into()),
            (Scalar::Uint32, _) => self.varint(unsigned()?.into()),
            (Scalar::Int64 | Scalar::Uint64, _) => self.varint(long()?),
            (Scalar::Sint32, _) => varint::write_long(self.out, signed()?.into()),
            (Scalar::Sint64, _) => varint::write_long(self.out, long()?),
            (Scalar::Fixed32, _) => self.out.extend(unsigned()?.to_le_bytes()),
            (Scalar::Sfixed32, _) => self.out.extend(signed()?.to_le_bytes()),
            (Scalar::Fixed64 | Scalar::Sfixed64, _) => self.out.extend(long()?.to_le_bytes()),
            (Scalar::Float, Value::Float32(number)) => self.out.extend(number.to_le_bytes()),
            (Scalar::Double, Value::Float64(number)) => self.out.extend(number.to_le_bytes()),
            (Scalar::String, Value::String(text)) => self.out.extend_from_slice(text.as_bytes()),
            (Scalar::Bytes, Value::Bytes(bytes)) => self.out.extend_from_slice(bytes),
            _ => return Err(wrong()),
        }
        Ok(())
    }

    /// Appends the integer fields 1, 2 and so on, except for zeros.
    fn integers(&mut self, values: &[i64]) {
        for (number, value) in (1..).zip(values).filter(|(_, value)| **value != 0) {
            Tag { number, wire_type: WireType::Varint }.write(self.out);
            self.varint(*value);
        }
    }

    fn varint(&mut self, number: i64) {
        varint::write(self.out, number.cast_unsigned());
    }
}

/// The position of the member of a `oneof` that is set, or else zero.
fn chosen_member(slot: &Slot, value: &Value) -> usize {
    let (Slot::Oneof(members), Value::Struct(values)) = (slot, value) else { return 0 };
    values.iter().take(members.len()).position(|value| !value.is_null()).unwrap_or(0)
}

/// The number of an enum's value, or of the name that the decoder gives to an unknown number.
fn number(values: &Enum, name: &str) -> Result<i32> {
    let unknown = || name.strip_prefix("UNKNOWN_ENUM_VALUE_")?.rsplit('_').next()?.parse().ok();
    let number = values.numbers.get(name).copied().or_else(unknown);
    number.ok_or_else(|| Error::data(format!("the enum {} has no such value", values.name)))
}
