//! What every module shares: identities and offsets as newtypes, the clock, the pool for blocking
//! I/O, the DNS cache, maps with a replayable order, varints, backoff, rate limits and the calendar.
//!
//! Nothing here knows of Kafka's protocol, of Raft or of file formats.

mod address;
mod backoff;
mod blocking;
pub mod calendar;
mod clock;
pub mod data_dir;
pub mod descriptors;
pub mod dns;
pub mod error_text;
pub mod exit_gate;
mod ids;
pub mod java_regex;
mod log_limit;
pub mod log_targets;
mod panic;
mod pattern;
mod planted;
mod race;
mod rate_limiter;
pub mod reload;
mod runtimes;
mod sharded;
mod shell;
pub mod text;
pub mod varint;

pub use address::host_port;
pub use backoff::Backoff;
pub use blocking::{Blocking, BlockingStopped, FurtherDelay, PoolStall};
pub use blocking::{PoolUsage, lower_thread_priority, run_blocking_inline};
pub use clock::{Clock, SystemClock, TokioClock};
pub use ids::{
    BrokerEpoch, ClusterId, DirectoryId, Epoch, Id, LeaderEpoch, NodeId, Offset, ParseIdError,
    PartitionEpoch, PartitionIndex, ProducerEpoch, ProducerId, TopicId, TopicPartition,
    random_uuid,
};
pub use log_limit::LogLimit;
pub use panic::{Panicked, abort_on_panic, contain_panic};
pub use pattern::{Pattern, PatternError};
pub use planted::Planted;
pub use planted::{CoordinationBug, DamageBug, RegistryBug};
pub use race::race;
pub use rate_limiter::RateLimiter;
pub use runtimes::{Runtimes, Workload};
pub use sharded::Sharded;
pub use shell::shell_word;

/// A hash map whose order is the same in every run: its hasher has no random seed.
///
/// For keys that a remote side chooses freely prefer a `BTreeMap`, which cannot be made to collide.
#[expect(clippy::disallowed_types, reason = "its hasher has no random seed")]
pub type HashMap<K, V> = std::collections::HashMap<K, V, rustc_hash::FxBuildHasher>;

/// A hash set whose order is the same in every run; see [`HashMap`].
#[expect(clippy::disallowed_types, reason = "its hasher has no random seed")]
pub type HashSet<K> = std::collections::HashSet<K, rustc_hash::FxBuildHasher>;
