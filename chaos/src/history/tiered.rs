//! History operations of the tiered workload.

use serde::{Deserialize, Serialize};

use super::{History, Number, Partition, Process, Reading, What};

/// The history's number for the first partition of the transactional topic.
pub(crate) const TRANSACTIONAL: Partition = 1_000;
/// Its number for the only partition of the topic that retains [`RETENTION_BYTES`].
pub(crate) const EXPIRING: Partition = 2_000;
/// Its number for the only partition of the topic that has unclean elections.
pub(crate) const UNCLEAN: Partition = 3_000;
/// The `retention.bytes` of [`EXPIRING`]. Unlike a time, a size does not depend on any clock.
pub(crate) const RETENTION_BYTES: i64 = 8_192;

/// An operation of the tiered workload.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TieredOp {
    pub(crate) event: Event,
    pub(crate) reading: Reading,
    pub(crate) partition: Partition,
    /// The offsets and numbers that a `read_committed` fetch returned. Empty for other events.
    pub(crate) records: Vec<(i64, Number)>,
}

/// A response to a reader, or a fault that the scenario does not list.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Event {
    /// A fetch at `from` returned the operation's records.
    Fetch { from: i64, leader_epoch: i32, is_remote: bool },
    /// A fetch returned `KAFKA_STORAGE_ERROR`.
    StorageError,
    /// A fetch returned `OFFSET_OUT_OF_RANGE`. The operation began before `offset` was listed.
    OutOfRange { offset: i64 },
    /// The leader reported this log start offset.
    LogStart { offset: i64 },
    /// A lookup of a time that is not after the newest record. The last two fields are the timestamps
    /// at `offset - 1` and at `offset`, if the reader could fetch them.
    Lookup { timestamp_ms: i64, offset: Option<i64>, before_ms: Option<i64>, found_ms: Option<i64> },
    /// A replica that was in sync after the operation began, and then missed records, was elected.
    UncleanElection { leader_epoch: i32 },
    /// The store was unavailable to at least one node.
    Outage,
    /// An object was damaged or removed for a while.
    Damage,
}

/// Whether a partition may lose acknowledged records.
pub(crate) const fn is_lossy(partition: Partition) -> bool {
    matches!(partition, EXPIRING | UNCLEAN)
}

pub(crate) const fn is_transactional(partition: Partition) -> bool {
    TRANSACTIONAL <= partition && partition < EXPIRING
}

impl Event {
    /// The operation for an event with records.
    pub(crate) fn with(
        self,
        reading: Reading,
        partition: Partition,
        records: Vec<(i64, Number)>,
    ) -> What {
        What::Tiered(TieredOp { event: self, reading, partition, records })
    }
}

impl History {
    /// Records an event without records that began at `from_us`.
    pub(crate) fn tiered(
        &mut self,
        process: Process,
        partition: Partition,
        from_us: u64,
        event: Event,
    ) {
        self.did_since(process, from_us, event.with(Reading::Along, partition, Vec::new()));
    }
}
