//! Writes the rows of one batch in a database transaction, or in a savepoint of an
//! [open one](super::foreign_keys::uncommitted).
//!
//! Invariant: a transaction commits only if its tables still have the description that its rows
//! were formatted and ordered for. Its locks keep that description valid until the commit.

use std::{slice, sync::Arc};

use ottla_connect_api::{Error, Origin, Result, SinkOffsets};

use super::{
    change::{self, Reordered},
    counts::{check_existing, check_identities},
    findings::Findings,
    foreign_keys::{
        actions::{Cascade, Effects, Event, Probe},
        balance::{self, Counters, Span},
        dependencies::Order,
        integrity, reorder,
    },
    options::Operation,
    row::Row,
    statement::{self, Count, Statement},
    table::Table,
    writer::Writer,
    writers::Writers,
};
use crate::session::{Cause, Dialect, Fault};

/// Why a transaction was rolled back.
pub(super) enum Abort {
    TableChanged,
    /// See [`Rest::Held`].
    Unverified,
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
pub(super) enum Checks {
    Database,
    /// The same, with the deletes [postponed](reorder::postpone).
    Reordered,
    /// See [`integrity`].
    Sink,
    /// The same, but only when the open transaction commits.
    SinkAtCommit,
}

/// How a batch waits for the rest of its last source transaction, if an action has reached a row.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Rest {
    /// There is none, or it has nothing to verify.
    None,
    /// The batch is rolled back, and its records are held.
    Held,
    Uncommitted,
}

impl Writer<'_> {
    /// Returns `None` if the rows are written.
    pub(super) async fn transact(
        &mut self,
        rows: &[Row],
        checks: Checks,
        rest: Rest,
    ) -> Result<Option<Abort>> {
        let Self { client, catalog, options, records, .. } = *self;
        let offsets = self.offsets_to_store(rows);
        if !offsets.is_empty() {
            self.progress.prepare(client, options, &self.problems.report).await?;
        }
        let is_suspended = matches!(checks, Checks::Sink | Checks::SinkAtCommit);
        let ordered = match checks {
            Checks::Reordered => reorder::postpone(rows, records),
            _ => Vec::from_iter(rows),
        };
        let spans = balance::spans(&ordered, self.uncommitted.effects());
        let counters = match spans.iter().any(|span| span.is_counted) {
            true => Counters::find(client, options).await?,
            false => None,
        };
        let statements = self.plan(&spans, counters.as_ref(), checks, rest);
        let run = async |sql| client.execute(sql).await.map_err(Error::from);
        let (begin, rollback) = (self.uncommitted.begin_sql(), self.uncommitted.rollback_sql());
        let (tables, mut effects) = (touched(rows), self.uncommitted.effects().clone());
        // Both sessions keep this order, and PostgreSQL's needs only one round trip for it.
        let ((), is_admitted) = tokio::try_join!(biased; run(begin), self.admit(&tables))?;
        if !is_admitted {
            return run(rollback).await.map(|()| Some(Abort::TableChanged));
        }
        if is_suspended {
            run(integrity::suspend(client.dialect())).await?;
        }
        let executed =
            statement::execute(client, &statements, counters.as_ref(), &mut effects).await;
        let mut findings = Findings::default();
        let mut is_valid = true;
        if is_suspended && executed.is_ok() {
            run(integrity::resume(client.dialect())).await?;
            is_valid = checks == Checks::SinkAtCommit
                || integrity::verify(client, catalog, rows, records, &mut findings.problems)
                    .await?;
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
                .map_err(Abort::bad_record)
                .and_then(|()| conclude(&mut effects, rows, rest))
                .map(|()| counts),
            Err((index, fault)) => Err(rejection(fault, &statements[index].rows[..1], &effects)?),
        };
        let counts = match result {
            Ok(_) if !self.update_witnesses(&tables).await? => {
                return run(rollback).await.map(|()| Some(Abort::TableChanged));
            }
            Ok(counts) => counts,
            Err(abort) => return run(rollback).await.map(|()| Some(abort)),
        };
        findings.problems.append(&mut effects.problems);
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
        findings.repaired.retain(|key| !findings.problems.contains_key(key));
        let report = &self.problems.report;
        if self.may_complete_tables(rows) {
            let mut tables = Writers::read(client, self.progress).await?.tables();
            tables.extend(self.targets.names());
            findings.repaired.extend(integrity::review(client, catalog, &tables, report).await?);
        }
        self.progress.store(client, &offsets).await?;
        let stays_open = self.uncommitted.is_open()
            || checks == Checks::SinkAtCommit
            || rest == Rest::Uncommitted && effects.awaits_events();
        let ended = if stays_open {
            self.progress.postpone_creation();
            let origins = rows.iter().map(|row| &records[row.first_record].origin);
            let unchecked =
                integrity::table_names(rows.iter().filter(|_| checks == Checks::SinkAtCommit));
            self.uncommitted.keep(client, effects.clone(), origins, unchecked).await
        } else {
            let committed = client.execute("COMMIT").await;
            committed.map(|()| self.uncommitted.set_committed(effects.clone()))
        };
        if let Err(fault) = ended {
            let abort = rejection(fault, &Vec::from_iter(rows), &effects)?;
            if stays_open {
                run(rollback).await?;
            }
            return Ok(Some(abort));
        }
        self.progress.set_stored(&offsets);
        findings.count(report);
        if self.stage.is_none() {
            self.inspector.was_reordered =
                integrity::is_reordered(&rows[rows.len() - 1..], records);
        }
        self.problems.resolve(findings.repaired).await?;
        Ok(None)
    }

    /// Whether the rows end a snapshot, or the changes that a repair has withheld. Those can end inside
    /// a source transaction, so the first rows in order after them count too.
    fn may_complete_tables(&self, rows: &[Row]) -> bool {
        let mut records = rows.iter().map(|row| &self.records[row.record].record);
        let is_in_order_again = self.stage.is_none()
            && self.inspector.was_reordered
            && !integrity::is_reordered(&rows[rows.len() - 1..], self.records);
        is_in_order_again
            || records.any(|record| {
                change::ends_snapshot(record) || change::reordered(record) == Some(Reordered::Last)
            })
    }

    /// Deferrable constraints are checked at the commit, because one statement of the source becomes
    /// several.
    fn plan<'a>(
        &self,
        spans: &'a [Span<'a>],
        counters: Option<&Counters>,
        checks: Checks,
        rest: Rest,
    ) -> Vec<Statement<'a>> {
        let (mut statements, mut is_deferred, mut may_have_events) = (Vec::new(), false, false);
        let (session, mut possible) = (self.client, self.uncommitted.effects().clone());
        let is_divided = self.uncommitted.is_open() || rest == Rest::Uncommitted;
        let groups = Vec::from_iter(spans.iter().flat_map(|span| {
            span.groups.iter().enumerate().map(move |(position, group)| (span, position, group))
        }));
        let last_write =
            groups.iter().rposition(|(.., it)| it.rows[0].shape.operation != Operation::Delete);
        for (index, (span, position, group)) in groups.into_iter().enumerate() {
            let Row { table, shape, .. } = group.rows[0];
            let reading = |count| {
                let counters = counters.filter(|_| span.is_counted)?;
                Some(Statement { sql: counters.sql.clone(), rows: span.rows, count })
            };
            if position == 0 {
                statements.extend(reading(Count::BeforeSpan));
            }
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
            let is_last = rest == Rest::None && Some(index) > last_write;
            let cascade = match checks {
                Checks::Database => Cascade::InOrder,
                // Without counters, a probe already keeps each action from the rows that have events.
                Checks::Reordered if is_last || counters.is_none() => Cascade::Last,
                Checks::Reordered => Cascade::Forbidden,
                Checks::Sink | Checks::SinkAtCommit => Cascade::Suspended,
            };
            let mut is_echo = false;
            for row in &group.rows {
                for probe in
                    possible.plan(row, self.records, cascade, is_divided, counters.is_some())
                {
                    is_echo |= probe == Probe::Finds(Event::Echo);
                    statements.push(statement::probe(slice::from_ref(row), probe, self.options));
                }
            }
            // After a shift, the old key of an echo belongs to another row.
            let can_probe = !is_echo && counters.is_some_and(|counters| counters.can_probe(table));
            let changes = span.changes.get(position).filter(|rows| can_probe && !rows.is_empty());
            statements
                .extend(changes.map(|rows| statement::probe(rows, Probe::Untouched, self.options)));
            statements.extend(statement::plan(group, is_echo, session));
            if position + 1 == span.groups.len() {
                statements.extend(reading(Count::AfterSpan));
            }
        }
        statements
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

