//! The task of one replica, and its access to the local log in any role.

use std::{collections::BTreeMap, future::pending, sync::Arc, time::Duration};

use ottla_core::base::{Offset, TopicPartition};
use ottla_log::{LocalSegment, Log, StoredCopy};
use ottla_replication::{FetchWait, Partition};
use ottla_tiering::tier::{Follower, Manifest, Now, Place, Replica, Span, Wait};
use rand::RngExt as _;
use tokio::{
    sync::watch,
    time::{self, Instant},
};
use tracing::{debug, warn};

use super::{Shared, follower, leader, settings::TopicSettings};

/// The shortest time between two wake-ups by the partition. Every transaction marker causes one.
const WAKE_INTERVAL: Duration = Duration::from_millis(100);
/// How long a leader waits for the node's claim on the store before it starts without one.
const CLAIM_WAIT: Duration = Duration::from_secs(10);
/// No claim has it, so an archiver of this generation sends no request, and ends with the claim.
const NO_GENERATION: u64 = 0;

pub(super) struct Local {
    pub(super) shared: Arc<Shared>,
    pub(super) partition: Arc<Partition>,
    settings: watch::Receiver<Arc<TopicSettings>>,
    pressure: watch::Receiver<BTreeMap<TopicPartition, Offset>>,
    failed_reads: watch::Receiver<Offset>,
    /// Notified of commits, of a new role and of a new log start offset.
    changes: Arc<FetchWait>,
    woken: Instant,
}

impl Local {
    pub(super) fn new(
        shared: Arc<Shared>,
        partition: Arc<Partition>,
        settings: watch::Receiver<Arc<TopicSettings>>,
    ) -> Self {
        let (pressure, changes) = (shared.pressure.subscribe(), FetchWait::missing(i64::MAX));
        let failed_reads = shared.statuses.watch_failed_reads(partition.id());
        Self { shared, partition, settings, pressure, failed_reads, changes, woken: Instant::now() }
    }

    pub(super) async fn run(mut self) {
        let _registered = self.partition.wait(Arc::clone(&self.changes));
        let mut follower = Box::new(Follower::new(self.shared.random.lock().random()));
        while self.is_wanted() {
            let is_tiered = !self.settings().policy.is_copy;
            // Until the store is claimed, the generation is unknown.
            let generation = tokio::select! {
                claimed = self.shared.remote.wait() => claimed.generation,
                _ = self.settings.changed() => continue,
                // An archiver without the store still reports its lag, and applies retention.
                () = time::sleep(CLAIM_WAIT), if is_tiered => match self.partition.state().leader_epoch() {
                    Some(_) => NO_GENERATION,
                    None => continue,
                },
            };
            // Boxed, so that an idle follower's task stays small.
            match self.partition.state().leader_epoch() {
                Some(epoch) => {
                    Box::pin(leader::lead(&mut self, generation, epoch, follower.promote())).await;
                }
                None => Box::pin(follower::follow(&mut self, &mut follower, generation)).await,
            }
        }
    }

    pub(super) fn is_wanted(&self) -> bool {
        self.settings.has_changed().is_ok() && !self.partition.storage().is_offline()
    }

    pub(super) fn settings(&self) -> Arc<TopicSettings> {
        Arc::clone(&self.settings.borrow())
    }

    pub(super) fn place(&self, settings: &TopicSettings) -> Place {
        Place { id: self.partition.id(), incarnation: settings.incarnation }
    }

    /// Does no I/O. The offsets are read in ascending order, and none of them falls on a leader.
    pub(super) fn snapshot(&self, now: Now) -> Replica {
        let log = self.partition.log();
        let (start, local_start) = log.start_offsets();
        let stable = self.partition.stable_end();
        let high_watermark = self.partition.state().known_high_watermark();
        let (end, mirror) = (log.log_end_offset(), log.mirror_epochs());
        Replica {
            start,
            local_start,
            stable,
            high_watermark,
            end,
            epochs: log.epochs().all(),
            segments: spans(&log, now),
            mirrored_below: mirror.mirrored_below,
            truncated_in: mirror.truncated_in,
            lacks_space: log.volume().is_full() || log.volume().is_nearly_full(),
            surplus_end: self.surplus_end(),
            evicted_newest_ms: log.evicted().newest_ms(),
        }
    }

    fn surplus_end(&self) -> Offset {
        self.pressure.borrow().get(&self.partition.id()).copied().unwrap_or_default()
    }

    /// The offset of a read that has failed since the last call, on this node or on the leader.
    pub(super) fn poll_failed_read(&mut self) -> Option<Offset> {
        let offset = self.failed_reads.borrow_and_update();
        offset.has_changed().then(|| *offset)
    }

