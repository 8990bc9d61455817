//! The code that the broker, the client and every service share: identifiers and clocks, Kafka's
//! wire protocol, and configuration.
//!
//! Items marked `#[doc(hidden)]` are public only for Ottla's other crates and may change.

pub mod base;
pub mod config;
pub mod http;
pub mod kerberos;
pub mod link;
pub mod protocol;
pub mod security;
pub mod service;
pub mod tls;
