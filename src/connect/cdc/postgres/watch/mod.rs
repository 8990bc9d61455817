//! Keeps checking that the publication, the slot and the tables deliver every captured change.
//!
//! A check reads the catalog (`inventory`), determines what arrives (`coverage`), repairs the
//! publications that the connector manages (`publication`), records what was missed (`ledger`) and
//! reports the rest (`advice`). `columns`, `storage` and `rewrites` find the statements that change
//! rows without logical changes, and `repairs` opens the snapshots that an exact copy then needs. A
//! check runs between two batches, so the offset of a batch has the ledger that belongs to its records.

mod advice;
mod columns;
mod coverage;
mod inventory;
mod ledger;
mod publication;
mod repairs;
mod rewrites;
mod start;
mod storage;
#[cfg(test)]
mod tests;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

pub(super) use ledger::{has_ledger, import_gaps, is_behind, is_ledger_part};
use ottla_connect_api::{Environment, Error, Report, Result, SourceOffset, SourceOffsets};
pub(super) use start::{Start, review};
use tokio::time::{Instant, timeout};

use self::{
    advice::Problems,
    columns::Described,
    coverage::Source,
    inventory::Inventory,
    ledger::{ANY_TABLE, LOST_PARTITION, Ledger, Observation, State},
    repairs::Targets,
    start::{START_LOCK, first_ledger},
};
use super::{
    arrivals::Arrivals,
    catalog::parse,
    claim::Claim,
    connection::{Connection, Mode},
    envelope::Emitter,
    names,
    position::Lsn,
    settings::{Settings, SnapshotMode},
    setup, slot,
    snapshot::{Selection, Snapshot},
};
use crate::repair::Repairs;

const MAX_INTERVAL: Duration = Duration::from_secs(5);
/// With many tables, the checks take at most this share of the time, until [`SLOWEST_INTERVAL`].
const TIME_SHARE: u32 = 20;
const SLOWEST_INTERVAL: Duration = Duration::from_secs(60);
/// The stream is not read during a check, and the server closes it after `wal_sender_timeout`.
const CHECK_TIMEOUT: Duration = Duration::from_secs(25);
const LIMIT_LOCK_WAITS: &str = "SET lock_timeout = '1s'";

pub(super) struct Watch {
    settings: Arc<Settings>,
    environment: Environment,
    /// Marks the slot as this connector's. See [`slot::open_marked`].
    mark: slot::Mark,
    /// Until a check has written it.
    claim: Option<Claim>,
    connection: Option<Connection>,
    ledger: Ledger,
    /// The ledger as it was last stored, and its fields in the offset.
    stored: Option<(Ledger, SourceOffset)>,
    /// Whether `ledger` may differ from `stored`.
    is_dirty: bool,
    /// The names of the tables that have a topic.
    names: BTreeMap<u32, Arc<str>>,
    /// The last column of each captured table. Another one in the stream makes a check due.
    last_columns: BTreeMap<u32, String>,
    /// For an exact copy: the descriptions in the stream that the ledger does not explain yet.
    described: Vec<Described>,
    /// The new tables that have had changes under a name that is not captured.
    passed_over: BTreeSet<u32>,
    /// The end of the WAL when this task found a table, or else the LSN of its snapshot.
    found_at: BTreeMap<u32, Lsn>,
    /// The tables that need a snapshot and can get one.
    wanted: Selection,
    /// For an exact copy: what a repair of each table needs.
    targets: Targets,
    next_check: Instant,
    next_snapshot: Instant,
    report: Report,
    /// The keys of the problems that the last check has reported.
    reported: BTreeSet<String>,
}

impl Watch {
    /// Fails if another connector uses the slot.
    pub(super) async fn new(
        settings: Arc<Settings>,
        environment: Environment,
        claim: Claim,
        start: &Start<'_>,
        report: Report,
    ) -> Result<Self> {
        let mark = slot::Mark::new(&settings, &claim);
        let connection =
            start::occupy_slot(&settings, &environment.sandbox, &mark, &claim, start).await?;
        Ok(Self {
            settings,
            environment,
            mark,
            claim: Some(claim),
            connection: Some(connection),
            ledger: Ledger::default(),
            stored: None,
            is_dirty: true,
            names: BTreeMap::new(),
            last_columns: BTreeMap::new(),
            described: Vec::new(),
            passed_over: BTreeSet::new(),
            found_at: BTreeMap::new(),
            wanted: BTreeMap::new(),
            targets: Targets::default(),
            next_check: Instant::now(),
            next_snapshot: Instant::now(),
            report,
            reported: BTreeSet::new(),
        })
    }

