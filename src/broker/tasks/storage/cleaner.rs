//! Compaction on this node: which log, when, how fast.
//!
//! One task looks for the logs that gain most, has up to `log.cleaner.threads` of them compacted at
//! a time, and sleeps for `log.cleaner.backoff.ms` where none is worth it. Compactions go in steps
//! on their directory's background threads; between two steps they check the node's stop, the topic's
//! settings and `log.cleaner.io.max.bytes.per.second`. All settings are read anew each time, so
//! that they may change at run time.
//!
//! A directory in which a step or a scan takes longer than [`STALL_LIMIT`] is skipped until that job
//! completes. Its compactions do not count against `log.cleaner.threads` meanwhile.
//!
//! State: the logs that are being compacted, and those that cannot be. Invariant: a log that could
//! not be compacted is not tried again until something about it has changed.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use futures::future::join_all;
use metrics::{
    Counter, Gauge, Histogram, counter, describe_counter, describe_gauge, describe_histogram,
    gauge, histogram,
};
use ottla_cluster::view::DynamicConfig;
use ottla_core::{
    base::{Blocking, Clock, Offset, RateLimiter, TopicPartition},
    config::BrokerConfig,
};
use ottla_limits::stall::StallDetector;
use ottla_log::{
    Compact, CompactError, Compacted, Compaction, Damage, Dirtiness, LogConfig, LogError,
};
use ottla_metadata::{OFFSETS_TOPIC, TRANSACTION_TOPIC};
use ottla_replication::{Partition, Partitions};
use parking_lot::Mutex;
use tokio::{
    sync::watch,
    task::JoinSet,
    time::{self, Instant},
};
use tracing::{debug, error, info, warn};

use super::tombstones::{Forced, Tombstones};

/// How soon changed settings are taken up.
const TICK: Duration = Duration::from_secs(1);
/// When to look again whether there is room for a compaction.
const ROOM: Duration = Duration::from_secs(60);
/// How long new compactions wait for a distrusted clock, as after every start of a voter. One that
/// runs meanwhile sets no delete horizons, so its tombstones stay until the log is dirty again.
const CLOCK_GRACE: Duration = Duration::from_secs(5);
/// How long a scan or a compaction step may take before its directory counts as stalled.
const STALL_LIMIT: Duration = Duration::from_secs(10);

/// What compaction counts.
pub struct Metrics {
    runs: Counter,
    failures: Counter,
    read_bytes: Counter,
    written_bytes: Counter,
    seconds: Histogram,
    running: Gauge,
    dirty_ratio: Gauge,
    uncleanable: Gauge,
    held: Gauge,
}

impl Metrics {
    pub fn new() -> Self {
        describe_counter!("ottla_compactions_total", "Completed log compactions.");
        describe_counter!("ottla_compactions_failed_total", "Failed log compactions.");
        describe_counter!("ottla_compaction_read_bytes_total", "Bytes of segments compacted.");
        describe_counter!(
            "ottla_compaction_written_bytes_total",
            "Bytes remaining in segments after compaction."
        );
        describe_histogram!("ottla_compaction_duration_seconds", "Duration of log compactions.");
        describe_gauge!("ottla_compactions_running", "Logs that are being compacted.");
        describe_gauge!(
            "ottla_compaction_dirtiest_log_ratio",
            "Highest dirty ratio among logs eligible for compaction."
        );
        describe_gauge!(
            "ottla_uncleanable_logs",
            "Uncleanable logs, which need operator attention."
        );
        describe_gauge!(
            "ottla_compaction_held_logs",
            "Logs that keep expired tombstones or transaction markers for another replica."
        );
        Self {
            runs: counter!("ottla_compactions_total"),
            failures: counter!("ottla_compactions_failed_total"),
            read_bytes: counter!("ottla_compaction_read_bytes_total"),
            written_bytes: counter!("ottla_compaction_written_bytes_total"),
            seconds: histogram!("ottla_compaction_duration_seconds"),
            running: gauge!("ottla_compactions_running"),
            dirty_ratio: gauge!("ottla_compaction_dirtiest_log_ratio"),
            uncleanable: gauge!("ottla_uncleanable_logs"),
            held: gauge!("ottla_compaction_held_logs"),
        }
    }
}

impl Default for Metrics {
    fn default() -> Self {
        Self::new()
    }
}

/// Why a log is left alone: as long as it is what it was when it failed.
struct Uncleanable {
    config: Arc<LogConfig>,
    log_start_offset: Offset,
    /// A compaction may use more space once the volume is full.
    is_volume_full: bool,
    /// When to try again all the same.
    until: Option<Instant>,
}