    /// Evicts the segments that are due, as far as `manifest` has the records of `log` below
    /// `covered`. Returns whether that freed any.
    pub(super) async fn evict(
        &self,
        log: &Replica,
        covered: Offset,
        manifest: &Manifest,
        settings: &TopicSettings,
    ) -> bool {
        let now = self.shared.now();
        let Some(end) = log.eviction(covered, &settings.policy, now) else { return false };
        // The log compares it with its own, in case it was truncated since the snapshot.
        let Some(last) = log.epochs.iter().rfind(|it| it.start_offset < end) else { return false };
        let copy = StoredCopy { end, last_epoch: last.epoch, incarnation: settings.incarnation };
        let partition = Arc::clone(&self.partition);
        let newest_ms = manifest.newest_ms_below(end);
        let evict = move || partition.evict(copy, newest_ms, now.wall_ms);
        match self.partition.io().background.run(evict).await {
            Ok(Ok(bytes)) => {
                self.shared.metrics.evicted_bytes.increment(bytes);
                debug!(log = self.partition.log().name(), %end, bytes, "evicted uploaded segments");
                return bytes > 0;
            }
            Ok(Err(error)) => self.report("evict", &error),
            // The node is stopping.
            Err(_) => {}
        }
        false
    }

    pub(super) fn report(&self, operation: &'static str, error: &dyn std::fmt::Display) {
        self.shared.metrics.count_error(operation);
        if let Some(more) = self.shared.warnings.permits() {
            let log = self.partition.log();
            warn!(log = log.name(), operation, %error, more, "tiered storage failed, and will retry");
        }
    }

    /// Performs a wait that was decided on `log`. It also ends with a change of the role or of the
    /// settings, with a failed read, and when this replica must evict for space.
    pub(super) async fn sleep(&mut self, wait: Wait, log: &Replica) {
        self.changes.reset(i64::try_from(wait.bytes).unwrap_or(i64::MAX));
        // Commits since the snapshot were not counted.
        if self.partition.state().known_high_watermark() > log.high_watermark {
            let bytes = self.partition.log().segments().bytes_from(log.high_watermark).max(1);
            self.changes.handle_bytes(i64::try_from(bytes).unwrap_or(i64::MAX));
        }
        let origin = self.shared.origin;
        let deadline = async {
            match wait.until_ms.and_then(|ms| origin.checked_add(Duration::from_millis(ms))) {
                Some(deadline) => time::sleep_until(deadline).await,
                None => pending().await,
            }
        };
        let (partition, pressure) = (&self.partition, &mut self.pressure);
        let must_evict = async {
            while pressure.changed().await.is_ok() {
                let end = pressure.borrow().get(&partition.id()).copied().unwrap_or_default();
                let local = partition.log();
                if end > log.surplus_end
                    || local.volume().is_full()
                    || local.volume().is_nearly_full()
                {
                    return;
                }
            }
        };
        let failed_reads = &mut self.failed_reads;
        let failed_read = async {
            if failed_reads.changed().await.is_ok() {
                failed_reads.mark_changed();
            }
            // Stuck consumers keep retrying.
            time::sleep(WAKE_INTERVAL).await;
        };
        tokio::select! {
            () = deadline => {}
            () = failed_read => {}
            () = self.changes.ready() => {
                self.changes.reset(i64::MAX);
                time::sleep_until(self.woken + WAKE_INTERVAL).await;
                self.woken = Instant::now();
            }
            _ = self.settings.changed() => {}
            () = must_evict, if !log.segments.is_empty() => {}
        }
        // Until the next wait, commits need not notify this task.
        self.changes.reset(i64::MAX);
    }
}

/// The segments that have records from the local start on.
pub(super) fn spans(log: &Log, now: Now) -> Vec<Span> {
    let (local_start, segments) = (log.local_start_offset(), log.segments().describe(now.wall_ms));
    let span = |(index, segment): (usize, &LocalSegment)| {
        let is_live = segment.offsets.end > local_start.max(segment.offsets.start);
        is_live.then(|| Span {
            start: segment.offsets.start,
            end: segment.offsets.end,
            bytes: segment.size_bytes,
            newest_ms: segment.newest_ms.unwrap_or(now.wall_ms),
            written_ms: segment.written_ms.unwrap_or(now.wall_ms),
            retention_start_ms: segment.retention_start_ms.unwrap_or(now.wall_ms),
            is_active: index + 1 == segments.len(),
            is_damaged: segment.is_damaged,
        })
    };
    segments.iter().enumerate().filter_map(span).collect()
}
