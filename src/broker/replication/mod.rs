//! Partitions: leader state, high watermarks, waiting requests.
//!
//! State: for each replica of this node a [`Partition`], which joins a log with what its role knows,
//! one of two cores without I/O ([`leader`], [`follower`]), and with the requests that wait for it
//! (`waiting`). [`Partitions`] holds all of them and follows the metadata image. What leader and
//! follower say to each other is in [`subscription`] and [`wire`]; `streams` carries it.
//!
//! Invariants:
//! - Batches of one connection are appended in the order in which they arrived.
//! - Appends and flushes run on the threads of the log's directory (`io`), one of each at a time per
//!   partition, and under no lock that an async task takes.
//! - Consumers see nothing at or beyond the high watermark.
//!
//! Must not: propose metadata changes by itself, or decode records.
//!
//! References: KIP-101, KIP-966; Kafka's design, "Replication".

mod acknowledged;
mod alter;
mod bug;
mod deadlines;
pub mod follower;
mod held_requests;
mod internal_log;
pub(crate) mod io;
mod isr_log;
pub mod isr_request;
pub mod leader;
mod manager;
mod metrics;
mod partition;
mod rejections;
pub(crate) mod repair;
pub(crate) mod simulated;
mod space;
mod stages;
mod streams;
pub mod subscription;
mod tail;
mod tail_cache;
#[cfg(test)]
mod tests;
mod throttle;
mod topic_traffic;
mod waiting;
pub mod wire;
pub(crate) mod zone_traffic;

pub use bug::Bug;
pub(crate) use internal_log::InternalLog;
pub(crate) use io::{DirectoryIo, HANG_TIMEOUT};
pub(crate) use manager::Obstacle;
pub(crate) use manager::PartitionsConfig;
pub(crate) use manager::directories::Misplaced;
pub(crate) use manager::log_reports::ResignationCause;
pub use manager::log_reports::log_report;
pub use manager::moves::Move;
pub(crate) use manager::moves::split as split_log_name;
pub(crate) use manager::moves::{MoveError, Stepped};
pub use manager::replacement::Lost;
pub use manager::{OpenError, Partitions};
pub use metrics::Metrics;
pub(crate) use partition::Appended;
pub use partition::{Acks, Carrier, Fetched, Isolation, Lag, Partition, Source};
pub(crate) use partition::{AppendError, FetchError};
pub(crate) use partition::{Offsets, PartitionRead, ReadRequest, Records, TxnGuard, TxnProtocol};
pub(crate) use rejections::Destination;
pub(crate) use space::{SPACE_RETRY, with_space};
pub(crate) use streams::Opener;
pub use throttle::Budget;
pub(crate) use topic_traffic::{RequestCounts, TopicRequest};
pub(crate) use waiting::{FetchWait, Watch};
