//! Estimates the memory of a Streams group's records.

use super::state::{Member, TaskOffsets};
use crate::group::managed::size::{ASSIGNMENT_BYTES, MEMBER_BYTES};

const TAG_BYTES: usize = 128;
/// A task in a target, in a current assignment and in the index of active tasks.
const TASK_BYTES: usize = 192;
const TASK_OFFSET_BYTES: usize = 96;

pub(super) fn task_offsets(offsets: &TaskOffsets) -> u64 {
    offsets.keys().map(|(id, _)| (TASK_OFFSET_BYTES + id.len()) as u64).sum()
}

pub(super) fn member(id: &str, member: &Member) -> usize {
    let names = [&member.client_id, &member.client_host, &member.process].into_iter();
    let names = names.chain(&member.instance).chain(&member.rack);
    let names = names.chain(member.endpoint.iter().map(|(host, _)| host)).map(|name| name.len());
    let tags = member.tags.iter().map(|(key, value)| TAG_BYTES + key.len() + value.len());
    MEMBER_BYTES + 2 * id.len() + names.chain(tags).sum::<usize>()
}

pub(super) const fn assignment(id: &str, tasks: usize) -> usize {
    ASSIGNMENT_BYTES + 2 * id.len() + TASK_BYTES * tasks
}
