//! Recognizes the retry of an acknowledgement whose write failed.
//!
//! The member receives a retriable error, but nothing is rolled back, so it no longer holds the records
//! when it retries. Any other acknowledgement of a record that is not held remains an error.

use std::{collections::BTreeMap, ops::Range, sync::Arc};

use super::acknowledge::Kind;

#[derive(Debug)]
struct Receipt {
    member: Arc<str>,
    offsets: Range<i64>,
    kind: Kind,
}

/// The acknowledgements that took effect, and that their members may not know of.
#[derive(Debug, Default)]
pub(super) struct Receipts {
    /// Those that wait for a write, the oldest first.
    pending: Vec<Receipt>,
    /// How many of them the write in flight has.
    writing: usize,
    /// The end and the type of those whose write failed, by member and first offset.
    failed: BTreeMap<(Arc<str>, i64), (i64, Kind)>,
}

impl Receipts {
    /// Whether the member has acknowledged all of `offsets` as `kind` before a write failed.
    pub(super) fn covers(&self, member: &str, offsets: Range<i64>, kind: Kind) -> bool {
        let (member, mut at) = (Arc::<str>::from(member), offsets.start);
        while at < offsets.end {
            let candidates = (Arc::clone(&member), i64::MIN)..=(Arc::clone(&member), at);
            match self.failed.range(candidates).next_back() {
                Some((_, &(end, found))) if end > at && found == kind => at = end,
                _ => return false,
            }
        }
        true
    }

    pub(super) fn memory_bytes(&self) -> usize {
        (self.pending.len() + 2 * self.failed.len()) * size_of::<Receipt>()
    }

    pub(super) fn handle_acknowledged(
        &mut self,
        member: Arc<str>,
        offsets: Range<i64>,
        kind: Kind,
    ) {
        self.pending.push(Receipt { member, offsets, kind });
    }

    pub(super) const fn handle_write_started(&mut self) {
        self.writing = self.pending.len();
    }

    /// Ends the write in flight. Offsets below `start` need no receipt, because they are ignored.
    pub(super) fn handle_write(&mut self, is_committed: bool, start: i64) {
        let written = std::mem::take(&mut self.writing);
        if is_committed {
            self.pending = self.pending.split_off(written);
        } else {
            // A failure also reaches the requests that wait for the next write.
            for Receipt { member, offsets, kind } in std::mem::take(&mut self.pending) {
                self.failed.insert((member, offsets.start), (offsets.end, kind));
            }
        }
        self.failed.retain(|_, (end, _)| *end > start);
    }

    /// A member cannot retry after its session has ended.
    pub(super) fn handle_session_ended(&mut self, member: &str) {
        self.failed.retain(|(owner, _), _| **owner != *member);
    }
}
