//! Decides when an exact capture replaces a table's copies, and what it publishes meanwhile. No I/O.
//!
//! A repair is a snapshot of one table between two [markers](Marker). The task opens the snapshot,
//! streams up to its point, opens a new stream there, and then alternates between the two. The
//! table's later changes wait in a spool, and follow the `End` marker.
//!
//! Invariants:
//! - An offset that has passed a change which was dropped or spooled also has its table's need, so a
//!   restart repeats the repair at a later point.
//! - A withheld table publishes changes again only after a complete snapshot.
//! - Only a resync repairs a held table.

mod entry;
mod offset;
mod order;
mod size;
#[cfg(test)]
mod tests;
mod topics;

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    fmt::Display,
    sync::Arc,
    time::Duration,
};

use ottla_connect_api::{
    CHANGED_OFFSETS, Error, Header, Marker, OutputTopics, Phase, Record, Report, Result,
    SourceOffset,
};
use ottla_core::base::Backoff;

pub(super) use self::offset::{check_offset, forgotten_holds, has_repairs, is_behind};
use self::{
    entry::{Entries, Entry, FIELD, Need},
    topics::{TopicWriters, Writer},
};
use super::settings::Common;

/// How long the snapshot and the stream each wait for input while they alternate.
pub(super) const TURN: Duration = Duration::from_millis(10);
/// The stream waits while the spool is larger.
const MAX_SPOOL_BYTES: usize = if cfg!(test) { 64 << 10 } else { 64 << 20 };
const FIRST_PAUSE_MS: u64 = 1000;
/// The limit of the pause that doubles after each failed or interrupted attempt.
const MAX_PAUSE_MS: i64 = 3_600_000;
/// The limit of the pause that doubles after each recent repair.
const MAX_STREAK_PAUSE_MS: i64 = 30_000;
/// A pause is also this many times as long as the attempt before it.
const PAUSE_PER_DURATION: i64 = 4;
/// How long after its pause a table without a gap starts its back-off again.
const QUIET_MS: i64 = 60_000;
const MAX_PROBLEMS: usize = 20;
const MAX_REASON_CHARS: usize = 1000;
const RESYNC: &str = "a resync was requested";
const NOT_EXACT: &str = "the capture is no longer exact. A sink that awaits the end of a repair \
    withholds later changes too, until you set ottla.exact.copy=true again and resync the table";
pub(super) const NO_KEY: &str =
    "the table has no key; add a primary key, or set message.key.columns";
/// A stored format, because it identifies a table that does not own its topic.
pub(super) const SHARED_TOPIC: &str =
    "another table has the same topic; rename or exclude this one";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Stage {
    /// The stream has not reached the snapshot's point.
    Opened,
    Started,
    /// `Begin` is emitted.
    Reading,
    /// `End` is emitted.
    Draining,
}

/// The repair in progress.
struct Attempt {
    table: String,
    topic: Arc<str>,
    id: i64,
    opened_ms: i64,
    stage: Stage,
    /// The reason of a gap that the snapshot may not cover.
    next_reason: Option<String>,
    spool: VecDeque<Record>,
    spool_bytes: usize,
}

/// What a task tells the repairs of its connector.
#[derive(Default)]
pub(super) struct Context {
    pub connector: String,
    pub report: Report,
    pub outputs: OutputTopics,
    /// The field of an offset in which release 0.5.0 finds a gap of all tables.
    pub gap_field: &'static str,
    /// The tables of which the config allows only a partial snapshot.
    pub partial: BTreeSet<String>,
    pub now_ms: i64,
}

/// The default repairs nothing, and withholds nothing.
#[derive(Default)]
pub(super) struct Repairs {
    /// `None` unless the capture is exact and streams.
    settings: Option<Common>,
    connector: String,
    report: Report,
    outputs: OutputTopics,
    gap_field: &'static str,
    partial: BTreeSet<String>,
    now_ms: i64,
    entries: Entries,
    attempt: Option<Attempt>,
    /// The table of the last complete repair, and its entry from before the completion.
    completed: Option<(String, Entry)>,
    writers: TopicWriters,
    last_id: i64,
    /// The stored form of `entries`, unless `is_changed`.
    fields: SourceOffset,
    is_changed: bool,
    /// The keys of the problems that are shown.
    shown: BTreeSet<String>,
}

