//! Whole nodes, standalone and in clusters, running in the test's process over loopback.
//!
//! Run these with `cargo nextest`: the `idle` test measures the memory of its process. Tests in
//! modules named `timed` depend on wall-clock time, and only `scripts/test long` runs them.

#![expect(clippy::unwrap_used, reason = "a failed unwrap fails the test")]

mod balancer;
mod budgets;
mod cli;
mod client;
mod clocks;
#[path = "../common/mod.rs"]
mod common;
mod config_resources;
mod consumer_groups;
mod decommission;
mod delete_records;
mod directories;
mod doctor;
mod figures;
mod formation;
mod full_disk;
mod groups;
mod idle;
mod kafka_parity;
mod kafka_traps;
mod leader_epochs;
mod links;
mod members;
mod metadata_store;
mod metrics;
mod mirror_host;
mod nearer_replica;
mod network;
mod newest_versions;
mod node;
mod operator_commands;
mod pins;
mod planned_stop;
mod reassign;
mod records;
mod recovery;
mod recreated_topics;
mod registry;
mod remote_store;
mod repair;
mod replication;
mod returning_disk;
mod security;
mod self_bootstrap;
mod settings;
mod share_delivery;
mod share_state;
mod stalls;
mod storage;
mod suspicion;
mod throttle;
mod tiered;
mod topics;
mod transaction_coordinator;
mod transactional_offsets;
mod transactional_records;
mod unclean_election;
