//! The claims of src/broker/controller/leadership/elections.md, stated on the true records
//! instead of the reports.

use super::model::{Case, Damage, State, shared};
use crate::leadership::evidence::{Choice, Evidence};

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Violation {
    LosesRecords,
    BelowWatermark,
    UndoesDeletion,
    RevivesAbandoned,
    CannotRepair,
    Unavailable,
    TooEarly,
    WronglyClean,
    Leaderless,
}

/// The outcomes that the page allows. The last three lose committed records.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Outcome {
    Waits,
    Complete,
    Unflushed,
    OnlyCandidateDamaged,
    TwoCandidatesDiverge,
    OnlyWitnessDamagedAtTimeout,
}

impl State {
    fn is_witness(&self) -> bool {
        self.is_candidate && self.report.as_ref().is_some_and(|log| !log.has_lost_tail)
    }

    fn is_awaited(&self) -> bool {
        self.is_candidate && self.report.is_none() && self.damage != Damage::Gone
    }

    fn diverges_from(&self, other: &Self) -> bool {
        shared(&self.records, &other.records) < self.records.len().min(other.records.len())
    }
}

impl Case<'_> {
    /// Checks the election, or else the one that follows the candidate timeout.
    pub(super) fn check(&self, evidence: &Evidence<'_>) -> Result<Outcome, Violation> {
        if let Some(choice) = evidence.complete() {
            return self.check_leader(choice, false);
        }
        if self.must_elect() {
            return Err(Violation::Leaderless);
        }
        evidence
            .presumed_complete()
            .map_or(Ok(Outcome::Waits), |choice| self.check_leader(choice, true))
    }

    /// Two intact, available candidates suffice, unless they need the third to compare their logs.
    fn must_elect(&self) -> bool {
        let [first, second, third] = self.replicas;
        let is_current =
            |one: &State| *one.records.last().unwrap_or(&-1) >= self.history.unclean_epoch;
        self.history.has_waited
            && self.history.flushes
            && [second, third]
                .iter()
                .all(|one| one.is_witness() && one.is_available && is_current(one))
            && (first.is_available || !second.diverges_from(third))
    }

    fn check_leader(&self, choice: Choice, has_timed_out: bool) -> Result<Outcome, Violation> {
        let (history, leader) = (self.history, self.replicas[choice.leader.0 as usize]);
        let is_missing_one = self.replicas.iter().any(|one| one.is_awaited());
        let outcome = if !history.flushes {
            Outcome::Unflushed
        } else if self.has_committed(leader, history.committed.len()) {
            Outcome::Complete
        } else {
            self.documented_loss(has_timed_out).ok_or(Violation::LosesRecords)?
        };
        let violations = [
            (!leader.is_available, Violation::Unavailable),
            (is_missing_one && !(history.has_waited && history.flushes), Violation::TooEarly),
            (!history.flushes && !choice.is_unclean, Violation::WronglyClean),
            (self.is_below_watermark(leader), Violation::BelowWatermark),
            (self.undoes_deletion(leader), Violation::UndoesDeletion),
            (!leader.is_candidate && self.is_abandoned(leader), Violation::RevivesAbandoned),
            (is_missing_one && self.cannot_repair(leader), Violation::CannotRepair),
        ];
        violations.iter().find(|(occurs, _)| *occurs).map_or(Ok(outcome), |(_, which)| Err(*which))
    }

    fn documented_loss(&self, has_timed_out: bool) -> Option<Outcome> {
        let [damaged, intact @ ..] = self.replicas;
        let candidates: Vec<_> = intact.iter().filter(|one| one.is_candidate).collect();
        let is_unaware = damaged.is_witness() && damaged.damage == Damage::Silent;
        let understates = match damaged.damage {
            Damage::LostTail(Some(end)) => {
                end < self.history.committed.len() || self.is_abandoned(damaged)
            }
            _ => false,
        };
        if has_timed_out {
            let is_alone = !intact.iter().any(|one| one.is_witness());
            let leaves_no_trace = is_unaware && !self.is_below_watermark(damaged);
            return (is_alone && leaves_no_trace).then_some(Outcome::OnlyWitnessDamagedAtTimeout);
        }
        match candidates[..] {
            [] if is_unaware || understates => Some(Outcome::OnlyCandidateDamaged),
            [other] if is_unaware && other.diverges_from(damaged) => {
                Some(Outcome::TwoCandidatesDiverge)
            }
            _ => None,
        }
    }

    /// Whether `replica` has the committed records below `end` that were not deleted.
    fn has_committed(&self, replica: &State, end: usize) -> bool {
        let retained = self.history.deleted.min(end)..end;
        replica.records.get(retained.clone()) == self.history.committed.get(retained)
    }

    fn is_abandoned(&self, replica: &State) -> bool {
        replica.high_watermark > shared(&replica.records, &self.history.committed)
    }

    fn is_below_watermark(&self, leader: &State) -> bool {
        self.replicas.iter().filter(|one| !self.is_abandoned(one)).any(|one| {
            if one.is_candidate {
                !self.has_committed(leader, one.high_watermark)
            } else {
                let is_current = *one.records.last().unwrap_or(&-1) >= self.history.unclean_epoch;
                is_current && leader.records.len() < one.high_watermark
            }
        })
    }

    /// An older copy of a candidate may undo a deletion, unless an intact witness can replace it.
    fn undoes_deletion(&self, leader: &State) -> bool {
        let [damaged, intact @ ..] = self.replicas;
        let deleted = self.history.deleted;
        let is_trusted = damaged.is_witness() || !intact.iter().any(|one| one.is_candidate);
        let has_all = |one: &&State| {
            let mut witnesses = self.replicas.iter().filter(|other| other.is_witness());
            one.is_witness()
                && one.is_available
                && witnesses.all(|other| one.records.starts_with(&other.records))
        };
        leader.start < deleted
            && (!is_trusted || damaged.start == deleted || intact.iter().any(has_all))
    }

    fn cannot_repair(&self, leader: &State) -> bool {
        leader.damage == Damage::Range
            && !self.history.committed.starts_with(&leader.records)
            && leader.records.len() > self.history.deleted
            && !self.replicas[1..].iter().any(|one| one.records.starts_with(&leader.records))
    }
}