impl Repairs {
    pub(super) fn new(
        settings: &Common,
        context: Context,
        offset: Option<&SourceOffset>,
    ) -> Result<Self> {
        let Context { connector, report, outputs, gap_field, partial, now_ms } = context;
        let stored = entry::read(offset)?;
        let mut repairs = Self {
            settings: (settings.is_exact_copy && settings.streams()).then(|| settings.clone()),
            last_id: stored.values().map(|entry| entry.last_id).max().unwrap_or(0),
            entries: stored.clone(),
            connector,
            report,
            outputs: outputs.clone(),
            gap_field,
            partial,
            now_ms,
            ..Self::default()
        };
        offset.inspect(|offset| _ = repairs.handle_commit(offset));
        repairs.follow_config(settings, offset.is_some());
        outputs.refill(|topic, table| repairs.handle_deleted_topic(topic, table));
        repairs.refresh();
        repairs.is_changed = repairs.entries != stored;
        Ok(repairs)
    }

    fn follow_config(&mut self, settings: &Common, has_offset: bool) {
        let is_enabled = self.is_enabled();
        for (table, entry) in &mut self.entries {
            let is_withdrawn = |need: &Need| {
                need.reason == RESYNC && !need.is_withheld && !settings.resyncs.contains_key(table)
            };
            entry.need.take_if(|need| is_withdrawn(need) || !settings.lists(table));
            if let Some(need) = entry.need.take_if(|_| !is_enabled) {
                need.report_loss(&self.report, table, NOT_EXACT);
            }
            // A start follows a review or a change of the config, which may have removed the obstacle.
            if entry.need.as_mut().and_then(|need| need.obstacle.take()).is_some() {
                entry.not_before_ms = 0;
            }
            entry.resync.take_if(|_| !settings.resyncs.contains_key(table));
        }
        for (table, number) in settings.resyncs.iter().filter(|_| is_enabled) {
            let entry = self.entries.entry(table.clone()).or_default();
            // Without an offset, a key may be left over from long before a restore of the database.
            if entry.resync.replace(*number) != Some(*number) && has_offset && settings.lists(table)
            {
                (entry.not_before_ms, entry.attempts) = (0, 0);
                let need = self.need(table, RESYNC);
                (need.is_held, need.former_oid) = (false, None);
            }
        }
    }

    /// Withholds the table, so that its new topic starts with the repair. Returns whether one follows.
    fn handle_deleted_topic(&mut self, topic: &str, table: &str) -> bool {
        let is_covered = self.covers(table);
        if is_covered {
            self.need(table, &format!("topic '{topic}' was deleted")).is_withheld = true;
        }
        is_covered
    }

    // Getters.

    pub(super) const fn is_enabled(&self) -> bool {
        self.settings.is_some()
    }

    /// Whether a gap leads to a repair or a hold, rather than to a lasting problem.
    pub(super) fn covers(&self, table: &str) -> bool {
        let is_allowed = |it: &Common| it.repairs() && it.snapshot_tables.accepts(table);
        self.is_pending(table)
            || self.settings.as_ref().is_some_and(is_allowed) && !self.partial.contains(table)
    }

    /// Whether the table is held, or its repair is due or in progress.
    pub(super) fn is_pending(&self, table: &str) -> bool {
        self.entries.get(table).is_some_and(|entry| entry.need.is_some())
    }

    /// Whether the table is pending for this reason.
    pub(super) fn has_reason(&self, table: &str, reason: &str) -> bool {
        let need = self.entries.get(table).and_then(|entry| entry.need.as_ref());
        need.is_some_and(|need| need.reason == reason)
    }

    pub(super) fn pending(&self) -> impl Iterator<Item = &String> {
        needs(&self.entries).map(|(table, _)| table)
    }

