//! Consumer groups: the coordinator assigns the partitions, and each member converges on its own.
//!
//! A change of the members, subscriptions or topics raises the *group epoch*. The next heartbeat
//! computes a *target assignment* for that epoch. Each member then reconciles through its own
//! heartbeats, and takes the target's epoch as its *member epoch* once it has revoked what it lost.
//!
//! State: a group is the fold of its records (`state`). Only timers and [`Environment`] are not.
//! Invariants:
//! - A partition is given to a member only if no other member holds it or is revoking it.
//! - A member learns of an epoch or an assignment only after its record is committed.
//! - One request writes one batch, or nothing if it is rejected.
//! - Every member has a session timer.
//!
//! References: KIP-848, KIP-1082 (client-generated ids), KIP-1099 (member type), KIP-1251
//! (assignment epochs).

mod classic_members;
mod describe;
mod embedded;
mod environment;
mod heartbeat;
pub(super) mod inspect;
pub(super) mod membership;
mod migration;
mod offsets;
mod reconcile;
mod records;
mod request;
pub(super) mod size;
mod state;
mod timeouts;
mod update;

pub(super) use embedded::assigned_by_name;
pub(super) use environment::Environment;
pub(crate) use environment::Settings;
pub(crate) use request::{Heartbeat, Rejection, TopicFilter};
pub(super) use request::{LEAVE_EPOCH, MAX_SUBSCRIBED_TOPICS, is_blank};
pub(super) use state::{
    ConsumerGroups, Counts, GroupEpoch, INITIAL_EPOCH, Progress, STATIC_LEAVE_EPOCH, TargetEpoch,
    count, set,
};
pub(super) use timeouts::Timeout;
pub(super) use update::metadata_hash;
