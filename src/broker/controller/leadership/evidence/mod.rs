//! Chooses a leader by comparing logs, when no available replica is known to be complete.
//!
//! A *candidate* acknowledged every committed record: it is in the ISR, the ELR or the last known ELR.
//! A *witness* is a candidate that has reported its log and knows of no lost tail. A minority of the
//! replicas may have lost records without knowing it. So a record is proven uncommitted only if the
//! witnesses that lack it are a majority of the replicas.
//!
//! Each safety condition is a [`Condition`]. The tests enumerate three replicas with short logs, and
//! must find a violation if any one condition is waived.
//!
//! References: KIP-966; TigerBeetle's nack quorum; src/broker/controller/leadership/elections.md.

#[cfg(test)]
mod tests;

use std::cmp::Reverse;

use ottla_core::base::{DamageBug, NodeId};
use ottla_metadata::LogReport;

/// The leader of a partition whose ISR and ELR have no available replica.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Choice {
    pub(crate) leader: NodeId,
    /// Whether it may lack committed records.
    pub(crate) is_unclean: bool,
}

/// What the controller knows of one replica.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Replica<'a> {
    pub(crate) node: NodeId,
    pub(crate) is_candidate: bool,
    /// Whether a reassignment is adding it.
    pub(crate) is_adding: bool,
    /// Whether its broker is unregistered or its disk is offline, so that it cannot report.
    pub(crate) is_gone: bool,
    pub(crate) may_lead: bool,
    pub(crate) log: Option<&'a LogReport>,
}

impl Replica<'_> {
    pub(crate) const fn is_awaited(&self) -> bool {
        self.log.is_none() && !self.is_gone
    }
}

/// The safety conditions. src/broker/controller/leadership/elections.md explains each by its name.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Condition {
    Candidate,
    NoLostTail,
    CurrentHistory,
    Flushed,
    Grace,
    WitnessMajority,
    AccountedMajority,
    AllAccounted,
    Covers,
    Watermarks,
    NewestDeletions,
    SharedDeletions,
    Repairable,
    NoneProven,
    NotAbandoned,
    NoWitness,
    ReplacesTail,
    Credible,
    Available,
}

/// The replicas of a leaderless partition, in assignment order.
#[derive(Debug)]
pub(crate) struct Evidence<'a> {
    replicas: Vec<Replica<'a>>,
    /// The epoch of the last unclean election. Older logs may belong to an abandoned history.
    unclean_epoch: i32,
    /// Whether replicas that are starting have had time to report.
    has_waited: bool,
    #[cfg(test)]
    waived: Option<Condition>,
}

impl<'a> Evidence<'a> {
    pub(super) const fn new(
        replicas: Vec<Replica<'a>>,
        unclean_epoch: i32,
        has_waited: bool,
    ) -> Self {
        Self {
            replicas,
            unclean_epoch,
            has_waited,
            #[cfg(test)]
            waived: None,
        }
    }

    /// The replica that has every committed record, if the evidence shows one.
    pub(super) fn complete(&self) -> Option<Choice> {
        let leader = if DamageBug::ElectFirstReport.is_planted() {
            self.best(|one, _| one.may_lead)
        } else if self.holds(Condition::Grace, !self.expects_more_witnesses()) {
            self.by_majority().or_else(|| self.by_accounted())
        } else {
            None
        };
        // Without flushes, a power cut can take acknowledged records from all replicas.
        leader.map(|leader| Choice { leader, is_unclean: !self.flushes() })
    }

    /// The replica that has every committed record if any witness is intact, which only the awaited
    /// candidates could confirm. The election counts as clean, so that such a candidate reports a
    /// conflict instead of truncating records that it knows to be committed.
    pub(super) fn presumed_complete(&self) -> Option<Choice> {
        let applies =
            self.has_waited && self.flushes() && self.candidates().any(Replica::is_awaited);
        // A witness below a high watermark is evidently not intact.
        let has_credible = self.witnesses().any(|log| self.reaches_watermarks(log));
        let applies = applies && self.holds(Condition::Credible, has_credible);
        let leader = applies.then(|| self.by_intact_witness()).flatten()?;
        Some(Choice { leader, is_unclean: false })
    }

    /// Whether an unclean election would ignore an available replica that is about to report.
    pub(super) fn is_collecting(&self) -> bool {
        let available = || self.replicas.iter().filter(|one| one.may_lead);
        self.expects_more_witnesses()
            || !self.has_waited && available().count() > 1 && available().any(Replica::is_awaited)
    }

