//! Two clusters with a cluster link between them, under faults. Not a stable API.
//!
//! Cluster `b` mirrors cluster `a` while clients use `a`. The run then takes one of two
//! [`Ending`]s. The same `course` runs against real processes and in the simulation; each supplies
//! a `Pair`. `check` compares the clusters' logs with each other and with the clients' history.

mod check;
mod clients;
mod course;
mod faults;
mod logs;
mod operator;

use std::{fmt, sync::Arc, time::Duration};

use ottla_client::Connect;
use ottla_core::link::admin::{Cutover, LinkStatus};
use parking_lot::Mutex;
use serde::Serialize;
use tokio::time::{Instant, sleep};

pub(crate) use self::course::Course;
use crate::check::{Anomaly, Kind};
pub use crate::{run::pair::run as run_live, sim::cluster::pair::run as simulate};

/// The number of nodes in each cluster. Each holds a replica of every partition.
pub(crate) const NODES: u32 = 3;
pub(crate) const REPLICATION_FACTOR: i16 = 3;
/// The limit of each wait for a cluster or the link.
const TIMEOUT: Duration = Duration::from_secs(90);
const RETRY_BACKOFF: Duration = Duration::from_millis(100);

/// The node settings that a run needs in addition to those of the transactional workload.
pub(crate) fn settings() -> impl Iterator<Item = (String, String)> {
    let settings = [
        ("default.replication.factor", "3"),
        ("min.insync.replicas", "2"),
        ("offsets.topic.replication.factor", "3"),
        ("offsets.topic.num.partitions", "2"),
        ("group.initial.rebalance.delay.ms", "0"),
    ];
    settings.into_iter().map(|(name, value)| (name.to_owned(), value.to_owned()))
}

#[derive(Debug, Clone, Copy)]
pub struct LinkConfig {
    pub seed: u64,
    /// The duration of the first round of faults. Later rounds take half as long.
    pub seconds: f64,
    pub ending: Ending,
}

impl LinkConfig {
    /// Without an `ending`, even seeds promote and odd seeds fail back.
    #[must_use]
    pub fn new(seed: u64, seconds: f64, ending: Option<Ending>) -> Self {
        let by_seed = if seed.is_multiple_of(2) { Ending::Promote } else { Ending::Failback };
        Self { seed, seconds, ending: ending.unwrap_or(by_seed) }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, clap::ValueEnum)]
#[serde(rename_all = "kebab-case")]
pub enum Ending {
    /// Stop the clients, promote the mirror, and move the clients to it
    Promote,
    /// Lose the source and fail over; then restart it, fail back and promote it
    Failback,
}

impl Ending {
    /// Its value of `--ending`.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Promote => "promote",
            Self::Failback => "failback",
        }
    }
}

#[derive(Debug, Clone, Default, Serialize)]
pub struct Report {
    pub counts: Counts,
    /// The faults and the operator's steps, with their times.
    pub timeline: Vec<String>,
    /// The latest response to `link describe`.
    pub status: Option<LinkStatus>,
    /// The reports of the promotions and the failover.
    pub cutovers: Vec<Cutover>,
    pub anomalies: Vec<Anomaly>,
}

/// How much a run exercised.
#[derive(Debug, Clone, Copy, Default, Serialize)]
pub struct Counts {
    pub acknowledged_records: usize,
    /// Copied batches, over all cutovers.
    pub compared_batches: usize,
    /// Writes that a mirror topic rejected.
    pub rejected_writes: usize,
    /// Transactions that the failover aborted, counted once per partition.
    pub aborted_transactions: usize,
    /// Offsets of the old source that the failback discarded.
    pub truncated_offsets: u64,
    /// Producer IDs with both copied and local batches in a partition.
    pub colliding_producers: usize,
}

/// One of the two clusters.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Side {
    A,
    B,
}

impl Side {
    pub(crate) const BOTH: [Self; 2] = [Self::A, Self::B];

    pub(crate) const fn name(self) -> &'static str {
        match self {
            Self::A => "a",
            Self::B => "b",
        }
    }

    const fn other(self) -> Self {
        match self {
            Self::A => Self::B,
            Self::B => Self::A,
        }
    }
}

impl fmt::Display for Side {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "cluster {}", self.name())
    }
}

/// How the network between the clusters fails.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Cut {
    /// Connections deliver their data after the cut.
    Stall,
    /// Connections that were used during the cut never recover. Real processes only stall.
    Drop,
}

/// The network of two clusters.
pub(crate) trait Pair {
    /// The advertised `host:port` of each broker.
    fn servers(&self, side: Side) -> Vec<String>;

    /// Opens the connections of the suite's clients, which a cut of the link does not affect.
    fn connect(&self) -> Arc<dyn Connect>;

    /// Starts or ends a cut between `source` and the cluster that mirrors it.
    fn set_cut(&self, source: Side, cut: Cut, is_cut: bool);
}

/// The run cannot continue. The journal has the reason.
#[derive(Debug)]
pub(crate) struct Aborted;

/// Collects the report. It outlives a run that is cancelled.
pub(crate) struct Journal {
    report: Mutex<Report>,
    /// The time of the first line.
    started: Mutex<Option<Instant>>,
    progress: fn(&str),
}

impl Journal {
    pub(crate) fn new(progress: fn(&str)) -> Self {
        Self { report: Mutex::default(), started: Mutex::default(), progress }
    }

    pub(crate) fn report(&self) -> Report {
        self.report.lock().clone()
    }

    pub(crate) fn fail(&self, kind: Kind, message: impl Into<String>) -> Aborted {
        self.add([Anomaly::of_cluster(kind, message)]);
        Aborted
    }

    pub(crate) fn add(&self, anomalies: impl IntoIterator<Item = Anomaly>) {
        self.report.lock().anomalies.extend(anomalies);
    }

    fn log(&self, event: impl fmt::Display) {
        let elapsed = self.started.lock().get_or_insert_with(Instant::now).elapsed();
        let line = format!("{:>7.3} s: {event}", elapsed.as_secs_f64());
        (self.progress)(&line);
        self.report.lock().timeline.push(line);
    }

    fn count(&self, update: impl FnOnce(&mut Counts)) {
        update(&mut self.report.lock().counts);
    }

    /// Ends the run after an anomaly, because later steps would only report its consequences.
    fn checkpoint(&self) -> Result<(), Aborted> {
        if self.report.lock().anomalies.is_empty() { Ok(()) } else { Err(Aborted) }
    }

    /// Repeats `attempt` until it succeeds. After [`TIMEOUT`], its last error is an anomaly.
    pub(crate) async fn retry<T>(
        &self,
        action: &str,
        mut attempt: impl AsyncFnMut() -> anyhow::Result<T>,
    ) -> Result<T, Aborted> {
        let deadline = Instant::now() + TIMEOUT;
        loop {
            self.checkpoint()?;
            match attempt().await {
                Ok(value) => return Ok(value),
                Err(error) if Instant::now() >= deadline => {
                    let message = format!("cannot {action} within {TIMEOUT:?}: {error:#}");
                    return Err(self.fail(Kind::Unavailable, message));
                }
                Err(error) => tracing::debug!(action, %error, "retrying"),
            }
            sleep(RETRY_BACKOFF).await;
        }
    }
}
