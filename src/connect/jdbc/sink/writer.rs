//! Converts the records of one `put` to rows, and writes them in transactions.
//!
//! Invariant: a transaction commits only if its tables still have the description that its rows
//! were formatted and ordered for. Its locks keep that description valid until the commit.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use ottla_connect_api::{Error, Origin, Result, SinkOffsets, SinkRecord};

use super::{
    batch,
    change::{self, Change},
    counts::{check_existing, check_identities},
    evolution,
    findings::{Findings, Inspector},
    foreign_keys::{
        dependencies::Order,
        held,
        integrity::{self, Permission},
        late_inserts,
        moves::{self, Partner},
    },
    options::{Operation, Options},
    problems::Problems,
    progress::Progress,
    repair::Stage,
    row::Row,
    source::Source,
    statement::{self, Count, Statement},
    table::{Catalog, Table, TableName},
    targets::Targets,
    widening,
    writers::Noted,
};
use crate::{
    connection::within,
    session::{Cause, Dialect, Fault, Session},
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
    /// The staging table that takes all records instead of their own table.
    pub(super) stage: Option<&'a Stage>,
    pub(super) records: &'a [SinkRecord],
    pub(super) tolerates_errors: bool,
    /// Whether the last source transaction may wait for more of its records.
    pub(super) may_wait: bool,
    pub(super) state: State,
}

/// Records are named by their index.
#[derive(Default)]
pub(super) struct State {
    /// By their configured names, with whether the sink may widen their columns.
    tables: BTreeMap<String, (Arc<Table>, bool)>,
    failures: Failures,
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

/// Why a transaction was rolled back.
enum Abort {
    TableChanged,
    Rejected {
        error: Error,
        /// Whether later rows could make the same rows valid.
        may_be_incomplete: bool,
        cause: Cause,
    },
}

impl Abort {
    const fn bad_record(error: Error) -> Self {
        Self::Rejected { error, may_be_incomplete: false, cause: Cause::Other }
    }
}

/// A table that a transaction writes.
struct Touched<'a> {
    table: &'a Arc<Table>,
    /// The first of its records.
    record: usize,
    /// Also set if a trigger, rule or function could do that.
    removes_rows: bool,
}

/// Who checks the foreign keys.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Checks {
    Database,
    /// The same, with the deletes of moves [postponed](moves::postpone).
    Reordered,
    /// See [`integrity`].
    Sink,
}

