//! Converts the records of one `put` to rows, and divides them into [transactions](super::transaction).

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use ottla_connect_api::{Error, Result, SinkRecord};

use super::{
    change::{self, Change},
    evolution,
    findings::Inspector,
    foreign_keys::{
        actions,
        dependencies::Order,
        held,
        integrity::{self, Permission},
        reorder,
        uncommitted::Uncommitted,
    },
    options::{Operation, Options},
    problems::Problems,
    progress::Progress,
    repair::Stage,
    row::Row,
    table::{Catalog, Table, TableName},
    targets::Targets,
    transaction::{Abort, Checks, Rest},
    widening,
    writers::Noted,
};
use crate::{
    connection::{not_data, within},
    session::{Cause, Dialect, Session},
};

/// The limit for one transaction, or for taking locks.
pub(super) const TIMEOUT: Duration = Duration::from_secs(300);
/// The limit for widening columns or publishing a repair, which rewrite a table.
pub(super) const REWRITE_TIMEOUT: Duration = Duration::from_hours(6);
/// A transaction ends with the row that exceeds this size.
const MAX_BATCH_BYTES: usize = 16 << 20;
/// How often a batch is converted again because a table has changed.
const MAX_ATTEMPTS: usize = 10;

/// The records that cannot be stored, by their index.
pub(super) type Failures = Vec<(usize, Error)>;

/// Whether no later record may be written after one that has failed with `error`.
pub(super) const fn halts(error: &Error, tolerates_errors: bool) -> bool {
    !tolerates_errors || !matches!(error, Error::Data(_))
}

pub(super) struct Writer<'a> {
    pub(super) client: &'a Session,
    pub(super) catalog: &'a Catalog,
    pub(super) options: &'a Options,
    pub(super) progress: &'a mut Progress,
    pub(super) problems: &'a Problems,
    pub(super) targets: &'a mut Targets,
    pub(super) writers: &'a mut Noted,
    pub(super) inspector: &'a mut Inspector,
    pub(super) permission: &'a mut Permission,
    pub(super) uncommitted: &'a mut Uncommitted,
    /// The staging table that takes all records instead of their own table.
    pub(super) stage: Option<&'a Stage>,
    pub(super) records: &'a [SinkRecord],
    pub(super) tolerates_errors: bool,
    /// Whether the next `put` may have more records of the last source transaction.
    pub(super) may_continue: bool,
    /// Whether that transaction may be held until then.
    pub(super) may_wait: bool,
    pub(super) state: State,
}

/// Records are named by their index.
#[derive(Default)]
pub(super) struct State {
    /// By their configured names, with whether the sink may widen their columns.
    tables: BTreeMap<String, (Arc<Table>, bool)>,
    pub(super) failures: Failures,
    skipped: Vec<(usize, &'static str)>,
}

/// What a record becomes.
enum Converted {
    Row(Row),
    Skipped(&'static str),
    /// It alters its table, so the rows before it must be written first.
    Postponed,
}

/// The record at which a batch has stopped.
enum Stop {
    TableChanged(usize),
    Incomplete(usize),
}

impl Writer<'_> {
    /// Returns the records that cannot be stored, and the first one that must wait. If the last failure
    /// [`halts`], every record before it is written, and none after it.
    pub(super) async fn run(mut self) -> Result<(Failures, usize)> {
        let (mut next, mut attempts, tolerates_errors) = (0, 0, self.tolerates_errors);
        let is_halt = |(_, error): &(usize, Error)| halts(error, tolerates_errors);
        while next < self.records.len() && !self.state.failures.iter().any(is_halt) {
            if !self.commit_before(next).await? {
                break;
            }
            let (rows, end) = self.convert_batch(next).await?;
            let stop = self.write(&rows, end == self.records.len()).await?;
            let Some(Stop::TableChanged(at) | Stop::Incomplete(at)) = stop else {
                (next, attempts) = (end, 0);
                continue;
            };
            (next, attempts) = (at, attempts + 1);
            self.state.tables.clear();
            self.state.failures.retain(|(index, _)| *index < at);
            self.state.skipped.retain(|(index, _)| *index < at);
            if matches!(stop, Some(Stop::Incomplete(_))) {
                break;
            }
            if attempts > MAX_ATTEMPTS {
                return Err(Error::retriable("the definition of a table keeps changing"));
            }
        }
        let halt = self.state.failures.iter().filter(|it| is_halt(it)).map(|(at, _)| *at).min();
        self.commit_before(halt.unwrap_or(next)).await?;
        let State { mut failures, mut skipped, .. } = self.state;
        failures.sort_by_key(|(index, _)| *index);
        if let Some(at) = failures.iter().position(is_halt) {
            skipped.retain(|(index, _)| *index < failures[at].0);
            failures.truncate(at + 1);
            next = self.records.len();
        }
        for (_, reason) in skipped {
            self.problems.report.add_skipped(reason, 1);
        }
        Ok((failures, next))
    }

