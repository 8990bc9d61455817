//! Chooses a leader by comparing logs, when no available replica is known to be complete.
//!
//! A *candidate* acknowledged every committed record: it is in the ISR, the ELR or the last known ELR.
//! A *witness* is a candidate that has reported its log and knows of no lost tail. A minority of the
//! replicas may have lost records without knowing it. So a record is proven uncommitted only if the
//! witnesses that lack it are a majority of the replicas.
//!
//! References: KIP-966; TigerBeetle's nack quorum; docs/internals/elections.md.

use std::cmp::Reverse;

use crate::{
    base::{DamageBug, NodeId},
    metadata::LogReport,
};

/// The leader of a partition whose ISR and ELR have no available replica.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::control::controller) struct Choice {
    pub(in crate::control::controller) leader: NodeId,
    /// Whether it may lack committed records.
    pub(in crate::control::controller) is_unclean: bool,
}

/// What the controller knows of one replica.
#[derive(Debug, Clone, Copy)]
pub(in crate::control::controller) struct Replica<'a> {
    pub(in crate::control::controller) node: NodeId,
    pub(in crate::control::controller) is_candidate: bool,
    /// Whether a reassignment is adding it.
    pub(in crate::control::controller) is_adding: bool,
    /// Whether its broker is unregistered or its disk is offline, so that it cannot report.
    pub(in crate::control::controller) is_gone: bool,
    pub(in crate::control::controller) may_lead: bool,
    pub(in crate::control::controller) log: Option<&'a LogReport>,
}

impl Replica<'_> {
    fn is_witness(&self) -> bool {
        self.is_candidate && self.log.is_some_and(|log| !log.has_lost_tail)
    }

    pub(in crate::control::controller) const fn is_awaited(&self) -> bool {
        self.log.is_none() && !self.is_gone
    }
}

/// The replicas of a leaderless partition, in assignment order.
#[derive(Debug)]
pub(in crate::control::controller) struct Evidence<'a> {
    pub(in crate::control::controller) replicas: Vec<Replica<'a>>,
    /// The epoch of the last unclean election. Older logs may belong to an abandoned history.
    pub(in crate::control::controller) unclean_epoch: i32,
    /// Whether replicas that are starting have had time to report.
    pub(in crate::control::controller) has_waited: bool,
}

impl<'a> Evidence<'a> {
    /// The replica that has every committed record, if the evidence shows one.
    pub(in crate::control::controller) fn complete(&self) -> Option<Choice> {
        let flushes = self.logs().all(|(one, log)| log.flushes || !one.is_candidate);
        let leader = if DamageBug::ElectFirstReport.is_planted() {
            self.best(|one, _| one.may_lead)
        } else if self.expects_more_witnesses() {
            None
        } else {
            flushes.then(|| self.by_majority()).flatten().or_else(|| self.by_remaining(flushes))
        };
        // Without flushes, a power cut can take acknowledged records from all replicas.
        leader.map(|leader| Choice { leader, is_unclean: !flushes })
    }

    /// Whether an unclean election would ignore an available replica that is about to report.
    pub(in crate::control::controller) fn is_collecting(&self) -> bool {
        let available = || self.replicas.iter().filter(|one| one.may_lead);
        self.expects_more_witnesses()
            || !self.has_waited && available().count() > 1 && available().any(Replica::is_awaited)
    }

    /// A majority suffices within the fault model. It still waits briefly for candidates that may be
    /// starting, whose records then survive even if the majority was restored from backups.
    fn expects_more_witnesses(&self) -> bool {
        let is_late = |one: &Replica<'_>| one.is_awaited() || one.is_witness() && !one.may_lead;
        !self.has_waited
            && self.witnesses().count() >= self.majority()
            && self.replicas.iter().any(|one| one.is_candidate && is_late(one))
    }

    /// The available replica that an unclean election loses least with.
    pub(in crate::control::controller) fn most_complete(&self) -> Option<Choice> {
        let available = self.replicas.iter().filter(|one| one.may_lead);
        let best = available.min_by_key(|one| {
            let rank = one.log.map(|log| (self.has_known_commits(log), rank(one, log)));
            (Reverse(rank), one.is_adding)
        });
        best.map(|one| Choice { leader: one.node, is_unclean: true })
    }

    /// A witness that lacks only records which are proven uncommitted.
    fn by_majority(&self) -> Option<NodeId> {
        self.best(|one, log| {
            let has_deletions = |other: &LogReport| other.log_start_offset <= log.log_start_offset;
            one.may_lead
                && one.is_witness()
                && self.is_repairable(one, log)
                && self.is_proven(log)
                && (self.has_waited || self.witnesses().all(has_deletions))
        })
    }

