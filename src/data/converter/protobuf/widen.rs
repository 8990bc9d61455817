//! Gives fields the types that hold all of their values, where Connect's own types do not.

use super::{Options, TYPE, Unsigned};
use crate::api::{Field, Schema, SchemaRef, Type, logical};

/// Whether the `Int64` values of `schema` are the bits of a `uint64` or a `fixed64`.
#[must_use]
pub fn is_unsigned(schema: &Schema) -> bool {
    schema.parameters.get(TYPE).is_some_and(|keyword| keyword == "uint64" || keyword == "fixed64")
}

/// The decoder selects each value's form by the resulting type.
pub(super) fn widen(schema: &Schema, options: Options) -> SchemaRef {
    let inner = |schema: &Schema| widen(schema, options);
    let has_time = |name| options.keeps_nanos && schema.is_named(name);
    let wide = match &schema.kind {
        Type::Int64 if has_time(logical::TIMESTAMP) => {
            Schema::new(Type::String).with_name(logical::ZONED_TIMESTAMP).with_version(1)
        }
        Type::Int32 if has_time(logical::TIME) => {
            Schema::new(Type::Int64).with_name(logical::NANO_TIME).with_version(1)
        }
        Type::Int64 if options.unsigned == Unsigned::Precise && is_unsigned(schema) => {
            logical::decimal(0).with_parameter(logical::PRECISION, "20")
        }
        kind => {
            let kind = match kind {
                Type::Array(item) => Type::Array(inner(item)),
                Type::Map { key, value } => Type::Map { key: inner(key), value: inner(value) },
                Type::Struct(fields) => Type::Struct(
                    fields
                        .iter()
                        .map(|it| Field::new(it.name.clone(), inner(&it.schema)))
                        .collect(),
                ),
                primitive => primitive.clone(),
            };
            return Schema { kind, ..schema.clone() }.into();
        }
    };
    wide.with_optional(schema.optional).into()
}
