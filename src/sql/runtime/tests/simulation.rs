//! Runs `protocol` and `assignor` against a model of a cluster, with seeded crashes, zombies,
//! ambiguous commits, late transaction markers and compaction.
//!
//! The query counts each key up to three and then deletes it. Each result includes the count, so
//! wrong state shows in the committed output.

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    time::Duration,
};

use ottla_core::base::TopicId;
use rand::{RngExt as _, SeedableRng as _, rngs::SmallRng};
use tokio::time::Instant;

use crate::runtime::{
    TaskId,
    assignor::{self, Claims},
    protocol::{Changelog, Checkpoint, Member, Step, TOMBSTONE_RETENTION_MS, Wanted},
};

const SERVERS: usize = 3;
const TASKS: usize = 3;
const RECORDS: usize = 150;
const FAULTY_TICKS: u32 = 4_000;
const TICKS: u32 = 20_000;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Bug {
    AppliesBeforeTheCommit,
    ReadsUnstableOffsets,
    RestoresToTheLastStableOffset,
    TakesAnUnknownOutcomeForSuccess,
    CommitsWithoutAGeneration,
    TrustsAnOldCheckpoint,
}

type State = BTreeMap<usize, u8>;
type Changes = BTreeMap<usize, Option<u8>>;
type Disk = BTreeMap<usize, (State, Checkpoint)>;

fn apply(state: &mut State, changes: impl IntoIterator<Item = (usize, Option<u8>)>) {
    for (key, value) in changes {
        match value {
            Some(value) => state.insert(key, value),
            None => state.remove(&key),
        };
    }
}

/// Processes the record at `offset`, and returns its key and new count.
fn count(state: &mut State, offset: usize) -> (usize, Option<u8>) {
    let key = (offset * offset + offset / 7) % 11;
    let value = Some(state.get(&key).unwrap_or(&0) + 1).filter(|count| *count < 3);
    apply(state, [(key, value)]);
    (key, value)
}

#[derive(Default)]
struct Transaction {
    is_committed: Option<bool>,
    /// The changelog partitions that lack its marker. `None` is the offsets' partition.
    unmarked: BTreeSet<Option<usize>>,
    offsets: BTreeMap<usize, usize>,
    /// A task, an input offset and the result.
    outputs: Vec<(usize, usize, Option<u8>)>,
    ends: BTreeMap<usize, i64>,
}

#[derive(Default)]
struct Log {
    /// Each offset's transaction, key and value.
    records: BTreeMap<i64, (usize, usize, Option<u8>)>,
    high_watermark: i64,
}

enum Request {
    Output(usize, usize, Option<u8>),
    Write(usize, Changes),
    Offsets(BTreeMap<usize, usize>, u32),
    End,
}

#[derive(Default)]
struct Task {
    offset: usize,
    state: State,
    open: Changes,
    sealed: Option<Changes>,
    is_dirty: bool,
    changelog: Option<Changelog>,
    is_restored: bool,
}

struct Server {
    member: Member,
    /// The step that is in progress.
    step: Option<Step>,
    wanted: Wanted,
    generation: u32,
    assigned: Vec<usize>,
    tasks: BTreeMap<usize, Task>,
    requests: VecDeque<Request>,
    transaction: Option<usize>,
    committed: Option<usize>,
    sealed_ms: i64,
    confirmed_ms: i64,
    frozen_until: u32,
    disk: Disk,
    /// What survives a crash.
    flushed: Disk,
}

#[derive(Default)]
struct Group {
    generation: u32,
    /// Each member's tasks.
    members: BTreeMap<usize, Vec<usize>>,
    is_rebalancing: bool,
    joining: BTreeMap<usize, Claims>,
    /// The members whose join has completed.
    synced: BTreeSet<usize>,
    offsets: [usize; TASKS],
}

struct World {
    bug: Option<Bug>,
    random: SmallRng,
    tick: u32,
    now: Instant,
    wall_ms: i64,
    group: Group,
    transactions: Vec<Transaction>,
    changelogs: [Log; TASKS],
    /// Each task's correct state and its number of committed results.
    reference: [(State, usize); TASKS],
    violation: Option<String>,
    seen: BTreeSet<&'static str>,
}

fn member(now: Instant) -> Member {
    Member::new(Duration::from_millis(100), 6, now)
}

