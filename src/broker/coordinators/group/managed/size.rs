//! Estimates of the memory of members and assignments.

use std::collections::BTreeSet;

use crate::group::{Str, assignor::Assignment};

pub(crate) const MEMBER_BYTES: usize = 768;
/// What a member with an ordinary subscription and assignment is charged in advance.
pub(super) const MEMBER_MIN_BYTES: usize = 4096;
pub(crate) const ASSIGNMENT_BYTES: usize = 512;
const TOPIC_BYTES: usize = 96;
/// A partition in a target, in a current assignment and in the index of owned partitions.
pub(crate) const PARTITION_BYTES: usize = 160;

pub(crate) fn topics(names: &BTreeSet<Str>) -> usize {
    names.iter().map(|name| TOPIC_BYTES + name.len()).sum()
}

pub(crate) fn target(id: &str, target: &Assignment) -> usize {
    let topics = target.values().map(|indexes| TOPIC_BYTES + PARTITION_BYTES * indexes.len());
    ASSIGNMENT_BYTES + 2 * id.len() + topics.sum::<usize>()
}