    /// The tables whose repair can open now.
    pub(super) fn due(&self) -> Vec<String> {
        let is_due = |(_, entry): &(&String, &Entry)| {
            // A longer pause means that the clock was set back.
            let is_paused = (1..=MAX_PAUSE_MS).contains(&(entry.not_before_ms - self.now_ms));
            !is_paused && entry.need.as_ref().is_some_and(|it| !it.is_held && !it.awaits_commit)
        };
        let entries = self.entries.iter().filter(|_| self.attempt.is_none());
        entries.filter(is_due).map(|(table, _)| table.clone()).collect()
    }

    /// Whether a repair is in progress. Otherwise the task drops its snapshot.
    pub(super) const fn is_active(&self) -> bool {
        self.attempt.is_some()
    }

    /// Whether the table's snapshot is open, and has everything that the stream now reads.
    pub(super) fn is_ahead(&self, table: &str) -> bool {
        self.attempt.as_ref().is_some_and(|it| it.stage == Stage::Opened && it.table == table)
    }

    /// Whether the stream and the snapshot alternate.
    pub(super) fn is_started(&self) -> bool {
        self.attempt.as_ref().is_some_and(|it| it.stage != Stage::Opened)
    }

    /// Whether the snapshot is complete, and the spool is not empty yet.
    pub(super) fn is_draining(&self) -> bool {
        self.attempt.as_ref().is_some_and(|it| it.stage == Stage::Draining)
    }

    pub(super) fn pauses_stream(&self) -> bool {
        self.is_draining()
            || self.attempt.as_ref().is_some_and(|it| it.spool_bytes > MAX_SPOOL_BYTES)
    }

    /// Whether the table's records are discarded. `oid` identifies a streamed table on PostgreSQL.
    pub(super) fn drops(&self, table: &str, oid: Option<u32>) -> bool {
        let need = self.entries.get(table).and_then(|entry| entry.need.as_ref());
        need.is_some_and(|need| need.is_withheld && (oid.is_none() || need.former_oid != oid))
            && !self.spools(table)
    }

    /// Whether the table's changes must go to [`spool`](Self::spool).
    pub(super) fn spools(&self, table: &str) -> bool {
        self.attempt.as_ref().is_some_and(|it| it.stage != Stage::Opened && it.table == table)
    }

    /// The header of a change of the table, if it is out of order with those of other tables.
    pub(super) fn order_header(&self, table: &str) -> Option<Header> {
        let withholds = || needs(&self.entries).any(|(_, need)| need.is_withheld);
        self.spools(table).then(order::late).or_else(|| withholds().then(order::early))
    }

    /// Whether the offset must be stored even without records.
    pub(super) const fn is_changed(&self) -> bool {
        self.is_changed
    }

    // Inputs.

    pub(super) const fn handle_time(&mut self, now_ms: i64) {
        self.now_ms = now_ms;
    }

    /// Handles a gap at the stream's position, in a table that is still the same one. `reason`
    /// continues a sentence after "because". Returns false if the caller must report a loss.
    #[must_use]
    pub(super) fn handle_gap(&mut self, table: &str, reason: &str) -> bool {
        self.is_ahead(table) || self.handle_catalog_gap(table, reason)
    }

    /// Like [`handle_gap`](Self::handle_gap), for a gap that may be later than an open snapshot.
    #[must_use]
    pub(super) fn handle_catalog_gap(&mut self, table: &str, reason: &str) -> bool {
        if self.ignores(table) {
            return true;
        } else if !self.covers(table) {
            return false;
        }
        self.need(table, reason);
        if let Some(attempt) = self.attempt.as_mut().filter(|it| it.table == table) {
            attempt.next_reason = Some(reason.to_owned());
        }
        true
    }

    /// Holds a table that is not the one whose rows the copies have. Returns false if the caller must
    /// report a loss instead.
    #[must_use]
    pub(super) fn handle_replacement(
        &mut self,
        table: &str,
        reason: &str,
        former_oid: Option<u32>,
    ) -> bool {
        if self.ignores(table) {
            return true;
        } else if !self.covers(table) {
            return false;
        }
        self.attempt.take_if(|it| it.table == table);
        let need = self.need(table, reason);
        if !need.is_withheld {
            need.former_oid = former_oid;
        }
        if !need.is_held {
            reason.clone_into(&mut need.reason);
        }
        (need.is_held, need.is_withheld) = (true, true);
        true
    }

