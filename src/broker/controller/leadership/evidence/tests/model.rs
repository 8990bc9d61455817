//! Enumerates the states of three replicas, of which at most one is damaged.
//!
//! A log is the list of its records' epochs. The model knows what was committed and which replica is
//! damaged; the controller sees only the reports.

use ottla_core::base::NodeId;
use ottla_metadata::{LogReport, ReportedEpoch};

use crate::leadership::evidence::{Evidence, Replica};

/// What happened to the partition before it lost its leader.
#[derive(Debug, Clone)]
pub(super) struct History {
    pub(super) committed: Vec<i32>,
    /// The offset below which an acknowledged request deleted the records.
    pub(super) deleted: usize,
    pub(super) unclean_epoch: i32,
    pub(super) flushes: bool,
    pub(super) has_waited: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Damage {
    None,
    /// An older copy, or a loss that left no trace. The log may be any log, even an intact one.
    Silent,
    /// A detected loss, with the former end offset if that is known. An older copy can have one too.
    LostTail(Option<usize>),
    /// The last record is unreadable.
    Range,
    /// The disk is missing, or the broker is unregistered.
    Gone,
}

/// The true state of a replica.
#[derive(Debug, Clone)]
pub(super) struct State {
    pub(super) is_candidate: bool,
    pub(super) is_available: bool,
    pub(super) damage: Damage,
    pub(super) records: Vec<i32>,
    pub(super) start: usize,
    pub(super) high_watermark: usize,
    pub(super) report: Option<LogReport>,
}

#[derive(Debug)]
pub(super) struct Case<'a> {
    pub(super) history: &'a History,
    /// Only the first can be damaged. It wins all ties, which is the worst assignment order.
    pub(super) replicas: [&'a State; 3],
}

impl Case<'_> {
    pub(super) fn evidence(&self) -> Evidence<'_> {
        let replicas = self.replicas.iter().zip(0..).map(|(state, id)| Replica {
            node: NodeId(id),
            is_candidate: state.is_candidate,
            is_adding: false,
            is_gone: state.damage == Damage::Gone,
            may_lead: state.is_available,
            log: state.report.as_ref(),
        });
        Evidence::new(replicas.collect(), self.history.unclean_epoch, self.history.has_waited)
    }
}

/// All logs of up to `length` records in `epochs` epochs.
pub(super) fn logs(length: usize, epochs: i32) -> Vec<Vec<i32>> {
    let mut all = vec![Vec::new()];
    let mut next = 0;
    while let Some(log) = all.get(next).filter(|log| log.len() < length).cloned() {
        let first = log.last().copied().unwrap_or(0);
        all.extend((first..epochs).map(|epoch| [&log[..], &[epoch]].concat()));
        next += 1;
    }
    all
}

/// The length of the common prefix.
pub(super) fn shared(one: &[i32], other: &[i32]) -> usize {
    one.iter().zip(other).take_while(|(a, b)| a == b).count()
}

/// An epoch has one leader, so all logs with that epoch agree on the records before it.
fn can_coexist(one: &[i32], other: &[i32]) -> bool {
    let start = |log: &[i32], epoch| log.iter().position(|found| *found == epoch);
    one.iter().all(|epoch| match (start(one, *epoch), start(other, *epoch)) {
        (Some(a), Some(b)) => one[..a] == other[..b],
        _ => true,
    })
}

impl History {
    pub(super) fn plain(committed: &[i32]) -> Self {
        let committed = committed.to_vec();
        Self { committed, deleted: 0, unclean_epoch: -1, flushes: true, has_waited: true }
    }

    /// The plain history with these committed records, and those with one complication.
    pub(super) fn variants(committed: &[i32], epochs: i32) -> Vec<Self> {
        let plain = || Self::plain(committed);
        let mut all = vec![plain(), Self { has_waited: false, ..plain() }];
        all.extend((1..=committed.len()).map(|deleted| Self { deleted, ..plain() }));
        all.extend((1..=epochs).map(|unclean_epoch| Self { unclean_epoch, ..plain() }));
        all.push(Self { flushes: false, ..plain() });
        all
    }

