//! Remembers which tables have had records in each topic, to trace a rejected record. No I/O.

use std::{collections::BTreeMap, sync::Arc};

/// What a repair could do for a table that has had records.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Writer {
    Keyed,
    /// No snapshot can replace its copies.
    Keyless,
    /// It had a key, and no longer exists.
    Dropped,
}

/// By topic, before any transform. A topic has several tables only if it has changed its owner.
#[derive(Default)]
pub(super) struct TopicWriters(BTreeMap<Arc<str>, BTreeMap<String, Writer>>);

impl TopicWriters {
    pub(super) fn add(&mut self, topic: &Arc<str>, table: &str, writer: Writer) {
        if self.0.get(topic).and_then(|tables| tables.get(table)) != Some(&writer) {
            self.0.entry(Arc::clone(topic)).or_default().insert(table.to_owned(), writer);
        }
    }

    pub(super) fn handle_drop(&mut self, table: &str) {
        for writer in self.0.values_mut().filter_map(|tables| tables.get_mut(table)) {
            if *writer == Writer::Keyed {
                *writer = Writer::Dropped;
            }
        }
    }

    /// `None` for a topic that is not a table's, such as that of the heartbeats.
    pub(super) fn of(&self, topic: &str) -> Option<BTreeMap<String, Writer>> {
        self.0.get(topic).cloned()
    }
}
