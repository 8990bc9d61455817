//! The node's view of the time: the host's clock, checked against the voters' clocks.
//!
//! `trust` makes the decisions, `tasks::clock` drives it, and [`NodeClock`] applies the latest verdict
//! to each reading. Until the first verdict, the host's time is used and nothing expires.

#[cfg(test)]
mod tests;
mod trust;

use std::{collections::BTreeMap, sync::Arc};

use arc_swap::ArcSwapOption;
use ottla_core::base::{Clock, NodeId};
use parking_lot::Mutex;
use tokio::{sync::Notify, time::Instant};

pub(crate) use self::trust::Verdict;
pub use self::trust::{Distrust, Limits, ROUND_TRIP_MAX_MS, Reading, Trust, Vote};
use super::{
    Cluster,
    wire::{Answer, Ask, ClockVote, Inquire},
};

/// See the module. As a [`Clock`], it returns the majority's time while the node is outvoted.
#[derive(Debug)]
pub struct NodeClock {
    host: Arc<dyn Clock>,
    started: Instant,
    verdict: ArcSwapOption<Verdict>,
    jumped: Notify,
    /// The offsets of the voters' clocks that this node relays.
    relayed: Mutex<Vec<(NodeId, i64)>>,
    /// The cause and the next step, if the distrust has lasted.
    problem: Mutex<Option<(String, String)>>,
}

impl NodeClock {
    pub fn new(host: Arc<dyn Clock>) -> Arc<Self> {
        Arc::new(Self {
            host,
            started: Instant::now(),
            verdict: ArcSwapOption::empty(),
            jumped: Notify::new(),
            relayed: Mutex::default(),
            problem: Mutex::default(),
        })
    }

    /// The clock for timestamps that are stored and later decide an expiry. After a jump backwards it
    /// continues the former time until the jump is accepted.
    pub fn for_timestamps(self: &Arc<Self>) -> Arc<dyn Clock> {
        Arc::new(Timestamps(Arc::clone(self)))
    }

    /// The host's clocks, uncorrected.
    pub fn read(&self) -> Reading {
        let monotonic_ms = i64::try_from(self.started.elapsed().as_millis()).unwrap_or(i64::MAX);
        Reading { monotonic_ms, wall_ms: self.host.wall_ms() }
    }

    pub fn problem(&self) -> Option<(String, String)> {
        self.problem.lock().clone()
    }

    pub fn set_problem(&self, problem: Option<(String, String)>) {
        *self.problem.lock() = problem;
    }

    pub fn set_relayed(&self, offsets: Vec<(NodeId, i64)>) {
        *self.relayed.lock() = offsets;
    }

    pub fn set_verdict(&self, verdict: Verdict) {
        self.verdict.store(Some(Arc::new(verdict)));
    }

    /// Waits until a reading shows a jump that the verdict does not know.
    pub async fn wait_for_jump(&self) {
        self.jumped.notified().await;
    }

    /// Applies the verdict to a new reading. `None` before the first verdict.
    fn judge<T>(&self, apply: impl FnOnce(&Verdict, Reading) -> T) -> Option<T> {
        let verdict = self.verdict.load();
        let (verdict, now) = (verdict.as_deref()?, self.read());
        if !verdict.is_current(now) {
            self.jumped.notify_one();
        }
        Some(apply(verdict, now))
    }
}

impl Clock for NodeClock {
    fn wall_ms(&self) -> i64 {
        self.judge(Verdict::best_ms).unwrap_or_else(|| self.host.wall_ms())
    }

    fn trusted_ms(&self) -> Option<i64> {
        self.judge(Verdict::trusted_ms).flatten()
    }
}

#[derive(Debug)]
struct Timestamps(Arc<NodeClock>);

impl Clock for Timestamps {
    fn wall_ms(&self) -> i64 {
        self.0.judge(Verdict::timestamp_ms).unwrap_or_else(|| self.0.host.wall_ms())
    }

    fn trusted_ms(&self) -> Option<i64> {
        self.0.trusted_ms()
    }
}

impl Cluster {
    /// Sets the clock that this node reports to its peers. Only the first call has an effect.
    pub fn serve_clock(&self, clock: Arc<NodeClock>) {
        drop(self.0.clock.set(clock));
    }

    pub fn clock(&self) -> Option<&NodeClock> {
        self.0.clock.get().map(Arc::as_ref)
    }

    /// Requests a voter's vote, and those that it relays. Empty if it does not respond.
    pub async fn request_times(&self, voter: NodeId, deadline: Instant) -> BTreeMap<NodeId, Vote> {
        let response = self.ask(voter, Ask::Inquire(Inquire {}), deadline).await;
        let Ok(Answer::Standing(standing)) = response else { return BTreeMap::new() };
        let relayed = standing.clock.relayed_ms.iter();
        let mut votes: BTreeMap<_, _> =
            relayed.map(|(node, wall_ms)| (NodeId(*node), Vote::Time(*wall_ms))).collect();
        votes.insert(voter, standing.clock.wall_ms.map_or(Vote::Abstains, Vote::Time));
        votes
    }

    pub(super) fn clock_vote(&self) -> ClockVote {
        let Some(clock) = self.clock() else { return ClockVote::default() };
        let vote = clock.judge(|verdict, now| {
            // After a suspend the samples are wrong too, so a node that abstains relays nothing.
            let wall_ms = Some(verdict.vote_ms(now)?);
            let offsets = clock.relayed.lock();
            let relayed_ms = offsets.iter().map(|(node, ms)| (node.0, now.at(*ms))).collect();
            Some(ClockVote { wall_ms, relayed_ms })
        });
        vote.flatten().unwrap_or_default()
    }
}
