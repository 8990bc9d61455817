//! Creates the Avro schema of a Connect schema.

use std::collections::{BTreeMap, BTreeSet};

use super::{ANYTHING, ANYTHING_FIELDS, ENUM, FIXED_SIZE, MAP_ENTRY, NAMESPACE, Options, UNION};
use crate::{
    api::{Error, Field, Result, Schema, Type, Value, logical},
    converter::{
        json::{Json, Object},
        limits::{SchemaBudget, deeper},
        text,
        values::{self, in_field},
    },
};

/// The precision of a decimal that declares none.
const DEFAULT_PRECISION: i64 = 64;
const PRIMITIVES: [&str; 8] =
    ["null", "boolean", "int", "long", "float", "double", "bytes", "string"];

pub(super) fn derive(schema: Option<&Schema>, options: Options) -> Result<String> {
    let Some(schema) = schema else { return Ok(anything().to_text()) };
    let mut deriver = Deriver { options, defined: BTreeMap::new(), budget: SchemaBudget::new() };
    Ok(deriver.nullable(schema, "", 0)?.to_text())
}

fn anything() -> Json<'static> {
    let field =
        |name: &str, kind: Json<'static>| Object::default().with("name", name).with("type", kind);
    let entry = ["key", "value"].map(|name| field(name, ANYTHING.into()).into());
    let fields = ANYTHING_FIELDS.map(|name| {
        let kind = match name {
            "array" => Object::of_type("array").with("items", ANYTHING).into(),
            "map" => {
                let record = Object::of_type("record").with("name", "MapEntry");
                Object::of_type("array").with("items", record.with("fields", entry.to_vec())).into()
            }
            primitive => primitive.into(),
        };
        field(name, vec!["null".into(), kind].into()).with("default", Json::Null).into()
    });
    let record = Object::of_type("record").with("name", "Anything").with("namespace", NAMESPACE);
    record.with("fields", fields.to_vec()).into()
}

struct Deriver<'a> {
    options: Options,
    /// The Connect schemas of the named types, by full name.
    defined: BTreeMap<String, &'a Schema>,
    budget: SchemaBudget,
}

/// The first use of a named type defines it, and later uses refer to it.
enum Use {
    Definition { start: Object, namespace: String },
    Reference(String),
}

/// The named types that do not become a string or bytes, of which a union can have only one each.
#[derive(Clone, Copy)]
struct Keeps {
    enumeration: bool,
    fixed_decimal: bool,
}

impl<'a> Deriver<'a> {
    /// `space` is the namespace of the enclosing record.
    fn nullable(&mut self, schema: &'a Schema, space: &str, depth: usize) -> Result<Json<'static>> {
        self.budget.charge(schema)?;
        if is_union(schema) {
            let null = schema.optional.then(|| Ok("null".into()));
            let depth = deeper(depth)?;
            let members = schema.fields().iter().map(|member| &*member.schema);
            let fixed_decimal = members.clone().filter(|member| is_bytes(member)).count() > 1;
            let keeps = Keeps { enumeration: true, fixed_decimal };
            let members = members.map(|member| self.required(member, space, depth, keeps));
            return Ok(null.into_iter().chain(members).collect::<Result<Vec<_>>>()?.into());
        }
        let keeps = Keeps { enumeration: self.options.enhanced, fixed_decimal: false };
        let required = self.required(schema, space, depth, keeps)?;
        // A default must match the first branch of a union.
        Ok(match (schema.optional, self.default(schema)) {
            (false, _) => required,
            (true, Some(_)) => vec![required, "null".into()].into(),
            (true, None) => vec!["null".into(), required].into(),
        })
    }

    fn required(
        &mut self,
        schema: &'a Schema,
        space: &str,
        depth: usize,
        keeps: Keeps,
    ) -> Result<Json<'static>> {
        let symbols = if keeps.enumeration { symbols(schema) } else { Vec::new() };
        let size = fixed_size(schema);
        let object = match &schema.kind {
            Type::Boolean => Object::of_type("boolean"),
            Type::Int8 | Type::Int16 | Type::Int32 => Object::of_type("int"),
            Type::Int64 => Object::of_type("long"),
            Type::Float32 => Object::of_type("float"),
            Type::Float64 => Object::of_type("double"),
            Type::String if !symbols.is_empty() => {
                match self.name("enum", schema.parameters.get(ENUM), schema, space)? {
                    Use::Reference(name) => return Ok(name.as_str().into()),
                    Use::Definition { start, .. } => start.with("symbols", symbols),
                }
            }
            Type::String => Object::of_type("string"),
            Type::Bytes
                if size.is_some() && (keeps.fixed_decimal || !values::is_decimal(schema)) =>
            {
                match self.name("fixed", schema.name.as_ref(), schema, space)? {
                    Use::Reference(name) => return Ok(name.as_str().into()),
                    Use::Definition { start, .. } => start.with_some("size", size.map(i64::from)),
                }
            }
            Type::Bytes => Object::of_type("bytes"),
            Type::Array(item) => {
                Object::of_type("array").with("items", self.nullable(item, space, deeper(depth)?)?)
            }
            Type::Map { key, value } if has_string_keys(key) => {
                Object::of_type("map").with("values", self.nullable(value, space, deeper(depth)?)?)
            }
            Type::Map { key, value } => {
                let name = schema.name.clone().unwrap_or_else(|| MAP_ENTRY.to_owned());
                let entry = match self.name("record", Some(&name), schema, space)? {
                    Use::Reference(name) => name.as_str().into(),
                    Use::Definition { start, namespace } => {
                        let fields = [("key", &**key), ("value", &**value)];
                        let fields = self.fields(fields.into_iter(), &namespace, deeper(depth)?)?;
                        let entry = start.with("fields", fields);
                        Json::from(entry.with("connect.internal.type", "MapEntry"))
                    }
                };
                Object::of_type("array").with("items", entry)
            }
            Type::Struct(fields) => {
                match self.name("record", schema.name.as_ref(), schema, space)? {
                    Use::Reference(name) => return Ok(name.as_str().into()),
                    Use::Definition { start, namespace } => {
                        let fields =
                            fields.iter().map(|Field { name, schema }| (&**name, &**schema));
                        start.with("fields", self.fields(fields, &namespace, deeper(depth)?)?)
                    }
                }
            }
        };
        let json = Json::from(self.annotate(object, schema)?);
        Ok(match json.members() {
            [(_, primitive)] => primitive.clone(),
            _ => json,
        })
    }

