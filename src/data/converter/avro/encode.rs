//! Writes values in Avro's binary encoding.

use super::{ANYTHING_FIELDS, Node, Options, write_bytes, write_long};
use crate::{
    api::{Error, Result, Schema, Type, Value, logical},
    converter::{
        Tracker,
        limits::deeper,
        values::{self, in_field, mismatch},
    },
};

/// Appends `value`. `node` has the shape of `schema`.
pub(super) fn write(
    out: &mut Vec<u8>,
    node: &Node,
    schema: Option<&Schema>,
    value: &Value,
    options: Options,
    tracker: &Tracker,
) -> Result<()> {
    let mut encoder = Encoder { out, replaces_null: options.replace_null_with_default, tracker };
    match schema {
        Some(schema) => encoder.value(node, schema, value),
        None => encoder.anything(value, 0),
    }
}

struct Encoder<'a> {
    out: &'a mut Vec<u8>,
    replaces_null: bool,
    tracker: &'a Tracker,
}

impl Encoder<'_> {
    fn value(&mut self, node: &Node, schema: &Schema, value: &Value) -> Result<()> {
        let value = self.tracker.or_required_default(schema, value, self.replaces_null)?;
        match (node, &schema.kind, value) {
            (Node::Union { null, members, is_struct }, ..) => {
                let member = match value {
                    Value::Null => None,
                    Value::Struct(values) if *is_struct && values.len() == members.len() => {
                        values::union_member(values)?
                    }
                    _ if *is_struct => return Err(mismatch("union", value)),
                    _ => Some((0, value)),
                };
                let Some((index, value)) = member else {
                    write_long(self.out, null.ok_or_else(values::required)? as i64);
                    return Ok(());
                };
                let branch = index + usize::from(null.is_some_and(|null| null <= index));
                write_long(self.out, branch as i64);
                let field = schema.fields().get(index).filter(|_| *is_struct);
                self.value(&members[index], field.map_or(schema, |field| &field.schema), value)?;
            }
            (Node::Null, _, Value::Null) => {}
            (Node::Boolean, _, Value::Boolean(flag)) => self.out.push((*flag).into()),
            (Node::Int, _, Value::Int8(number)) => write_long(self.out, (*number).into()),
            (Node::Int, _, Value::Int16(number)) => write_long(self.out, (*number).into()),
            (Node::Int, _, Value::Int32(number)) => write_long(self.out, (*number).into()),
            (Node::Long, _, Value::Int64(number)) => write_long(self.out, *number),
            (Node::Float, _, Value::Float32(number)) => self.out.extend(number.to_le_bytes()),
            (Node::Double, _, Value::Float64(number)) => self.out.extend(number.to_le_bytes()),
            (Node::String, _, Value::String(text)) => write_bytes(self.out, text.as_bytes()),
            (Node::Bytes, _, Value::Bytes(bytes)) => {
                values::check_precision(schema, bytes)?;
                write_bytes(self.out, bytes);
            }
            (Node::Fixed(size), _, Value::Bytes(bytes)) => self.fixed(*size, schema, bytes)?,
            (Node::Enum(symbols), _, Value::String(symbol)) => {
                let index = symbols.get_index_of(symbol);
                let index = index.ok_or_else(|| Error::data("the enum has no such symbol"))?;
                write_long(self.out, index as i64);
            }
            (Node::Array(node), Type::Array(schema), Value::Array(items)) => {
                self.block(items, |encoder, item| encoder.value(node, schema, item))?;
            }
            (Node::Map(nodes), Type::Map { key, value }, Value::Map(entries)) => {
                self.block(entries, |encoder, entry| {
                    encoder.value(&nodes[0], key, &entry.0)?;
                    encoder.value(&nodes[1], value, &entry.1)
                })?;
            }
            (Node::Record(nodes), Type::Struct(fields), Value::Struct(values))
                if nodes.len() == values.len() =>
            {
                for ((node, field), value) in nodes.iter().zip(fields).zip(values) {
                    self.value(node, &field.schema, value).map_err(in_field(&field.name))?;
                }
            }
            _ => return Err(mismatch(schema.kind.name(), value)),
        }
        Ok(())
    }

    fn fixed(&mut self, size: usize, schema: &Schema, bytes: &[u8]) -> Result<()> {
        values::check_precision(schema, bytes)?;
        let may_pad = values::is_decimal(schema) && size <= logical::MAX_DECIMAL_BYTES;
        let padding = size.checked_sub(bytes.len()).filter(|padding| *padding == 0 || may_pad);
        let padding = padding.ok_or_else(|| {
            Error::data(format!("the value has {} bytes, but its fixed has {size}", bytes.len()))
        })?;
        let sign = if bytes.first().is_some_and(|byte| *byte >= 0x80) { 0xff } else { 0 };
        self.out.extend(std::iter::repeat_n(sign, padding));
        self.out.extend_from_slice(bytes);
        Ok(())
    }

    fn block<T>(
        &mut self,
        items: &[T],
        mut write: impl FnMut(&mut Self, &T) -> Result<()>,
    ) -> Result<()> {
        if !items.is_empty() {
            write_long(self.out, items.len() as i64);
            items.iter().try_for_each(|item| write(self, item))?;
        }
        self.out.push(0);
        Ok(())
    }

    fn anything(&mut self, value: &Value, depth: usize) -> Result<()> {
        let set = match value {
            Value::Null => "",
            Value::Boolean(_) => "boolean",
            Value::Bytes(_) => "bytes",
            Value::Float64(_) => "double",
            Value::Float32(_) => "float",
            Value::Int8(_) | Value::Int16(_) | Value::Int32(_) => "int",
            Value::Int64(_) => "long",
            Value::String(_) => "string",
            Value::Array(_) => "array",
            Value::Map(_) => "map",
            Value::Struct(_) => return Err(Error::data("a struct has no schema")),
        };
        for field in ANYTHING_FIELDS {
            write_long(self.out, (field == set).into());
            match value {
                _ if field != set => {}
                Value::Boolean(flag) => self.out.push((*flag).into()),
                Value::Bytes(bytes) => write_bytes(self.out, bytes),
                Value::Float64(number) => self.out.extend(number.to_le_bytes()),
                Value::Float32(number) => self.out.extend(number.to_le_bytes()),
                Value::String(text) => write_bytes(self.out, text.as_bytes()),
                Value::Array(items) => {
                    self.block(items, |encoder, item| encoder.anything(item, deeper(depth)?))?;
                }
                Value::Map(entries) => self.block(entries, |encoder, (key, value)| {
                    encoder.anything(key, deeper(depth)?)?;
                    encoder.anything(value, deeper(depth)?)
                })?,
                integer => write_long(self.out, integer.as_i64().unwrap_or_default()),
            }
        }
        Ok(())
    }
}
