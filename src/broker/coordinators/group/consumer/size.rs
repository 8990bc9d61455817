//! Estimates the memory of a consumer group's records.

use super::state::{Current, Member, Resolved};
use crate::group::{
    managed::size::{ASSIGNMENT_BYTES, MEMBER_BYTES, PARTITION_BYTES, topics},
    size,
};

pub(super) fn member(id: &str, member: &Member) -> usize {
    let optional = [&member.instance, &member.rack, &member.regex, &member.assignor];
    let names = optional.into_iter().flatten().chain([&member.client_id, &member.client_host]);
    let protocols = member.classic.as_ref().map_or(0, |it| size::protocols(&it.protocols));
    let names: usize = names.map(|name| name.len()).sum();
    MEMBER_BYTES + 2 * id.len() + names + topics(&member.topics) + protocols
}

pub(super) fn regex(pattern: &str, resolved: &Resolved) -> usize {
    ASSIGNMENT_BYTES + pattern.len() + topics(&resolved.topics)
}

pub(super) fn current(id: &str, current: &Current) -> usize {
    let partitions = current.assigned.len() + current.revoking.len();
    ASSIGNMENT_BYTES + 2 * id.len() + PARTITION_BYTES * partitions
}
