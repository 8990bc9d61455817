//! The node's view of the time: the host's clock, checked against the voters' clocks.
//!
//! `trust` makes the decisions, `tasks::clock` drives it, and [`NodeClock`] applies the latest verdict
//! to each reading. Until the first verdict, the host's time is used and nothing expires.

mod trust;

use std::{
    collections::BTreeMap,
    sync::{Arc, OnceLock},
};

use arc_swap::ArcSwapOption;
use ottla_core::base::{Clock, NodeId};
use parking_lot::Mutex;
use tokio::{sync::Notify, time::Instant};

pub(crate) use self::trust::Verdict;
pub use self::trust::{Distrust, Limits, ROUND_TRIP_MAX_MS, Reading, Trust, Vote};
use super::{
    LocalNode,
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

/// Reports this node's time to its peers, and requests theirs.
pub struct ClockExchange {
    local: Arc<LocalNode>,
    clock: OnceLock<Arc<NodeClock>>,
}

impl ClockExchange {
    pub(crate) fn new(local: Arc<LocalNode>) -> Arc<Self> {
        Arc::new(Self { local, clock: OnceLock::new() })
    }

    /// Sets the clock that this node reports to its peers. Only the first call has an effect.
    pub fn serve(&self, clock: Arc<NodeClock>) {
        drop(self.clock.set(clock));
    }

    pub fn clock(&self) -> Option<&NodeClock> {
        self.clock.get().map(Arc::as_ref)
    }

    /// Requests a voter's vote, and those that it relays. Empty if it does not respond.
    pub async fn request_times(&self, voter: NodeId, deadline: Instant) -> BTreeMap<NodeId, Vote> {
        let response = self.local.request(voter, Ask::Inquire(Inquire {}), deadline).await;
        let Ok(Answer::Standing(standing)) = response else { return BTreeMap::new() };
        let relayed = standing.clock.relayed_ms.iter();
        let mut votes: BTreeMap<_, _> =
            relayed.map(|(node, wall_ms)| (NodeId(*node), Vote::Time(*wall_ms))).collect();
        votes.insert(voter, standing.clock.wall_ms.map_or(Vote::Abstains, Vote::Time));
        votes
    }

    pub(super) fn vote(&self) -> ClockVote {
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

#[cfg(test)]
mod tests {
    //! Clusters of [`Trust`] cores whose clocks the tests move.

    use std::collections::BTreeSet;

    use rand::{RngExt as _, SeedableRng as _, rngs::SmallRng};

    use super::{
        trust::{DOWNTIME_MAX_MS, SAMPLE_LIFETIME_MS},
        *,
    };

    const MINUTE: i64 = 60_000;
    const HOUR: i64 = 60 * MINUTE;
    const WEEK: i64 = 7 * 24 * HOUR;
    const START_MS: i64 = 1_800_000_000_000;
    const LIMITS: Limits = Limits { max_skew_ms: MINUTE, hold_ms: HOUR };

    struct Node {
        trust: Trust,
        verdict: Verdict,
        /// How far its wall clock is ahead of the true time.
        error_ms: i64,
        /// How long it was suspended, which its monotonic clock omits.
        suspended_ms: i64,
        is_reachable: bool,
    }

    struct World {
        nodes: Vec<Node>,
        voters: BTreeSet<NodeId>,
        elapsed_ms: i64,
    }

    impl World {
        /// One voter for each clock error. They have stored no time and have not polled yet.
        fn unpolled(errors_ms: &[i64]) -> Self {
            let voters = (0..).take(errors_ms.len()).map(NodeId).collect();
            let mut world = Self { nodes: Vec::new(), voters, elapsed_ms: 0 };
            for (index, error_ms) in errors_ms.iter().enumerate() {
                world.nodes.push(world.start(index, *error_ms, None));
            }
            world
        }

        fn new(errors_ms: &[i64]) -> Self {
            let mut world = Self::unpolled(errors_ms);
            world.advance(0);
            world
        }

        fn start(&self, index: usize, error_ms: i64, stored_ms: Option<i64>) -> Node {
            let now = Reading { monotonic_ms: self.elapsed_ms, wall_ms: self.true_ms() + error_ms };
            let mut trust = Trust::new(NodeId(index as u32), LIMITS, now, stored_ms);
            let verdict = trust.decide(now, &self.voters);
            Node { trust, verdict, error_ms, suspended_ms: 0, is_reachable: true }
        }

        fn restart(&mut self, index: usize, down_ms: i64, error_ms: i64) {
            let stored_ms = self.true_ms();
            self.elapsed_ms += down_ms;
            self.nodes[index] = self.start(index, error_ms, Some(stored_ms));
        }

        fn true_ms(&self) -> i64 {
            START_MS + self.elapsed_ms
        }

        fn read(&self, index: usize) -> Reading {
            let node = &self.nodes[index];
            let monotonic_ms = self.elapsed_ms - node.suspended_ms;
            Reading { monotonic_ms, wall_ms: self.true_ms().saturating_add(node.error_ms) }
        }

        fn poll(&mut self, index: usize) {
            let now = self.read(index);
            self.nodes[index].trust.handle_reading(now);
            for voter in self.voters.clone() {
                let (at, peer) = (voter.0 as usize, &self.nodes[voter.0 as usize]);
                if at != index && peer.is_reachable && self.nodes[index].is_reachable {
                    let vote =
                        peer.verdict.vote_ms(self.read(at)).map_or(Vote::Abstains, Vote::Time);
                    self.nodes[index].trust.handle_vote(voter, vote, now, now);
                }
            }
            self.nodes[index].verdict = self.nodes[index].trust.decide(now, &self.voters);
        }

        /// Lets time pass, and then every node poll twice.
        fn advance(&mut self, ms: i64) {
            self.elapsed_ms += ms;
            let count = self.nodes.len();
            (0..2 * count).for_each(|turn| self.poll(turn % count));
        }

        fn trusted(&self) -> Vec<bool> {
            let nodes = self.nodes.iter().enumerate();
            nodes.map(|(index, node)| node.verdict.trusted_ms(self.read(index)).is_some()).collect()
        }

        /// The errors of a node's general time and of its timestamps.
        fn errors(&self, index: usize) -> (i64, i64) {
            let (verdict, now) = (self.nodes[index].verdict, self.read(index));
            (verdict.best_ms(now) - self.true_ms(), verdict.timestamp_ms(now) - self.true_ms())
        }
    }

    #[test]
    fn a_jump_is_distrusted_by_the_first_reading_and_forgotten_when_the_clock_returns() {
        for count in [1, 2, 3] {
            for error_ms in [WEEK, -WEEK, MINUTE + 1, i64::MAX, i64::MIN] {
                let mut world = World::new(&vec![0; count]);
                world.nodes[0].error_ms = error_ms;
                assert!(!world.trusted()[0]);
                world.advance(MINUTE);
                assert!(!world.trusted()[0]);
                world.nodes[0].error_ms = 0;
                world.advance(0);
                assert_eq!(world.trusted(), vec![true; count]);
            }
        }
    }

    #[test]
    fn a_single_node_accepts_a_jump_after_a_hold_of_its_size_up_to_the_limit() {
        for (by_ms, hold_ms) in [(WEEK, HOUR), (-WEEK, HOUR), (5 * MINUTE, 5 * MINUTE)] {
            let mut world = World::new(&[0]);
            world.nodes[0].error_ms = by_ms;
            world.advance(0);
            world.advance(hold_ms - 1);
            let distrust = Distrust::Jumped { by_ms, hold_left_ms: 1, is_at_start: false };
            assert_eq!(world.nodes[0].verdict.distrust, Some(distrust));
            assert_eq!(world.errors(0), (by_ms, by_ms.max(0)));
            world.advance(1);
            assert_eq!((world.trusted(), world.errors(0)), (vec![true], (by_ms, by_ms)));
        }
    }

    #[test]
    fn small_steps_add_up_and_a_hold_of_zero_accepts_them() {
        let mut world = World::new(&[0]);
        for (error_ms, is_trusted) in [(40_000, true), (80_000, false)] {
            world.nodes[0].error_ms = error_ms;
            world.advance(1_000);
            assert_eq!(world.trusted(), [is_trusted]);
        }
        world.nodes[0].trust.set_limits(Limits { hold_ms: 0, ..LIMITS });
        world.advance(0);
        assert_eq!(world.trusted(), [true]);
    }

    #[test]
    fn an_outvoted_node_uses_the_majoritys_time_until_its_clock_is_corrected() {
        for error_ms in [WEEK, -WEEK] {
            let mut world = World::unpolled(&[error_ms, 0, 0]);
            assert_eq!(world.trusted(), [false; 3]);
            for ms in [0, WEEK] {
                world.advance(ms);
                assert_eq!((world.trusted(), world.errors(0)), (vec![false, true, true], (0, 0)));
            }
            world.nodes[0].error_ms = 0;
            world.advance(0);
            assert_eq!(world.trusted(), [true; 3]);
        }
    }

    #[test]
    fn a_timestamp_is_not_early_even_before_a_jump_backwards_is_judged() {
        let mut world = World::new(&[0, 0, 0]);
        world.nodes[0].error_ms = -WEEK;
        assert_eq!(world.errors(0).1, 0);
    }

    #[test]
    fn two_nodes_that_disagree_both_wait_for_the_correction() {
        let mut world = World::new(&[WEEK, 0]);
        world.advance(WEEK);
        let distrust = Distrust::Unconfirmed { agreeing: 1, disagreeing: 1, voters: 2 };
        assert!(world.nodes.iter().all(|node| node.verdict.distrust == Some(distrust)));
        assert_eq!([0, 1].map(|at| world.nodes[at].verdict.ahead_ms), [WEEK, -WEEK]);
        world.nodes[0].error_ms = 0;
        world.advance(0);
        assert_eq!(world.trusted(), [true; 2]);
    }

    #[test]
    fn clocks_that_jump_together_do_not_confirm_each_other() {
        for (jumping, after_hold) in [(2, [true, true, false]), (3, [true; 3])] {
            let mut world = World::new(&[0, 0, 0]);
            world.nodes[..jumping].iter_mut().for_each(|node| node.error_ms = WEEK);
            for ms in [0, HOUR - 1] {
                world.advance(ms);
                assert_eq!(world.trusted(), [false; 3]);
            }
            world.advance(1);
            assert_eq!(world.trusted(), after_hold);
        }
    }

    #[test]
    fn a_clock_that_was_wrong_all_along_does_not_confirm_a_jump_against_a_right_one() {
        let mut world = World::new(&[WEEK, 0, 0]);
        world.nodes[1].error_ms = WEEK;
        world.advance(MINUTE);
        assert_eq!(world.trusted(), [false; 3]);
    }

    #[test]
    fn a_resumed_node_is_confirmed_by_its_peers_and_a_resumed_cluster_uses_the_new_time() {
        for (suspended, is_trusted) in [(1, true), (3, false)] {
            let mut world = World::new(&[0, 0, 0]);
            world.nodes[..suspended].iter_mut().for_each(|node| node.suspended_ms = WEEK);
            world.elapsed_ms += WEEK;
            assert_eq!(world.errors(0), (0, 0));
            world.advance(0);
            assert_eq!((world.trusted(), world.errors(0)), (vec![is_trusted; 3], (0, 0)));
        }
    }

    #[test]
    fn a_start_far_from_the_stored_time_counts_as_a_jump() {
        for (down_ms, error_ms, is_trusted) in [
            (DOWNTIME_MAX_MS, 0, true),
            (0, -MINUTE, true),
            (WEEK, 0, false),
            (0, WEEK, false),
            (0, -WEEK, false),
        ] {
            let mut world = World::new(&[0]);
            world.restart(0, down_ms, error_ms);
            assert_eq!(world.trusted(), [is_trusted], "{down_ms} {error_ms}");
            assert!(world.errors(0).1 >= -MINUTE);
            world.advance(HOUR);
            assert_eq!(world.trusted(), [true]);
        }
        let mut world = World::new(&[0, 0, 0]);
        world.nodes[2].is_reachable = false;
        world.restart(0, WEEK, 0);
        world.advance(ROUND_TRIP_MAX_MS + 1);
        assert_eq!(world.trusted(), [true, true, false]);
    }

    #[test]
    fn an_isolated_node_trusts_its_clock_only_while_its_samples_last() {
        let mut world = World::new(&[0, 0, 0]);
        world.nodes[0].is_reachable = false;
        world.advance(SAMPLE_LIFETIME_MS);
        assert_eq!(world.trusted(), [true; 3]);
        world.advance(1);
        assert_eq!(world.trusted(), [false, true, true]);
    }

    #[test]
    fn a_learner_follows_the_voters_and_has_no_vote() {
        let mut world = World::unpolled(&[0, WEEK, WEEK, 0]);
        world.voters = BTreeSet::from([NodeId(0)]);
        world.advance(0);
        assert_eq!((world.trusted(), world.errors(1)), (vec![true, false, false, true], (0, 0)));
    }

    #[test]
    fn a_slow_response_or_one_from_before_a_jump_does_not_count() {
        let sent = Reading { monotonic_ms: 0, wall_ms: START_MS };
        for (late_ms, jump_ms, counts) in [(2_000, 0, true), (2_001, 0, false), (0, WEEK, false)] {
            let now = Reading { monotonic_ms: late_ms, wall_ms: START_MS + late_ms + jump_ms };
            let mut trust = Trust::new(NodeId(0), LIMITS, now, None);
            trust.handle_vote(NodeId(1), Vote::Time(now.wall_ms), sent, now);
            let verdict = trust.decide(now, &BTreeSet::from([NodeId(0), NodeId(1)]));
            assert_eq!(verdict.distrust.is_none(), counts);
        }
    }

    #[test]
    fn the_first_response_does_not_decide_while_another_may_contradict_it() {
        let now = Reading { monotonic_ms: 0, wall_ms: START_MS + WEEK };
        let voters = (0..3).map(NodeId).collect();
        let mut trust = Trust::new(NodeId(0), LIMITS, now, Some(START_MS));
        for (voter, wall_ms) in [(1, now.wall_ms), (2, START_MS)] {
            trust.handle_vote(NodeId(voter), Vote::Time(wall_ms), now, now);
            assert!(trust.decide(now, &voters).distrust.is_some());
        }
    }

    /// A minority of the clocks is wrong at any time, and any node may be isolated or restart.
    #[test]
    fn a_wrong_minority_is_never_trusted_and_trust_returns() {
        for seed in 0..200 {
            let mut rng = SmallRng::seed_from_u64(seed);
            let mut world = World::new(&[0; 5]);
            for _ in 0..200 {
                let index = rng.random_range(0..5);
                let error_ms = if index < 2 { rng.random_range(-1..=1) * WEEK } else { 0 };
                match rng.random_range(0..6) {
                    0 => world.nodes[index].error_ms = error_ms,
                    1 => world.nodes[index].is_reachable = rng.random_bool(0.7),
                    2 => world.restart(index, rng.random_range(0..HOUR), error_ms),
                    3 => world.elapsed_ms += rng.random_range(0..2 * HOUR),
                    _ => world.poll(index),
                }
                for (node, is_trusted) in world.nodes.iter().zip(world.trusted()) {
                    assert!(!is_trusted || node.error_ms == 0, "seed {seed}");
                }
            }
            world.nodes.iter_mut().for_each(|node| (node.error_ms, node.is_reachable) = (0, true));
            world.advance(0);
            world.advance(HOUR);
            assert_eq!(world.trusted(), [true; 5], "seed {seed}");
        }
    }

    #[test]
    fn only_recent_times_are_relayed() {
        let at = |monotonic_ms| Reading { monotonic_ms, wall_ms: START_MS + monotonic_ms };
        let mut trust = Trust::new(NodeId(1), LIMITS, at(0), None);
        trust.handle_vote(NodeId(2), Vote::Time(START_MS + HOUR), at(0), at(0));
        trust.handle_vote(NodeId(3), Vote::Abstains, at(0), at(0));
        assert_eq!(trust.recent_offsets(at(11_000)), [(NodeId(2), START_MS + HOUR)]);
        assert!(trust.recent_offsets(at(MINUTE)).is_empty());
    }
}
