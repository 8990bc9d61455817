//! Orders a source transaction so that the events of the children precede the deletes of their
//! parents, whose `ON DELETE` actions then reach none of those rows. No I/O.
//!
//! Invariant: the events of one key keep their order.

use std::collections::BTreeSet;

use ottla_connect_api::SinkRecord;

use super::actions::{self, Event};
use crate::sink::{change, options::Operation, row::Row};

/// The postponed deletes of a table and its partitions.
struct Deletes<'a> {
    /// Not empty.
    rows: Vec<&'a Row>,
    /// `None` if their text does not identify the rows.
    keys: Option<BTreeSet<&'a [Option<String>]>>,
}

impl<'a> Deletes<'a> {
    fn add(&mut self, row: &'a Row) {
        self.rows.push(row);
        self.keys.take_if(|_| !is_comparable(row, self.rows[0]));
        if let Some(keys) = &mut self.keys {
            keys.insert(row.key());
        }
    }

    /// Whether `row`, which is later in the source, may be written first.
    fn may_follow(&self, row: &Row) -> bool {
        let first = self.rows[0];
        let has_other_key = || {
            is_comparable(row, first)
                && self.keys.as_ref().is_some_and(|it| !it.contains(row.key()))
        };
        let may_displace = actions::may_change_keys(row)
            && actions::has_inherited_key(first)
            && !row.table.refers_to(&first.table);
        row.shape.operation != Operation::Truncate
            && !may_displace
            && (row.table.root() != first.table.root() || has_other_key())
    }
}

/// Whether the two rows of a table are different if their keys' text is. Partitions may order their
/// columns differently.
fn is_comparable(first: &Row, second: &Row) -> bool {
    let [first_names, second_names] = [first, second]
        .map(|row| row.key_columns().iter().map(move |index| &row.table.columns[*index].sql));
    first.shape.has_exact_key && second.shape.has_exact_key && first_names.eq(second_names)
}

/// Whether [`postpone`] can keep an `ON DELETE` action from reaching a row.
pub(in crate::sink) fn may_help(rows: &[Row]) -> bool {
    let has_action = |row: &Row| row.table.dependencies.has_delete_action;
    rows.len() > 1 && rows.iter().any(|row| has_action(row) && is_postponed(row))
}

/// MySQL has no events for the rows that a delete reaches, so its deletes keep their place.
fn is_postponed(row: &Row) -> bool {
    !row.table.dependencies.referrers.is_empty() && row.event == Some(Event::Delete)
}

/// Returns the rows with each delete of a parent as late as possible in its source transaction.
pub(in crate::sink) fn postpone<'a>(rows: &'a [Row], records: &[SinkRecord]) -> Vec<&'a Row> {
    let (mut ordered, mut postponed) = (Vec::with_capacity(rows.len()), Vec::<Deletes<'_>>::new());
    for (at, row) in rows.iter().enumerate() {
        if at > 0 && rows[at - 1].transaction != row.transaction {
            release(&mut postponed, &mut ordered);
        }
        if is_postponed(row) {
            let root = row.table.root();
            let known = postponed.iter().position(|it| it.rows[0].table.root() == root);
            let index = known.unwrap_or_else(|| {
                postponed.push(Deletes { rows: Vec::new(), keys: Some(BTreeSet::new()) });
                postponed.len() - 1
            });
            postponed[index].add(row);
        } else if at > 0 && change::delete_event(records, row.record) == Some(rows[at - 1].record) {
            // A tombstone repeats its delete event.
        } else {
            if !postponed.iter().all(|deletes| deletes.may_follow(row)) {
                release(&mut postponed, &mut ordered);
            }
            ordered.push(row);
        }
    }
    release(&mut postponed, &mut ordered);
    ordered
}

/// Moves the deletes to `ordered`, children first. Within a table, a cascade logs them last.
fn release<'a>(postponed: &mut Vec<Deletes<'a>>, ordered: &mut Vec<&'a Row>) {
    while let Some(last) = postponed.len().checked_sub(1) {
        let table = |index: usize| &postponed[index].rows[0].table;
        let is_parent =
            |at: usize| (0..=last).any(|other| other != at && table(other).refers_to(table(at)));
        let next = (0..=last).rfind(|at| !is_parent(*at)).unwrap_or(last);
        ordered.extend(postponed.remove(next).rows.into_iter().rev());
    }
}
