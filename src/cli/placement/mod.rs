//! The commands that move replicas between nodes, and their plans.

pub(super) mod assign;
pub(super) mod balance;
pub(super) mod hold_ups;
pub(super) mod leader_zones;
pub(super) mod min_isr;
pub(super) mod pins;
pub(super) mod reassign;
pub(super) mod replication_factor;
pub(super) mod throttle;
pub(super) mod zones;