    fn annotate(&self, mut object: Object, schema: &Schema) -> Result<Object> {
        let mut logical_type = match (&schema.kind, schema.name.as_deref()) {
            (Type::Int32, Some(logical::DATE)) => Some("date"),
            (Type::Int32, Some(logical::TIME)) => Some("time-millis"),
            (Type::Int64, Some(logical::TIMESTAMP)) => Some("timestamp-millis"),
            _ => None,
        };
        if values::is_decimal(schema) {
            let scale = i64::from(logical::scale(schema)?);
            let precision = schema.parameters.get(logical::PRECISION).and_then(|p| p.parse().ok());
            let precision = precision.unwrap_or_else(|| DEFAULT_PRECISION.max(scale));
            // Avro has no decimal with another scale. Its readers then see plain bytes.
            if precision > 0 && (0..=precision).contains(&scale) {
                object = object.with("scale", scale).with("precision", precision);
                logical_type = Some("decimal");
            }
        }
        if self.options.connect_metadata {
            // A record's definition is shared by its uses, so only fields hold its default.
            let default = self.default(schema).filter(|_| !matches!(schema.kind, Type::Struct(_)));
            let is_narrow = matches!(schema.kind, Type::Int8 | Type::Int16);
            object = (object.with_some("connect.doc", schema.doc.as_deref()))
                .with_some("connect.version", schema.version.map(i64::from))
                .with_some("connect.parameters", Some(&schema.parameters).filter(|p| !p.is_empty()))
                .with_some("connect.default", default)
                .with_some("connect.name", schema.name.as_deref())
                .with_some("connect.type", is_narrow.then(|| schema.kind.name()));
        }
        Ok(object.with_some("logicalType", logical_type))
    }

