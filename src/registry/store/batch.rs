//! The commands of one transaction, each decided on the effects of those before it. No I/O.

use bytes::Bytes;
use ottla_core::base::contain_panic;

use super::{Decision, Entry, Machine, forward::WriteError, topic::TOPIC};

/// An upper bound on the bytes of a batch header and of one record's framing.
pub(super) const OVERHEAD_BYTES: usize = 128;
/// A transaction takes no further command once its entries reach this size.
const FULL_BYTES: usize = 4 << 20;

pub(super) struct Batch<M> {
    /// The committed state plus `entries`. It is never published.
    state: M,
    entries: Vec<Entry>,
    size_bytes: usize,
    /// The topic's `max.message.bytes`.
    message_bytes: usize,
}

impl<M: Machine> Batch<M> {
    pub(super) const fn new(state: M, message_bytes: usize) -> Self {
        Self { state, entries: Vec::new(), size_bytes: 0, message_bytes }
    }

    pub(super) const fn is_full(&self) -> bool {
        self.size_bytes >= FULL_BYTES
    }

    /// Adds a command's entries, and returns its response. A rejected command adds nothing, so
    /// that it cannot fail the other commands of the transaction.
    pub(super) fn decide(&mut self, command: &[u8], now_ms: i64) -> Result<Bytes, WriteError> {
        let decision = contain_panic(|| self.state.decide(command, now_ms));
        let Decision { entries, response } = decision.map_err(|_| {
            WriteError::Rejected("the request caused an internal error; see the node's log".into())
        })?;
        let largest = entries.iter().map(size_bytes).max().unwrap_or(0);
        if largest > self.message_bytes {
            return Err(WriteError::Rejected(format!(
                "a record of {largest} bytes exceeds max.message.bytes={} of topic {TOPIC}; raise \
                 that limit",
                self.message_bytes
            )));
        }
        for entry in entries {
            self.state.apply(&entry, None);
            self.size_bytes += size_bytes(&entry);
            self.entries.push(entry);
        }
        Ok(response)
    }

    pub(super) fn into_entries(self) -> Vec<Entry> {
        self.entries
    }
}

fn size_bytes(entry: &Entry) -> usize {
    OVERHEAD_BYTES + entry.key.len() + entry.value.as_ref().map_or(0, Bytes::len)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::store::Table;

    #[test]
    fn a_command_sees_the_earlier_commands_of_its_batch() {
        let mut batch = Batch::new(Table::default(), 1000);
        let responses = [b"a", b"b", b"a"].map(|command| batch.decide(command, 0).unwrap());
        assert_eq!(responses, ["0", "1", "0"]);
        assert_eq!(batch.into_entries().len(), 2);
    }

    #[test]
    fn an_oversized_or_panicking_command_leaves_no_trace() {
        let mut batch = Batch::new(Table::default(), 1000);
        for command in [&[0; 1000][..], b"panic"] {
            assert!(matches!(batch.decide(command, 0), Err(WriteError::Rejected(_))));
        }
        assert_eq!(batch.decide(b"a", 0).unwrap(), "0");
        assert_eq!(batch.into_entries().len(), 1);
    }

    #[test]
    fn a_batch_fills_up() {
        let mut batch = Batch::new(Table::default(), usize::MAX);
        batch.decide(&vec![1; FULL_BYTES / 2], 0).unwrap();
        assert!(!batch.is_full());
        batch.decide(&vec![2; FULL_BYTES / 2], 0).unwrap();
        assert!(batch.is_full());
    }
}
