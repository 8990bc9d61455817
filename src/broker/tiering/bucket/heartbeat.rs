//! `heartbeat.json`, which shows that a cluster runs, and which copy of its metadata uses the prefix.
//!
//! Copies of a cluster share its claim, so the heartbeat also has a *token*: a sequence number and
//! random bits, which the cluster keeps replacing. `src/broker/tiering/README.md` has the proof.
//!
//! Invariants:
//! - A token is committed to the metadata before it is written here.
//! - A token is drawn only if the heartbeat has reached the sequence number of the metadata's.
//! - A write replaces only the version that was read, and never one that is ahead of the metadata.

use std::{fmt::Debug, sync::Arc, time::Duration};

use bytes::Bytes;
use ottla_core::base::{Clock, NodeId};
use serde::{Deserialize, Serialize};

use super::{Bucket, BucketError, Condition, ErrorKind, Reply, Version, get_if_exists};

pub(crate) const HEARTBEAT_KEY: &str = "heartbeat.json";
/// After so many intervals a heartbeat is stale. A change of the writer can take two.
pub(crate) const STALE_INTERVALS: u32 = 4;
const FORMAT: u32 = 1;
const INTERVAL_MIN: Duration = Duration::from_millis(250);
const INTERVAL_MAX: Duration = Duration::from_secs(15);
/// The low bits of a token. The sequence number above them lasts for centuries.
const RANDOM_BITS: u32 = 28;

/// The heartbeat's interval, given `ottla.remote.backup.interval.ms`.
pub(crate) fn interval_for(backup_interval: Duration) -> Duration {
    (backup_interval / STALE_INTERVALS).clamp(INTERVAL_MIN, INTERVAL_MAX)
}

/// How far the metadata or the heartbeat has come.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Position {
    pub generation: u64,
    /// 0 before the first.
    pub token: u64,
    /// The term of the quorum's leader; in a heartbeat, when the token was drawn. 0 if unknown.
    pub term: u64,
}

impl Position {
    const fn sequence(self) -> u64 {
        self.token >> RANDOM_BITS
    }

    /// Whether this heartbeat has a token or a generation that `metadata` never had.
    pub(super) fn is_ahead_of(self, metadata: Self) -> bool {
        (self.generation, self.token) != (metadata.generation, metadata.token)
            && (self.generation, self.sequence()) >= (metadata.generation, metadata.sequence())
    }

    /// Whether this heartbeat's token was drawn under the current leader of `metadata`.
    pub(crate) fn is_current(self, metadata: Self) -> bool {
        self.term != 0 && (self.generation, self.term) == (metadata.generation, metadata.term)
    }
}

/// A node's access to its cluster's metadata. Each call has a deadline.
pub trait Metadata: Debug + Send + Sync {
    fn position(&self) -> Position;

    /// `ottla.remote.backup.interval.ms`.
    fn backup_interval(&self) -> Duration;

    /// Waits until [`Self::position`] shows everything that was committed before this call.
    fn catch_up(&self) -> Reply<'_, ()>;

    /// Asks the controller to replace the token `previous`, and waits until [`Self::position`] shows
    /// the outcome.
    fn replace_token(&self, previous: u64, token: u64) -> Reply<'_, ()>;
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Beat {
    format: u32,
    node: u32,
    /// Changes the content even if the clock stands still.
    count: u64,
    interval_ms: u64,
    pub(crate) written_ms: i64,
    /// Missing in a heartbeat that was written below metadata level 6.
    owner: Option<Owner>,
}

#[derive(Debug, Serialize, Deserialize)]
struct Owner {
    position: Position,
    lock: String,
    checksum: u32,
}

fn checksum(Position { generation, token, term }: Position, lock: &str) -> u32 {
    crc32c::crc32c(format!("{generation} {token} {term} {lock}").as_bytes())
}

impl Beat {
    pub(crate) fn interval(&self) -> Duration {
        Duration::from_millis(self.interval_ms).clamp(INTERVAL_MIN, INTERVAL_MAX)
    }
}

/// The heartbeat as it was read or written. `None` if the object does not exist.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Heartbeat(pub(super) Option<(Version, Bytes)>);

impl Heartbeat {
    pub(crate) async fn read(bucket: &dyn Bucket) -> Result<Self, BucketError> {
        Ok(Self(get_if_exists(bucket, HEARTBEAT_KEY).await?.map(|it| (it.version, it.bytes))))
    }

