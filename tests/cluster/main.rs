//! Whole nodes, standalone and in clusters, running in the test's process over loopback.
//!
//! Run these with `cargo nextest`: the `idle` test measures the memory of its process. Tests in
//! modules named `timed` depend on wall-clock time, and only `scripts/test long` runs them.

mod budgets;
mod cli;
mod client;
#[path = "../common/mod.rs"]
mod common;
mod coordinators;
mod disks;
mod doctor;
mod links;
mod metrics;
mod mirror_host;
mod node;
mod protocol;
mod quorum;
mod registry;
mod remote_store;
mod replicas;
mod security;
mod settings;
mod tiered;
mod topics;
