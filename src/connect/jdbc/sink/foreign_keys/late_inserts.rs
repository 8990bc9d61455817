//! Detects a [move](moves) whose insert arrives after the sink has stopped waiting for it.
//!
//! The sink cannot hold a bulk delete until its transaction ends, and the last transaction of a topic
//! shows no end. Such a delete therefore causes its `ON DELETE` actions. If they reach rows, a note in
//! the progress table has the source transaction, and a later insert of that transaction is a problem.
//!
//! Invariant: the note commits with the delete, so a restart hides no such insert.

use std::collections::{BTreeMap, BTreeSet};

use ottla_connect_api::{Result, SinkRecord};

use super::moves;
use crate::{
    session::Session,
    sink::{
        change,
        problems::Found,
        progress::{Note, Progress},
        row::Row,
        statement::{Count, Statement},
        table::Table,
    },
};

/// Adds a problem for each table that `rows` insert into in its noted transaction. Precedes [`note`],
/// because an insert before the delete is no part of its move.
pub(in crate::sink) async fn check(
    client: &Session,
    progress: &Progress,
    rows: &[Row],
    records: &[SinkRecord],
    problems: &mut Found,
) -> Result<()> {
    let mut inserts = BTreeMap::<i64, (&Table, BTreeSet<i64>)>::new();
    for row in rows.iter().filter(|row| row.table.dependencies.has_delete_action) {
        if change::postgres_op(&records[row.record].record) == Some("c") {
            let (_, transactions) =
                inserts.entry(row.table.id).or_insert((&*row.table, BTreeSet::new()));
            transactions.extend(row.transaction);
        }
    }
    for (table, transactions) in inserts.into_values() {
        let noted = progress.note(client, &note_name(table)).await?;
        if noted.is_some_and(|(_, transaction)| transactions.contains(&transaction)) {
            let message = format!(
                "a delete from the partitioned table {} has removed or changed the rows that referred \
                 to it, and then its source transaction inserted a row. If the source only moved the \
                 row to another partition, those rows are wrong; copy the tables of the foreign keys \
                 {} again",
                table.name,
                table.dependencies.actions.join(", ")
            );
            problems.insert(format!("cascade {}", table.name), message);
        }
    }
    Ok(())
}

/// Notes, in the current transaction, the deletes whose actions reached rows before their source
/// transaction had ended. `counts` has the result of each statement.
pub(in crate::sink) async fn note(
    client: &Session,
    progress: &Progress,
    statements: &[Statement<'_>],
    counts: &[u64],
    records: &[SinkRecord],
) -> Result<()> {
    let mut notes = BTreeMap::new();
    for (statement, count) in statements.iter().zip(counts) {
        let row = statement.rows[0];
        if statement.count == Count::Cascaded
            && *count > 0
            && let Some(number) = row.transaction
        {
            let note = Note::new(&records[row.record].origin.partition, note_name(&row.table));
            notes.insert(moves::root(&row.table), Note { number, ..note });
        }
    }
    progress.store_notes(client, &Vec::from_iter(notes.into_values())).await
}

/// A stored format. The note's number is the ID of the source transaction.
fn note_name(table: &Table) -> String {
    format!("cascade:{}", moves::root(table))
}
