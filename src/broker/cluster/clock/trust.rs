//! Decides whether a node's wall clock can be trusted. No I/O; the time is an argument.
//!
//! Every clock is held as its *offset*: its wall time minus this node's monotonic time. An offset is
//! constant until the clock is stepped or the machine is suspended, so an old sample of a peer stays
//! comparable, and a jump shows in a single reading.
//!
//! The clock is trusted if both hold:
//! - It has no unaccepted jump. A jump is accepted if the other voters confirm the new time, or after
//!   a hold that is as long as the jump, up to a limit.
//! - A majority of the voters agrees with it. A voter with an unaccepted jump abstains, so clocks that
//!   jump together do not confirm each other.

use std::collections::{BTreeMap, BTreeSet};

use ottla_core::base::NodeId;

/// A start this long after the stored time counts as a jump, because downtime and a clock that is
/// ahead look the same.
pub(super) const DOWNTIME_MAX_MS: i64 = 30 * 60_000;
/// How long a voter's response counts.
pub(super) const SAMPLE_LIFETIME_MS: i64 = 5 * 60_000;
/// How long the quorum leader relays a response to learners: until its next poll has completed.
const RELAY_LIFETIME_MS: i64 = 13_000;
/// A slower response is too imprecise to count.
pub const ROUND_TRIP_MAX_MS: i64 = 2_000;

/// Both of this node's clocks at one moment.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Reading {
    pub(crate) monotonic_ms: i64,
    pub wall_ms: i64,
}

impl Reading {
    const fn offset_ms(self) -> i64 {
        self.wall_ms.saturating_sub(self.monotonic_ms)
    }

    /// The time on a clock with this offset.
    pub(super) const fn at(self, offset_ms: i64) -> i64 {
        self.monotonic_ms.saturating_add(offset_ms)
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Limits {
    /// `ottla.clock.max.skew.ms`
    pub max_skew_ms: i64,
    /// `ottla.clock.jump.hold.ms`
    pub hold_ms: i64,
}

impl Limits {
    const fn agree(self, one_ms: i64, other_ms: i64) -> bool {
        one_ms.abs_diff(other_ms) <= self.max_skew_ms.unsigned_abs()
    }
}

/// A voter's response.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Vote {
    /// Its wall time. A stored sample has its offset instead.
    Time(i64),
    /// It is starting, or its clock has an unaccepted jump.
    Abstains,
}

/// Why the clock is not trusted.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Distrust {
    /// A majority of the voters agrees on another time.
    Outvoted { ahead_ms: i64 },
    /// The clock has jumped while the node was running, or since the time that it stored.
    Jumped { by_ms: i64, hold_left_ms: i64, is_at_start: bool },
    /// No time has a majority.
    Unconfirmed { agreeing: usize, disagreeing: usize, voters: usize },
}

#[derive(Debug, Clone, Copy)]
struct Jump {
    offset_ms: i64,
    at_ms: i64,
    is_at_start: bool,
}

/// See the module.
#[derive(Debug)]
pub struct Trust {
    node: NodeId,
    limits: Limits,
    /// The offset of this node's clock before `jump`.
    accepted_ms: i64,
    jump: Option<Jump>,
    /// Each voter's latest vote, with the monotonic time of its arrival.
    samples: BTreeMap<NodeId, (Vote, i64)>,
    /// The monotonic time of the start or the latest jump, when there were no samples.
    sampling_since_ms: i64,
}

impl Trust {
    /// `stored_ms` is the last time that an earlier incarnation trusted, if it is known.
    pub fn new(node: NodeId, limits: Limits, now: Reading, stored_ms: Option<i64>) -> Self {
        let is_plausible = |stored_ms: &i64| {
            limits.agree(now.wall_ms, *stored_ms)
                || (0..=DOWNTIME_MAX_MS).contains(&now.wall_ms.saturating_sub(*stored_ms))
        };
        let before_ms = stored_ms.filter(|stored_ms| !is_plausible(stored_ms));
        let jump = Jump { offset_ms: now.offset_ms(), at_ms: now.monotonic_ms, is_at_start: true };
        Self {
            node,
            limits,
            accepted_ms: before_ms.unwrap_or(now.wall_ms).saturating_sub(now.monotonic_ms),
            jump: before_ms.map(|_| jump),
            samples: BTreeMap::new(),
            sampling_since_ms: now.monotonic_ms,
        }
    }

