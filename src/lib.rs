//! Ottla, a Kafka-compatible, self-managed cluster node.
//!
//! This crate re-exports the core, the client, the broker and the commands under one root.
//! `ARCHITECTURE.md` shows the folders.

pub use ottla_broker::bucket;
pub use ottla_broker::{
    api, cert, cluster, controller, coordinator, group, log, metadata, net, node, observability,
    quorum, replication, transport,
};
pub use ottla_cli as cli;
pub use ottla_client as client;
pub use ottla_core::{base, config, protocol};

// Compiles the manual's Rust example.
#[cfg(doctest)]
#[doc = include_str!("../docs/applications/rust.md")]
struct Manual;
