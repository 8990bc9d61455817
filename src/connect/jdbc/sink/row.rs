//! A change whose values are formatted for its table, and the shape of its statement.

use std::sync::Arc;

use ottla_connect_api::{Error, Lossy, Result, Value, headers::SEND_UNCHANGED};

use super::{
    change::{Cell, Change},
    foreign_keys::{actions::Event, dependencies::Order},
    mysql,
    options::{Operation, Options},
    table::{Column, Generation, Table},
    values::{self, RowFormat, bytes},
};
use crate::session::Dialect;

/// What determines a statement's text. Columns are indexes into one description of the table.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Shape {
    pub(super) operation: Operation,
    /// The key's columns, then the others. A key change ends with the old key's.
    pub(super) columns: Vec<usize>,
    pub(super) key_len: usize,
    /// The columns whose TOAST values the record lacks, because its update did not change them.
    pub(super) unchanged: Vec<usize>,
    /// Whether an upsert must find its row, because a new one would lack those values.
    pub(super) needs_row: bool,
    pub(super) order: Order,
    /// Whether keys with different text denote different rows, unlike the `citext` values `a` and
    /// `A`, or the numbers `1.0` and `1.00`.
    pub(super) has_exact_key: bool,
    /// Whether inserting the row takes a number from a sequence, or sets one permanently.
    pub(super) is_numbered: bool,
    /// Whether an upsert is an update and an insert instead of `ON CONFLICT`.
    pub(super) updates_first: bool,
    /// Whether a missing row shows that a cascade may have deleted too much.
    pub(super) checks_cascade: bool,
}

#[derive(Clone)]
pub(super) struct Row {
    /// The index of its record.
    pub(super) record: usize,
    /// The same, or that of a key change's delete event.
    pub(super) first_record: usize,
    /// The source's transaction.
    pub(super) transaction: Option<i64>,
    /// See [`Change::event`]. Both events of a key change together are an update.
    pub(super) event: Option<Event>,
    pub(super) table: Arc<Table>,
    pub(super) shape: Shape,
    /// One for each of the shape's columns: PostgreSQL's text, or MySQL's literal.
    pub(super) values: Vec<Option<String>>,
    /// Whether a value has a loss that the config allows.
    pub(super) is_lossy: bool,
    /// Whether it is an update that may miss its row, if the row's delete follows in its transaction.
    pub(super) may_be_deleted: bool,
}

impl Row {
    pub(super) fn new(
        record: usize,
        change: &Change<'_>,
        table: Arc<Table>,
        options: &Options,
    ) -> Result<Self> {
        let (operation, key_len) = (change.operation, change.key_len);
        let (mut columns, mut unchanged, mut is_lossy) = (Vec::new(), Vec::new(), false);
        let (mut values, mut key) = (Vec::with_capacity(change.cells.len()), Vec::new());
        let mut has_exact_key = key_len > 0;
        let format = RowFormat::new(&options.zone);
        let mut is_used = vec![false; table.columns.len()];
        for (position, cell) in change.cells.iter().enumerate() {
            let is_key = position < key_len;
            let (index, (name, column)) = (table.position(cell.name, options))
                .and_then(|index| Some((index, table.columns.get_index(index)?)))
                .ok_or_else(|| table.missing_column(cell.name, is_key, options))?;
            let invalid = |error: Error| {
                error.context(format_args!("column {} of {}", column.sql, table.name))
            };
            if std::mem::replace(&mut is_used[index], true) {
                return Err(invalid(Error::data("two fields have this name; rename one")));
            }
            if column.generation == Generation::Expression && !is_key {
                continue;
            }
            if cell.is_unchanged {
                if operation == Operation::Insert {
                    let cause = format_args!(
                        "the record lacks the unchanged (TOAST) value, which only an upsert or an \
                         update can keep; {SEND_UNCHANGED}"
                    );
                    options.lossy.require(Lossy::DropFields, cause).map_err(invalid)?;
                }
                unchanged.push(index);
                continue;
            }
            let for_column = |cell: &Cell<'_>| match options.dialect() {
                Dialect::Postgres => values::for_column(cell, column, &format),
                Dialect::MySql => mysql::values::for_column(cell, column, &format),
            };
            let formatted = if !bytes::is_ambiguous(cell, column, options.dialect()) {
                for_column(cell)
            } else if operation == Operation::Delete && !change.is_captured {
                // A tombstone has no value with the mark, but only text can have become such a key.
                let schema = bytes::with_mark(cell.schema);
                for_column(&Cell { schema: &schema, value: cell.value.clone(), ..*cell })
            } else if is_key {
                Err(Error::data(bytes::UNMARKED))
            } else {
                is_lossy = true;
                let allowed = options.lossy.require(Lossy::ReplaceText, bytes::UNMARKED);
                allowed.and_then(|()| for_column(cell))
            };
            let text = formatted.map_err(invalid)?;
            for loss in format.losses.take() {
                if is_key {
                    // It could replace another key's row, and a delete would not find it.
                    let message = "the key does not fit exactly; widen the column";
                    return Err(invalid(Error::data(message)));
                }
                options.lossy.require(loss, describe(loss)).map_err(invalid)?;
                is_lossy = true;
            }
            if is_key {
                has_exact_key &= is_exact(column, &cell.value);
                key.push(name.as_str());
            }
            values.push(text);
            columns.push(index);
        }
        if values.is_empty() && operation != Operation::Truncate {
            return Err(Error::data(format!("the record has no value for table {}", table.name)));
        }

