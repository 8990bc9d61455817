//! The connector's only task: decides where to start, and alternates between stream and snapshot.
//!
//! A snapshot at LSN `L` contains exactly the transactions that commit before `L`, and the stream
//! continues at `L`. If the slot already exists, as after an interrupted snapshot, the task first
//! streams up to `L`. A row that an earlier snapshot emitted therefore gets its delete, no change
//! is streamed twice, and the records of a key never go back in time.
//!
//! A table that appears later, or whose changes were missed, gets a snapshot in the same way. During
//! the snapshot of a [repair], the stream continues.

use std::{sync::Arc, time::Duration};

use futures::future::BoxFuture;
use ottla_connect_api::{
    Environment, Error, Record, Result, SourceBatch, SourceOffsets, SourcePartition, SourceTask,
    TaskContext,
};
use serde_json::json;
use tokio::time::{Instant, sleep_until};

use super::{
    claim::Claim,
    connection::{Connection, Mode},
    envelope::Emitter,
    failover, history, pins,
    position::{Lsn, Position},
    settings::{Settings, SnapshotMode},
    setup::{self, Slot},
    signal::Signals,
    slot,
    snapshot::{Anchor, Snapshot},
    stream::Stream,
    watch::{self, Start, Watch},
};
use crate::{
    pins::PinSource,
    repair::{self, Repairs},
};

const POLL_TIMEOUT: Duration = Duration::from_millis(500);

pub(super) struct Task {
    settings: Arc<Settings>,
    environment: Environment,
    partition: SourcePartition,
    emitter: Emitter,
    /// If both exist, the stream runs first, up to the snapshot's LSN.
    stream: Option<Stream>,
    snapshot: Option<Snapshot>,
    /// `None` if the connector does not stream.
    watch: Option<Watch>,
    signals: Signals,
    position: Position,
    /// The position in the last batch that had offsets, or the stored one.
    reported: Option<Position>,
    /// The last committed LSN, or zero.
    confirmed: Lsn,
    next_heartbeat: Instant,
    /// Whether the slot cannot pass its next change. The batch with the earlier ones precedes its drop.
    is_slot_stuck: bool,
}

impl Task {
    pub(super) async fn start(
        cluster: &str,
        context: TaskContext,
        offsets: SourceOffsets,
        pins: PinSource,
    ) -> Result<Self> {
        let TaskContext { config, environment, id, report, outputs, .. } = context;
        let settings = Arc::new(Settings::new(&config)?);
        let partition = SourcePartition::new(&json!({ "server": settings.prefix }));
        let mut stored = offsets.get(&partition).map(Position::from_offset).transpose()?;
        offsets.get(&partition).inspect(|offset| watch::import_gaps(offset, &report));
        let mut emitter = Emitter::new(settings.clone(), report.clone());
        let context = repair::Context {
            connector: id.connector.clone(),
            report,
            outputs,
            gap_field: "gap.*",
            partial: [].into(),
            now_ms: environment.clock.wall_ms(),
        };
        emitter.repairs = Repairs::new(&settings, context, offsets.get(&partition))?;
        let (sandbox, report) = (environment.sandbox.clone(), emitter.report.clone());
        let signals = Signals::new(settings.clone(), sandbox, report, offsets.get(&partition))?;
        emitter.pins =
            pins::open(&settings, &environment.sandbox, pins, offsets.get(&partition)).await?;
        let mut watch = None;
        let (mut position, snapshot) = if settings.streams() {
            let report = emitter.report.clone();
            let offset = offsets.get(&partition);
            let start =
                Start { offset, offsets: &offsets, is_resuming: false, has_snapshot: false };
            let claim = Claim::new(&config, &id.connector, cluster);
            let new = Watch::new(settings.clone(), environment.clone(), claim, &start, report);
            let watch = watch.insert(new.await?);
            prepare_slot(&settings, &environment, &mut stored, watch, start, &mut emitter).await?
        } else {
            prepare_snapshot_only(&settings, &environment, stored).await?
        };
        position.is_snapshot_pending = snapshot.is_some();
        emitter.last_commit = stored.map(|stored| stored.resume);
        let mut task = Self {
            settings,
            environment,
            partition,
            emitter,
            stream: None,
            watch,
            signals,
            position,
            snapshot,
            reported: stored,
            confirmed: stored.map(|stored| stored.resume).unwrap_or_default(),
            next_heartbeat: Instant::now(),
            is_slot_stuck: false,
        };
        task.open_stream().await?;
        if task.stream.is_none() {
            task.emitter.pins.handle_skip();
        }
        Ok(task)
    }

