//! Estimates the memory of a Streams group as its records are applied.

use super::state::{Change, Current, Member, StreamsGroup, TaskOffsets};
use crate::group::consumer::size::{MEMBER_BYTES, MEMBER_MIN_BYTES};

const ASSIGNMENT_BYTES: usize = 512;
const TAG_BYTES: usize = 128;
/// A task in a target, in a current assignment and in the index of active tasks.
const TASK_BYTES: usize = 192;
const TASK_OFFSET_BYTES: usize = 96;

/// The sizes of a group's records, by type.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct Sizes {
    members: usize,
    targets: usize,
    currents: usize,
}

impl StreamsGroup {
    /// A target includes the cost of the current assignment that it becomes, so reconciliation
    /// needs no admission.
    pub(super) fn bytes(&self) -> u64 {
        let Sizes { members, targets, currents } = self.sizes;
        let members = (members + targets.max(currents)).max(MEMBER_MIN_BYTES * self.members.len());
        let topology = self.topology().map_or(0, |topology| topology.bytes);
        (members + topology + self.description().map_or(0, |bytes| bytes.len())) as u64
    }

    /// Accounts for a change that is about to be applied.
    pub(super) fn resize(&mut self, change: &Change) {
        let Self { sizes, members, targets, currents, .. } = self;
        let current =
            |id: &str, it: &Current| assignment(id, it.assigned.len() + it.revoking.len());
        let (total, before, after) = match change {
            Change::GroupEpoch(_) | Change::TargetEpoch(_) | Change::Topology(_) => return,
            Change::Member(id, new) => (
                &mut sizes.members,
                members.get(id).map(|old| member(id, old)),
                new.as_ref().map(|new| member(id, new)),
            ),
            Change::Target(id, new) => (
                &mut sizes.targets,
                targets.get(id).map(|old| assignment(id, old.len())),
                new.as_ref().map(|new| assignment(id, new.len())),
            ),
            Change::Current(id, new) => (
                &mut sizes.currents,
                currents.get(id).map(|old| current(id, old)),
                new.as_ref().map(|new| current(id, new)),
            ),
        };
        *total = *total - before.unwrap_or(0) + after.unwrap_or(0);
    }
}

pub(super) fn task_offsets(offsets: &TaskOffsets) -> u64 {
    offsets.keys().map(|(id, _)| (TASK_OFFSET_BYTES + id.len()) as u64).sum()
}

fn member(id: &str, member: &Member) -> usize {
    let names = [&member.client_id, &member.client_host, &member.process].into_iter();
    let names = names.chain(&member.instance).chain(&member.rack);
    let names = names.chain(member.endpoint.iter().map(|(host, _)| host)).map(|name| name.len());
    let tags = member.tags.iter().map(|(key, value)| TAG_BYTES + key.len() + value.len());
    MEMBER_BYTES + 2 * id.len() + names.chain(tags).sum::<usize>()
}

const fn assignment(id: &str, tasks: usize) -> usize {
    ASSIGNMENT_BYTES + 2 * id.len() + TASK_BYTES * tasks
}
