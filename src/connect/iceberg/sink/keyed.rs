//! Finds a mirror's key columns, and the key of each change. No I/O.
//!
//! The key is the configured `id-columns`, else the table's identifier fields, else the fields of the
//! record's key.

use std::sync::Arc;

use ottla_connect_api::{Data, Error, Result};

use super::{
    change::{Change, Operation},
    envelope::{Input, Typed},
    layout::{Layout, Row},
};
use crate::{
    rows::{Key, cells},
    spec::{Field, Schema, Type},
};

const SET_COLUMNS: &str = "iceberg.table.NAME.id-columns";

/// Converts the changes of one table.
pub(crate) struct Keyed {
    id_columns: Vec<String>,
    /// The key's columns in the layout of the last change, with the names that select them.
    columns: Option<(Key, Vec<String>)>,
    /// Whether the first record's key has selected them.
    is_inferred: bool,
    /// The key of the last change.
    pub(crate) key: Vec<u8>,
    /// The key that its row had before, if it is an update of the key columns. Otherwise empty.
    pub(super) old_key: Vec<u8>,
    /// Whether a row's record key has differed from its key column. Such a key names no row.
    pub(super) has_other_keys: bool,
    /// Whether that key would also fit the column, so that it could be taken for another row's.
    pub(super) has_ambiguous_keys: bool,
    /// The last record key that was compared, as a cell and as a key.
    plain: (Row, Vec<u8>),
}

impl Keyed {
    pub(crate) fn new(id_columns: Vec<String>) -> Self {
        Self {
            id_columns,
            columns: None,
            is_inferred: false,
            key: Vec::new(),
            old_key: Vec::new(),
            has_other_keys: false,
            has_ambiguous_keys: false,
            plain: (Row::default(), Vec::new()),
        }
    }

    /// Whether only the records can show which columns are the key.
    pub(super) fn needs_record_key(&self, layout: &Layout) -> bool {
        self.id_columns.is_empty() && layout.schema.identifier_field_ids.is_empty()
    }

    /// `None` before the first change.
    pub(crate) fn columns(&self) -> Option<&Key> {
        self.columns.as_ref().map(|it| &it.0)
    }

    /// The names of the key columns, for a table without identifier fields.
    fn names(&self, change: &Change<'_>) -> Vec<String> {
        match &self.id_columns[..] {
            [] => Typed::of(&change.key).fields().map(|(name, _)| name.into()).collect(),
            names => names.into(),
        }
    }

    /// Fails if the config names a key that the table cannot have.
    pub(super) fn check(&self, layout: &Layout) -> Result<()> {
        self.id_columns
            .iter()
            .try_for_each(|name| leaves_of(layout, name).map(drop))
            .map_err(Error::fatal)
    }

    fn resolve(&mut self, layout: &Layout, change: &Change<'_>) -> Result<()> {
        let names = match self.columns.take() {
            Some((key, names)) if Arc::ptr_eq(&key.leaves, &layout.leaves) => {
                self.columns = Some((key, names));
                return Ok(());
            }
            // The key stays the same for the whole run, even if its columns are renamed.
            Some((key, names)) => {
                let again =
                    || Error::retriable("a key column was dropped, so the task starts again");
                self.columns =
                    Some((Key::new(&layout.leaves, &key.ids()).ok_or_else(again)?, names));
                return Ok(());
            }
            None if self.id_columns.is_empty()
                && !layout.schema.identifier_field_ids.is_empty() =>
            {
                let ids = layout.schema.identifier_field_ids.iter();
                let leaves = ids.filter_map(|id| layout.leaves.iter().find(|it| it.id == *id));
                leaves.map(|leaf| leaf.path.to_string()).collect()
            }
            None => {
                self.is_inferred = self.id_columns.is_empty();
                self.names(change)
            }
        };
        self.columns = Some((key_of(layout, &names)?, names));
        Ok(())
    }

    /// Adds the key columns that only the record's key has to the row. A table has a `layout`.
    pub(crate) fn complete(&mut self, layout: Option<&Layout>, input: &mut Input<'_>) {
        let Some(change) = input.change.as_ref().filter(|it| it.operation == Operation::Upsert)
        else {
            return;
        };
        // The conversion reports an error here again.
        let is_resolved = layout.is_some_and(|it| self.resolve(it, change).is_ok());
        let inferred = if is_resolved { Vec::new() } else { self.names(change) };
        let names = self.columns.as_ref().filter(|_| is_resolved).map_or(&inferred, |it| &it.1);
        let (key, mut added) = (Typed::of(&change.key), Vec::new());
        for name in names {
            // No table can have two columns whose names differ only in case.
            if input.fields().any(|(field, _)| field.eq_ignore_ascii_case(name)) {
                continue;
            }
            let data = match change.key.value.field(change.key.schema.as_deref(), name) {
                Some((schema, value)) => Data { schema: schema.cloned(), value: value.clone() },
                None if names.len() == 1 && is_primitive(key) && !name.contains('.') => {
                    change.key.clone()
                }
                None => continue,
            };
            added.push((name.clone().into(), data));
        }
        input.added.extend(added);
    }