    /// Creates or updates the publications. Returns whether it has created them.
    ///
    /// `setup` is the connection that creates the slot next.
    pub(super) async fn prepare(
        &mut self,
        setup: &mut Connection,
        start: Start<'_>,
        emitter: &mut Emitter,
    ) -> Result<bool> {
        let settings = &self.settings.clone();
        setup.execute(&format!("SELECT pg_advisory_lock_shared({START_LOCK})")).await?;
        let mut connection = self.connect().await?;
        let before = read(&mut connection, settings).await?;
        let known = start.ledger(settings)?.or_else(|| {
            let has_history = start.offset.is_some() || before.main.is_some();
            (start.is_resuming && has_history).then(|| first_ledger(&before, settings))
        });
        let is_known = known.is_some();
        if let Some(ledger) = known {
            self.ledger = ledger;
            self.compare(&before, false);
        }

        let sandbox = &self.environment.sandbox;
        start::publish(&mut connection, setup, settings, sandbox, &self.mark).await?;

        let inventory = read(&mut connection, settings).await?;
        if !is_known {
            self.ledger = first_ledger(&inventory, settings);
        }
        self.ledger.slot = Some(names::digest([&settings.slot]));
        let problems = self.observe(&mut connection, &inventory, true, emitter).await?;
        for entry in self.ledger.tables.values_mut() {
            if start.has_snapshot && settings.snapshot_tables.accepts(&entry.name) {
                entry.state = match entry.state {
                    State::Unread => State::Uncovered,
                    State::Behind => State::Reading,
                    state => state,
                };
                self.wanted.remove(&entry.target);
            }
        }
        self.show(problems);
        self.connection = Some(connection);
        Ok(before.main.is_none())
    }

    /// Follows [`prepare`](Self::prepare). `gap` is why the slot lacks changes after the offset, and
    /// `is_rewound` whether the WAL ends before it.
    pub(super) fn handle_start(
        &mut self,
        history: String,
        gap: Option<&str>,
        is_rewound: bool,
        repairs: &mut Repairs,
    ) {
        let is_same = !is_rewound && self.ledger.history.as_ref() == Some(&history);
        self.ledger.history = Some(history);
        let Some(reason) = gap else { return };
        if is_same || !repairs.is_enabled() {
            self.ledger.add_gap(ANY_TABLE, reason);
        } else {
            let reason = format!("{reason}, and the database may be a restored or another one");
            self.ledger.forget_oids();
            for table in self.ledger.names() {
                if !repairs.handle_replacement(&table, &reason, None) {
                    self.ledger.add_gap(&table, &reason);
                }
            }
        }
        self.report_gaps(repairs);
    }

    /// What [`handle_start`](Self::handle_start) has received.
    pub(super) fn history(&self) -> &str {
        self.ledger.history.as_deref().unwrap_or_default()
    }

