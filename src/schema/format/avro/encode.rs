//! Converts Avro's JSON encoding (see [`super::decode`]) to a payload.
//!
//! It also accepts a union's value without the branch's name if exactly one branch matches, and it
//! fills in the defaults of omitted fields. An unknown field is an error, so that no data is lost.

use ottla_core::base::{error_text::USE_PLAIN_JSON, varint};
use serde_json::{Map, Value};

use super::{
    binary::{self, Mismatch},
    defaults::number_in,
    model::{Graph, Kind, Primitive, Record, Type, TypeId},
    plain::{check_precision, is_decimal, text_as_decimal},
    quoted,
};
use crate::format::limits;

/// The work of one conversion. A byte of output costs 1, also in a union branch that is then
/// discarded. Untagged unions and defaults can make the work exponential.
const WORK: usize = 128 << 20;
const WORK_PER_VALUE: usize = 16;
/// A branch that does not match builds an error message, with a path segment for each level.
const WORK_PER_MISMATCH: usize = 64;

/// The payload, and a warning about the first decimal whose bytes look like a typed number.
pub(super) fn encode(graph: &Graph, value: &Value) -> Result<(Vec<u8>, Option<String>), Mismatch> {
    if graph.is_raw_bytes() {
        let root = &graph[graph.root];
        let text = value.as_str().ok_or_else(|| expected(root, value))?;
        return Ok((bytes_of(root, text)?, text_as_decimal(root, text)));
    }
    let mut encoder = Encoder { graph, output: Vec::new(), work: 0, warning: None };
    encoder.value(graph.root, value, Place { depth: 0, in_default: false })?;
    // Applies the limit on values per byte, so that every payload from here can be decoded.
    binary::validate(graph, &encoder.output)?;
    Ok((encoder.output, encoder.warning))
}

#[derive(Clone, Copy)]
struct Place {
    depth: usize,
    /// In a field's default, a union has no tag and takes the first branch that matches.
    in_default: bool,
}

impl Place {
    fn inner(self) -> Self {
        Self { depth: self.depth + 1, ..self }
    }
}

struct Encoder<'a> {
    graph: &'a Graph,
    output: Vec<u8>,
    work: usize,
    warning: Option<String>,
}