impl World {
    fn fault(&mut self, one_in: u32, name: &'static str) -> bool {
        let happens = self.tick < FAULTY_TICKS && self.random.random_ratio(1, one_in);
        self.seen.extend(happens.then_some(name));
        happens
    }

    fn has(&self, bug: Bug) -> bool {
        self.bug == Some(bug)
    }

    fn last_stable_offset(&self, task: usize) -> i64 {
        let log = &self.changelogs[task];
        let is_open = |id: usize| self.transactions[id].unmarked.contains(&Some(task));
        let first_open = log.records.iter().find(|(_, (id, ..))| is_open(*id));
        first_open.map_or(log.high_watermark, |(offset, _)| *offset)
    }

    fn end(&mut self, id: usize, commits: bool) {
        let transaction = &mut self.transactions[id];
        if transaction.is_committed.is_some() {
            return;
        }
        transaction.is_committed = Some(commits);
        for &(task, offset, result) in transaction.outputs.iter().filter(|_| commits) {
            let (state, next) = &mut self.reference[task];
            if (offset, result) != (*next, count(state, *next).1) {
                self.violation =
                    Some(format!("task {task} committed {result:?} at {offset}, not {next}"));
            }
            *next += 1;
        }
    }

    fn write_marker(&mut self, id: usize, partition: Option<usize>) {
        let transaction = &mut self.transactions[id];
        transaction.unmarked.remove(&partition);
        match partition {
            Some(task) => self.changelogs[task].high_watermark += 1,
            None if transaction.is_committed == Some(true) => {
                transaction
                    .offsets
                    .iter()
                    .for_each(|(task, offset)| self.group.offsets[*task] = *offset);
            }
            None => {}
        }
    }

    /// The coordinator lets a transactional ID continue only after its markers are written.
    fn is_settled(&self, id: Option<usize>) -> bool {
        id.is_none_or(|id| self.transactions[id].unmarked.is_empty())
    }

    fn expel(&mut self, server: usize) {
        self.group.joining.remove(&server);
        self.group.synced.remove(&server);
        self.group.is_rebalancing |= self.group.members.remove(&server).is_some();
    }

    fn run_cluster(&mut self) {
        for id in 0..self.transactions.len() {
            if self.transactions[id].is_committed.is_none() {
                if self.fault(300, "transaction timeout") {
                    self.end(id, false);
                }
            } else if !self.is_settled(Some(id)) {
                for partition in self.transactions[id].unmarked.clone() {
                    let delay =
                        if partition.is_some() && id % 4 == 0 { 40 } else { 2 + id as u32 % 9 };
                    if self.random.random_ratio(1, delay) {
                        self.write_marker(id, partition);
                    }
                }
            }
        }
        let group = &mut self.group;
        if group.is_rebalancing && group.members.keys().all(|it| group.joining.contains_key(it)) {
            let (ids, claims): (Vec<_>, Vec<_>) =
                std::mem::take(&mut group.joining).into_iter().unzip();
            let assigned = assignor::assign(&[TASKS as i32], &claims).into_iter();
            let assigned =
                assigned.map(|tasks| tasks.iter().map(|it| it.partition as usize).collect());
            group.synced = ids.iter().copied().collect();
            group.members = ids.into_iter().zip(assigned).collect();
            (group.generation, group.is_rebalancing) = (group.generation + 1, false);
        }
    }

    /// More than a day passes, in which every session expires and compaction removes tombstones.
    fn compact(&mut self) {
        self.wall_ms += TOMBSTONE_RETENTION_MS + 1;
        (0..SERVERS).for_each(|server| self.expel(server));
        for task in 0..TASKS {
            let end = self.last_stable_offset(task);
            let records = &mut self.changelogs[task].records;
            let committed = records
                .range(..end)
                .filter(|(_, it)| self.transactions[it.0].is_committed == Some(true));
            let latest: BTreeMap<usize, i64> =
                committed.map(|(offset, it)| (it.1, *offset)).collect();
            records.retain(|offset, it| {
                *offset >= end || (it.2.is_some() && latest.get(&it.1) == Some(offset))
            });
        }
    }
}