    pub const fn set_limits(&mut self, limits: Limits) {
        self.limits = limits;
    }

    /// Returns how far the clock has jumped since the last call, if it has.
    pub fn handle_reading(&mut self, now: Reading) -> Option<i64> {
        let (before_ms, offset_ms) = (self.own_offset_ms(), now.offset_ms());
        if self.limits.agree(offset_ms, before_ms) {
            return None;
        }
        // After a suspend it is the monotonic clock that is wrong, and with it every sample.
        self.samples.clear();
        self.sampling_since_ms = now.monotonic_ms;
        let jump = Jump { offset_ms, at_ms: now.monotonic_ms, is_at_start: false };
        self.jump = (!self.limits.agree(offset_ms, self.accepted_ms)).then_some(jump);
        Some(offset_ms.saturating_sub(before_ms))
    }

    /// Records the response to a request that was sent at `sent`.
    pub fn handle_vote(&mut self, voter: NodeId, vote: Vote, sent: Reading, now: Reading) {
        let round_trip_ms = now.monotonic_ms - sent.monotonic_ms;
        if round_trip_ms > ROUND_TRIP_MAX_MS
            || !self.limits.agree(sent.offset_ms(), now.offset_ms())
        {
            return;
        }
        let vote = match vote {
            Vote::Time(wall_ms) => {
                Vote::Time(wall_ms.saturating_sub(sent.monotonic_ms + round_trip_ms / 2))
            }
            Vote::Abstains => Vote::Abstains,
        };
        self.samples.insert(voter, (vote, now.monotonic_ms));
    }

    /// The offsets of the voters that have just reported their time.
    pub fn recent_offsets(&self, now: Reading) -> Vec<(NodeId, i64)> {
        let recent = self.samples.iter().filter_map(|(voter, (vote, at_ms))| match vote {
            Vote::Time(offset_ms) if now.monotonic_ms - at_ms <= RELAY_LIFETIME_MS => {
                Some((*voter, *offset_ms))
            }
            _ => None,
        });
        recent.collect()
    }

    /// Accepts a jump that is due, and judges the clock. Call [`Self::handle_reading`] first.
    pub fn decide(&mut self, now: Reading, voters: &BTreeSet<NodeId>) -> Verdict {
        self.samples.retain(|voter, (_, at_ms)| {
            voters.contains(voter) && now.monotonic_ms - *at_ms <= SAMPLE_LIFETIME_MS
        });
        let (limits, own_ms) = (self.limits, self.own_offset_ms());
        let offsets = self.samples.values().filter_map(|(vote, _)| match vote {
            Vote::Time(offset_ms) => Some(*offset_ms),
            Vote::Abstains => None,
        });
        let mut peers: Vec<_> = offsets.collect();
        peers.sort_unstable();
        let peers_near = |ms: i64| peers.iter().filter(|peer| limits.agree(**peer, ms)).count();
        let (majority, is_voter) = (voters.len() / 2 + 1, voters.contains(&self.node));
        let agreeing = peers_near(own_ms) + usize::from(is_voter);
        let disagreeing = peers.len() - peers_near(own_ms);
        let is_confirmed = agreeing >= majority;

        let by_ms = own_ms.saturating_sub(self.accepted_ms);
        let hold_ms = by_ms.saturating_abs().min(limits.hold_ms);
        let hold_left_ms = |jump: Jump| hold_ms.saturating_sub(now.monotonic_ms - jump.at_ms);
        // A voter whose first response may be in flight counts against a jump, so that the order of
        // the responses decides nothing.
        let silent = voters.len().saturating_sub(self.samples.len() + usize::from(is_voter));
        let is_first_poll = now.monotonic_ms - self.sampling_since_ms <= ROUND_TRIP_MAX_MS;
        let awaited = if is_first_poll { silent } else { 0 };
        let is_correction =
            is_confirmed && peers_near(own_ms) > peers_near(self.accepted_ms) + awaited;
        if self.jump.take_if(|jump| is_correction || hold_left_ms(*jump) <= 0).is_some() {
            self.accepted_ms = own_ms;
        }

        // If a majority agrees, the median is among it.
        let median_ms = median(&peers, is_voter.then_some(own_ms)).unwrap_or(own_ms);
        let is_outvoted = !is_confirmed && peers_near(median_ms) >= majority;
        // Without a majority, this node's own clock could be the median and hide the difference.
        let of_peers_ms = median(&peers, None).filter(|_| !is_confirmed && !is_outvoted);
        let ahead_ms = own_ms.saturating_sub(of_peers_ms.unwrap_or(median_ms));
        let distrust = match self.jump {
            _ if is_outvoted => Some(Distrust::Outvoted { ahead_ms }),
            Some(jump) => Some(Distrust::Jumped {
                by_ms,
                hold_left_ms: hold_left_ms(jump),
                is_at_start: jump.is_at_start,
            }),
            None if is_confirmed => None,
            None => Some(Distrust::Unconfirmed { agreeing, disagreeing, voters: voters.len() }),
        };
        Verdict {
            distrust,
            ahead_ms,
            limits,
            own_ms,
            before_jump_ms: self.jump.map(|_| self.accepted_ms),
            majority_ms: is_outvoted.then_some(median_ms),
        }
    }

