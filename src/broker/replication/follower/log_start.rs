//! Stores the follower's log start offset and reports it to the leader (KIP-107).
//!
//! Invariant: a report never exceeds the log start offset that the replica has after a crash.

use ottla_core::base::Offset;

use super::{Follower, State};
use crate::subscription::Session;

/// A request to write the log start offset to the checkpoint file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LogStartCheckpoint {
    session: Session,
    /// How often the log had restarted at a lower offset.
    restarts: u64,
    offset: Offset,
}

/// The progress of the log start offset in the current subscription.
#[derive(Debug, Default)]
pub(super) struct LogStart {
    stored: Offset,
    reported: Offset,
    in_flight: Option<LogStartCheckpoint>,
    pub(super) restarts: u64,
}

impl LogStart {
    /// The log restarts at a lower offset, which voids earlier checkpoints.
    pub(super) fn handle_restart(&mut self) {
        self.stored = Offset::ZERO;
        self.in_flight = None;
        self.restarts += 1;
    }
}

impl Follower {
    /// The log start offset to report to the leader, if it changed. Poll this before each
    /// [`Self::poll_action`], so that a lowered offset is sent before the next acknowledgement.
    pub fn poll_log_start_report(&mut self) -> Option<(Session, Offset)> {
        let State::Following(session) = self.state else { return None };
        let LogStart { stored, reported, .. } = &mut self.log_start;
        (std::mem::replace(reported, *stored) != *stored).then_some((session, *stored))
    }

    /// The checkpoint to write, if one is due; then call [`Self::handle_checkpointed`]. Poll this
    /// after all actions have been carried out.
    pub fn poll_checkpoint(&mut self) -> Option<LogStartCheckpoint> {
        let State::Following(session) = self.state else { return None };
        let state = &mut self.log_start;
        let offset = self.log_start_offset;
        // A queued action may be the one that raises the log's own start offset. A checkpoint
        // before it would store less than `offset`.
        if offset <= state.stored || state.in_flight.is_some() || !self.actions.is_empty() {
            return None;
        }
        state.in_flight = Some(LogStartCheckpoint { session, restarts: state.restarts, offset });
        state.in_flight
    }

    /// The checkpoint is durable.
    pub fn handle_checkpointed(&mut self, checkpoint: LogStartCheckpoint) {
        // A checkpoint from an earlier subscription, or from before a restart, proves nothing about
        // the current log.
        if self.log_start.in_flight.take_if(|expected| *expected == checkpoint).is_some() {
            self.log_start.stored = checkpoint.offset;
        }
    }
}
