//! Reads values in Avro's binary encoding.

use bytes::Bytes;

use super::{ANYTHING_FIELDS, Node};
use crate::{
    api::{Error, Result, Schema, Type, Value},
    converter::{
        limits::{ValueBudget, deeper},
        values::{self, in_field},
    },
};

/// Reads all of `payload`. `node` has the shape of `schema`.
pub(super) fn read(node: &Node, schema: Option<&Schema>, payload: &[u8]) -> Result<Value> {
    let mut decoder = Decoder { rest: payload, budget: ValueBudget::for_payload(payload.len()) };
    let value = match schema {
        Some(schema) => decoder.value(node, schema)?,
        None => decoder.anything(0)?,
    };
    match decoder.rest.len() {
        0 => Ok(value),
        extra => Err(Error::data(format!("{extra} bytes follow the Avro value"))),
    }
}

struct Decoder<'a> {
    rest: &'a [u8],
    budget: ValueBudget,
}

impl<'a> Decoder<'a> {
    fn value(&mut self, node: &Node, schema: &Schema) -> Result<Value> {
        self.budget.spend(1)?;
        Ok(match (node, &schema.kind) {
            (Node::Union { null, members, is_struct }, _) => {
                let branch = self.index(members.len() + usize::from(null.is_some()))?;
                if Some(branch) == *null {
                    return Ok(Value::Null);
                }
                let index = branch - usize::from(null.is_some_and(|null| null < branch));
                let Some(field) = schema.fields().get(index).filter(|_| *is_struct) else {
                    return self.value(&members[index], schema);
                };
                self.budget.spend(members.len())?;
                values::union_of(members.len(), index, self.value(&members[index], &field.schema)?)
            }
            (Node::Array(node), Type::Array(item)) => {
                Value::Array(self.blocks(|decoder| decoder.value(node, item))?)
            }
            (Node::Map(nodes), Type::Map { key, value }) => Value::Map(self.blocks(|decoder| {
                Ok((decoder.value(&nodes[0], key)?, decoder.value(&nodes[1], value)?))
            })?),
            (Node::Record(nodes), Type::Struct(fields)) => {
                let mut values = Vec::with_capacity(fields.len());
                for (node, field) in nodes.iter().zip(fields) {
                    values.push(self.value(node, &field.schema).map_err(in_field(&field.name))?);
                }
                Value::Struct(values)
            }
            (_, kind) => self.scalar(node, kind)?,
        })
    }

    fn scalar(&mut self, node: &Node, kind: &Type) -> Result<Value> {
        Ok(match node {
            Node::Boolean => match self.array()? {
                [byte @ (0 | 1)] => Value::Boolean(byte == 1),
                _ => return Err(Error::data("a boolean is neither 0 nor 1")),
            },
            Node::Int | Node::Long => values::integer(kind, self.long()?)?,
            Node::Float => Value::Float32(f32::from_le_bytes(self.array()?)),
            Node::Double => Value::Float64(f64::from_le_bytes(self.array()?)),
            Node::String => {
                let text = str::from_utf8(self.bytes()?);
                text.map_err(|_| Error::data("a string is not UTF-8"))?.into()
            }
            Node::Bytes => Value::Bytes(Bytes::copy_from_slice(self.bytes()?)),
            Node::Fixed(size) => Value::Bytes(Bytes::copy_from_slice(self.take(*size)?)),
            Node::Enum(symbols) => Value::String(symbols[self.index(symbols.len())?].clone()),
            _ => Value::Null,
        })
    }

    fn anything(&mut self, depth: usize) -> Result<Value> {
        self.budget.spend(1)?;
        let mut value = Value::Null;
        for field in ANYTHING_FIELDS {
            value = match field {
                _ if self.index(2)? == 0 => continue,
                "boolean" => self.scalar(&Node::Boolean, &Type::Boolean)?,
                "bytes" => self.scalar(&Node::Bytes, &Type::Bytes)?,
                "double" => self.scalar(&Node::Double, &Type::Float64)?,
                "float" => self.scalar(&Node::Float, &Type::Float32)?,
                "int" => self.scalar(&Node::Int, &Type::Int32)?,
                "long" => self.scalar(&Node::Long, &Type::Int64)?,
                "string" => self.scalar(&Node::String, &Type::String)?,
                "array" => Value::Array(self.blocks(|decoder| decoder.anything(deeper(depth)?))?),
                _ => Value::Map(self.blocks(|decoder| {
                    Ok((decoder.anything(deeper(depth)?)?, decoder.anything(deeper(depth)?)?))
                })?),
            };
        }
        Ok(value)
    }

    /// Reads the items of an array or a map. A declared count reserves no memory.
    fn blocks<T>(&mut self, mut read: impl FnMut(&mut Self) -> Result<T>) -> Result<Vec<T>> {
        let mut items = Vec::new();
        loop {
            let count = self.long()?;
            if count == 0 {
                return Ok(items);
            }
            // A negative count is followed by the block's size.
            if count < 0 {
                self.long()?;
            }
            for _ in 0..count.unsigned_abs() {
                items.push(read(self)?);
            }
        }
    }

    fn index(&mut self, count: usize) -> Result<usize> {
        let index = usize::try_from(self.long()?).ok().filter(|index| *index < count);
        index.ok_or_else(|| Error::data("the index of a union or an enum is out of range"))
    }

    fn long(&mut self) -> Result<i64> {
        let zigzag = prost::encoding::decode_varint(&mut self.rest)
            .map_err(|_| Error::data("an integer is truncated or longer than 64 bits"))?;
        Ok((zigzag >> 1).cast_signed() ^ -(zigzag & 1).cast_signed())
    }

    fn bytes(&mut self) -> Result<&'a [u8]> {
        let length = usize::try_from(self.long()?).map_err(|_| truncated())?;
        self.take(length)
    }

    fn array<const N: usize>(&mut self) -> Result<[u8; N]> {
        self.take(N)?.try_into().map_err(|_| truncated())
    }

    fn take(&mut self, length: usize) -> Result<&'a [u8]> {
        self.rest.split_off(..length).ok_or_else(truncated)
    }
}

fn truncated() -> Error {
    Error::data("the payload ends inside a value")
}
