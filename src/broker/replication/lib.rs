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
#![cfg_attr(doc, doc = include_str!("README.md"))]

mod acknowledged;
mod alter;
mod bug;
mod deadlines;
pub mod follower;
pub mod health;
mod held_requests;
mod internal_log;
pub mod io;
mod isr_log;
pub mod isr_request;
pub mod leader;
mod manager;
mod metrics;
mod partition;
mod rejections;
pub mod repair;
pub mod simulated;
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
pub mod zone_traffic;

pub use bug::Bug;
pub use internal_log::InternalLog;
pub use io::{DirectoryIo, HANG_TIMEOUT};
pub(crate) use manager::Obstacle;
pub use manager::{
    OpenError, Partitions, PartitionsConfig,
    directories::Misplaced,
    log_reports::log_report,
    moves::{Move, MoveError, Stepped, split as split_log_name},
    replacement::Lost,
};
pub use metrics::Metrics;
pub use partition::{
    Acks, AppendError, Appended, Carrier, FetchError, Fetched, Isolation, Lag, Offsets, Partition,
    PartitionRead, ReadRequest, Records, ReplicaState, ReplicaStorage, Source, TxnGuard,
    TxnProtocol,
};
pub use rejections::Destination;
pub use space::{SPACE_RETRY, with_space};
pub use streams::Opener;
pub use throttle::Budget;
pub use topic_traffic::{RequestCounts, TopicRequest};
pub use waiting::{FetchWait, Watch};
