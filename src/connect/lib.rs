//! Ottla's connector worker: Kafka Connect's REST API and model, with native connectors.
//!
//! A worker is a process of its own, and reaches the cluster as any client does. This crate is
//! internal.
#![cfg_attr(doc, doc = include_str!("README.md"))]

mod api;
mod avro_file;
mod cdc;
mod converter;
mod datagen;
mod distributed;
mod elasticsearch;
mod file;
mod http;
mod http_sink;
mod iceberg;
mod jdbc;
mod mysql;
pub mod plugins;
mod postgres;
mod rest;
mod s3;
mod security;
pub mod settings;
mod task;
mod transform;
mod transport;
mod validate;
pub mod worker;