impl Encoder<'_> {
    fn charge(&mut self, work: usize) -> Result<(), Mismatch> {
        self.work += work;
        if self.work > WORK {
            return Err(Mismatch::new(
                "the value is too large or too complex to encode; name the branch of each union",
            ));
        }
        Ok(())
    }

    fn long(&mut self, value: i64) {
        varint::write_long(&mut self.output, value);
    }

    fn count(&mut self, count: usize) {
        self.long(count as i64);
    }

    fn bytes(&mut self, bytes: &[u8]) {
        varint::write_bytes(&mut self.output, bytes);
    }

    fn value(&mut self, id: TypeId, value: &Value, place: Place) -> Result<(), Mismatch> {
        if place.depth > limits::DEPTH {
            return Err(Mismatch::too_deep());
        }
        let current = &self.graph[id];
        self.charge(WORK_PER_VALUE + value.as_str().map_or(0, str::len))?;
        match (&current.kind, value) {
            (Kind::Primitive(Primitive::Bytes), Value::String(text)) => {
                self.bytes(&bytes_of(current, text)?);
            }
            (Kind::Primitive(primitive), _) => {
                self.primitive(*primitive, value, place).ok_or_else(|| expected(current, value))?;
            }
            (Kind::Fixed(size), Value::String(text)) => {
                let bytes = bytes_of(current, text)?;
                if bytes.len() != *size {
                    let found = bytes.len();
                    return Err(Mismatch::new(format!("expected {size} bytes, but found {found}")));
                }
                self.output.extend(bytes);
            }
            (Kind::Enum(symbols), Value::String(symbol)) => {
                let unknown = || format!("{} has no symbol {}", current.describe(), quoted(symbol));
                let index = symbols.symbols.get_index_of(symbol);
                self.count(index.ok_or_else(|| Mismatch::new(unknown()))?);
            }
            (Kind::Array(item), Value::Array(items)) => self.array(*item, items, place.inner())?,
            (Kind::Map(item), Value::Object(members)) => self.map(*item, members, place.inner())?,
            (Kind::Record(record), Value::Object(members)) => {
                self.record(record, members, place.inner())?;
            }
            (Kind::Union(branches), _) => self.union(branches, value, place)?,
            _ => return Err(expected(current, value)),
        }
        if let (None, false, Some(text)) = (&self.warning, place.in_default, value.as_str()) {
            self.warning = text_as_decimal(current, text);
        }
        Ok(())
    }

    fn primitive(&mut self, primitive: Primitive, value: &Value, place: Place) -> Option<()> {
        let floating = || match value {
            Value::String(text) => number_in(text).filter(|n| place.in_default || !n.is_finite()),
            _ => value.as_f64(),
        };
        match primitive {
            Primitive::Null => value.as_null()?,
            Primitive::Boolean => self.output.push(value.as_bool()?.into()),
            Primitive::Int => self.long(i32::try_from(value.as_i64()?).ok()?.into()),
            Primitive::Long => self.long(value.as_i64()?),
            Primitive::Float => {
                let fits = |n: &f64| (*n as f32).is_finite() == n.is_finite();
                self.output.extend((floating().filter(fits)? as f32).to_le_bytes());
            }
            Primitive::Double => self.output.extend(floating()?.to_le_bytes()),
            Primitive::Bytes | Primitive::String => self.bytes(value.as_str()?.as_bytes()),
        }
        Some(())
    }

    fn array(&mut self, item: TypeId, items: &[Value], place: Place) -> Result<(), Mismatch> {
        if !items.is_empty() {
            self.count(items.len());
        }
        for (index, value) in items.iter().enumerate() {
            self.value(item, value, place).map_err(|error| error.within(index))?;
        }
        self.count(0);
        Ok(())
    }

    fn map(
        &mut self,
        item: TypeId,
        members: &Map<String, Value>,
        place: Place,
    ) -> Result<(), Mismatch> {
        if !members.is_empty() {
            self.count(members.len());
        }
        for (key, value) in members {
            self.charge(key.len())?;
            self.bytes(key.as_bytes());
            self.value(item, value, place).map_err(|error| error.within(key))?;
        }
        self.count(0);
        Ok(())
    }

    fn record(
        &mut self,
        record: &Record,
        members: &Map<String, Value>,
        place: Place,
    ) -> Result<(), Mismatch> {
        for key in members.keys().filter(|_| !place.in_default) {
            self.charge(1 + key.len() / 8)?;
            if !record.fields.contains_key(key) {
                return Err(Mismatch::new(format!("the record has no field {}", quoted(key))));
            }
        }
        for (name, field) in &record.fields {
            let encoded = match (members.get(name), &field.default) {
                (Some(value), _) => self.value(field.type_id, value, place),
                (None, Some(default)) => {
                    self.value(field.type_id, &default.value, Place { in_default: true, ..place })
                }
                (None, None) => Err(Mismatch::new("the field is missing and has no default")),
            };
            encoded.map_err(|error| error.within(name))?;
        }
        Ok(())
    }

    fn union(&mut self, branches: &[TypeId], value: &Value, place: Place) -> Result<(), Mismatch> {
        self.charge(branches.len())?;
        let mut closest: Option<Mismatch> = None;
        if let Some((index, inner)) = self.tagged(branches, value).filter(|_| !place.in_default) {
            match self.attempt(index, branches[index], inner, place)? {
                None => return Ok(()),
                // The key may instead be a field's name or a map's key.
                error => closest = error,
            }
        }
        let mut matched: Option<TypeId> = None;
        for (index, &branch) in branches.iter().enumerate() {
            if !may_match(&self.graph[branch].kind, value) {
                continue;
            }
            match (self.attempt(index, branch, value, place)?, matched) {
                (None, None) if place.in_default => return Ok(()),
                (None, None) => matched = Some(branch),
                (None, Some(first)) => {
                    let (first, second) = (self.graph[first].name(), self.graph[branch].name());
                    return Err(Mismatch::new(format!(
                        "the value matches both {first} and {second}; write it as {{\"{first}\": ...}}"
                    )));
                }
                (Some(error), _) => {
                    if closest.as_ref().is_none_or(|old| error.depth() > old.depth()) {
                        closest = Some(error);
                    }
                }
            }
        }
        let unmatched = || {
            let hint = hint(branches.iter().any(|&branch| is_decimal(&self.graph[branch])), value);
            Mismatch::new(format!("no branch of the union matches {}{hint}", found(value)))
        };
        matched.map(drop).ok_or_else(|| closest.unwrap_or_else(unmatched))
    }

    /// The branch that an object's only key names, and the value under that key.
    fn tagged<'v>(&self, branches: &[TypeId], value: &'v Value) -> Option<(usize, &'v Value)> {
        let (tag, inner) = value.as_object().filter(|members| members.len() == 1)?.iter().next()?;
        let index = branches.iter().position(|&branch| self.graph[branch].name() == tag)?;
        Some((index, inner))
    }

    /// Appends the value as one branch, or leaves the output unchanged and returns why it does not
    /// match. Fails only if the work limit is reached.
    fn attempt(
        &mut self,
        index: usize,
        branch: TypeId,
        value: &Value,
        place: Place,
    ) -> Result<Option<Mismatch>, Mismatch> {
        let (start, had_warning) = (self.output.len(), self.warning.is_some());
        self.count(index);
        let error = self.value(branch, value, place).err();
        if let Some(error) = &error {
            self.output.truncate(start);
            self.warning.take_if(|_| !had_warning);
            self.charge(WORK_PER_MISMATCH * (1 + error.depth()))?;
        }
        Ok(error)
    }
}

