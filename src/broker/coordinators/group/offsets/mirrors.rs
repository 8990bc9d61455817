//! Distinguishes the offsets that a cluster link copied to a mirror from those committed locally.
//!
//! The link remembers its copies only until the controller changes. Each offset in a read-only
//! mirror therefore stores a [`MirrorCommit`]. See `src/link/README.md`.

use std::collections::BTreeMap;

use bytes::Bytes;
use ottla_core::{base::PartitionIndex, link::MirrorPartition, protocol::tags::FROM_LINK};
use ottla_metadata::MetadataImage;

use crate::group::state::{CommittedOffset, MirrorCommit, OffsetTopic};

/// Records the sender in the tagged fields of an OffsetCommit, or of a group in an OffsetFetch.
pub fn set_from_link(tags: &mut BTreeMap<i32, Bytes>, is_link: bool) {
    *tags = is_link.then(|| (FROM_LINK, Bytes::new())).into_iter().collect();
}

pub(crate) fn is_from_link(tags: &BTreeMap<i32, Bytes>) -> bool {
    tags.contains_key(&FROM_LINK)
}

impl CommittedOffset {
    /// The leader epoch that the link receives. It recognizes a local commit by having one, so the
    /// epoch at the time of the commit replaces one that the client omitted.
    pub(crate) fn leader_epoch_for_link(&self) -> i32 {
        let local = self.mirror.filter(|it| it.copied_offset != self.offset);
        local.filter(|_| self.leader_epoch < 0).map_or(self.leader_epoch, |it| it.leader_epoch)
    }
}

/// A read-only mirror partition.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Mirror {
    state: MirrorPartition,
    leader_epoch: i32,
}

impl Mirror {
    pub(crate) fn find(image: &MetadataImage, topic: OffsetTopic, index: i32) -> Option<Self> {
        let OffsetTopic::Stored(id) = topic else { return None };
        let (mirror, _) = image.read_only_mirror(id, PartitionIndex(index))?;
        Some(Self {
            state: *mirror.partitions.get(usize::try_from(index).ok()?)?,
            leader_epoch: image.topic(id)?.partition(PartitionIndex(index))?.leader_epoch.0,
        })
    }

    /// The offset to store for a commit of the link. A repeated copy does not undo a local rewind.
    pub(crate) fn copy(
        self,
        previous: Option<&CommittedOffset>,
        new: CommittedOffset,
    ) -> CommittedOffset {
        let MirrorPartition { since_epoch, truncation, .. } = self.state;
        let valid_since = truncation.map_or(since_epoch, |it| it.epoch.max(since_epoch));
        let rewound = previous.filter(|previous| {
            previous.mirror.is_some_and(|it| it.copied_offset == new.offset)
                && previous.offset < new.offset
                && previous.leader_epoch_for_link() >= valid_since.0
        });
        let mirror = MirrorCommit { leader_epoch: self.leader_epoch, copied_offset: new.offset };
        rewound.cloned().unwrap_or(CommittedOffset { mirror: Some(mirror), ..new })
    }

    /// The offset to store for a commit of a client.
    pub(crate) fn commit(
        self,
        previous: Option<&CommittedOffset>,
        new: CommittedOffset,
    ) -> CommittedOffset {
        // A consumer that has not noticed a truncation must still be rewound by the link.
        if let Some((previous, truncation)) = previous.zip(self.state.truncation)
            && previous.mirror.is_none_or(|it| it.leader_epoch < truncation.epoch.0)
            && previous.offset > truncation.offset.0
            && new.offset >= previous.offset
        {
            return CommittedOffset { mirror: previous.mirror, ..new };
        }
        let copied_offset =
            previous.map_or(-1, |it| it.mirror.map_or(it.offset, |mirror| mirror.copied_offset));
        let mirror = MirrorCommit { leader_epoch: self.leader_epoch, copied_offset };
        CommittedOffset { mirror: Some(mirror), ..new }
    }
}

#[cfg(test)]
mod tests {
    use ottla_core::{
        base::{LeaderEpoch, Offset},
        link::{Phase, Truncation},
    };

    use super::*;

    const COPYING: MirrorPartition =
        MirrorPartition { since_epoch: LeaderEpoch(2), phase: Phase::Copying, truncation: None };
    const MIRROR: Mirror = Mirror { state: COPYING, leader_epoch: 3 };

    fn at(offset: i64) -> CommittedOffset {
        CommittedOffset { offset, leader_epoch: -1, ..CommittedOffset::default() }
    }

    #[test]
    fn only_a_repeated_copy_leaves_a_local_rewind_in_place() {
        let copied = MIRROR.copy(None, at(50));
        let rewound = MIRROR.commit(Some(&MIRROR.commit(Some(&copied), at(10))), at(20));
        assert_eq!((copied.leader_epoch_for_link(), rewound.leader_epoch_for_link()), (-1, 3));
        assert_eq!(MIRROR.copy(Some(&rewound), at(50)), rewound);
        assert_eq!(MIRROR.copy(Some(&rewound), at(51)).offset, 51);

        let state = MirrorPartition { since_epoch: LeaderEpoch(9), ..COPYING };
        let after_failback = Mirror { state, leader_epoch: 9 };
        assert_eq!(after_failback.copy(Some(&rewound), at(50)).offset, 50);
    }

    #[test]
    fn a_consumer_that_continues_above_a_truncation_keeps_its_old_epoch() {
        let truncation = Some(Truncation { offset: Offset(80), epoch: LeaderEpoch(7) });
        let mirror = Mirror { state: MirrorPartition { truncation, ..COPYING }, leader_epoch: 7 };
        let epoch =
            |previous, offset| mirror.commit(Some(&previous), at(offset)).leader_epoch_for_link();
        assert_eq!(epoch(MIRROR.commit(None, at(90)), 91), 3);
        assert_eq!(epoch(at(90), 91), -1);
        assert_eq!(epoch(at(90), 85), 7);
        assert_eq!(epoch(mirror.copy(None, at(90)), 91), 7);
    }
}
