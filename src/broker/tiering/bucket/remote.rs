//! A node's access to the object store: the handle that its parts share, and the keeper that
//! verifies the cluster's claim.
//!
//! Invariants:
//! - The handle yields no bucket until the claim matches the store ID in the cluster's metadata.
//! - A write or a deletion starts only within [`CLAIM_LEASE`] of a read that showed a valid claim,
//!   and a heartbeat that [admits](Admission) this process.
//! - The keeper writes nothing to a prefix that belongs to another cluster, or to another copy of
//!   this one.

use std::{fmt, ops::Range, sync::Arc, time::Duration};

use bytes::Bytes;
use metrics::{Gauge, describe_gauge, gauge};
use rand::{RngExt, SeedableRng, rngs::SmallRng};
use tokio::{sync::watch, time::Instant};
use tracing::{error, info, warn};

use super::{
    Bucket, BucketError, Claim, ClaimError, Condition, Entry, ErrorKind, HeartbeatWriter, Object,
    Reply, SharedBucket, StoredClaim, Version,
    admission::{Admission, Verdict},
    failures::Failures,
    metered::Metered,
    probe::probe_as,
};

/// How long a node may write after it has read a valid claim.
pub const CLAIM_LEASE: Duration = Duration::from_secs(30);
/// The directories that a cluster writes to.
const DATA: [&str; 3] = ["backups", "tails", "topics"];
const STATE: &str = "ottla_remote_store_state";

/// The result of the last check of the object store.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Status {
    /// No check has finished, the cluster's metadata does not record the store yet, or another copy
    /// of the cluster may still use it.
    Starting,
    Ready,
    /// The check failed, and may succeed later.
    Unavailable(ClaimError),
    /// The credentials, the URL or the store are wrong.
    Rejected(ClaimError),
    /// A restore, a recovery or another copy of this cluster has the store. This one may only read.
    Fenced(ClaimError),
}

impl Status {
    const LABELS: [&str; 5] = ["starting", "ready", "unavailable", "rejected", "fenced"];

    /// The value of the `state` label in metrics.
    #[must_use]
    pub fn label(&self) -> &'static str {
        Self::LABELS[match self {
            Self::Starting => 0,
            Self::Ready => 1,
            Self::Unavailable(_) => 2,
            Self::Rejected(_) => 3,
            Self::Fenced(_) => 4,
        }]
    }

    fn to_error(&self) -> BucketError {
        match self {
            Self::Rejected(_) | Self::Fenced(_) => {
                BucketError::new(ErrorKind::Denied, self.to_string())
            }
            Self::Ready => {
                BucketError::new(ErrorKind::Unavailable, "the check of the object store is overdue")
            }
            _ => BucketError::new(ErrorKind::Unavailable, self.to_string()),
        }
    }
}

impl fmt::Display for Status {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Starting => f.write_str(
                "the node has not claimed the object store yet, or still checks that no copy of \
                 this cluster uses it",
            ),
            Self::Ready => f.write_str("the object store is ready"),
            Self::Unavailable(error) | Self::Rejected(error) | Self::Fenced(error) => error.fmt(f),
        }
    }
}