    /// Whether the records from `index` may include more of a source transaction.
    fn continues(&self, transaction: Option<i64>, index: usize) -> bool {
        let mut rest = self.records[index..].iter();
        transaction.is_some()
            && (rest.find_map(|next| change::continues(&next.record, transaction)))
                .unwrap_or(self.may_continue)
    }

    /// Commits the open transaction if its source transaction ends before the record at `index`.
    /// Returns false if that has failed.
    async fn commit_before(&mut self, index: usize) -> Result<bool> {
        if self.continues(self.uncommitted.transaction(), index) {
            return Ok(true);
        }
        match self.uncommitted.commit(self.client, self.catalog, self.options).await {
            Ok(()) => Ok(true),
            Err(error @ Error::Retriable(_)) => Err(error),
            Err(error) => {
                self.state.failures.push((index.min(self.records.len() - 1), error));
                Ok(false)
            }
        }
    }

    /// Converts the records of one batch, and returns the index after them.
    async fn convert_batch(&mut self, start: usize) -> Result<(Vec<Row>, usize)> {
        let (mut rows, mut bytes) = (Vec::<Row>::new(), 0);
        // The source transaction of the last row that is written in order.
        let mut ordered = None;
        let open = self.uncommitted.transaction();
        // The current source transaction, if it has actions to verify.
        let mut unverified = open;
        for index in start..self.records.len() {
            let (record, delete) =
                (&self.records[index].record, change::key_change_start(self.records, index));
            if open.is_some() && change::continues(record, open) == Some(false) {
                return Ok((rows, index));
            }
            let is_tombstone = record.value.value.is_null();
            let is_enclosed =
                is_tombstone || unverified.is_some() && change::is_interleaved_row(record);
            let continues = |last: &Row| {
                let is_same = last.transaction.is_some()
                    && (is_enclosed || change::transaction(record) == last.transaction);
                let operation = last.shape.operation;
                delete.is_some()
                    || is_tombstone && operation == Operation::Delete && last.record + 1 == index
                    || is_same && (operation == Operation::Truncate || last.transaction == ordered)
            };
            let is_full = rows.len() >= self.options.batch_size || bytes >= MAX_BATCH_BYTES;
            if is_full && (bytes >= 4 * MAX_BATCH_BYTES || !rows.last().is_some_and(continues)) {
                return Ok((rows, index));
            }
            let failed = |delete| self.state.failures.iter().rfind(|(at, _)| *at == delete);
            if let Some((_, error)) = delete.and_then(failed).cloned() {
                self.state.failures.push((index, error));
                continue;
            }
            let mut converted = self.convert(index, rows.is_empty()).await;
            if self.uncommitted.is_discarded() {
                let restart = "a table was created or altered within a source transaction, so the \
                               task restarts to write that transaction again";
                converted = Err(converted.map_or_else(not_data, |_| Error::retriable(restart)));
            }
            match converted {
                Ok(Converted::Row(mut row)) => {
                    if is_enclosed {
                        row.transaction = rows.last().map_or(open, |last| last.transaction);
                    }
                    let first = delete.and_then(|delete| {
                        rows.iter().rev().take(2).position(|row| row.record == delete)
                    });
                    if let Some(at) = first.map(|from_end| rows.len() - 1 - from_end)
                        && row.take_over(&rows[at], self.options.dialect())
                    {
                        rows.truncate(at);
                    }
                    if row.shape.order != Order::Free {
                        ordered = row.transaction;
                    }
                    if row.transaction != unverified {
                        let has_action = actions::needs_verification(&row);
                        unverified = row.transaction.filter(|_| has_action);
                    }
                    bytes += row.bytes();
                    rows.push(row);
                }
                Ok(Converted::Skipped(reason)) => self.state.skipped.push((index, reason)),
                Ok(Converted::Postponed) => return Ok((rows, index)),
                Err(error @ Error::Retriable(_)) => return Err(error),
                Err(error) => {
                    let is_last = halts(&error, self.tolerates_errors);
                    // A key change is skipped as a whole.
                    if let Some(delete) = delete.filter(|_| !is_last) {
                        let halves = rows.drain(rows.partition_point(|row| row.record < delete)..);
                        self.state.failures.extend(halves.map(|row| (row.record, error.clone())));
                    }
                    self.state.failures.push((index, error));
                    if is_last {
                        return Ok((rows, index));
                    }
                }
            }
        }
        Ok((rows, self.records.len()))
    }

