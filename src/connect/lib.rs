//! Ottla's connector worker: Kafka Connect's REST API and model, with native connectors.
//!
//! A worker is a process of its own, and reaches the cluster as any client does. No item of this
//! crate is a stable API. `docs/internals/connect.md` describes the design.

pub mod api;
mod avro_file;
pub mod cdc;
pub mod converter;
pub mod datagen;
pub mod distributed;
mod elasticsearch;
pub mod file;
mod http;
pub mod http_sink;
mod iceberg;
pub mod jdbc;
mod mysql;
pub mod plugins;
pub mod postgres;
mod rest;
pub mod s3;
pub mod security;
pub mod settings;
pub mod task;
pub mod transform;
mod transport;
mod validate;
pub mod worker;
