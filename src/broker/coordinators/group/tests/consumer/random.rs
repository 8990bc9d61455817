//! Seeded runs of consumers of both protocols, with lost responses, rollbacks and reloads.

use rand::{Rng, RngExt};

use super::*;

const CLIENTS: usize = 5;
/// With 100 ms per step, shorter than a session: only a client that crashed can time out.
const CHAOS_STEPS: usize = 400;

#[derive(Debug, Clone, Copy, Default, PartialEq)]
enum Phase {
    #[default]
    Stopped,
    Consumer,
    ClassicJoin,
    ClassicSync,
    ClassicStable,
}

/// A client. The classic ones use an eager assignor and subscribe to `t`.
#[derive(Debug, Default)]
struct Consumer {
    phase: Phase,
    id: String,
    instance: Option<String>,
    topics: &'static str,
    epoch: i32,
    assigned: Owned,
    /// What it is consuming, which includes partitions that it has yet to revoke.
    owned: Owned,
    /// The members that it must assign partitions to, as a classic leader.
    followers: Vec<String>,
    in_flight: Option<Token>,
}

impl Consumer {
    fn start(slot: usize, rng: &mut impl Rng) -> Self {
        if rng.random_bool(0.5) {
            return Self { phase: Phase::ClassicJoin, topics: "t", ..Self::default() };
        }
        let id = format!("m{}", rng.next_u32());
        let instance = (slot < 2).then(|| format!("i{slot}"));
        Self { phase: Phase::Consumer, id, instance, topics: "tu", ..Self::default() }
    }

    fn beat(&self, epoch: i32) -> Request {
        let full = owning(joining(&self.id, self.topics), &self.owned).with_member_epoch(epoch);
        let full = full.with_instance_id(self.instance.as_deref().map(s));
        request(full.with_rebalance_timeout_ms(60_000), None)
    }

    fn send(&mut self, sim: &mut Sim) {
        if self.in_flight.is_some() {
            return;
        }
        self.in_flight = Some(match self.phase {
            Phase::Stopped => return,
            Phase::Consumer => sim.send(self.beat(self.epoch)),
            Phase::ClassicJoin => {
                self.owned.clear();
                sim.join(Join { session_ms: 45_000, ..Join::dynamic().member(&self.id) })
            }
            Phase::ClassicSync => {
                let (count, step) = (sim.partition_count('t'), self.followers.len());
                let shares = self.followers.iter().zip(0..);
                let shares = shares.map(|(id, at)| (&**id, (at..count).step_by(step).collect()));
                sim.send(classic_sync(&self.id, self.epoch, &shares.collect::<Vec<_>>()))
            }
            Phase::ClassicStable => {
                let request = HeartbeatRequest::default().with_group_id(s(GROUP).into());
                let request = request.with_member_id(s(&self.id)).with_generation_id(self.epoch);
                sim.send(Request::Heartbeat(request))
            }
        });
    }

    fn receive(&mut self, sim: &mut Sim, is_lost: bool) {
        let Some(result) = self.in_flight.and_then(|token| sim.poll(token)) else { return };
        self.in_flight = None;
        let error = match result {
            Err(_) => return,
            Ok(_) if is_lost => return,
            Ok(Response::ConsumerHeartbeat(response)) => {
                self.epoch = response.member_epoch;
                self.assigned = assigned(&response).unwrap_or_default();
                self.owned.extend(&self.assigned);
                if response.error_code != 0 {
                    self.owned.clear();
                }
                return;
            }
            Ok(Response::Join(response)) => {
                if !response.member_id.is_empty() {
                    self.id = response.member_id.to_string();
                }
                self.followers = response.members.iter().map(|m| m.member_id.to_string()).collect();
                (self.phase, self.epoch) = (Phase::ClassicSync, response.generation_id);
                response.error_code
            }
            Ok(Response::Sync(response)) => {
                self.owned = classic_partitions(&response.assignment);
                self.phase = Phase::ClassicStable;
                response.error_code
            }
            Ok(Response::Heartbeat(response)) => response.error_code,
            Ok(other) => panic!("{other:?}"),
        };
        if error != 0 {
            self.phase = Phase::ClassicJoin;
        }
        if error == code(ResponseError::UnknownMemberId) {
            self.id.clear();
        }
    }

    fn revoke(&mut self) {
        if self.phase == Phase::Consumer {
            self.owned.clone_from(&self.assigned);
        }
    }

