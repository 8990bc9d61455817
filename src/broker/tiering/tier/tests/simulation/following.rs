//! Drives each node's follower one step at a time, and the scenarios in which one takes over.

use std::ops::Range;

use ottla_core::base::Offset;

use super::{
    damage::uploaded,
    world::{Fate, World},
};
use crate::tier::*;

#[derive(Debug)]
pub(super) struct Following {
    pub(super) core: Follower,
    action: Option<Action<u64>>,
    outcome: Option<Outcome<u64>>,
}

impl Default for Following {
    fn default() -> Self {
        Self { core: Follower::new(0), action: None, outcome: None }
    }
}

impl Following {
    pub(super) fn promote(&mut self) -> Option<Range<Offset>> {
        (self.action, self.outcome) = (None, None);
        self.core.promote()
    }
}

impl World {
    /// Decides, performs or completes the follower's next action. Returns false if it waits.
    pub(super) fn step_follower(&mut self, node: usize, fate: Fate) -> bool {
        let (log, now) = (self.snapshot(node), self.now);
        let (leader, is_in_sync) = (self.nodes[node].follows, self.nodes[node].is_in_sync);
        let following = &mut self.nodes[node].following;
        if let Some(action) = following.action.take() {
            let outcome = self.perform(node, action, fate);
            self.nodes[node].following.outcome = Some(outcome);
            return true;
        }
        if let Some(outcome) = following.outcome.take() {
            following.core.handle(outcome, now);
            return true;
        }
        let inputs = Inputs { log: &log, policy: &self.policy, now };
        match following.core.next(inputs, leader, is_in_sync) {
            Action::Wait(wait) => {
                assert!(wait.until_ms.is_none_or(|at_ms| at_ms > now.monotonic_ms), "busy wait");
                return false;
            }
            // The real log rejects an eviction if it was truncated since the decision.
            Action::Evict(below) => {
                following.outcome = Some(Outcome::Done);
                self.check_eviction(node, below);
                self.nodes[node].log.evict(below);
            }
            Action::TakeOver => {
                following.core.handle(Outcome::<u64>::Done, now);
                if leader == Some(self.fence) {
                    self.elect(node);
                }
            }
            action => following.action = Some(action),
        }
        true
    }

    /// Runs a follower without faults for this long, or until it leads.
    pub(super) fn run_follower(&mut self, node: usize, ms: u64) {
        for round in 0..=ms / 250 {
            self.pass(if round > 0 { 250 } else { 0 });
            let mut is_busy =
                || self.nodes[node].leads.is_none() && self.step_follower(node, Fate::Succeeds);
            let steps = (0..10_000).take_while(|_| is_busy()).count();
            assert!(steps < 10_000, "the follower never waits");
        }
    }
}

#[test]
fn a_follower_that_evicts_nothing_takes_over_for_an_object_that_its_leader_has_lost() {
    for uploads in [true, false] {
        let mut world = uploaded();
        world.nodes[0].surplus_end = Offset(20);
        world.wake();
        world.run(1_000);
        world.damage_chunk(9);
        world.policy.uploads = uploads;
        world.run_follower(1, 60_000);
        assert_eq!((world.log().local_start(), world.leader), (20, 0), "nothing has read it yet");

        world.fail_read(1, 9);
        world.run_follower(1, 9_000);
        assert_eq!(world.leader, 0, "the leader gets time to replace it");
        world.run_follower(1, 60_000);
        assert_eq!(world.leader, usize::from(uploads));
        world.commit(&[0, 1, 2]);
        world.run(3_000);
        assert_eq!(world.damaged_ranges().is_empty(), uploads);
    }
}

#[test]
fn a_false_alarm_costs_a_follower_one_round() {
    let mut world = uploaded();
    let before = world.requests;
    world.fail_read(1, 17);
    world.run_follower(1, 60_000);
    assert_eq!((world.requests - before, world.leader), (2, 0));
}

#[test]
fn a_follower_takes_over_if_the_whole_directory_is_lost() {
    let mut world = uploaded();
    world.objects.clear();
    world.nodes[1].surplus_end = Offset(20);
    world.run_follower(1, 60_000);
    assert_eq!((world.leader, world.log().local_start()), (1, 0));
}