    /// Converts a record, after creating or altering its table if the settings allow that.
    async fn convert(&mut self, index: usize, is_first: bool) -> Result<Converted> {
        let Self { client, catalog, options, records, .. } = *self;
        let change = match Change::new(&records[index], options)? {
            Ok(change) => change,
            Err(reason) => return Ok(Converted::Skipped(reason)),
        };
        let writes_row = !matches!(change.operation, Operation::Delete | Operation::Truncate);
        let (mut table, mut may_widen) = match self.state.tables.get(&change.table) {
            Some(known) => known.clone(),
            None => match within(TIMEOUT, self.find(index, &change, writes_row)).await? {
                Some(table) => self.remember(index, &change, table).await?,
                None => return Ok(Converted::Skipped("missing_table")),
            },
        };
        if change.operation != Operation::Delete
            && options.replaces_rows()
            && !self.writers.has(&change.table, &records[index], self.progress)
        {
            let (writer, report) = ((&*change.table, &records[index]), &self.problems.report);
            let admit =
                self.writers.admit(client, self.progress, writer, writes_row, options, report);
            within(TIMEOUT, admit).await?;
        }
        // A key change's delete event extends the table for the event that completes it.
        let partner = change::key_change_end(records, index).map(|end| &records[end]);
        let partner = partner.and_then(|record| Change::new(record, options).ok()?.ok());
        let widest = partner.as_ref().filter(|it| it.table == change.table).unwrap_or(&change);
        if (options.adds_columns || self.stage.is_some())
            && widest.cells.iter().any(|cell| table.position(cell.name, options).is_none())
        {
            if !is_first {
                return Ok(Converted::Postponed);
            }
            let extended = self.define(&table.name, widest).await?;
            (table, may_widen) = self.remember(index, &change, extended).await?;
        }
        if may_widen && !widening::needs(&table, widest, options).is_empty() {
            if !is_first {
                return Ok(Converted::Postponed);
            }
            let name = &table.name;
            self.uncommitted.discard(client).await?;
            let widen = evolution::widen(client, catalog, (name, self.stage), widest, options);
            if !within(REWRITE_TIMEOUT, widen).await? {
                // After a restart, the task would try it again.
                if self.uncommitted.is_discarded() {
                    return Err(Error::fatal(format!(
                        "cannot widen the columns of table {name}; change their types"
                    )));
                }
                self.targets.unalterable.insert(table.id);
            }
            let widened = within(TIMEOUT, catalog.describe(client, name)).await?;
            let widened = widened.ok_or_else(|| Error::retriable(name.missing(options)))?;
            (table, _) = self.remember(index, &change, widened).await?;
        }
        Row::new(index, &change, table, options).map(Converted::Row)
    }