    /// Opens the stream if it is the next to run.
    async fn open_stream(&mut self) -> Result<()> {
        let is_behind = self.snapshot.as_ref().is_none_or(|next| self.position.resume < next.lsn);
        if self.stream.is_none() && !is_behind {
            self.emitter.repairs.start();
        }
        let is_next = is_behind || self.emitter.repairs.is_started();
        if let Some(watch) = self.watch.as_ref().filter(|_| self.stream.is_none() && is_next) {
            let (settings, environment) = (self.settings.clone(), self.environment.clone());
            let open =
                Stream::open(settings, environment, self.position, self.confirmed, watch.history());
            self.stream = Some(open.await?);
        }
        Ok(())
    }

    /// Starts or cancels the blocking snapshot of a signal. Returns whether it is still starting.
    async fn await_blocking_snapshot(&mut self) -> Result<bool> {
        let requested = self.signals.queue.blocking();
        self.snapshot.take_if(|it| !it.jobs.is_empty() && Some(&it.jobs[..]) != requested);
        if requested.is_none() || self.snapshot.is_some() || self.is_inside_transaction() {
            return Ok(false);
        }
        // The snapshot's slot waits for open transactions, and the server would close the stream.
        if let Some(stream) = self.stream.take() {
            stream.close().await;
        }
        self.snapshot = self.signals.start_blocking(Instant::now() + POLL_TIMEOUT).await?;
        Ok(self.snapshot.is_none())
    }

    /// Reads a chunk of an incremental snapshot if one is due. Returns whether its query still runs.
    async fn await_chunk(&mut self) -> Result<bool> {
        if self.snapshot.is_some() {
            self.signals.end_scan();
        } else if !self.is_inside_transaction()
            && let Some(stream) = &mut self.stream
            && let Some(is_reading) = self.signals.read_chunk(Instant::now() + POLL_TIMEOUT).await
        {
            // The stream may not get to send a status before the next chunk.
            stream.confirm(self.confirmed).await?;
            return Ok(is_reading);
        }
        Ok(false)
    }

    fn is_inside_transaction(&self) -> bool {
        self.stream.as_ref().is_some_and(|stream| stream.tracker.is_inside_transaction())
    }

    /// Ends the run. The next one finds the slot lost, and so repairs or holds each table.
    async fn abandon_slot(&mut self) -> Result<SourceBatch> {
        let (settings, sandbox) = (&self.settings, &self.environment.sandbox);
        let mut connection = Connection::open(settings, sandbox, Mode::Replication).await?;
        setup::drop_slot(&mut connection, settings).await?;
        connection.close().await;
        Err(Error::retriable(format!(
            "the replication slot '{}' had changes from a time without the publication '{}', so the \
             task replaces it",
            settings.slot, settings.publication
        )))
    }