#[derive(Debug)]
struct State {
    status: Status,
    generation: u64,
    access: Access,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Access {
    None,
    Read,
    WriteUntil(Instant),
    #[cfg(test)]
    Write,
}

impl State {
    fn check_writable(&self) -> Result<(), BucketError> {
        match self.access {
            #[cfg(test)]
            Access::Write => Ok(()),
            Access::WriteUntil(end) if Instant::now() < end => Ok(()),
            _ => Err(self.status.to_error()),
        }
    }
}

/// The store of a cluster that has the claim.
#[derive(Debug, Clone)]
pub struct Claimed {
    /// Rejects writes and deletions once the claim is lost.
    pub bucket: SharedBucket,
    pub generation: u64,
}

impl Claimed {
    /// Reads the claim again, for a change that no manifest's fence protects.
    pub async fn confirm(&self) -> Result<(), BucketError> {
        let denied = |reason: String| BucketError::new(ErrorKind::Denied, reason);
        let claim = Claim::read(&*self.bucket).await.map_err(|error| denied(error.to_string()))?;
        if claim.is_none_or(|claim| claim.generation > self.generation) {
            return Err(denied(
                "this cluster no longer has the claim to the object store".to_owned(),
            ));
        }
        Ok(())
    }
}

/// A node's handle to the object store. Clones are cheap.
#[derive(Debug, Clone)]
pub struct Remote(Arc<Guarded>);

#[derive(Debug)]
struct Guarded {
    bucket: SharedBucket,
    failures: Arc<Failures>,
    state: watch::Sender<State>,
}

impl Remote {
    /// A handle that is always claimed.
    #[cfg(test)]
    pub(crate) fn ready(bucket: SharedBucket, generation: u64) -> Self {
        let state = State { status: Status::Ready, generation, access: Access::Write };
        let state = watch::Sender::new(state);
        Self(Arc::new(Guarded { bucket, failures: Arc::default(), state }))
    }

    pub fn failures(&self) -> &Failures {
        &self.0.failures
    }

    #[must_use]
    pub fn status(&self) -> Status {
        self.0.state.borrow().status.clone()
    }

    /// The store for writers. Call this for each round of work, because the generation can rise.
    pub fn claimed(&self) -> Result<Claimed, BucketError> {
        let state = self.0.state.borrow();
        state.check_writable()?;
        Ok(Claimed { bucket: Arc::clone(&self.0) as _, generation: state.generation })
    }

    /// The store for readers, which a fenced cluster has too.
    pub fn readable(&self) -> Result<SharedBucket, BucketError> {
        let state = self.0.state.borrow();
        if state.access == Access::None {
            return Err(state.status.to_error());
        }
        Ok(Arc::clone(&self.0) as _)
    }

    /// Waits until [`Self::claimed`] succeeds.
    pub async fn wait(&self) -> Claimed {
        let mut changes = self.0.state.subscribe();
        loop {
            if let Ok(claimed) = self.claimed() {
                return claimed;
            }
            changes.changed().await.expect("this handle has the sender");
        }
    }

    /// Waits until the status is not [`Status::Starting`].
    pub async fn first_status(&self) -> Status {
        let mut changes = self.0.state.subscribe();
        let state = changes.wait_for(|state| state.status != Status::Starting).await;
        state.expect("this handle has the sender").status.clone()
    }
}

impl Bucket for Guarded {
    fn get<'a>(&'a self, key: &'a str, range: Option<Range<u64>>) -> Reply<'a, Object> {
        self.bucket.get(key, range)
    }

    fn put<'a>(&'a self, key: &'a str, body: Vec<Bytes>, when: Condition) -> Reply<'a, Version> {
        Box::pin(async move {
            self.state.borrow().check_writable()?;
            self.bucket.put(key, body, when).await
        })
    }

    fn delete<'a>(&'a self, key: &'a str) -> Reply<'a, ()> {
        Box::pin(async move {
            self.state.borrow().check_writable()?;
            self.bucket.delete(key).await
        })
    }

    fn list<'a>(&'a self, directory: &'a str, limit: usize) -> Reply<'a, Vec<Entry>> {
        self.bucket.list(directory, limit)
    }

    fn directories<'a>(&'a self, directory: &'a str) -> Reply<'a, Vec<String>> {
        self.bucket.directories(directory)
    }

    fn verified_size<'a>(&'a self, key: &'a str) -> Reply<'a, Option<u64>> {
        self.bucket.verified_size(key)
    }
}

/// What the cluster's metadata records of its store.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Expected {
    pub cluster_id: String,
    /// The start of every store ID of this cluster.
    pub token: String,
    /// `None` until the controller has recorded a claim.
    pub store_id: Option<String>,
    pub generation: u64,
    /// The [fingerprint](super::Store::fingerprint) of this node's URL.
    pub location: String,
    /// Whether the cluster may leave its store for one with another URL.
    pub may_move: bool,
}

