//! Runs share partitions against a model of the log and of the share coordinator, with failovers, late
//! and lost writes, compaction, retention, aborted transactions and quotas.
//!
//! Safety: no record is delivered after its accept was confirmed, or to two holders under one leader.
//! A lock expires exactly when its unpaused time is used up.
//! The stored state finishes no record without a cause. Liveness: every record ends up finished,
//! and is delivered even if no dead letter can be written.

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Range,
    sync::Arc,
};

use rand::{RngExt, SeedableRng, rngs::StdRng};

use super::{ACCEPT, REJECT, RELEASE, RENEW};
use crate::share::partition::*;

const MEMBERS: [&str; 3] = ["a", "b", "c"];

/// The order in which the share coordinator lets states replace each other.
const fn rank(state: DeliveryState) -> u8 {
    match state {
        DeliveryState::Available => 0,
        DeliveryState::Archiving => 1,
        DeliveryState::Archived => 2,
        DeliveryState::Acknowledged => 3,
    }
}

#[derive(Default)]
struct Store {
    leader_epoch: i32,
    start: i64,
    offsets: BTreeMap<i64, (DeliveryState, i16)>,
}

impl Store {
    fn read(&mut self, leader_epoch: i32) -> StoredState {
        self.leader_epoch = leader_epoch;
        let batches = self.offsets.range(self.start..).map(|(&at, &(state, delivery_count))| {
            StateBatch { first_offset: at, last_offset: at, state, delivery_count }
        });
        StoredState {
            state_epoch: 1,
            leader_epoch,
            start_offset: self.start,
            delivery_complete_count: 0,
            batches: batches.collect(),
        }
    }

    fn is_finished(&self, offset: i64) -> bool {
        let is_final = |(state, _): &(_, _)| {
            matches!(state, DeliveryState::Acknowledged | DeliveryState::Archived)
        };
        offset < self.start || self.offsets.get(&offset).is_some_and(is_final)
    }
}

/// A lock as a countdown. The core uses a deadline instead.
#[derive(Clone, Copy)]
struct Lock {
    left_ms: u64,
    paused_ms: u64,
    /// The time since the acquisition, or since its holder's last acknowledgement.
    silent_ms: u64,
}

struct Leader {
    core: SharePartition,
    /// The holder of each record, and its lock.
    held: BTreeMap<i64, (&'static str, Lock)>,
    /// The accepts that wait for the next write.
    accepts: Vec<i64>,
    writing: Option<(StoredState, Vec<i64>)>,
}

struct World {
    rng: StdRng,
    settings: Settings,
    now_ms: u64,
    log: Vec<LogBatch>,
    log_offsets: Range<i64>,
    store: Store,
    leader: Leader,
    late_writes: Vec<StoredState>,
    /// The records that the group must finish, unless the log drops them.
    owed: BTreeSet<i64>,
    /// The records that were rejected or had their last delivery.
    given_up: BTreeSet<i64>,
    confirmed: BTreeSet<i64>,
}

impl World {
    fn new(seed: u64) -> Self {
        let mut rng = StdRng::seed_from_u64(seed);
        let settings = Settings {
            delivery_limit: rng.random_range(2..7),
            max_locks: rng.random_range(5..60),
            lock_ms: 100,
            allows_renewal: true,
            has_dead_letters: rng.random(),
            backlog_ranges: rng.random_range(2..12),
            letter_timeout_ms: Some(rng.random_range(0..200)),
        };
        let mut store = Store { start: -1, ..Store::default() };
        let leader = Self::elect(&mut store, 0, settings);
        Self {
            rng,
            settings,
            now_ms: 0,
            log: Vec::new(),
            log_offsets: 0..0,
            store,
            leader,
            late_writes: Vec::new(),
            owed: BTreeSet::new(),
            given_up: BTreeSet::new(),
            confirmed: BTreeSet::new(),
        }
    }

    /// `latest` is the reset offset.
    fn elect(store: &mut Store, latest: i64, settings: Settings) -> Leader {
        let epoch = store.leader_epoch + 1;
        let core = SharePartition::new(&store.read(epoch), epoch, latest, settings);
        Leader { core, held: BTreeMap::new(), accepts: Vec::new(), writing: None }
    }

