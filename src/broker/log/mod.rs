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

mod arrivals;
mod cleanup;
mod config;
pub(crate) mod directory;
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

pub(crate) use arrivals::Arrivals;
pub use checkpoint::MetaProperties;
pub(crate) use cleanup::compact::CompactionPause;
pub(crate) use cleanup::compact::{Compact, Dirtiness};
pub(crate) use cleanup::compaction::{CompactError, Compaction};
pub use cleanup::compaction::{Compacted, Step};
pub use config::LogConfig;
pub(crate) use directory::CreateError;
pub use directory::checkpoint;
pub use directory::is_log_name;
pub(crate) use directory::log_start::checkpoint_log_starts;
pub use directory::moves::{Copied, copy, settle, swap};
pub(crate) use directory::moves::{CopyError, CopyTurn, SwapError};
pub(crate) use directory::reserve::Writer;
pub use directory::{LogDirectory, OpenError};
pub(crate) use epochs::EpochStart;
pub(crate) use error::AppendError;
pub use error::{Damage, LogError, Operation, StorageError};
pub use fs::dir::Capacity;
pub use fs::dir::{Dir, Entry, File, Lock, Open, Space};
pub(crate) use fs::disk::DiskId;
pub use fs::sim_dir::{SimBackup, SimDir, SimFault, SimOperation};
pub use fs::std_dir::StdDir;
pub(crate) use fs::std_dir::name_owner;
pub use integrity::damage::LostTail;
pub use integrity::offline::inspect_files;
pub(crate) use integrity::patch::{LiveRecords, LiveScan, Patch, PatchError};
pub(crate) use integrity::repair_source::{RepairSource, Surveys};
pub(crate) use integrity::scrub::Scrub;
pub(crate) use mirror::MirrorEpochs;
pub use partition::{Append, Log};
pub(crate) use partition::{FileSlice, StampedHeader};
pub(crate) use producers::ActiveProducer;
pub use producers::Origin;
pub(crate) use producers::producer_budget::Admission;
pub(crate) use read::{CachedRead, CachedSlice};
pub use recovery::Recovery;
pub(crate) use recovery::Redundancy;
pub(crate) use remote::eviction::LocalSegment;
pub(crate) use remote::eviction::StoredCopy;
pub(crate) use remote::export::{ExportCursor, ExportRequest, Exported};
pub use remote::history::History;
pub(crate) use remote::history::OpenTransactions;
pub(crate) use remote::spare_buffers::SpareBuffers;
pub(crate) use segment::header::EndMarker;
pub(crate) use segment::lookup::ReadLimits;
pub(crate) use segment::response_slice::ResponseSlice;
pub(crate) use segment::{AbortedTxn, TimestampOffset};