    /// Runs a check if it is due, or if the stream has met a table that the ledger does not have.
    pub(super) async fn poll(&mut self, emitter: &mut Emitter) -> Result<()> {
        let (arrivals, repairs) = (&mut emitter.arrivals, &emitter.output.repairs);
        let seen = arrivals.take_seen();
        let mut unknown_partitions = std::mem::take(&mut arrivals.partitions);
        unknown_partitions
            .retain(|(root, partition)| !self.ledger.has_partition(*root, *partition));
        let mut is_urgent = !unknown_partitions.is_empty();
        for table in &seen {
            let last_column = self.last_columns.get(&table.oid);
            let described = table.columns.last().map(|(name, _)| name);
            if table.is_altered || last_column.is_some_and(|last| Some(last) != described) {
                self.next_check = Instant::now();
            }
            let layout = self.ledger.layouts.get(&table.oid);
            if self.settings.is_exact_copy
                && table.is_captured
                && !repairs.is_ahead(&table.name)
                && layout.is_none_or(|layout| !layout.unknown(&table.columns).is_empty())
            {
                self.described.push((table.oid, table.columns.clone()));
                // No offset may pass the description before the ledger has its consequence.
                is_urgent |= layout.is_some();
            }
            is_urgent |= repairs.is_enabled() && self.targets.has_foreign_name(table, &self.ledger);
            match self.names.get(&table.oid) {
                Some(name) => is_urgent |= **name != *table.name,
                None if table.is_captured => is_urgent |= !arrivals.is_settled(table.oid),
                None if table.oid > self.ledger.newest => drop(self.passed_over.insert(table.oid)),
                None => {}
            }
        }
        if is_urgent || Instant::now() >= self.next_check {
            self.check_in_time(emitter, is_urgent).await?;
        }
        let (arrivals, repairs) = (&mut emitter.arrivals, &mut emitter.output.repairs);
        for table in seen {
            self.targets.note_foreign_name(&table, &mut self.ledger, repairs);
            self.note_name(table.oid, &table.name, table.commit);
        }
        let lost_partitions = (unknown_partitions.into_iter())
            .filter(|(root, partition)| !self.ledger.has_partition(*root, *partition))
            .filter_map(|(root, _)| Some((self.names.get(&root)?.clone(), LOST_PARTITION)));
        let mut gaps = arrivals.take_gaps();
        gaps.extend(lost_partitions);
        for (table, reason) in gaps {
            if !repairs.handle_gap(&table, reason) {
                self.ledger.add_gap(&table, reason);
            }
        }
        self.report_gaps(repairs);
        self.note_logs(arrivals);
        Ok(())
    }

    /// Runs a check now, which publishes the tables that have appeared since the last one.
    pub(super) async fn check_now(&mut self, emitter: &mut Emitter) -> Result<()> {
        self.next_check = Instant::now();
        self.poll(emitter).await
    }

    /// Handles changes that a table has had under another name than its present one.
    fn note_name(&mut self, oid: u32, name: &str, commit: Lsn) {
        if self.names.get(&oid).is_none_or(|present| **present == *name) {
            return;
        }
        for (leaf, entry) in self.ledger.tables.iter_mut().filter(|(_, it)| it.target == oid) {
            let is_before_found = self.found_at.get(leaf).is_some_and(|found| commit < *found);
            match entry.state {
                State::Streaming | State::Stale if is_before_found => {
                    (entry.state, entry.is_new) = (State::Behind, true);
                }
                State::Streaming | State::Stale | State::Reading if !is_before_found => {
                    entry.state = State::Uncovered;
                }
                _ => {}
            }
        }
        (self.is_dirty, self.next_check) = (true, Instant::now());
    }

    /// Bounds the logs, and records which tables have one.
    fn note_logs(&mut self, arrivals: &mut Arrivals) {
        if !arrivals.has_logs() {
            return;
        }
        let (tables, wanted) = (&self.ledger.tables, &self.wanted);
        let is_reading =
            |oid| tables.values().any(|it| it.target == oid && it.state == State::Reading);
        let lost = arrivals.limit(|oid| wanted.contains_key(&oid) || is_reading(oid));
        for entry in self.ledger.tables.values_mut() {
            self.is_dirty |= entry.note_log(arrivals.has_log(entry.target));
            if lost.contains(&entry.target) {
                (entry.state, self.is_dirty) = (State::Uncovered, true);
            }
        }
    }

    /// A check that fails is a problem, unless the batch depends on it.
    async fn check_in_time(&mut self, emitter: &mut Emitter, is_urgent: bool) -> Result<()> {
        let started = Instant::now();
        let checked = timeout(CHECK_TIMEOUT, self.check(emitter)).await;
        let checked = checked.unwrap_or_else(|_| Err(Error::retriable("the queries timed out")));
        let pause = (started.elapsed() * TIME_SHARE).min(SLOWEST_INTERVAL).max(self.interval());
        self.next_check = Instant::now() + pause;
        let error = match checked {
            Ok(problems) => {
                self.show(problems);
                return Ok(());
            }
            Err(error) => error.context("cannot check the publication and the tables"),
        };
        if is_urgent || !matches!(error, Error::Retriable(_)) {
            return Err(error);
        }
        self.next_check = Instant::now() + MAX_INTERVAL;
        self.report.set_problem("check", error.to_string());
        self.reported.insert("check".to_owned());
        Ok(())
    }