    /// Withholds a table whose next record cannot be published, until a repair succeeds. Returns the
    /// error if it must fail the task instead.
    pub(super) fn handle_failure(&mut self, table: &str, error: Error) -> Result<()> {
        if matches!(error, Error::Retriable(_)) || self.ignores(table) || !self.covers(table) {
            return Err(error);
        }
        let (reason, is_known) = (limited(&error), self.is_pending(table));
        if self.attempt.as_ref().is_some_and(|it| it.table == table) {
            self.fail(&error);
        }
        let need = self.need(table, &reason);
        (need.is_withheld, need.former_oid, need.obstacle) = (true, None, Some(reason));
        need.is_transient = false;
        need.is_interrupted |= matches!(error, Error::Data(_));
        need.awaits_commit |= !is_known;
        Ok(())
    }

    /// Precedes each record of a table.
    pub(super) fn handle_record(&mut self, table: &str, topic: &Arc<str>, has_key: bool) {
        if self.is_enabled() {
            self.writers.add(topic, table, if has_key { Writer::Keyed } else { Writer::Keyless });
        }
    }

    /// Withholds the tables whose records the runtime has rejected, and returns their topics. Fails if
    /// no repair can replace the records that the runtime has discarded since.
    pub(super) fn handle_rejections(&mut self) -> Result<Vec<Arc<str>>> {
        self.outputs.clone().accept_rejections(|topic, error| {
            let reason = entry::rejection_reason(&error.to_string());
            let writers = self.writers.of(topic).ok_or_else(|| error.clone())?;
            let has_successor = writers.values().any(|writer| *writer == Writer::Keyed);
            for (table, writer) in writers {
                match writer {
                    Writer::Keyed => {
                        self.undo_completion(&table);
                        self.handle_failure(&table, Error::data(&reason))?;
                    }
                    Writer::Dropped if self.covers(&table) => {
                        if !has_successor {
                            entry::report_drop(&self.report, &table, None);
                        }
                    }
                    Writer::Dropped | Writer::Keyless => return Err(error),
                }
            }
            Ok(())
        })
    }

    /// The runtime may have discarded an `End` that is not committed. That repair has then failed, so
    /// the table keeps the time of its gap and its back-off.
    fn undo_completion(&mut self, table: &str) {
        if let Some(entry) = self.entries.get_mut(table)
            && entry.ended_id.take().is_some()
            && let Some((_, before)) = self.completed.take_if(|(name, _)| name == table)
        {
            let need = before.need.map(|need| Need { awaits_commit: true, ..need });
            entry.need = entry.need.take().filter(|need| need.is_held).or(need);
            entry.attempts = before.attempts;
            entry.not_before_ms = entry.not_before_ms.max(before.not_before_ms);
        }
    }

    /// Follows a truncate's record. Partitions have no common order, so no sink could tell which rows
    /// of a topic with several precede it.
    pub(super) fn handle_truncate(&mut self, table: &str, topic: &str) {
        if self.outputs.is_divided(topic) {
            // Without a repair, the sinks report the truncate.
            let _ = self
                .handle_gap(table, "the table was truncated, and its topic has several partitions");
        }
    }

    /// Ends the pause of a table whose obstacle a statement may have removed.
    pub(super) fn handle_alteration(&mut self, table: &str) {
        if let Some(entry) = self.entries.get_mut(table)
            && entry.need.as_ref().is_some_and(|need| need.obstacle.is_some())
        {
            entry.not_before_ms = 0;
        }
    }

    /// Forgets the need of a table that no longer exists. Returns whether it was held, in which case
    /// the caller must hold the next table of that name too.
    pub(super) fn handle_drop(&mut self, table: &str) -> bool {
        self.writers.handle_drop(table);
        self.attempt.take_if(|it| it.table == table);
        let need = self.entries.get_mut(table).and_then(|entry| entry.need.take());
        self.is_changed |= need.is_some();
        if let Some(need) = need.as_ref().filter(|need| need.is_interrupted) {
            self.handle_loss(table);
            entry::report_drop(&self.report, table, Some(need.since_ms));
        }
        need.is_some_and(|need| need.is_held)
    }