impl Uncleanable {
    fn holds(&self, partition: &Partition, now: Instant) -> bool {
        let log = partition.log();
        self.until.is_none_or(|until| now < until)
            && *self.config == *log.config()
            && self.log_start_offset == log.log_start_offset()
            && (self.until.is_none() || self.is_volume_full == log.volume().is_full())
    }
}

/// How a compaction ended.
enum Outcome {
    Done {
        done: Compacted,
        is_held: bool,
    },
    /// The node stops, or the topic is not compacted any more.
    GivenUp,
    Failed(CompactError),
}

struct Cleaner {
    partitions: Arc<Partitions>,
    config: DynamicConfig,
    tombstones: Arc<Tombstones>,
    clock: Arc<dyn Clock>,
    metrics: Metrics,
    throttle: Arc<Mutex<RateLimiter>>,
    stop: watch::Receiver<bool>,
    running: JoinSet<(Arc<Partition>, Outcome, Duration)>,
    /// One for each log directory, in the order of `log.dirs`.
    stalls: Vec<StallDetector>,
    /// The logs that are being compacted, with the detector of their directory.
    busy: BTreeMap<TopicPartition, StallDetector>,
    uncleanable: BTreeMap<TopicPartition, Uncleanable>,
}

/// Runs until the node stops.
pub async fn run(
    partitions: Arc<Partitions>,
    config: DynamicConfig,
    tombstones: Arc<Tombstones>,
    clock: Arc<dyn Clock>,
    metrics: Metrics,
    mut stop: watch::Receiver<bool>,
) {
    let stalls = partitions.directories().iter().map(|_| StallDetector::new(STALL_LIMIT)).collect();
    let mut cleaner = Cleaner {
        partitions,
        config,
        tombstones,
        clock,
        metrics,
        throttle: Arc::default(),
        stop: stop.clone(),
        running: JoinSet::new(),
        stalls,
        busy: BTreeMap::new(),
        uncleanable: BTreeMap::new(),
    };
    let mut looked: Option<Instant> = None;
    let mut trusted_at = Instant::now();
    loop {
        let config = cleaner.config.current();
        let threads = usize::try_from(config.log_cleaner_threads).unwrap_or(0);
        let backoff =
            Duration::from_millis(u64::try_from(config.log_cleaner_backoff_ms).unwrap_or(0));
        let is_due = looked.is_none_or(|looked| looked.elapsed() >= backoff);
        let active = cleaner.busy.values().filter(|stall| !stall.is_stalled()).count();
        if config.log_cleaner_enable && active < threads && is_due {
            if cleaner.clock.trusted_ms().is_some() {
                trusted_at = Instant::now();
                cleaner.tombstones.poll_held(backoff).await;
            } else if trusted_at.elapsed() < CLOCK_GRACE {
                looked = Some(Instant::now());
                // The sleep also bounds this loop if the backoff is zero.
                time::sleep(Duration::from_millis(10)).await;
                continue;
            }
            cleaner.metrics.held.set(cleaner.tombstones.held_logs() as f64);
            let began = cleaner.begin_forced(&config)
                || match cleaner.most_urgent().await {
                    Some((partition, stall)) => {
                        cleaner.begin(partition, stall, Forced::default(), &config)
                    }
                    None => false,
                };
            looked = (!began).then(Instant::now);
            continue;
        }
        let wait = looked.map_or(TICK, |looked| backoff.saturating_sub(looked.elapsed()).min(TICK));
        tokio::select! {
            _ = stop.wait_for(|stop| *stop) => break,
            Some(Ok((partition, outcome, took))) = cleaner.running.join_next() => {
                if cleaner.ended(&partition, outcome, took) {
                    looked = None;
                }
            }
            // A backoff of nothing must not keep a core busy.
            () = time::sleep(wait.max(Duration::from_millis(1))) => {}
        }
    }
    // They see the stop after their step.
    while cleaner.running.join_next().await.is_some() {}
}

