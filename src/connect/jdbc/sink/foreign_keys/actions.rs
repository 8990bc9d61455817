//! Verifies the copy's referential actions against the source's events. No I/O.
//!
//! PostgreSQL runs a statement's actions after all of its rows, and logs their results as events. The
//! copy runs its own after each event, so they can reach a row that the source changes first. Each row
//! that they reach must have a later event in the same transaction, which the [balance](super::balance)
//! shows. That event corrects the row's values, which is not enough if an action has deleted the row or
//! changed its key. So [`Probe`]s check what those events find:
//!
//! - An update or a key change must find its row. An update [need not](without_inserts) if the row's
//!   delete follows, as when one delete reaches a row by both `SET NULL` and `CASCADE`.
//! - A key change may find the row under its new key. The old key may then belong to another row.
//! - An insert into a partitioned table may complete a move, whose delete must not have reached a row.
//!
//! An action that cannot be verified must reach no row. That applies if the destination does not count
//! its rows, and during a repair, which takes events out of their transactions.
//!
//! Invariant: once an action has reached a row, the rows commit only with the end of their source
//! transaction. MySQL runs its actions row by row, as the copy does, so its events need no verification.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt::Display,
    hash::{DefaultHasher, Hash as _, Hasher as _},
    sync::Arc,
};

use ottla_connect_api::{Error, SinkRecord, headers};

use super::{
    balance::{Balances, Counters, Reading},
    dependencies::Referrer,
};
use crate::{
    session::{Cause, Fault},
    sink::{
        change::{self, Reordered},
        options::{CASCADE_TABLES, Operation},
        problems::Found,
        row::Row,
        statement::{Count, Statement},
        table::Table,
    },
};

/// The most rows of one transaction that an update has not found, and whose deletes are still to come.
const MAX_AWAITED_DELETES: usize = 100_000;
const MISSED_UPDATE: &str =
    "an action has deleted a row or changed its key before the source updated it";

/// A query that precedes the write of one row.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::sink) enum Probe {
    /// Selects the row if its `ON DELETE` actions would reach another, which they must not.
    Forbidden,
    /// The same, but they may.
    Cascades { may_be_move: bool },
    /// Selects the row if those of its `ON UPDATE` actions that can, or cannot, change a key reach another.
    Propagates { to_keys: bool },
    /// Selects a row that a repair has reordered if its actions would reach another, which they must not.
    Reordered,
    /// The same for a destination without counters. The tables that follow without events are exempt.
    Uncounted,
    /// Selects the row if its actions would reach such a table, which suspended ones cannot.
    Followed,
    /// Selects those of several rows that this transaction has not written. Their events are no result
    /// of an action.
    Untouched,
    /// Selects the rows with its key, and with a key change's old key.
    Finds(Event),
    /// Only marks the event of a child, which shows that the source's statement has ended.
    FollowsParent,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::sink) enum Event {
    Insert,
    Update,
    /// A key change that an action of the copy may have made already.
    Echo,
    Delete,
}

/// What the `ON DELETE` actions of a row may do.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(in crate::sink) enum Cascade {
    /// No action runs, not even `ON UPDATE`.
    Suspended,
    /// The row is postponed, so it follows the events that would verify its actions.
    Forbidden,
    /// The row is postponed to the end of its transaction, where only rows without events refer to it.
    Last,
    InOrder,
}

/// What the copy's actions have done in the latest source transaction.
#[derive(Clone, Default)]
#[expect(clippy::struct_excessive_bools, reason = "independent facts about a transaction")]
pub(in crate::sink) struct Effects {
    pub(in crate::sink) transaction: Option<i64>,
    has_cascaded: bool,
    has_propagated: bool,
    has_changed_keys: bool,
    /// The partitioned tables whose deletes have reached rows, by their roots.
    moved: BTreeMap<i64, Arc<Table>>,
    /// The roots that the planned rows insert into. A postponed delete follows the insert of its move.
    inserted: BTreeSet<i64>,
    balances: Balances,
    /// The rows that an update has not found and that the source must still delete, by [`row_hash`].
    awaited_deletes: BTreeMap<u64, Arc<Table>>,
    /// Whether the sink has stopped waiting for the transaction. A failed check is then a problem.
    is_committed: bool,
    pub(in crate::sink) problems: Found,
}

