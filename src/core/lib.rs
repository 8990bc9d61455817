//! The code that the broker, the client and every service share: identifiers and clocks, Kafka's
//! wire protocol, and configuration.
//!
//! The crate is internal: any item may change.

pub mod base;
pub mod config;
pub mod http;
pub mod kerberos;
pub mod link;
pub mod protocol;
pub mod security;
pub mod service;
pub mod tls;
