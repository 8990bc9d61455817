//! Remembers when the leases of former leaders have ended, beyond the lifetime of a queue.
//!
//! The stored leader epoch shows that this leader has fenced its predecessors, but not when: a read that
//! timed out may have done so a moment ago. Forgetting an entry is safe, and costs one more wait.

use std::collections::BTreeMap;

use ottla_coordinators::share::ShareKey;
use tokio::time::Instant;

use super::queue::LEASE_WAIT;

const MAX_BYTES: usize = 1 << 20;
/// The memory of an entry without its group id.
const ENTRY_BYTES: usize = 144;

#[derive(Debug, Default)]
pub(super) struct Fences {
    /// A leader epoch of this node, and when the leases of all earlier ones have ended.
    entries: BTreeMap<ShareKey, (i32, Instant)>,
    bytes: usize,
}

impl Fences {
    /// Records that a read in `epoch` has succeeded by `now`. Returns when all earlier leases have ended.
    pub(super) fn record(&mut self, key: &ShareKey, epoch: i32, now: Instant) -> Instant {
        if let Some((_, end)) = self.entries.get(key).filter(|(known, _)| *known == epoch) {
            return *end;
        }
        self.forget(key);
        let (bytes, end) = (ENTRY_BYTES + key.group.len(), now + LEASE_WAIT);
        if self.bytes + bytes > MAX_BYTES {
            *self = Self::default();
        }
        self.bytes += bytes;
        self.entries.insert(key.clone(), (epoch, end));
        end
    }

    pub(super) fn forget(&mut self, key: &ShareKey) {
        if self.entries.remove(key).is_some() {
            self.bytes -= ENTRY_BYTES + key.group.len();
        }
    }
}

#[cfg(test)]
mod tests {
    use ottla_core::base::{PartitionIndex, TopicId};

    use super::*;

    #[test]
    fn a_leadership_waits_once_unless_it_is_forgotten() {
        let topic = TopicId(uuid::Uuid::nil());
        let key = |index| ShareKey { group: "g".into(), topic, partition: PartitionIndex(index) };
        let (mut fences, start) = (Fences::default(), Instant::now());
        let at = |waits: u32| start + LEASE_WAIT * waits;
        assert_eq!(fences.record(&key(0), 1, at(0)), at(1));
        assert_eq!(fences.record(&key(0), 1, at(200)), at(1));
        assert_eq!(fences.record(&key(0), 3, at(300)), at(301));
        fences.forget(&key(0));
        for index in 0..10_000 {
            assert_eq!(fences.record(&key(index), 3, at(400)), at(401));
            assert!(fences.entries.len() * ENTRY_BYTES <= MAX_BYTES);
        }
    }
}
