//! Ottla's cluster links, which mirror topics from Kafka or another Ottla cluster with their offsets.
//!
//! The service runs in every node. It reaches the node through [`ottla_core::link::LinkHost`], and
//! both clusters through the Kafka protocol. This crate is internal.
#![cfg_attr(doc, doc = include_str!("README.md"))]

mod admin;
mod environment;
mod local;
mod mirror;
mod service;
pub mod source;
mod sync;

pub use service::LinkService;