    /// Takes an offset that is durable. Returns whether it completes a repair.
    pub(super) fn handle_commit(&mut self, offset: &SourceOffset) -> bool {
        let is_waiting = |entry: &Entry| {
            entry.ended_id.is_some() || entry.need.as_ref().is_some_and(|it| it.awaits_commit)
        };
        if !self.entries.values().any(is_waiting) {
            return false;
        }
        let mut has_repaired = false;
        for (table, committed) in entry::read(Some(offset)).unwrap_or_default() {
            let Some(entry) = self.entries.get_mut(&table) else { continue };
            if let Some(need) = &mut entry.need {
                need.awaits_commit &= committed.need.is_none();
            }
            if entry.ended_id.take_if(|id| Some(*id) == committed.ended_id).is_some() {
                for key in ["gap.{}", "gap.{}.*", "cascaded.{}"] {
                    self.report.resolve_past_problem(&key.replace("{}", &table));
                }
                (has_repaired, self.is_changed) = (true, true);
            }
        }
        has_repaired
    }

    /// Takes all captured tables. Once each has been repaired since a user changed the offsets, that
    /// change has left no copy wrong.
    pub(super) fn handle_tables(&self, tables: impl Iterator<Item = String>) {
        let Some(changed_ms) = self.report.past_problem_time_ms(CHANGED_OFFSETS) else { return };
        let is_repaired = |entry: &Entry| {
            let is_complete = entry.need.is_none() && entry.attempts == 0;
            is_complete && entry.ended_id.is_none() && entry.last_id >= changed_ms
        };
        let mut tables = tables.filter(|table| !self.ignores(table)).peekable();
        if tables.peek().is_some()
            && tables.all(|it| self.entries.get(&it).is_some_and(is_repaired))
        {
            self.report.resolve_past_problem(CHANGED_OFFSETS);
        }
    }

    /// Follows a lasting problem of the table, which no earlier repair may resolve.
    pub(super) fn handle_loss(&mut self, table: &str) {
        self.is_changed |= self.entries.get_mut(table).and_then(|it| it.ended_id.take()).is_some();
    }

    // Commands. The first three take a table that is due.

    /// Shows why the repair cannot open. It stays due.
    pub(super) fn obstruct(&mut self, table: &str, obstacle: &str) {
        if let Some(need) = self.entries.get_mut(table).and_then(|entry| entry.need.as_mut())
            && need.obstacle.as_deref() != Some(obstacle)
        {
            (need.obstacle, need.is_transient) = (Some(obstacle.to_owned()), false);
            self.is_changed = true;
        }
    }

    /// Gives up on a table that no snapshot can repair. Its gap becomes a lasting problem, unless the
    /// table is withheld.
    pub(super) fn refuse(&mut self, table: &str, obstacle: &str) {
        if self.attempt.as_ref().is_some_and(|it| it.table == table) {
            self.fail(&Error::fatal(obstacle));
        }
        self.obstruct(table, obstacle);
        let Some(entry) = self.entries.get_mut(table) else { return };
        if let Some(need) = entry.need.take_if(|need| !need.is_withheld) {
            need.report_loss(&self.report, table, obstacle);
            (entry.ended_id, self.is_changed) = (None, true);
        }
    }

    /// Precedes the opening of a table's snapshot. Returns false if there must be none.
    pub(super) fn open(&mut self, table: &str, topic: &str) -> bool {
        let Some(entry @ Entry { need: Some(Need { is_held: false, .. }), .. }) =
            self.entries.get_mut(table)
        else {
            return false;
        };
        self.last_id = self.now_ms.max(self.last_id + 1);
        // The pause is stored now, so that it also applies after a crash.
        (entry.last_id, entry.attempts) = (self.last_id, entry.attempts.saturating_add(1));
        entry.not_before_ms = self.now_ms + pause_ms(entry.attempts, MAX_PAUSE_MS);
        entry.need.iter_mut().for_each(|need| need.obstacle = None);
        self.attempt = Some(Attempt {
            table: table.to_owned(),
            topic: topic.into(),
            id: self.last_id,
            opened_ms: self.now_ms,
            stage: Stage::Opened,
            next_reason: None,
            spool: VecDeque::new(),
            spool_bytes: 0,
        });
        self.is_changed = true;
        if self.partial.contains(table) {
            self.refuse(table, "snapshot.select.statement.overrides limits its snapshot");
        }
        self.is_active()
    }

