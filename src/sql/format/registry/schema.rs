//! Maps between SQL types and Connect's schemas.

use std::collections::BTreeMap;

use ottla_data::{
    api::{Converter, Field, Schema, SchemaRef, Type, logical},
    converter::{avro, json},
};

use super::converted;
use crate::{
    format::{Part, bare_column},
    model::{Column, Error, Format, FormatKind, Result, Source, SqlType, limits},
};

/// The namespace that ksqlDB gives its Avro records.
const NAMESPACE: &str = "io.confluent.ksql.avro_schemas";

/// The parameter with an integer's Protobuf type.
const PROTOBUF_TYPE: &str = "io.confluent.connect.protobuf.Type";

/// The Connect schema of a schema ID. The format's schema name selects a Protobuf message.
pub(super) async fn registered(
    converter: &mut dyn Converter,
    id: i32,
    format: &Format,
) -> Result<Option<SchemaRef>> {
    let like = Schema { name: format.schema_name.clone(), ..Schema::new(Type::Struct(Vec::new())) };
    let schema = converter.registered_schema(id, Some(&like)).await.map_err(converted)?;
    let simple = |name: Option<&str>| name?.rsplit('.').next().map(str::to_owned);
    let actual = schema.as_ref().and_then(|schema| schema.name.as_deref());
    match &like.name {
        Some(name)
            if format.kind() == FormatKind::Protobuf && simple(Some(name)) != simple(actual) =>
        {
            Err(Error::data(format!("it has no top-level message named {name}")))
        }
        _ => Ok(schema),
    }
}

/// The type of a source's key or value as a whole.
pub(super) fn type_of(source: &Source, part: Part) -> SqlType {
    let (format, columns) = part.of(source);
    bare_column(format, columns)
        .map_or_else(|| SqlType::Struct(columns.to_vec()), |it| it.sql_type.clone())
}

/// The schema that ksqlDB derives from a source's columns.
pub(super) fn derive(source: &Source, part: Part) -> Schema {
    let (format, sql_type) = (part.of(source).0, type_of(source, part));
    let name = (format.kind() == FormatKind::Avro).then(|| match (&format.schema_name, part) {
        (Some(name), _) => name.clone(),
        (None, Part::Key) => format!("{NAMESPACE}.{}Key", camel_case(&source.name)),
        (None, Part::Value) => format!("{NAMESPACE}.KsqlDataSourceSchema"),
    });
    let mut schema = connect_schema(&sql_type, name.as_deref()).with_optional(false);
    if matches!(sql_type, SqlType::Struct(_)) {
        schema.name = schema.name.or_else(|| format.schema_name.clone());
    }
    schema
}

/// Turns `PAGE_VIEWS` into `PageViews`, and drops what an Avro name cannot have.
fn camel_case(name: &str) -> String {
    let name = name.trim_start_matches(|it: char| !it.is_ascii_alphabetic());
    let words = name.split(|it: char| !it.is_ascii_alphanumeric());
    let words = words.filter_map(|word| word.split_at_checked(1));
    words.map(|(first, rest)| first.to_uppercase() + &rest.to_lowercase()).collect()
}

/// Each Avro record needs a name of its own, which `record_name` gives to this position.
pub(super) fn connect_schema(sql_type: &SqlType, record_name: Option<&str>) -> Schema {
    let inner = |sql_type: &SqlType, suffix: &str| {
        connect_schema(sql_type, record_name.map(|name| format!("{name}{suffix}")).as_deref())
    };
    let schema = match sql_type {
        SqlType::Boolean => Schema::new(Type::Boolean),
        SqlType::Integer => Schema::new(Type::Int32),
        SqlType::Bigint => Schema::new(Type::Int64),
        SqlType::Double => Schema::new(Type::Float64),
        SqlType::String => Schema::new(Type::String),
        SqlType::Bytes => Schema::new(Type::Bytes),
        SqlType::Decimal { precision, scale } => logical::decimal((*scale).into())
            .with_parameter(logical::PRECISION, precision.to_string()),
        SqlType::Date => logical::date(),
        SqlType::Time => logical::time(),
        SqlType::Timestamp => logical::timestamp(),
        SqlType::Array(element) => Schema::new(Type::Array(inner(element, "").into())),
        SqlType::Map(key, value) => Schema::new(Type::Map {
            key: inner(key, "_MapKey").with_optional(false).into(),
            value: inner(value, "_MapValue").into(),
        }),
        SqlType::Struct(fields) => {
            let field =
                |it: &Column| Field::new(&*it.name, inner(&it.sql_type, &format!("_{}", it.name)));
            let kind = Type::Struct(fields.iter().map(field).collect());
            Schema { name: record_name.map(str::to_owned), ..Schema::new(kind) }
        }
    };
    schema.with_optional(true)
}