    /// Sets [`Self::key`], and `row`. That has only the key's cells unless the change is an upsert.
    pub(crate) fn split(
        &mut self,
        layout: &Layout,
        input: &Input<'_>,
        row: &mut Row,
    ) -> Result<()> {
        let change = input.change.as_ref().expect("each record of a mirror is a change");
        self.old_key.clear();
        if change.operation == Operation::Truncate {
            row.clear();
            return Ok(());
        }
        self.resolve(layout, change)?;
        let (key, _) = self.columns.as_ref().expect("the key was just resolved");
        let (record_key, before) = (Typed::of(&change.key), Typed::of(&change.before));
        if self.id_columns.is_empty() && (change.is_envelope || self.is_inferred) {
            check_same(layout, key, record_key)?;
        }
        let is_in_record_key = layout.has_key(key, record_key);
        if change.operation == Operation::Upsert {
            // Debezium sends a delete only if the record's key changes.
            if !is_in_record_key
                && layout.has_key(key, before)
                && !(layout.split_key(key, before, row).is_ok()
                    && key.encode(&row.cells, &mut self.old_key))
            {
                self.old_key.clear();
            }
            layout.split(input, row)?;
            if key.columns().any(|leaf| row.unchanged.contains(&leaf.column())) {
                return Err(Error::data(
                    "a key column has the placeholder for an unchanged value; set REPLICA IDENTITY \
                     FULL on the source table",
                ));
            }
        } else if change.is_envelope && split_old_row(layout, key, before, row) {
            // The row was stored under this key. The record's key may differ, as under a mask.
        } else if is_in_record_key {
            if change.operation == Operation::Tombstone || change.is_envelope {
                self.check_record_keys(key)?;
            }
            layout.split_key(key, record_key, row)?;
        } else if layout.has_key(key, before) {
            layout.split_key(key, before, row)?;
        } else if let ([number], true) = (&key.numbers[..], is_primitive(record_key)) {
            self.check_record_keys(key)?;
            layout.split_leaf(*number, record_key, row)?;
        } else {
            row.clear();
        }
        if row.lossy_leaves.iter().any(|leaf| key.numbers.contains(leaf)) {
            return Err(Error::data(format!(
                "a column of the key ({}) cannot hold its value exactly, so different rows could \
                 get the same key; mirror to a table whose column can",
                describe(key)
            )));
        }
        if !key.encode(&row.cells, &mut self.key) {
            let names = describe(key);
            return Err(Error::data(format!(
                "the record has no value for a column of the key ({names})"
            )));
        }
        if change.operation != Operation::Tombstone && !self.has_ambiguous_keys {
            let (cell, plain) = &mut self.plain;
            let converted = match key.numbers[..] {
                [number] if is_primitive(record_key) => layout.split_leaf(number, record_key, cell),
                _ if is_in_record_key && (change.relies_on_tombstones || change.is_envelope) => {
                    layout.split_key(key, record_key, cell)
                }
                _ => return Ok(()),
            };
            let fits = converted.is_ok() && key.encode(&cell.cells, plain);
            self.has_ambiguous_keys = fits && *plain != self.key;
            self.has_other_keys |= !fits || self.has_ambiguous_keys;
        }
        Ok(())
    }

    /// Fails if a record's key is known not to name its row.
    fn check_record_keys(&self, key: &Key) -> Result<()> {
        if self.has_other_keys {
            let names = describe(key);
            return Err(Error::data(format!("the records' keys are not the column {names}")));
        }
        Ok(())
    }

