//! Converts a payload to Avro's JSON encoding.
//!
//! A union's value other than null is an object with the branch's name as its only key. `bytes` and
//! fixed are strings with one character per byte. Logical types appear as their underlying types.

use ottla_core::security::masking::UNDECODABLE;
use serde_json::{Map, Number, Value};

use super::{
    binary::{Mismatch, Reader},
    model::{Graph, Kind, Primitive, TypeId},
};

/// The estimated memory of one decoded value, which repeats names that the payload does not hold.
const OUTPUT_BYTES: usize = 128 << 20;
/// The first node of an object's B-tree.
const OBJECT_BYTES: usize = 640;

/// What an invalid value does if its end is known, such as a string that is not UTF-8.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum BadValue {
    Fails,
    IsMarked,
}

impl BadValue {
    fn read<'a>(self, reader: &mut Reader<'a>) -> Result<&'a str, Mismatch> {
        match self {
            Self::Fails => reader.string(),
            Self::IsMarked => Ok(str::from_utf8(reader.bytes()?).unwrap_or(UNDECODABLE)),
        }
    }
}

pub(super) fn decode(
    graph: &Graph,
    payload: &[u8],
    bad_value: BadValue,
) -> Result<Value, Mismatch> {
    if graph.is_raw_bytes() {
        return Ok(latin1(payload));
    }
    let mut reader = Reader::new(payload);
    let value = Decoder { graph, bad_value, output_bytes: 0 }.value(graph.root, &mut reader, 0)?;
    reader.finish()?;
    Ok(value)
}

struct Decoder<'a> {
    graph: &'a Graph,
    bad_value: BadValue,
    output_bytes: usize,
}

impl Decoder<'_> {
    fn charge(&mut self, bytes: usize) -> Result<(), Mismatch> {
        self.output_bytes += bytes;
        if self.output_bytes > OUTPUT_BYTES {
            return Err(Mismatch::new(format!(
                "the decoded value needs more than {OUTPUT_BYTES} bytes; read the record as binary"
            )));
        }
        Ok(())
    }

    fn name(&mut self, name: &str) -> Result<String, Mismatch> {
        self.charge(size_of::<String>() + name.len())?;
        Ok(name.to_owned())
    }

    fn object(&mut self) -> Result<Map<String, Value>, Mismatch> {
        self.charge(OBJECT_BYTES)?;
        Ok(Map::new())
    }

    fn value(
        &mut self,
        id: TypeId,
        reader: &mut Reader<'_>,
        depth: usize,
    ) -> Result<Value, Mismatch> {
        reader.count_value(depth)?;
        self.charge(size_of::<Value>())?;
        let graph = self.graph;
        Ok(match &graph[id].kind {
            Kind::Primitive(kind) => primitive(*kind, self.bad_value, reader)?,
            Kind::Fixed(size) => latin1(reader.take(*size)?),
            Kind::Enum(symbols) if self.bad_value == BadValue::IsMarked => {
                let index = usize::try_from(reader.long()?).ok();
                let symbol = index.and_then(|index| symbols.symbols.get_index(index));
                Value::String(self.name(symbol.map_or(UNDECODABLE, String::as_str))?)
            }
            Kind::Enum(symbols) => {
                let index = reader.index(symbols.symbols.len(), "enum")?;
                Value::String(self.name(&symbols.symbols[index])?)
            }
            Kind::Union(branches) => {
                let branch = branches[reader.index(branches.len(), "union")?];
                match self.value(branch, reader, depth)? {
                    Value::Null => Value::Null,
                    value => {
                        let mut tagged = self.object()?;
                        tagged.insert(self.name(graph[branch].name())?, value);
                        Value::Object(tagged)
                    }
                }
            }
            Kind::Record(record) => {
                let mut members = self.object()?;
                for (name, field) in &record.fields {
                    let value = self.value(field.type_id, reader, depth + 1);
                    members.insert(self.name(name)?, value.map_err(|error| error.within(name))?);
                }
                Value::Object(members)
            }
            Kind::Array(item) => self.array(*item, reader, depth + 1)?,
            Kind::Map(item) => self.map(*item, reader, depth + 1)?,
        })
    }

    fn array(
        &mut self,
        item: TypeId,
        reader: &mut Reader<'_>,
        depth: usize,
    ) -> Result<Value, Mismatch> {
        let mut items = Vec::new();
        reader.blocks(|reader, index| {
            items.push(self.value(item, reader, depth).map_err(|error| error.within(index))?);
            Ok(())
        })?;
        Ok(Value::Array(items))
    }

    fn map(
        &mut self,
        item: TypeId,
        reader: &mut Reader<'_>,
        depth: usize,
    ) -> Result<Value, Mismatch> {
        let mut members = self.object()?;
        reader.blocks(|reader, _| {
            let key = self.bad_value.read(reader)?;
            let value = self.value(item, reader, depth).map_err(|error| error.within(key))?;
            members.insert(self.name(key)?, value);
            Ok(())
        })?;
        Ok(Value::Object(members))
    }
}

fn primitive(
    primitive: Primitive,
    bad_value: BadValue,
    reader: &mut Reader<'_>,
) -> Result<Value, Mismatch> {
    Ok(match primitive {
        Primitive::Null => Value::Null,
        Primitive::Boolean if bad_value == BadValue::IsMarked => match reader.array()? {
            [byte @ (0 | 1)] => (byte == 1).into(),
            [_] => UNDECODABLE.into(),
        },
        Primitive::Boolean => reader.boolean()?.into(),
        Primitive::Int => reader.int()?.into(),
        Primitive::Long => reader.long()?.into(),
        Primitive::Float => {
            // Through its text, so that 0.1 does not become 0.10000000149011612.
            let float = f32::from_le_bytes(reader.array()?);
            number(float.to_string().parse().unwrap_or_else(|_| float.into()))
        }
        Primitive::Double => number(f64::from_le_bytes(reader.array()?)),
        Primitive::Bytes => latin1(reader.bytes()?),
        Primitive::String => bad_value.read(reader)?.into(),
    })
}

fn number(value: f64) -> Value {
    match Number::from_f64(value) {
        Some(number) => Value::Number(number),
        None if value.is_nan() => "NaN".into(),
        None if value > 0.0 => "Infinity".into(),
        None => "-Infinity".into(),
    }
}

fn latin1(bytes: &[u8]) -> Value {
    Value::String(bytes.iter().copied().map(char::from).collect())
}
