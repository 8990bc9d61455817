//! Share groups: members share partitions, and the partitions' leaders track each record.
//!
//! Epochs and target assignments are those of [`managed`](super::managed) groups. A member takes
//! its target immediately, because nothing has to be revoked. The group also lists its share
//! partitions (`partitions`), and has the share coordinator create and delete their state (`work`).
//!
//! State: a group is the fold of its records (`state`). Only timers and [`Jobs`] are not.
//! Invariants:
//! - A partition is assigned only while it is initialized.
//! - The share coordinator receives an operation only after the record that lists it is committed.
//! - A group is deleted only after the state of its share partitions.
//! - Every member has a session timer.
//!
//! References: KIP-932, KIP-1226 (lag).
#![cfg_attr(doc, doc = include_str!("share-groups.md"))]

mod assignor;
mod describe;
mod heartbeat;
pub(super) mod inspect;
mod offsets;
mod partitions;
mod records;
mod request;
mod state;
mod update;
mod work;

pub use partitions::{KEPT_OFFSET, Unfinished};
pub use records::recheck_share_state;
pub use request::{Heartbeat, StartOffset};
pub(super) use state::ShareGroups;
pub(super) use work::{Jobs, Outcome};
pub use work::{StateAction, StateFailure, StateWork};
