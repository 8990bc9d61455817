//! Refines a derived schema, so that it holds the values of the columns that a query passes on.
//!
//! Consumers rely on the derived schema, so its names, numbers and structure stay. A Protobuf field
//! can become `optional`, `uint64` or `UInt64Value`, and a JSON Schema property can become untyped. Only
//! the registry stores the result.

use ottla_data::{
    api::{Field, PRESENCE, Schema, SchemaRef, Type},
    converter::json::UNTYPED,
};

use super::{Registry, schema, tolerate, wrappers};
use crate::{
    format::{Part, bare_column, copying::passed},
    model::{Format, FormatKind, NullableRepresentation, Result, Source, SqlType},
};

/// Whether the derived schemas of this format can lack something.
pub(super) fn is_refinable(format: &Format) -> bool {
    format.uses_registry() && format.kind() != FormatKind::Avro && format.schema_id.is_none()
}

impl Registry {
    /// For the sink's key and its value: the source's fields that its columns copy, under the names
    /// of those columns.
    pub(crate) async fn origins(
        &self,
        source: &Source,
        sink: &Source,
    ) -> Result<[Option<Schema>; 2]> {
        let (copying, mut origins) = (source.copying(), [None, None]);
        for part in Part::BOTH {
            let (to, written) = part.of(sink);
            if !copying.parts[part as usize] || !is_refinable(to) {
                continue;
            }
            let Some(fields) = self.fields(source, part).await? else { continue };
            let copied = written.iter().zip(passed(source, part, &copying));
            let mut copied = copied.filter_map(|(column, index)| {
                Some(Field::new(&*column.name, fields[index?].clone()?))
            });
            origins[part as usize] = match bare_column(to, written) {
                Some(_) => copied.next().map(|field| Schema::clone(&field.schema)),
                None => Some(Schema::new(Type::Struct(copied.collect()))),
            };
        }
        Ok(origins)
    }

    /// For each column, its field in the [`current`](Self::current) schema, if there is one.
    pub(super) async fn fields(
        &self,
        source: &Source,
        part: Part,
    ) -> Result<Option<Vec<Option<SchemaRef>>>> {
        let (format, columns) = part.of(source);
        let Some(own) = tolerate(self.current(source, part).await)?.flatten() else {
            return Ok(None);
        };
        if bare_column(format, columns).is_some() || own.is_named(UNTYPED) {
            return Ok(Some(vec![Some(own); columns.len()]));
        }
        let matches = schema::match_fields(columns, own.fields()).into_iter();
        Ok(Some(matches.map(|index| Some(own.fields()[index?].schema.clone())).collect()))
    }

    /// The schema of the source's schema ID, or its latest one.
    async fn current(&self, source: &Source, part: Part) -> Result<Option<SchemaRef>> {
        let format = part.of(source).0;
        let connection = self.connection(format.kind())?;
        let id = match format.schema_id {
            Some(id) => id,
            None => match connection.latest(&source.topic, part).await? {
                Some(latest) => latest.id,
                None => return Ok(None),
            },
        };
        connection.require_id(id).await?;
        let settings = [wrappers(source.matches_ksqldb())];
        let mut converter = connection.converter_of(format, part, &settings)?;
        converter.mark_presence();
        let found = schema::registered(&mut *converter, id, format).await?;
        Ok(Some(found.unwrap_or_else(|| schema::untyped().into())))
    }
}

/// `derived` is the schema of `own`. The result also holds the values of `other`, whose fields match
/// by name.
pub(super) fn refine(format: &Format, own: &SqlType, derived: &Schema, other: &Schema) -> Schema {
    let untyped = Some(other).filter(|it| it.is_named(UNTYPED));
    let inner = |own: &SqlType, derived: &SchemaRef, other: Option<&Schema>| -> SchemaRef {
        let refined = other.or(untyped).map(|other| refine(format, own, derived, other));
        refined.map_or_else(|| derived.clone(), SchemaRef::new)
    };
    let item = match &other.kind {
        Type::Array(item) | Type::Map { value: item, .. } => Some(&**item),
        _ => None,
    };
    let mut refined = derived.clone();
    match (own, &mut refined.kind) {
        (SqlType::Struct(columns), Type::Struct(fields)) => {
            let matches = schema::match_fields(columns, other.fields());
            for ((column, field), index) in columns.iter().zip(fields).zip(matches) {
                let other = index.map(|index| &*other.fields()[index].schema);
                field.schema = inner(&column.sql_type, &field.schema, other);
            }
        }
        (SqlType::Array(own), Type::Array(derived)) => *derived = inner(own, derived, item),
        (SqlType::Map(own_key, own), Type::Map { key, value }) => {
            *value = inner(own, value, item);
            if (format.kind(), &**own_key) == (FormatKind::Protobuf, &SqlType::Bigint)
                && matches!(&other.kind, Type::Map { key, .. } if schema::is_unsigned(key))
            {
                *key = schema::unsigned(Schema::clone(key)).into();
            }
        }
        (SqlType::String, _) if format.kind() == FormatKind::JsonSr && untyped.is_some() => {
            return schema::untyped().with_optional(derived.optional);
        }
        (SqlType::Decimal { .. } | SqlType::Date | SqlType::Time | SqlType::Timestamp, _) => {}
        _ if format.kind() == FormatKind::Protobuf => {
            let is_unsigned = *own == SqlType::Bigint && schema::is_unsigned(other);
            let needs_presence = match format.codec.nullable() {
                None => other.parameters.contains_key(PRESENCE),
                Some(NullableRepresentation::Wrapper) => is_unsigned,
                Some(NullableRepresentation::Optional) => false,
            };
            if needs_presence {
                refined = refined.with_parameter(PRESENCE, "");
            }
            if is_unsigned {
                refined = schema::unsigned(refined);
            }
        }
        _ => {}
    }
    refined
}
