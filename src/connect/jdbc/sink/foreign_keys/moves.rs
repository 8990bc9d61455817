//! Finds the deletes that may be the first half of a *move*: a key change, or an update that moves a
//! row to another partition. No I/O.
//!
//! PostgreSQL's logical replication sends the latter as a plain delete and insert, and a trigger can
//! write anything between them. So every delete from a partitioned table counts as a move if its
//! transaction later inserts into that table.
//!
//! Invariant: such a delete is written only if its `ON DELETE` actions reach no row. The results of the
//! source's own actions follow it as events, so [`postpone`] writes those first.

use std::collections::{BTreeMap, BTreeSet};

use ottla_client::Partition;
use ottla_connect_api::{SinkRecord, headers};

use crate::sink::{change, options::Operation, row::Row, table::Table};

/// How many records after a delete the sink waits for.
const MAX_WAIT_RECORDS: usize = 1000;

/// The insert that completes a delete's move.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::sink) enum Partner {
    /// The row is no half of a move.
    None,
    /// The delete waits, because its transaction may continue.
    Undecided,
    /// The same, but it cannot wait: too many records follow it, or those of other transactions.
    Overdue,
    /// The index of its record.
    At(usize),
}

/// Sets the partner of each delete. `table_of` describes a record's table, if that is known yet.
pub(in crate::sink) fn pair<'a>(
    rows: &mut [Row],
    records: &[SinkRecord],
    table_of: impl Fn(&SinkRecord) -> Option<&'a Table>,
) {
    let mut lookahead = None;
    for row in rows.iter_mut().filter(|row| row.shape.operation == Operation::Delete) {
        let Some(delete) = change::delete_event(records, row.record) else { continue };
        let (event, dependencies) = (&records[delete].record, &row.table.dependencies);
        // Debezium does not mark the deletes of a partitioned table, so the copy's layout counts too.
        let is_partitioned =
            || dependencies.is_partition || event.headers.iter().any(headers::is_partitioned);
        if let Some(create) = change::key_change_end(records, delete) {
            row.partner = Partner::At(create);
        } else if dependencies.has_delete_action && is_partitioned() {
            let lookahead =
                lookahead.get_or_insert_with(|| Lookahead::new(records, delete, &table_of));
            row.partner = lookahead.partner(&row.table, delete);
        }
    }
}

/// An index of the records from the first delete that may be a move.
struct Lookahead<'a> {
    records: &'a [SinkRecord],
    /// The transaction, the table's [`root`] if it is known, and the index of each insert.
    inserts: BTreeSet<(i64, Option<i64>, usize)>,
    /// The last transaction of each Kafka partition.
    last_transactions: BTreeMap<&'a Partition, i64>,
    /// The index from which all events belong to one transaction.
    tail: usize,
}

impl<'a> Lookahead<'a> {
    fn new<'t>(
        records: &'a [SinkRecord],
        start: usize,
        table_of: &impl Fn(&SinkRecord) -> Option<&'t Table>,
    ) -> Self {
        let (mut inserts, mut last_transactions) = (BTreeSet::new(), BTreeMap::new());
        let (mut tail, mut previous) = (start, None);
        for (index, next) in records.iter().enumerate().skip(start) {
            let Some(transaction) = change::transaction(&next.record) else { continue };
            if previous.replace(transaction) != Some(transaction) {
                tail = index;
            }
            last_transactions.insert(&next.origin.partition, transaction);
            if change::postgres_op(&next.record) == Some("c") {
                inserts.insert((transaction, table_of(next).map(root), index));
            }
        }
        Self { records, inserts, last_transactions, tail }
    }

    fn partner(&self, table: &Table, delete: usize) -> Partner {
        let SinkRecord { origin, record } = &self.records[delete];
        let Some(transaction) = change::postgres_op(record).and(change::transaction(record)) else {
            return Partner::None;
        };
        let next_insert = |root: Option<i64>| {
            let later = (transaction, root, delete)..(transaction, root, usize::MAX);
            self.inserts.range(later).next().map(|(.., index)| *index)
        };
        // A table without a description may be another partition.
        if let Some(insert) = [Some(root(table)), None].into_iter().filter_map(next_insert).min() {
            Partner::At(insert)
        } else if self.last_transactions.get(&origin.partition) != Some(&transaction) {
            Partner::None
        } else if delete >= self.tail && self.records.len() <= delete + MAX_WAIT_RECORDS {
            Partner::Undecided
        } else {
            Partner::Overdue
        }
    }
}