    async fn next_batch(&mut self) -> Result<SourceBatch> {
        self.emitter.repairs.handle_time(self.environment.clock.wall_ms());
        let withheld = self.emitter.repairs.handle_rejections()?;
        if !withheld.is_empty() {
            self.snapshot.iter_mut().for_each(|snapshot| snapshot.marks.discard(&withheld));
            let batch = Box::pin(self.finish_batch(Vec::new(), true)).await?;
            return Ok(SourceBatch { withheld, ..batch });
        }
        if self.is_slot_stuck {
            return Box::pin(self.abandon_slot()).await;
        }
        if self.await_blocking_snapshot().await? {
            return Ok(SourceBatch::default());
        }
        if let Some(watch) = self.watch.as_mut().filter(|_| self.snapshot.is_none()) {
            self.snapshot = match watch.begin_snapshot().await {
                None => watch.begin_repair(&mut self.emitter.repairs).await,
                first => first,
            };
        }
        self.open_stream().await?;
        if self.await_chunk().await? {
            return Ok(SourceBatch::default());
        }
        let deadline = Instant::now() + POLL_TIMEOUT;
        self.emitter.now_ms = self.environment.clock.wall_ms();
        let (mut is_offset_due, mut repaired) = (true, Vec::new());
        if self.emitter.repairs.is_started() {
            repaired = self.read_repair().await;
            if !self.emitter.repairs.pauses_stream() {
                is_offset_due = self.read_stream(Instant::now() + repair::TURN).await?;
            } else if let Some(stream) = &mut self.stream {
                // The server would close a stream that sends no status.
                stream.confirm(self.confirmed).await?;
            }
        } else if self.stream.is_some() {
            is_offset_due = self.read_stream(self.signals.limit(deadline)).await?;
        } else if let Some(snapshot) = &mut self.snapshot {
            let result = snapshot.read(&mut self.emitter, deadline).await;
            if !snapshot.jobs.is_empty() && result != Ok(false) {
                self.snapshot = None;
                self.signals.end_blocking(result.map(drop))?;
            } else if result? && let Some(snapshot) = self.snapshot.take() {
                tracing::info!(lsn = %snapshot.lsn, "the snapshot is complete");
                snapshot.close().await;
                self.position.is_snapshot_pending = false;
                self.watch.iter_mut().for_each(Watch::end_snapshot);
            }
        } else {
            sleep_until(deadline).await;
        }
        self.finish_batch(repaired, is_offset_due).await
    }

    /// Returns `repaired` and the emitter's records, with the offsets that follow them.
    async fn finish_batch(
        &mut self,
        repaired: Vec<Record>,
        is_offset_due: bool,
    ) -> Result<SourceBatch> {
        let mut records = self.emitter.take_records();
        records.splice(..0, repaired);
        let bad_records = std::mem::take(&mut self.emitter.bad_records);
        let mut ledger = None;
        if let Some(watch) = &mut self.watch {
            watch.poll(&mut self.emitter).await?;
            ledger = watch.take_change();
        }
        // The next poll may be late, and the snapshot blocks DDL.
        self.snapshot.take_if(|it| it.is_repair && !self.emitter.repairs.is_active());
        let is_due = ledger.is_some() || (is_offset_due && self.reported != Some(self.position));
        let mut offsets = ledger.unwrap_or_default();
        let is_changed = self.signals.queue.is_changed()
            || self.emitter.pins.has_moved()
            || self.emitter.repairs.is_changed();
        if !records.is_empty() || !bad_records.is_empty() || is_due || is_changed {
            let mut offset = self.position.to_offset();
            self.watch.iter().for_each(|watch| watch.add_to(&mut offset));
            self.signals.queue.add_to_offset(&mut offset);
            self.emitter.pins.add_to_offset(&mut offset);
            self.emitter.repairs.add_to_offset(&mut offset);
            offsets.insert(self.partition.clone(), offset);
            self.reported = Some(self.position);
        }
        Ok(SourceBatch {
            records,
            bad_records,
            offsets,
            is_inside_transaction: self.is_inside_transaction(),
            withheld: Vec::new(),
        })
    }

    /// Returns the next records of the repair that has started.
    async fn read_repair(&mut self) -> Vec<Record> {
        let emitter = &mut self.emitter;
        let Some(snapshot) = self.snapshot.as_mut().filter(|_| !emitter.repairs.is_draining())
        else {
            return emitter.repairs.drain(self.settings.max_batch_records);
        };
        // The stream may be inside a transaction.
        let transaction = std::mem::take(&mut emitter.transaction);
        let outcome = snapshot.read(emitter, Instant::now() + repair::TURN).await;
        emitter.transaction = transaction;
        let rows = emitter.take_records();
        emitter.repairs.wrap(rows, outcome)
    }

