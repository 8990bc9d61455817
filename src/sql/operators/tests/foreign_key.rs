//! A foreign-key join whose responses come from several tasks, in any order.

use std::collections::{BTreeMap, VecDeque};

use rand::{RngExt as _, SeedableRng as _, rngs::SmallRng};

use super::{
    cases::plan,
    fixtures::{event, reference, text},
};
use crate::{
    model::{Event, Row, Value},
    operators::{MemoryStore, Options, Task, tests::driver::Collected},
};

const KEYS: [&str; 3] = ["a", "b", "c"];

/// A task with the events that wait for each of its inputs.
struct Partition {
    task: Task,
    store: MemoryStore,
    queues: [VecDeque<Event>; 4],
}

impl Partition {
    fn step(&mut self, queue: usize, input: usize) -> Vec<Event> {
        let event = self.queues[queue].pop_front();
        Collected::of(&mut self.task, &mut self.store, input, event).into_events()
    }
}

/// Each foreign key, including null, has its own task.
struct Cluster {
    left: Partition,
    right: [Partition; 4],
    resolver: Partition,
    result: BTreeMap<String, Row>,
}

impl Cluster {
    fn new(kind: &str) -> Self {
        let stages = plan(&format!("foreign-key {kind}")).stages;
        let partition = |stage: usize| Partition {
            task: Task::new(stages[stage].clone(), Options::default()),
            store: MemoryStore::default(),
            queues: Default::default(),
        };
        let (left, right, resolver) = (partition(0), [1; 4].map(partition), partition(2));
        Self { left, right, resolver, result: BTreeMap::new() }
    }

    fn route(&mut self, event: Event, input: usize) {
        let partition = KEYS.iter().position(|key| *key == text(&event.key[0])).unwrap_or(3);
        self.right[partition].queues[input].push_back(event);
    }

    fn send_left(&mut self, event: Event) {
        self.left.queues[0].push_back(event);
        self.left.step(0, 0).into_iter().for_each(|subscription| self.route(subscription, 0));
    }

    fn step(&mut self, rng: &mut SmallRng) {
        let (partition, queue) = (rng.random_range(0..4), rng.random_range(0..3));
        if queue < 2 {
            self.resolver.queues[partition].extend(self.right[partition].step(queue, queue));
            return;
        }
        for change in self.resolver.step(partition, 0) {
            let key = text(&change.key[0]).to_owned();
            let old = match change.row {
                Some(row) => self.result.insert(key, row),
                None => self.result.remove(&key),
            };
            assert_eq!(change.old, old);
        }
    }

    fn is_idle(&self) -> bool {
        let partitions = self.right.iter().chain([&self.resolver]);
        partitions.flat_map(|partition| &partition.queues).all(VecDeque::is_empty)
    }
}

#[test]
fn delayed_responses_leave_the_exact_result_and_no_other_state() {
    for seed in 0..600 {
        let mut rng = SmallRng::seed_from_u64(seed);
        let kind = ["Inner", "Left"][seed as usize % 2];
        let mut cluster = Cluster::new(kind);
        let (mut left, mut right) = (BTreeMap::new(), BTreeMap::new());
        for index in 0..rng.random_range(1..30) {
            let is_left = rng.random_bool(0.7);
            let key = KEYS[rng.random_range(0..if is_left { 2 } else { 3 })];
            let value = match ["a", "b", "c", "_", "-", "-"][rng.random_range(0..6)] {
                "-" => "-".to_owned(),
                foreign_key => format!("{foreign_key}{index}"),
            };
            let change = event(&format!("{key} {value} {index}"));
            if is_left {
                left.insert(key, change.row.clone());
                cluster.send_left(change);
            } else {
                right.insert(key, change.row.clone());
                cluster.route(change, 1);
            }
            (0..rng.random_range(0..12)).for_each(|_| cluster.step(&mut rng));
        }
        while !cluster.is_idle() {
            cluster.step(&mut rng);
        }

        let joined = left.into_iter().filter_map(|(key, row)| {
            let row: Row = row?;
            let matched = right.get(text(&reference(&row))).cloned().flatten();
            let matched = matched.or((kind == "Left").then(|| vec![Value::Null]))?;
            Some((key.to_owned(), [row, matched].concat()))
        });
        assert_eq!(cluster.result, joined.collect::<BTreeMap<_, _>>(), "seed {seed}");
        assert_eq!(cluster.resolver.store.entries.len(), cluster.result.len(), "seed {seed}");
    }
}
