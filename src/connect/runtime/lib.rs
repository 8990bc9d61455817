//! Ottla's connector worker: Kafka Connect's REST API and model.
//!
//! A worker is a process of its own, and reaches the cluster as any client does. It knows connectors
//! only through the traits of `ottla-connect-api`. This crate is internal.
#![cfg_attr(doc, doc = include_str!("README.md"))]

mod converter;
mod distributed;
mod rest;
mod security;
pub mod settings;
mod task;
mod validate;
pub mod worker;
