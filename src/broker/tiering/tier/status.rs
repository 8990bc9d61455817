//! What this node knows of the partitions that it archives, for readers, metrics and operators.

use std::{collections::BTreeMap, ops::Range, sync::Arc};

use ottla_core::base::{Offset, TopicId, TopicPartition};
use parking_lot::RwLock;
use tokio::sync::watch;

use super::{keys::Fence, manifest::Manifest, tail::SavedTail};

/// A condition that retries do not resolve.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Problem {
    #[error(
        "the bucket lacks the evicted offsets {0:?}; unless the leader rebuilds the manifest from \
         its chunks or a replica that has them takes over, restore the partition's objects, or give the \
         records below their end up with DeleteRecords"
    )]
    Missing(Range<Offset>),
    #[error(
        "an object with the evicted offsets {0:?} is missing or damaged, and others may be too; \
         unless a replica that has the records takes over, put the objects back, or give the records \
         up with DeleteRecords"
    )]
    LostObject(Range<Offset>),
    #[error("a page of the manifest is damaged or missing; restore it from a version or a backup")]
    DamagedPage,
    #[error(
        "the bucket has no intact copy of offsets {0:?}, and uploading them again has not helped, \
         so they are not evicted; check the log for the cause, and remote.log.copy.disable"
    )]
    DamagedChunk(Range<Offset>),
    #[error(
        "the copy in the bucket lacks offsets {0:?}, and has not been replaced, so a restore would \
         lose them; repair the log if it is damaged, or unset remote.log.copy.disable if it is set"
    )]
    DamagedCopy(Range<Offset>),
    #[error(
        "the manifest is damaged, so nothing is uploaded or evicted until this leader has rebuilt \
         it; if that lasts, check the log for the cause and remote.log.copy.disable, or restore it \
         from a version or a backup"
    )]
    DamagedManifest,
    #[error(
        "the manifest is missing, damaged or rolled back, so nothing is uploaded or evicted; this \
         leader has the only current one and keeps trying to write it, so do not restart it, and \
         check the log for the cause"
    )]
    UnwrittenManifest,
    #[error(
        "leader epoch {} of generation {} has written the manifest, so this leader no longer uploads",
        .0.leader_epoch, .0.generation
    )]
    Fenced(Fence),
}

impl Problem {
    pub const LABELS: [&str; 3] = ["missing", "damaged", "fenced"];

    /// The value of the `problem` label in metrics.
    pub fn label(&self) -> &'static str {
        Self::LABELS[match self {
            Self::Missing(_) | Self::LostObject(_) => 0,
            Self::DamagedPage
            | Self::DamagedChunk(_)
            | Self::DamagedCopy(_)
            | Self::DamagedManifest
            | Self::UnwrittenManifest => 1,
            Self::Fenced(_) => 2,
        }]
    }
}

/// The state of a partition that this node leads.
#[derive(Debug, Clone, Default)]
pub struct Status {
    /// The newest committed manifest, once it is reconciled with the leader's log.
    pub manifest: Option<Arc<Manifest>>,
    /// About how many bytes are ready for upload.
    pub lag_bytes: u64,
    /// The first local offset that neither the manifest nor a stored tail has.
    pub saved_end: Offset,
    /// The size up to which the node's batch may store the records after the manifest.
    pub tail_bytes_max: Option<u64>,
    /// The wall time at which the oldest stable record that the bucket lacks was first seen. It
    /// includes records that the topic's settings hold back.
    pub(crate) unsaved_since_ms: Option<i64>,
    pub is_copy: bool,
    pub local_bytes: u64,
    pub problem: Option<Problem>,
    /// Whether the leader knows what the bucket has. Without a `manifest`, it then has nothing.
    pub is_reconciled: bool,
    /// At most one for each operation.
    pub failures: Vec<Failing>,
}

