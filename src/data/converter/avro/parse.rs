//! Creates the Connect schema and the [`Node`] tree of an Avro schema.

use std::{collections::BTreeMap, sync::Arc};

use bytes::Bytes;
use indexmap::IndexSet;

use super::{
    ANYTHING, ANYTHING_FIELDS, ENUM, FIXED_SIZE, MAP_ENTRY, NAMESPACE, Node, Options, UNION,
};
use crate::{
    api::{Error, Field, Result, Schema, SchemaRef, Type, Value, logical},
    converter::{
        json::{Json, Reader},
        limits::{SchemaBudget, deeper},
        values::{self, in_field},
    },
};

/// `json` defines each named type at its first use. The schema is `None` for `Anything`.
pub(super) fn parse(json: &Json<'_>, options: Options) -> Result<(Option<SchemaRef>, Node)> {
    let fields = json.get("fields").map_or(&[][..], Json::items).iter();
    if full_name(json, "").is_some_and(|name| name == ANYTHING)
        && fields.map(|field| field.text("name")).eq(ANYTHING_FIELDS.map(Some))
    {
        return Ok((None, Node::Anything));
    }
    let mut parser =
        Parser { options, named: BTreeMap::new(), open: Vec::new(), budget: SchemaBudget::new() };
    let (schema, node) = parser.parse(json, "", 0)?;
    Ok((Some(schema.into()), node))
}

struct Parser<'a> {
    options: Options,
    /// The definitions by full name. Each use parses its definition again.
    named: BTreeMap<String, &'a Json<'a>>,
    /// The records that enclose the current type.
    open: Vec<String>,
    budget: SchemaBudget,
}

impl<'a> Parser<'a> {
    fn parse(&mut self, json: &'a Json<'a>, space: &str, depth: usize) -> Result<(Schema, Node)> {
        if let Json::Array(branches) = json {
            return self.union(branches, space, depth);
        }
        let (json, name) = self.resolve(json, space)?;
        self.budget.spend(json.members().len())?;
        let member = |key| json.get(key).ok_or_else(|| invalid(&format!("a type has no '{key}'")));
        let (kind, node) = match keyword(json) {
            "null" => (Type::String, Node::Null),
            "boolean" => (Type::Boolean, Node::Boolean),
            "int" => match json.text("connect.type") {
                Some("int8") => (Type::Int8, Node::Int),
                Some("int16") => (Type::Int16, Node::Int),
                _ => (Type::Int32, Node::Int),
            },
            "long" => (Type::Int64, Node::Long),
            "float" => (Type::Float32, Node::Float),
            "double" => (Type::Float64, Node::Double),
            "string" => (Type::String, Node::String),
            "bytes" => (Type::Bytes, Node::Bytes),
            "fixed" => {
                let size = json.number("size").ok_or_else(|| invalid("a fixed has no size"))?;
                (Type::Bytes, Node::Fixed(size))
            }
            "enum" => {
                let symbols = member("symbols")?.items().iter().filter_map(Json::as_str);
                (Type::String, Node::Enum(symbols.map(Arc::from).collect::<IndexSet<_>>()))
            }
            "array" => self.array(member("items")?, space, depth)?,
            "map" => {
                let (value, node) = self.parse(member("values")?, space, deeper(depth)?)?;
                let kind = Type::Map { key: Schema::new(Type::String).into(), value: value.into() };
                (kind, Node::Map(Box::new([Node::String, node])))
            }
            "record" | "error" => {
                let name = name.as_deref().unwrap_or_default();
                self.record(member("fields")?.items(), name, deeper(depth)?)?
            }
            _ => return Err(invalid("a type is unknown")),
        };
        let mut schema = Schema::new(kind).with_optional(matches!(node, Node::Null));
        self.annotate(&mut schema, &node, json, name)?;
        self.budget.charge(&schema)?;
        Ok((schema, node))
    }

    /// Follows a reference, or remembers a definition. Returns the definition and its full name.
    fn resolve(
        &mut self,
        json: &'a Json<'a>,
        space: &str,
    ) -> Result<(&'a Json<'a>, Option<String>)> {
        match keyword(json) {
            "record" | "error" | "enum" | "fixed" if json.as_str().is_none() => {
                let name = full_name(json, space).ok_or_else(|| invalid("a type has no name"))?;
                self.budget.spend(name.len())?;
                self.named.insert(name.clone(), json);
                Ok((json, Some(name)))
            }
            "array" | "map" if json.as_str().is_none() => Ok((json, None)),
            "null" | "boolean" | "int" | "long" | "float" | "double" | "string" | "bytes" => {
                Ok((json, None))
            }
            name => {
                let qualified = qualify(name, space);
                self.budget.spend(qualified.len())?;
                let found = self.named.get_key_value(&qualified);
                let found = found.or_else(|| self.named.get_key_value(name));
                let (name, json) = found.ok_or_else(|| invalid("a type is not defined"))?;
                Ok((json, Some(name.clone())))
            }
        }
    }