    /// Call it when the stream is exactly at the snapshot's point.
    pub(super) fn start(&mut self) {
        if let Some(attempt) = self.attempt.as_mut().filter(|it| it.stage == Stage::Opened) {
            attempt.stage = Stage::Started;
            let table = attempt.table.clone();
            tracing::info!(table, id = attempt.id, "repairing a table's copies");
            let need = self.need(&table, RESYNC);
            (need.is_withheld, need.is_interrupted) = (true, true);
        }
    }

    /// Ends the attempt, and pauses before the next.
    pub(super) fn fail(&mut self, error: &Error) {
        let Some(attempt) = self.attempt.take() else { return };
        tracing::warn!(table = attempt.table, %error, "a repair has failed");
        self.obstruct(&attempt.table, &limited(error));
        let entry = self.entries.entry(attempt.table.clone()).or_default();
        let is_transient = matches!(error, Error::Retriable(_));
        entry.need.iter_mut().for_each(|need| need.is_transient = is_transient);
        // Waiting for a lock or a transaction costs the database little, and ends without an operator.
        let pause = if attempt.stage == Stage::Opened && is_transient {
            (entry.attempts, entry.streak) = (entry.attempts - 1, entry.streak.saturating_add(1));
            pause_ms(entry.streak, MAX_STREAK_PAUSE_MS)
        } else {
            pause_ms(entry.attempts, MAX_PAUSE_MS).max(attempt.rest_ms(self.now_ms))
        };
        (entry.not_before_ms, self.is_changed) = (self.now_ms + pause, true);
    }

    /// Keeps a record of the table in repair until its snapshot has ended.
    pub(super) fn spool(&mut self, record: Record) {
        if let Some(attempt) = &mut self.attempt {
            attempt.spool_bytes += size::record_bytes(&record);
            attempt.spool.push_back(record);
        }
    }

    // Outputs.

    /// Takes a batch of the snapshot, with whether it was the last. Returns the records to emit.
    pub(super) fn wrap(&mut self, mut rows: Vec<Record>, outcome: Result<bool>) -> Vec<Record> {
        let is_complete = outcome.inspect_err(|error| self.fail(error)) == Ok(true);
        let Some(attempt) = &mut self.attempt else { return Vec::new() };
        if attempt.stage == Stage::Started {
            self.writers.add(&attempt.topic, &attempt.table, Writer::Keyed);
            rows.insert(0, attempt.marker(Phase::Begin));
        }
        rows.extend(is_complete.then(|| attempt.marker(Phase::End)));
        if is_complete {
            order::mark_last(attempt.spool.iter_mut());
        }
        attempt.stage = if is_complete { Stage::Draining } else { Stage::Reading };
        rows
    }

    /// Returns up to `limit` spooled records, and completes the repair with the last.
    pub(super) fn drain(&mut self, limit: usize) -> Vec<Record> {
        let Some(attempt) = &mut self.attempt else { return Vec::new() };
        let mean_bytes = attempt.spool_bytes / attempt.spool.len().max(1);
        let count = limit.min(1 + super::MAX_BATCH_BYTES / mean_bytes.max(1));
        let records = Vec::from_iter(attempt.spool.drain(..count.min(attempt.spool.len())));
        attempt.spool_bytes -= mean_bytes * records.len();
        if let Some(attempt) = self.attempt.take_if(|it| it.spool.is_empty()) {
            tracing::info!(table = attempt.table, id = attempt.id, "the repair is complete");
            let entry = self.entries.entry(attempt.table.clone()).or_default();
            self.completed = Some((attempt.table.clone(), entry.clone()));
            (entry.need, entry.ended_id) = (None, Some(attempt.id));
            (entry.attempts, entry.streak) = (0, entry.streak.saturating_add(1));
            let pause = pause_ms(entry.streak, MAX_STREAK_PAUSE_MS);
            entry.not_before_ms = self.now_ms + pause.max(attempt.rest_ms(self.now_ms));
            attempt.next_reason.inspect(|reason| _ = self.need(&attempt.table, reason));
            self.is_changed = true;
        }
        records
    }

