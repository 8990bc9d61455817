//! Writes a record's value as a document, and its key as an ID. No I/O.

use ottla_connect_api::{
    Data, Error, Header, MAX_DEPTH, Result, Schema, Type, Value, headers::unavailable_field,
    logical, placeholder::Placeholder,
};
use ottla_data::converter::json::{self, DecimalFormat, Style};

pub(super) const TIMESTAMP: &str = "@timestamp";
const MAX_ID_BYTES: usize = 512;
const STYLE: Style = Style { decimals: DecimalFormat::Numeric, replace_null_with_default: false };

/// A field of an object, with its schema.
type Member<'a> = (&'a str, Option<&'a Schema>, &'a Value);

pub(super) struct Writer<'a> {
    pub(super) out: &'a mut Vec<u8>,
    /// `compact.map.entries`.
    pub(super) is_compact: bool,
    /// Whether the document has a decimal that a double cannot hold, if that is being checked.
    pub(super) has_long_decimal: Option<bool>,
    /// The value of the top-level fields to leave out.
    pub(super) placeholder: &'a Placeholder,
    /// The record's headers, which may name more such fields.
    pub(super) headers: &'a [Header],
    /// The first field that was left out.
    pub(super) omitted: Option<String>,
}

impl Writer<'_> {
    /// Writes an object. `timestamp` is the value of `@timestamp`, and replaces the record's own.
    pub(super) fn document(&mut self, data: &Data, timestamp: Option<&Value>) -> Result<()> {
        let mut members = members(data.schema.as_deref(), &data.value).ok_or_else(|| {
            Error::data(
                "a document needs a struct or a map with string keys; check value.converter, or wrap \
                 the value with the transform HoistField",
            )
        })?;
        members.retain(|(name, schema, value)| {
            let is_placeholder = match schema {
                Some(_) => self.placeholder.matches(value),
                None => self.placeholder.matches_untyped(value),
            };
            let is_omitted = is_placeholder
                || self.headers.iter().any(|header| unavailable_field(header) == Some(name));
            if is_omitted {
                self.omitted.get_or_insert_with(|| (*name).to_owned());
            }
            !is_omitted
        });
        let own =
            members.into_iter().filter(|(name, ..)| timestamp.is_none() || *name != TIMESTAMP);
        self.object(timestamp.map(|value| (TIMESTAMP, None, value)).into_iter().chain(own), 0)
    }

    fn value(&mut self, schema: Option<&Schema>, value: &Value, depth: usize) -> Result<()> {
        if depth > MAX_DEPTH {
            return Err(Error::data(format!("the value has more than {MAX_DEPTH} levels")));
        }
        match (schema.map(|schema| &schema.kind), value) {
            (Some(Type::Struct(fields)), Value::Struct(values)) if fields.len() == values.len() => {
                let members = fields.iter().zip(values);
                self.object(
                    members.map(|(field, value)| (&*field.name, Some(&*field.schema), value)),
                    depth,
                )
            }
            (Some(Type::Array(item)), Value::Array(items)) => {
                self.list(*b"[]", items, |writer, value| writer.value(Some(item), value, depth + 1))
            }
            (Some(Type::Map { key: keys, value: values }), Value::Map(entries)) => {
                if is_object(keys, self.is_compact) {
                    let members = members(schema, value)
                        .ok_or_else(|| Error::data("a map has a null key"))?;
                    return self.object(members, depth);
                }
                self.list(*b"[]", entries, |writer, (key, value)| {
                    writer.object(
                        [("key", Some(&**keys), key), ("value", Some(&**values), value)],
                        depth,
                    )
                })
            }
            _ => self.leaf(schema, value),
        }
    }

    fn leaf(&mut self, schema: Option<&Schema>, value: &Value) -> Result<()> {
        let start = self.out.len();
        json::write(self.out, schema, value, STYLE)?;
        if self.has_long_decimal == Some(false)
            && schema.is_some_and(|it| it.is_named(logical::DECIMAL))
        {
            let text = String::from_utf8_lossy(&self.out[start..]);
            // The server keeps whole numbers of any size.
            let is_whole = !text.contains(['.', 'E']);
            let is_altered = |double| !json::is_shortest_text(&text, double);
            self.has_long_decimal = Some(!is_whole && text.parse().is_ok_and(is_altered));
        }
        Ok(())
    }

    fn object<'v>(
        &mut self,
        members: impl IntoIterator<Item = Member<'v>>,
        depth: usize,
    ) -> Result<()> {
        self.list(*b"{}", members, |writer, (name, schema, value)| {
            json::write_string(writer.out, name);
            writer.out.push(b':');
            writer.value(schema, value, depth + 1)
        })
    }

    fn list<T>(
        &mut self,
        [open, close]: [u8; 2],
        items: impl IntoIterator<Item = T>,
        mut write: impl FnMut(&mut Self, T) -> Result<()>,
    ) -> Result<()> {
        self.out.push(open);
        for (index, item) in items.into_iter().enumerate() {
            self.out.extend((index > 0).then_some(b','));
            write(self, item)?;
        }
        self.out.push(close);
        Ok(())
    }
}

