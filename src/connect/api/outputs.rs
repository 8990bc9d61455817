//! What a source's runtime knows of its topics, for a capture that can repair a table. No I/O.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use parking_lot::Mutex;

#[derive(Debug, Default)]
struct Topics {
    /// The table of each topic that was found deleted before the task started.
    deleted: BTreeMap<String, String>,
    /// Those of `deleted` that the task writes again.
    refilled: BTreeSet<String>,
    /// The topics that are known to have several partitions.
    divided: BTreeSet<String>,
}

/// Topics have the names that follow the transforms. Clones share them.
#[derive(Debug, Clone, Default)]
pub struct OutputTopics(Arc<Mutex<Topics>>);

impl OutputTopics {
    pub fn add_deleted(&self, topic: String, table: String) {
        self.0.lock().deleted.insert(topic, table);
    }

    /// Passes each deleted topic and its table to `repair`, which returns whether it will repair that
    /// table. The task stops at any other deleted topic.
    pub fn refill(&self, mut repair: impl FnMut(&str, &str) -> bool) {
        let Topics { deleted, refilled, .. } = &mut *self.0.lock();
        let repaired = deleted.iter().filter(|(topic, table)| repair(topic, table));
        refilled.extend(repaired.map(|(topic, _)| topic.clone()));
    }

    pub fn set_partitions(&self, topic: &str, count: usize) {
        let divided = &mut self.0.lock().divided;
        if count > 1 {
            divided.insert(topic.to_owned());
        } else {
            divided.remove(topic);
        }
    }

    pub fn is_divided(&self, topic: &str) -> bool {
        self.0.lock().divided.contains(topic)
    }

    pub fn is_refilled(&self, topic: &str) -> bool {
        self.0.lock().refilled.contains(topic)
    }
}
