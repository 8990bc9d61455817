//! The task that keeps changing `heartbeat.json`, and the watch that precedes a restore.
//!
//! The quorum's leader writes it. Without a leader, each node writes it unless another one has since
//! its last read, so one writer remains. A restore compares versions over time on its own monotonic
//! clock. Wall clocks matter only for a prefix without a current heartbeat.

use std::time::Duration;

use rand::{RngExt as _, SeedableRng as _, rngs::SmallRng};
use tokio::time::{Instant, sleep, sleep_until};
use tracing::debug;

use super::{Error, Survey, catalog, retry};
use crate::bucket::{
    Bucket, CLAIM_KEY, HEARTBEAT_KEY, Heartbeat, HeartbeatWriter, Remote, STALE_INTERVALS, Version,
    get_if_exists, interval_for,
};

/// Each token is an entry in the metadata log, so most heartbeats repeat the last one.
const BEATS_PER_TOKEN: u64 = 4;
/// The longest watch of a prefix without a current heartbeat.
const WATCH_MAX: Duration = Duration::from_mins(15);
/// How long the last requests of a cluster that has just died may take to arrive.
const SETTLE_MAX: Duration = Duration::from_secs(2);

/// What a node knows of its quorum.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Duty {
    Leader,
    Leaderless,
    /// Another node leads.
    None,
}

/// Runs until it is dropped.
pub async fn beat(remote: Remote, writer: HeartbeatWriter, seed: u64, duty: impl Fn() -> Duty) {
    let (mut rng, mut seen) = (SmallRng::seed_from_u64(seed), None);
    for count in 1..=u64::MAX {
        let (bucket, duty) = (remote.wait().await.bucket, duty());
        let next = Instant::now() + interval_for(writer.metadata.backup_interval());
        let known: Option<Heartbeat> = seen.take();
        let write = async {
            let found = Heartbeat::read(&*bucket).await?;
            let is_current = found.position().is_current(writer.metadata.position());
            match duty {
                Duty::Leader if !is_current || count.is_multiple_of(BEATS_PER_TOKEN) => {
                    writer.advance(&*bucket, found, rng.random()).await
                }
                Duty::Leaderless if known.is_some_and(|it| it != found) => Ok(found),
                _ => writer.repeat(&*bucket, &found).await,
            }
        };
        if duty != Duty::None {
            // The bucket reports a failure that lasts.
            seen =
                write.await.inspect_err(|error| debug!(%error, "cannot write the heartbeat")).ok();
        }
        sleep_until(next).await;
    }
}

/// For how long a prefix must stay unchanged before a restore takes its cluster for dead.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Watch {
    pub duration: Duration,
    /// Whether the cluster wrote a heartbeat as late as anything else.
    pub has_heartbeat: bool,
    /// By the clock of the node that wrote.
    pub last_write_ms: i64,
    interval: Duration,
}

impl Watch {
    /// `data_ms` is the time of the newest manifest or backup. The intervals are the cluster's.
    pub async fn new(
        bucket: &dyn Bucket,
        data_ms: i64,
        (backup_interval, upload_interval): (Duration, Duration),
        now_ms: i64,
    ) -> Result<Self, Error> {
        let beat = retry(|| Heartbeat::read(bucket)).await?.beat();
        let since = |from_ms: i64, to_ms: i64| {
            Duration::from_millis(to_ms.saturating_sub(from_ms).max(0).unsigned_abs())
        };
        if let Some(beat) = beat {
            let interval = beat.interval();
            let (duration, last_write_ms) =
                (interval * STALE_INTERVALS, beat.written_ms.max(data_ms));
            if since(beat.written_ms, data_ms) <= duration {
                return Ok(Self { duration, has_heartbeat: true, last_write_ms, interval });
            }
        }
        // A cluster that gets records uploads them within these intervals. A clock that is far ahead
        // shortens the watch, but not below that of a heartbeat.
        let quiet = backup_interval.saturating_add(upload_interval).min(WATCH_MAX);
        let interval = interval_for(backup_interval);
        let duration = quiet.saturating_sub(since(data_ms, now_ms)).max(interval * STALE_INTERVALS);
        Ok(Self { duration, has_heartbeat: false, last_write_ms: data_ms, interval })
    }

    /// Returns what has changed, as soon as anything has. `progress` gets the time that is left.
    pub async fn run(
        &self,
        bucket: &dyn Bucket,
        progress: impl Fn(Duration),
    ) -> Result<Option<&'static str>, Error> {
        progress(self.duration);
        sleep(self.interval.min(SETTLE_MAX)).await;
        let survey = || Survey::take(bucket, |_| true, None);
        let (signs, manifests) = (Signs::read(bucket).await?, survey().await?);
        let end = Instant::now() + self.duration;
        for round in 1.. {
            sleep_until(end.min(Instant::now() + self.interval)).await;
            let left = end.saturating_duration_since(Instant::now());
            if let Some(changed) = signs.difference(&Signs::read(bucket).await?) {
                return Ok(Some(changed));
            }
            // This costs a request for each partition.
            let reads_manifests = left.is_zero() || round % STALE_INTERVALS == 0;
            if reads_manifests && survey().await? != manifests {
                return Ok(Some("a manifest"));
            }
            if left.is_zero() {
                break;
            }
            progress(left);
        }
        Ok(None)
    }
}

/// What a few requests show of a prefix.
struct Signs {
    heartbeat: Option<Version>,
    claim: Option<Version>,
    backups: Vec<String>,
}

impl Signs {
    async fn read(bucket: &dyn Bucket) -> Result<Self, Error> {
        let heartbeat = retry(|| get_if_exists(bucket, HEARTBEAT_KEY)).await?.map(|it| it.version);
        let claim = retry(|| get_if_exists(bucket, CLAIM_KEY)).await?.map(|it| it.version);
        Ok(Self { heartbeat, claim, backups: catalog::backup_names(bucket).await? })
    }

    fn difference(&self, later: &Self) -> Option<&'static str> {
        let changes = [
            (self.heartbeat != later.heartbeat, HEARTBEAT_KEY),
            (self.claim != later.claim, CLAIM_KEY),
            (self.backups != later.backups, "the metadata backup"),
        ];
        changes.into_iter().find_map(|(has_changed, what)| has_changed.then_some(what))
    }
}