impl Writer<'_> {
    /// Returns the records that cannot be stored, and the first one that must wait. If the last failure
    /// [`halts`], every record before it is written, and none after it.
    pub(super) async fn run(mut self) -> Result<(Failures, usize)> {
        let (mut next, mut attempts, tolerates_errors) = (0, 0, self.tolerates_errors);
        let is_halt = |(_, error): &(usize, Error)| halts(error, tolerates_errors);
        while next < self.records.len() && !self.state.failures.iter().any(is_halt) {
            let (mut rows, end) = self.convert_batch(next).await?;
            moves::pair(&mut rows, self.records, |record| self.known_table(record));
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

    fn known_table(&self, SinkRecord { record, .. }: &SinkRecord) -> Option<&Table> {
        let name = self.options.table_for(&record.topic, Source::of(record).as_ref()).ok()?;
        self.state.tables.get(&name).map(|(table, _)| &**table)
    }

    /// Converts the records of one batch, and returns the index after them.
    async fn convert_batch(&mut self, start: usize) -> Result<(Vec<Row>, usize)> {
        let (mut rows, mut bytes) = (Vec::<Row>::new(), 0);
        // The source transaction of the last row that is written in order.
        let mut ordered = None;
        for index in start..self.records.len() {
            let delete = change::key_change_start(self.records, index);
            let continues = |last: &Row| {
                let record = &self.records[index].record;
                let is_tombstone = record.value.value.is_null();
                let is_same = last.transaction.is_some()
                    && (is_tombstone || change::transaction(record) == last.transaction);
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
            match self.convert(index, rows.is_empty()).await {
                Ok(Converted::Row(mut row)) => {
                    if self.records[index].record.value.value.is_null() {
                        row.transaction = rows.last().and_then(|last| last.transaction);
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
            let widen = evolution::widen(client, catalog, (name, self.stage), widest, options);
            if !within(REWRITE_TIMEOUT, widen).await? {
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

    async fn define(&self, name: &TableName, change: &Change<'_>) -> Result<Table> {
        let Self { client, catalog, options, problems, stage, .. } = *self;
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
            let first = &rows[0];
            // A source transaction may be valid only as a whole, so it is divided last.
            let boundary = (1..rows.len())
                .filter(|at| rows[*at].transaction != rows[at - 1].transaction)
                .min_by_key(|at| at.abs_diff(rows.len() / 2));
            let is_end = is_last && pending.is_empty();
            if pending.is_empty()
                && self.may_wait
                && let Some(delete) = moves::first_waiting(rows)
            {
                // The rows before the delete do not wait if its transaction cannot.
                let is_whole = !self.tolerates_errors && self.can_hold(rows);
                match boundary.unwrap_or(if is_whole { 0 } else { delete }) {
                    0 => return Ok(Some(Stop::Incomplete(first.first_record))),
                    at => pending.extend([&rows[at..], &rows[..at]]),
                }
                continue;
            }
            let (mut error, may_be_incomplete, cause) =
                match within(TIMEOUT, self.transact(rows, Checks::Database)).await? {
                    None => continue,
                    Some(Abort::TableChanged) => {
                        return Ok(Some(Stop::TableChanged(first.first_record)));
                    }
                    Some(Abort::Rejected { error, may_be_incomplete, cause }) => {
                        (error, may_be_incomplete, cause)
                    }
                };
            if cause == Cause::DeleteAction
                && within(TIMEOUT, self.transact(rows, Checks::Reordered)).await?.is_none()
            {
                continue;
            }
            if boundary.is_none() {
                let can_wait = may_be_incomplete && is_end && self.can_hold(rows);
                // A held record cannot go to the dead-letter topic.
                let mut may_hold = can_wait && !self.tolerates_errors;
                // Waiting for the next record is cheaper than verifying whole tables.
                let is_stuck = cause == Cause::ForeignKey
                    && first.transaction.is_some()
                    && (!may_hold || integrity::awaits_snapshot(rows, self.records));
                // If errors are tolerated, a violation is a dead letter instead.
                let is_stuck = is_stuck && !self.tolerates_errors;
                if (is_stuck || cause == Cause::DeleteAction) && self.may_suspend().await? {
                    // The user's triggers must not miss the rows.
                    if !rows.iter().any(|row| row.table.dependencies.intercepts_writes) {
                        match within(TIMEOUT, self.transact(rows, Checks::Sink)).await? {
                            None => continue,
                            // The rows that refer to a moved one follow it, perhaps in the next `put`.
                            Some(Abort::Rejected { cause: Cause::ForeignKey, .. }) => {
                                may_hold = can_wait;
                            }
                            Some(_) => {}
                        }
                    }
                } else if is_stuck && self.options.dialect() == Dialect::Postgres {
                    error = integrity::suggest_grant(&error, self.options);
                }
                if may_hold {
                    return Ok(Some(Stop::Incomplete(first.first_record)));
                }
                self.may_wait &= !pending.is_empty();
            }
            // An error that is not about values would recur for each row of the table.
            let is_about_table = !matches!(error, Error::Data(_))
                && boundary.is_none()
                && rows.iter().all(|row| self.topic(row) == self.topic(first));
            let middle = moves::split(rows, self.tolerates_errors);
            if let Some(at) = boundary.or(middle).filter(|_| !is_about_table) {
                let (first, second) = rows.split_at(at);
                pending.extend([second, first]);
                continue;
            }
            if cause == Cause::DeleteAction {
                error = integrity::suggest_for_move(&error, first, self.records, self.options);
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

    fn topic(&self, row: &Row) -> &str {
        &self.records[row.record].origin.partition.topic
    }

    fn can_hold(&self, rows: &[Row]) -> bool {
        let Row { transaction, first_record, .. } = rows[0];
        self.may_wait
            && transaction.is_some()
            && self.records.len() - first_record <= held::MAX_RECORDS
            && rows.iter().map(Row::bytes).sum::<usize>() <= MAX_BATCH_BYTES
    }

    async fn may_suspend(&mut self) -> Result<bool> {
        within(TIMEOUT, self.permission.is_granted(self.client)).await
    }

    async fn transact(&mut self, rows: &[Row], checks: Checks) -> Result<Option<Abort>> {
        let Self { client, catalog, options, records, .. } = *self;
        let offsets = self.offsets_to_store(rows);
        if !offsets.is_empty() {
            self.progress.prepare(client, options, &self.problems.report).await?;
        }
        let groups = match checks {
            Checks::Reordered => batch::group(moves::postpone(rows, records)),
            Checks::Database | Checks::Sink => batch::group(rows),
        };
        let statements = plan(&groups, client, records, checks);
        let run = async |sql| client.execute(sql).await.map_err(Error::from);
        let tables = touched(rows);
        // Both sessions keep this order, and PostgreSQL's needs only one round trip for it.
        let ((), is_admitted) = tokio::try_join!(biased; run("BEGIN"), self.admit(&tables))?;
        if !is_admitted {
            return run("ROLLBACK").await.map(|()| Some(Abort::TableChanged));
        }
        if checks == Checks::Sink {
            run(integrity::suspend(client.dialect())).await?;
        }
        let executed = statement::execute(client, &statements).await;
        let mut findings = Findings::default();
        let mut is_valid = true;
        if checks == Checks::Sink && executed.is_ok() {
            run(integrity::resume(client.dialect())).await?;
            is_valid =
                integrity::verify(client, catalog, rows, records, &mut findings.problems).await?;
        }
        let result = match executed {
            Ok(_) if !is_valid => Err(Abort::Rejected {
                error: Error::data("the rows violate a constraint"),
                may_be_incomplete: true,
                cause: Cause::ForeignKey,
            }),
            Ok(_) if !self.has_same_tables(&tables).await? => Err(Abort::TableChanged),
            Ok(counts) => check_identities(&statements, &counts, options)
                .and_then(|()| check_existing(&statements, &counts, records, options))
                .map(|()| counts)
                .map_err(Abort::bad_record),
            Err((index, error)) => Err(rejection(error, &statements[index].rows[..1])?),
        };
        let counts = match result {
            Ok(_) if !self.update_witnesses(&tables).await? => {
                return run("ROLLBACK").await.map(|()| Some(Abort::TableChanged));
            }
            Ok(counts) => counts,
            Err(abort) => return run("ROLLBACK").await.map(|()| Some(abort)),
        };
        late_inserts::check(client, self.progress, rows, records, &mut findings.problems).await?;
        late_inserts::note(client, self.progress, &statements, &counts, records).await?;
        self.inspector.note_rows(rows, records, options, &mut findings);
        for (statement, count) in statements.iter().zip(counts) {
            self.inspector.note_count(statement, count, records, &mut findings);
        }
        let Origin { partition, offset } = &records[rows[0].first_record].origin;
        let locate = |(key, message): (&String, &String)| {
            let key = self.stage.map_or(key, |stage| &stage.problem);
            (key.clone(), format!("in the batch from offset {offset} of {partition}: {message}"))
        };
        self.problems.raise(findings.problems.iter().map(locate).collect()).await?;
        let report = &self.problems.report;
        if rows.iter().any(|row| change::ends_snapshot(&records[row.record].record)) {
            let tables = self.targets.names();
            findings.repaired.extend(integrity::review(client, catalog, &tables, report).await?);
        }
        self.progress.store(client, &offsets).await?;
        if let Err(error) = client.execute("COMMIT").await {
            return rejection(error, &rows.iter().collect::<Vec<_>>()).map(Some);
        }
        self.progress.set_stored(&offsets);
        findings.count(report);
        findings.repaired.retain(|key| !findings.problems.contains_key(key));
        self.problems.resolve(findings.repaired).await?;
        Ok(None)
    }

    /// The offset after each partition's last row that must not be written twice. It stays below
    /// a rejected record, whose dead letter is not durable yet.
    fn offsets_to_store(&self, rows: &[Row]) -> SinkOffsets {
        let limit = self.state.failures.iter().map(|(index, _)| *index).min().unwrap_or(usize::MAX);
        let dependent = rows.iter().filter(|row| row.must_not_repeat());
        let origins =
            dependent.filter(|row| row.record < limit).map(|row| &self.records[row.record].origin);
        origins.map(|origin| (origin.partition.clone(), origin.offset + 1)).collect()
    }

    /// Returns false if a table may have lost its rows. The next attempt then checks them all.
    async fn admit(&mut self, tables: &[Touched<'_>]) -> Result<bool> {
        let Self { client, options, stage, .. } = *self;
        for Touched { table, .. } in tables.iter().filter(|_| stage.is_none()) {
            if !self.targets.witnesses.admit(client, self.progress, table, options).await? {
                tables.iter().for_each(|other| self.targets.distrust(other.table));
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Returns false if that has aborted the transaction.
    async fn update_witnesses(&mut self, tables: &[Touched<'_>]) -> Result<bool> {
        let Self { client, options, records, stage, .. } = *self;
        let witnesses = &mut self.targets.witnesses;
        for &Touched { table, record, removes_rows } in tables.iter().filter(|_| stage.is_none()) {
            let used = (&**table, &records[record].origin.partition);
            if !witnesses.update(client, self.progress, used, removes_rows, options).await? {
                return Ok(false);
            }
        }
        Ok(true)
    }

    async fn has_same_tables(&self, tables: &[Touched<'_>]) -> Result<bool> {
        for &Touched { table, .. } in tables {
            match self.catalog.describe(self.client, &table.name).await {
                Ok(Some(current)) if current == **table => {}
                Err(error @ Error::Retriable(_)) => return Err(error),
                // The next attempt blames a lasting error on a record of that table.
                _ => return Ok(false),
            }
        }
        Ok(true)
    }
}

/// The descriptions that `rows` were formatted for, in the order of their tables' IDs.
fn touched(rows: &[Row]) -> Vec<Touched<'_>> {
    let mut tables: Vec<Touched<'_>> = Vec::new();
    for Row { table, record, shape, .. } in rows {
        let removes_rows = table.dependencies.runs_code
            || matches!(
                shape.operation,
                Operation::Delete | Operation::Truncate | Operation::ChangeKey
            );
        match tables.iter_mut().rfind(|other| Arc::ptr_eq(other.table, table)) {
            Some(known) => known.removes_rows |= removes_rows,
            None => tables.push(Touched { table, record: *record, removes_rows }),
        }
    }
    tables.sort_by_key(|touched| touched.table.id);
    tables
}

/// Deferrable constraints are checked at the commit, because one statement of the source becomes
/// several.
fn plan<'a>(
    groups: &'a [batch::Group<'a>],
    session: &Session,
    records: &[SinkRecord],
    checks: Checks,
) -> Vec<Statement<'a>> {
    let (mut statements, mut is_deferred, mut may_have_events) = (Vec::new(), false, false);
    for group in groups {
        let row @ Row { table, shape, .. } = group.rows[0];
        let mut set_constraints = |mode| {
            let sql = format!("SET CONSTRAINTS ALL {mode}");
            statements.push(Statement { sql, rows: &group.rows[..1], count: Count::Unused });
        };
        if shape.operation == Operation::Truncate
            && may_have_events
            && session.dialect() == Dialect::Postgres
        {
            // A table with pending checks cannot be truncated.
            set_constraints("IMMEDIATE");
            is_deferred = false;
        } else if table.dependencies.has_deferrable && !is_deferred {
            set_constraints("DEFERRED");
            is_deferred = true;
        }
        may_have_events |= shape.order != Order::Free;
        let referenced = match row.partner {
            _ if checks == Checks::Sink => None,
            _ if moves::has_actions(row, records) => Some(Count::Referenced),
            Partner::Undecided | Partner::Overdue => Some(Count::Cascaded),
            Partner::None | Partner::At(_) => None,
        };
        let find = |count| statement::find_referenced(group, count, session.dialect());
        statements.extend(referenced.map(find));
        statements.extend(statement::plan(group, session));
    }
    statements
}

/// Fails if the error is retriable, which ends the session.
fn rejection(Fault { error, cause }: Fault, rows: &[&Row]) -> Result<Abort> {
    let mut tables: Vec<_> = rows.iter().map(|row| &row.table).collect();
    tables.sort_by_key(|table| table.id);
    tables.dedup_by_key(|table| table.id);
    let names: Vec<_> = tables.iter().map(|table| table.name.to_string()).collect();
    let error = error.context(format_args!("cannot write to table {}", names.join(", ")));
    let may_be_incomplete = match cause {
        // It was dropped after it was described.
        Cause::MissingColumn => return Ok(Abort::TableChanged),
        Cause::MissingTable if tables.iter().all(|table| !table.dependencies.runs_code) => {
            return Ok(Abort::TableChanged);
        }
        Cause::ForeignKey | Cause::DeleteAction => true,
        Cause::Conflict => tables.iter().any(|table| table.dependencies.has_deferrable),
        Cause::Unsupported => rows.iter().all(|row| row.shape.operation == Operation::Truncate),
        _ => false,
    };
    match error {
        Error::Retriable(_) => Err(error),
        _ => Ok(Abort::Rejected { error, may_be_incomplete, cause }),
    }
}