    fn own_offset_ms(&self) -> i64 {
        self.jump.map_or(self.accepted_ms, |jump| jump.offset_ms)
    }
}

fn median(peers: &[i64], own: Option<i64>) -> Option<i64> {
    let mut all: Vec<_> = peers.iter().copied().chain(own).collect();
    all.sort_unstable();
    all.get(all.len() / 2).copied()
}

/// A decision of [`Trust`]. Each method checks its reading for a jump since then, so none goes
/// unnoticed between two decisions.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Verdict {
    pub distrust: Option<Distrust>,
    /// How far the clock is ahead of the median of the voters, or of the others if none agree.
    pub ahead_ms: i64,
    limits: Limits,
    /// The offset that was judged.
    own_ms: i64,
    /// The accepted offset, if the clock has an unaccepted jump.
    before_jump_ms: Option<i64>,
    /// The majority's offset, if the node is outvoted.
    majority_ms: Option<i64>,
}

impl Verdict {
    /// Whether the clock has not jumped since the decision.
    pub(super) const fn is_current(&self, now: Reading) -> bool {
        self.limits.agree(now.offset_ms(), self.own_ms)
    }

    /// The time by which data may expire.
    pub(super) fn trusted_ms(&self, now: Reading) -> Option<i64> {
        (self.is_current(now) && self.distrust.is_none()).then_some(now.wall_ms)
    }

    /// The time that this node reports to its peers.
    pub(super) fn vote_ms(&self, now: Reading) -> Option<i64> {
        (self.is_current(now) && self.before_jump_ms.is_none()).then_some(now.wall_ms)
    }

    /// The majority's time if this node is outvoted, and otherwise its own.
    pub(super) fn best_ms(&self, now: Reading) -> i64 {
        self.majority_ms.filter(|_| self.is_current(now)).map_or(now.wall_ms, |ms| now.at(ms))
    }

    /// The time for stored timestamps. If it is unknown whether the time before or after a jump is
    /// right, this is the later one, because an early timestamp would expire early.
    pub(super) fn timestamp_ms(&self, now: Reading) -> i64 {
        let other_ms = if self.is_current(now) {
            self.before_jump_ms.filter(|_| self.majority_ms.is_none())
        } else {
            self.majority_ms.or(self.before_jump_ms).or(Some(self.own_ms))
        };
        other_ms.map_or_else(|| self.best_ms(now), |ms| now.wall_ms.max(now.at(ms)))
    }
}
