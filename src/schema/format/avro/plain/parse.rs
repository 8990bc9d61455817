//! Converts plain JSON to Avro's JSON encoding, in which each union names its branch.
//!
//! It checks everything that can tell two branches apart. The encoder fills in the defaults.

use base64::{Engine as _, prelude::BASE64_STANDARD};
use indexmap::IndexMap;
use ottla_core::base::varint;
use serde_json::{Map, Value};
use uuid::Uuid;

use super::{DURATION_PARTS, Logical, Shape, from_bytes};
use crate::format::{
    avro::{
        binary::Mismatch,
        model::{Graph, Kind, Primitive, Record, Type, TypeId},
        quoted,
    },
    limits,
    plain::decimal::Decimal,
    syntax::{Json, Node},
};

/// The work of one conversion, in bytes. Nested bare unions can make it exponential.
const WORK: usize = 128 << 20;
const WORK_PER_VALUE: usize = 32;
/// A branch that does not match builds an error message, with a path segment for each level.
const WORK_PER_MISMATCH: usize = 64;
/// A few digits with an exponent can stand for a long number.
const WORK_PER_DECIMAL_BYTE: usize = 32;

pub(super) fn parse(graph: &Graph, json: &Json) -> Result<Value, Mismatch> {
    Parser { graph, work: 0 }.value(graph.root, json, 0)
}

struct Parser<'a> {
    graph: &'a Graph,
    work: usize,
}

