//! Consumer groups: the coordinator assigns the partitions, and each member converges on its own.
//!
//! Epochs and assignments are those of [`managed`](super::managed) groups. A member takes the
//! target's epoch as its *member epoch* once it has revoked what it lost.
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
mod migration;
mod offsets;
mod reconcile;
mod records;
mod request;
mod size;
mod state;
mod timeouts;
mod topic_changes;
mod update;

pub(super) use embedded::assigned_by_name;
pub(super) use environment::Environment;
pub use environment::Settings;
pub use request::{Heartbeat, TopicFilter};
pub(super) use state::ConsumerGroups;
pub(super) use timeouts::Timeout;
