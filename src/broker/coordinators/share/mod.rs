//! The delivery state of share groups (KIP-932), without I/O.
//!
//! The leader of a topic's partition decides which records each group's members receive. The share
//! coordinator stores the outcomes in `__share_group_state`. Membership belongs to `group`.

mod bug;
pub(crate) mod coordinator;
pub(crate) mod partition;
pub(crate) mod session;
mod state;

pub(crate) use bug::Bug;
pub(crate) use state::{
    DeliveryState, ShareKey, StateBatch, StateError, StateOperation, StoredState,
};