impl Effects {
    /// Whether an action has reached a row.
    pub(in crate::sink) const fn has_acted(&self) -> bool {
        self.has_cascaded || self.has_propagated || self.has_changed_keys
    }

    /// Whether the rest of the transaction can still show that an action was wrong.
    pub(in crate::sink) fn awaits_events(&self) -> bool {
        self.has_cascaded
            || self.has_changed_keys
            || self.has_propagated && self.balances.without_events().is_some()
    }

    pub(in crate::sink) fn set_committed(&mut self) {
        self.is_committed = self.awaits_events();
    }

    /// Returns the probes of `row`, and assumes that its actions reach rows. So the caller plans with
    /// one clone, and [checks](Self::check) the results with another. `is_divided` shows that the
    /// transaction spans several batches, so that no other order can be tried.
    pub(in crate::sink) fn plan(
        &mut self,
        row: &Row,
        records: &[SinkRecord],
        cascade: Cascade,
        is_divided: bool,
        is_counted: bool,
    ) -> Vec<Probe> {
        let (record, found) = (&records[row.record].record, &row.table.dependencies);
        let mut probes = Vec::new();
        if !found.has_foreign_key {
            return probes;
        }
        let is_active = cascade != Cascade::Suspended;
        if is_active && changes_key_by_delete(row, records) {
            probes.push(Probe::Forbidden);
        }
        let Some(mut event) = row.event else { return probes };
        if self.transaction != row.transaction {
            *self = Self { transaction: row.transaction, ..Self::default() };
        }
        if event == Event::Update && self.has_changed_keys && follows_parent_key(row) {
            event = Event::Echo;
        }
        if is_divided && event != Event::Insert && self.confirm_deletes(row) {
            probes.push(Probe::FollowsParent);
        }
        let is_checked = match event {
            Event::Insert => self.completes_move(row),
            Event::Update if row.may_be_deleted => true,
            Event::Update => self.must_find(row) && !change::awaits_snapshot(record),
            Event::Echo => self.may_be_displaced(row),
            Event::Delete => false,
        };
        probes.extend(is_checked.then_some(Probe::Finds(event)));
        self.inserted.extend((event == Event::Insert).then(|| row.table.root()));
        if !needs_verification(row) {
            return probes;
        }
        if !is_active {
            probes.push(Probe::Followed);
            return probes;
        }
        if is_unverifiable(event, change::reordered(record)) {
            probes.push(Probe::Reordered);
            return probes;
        }
        probes.extend((!is_counted).then_some(Probe::Uncounted));
        if event == Event::Delete {
            // Debezium does not mark the deletes of a partitioned table, so the copy's layout counts too.
            let may_be_move =
                found.is_partition || record.headers.iter().any(headers::is_partitioned);
            let is_move = may_be_move && self.inserted.contains(&row.table.root());
            if cascade == Cascade::Forbidden || cascade == Cascade::Last && is_move {
                probes.push(Probe::Forbidden);
            } else {
                self.note_cascade(row, may_be_move);
                probes.push(Probe::Cascades { may_be_move });
            }
        } else {
            self.has_changed_keys |= may_change_keys(row);
            for to_keys in [false, true] {
                let is_such = |key: &Referrer| key.has_update_action && key.is_in_key == to_keys;
                let has_such = found.referrers.iter().any(is_such);
                probes.extend(has_such.then_some(Probe::Propagates { to_keys }));
            }
        }
        probes
    }

