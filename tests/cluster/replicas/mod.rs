//! Replication, leadership and the placement of replicas.

pub(crate) mod balancer;
pub(crate) mod decommission;
pub(crate) mod defaults;
mod differing_files;
pub(crate) mod figures;
pub(crate) mod leader_epochs;
pub(crate) mod nearer_replica;
pub(crate) mod pins;
pub(crate) mod planned_stop;
pub(crate) mod reassign;
pub(crate) mod repair;
pub(crate) mod replication;
mod replication_factor;
mod retention;
pub(crate) mod throttle;
pub(crate) mod unclean_election;
pub(crate) mod zone_traffic;
