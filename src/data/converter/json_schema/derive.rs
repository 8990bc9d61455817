//! Creates the JSON Schema of a Connect schema.

use super::{ENUM, Options};
use crate::{
    api::{Result, Schema, Type},
    converter::{
        json::{self, DecimalFormat, Json, Object},
        limits::deeper,
        values::{self, in_field},
    },
};

/// Without a schema, the result accepts every value.
pub(super) fn derive(schema: Option<&Schema>, options: Options) -> Result<String> {
    let object = schema.map(|schema| nullable(schema, options, 0)).transpose()?;
    Ok(Json::from(object.unwrap_or_default()).to_text())
}

fn nullable(schema: &Schema, options: Options, depth: usize) -> Result<Object> {
    let null = schema.optional.then(|| Json::from(Object::of_type("null")));
    if schema.is_named(json::UNION) && !schema.fields().is_empty() {
        let members = (schema.fields().iter())
            .map(|member| Ok(required(&member.schema, options, deeper(depth)?)?.into()));
        let members = null.map(Ok).into_iter().chain(members).collect::<Result<Vec<_>>>()?;
        return Ok(Object::default().with("oneOf", members));
    }
    let required = required(schema, options, depth)?;
    Ok(match null.filter(|_| !schema.is_named(json::UNTYPED)) {
        Some(null) => Object::default().with("oneOf", vec![null, required.into()]),
        None => required,
    })
}

fn required(schema: &Schema, options: Options, depth: usize) -> Result<Object> {
    let inner = |schema: &Schema| nullable(schema, options, deeper(depth)?);
    let marked = |keyword| Object::of_type(keyword).with("connect.type", schema.kind.name());
    let is_numeric = options.style.decimals == DecimalFormat::Numeric && values::is_decimal(schema);
    let object = match &schema.kind {
        Type::String if schema.is_named(json::UNTYPED) => return Ok(Object::default()),
        Type::Struct(_) if schema.is_named(json::UNION) && !schema.fields().is_empty() => {
            return nullable(&schema.clone().with_optional(false), options, depth);
        }
        Type::Boolean => Object::of_type("boolean"),
        Type::Int8 | Type::Int16 | Type::Int32 | Type::Int64 => marked("integer"),
        Type::Float32 | Type::Float64 => marked("number"),
        Type::Bytes => marked(if is_numeric { "number" } else { "string" }),
        Type::String => {
            let symbols: Vec<_> =
                values::enum_symbols(schema, ENUM).map(|(symbol, _)| symbol.into()).collect();
            Object::of_type("string").with_some("enum", Some(symbols).filter(|all| !all.is_empty()))
        }
        Type::Array(item) => Object::of_type("array").with("items", inner(item)?),
        Type::Map { key, value } if json::has_object_form(key) => {
            marked("object").with("additionalProperties", inner(value)?)
        }
        Type::Map { key, value } => {
            let properties = (Object::default().with("key", inner(key)?.with("connect.index", 0)))
                .with("value", inner(value)?.with("connect.index", 1));
            marked("array").with("items", Object::of_type("object").with("properties", properties))
        }
        Type::Struct(fields) => {
            let mut properties = Object::default();
            for (field, index) in fields.iter().zip(0_i64..) {
                let property = inner(&field.schema).map_err(in_field(&field.name))?;
                properties = properties.with(&field.name, property.with("connect.index", index));
            }
            let closed = (!options.allows_additional_properties).then_some(false);
            (Object::of_type("object").with("properties", properties))
                .with_some("additionalProperties", closed)
        }
    };
    Ok((object.with_some("title", schema.name.as_deref()))
        .with_some("description", schema.doc.as_deref())
        .with_some("default", json::default_json(schema, options.style, true)?)
        .with_some("connect.version", schema.version.map(i64::from))
        .with_some("connect.parameters", Some(&schema.parameters).filter(|all| !all.is_empty())))
}
