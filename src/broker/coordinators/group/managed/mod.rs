//! What consumer, share and Streams groups share: the coordinator computes their assignments.
//!
//! A change of the members, or of the other inputs of the assignment, raises the *group epoch*. The
//! next heartbeat computes a *target assignment* for that epoch. Each member then moves its *current
//! assignment* towards its target, through its own heartbeats.
//!
//! A type of group implements [`GroupKind`]. [`Group`] is the fold of its records, and [`Update`] has
//! the changes of one request. Consumer and Streams groups also share `revocation`.
//!
//! Invariants:
//! - A group depends only on the last record of each key, whatever compaction has removed.
//! - One update writes one batch, or nothing if it is dropped.
//!
//! References: KIP-848; Kafka's `ModernGroup`.

mod rejection;
mod revocation;
pub(super) mod size;
mod state;
mod update;

use std::fmt::Debug;

use ottla_metadata::MetadataImage;

pub use rejection::Rejection;
pub(super) use revocation::{Current, Progress};
pub(super) use state::{Change, Counts, Group, GroupEpoch, Groups, TargetEpoch, count, replace};
pub(super) use update::Update;

use super::{Str, state::State, types::GroupType};
use crate::coordinator::{Record, ReplayError};

/// The member epoch with which a member leaves.
pub(super) const LEAVE_EPOCH: i32 = -1;
/// The member epoch of a static member that has left and will return.
pub(super) const STATIC_LEAVE_EPOCH: i32 = -2;
/// The group and assignment epoch of a group without a record of them.
pub(super) const INITIAL_EPOCH: i32 = 1;
/// The most topic names in one subscription.
pub(super) const MAX_SUBSCRIBED_TOPICS: usize = 100_000;

/// A type of group. A value holds what only that type has: its own records, and its indexes.
pub(crate) trait GroupKind: Debug + Clone + Default + PartialEq + 'static {
    const TYPE: GroupType;
    /// Kafka's name of the group type and of the protocol type.
    const NAME: &'static str;

    /// What a member reports about itself.
    type Member: Debug + Clone + PartialEq;
    type Target: Debug + Clone + PartialEq;
    type Current: Debug + Clone + PartialEq;
    /// What an assignment depends on besides the members.
    type Inputs: Debug + Clone + Default + PartialEq;
    /// A record that only this type has.
    type Detail: Debug + Clone + PartialEq;
    /// What an update decides besides its records.
    type Flags: Default;

    fn groups(state: &State) -> &Groups<Self>;
    fn groups_mut(state: &mut State) -> &mut Groups<Self>;

    fn encode(change: &Change<Self>, group: &str) -> Record;
    /// The group and the change in a record. `None` for other types of records.
    fn decode(record: &Record) -> Result<Option<(Str, Change<Self>)>, ReplayError>;

    /// The target of a member that has no record of one.
    fn no_target() -> &'static Self::Target;
    /// The current assignment of a member that has no record of one.
    fn unassigned() -> &'static Self::Current;
    /// The instance ID of a static member.
    fn instance(member: &Self::Member) -> Option<&Str>;

    fn member_bytes(id: &str, member: &Self::Member) -> usize;
    fn target_bytes(id: &str, target: &Self::Target) -> usize;
    fn current_bytes(id: &str, current: &Self::Current) -> usize;
    /// The memory of the whole group. See [`Group::members_bytes`].
    fn bytes(group: &Group<Self>) -> usize;

    /// Kafka's name for the group's state.
    fn state(group: &Group<Self>) -> &'static str;
    fn is_subscribed_to(group: &Group<Self>, topic: &str) -> bool;

    fn apply(&mut self, detail: Self::Detail);
    /// Whether one of its own records is not a tombstone.
    fn has_records(&self) -> bool;
    /// Adds a member to the indexes, or removes it.
    fn index_member(&mut self, member: &Self::Member, current: &Self::Current, is_added: bool);
    /// Updates the indexes for a new current assignment.
    fn index_current(
        &mut self,
        member: Option<&Self::Member>,
        before: &Self::Current,
        after: &Self::Current,
    );
}

/// The result of [`metadata_hash`].
pub(super) type MetadataHash = i64;

/// FNV-1a over the ids and partition counts of the subscribed topics; 0 if none exists.
///
/// Differs from Kafka: racks are left out, because no assignor uses them.
pub(super) fn metadata_hash(topics: &Counts<Str>, image: &MetadataImage) -> MetadataHash {
    let mut hash = None;
    for topic in topics.keys().filter_map(|name| image.topic_by_name(name)) {
        let count = (topic.partitions.len() as u64).to_be_bytes();
        let hash = hash.get_or_insert(0xcbf2_9ce4_8422_2325_u64);
        for byte in topic.id.0.as_bytes().iter().chain(&count) {
            *hash = (*hash ^ u64::from(*byte)).wrapping_mul(0x0100_0000_01b3);
        }
    }
    hash.unwrap_or(0).cast_signed()
}

/// Java's `trim` removes every control character too.
pub(super) fn is_blank(text: &str) -> bool {
    text.bytes().all(|byte| byte <= b' ')
}
