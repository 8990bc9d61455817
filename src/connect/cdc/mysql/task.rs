//! The connector's only task: decides where to start, and alternates between stream and snapshot.
//!
//! If there is a position when a snapshot starts, the task first streams up to the snapshot's
//! point. A row that an earlier snapshot emitted therefore gets its delete, no change is streamed
//! twice, and the records of a key never go back in time. During the snapshot of a [repair], the
//! stream continues.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use futures::future::BoxFuture;
use ottla_connect_api::{
    Environment, Error, Record, Report, Result, SourceBatch, SourceOffset, SourceOffsets,
    SourcePartition, SourceTask, TaskContext,
};
use ottla_connect_database::mysql::quote_table;
use parking_lot::Mutex;
use serde_json::json;
use tokio::time::{Instant, sleep_until, timeout};

use super::{
    catalog::{self, Captured, Lookup},
    envelope::Emitter,
    gaps::{ANY_TABLE, Gaps},
    pins,
    position::{Coordinates, Point, Position, Tracker},
    repairs,
    schema_changes::SchemaTopic,
    server::{self, Discontinuity, Facts},
    settings::{self, Origin, Settings, SnapshotMode},
    signals::{self, Signals},
    snapshot::Snapshot,
    stamp::Stamp,
    stream::{Cascades, Effect, Name, Stream},
    unrepaired::OnCascade,
};
use crate::{
    names,
    pins::{PinSource, PinnedTables},
    repair::{self, Repairs, SHARED_TOPIC},
    signal::Queue,
};

const POLL_TIMEOUT: Duration = Duration::from_millis(500);
/// How long a batch waits for its first record.
const BATCH_TIMEOUT: Duration = Duration::from_millis(400);
const CATALOG_INTERVAL: Duration = Duration::from_secs(1);
pub(super) const SELECTION_FIELD: &str = "ottla_selection";
/// The longest offset in an error. The runtime truncates an error to 8 KiB.
const MAX_ADVISED_BYTES: usize = 6 << 10;

/// A cause of the stream's error that the task can do something about.
pub(super) enum Obstacle {
    /// A change in statement format. Has the position after its transaction.
    Statement(Box<Position>),
    /// Rows that only a snapshot can replace. Has the reason.
    Unreadable(String),
}

/// What the stream and the snapshots work on.
pub(super) struct State {
    pub settings: Arc<Settings>,
    pub environment: Environment,
    pub emitter: Emitter,
    pub schema_topic: SchemaTopic,
    pub tracker: Tracker,
    pub signals: Signals,
    pub gaps: Gaps,
    pub cascades: Cascades,
    pub pins: PinnedTables,
    pub lookup: Lookup,
    pub obstacle: Option<Obstacle>,
    /// Whether DDL may have changed the problems of the captured tables.
    pub is_catalog_stale: bool,
    /// The table of each topic.
    topics: BTreeMap<String, Name>,
}

impl State {
    pub(super) async fn open(
        settings: Arc<Settings>,
        environment: Environment,
        offset: Option<&SourceOffset>,
        report: Report,
        pins: PinSource,
    ) -> Result<Self> {
        let mut lookup = Lookup::new(settings.clone(), environment.sandbox.clone());
        let tables = catalog::captured(lookup.client().await?, &settings).await?;
        let emitter = Emitter::new(settings.clone(), report);
        let report = &emitter.output.report;
        if settings.withholds_query {
            let problem = "the records lack source.query, because a statement can quote a masked or \
                           excluded value; remove include.query";
            report.set_problem("include_query", problem);
        }
        let queue = Queue::new(&settings, report.clone(), offset, quote_table)?;
        Ok(Self {
            schema_topic: SchemaTopic::new(&emitter),
            tracker: Tracker::new(Position::default()),
            signals: Signals::new(queue, &settings),
            gaps: Gaps::new(
                report.clone(),
                offset,
                tables.iter().map(|it| it.name.id()).collect(),
            )?,
            cascades: Cascades::new(offset),
            pins: pins::open(lookup.client().await?, &settings, pins, offset).await?,
            obstacle: None,
            is_catalog_stale: true,
            topics: BTreeMap::new(),
            settings,
            environment,
            emitter,
            lookup,
        })
    }

    pub(super) fn is_batch_full(&self) -> bool {
        self.emitter.output.batch_size() >= self.settings.max_batch_records
            || !self.signals.received.is_empty()
    }

