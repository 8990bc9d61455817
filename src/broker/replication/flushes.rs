//! Flushes under way. A disk that hangs neither fails nor answers: it shows in a flush that does not
//! end.

use std::{collections::BTreeSet, time::Duration};

use parking_lot::Mutex;

use super::Partitions;
use crate::base::TopicPartition;

/// How long a flush takes at most on a disk that still works.
const FLUSH_MAX: Duration = Duration::from_secs(10);

/// By when they began.
#[derive(Debug, Default)]
pub(super) struct Flushes(Mutex<BTreeSet<(u64, TopicPartition)>>);

impl Flushes {
    pub(super) fn begin(&self, id: TopicPartition, now_ms: u64) {
        self.0.lock().insert((now_ms, id));
    }

    pub(super) fn end(&self, id: TopicPartition, began_ms: u64) {
        self.0.lock().remove(&(began_ms, id));
    }
}

impl Partitions {
    /// Whether some disk with logs hangs, so that others had better lead.
    #[must_use]
    pub fn disk_hangs(&self) -> bool {
        let oldest = self.shared.flushes.0.lock().first().copied();
        let lasts_ms = oldest.map(|(began_ms, _)| self.shared.now_ms().saturating_sub(began_ms));
        lasts_ms.is_some_and(|ms| Duration::from_millis(ms) > FLUSH_MAX)
    }
}
