//! A seeded simulation of workers' [`State`]s, a group coordinator and a compacted config topic.
//!
//! Workers read, stop tasks, join and receive plans in any order. They crash, lose their session and
//! leave, while connectors change and the topic is compacted.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use ottla_connect_api::{RawConfig, RunState, Status, StoredConfig, TargetState, TaskId};
use rand::{RngExt as _, SeedableRng as _, rngs::SmallRng, seq::IteratorRandom as _};

use crate::distributed::{
    Settings,
    assignor::{Plan, Subscription, Tasks},
    codec::Entry,
    configs::{Command, Configs, Expect},
    state::{Goal, State},
    statuses::{Report, Subject},
};

struct Worker {
    settings: Settings,
    state: State,
    /// The id by which the coordinator knows the worker, unless it has removed it.
    member: String,
    goals: BTreeMap<TaskId, Goal>,
    received: Duration,
    /// The response to SyncGroup, before it arrives.
    inbox: Option<Plan>,
}

struct World {
    rng: SmallRng,
    now: Duration,
    workers: BTreeMap<u32, Worker>,
    /// The coordinator's members, each with its JoinGroup request if one is pending.
    members: BTreeMap<String, Option<Subscription>>,
    is_rebalancing: bool,
    generation: i32,
    next_id: u32,
    log: Vec<(i64, Entry)>,
    /// The state after every record that was ever written.
    configs: Configs,
    /// The epoch of each producer that could still write.
    producers: BTreeMap<TaskId, i64>,
    /// A planted bug: subscriptions omit the tasks that are still stopping.
    omits_stopping_tasks: bool,
}

impl World {
    fn new(seed: u64) -> Self {
        Self {
            rng: SmallRng::seed_from_u64(seed),
            now: Duration::ZERO,
            workers: BTreeMap::new(),
            members: BTreeMap::new(),
            is_rebalancing: false,
            generation: 0,
            next_id: 0,
            log: Vec::new(),
            configs: Configs::default(),
            producers: BTreeMap::new(),
            omits_stopping_tasks: false,
        }
    }

    fn start_worker(&mut self, host: u32) {
        let mut worker = Worker {
            settings: Settings {
                rebalance_delay: Duration::from_secs(300),
                ..Settings::new("group", &format!("host{host}"), "")
            },
            state: State::default(),
            member: String::new(),
            goals: BTreeMap::new(),
            received: self.now,
            inbox: None,
        };
        catch_up(&self.log, &mut worker.state, usize::MAX);
        assert_eq!(worker.state.configs, self.configs, "compaction changed the state");
        self.workers.insert(host, worker);
    }

    fn remove_member(&mut self, member: &str) {
        self.is_rebalancing |= self.members.remove(member).is_some();
    }

    fn crash(&mut self, host: u32) {
        let worker = self.workers.remove(&host).unwrap();
        self.remove_member(&worker.member);
    }

    fn leave(&mut self, host: u32) {
        for id in self.workers[&host].state.held.clone() {
            self.release(host, &id);
        }
        self.crash(host);
    }

    fn release(&mut self, host: u32, id: &TaskId) {
        let worker = self.workers.get_mut(&host).unwrap();
        let Goal { member, stamp, .. } = worker.goals.remove(id).unwrap();
        let status = Status { state: RunState::Unassigned, worker_id: String::new(), trace: None };
        worker.state.release(id, &Report { status, member, stamp });
        for entry in std::mem::take(&mut worker.state.outbox).into_values() {
            self.publish(&entry);
        }
    }

    fn publish(&mut self, entry: &Entry) {
        self.workers.values_mut().for_each(|worker| worker.state.statuses.apply(entry).unwrap());
    }

    /// Writes at most `limit` of the command's records.
    fn write(&mut self, command: &Command, limit: usize) {
        let entries = self.configs.decide(command).unwrap_or_default();
        for entry in entries.into_iter().take(limit) {
            // Transaction markers leave gaps.
            let offset = self.configs.position + self.rng.random_range(0..2);
            self.configs.apply(offset, &entry);
            self.log.push((offset, entry));
        }
    }