    fn stop(&mut self, sim: &mut Sim, says_so: bool) {
        self.owned.clear();
        match self.phase {
            _ if !says_so => {}
            Phase::Stopped => {}
            Phase::Consumer => _ = sim.send(self.beat(-1 - i32::from(self.instance.is_some()))),
            _ => _ = sim.send(leave_request(&[(&self.id, None)])),
        }
        *self = Self::default();
    }
}

fn all_owned(consumers: &[Consumer], seed: u64) -> Owned {
    let mut all = Owned::new();
    for partition in consumers.iter().flat_map(|consumer| &consumer.owned) {
        assert!(
            all.insert(*partition),
            "seed {seed}: {partition:?} has two owners: {consumers:#?}"
        );
    }
    all
}

/// Compacts a random part of the log, reloads the shard and compares it with the live one.
fn reload(sim: &mut Sim, rng: &mut StdRng, seed: u64) {
    let live = sim.shard().committed.clone();
    let mut later = BTreeSet::new();
    sim.log.reverse();
    sim.log.retain(|record| later.insert(record.key.clone()) || rng.random_bool(0.5));
    sim.log.reverse();
    sim.resign();
    assert_eq!(sim.shard().committed.consumers, live.consumers, "seed {seed}");
}

/// Returns the group types that occurred, in order.
fn run(seed: u64) -> Vec<String> {
    let rng = &mut StdRng::seed_from_u64(seed);
    let mut sim = Sim::consumers(|config| {
        config.assignment_interval_ms = [0, 1_000][rng.random_range(0..2)];
        config.migration_policy = ["bidirectional", "upgrade"][usize::from(seed % 4 == 3)].into();
    });
    let mut consumers: Vec<_> = (0..CLIENTS).map(|_| Consumer::default()).collect();
    let mut types = vec![];
    sim.hold = true;
    for _ in 0..CHAOS_STEPS {
        let slot = rng.random_range(0..CLIENTS);
        let consumer = &mut consumers[slot];
        match rng.random_range(0..100) {
            0..8 if consumer.phase == Phase::Stopped => *consumer = Consumer::start(slot, rng),
            8..12 => consumer.stop(&mut sim, rng.random_bool(0.9)),
            12..15 if consumer.phase == Phase::Consumer => {
                consumer.topics = ["t", "u", "tu"][rng.random_range(0..3)];
            }
            15 => sim.grow(['t', 'u'][rng.random_range(0..2)], 1),
            16..18 => reload(&mut sim, rng, seed),
            18..24 if sim.pipeline().pending_bytes() > 0 => sim.refuse(),
            24..60 => sim.commit(),
            _ => consumer.revoke(),
        }
        for slot in 0..CLIENTS {
            if rng.random_bool(0.4) {
                consumers[slot].receive(&mut sim, rng.random_bool(0.1));
                all_owned(&consumers, seed);
                consumers[slot].send(&mut sim);
            }
        }
        sim.advance(100);
        let listed = sim.listed();
        assert!(listed.len() <= 1, "seed {seed}: {listed:?}");
        types.extend(listed.iter().filter_map(|group| Some(group.split_once(' ')?.0.to_owned())));
    }

    sim.hold = false;
    sim.commit();
    for second in 0..150 {
        for slot in 0..CLIENTS {
            let consumer = &mut consumers[slot];
            consumer.receive(&mut sim, false);
            consumer.revoke();
            // A classic client notices new partitions itself.
            if second == 100 && consumer.phase == Phase::ClassicStable {
                consumer.phase = Phase::ClassicJoin;
            }
            consumer.send(&mut sim);
            all_owned(&consumers, seed);
        }
        sim.advance(1_000);
    }
    let topics = consumers.iter().flat_map(|consumer| consumer.topics.chars());
    let expected: Owned = topics.flat_map(|name| of(name, 0..sim.partition_count(name))).collect();
    assert_eq!(all_owned(&consumers, seed), expected, "seed {seed}: {consumers:#?}");
    let listed = sim.listed();
    let is_settled = |group: &String| group.ends_with("Stable") || group.ends_with("Empty");
    assert!(listed.iter().all(is_settled), "seed {seed}: {listed:?}");
    reload(&mut sim, rng, seed);
    types.dedup();
    types
}

fn run_all(seeds: std::ops::Range<u64>) {
    let runs = seeds.map(run);
    assert!(runs.filter(|types| types.len() >= 3).count() > 0, "no run migrated both ways");
}

#[test]
fn no_partition_has_two_owners_and_the_group_converges() {
    run_all(0..30);
}

mod long {
    #[test]
    #[ignore = "slow"]
    fn no_partition_has_two_owners_in_many_runs() {
        super::run_all(30..1_500);
    }
}
