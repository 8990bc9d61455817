//! Offsets that are committed within a transaction, and the markers that end it.
//!
//! The first commit of a transaction takes two calls (KIP-890). The shard responds to the first with
//! a [`Ticket`]. The caller then registers the shard's partition with the transaction coordinator, or
//! verifies that the client did, and calls again with the ticket. If the transaction's marker was
//! written in between, the shard rejects the commit: no other marker would ever end it.

use std::{cmp::Ordering, collections::VecDeque, sync::Arc};

use kafka_protocol::{error::ResponseError, messages::OffsetCommitRequest};
use ottla_core::{
    base::{CoordinationBug, ProducerEpoch, ProducerId},
    protocol::batch::Marker,
};

use super::Committer;
use crate::{
    coordinator::{Effects, Now, Token},
    group::{
        Response,
        shard::{Checkpoint, GroupShard},
    },
};

/// How many markers a ticket outlives. The client of an older ticket retries.
const RECENT_MARKERS: usize = 4096;

/// A TxnOffsetCommit of any version.
#[derive(Debug, Clone)]
pub struct TransactionalCommit {
    /// The group, the member and the offsets.
    pub request: Arc<OffsetCommitRequest>,
    pub producer_id: ProducerId,
    pub producer_epoch: ProducerEpoch,
    /// Set once the transaction coordinator has confirmed the transaction.
    pub ticket: Option<Ticket>,
}

/// A position in the sequence of markers that one load of a shard has written.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Ticket {
    /// Identifies the load by its address.
    load: Arc<()>,
    markers: usize,
}

/// The latest markers, including any that were rolled back: their transactions are over as well.
#[derive(Debug, Default)]
pub(crate) struct RecentMarkers {
    end: Ticket,
    markers: VecDeque<Marker>,
}

impl RecentMarkers {
    fn push(&mut self, marker: Marker) {
        if self.markers.len() == RECENT_MARKERS {
            self.markers.pop_front();
        }
        self.markers.push_back(marker);
        self.end.markers += 1;
    }

    /// Fails if a marker since `ticket` has ended the commit's transaction, or may have.
    fn check(&self, ticket: &Ticket, commit: &TransactionalCommit) -> Result<(), ResponseError> {
        let count = Arc::ptr_eq(&ticket.load, &self.end.load)
            .then(|| self.end.markers - ticket.markers)
            .filter(|count| *count <= self.markers.len())
            .ok_or(ResponseError::CoordinatorLoadInProgress)?;
        let since = self.markers.iter().rev().take(count);
        since
            .filter(|marker| marker.producer_id == commit.producer_id)
            .find(|marker| ends_epoch(marker, commit.producer_epoch))
            .map_or(Ok(()), |marker| {
                Err(if marker.producer_epoch > commit.producer_epoch {
                    ResponseError::InvalidProducerEpoch
                } else {
                    // The marker may be a late duplicate. The retry asks the coordinator again.
                    ResponseError::CoordinatorLoadInProgress
                })
            })
    }
}

/// Whether `marker` applies to a transaction whose records have `epoch`.
///
/// A version 2 marker has the epoch of the producer's next transaction and must not end that one
/// (KIP-1228). The highest epoch is the exception, because it cannot be bumped.
fn ends_epoch(marker: &Marker, epoch: ProducerEpoch) -> bool {
    match marker.producer_epoch.cmp(&epoch) {
        Ordering::Greater => true,
        Ordering::Equal => marker.transaction_version < 2 || epoch.0 == i16::MAX,
        Ordering::Less => false,
    }
}

impl GroupShard {
    pub(crate) fn commit_in_transaction(
        &mut self,
        token: Token,
        commit: &TransactionalCommit,
        now: Now,
        out: &mut Effects<Self>,
    ) {
        let open_epoch = self.decided.pending.open_epoch(commit.producer_id);
        let admitted =
            match (open_epoch.map(|open| open.cmp(&commit.producer_epoch)), &commit.ticket) {
                (Some(Ordering::Greater), _) => Err(ResponseError::InvalidProducerEpoch),
                (_, Some(ticket)) => self.recent_markers.check(ticket, commit),
                (Some(Ordering::Equal), None) => Ok(()),
                (_, None) => {
                    let ticket = self.recent_markers.end.clone();
                    return out.reply_now(token, Response::VerifyTransaction(ticket));
                }
            };
        match admitted {
            // Not a partition's error, which older versions would receive as ILLEGAL_GENERATION.
            Ok(()) if self.decided.shares.get(&commit.request.group_id).is_some() => {
                out.fail(token, ResponseError::GroupIdNotFound);
            }
            Ok(()) => {
                let committer = Committer::Producer(commit.producer_id, commit.producer_epoch);
                self.commit_offsets(token, &commit.request, committer, now, out);
            }
            Err(error) => out.fail(token, error),
        }
    }

    /// Writes a marker. A retry writes it again, so it too is acknowledged only after a commit.
    ///
    /// The log fences earlier coordinators, and earlier epochs of a producer without an open
    /// transaction. The shard then rolls back.
    pub(crate) fn end_transaction(
        &mut self,
        token: Token,
        marker: Marker,
        now: Now,
        out: &mut Effects<Self>,
    ) {
        let open_epoch = self.decided.pending.open_epoch(marker.producer_id);
        if open_epoch.is_some_and(|epoch| !ends_epoch(&marker, epoch)) {
            return out.fail(token, ResponseError::InvalidProducerEpoch);
        }
        self.recent_markers.push(marker);
        let (_, mut cx) = self.split(now, out);
        if !marker.committed {
            // As in Kafka, a group that only this transaction created outlives the abort.
            for group in cx.state.clone().end_transaction(marker.producer_id, false) {
                cx.keep_group(&group);
            }
        }
        let commits = marker.committed || CoordinationBug::CommitOffsetsOnAbort.is_planted();
        cx.state.end_transaction(marker.producer_id, commits);
        cx.out.write_marker(marker, Checkpoint(cx.state.clone()));
        cx.out.reply(token, Response::TransactionEnded);
    }
}
