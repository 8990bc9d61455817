//! Reads the topics of a consumer's subscription.

use std::collections::BTreeSet;

use super::Str;

/// Protocol type of groups of consumers.
pub(super) const CONSUMER: &str = "consumer";

/// The topics of a `ConsumerProtocolSubscription` of any version. `None` if it is malformed.
pub(super) fn topics(metadata: &[u8]) -> Option<BTreeSet<Str>> {
    let mut topics = BTreeSet::new();
    visit_topics(metadata, |name| topics.extend([Str::from(name)]))?;
    Some(topics)
}

/// How many names [`topics`] reads, also from a malformed subscription.
pub(super) fn topic_count(metadata: &[u8]) -> usize {
    let mut count = 0;
    visit_topics(metadata, |_| count += 1);
    count
}

/// The topics come first in every version.
fn visit_topics(metadata: &[u8], mut visit: impl FnMut(&str)) -> Option<()> {
    let (_version, rest) = metadata.split_first_chunk::<2>()?;
    let (count, mut rest) = rest.split_first_chunk::<4>()?;
    // Each round consumes at least two bytes, so a wrong count ends with the input.
    for _ in 0..u32::try_from(i32::from_be_bytes(*count)).ok()? {
        let (length, after) = rest.split_first_chunk::<2>()?;
        let length = usize::try_from(i16::from_be_bytes(*length)).ok()?;
        let (name, after) = after.split_at_checked(length)?;
        visit(std::str::from_utf8(name).ok()?);
        rest = after;
    }
    Some(())
}