    /// Describes the table of a change, which creates it if it `writes_row`.
    async fn find(
        &mut self,
        index: usize,
        change: &Change<'_>,
        writes_row: bool,
    ) -> Result<Option<Table>> {
        let Self { client, catalog, options, records, problems, .. } = *self;
        if let Some(Stage { name, .. }) = self.stage {
            return match catalog.describe(client, name).await? {
                None if writes_row => self.define(name, change).await.map(Some),
                table => Ok(table),
            };
        }
        let (name, record) = (TableName::parse(&change.table, options)?, &records[index]);
        let (progress, report) = (&*self.progress, &problems.report);
        match catalog.describe(client, &name).await? {
            Some(table) => {
                self.targets
                    .check_existing(client, progress, (&table, record), options, report)
                    .await?;
                Ok(Some(table))
            }
            None if !options.creates_tables => Err(name.missing(options)),
            None if !writes_row => Ok(None),
            None => {
                self.targets
                    .check_missing((client, catalog), progress, (&name, record), options, report)
                    .await?;
                self.define(&name, change).await.map(Some)
            }
        }
    }

    async fn define(&mut self, name: &TableName, change: &Change<'_>) -> Result<Table> {
        let Self { client, catalog, options, problems, stage, .. } = *self;
        // A definition would commit the open transaction.
        self.uncommitted.discard(client).await?;
        within(
            TIMEOUT,
            evolution::define(client, catalog, (name, stage), change, options, problems),
        )
        .await
    }

    /// Also returns whether the sink may widen the table's columns.
    async fn remember(
        &mut self,
        index: usize,
        change: &Change<'_>,
        table: Table,
    ) -> Result<(Arc<Table>, bool)> {
        let Self { client, options, records, problems, stage, .. } = *self;
        let partition = &records[index].origin.partition;
        let may_alter = if let Some(stage) = stage {
            stage.may_reshape
        } else {
            let note = async {
                let used = (&table, partition);
                self.targets.add(client, self.progress, used, options, &problems.report).await?;
                self.targets.may_alter(client, self.progress, &table, partition, options).await
            };
            within(TIMEOUT, note).await?
        };
        let may_widen = may_alter && !self.targets.unalterable.contains(&table.id);
        let known = (Arc::new(table), may_widen);
        self.state.tables.insert(change.table.clone(), known.clone());
        Ok(known)
    }