    fn step(&mut self) {
        let member = MEMBERS[self.rng.random_range(0..MEMBERS.len())];
        match self.rng.random_range(0..104) {
            0..12 => self.produce(),
            12..37 => self.fetch(member),
            37..60 => self.acknowledge(member, &[ACCEPT, ACCEPT, RELEASE, RELEASE, REJECT, RENEW]),
            60..80 => {
                let is_healthy = self.rng.random_bool(0.8);
                self.write(is_healthy);
            }
            80..84 if !self.late_writes.is_empty() => {
                let at = self.rng.random_range(0..self.late_writes.len());
                let write = self.late_writes.swap_remove(at);
                self.apply(&write);
            }
            84..88 => {
                let ms = self.rng.random_range(0..70);
                self.pass(ms);
            }
            88..90 => self.write_dead_letters(),
            90..92 => self.fail_dead_letters(),
            92..94 => {
                self.leader.core.release(member);
                self.leader.held.retain(|_, (holder, _)| *holder != member);
            }
            94..96 => {
                self.late_writes.extend(self.leader.writing.take().map(|(write, _)| write));
                self.leader = Self::elect(&mut self.store, self.log_offsets.end, self.settings);
                self.leader.core.handle_log_start(self.log_offsets.start);
            }
            96..99 if self.log.len() > 1 => {
                let batch = self.log.remove(self.rng.random_range(0..self.log.len() - 1));
                self.owed.retain(|offset| !(batch.first..batch.end).contains(offset));
            }
            99 => {
                let Range { start, end } = self.log_offsets;
                let start = self.rng.random_range(start..=start.midpoint(end));
                self.log_offsets.start = start;
                self.owed.retain(|offset| *offset >= start);
                self.leader.core.handle_log_start(start);
            }
            100..103 => self.pause(member),
            103 => {
                for _ in 0..self.rng.random_range(0..25) {
                    self.pause(member);
                    self.pass(60);
                }
            }
            _ => {}
        }
    }

    fn pause(&mut self, member: &str) {
        let ms = self.rng.random_range(1..300);
        self.leader.core.pause_locks(member, &(self.now_ms..self.now_ms + ms));
        for (holder, lock) in self.leader.held.values_mut() {
            if *holder == member && lock.silent_ms < PAUSABLE_LOCKS * self.settings.lock_ms {
                lock.paused_ms = lock.paused_ms.max(ms);
            }
        }
    }

    fn produce(&mut self) {
        let (first, is_deliverable) = (self.log_offsets.end, self.rng.random_bool(0.8));
        let end = first + self.rng.random_range(1..9);
        self.log.push(LogBatch { first, end, size_bytes: 10, is_deliverable });
        self.log_offsets.end = end;
        // With `latest`, the group is owed what follows its first stored start offset.
        self.owed.extend((first..end).filter(|_| is_deliverable && self.store.start >= 0));
    }

    fn fetch(&mut self, member: &'static str) {
        let Some(from) = self.leader.core.next_offset(0) else { return };
        let batches = &self.log[self.log.partition_point(|batch| batch.end <= from)..];
        let batches = &batches[..batches.len().min(self.rng.random_range(1..6))];
        let request = Acquire {
            member: &Arc::from(member),
            max_records: self.rng.random_range(1..20),
            max_bytes: self.rng.random_range(1..60),
            batch_size: self.rng.random_range(1..20),
            is_exact: self.rng.random(),
            at_least_one: true,
            has_records: false,
        };
        let acquired = self.leader.core.acquire(&request, from, batches, self.now_ms);
        assert!(batches.is_empty() || self.leader.core.next_offset(0) != Some(from), "no progress");
        assert!(!request.is_exact || acquired.records <= request.max_records);
        for AcquiredRange { offsets, delivery_count } in acquired.ranges {
            assert!(delivery_count <= self.settings.delivery_limit);
            for offset in offsets {
                let mut sent = acquired.batches.iter().map(|at| batches[*at]);
                assert!(sent.any(|it| it.is_deliverable && (it.first..it.end).contains(&offset)));
                assert!(offset >= self.log_offsets.start, "{offset} is deleted");
                assert!(!self.confirmed.contains(&offset), "{offset} was accepted");
                let lock = Lock { left_ms: self.settings.lock_ms, paused_ms: 0, silent_ms: 0 };
                let former = self.leader.held.insert(offset, (member, lock));
                assert!(former.is_none(), "{offset} has two holders");
                if delivery_count == self.settings.delivery_limit {
                    self.given_up.insert(offset);
                }
            }
        }
    }

