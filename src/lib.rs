//! Ottla, a Kafka-compatible, self-managed cluster node.
//!
//! This crate holds the command line and re-exports the core, client and broker crates under one
//! root. `ARCHITECTURE.md` shows the folders.

pub mod cli;

#[doc(hidden)]
pub use ottla_broker::bucket;
pub use ottla_broker::{
    api, cert, cluster, controller, coordinator, group, log, metadata, net, node, observability,
    quorum, replication, transport,
};
pub use ottla_client as client;
pub use ottla_core::{base, config, protocol};
use ottla_core::{security, service};

// Compiles the manual's Rust example.
#[cfg(doctest)]
#[doc = include_str!("../docs/applications/rust.md")]
struct Manual;