    /// Receives the row count of each statement, in order. Fails if the transaction must be rolled back.
    pub(in crate::sink) fn check(
        &mut self,
        statement: &Statement<'_>,
        count: u64,
    ) -> Result<u64, Fault> {
        if statement.count == Count::Deleted && !self.awaited_deletes.is_empty() {
            for row in statement.rows.iter().filter(|row| row.transaction == self.transaction) {
                self.awaited_deletes.remove(&row_hash(row));
            }
        }
        let Count::Probe(probe) = statement.count else { return Ok(count) };
        let row = statement.rows[0];
        self.enter(row.transaction)?;
        match (probe, count) {
            (Probe::Forbidden, 1..) => {
                let message = "deleting the row would remove or change the rows that refer to it, by \
                               an ON DELETE action";
                return Err(Fault { error: Error::data(message), cause: Cause::DeleteAction });
            }
            (Probe::Reordered, 1..) => {
                let error = Error::fatal(format!(
                    "the capture has withheld a table's changes for a repair, so the referential \
                     actions of table {} could change rows that should stay",
                    row.table.name
                ));
                return Err(Fault { error, cause: Cause::WrongAction });
            }
            (Probe::Uncounted, 1..) => return Err(without_events(&children(row))),
            (Probe::Followed, 1..) => {
                let error = Error::fatal(format!(
                    "the source transaction needs suspended foreign keys, so the rows of {}, which \
                     {CASCADE_TABLES} lists, would not follow their parent in table {}. Correct those \
                     rows yourself after the next step",
                    children(row),
                    row.table.name
                ));
                return Err(Fault { error, cause: Cause::WrongAction });
            }
            (Probe::Untouched, _) => self.balances.add_untouched(row.table.root(), count),
            (Probe::Cascades { may_be_move }, 1..) => self.note_cascade(row, may_be_move),
            (Probe::Propagates { to_keys: false }, 1..) => self.has_propagated = true,
            (Probe::Propagates { to_keys: true }, 1..) => self.has_changed_keys = true,
            (Probe::FollowsParent, _) => _ = self.confirm_deletes(row),
            (Probe::Finds(Event::Insert), _) if self.completes_move(row) => self.reject(
                &row.table.name,
                "an ON DELETE action has run, but an insert follows in the same transaction, so the \
                 source may only have moved the row to another partition",
            )?,
            (Probe::Finds(Event::Update), 0) if row.may_be_deleted => self.await_delete(row)?,
            (Probe::Finds(Event::Update | Event::Echo), 0) if self.must_find(row) => {
                self.reject(&row.table.name, MISSED_UPDATE)?;
            }
            (Probe::Finds(Event::Echo), 2..) if !self.has_changed_keys => {
                self.reject(&row.table.name, "both keys of a key change have a row")?;
            }
            _ => {}
        }
        Ok(count)
    }

    /// Receives the counters before or after the span that has the rows of `statement`.
    pub(in crate::sink) fn check_counters(
        &mut self,
        statement: &Statement<'_>,
        counters: &Counters,
        reading: &Reading,
    ) -> Result<(), Fault> {
        if statement.count == Count::AfterSpan {
            self.balances.end(counters, reading, statement.rows);
            return Ok(());
        }
        self.enter(statement.rows[0].transaction)?;
        if !self.has_acted() {
            self.balances = Balances::default();
        }
        self.balances.start(counters, reading);
        Ok(())
    }

    /// Precedes a row of `transaction`, which may show that the previous one has ended.
    pub(in crate::sink) fn enter(&mut self, transaction: Option<i64>) -> Result<(), Fault> {
        if self.transaction != transaction {
            self.finish()?;
            let problems = std::mem::take(&mut self.problems);
            *self = Self { transaction, problems, ..Self::default() };
        }
        Ok(())
    }