    pub(crate) fn version(&self) -> Option<&Version> {
        self.0.as_ref().map(|(version, _)| version)
    }

    /// `None` if the object is missing or damaged.
    pub(crate) fn beat(&self) -> Option<Beat> {
        serde_json::from_slice::<Beat>(&self.0.as_ref()?.1).ok().filter(|it| it.format == FORMAT)
    }

    fn owner(&self) -> Option<Owner> {
        self.beat()?.owner.filter(|it| it.checksum == checksum(it.position, &it.lock))
    }

    /// The default if the heartbeat has no intact token.
    pub(crate) fn position(&self) -> Position {
        self.owner().map(|owner| owner.position).unwrap_or_default()
    }

    pub(super) fn is_from(&self, writer: &HeartbeatWriter) -> bool {
        self.owner().is_some_and(|owner| owner.lock == writer.lock)
    }
}

/// Writes the heartbeat for one process.
#[derive(Debug, Clone)]
pub struct HeartbeatWriter {
    pub node: NodeId,
    /// Identifies the lock on the node's directory. No two running processes have the same value.
    pub lock: String,
    pub clock: Arc<dyn Clock>,
    pub metadata: Arc<dyn Metadata>,
}

impl HeartbeatWriter {
    /// Replaces `found`, and keeps the metadata's token.
    pub(crate) async fn repeat(
        &self,
        bucket: &dyn Bucket,
        found: &Heartbeat,
    ) -> Result<Heartbeat, BucketError> {
        let (stored, own) = (found.position(), self.metadata.position());
        let term = if stored.token == own.token { stored.term } else { 0 };
        self.put(bucket, found, Position { term, ..own }).await
    }

    /// Replaces `found` with a new token, which leaves every existing copy of the metadata behind.
    pub(crate) async fn advance(
        &self,
        bucket: &dyn Bucket,
        mut found: Heartbeat,
        random: u64,
    ) -> Result<Heartbeat, BucketError> {
        let own = self.metadata.position();
        if found.position().sequence() < own.sequence() {
            found = self.put(bucket, &found, Position { term: 0, ..own }).await?;
        }
        // The metadata must not overtake a heartbeat of another copy.
        check_behind(&found, own)?;
        let token = (found.position().sequence() + 1) << RANDOM_BITS | random >> (64 - RANDOM_BITS);
        let outcome = self.metadata.replace_token(own.token, token).await;
        match self.metadata.position().token {
            committed if committed == token => {
                self.put(bucket, &found, Position { token, ..own }).await
            }
            // A cluster that cannot commit still shows that it runs.
            committed if committed == own.token => {
                let written = self.repeat(bucket, &found).await;
                outcome.and(written)
            }
            _ => Err(conflict("another node of this cluster is replacing its token")),
        }
    }

    async fn put(
        &self,
        bucket: &dyn Bucket,
        found: &Heartbeat,
        position: Position,
    ) -> Result<Heartbeat, BucketError> {
        check_behind(found, position)?;
        let (checksum, lock) = (checksum(position, &self.lock), self.lock.clone());
        let beat = Beat {
            format: FORMAT,
            node: self.node.0,
            count: found.beat().map_or(0, |beat| beat.count.wrapping_add(1)),
            interval_ms: interval_for(self.metadata.backup_interval()).as_millis() as u64,
            written_ms: self.clock.wall_ms(),
            owner: Some(Owner { position, lock, checksum }),
        };
        let bytes = Bytes::from(serde_json::to_vec(&beat).expect("these fields are valid JSON"));
        let when = found.version().cloned().map_or(Condition::Absent, Condition::Matches);
        Ok(Heartbeat(Some((bucket.put(HEARTBEAT_KEY, vec![bytes.clone()], when).await?, bytes))))
    }
}

fn check_behind(found: &Heartbeat, own: Position) -> Result<(), BucketError> {
    if found.position().is_ahead_of(own) {
        return Err(conflict("it is ahead of this node's metadata"));
    }
    Ok(())
}

fn conflict(reason: &str) -> BucketError {
    BucketError::of(ErrorKind::Conflict, "write", HEARTBEAT_KEY, reason)
}