/// With `folds`, names are in upper case unless two of them would then be equal.
pub(super) fn sql_type(schema: &Schema, folds: bool) -> SqlType {
    match &schema.kind {
        Type::Boolean => SqlType::Boolean,
        Type::Int32 if schema.is_named(logical::DATE) => SqlType::Date,
        Type::Int32 if schema.is_named(logical::TIME) => SqlType::Time,
        Type::Int64 if schema.is_named(logical::TIMESTAMP) => SqlType::Timestamp,
        Type::Int8 | Type::Int16 | Type::Int32 => SqlType::Integer,
        Type::Int64 => SqlType::Bigint,
        Type::Float32 | Type::Float64 => SqlType::Double,
        Type::String => SqlType::String,
        Type::Bytes if schema.is_named(logical::DECIMAL) => {
            let most = limits::DECIMAL_PRECISION;
            let number = |name| schema.parameters.get(name)?.parse().ok().filter(|it| *it <= most);
            let precision: u8 = number(logical::PRECISION).filter(|it| *it > 0).unwrap_or(most);
            let decimal = |scale| SqlType::Decimal { precision: precision.max(scale), scale };
            number("scale").map_or(SqlType::String, decimal)
        }
        Type::Bytes => SqlType::Bytes,
        Type::Array(element) => SqlType::Array(sql_type(element, folds).into()),
        Type::Map { key, value } => {
            SqlType::Map(sql_type(key, folds).into(), sql_type(value, folds).into())
        }
        Type::Struct(fields) => {
            let mut uses = BTreeMap::<String, usize>::new();
            fields.iter().for_each(|it| *uses.entry(it.name.to_uppercase()).or_default() += 1);
            let column = |Field { name, schema }: &Field| {
                let folded = Some(name.to_uppercase()).filter(|it| folds && uses[it] == 1);
                Column::new(folded.unwrap_or_else(|| name.to_string()), sql_type(schema, folds))
            };
            SqlType::Struct(fields.iter().map(column).collect())
        }
    }
}

/// The columns of a key or a value of this type, and whether one column stands for all of it.
pub(super) fn columns_of(
    sql_type: SqlType,
    part: Part,
    is_unwrapped: bool,
) -> Result<(Vec<Column>, bool)> {
    match sql_type {
        SqlType::Struct(fields) if !is_unwrapped && fields.len() > limits::COLUMNS => {
            Err(Error::statement(format!(
                "it has more than {} fields; list the columns",
                limits::COLUMNS
            )))
        }
        SqlType::Struct(fields) if !is_unwrapped => Ok((fields, false)),
        other => {
            let name = if part == Part::Key { "ROWKEY" } else { "ROWVAL" };
            Ok((vec![Column::new(name, other)], true))
        }
    }
}

/// For each column, the field with its name, or else one whose name in upper case is that.
pub(super) fn match_fields(columns: &[Column], fields: &[Field]) -> Vec<Option<usize>> {
    let folded = fields.iter().map(|it| it.name.to_uppercase()).enumerate();
    let exact = fields.iter().map(|it| it.name.to_string()).enumerate();
    let by_name: BTreeMap<_, _> = folded.chain(exact).map(|(index, name)| (name, index)).collect();
    columns.iter().map(|column| by_name.get(&column.name).copied()).collect()
}

/// The schema of JSON text.
pub(super) fn untyped() -> Schema {
    Schema::new(Type::String).with_name(json::UNTYPED).with_optional(true)
}

pub(super) fn is_union(schema: &Schema) -> bool {
    schema.is_named(avro::UNION) || schema.is_named(json::UNION)
}

pub(super) fn is_unsigned(schema: &Schema) -> bool {
    let declared = schema.parameters.get(PROTOBUF_TYPE);
    declared.is_some_and(|it| it == "uint64" || it == "fixed64")
}