/// Whether the value has the JSON type of `kind`.
fn may_match(kind: &Kind, value: &Value) -> bool {
    match kind {
        Kind::Primitive(Primitive::Null) => value.is_null(),
        Kind::Primitive(Primitive::Boolean) => value.is_boolean(),
        Kind::Primitive(Primitive::Int | Primitive::Long) => value.is_number(),
        Kind::Primitive(Primitive::Float | Primitive::Double) => {
            value.is_number() || matches!(value.as_str(), Some("NaN" | "Infinity" | "-Infinity"))
        }
        Kind::Primitive(Primitive::Bytes | Primitive::String) | Kind::Enum(_) | Kind::Fixed(_) => {
            value.is_string()
        }
        Kind::Array(_) => value.is_array(),
        Kind::Map(_) | Kind::Record(_) | Kind::Union(_) => value.is_object(),
    }
}

fn bytes_of(of: &Type, text: &str) -> Result<Vec<u8>, Mismatch> {
    let bytes: Result<Vec<_>, _> = text.chars().map(u8::try_from).collect();
    let bytes =
        bytes.map_err(|_| Mismatch::new("bytes must be characters from \\u0000 to \\u00ff"))?;
    check_precision(of, &bytes).map(|()| bytes)
}

fn expected(wanted: &Type, value: &Value) -> Mismatch {
    let hint = hint(is_decimal(wanted), value);
    Mismatch::new(format!("expected {}, but found {}{hint}", wanted.describe(), found(value)))
}

/// The next step if a number was given for a decimal.
fn hint(wants_decimal: bool, value: &Value) -> String {
    if value.is_number() && wants_decimal {
        format!("; {USE_PLAIN_JSON} to write a decimal as a number")
    } else {
        String::new()
    }
}

fn found(value: &Value) -> String {
    match value {
        Value::String(_) => "a string".to_owned(),
        Value::Array(_) => "an array".to_owned(),
        Value::Object(_) => "an object".to_owned(),
        scalar => scalar.to_string(),
    }
}
