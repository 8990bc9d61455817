//! Edits the property `confluent:tags` of records and fields.

use std::collections::BTreeMap;

use indexmap::IndexSet;

use super::{
    AvroSchema,
    model::{Graph, Kind, Property, Record},
    print::{Style, print},
    quoted,
    syntax::{Json, Node},
};
use crate::format::{
    SchemaError,
    contract::{Entity, Tags},
};

const TAGS: &str = "confluent:tags";

/// The index of a record in its graph, and of a field in that record.
type Place = (usize, Option<usize>);

/// The records that the text itself defines, by full name.
struct Records<'a>(BTreeMap<&'a str, (usize, &'a Record)>);

impl<'a> Records<'a> {
    fn of(graph: &'a Graph) -> Self {
        let records = graph.types.iter().enumerate().filter_map(|(index, found)| {
            let Kind::Record(record) = &found.kind else { return None };
            let named = found.named.as_ref().filter(|named| !named.imported)?;
            Some((named.name.full(), (index, &**record)))
        });
        Self(records.collect())
    }

    /// Lets a name without a namespace select the first record that has it.
    fn add_short_names(&mut self) {
        for (name, record) in self.0.clone() {
            self.0.entry(name.rsplit('.').next().unwrap_or(name)).or_insert(record);
        }
    }

    fn place(&self, record: &str, field: Option<&str>) -> Option<Place> {
        let (index, record) = self.0.get(record.trim_start_matches('.'))?;
        match field {
            Some(field) => Some((*index, Some(record.fields.get_index_of(field)?))),
            None => Some((*index, None)),
        }
    }

    fn find(&self, entity: &Entity) -> Result<Place, SchemaError> {
        let (kind, path, place) = match entity {
            Entity::Record(path) => ("record", path, self.place(path, None)),
            Entity::Field(path) => {
                let names = path.rsplit_once('.');
                ("field", path, names.and_then(|(record, field)| self.place(record, Some(field))))
            }
        };
        place.ok_or_else(|| {
            SchemaError::new(format!(
                "it defines no {kind} {}; write an entityPath as RECORD or RECORD.FIELD",
                quoted(path)
            ))
        })
    }
}

#[derive(Default)]
struct Change<'a> {
    added: Vec<&'a str>,
    removed: IndexSet<&'a str>,
}

impl Change<'_> {
    fn apply(&self, properties: &mut Vec<Property>) {
        let all = tags_in(properties).chain(self.added.iter().copied());
        let kept: IndexSet<_> = all.filter(|tag| !self.removed.contains(*tag)).collect();
        let json = |node| Json { offset: 0, node };
        let items: Vec<_> = kept.into_iter().map(|tag| json(Node::String(tag.into()))).collect();
        let value = (!items.is_empty()).then(|| json(Node::Array(items)));
        match (properties.iter().position(|property| property.key == TAGS), value) {
            (Some(index), Some(value)) => properties[index].value = value,
            (Some(index), None) => drop(properties.remove(index)),
            (None, value) => {
                properties.extend(value.map(|value| Property { key: TAGS.into(), value }));
            }
        }
    }
}

fn tags_in(properties: &[Property]) -> impl Iterator<Item = &str> {
    let property = properties.iter().find(|property| property.key == TAGS);
    let items = property.and_then(|property| property.value.as_array());
    items.unwrap_or_default().iter().filter_map(Json::as_str)
}

/// The tags of `previous`, at the places that `records` still has.
fn inherited<'a>(records: &Records<'_>, previous: &'a Graph) -> BTreeMap<Place, Change<'a>> {
    let mut changes = BTreeMap::new();
    for (name, (index, record)) in Records::of(previous).0 {
        let fields = record.fields.iter().map(|(name, field)| (Some(&**name), &field.properties));
        for (field, properties) in fields.chain([(None, &previous.types[index].properties)]) {
            let added: Vec<_> = tags_in(properties).collect();
            if let Some(place) = records.place(name, field).filter(|_| !added.is_empty()) {
                changes.insert(place, Change { added, removed: IndexSet::new() });
            }
        }
    }
    changes
}

impl AvroSchema {
    pub(in crate::format) fn retag(
        mut self,
        previous: Option<&Self>,
        add: &[Tags],
        remove: &[Tags],
    ) -> Result<String, SchemaError> {
        let mut records = Records::of(&self.graph);
        let mut changes = previous.map(|old| inherited(&records, &old.graph)).unwrap_or_default();
        records.add_short_names();
        for Tags { schema_entity, tags } in add {
            let change = changes.entry(records.find(schema_entity)?).or_default();
            change.added.extend(tags.iter().map(String::as_str));
        }
        for Tags { schema_entity, tags } in remove {
            let change = changes.entry(records.find(schema_entity)?).or_default();
            change.removed.extend(tags.iter().map(String::as_str));
        }
        for ((index, field), change) in changes {
            let found = &mut self.graph.types[index];
            match (&mut found.kind, field) {
                (Kind::Record(record), Some(field)) => {
                    change.apply(&mut record.fields[field].properties);
                }
                _ => change.apply(&mut found.properties),
            }
        }
        Ok(print(&self.graph, Style::Canonical))
    }
}