    /// Writes rows in one transaction. If the database rejects it, writes each half in turn, until
    /// the rows at fault are isolated.
    async fn write(&mut self, rows: &[Row], is_last: bool) -> Result<Option<Stop>> {
        let mut pending = vec![rows];
        while let Some(rows) = pending.pop().filter(|rows| !rows.is_empty()) {
            let (first, last) = (&rows[0], &rows[rows.len() - 1]);
            if !self.commit_before(first.first_record).await? {
                break;
            }
            // A source transaction may be valid only as a whole, so it is divided last.
            let mut boundaries =
                (1..rows.len()).filter(|at| rows[*at].transaction != rows[at - 1].transaction);
            let boundary = boundaries.clone().min_by_key(|at| at.abs_diff(rows.len() / 2));
            let (earlier, own) = rows.split_at(boundaries.next_back().unwrap_or(0));
            let is_unverified = (self.uncommitted.is_open()
                || own.iter().any(actions::needs_verification))
                && self.continues(last.transaction, last.record + 1);
            // The earlier transactions do not wait with the last one.
            if is_unverified && !earlier.is_empty() {
                pending.extend([own, earlier]);
                continue;
            }
            let can_hold = is_last && pending.is_empty() && self.can_hold(rows);
            let rest = match is_unverified {
                false => Rest::None,
                true if can_hold && !self.uncommitted.is_open() => Rest::Held,
                true => Rest::Uncommitted,
            };
            let (mut error, may_be_incomplete, mut cause) =
                match self.attempt(rows, boundary.is_none(), rest).await? {
                    None => continue,
                    Some(Abort::TableChanged) => {
                        return Ok(Some(Stop::TableChanged(first.first_record)));
                    }
                    Some(Abort::Unverified) => {
                        return Ok(Some(Stop::Incomplete(first.first_record)));
                    }
                    Some(Abort::Rejected { error, may_be_incomplete, cause }) => {
                        (error, may_be_incomplete, cause)
                    }
                };
            // Rows that were written with suspended foreign keys may be valid only at the commit.
            if cause == Cause::ForeignKey && self.uncommitted.has_unchecked_tables() {
                cause = Cause::WrongAction;
            }
            let is_action = matches!(cause, Cause::DeleteAction | Cause::WrongAction);
            if boundary.is_none() {
                let can_wait = may_be_incomplete && can_hold;
                // A held record cannot go to the dead-letter topic.
                let mut may_hold =
                    can_wait && (!self.tolerates_errors || cause == Cause::WrongAction);
                // Waiting for the next record is cheaper than verifying whole tables.
                let is_stuck = cause == Cause::ForeignKey
                    && first.transaction.is_some()
                    && (!may_hold || integrity::awaits_snapshot(rows, self.records));
                // If errors are tolerated, a violation is a dead letter, unless a repair explains it.
                let is_reordered = integrity::is_reordered(rows, self.records);
                let is_stuck = is_stuck && (!self.tolerates_errors || is_reordered);
                let mut must_pause = is_stuck && self.tolerates_errors;
                // The user's triggers must not miss the rows.
                let has_triggers = rows.iter().any(|row| row.table.dependencies.intercepts_writes);
                let may_suspend = (is_stuck || is_action) && self.may_suspend().await?;
                if may_suspend {
                    if !has_triggers {
                        let checks = self.suspended_checks(rows, rest, cause);
                        match within(TIMEOUT, self.transact(rows, checks, rest)).await? {
                            None => continue,
                            // The rows that refer to a moved one follow it, perhaps in the next `put`.
                            Some(Abort::Rejected { cause: Cause::ForeignKey, .. }) => {
                                may_hold = can_wait;
                            }
                            Some(Abort::TableChanged) => {
                                return Ok(Some(Stop::TableChanged(first.first_record)));
                            }
                            Some(Abort::Rejected {
                                error: own, cause: Cause::WrongAction, ..
                            }) => {
                                (error, cause) = (own, Cause::WrongAction);
                            }
                            // The action has hidden a bad record. Dividing the rows would run it again.
                            Some(Abort::Rejected { error: own, cause: Cause::Other, .. })
                                if cause == Cause::WrongAction =>
                            {
                                error = own;
                            }
                            Some(_) => must_pause = false,
                        }
                    }
                } else if is_stuck && self.options.dialect() == Dialect::Postgres {
                    error = integrity::suggest_grant(&error, self.options);
                }
                if may_hold {
                    return Ok(Some(Stop::Incomplete(first.first_record)));
                }
                self.may_wait &= !pending.is_empty();
                if must_pause {
                    error = not_data(error);
                }
                if cause == Cause::WrongAction {
                    // Suspending the foreign keys cannot undo the actions of an earlier batch.
                    let is_first = !self.uncommitted.is_open();
                    let needs_grant = !may_suspend && !has_triggers && (is_reordered || is_first);
                    let error = integrity::suggest_for_action(&error, needs_grant, self.options);
                    self.state.failures.push((first.first_record, error));
                    break;
                }
            }
            // An error that is not about values would recur for each row of the table.
            let is_about_table = !matches!(error, Error::Data(_))
                && boundary.is_none()
                && rows.iter().all(|row| self.topic(row) == self.topic(first));
            let middle = self.middle(rows);
            if let Some(at) = boundary.or(middle).filter(|_| !is_about_table) {
                let (first, second) = rows.split_at(at);
                pending.extend([second, first]);
                continue;
            }
            if cause == Cause::DeleteAction {
                error = integrity::suggest_for_key_change(&error, first, self.options);
            }
            let is_last = halts(&error, self.tolerates_errors);
            for row in if is_last { &rows[..1] } else { rows } {
                if row.first_record != row.record {
                    self.state.failures.push((row.first_record, error.clone()));
                }
                self.state.failures.push((row.record, error.clone()));
            }
            if is_last {
                break;
            }
        }
        Ok(None)
    }

