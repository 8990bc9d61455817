//! What a source's runtime knows of its topics, for a capture that can repair a table. No I/O.

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    sync::Arc,
};

use parking_lot::Mutex;

use super::{Error, Result};

#[derive(Debug, Default)]
struct Topics {
    /// The table of each topic that was found deleted before the task started.
    deleted: BTreeMap<String, String>,
    /// Those of `deleted` that the task writes again.
    refilled: BTreeSet<String>,
    /// The topics that are known to have several partitions.
    divided: BTreeSet<String>,
    /// The topic and the error of each rejected record that the task has not accepted, oldest first.
    rejections: VecDeque<(Arc<str>, Error)>,
}

/// Topics have the names that follow the transforms, except those of rejections. Clones share them.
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

    /// Reports that a transform or a converter has rejected a record that the task returned for `topic`.
    pub fn reject(&self, topic: Arc<str>, error: Error) {
        self.0.lock().rejections.push_back((topic, error));
    }

    pub fn next_rejection(&self) -> Option<(Arc<str>, Error)> {
        self.0.lock().rejections.front().cloned()
    }

    /// Passes each rejection to `withhold`, which fails unless a repair will cover the topic's discarded
    /// records. Returns the [topics for the next batch](super::SourceBatch::withheld).
    pub fn accept_rejections(
        &self,
        mut withhold: impl FnMut(&str, Error) -> Result<()>,
    ) -> Result<Vec<Arc<str>>> {
        let mut topics = Vec::new();
        while let Some((topic, error)) = self.next_rejection() {
            withhold(&topic, error)?;
            self.0.lock().rejections.pop_front();
            topics.push(topic);
        }
        Ok(topics)
    }
}