pub(super) fn unsigned(schema: Schema) -> Schema {
    schema.with_parameter(PROTOBUF_TYPE, "uint64")
}

/// Whether `target` has a place for every field of `schema`, at any depth. `None` is any value.
pub(super) fn covers(target: &SqlType, schema: Option<&Schema>) -> bool {
    match (target, schema.map(|it| (it, &it.kind))) {
        (SqlType::Struct(columns), Some((_, Type::Struct(fields)))) => {
            let mut is_covered = vec![false; fields.len()];
            for (column, index) in columns.iter().zip(match_fields(columns, fields)) {
                if let Some(index) = index {
                    is_covered[index] |= covers(&column.sql_type, Some(&fields[index].schema));
                }
            }
            !is_covered.contains(&false)
        }
        (_, Some((schema, Type::Struct(members)))) if is_union(schema) => {
            members.iter().all(|member| covers(target, Some(&member.schema)))
        }
        (SqlType::Array(target), Some((_, Type::Array(inner))))
        | (SqlType::Map(_, target), Some((_, Type::Map { value: inner, .. }))) => {
            covers(target, Some(inner))
        }
        (SqlType::Array(target) | SqlType::Map(_, target), _) => covers(target, None),
        _ => !matches!(target, SqlType::Struct(_)),
    }
}

/// Whether a floating-point number can be written to `schema` only with 32 bits.
fn takes_only_floats(schema: &Schema) -> bool {
    let has = |kind: Type| {
        schema.kind == kind
            || (is_union(schema) && schema.fields().iter().any(|it| it.schema.kind == kind))
    };
    has(Type::Float32) && !has(Type::Float64)
}

/// The schema with which values of `own` are handed to a converter that writes `target`. It has the
/// target's names. Fails if a column has no field, or if a required field has no column.
pub(super) fn aligned(own: &SqlType, target: &Schema) -> Result<Schema> {
    let kind = match (own, &target.kind) {
        (SqlType::Struct(columns), Type::Struct(fields)) => {
            let matches = match_fields(columns, fields);
            for (index, Field { name, schema }) in fields.iter().enumerate() {
                if !schema.optional && schema.default.is_none() && !matches.contains(&Some(index)) {
                    return Err(Error::data(format!("its required field {name} has no column")));
                }
            }
            let field = |(Column { name, sql_type }, index): (&Column, Option<usize>)| {
                let missing = || Error::data(format!("it has no field for {name}"));
                let field = &fields[index.ok_or_else(missing)?];
                let schema = aligned(sql_type, &field.schema);
                let schema = schema.map_err(|it| it.context(format_args!("field {}", field.name)));
                Ok(Field::new(field.name.clone(), schema?))
            };
            Type::Struct(columns.iter().zip(matches).map(field).collect::<Result<_>>()?)
        }
        (SqlType::Array(own), Type::Array(target)) => Type::Array(aligned(own, target)?.into()),
        (SqlType::Map(own_key, own), Type::Map { key, value }) => {
            Type::Map { key: aligned(own_key, key)?.into(), value: aligned(own, value)?.into() }
        }
        (SqlType::Double, _) if takes_only_floats(target) => {
            return Ok(Schema::new(Type::Float32).with_optional(true));
        }
        // A decimal that no `DECIMAL` can hold is read as text.
        (SqlType::String, Type::Bytes) if sql_type(target, false) == SqlType::String => {
            return Ok(Schema { default: None, ..target.clone() }.with_optional(true));
        }
        (SqlType::String, _) if target.is_named(json::UNTYPED) => return Ok(untyped()),
        (SqlType::Integer | SqlType::Bigint, _) if is_unsigned(target) => {
            return Ok(unsigned(connect_schema(own, None)));
        }
        _ if is_union(target) || target.is_named(json::UNTYPED) => {
            return Ok(connect_schema(own, None));
        }
        _ => {
            use SqlType::{Bigint, Decimal, Double, Integer};
            return match (own, sql_type(target, false)) {
                (Integer | Bigint, Integer | Bigint | Double)
                | (Decimal { .. }, Decimal { .. }) => Ok(connect_schema(own, None)),
                (_, other) if *own == other => Ok(connect_schema(own, None)),
                (_, other) => Err(Error::data(format!("it is {other} instead of {own}"))),
            };
        }
    };
    Ok(Schema { name: target.name.clone(), ..Schema::new(kind).with_optional(true) })
}
