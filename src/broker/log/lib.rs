//! Partition logs on disk, in Kafka's own format.
//!
//! A partition is a directory of segments: `.log` holds record batches (version 2) as they came,
//! `.index` and `.timeindex` find them, `.txnindex` names aborted transactions, `.snapshot` holds
//! the state of the producers; `leader-epoch-checkpoint` and `partition.metadata` lie beside.
//! Kafka's own tools read all of them.
//!
//! Everything here blocks and nothing starts a thread or reads a clock: callers decide where it
//! runs and say what time it is. All disk access passes the [`Dir`] seam. Records are decoded by
//! compaction, by timestamp lookups and to confirm that a segment has expired.
//!
//! Invariants: a visible batch never changes. Records below [`Log::flushed_offset`] survive a power
//! cut, in their segment or in the directory's `journal`. A directory that failed stays offline.
#![cfg_attr(doc, doc = include_str!("README.md"))]

mod arrivals;
mod cleanup;
mod config;
pub mod directory;
mod epochs;
mod error;
mod fs;
mod integrity;
mod invariants;
mod mirror;
mod partition;
mod producers;
mod read;
mod recovery;
mod remote;
mod segment;
#[cfg(test)]
mod tests;
mod write;

// A thread must not read a lock that it is already reading: the second read waits for any writer
// that has arrived meanwhile (`parking_lot::RwLock`). Tests use a lock that asserts this.
#[cfg(not(test))]
use parking_lot::RwLock;
#[cfg(test)]
use tests::rw_lock::RwLock;

pub use arrivals::{ArrivalTimes, Arrivals};
pub use checkpoint::MetaProperties;
pub use cleanup::{
    compact::{Compact, CompactionPause, Dirtiness},
    compaction::{CompactError, Compacted, Compaction, Step},
};
pub use config::LogConfig;
pub use directory::{
    CreateError, LogDirectory, OpenError, checkpoint,
    inventory::Inventory,
    is_log_name,
    log_start::checkpoint_log_starts,
    moves::{Copied, CopyError, CopyTurn, MovedLogs, SwapError, copy, settle, swap},
    ownership::Ownership,
    reserve::Writer,
    space::Volume,
};
pub use epochs::{EpochStart, LeaderEpochs};
pub use error::{AppendError, Damage, LogError, Operation, StorageError};
pub use fs::{
    dir::{Capacity, Dir, Entry, File, Lock, Open, Space},
    disk::DiskId,
    page_cache::PageCache,
    sim_dir::{SimBackup, SimDir, SimFault, SimOperation},
    std_dir::{StdDir, name_owner},
};
pub use integrity::{
    damage::LostTail,
    offline::inspect_files,
    patch::{LiveRecords, LiveScan, Patch, PatchError},
    repair_source::{RepairSource, Surveys},
    scrub::Scrub,
};
pub use mirror::MirrorEpochs;
pub use partition::{Append, FileSlice, Log, StampedHeader};
pub use producers::{
    ActiveProducer, Origin, log_producers::LogProducers, producer_budget::Admission,
};
pub use read::{CachedRead, CachedSlice};
pub use recovery::{Recovery, Redundancy};
pub use remote::{
    eviction::{EvictedRange, LocalSegment, StoredCopy},
    export::{ExportCursor, ExportRequest, Exported},
    history::{History, OpenTransactions},
    spare_buffers::SpareBuffers,
};
pub use segment::{
    AbortedTxn, TimestampOffset, header::EndMarker, list::SegmentList, lookup::ReadLimits,
    response_slice::ResponseSlice,
};
pub use write::{buffering::Buffering, journal::Journal};
