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

mod audit;
pub(crate) mod ballast;
mod buffering;
#[doc(hidden)]
pub mod checkpoint;
mod clean;
mod compact;
mod compaction;
mod config;
mod damage;
mod derived;
mod dir;
mod directory;
mod directory_state;
mod disk;
mod durable;
mod epochs;
mod error;
mod eviction;
mod expiry;
mod export;
mod fault;
mod flush;
mod fresh;
mod handles;
mod header;
mod history;
mod incarnations;
mod index;
mod inspect;
mod intact;
mod inventory;
mod journal;
mod log_start;
mod lookup;
mod manifest;
mod mirror;
mod moves;
mod offline;
mod order;
mod output;
pub(crate) mod ownership;
mod page_cache;
mod partition;
mod patch;
mod positions;
mod producer_budget;
mod producer_owners;
mod producers;
mod quarantine;
mod read;
mod read_only;
mod recovery;
mod repair_source;
mod replay;
mod reserve;
mod response_slice;
mod retrying_dir;
pub(crate) mod root_files;
mod scan;
mod scrub;
mod segment;
mod sim_dir;
mod skipped;
mod small_files;
mod space;
mod spare_buffers;
mod std_dir;
mod summary;
mod suspect;
mod swap;
#[cfg(test)]
mod tests;
mod transactions;
mod truncate;
mod trusted_time;
mod txn_index;
mod uncached;
mod undo;
mod verify;
mod write_buffer;

pub use checkpoint::MetaProperties;
pub(crate) use compact::CompactionPause;
pub use compact::{Compact, Dirtiness};
pub use compaction::{CompactError, Compacted, Compaction, Step};
pub use config::LogConfig;
#[doc(hidden)]
pub use damage::{DamagedRange, LostTail};
#[doc(hidden)]
pub use dir::Capacity;
pub use dir::{Dir, Entry, File, Lock, Open, Space};
#[doc(hidden)]
pub use directory::is_log_name;
pub use directory::{CreateError, LogDirectory, OpenError};
pub(crate) use disk::DiskId;
pub use epochs::EpochStart;
pub use error::{AppendError, Damage, LogError, Operation, StorageError};
pub(crate) use eviction::LocalSegment;
#[doc(hidden)]
pub use eviction::StoredCopy;
pub(crate) use export::{ExportCursor, ExportRequest, Exported};
pub(crate) use header::EndMarker;
#[doc(hidden)]
pub use history::History;
pub(crate) use history::OpenTransactions;
pub(crate) use log_start::checkpoint_log_starts;
pub(crate) use lookup::ReadLimits;
pub(crate) use mirror::MirrorEpochs;
pub use moves::{Copied, CopyError, CopyTurn, SwapError, copy, settle, swap};
#[doc(hidden)]
pub use offline::{Inspection, inspect_files};
pub use partition::{Append, Appended, FileSlice, Log, StampedHeader};
pub(crate) use patch::{LiveRecords, LiveScan, Patch, PatchError};
pub(crate) use producer_budget::Admission;
pub use producers::{ActiveProducer, Origin};
pub use read::TimestampBatch;
pub(crate) use read::{CachedRead, CachedSlice};
pub use recovery::Recovery;
pub(crate) use repair_source::{RepairSource, Surveys};
pub(crate) use reserve::Writer;
pub(crate) use response_slice::ResponseSlice;
pub(crate) use scrub::Scrub;
pub use segment::{AbortedTxn, TimestampOffset};
pub use sim_dir::{SimBackup, SimDir, SimFault, SimOperation};
pub(crate) use spare_buffers::SpareBuffers;
pub use std_dir::StdDir;
#[cfg(test)]
pub(crate) use tests::mirror::truncated as truncated_mirror;