    fn change_connector(&mut self) {
        let name = format!("c{}", self.rng.random_range(0..4));
        let command = match self.rng.random_range(0..8) {
            0 => Command::Delete { name },
            1 => Command::SetTarget { name, target: TargetState::Stopped },
            2 => Command::SetTarget { name, target: TargetState::Paused },
            3 => Command::SetTarget { name, target: TargetState::Started },
            4 => Command::Restart { name, connector: true, tasks: vec![0] },
            _ => {
                let properties = [("tasks".to_owned(), self.rng.random_range(0..6).to_string())];
                let config = StoredConfig { properties: properties.into(), ..Default::default() };
                Command::Put { name, config, expect: Expect::Any, initial: TargetState::Started }
            }
        };
        let limit = self.rng.random_range(1..3);
        self.write(&command, limit);
    }

    /// One step of the leader's duties for each connector.
    fn lead(&mut self) {
        for (name, connector) in self.configs.connectors.clone() {
            if connector.target == TargetState::Started && !connector.has_current_tasks() {
                let count = connector.config.properties["tasks"].parse().unwrap();
                let keys = vec![RawConfig::new(); count];
                self.write(
                    &Command::SetTasks { name, stamp: connector.stamp, keys, signature: None },
                    1,
                );
            } else if let Some(previous) = self.configs.pending_fence(&name) {
                self.producers.retain(|id, _| id.connector != name || id.task >= previous);
                let (epoch, producers) = (connector.tasks.epoch, connector.tasks.keys.len() as u32);
                self.write(&Command::Fenced { name, epoch, producers }, 1);
            }
        }
    }

    /// Removes superseded records, and the tombstones that every worker has read.
    fn compact(&mut self) {
        self.write(&Command::Lead { worker_id: String::new() }, 1);
        let read = self.workers.values().map(|worker| worker.state.configs.position).min();
        let last: BTreeMap<_, _> = self.log.iter().map(|(at, it)| (it.key.clone(), *at)).collect();
        self.log.retain(|(offset, entry)| {
            last[&entry.key] == *offset && (entry.value.is_some() || Some(*offset) >= read)
        });
    }

    fn step(&mut self, host: u32, action: u32) {
        let worker = self.workers.get_mut(&host).unwrap();
        match action {
            0 => catch_up(&self.log, &mut worker.state, 3),
            1 => {
                if let Some(plan) = worker.inbox.take() {
                    (worker.state.plan, worker.received) = (plan, self.now);
                    worker.state.member = Some(worker.member.clone());
                }
            }
            2 => self.start_tasks(host),
            3 => {
                let is_unwanted =
                    |(id, goal): &(&TaskId, &Goal)| worker.state.goal(id).as_ref() != Some(goal);
                if let Some((id, _)) = worker.goals.iter().find(is_unwanted) {
                    let id = id.clone();
                    self.release(host, &id);
                }
            }
            _ => self.join(host),
        }
    }

    fn start_tasks(&mut self, host: u32) {
        let worker = self.workers.get_mut(&host).unwrap();
        for (id, goal) in worker.state.acquire() {
            // A task reads the config topic to its end after it has initialized its producer.
            let mut current = State { configs: self.configs.clone(), ..State::default() };
            (current.plan, current.member) =
                (worker.state.plan.clone(), worker.state.member.clone());
            if goal.is_runnable && current.goal(&id).as_ref() == Some(&goal) {
                let epoch = self.configs.connectors[&id.connector].tasks.epoch;
                let mut others = self.producers.iter();
                let zombie = others.find(|(it, at)| it.connector == id.connector && **at != epoch);
                assert_eq!(zombie, None, "{id} started before an earlier producer was fenced");
                self.producers.insert(id.clone(), epoch);
            }
            let status = Status { state: RunState::Running, worker_id: String::new(), trace: None };
            let subject = Subject::Task(id.clone());
            let report = Report { status, member: goal.member.clone(), stamp: goal.stamp };
            worker.state.report(subject, report);
            worker.goals.insert(id, goal);
        }
        let entries: Vec<_> = worker.state.unpublished().map(|(_, entry)| entry).collect();
        entries.iter().for_each(|entry| self.publish(entry));
    }