    /// Returns whether the position should be stored even without records.
    async fn read_stream(&mut self, mut deadline: Instant) -> Result<bool> {
        let Some(stream) = &mut self.stream else { return Ok(false) };
        if !self.settings.heartbeat_interval.is_zero() {
            if Instant::now() >= self.next_heartbeat {
                self.next_heartbeat = Instant::now() + self.settings.heartbeat_interval;
                self.emitter.heartbeat();
                if let Some(sql) = &self.settings.heartbeat_query {
                    stream.run_heartbeat_query(sql).await?;
                }
            }
            deadline = deadline.min(self.next_heartbeat.max(Instant::now() + POLL_TIMEOUT / 50));
        }
        let is_awaited = |it: &&Snapshot| {
            let repairs = &self.emitter.repairs;
            !it.is_repair || repairs.is_active() && !repairs.is_started()
        };
        let until = self.snapshot.as_ref().filter(is_awaited).map_or(Lsn(u64::MAX), |it| it.lsn);
        self.emitter.is_snapshot_pending = self.position.is_snapshot_pending;
        let was_inside_transaction = stream.tracker.is_inside_transaction();
        match stream.read(&mut self.emitter, deadline, until, &mut self.signals).await {
            Err(_) if stream.is_undecodable() && self.settings.repairs() => {
                self.is_slot_stuck = true;
            }
            result => result?,
        }
        if let Some(watch) = self.watch.as_mut().filter(|_| self.signals.has_request()) {
            watch.check_now(&mut self.emitter).await?;
        }
        self.signals.finish_batch(&stream.tracker, &mut self.emitter).await?;
        self.position = stream.tracker.position();
        self.emitter.arrivals.streamed = self.position.resume;
        let has_committed = was_inside_transaction && !stream.tracker.is_inside_transaction();
        let is_offset_due = std::mem::take(&mut stream.is_offset_due) || has_committed;
        // The server would close a stream that is not read during the snapshot.
        if let Some(stream) = self.stream.take_if(|it| self.is_slot_stuck || it.has_reached(until))
        {
            stream.close().await;
        }
        Ok(is_offset_due)
    }
}

impl SourceTask for Task {
    fn poll(&mut self) -> BoxFuture<'_, Result<SourceBatch>> {
        Box::pin(async {
            let batch = self.next_batch().await;
            self.emitter.pins.store().await.and(batch)
        })
    }

    fn committed<'a>(&'a mut self, offsets: &'a SourceOffsets) -> BoxFuture<'a, Result<()>> {
        Box::pin(async move {
            let Some(offset) = offsets.get(&self.partition) else { return Ok(()) };
            self.emitter.repairs.handle_commit(offset);
            let lsn = Position::from_offset(offset)?.resume.min(self.position.resume);
            self.confirmed = self.confirmed.max(lsn);
            match &mut self.stream {
                Some(stream) => stream.confirm(self.confirmed).await,
                None => Ok(()),
            }
        })
    }

    fn stop(&mut self) -> BoxFuture<'_, ()> {
        Box::pin(async {
            self.snapshot = None;
            self.signals.end_scan();
            if let Some(stream) = self.stream.take() {
                stream.close().await;
            }
            if let Some(watch) = &mut self.watch {
                watch.close().await;
            }
        })
    }
}

fn needs_snapshot(mode: SnapshotMode, stored: Option<Position>) -> bool {
    match mode {
        SnapshotMode::NoData => false,
        SnapshotMode::Always => true,
        _ => stored.is_none_or(|stored| stored.is_snapshot_pending),
    }
}

