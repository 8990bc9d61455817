//! Serves consumers: the offsets that they may see, their reads, and the fetches that wait.

use std::sync::Arc;

use super::{Inner, Partition, role::Role};
use crate::{
    base::{LeaderEpoch, NodeId, Offset},
    log::{AbortedTxn, FileSlice, LogError},
    replication::{leader::FollowerStatus, waiting::FetchWait},
};

/// Which records a consumer may see.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Isolation {
    /// All that are committed.
    ReadUncommitted,
    /// Those before the first open transaction.
    ReadCommitted,
}

/// Why a fetch has no answer.
#[derive(Debug, Clone, thiserror::Error)]
pub enum FetchError {
    /// Another node leads, or none.
    #[error("this node is not the partition's leader")]
    NotLeader,
    /// The client knows a newer leader epoch than this node.
    #[error("the client's leader epoch is newer than this node's")]
    UnknownLeaderEpoch,
    /// The client's leader epoch has passed.
    #[error("the client's leader epoch is stale")]
    FencedLeaderEpoch,
    /// A new leader does not know yet how much of what earlier ones have shown is committed (KIP-207).
    #[error("the new leader's high watermark has not caught up yet")]
    OffsetNotAvailable,
    /// The log refused or failed.
    #[error(transparent)]
    Log(#[from] LogError),
}

/// Who may serve a fetch.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Source {
    /// The leader.
    Leader,
    /// The leader, or a follower that hears it (KIP-392).
    AnyReplica,
}

/// What a fetch found.
#[derive(Debug, Clone)]
pub struct Fetched {
    /// Whole batches, in order.
    pub records: Option<FileSlice>,
    /// The end of what is committed.
    pub high_watermark: Offset,
    /// The end of what is decided of transactions.
    pub last_stable_offset: Offset,
    /// The first offset.
    pub log_start_offset: Offset,
    /// Transactions to leave out; only for [`Isolation::ReadCommitted`].
    pub aborted: Vec<AbortedTxn>,
    /// Whether there are more that did not fit, or are of another segment.
    pub is_cut: bool,
}

impl Partition {
    /// The end of what this replica knows to be committed and decided, whether it leads or not.
    #[must_use]
    pub fn stable_end(&self) -> Offset {
        let inner = self.inner.lock();
        self.last_stable_offset(&inner, inner.high_watermark)
    }

    /// Waits until it does what the metadata said last: an append or a cut may have to end first.
    pub async fn role_taken_up(self: &Arc<Self>) {
        let wait = FetchWait::missing(i64::MAX);
        let _guard = self.wait(Arc::clone(&wait));
        while self.inner.lock().next_role.is_some() {
            wait.ready().await;
        }
    }

    /// The end of what a consumer may see.
    ///
    /// # Errors
    /// Where this node does not lead, or not for long enough to know.
    pub fn visible_end(&self, isolation: Isolation) -> Result<Offset, FetchError> {
        let inner = self.inner.lock();
        let leader = inner.role.leader().ok_or(FetchError::NotLeader)?;
        let high_watermark =
            leader.settled_high_watermark().ok_or(FetchError::OffsetNotAvailable)?;
        Ok(match isolation {
            Isolation::ReadUncommitted => high_watermark,
            Isolation::ReadCommitted => self.last_stable_offset(&inner, high_watermark),
        })
    }

    /// The follower in `rack` that a consumer there had better fetch from (KIP-392): one in sync that
    /// holds everything before `from`.
    #[must_use]
    pub fn nearest(&self, is_near: impl Fn(NodeId) -> bool, from: Offset) -> Option<NodeId> {
        if is_near(self.shared.node) {
            return None;
        }
        let inner = self.inner.lock();
        let leader = inner.role.leader()?;
        let isr = &leader.registration().isr;
        let serves = |follower: &FollowerStatus| {
            isr.contains(&follower.node) && follower.acknowledged.is_some_and(|end| end >= from)
        };
        let mut near = leader.followers().filter(|follower| is_near(follower.node));
        near.find(serves).map(|follower| follower.node)
    }

