//! The JSON form of a Connect schema, which `JsonConverter` embeds in each record.

use std::collections::BTreeSet;

use super::{Json, Object, Reader, Style, Writer};
use crate::{
    api::{Error, Field, Result, Schema, Type, Value},
    converter::{
        Tracker,
        limits::{SchemaBudget, deeper},
        values::in_field,
    },
};

/// The members are in Kafka's order.
pub(super) fn to_json(schema: &Schema, style: Style, depth: usize) -> Result<Object> {
    let inner = |schema: &Schema| to_json(schema, style, deeper(depth)?);
    let object = match &schema.kind {
        Type::Float32 => Object::of_type("float"),
        Type::Float64 => Object::of_type("double"),
        Type::Array(item) => Object::of_type("array").with("items", inner(item)?),
        Type::Map { key, value } => {
            Object::of_type("map").with("keys", inner(key)?).with("values", inner(value)?)
        }
        Type::Struct(fields) => {
            let fields = fields.iter().map(|Field { name, schema }| {
                Ok(inner(schema).map_err(in_field(name))?.with("field", &**name).into())
            });
            Object::of_type("struct").with("fields", fields.collect::<Result<Vec<_>>>()?)
        }
        kind => Object::of_type(kind.name()),
    };
    Ok((object.with("optional", schema.optional))
        .with_some("name", schema.name.as_deref())
        .with_some("version", schema.version.map(i64::from))
        .with_some("doc", schema.doc.as_deref())
        .with_some("parameters", Some(&schema.parameters).filter(|all| !all.is_empty()))
        .with_some("default", default_json(schema, style, false)?))
}

/// The schema's default, as a value of that schema is written.
pub(crate) fn default_json(
    schema: &Schema,
    style: Style,
    is_json_schema: bool,
) -> Result<Option<Json<'static>>> {
    let Some(default) = schema.default.as_ref().filter(|value| !value.is_null()) else {
        return Ok(None);
    };
    let (mut text, tracker) = (Vec::new(), &Tracker::default());
    let written =
        Writer { out: &mut text, style, is_json_schema, tracker }.value(Some(schema), default, 0);
    written.map_err(|error| error.context("invalid default"))?;
    Ok(Some(Json::parse(&text)?.into_owned()))
}

/// Returns `None` for the null schema.
pub(super) fn from_json(json: &Json<'_>, replaces_null: bool) -> Result<Option<Schema>> {
    if *json == Json::Null {
        return Ok(None);
    }
    let schema = Parser { budget: SchemaBudget::new(), replaces_null }.parse(json, 0);
    schema.map(Some).map_err(|error| error.context("invalid JsonConverter schema"))
}

struct Parser {
    budget: SchemaBudget,
    replaces_null: bool,
}

impl Parser {
    fn parse(&mut self, json: &Json<'_>, depth: usize) -> Result<Schema> {
        let member =
            |name| json.get(name).ok_or_else(|| Error::data(format!("'{name}' is missing")));
        let kind = match member("type")?.as_str().unwrap_or_default() {
            "boolean" => Type::Boolean,
            "int8" => Type::Int8,
            "int16" => Type::Int16,
            "int32" => Type::Int32,
            "int64" => Type::Int64,
            "float" => Type::Float32,
            "double" => Type::Float64,
            "string" => Type::String,
            "bytes" => Type::Bytes,
            "array" => Type::Array(self.parse(member("items")?, deeper(depth)?)?.into()),
            "map" => Type::Map {
                key: self.parse(member("keys")?, deeper(depth)?)?.into(),
                value: self.parse(member("values")?, deeper(depth)?)?.into(),
            },
            "struct" => Type::Struct(self.fields(member("fields")?, deeper(depth)?)?),
            other => return Err(Error::data(format!("the type '{other:.40}' is unknown"))),
        };
        let mut schema = Schema {
            kind,
            optional: json.get("optional") == Some(&Json::Boolean(true)),
            default: None,
            name: json.text("name").map(str::to_owned),
            version: json.number("version"),
            doc: json.text("doc").map(str::to_owned),
            parameters: json.strings("parameters").collect(),
        };
        if let Some(default) = json.get("default") {
            let default = Reader::new(0, self.replaces_null).read(Some(&schema), default);
            let default = default.map_err(|error| error.context("invalid default"))?;
            schema.default = Some(default).filter(|value| *value != Value::Null);
        }
        self.budget.charge(&schema)?;
        Ok(schema)
    }

    fn fields(&mut self, json: &Json<'_>, depth: usize) -> Result<Vec<Field>> {
        let Json::Array(fields) = json else { return Err(Error::data("'fields' is not an array")) };
        let mut names = BTreeSet::new();
        let fields = fields.iter().map(|field| {
            let name = field.text("field").filter(|name| names.insert(*name));
            let name = name.ok_or_else(|| Error::data("a field's name is missing or repeated"))?;
            Ok(Field::new(name, self.parse(field, depth).map_err(in_field(name))?))
        });
        fields.collect()
    }
}
