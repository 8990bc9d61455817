//! Streams groups: the coordinator knows a Kafka Streams application's topology, and assigns its
//! tasks.
//!
//! Epochs and reconciliation work as in consumer groups, with tasks in place of partitions. A
//! heartbeat also configures the topology against the cluster's topics, and returns the internal
//! topics that its handler must create.
//!
//! State: a group is the fold of its records (`state`). Only timers and `transient` are not.
//! Invariants:
//! - A task becomes active on a member only if no other member runs it or is revoking it.
//! - A member receives a task only if no other member of its process has it in any role.
//! - A member learns of an epoch or an assignment only after its record is committed.
//! - One request writes one batch, or nothing if it is rejected.
//! - A group's topology does not change.
//! - Every member has a session timer.
//!
//! References: KIP-1071, KIP-1263 (assignment interval), KIP-1331 (topology descriptions).
#![cfg_attr(doc, doc = include_str!("streams-groups.md"))]

mod assignor;
mod configure;
mod describe;
mod description;
mod heartbeat;
pub(super) mod inspect;
mod offsets;
mod reconcile;
mod records;
mod request;
mod response;
mod size;
mod state;
mod status;
mod timeouts;
mod topology;
mod transient;
mod update;

pub use self::{
    description::DescriptionUpdate,
    heartbeat::HeartbeatResult,
    request::Heartbeat,
    status::report_creation,
    topology::{check_topic_names, requested_topics},
};
pub(super) use self::{state::StreamsGroups, timeouts::Timeout, transient::Transients};
use super::{
    Rejection,
    managed::{Progress, STATIC_LEAVE_EPOCH, TargetEpoch},
};
