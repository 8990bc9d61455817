//! The server-side assignors of consumer groups (KIP-848): `uniform` and `range`.
//!
//! Both are pure functions. Each partition of a subscribed topic goes to exactly one subscriber,
//! and the same input gives the same output.

mod range;
#[cfg(test)]
mod tests;
mod uniform;

use std::collections::{BTreeMap, BTreeSet};

use ottla_core::base::TopicId;

/// A member's partitions, by topic. The assignors return no empty set.
pub(crate) type Assignment = BTreeMap<TopicId, BTreeSet<i32>>;

/// What an assignor knows about a member.
#[derive(Debug, Clone, Copy)]
pub(crate) struct MemberSpec<'a> {
    pub(super) id: &'a str,
    pub(super) instance_id: Option<&'a str>,
    /// The subscribed topics. Those without a partition count are ignored.
    pub(super) topics: &'a BTreeSet<TopicId>,
    /// The previous target assignment. It may name partitions that no longer exist.
    pub(super) current: &'a Assignment,
}

/// An assignment strategy, as named by `group.remote.assignor`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Assignor {
    /// Balances the number of partitions per member and moves as few as it can.
    Uniform,
    /// Gives each subscriber a contiguous range of each topic.
    Range,
}

impl Assignor {
    pub(super) fn from_name(name: &str) -> Option<Self> {
        [Self::Uniform, Self::Range].into_iter().find(|assignor| assignor.name() == name)
    }

    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Uniform => "uniform",
            Self::Range => "range",
        }
    }

    /// Returns the target assignment of each member, in the order of `members`.
    pub(super) fn assign(
        self,
        members: &[MemberSpec<'_>],
        partition_counts: &BTreeMap<TopicId, i32>,
    ) -> Vec<Assignment> {
        match self {
            Self::Uniform => uniform::assign(members, partition_counts),
            Self::Range => range::assign(members, partition_counts),
        }
    }
}