    /// Also shows the problems.
    pub(super) fn add_to_offset(&mut self, offset: &mut SourceOffset) {
        if std::mem::take(&mut self.is_changed) {
            self.refresh();
        }
        offset.extend(self.fields.clone());
    }

    fn refresh(&mut self) {
        self.entries.retain(|_, entry| {
            entry.need.is_some()
                || entry.resync.or(entry.ended_id).is_some()
                || self.now_ms < entry.not_before_ms + QUIET_MS
        });
        self.fields.clear();
        if !self.entries.is_empty() {
            self.fields.insert(FIELD.to_owned(), entry::to_text(&self.entries).into());
        }
        let mut pending = Vec::from_iter(needs(&self.entries));
        pending.sort_by_key(|(_, need)| !need.is_held);
        let (listed, others) = pending.split_at(pending.len().min(MAX_PROBLEMS));
        let problem = |(table, need): &(&String, &Need)| {
            (format!("{}.{table}", need.kind()), need.problem(&self.connector, table))
        };
        let mut problems: BTreeMap<_, _> = listed.iter().map(problem).collect();
        if let Some((table, need)) = others.first() {
            let (count, first) = (others.len(), need.problem(&self.connector, table));
            let message = format!("{count} more tables are held or await a repair. First, {first}");
            problems.insert("repair.*".to_owned(), message);
        }
        if !listed.is_empty() {
            let names = Vec::from_iter(listed.iter().map(|(table, _)| table.as_str())).join(", ");
            let more = if others.is_empty() { "" } else { " and others" };
            let reason = format!("the repair of {names}{more} was not complete");
            self.fields.insert(self.gap_field.to_owned(), reason.into());
        }
        for key in self.shown.iter().filter(|key| !problems.contains_key(*key)) {
            self.report.clear_problem(key);
        }
        self.shown = problems.keys().cloned().collect();
        problems
            .into_iter()
            .for_each(|(key, message)| self.report.set_standing_problem(&key, message));
    }

    /// Whether the table has no topic, and so no copy.
    fn ignores(&self, table: &str) -> bool {
        self.settings.as_ref().is_some_and(|settings| !settings.lists(table))
    }

    /// The table's need, which is created if it has none.
    fn need(&mut self, table: &str, reason: &str) -> &mut Need {
        self.is_changed = true;
        let entry = self.entries.entry(table.to_owned()).or_default();
        if entry.need.is_none() && self.now_ms >= entry.not_before_ms + QUIET_MS {
            (entry.attempts, entry.streak) = (0, 0);
        }
        let need = entry.need.get_or_insert_with(|| Need {
            reason: RESYNC.to_owned(),
            since_ms: self.now_ms,
            ..Need::default()
        });
        // Any other reason says more, and outlasts the resync key.
        if need.reason == RESYNC {
            reason.clone_into(&mut need.reason);
        }
        need
    }
}

impl Attempt {
    fn marker(&self, phase: Phase) -> Record {
        let marker = Marker { id: self.id, phase, table: self.table.clone(), partitions: 0 };
        Record::from_marker(&marker, self.topic.clone())
    }

    /// The pause that limits the share of time in which the database serves this table's snapshots.
    fn rest_ms(&self, now_ms: i64) -> i64 {
        ((now_ms - self.opened_ms) * PAUSE_PER_DURATION).clamp(0, MAX_PAUSE_MS)
    }
}

/// The pause after `count` events in a row.
fn pause_ms(count: u32, limit_ms: i64) -> i64 {
    let backoff = Backoff::from_millis(FIRST_PAUSE_MS, limit_ms.cast_unsigned());
    backoff.pause_ms(count.saturating_sub(1)).cast_signed()
}

fn needs(entries: &Entries) -> impl Iterator<Item = (&String, &Need)> {
    entries.iter().filter_map(|(table, entry)| Some((table, entry.need.as_ref()?)))
}

fn limited(text: &impl Display) -> String {
    text.to_string().chars().take(MAX_REASON_CHARS).collect()
}