    /// Holds a table of an exact copy that appears with the topic of another one. Otherwise its rows or
    /// its repair could reach that table's copies.
    pub(super) async fn hold_if_topic_is_taken(&mut self, name: &Name) -> Result<()> {
        let (id, repairs, settings) = (name.id(), &mut self.emitter.output.repairs, &self.settings);
        if !settings.emits(&name.database, &name.table) || !repairs.covers(&id) {
            return Ok(());
        }
        let topic = |it: &Name| names::table_topic(settings, &it.database, &it.table);
        let (own, tables) =
            (topic(name), catalog::captured(self.lookup.client().await?, settings).await?);
        // The catalog also has the tables that the stream creates later.
        let is_owner = |other: &&Name| {
            topic(other) == own
                && self.gaps.roster.contains(&other.id()) != Some(false)
                && !repairs.has_reason(&other.id(), SHARED_TOPIC)
        };
        let listed = tables.iter().map(|table| &table.name).filter(is_owner);
        if listed.chain(self.topics.get(&own)).any(|owner| owner != name) {
            self.gaps.handle_gap(&id, Effect::Files, SHARED_TOPIC, repairs);
        }
        Ok(())
    }

    /// Fails if another table has the same topic.
    pub(super) fn claim_topic(&mut self, name: &Name) -> Result<()> {
        let topic = names::table_topic(&self.settings, &name.database, &name.table);
        let owner = self.topics.entry(topic).or_insert_with(|| name.clone());
        names::check_topics(&self.settings, [&*owner, name].map(|it| (&*it.database, &*it.table)))
    }
}

/// Bounds the time of a poll. A batch that takes longer continues in the next one.
pub(super) struct Task {
    batch: Option<BoxFuture<'static, (Box<Runner>, Result<SourceBatch>)>>,
    is_inside_transaction: bool,
    committed: Committed,
}

/// The offsets that have become durable since the last batch started.
type Committed = Arc<Mutex<SourceOffsets>>;

impl Task {
    pub(super) async fn start(
        settings: Settings,
        context: TaskContext,
        offsets: &SourceOffsets,
        pins: PinSource,
    ) -> Result<Self> {
        let runner = Box::new(Runner::start(Arc::new(settings), context, offsets, pins).await?);
        let committed = runner.committed.clone();
        Ok(Self { batch: Some(runner.into_batch()), is_inside_transaction: false, committed })
    }
}

impl SourceTask for Task {
    fn poll(&mut self) -> BoxFuture<'_, Result<SourceBatch>> {
        Box::pin(async {
            let batch =
                self.batch.as_mut().ok_or_else(|| Error::retriable("the task has stopped"))?;
            let Ok((runner, result)) = timeout(POLL_TIMEOUT, batch).await else {
                let is_inside_transaction = self.is_inside_transaction;
                return Ok(SourceBatch { is_inside_transaction, ..SourceBatch::default() });
            };
            self.is_inside_transaction = runner.state.tracker.is_inside_transaction();
            self.batch = result.is_ok().then(|| runner.into_batch());
            result
        })
    }

    fn committed<'a>(&'a mut self, offsets: &'a SourceOffsets) -> BoxFuture<'a, Result<()>> {
        self.committed.lock().extend(offsets.clone());
        Box::pin(async { Ok(()) })
    }

    fn stop(&mut self) -> BoxFuture<'_, ()> {
        self.batch = None;
        Box::pin(async {})
    }
}

struct Runner {
    state: State,
    partition: SourcePartition,
    /// If both exist, the stream runs first, up to the snapshot's point.
    stream: Option<Stream>,
    snapshot: Option<Snapshot>,
    /// The position in the last batch that had offsets.
    reported: Option<Position>,
    committed: Committed,
    stamp: Stamp,
    /// An error of the stream, which follows the batch with the records before it.
    failure: Option<Error>,
    /// The keys of the captured tables' problems.
    problems: Vec<String>,
    next_catalog_check: Instant,
    next_heartbeat: Instant,
}

