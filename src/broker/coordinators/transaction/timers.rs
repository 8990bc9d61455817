//! One deadline per key.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

#[derive(Debug)]
pub(super) struct Timers<K> {
    deadlines: BTreeMap<K, Duration>,
    queue: BTreeSet<(Duration, K)>,
}

impl<K: Ord + Clone> Timers<K> {
    pub(super) const fn new() -> Self {
        Self { deadlines: BTreeMap::new(), queue: BTreeSet::new() }
    }

    pub(super) fn set(&mut self, key: K, deadline: Duration) {
        self.cancel(&key);
        self.deadlines.insert(key.clone(), deadline);
        self.queue.insert((deadline, key));
    }

    pub(super) fn cancel(&mut self, key: &K) {
        if let Some(deadline) = self.deadlines.remove(key) {
            self.queue.remove(&(deadline, key.clone()));
        }
    }

    pub(super) fn next_deadline(&self) -> Option<Duration> {
        self.queue.first().map(|(deadline, _)| *deadline)
    }

    pub(super) fn pop_due(&mut self, now: Duration) -> Option<K> {
        let (_, key) = self.queue.first().filter(|(deadline, _)| *deadline <= now)?.clone();
        self.cancel(&key);
        Some(key)
    }
}
