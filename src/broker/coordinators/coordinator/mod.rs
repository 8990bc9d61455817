//! Runs coordinators over the partitions of their internal topics.
//!
//! A coordinator's state is the result of replaying one partition's records. A [`Shard`] is a state
//! machine without I/O that takes requests, metadata and the time, and returns [`Effects`]. The
//! [`Pipeline`] batches its records and holds responses until their records are committed; it does
//! no I/O either. The [`Runtime`] runs one task per shard, which replays the partition, appends
//! through a [`ShardLog`], runs the timers and outbound effects, and exits when leadership is lost.
//!
//! Nothing here knows what a record means, and no coordinator imports another.
//!
//! Invariants:
//! - A shard has at most one append in flight. Batches decided meanwhile share the next one.
//! - A response is sent only after every record decided before it is committed, or fails with them.
//! - If the log rejects an append, all later batches fail too and the state is rolled back.
//! - If the outcome of an append is unknown, the shard is reloaded from the log.

mod batches;
mod load;
mod log;
mod pipeline;
mod runtime;
mod shard;
mod task;
mod throttle;

pub use log::{AppendError, BoxFuture, ReadError, ShardLog};
pub(crate) use pipeline::Pipeline;
pub use runtime::{Runtime, Settings, partition_for};
pub use shard::{Effects, Failure, Now, Record, Shard, Source, Token};
pub(crate) use shard::{Outbox, ReplayError};
pub use throttle::{InFlight, WriteThrottle};