/// Verifies the claim, and sets the status of its [`Remote`].
#[derive(Debug)]
pub struct Keeper {
    remote: Remote,
    rng: SmallRng,
    /// `None` only in tests of the claim.
    admission: Option<Admission>,
    is_probed: bool,
    /// Whether the last read of the claim showed the store that the metadata records.
    is_own_store: bool,
    /// The generation in which this fenced cluster may continue, once its metadata records that.
    pub offered_generation: Option<u64>,
    gauges: [(&'static str, Gauge); 5],
}

impl Keeper {
    /// Registers the store's metrics with the current recorder.
    #[must_use]
    pub fn new(bucket: SharedBucket, seed: u64) -> Self {
        describe_gauge!(STATE, "1 for the result of this node's last check of the object store");
        let state = State { status: Status::Starting, generation: 0, access: Access::None };
        let bucket = Arc::new(Metered::new(bucket));
        let failures = Arc::clone(&bucket.failures);
        let guarded = Guarded { bucket, failures, state: watch::Sender::new(state) };
        let keeper = Self {
            remote: Remote(Arc::new(guarded)),
            rng: SmallRng::seed_from_u64(seed),
            admission: None,
            is_probed: false,
            is_own_store: false,
            offered_generation: None,
            gauges: Status::LABELS.map(|label| (label, gauge!(STATE, "state" => label))),
        };
        keeper.show(&Status::Starting);
        keeper
    }

    /// Also requires that no other copy of the cluster uses the store.
    #[must_use]
    pub fn with_heartbeat(self, writer: HeartbeatWriter) -> Self {
        Self { admission: Some(Admission::new(writer)), ..self }
    }

    #[must_use]
    pub fn remote(&self) -> Remote {
        self.remote.clone()
    }

    /// Checks the store once. Returns a store ID that the controller must record before the store
    /// can be used.
    pub async fn check(&mut self, expected: &Expected) -> Option<String> {
        let started = Instant::now();
        let result = match self.verify(expected).await {
            // Nodes that start together race for the claim. The losers read the winner's.
            Err(ClaimError::Raced) => self.verify(expected).await,
            result => result,
        };
        if let (Some(admission), Err(error)) = (&mut self.admission, &result)
            && !matches!(error, ClaimError::Fenced { .. })
        {
            admission.handle_failed_check();
        }
        let (before, access) = {
            let state = self.remote.0.state.borrow();
            (state.status.clone(), state.access)
        };
        let mut unrecorded = None;
        let read_only = if self.is_own_store { Access::Read } else { Access::None };
        let (status, access) = match result {
            Ok(Ok(id)) if expected.store_id.as_ref() == Some(&id) => {
                (Status::Ready, Access::WriteUntil(started + CLAIM_LEASE))
            }
            Ok(Ok(id)) => {
                unrecorded = Some(id);
                if let Some(admission) = &mut self.admission {
                    admission.is_new = true;
                }
                (Status::Starting, Access::None)
            }
            Ok(Err(status)) => (status, read_only),
            Err(error @ ClaimError::Fenced { .. }) => (Status::Fenced(error), Access::Read),
            Err(error) if error.is_permanent() => (Status::Rejected(error), read_only),
            Err(_) if matches!(before, Status::Fenced(_)) => return None,
            Err(error) => (Status::Unavailable(error), access),
        };
        if status.label() != before.label() {
            self.show(&status);
            match &status {
                Status::Starting => {}
                Status::Ready => info!(generation = expected.generation, "{status}"),
                Status::Unavailable(_) => warn!("tiered storage is paused: {status}"),
                Status::Rejected(_) | Status::Fenced(_) => {
                    error!("tiered storage is off: {status}");
                }
            }
        }
        self.remote.0.state.send_modify(|state| {
            if status == Status::Ready {
                state.generation = expected.generation;
            }
            (state.status, state.access) = (status, access);
        });
        unrecorded
    }

    fn show(&self, status: &Status) {
        for (label, gauge) in &self.gauges {
            gauge.set(u8::from(*label == status.label()));
        }
    }

    /// Returns the ID of the store, once it has a claim of this cluster's generation, or else the
    /// status of a process that the heartbeat does not admit.
    async fn verify(&mut self, expected: &Expected) -> Result<Result<String, Status>, ClaimError> {
        let bucket = Arc::clone(&self.remote.0.bucket);
        (self.is_own_store, self.offered_generation) = (false, None);
        let Expected { cluster_id, token, store_id, generation, location, may_move } =
            expected.clone();
        // Equal URLs can name different stores, such as a directory that is not shared. Their nodes
        // must not take the cluster's store from each other.
        let required = store_id.filter(|id| !may_move || id.split('.').nth(1) == Some(&location));
        let stored = StoredClaim::read(&*bucket).await?;
        let Some(StoredClaim { claim, is_unused, resumes, version }) = stored else {
            if let Some(store_id) = required {
                let content = Claim { cluster_id, store_id, generation }.encode();
                return Err(ClaimError::Lost { content });
            }
            for directory in DATA {
                if let Some(Entry { key, .. }) = bucket.list(directory, 1).await?.pop() {
                    // Another node may have claimed the prefix since the first read.
                    let is_claimed = Claim::read(&*bucket).await?.is_some();
                    return Err(if is_claimed {
                        ClaimError::Raced
                    } else {
                        ClaimError::NotEmpty { key }
                    });
                }
            }
            self.probe(&*bucket).await?;
            let store_id = format!("{token}.{location}.{:016x}", self.rng.random::<u64>());
            let claim = Claim { cluster_id, store_id, generation };
            claim.write(&*bucket, Condition::Absent).await?;
            return Ok(Ok(claim.store_id));
        };
        claim.check_cluster(&cluster_id)?;
        let has_token = claim.store_id.split('.').next() == Some(&token);
        if !has_token || required.is_some_and(|required| required != claim.store_id) {
            return Err(ClaimError::OtherStore);
        }
        if claim.generation > generation {
            // The offer is for the copy of the cluster that the restore has fenced.
            if resumes == Some(generation)
                && !matches!(self.inspect(false).await?, Verdict::Barred(Status::Fenced(_)))
            {
                self.offered_generation = Some(claim.generation);
            }
            return Err(ClaimError::Fenced { found: claim.generation, generation });
        }
        self.is_own_store = expected.store_id.as_ref() == Some(&claim.store_id);
        // Reads need no probe, so they work while the store is full or read-only.
        if self.is_own_store && self.remote.readable().is_err() {
            self.remote.0.state.send_modify(|state| state.access = Access::Read);
        }
        let is_restored = is_unused && resumes.is_none() && claim.generation == generation;
        let free = match self.inspect(is_restored).await? {
            Verdict::Barred(status) => return Ok(Err(status)),
            Verdict::Free(found) if self.is_own_store => Some(found),
            Verdict::Free(_) | Verdict::Admitted => None,
        };
        self.probe(&*bucket).await?;
        if claim.generation < generation || is_unused {
            let raised = Claim { generation, ..claim.clone() };
            raised.write(&*bucket, Condition::Matches(version)).await?;
        }
        if let Some((admission, found)) = self.admission.as_mut().zip(free)
            && !admission.take(&*bucket, found, self.rng.random()).await?
        {
            return Ok(Err(Status::Starting));
        }
        Ok(Ok(claim.store_id))
    }

    async fn inspect(&mut self, is_restored: bool) -> Result<Verdict, BucketError> {
        let Some(admission) = &mut self.admission else { return Ok(Verdict::Admitted) };
        admission.is_restored |= is_restored;
        admission.inspect(&*self.remote.0.bucket).await
    }

    async fn probe(&mut self, bucket: &dyn Bucket) -> Result<(), ClaimError> {
        if !self.is_probed {
            probe_as(bucket, self.rng.random()).await?;
            self.is_probed = true;
        }
        Ok(())
    }
}
