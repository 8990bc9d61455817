//! Ottla's connector worker: Kafka Connect's REST API and model, with native connectors.
//!
//! A worker is a process of its own, and reaches the cluster as any client does. No item of this
//! crate is a stable API. `docs/internals/connect.md` describes the design.

pub mod api;
pub mod cdc;
pub mod converter;
pub mod datagen;
pub mod distributed;
pub mod file;
pub mod http_sink;
pub mod jdbc;
pub mod logging;
pub mod plugins;
pub mod postgres;
pub mod process;
mod rest;
pub mod s3;
pub mod security;
pub mod settings;
pub mod task;
pub mod topic_log;
pub mod transform;
mod validate;
pub mod worker;
