//! Estimates of the memory that groups and offsets take, including map nodes, timers and copies.
//!
//! Small members and offsets have a minimum size. Their ordinary changes then need no admission, and
//! continue when a budget is used up.

use super::{
    classic::{
        Group,
        join::Join,
        member::{Member, Protocol},
    },
    state::GroupMetadata,
    subscription,
};

const GROUP_BYTES: usize = 2048;
const MEMBER_BYTES: usize = 640;
const MEMBER_MIN_BYTES: usize = 1536;
/// A prefix of the client id, and a UUID.
const MEMBER_ID_MAX_BYTES: usize = 290;
const PENDING_MEMBER_BYTES: u64 = 640;
const PROTOCOL_BYTES: usize = 128;
const SUBSCRIBED_TOPIC_BYTES: usize = 48;
const RECORDED_MEMBER_BYTES: usize = 192;
const OFFSET_BYTES: usize = 256;
const OFFSET_METADATA_MIN_BYTES: usize = 64;
const PENDING_OFFSET_BYTES: usize = 1024;

/// A group of either type without members. Several maps have their own copy of its id.
pub(super) const fn group(id: &str) -> u64 {
    (GROUP_BYTES + 4 * id.len()) as u64
}

pub(super) fn offset(topic: &str, metadata: &str) -> u64 {
    (OFFSET_BYTES + topic.len() + metadata.len().max(OFFSET_METADATA_MIN_BYTES)) as u64
}

pub(super) const fn pending_offset(group: &str, topic: &str, metadata: &str) -> u64 {
    (PENDING_OFFSET_BYTES + group.len() + topic.len() + metadata.len()) as u64
}

pub(super) fn protocols(protocols: &[Protocol]) -> usize {
    protocols.iter().map(|one| PROTOCOL_BYTES + one.name.len() + one.metadata.len()).sum()
}

/// The member that `join` creates, with the longest id that it can get.
pub(super) fn new_member(join: &Join) -> u64 {
    let Join { client, instance, protocol_type, .. } = join;
    let names = client.id.len() + client.host.len() + instance.as_deref().map_or(0, str::len);
    member(MEMBER_ID_MAX_BYTES, names + protocol_type.len(), &join.protocols)
}

fn member(id_bytes: usize, name_bytes: usize, supported: &[Protocol]) -> u64 {
    let topics = supported.iter().map(|one| subscription::topic_count(&one.metadata)).max();
    let topics = SUBSCRIBED_TOPIC_BYTES * topics.unwrap_or(0);
    let bytes = MEMBER_BYTES + 2 * id_bytes + name_bytes + protocols(supported) + topics;
    bytes.max(MEMBER_MIN_BYTES) as u64
}

impl Member {
    /// Without its assignment, which it shares with the group's record.
    pub(super) fn bytes(&self) -> u64 {
        self.bytes_with(&self.protocols)
    }

    pub(super) fn bytes_with(&self, protocols: &[Protocol]) -> u64 {
        let instance = self.instance.as_deref().map_or(0, str::len);
        member(self.id.len(), self.client_id.len() + self.client_host.len() + instance, protocols)
    }
}

impl GroupMetadata {
    pub(super) fn bytes(&self) -> u64 {
        let members = self.members.iter().map(|member| {
            let names = member.id.len() + member.client_id.len() + member.client_host.len();
            let names = names + member.instance.as_deref().map_or(0, str::len);
            RECORDED_MEMBER_BYTES + names + member.subscription.len() + member.assignment.len()
        });
        members.sum::<usize>() as u64
    }
}

impl Group {
    /// The members and the record. The record counts as at least as much as the members, so that an
    /// ordinary assignment is paid for when they join.
    pub(super) fn bytes(&self, record_bytes: u64) -> u64 {
        let protocol_type = self.protocol_type.as_deref().map_or(0, str::len) as u64;
        let pending = PENDING_MEMBER_BYTES * self.pending_joins.len() as u64;
        protocol_type + pending + self.member_bytes + record_bytes.max(self.member_bytes)
    }
}
