//! Finds the large unsigned integers in the columns that a query selects but does not copy.
//!
//! Such a query, as a join, has no [`Detail`] to tell them from negative numbers. So the latest schema
//! of each column's source decides.

use std::sync::Arc;

use ottla_data::api::{Schema, Type};

use super::{Registry, refine::refine, schema};
use crate::{
    format::Part,
    model::{Detail, FormatKind, Result, Source, Value},
};

/// A column of the sink's key or value that is a column of a `PROTOBUF` source.
pub(super) struct Origin {
    index: usize,
    source: Arc<Source>,
    source_part: Part,
    source_index: usize,
}

impl Origin {
    pub(super) fn find(sink: &Source, part: Part, sources: &[&Arc<Source>]) -> Vec<Self> {
        let place = |source: &Source, position: usize| match position.checked_sub(source.keys.len())
        {
            Some(index) => (Part::Value, index),
            None => (Part::Key, position),
        };
        let origins = sink.selected().into_iter().filter_map(|it| {
            let source = sources.iter().find(|source| source.topic == it.source_topic)?;
            let ((own_part, index), (source_part, source_index)) =
                (place(sink, it.position), place(source, it.source_position));
            let (format, copying) = (source_part.of(source).0, source.copying());
            let is_copied = copying.parts[part as usize]
                && (part == Part::Key || copying.values.get(index).is_some_and(Option::is_some));
            let is_protobuf = format.kind() == FormatKind::Protobuf && format.uses_registry();
            (own_part == part && is_protobuf && !is_copied).then(|| Self {
                index,
                source: Arc::clone(source),
                source_part,
                source_index,
            })
        });
        origins.collect()
    }
}

/// Whether a negative number in the sink's `part` may be a large unsigned one that no schema reveals,
/// because it passed through an expression or came from a format without a registry.
pub(super) fn may_hide_unsigned(sink: &Source, part: Part, sources: &[&Arc<Source>]) -> bool {
    let formats = sources.iter().flat_map(|it| [&it.key_format, &it.value_format]);
    let mut protobuf = formats.filter(|it| it.kind() == FormatKind::Protobuf).peekable();
    let is_own = |position: usize| (position < sink.keys.len()) == (part == Part::Key);
    let selected = sink.selected().iter().filter(|it| is_own(it.position)).count();
    let computes = selected < part.of(sink).1.len();
    protobuf.peek().is_some() && (computes || protobuf.any(|it| !it.uses_registry()))
}

/// For each column, its derived schema with the unsigned fields of its origin. Empty if none has any.
#[derive(Default)]
pub(super) struct Unsigned(Vec<Option<Schema>>);

impl Unsigned {
    pub(super) async fn new(
        registry: &Registry,
        sink: &Source,
        part: Part,
        origins: &[Origin],
    ) -> Result<Self> {
        let (format, columns) = part.of(sink);
        let mut schemas = vec![None; columns.len()];
        let is_same = |a: &Origin, b: &Origin| {
            (&a.source.topic, a.source_part) == (&b.source.topic, b.source_part)
        };
        for origins in origins.chunk_by(is_same) {
            let (source, source_part) = (&origins[0].source, origins[0].source_part);
            let Some(fields) = registry.fields(source, source_part).await? else { continue };
            for Origin { index, source_index, .. } in origins {
                if let (Some(column), Some(field)) = (columns.get(*index), &fields[*source_index]) {
                    let derived = schema::connect_schema(&column.sql_type, None);
                    let refined = refine(format, &column.sql_type, &derived, field);
                    schemas[*index] = Some(refined).filter(has_unsigned);
                }
            }
        }
        Ok(if schemas.iter().any(Option::is_some) { Self(schemas) } else { Self::default() })
    }

    /// `details` with those of the selected columns, if there are such columns.
    pub(super) fn add_to(&self, details: &Detail, values: &[Value]) -> Option<Detail> {
        let members = self.0.iter().zip(values).enumerate().map(|(index, (schema, value))| {
            schema.as_ref().map_or_else(|| details.member(index).clone(), |it| wrapped(value, it))
        });
        (!self.0.is_empty()).then(|| Detail::of(members))
    }
}

pub(super) fn has_unsigned(schema: &Schema) -> bool {
    match &schema.kind {
        Type::Array(item) => has_unsigned(item),
        Type::Map { key, value } => has_unsigned(key) || has_unsigned(value),
        Type::Struct(fields) => fields.iter().any(|field| has_unsigned(&field.schema)),
        _ => schema::is_unsigned(schema),
    }
}

fn wrapped(value: &Value, schema: &Schema) -> Detail {
    match (value, &schema.kind) {
        (Value::Bigint(..0), _) if schema::is_unsigned(schema) => Detail::Wrapped,
        (Value::Array(items), Type::Array(item)) => {
            Detail::of(items.iter().map(|it| wrapped(it, item)))
        }
        (Value::Map(entries), Type::Map { key, value }) => Detail::of(
            entries.iter().map(|it| Detail::of([wrapped(&it.0, key), wrapped(&it.1, value)])),
        ),
        (Value::Struct(values), Type::Struct(fields)) => {
            Detail::of(values.iter().zip(fields).map(|(it, field)| wrapped(it, &field.schema)))
        }
        _ => Detail::None,
    }
}