impl Cleaner {
    /// The partition whose log gains most from a compaction, if any is worth it, and the detector of
    /// its directory.
    async fn most_urgent(&mut self) -> Option<(Arc<Partition>, StallDetector)> {
        let now = Instant::now();
        let partitions = self.partitions.compacted();
        let compacted: BTreeMap<_, _> =
            partitions.into_iter().map(|partition| (partition.id(), partition)).collect();
        self.uncleanable.retain(|id, uncleanable| {
            compacted.get(id).is_some_and(|partition| uncleanable.holds(partition, now))
        });
        let is_uncleanable = |it: &&Arc<Partition>| {
            self.uncleanable.contains_key(&it.id()) || it.log().segments().is_damaged()
        };
        self.metrics.uncleanable.set(compacted.values().filter(is_uncleanable).count() as f64);
        let left_alone =
            |id: &TopicPartition| self.busy.contains_key(id) || self.uncleanable.contains_key(id);
        let (now_ms, is_clock_trusted) = self.clock.now_with_trust();
        let candidates: Vec<_> = compacted
            .into_values()
            .filter(|it| !left_alone(&it.id()) && (is_clock_trusted || !needs_clock(it)))
            .collect();
        let mut scans = Vec::new();
        for (directory, stall) in self.partitions.directories().iter().zip(&self.stalls) {
            let here = candidates.iter().filter(|partition| directory.stores(&partition.log()));
            let here: Vec<_> = here.cloned().collect();
            if !here.is_empty() {
                let pool = &self.partitions.io_of(directory).background;
                scans.push(async move {
                    (stall.try_run(pool, move || scan(here, now_ms)).await, stall)
                });
            }
        }
        let (mut ratio, mut most) = (0.0_f64, None);
        for (scanned, stall) in join_all(scans).await {
            for (dirtiness, partition) in scanned.into_iter().flatten() {
                ratio = ratio.max(dirtiness.ratio);
                let is_more =
                    most.as_ref().is_none_or(|(most, _)| dirtiness.cmp_urgency(most).is_gt());
                if is_more && dirtiness.is_due(&partition.log().config()) {
                    most = Some((dirtiness, (partition, stall.clone())));
                }
            }
        }
        self.metrics.dirty_ratio.set(ratio);
        most.map(|(_, chosen)| chosen)
    }

    /// Starts a compaction that the removal of tombstones waits for, here or on a peer.
    fn begin_forced(&mut self, config: &BrokerConfig) -> bool {
        while let Some((id, forced)) = self.tombstones.take_forced() {
            let Some(partition) = self.partitions.lookup(id) else { continue };
            let log = partition.log();
            let directory = self.partitions.directories().iter().position(|it| it.stores(&log));
            if let Some(stall) = directory.map(|index| self.stalls[index].clone())
                && !(stall.is_stalled() || log.is_offline() || log.segments().is_damaged())
                && !(self.busy.contains_key(&id) || self.uncleanable.contains_key(&id))
                && self.begin(partition, stall, forced, config)
            {
                return true;
            }
        }
        false
    }

    fn begin(
        &mut self,
        partition: Arc<Partition>,
        stall: StallDetector,
        forced: Forced,
        config: &BrokerConfig,
    ) -> bool {
        let (now_ms, is_clock_trusted) = self.clock.now_with_trust();
        if !is_clock_trusted && needs_clock(&partition) {
            return false;
        }
        let stable_offset = partition.stable_end();
        let threads = usize::try_from(config.log_cleaner_threads).unwrap_or(1).max(1);
        let memory = usize::try_from(config.log_cleaner_dedupe_buffer_size_bytes).unwrap_or(0);
        let how = Compact { now_ms, stable_offset, max_map_bytes: memory / threads };
        let Some(mut compaction) = Compaction::begin(&partition.log(), how) else { return false };
        compaction.force(forced.target, forced.is_released);
        compaction.set_clock_trusted(is_clock_trusted);
        self.busy.insert(partition.id(), stall.clone());
        self.metrics.running.set(self.busy.len() as f64);
        let blocking = partition.io().background.clone();
        let (config, stop) = (self.config.clone(), self.stop.clone());
        let (throttle, tombstones) = (Arc::clone(&self.throttle), Arc::clone(&self.tombstones));
        self.running.spawn(async move {
            compaction.limit_removal(tombstones.floor(partition.id()).await);
            let started = Instant::now();
            let outcome = compact(compaction, blocking, stall, config, throttle, stop).await;
            if let Outcome::Done { done, is_held } = &outcome
                && is_clock_trusted
                && (done.read_bytes > 0 || forced.is_released)
            {
                tombstones.set_held(&partition, *is_held);
            }
            (partition, outcome, started.elapsed())
        });
        true
    }

