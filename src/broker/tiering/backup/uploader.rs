//! Uploads the metadata while this node is the active controller.
//!
//! A change after a quiet period is uploaded at the next poll, and further ones after half of
//! `ottla.remote.backup.interval.ms`. A new controller always uploads, so that its key applies. A
//! round of the [`Census`] precedes each upload, and runs once per interval otherwise.

use std::{sync::Arc, time::Duration};

use metrics::{Counter, Gauge, counter, describe_counter, describe_gauge, gauge};
use ottla_core::base::{Blocking, Clock};
use ottla_metadata::MetadataImage;
use ring::digest::{SHA256, digest};
use tokio::{
    sync::watch,
    time::{Instant, sleep, timeout},
};
use tracing::{debug, warn};

use super::{
    Error, catalog,
    census::Census,
    content,
    format::{Header, Keys},
};
use crate::bucket::{Claimed, Condition, MAX_WHOLE_OBJECT_BYTES, Remote};

const POLL_MAX: Duration = Duration::from_millis(500);
const RETRY_MAX: Duration = Duration::from_secs(5);
/// The most that a round of the census delays a backup.
const CENSUS_TIMEOUT: Duration = Duration::from_secs(5);
const CENSUS_INTERVAL_MIN: Duration = Duration::from_secs(1);
const WARN_INTERVAL: Duration = Duration::from_secs(60);

const LAG: &str = "ottla_remote_backup_lag_seconds";
const BACKUPS: &str = "ottla_remote_backups_total";

/// The state of the quorum on its leader.
#[derive(Debug, Clone)]
pub struct Leadership {
    pub image: Arc<MetadataImage>,
    pub term: u64,
    pub last_peer_id: u64,
    pub voters: u32,
    pub interval: Duration,
    /// The recovery point of tiered topics, `ottla.remote.upload.interval.ms`.
    pub upload_interval: Duration,
}

impl Leadership {
    /// How often the census runs, and how soon a backup follows its change. Both must fit into the
    /// upload interval, which may be the shorter one.
    fn census_interval(&self) -> Duration {
        self.interval.min((self.upload_interval / 3).max(CENSUS_INTERVAL_MIN))
    }
}

/// The state of the backups, for operators. It is empty except on the active controller.
#[derive(Debug, Clone, Default)]
pub struct Progress {
    /// When this controller first saw a change that the bucket may lack.
    pub pending_since: Option<Instant>,
    /// Of the last attempt.
    pub error: Option<String>,
}

/// The backup that this controller has stored last.
struct Stored {
    header: Header,
    /// Of everything that a restore uses.
    digest: Vec<u8>,
}

/// See the module.
pub struct Uploader {
    remote: Remote,
    keys: Arc<Keys>,
    clock: Arc<dyn Clock>,
    blocking: Blocking,
    /// Its index also advances with entries that change nothing in a backup.
    stored: Option<Stored>,
    census: Census,
    /// The term and the store ID for which the census was inherited.
    census_of: Option<(u64, Option<String>)>,
    counted_at: Instant,
    /// When this controller first saw a change that the bucket may lack.
    pending_since: Option<Instant>,
    next_attempt: Instant,
    warned_at: Option<Instant>,
    error: Option<String>,
    progress: watch::Sender<Progress>,
    lag: Gauge,
    backups: Counter,
}

impl Uploader {
    /// Registers its metrics with the current recorder.
    pub fn new(remote: Remote, keys: Keys, clock: Arc<dyn Clock>, blocking: Blocking) -> Self {
        describe_gauge!(
            LAG,
            "Age of the oldest metadata change that the object store lacks; 0 except on the active \
             controller"
        );
        describe_counter!(BACKUPS, "Metadata backups that this node has uploaded");
        Self {
            remote,
            keys: Arc::new(keys),
            clock,
            blocking,
            stored: None,
            census: Census::default(),
            census_of: None,
            counted_at: Instant::now(),
            pending_since: None,
            next_attempt: Instant::now(),
            warned_at: None,
            error: None,
            progress: watch::Sender::default(),
            lag: gauge!(LAG),
            backups: counter!(BACKUPS),
        }
    }

    pub fn progress(&self) -> watch::Receiver<Progress> {
        self.progress.subscribe()
    }

    /// Runs until it is dropped. `leadership` returns `None` unless this node leads the quorum.
    pub async fn run(mut self, leadership: impl Fn() -> Option<Leadership>) {
        loop {
            let mut pause = POLL_MAX;
            if let Some(leadership) = leadership() {
                pause = pause.min(leadership.interval / 4);
                self.poll(leadership).await;
            } else {
                (self.stored, self.pending_since) = (None, None);
            }
            self.lag.set(self.pending_since.map_or(0.0, |since| since.elapsed().as_secs_f64()));
            self.error.take_if(|_| self.pending_since.is_none());
            self.progress.send_replace(Progress {
                pending_since: self.pending_since,
                error: self.error.clone(),
            });
            sleep(pause).await;
        }
    }