    fn join(&mut self, host: u32) {
        let worker = self.workers.get_mut(&host).unwrap();
        let is_waiting = self.members.get(&worker.member).is_some_and(Option::is_some);
        let is_needed = match worker.inbox {
            // SyncGroup fails if another rebalance starts first.
            Some(_) => self.is_rebalancing,
            None => self.is_rebalancing || worker.state.needs_rebalance(self.now - worker.received),
        };
        if is_needed && !is_waiting {
            if !self.members.contains_key(&worker.member) {
                self.next_id += 1;
                worker.member = format!("{}-{}", self.rng.random::<u8>(), self.next_id);
            }
            let mut subscription = worker.state.subscription(&worker.settings, 0);
            if self.omits_stopping_tasks {
                subscription.claimed.retain(|id| worker.state.goal(id).is_some());
            }
            self.members.insert(worker.member.clone(), Some(subscription));
            (worker.inbox, self.is_rebalancing) = (None, true);
        }
        if self.is_rebalancing && self.members.values().all(Option::is_some) {
            self.complete_rebalance();
        }
    }

    fn complete_rebalance(&mut self) {
        let members = self.members.iter_mut().map(|(id, it)| (id.clone(), it.take().unwrap()));
        let members: BTreeMap<_, _> = members.collect();
        let joined = || self.workers.iter().filter(|(_, it)| members.contains_key(&it.member));
        // The coordinator keeps its leader for as long as that is a member.
        let incumbent = joined().find(|(_, it)| it.state.plan.leader == it.member);
        let Some((&host, _)) = incumbent.or_else(|| joined().choose(&mut self.rng)) else { return };
        (self.generation, self.is_rebalancing) = (self.generation + 1, false);
        let leader = self.workers.get_mut(&host).unwrap();
        if self.rng.random_bool(0.9) {
            catch_up(&self.log, &mut leader.state, usize::MAX);
        }
        let (identity, age) = ((&*leader.member, self.generation), self.now - leader.received);
        let plan = leader.state.assign(&leader.settings, identity, &members, age);
        let assigned: Vec<_> = plan.shares.values().flat_map(|share| &share.tasks).collect();
        assert_eq!(assigned.len(), assigned.iter().collect::<BTreeSet<_>>().len());
        for worker in self.workers.values_mut().filter(|it| members.contains_key(&it.member)) {
            worker.inbox = Some(plan.clone());
        }
    }

    /// The tasks that workers hold as members of the group. Fails if two hold the same one.
    fn owners(&self) -> Result<BTreeMap<TaskId, u32>, String> {
        let mut owners = BTreeMap::new();
        for (host, worker) in &self.workers {
            for (id, goal) in &worker.goals {
                if self.members.contains_key(&goal.member)
                    && let Some(other) = owners.insert(id.clone(), *host)
                {
                    return Err(format!("{id} is on hosts {other} and {host}"));
                }
            }
        }
        Ok(owners)
    }

    fn disturb(&mut self) -> Result<(), String> {
        for _ in 0..500 {
            let host = self.rng.random_range(0..5);
            let Some(worker) = self.workers.get_mut(&host) else {
                if self.rng.random_bool(0.1) {
                    self.start_worker(host);
                }
                continue;
            };
            match self.rng.random_range(0..200) {
                0 => self.crash(host),
                1 => self.leave(host),
                2 => {
                    (worker.state.member, worker.inbox) = (None, None);
                    let member = std::mem::take(&mut worker.member);
                    self.remove_member(&member);
                }
                3..6 => self.compact(),
                6..10 => self.now += Duration::from_secs(100),
                10..20 => self.change_connector(),
                20..35 => self.lead(),
                // Tasks stop slowly.
                35..40 => self.step(host, 3),
                action => self.step(host, [0, 1, 2, 4][action % 4]),
            }
            self.owners()?;
        }
        Ok(())
    }

