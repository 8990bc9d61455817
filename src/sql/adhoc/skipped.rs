//! Reports each record that a query skips only once.

use std::{collections::BTreeMap, sync::Arc};

use parking_lot::Mutex;

use crate::model::Rejected;

/// Whether a response that has no other place for the final count ends with an error.
pub(crate) const SKIPPED_AS_ERROR: &str = "ottla.sql.adhoc.skipped.as.error";

/// The blocks of 128 offsets in which a query remembers the skipped ones. They take about 16 MiB.
const BLOCKS: usize = 1 << 18;

type OnRejected = Arc<dyn Fn(Rejected) + Send + Sync>;

/// Passes each record on once, although a self-join or another attempt reads it again.
pub(super) fn once_each(on_rejected: OnRejected) -> OnRejected {
    type Blocks = BTreeMap<(i32, i64), u128>;
    let topics = Mutex::new(BTreeMap::<String, Blocks>::new());
    let is_new = move |(topic, partition, offset): &(String, i32, i64)| {
        let mut topics = topics.lock();
        let is_full = topics.values().map(Blocks::len).sum::<usize>() >= BLOCKS;
        let (blocks, key) = (topics.entry(topic.clone()).or_default(), (*partition, offset >> 7));
        if is_full && !blocks.contains_key(&key) {
            return true;
        }
        let (block, bit) = (blocks.entry(key).or_default(), 1 << (offset & 127));
        std::mem::replace(block, *block | bit) & bit == 0
    };
    Arc::new(move |rejected| {
        if rejected.origin.as_ref().is_none_or(&is_new) {
            on_rejected(rejected);
        }
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::{Error, RejectedAt};

    #[test]
    fn a_record_is_reported_once() {
        let seen = Arc::new(Mutex::new(String::new()));
        let log = Arc::clone(&seen);
        let report = once_each(Arc::new(move |it| log.lock().push_str(&it.error.message)));
        for (partition, offset, cause) in [(0, 5, "a"), (0, 133, "b"), (0, 5, "c"), (1, 5, "d")] {
            let origin = Some(("t".to_owned(), partition, offset));
            report(Rejected { at: RejectedAt::Deserialization, error: Error::data(cause), origin });
        }
        assert_eq!(*seen.lock(), "abd");
    }
}