/// Identifies a table together with its partitions.
pub(super) fn root(table: &Table) -> i64 {
    table.dependencies.root.unwrap_or(table.id)
}

/// The position of the first row that waits for more records. A move whose halves enclose an
/// undecided delete waits too, because that delete may be the event of one of its children.
pub(in crate::sink) fn first_waiting(rows: &[Row]) -> Option<usize> {
    let undecided = rows.iter().position(|row| row.partner == Partner::Undecided)?;
    let encloses =
        |row: &Row| matches!(row.partner, Partner::At(insert) if insert > rows[undecided].record);
    Some(rows[..undecided].iter().position(encloses).unwrap_or(undecided))
}

/// Orders `rows` so that each delete of a move follows the rows that it does not affect. Those
/// include the events that delete or update its children.
pub(in crate::sink) fn postpone<'a>(rows: &'a [Row], records: &[SinkRecord]) -> Vec<&'a Row> {
    let (mut ordered, mut postponed) = (Vec::with_capacity(rows.len()), Vec::new());
    for row in rows {
        let is_moved = row.shape.operation == Operation::Delete && has_actions(row, records);
        if !may_overtake(row, is_moved, &postponed) {
            // A cascade deletes the children after their parents, and they must be written before.
            ordered.extend(postponed.drain(..).rev());
        }
        if is_moved { &mut postponed } else { &mut ordered }.push(row);
    }
    ordered.extend(postponed.into_iter().rev());
    ordered
}

/// Whether `row` may be written before the earlier `deletes`. `is_moved` shows that it is such a delete too.
fn may_overtake(row: &Row, is_moved: bool, deletes: &[&Row]) -> bool {
    let is_same_table = |delete: &&Row| root(&delete.table) == root(&row.table);
    if deletes.last().is_none_or(|delete| delete.transaction != row.transaction) {
        return false;
    }
    match row.shape.operation {
        Operation::Truncate => false,
        Operation::Delete if deletes.iter().any(is_same_table) => is_moved,
        // The delete of a parent would reach the postponed rows, or they would prevent it.
        Operation::Delete => {
            let is_child = deletes.iter().any(|delete| refers_to(&row.table, &delete.table));
            let is_parent = deletes.iter().any(|delete| refers_to(&delete.table, &row.table));
            is_child && !is_parent || !row.table.dependencies.has_foreign_key
        }
        Operation::ChangeKey => !deletes.iter().any(is_same_table),
        _ => deletes.iter().all(|delete| !is_same_table(delete) || has_other_key(row, delete)),
    }
}

/// Whether an `ON DELETE` action of `parent` reaches `child`.
fn refers_to(child: &Table, parent: &Table) -> bool {
    parent.dependencies.referring_tables.iter().any(|id| [child.id, root(child)].contains(id))
}

/// Whether two rows of a table certainly have different keys. Partitions may order their columns differently.
fn has_other_key(first: &Row, second: &Row) -> bool {
    let [first_names, second_names] = [first, second]
        .map(|row| row.key_columns().iter().map(move |index| &row.table.columns[*index].sql));
    first.shape.has_exact_key
        && second.shape.has_exact_key
        && first_names.eq(second_names)
        && first.key() != second.key()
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
pub(super) fn is_key_change(row: &Row, records: &[SinkRecord]) -> bool {
    change::delete_event(records, row.first_record)
        .is_some_and(|delete| change::starts_key_change(&records[delete].record))
}

/// Where to divide rejected rows of one source transaction: close to the middle, but if possible not
/// between a delete and its partner.
pub(in crate::sink) fn split(rows: &[Row], tolerates_errors: bool) -> Option<usize> {
    let mut last_partner = None;
    let is_between_moves = |at: &usize| {
        if let Partner::At(partner) = rows[at - 1].partner {
            last_partner = last_partner.max(Some(partner));
        }
        last_partner < Some(rows[*at].first_record)
    };
    let (middle, last) = (rows.len() / 2, rows.len() - 1);
    let between = (1..rows.len()).filter(is_between_moves).min_by_key(|at| at.abs_diff(middle));
    // Skipping only one half of a move would lose or duplicate its row.
    if between.is_some() || tolerates_errors || last == 0 {
        return between;
    }
    // Without the events of its children, the delete would be blamed for a bad insert.
    Some(if rows[0].partner == Partner::At(rows[last].record) { last } else { middle })
}
