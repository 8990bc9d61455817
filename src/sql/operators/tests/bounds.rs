//! Memory, state and store accesses must stay bounded.

use std::{ops::Range, sync::Arc};

use bytes::Bytes;

use super::{
    cases::plan,
    fixtures::{History, aggregation, event, source, stage},
};
use crate::{
    model::{
        Direction, Entry, Headers, Rejected, Result, Store,
        plan::{Aggregation, Node},
    },
    operators::{Batch, MemoryStore, Options, Sink, Task},
};

#[derive(Default)]
struct CountingStore {
    inner: MemoryStore,
    accesses: usize,
}

impl Store for CountingStore {
    fn get(&mut self, key: &[u8]) -> Result<Option<Bytes>> {
        self.accesses += 1;
        self.inner.get(key)
    }

    fn put(&mut self, key: &[u8], value: Bytes) -> Result<()> {
        self.accesses += 1;
        self.inner.put(key, value)
    }

    fn delete(&mut self, key: &[u8]) -> Result<()> {
        self.accesses += 1;
        self.inner.delete(key)
    }

    fn scan(&mut self, range: Range<&[u8]>, to: Direction, limit: usize) -> Result<Vec<Entry>> {
        self.accesses += 1;
        self.inner.scan(range, to, limit)
    }
}

/// The length of each chunk.
#[derive(Default)]
struct Chunks(Vec<usize>);

impl Sink for Chunks {
    fn emit(&mut self, events: Batch) -> Result<()> {
        self.0.push(events.len());
        Ok(())
    }

    fn reject(&mut self, rejected: Rejected) {
        panic!("{rejected:?}");
    }

    fn count_late(&mut self) {}
}

struct Harness {
    task: Task,
    store: CountingStore,
}

impl Harness {
    fn new(topology: &str) -> Self {
        let task = Task::new(plan(topology).stages.remove(0), Options::default());
        Self { task, store: CountingStore::default() }
    }

    fn process(&mut self, input: usize, records: impl IntoIterator<Item = String>) -> Vec<usize> {
        let events =
            records.into_iter().map(|record| (input, Headers::default(), event(&record))).collect();
        let mut chunks = Chunks::default();
        self.task.process(events, &mut self.store, &mut chunks).unwrap();
        chunks.0
    }

    /// Returns the number of stored entries.
    fn flush(&mut self) -> usize {
        self.task.flush(&mut self.store, &mut Chunks::default()).unwrap();
        self.store.inner.entries.len()
    }
}

#[test]
fn a_hot_key_costs_no_store_access() {
    for topology in [
        "group",
        "hopping 1000 500 0 - changes",
        "hopping 1000 1000 0 - final",
        "session 1000 0 - changes",
        "session 1000 0 - final",
        "stream-table Left",
    ] {
        let mut harness = Harness::new(topology);
        harness.process(0, ["a x 0".to_owned()]);
        harness.flush();
        let accesses = harness.store.accesses;
        for time in 1..100 {
            harness.process(0, [format!("a x {time}")]);
        }
        assert_eq!(harness.store.accesses, accesses, "{topology}");
    }
}

#[test]
fn live_states_stay_within_the_cache() {
    for options in [
        Options { cache_bytes: 0, live_state_bytes: 20_000 },
        Options { cache_bytes: 20_000, live_state_bytes: 0 },
    ] {
        let history = History::default();
        let live = history.live.clone();
        let root =
            Node::Aggregate(Aggregation { aggregates: Arc::new(history), ..aggregation(None) });
        let task = Task::new(stage(vec![source("L")], root), options);
        let mut harness = Harness { task, store: CountingStore::default() };
        harness.process(0, (0..5000).map(|key| format!("k{key} x 0")));
        assert!((20..200).contains(&Arc::strong_count(&live)), "{}", Arc::strong_count(&live));
        assert_eq!(harness.flush(), 5000);
    }
}

#[test]
fn one_record_with_many_results_emits_bounded_chunks() {
    const ROWS: usize = 4000;
    let value = "x".repeat(1000);
    for (topology, has_one_key, input, trigger) in [
        ("streams Inner 10 10 0", true, 1, "a y 0"),
        ("streams Left 10 10 0", false, 0, "a y 100"),
        ("hopping 10 10 0 - final", false, 0, "a y 100"),
        ("session 10 0 - final", false, 0, "a y 100"),
    ] {
        let mut harness = Harness::new(topology);
        let key = |index| if has_one_key { "a".to_owned() } else { format!("k{index}") };
        let records = (0..ROWS).map(|index| format!("{} {value} 0", key(index)));
        assert!(harness.process(0, records).is_empty(), "{topology}");
        let chunks = harness.process(input, [trigger.to_owned()]);
        assert_eq!(chunks.iter().sum::<usize>(), ROWS, "{topology}");
        assert!(chunks.iter().all(|length| *length <= 1024), "{topology}: {chunks:?}");
    }
}

#[test]
fn state_expires_incrementally() {
    const KEYS: usize = 3000;
    for topology in ["hopping 10 10 0 - changes", "session 10 0 - changes", "streams Inner 5 5 0"] {
        let mut harness = Harness::new(topology);
        for time in (0..2000).step_by(20) {
            harness.process(0, (time..time + 20).map(|time| format!("k{time} x {time}")));
            assert!(harness.flush() < 40, "{topology}");
        }
        harness.process(0, (0..KEYS).map(|key| format!("k{key} x 5000")));
        let entries = harness.flush();
        harness.process(0, ["a x 9000".to_owned()]);
        let remaining = harness.store.inner.entries.len();
        assert!((KEYS / 2..entries).contains(&remaining), "{topology}: {remaining} of {entries}");
        assert!((0..3).map(|_| harness.flush()).min() <= Some(3), "{topology}");
    }
}
