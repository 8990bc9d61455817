//! Moves one member towards its target assignment.
//!
//! ```text
//!  Stable ──target lost partitions──▶ Unrevoked ──member reports them revoked──┐
//!    ▲  └───target only gained─────────────────────────────────────────────────┤ new epoch
//!    ├───────────────────────────── all of the target is free ◀────────────────┤
//!    └──previous owners revoked─── Unreleased ◀── some of it is still held ────┘
//! ```

use ottla_core::base::{CoordinationBug, TopicId};
use ottla_metadata::MetadataImage;

use super::{
    embedded::Partitions,
    state::{ConsumerGroup, Current, Held, Member, flatten},
};
use crate::group::managed::Progress;

/// The inputs of one step.
pub(super) struct Reconciliation<'a> {
    pub(super) group: &'a ConsumerGroup,
    pub(super) image: &'a MetadataImage,
    pub(super) id: &'a str,
    pub(super) member: &'a Member,
    /// What the member reports that it owns. `None` means no change.
    pub(super) owned: Option<&'a Partitions>,
}

impl Reconciliation<'_> {
    /// The member's next assignment, if it differs from the current one.
    pub(super) fn step(&self, has_new_subscription: bool) -> Option<Current> {
        let current = self.group.current(self.id);
        let can_advance = match current.progress {
            Progress::Stable => current.epoch != self.group.assignment_epoch(),
            Progress::Unrevoked => !self.still_owns(&current.revoking),
            Progress::Unreleased => true,
        };
        let next = if can_advance {
            self.advance(current)
        } else if has_new_subscription {
            self.drop_unsubscribed(current)?
        } else {
            return None;
        };
        (next != *current).then_some(next)
    }

    fn advance(&self, current: &Current) -> Current {
        let target = self.group.target(self.id);
        let (mut assigned, revoking): (Held, Held) =
            current.assigned.iter().partition(|((topic, partition), _)| {
                self.is_subscribed(*topic)
                    && target.get(topic).is_some_and(|indexes| indexes.contains(partition))
            });
        let previous_epoch = current.epoch;
        if self.still_owns(&revoking) {
            let progress = Progress::Unrevoked;
            return Current { epoch: current.epoch, previous_epoch, progress, assigned, revoking };
        }
        let epoch = self.group.assignment_epoch();
        let mut progress = Progress::Stable;
        for partition in flatten(target) {
            if assigned.contains_key(&partition) || !self.is_subscribed(partition.0) {
                continue;
            }
            // A partition that the member itself has just revoked is free.
            let owners = self.group.details.owned.get(&partition).copied().unwrap_or(0);
            let is_held = owners > usize::from(current.revoking.contains_key(&partition));
            if is_held && !CoordinationBug::AssignBeforeRevocation.is_planted() {
                progress = Progress::Unreleased;
            } else {
                assigned.insert(partition, epoch);
            }
        }
        Current { epoch, previous_epoch, progress, assigned, revoking: Held::new() }
    }

    /// Revokes the topics that the member no longer subscribes to, without waiting for a new target.
    fn drop_unsubscribed(&self, current: &Current) -> Option<Current> {
        let (assigned, mut revoking): (Held, Held) =
            current.assigned.iter().partition(|((topic, _), _)| self.is_subscribed(*topic));
        if revoking.is_empty() {
            return None;
        }
        revoking.extend(&current.revoking);
        let next = Current { previous_epoch: current.epoch, assigned, ..current.clone() };
        if self.still_owns(&revoking) {
            Some(Current { progress: Progress::Unrevoked, revoking, ..next })
        } else {
            Some(next)
        }
    }

    fn still_owns(&self, partitions: &Held) -> bool {
        partitions.keys().any(|partition| self.owned.is_none_or(|owned| owned.contains(partition)))
    }

    fn is_subscribed(&self, topic: TopicId) -> bool {
        self.image.topic(topic).is_some_and(|topic| {
            self.member.topics.contains(&topic.name)
                || self.group.matched(self.member).is_some_and(|all| all.contains(&topic.name))
        })
    }
}