    async fn poll(&mut self, leadership: Leadership) {
        self.stored.take_if(|stored| stored.header.term != leadership.term);
        let (image, interval, now) = (&leadership.image, leadership.interval, Instant::now());
        let is_current = self.stored.as_ref().is_some_and(|Stored { header, .. }| {
            header.index == image.applied_index() && header.voters == leadership.voters
        });
        if is_current
            && now - self.counted_at >= leadership.census_interval()
            && let Ok(claimed) = self.remote.claimed()
        {
            self.count(&claimed, &leadership).await;
        }
        if is_current && !self.census.has_changed {
            return;
        }
        self.pending_since.get_or_insert(now);
        // The interval may have been lowered.
        let pause = if self.census.has_changed { leadership.census_interval() } else { interval };
        self.next_attempt = self.next_attempt.min(now + pause / 2);
        if now < self.next_attempt {
            return;
        }
        // The node reports why it has no claim.
        let Ok(claimed) = self.remote.claimed() else { return };
        if claimed.generation != image.remote_generation() {
            return;
        }
        match self.upload(&claimed, leadership).await {
            Ok(()) => (self.pending_since, self.next_attempt) = (None, now + interval / 2),
            Err(error) => {
                self.error = Some(error.to_string());
                self.next_attempt = now + RETRY_MAX.min(interval / 2);
                if self.warned_at.is_none_or(|at| now - at >= WARN_INTERVAL) {
                    self.warned_at = Some(now);
                    warn!(%error, "cannot back up the metadata to the object store; will retry");
                }
            }
        }
    }

    /// Runs a round of the census. A backup does not depend on its success.
    async fn count(&mut self, claimed: &Claimed, leadership: &Leadership) {
        self.counted_at = Instant::now();
        // A due topic waits up to one interval for a round, and its result up to one for a backup.
        let max_age = leadership.upload_interval.saturating_sub(2 * leadership.census_interval());
        let round = self.census.update(&*claimed.bucket, &leadership.image, max_age);
        let outcome = timeout(CENSUS_TIMEOUT, round).await;
        if !matches!(outcome, Ok(Ok(()))) {
            debug!(?outcome, "cannot list the partitions that have a manifest; will retry");
        }
    }

    async fn upload(&mut self, claimed: &Claimed, leadership: Leadership) -> Result<(), Error> {
        let Leadership { image, term, last_peer_id, voters, .. } = leadership.clone();
        let taken_ms = self.clock.wall_ms();
        let owner = Some((term, image.remote_store_id().map(str::to_owned)));
        if self.census_of != owner {
            (self.census, self.census_of) = (Census::inherit(&*claimed.bucket).await?, owner);
        }
        self.count(claimed, &leadership).await;
        let manifests = self.census.record();
        let tail_writers = self.census.tail_writers.iter().cloned().collect();
        let (generation, index) = (claimed.generation, image.applied_index());
        let keys = Arc::clone(&self.keys);
        let former = self.stored.as_ref().map(|stored| stored.digest.clone());
        let encode = move || {
            let batch = content::select(&image);
            let header = Header {
                generation,
                index,
                term,
                last_peer_id,
                voters,
                taken_ms,
                omitted: Vec::new(),
                manifests,
                tail_writers,
            };
            let body = batch.encode();
            let mut digest = digest(&SHA256, &body).as_ref().to_vec();
            let manifests = &header.manifests;
            digest.extend(format!("{generation} {voters} {manifests:?}").bytes());
            digest.extend(header.tail_writers.join(" ").bytes());
            let object = (former.as_ref() != Some(&digest)).then(|| keys.seal(&header, body));
            (Stored { header, digest }, object)
        };
        let (stored, object) = self.blocking.run(encode).await.or(Err(Error::Interrupted))?;
        if let Some(object) = object {
            if object.len() as u64 > MAX_WHOLE_OBJECT_BYTES {
                return Err(Error::TooLarge(object.len()));
            }
            // After an error the object may exist, and outrank the one that was stored before.
            self.stored = None;
            let (bucket, header) = (&*claimed.bucket, &stored.header);
            bucket.put(&catalog::backup_key(header), vec![object], Condition::Always).await?;
            self.backups.increment(1);
            if let Err(error) = catalog::prune(bucket, header).await {
                warn!(%error, "cannot delete old metadata backups; the next backup retries");
            }
        }
        self.stored = Some(stored);
        Ok(())
    }
}