        let is_numbered = |(index, column): (usize, &Column)| match column.generation {
            Generation::Sequence => !is_used[index],
            Generation::Identity => !columns[..key_len].contains(&index),
            Generation::None | Generation::Expression => false,
        };
        let (dependencies, is_upsert) = (&table.dependencies, operation == Operation::Upsert);
        let checks_cascade = is_upsert && change.is_update && dependencies.passes_cascades_on();
        let shape = Shape {
            order: dependencies.order(&key, operation == Operation::Delete),
            is_numbered: matches!(operation, Operation::Insert | Operation::Upsert)
                && table.columns.values().enumerate().any(is_numbered),
            // ON CONFLICT would first check the constraints on a row without the unchanged values.
            updates_first: is_upsert
                && (!unchanged.is_empty()
                    || checks_cascade
                    || dependencies.rejects_on_conflict(&key)),
            needs_row: is_upsert
                && !unchanged.is_empty()
                && !options.lossy.allows(Lossy::DropFields),
            checks_cascade,
            has_exact_key,
            operation,
            columns,
            key_len,
            unchanged,
        };
        Ok(Self {
            record,
            first_record: record,
            transaction: change.transaction,
            event: change.event,
            table,
            shape,
            values,
            is_lossy,
            may_be_deleted: false,
        })
    }

    pub(super) fn bytes(&self) -> usize {
        self.values.iter().flatten().map(String::len).sum()
    }

    /// Whether writing it again after a later record of its key could fail or change other rows.
    pub(super) fn must_not_repeat(&self) -> bool {
        let is_identity = |at: &usize| self.table.columns[*at].generation == Generation::Identity;
        let Shape { order, columns, key_len, needs_row, .. } = &self.shape;
        *order != Order::Free
            || *needs_row
            || *key_len > 0 && columns[*key_len..].iter().any(is_identity)
    }

    pub(super) fn key(&self) -> &[Option<String>] {
        &self.values[..self.shape.key_len]
    }

    pub(super) fn key_columns(&self) -> &[usize] {
        &self.shape.columns[..self.shape.key_len]
    }

    /// Whether no update can set its key, so that a key change deletes and inserts the row.
    pub(super) fn has_fixed_key(&self) -> bool {
        self.key_columns().iter().any(|index| !self.table.columns[*index].is_assignable())
    }

    /// Turns the second half of a key change into a move of the row that `delete` would remove.
    /// Returns false if the two records have the same result, or are the only way.
    pub(super) fn take_over(&mut self, delete: &Self, dialect: Dialect) -> bool {
        let is_useful = if self.has_fixed_key() {
            // That statement has a DELETE in its WITH, which MySQL and rules do not allow.
            dialect == Dialect::Postgres
                && !self.table.dependencies.has_rules
                && self.table.columns_besides(&self.shape.columns).next().is_some()
        } else {
            !self.shape.unchanged.is_empty()
                || self.shape.order != Order::Free
                || self.shape.is_numbered
        };
        if !is_useful
            || self.shape.operation != Operation::Upsert
            || !Arc::ptr_eq(&self.table, &delete.table)
            || self.key_columns() != delete.key_columns()
        {
            return false;
        }
        self.first_record = delete.record;
        self.event = self.event.and(Some(Event::Update));
        self.values.extend_from_slice(delete.key());
        self.shape.columns.extend_from_slice(delete.key_columns());
        self.shape.operation = Operation::ChangeKey;
        self.shape.order = Order::Single;
        self.shape.checks_cascade = self.table.dependencies.passes_cascades_on();
        true
    }
}

const fn describe(loss: Lossy) -> &'static str {
    match loss {
        Lossy::RoundNumbers => "the number would be rounded; widen the column",
        Lossy::TruncateTimes => "the time would be rounded or truncated; widen the column",
        Lossy::DropZones => "the time would lose its zone; use a type with a time zone",
        Lossy::ReplaceText => "the value would be truncated or padded; change the column's type",
        Lossy::DropFields | Lossy::ReplaceWithNull | Lossy::DropCascades => {
            "the value would lose its SRID, or a map's repeated key; change the column's type"
        }
    }
}

/// A string may spell an integer, a date or a UUID in several ways.
fn is_exact(column: &Column, value: &Value) -> bool {
    column.has_exact_text
        && match (value.as_str(), column.type_name.as_str()) {
            (None, _) | (_, "text" | "varchar") => true,
            (Some(text), "uuid") => {
                text.len() == 36
                    && text.bytes().enumerate().all(|(at, byte)| match at {
                        8 | 13 | 18 | 23 => byte == b'-',
                        _ => !byte.is_ascii_uppercase(),
                    })
            }
            (Some(text), "date") => text.len() == 11 && text.ends_with('Z'),
            (Some(text), _) => text.parse::<i64>().is_ok_and(|number| number.to_string() == text),
        }
}
