//! The reasons for which a partition stops.

use std::sync::Arc;

use ottla_core::base::{Offset, ProducerId, TopicId};

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Stop {
    #[error(
        "the source's log was truncated and ends at offset {source_end}, below the mirror's end at \
         {local_end}; `ottla link resume --truncate` discards the mirror's records from offset \
         {truncate_at} and continues"
    )]
    Truncated { source_end: Offset, local_end: Offset, common_end: Offset, truncate_at: Offset },
    #[error(
        "the source has other records than the mirror at offset {at}, as after an unclean leader \
         election; `ottla link resume --truncate` discards the mirror's records from offset \
         {truncate_at} and continues"
    )]
    Diverged { at: Offset, common_end: Offset, truncate_at: Offset },
    #[error(
        "compaction at the source may have removed the marker of producer {producer}'s transaction \
         before it was copied; `ottla link resume --truncate` copies again from offset \
         {first_offset}, and a longer delete.retention.ms at the source prevents this"
    )]
    MarkerLost { producer: ProducerId, first_offset: Offset },
    #[error(
        "the mirror may have lagged by more than delete.retention.ms, so compaction at the source \
         may have removed tombstones at or after offset {at}, and the mirror would keep their keys; `ottla \
         link resume --truncate` copies the whole partition again; if that takes longer than \
         delete.retention.ms, first raise it at the source"
    )]
    TombstonesLost { at: Offset },
    #[error(
        "the source's records at offset {at} have message format v{magic}, and only v2 can be \
         mirrored; delete them at the source or wait until they expire, then run `ottla link resume`"
    )]
    OldFormat { at: Offset, magic: u8 },
    #[error(
        "the local log rejected a malformed batch that the source has at or after offset {at}; \
         delete the records up to that batch at the source, then run `ottla link resume`"
    )]
    Malformed { at: Offset },
    #[error(
        "the topic was deleted at the source; delete the mirror topic, or keep its records with \
         `ottla link failover`"
    )]
    Deleted,
    #[error(
        "the topic was re-created at the source with ID {0}; delete the mirror topic to copy the \
         new one, or keep its records with `ottla link failover`"
    )]
    Recreated(TopicId),
    #[error(
        "the link's addresses now lead to another cluster, with ID {0}; correct them with `ottla \
         link alter`, or keep the records with `ottla link failover`"
    )]
    OtherCluster(Arc<str>),
}

impl Stop {
    /// The end of the last batch that both logs have. `None` unless they have diverged.
    pub(crate) const fn common_end(&self) -> Option<Offset> {
        match self {
            Self::Truncated { common_end, .. } | Self::Diverged { common_end, .. } => {
                Some(*common_end)
            }
            _ => None,
        }
    }

    /// Whether its truncation discards records that are not in doubt, to copy them again.
    pub(super) fn copies_again(&self) -> bool {
        matches!(self, Self::TombstonesLost { .. })
            || self.common_end().is_some_and(|end| self.truncate_at() < Some(end))
    }

    /// The batch boundary from which copying can continue after a truncation.
    pub(crate) const fn truncate_at(&self) -> Option<Offset> {
        match self {
            Self::Truncated { truncate_at, .. } | Self::Diverged { truncate_at, .. } => {
                Some(*truncate_at)
            }
            Self::MarkerLost { first_offset, .. } => Some(*first_offset),
            // Any earlier record may have a deleted key.
            Self::TombstonesLost { .. } => Some(Offset::ZERO),
            _ => None,
        }
    }
}
