//! When each damaged replica of a node runs a round of repair. Time is in milliseconds from any zero.
//!
//! Invariants:
//! - A replica runs one round at a time.
//! - Only new damage takes a replica out of service. A retry does not, so the ISR does not flap.
//! - Damage without an intact copy is reported once.

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    ops::Range,
};

use ottla_core::base::{Backoff, Offset, TopicPartition};

use super::subtract;

/// The limit on concurrent rounds that the schedule starts.
const ROUNDS_MAX: usize = 4;
/// For this long after damage is found, a round waits for peers that start or repair themselves.
const GRACE_MS: u64 = 2_000;
/// Every round reads the damaged segment, so retries become rare.
const BACKOFF: Backoff = Backoff::from_millis(1_000, 300_000);
/// After the first failure the replica follows again, which truncates an uncommitted range.
const FAILURES_TO_REPORT: u32 = 2;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Effect {
    /// Take the replica out of service, or return it.
    SetRepairing(TopicPartition, bool),
    /// Run a round, then call [`Schedule::handle_round_end`].
    StartRound { id: TopicPartition, grace_ms: u64 },
}

#[derive(Debug, Default)]
struct Replica {
    damaged: Vec<Range<Offset>>,
    found_ms: u64,
    /// Failed rounds since damage was last found.
    failures: u32,
    /// Failed rounds since the backoff last ended.
    retries: u32,
    /// When the next round starts. While one runs, this is set only if its result is outdated.
    due_ms: Option<u64>,
}

/// Call [`Self::poll`] after each input and at [`Self::next_deadline_ms`].
#[derive(Debug, Default)]
pub struct Schedule {
    replicas: BTreeMap<TopicPartition, Replica>,
    due: BTreeSet<(u64, TopicPartition)>,
    running: BTreeSet<TopicPartition>,
    unrepairable: BTreeSet<TopicPartition>,
    effects: VecDeque<Effect>,
}

impl Schedule {
    pub fn damaged(&self) -> Vec<TopicPartition> {
        self.replicas.keys().copied().collect()
    }

    /// How many replicas have reported damage that they cannot repair.
    pub fn unrepairable(&self) -> usize {
        self.unrepairable.len()
    }

    pub fn next_deadline_ms(&self) -> Option<u64> {
        self.next_round().map(|(due_ms, _)| due_ms)
    }

    /// The replica's damaged ranges are now these. Returns how many are new.
    pub fn handle_damage(
        &mut self,
        id: TopicPartition,
        damaged: Vec<Range<Offset>>,
        now_ms: u64,
    ) -> usize {
        if damaged.is_empty() {
            self.set_due(id, None);
            self.unrepairable.remove(&id);
            // After a failed round, the replica has returned to service already.
            if self.replicas.remove(&id).is_some_and(|replica| replica.failures == 0) {
                self.effects.push_back(Effect::SetRepairing(id, false));
            }
            return 0;
        }
        let replica = self.replicas.entry(id).or_default();
        let known = std::mem::replace(&mut replica.damaged, damaged);
        // A range that overlaps a known one is the same segment, which may have grown.
        let is_new = |range: &&Range<Offset>| subtract(range, &known).first() == Some(*range);
        let new = replica.damaged.iter().filter(is_new).count();
        if new > 0 || known.is_empty() {
            if known.is_empty() || replica.failures > 0 {
                self.effects.push_back(Effect::SetRepairing(id, true));
            }
            replica.found_ms = now_ms;
            replica.failures = 0;
            self.retry_now(id, now_ms);
        }
        new
    }

    /// Ends the replica's backoff, because a peer may have the range now.
    pub fn retry_now(&mut self, id: TopicPartition, now_ms: u64) {
        if let Some(replica) = self.replicas.get_mut(&id) {
            replica.retries = 0;
            self.set_due(id, Some(now_ms));
        }
    }

    /// Starts a round for an operator, unless one is running.
    pub fn try_start(&mut self, id: TopicPartition) -> bool {
        let is_free = self.running.insert(id);
        if is_free {
            self.set_due(id, None);
        }
        is_free
    }

    /// A round has ended, and [`Self::handle_damage`] has received what is left. Returns whether to
    /// report that damage to the operator.
    pub fn handle_round_end(&mut self, id: TopicPartition, now_ms: u64) -> bool {
        self.running.remove(&id);
        // The round has not failed if the damage is gone, or if another round became due while it
        // ran.
        let Some(replica) = self.replicas.get_mut(&id).filter(|replica| replica.due_ms.is_none())
        else {
            return false;
        };
        replica.failures = replica.failures.saturating_add(1);
        let failures = replica.failures;
        let due_ms = now_ms + BACKOFF.pause_ms(replica.retries);
        replica.retries = replica.retries.saturating_add(1);
        self.set_due(id, Some(due_ms));
        if failures == 1 {
            self.effects.push_back(Effect::SetRepairing(id, false));
        }
        if failures == FAILURES_TO_REPORT {
            self.unrepairable.insert(id);
        }
        failures == FAILURES_TO_REPORT
    }

    pub fn poll(&mut self, now_ms: u64) -> Option<Effect> {
        if let Some(effect) = self.effects.pop_front() {
            return Some(effect);
        }
        let (_, id) = self.next_round().filter(|(due_ms, _)| *due_ms <= now_ms)?;
        self.try_start(id);
        let grace_ms = (self.replicas[&id].found_ms + GRACE_MS).saturating_sub(now_ms);
        Some(Effect::StartRound { id, grace_ms })
    }

    fn next_round(&self) -> Option<(u64, TopicPartition)> {
        let next = self.due.iter().find(|(_, id)| !self.running.contains(id));
        next.copied().filter(|_| self.running.len() < ROUNDS_MAX)
    }

    fn set_due(&mut self, id: TopicPartition, due_ms: Option<u64>) {
        let Some(replica) = self.replicas.get_mut(&id) else { return };
        if let Some(former_ms) = std::mem::replace(&mut replica.due_ms, due_ms) {
            self.due.remove(&(former_ms, id));
        }
        self.due.extend(due_ms.map(|due_ms| (due_ms, id)));
    }
}
