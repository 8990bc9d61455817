//! Checks the defaults of a schema's fields as Java Avro does.
//!
//! A union's default may match any branch. For an enum, `bytes` or fixed, any string passes.

use serde_json::Value;

use super::{
    model::{Field, Graph, Kind, Primitive, TypeId},
    quoted,
    syntax::Invalid,
};
use crate::format::limits;

/// The values that one schema's check may visit. Unions and the defaults of omitted fields can make
/// their number exponential.
const STEPS: usize = 2_000_000;

pub(super) fn check(graph: &Graph) -> Result<(), Invalid> {
    let mut checker = Checker { graph, steps: 0 };
    let own = graph.types.iter().filter(|t| t.named.as_ref().is_some_and(|named| !named.imported));
    for own in own {
        let Kind::Record(record) = &own.kind else { continue };
        for (name, field) in &record.fields {
            let Some(default) = &field.default else { continue };
            let problem = match checker.field(field, None, 0) {
                Ok(true) => continue,
                Ok(false) => {
                    format!("does not match its type, {}", graph[field.type_id].describe())
                }
                Err(TooComplex) => "is recursive or too complex to check; simplify it".to_owned(),
            };
            let message = format!("the default of the field {} {problem}", quoted(name));
            return Err(default.written.invalid(message));
        }
    }
    Ok(())
}

/// The number that a string stands for, such as `NaN`, which JSON cannot write as a number.
pub(super) fn number_in(text: &str) -> Option<f64> {
    let spelled = matches!(text, "NaN" | "Infinity" | "-Infinity");
    text.parse().ok().filter(|number: &f64| spelled || number.is_finite())
}

struct TooComplex;

struct Checker<'a> {
    graph: &'a Graph,
    steps: usize,
}

impl Checker<'_> {
    /// Checks `value`, or else the field's default.
    fn field(
        &mut self,
        field: &Field,
        value: Option<&Value>,
        depth: usize,
    ) -> Result<bool, TooComplex> {
        match (value, field.default.as_ref().map(|default| &default.value)) {
            (None, Some(Value::String(text))) if self.is_floating(field.type_id) => {
                self.steps += text.len();
                Ok(number_in(text).is_some())
            }
            (Some(value), _) | (None, Some(value)) => self.matches(field.type_id, value, depth),
            (None, None) => Ok(false),
        }
    }

    fn is_floating(&self, id: TypeId) -> bool {
        matches!(self.graph[id].kind, Kind::Primitive(Primitive::Float | Primitive::Double))
    }

    fn matches(&mut self, id: TypeId, value: &Value, depth: usize) -> Result<bool, TooComplex> {
        self.steps += 1;
        if self.steps > STEPS || depth > limits::DEPTH {
            return Err(TooComplex);
        }
        match (&self.graph[id].kind, value) {
            (Kind::Primitive(primitive), _) => Ok(is_primitive(*primitive, value)),
            (Kind::Enum(_) | Kind::Fixed(_), Value::String(_)) => Ok(true),
            (Kind::Array(item), Value::Array(items)) => {
                all(items, |value| self.matches(*item, value, depth + 1))
            }
            (Kind::Map(item), Value::Object(members)) => {
                all(members.values(), |value| self.matches(*item, value, depth + 1))
            }
            (Kind::Record(record), Value::Object(members)) => {
                all(&record.fields, |(name, field)| self.field(field, members.get(name), depth + 1))
            }
            (Kind::Union(branches), _) => {
                Ok(!all(branches, |branch| Ok(!self.matches(*branch, value, depth)?))?)
            }
            _ => Ok(false),
        }
    }
}

fn all<T>(
    items: impl IntoIterator<Item = T>,
    holds: impl FnMut(T) -> Result<bool, TooComplex>,
) -> Result<bool, TooComplex> {
    items.into_iter().map(holds).find(|outcome| !matches!(outcome, Ok(true))).unwrap_or(Ok(true))
}

fn is_primitive(primitive: Primitive, value: &Value) -> bool {
    match primitive {
        Primitive::Null => value.is_null(),
        Primitive::Boolean => value.is_boolean(),
        Primitive::Int => value.as_i64().is_some_and(|number| i32::try_from(number).is_ok()),
        Primitive::Long => value.is_i64(),
        Primitive::Float | Primitive::Double => value.is_number(),
        Primitive::Bytes | Primitive::String => value.is_string(),
    }
}