    /// Whether the table's key determines the record's key, so that a producer that partitions by key
    /// keeps a row's changes in one partition. `row` is the result of [`Self::split`].
    pub(super) fn covers_record_key(
        &self,
        layout: &Layout,
        change: &Change<'_>,
        row: &Row,
    ) -> bool {
        let Some(key) = self.columns() else { return true };
        let is_key_column = |name| {
            layout.find(name).is_some_and(|mut leaves| leaves.all(|it| key.numbers.contains(&it)))
        };
        // A plain key has no name, and a transform may copy a key's fields to other columns.
        let is_key_value = |value: Typed<'_>| {
            let mut converted = Row::default();
            key.numbers.iter().any(|number| {
                layout.split_leaf(*number, value, &mut converted).is_ok()
                    && cells(&layout.leaves, &row.cells).any(|it| *it.bytes == *converted.cells)
            })
        };
        match Typed::of(&change.key) {
            record_key if record_key.has_fields() => {
                record_key.fields().all(|(name, value)| is_key_column(name) || is_key_value(value))
            }
            record_key => is_primitive(record_key) && is_key_value(record_key),
        }
    }

    /// Fails if a change event has another key than the identifier fields.
    pub(super) fn check_identifiers(&self, layout: &Layout, input: &Input<'_>) -> Result<()> {
        let ids = &layout.schema.identifier_field_ids;
        let event = input.change.as_ref().filter(|it| it.is_envelope && self.id_columns.is_empty());
        match event.zip(Key::new(&layout.leaves, ids).filter(|_| !ids.is_empty())) {
            Some((event, key)) => check_same(layout, &key, Typed::of(&event.key)),
            None => Ok(()),
        }
    }

    /// Forgets the key's columns, which the next change selects again.
    pub(super) fn reset(&mut self) {
        *self = Self::new(std::mem::take(&mut self.id_columns));
    }

    /// The names of the key columns with which a table could start again from this record. A plain row
    /// keeps the table's identifier fields while it has them.
    pub(super) fn next_names(&self, layout: &Layout, input: &Input<'_>) -> Vec<String> {
        let Some(change) = &input.change else { return Vec::new() };
        let current = Key::new(&layout.leaves, &layout.schema.identifier_field_ids);
        let current = current.filter(|key| {
            let keeps_key = !change.is_envelope && layout.has_key(key, Typed::of(&input.value));
            self.id_columns.is_empty()
                && !key.numbers.is_empty()
                && (keeps_key || !Typed::of(&change.key).has_fields())
        });
        let paths = |key: Key| key.columns().map(|leaf| leaf.path.to_string()).collect();
        current.map_or_else(|| self.names(change), paths)
    }

    /// Makes the columns `names` of a table without rows required, and its identifier fields.
    pub(super) fn identify(&self, layout: &Layout, names: &[String]) -> Result<Schema> {
        fn require(fields: &mut [Field], key: &Key) {
            for field in
                fields.iter_mut().filter(|it| key.columns().any(|leaf| leaf.is_within(it.id)))
            {
                field.required = true;
                if let Type::Struct(members) = &mut field.kind {
                    require(members, key);
                }
            }
        }
        self.check(layout).map_err(Error::data)?;
        let (key, mut schema) = (key_of(layout, names)?, layout.schema.clone());
        require(&mut schema.fields, &key);
        // The specification allows no floating-point identifier.
        if key.columns().all(|leaf| !matches!(leaf.kind, Type::Float | Type::Double)) {
            schema.identifier_field_ids = key.ids();
        }
        Ok(schema)
    }
}

/// Returns whether a change's old row has a value for each key column.
fn split_old_row(layout: &Layout, key: &Key, before: Typed<'_>, row: &mut Row) -> bool {
    layout.has_key(key, before)
        && layout.split_key(key, before, row).is_ok()
        && key.encode(&row.cells, &mut Vec::new())
}

fn is_primitive(key: Typed<'_>) -> bool {
    !key.value.is_null() && !key.has_fields()
}

fn describe(key: &Key) -> String {
    Vec::from_iter(key.columns().map(|leaf| &*leaf.path)).join(", ")
}

/// A struct, such as a decimal of variable scale, stands for all of its leaves.
fn leaves_of(layout: &Layout, name: &str) -> Result<std::ops::Range<usize>> {
    let leaves =
        layout.find(name).filter(|it| layout.leaves[it.clone()].iter().all(|it| !it.is_repeated));
    leaves.ok_or_else(|| {
        Error::data(format!(
            "the key field '{name:.200}' has no column outside lists and maps; add one, or name the \
             key columns in {SET_COLUMNS}"
        ))
    })
}

fn key_of(layout: &Layout, names: &[String]) -> Result<Key> {
    if names.is_empty() {
        return Err(Error::data(format!(
            "a mirror needs a key, but the table has no identifier fields, and the record's key has no \
             fields; check key.converter, or name the key columns in {SET_COLUMNS}"
        )));
    }
    let mut numbers = Vec::new();
    for name in names {
        let new = Vec::from_iter(leaves_of(layout, name)?.filter(|it| !numbers.contains(it)));
        numbers.extend(new);
    }
    Ok(Key { leaves: layout.leaves.clone(), numbers })
}

/// With another key than the source's, rows would replace each other, or stay after their deletion.
fn check_same(layout: &Layout, key: &Key, record_key: Typed<'_>) -> Result<()> {
    let count = |(name, _): (&str, Typed<'_>)| {
        layout
            .find(name)
            .filter(|it| it.clone().all(|it| key.numbers.contains(&it)))
            .map(|it| it.len())
    };
    if !record_key.has_fields()
        || record_key.fields().map(count).sum::<Option<usize>>() == Some(key.numbers.len())
    {
        return Ok(());
    }
    let names = Vec::from_iter(record_key.fields().map(|(name, _)| name)).join(", ");
    Err(Error::data(format!(
        "the record's key is ({names:.200}), but the table's is ({}). Unless the source's key has \
         changed, name unique columns in {SET_COLUMNS}",
        describe(key)
    )))
}
