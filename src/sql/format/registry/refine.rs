//! Refines a derived schema, so that it holds the values of the columns that a query passes on.
//!
//! Consumers rely on the derived schema, so its names, numbers and structure stay. A Protobuf field
//! can become `optional` or `uint64`, and a JSON Schema property can become untyped. Only the registry
//! stores the result.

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
    format.uses_registry() && format.kind != FormatKind::Avro && format.schema_id.is_none()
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
            let ((from, read), (to, written)) = (part.of(source), part.of(sink));
            if !copying.parts[part as usize] || !is_refinable(to) {
                continue;
            }
            let Some(own) = tolerate(self.current(source, part).await)?.flatten() else { continue };
            let fields: Vec<Option<SchemaRef>> =
                if bare_column(from, read).is_some() || own.is_named(UNTYPED) {
                    vec![Some(own); read.len()]
                } else {
                    let matches = schema::match_fields(read, own.fields()).into_iter();
                    matches.map(|index| Some(own.fields()[index?].schema.clone())).collect()
                };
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

    /// The schema of the source's schema ID, or its latest one.
    async fn current(&self, source: &Source, part: Part) -> Result<Option<SchemaRef>> {
        let format = part.of(source).0;
        let connection = self.connection(format.kind)?;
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
        (SqlType::Array(own), Type::Array(derived))
        | (SqlType::Map(_, own), Type::Map { value: derived, .. }) => {
            *derived = inner(own, derived, item);
        }
        (SqlType::String, _) if format.kind == FormatKind::JsonSr && untyped.is_some() => {
            return schema::untyped().with_optional(derived.optional);
        }
        (SqlType::Decimal { .. } | SqlType::Date | SqlType::Time | SqlType::Timestamp, _) => {}
        _ if format.kind == FormatKind::Protobuf => {
            if other.parameters.contains_key(PRESENCE) && format.nullable().is_none() {
                refined = refined.with_parameter(PRESENCE, "");
            }
            // The converter has no wrapper for an unsigned number.
            let is_wrapped = format.nullable() == Some(NullableRepresentation::Wrapper);
            if *own == SqlType::Bigint && schema::is_unsigned(other) && !is_wrapped {
                refined = schema::unsigned(refined);
            }
        }
        _ => {}
    }
    refined
}