    /// Writes rows with active foreign keys, in order. If that fails, postpones their deletes. If they
    /// are one source transaction, finally leaves out the updates of rows that a cascade has deleted.
    async fn attempt(&mut self, rows: &[Row], is_one: bool, rest: Rest) -> Result<Option<Abort>> {
        if rest == Rest::Held && rows.len() > held::MAX_TRIAL_ROWS {
            return Ok(Some(Abort::Unverified));
        }
        let abort = within(TIMEOUT, self.transact(rows, Checks::Database, rest)).await?;
        let cause = match abort {
            Some(Abort::Rejected { cause, .. }) => Some(cause),
            // If no action reaches a row in the other order, nothing needs to wait.
            Some(Abort::Unverified) => None,
            None | Some(Abort::TableChanged) => return Ok(abort),
        };
        let depends_on_order = matches!(
            cause,
            None | Some(Cause::DeleteAction | Cause::WrongAction | Cause::ForeignKey)
        );
        if !depends_on_order {
            return Ok(abort);
        }
        if reorder::may_help(rows) {
            match within(TIMEOUT, self.transact(rows, Checks::Reordered, rest)).await? {
                None => return Ok(None),
                // The action has hidden a bad record.
                bad @ Some(Abort::Rejected { cause: Cause::Other, .. })
                    if cause == Some(Cause::WrongAction) =>
                {
                    return Ok(bad);
                }
                Some(_) => {}
            }
        }
        let updating = (is_one && cause == Some(Cause::WrongAction))
            .then(|| actions::without_inserts(rows, self.uncommitted.effects()));
        let Some(rows) = updating.flatten() else { return Ok(abort) };
        Ok(match within(TIMEOUT, self.transact(&rows, Checks::Database, rest)).await? {
            // The row's delete may be still to come.
            wait @ Some(Abort::Unverified) => wait,
            other => other.and(abort),
        })
    }

    /// When to verify the foreign keys that are suspended for rows which have failed because of `cause`.
    fn suspended_checks(&self, rows: &[Row], rest: Rest, cause: Cause) -> Checks {
        // The events of the rows that an action would have reached can be in a later batch.
        let may_wait = rest == Rest::Uncommitted && !integrity::awaits_snapshot(rows, self.records);
        if cause == Cause::WrongAction && may_wait { Checks::SinkAtCommit } else { Checks::Sink }
    }

    /// Where to divide the rejected rows of one source transaction: close to the middle, but if possible
    /// not within a key change.
    fn middle(&self, rows: &[Row]) -> Option<usize> {
        let is_outside = |at: &usize| {
            let delete = change::delete_event(self.records, rows[at - 1].record);
            delete.and_then(|delete| change::key_change_end(self.records, delete))
                < Some(rows[*at].first_record)
        };
        let outside =
            (1..rows.len()).filter(is_outside).min_by_key(|at| at.abs_diff(rows.len() / 2));
        // Skipping only one half of a key change would lose or duplicate its row.
        outside.or((rows.len() > 1 && !self.tolerates_errors).then(|| rows.len() - 1))
    }

    fn topic(&self, row: &Row) -> &str {
        &self.records[row.record].origin.partition.topic
    }

    fn can_hold(&self, rows: &[Row]) -> bool {
        let Row { transaction, first_record, .. } = rows[0];
        self.may_wait
            && transaction.is_some()
            // A record that has failed would lose its dead letter.
            && self.state.failures.iter().all(|(index, _)| *index < first_record)
            && self.records.len() - first_record <= held::MAX_RECORDS
            && rows.iter().map(Row::bytes).sum::<usize>() <= MAX_BATCH_BYTES
    }

    async fn may_suspend(&mut self) -> Result<bool> {
        let Self { client, permission, uncommitted, .. } = self;
        let is_granted = async {
            if !uncommitted.is_open() {
                return permission.is_granted(client).await;
            }
            client.execute(uncommitted.begin_sql()).await?;
            let is_granted = permission.is_granted(client).await?;
            client.execute(uncommitted.rollback_sql()).await?;
            Ok(is_granted)
        };
        within(TIMEOUT, is_granted).await
    }
}