    fn interval(&self) -> Duration {
        self.settings.status_interval.min(MAX_INTERVAL)
    }

    fn report_gaps(&mut self, repairs: &mut Repairs) {
        for (key, message) in self.ledger.take_gaps(repairs) {
            self.report.set_past_problem(&key, message);
        }
    }

    fn show(&mut self, problems: Problems) {
        for key in self.reported.iter().filter(|key| !problems.contains_key(*key)) {
            self.report.clear_problem(key);
        }
        self.reported = problems.keys().cloned().collect();
        for (key, message) in problems {
            self.report.set_problem(&key, message);
        }
    }

    async fn connect(&mut self) -> Result<Connection> {
        if let Some(connection) = self.connection.take() {
            return Ok(connection);
        }
        let sandbox = &self.environment.sandbox;
        let mut connection = slot::open_marked(&self.settings, sandbox, &self.mark).await?;
        connection.execute(LIMIT_LOCK_WAITS).await?;
        Ok(connection)
    }

    async fn check(&mut self, emitter: &mut Emitter) -> Result<Problems> {
        let mut connection = self.connect().await?;
        let mut inventory = read(&mut connection, &self.settings).await?;
        let statements = publication::update(&inventory, &self.settings)?;
        let mut failure = None;
        if !statements.is_empty() {
            self.compare(&inventory, false);
            for sql in &statements {
                if let Err(error) = connection.execute(sql).await {
                    failure = Some(format!("cannot update the publication: {error}; run: {sql};"));
                    connection = self.connect().await?;
                    break;
                }
            }
            inventory = read(&mut connection, &self.settings).await?;
        }
        let is_own_change = !statements.is_empty();
        let mut problems =
            self.observe(&mut connection, &inventory, is_own_change, emitter).await?;
        problems.extend(failure.map(|message| ("publication".to_owned(), message)));
        let slot = slot::problem(&mut connection, &self.settings).await?;
        problems.extend(slot.map(|message| ("slot".to_owned(), message)));
        if let Some(claim) = &self.claim {
            if let Err(error) = claim.write(&mut connection, &self.settings).await {
                let message = format!(
                    "cannot record the slot's connector in the publication's comment, so another \
                     one could take the slot during a pause: {error}; let the user run COMMENT ON \
                     PUBLICATION"
                );
                problems.insert("slot_claim".to_owned(), message);
                connection = self.connect().await?;
            } else {
                self.claim = None;
            }
        }
        self.connection = Some(connection);
        Ok(problems)
    }

    fn compare(&mut self, inventory: &Inventory, is_own_change: bool) {
        let sources = coverage::sources(inventory, &self.settings);
        self.ledger.compare(&Observation::new(inventory, &sources, &self.settings), is_own_change);
        self.is_dirty = true;
    }

