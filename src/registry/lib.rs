//! Ottla's Schema Registry, and its HTTP API for records.
//!
//! The registry runs inside a node and reaches the cluster through [`ottla_core::service::Host`].
//! It keeps its state in the `_schemas` topic. This crate is internal.

mod api;
pub mod catalog;
mod charge;
mod connect;
mod error;
mod records;
pub mod service;
pub mod state;
mod store;
#[cfg(test)]
mod testing;
mod validation;
mod warnings;