impl Runner {
    async fn start(
        settings: Arc<Settings>,
        context: TaskContext,
        offsets: &SourceOffsets,
        pins: PinSource,
    ) -> Result<Self> {
        let partition = SourcePartition::new(&json!({ "server": settings.prefix }));
        let offset = offsets.get(&partition);
        let repair_context = repair::Context {
            connector: context.id.connector,
            report: context.report.clone(),
            outputs: context.outputs,
            gap_field: "ottla_gap.*",
            partial: settings.selects.keys().cloned().collect(),
            now_ms: context.environment.clock.wall_ms(),
        };
        let repairs = Repairs::new(&settings, repair_context, offset)?;
        let mut state =
            State::open(settings, context.environment, offset, context.report, pins).await?;
        state.emitter.output.repairs = repairs;
        let mut runner = Self {
            state,
            partition,
            stream: None,
            snapshot: None,
            reported: None,
            committed: Committed::default(),
            stamp: Stamp::default(),
            failure: None,
            problems: Vec::new(),
            next_catalog_check: Instant::now(),
            next_heartbeat: Instant::now(),
        };
        Box::pin(runner.find_start(offset)).await?;
        runner.check_catalog().await?;
        Ok(runner)
    }

    /// Sets the position, and opens the snapshot and the stream that are due.
    async fn find_start(&mut self, offset: Option<&SourceOffset>) -> Result<()> {
        let (state, mut stored) = (&mut self.state, offset.map(Position::from_offset).transpose()?);
        let mut added = compare_selection(state, offset).await?;
        let (settings, client) = (state.settings.clone(), state.lookup.client().await?);
        let mut needs_snapshot = settings.snapshot_mode == SnapshotMode::Always
            || stored.as_ref().is_none_or(|it| it.is_snapshot_pending);
        if settings.streams() {
            let facts = Facts::check(client).await?;
            let (sandbox, stamp) = (&state.environment.sandbox, Stamp::from_offset(offset)?);
            if let Some(position) = &stored
                && let Some(found) =
                    facts.discontinuity(client, &settings, sandbox, &position.point, &stamp).await?
            {
                state.tracker.stored = position.clone();
                state.tracker.stored.is_snapshot_pending = needs_snapshot;
                if !self.may_replace_stream() {
                    return Err(server::cannot_resume(&found.reason));
                }
                return self.replace_stream(found).await;
            }
            if stored.is_none() && settings.origin == Origin::Nowhere {
                return Err(Error::fatal(
                    "there is no offset to recover; set another snapshot.mode",
                ));
            } else if stored.is_none() && settings.origin == Origin::Earliest {
                let oldest = server::files(client).await?.into_iter().next().unwrap_or_default();
                let at = Coordinates { position: 4, ..oldest };
                (stored, needs_snapshot) =
                    (Some(Position::at(Point { at, ..Point::default() })), false);
            }
        }
        let origin = server::origin(client).await?;
        if needs_snapshot {
            self.snapshot = Some(Snapshot::begin(state, Vec::new()).await?);
        } else if settings.streams() {
            added.retain(|name| !state.emitter.output.repairs.is_pending(&name.id()));
            state.signals.request_snapshot(added);
        }
        let streams_first = settings.streams() && stored.is_some();
        let own =
            self.snapshot.as_ref().map(|it| Position::at(it.point.clone()).with_origin(origin));
        state.tracker.stored = stored.or(own).unwrap_or_default();
        state.tracker.stored.is_snapshot_pending = needs_snapshot;
        if streams_first {
            self.stream = Some(Stream::open(state).await?);
        } else {
            state.pins.handle_skip();
        }
        Ok(())
    }

    fn may_replace_stream(&self) -> bool {
        let State { settings, tracker, .. } = &self.state;
        settings.repairs()
            || settings.snapshot_mode == SnapshotMode::WhenNeeded
            || tracker.stored.is_snapshot_pending && settings.snapshot_mode != SnapshotMode::NoData
    }

    /// Abandons the position for the end of the binlog, with snapshots of all tables.
    async fn replace_stream(&mut self, found: Discontinuity) -> Result<()> {
        (self.stream, self.snapshot) = (None, None);
        let state = &mut self.state;
        let reason = format!("a snapshot replaced the stream, because {}", found.reason);
        state.emitter.output.repairs.fail(&Error::retriable(&reason));
        let client = state.lookup.client().await?;
        // Otherwise each further row would cause another snapshot.
        let facts = Facts::check(client).await?;
        let mut position = Position::default().with_origin(server::origin(client).await?);
        if state.settings.repairs() && !state.tracker.stored.is_snapshot_pending {
            let end = facts.end(client).await?;
            position.point = facts.complete(client, end).await?;
        } else {
            let snapshot = self.snapshot.insert(Snapshot::begin(state, Vec::new()).await?);
            (position.point, position.is_snapshot_pending) = (snapshot.point.clone(), true);
        }
        if state.settings.repairs() {
            Box::pin(repairs::handle_discontinuity(state, &found)).await?;
        } else {
            state.gaps.add(ANY_TABLE, &reason);
        }
        state.pins.handle_skip();
        state.signals.end_scan();
        state.tracker = Tracker::new(position);
        (state.emitter.transaction, state.emitter.output.is_replay) = (None, false);
        state.is_catalog_stale = true;
        Ok(())
    }

