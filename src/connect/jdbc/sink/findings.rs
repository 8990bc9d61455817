//! Finds the records that a transaction skips, and what may make a table differ from its
//! source. No I/O.

use std::collections::{BTreeMap, BTreeSet};

use ottla_client::Partition;
use ottla_connect_api::{Report, SinkRecord};

use super::{
    change,
    foreign_keys::integrity,
    options::{Operation, Options},
    problems::Found,
    row::Row,
    statement::{Count, Statement},
    table::Table,
};

/// The findings of one transaction.
#[derive(Default)]
pub(super) struct Findings {
    pub(super) problems: Found,
    /// The keys of the problems that the transaction has repaired.
    pub(super) repaired: BTreeSet<String>,
    skipped: BTreeMap<&'static str, u64>,
}

impl Findings {
    /// Adds the counts, once the transaction has committed.
    pub(super) fn count(&self, report: &Report) {
        self.skipped.iter().for_each(|(reason, count)| report.add_skipped(reason, *count));
    }

    fn skip(&mut self, reason: &'static str, count: u64) {
        *self.skipped.entry(reason).or_default() += count;
    }
}

/// What earlier transactions have shown.
#[derive(Default)]
pub(super) struct Inspector {
    /// The first partition that wrote to each side of a foreign key with an action.
    by_action: BTreeMap<String, Partition>,
    /// The first partition that wrote to each table, and whether another one has.
    by_table: BTreeMap<i64, (Partition, bool)>,
    truncated: BTreeSet<i64>,
    /// The table and the key of the last delete, which its tombstone repeats.
    last_delete: Option<(i64, Vec<Option<String>>)>,
    /// Whether a repair had reordered the last row of a copy.
    pub(super) was_reordered: bool,
}

impl Inspector {
    pub(super) fn note_rows(
        &mut self,
        rows: &[Row],
        records: &[SinkRecord],
        options: &Options,
        found: &mut Findings,
    ) {
        let partition = |row: &Row| &records[row.record].origin.partition;
        let is_alike = |a: &Row, b: &Row| a.table.id == b.table.id && partition(a) == partition(b);
        for run in rows.chunk_by(is_alike) {
            if run.iter().any(|row| row.shape.operation == Operation::Truncate) {
                self.truncated.insert(run[0].table.id);
                // The rows that lacked a value are gone.
                found.repaired.extend(run[0].table.column_problems());
            }
            self.check_order(&run[0].table, partition(&run[0]), options, found);
        }
    }

    /// Partitions have no common order, which cascades and truncates need.
    fn check_order(
        &mut self,
        table: &Table,
        partition: &Partition,
        options: &Options,
        found: &mut Findings,
    ) {
        const ADVICE: &str = "route the records to one topic with one partition";
        // Another task may have the other partitions.
        let is_divided = options.has_several_tasks && partition.partition > 0;
        let has_other_topics = options.has_several_tasks && options.has_several_topics;
        for action in table.dependencies.actions.iter().filter(|_| options.deletes) {
            let first = self.by_action.entry(action.clone()).or_insert_with(|| partition.clone());
            if first != partition || is_divided || has_other_topics {
                let disable = integrity::how_to_disable(options);
                let message = format!(
                    "the foreign key {action} has an ON DELETE action, but table {} receives \
                     records in several partitions, so a delete can remove or change rows that \
                     should stay; {ADVICE}, or {disable}",
                    table.name
                );
                found.problems.insert(format!("order {action}"), message);
            }
        }
        let (first, has_several) =
            self.by_table.entry(table.id).or_insert_with(|| (partition.clone(), false));
        *has_several |= first != partition || is_divided;
        if *has_several && self.truncated.contains(&table.id) {
            let message = format!(
                "table {} was truncated, but receives records in several partitions, so it may \
                 lack newer rows or have older ones; {ADVICE}, and copy it again. For a capture with \
                 ottla.exact.copy, 'ottla connect resync' replaces the table",
                table.name
            );
            found.problems.insert(format!("truncate {}", table.name), message);
        }
    }

    /// `count` is the number of rows that the statement affected.
    pub(super) fn note_count(
        &mut self,
        statement: &Statement<'_>,
        count: u64,
        records: &[SinkRecord],
        found: &mut Findings,
    ) {
        let row = statement.rows[0];
        let (table, name, shape) = (&row.table, &row.table.name, &row.shape);
        let missing = (statement.rows.len() as u64).saturating_sub(count);
        let last_delete = self.last_delete.take();
        let is_restored = || {
            statement.rows.iter().all(|row| change::awaits_snapshot(&records[row.record].record))
        };
        match statement.count {
            Count::Stored => found.skip("discarded_by_table", missing),
            Count::Found => found.skip("missing_row", missing),
            Count::Existing => found.skip("superseded", missing),
            Count::Deleted if table.dependencies.has_policies => {
                self.last_delete = Some((table.id, row.key().to_vec()));
                if missing > 0 && last_delete != self.last_delete {
                    found.skip("missing_row", missing);
                    let message = format!(
                        "a delete found no row in table {name}, whose row-level security may hide \
                         it; check the policies, or give the user BYPASSRLS"
                    );
                    found.problems.insert(format!("policy {name}"), message);
                }
            }
            Count::Collated if count > 0 => {
                let message = format!(
                    "table {name} took keys that differ in case, accents or trailing spaces for one \
                     row. If the source tells them apart, rows are lost; give the key the collation \
                     utf8mb4_0900_bin, or utf8mb4_nopad_bin in MariaDB, and write those records again"
                );
                found.problems.insert(format!("collation {name}"), message);
            }
            Count::Inserted if count > 0 && shape.checks_cascade && !is_restored() => {
                let message = format!(
                    "an update found no row in table {name}. If ON DELETE CASCADE removed it, the \
                     rows that referred to it are lost or changed too; compare the tables of the \
                     foreign keys {} with their source",
                    table.dependencies.actions.join(", ")
                );
                found.problems.insert(format!("cascade {name}"), message);
            }
            _ => {}
        }
    }
}
