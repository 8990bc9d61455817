//! Ottla, a Kafka-compatible, self-managed cluster node.
//!
//! The [`client`] is the only public Rust API. Depend on `ottla-client` to get it without the node.

pub use ottla_client as client;

// Compiles the manual's Rust example.
#[cfg(doctest)]
#[doc = include_str!("../docs/applications/rust.md")]
struct Manual;