impl Status {
    /// The bucket has the records that were stable before this time. `None` while a damaged or
    /// missing object makes that untrue.
    pub fn recovery_point_ms(&self, now_ms: i64) -> Option<i64> {
        match self.problem {
            Some(
                Problem::DamagedManifest | Problem::UnwrittenManifest | Problem::DamagedCopy(_),
            ) => None,
            Some(Problem::Missing(_) | Problem::LostObject(_) | Problem::DamagedChunk(_)) => None,
            _ => Some(self.saved_until_ms(now_ms)),
        }
    }

    /// The records that were stable before this time are uploaded.
    pub fn saved_until_ms(&self, now_ms: i64) -> i64 {
        self.unsaved_since_ms.map_or(now_ms, |since_ms| since_ms.min(now_ms))
    }
}

/// An operation whose latest attempts have failed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Failing {
    /// The value of the `operation` label in metrics.
    pub operation: &'static str,
    pub attempts: u32,
    /// The last error.
    pub error: String,
}

/// How the bucket gets a topic's records. It is known before the store responds.
#[derive(Debug, Clone, Copy)]
pub struct Archived {
    pub is_copy: bool,
    pub uploads: bool,
    pub upload_interval_ms: u64,
}

/// The statuses of a node's partitions. Reading one costs no request.
#[derive(Debug, Default)]
pub struct Statuses {
    partitions: RwLock<BTreeMap<TopicPartition, (Fence, Status)>>,
    /// For each replica's task, the latest offset whose object a read has found lost.
    failed_reads: RwLock<BTreeMap<TopicPartition, watch::Sender<Offset>>>,
    /// For each leader, its latest stored tail.
    tails: RwLock<BTreeMap<TopicPartition, watch::Sender<Option<SavedTail>>>>,
    /// The archived topics that have a replica on this node.
    pub topics: RwLock<BTreeMap<TopicId, Archived>>,
    /// The error of the last round of purges, on the active controller.
    pub purge_error: RwLock<Option<String>>,
}

impl Statuses {
    pub fn get(&self, id: TopicPartition) -> Option<Status> {
        self.partitions.read().get(&id).map(|(_, status)| status.clone())
    }

    pub fn all(&self) -> Vec<(TopicPartition, Status)> {
        self.partitions.read().iter().map(|(id, (_, status))| (*id, status.clone())).collect()
    }

    pub fn set(&self, id: TopicPartition, leader: Fence, status: Status) {
        self.partitions.write().insert(id, (leader, status));
    }

    /// Notifies the replica's task that the object of `offset` is damaged, missing or unlisted.
    pub fn report_failed_read(&self, id: TopicPartition, offset: Offset) {
        if let Some(task) = self.failed_reads.read().get(&id) {
            task.send_replace(offset);
        }
    }

    pub fn watch_failed_reads(&self, id: TopicPartition) -> watch::Receiver<Offset> {
        let mut all = self.failed_reads.write();
        all.entry(id).or_insert_with(|| watch::Sender::new(Offset::ZERO)).subscribe()
    }

    /// Notifies each leader of the stored tail after its manifest.
    pub fn report_tails(&self, saved: impl Fn(&Manifest) -> Option<SavedTail>) {
        for (id, leader) in self.tails.read().iter() {
            if let Some(tail) = self.get(*id).and_then(|status| saved(&*status.manifest?)) {
                leader.send_if_modified(|known| known.replace(tail) != Some(tail));
            }
        }
    }

    pub fn watch_tail(&self, id: TopicPartition) -> watch::Receiver<Option<SavedTail>> {
        self.tails.write().entry(id).or_default().subscribe()
    }

    /// Forgets the replicas whose tasks have ended.
    pub fn prune(&self) {
        self.failed_reads.write().retain(|_, task| !task.is_closed());
        self.tails.write().retain(|_, leader| !leader.is_closed());
    }

    /// Removes the status of a leadership that has ended, but not that of its successor.
    pub fn remove(&self, id: TopicPartition, leader: Fence) {
        let mut all = self.partitions.write();
        if all.get(&id).is_some_and(|(owner, _)| *owner == leader) {
            all.remove(&id);
        }
    }
}
