//! Counts the records that a query skips, by cause.

use std::{collections::BTreeMap, fmt::Write as _, sync::Arc};

use parking_lot::Mutex;

use crate::model::Rejected;

/// Whether a response that has no other place for the final count ends with an error.
pub(crate) const SKIPPED_AS_ERROR: &str = "ottla.sql.adhoc.skipped.as.error";

/// The causes that a summary lists, and the length of each.
const CAUSES: usize = 3;
const CAUSE_CHARS: usize = 300;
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

/// The records that one query has skipped so far.
#[derive(Debug, Clone, Default)]
pub(crate) struct Skipped(Arc<Mutex<Counts>>);

#[derive(Debug, Default)]
struct Counts {
    total: u64,
    causes: Vec<Cause>,
}

#[derive(Debug)]
struct Cause {
    message: String,
    count: u64,
    /// The topic, partition and offset of the first record.
    example: Option<(String, i32, i64)>,
}

impl Skipped {
    pub(crate) fn add(&self, rejected: &Rejected) {
        // The place of a syntax error would make each record a cause of its own.
        let message = rejected.error.message.split(" at line ").next().unwrap_or_default();
        let message: String = message.chars().take(CAUSE_CHARS).collect();
        let Counts { total, causes } = &mut *self.0.lock();
        *total += 1;
        if let Some(cause) = causes.iter_mut().find(|cause| cause.message == message) {
            cause.count += 1;
        } else if causes.len() < CAUSES {
            causes.push(Cause { message, count: 1, example: rejected.origin.clone() });
        }
    }

    pub(crate) fn total(&self) -> u64 {
        self.0.lock().total
    }

    /// Starts with `skipped`, by which clients recognize it. It can contain the names of fields.
    pub(crate) fn summary(&self, has_ended: bool) -> Option<String> {
        let Counts { total, causes } = &*self.0.lock();
        let (bound, plural) =
            (if has_ended { "" } else { "at least " }, if *total == 1 { "" } else { "s" });
        let mut parts = Vec::new();
        for Cause { message, count, example } in causes {
            let mut part = count.to_string();
            if let Some((topic, partition, offset)) = example {
                let relation = if *count == 1 { "at" } else { "like the one at" };
                let _ = write!(part, " {relation} offset {offset} of {topic}-{partition}");
            }
            parts.push(format!("{part} ({message})"));
        }
        let others = total - causes.iter().map(|cause| cause.count).sum::<u64>();
        parts.extend((others > 0).then(|| format!("{others} for other reasons")));
        (*total > 0).then(|| format!("skipped {bound}{total} record{plural}: {}", parts.join(", ")))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::{Error, RejectedAt};

    #[test]
    fn a_record_counts_once_under_its_cause() {
        let skipped = Skipped::default();
        assert_eq!(skipped.summary(true), None);
        let counter = skipped.clone();
        let report = once_each(Arc::new(move |rejected| counter.add(&rejected)));
        for (partition, offset, cause) in [
            (0, 5, "a at line 1, column 2"),
            (0, 133, "a at line 1, column 9"),
            (0, 5, "a"),
            (1, 5, "b"),
            (0, 127, "c"),
            (0, 6, "d"),
            (0, 127, "e"),
        ] {
            let origin = Some(("t".to_owned(), partition, offset));
            report(Rejected { at: RejectedAt::Deserialization, error: Error::data(cause), origin });
        }
        assert_eq!(
            skipped.summary(true).unwrap(),
            "skipped 5 records: 2 like the one at offset 5 of t-0 (a), 1 at offset 5 of t-1 (b), \
             1 at offset 127 of t-0 (c), 1 for other reasons"
        );
        assert!(skipped.summary(false).unwrap().starts_with("skipped at least 5 records: "));
    }
}
