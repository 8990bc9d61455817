//! The connection counters of each listener.
//!
//! Listeners come and go at run time, so their counters are not handles of a recorder. They last
//! until the listener and its connections have closed.

use std::{
    collections::BTreeMap,
    sync::{Arc, Weak},
    time::Duration,
};

use parking_lot::Mutex;
use tokio::time::Instant;

/// The counters of all listeners, by name. Clones share them.
#[derive(Debug, Clone, Default)]
pub struct ListenerTable(Arc<Mutex<BTreeMap<String, Weak<ListenerCounts>>>>);

#[derive(Debug, Default)]
pub(super) struct ListenerCounts(Mutex<ListenerSample>);

/// The counters of one listener at one moment.
#[derive(Debug, Clone, Copy, Default)]
pub struct ListenerSample {
    pub opened: u64,
    pub closed: u64,
    blocked_before: Duration,
    blocked_since: Option<Instant>,
}

impl ListenerSample {
    /// For how long a connection limit has kept the listener from accepting, up to now.
    pub fn blocked(&self) -> Duration {
        self.blocked_before + self.blocked_since.map_or(Duration::ZERO, |since| since.elapsed())
    }
}

impl ListenerTable {
    pub fn samples(&self) -> Vec<(String, ListenerSample)> {
        let mut samples = Vec::new();
        for (name, counts) in self.0.lock().iter() {
            if let Some(counts) = counts.upgrade() {
                samples.push((name.clone(), *counts.0.lock()));
            }
        }
        samples
    }

    pub(super) fn counts(&self, name: &str) -> Arc<ListenerCounts> {
        let mut table = self.0.lock();
        table.retain(|_, counts| counts.strong_count() > 0);
        let counts = table.get(name).and_then(Weak::upgrade).unwrap_or_default();
        table.insert(name.to_owned(), Arc::downgrade(&counts));
        counts
    }
}

impl ListenerCounts {
    /// Counts a connection as open until the result is dropped.
    pub(super) fn open(&self) -> Open<'_> {
        self.0.lock().opened += 1;
        Open(self)
    }

    /// Counts the listener as blocked until the result is dropped.
    pub(super) fn block(&self) -> Blocked<'_> {
        self.0.lock().blocked_since.get_or_insert_with(Instant::now);
        Blocked(self)
    }
}

pub(super) struct Open<'a>(&'a ListenerCounts);

impl Drop for Open<'_> {
    fn drop(&mut self) {
        self.0.0.lock().closed += 1;
    }
}

pub(super) struct Blocked<'a>(&'a ListenerCounts);

impl Drop for Blocked<'_> {
    fn drop(&mut self) {
        let mut counts = self.0.0.lock();
        counts.blocked_before = counts.blocked();
        counts.blocked_since = None;
    }
}