impl Server {
    fn new(now: Instant) -> Self {
        Self {
            member: member(now),
            step: None,
            wanted: Wanted::default(),
            generation: 0,
            assigned: Vec::new(),
            tasks: BTreeMap::new(),
            requests: VecDeque::new(),
            transaction: None,
            committed: None,
            sealed_ms: 0,
            confirmed_ms: 0,
            frozen_until: 0,
            disk: Disk::new(),
            flushed: Disk::new(),
        }
    }

    /// Starts a new run, whose producer aborts the open transaction.
    fn restart(&mut self, world: &mut World) {
        self.transaction.iter().for_each(|id| world.end(*id, false));
        *self = Self {
            committed: self.transaction.or(self.committed),
            assigned: std::mem::take(&mut self.assigned),
            disk: std::mem::take(&mut self.disk),
            flushed: std::mem::take(&mut self.flushed),
            ..Self::new(world.now)
        };
    }

    fn inject_faults(&mut self, id: usize, world: &mut World) {
        if world.fault(500, "crash") {
            self.disk =
                if world.fault(4, "lost disk") { Disk::new() } else { self.flushed.clone() };
            self.flushed = self.disk.clone();
            world.expel(id);
            self.restart(world);
            self.frozen_until = world.tick + world.random.random_range(0..300);
        } else if world.fault(300, "zombie") {
            world.expel(id);
            self.frozen_until = world.tick + world.random.random_range(0..100);
        } else if world.fault(50, "flush") {
            self.flushed = self.disk.clone();
        }
        self.wanted.stop |= world.fault(1_000, "replacement");
        self.wanted.pause =
            world.fault(1_000, "pause") || (self.wanted.pause && world.random.random_ratio(19, 20));
    }

    fn heartbeat(&mut self, id: usize, world: &World) {
        let group = &world.group;
        if self.generation == 0 {
        } else if !group.members.contains_key(&id) || group.generation != self.generation {
            self.member.handle_failure();
        } else if group.is_rebalancing {
            self.wanted.rejoin = true;
        } else {
            self.confirmed_ms = world.wall_ms;
        }
    }

    /// Sends the producer's next request.
    fn write(&mut self, id: usize, world: &mut World) {
        if self.requests.is_empty() || !world.is_settled(self.committed) {
            return;
        }
        let current = *self.transaction.get_or_insert_with(|| {
            world.transactions.push(Transaction::default());
            world.transactions.len() - 1
        });
        let is_member = |generation| {
            world.group.members.contains_key(&id) && world.group.generation == generation
        };
        let is_fenced =
            matches!(self.requests[0], Request::Offsets(_, generation) if !is_member(generation));
        world.seen.extend(is_fenced.then_some("fenced commit"));
        if world.transactions[current].is_committed.is_some()
            || (is_fenced && !world.has(Bug::CommitsWithoutAGeneration))
        {
            return self.fail();
        }
        let transaction = &mut world.transactions[current];
        match self.requests.pop_front().unwrap() {
            Request::Output(task, offset, result) => {
                transaction.outputs.push((task, offset, result));
            }
            Request::Write(task, changes) => {
                let log = &mut world.changelogs[task];
                for (key, value) in changes {
                    log.records.insert(log.high_watermark, (current, key, value));
                    log.high_watermark += 1;
                    transaction.ends.insert(task, log.high_watermark);
                    transaction.unmarked.insert(Some(task));
                }
            }
            Request::Offsets(offsets, _) => {
                transaction.offsets = offsets;
                transaction.unmarked.insert(None);
            }
            Request::End => {
                let is_unknown = world.fault(12, "unknown outcome");
                let commits = !is_unknown || world.random.random();
                world.end(current, commits);
                if is_unknown && !world.has(Bug::TakesAnUnknownOutcomeForSuccess) {
                    return self.fail();
                }
                self.committed = self.transaction.take();
                self.member.handle_committed();
            }
        }
    }

    fn fail(&mut self) {
        self.requests.clear();
        self.member.handle_failure();
    }

