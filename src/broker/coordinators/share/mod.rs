//! The delivery state of share groups (KIP-932), without I/O.
//!
//! The leader of a topic's partition decides which records each group's members receive. The share
//! coordinator stores the outcomes in `__share_group_state`. Membership belongs to `group`.

mod bug;
pub mod coordinator;
pub mod partition;
pub mod session;
mod state;

pub use bug::Bug;
pub use state::{DeliveryState, ShareKey, StateBatch, StateError, StateOperation, StoredState};
