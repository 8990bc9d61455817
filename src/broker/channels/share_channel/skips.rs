//! The records that get no dead letter: finds cycles of dead-letter topics, and reports every skip.

use std::ops::Range;

use bytes::Bytes;
use metrics::{Counter, counter, describe_counter};
use ottla_coordinators::share::ShareKey;
use ottla_core::base::LogLimit;
use tracing::warn;

pub(super) const TOPIC_HEADER: &str = "__dlq.errors.topic";
pub(super) const PATH_HEADER: &str = "__dlq.errors.path";
/// A path of this many topics counts as a cycle, which bounds its header.
const PATH_MAX_TOPICS: usize = 16;
const TOPIC_MAX_BYTES: usize = 249;

/// The topics from which a record came to its topic as a dead letter: oldest first, separated by commas.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Path(String);

impl Path {
    /// Reads the path of a record in `topic` from its headers, which any producer may have written.
    pub(super) fn read(topic: &str, headers: impl Iterator<Item = (Bytes, Option<Bytes>)>) -> Self {
        let (mut earlier, mut last) = (None, None);
        for (name, value) in headers {
            if name == PATH_HEADER {
                earlier = value;
            } else if name == TOPIC_HEADER {
                last = value;
            }
        }
        let lists = earlier.iter().chain(&last).filter_map(|it| std::str::from_utf8(it).ok());
        let names = lists.flat_map(|list| list.split(','));
        let names = names.filter(|name| (1..=TOPIC_MAX_BYTES).contains(&name.len()));
        // If an application has sent a letter back, it may pass the later topics again.
        let names = names.take_while(|name| *name != topic).take(PATH_MAX_TOPICS);
        Self(names.collect::<Vec<_>>().join(","))
    }

    pub(super) fn as_str(&self) -> &str {
        &self.0
    }

    pub(super) fn returns_to(&self, topic: &str) -> bool {
        self.0.split(',').any(|name| name == topic) || self.0.split(',').count() >= PATH_MAX_TOPICS
    }
}

/// Why a record gets no dead letter.
#[derive(Debug, Clone, Copy)]
pub(super) enum Skip {
    /// It is in the dead-letter topic, or came from there.
    Cycle,
    /// The topic rejects every form of its letter.
    Rejected,
    /// The topic has failed for too long, and too many letters are pending.
    Overflow,
}

/// Counts and logs the skips of a node, by [`Skip`].
pub(super) struct Skips([(Counter, LogLimit); 3]);

impl Skips {
    pub(super) fn new() -> Self {
        describe_counter!(
            "ottla_share_dead_letters_skipped_total",
            "Records that got no dead letter although their group has a topic for them, by reason"
        );
        Self(["cycle", "rejected", "overflow"].map(|reason| {
            let counter = counter!("ottla_share_dead_letters_skipped_total", "reason" => reason);
            (counter, LogLimit::default())
        }))
    }

    pub(super) fn report(
        &self,
        skip: Skip,
        key: &ShareKey,
        topic: &str,
        offsets: Range<i64>,
        cause: &str,
    ) {
        let (counter, log_limit) = &self.0[skip as usize];
        let (offset, records) = (offsets.start, offsets.end.abs_diff(offsets.start));
        counter.increment(records);
        if let Some(suppressed) = log_limit.permits() {
            warn!(
                group = ?key.group, topic, partition = %key.partition, offset, records, cause,
                suppressed,
                "skipped a record without a dead letter; it remains in its topic. Check the topic \
                 in the group's errors.deadletterqueue.topic.name"
            );
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(topic: &str, earlier: &[u8]) -> Path {
        let headers = [(TOPIC_HEADER, &b"c"[..]), (PATH_HEADER, earlier)];
        let headers = headers.map(|(name, value)| (name.into(), Some(value.to_vec().into())));
        Path::read(topic, headers.into_iter())
    }

    #[test]
    fn a_path_is_bounded_and_ends_where_a_letter_was_sent_back() {
        let path = read("d", b"a,b");
        assert_eq!(path.as_str(), "a,b,c");
        assert!(path.returns_to("b") && !path.returns_to("e"));
        assert_eq!(read("b", b"a,b").as_str(), "a");
        for malformed in [&b",,"[..], &[0xff], &[b'x'; 250]] {
            assert_eq!(read("d", malformed).as_str(), "c");
        }
        let long = read("d", &b"a,".repeat(1_000));
        assert_eq!((long.as_str().len(), long.returns_to("e")), (31, true));
    }
}