    /// Acknowledges some of the member's records. Sometimes it adds any other offset.
    fn acknowledge(&mut self, member: &str, kinds: &[i8]) {
        let held = self.leader.held.iter().filter(|(_, (holder, _))| *holder == member);
        let mut offsets: BTreeSet<_> = held.map(|(offset, _)| *offset).collect();
        offsets.retain(|_| self.rng.random_bool(0.8));
        let has_stray = self.rng.random_bool(0.1);
        offsets.extend(has_stray.then(|| self.rng.random_range(0..=self.log_offsets.end)));
        let typed = offsets.iter().map(|at| (*at, [kinds[self.rng.random_range(0..kinds.len())]]));
        let typed: Vec<_> = typed.collect();
        let batches = typed.iter().map(|(offset, kind)| (*offset, *offset, &kind[..]));
        let parsed = Acknowledgements::parse(batches, true).unwrap();
        let start = self.leader.core.spans.start();
        let Ok(needs_write) = self.leader.core.acknowledge(member, &parsed, self.now_ms) else {
            return assert!(has_stray, "the holder was rejected");
        };
        if offsets.iter().any(|offset| *offset >= start) {
            let own = self.leader.held.values_mut().filter(|(holder, _)| *holder == member);
            own.for_each(|(_, lock)| lock.silent_ms = 0);
        }
        for (offset, [kind]) in typed {
            // Another member may hold a record by the time that its release is retried.
            if kind == RELEASE && self.leader.held.get(&offset).is_some_and(|it| it.0 != member) {
                continue;
            }
            let lock = self.leader.held.remove(&offset);
            assert!(lock.is_none_or(|(holder, _)| holder == member));
            match kind {
                ACCEPT if needs_write => self.leader.accepts.push(offset),
                ACCEPT => drop(self.confirmed.insert(offset)),
                RENEW => self.leader.held.extend(lock.map(|(holder, lock)| {
                    (offset, (holder, Lock { left_ms: self.settings.lock_ms, ..lock }))
                })),
                _ => {}
            }
            if lock.is_some() && kind == ACCEPT {
                self.owed.remove(&offset);
            } else if lock.is_some() && kind == REJECT {
                self.given_up.insert(offset);
            }
        }
    }

    /// Starts a write, or ends the one in flight.
    fn write(&mut self, is_healthy: bool) {
        let Some((write, accepts)) = self.leader.writing.take() else {
            let write = self.leader.core.poll_write();
            assert!(write.is_some() || self.leader.accepts.is_empty(), "a request waits forever");
            self.leader.writing = write.map(|it| (it, std::mem::take(&mut self.leader.accepts)));
            return;
        };
        self.leader.core.handle_write(is_healthy);
        if !is_healthy {
            return self.late_writes.push(write);
        }
        self.apply(&write);
        self.confirmed.extend(accepts);
        let finished = self.store.offsets.keys().filter(|offset| self.store.is_finished(**offset));
        assert_eq!(finished.count(), write.delivery_complete_count as usize);
        if !self.leader.core.has_changes() {
            let states: Vec<_> = self.store.offsets.values().collect();
            let ranges = states.chunk_by(|a, b| a == b).count();
            assert!(ranges <= self.leader.core.spans.iter().count(), "joined ranges stay apart");
        }
        assert!(self.leader.core.continues(&self.store.read(write.leader_epoch)));
    }

