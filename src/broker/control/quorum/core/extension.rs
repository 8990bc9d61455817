//! Extends the election timeouts of a node that has recently been slow (`slowness`).
//!
//! It campaigns later, and as the leader it waits longer for a majority. It grants votes as early as
//! ever, so a single slow voter delays no election. Safety rests on no timeout.

use raft::eraftpb::MessageType;

use super::Core;

#[derive(Debug, Default)]
pub(super) struct Extension {
    ticks: usize,
    /// Set while there is other evidence than silence that the leader has failed.
    is_waived: bool,
    /// The ticks by which a leader has postponed its next check for a majority.
    postponed_ticks: usize,
}

impl Extension {
    pub(super) const fn ticks(&self) -> usize {
        if self.is_waived { 0 } else { self.ticks }
    }

    pub(super) const fn waive(&mut self) {
        self.is_waived = true;
    }

    /// The term or the role has changed.
    pub(super) const fn restart(&mut self) {
        (self.is_waived, self.postponed_ticks) = (false, 0);
    }
}

impl Core {
    pub(crate) const fn extend_timeouts(&mut self, ticks: usize) {
        self.extension.ticks = ticks;
    }

    /// Another voter's suspicion confirms this node's own, and a heartbeat refutes both.
    pub(super) fn corroborate(&mut self, received: MessageType) {
        let follows = !self.is_leader() && self.raw.raft.leader_id != raft::INVALID_ID;
        match received {
            MessageType::MsgRequestPreVote if follows => self.extension.waive(),
            MessageType::MsgHeartbeat => self.extension.is_waived = false,
            _ => {}
        }
    }

    /// raft 0.7.0 accepts no timeout beyond twice the configured one, so this moves its counter.
    pub(super) fn tick_raft(&mut self) {
        let (is_leader, extension_ticks) = (self.is_leader(), self.extension.ticks());
        let raft = &mut self.raw.raft;
        let elapsed = raft.election_elapsed + 1;
        if !is_leader {
            if (self.timeout_ticks..self.timeout_ticks + extension_ticks).contains(&elapsed) {
                raft.election_elapsed = elapsed;
                return;
            }
        } else if elapsed >= self.config.election_ticks {
            // The same counter ends a transfer, during which no proposal is accepted.
            if self.extension.postponed_ticks < extension_ticks && raft.lead_transferee.is_none() {
                self.extension.postponed_ticks += 1;
                raft.election_elapsed -= 1;
            } else {
                self.extension.postponed_ticks = 0;
            }
        }
        self.raw.tick();
    }
}