    /// Returns whether something was compacted, so that there may be more at once.
    fn ended(&mut self, partition: &Partition, outcome: Outcome, took: Duration) -> bool {
        self.busy.remove(&partition.id());
        self.metrics.running.set(self.busy.len() as f64);
        let log = partition.log();
        let log = log.name();
        match outcome {
            Outcome::GivenUp => debug!(log, "log compaction aborted"),
            Outcome::Done { done, .. } => {
                self.metrics.runs.increment(1);
                self.metrics.read_bytes.increment(done.read_bytes);
                self.metrics.written_bytes.increment(done.written_bytes);
                self.metrics.seconds.record(took.as_secs_f64());
                let Compacted { clean_to, read_bytes, written_bytes, merged_segments } = done;
                info!(log, %clean_to, read_bytes, written_bytes, merged_segments, ?took, "compacted");
                return read_bytes > 0;
            }
            Outcome::Failed(failure) => self.failed(partition, &failure),
        }
        false
    }

    fn failed(&mut self, partition: &Partition, failure: &CompactError) {
        self.metrics.failures.increment(1);
        let log = partition.log();
        let name = log.name();
        let until = match failure {
            _ if failure.is_no_space() => {
                warn!(
                    log = name, error = %failure, retry_after = ?ROOM,
                    "not enough disk space to compact a log: free some space on the volume"
                );
                Some(Instant::now() + ROOM)
            }
            // The directory has failed, which was told there; its logs are not looked at again.
            CompactError::Log(LogError::Storage(_) | LogError::Offline { .. }) => return,
            // A damaged log is skipped until it is repaired. Undecodable records are the same on
            // every replica.
            CompactError::Log(LogError::Corrupt { damage, .. }) if *damage != Damage::Records => {
                return warn!(log = name, error = %failure, "compaction waits for the log's repair");
            }
            _ => {
                error!(
                    log = name, error = %failure,
                    "this log cannot be compacted and will keep growing; the cleaner skips it \
                     until the node restarts, the topic's config changes, or the corrupt records \
                     are deleted (DeleteRecords, retention)"
                );
                None
            }
        };
        let (config, log_start_offset) = (log.config(), log.log_start_offset());
        let is_volume_full = log.volume().is_full();
        let uncleanable = Uncleanable { config, log_start_offset, is_volume_full, until };
        self.uncleanable.insert(partition.id(), uncleanable);
        self.metrics.uncleanable.increment(1);
    }
}

/// Whether the time decides which of the partition's records may be compacted.
fn needs_clock(partition: &Partition) -> bool {
    partition.log().config().min_compaction_lag_ms > 0
}

/// The candidates that have something to compact, with their dirtiness. Blocks.
fn scan(candidates: Vec<Arc<Partition>>, now_ms: i64) -> Vec<(Dirtiness, Arc<Partition>)> {
    let dirty = candidates.into_iter().filter_map(|partition| {
        let log = partition.log();
        // No storage limit applies to coordinators, so their logs must shrink before producers stop.
        let is_internal = [OFFSETS_TOPIC, TRANSACTION_TOPIC].contains(&&**partition.topic());
        if log.volume().is_full() || (is_internal && log.volume().is_nearly_full()) {
            // The next scan retries a lack of space. The directory logs any other failure.
            drop(log.roll_to_reclaim(now_ms));
        }
        let dirtiness = log.dirtiness(now_ms, partition.stable_end())?;
        Some((dirtiness, partition))
    });
    dirty.collect()
}

/// Compacts a log, as fast as it may.
async fn compact(
    mut compaction: Compaction,
    blocking: Blocking,
    stall: StallDetector,
    config: DynamicConfig,
    throttle: Arc<Mutex<RateLimiter>>,
    mut stop: watch::Receiver<bool>,
) -> Outcome {
    loop {
        loop {
            let rate = config.current().log_cleaner_io_max_bytes_per_second;
            let Some(wait) = throttle.lock().sleep_at(rate as u64, Instant::now()) else {
                break;
            };
            tokio::select! {
                _ = stop.wait_for(|stop| *stop) => break,
                () = time::sleep(wait.min(TICK)) => {}
            }
        }
        if *stop.borrow() || !compaction.log().config().compact {
            let _ = stall.run(&blocking, move || compaction.abandon()).await;
            return Outcome::GivenUp;
        }
        let stepped = stall.run(&blocking, move || {
            let step = compaction.step();
            (compaction, step)
        });
        let Ok((went_on, step)) = stepped.await else { return Outcome::GivenUp };
        compaction = went_on;
        match step {
            Err(error) => return Outcome::Failed(error),
            Ok(step) => {
                throttle.lock().charge(step.bytes);
                if let Some(done) = step.done {
                    return Outcome::Done { done, is_held: compaction.is_held() };
                }
            }
        }
    }
}
