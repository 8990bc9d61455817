//! Runs the scrub of one log directory, within `ottla.log.scrub.bytes.per.second`.
//!
//! The first pass starts soon after the node, because files may have changed while it was stopped.
//! Between passes the task wakes only if the configuration changes.

use std::{sync::Arc, time::Duration};

use metrics::{Counter, Gauge, counter, describe_counter, describe_gauge, gauge};
use ottla_cluster::view::{DynamicConfig, Published};
use ottla_core::{
    base::{Blocking, Clock, RateLimiter},
    config::RepairConfig,
};
use ottla_log::{LogDirectory, Scrub};
use ottla_metadata::ConfigResource;
use ottla_replication::Partitions;
use tokio::{
    sync::watch,
    time::{self, Instant},
};
use tracing::debug;

/// Leaves the disk to the replicas that catch up after a start.
const START_DELAY: Duration = Duration::from_secs(10);
const SAVE_INTERVAL: Duration = Duration::from_secs(1);
const STEP_MAX_BYTES: u64 = 1 << 20;

/// See the module.
pub struct Scrubber {
    directory: Arc<LogDirectory>,
    threads: Blocking,
    config: DynamicConfig,
    published: Published,
    clock: Arc<dyn Clock>,
    stop: watch::Receiver<bool>,
    bytes: Counter,
    completed: Gauge,
}

impl Scrubber {
    /// One for each log directory. Registers their metrics.
    pub fn all(
        partitions: &Partitions,
        config: &DynamicConfig,
        published: &Published,
        clock: &Arc<dyn Clock>,
        stop: &watch::Receiver<bool>,
    ) -> Vec<Self> {
        describe_counter!(
            "ottla_log_scrubbed_bytes_total",
            "Bytes of segments verified by the scrub."
        );
        describe_gauge!(
            "ottla_log_scrub_completed_timestamp_seconds",
            "When the scrub last completed a pass over a log directory, or 0."
        );
        let scrubber = |directory: &Arc<LogDirectory>| {
            let labels = [("directory", directory.location())];
            Self {
                directory: Arc::clone(directory),
                threads: partitions.io_of(directory).background.clone(),
                config: config.clone(),
                published: published.clone(),
                clock: Arc::clone(clock),
                stop: stop.clone(),
                bytes: counter!("ottla_log_scrubbed_bytes_total", &labels),
                completed: gauge!("ottla_log_scrub_completed_timestamp_seconds", &labels),
            }
        };
        partitions.directories().iter().map(scrubber).collect()
    }

    /// Runs until the node stops. A step in progress is completed, because it may write files.
    pub async fn run(mut self) {
        self.passes().await;
        let _ = self.stop.wait_for(|stop| *stop).await;
    }

    /// Returns when the node stops or the directory is offline.
    async fn passes(&self) -> Option<()> {
        let mut since = Instant::now();
        let mut delay_max = START_DELAY;
        let mut rate_limiter = RateLimiter::default();
        loop {
            self.wait(|_, interval| interval.min(delay_max).checked_sub(since.elapsed())).await?;
            since = Instant::now();
            // A resumed pass leaves out the logs that were verified before the restart.
            let was_resumed = self.pass(&mut rate_limiter).await?;
            delay_max = if was_resumed && delay_max == START_DELAY {
                Duration::ZERO
            } else {
                Duration::MAX
            };
            debug!(directory = self.directory.location(), took = ?since.elapsed(), "scrubbed");
        }
    }

    /// Returns whether the pass was resumed.
    async fn pass(&self, rate_limiter: &mut RateLimiter) -> Option<bool> {
        let (mut scrub, mut saved) = (None, Instant::now());
        loop {
            let rate = self.wait(|rate, _| rate_limiter.sleep_at(rate, Instant::now())).await?;
            let saves = saved.elapsed() >= SAVE_INTERVAL;
            if saves {
                saved = Instant::now();
            }
            let (directory, now_ms) = (Arc::clone(&self.directory), self.clock.wall_ms());
            let step = self.threads.run(move || {
                let mut scrub = scrub.unwrap_or_else(|| Scrub::begin(&directory));
                let done = scrub.step(&directory, rate.min(STEP_MAX_BYTES), now_ms).ok()?;
                if saves || done.is_done {
                    scrub.save(&directory);
                }
                Some((scrub, done))
            });
            let (continued, done) = step.await.ok()??;
            rate_limiter.charge(done.cost_bytes);
            self.bytes.increment(done.bytes);
            if continued.completed_ms > 0 {
                self.completed.set(continued.completed_ms as f64 / 1e3);
            }
            if done.is_done {
                return Some(continued.is_resumed);
            }
            scrub = Some(continued);
        }
    }

    fn settings(&self) -> RepairConfig {
        let (image, node) = (self.published.image(), self.config.node());
        let broker = image.config_map(&ConfigResource::broker(node.node_id));
        RepairConfig::resolve(
            node.layers(&broker, &image.config_map(&ConfigResource::all_brokers())),
        )
    }

    /// Waits until the scrub is on and `remaining`, given the rate and the interval, is over. Returns
    /// the rate, or `None` if the node stops.
    async fn wait(
        &self,
        mut remaining: impl FnMut(u64, Duration) -> Option<Duration>,
    ) -> Option<u64> {
        let (mut changes, mut stop) = (self.config.subscribe(), self.stop.clone());
        while !*stop.borrow_and_update() {
            let config = self.settings();
            let rate = config.scrub_bytes_per_second.unsigned_abs();
            let interval = Duration::from_millis(config.scrub_interval_ms.unsigned_abs());
            let wait = if rate == 0 { Some(Duration::MAX) } else { remaining(rate, interval) };
            let Some(wait) = wait.filter(|wait| !wait.is_zero()) else { return Some(rate) };
            tokio::select! {
                changed = stop.changed() => changed.ok()?,
                _ = time::timeout(wait, changes.changed()) => {}
            }
        }
        None
    }
}
