//! Ottla's SQL server: ksqlDB's dialect and REST API, and ad-hoc queries over topics.
//!
//! A server is a process of its own, and reaches the cluster as any client does. No item of this
//! crate is a stable API. `docs/internals/sql.md` describes the design.

pub mod adhoc;
pub mod aggregates;
pub mod date_pattern;
pub mod encoding;
pub mod engine;
pub mod expression;
pub mod format;
pub mod functions;
pub mod model;
pub mod operators;
pub mod planner;
pub mod rest;
pub mod runtime;
pub mod security;
pub mod server;
pub mod settings;
pub mod syntax;