impl Parser<'_> {
    fn charge(&mut self, work: usize) -> Result<(), Mismatch> {
        self.work = self.work.saturating_add(work);
        if self.work > WORK {
            return Err(Mismatch::new(
                "the value is too large or too complex to encode; name the branch of each union",
            ));
        }
        Ok(())
    }

    fn value(&mut self, id: TypeId, json: &Json, depth: usize) -> Result<Value, Mismatch> {
        if depth > limits::DEPTH {
            return Err(Mismatch::too_deep());
        }
        self.charge(WORK_PER_VALUE + json.text().map_or(0, str::len))?;
        let current = &self.graph[id];
        if let Some(logical) = Logical::of(current) {
            return self.logical(logical, current, json);
        }
        match (&current.kind, &json.node) {
            (Kind::Primitive(Primitive::Bytes) | Kind::Fixed(_), Node::String(text)) => {
                let bytes = BASE64_STANDARD.decode(text).map_err(|_| expected("base64", json))?;
                match current.kind {
                    Kind::Fixed(size) if size != bytes.len() => Err(Mismatch::new(format!(
                        "expected {size} bytes, but found {}",
                        bytes.len()
                    ))),
                    _ => Ok(from_bytes(&bytes)),
                }
            }
            (Kind::Primitive(kind), _) => {
                primitive(*kind, json).ok_or_else(|| expected(kind.keyword(), json))
            }
            (Kind::Enum(symbols), Node::String(symbol)) if symbols.symbols.contains(symbol) => {
                Ok(symbol.as_str().into())
            }
            (Kind::Enum(_), Node::String(symbol)) => Err(Mismatch::new(format!(
                "{} has no symbol {}",
                current.describe(),
                quoted(symbol)
            ))),
            (Kind::Array(item), Node::Array(items)) => (items.iter().enumerate())
                .map(|(at, json)| self.value(*item, json, depth + 1).map_err(|it| it.within(at)))
                .collect(),
            (Kind::Map(item), Node::Object(members)) => {
                members.iter().map(|(key, json)| self.member(key, *item, json, depth)).collect()
            }
            (Kind::Record(record), Node::Object(members)) => self.record(record, members, depth),
            (Kind::Union(branches), _) => self.union(branches, json, depth),
            _ => Err(expected(&current.describe(), json)),
        }
    }

    fn member(
        &mut self,
        name: &str,
        id: TypeId,
        json: &Json,
        depth: usize,
    ) -> Result<(String, Value), Mismatch> {
        self.charge(name.len())?;
        let value = self.value(id, json, depth + 1).map_err(|error| error.within(name))?;
        Ok((name.to_owned(), value))
    }

    fn record(
        &mut self,
        record: &Record,
        members: &IndexMap<String, Json>,
        depth: usize,
    ) -> Result<Value, Mismatch> {
        self.charge(members.len() + record.fields.len())?;
        if let Some(key) = members.keys().find(|key| !record.fields.contains_key(*key)) {
            return Err(Mismatch::new(format!("the record has no field {}", quoted(key))));
        }
        let mut fields = Map::new();
        for (name, field) in &record.fields {
            if let Some(json) = members.get(name) {
                fields.extend([self.member(name, field.type_id, json, depth)?]);
            } else if field.default.is_none() {
                return Err(Mismatch::new("the field is missing and has no default").within(name));
            }
        }
        Ok(fields.into())
    }

    fn union(&mut self, branches: &[TypeId], json: &Json, depth: usize) -> Result<Value, Mismatch> {
        self.charge(branches.len())?;
        let graph = self.graph;
        let mut closest = None;
        if let Node::Object(members) = &json.node
            && let (1, Some((tag, inner))) = (members.len(), members.first())
            && let Some(branch) = branches.iter().find(|branch| graph[**branch].name() == tag)
        {
            match self.attempt(*branch, inner, depth)? {
                Ok(value) => return Ok(value),
                // The key may instead be a field's name or a map's key.
                Err(error) => closest = Some(error),
            }
        }
        for is_usual in [true, false] {
            let mut matched: Option<(TypeId, Value)> = None;
            for &branch in branches {
                if (Shape::of_type(&graph[branch]) == Shape::of_json(json)) != is_usual {
                    continue;
                }
                match (self.attempt(branch, json, depth)?, &matched) {
                    (Ok(value), None) => matched = Some((branch, value)),
                    (Ok(_), Some((first, _))) => {
                        let (first, second) = (graph[*first].name(), graph[branch].name());
                        return Err(Mismatch::new(format!(
                            "the value matches both {first} and {second}; write it as \
                             {{\"{first}\": ...}} or {{\"{second}\": ...}}"
                        )));
                    }
                    (Err(error), _) => {
                        let is_relevant = is_usual || Logical::of(&graph[branch]).is_some();
                        if is_relevant
                            && closest.as_ref().is_none_or(|it| error.depth() > it.depth())
                        {
                            closest = Some(error);
                        }
                    }
                }
            }
            if let Some((_, value)) = matched {
                return Ok(value);
            }
        }
        let unmatched = || format!("no branch of the union matches {}", json.describe());
        Err(closest.unwrap_or_else(|| Mismatch::new(unmatched())))
    }

    /// The tagged value, or why it does not fit the branch. Fails if the work limit is reached.
    fn attempt(
        &mut self,
        branch: TypeId,
        json: &Json,
        depth: usize,
    ) -> Result<Result<Value, Mismatch>, Mismatch> {
        let name = self.graph[branch].name();
        let outcome = self.value(branch, json, depth);
        self.charge(
            outcome.as_ref().err().map_or(name.len(), |it| WORK_PER_MISMATCH * (1 + it.depth())),
        )?;
        Ok(outcome.map(|value| match value {
            Value::Null => value,
            _ => Value::from_iter([(name, value)]),
        }))
    }

    fn logical(&mut self, logical: Logical, of: &Type, json: &Json) -> Result<Value, Mismatch> {
        match logical {
            Logical::Decimal { precision, scale } => {
                let mut bytes = self.unscaled(&decimal(json)?, scale, Some(precision))?;
                if let Kind::Fixed(size) = of.kind {
                    self.charge(size)?;
                    let padding = size.checked_sub(bytes.len()).ok_or_else(|| {
                        Mismatch::new(format!("the decimal does not fit in {size} bytes"))
                    })?;
                    let sign =
                        if bytes.first().is_some_and(|byte| *byte >= 0x80) { 0xff } else { 0 };
                    bytes.splice(..0, std::iter::repeat_n(sign, padding));
                }
                Ok(from_bytes(&bytes))
            }
            Logical::BigDecimal => {
                let number = decimal(json)?;
                let (scale, mut bytes) = (number.scale(), Vec::new());
                let unscaled = self.unscaled(&number, scale, None)?;
                varint::write_bytes(&mut bytes, &unscaled);
                varint::write_long(&mut bytes, scale.into());
                Ok(from_bytes(&bytes))
            }
            Logical::Uuid => {
                let text = json.text().filter(|text| text.len() == 36);
                let parsed = text.and_then(|text| Some((text, Uuid::try_parse(text).ok()?)));
                let (text, uuid) = parsed.ok_or_else(|| expected("a UUID with hyphens", json))?;
                Ok(if let Kind::Fixed(_) = of.kind {
                    from_bytes(uuid.as_bytes())
                } else {
                    text.into()
                })
            }
            Logical::Temporal(temporal) => match (&json.node, &of.kind) {
                (Node::String(text), _) => temporal.parse(text).map(Value::from),
                (_, Kind::Primitive(kind)) => primitive(*kind, json),
                _ => None,
            }
            .ok_or_else(|| expected(&temporal.describe(), json)),
            Logical::Duration => duration(json).ok_or_else(|| {
                expected("an object with the whole numbers months, days and milliseconds", json)
            }),
        }
    }

    fn unscaled(
        &mut self,
        number: &Decimal,
        scale: i32,
        precision: Option<u64>,
    ) -> Result<Vec<u8>, Mismatch> {
        let bytes =
            number.unscaled(scale, precision).map_err(|it| Mismatch::new(it.to_string()))?;
        self.charge(WORK_PER_DECIMAL_BYTE * bytes.len())?;
        Ok(bytes)
    }
}

