//! Ottla's SQL server: ksqlDB's dialect and REST API, and ad-hoc queries over topics.
//!
//! A server is a process of its own, and reaches the cluster as any client does. This crate is
//! internal.
#![cfg_attr(doc, doc = include_str!("README.md"))]

mod adhoc;
mod aggregates;
mod date_pattern;
mod encoding;
mod engine;
mod expression;
mod format;
mod functions;
mod model;
mod operators;
mod planner;
mod rest;
mod runtime;
mod security;
pub mod server;
pub mod settings;
mod syntax;

pub use adhoc::exit_if_child;
