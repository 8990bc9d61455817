//! Extends the election timeouts of a node that has recently been slow (`slowness`).
//!
//! It campaigns later, and as the leader it waits longer for a majority. It grants votes as early as
//! ever, so a single slow voter delays no election. Safety rests on no timeout.

use raft::eraftpb::MessageType;

use super::Core;

/// For how many election timeouts after the leader's connection closes there is no extension. That
/// covers a split vote.
const WAIVED_ELECTIONS: u64 = 6;

#[derive(Debug, Default)]
pub(super) struct Extension {
    ticks: usize,
    /// Set while another voter suspects the leader too.
    is_corroborated: bool,
    /// The tick until which the leader's closed connection waives it.
    waived_until: u64,
    /// The ticks by which a leader has postponed its next check for a majority.
    postponed_ticks: usize,
}

impl Extension {
    /// The term or the role has changed.
    pub(super) const fn restart(&mut self) {
        self.is_corroborated = false;
        self.postponed_ticks = 0;
    }
}

impl Core {
    pub(crate) const fn extend_timeouts(&mut self, ticks: usize) {
        self.extension.ticks = ticks;
    }

    pub(super) fn extension_ticks(&self) -> usize {
        let Extension { ticks, is_corroborated, waived_until, .. } = self.extension;
        let is_waived = is_corroborated || self.ticks < waived_until;
        // Both waivers are evidence that the leader has failed, so they apply only to the others.
        if is_waived && !self.is_leader() { 0 } else { ticks }
    }

    pub(super) const fn handle_leader_lost(&mut self) {
        self.extension.waived_until =
            self.ticks + WAIVED_ELECTIONS * self.config.election_ticks as u64;
    }

    /// Another voter's suspicion confirms this node's own, and a heartbeat refutes both.
    pub(super) fn corroborate(&mut self, received: MessageType) {
        let knows_leader = self.raw.raft.leader_id != raft::INVALID_ID;
        match received {
            MessageType::MsgRequestPreVote if knows_leader => self.extension.is_corroborated = true,
            MessageType::MsgHeartbeat => self.extension.is_corroborated = false,
            _ => {}
        }
    }

    /// raft 0.7.0 accepts no timeout beyond twice the configured one, so this moves its counter.
    pub(super) fn tick_raft(&mut self) {
        let is_leader = self.is_leader();
        let extension_ticks = self.extension_ticks();
        let raft = &mut self.raw.raft;
        let elapsed = raft.election_elapsed + 1;
        if !is_leader {
            // The random part grows too, or slow voters would split the vote in most terms.
            let extension_ticks = extension_ticks * self.timeout_ticks / self.config.election_ticks;
            if (self.timeout_ticks..self.timeout_ticks + extension_ticks).contains(&elapsed) {
                // Time advances without the library's tick, which would start the election.
                raft.election_elapsed = elapsed;
                return;
            }
        } else if elapsed >= self.config.election_ticks {
            // The same counter ends a transfer, during which no proposal is accepted.
            if self.extension.postponed_ticks < extension_ticks && raft.lead_transferee.is_none() {
                self.extension.postponed_ticks += 1;
                // Cancels this tick's increment. The tick must still run, for the heartbeats.
                raft.election_elapsed -= 1;
            } else {
                self.extension.postponed_ticks = 0;
            }
        }
        self.raw.tick();
    }
}