fn decimal(json: &Json) -> Result<Decimal, Mismatch> {
    json.text().and_then(Decimal::parse).ok_or_else(|| expected("a decimal such as 19.99", json))
}

fn integer<T: TryFrom<i128>>(json: &Json) -> Option<T> {
    let Node::Number(text) = &json.node else { return None };
    text.parse().ok().or_else(|| Decimal::parse(text)?.to_integer())?.try_into().ok()
}

fn duration(json: &Json) -> Option<Value> {
    let Node::Object(members) = &json.node else { return None };
    let part = |name| integer(members.get(name)?).map(u32::to_le_bytes);
    let parts: Vec<_> = DURATION_PARTS.into_iter().map(part).collect::<Option<_>>()?;
    (members.len() == parts.len()).then(|| from_bytes(parts.as_flattened()))
}

fn primitive(kind: Primitive, json: &Json) -> Option<Value> {
    let finite = |number: f64| number.is_finite().then(|| number.into());
    match (kind, &json.node) {
        (Primitive::Null, Node::Null) => Some(Value::Null),
        (Primitive::Boolean, Node::Boolean(flag)) => Some((*flag).into()),
        (Primitive::Int, _) => integer::<i32>(json).map(Value::from),
        (Primitive::Long, _) => integer::<i64>(json).map(Value::from),
        (Primitive::Float, Node::Number(text)) => finite(text.parse::<f32>().ok()?.into()),
        (Primitive::Double, Node::Number(text)) => finite(text.parse().ok()?),
        (Primitive::Float | Primitive::Double, Node::String(text)) => {
            matches!(&**text, "NaN" | "Infinity" | "-Infinity").then(|| text.as_str().into())
        }
        (Primitive::String, Node::String(text)) => Some(text.as_str().into()),
        _ => None,
    }
}

fn expected(wanted: &str, json: &Json) -> Mismatch {
    Mismatch::new(format!("expected {wanted}, but found {}", json.describe()))
}