    /// Returns whether the step is complete.
    fn perform(&mut self, id: usize, step: Step, world: &mut World) -> bool {
        match step {
            Step::Join => return self.join(id, world),
            Step::FetchOffsets => {
                let is_pending = |it: &Transaction| {
                    it.unmarked.contains(&None)
                        && self.assigned.iter().any(|task| it.offsets.contains_key(task))
                };
                if world.transactions.iter().any(is_pending)
                    && !world.has(Bug::ReadsUnstableOffsets)
                {
                    return false;
                }
                let task = |task: &usize| {
                    (*task, Task { offset: world.group.offsets[*task], ..Task::default() })
                };
                self.tasks = self.assigned.iter().map(task).collect();
            }
            Step::ListChangelogs => self.list_changelogs(world),
            Step::Restore => self.restore(world),
            Step::Process(_) => self.process(world),
            Step::Commit => self.commit(world),
            Step::Apply => {
                let ends = &world.transactions[self.committed.unwrap()].ends;
                for (index, task) in &mut self.tasks {
                    let Some(changes) = task.sealed.take() else { continue };
                    let (state, checkpoint) = self.disk.get_mut(index).unwrap();
                    apply(state, changes);
                    checkpoint.advance(ends.get(index).copied(), self.sealed_ms);
                }
            }
            Step::Close => {
                let is_running = self.tasks.values().all(|task| task.is_restored);
                for (index, task) in std::mem::take(&mut self.tasks) {
                    assert!(!task.is_dirty && task.sealed.is_none(), "closed before the commit");
                    if is_running {
                        self.disk.get_mut(&index).unwrap().1.advance(None, self.confirmed_ms);
                    }
                }
            }
            Step::Wait => {}
            Step::Discard | Step::Stop => self.restart(world),
        }
        true
    }

    fn join(&mut self, id: usize, world: &mut World) -> bool {
        assert!(self.tasks.is_empty(), "joined with open tasks");
        let group = &mut world.group;
        (self.generation, self.wanted.rejoin, self.confirmed_ms) = (0, false, 0);
        if group.synced.remove(&id) && !group.is_rebalancing {
            (self.generation, self.assigned) = (group.generation, group.members[&id].clone());
            return true;
        }
        let task = |task: &usize| TaskId { stage: 0, partition: *task as i32 };
        let (owned, stored) =
            (self.assigned.iter().map(task).collect(), self.disk.keys().map(task).collect());
        group.joining.insert(id, Claims { owned, stored });
        group.is_rebalancing = true;
        false
    }

    fn list_changelogs(&mut self, world: &mut World) {
        for (index, task) in &mut self.tasks {
            let high_watermark = if world.has(Bug::RestoresToTheLastStableOffset) {
                world.last_stable_offset(*index)
            } else {
                world.changelogs[*index].high_watermark
            };
            let id = TopicId(uuid::Uuid::from_u128(7));
            let log =
                Changelog { id, start_offset: 0, high_watermark, listed_at_ms: world.wall_ms };
            let trusts = world.has(Bug::TrustsAnOldCheckpoint);
            let stored = self.disk.remove(index).filter(|(_, it)| trusts || it.can_resume(&log));
            world.seen.insert(if stored.is_some() { "resumed restore" } else { "full restore" });
            self.disk.insert(*index, stored.unwrap_or((State::new(), Checkpoint::empty(&log))));
            task.changelog = Some(log);
        }
    }

    fn restore(&mut self, world: &mut World) {
        for (index, task) in self.tasks.iter_mut().filter(|(_, task)| !task.is_restored) {
            let ((state, checkpoint), log) =
                (self.disk.get_mut(index).unwrap(), task.changelog.unwrap());
            let end = world.last_stable_offset(*index).min(log.high_watermark);
            let end = end
                .min(checkpoint.offset + world.random.random_range(0..60))
                .max(checkpoint.offset);
            let records =
                world.changelogs[*index].records.range(checkpoint.offset..end).map(|(_, it)| it);
            let committed =
                records.filter(|it| world.transactions[it.0].is_committed == Some(true));
            apply(state, committed.map(|it| (it.1, it.2)));
            task.is_restored = checkpoint.replay_to(end, &log);
            task.state = state.clone();
        }
        if self.tasks.values().all(|task| task.is_restored) {
            self.member.handle_restored();
        }
    }