    fn array(&mut self, items: &'a Json<'a>, space: &str, depth: usize) -> Result<(Type, Node)> {
        let is_entry = !matches!(items, Json::Array(_)) && {
            let (definition, name) = self.resolve(items, space)?;
            let fields = definition.get("fields").map_or(0, |fields| fields.items().len());
            let is_marked = definition.text("connect.internal.type") == Some("MapEntry");
            fields == 2 && (is_marked || name.as_deref() == Some(MAP_ENTRY))
        };
        // An entry's record is not a level of the Connect schema.
        let (item, node) =
            self.parse(items, space, if is_entry { depth } else { deeper(depth)? })?;
        Ok(match (item.fields(), node) {
            ([key, value], Node::Record(nodes)) if is_entry => {
                let kind = Type::Map { key: key.schema.clone(), value: value.schema.clone() };
                let nodes = nodes.try_into().map_err(|_| invalid("a map entry is not a pair"))?;
                (kind, Node::Map(nodes))
            }
            (_, node) => (Type::Array(item.into()), Node::Array(Box::new(node))),
        })
    }

    fn record(&mut self, fields: &'a [Json<'a>], name: &str, depth: usize) -> Result<(Type, Node)> {
        if self.open.iter().any(|open| open == name) {
            return Err(values::recursive(name));
        }
        self.open.push(name.to_owned());
        let space = name.rsplit_once('.').map_or("", |(space, _)| space);
        let (mut schemas, mut nodes) = (Vec::new(), Vec::new());
        for field in fields {
            let (name, kind) = (field.text("name").zip(field.get("type")))
                .ok_or_else(|| invalid("a field has no name or no type"))?;
            let (mut schema, node) = self.parse(kind, space, depth).map_err(in_field(name))?;
            self.budget.spend(field.members().len())?;
            if schema.default.is_none() {
                schema.default = self.default(&schema, field.get("default"))?;
            }
            if let Some(doc) = field.text("doc").filter(|_| schema.doc.is_none()) {
                self.budget.spend(doc.len())?;
                schema.doc = Some(doc.to_owned());
            }
            schemas.push(Field::new(name, schema));
            nodes.push(node);
        }
        self.open.pop();
        Ok((Type::Struct(schemas), Node::Record(nodes)))
    }

    fn union(
        &mut self,
        branches: &'a [Json<'a>],
        space: &str,
        depth: usize,
    ) -> Result<(Schema, Node)> {
        let null = branches.iter().position(|branch| keyword(branch) == "null");
        let is_struct = branches.len() - usize::from(null.is_some()) != 1;
        let depth = if is_struct { deeper(depth)? } else { depth };
        let (mut schemas, mut members) = (Vec::new(), Vec::new());
        for (_, branch) in branches.iter().enumerate().filter(|(index, _)| Some(*index) != null) {
            if matches!(branch, Json::Array(_)) {
                return Err(invalid("a union contains a union"));
            }
            let name = self.resolve(branch, space)?.1.unwrap_or_else(|| keyword(branch).to_owned());
            let (schema, node) = self.parse(branch, space, depth)?;
            schemas.push((name, schema));
            members.push(node);
        }
        let schema = match schemas.pop_if(|_| !is_struct) {
            Some((_, schema)) => schema,
            None => {
                let simple: IndexSet<_> =
                    schemas.iter().map(|(name, _)| values::simple_name(name)).collect();
                let is_full = self.options.enhanced || simple.len() < schemas.len();
                let fields = schemas.into_iter().map(|(name, schema)| {
                    let name = if is_full { &name } else { values::simple_name(&name) };
                    Field::new(name, Schema { default: None, ..schema.with_optional(true) })
                });
                let schema = Schema::new(Type::Struct(fields.collect())).with_name(UNION);
                self.budget.charge(&schema)?;
                schema
            }
        };
        Ok((schema.with_optional(null.is_some()), Node::Union { null, members, is_struct }))
    }

    fn annotate(
        &mut self,
        schema: &mut Schema,
        node: &Node,
        json: &Json<'_>,
        name: Option<String>,
    ) -> Result<()> {
        let default_name = format!("{NAMESPACE}.ConnectDefault");
        schema.name = name.filter(|name| !name.starts_with(&default_name));
        schema.doc = json.text("connect.doc").or_else(|| json.text("doc")).map(str::to_owned);
        match node {
            Node::Fixed(size) => {
                schema.parameters.insert(FIXED_SIZE.to_owned(), size.to_string());
            }
            Node::Enum(symbols) => {
                schema.parameters.insert(ENUM.to_owned(), schema.name.clone().unwrap_or_default());
                let symbols = symbols.iter().map(|s| (format!("{ENUM}.{s}"), s.to_string()));
                schema.parameters.extend(symbols);
            }
            _ => {}
        }
        let logical = match (&schema.kind, json.text("logicalType")) {
            (Type::Bytes, Some("decimal")) => {
                let decimal = logical::decimal(json.number("scale").unwrap_or(0));
                // Confluent omits its default precision.
                Some(match json.number::<u32>("precision").filter(|digits| *digits != 64) {
                    Some(digits) if json.get("connect.parameters").is_none() => {
                        decimal.with_parameter(logical::PRECISION, digits.to_string())
                    }
                    _ => decimal,
                })
            }
            (Type::Int32, Some("date")) => Some(logical::date()),
            (Type::Int32, Some("time-millis")) => Some(logical::time()),
            (Type::Int64, Some("timestamp-millis")) => Some(logical::timestamp()),
            _ => None,
        };
        if let Some(logical) = logical {
            (schema.name, schema.version) = (logical.name, logical.version);
            schema.parameters.extend(logical.parameters);
        }
        if let Some(name) = json.text("connect.name") {
            schema.name = Some(name.to_owned());
        }
        schema.version = json.number("connect.version").or(schema.version);
        self.budget.spend(json.get("connect.parameters").map_or(0, |all| all.members().len()))?;
        schema.parameters.extend(json.strings("connect.parameters"));
        schema.default = self.default(schema, json.get("connect.default"))?;
        Ok(())
    }

    /// Reads a default in Avro's JSON encoding. One that does not match its type is ignored.
    fn default(&mut self, schema: &Schema, json: Option<&Json<'_>>) -> Result<Option<Value>> {
        let Some(json) = json.filter(|json| **json != Json::Null) else { return Ok(None) };
        let value = self.literal(schema, json);
        // Reports an exhausted budget, which `literal` treats as a mismatch.
        self.budget.spend(size_of::<Value>())?;
        Ok(value)
    }

    fn literal(&mut self, schema: &Schema, json: &Json<'_>) -> Option<Value> {
        let text = json.as_str().unwrap_or_default();
        self.budget.spend(size_of::<Value>() + text.len()).ok()?;
        Some(match (&schema.kind, json) {
            (_, Json::Null) if schema.optional => Value::Null,
            (Type::Struct(members), _) if schema.is_named(UNION) => {
                self.budget.spend(members.len() * size_of::<Value>()).ok()?;
                values::union_of(members.len(), 0, self.literal(&members.first()?.schema, json)?)
            }
            (Type::Bytes, Json::String(text)) => {
                let bytes = text.chars().map(|character| u8::try_from(character).ok());
                Value::Bytes(bytes.collect::<Option<Bytes>>()?)
            }
            (Type::Array(item), Json::Array(items)) => {
                Value::Array(items.iter().map(|i| self.literal(item, i)).collect::<Option<_>>()?)
            }
            (Type::Map { value, .. }, Json::Object(members)) => {
                let entries = members
                    .iter()
                    .map(|(key, json)| Some((Value::from(&**key), self.literal(value, json)?)));
                Value::Map(entries.collect::<Option<_>>()?)
            }
            (Type::Map { key, value }, Json::Array(entries)) => {
                let entries = entries.iter().map(|entry| {
                    let key = self.literal(key, entry.get("key")?)?;
                    Some((key, self.literal(value, entry.get("value")?)?))
                });
                Value::Map(entries.collect::<Option<_>>()?)
            }
            (Type::Struct(fields), Json::Object(members)) => {
                let values = fields.iter().map(|field| {
                    self.budget.spend(members.len()).ok()?;
                    self.literal(&field.schema, json.get(&field.name).unwrap_or(&Json::Null))
                });
                Value::Struct(values.collect::<Option<_>>()?)
            }
            _ => Reader::new(0, true).read(Some(schema), json).ok()?,
        })
    }
}

/// The type's keyword, or the name that it refers to.
fn keyword<'a>(json: &'a Json<'_>) -> &'a str {
    json.as_str().or_else(|| json.text("type")).unwrap_or_default()
}

fn full_name(json: &Json<'_>, space: &str) -> Option<String> {
    Some(qualify(json.text("name")?, json.text("namespace").unwrap_or(space)))
}

fn qualify(name: &str, space: &str) -> String {
    if space.is_empty() || name.contains('.') {
        name.trim_start_matches('.').to_owned()
    } else {
        format!("{space}.{name}")
    }
}

fn invalid(problem: &str) -> Error {
    Error::data(format!("invalid Avro schema: {problem}"))
}