    fn apply(&mut self, write: &StoredState) {
        if write.leader_epoch < self.store.leader_epoch {
            return;
        }
        assert!(write.batches.is_sorted_by(|a, b| a.last_offset < b.first_offset));
        let store = &mut self.store;
        for batch in &write.batches {
            for offset in batch.first_offset..=batch.last_offset {
                let new = (batch.state, batch.delivery_count);
                let old = store.offsets.entry(offset).or_insert(new);
                *old = std::cmp::max_by_key(*old, new, |(state, count)| (rank(*state), *count));
            }
        }
        store.start = store.start.max(write.start_offset);
        store.offsets = store.offsets.split_off(&store.start);
        let may_drop = |offset| !self.settings.has_dead_letters && self.given_up.contains(offset);
        let lost = self.owed.iter().find(|it| store.is_finished(**it) && !may_drop(*it));
        assert_eq!(lost, None, "a record is lost");
    }

    fn write_dead_letters(&mut self) {
        let mut letters = self.leader.core.poll_dead_letters();
        // An attempt can fail after any letter.
        if !letters.is_empty() && self.rng.random_bool(0.3) {
            let last = self.rng.random_range(0..letters.len());
            letters.truncate(last + 1);
            letters[last].offsets.end = self.rng.random_range(letters[last].offsets.clone()) + 1;
        }
        for offset in letters.iter().flat_map(|it| it.offsets.clone()) {
            assert_eq!(self.store.offsets[&offset].0, DeliveryState::Archiving);
            assert!(self.given_up.contains(&offset));
            self.owed.remove(&offset);
        }
        if self.rng.random_bool(0.7) {
            let offsets = letters.iter().flat_map(|it| it.offsets.clone());
            let skipped: Vec<_> = offsets.filter(|offset| offset % 3 == 0).collect();
            self.leader.core.handle_dead_letters(&letters, &skipped);
        }
    }

    fn fail_dead_letters(&mut self) {
        self.leader.core.handle_dead_letter_failure(self.now_ms);
        for offset in self.leader.core.poll_overflow(self.now_ms).into_iter().flatten() {
            assert!(self.given_up.contains(&offset), "{offset} is no dead letter");
            self.owed.remove(&offset);
        }
    }

    fn pass(&mut self, ms: u64) {
        self.now_ms += ms;
        self.leader.core.handle_time(self.now_ms);
        self.leader.held.retain(|_, (_, lock)| {
            lock.left_ms = lock.left_ms.saturating_sub(ms.saturating_sub(lock.paused_ms));
            lock.paused_ms = lock.paused_ms.saturating_sub(ms);
            lock.silent_ms += ms;
            lock.left_ms > 0
        });
        assert_eq!(self.leader.core.in_flight(), self.leader.held.len() as i64);
    }
}

/// Names the seed of a run that panics.
struct Seed(u64);

impl Drop for Seed {
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!("seed {}", self.0);
        }
    }
}

fn run(seeds: Range<u64>) {
    let mut confirmed = 0;
    for seed in seeds.clone().map(Seed) {
        let mut world = World::new(seed.0);
        (0..600).for_each(|_| world.step());
        world.pass(400);
        let is_delivered = (0..5_000).any(|_| {
            world.fetch("a");
            world.acknowledge("a", &[ACCEPT, ACCEPT, REJECT]);
            world.write(true);
            world.fail_dead_letters();
            world.pass(10);
            world.leader.core.end_offset() == world.log_offsets.end
        });
        assert!(is_delivered, "dead letters block the group: {:?}", world.leader.core);
        let is_done = (0..5_000).any(|_| {
            world.fetch("a");
            world.acknowledge("a", &[ACCEPT]);
            world.write(true);
            world.write_dead_letters();
            world.store.start == world.log_offsets.end
        });
        assert!(is_done, "the group is stuck: {:?}", world.leader.core);
        confirmed += world.confirmed.len();
    }
    assert!(confirmed > 20 * seeds.count(), "the runs accept too little to show anything");
}

#[test]
fn no_record_is_lost_or_delivered_after_its_accept() {
    run(0..40);
}

mod long {
    #[test]
    #[ignore = "slow"]
    fn no_record_is_lost_or_delivered_after_its_accept() {
        super::run(40..2_000);
    }
}
