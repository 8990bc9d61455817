//! What this node knows of the partitions that it archives, for readers, metrics and operators.

use std::{collections::BTreeMap, ops::Range, sync::Arc};

use parking_lot::RwLock;

use super::{keys::Fence, manifest::Manifest};
use crate::base::{Offset, TopicPartition};

/// A condition that retries do not resolve.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Problem {
    #[error(
        "the bucket lacks the evicted offsets {0:?}; restore the partition's objects, or give the \
         records up with DeleteRecords"
    )]
    Missing(Range<Offset>),
    #[error("a page of the manifest is damaged or missing; restore it from a version or a backup")]
    DamagedPage,
    #[error(
        "leader epoch {} of generation {} has written the manifest, so this leader no longer uploads",
        .0.leader_epoch, .0.generation
    )]
    Fenced(Fence),
}

impl Problem {
    pub(crate) const LABELS: [&str; 3] = ["missing", "damaged", "fenced"];

    /// The value of the `problem` label in metrics.
    pub(crate) fn label(&self) -> &'static str {
        Self::LABELS[match self {
            Self::Missing(_) => 0,
            Self::DamagedPage => 1,
            Self::Fenced(_) => 2,
        }]
    }
}

/// The state of a partition that this node leads.
#[derive(Debug, Clone, Default)]
pub(crate) struct Status {
    /// The newest committed manifest, once it is reconciled with the leader's log.
    pub(crate) manifest: Option<Arc<Manifest>>,
    /// About how many bytes are ready for upload.
    pub(crate) lag_bytes: u64,
    /// The wall time at which the oldest stable record that the bucket lacks was first seen. It
    /// includes records that the topic's settings hold back.
    pub(crate) unsaved_since_ms: Option<i64>,
    pub(crate) is_copy: bool,
    pub(crate) local_bytes: u64,
    pub(crate) problem: Option<Problem>,
}

/// The statuses of a node's partitions. Reading one costs no request.
#[derive(Debug, Default)]
pub(crate) struct Statuses(RwLock<BTreeMap<TopicPartition, (Fence, Status)>>);

impl Statuses {
    pub(crate) fn get(&self, id: TopicPartition) -> Option<Status> {
        self.0.read().get(&id).map(|(_, status)| status.clone())
    }

    pub(crate) fn all(&self) -> Vec<(TopicPartition, Status)> {
        self.0.read().iter().map(|(id, (_, status))| (*id, status.clone())).collect()
    }

    pub(crate) fn set(&self, id: TopicPartition, leader: Fence, status: Status) {
        self.0.write().insert(id, (leader, status));
    }

    /// Removes the status of a leadership that has ended, but not that of its successor.
    pub(crate) fn remove(&self, id: TopicPartition, leader: Fence) {
        let mut all = self.0.write();
        if all.get(&id).is_some_and(|(owner, _)| *owner == leader) {
            all.remove(&id);
        }
    }
}