    fn fields(
        &mut self,
        fields: impl Iterator<Item = (&'a str, &'a Schema)>,
        space: &str,
        depth: usize,
    ) -> Result<Vec<Json<'static>>> {
        let mut names = BTreeSet::new();
        let field = |(original, schema): (&'a str, &'a Schema)| {
            let name = values::identifier(original, self.options.scrub_invalid_names)?;
            if !names.insert(name.clone()) {
                return Err(Error::data(format!("two fields are named '{name}'; rename one")));
            }
            let kind = self.nullable(schema, space, depth).map_err(in_field(original))?;
            let default = self.default(schema).or_else(|| schema.optional.then_some(Json::Null));
            let field = Object::default().with("name", &*name).with("type", kind);
            Ok(field.with_some("default", default).into())
        };
        fields.map(field).collect()
    }

    /// Names a type. A different type with a name that is in use receives a numeric suffix.
    fn name(
        &mut self,
        keyword: &str,
        name: Option<&String>,
        schema: &'a Schema,
        space: &str,
    ) -> Result<Use> {
        let (namespace, base) = match name {
            Some(name) => values::qualified_name(name, self.options.scrub_invalid_names)?,
            None => (NAMESPACE.to_owned(), "ConnectDefault".to_owned()),
        };
        // Inside a namespace, Avro cannot refer to a type that has none.
        let is_global = namespace.is_empty();
        let mut suffix = 0;
        loop {
            suffix += 1;
            self.budget.spend(16)?;
            let simple = if suffix == 1 { base.clone() } else { format!("{base}{suffix}") };
            let full = if is_global { simple.clone() } else { format!("{namespace}.{simple}") };
            match self.defined.get(&full) {
                Some(other) if is_same_type(other, schema) && (!is_global || space.is_empty()) => {
                    return Ok(Use::Reference(if namespace == space { simple } else { full }));
                }
                None if !PRIMITIVES.contains(&&*simple) => {
                    self.defined.insert(full, schema);
                    let start = (Object::of_type(keyword).with("name", &*simple))
                        .with_some("namespace", (namespace != space).then_some(&*namespace));
                    return Ok(Use::Definition { start, namespace });
                }
                _ => {}
            }
        }
    }

    /// A schema's default in Avro's JSON encoding, if it has one that Avro can express.
    fn default(&self, schema: &Schema) -> Option<Json<'static>> {
        self.literal(schema, schema.default.as_ref().filter(|value| !value.is_null())?)
    }

    fn literal(&self, schema: &Schema, value: &Value) -> Option<Json<'static>> {
        let number = |text: String| Json::Number(text.into());
        Some(match (&schema.kind, value) {
            _ if is_union(schema) => return None,
            (_, Value::Null) if schema.optional => Json::Null,
            (Type::Boolean, Value::Boolean(flag)) => (*flag).into(),
            (Type::Int8 | Type::Int16 | Type::Int32 | Type::Int64, _) => value.as_i64()?.into(),
            (_, Value::Float32(n)) if n.is_finite() => number(text::float32(*n).to_string()),
            (_, Value::Float64(n)) if n.is_finite() => number(text::float64(*n).to_string()),
            (Type::String, Value::String(text)) => (&**text).into(),
            (Type::Bytes, Value::Bytes(bytes)) => {
                Json::String(bytes.iter().map(|byte| char::from(*byte)).collect())
            }
            (Type::Array(item), Value::Array(items)) => {
                items.iter().map(|v| self.literal(item, v)).collect::<Option<Vec<_>>>()?.into()
            }
            (Type::Map { key, value }, Value::Map(entries)) if has_string_keys(key) => {
                let add = |object: Object, (name, entry): &(Value, Value)| {
                    Some(object.with(name.as_str()?, self.literal(value, entry)?))
                };
                entries.iter().try_fold(Object::default(), add)?.into()
            }
            (Type::Map { key, value }, Value::Map(entries)) => {
                let entries = entries.iter().map(|(k, v)| {
                    let entry = Object::default().with("key", self.literal(key, k)?);
                    Some(entry.with("value", self.literal(value, v)?).into())
                });
                entries.collect::<Option<Vec<_>>>()?.into()
            }
            (Type::Struct(fields), Value::Struct(values)) => {
                let add = |object: Object, (field, value): (&Field, &Value)| {
                    let name = values::identifier(&field.name, true).ok()?;
                    Some(object.with(&name, self.literal(&field.schema, value)?))
                };
                fields.iter().zip(values).try_fold(Object::default(), add)?.into()
            }
            _ => return None,
        })
    }
}

fn symbols(schema: &Schema) -> Vec<Json<'static>> {
    values::enum_symbols(schema, ENUM).map(|(symbol, _)| symbol.into()).collect()
}

fn fixed_size(schema: &Schema) -> Option<u32> {
    schema.parameters.get(FIXED_SIZE)?.parse().ok()
}

/// Whether the schema becomes Avro's `bytes` outside a union.
fn is_bytes(schema: &Schema) -> bool {
    schema.kind == Type::Bytes && (fixed_size(schema).is_none() || values::is_decimal(schema))
}

fn is_union(schema: &Schema) -> bool {
    schema.is_named(UNION) && schema.fields().len() > 1
}

fn has_string_keys(key: &Schema) -> bool {
    *key == Schema::new(Type::String)
}

/// Whether one Avro definition serves both schemas.
fn is_same_type(one: &Schema, other: &Schema) -> bool {
    let has_same_default = matches!(one.kind, Type::Struct(_)) || one.default == other.default;
    (&one.name, one.version, &one.doc) == (&other.name, other.version, &other.doc)
        && one.parameters == other.parameters
        && has_same_default
        && one.kind == other.kind
}
