//! The task of one replica, and its access to the local log in any role.

use std::{future::pending, sync::Arc, time::Duration};

use tokio::{
    sync::watch,
    time::{self, Instant},
};
use tracing::{debug, warn};

use super::{Shared, follower, leader, settings::TopicSettings};
use crate::{
    base::Offset,
    log::{LocalSegment, StoredCopy},
    replication::{FetchWait, Partition},
    tier::{Now, Place, Replica, Span, Wait},
};

/// The shortest time between two wake-ups by the partition. Every transaction marker causes one.
pub(super) const WAKE_INTERVAL: Duration = Duration::from_millis(100);
/// How long a leader waits for the node's claim on the store before it starts without one.
const CLAIM_WAIT: Duration = Duration::from_secs(10);
/// No claim has it, so an archiver of this generation sends no request, and ends with the claim.
const NO_GENERATION: u64 = 0;

pub(super) struct Local {
    pub(super) shared: Arc<Shared>,
    pub(super) partition: Arc<Partition>,
    settings: watch::Receiver<Arc<TopicSettings>>,
    pressure: watch::Receiver<()>,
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
        Self { shared, partition, settings, pressure, changes, woken: Instant::now() }
    }

    pub(super) async fn run(mut self) {
        let _registered = self.partition.wait(Arc::clone(&self.changes));
        let mut follower = follower::Follower::default();
        while self.is_wanted() {
            let is_tiered = !self.settings().policy.is_copy;
            // Until the store is claimed, the generation is unknown.
            let generation = tokio::select! {
                claimed = self.shared.remote.wait() => claimed.generation,
                _ = self.settings.changed() => continue,
                // An archiver without the store still reports its lag, and applies retention.
                () = time::sleep(CLAIM_WAIT), if is_tiered => match self.partition.leader_epoch() {
                    Some(_) => NO_GENERATION,
                    None => continue,
                },
            };
            // Boxed, so that an idle follower's task stays small.
            match self.partition.leader_epoch() {
                Some(epoch) => Box::pin(leader::lead(&mut self, generation, epoch)).await,
                None => Box::pin(follower.round(&mut self, generation)).await,
            }
        }
    }

    pub(super) fn is_wanted(&self) -> bool {
        self.settings.has_changed().is_ok() && !self.partition.is_offline()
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
        let high_watermark = self.partition.known_high_watermark();
        let (end, mirror) = (log.log_end_offset(), log.mirror_epochs());
        let segments = log.local_segments(now.wall_ms);
        let span = |(index, segment): (usize, &LocalSegment)| {
            let is_live = segment.offsets.end > local_start.max(segment.offsets.start);
            is_live.then(|| Span {
                start: segment.offsets.start,
                end: segment.offsets.end,
                bytes: segment.size_bytes,
                newest_ms: segment.newest_ms.unwrap_or(now.wall_ms),
                is_active: index + 1 == segments.len(),
                is_damaged: segment.is_damaged,
            })
        };
        Replica {
            start,
            local_start,
            stable,
            high_watermark,
            end,
            epochs: log.leader_epochs(),
            segments: segments.iter().enumerate().filter_map(span).collect(),
            mirrored_below: mirror.mirrored_below,
            truncated_in: mirror.truncated_in,
            lacks_space: log.is_volume_full() || log.is_volume_nearly_full(),
        }
    }

    /// Evicts the segments that are due, as far as the bucket has the records of `log` below
    /// `covered`. Returns whether that freed any.
    pub(super) async fn evict(
        &self,
        log: &Replica,
        covered: Offset,
        settings: &TopicSettings,
    ) -> bool {
        let now = self.shared.now();
        let Some(end) = log.eviction(covered, &settings.policy, now) else { return false };
        // The log compares it with its own, in case it was truncated since the snapshot.
        let Some(last) = log.epochs.iter().rfind(|it| it.start_offset < end) else { return false };
        let copy = StoredCopy { end, last_epoch: last.epoch, incarnation: settings.incarnation };
        let partition = Arc::clone(&self.partition);
        let evict = move || partition.evict(copy, now.wall_ms);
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
    /// settings, and each second while a directory lacks space.
    pub(super) async fn sleep(&mut self, wait: Wait, log: &Replica) {
        self.changes.reset(i64::try_from(wait.bytes).unwrap_or(i64::MAX));
        // Commits since the snapshot were not counted.
        if self.partition.known_high_watermark() > log.high_watermark {
            let bytes = self.partition.log().bytes_from(log.high_watermark).max(1);
            self.changes.handle_bytes(i64::try_from(bytes).unwrap_or(i64::MAX));
        }
        let origin = self.shared.origin;
        let deadline = async {
            match wait.until_ms.and_then(|ms| origin.checked_add(Duration::from_millis(ms))) {
                Some(deadline) => time::sleep_until(deadline).await,
                None => pending().await,
            }
        };
        tokio::select! {
            () = deadline => {}
            () = self.changes.ready() => {
                self.changes.reset(i64::MAX);
                time::sleep_until(self.woken + WAKE_INTERVAL).await;
                self.woken = Instant::now();
            }
            _ = self.settings.changed() => {}
            _ = self.pressure.changed(), if !log.segments.is_empty() => {}
        }
        // Until the next wait, commits need not notify this task.
        self.changes.reset(i64::MAX);
    }
}