    /// Whether a majority of witnesses proves that `log` has every committed record.
    fn is_proven(&self, log: &LogReport) -> bool {
        let is_uncommitted = |offset: i64, of: &LogReport| {
            let lacking = self.witnesses().filter(|witness| witness.common_end(of) <= offset);
            lacking.count() >= self.majority()
        };
        let covers =
            |other: &LogReport| log.contains(other) || is_uncommitted(log.common_end(other), other);
        // A majority also covers the records of replicas that have not reported.
        self.witnesses().count() >= self.majority()
            && self.has_known_commits(log)
            && self.witnesses().all(covers)
    }

    /// The longest log, if waiting cannot bring a majority of witnesses, or if the candidates that
    /// keep it from forming are the damaged ones.
    fn by_remaining(&self, flushes: bool) -> Option<NodeId> {
        if !self.has_waited && self.replicas.iter().any(Replica::is_awaited) {
            return None;
        }
        let candidates = || self.replicas.iter().filter(|one| one.is_candidate);
        let known = candidates().filter(|one| !one.is_awaited()).count();
        let knows_all = known == candidates().count();
        if !(knows_all || flushes && known >= self.majority()) {
            return None;
        }
        // A proven witness may be fenced, which does not make the others complete.
        let needs_proof = flushes && self.witnesses().any(|log| self.is_proven(log));
        self.best(|one, log| {
            let is_complete = if knows_all {
                (one.is_witness() && (!needs_proof || self.is_proven(log)))
                    || self.extends_witnesses(log)
                    || self.replaces_lost_tail(log)
            } else {
                self.extends_witnesses(log) && self.is_repairable(one, log)
            };
            is_complete && self.has_known_commits(log)
        })
    }

    /// Whether `log` has the records of all witnesses, and the deletions that they share.
    fn extends_witnesses(&self, log: &LogReport) -> bool {
        self.witnesses().all(|witness| log.contains(witness))
            && self.witnesses().any(|witness| witness.log_start_offset <= log.log_start_offset)
    }

    /// Whether `log` has committed every offset that a candidate held before it lost its tail.
    fn replaces_lost_tail(&self, log: &LogReport) -> bool {
        self.logs().any(|(one, lost)| {
            one.is_candidate
                && lost.former_end_offset.is_some_and(|end| end <= log.high_watermark)
                && lost.log_start_offset <= log.log_start_offset
        })
    }

    /// Whether `log` has everything below the reported high watermarks.
    fn has_known_commits(&self, log: &LogReport) -> bool {
        self.logs().all(|(one, other)| {
            // Compaction moves the boundaries of old epochs, so only recent logs are comparable.
            let end = if one.is_candidate { log.common_end(other) } else { log.log_end_offset };
            other.high_watermark <= end
                || (log.last_epoch() >= self.unclean_epoch && self.is_abandoned(other))
        })
    }

    /// Whether an unclean election dropped records that `log` counts as committed, as in a backup
    /// from before that election.
    fn is_abandoned(&self, log: &LogReport) -> bool {
        let lacking = self.witnesses().filter(|one| one.common_end(log) < log.high_watermark);
        (0..self.unclean_epoch).contains(&log.last_epoch()) && lacking.count() >= self.majority()
    }

    /// Whether another log reaches past the damage. If not, the damaged records may be uncommitted,
    /// and a leader could neither repair nor truncate them.
    fn is_repairable(&self, replica: &Replica<'_>, log: &LogReport) -> bool {
        let mut others = self.logs().filter(|(one, _)| one.node != replica.node);
        log.damaged_below <= log.high_watermark
            || others.any(|(_, other)| log.damaged_below <= log.common_end(other))
    }

    /// The first of the highest-ranking replicas that qualify, if it is available.
    fn best(&self, qualifies: impl Fn(&Replica<'a>, &'a LogReport) -> bool) -> Option<NodeId> {
        let qualified = self.logs().filter(|(one, log)| qualifies(one, log));
        let (best, _) = qualified.min_by_key(|(one, log)| Reverse(rank(one, log)))?;
        best.may_lead.then_some(best.node)
    }

    /// The reported logs that belong to the partition's current history. A replica that is neither
    /// a candidate nor available is left out, so that it cannot block an election.
    fn logs(&self) -> impl Iterator<Item = (&Replica<'a>, &'a LogReport)> {
        let reported = self.replicas.iter().filter_map(|one| Some((one, one.log?)));
        reported.filter(|(one, log)| {
            one.is_candidate || (one.may_lead && log.last_epoch() >= self.unclean_epoch)
        })
    }

    fn witnesses(&self) -> impl Iterator<Item = &'a LogReport> {
        self.replicas.iter().filter(|one| one.is_witness()).filter_map(|one| one.log)
    }

    fn majority(&self) -> usize {
        self.replicas.iter().filter(|one| !one.is_adding).count() / 2 + 1
    }
}

fn rank(replica: &Replica<'_>, log: &LogReport) -> impl Ord + use<> {
    // No checksum covers a batch's epoch, and followers reject one from the future.
    let is_plausible = log.last_epoch() <= log.leader_epoch;
    let length = (is_plausible, log.last_epoch(), log.log_end_offset);
    (length, replica.may_lead, replica.is_witness(), log.log_start_offset, log.damaged_below == 0)
}