    /// Updates the ledger and the tables that need a snapshot, and returns the problems.
    async fn observe(
        &mut self,
        connection: &mut Connection,
        inventory: &Inventory,
        is_own_change: bool,
        emitter: &mut Emitter,
    ) -> Result<Problems> {
        let (arrivals, repairs) = (&mut emitter.arrivals, &mut emitter.output.repairs);
        let sources = coverage::sources(inventory, &self.settings);
        self.targets.check_topics(&sources, self.ledger.newest, &self.settings, repairs)?;
        let empty = &self.empty_partitions(connection, &sources).await?;
        let oids = sources.iter().map(|source| source.leaf.oid);
        let appeared: Vec<_> = oids.filter(|oid| !self.ledger.tables.contains_key(oid)).collect();
        let now = setup::current_lsn(connection).await?;
        self.found_at.extend(appeared.into_iter().map(|oid| (oid, now)));

        let (passed_over, newest) = (&self.passed_over, self.ledger.newest);
        let seen = Observation::new(inventory, &sources, &self.settings);
        let seen = Observation { empty, passed_over, ..seen };
        self.ledger.compare(&seen, is_own_change);
        self.ledger.adopt(&seen);
        let described = std::mem::take(&mut self.described);
        columns::compare(&mut self.ledger, &sources, &described, &self.settings);
        rewrites::compare(&mut self.ledger, &sources, &self.settings);
        self.is_dirty = true;
        self.names = self.ledger.tables.values().map(|it| (it.target, it.name.clone())).collect();
        self.last_columns = (sources.iter())
            .filter_map(|it| Some((it.target.oid, it.target.attributes.last()?.1.clone())))
            .collect();
        self.passed_over.retain(|oid| *oid > self.ledger.newest);
        self.found_at.retain(|oid, _| self.ledger.tables.contains_key(oid));
        self.report_gaps(repairs);
        if repairs.is_enabled() {
            let Self { targets, ledger, settings, .. } = self;
            let seen = Observation::new(inventory, &sources, settings);
            targets.plan_repairs(
                &seen,
                newest,
                (arrivals.streamed, now),
                ledger,
                settings,
                repairs,
            );
        }

        let mut problems = advice::problems(inventory, &sources, &self.settings);
        problems.extend(self.select(&sources).map(|message| ("unreadable".to_owned(), message)));
        self.report_gaps(repairs);
        // A log serves a snapshot of a whole table, which has had no other.
        let mut is_awaited: BTreeMap<_, _> =
            inventory.relations.keys().map(|oid| (*oid, None)).collect();
        for entry in self.ledger.tables.values() {
            let is_waiting = matches!(entry.state, State::Unread | State::Behind | State::Reading);
            let all = is_awaited.entry(entry.target).or_default().get_or_insert(true);
            *all &= is_waiting && entry.is_new;
        }
        let awaited = |is: bool| {
            let matching = is_awaited.iter().filter(move |(_, all)| all.unwrap_or_default() == is);
            matching.map(|(oid, _)| *oid).collect()
        };
        arrivals.settle(awaited(false), &awaited(true));
        for entry in self.ledger.tables.values_mut() {
            entry.note_log(arrivals.has_log(entry.target));
        }
        Ok(problems)
    }

    /// The new partitions that are published via their root, and have never had a row.
    async fn empty_partitions(
        &self,
        connection: &mut Connection,
        sources: &[Source<'_>],
    ) -> Result<BTreeSet<u32>> {
        let is_new = |source: &&Source<'_>| {
            let entry = self.ledger.tables.get(&source.leaf.oid);
            source.leaf.oid != source.target.oid
                && source.is_covered()
                && entry.is_none_or(|entry| entry.is_new && entry.state == State::Uncovered)
        };
        let oids: Vec<_> =
            sources.iter().filter(is_new).map(|it| it.leaf.oid.to_string()).collect();
        if oids.is_empty() {
            return Ok(BTreeSet::new());
        }
        // CASE orders the conditions, because the size needs a lock.
        let sql = format!(
            "SELECT oid FROM pg_class WHERE CASE WHEN oid IN ({}) AND relfilenode = oid
                AND oid NOT IN (SELECT relation FROM pg_locks
                                WHERE mode = 'AccessExclusiveLock' AND relation IS NOT NULL)
             THEN pg_relation_size(oid) = 0 END",
            oids.join(", ")
        );
        connection.query(&sql).await?.iter().map(|[oid]| parse(oid)).collect()
    }