    /// Needs the lock, because the log forgets ended transactions when the high watermark rises.
    pub(super) fn last_stable_offset(&self, _locked: &Inner, high_watermark: Offset) -> Offset {
        let unstable = self.log().first_unstable_offset(high_watermark);
        unstable.map_or(high_watermark, |first| first.min(high_watermark))
    }

    /// Checks the leader epoch that a client believes in (KIP-320).
    ///
    /// # Errors
    /// Where it is not the one in which this node leads, or serves.
    pub fn check_leader_epoch(
        &self,
        believed: LeaderEpoch,
        source: Source,
    ) -> Result<LeaderEpoch, FetchError> {
        let (current, _) = self.inner.lock().readable(source)?;
        if believed == LeaderEpoch::NONE || believed == current {
            Ok(current)
        } else if believed < current {
            Err(FetchError::FencedLeaderEpoch)
        } else {
            Err(FetchError::UnknownLeaderEpoch)
        }
    }

    /// Finds committed records from `from` on, at most `max_bytes` of them, or one whole batch
    /// where `at_least_one` and that is larger. Reads indexes and headers only.
    ///
    /// # Errors
    /// See [`FetchError`].
    pub fn fetch(
        &self,
        from: Offset,
        max_bytes: u32,
        at_least_one: bool,
        isolation: Isolation,
        source: Source,
    ) -> Result<Fetched, FetchError> {
        let (high_watermark, last_stable_offset) = {
            let inner = self.inner.lock();
            let (_, high_watermark) = inner.readable(source)?;
            (high_watermark, self.last_stable_offset(&inner, high_watermark))
        };
        let upper = match isolation {
            Isolation::ReadUncommitted => high_watermark,
            Isolation::ReadCommitted => last_stable_offset,
        };
        let log_start_offset = self.log().log_start_offset();
        let (records, aborted) = self.with_log(|log| match isolation {
            Isolation::ReadUncommitted => {
                Ok((log.read_records(from, upper, max_bytes, at_least_one)?, Vec::new()))
            }
            Isolation::ReadCommitted => log.read_committed(from, upper, max_bytes, at_least_one),
        })?;
        // Without room even for one batch, there was at least that.
        let left_out = from < upper && !at_least_one;
        let is_cut = records.as_ref().map_or(left_out, |records| records.is_cut);
        Ok(Fetched {
            records,
            high_watermark,
            last_stable_offset,
            log_start_offset,
            aborted,
            is_cut,
        })
    }

    /// Has `wait` told of every record that comes, as long as the guard lives.
    pub(crate) fn wait(self: &Arc<Self>, wait: Arc<FetchWait>) -> WaitGuard {
        self.inner.lock().fetches.add(Arc::clone(&wait));
        WaitGuard { partition: Arc::clone(self), wait }
    }
}

impl Inner {
    /// The leader epoch in which this replica serves consumers, and its high watermark.
    fn readable(&self, source: Source) -> Result<(LeaderEpoch, Offset), FetchError> {
        match (&self.role, source) {
            (Role::Leading(leading), _) => {
                Ok((leading.core.leader_epoch(), leading.core.high_watermark()))
            }
            (Role::Following(following), Source::AnyReplica) if following.core.is_following() => {
                Ok((following.core.leader_epoch(), self.high_watermark))
            }
            _ => Err(FetchError::NotLeader),
        }
    }
}

/// Keeps a fetch registered with a partition.
#[derive(Debug)]
pub(crate) struct WaitGuard {
    partition: Arc<Partition>,
    wait: Arc<FetchWait>,
}

impl Drop for WaitGuard {
    fn drop(&mut self) {
        self.partition.inner.lock().fetches.remove(&self.wait);
    }
}
