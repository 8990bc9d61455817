//! Whole nodes that form a cluster, in one process, over loopback.

#![expect(clippy::unwrap_used, reason = "a test that cannot go on ends")]

mod balancer;
mod decommission;
mod directories;
mod figures;
mod formation;
mod groups;
mod leader_epochs;
mod machine;
mod members;
mod nearer_replica;
mod planned_stop;
mod reassign;
mod recovery;
mod replication;
mod suspicion;
mod throttle;
mod topics;
mod unclean_election;
#[path = "../common/wait.rs"]
mod wait;
