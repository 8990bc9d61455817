//! The node's view of the time: the host's clock, checked against the voters' clocks.
//!
//! `trust` makes the decisions, `tasks::clock` drives it, and [`NodeClock`] applies the latest verdict
//! to each reading. Until the first verdict, the host's time is used and nothing expires.

#[cfg(test)]
mod tests;
mod trust;

use std::sync::Arc;

use arc_swap::ArcSwapOption;
use parking_lot::Mutex;
use tokio::{sync::Notify, time::Instant};

pub(crate) use self::trust::{Distrust, Limits, ROUND_TRIP_MAX_MS, Reading, Trust, Verdict, Vote};
use super::{
    Cluster,
    wire::{Answer, Ask, ClockVote, Inquire},
};
use crate::base::{Clock, NodeId};

/// See the module. As a [`Clock`], it returns the majority's time while the node is outvoted.
#[derive(Debug)]
pub(crate) struct NodeClock {
    host: Arc<dyn Clock>,
    started: Instant,
    verdict: ArcSwapOption<Verdict>,
    jumped: Notify,
    /// The cause and the next step, if the distrust has lasted.
    problem: Mutex<Option<(String, String)>>,
}

impl NodeClock {
    pub(crate) fn new(host: Arc<dyn Clock>) -> Arc<Self> {
        Arc::new(Self {
            host,
            started: Instant::now(),
            verdict: ArcSwapOption::empty(),
            jumped: Notify::new(),
            problem: Mutex::default(),
        })
    }

    /// The clock for timestamps that are stored and later decide an expiry. After a jump backwards it
    /// continues the former time until the jump is accepted.
    pub(crate) fn for_timestamps(self: &Arc<Self>) -> Arc<dyn Clock> {
        Arc::new(Timestamps(Arc::clone(self)))
    }

    /// The host's clocks, uncorrected.
    pub(crate) fn read(&self) -> Reading {
        let monotonic_ms = i64::try_from(self.started.elapsed().as_millis()).unwrap_or(i64::MAX);
        Reading { monotonic_ms, wall_ms: self.host.wall_ms() }
    }

    pub(crate) fn problem(&self) -> Option<(String, String)> {
        self.problem.lock().clone()
    }

    pub(crate) fn set_problem(&self, problem: Option<(String, String)>) {
        *self.problem.lock() = problem;
    }

    pub(crate) fn set_verdict(&self, verdict: Verdict) {
        self.verdict.store(Some(Arc::new(verdict)));
    }

    /// Waits until a reading shows a jump that the verdict does not know.
    pub(crate) async fn wait_for_jump(&self) {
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
    pub(crate) fn serve_clock(&self, clock: Arc<NodeClock>) {
        drop(self.0.clock.set(clock));
    }

    pub(crate) fn clock(&self) -> Option<&NodeClock> {
        self.0.clock.get().map(Arc::as_ref)
    }

    /// Requests a voter's time. `None` if it does not respond.
    pub(crate) async fn request_time(&self, voter: NodeId, deadline: Instant) -> Option<Vote> {
        match self.ask(voter, Ask::Inquire(Inquire {}), deadline).await {
            Ok(Answer::Standing(standing)) => Some(vote_of(standing.clock)),
            _ => None,
        }
    }

    pub(super) fn clock_vote(&self) -> ClockVote {
        ClockVote { wall_ms: self.clock().and_then(|clock| clock.judge(Verdict::vote_ms)?) }
    }
}

fn vote_of(field: Option<ClockVote>) -> Vote {
    field.map_or(Vote::Unsupported, |vote| vote.wall_ms.map_or(Vote::Abstains, Vote::Time))
}
