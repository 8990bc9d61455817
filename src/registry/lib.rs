//! Ottla's Schema Registry, and its HTTP API for records.
//!
//! The registry runs inside a node and reaches the cluster through [`ottla_core::service::Host`].
//! It keeps its state in the `_schemas` topic. No item of this crate is a stable API.

pub mod api;
pub mod catalog;
mod charge;
pub mod connect;
mod error;
mod records;
pub mod service;
pub mod state;
pub mod store;
#[cfg(test)]
mod testing;
pub mod validation;
mod warnings;
