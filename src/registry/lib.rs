//! Ottla's Schema Registry, and its HTTP API for records.
//!
//! The registry runs inside a node and reaches the cluster through [`ottla_core::service::Host`].
//! This crate is internal.
#![cfg_attr(doc, doc = include_str!("README.md"))]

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
mod tests;
mod validation;
mod warnings;