    fn into_batch(mut self: Box<Self>) -> BoxFuture<'static, (Box<Self>, Result<SourceBatch>)> {
        Box::pin(async move {
            let result = self.next_batch().await;
            let stored = self.state.pins.store().await;
            (self, stored.and(result))
        })
    }

    async fn next_batch(&mut self) -> Result<SourceBatch> {
        let repairs = &mut self.state.emitter.output.repairs;
        repairs.handle_time(self.state.environment.clock.wall_ms());
        let committed = self.committed.lock().remove(&self.partition);
        // A repair resolves the problem of a foreign key, which must return if the key remains.
        self.state.is_catalog_stale |= committed.is_some_and(|it| repairs.handle_commit(&it));
        let withheld = repairs.handle_rejections()?;
        if !withheld.is_empty() {
            self.snapshot.iter_mut().for_each(|snapshot| snapshot.marks.discard(&withheld));
            return Ok(SourceBatch { withheld, ..self.finish_batch(Vec::new()).await? });
        }
        if let Some(error) = self.failure.take() {
            match self.state.obstacle.take() {
                Some(Obstacle::Statement(next)) => return Err(self.advise(&error, &next)),
                Some(Obstacle::Unreadable(reason)) if self.may_replace_stream() => {
                    let found = Discontinuity { reason, is_same_history: true };
                    Box::pin(self.replace_stream(found)).await?;
                }
                _ => return Err(error),
            }
        }
        self.check_catalog().await?;
        self.state.lookup.close_if_idle();
        if self.state.settings.streams() {
            Box::pin(self.prepare()).await?;
        }
        let deadline = Instant::now() + BATCH_TIMEOUT;
        self.state.emitter.output.now_ms = self.state.environment.clock.wall_ms();
        let mut repaired = Vec::new();
        if self.state.emitter.output.repairs.is_started() {
            repaired = Box::pin(self.read_repair()).await;
            if !self.state.emitter.output.repairs.pauses_stream() {
                self.read_stream(Instant::now() + repair::TURN).await?;
            }
        } else if self.stream.is_some() {
            self.read_stream(deadline).await?;
        } else if self.snapshot.is_some() {
            self.read_snapshot(deadline).await?;
        } else {
            sleep_until(deadline).await;
        }
        self.finish_batch(repaired).await
    }

    /// Returns `repaired` and the emitter's records, with the offset that follows them.
    async fn finish_batch(&mut self, repaired: Vec<Record>) -> Result<SourceBatch> {
        // The next poll may be late, and the snapshot blocks DDL.
        self.snapshot.take_if(|it| it.is_repair && !self.state.emitter.output.repairs.is_active());
        Box::pin(self.stamp.follow(&mut self.state)).await?;

        let State { emitter, tracker, signals, pins, .. } = &mut self.state;
        let bad_records = std::mem::take(&mut emitter.output.bad_records);
        let (mut records, position) = (emitter.output.take_records(), tracker.position());
        records.splice(..0, repaired);
        let (mut offsets, is_inside_transaction) =
            (SourceOffsets::new(), tracker.is_inside_transaction());
        let is_changed =
            signals.queue.is_changed() || pins.has_moved() || emitter.output.repairs.is_changed();
        if !records.is_empty() || is_changed || self.reported.as_ref() != Some(&position) {
            offsets.insert(self.partition.clone(), self.offset(&position));
            self.reported = Some(position);
        }
        Ok(SourceBatch {
            records,
            bad_records,
            offsets,
            is_inside_transaction,
            withheld: Vec::new(),
        })
    }

    fn offset(&mut self, position: &Position) -> SourceOffset {
        let State { signals, gaps, cascades, pins, settings, emitter, .. } = &mut self.state;
        let mut offset = position.to_offset();
        signals.queue.add_to_offset(&mut offset);
        gaps.roster.add_to_offset(&mut offset);
        cascades.add_to_offset(&mut offset);
        pins.add_to_offset(&mut offset);
        emitter.output.repairs.add_to_offset(&mut offset);
        self.stamp.add_to_offset(&mut offset);
        offset.insert(SELECTION_FIELD.to_owned(), settings.selection.clone().into());
        offset
    }

    /// Adds the offset that skips a transaction to its error.
    fn advise(&mut self, error: &Error, next: &Position) -> Error {
        let whole = json!(self.offset(next)).to_string();
        let advice = if whole.len() <= MAX_ADVISED_BYTES {
            format!("set the offset to {whole} instead")
        } else {
            format!(
                "instead set these fields of the offset, and keep its others: {}",
                json!(next.to_offset())
            )
        };
        Error::fatal(format!("{error}; if it changed no captured table, {advice}"))
    }

    /// Starts or cancels a requested snapshot, and opens the stream if it is the next to run.
    async fn prepare(&mut self) -> Result<()> {
        let state = &mut self.state;
        let requested = state.signals.queue.blocking().map(<[_]>::to_vec);
        self.snapshot.take_if(|it| {
            !it.is_repair && !it.jobs.is_empty() && Some(&it.jobs) != requested.as_ref()
        });
        if let Some(snapshot) = &self.snapshot {
            if snapshot.is_repair && self.stream.is_none() {
                state.emitter.output.repairs.start();
                self.stream = Some(Stream::open(state).await?);
            }
            return Ok(());
        }
        let stream = match &mut self.stream {
            Some(stream) => stream,
            None => self.stream.insert(Stream::open(state).await?),
        };
        if state.tracker.is_inside_transaction() {
            return Ok(());
        }
        let Some(jobs) = requested else {
            self.snapshot = Box::pin(repairs::begin(state)).await?;
            if self.snapshot.is_some() {
                state.signals.end_scan();
                return Ok(());
            }
            return signals::read_chunk(state, stream).await;
        };
        state.signals.end_scan();
        match Snapshot::begin(state, jobs).await {
            Ok(snapshot) => self.snapshot = Some(snapshot),
            Err(error @ Error::Retriable(_)) => return Err(error),
            Err(error) => state.signals.queue.end_blocking(Err(error)),
        }
        Ok(())
    }

    /// Returns the next records of the repair that has started.
    async fn read_repair(&mut self) -> Vec<Record> {
        let state = &mut self.state;
        let is_draining = state.emitter.output.repairs.is_draining();
        let Some(snapshot) = self.snapshot.as_mut().filter(|_| !is_draining) else {
            return state.emitter.output.repairs.drain(state.settings.max_batch_records);
        };
        // The stream may be inside a transaction.
        let emitter = &mut state.emitter;
        let place = std::mem::take(&mut emitter.place);
        let (transaction, is_replay) = (emitter.transaction.take(), emitter.output.is_replay);
        emitter.output.is_replay = false;
        let outcome = snapshot.read(state, Instant::now() + repair::TURN).await;
        let emitter = &mut state.emitter;
        (emitter.place, emitter.transaction) = (place, transaction);
        emitter.output.is_replay = is_replay;
        let rows = emitter.output.take_records();
        emitter.output.repairs.wrap(rows, outcome)
    }

    async fn read_stream(&mut self, deadline: Instant) -> Result<()> {
        let deadline = self.beat(deadline).await?;
        let (state, Some(stream)) = (&mut self.state, &mut self.stream) else { return Ok(()) };
        let repairs = &state.emitter.output.repairs;
        let is_awaited =
            |it: &&Snapshot| !it.is_repair || repairs.is_active() && !repairs.is_started();
        let until = self.snapshot.as_ref().filter(is_awaited).map(|snapshot| &snapshot.point);
        until.map_or(Ok(()), |point| stream.check_server(point))?;
        let until = until.map(|point| &point.at);
        state.emitter.is_snapshot_pending = state.tracker.stored.is_snapshot_pending;
        let deadline = if until.is_some() { deadline } else { state.signals.limit(deadline) };
        if let Err(error) = stream.read(state, deadline, until).await {
            self.failure = Some(error);
            return Ok(());
        }
        signals::finish_batch(state, stream).await?;
        if until.is_some_and(|until| stream.has_reached(until)) {
            self.stream = None;
        }
        Ok(())
    }

    /// Emits a heartbeat if one is due, and shortens `deadline` to the next.
    async fn beat(&mut self, deadline: Instant) -> Result<Instant> {
        let State { settings, emitter, lookup, .. } = &mut self.state;
        if settings.heartbeat_interval.is_zero() {
            return Ok(deadline);
        } else if Instant::now() >= self.next_heartbeat {
            if let Some(sql) = &settings.heartbeat_query {
                let result = lookup.client().await?.execute(sql).await;
                result.map_err(|failure| failure.context("heartbeat.action.query failed"))?;
            }
            emitter.output.heartbeat();
            self.next_heartbeat = Instant::now() + settings.heartbeat_interval;
        }
        Ok(deadline.min(self.next_heartbeat.max(Instant::now() + BATCH_TIMEOUT / 40)))
    }

    async fn read_snapshot(&mut self, deadline: Instant) -> Result<()> {
        let (state, Some(snapshot)) = (&mut self.state, &mut self.snapshot) else { return Ok(()) };
        match snapshot.read(state, deadline).await {
            Ok(false) => return Ok(()),
            Ok(true) => {
                let prefix = &state.settings.prefix;
                tracing::info!(%prefix, at = %snapshot.point.at, "the snapshot is complete");
                snapshot.complete.iter().for_each(|id| state.gaps.handle_snapshot(id));
                state.tracker.stored.is_snapshot_pending = false;
                if !snapshot.jobs.is_empty() {
                    state.signals.queue.end_blocking(Ok(()));
                }
            }
            Err(error) if snapshot.jobs.is_empty() || matches!(error, Error::Retriable(_)) => {
                return Err(error);
            }
            Err(error) => state.signals.queue.end_blocking(Err(error)),
        }
        self.snapshot = None;
        Ok(())
    }

    /// Shows the problems of the captured tables. Fails if the changes of one would be lost.
    async fn check_catalog(&mut self) -> Result<()> {
        let State { settings, emitter, lookup, cascades, is_catalog_stale, .. } = &mut self.state;
        if !*is_catalog_stale || Instant::now() < self.next_catalog_check || !settings.streams() {
            return Ok(());
        }
        let client = lookup.client().await?;
        let tables = catalog::captured(client, settings).await?;
        let mut found = catalog::problems(settings, &tables)?;
        let repairs = &mut emitter.output.repairs;
        let losses = Box::pin(cascades.refresh(client, settings, &tables, repairs)).await?;
        if let Some(loss) =
            losses.values().next().filter(|_| settings.on_cascade == OnCascade::Stop)
        {
            return Err(Error::fatal(loss));
        }
        found.extend(losses.iter().map(|(table, loss)| (format!("cascade.{table}"), loss.clone())));
        repairs.handle_tables(tables.iter().map(|table| table.name.id()));
        let report = &emitter.output.report;
        self.problems
            .iter()
            .filter(|key| !found.contains_key(*key))
            .for_each(|key| report.clear_problem(key));
        found.iter().for_each(|(key, message)| report.set_problem(key, message));
        // The copy stays wrong after the foreign key is dropped.
        for table in losses.keys().filter(|_| settings.is_exact_copy) {
            let message = format!(
                "a copy of {table} may lack the changes of a foreign key that has cascaded; once the \
                 problem cascade.{table} is gone, replace the copy with 'ottla connect resync'"
            );
            report.set_past_problem(&format!("cascaded.{table}"), message);
        }
        self.problems = found.into_keys().collect();
        (*is_catalog_stale, self.next_catalog_check) = (false, Instant::now() + CATALOG_INTERVAL);
        Ok(())
    }
}

/// Notes how the include and exclude lists differ from the offset's, and returns the added tables
/// that need a snapshot.
async fn compare_selection(state: &mut State, offset: Option<&SourceOffset>) -> Result<Vec<Name>> {
    let State { settings, lookup, gaps, emitter, .. } = state;
    let former = offset.and_then(|offset| offset.get(SELECTION_FIELD)?.as_str());
    let former = former.filter(|it| *it != settings.selection).and_then(settings::selection);
    let Some([databases, ids]) = former else { return Ok(Vec::new()) };
    let mut added = Vec::new();
    for Captured { name, .. } in catalog::visible(lookup.client().await?).await? {
        let (id, is_captured) = (name.id(), settings.emits(&name.database, &name.table));
        let was_listed = databases.accepts(&name.database) && ids.accepts(&id);
        if is_captured != was_listed && !settings.ignores(&name.database) {
            added.extend((is_captured && settings.snapshots(&id)).then_some(name));
            gaps.handle_selection(&id, is_captured, &mut emitter.output.repairs);
        }
    }
    Ok(added)
}