/// Whether a map with such keys is an object, or else a list of entries.
pub(super) fn is_object(keys: &Schema, is_compact: bool) -> bool {
    is_compact && keys.kind == Type::String
}

fn members<'a>(schema: Option<&'a Schema>, value: &'a Value) -> Option<Vec<Member<'a>>> {
    match value {
        Value::Struct(values) if schema?.fields().len() == values.len() => {
            let fields = schema?.fields().iter().zip(values);
            Some(fields.map(|(field, value)| (&*field.name, Some(&*field.schema), value)).collect())
        }
        Value::Map(entries) => {
            let values = schema.and_then(|schema| match &schema.kind {
                Type::Map { value, .. } => Some(&**value),
                _ => None,
            });
            entries.iter().map(|(key, value)| Some((key.as_str()?, values, value))).collect()
        }
        _ => None,
    }
}

/// A string as it is, the value of an object's only field, and the JSON of anything else.
pub(super) fn id(key: &Data) -> Result<String> {
    let (schema, value) = match members(key.schema.as_deref(), &key.value).as_deref() {
        Some(&[(_, schema, value)]) => (schema, value),
        _ => (key.schema.as_deref(), &key.value),
    };
    let id = match value {
        Value::Null => String::new(),
        Value::String(text) => text.to_string(),
        _ => {
            let mut json = Vec::new();
            json::write(&mut json, schema, value, STYLE)?;
            String::from_utf8_lossy(&json).trim_matches('"').to_owned()
        }
    };
    match id.len() {
        0 => Err(Error::data("the key is null or empty, and cannot be an ID; set key.ignore=true")),
        1..=MAX_ID_BYTES => Ok(id),
        _ => Err(Error::data(format!("the key is longer than the {MAX_ID_BYTES} bytes of an ID"))),
    }
}

/// Whether it is the change event of a truncated table.
pub(super) fn is_truncate(data: &Data) -> bool {
    let field = |name| Some(data.value.field(data.schema.as_deref(), name)?.1);
    field("op").and_then(Value::as_str) == Some("t") && field("source").is_some()
}

/// The first of `fields` that has a value, as text or in milliseconds, and whether that is exact.
pub(super) fn timestamp(data: &Data, fields: &[impl AsRef<str>]) -> Option<(Value, bool)> {
    let mut found =
        fields.iter().filter_map(|name| data.value.field(data.schema.as_deref(), name.as_ref()));
    let (schema, value) = found.find(|(_, value)| !value.is_null())?;
    let value = value.detail().map_or(value, |(plain, _)| plain);
    let Some(number) = value.as_i64() else { return Some((value.clone(), true)) };
    let (number, per_milli) = match schema.and_then(|schema| schema.name.as_deref()) {
        Some(logical::DATE | "io.debezium.time.Date") => (number.saturating_mul(86_400_000), 1),
        Some("io.debezium.time.MicroTimestamp") => (number, 1000),
        Some("io.debezium.time.NanoTimestamp") => (number, 1_000_000),
        _ => (number, 1),
    };
    Some((Value::Int64(number.div_euclid(per_milli)), number % per_milli == 0))
}