    /// Runs every worker until nothing changes, without advancing the time.
    fn settle(&mut self) -> Result<BTreeMap<TaskId, u32>, String> {
        for _ in 0..200 {
            self.lead();
            for host in self.workers.keys().copied().collect::<Vec<_>>() {
                (0..5).for_each(|action| self.step(host, action));
            }
            let owners = self.owners()?;
            let is_settled = |worker: &Worker| {
                let state = &worker.state;
                let goals = state.share().into_iter().flat_map(|share| &share.tasks);
                let goals = goals.filter_map(|id| Some((id.clone(), state.goal(id)?)));
                state.configs == self.configs
                    && state.plan.generation == self.generation
                    && !state.plan.is_revoking()
                    && !state.needs_rebalance(self.now - worker.received)
                    && goals.eq(worker.goals.clone())
            };
            let is_idle = !self.configs.connectors.keys().any(|name| self.awaits_leader(name));
            if is_idle && !self.is_rebalancing && self.workers.values().all(is_settled) {
                return Ok(owners);
            }
        }
        Err("the group does not settle".to_owned())
    }

    fn awaits_leader(&self, name: &str) -> bool {
        let connector = &self.configs.connectors[name];
        connector.target == TargetState::Started && !self.configs.is_runnable(name)
    }

    /// Settles, and checks that every task is assigned and that the workers are balanced.
    fn settle_completely(&mut self) -> Result<BTreeMap<TaskId, u32>, String> {
        let owners = self.settle()?;
        assert_eq!(owners.keys().cloned().collect::<Tasks>(), self.configs.tasks());
        let loads = || self.workers.values().map(|worker| worker.goals.len());
        assert!(loads().max().unwrap() - loads().min().unwrap() <= 1, "unbalanced: {owners:?}");
        Ok(owners)
    }

    fn run(&mut self) -> Result<(), String> {
        self.disturb()?;
        self.start_worker(5);
        self.settle()?;
        self.now += Duration::from_secs(300);
        let before = self.settle_completely()?;

        // A new worker takes no more tasks than it needs, and nothing else moves.
        self.start_worker(6);
        let grown = self.settle_completely()?;
        let moved: Vec<_> = grown.iter().filter(|(id, host)| before[*id] != **host).collect();
        assert_eq!(moved.len(), grown.len() / self.workers.len());
        assert!(moved.iter().all(|(_, host)| **host == 6));

        // The tasks of a crashed worker wait for it, and it gets them back without a delay.
        let host = *self.workers.keys().choose(&mut self.rng).unwrap();
        let mut others = grown.clone();
        others.retain(|_, owner| *owner != host);
        self.crash(host);
        assert_eq!(self.settle()?, others);
        self.start_worker(host);
        assert_eq!(self.settle_completely()?, grown);

        // The tasks of a worker that leaves do not wait, and nothing else moves.
        self.leave(host);
        let shrunk = self.settle_completely()?;
        assert!(others.iter().all(|(id, owner)| shrunk[id] == *owner));
        Ok(())
    }
}

fn catch_up(log: &[(i64, Entry)], state: &mut State, limit: usize) {
    let position = state.configs.position;
    for (offset, entry) in log.iter().filter(|(offset, _)| *offset >= position).take(limit) {
        state.configs.apply(*offset, entry);
    }
}

fn run_seeds(seeds: std::ops::Range<u64>) {
    for seed in seeds {
        // The test harness shows this line if an assertion fails.
        println!("seed {seed}");
        World::new(seed).run().unwrap();
    }
}

#[test]
fn tasks_have_one_owner_and_settle_balanced_with_minimal_movement() {
    run_seeds(0..40);
}

#[test]
fn finds_a_worker_that_gives_up_tasks_before_they_have_stopped() {
    let fails = |seed| World { omits_stopping_tasks: true, ..World::new(seed) }.disturb().is_err();
    assert!((0..100).any(fails));
}

mod long {
    #[test]
    #[ignore = "slow"]
    fn many_seeds() {
        super::run_seeds(40..600);
    }
}