    /// Follows the last row of the transaction.
    pub(in crate::sink) fn finish(&mut self) -> Result<(), Fault> {
        if let Some((_, table)) = std::mem::take(&mut self.awaited_deletes).pop_first() {
            self.reject(&table.name, MISSED_UPDATE)?;
        }
        let balances = std::mem::take(&mut self.balances);
        if let Some(table) = balances.with_surplus().filter(|_| self.has_changed_keys) {
            self.reject(&table, "an action has changed a key before the source deleted that row")?;
        }
        match balances.without_events().filter(|_| self.has_acted()) {
            Some(table) => Err(without_events(&format!("table {table}"))),
            None => Ok(()),
        }
    }

    fn reject(&mut self, name: &dyn Display, reason: &str) -> Result<(), Fault> {
        if self.is_committed {
            let message = format!(
                "a source transaction continued after the sink had stopped waiting for it. In table \
                 {name}, {reason}. Copy that table again, and those that refer to it"
            );
            self.problems.insert(format!("cascade {name}"), message);
            return Ok(());
        }
        let error = Error::fatal(format!(
            "the copy's referential actions would change other rows than the source's did: in table \
             {name}, {reason}"
        ));
        Err(Fault { error, cause: Cause::WrongAction })
    }

    fn await_delete(&mut self, row: &Row) -> Result<(), Fault> {
        if !self.has_cascaded
            || self.may_be_displaced(row)
            || self.awaited_deletes.len() >= MAX_AWAITED_DELETES
        {
            return self.reject(&row.table.name, MISSED_UPDATE);
        }
        self.awaited_deletes.insert(row_hash(row), Arc::clone(&row.table));
        Ok(())
    }

    fn note_cascade(&mut self, row: &Row, may_be_move: bool) {
        self.has_cascaded = true;
        self.has_changed_keys |= row.table.dependencies.delete_changes_keys;
        if may_be_move {
            self.moved.insert(row.table.root(), Arc::clone(&row.table));
        }
    }

    /// Takes the deletes from the parents of `row` for real ones. Returns whether there were any.
    fn confirm_deletes(&mut self, row: &Row) -> bool {
        self.moved.extract_if(.., |_, parent| row.table.refers_to(parent)).count() > 0
    }

    fn completes_move(&self, row: &Row) -> bool {
        self.moved.contains_key(&row.table.root())
    }

    /// Whether an action may have given the row another key.
    fn may_be_displaced(&self, row: &Row) -> bool {
        self.has_changed_keys && has_inherited_key(row)
    }

    /// Whether an action may have removed the row from its key, and inserting it would not restore all.
    fn must_find(&self, row: &Row) -> bool {
        let Row { table, shape, .. } = row;
        let is_restorable = !table.dependencies.has_delete_action
            && shape.operation != Operation::Update
            && table.columns_besides(&shape.columns).next().is_none();
        self.may_be_displaced(row)
            || self.has_cascaded && table.dependencies.is_deleted_by_cascade && !is_restorable
    }
}

/// The rejection of a transaction whose actions reach rows of `tables` that its events do not change.
pub(super) fn without_events(tables: &str) -> Fault {
    let error = Error::fatal(format!(
        "the copy's referential actions would delete or change rows of {tables} that have no event in \
         the source transaction. The source may have kept them because its foreign keys were disabled or \
         dropped, or the rest of the transaction may be late. If that table is not captured and should \
         follow its parent, add it to {CASCADE_TABLES}"
    ));
    Fault { error, cause: Cause::WrongAction }
}

/// Names the tables that the actions of `row` can reach directly.
fn children(row: &Row) -> String {
    let has_action = |key: &&Referrer| key.has_delete_action || key.has_update_action;
    let keys = row.table.dependencies.referrers.iter().filter(has_action);
    let names: BTreeSet<_> = keys.map(|key| &*key.child_name).collect();
    format!("table {}", Vec::from_iter(names).join(" or "))
}

fn row_hash(row: &Row) -> u64 {
    let mut hasher = DefaultHasher::new();
    (row.table.root(), row.key()).hash(&mut hasher);
    hasher.finish()
}

