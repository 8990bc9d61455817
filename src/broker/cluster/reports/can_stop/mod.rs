//! Whether a node can stop without harming a partition or the metadata quorum. Not a stable Rust API.
//!
//! `survey` collects the facts and `decide` turns them into a [`Verdict`]. Both `ottla node can-stop`
//! and `GET /node/can-stop` use them. A verdict describes one moment and reserves nothing.
//!
//! Differs from Kafka: a DescribeQuorum request carries a [`Request`] as JSON in a private tagged
//! field. The response has the same field, with the verdict as JSON, or empty beside an error code.
//! A response without the field comes from a broker that lacks the extension.
//!
//! The command and the route print these types as JSON, so never rename a field or a kind.

mod decide;
mod survey;
#[cfg(test)]
mod tests;

use std::time::Duration;

use serde::{Deserialize, Serialize};

pub(crate) use self::survey::Reporter;
pub(crate) use self::survey::UnknownNode;
pub use self::survey::{FAULTS_MAX, Fault, NodeHealth, ReplicaFault};

/// The tag of the field, far above those that Kafka assigns.
pub const TAG: i32 = ottla_core::protocol::tags::CAN_STOP;
/// The pause between two checks of a caller that waits.
pub const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// The most partitions that one blocker names.
const LISTED_PARTITIONS_MAX: usize = 20;

#[derive(Debug, Clone, Copy, Default, Serialize, Deserialize)]
pub struct Request {
    pub node: u32,
    /// Checks instead that `node` has recovered from its restart, so that it blocks no other node.
    pub after: bool,
    /// Accepts the blockers that the number of replicas or voters makes unavoidable.
    pub accept_downtime: bool,
    /// Bounds the wait for other nodes. `None` selects the default.
    pub timeout_ms: Option<u32>,
}

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Verdict {
    pub node: u32,
    /// True exactly if there are no `blockers`.
    pub safe: bool,
    /// At most one for each kind and node.
    pub blockers: Vec<Blocker>,
    /// The blockers that [`Request::accept_downtime`] covers.
    pub accepted: Vec<Blocker>,
    /// What could not be checked. Always empty, but the manual lists it in the JSON output.
    pub warnings: Vec<String>,
}

impl Verdict {
    /// Whether waiting cannot change the result.
    #[must_use]
    pub fn is_final(&self) -> bool {
        self.safe || self.blockers.iter().any(|blocker| blocker.permanent)
    }
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Blocker {
    pub kind: Kind,
    /// The node that causes it, if there is one.
    pub node: Option<u32>,
    /// Whether it lasts until the operator changes a topic or the voters.
    pub permanent: bool,
    /// Includes the partitions that are not listed.
    pub partition_count: usize,
    /// The first ones that the caller may describe, as `TOPIC-PARTITION`.
    pub partitions: Vec<String>,
    pub message: String,
    pub next_step: String,
}

/// Blockers are reported in this order.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Kind {
    NoQuorum,
    OnlyReplica,
    NoSpareReplica,
    NoSpareVoter,
    DamagedStore,
    Unresponsive,
    ShuttingDown,
    NotReady,
    VoterDown,
    VoterLagging,
    VotersChanging,
    NodeDown,
    Leaderless,
    Unregistered,
    OfflineReplica,
    DiskFull,
    DamagedReplica,
    CatchingUp,
    Reassigning,
    /// A kind of a later release.
    #[serde(other)]
    Other,
}