    /// Visits every combination of replicas that have one of `logs`.
    pub(super) fn for_each_case(&self, logs: &[Vec<i32>], mut visit: impl FnMut(&Case<'_>)) {
        let end = self.committed.len();
        let tails = [None, Some(end.saturating_sub(1)), Some(end)].map(Damage::LostTail);
        let damages = [Damage::Silent, Damage::Range, Damage::Gone].into_iter().chain(tails);
        let damaged: Vec<_> = damages.flat_map(|damage| self.states(logs, damage)).collect();
        let intact = self.states(logs, Damage::None);
        for first in &damaged {
            let others: Vec<_> =
                intact.iter().filter(|one| can_coexist(&first.records, &one.records)).collect();
            for (index, second) in others.iter().enumerate() {
                for third in &others[index..] {
                    let replicas = [first, *second, *third];
                    if replicas.iter().any(|one| one.is_candidate)
                        && can_coexist(&second.records, &third.records)
                    {
                        visit(&Case { history: self, replicas });
                    }
                }
            }
        }
    }

    fn states(&self, logs: &[Vec<i32>], damage: Damage) -> Vec<State> {
        let absent = |is_candidate| State {
            is_candidate,
            is_available: false,
            damage,
            records: Vec::new(),
            start: 0,
            high_watermark: 0,
            report: None,
        };
        let mut all = match damage {
            Damage::Gone => return vec![absent(true), absent(false)],
            Damage::None | Damage::Silent => vec![absent(true), absent(false)],
            Damage::LostTail(_) | Damage::Range => Vec::new(),
        };
        for records in logs.iter().filter(|log| can_coexist(log, &self.committed)) {
            // A fenced replica that is no candidate counts as absent.
            for (is_candidate, is_available) in [(true, true), (true, false), (false, true)] {
                for (start, high_watermark) in self.offsets(records, is_candidate, damage) {
                    let records = records.clone();
                    let state = State {
                        is_available,
                        records,
                        start,
                        high_watermark,
                        ..absent(is_candidate)
                    };
                    all.push(State { report: Some(state.to_report(self.flushes)), ..state });
                }
            }
        }
        all
    }

    /// The log start offsets and high watermarks that a replica with `records` can have, if any.
    fn offsets(&self, records: &[i32], is_candidate: bool, damage: Damage) -> Vec<(usize, usize)> {
        let committed = shared(records, &self.committed);
        let is_current = is_candidate && matches!(damage, Damage::None | Damage::Range);
        // Without flushes, a power cut may take any suffix.
        let is_cut = !self.flushes && committed == records.len();
        if is_current && committed < self.committed.len() && !is_cut {
            return Vec::new();
        }
        let deleted = self.deleted.min(committed);
        // The checkpoint of the high watermark may lag.
        let mut all = vec![(deleted, deleted), (deleted, committed)];
        if !is_current {
            all.extend([(0, 0), (0, committed)]);
            if records.last().is_some_and(|epoch| *epoch < self.unclean_epoch) {
                all.push((0, records.len()));
            }
        }
        all.sort_unstable();
        all.dedup();
        all
    }
}

impl State {
    fn to_report(&self, flushes: bool) -> LogReport {
        let retained = self.records.iter().zip(0..).skip(self.start);
        let mut epochs: Vec<_> =
            retained.map(|(&epoch, start_offset)| ReportedEpoch { epoch, start_offset }).collect();
        epochs.dedup_by_key(|one| one.epoch);
        let log_end_offset = self.records.len() as i64;
        LogReport {
            leader_epoch: i32::MAX,
            log_start_offset: self.start as i64,
            log_end_offset,
            high_watermark: self.high_watermark as i64,
            epochs,
            flushes,
            damaged_below: if self.damage == Damage::Range { log_end_offset } else { 0 },
            has_lost_tail: matches!(self.damage, Damage::LostTail(_)),
            former_end_offset: match self.damage {
                Damage::LostTail(end) => end.map(|end| end as i64),
                _ => None,
            },
            ..LogReport::default()
        }
    }
}