/// Creates what is missing. Clears `stored` if the slot cannot resume there, and snapshots may replace it.
async fn prepare_slot(
    settings: &Arc<Settings>,
    environment: &Environment,
    stored: &mut Option<Position>,
    watch: &mut Watch,
    mut start: Start<'_>,
    emitter: &mut Emitter,
) -> Result<(Position, Option<Snapshot>)> {
    let mut connection =
        Connection::open(settings, &environment.sandbox, Mode::Replication).await?;
    setup::check_server(&mut connection, settings).await?;
    if stored.is_none() {
        slot::check_unused(&mut connection, settings).await?;
    }
    let mut state = setup::slot_state(&mut connection, settings).await?;
    if state == Slot::Invalid && settings.replaces_slot() {
        setup::drop_slot(&mut connection, settings).await?;
        state = Slot::Missing;
    }
    let slot = state.position(settings)?;
    failover::prepare(&mut connection, settings).await?;
    let history = history::identify(&mut connection).await?;
    let (mut gap, mut is_rewound, original) = (None, false, *stored);
    if let Some(position) = stored {
        let (resume, wal_end) = (position.resume, setup::current_lsn(&mut connection).await?);
        is_rewound = resume > wal_end;
        let ahead = slot.filter(|slot| *slot > resume && settings.trusts_slot);
        let mut continuity = setup::check_continuity(settings, resume, slot, wal_end);
        if let Some(slot) = slot.filter(|_| continuity.is_ok())
            && start.history(settings)?.as_ref() != Some(&history)
            && Box::pin(history::has_diverged(
                &mut connection,
                settings,
                environment,
                *position,
                slot,
            ))
            .await?
        {
            let reason = "the server's WAL has other transactions before it than the connector has \
                          read, as after a restore or a failover";
            continuity = Err(Error::Fatal(setup::cannot_resume(settings, resume, reason)));
        }
        match (continuity, ahead) {
            (Err(_), Some(slot)) => {
                tracing::warn!(slot = settings.slot, "resuming at {slot} instead of {resume}");
                (position.resume, position.last_commit) = (slot, None);
                // Only Debezium's driver confirms more than the offset.
                let is_own = start.offset.is_some_and(watch::has_ledger);
                gap = is_own.then_some("something else has advanced the replication slot");
            }
            (Err(_), None) if settings.replaces_slot() => {
                tracing::warn!(
                    slot = settings.slot,
                    "cannot resume at {resume}; a snapshot follows"
                );
                *stored = None;
                emitter.pins.handle_skip();
                gap = Some("the replication slot could not resume at the stored offset");
            }
            (result, _) => result?,
        }
    }
    // After a gap, repairs take the place of the snapshot of all tables.
    let known = if settings.repairs() { original } else { *stored };
    let has_snapshot = needs_snapshot(settings.snapshot_mode, known);
    // The publication comes first, because decoding reads it as of each change.
    start.has_snapshot = has_snapshot;
    start.is_resuming = stored.is_some() || (slot.is_some() && !has_snapshot);
    let is_created = watch.prepare(&mut connection, start, emitter).await?;
    watch.handle_start(history, gap, is_rewound, &mut emitter.repairs);

    let position = stored.or(slot.map(Position::at));
    if !has_snapshot {
        let options = failover::slot_options(settings, false);
        let position = match position {
            Some(position) => position,
            None => {
                Position::at(setup::create_slot(&mut connection, &settings.slot, options).await?)
            }
        };
        connection.close().await;
        return Ok((position, None));
    }
    let anchor = if slot.is_some() { Anchor::TemporarySlot } else { Anchor::NewSlot };
    let snapshot = Snapshot::begin(connection, settings.clone(), anchor).await?;
    // A slot that is older than its publication cannot be decoded, and nothing was emitted from it.
    let is_unused = stored.is_none() && is_created;
    Ok((position.filter(|_| !is_unused).unwrap_or(Position::at(snapshot.lsn)), Some(snapshot)))
}

async fn prepare_snapshot_only(
    settings: &Arc<Settings>,
    environment: &Environment,
    stored: Option<Position>,
) -> Result<(Position, Option<Snapshot>)> {
    if let Some(stored) = stored.filter(|stored| !stored.is_snapshot_pending) {
        return Ok((stored, None));
    }
    let mut connection = Connection::open(settings, &environment.sandbox, Mode::Sql).await?;
    setup::check_server(&mut connection, settings).await?;
    let snapshot = Snapshot::begin(connection, settings.clone(), Anchor::None).await?;
    Ok((stored.unwrap_or(Position::at(snapshot.lsn)), Some(snapshot)))
}