    /// The available replica that an unclean election loses least with.
    pub(super) fn most_complete(&self) -> Option<Choice> {
        let available = self.replicas.iter().filter(|one| one.may_lead);
        let best = available.min_by_key(|one| {
            let rank = one.log.map(|log| (self.reaches_watermarks(log), self.rank(one, log)));
            (Reverse(rank), one.is_adding)
        });
        best.map(|one| Choice { leader: one.node, is_unclean: true })
    }

    /// A majority suffices within the fault model. It still waits briefly for candidates that may be
    /// starting, whose records then survive even if the majority was restored from backups.
    fn expects_more_witnesses(&self) -> bool {
        let is_late = |one: &Replica<'_>| one.is_awaited() || self.is_witness(one) && !one.may_lead;
        !self.has_waited
            && self.witnesses().count() >= self.majority()
            && self.candidates().any(is_late)
    }

    /// Step 1: a majority of witnesses includes an intact one.
    fn by_majority(&self) -> Option<NodeId> {
        if !self.holds(Condition::WitnessMajority, self.is_quorum(self.witnesses().count())) {
            return None;
        }
        let qualifies = |one: &Replica<'_>, log: &LogReport| {
            one.may_lead
                && self.is_witness(one)
                && self.is_repairable(one, log)
                && self.is_proven(log)
        };
        let has_deletions = |log: &LogReport| {
            let has_all = self.witnesses().all(|one| one.log_start_offset <= log.log_start_offset);
            self.holds(Condition::NewestDeletions, has_all)
        };
        self.best(|one, log| has_deletions(log) && qualifies(one, log))
            .or_else(|| self.best(qualifies))
    }

    /// Steps 2 to 4, which also count the candidates that are known to be damaged.
    fn by_accounted(&self) -> Option<NodeId> {
        let is_early = !self.has_waited && self.replicas.iter().any(Replica::is_awaited);
        if !self.holds(Condition::Grace, !is_early) {
            return None;
        }
        let accounted = self.candidates().filter(|one| !one.is_awaited()).count();
        if !self.holds(Condition::AllAccounted, accounted == self.candidates().count()) {
            let suffices = self.holds(Condition::AccountedMajority, self.is_quorum(accounted));
            return suffices.then(|| self.by_intact_witness()).flatten();
        }
        // Waiting cannot bring a peer to repair from, so a damaged range no longer matters.
        self.best(|_, log| self.is_proven(log)).or_else(|| self.by_last_resort())
    }

    fn by_intact_witness(&self) -> Option<NodeId> {
        self.best(|one, log| self.is_repairable(one, log) && self.is_proven(log))
    }

    /// Step 4: no further evidence can arrive, and the witnesses diverge or there are none.
    fn by_last_resort(&self) -> Option<NodeId> {
        // A proven log may be fenced, which does not make the others complete.
        if !self.holds(Condition::NoneProven, !self.logs().any(|(_, log)| self.is_proven(log))) {
            return None;
        }
        let has_no_witness = self.holds(Condition::NoWitness, self.witnesses().next().is_none());
        self.best(|one, log| {
            (self.is_witness(one) || has_no_witness && self.replaces_lost_tail(log))
                && self.reaches_watermarks(log)
                && self.holds(Condition::NotAbandoned, !self.is_abandoned(log))
        })
    }

    /// Whether `log` has every committed record, provided that one witness is intact.
    fn is_proven(&self, log: &LogReport) -> bool {
        self.witnesses().any(|witness| self.has_deletions_of(log, witness))
            && self.holds(Condition::Covers, self.witnesses().all(|one| self.covers(log, one)))
            && self.reaches_watermarks(log)
    }

    /// Whether `log` has all records of `witness`, apart from those that are proven uncommitted.
    fn covers(&self, log: &LogReport, witness: &LogReport) -> bool {
        log.contains(witness) || self.is_quorum(self.lacking(witness, log.common_end(witness)))
    }

    fn has_deletions_of(&self, log: &LogReport, other: &LogReport) -> bool {
        self.holds(Condition::SharedDeletions, other.log_start_offset <= log.log_start_offset)
    }

    /// Whether `log` has committed every offset that a candidate held before it lost its tail.
    fn replaces_lost_tail(&self, log: &LogReport) -> bool {
        self.candidates().filter_map(|one| one.log).any(|lost| {
            let has_tail = lost.former_end_offset.is_some_and(|end| end <= log.high_watermark);
            self.holds(Condition::ReplacesTail, has_tail) && self.has_deletions_of(log, lost)
        })
    }

    /// Whether `log` has everything below the reported high watermarks.
    fn reaches_watermarks(&self, log: &LogReport) -> bool {
        let reaches_all = self.logs().all(|(one, other)| {
            // Compaction moves the boundaries of old epochs, so only recent logs are comparable.
            let end = if one.is_candidate { log.common_end(other) } else { log.log_end_offset };
            other.high_watermark <= end
                || (log.last_epoch() >= self.unclean_epoch && self.is_abandoned(other))
        });
        self.holds(Condition::Watermarks, reaches_all)
    }

    /// Whether an unclean election dropped records that `log` counts as committed, as in a backup
    /// from before that election.
    fn is_abandoned(&self, log: &LogReport) -> bool {
        (0..self.unclean_epoch).contains(&log.last_epoch())
            && self.lacking(log, log.high_watermark.saturating_sub(1)) >= self.majority()
    }

    /// Whether another log reaches past the damage. If not, the damaged records may be uncommitted,
    /// and a leader could neither repair nor truncate them.
    fn is_repairable(&self, replica: &Replica<'_>, log: &LogReport) -> bool {
        let mut others = self.logs().filter(|(one, _)| one.node != replica.node);
        let is_repairable = log.damaged_below <= log.high_watermark
            || others.any(|(_, other)| log.damaged_below <= log.common_end(other));
        self.holds(Condition::Repairable, is_repairable)
    }

    /// The first of the highest-ranking replicas that qualify, if it is available.
    fn best(&self, qualifies: impl Fn(&Replica<'a>, &'a LogReport) -> bool) -> Option<NodeId> {
        let qualified = self.logs().filter(|(one, log)| qualifies(one, log));
        let (best, _) = qualified.min_by_key(|(one, log)| Reverse(self.rank(one, log)))?;
        self.holds(Condition::Available, best.may_lead).then_some(best.node)
    }

    fn rank(&self, replica: &Replica<'_>, log: &LogReport) -> Rank {
        Rank {
            is_plausible: log.last_epoch() <= log.leader_epoch,
            last_epoch: log.last_epoch(),
            log_end_offset: log.log_end_offset,
            is_available: replica.may_lead,
            is_witness: self.is_witness(replica),
            log_start_offset: log.log_start_offset,
            is_undamaged: log.damaged_below == 0,
        }
    }

    /// The reported logs that belong to the partition's current history. A replica that is neither
    /// a candidate nor available is left out, so that it cannot block an election.
    fn logs(&self) -> impl Iterator<Item = (&Replica<'a>, &'a LogReport)> {
        let reported = self.replicas.iter().filter_map(|one| Some((one, one.log?)));
        reported.filter(|(one, log)| {
            one.is_candidate
                || one.may_lead
                    && self.holds(Condition::CurrentHistory, log.last_epoch() >= self.unclean_epoch)
        })
    }

    fn candidates(&self) -> impl Iterator<Item = &Replica<'a>> {
        self.replicas.iter().filter(|one| one.is_candidate)
    }

    fn witnesses(&self) -> impl Iterator<Item = &'a LogReport> {
        self.replicas.iter().filter(|one| self.is_witness(one)).filter_map(|one| one.log)
    }

    fn is_witness(&self, replica: &Replica<'_>) -> bool {
        self.holds(Condition::Candidate, replica.is_candidate)
            && replica.log.is_some_and(|log| self.holds(Condition::NoLostTail, !log.has_lost_tail))
    }

    /// How many witnesses lack the record that `log` has at `offset`.
    fn lacking(&self, log: &LogReport, offset: i64) -> usize {
        self.witnesses().filter(|witness| witness.common_end(log) <= offset).count()
    }

    /// Whether this many candidates must include one that has every committed record.
    fn is_quorum(&self, candidates: usize) -> bool {
        candidates >= self.majority() && self.holds(Condition::Flushed, self.flushes())
    }

    fn flushes(&self) -> bool {
        self.candidates().filter_map(|one| one.log).all(|log| log.flushes)
    }

    fn majority(&self) -> usize {
        self.replicas.iter().filter(|one| !one.is_adding).count() / 2 + 1
    }

    #[cfg(not(test))]
    const fn holds(&self, _: Condition, is_met: bool) -> bool {
        is_met
    }

    #[cfg(test)]
    fn holds(&self, condition: Condition, is_met: bool) -> bool {
        is_met || self.waived == Some(condition)
    }
}

/// Orders the logs that qualify, by these fields in turn. The last four only break ties.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Rank {
    /// No checksum covers a batch's epoch, and followers reject one from the future.
    is_plausible: bool,
    last_epoch: i32,
    log_end_offset: i64,
    is_available: bool,
    is_witness: bool,
    log_start_offset: i64,
    is_undamaged: bool,
}
