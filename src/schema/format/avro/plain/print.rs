//! Prints a decoded value as plain JSON.

use base64::{Engine as _, prelude::BASE64_STANDARD};
use ottla_core::security::masking::UNDECODABLE;
use serde_json::Value;
use uuid::Uuid;

use super::{DURATION_PARTS, Logical, Shape, to_bytes};
use crate::format::{
    avro::{
        binary::{Mismatch, Reader},
        decode::BadValue,
        model::{Graph, Kind, Primitive, TypeId},
    },
    plain::{OUTPUT_BYTES, decimal::Decimal, push_name, push_separator, push_string, too_long},
};

/// `value` is the decoder's result for the root of `graph`.
pub(super) fn print(graph: &Graph, value: &Value, bad_value: BadValue) -> Result<String, Mismatch> {
    let is_for_mask = bad_value == BadValue::IsMarked;
    let mut printer = Printer { graph, is_for_mask, out: String::new() };
    printer.value(graph.root, value)?;
    Ok(printer.out)
}

struct Printer<'a> {
    graph: &'a Graph,
    /// A mask selects values by their paths, so no value may fail the others or change its own path.
    is_for_mask: bool,
    out: String,
}

impl Printer<'_> {
    fn value(&mut self, id: TypeId, value: &Value) -> Result<(), Mismatch> {
        if self.out.len() > OUTPUT_BYTES {
            return Err(Mismatch::new(too_long()));
        }
        let current = &self.graph[id];
        match (Logical::of(current), &current.kind, value) {
            (Some(Logical::Temporal(temporal)), ..) => {
                match value.as_i64().and_then(|count| temporal.format(count)) {
                    Some(text) => push_string(&mut self.out, &text),
                    None => self.out += &value.to_string(),
                }
            }
            (logical, Kind::Primitive(Primitive::Bytes) | Kind::Fixed(_), Value::String(text)) => {
                match self.bytes(logical, &to_bytes(text)) {
                    Err(_) if self.is_for_mask => push_string(&mut self.out, UNDECODABLE),
                    result => result?,
                }
            }
            (_, Kind::Array(item), Value::Array(items)) => {
                self.out.push('[');
                for (index, value) in items.iter().enumerate() {
                    push_separator(&mut self.out);
                    self.value(*item, value).map_err(|error| error.within(index))?;
                }
                self.out.push(']');
            }
            (_, Kind::Map(item), Value::Object(members)) => {
                self.object(members.iter().map(|(key, value)| (key, *item, value)))?;
            }
            (_, Kind::Record(record), _) => {
                self.object(
                    record.fields.iter().map(|(name, it)| (name, it.type_id, &value[name])),
                )?;
            }
            (_, Kind::Union(branches), Value::Object(tagged)) => {
                for &branch in branches {
                    if let Some(value) = tagged.get(self.graph[branch].name()) {
                        return self.branch(branches, branch, value);
                    }
                }
                return Err(Mismatch::new("the decoded value names no branch of its union"));
            }
            _ => self.out += &value.to_string(),
        }
        Ok(())
    }

    fn object<'v>(
        &mut self,
        members: impl Iterator<Item = (&'v String, TypeId, &'v Value)>,
    ) -> Result<(), Mismatch> {
        self.out.push('{');
        for (name, id, value) in members {
            push_name(&mut self.out, name);
            self.value(id, value).map_err(|error| error.within(name))?;
        }
        self.out.push('}');
        Ok(())
    }

    fn branch(&mut self, branches: &[TypeId], own: TypeId, value: &Value) -> Result<(), Mismatch> {
        let graph = self.graph;
        let shape = Shape::of_type(&graph[own]);
        let is_unusual = match (Logical::of(&graph[own]), &graph[own].kind) {
            (Some(Logical::Temporal(it)), _) => value.as_i64().and_then(|n| it.format(n)).is_none(),
            (_, Kind::Primitive(Primitive::Float | Primitive::Double)) => value.is_string(),
            _ => false,
        };
        let has_rival = branches.iter().filter(|other| **other != own).any(|other| {
            let other = Shape::of_type(&graph[*other]);
            other == shape || (is_unusual && !self.is_for_mask && other != Shape::Null)
        });
        let looks_tagged = value.as_object().is_some_and(|members| {
            members.len() == 1 && branches.iter().any(|it| members.contains_key(graph[*it].name()))
        });
        if !has_rival && (!looks_tagged || self.is_for_mask) {
            return self.value(own, value);
        }
        self.out.push('{');
        push_name(&mut self.out, graph[own].name());
        self.value(own, value)?;
        self.out.push('}');
        Ok(())
    }

    fn bytes(&mut self, logical: Option<Logical>, bytes: &[u8]) -> Result<(), Mismatch> {
        match logical {
            Some(Logical::Decimal { scale, .. }) => self.decimal(bytes, scale)?,
            Some(Logical::BigDecimal) => {
                let mut reader = Reader::new(bytes);
                let (unscaled, scale) = (reader.bytes()?, reader.int()?);
                reader.finish()?;
                self.decimal(unscaled, scale as i32)?;
            }
            Some(Logical::Uuid) => {
                let uuid = Uuid::from_slice(bytes).map_err(|it| Mismatch::new(it.to_string()))?;
                push_string(&mut self.out, &uuid.to_string());
            }
            Some(Logical::Duration) => {
                self.out.push('{');
                for (name, part) in DURATION_PARTS.iter().zip(bytes.as_chunks().0) {
                    push_name(&mut self.out, name);
                    self.out += &u32::from_le_bytes(*part).to_string();
                }
                self.out.push('}');
            }
            _ => push_string(&mut self.out, &BASE64_STANDARD.encode(bytes)),
        }
        Ok(())
    }

    fn decimal(&mut self, unscaled: &[u8], scale: i32) -> Result<(), Mismatch> {
        let decimal = Decimal::from_unscaled(unscaled, scale);
        self.out += &decimal.map_err(|error| Mismatch::new(error.to_string()))?.to_string();
        Ok(())
    }
}