/// Follows the last statement of a batch.
fn conclude(effects: &mut Effects, rows: &[Row], rest: Rest) -> Result<(), Abort> {
    let mut verified = effects.enter(rows[rows.len() - 1].transaction);
    if rest == Rest::None {
        verified = verified.and_then(|()| effects.finish());
    }
    match verified {
        Err(Fault { error, cause }) => {
            Err(Abort::Rejected { error, may_be_incomplete: false, cause })
        }
        Ok(()) if rest == Rest::Held && effects.awaits_events() => Err(Abort::Unverified),
        Ok(()) => Ok(()),
    }
}

/// Fails if the error is retriable, which ends the session.
fn rejection(Fault { error, cause }: Fault, rows: &[&Row], effects: &Effects) -> Result<Abort> {
    if cause == Cause::WrongAction {
        return Ok(Abort::Rejected { error, may_be_incomplete: true, cause });
    }
    let has_acted = effects.has_acted() && effects.transaction == rows[0].transaction;
    let cause = match cause {
        // A row's events can have values that the source's actions had yet to replace. Dividing the
        // transaction would find no bad record, and commit an action without its events.
        Cause::ForeignKey if has_acted => Cause::WrongAction,
        // An action may have given another row the value, which it would not have with suspended keys.
        Cause::Conflict if has_acted => Cause::ForeignKey,
        _ => cause,
    };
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
        Cause::ForeignKey | Cause::DeleteAction | Cause::WrongAction => true,
        Cause::Conflict => tables.iter().any(|table| table.dependencies.has_deferrable),
        Cause::Unsupported => rows.iter().all(|row| row.shape.operation == Operation::Truncate),
        _ => false,
    };
    match error {
        Error::Retriable(_) => Err(error),
        _ => Ok(Abort::Rejected { error, may_be_incomplete, cause }),
    }
}
