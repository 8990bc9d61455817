//! Finds the deletes that are the first half of a *move*: a key change, or an update that moves a row
//! to another partition. No I/O.
//!
//! PostgreSQL's WAL has the latter as a plain delete and insert, with only the writes of `BEFORE INSERT`
//! triggers between them. The results of a real delete's `ON DELETE` actions precede the inserts of
//! later statements. A statement that both deletes and inserts looks like a move.

use ottla_connect_api::{SinkRecord, headers};

use crate::sink::{change, options::Operation, row::Row, source::Source, table::Table};

/// How many records after a delete may be its insert.
const MAX_DISTANCE: usize = 1000;

/// The insert that completes a delete's move.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::sink) enum Partner {
    None,
    /// It may still arrive.
    Undecided,
    /// The index of its record.
    At(usize),
}

/// Sets the partner of each delete. `table_of` describes a record's table, if that is known yet.
pub(in crate::sink) fn pair<'a>(
    rows: &mut [Row],
    records: &[SinkRecord],
    table_of: impl Fn(&SinkRecord) -> Option<&'a Table>,
) {
    for row in rows.iter_mut().filter(|row| row.shape.operation == Operation::Delete) {
        let Some(delete) = change::delete_event(records, row.record) else { continue };
        let (event, dependencies) = (&records[delete].record, &row.table.dependencies);
        // Debezium does not mark the deletes of a partitioned table, so the copy's layout counts too.
        let is_partitioned =
            || dependencies.is_partition || event.headers.iter().any(headers::is_partitioned);
        if let Some(create) = change::key_change_end(records, delete) {
            row.partner = Partner::At(create);
        } else if dependencies.has_delete_action && is_partitioned() {
            row.partner = find_insert(&row.table, records, delete, &table_of);
        }
    }
}

fn find_insert<'a>(
    table: &Table,
    records: &[SinkRecord],
    delete: usize,
    table_of: &impl Fn(&SinkRecord) -> Option<&'a Table>,
) -> Partner {
    let event = &records[delete].record;
    let (transaction, source) = (change::transaction(event), Source::of(event));
    if transaction.is_none() || change::postgres_op(event).is_none() {
        return Partner::None;
    }
    for (index, next) in records.iter().enumerate().skip(delete + 1) {
        let record = &next.record;
        if record.value.value.is_null() {
            continue;
        }
        if change::transaction(record) != transaction || index > delete + MAX_DISTANCE {
            return Partner::None;
        }
        let other = table_of(next);
        let is_same =
            Source::of(record) == source || other.is_some_and(|it| root(it) == root(table));
        let is_cascade = |op| other.is_some_and(|other| is_action(table, other, op));
        match change::postgres_op(record) {
            // A table without a description may be another partition.
            Some("c") if is_same || other.is_none() => return Partner::At(index),
            Some("d") if is_same => return Partner::None,
            Some(op @ ("d" | "u")) if !is_same && is_cascade(op) => return Partner::None,
            _ => {}
        }
    }
    Partner::Undecided
}

fn root(table: &Table) -> i64 {
    table.dependencies.root.unwrap_or(table.id)
}

/// Whether an event of `child` can result from an `ON DELETE` action of `parent`.
fn is_action(parent: &Table, child: &Table, op: &str) -> bool {
    let (own, other) = (&parent.dependencies, &child.dependencies);
    own.referring_tables.iter().any(|id| [child.id, root(child)].contains(id))
        // MySQL's description has only the names of the foreign keys.
        || op == "d" && other.actions.iter().any(|action| own.actions.contains(action))
}

/// Whether writing `row` causes the `ON DELETE` actions of a row that the source may only have moved.
/// The other half of a key change may be missing, or a bad record.
pub(in crate::sink) fn has_actions(row: &Row, records: &[SinkRecord]) -> bool {
    let found = &row.table.dependencies;
    found.has_delete_action
        && match row.shape.operation {
            Operation::ChangeKey => row.has_fixed_key() || found.moves_by_delete,
            Operation::Delete => {
                matches!(row.partner, Partner::At(_)) || is_key_change(row, records)
            }
            _ => false,
        }
}

/// Whether the row has the delete event of a key change, or its tombstone.
pub(in crate::sink) fn is_key_change(row: &Row, records: &[SinkRecord]) -> bool {
    change::delete_event(records, row.first_record)
        .is_some_and(|delete| change::starts_key_change(&records[delete].record))
}

/// The position closest to the middle of `rows` that separates no delete from its partner.
pub(in crate::sink) fn split(rows: &[Row]) -> Option<usize> {
    let mut last_partner = None;
    let is_between_moves = |at: &usize| {
        if let Partner::At(partner) = rows[at - 1].partner {
            last_partner = last_partner.max(Some(partner));
        }
        last_partner < Some(rows[*at].first_record)
    };
    (1..rows.len()).filter(is_between_moves).min_by_key(|at| at.abs_diff(rows.len() / 2))
}