    fn process(&mut self, world: &mut World) {
        // The input arrives over time, so that the faults find work in progress.
        let end = RECORDS.min(world.tick as usize * RECORDS / FAULTY_TICKS as usize);
        let Some((index, task)) = self.tasks.iter_mut().find(|(_, task)| task.offset < end) else {
            return;
        };
        let (key, value) = count(&mut task.state, task.offset);
        task.open.insert(key, value);
        self.requests.push_back(Request::Output(*index, task.offset, value));
        (task.offset, task.is_dirty) = (task.offset + 1, true);
        self.member.handle_processed(self.tasks.values().map(|task| task.open.len()).sum());
    }

    fn commit(&mut self, world: &World) {
        let mut offsets = BTreeMap::new();
        for (index, task) in self.tasks.iter_mut().filter(|(_, task)| task.is_dirty) {
            let changes = std::mem::take(&mut task.open);
            if world.has(Bug::AppliesBeforeTheCommit) {
                apply(&mut self.disk.get_mut(index).unwrap().0, changes.clone());
            }
            self.requests.push_back(Request::Write(*index, changes.clone()));
            assert!(task.sealed.replace(changes).is_none(), "two commits are in flight");
            offsets.insert(*index, task.offset);
            task.is_dirty = false;
        }
        self.requests.extend([Request::Offsets(offsets, self.generation), Request::End]);
        self.sealed_ms = world.wall_ms;
    }

    fn tick(&mut self, id: usize, world: &mut World) {
        if world.tick < self.frozen_until {
            return;
        }
        self.inject_faults(id, world);
        match world.random.random_range(0..20) {
            _ if world.tick < self.frozen_until => {}
            0 => self.heartbeat(id, world),
            1..10 => self.write(id, world),
            // A new run waits for its producer.
            _ if self.generation == 0 && !world.is_settled(self.committed) => {}
            _ => {
                let step =
                    self.step.take().unwrap_or_else(|| self.member.next(self.wanted, world.now));
                self.step = (!self.perform(id, step, world)).then_some(step);
            }
        }
    }
}

/// Returns the events that occurred, or the first violation.
fn simulate(seed: u64, bug: Option<Bug>) -> Result<BTreeSet<&'static str>, String> {
    let mut world = World {
        bug,
        random: SmallRng::seed_from_u64(seed),
        tick: 0,
        now: Instant::now(),
        wall_ms: 0,
        group: Group::default(),
        transactions: Vec::new(),
        changelogs: Default::default(),
        reference: Default::default(),
        violation: None,
        seen: BTreeSet::new(),
    };
    let mut servers = [(); SERVERS].map(|()| Server::new(world.now));
    while world.group.offsets != [RECORDS; TASKS] {
        (world.tick, world.wall_ms) = (world.tick + 1, world.wall_ms + 10);
        world.now += Duration::from_millis(10);
        if world.fault(1_000, "compaction") {
            world.compact();
        }
        world.run_cluster();
        servers.iter_mut().enumerate().for_each(|(id, server)| server.tick(id, &mut world));
        if let Some(violation) = world.violation {
            return Err(format!("seed {seed}, tick {}: {violation}", world.tick));
        }
        assert!(world.tick < TICKS, "seed {seed} with {bug:?} stalls at {:?}", world.group.offsets);
    }
    match world.reference.iter().position(|(_, results)| *results != RECORDS) {
        Some(task) => Err(format!("seed {seed}: task {task} lost results")),
        None => Ok(world.seen),
    }
}

#[test]
fn every_result_is_committed_once_and_from_exact_state() {
    let seen: BTreeSet<_> = (0..40).flat_map(|seed| simulate(seed, None).unwrap()).collect();
    for event in
        ["crash", "lost disk", "fenced commit", "unknown outcome", "compaction", "resumed restore"]
    {
        assert!(seen.contains(event), "no seed had a {event}");
    }
}

#[test]
fn the_planted_bugs_are_found() {
    use Bug::*;
    for bug in [
        AppliesBeforeTheCommit,
        ReadsUnstableOffsets,
        RestoresToTheLastStableOffset,
        TakesAnUnknownOutcomeForSuccess,
        CommitsWithoutAGeneration,
        TrustsAnOldCheckpoint,
    ] {
        assert!((0..200).any(|seed| simulate(seed, Some(bug)).is_err()), "{bug:?}");
    }
}

mod long {
    #[test]
    #[ignore = "slow"]
    fn many_seeds_commit_exactly_once() {
        (40..600).for_each(|seed| drop(super::simulate(seed, None).unwrap()));
    }
}