    /// Chooses the tables for the next snapshot. Returns the problem of those that it cannot read.
    fn select(&mut self, sources: &[Source<'_>]) -> Option<String> {
        let mut unreadable = Vec::new();
        let mut complete = BTreeSet::new();
        self.wanted.clear();
        for Source { leaf, target, .. } in sources {
            let Some(entry) = self.ledger.tables.get_mut(&leaf.oid) else { continue };
            // The rows of a new table are changes, which every snapshot mode delivers.
            let is_allowed = entry.is_new
                || (self.settings.snapshot_mode != SnapshotMode::NoData
                    && self.settings.snapshot_tables.accepts(&entry.name));
            if entry.state != State::Behind {
                complete.insert(target.oid);
            } else if !is_allowed {
                entry.state = State::Streaming;
                complete.insert(target.oid);
                let reason = "the publication did not cover them for a time, and the config \
                              allows no snapshot";
                self.ledger.add_gap(&target.id(), reason);
            } else if !target.is_readable || target.has_row_security {
                unreadable.push(*target);
            } else {
                self.wanted.entry(target.oid).or_default().push(leaf.oid);
            }
        }
        for (_, leaves) in self.wanted.iter_mut().filter(|(oid, _)| !complete.contains(oid)) {
            leaves.clear();
        }
        (!unreadable.is_empty()).then(|| advice::unreadable(&unreadable, &self.settings))
    }

    /// Starts a snapshot of the tables that are behind, if there are any.
    pub(super) async fn begin_snapshot(&mut self) -> Option<Snapshot> {
        if self.wanted.is_empty() {
            self.report.clear_problem("snapshot");
            return None;
        }
        if Instant::now() < self.next_snapshot {
            return None;
        }
        let begin = async {
            let connection = open_for_snapshot(&self.settings, &self.environment).await?;
            Snapshot::of_tables(connection, self.settings.clone(), self.wanted.clone()).await
        };
        let snapshot = match begin.await {
            Ok(snapshot) => snapshot,
            Err(error) => {
                self.next_snapshot = Instant::now() + self.interval() * 2;
                let message = format!(
                    "the snapshot of new or incomplete tables has not started: {error}; it needs a \
                     free replication slot, and waits for these transactions: SELECT pid, \
                     xact_start FROM pg_stat_activity WHERE backend_xid IS NOT NULL;"
                );
                self.report.set_problem("snapshot", message);
                return None;
            }
        };
        self.report.clear_problem("snapshot");
        let wanted = std::mem::take(&mut self.wanted);
        for (oid, entry) in &mut self.ledger.tables {
            if entry.state == State::Behind && wanted.contains_key(&entry.target) {
                entry.state = State::Reading;
                self.found_at.insert(*oid, snapshot.lsn);
            }
        }
        Some(snapshot)
    }

    /// Opens the snapshot of a repair that is due, if there is one.
    pub(super) async fn begin_repair(&self, repairs: &mut Repairs) -> Option<Snapshot> {
        self.targets.begin_repair(&self.settings, &self.environment, repairs).await
    }

    /// Call it when a snapshot is complete.
    pub(super) fn end_snapshot(&mut self) {
        for entry in self.ledger.tables.values_mut().filter(|it| it.state == State::Reading) {
            (entry.state, entry.is_new, entry.has_log) = (State::Streaming, false, false);
            (self.is_dirty, self.next_check) = (true, Instant::now());
        }
    }

    /// Returns the offsets that hold a long ledger, or `None` if the ledger has not changed.
    pub(super) fn take_change(&mut self) -> Option<SourceOffsets> {
        let is_stored = || self.stored.as_ref().is_some_and(|(stored, _)| *stored == self.ledger);
        if !self.is_dirty || is_stored() {
            self.is_dirty = false;
            return None;
        }
        let (fields, parts) = self.ledger.store(&self.settings.prefix);
        (self.stored, self.is_dirty) = (Some((self.ledger.clone(), fields)), false);
        Some(parts)
    }

    /// Adds the ledger of the last [`Self::take_change`] to an offset.
    pub(super) fn add_to(&self, offset: &mut SourceOffset) {
        offset.extend(self.stored.iter().flat_map(|(_, fields)| fields.clone()));
    }

    pub(super) async fn close(&mut self) {
        if let Some(connection) = self.connection.take() {
            connection.close().await;
        }
    }
}

async fn read(connection: &mut Connection, settings: &Settings) -> Result<Inventory> {
    connection.execute("BEGIN READ ONLY ISOLATION LEVEL REPEATABLE READ").await?;
    let inventory = Inventory::read(connection, settings).await?;
    connection.execute("COMMIT").await?;
    Ok(inventory)
}

async fn open_for_snapshot(settings: &Settings, environment: &Environment) -> Result<Connection> {
    let mut connection =
        Connection::open(settings, &environment.sandbox, Mode::Replication).await?;
    // The stream waits while the snapshot's slot waits for open transactions.
    connection.execute(LIMIT_LOCK_WAITS).await?;
    Ok(connection)
}