/// Returns the rows of one source transaction with updates that insert no row which a cascade has
/// deleted. The delete of such a row must follow instead. `None` if that makes no difference.
pub(in crate::sink) fn without_inserts(rows: &[Row], effects: &Effects) -> Option<Vec<Row>> {
    let may_be_deleted = |row: &Row| {
        row.table.dependencies.is_deleted_by_cascade
            && matches!(row.shape.operation, Operation::Upsert | Operation::Update)
            && row.event == Some(Event::Update)
    };
    let may_cascade = effects.has_cascaded && effects.transaction == rows[0].transaction
        || rows.iter().any(needs_verification);
    let convert = |row: &Row| {
        let mut converted = Row { may_be_deleted: may_be_deleted(row), ..row.clone() };
        if converted.may_be_deleted {
            converted.shape.operation = Operation::Update;
        }
        converted
    };
    (may_cascade && rows.iter().any(may_be_deleted)).then(|| rows.iter().map(convert).collect())
}

/// A delete can cascade through the old rows of a withheld table. A withheld change can also reach
/// rows that are newer than it.
fn is_unverifiable(event: Event, reordered: Option<Reordered>) -> bool {
    reordered.is_some_and(|reordered| event == Event::Delete || reordered != Reordered::Early)
}

/// Whether writing `row` can cause an action that later events must verify.
pub(in crate::sink) fn needs_verification(row: &Row) -> bool {
    match row.event {
        Some(Event::Delete) => row.table.dependencies.has_delete_action,
        Some(Event::Update | Event::Echo) => propagated(row).next().is_some(),
        Some(Event::Insert) | None => false,
    }
}

/// Whether the `ON UPDATE` actions of `row` can change the keys of other rows.
pub(super) fn may_change_keys(row: &Row) -> bool {
    row.table.dependencies.referrers.iter().any(Referrer::changes_keys)
        && propagated(row).next().is_some()
}

/// The positions of the values that `row` may change, and whose change causes an action.
pub(in crate::sink) fn propagated(row: &Row) -> impl Iterator<Item = usize> {
    let (length, key) = (row.shape.columns.len(), row.shape.key_len);
    let changed = match row.shape.operation {
        Operation::ChangeKey => 0..length - key,
        _ => key..length,
    };
    changed.filter(|at| is_among(row, *at, &row.table.dependencies.propagated))
}

/// Whether an action of a parent can change the key of `row`.
pub(super) fn has_inherited_key(row: &Row) -> bool {
    (0..row.shape.key_len).any(|at| is_among(row, at, &row.table.dependencies.inherited))
}

/// Whether `row` is a key change in only those columns that the actions of its parents set.
fn follows_parent_key(row: &Row) -> bool {
    let old = &row.values[row.values.len() - row.shape.key_len..];
    let is_explained = |at: usize| {
        row.values[at] == old[at] || is_among(row, at, &row.table.dependencies.inherited)
    };
    row.shape.operation == Operation::ChangeKey && (0..row.shape.key_len).all(is_explained)
}

fn is_among(row: &Row, position: usize, columns: &[String]) -> bool {
    let column = row.table.columns.get_index(row.shape.columns[position]);
    column.is_some_and(|(name, _)| columns.contains(name))
}

/// Whether writing `row` causes the `ON DELETE` actions of a row whose key has only changed. The other
/// half of the key change may be missing, or a bad record.
fn changes_key_by_delete(row: &Row, records: &[SinkRecord]) -> bool {
    let found = &row.table.dependencies;
    found.has_delete_action
        && match row.shape.operation {
            Operation::ChangeKey => row.has_fixed_key() || found.moves_by_delete,
            Operation::Delete => change::delete_event(records, row.record)
                .is_some_and(|delete| change::starts_key_change(&records[delete].record)),
            _ => false,
        }
}
