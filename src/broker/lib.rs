//! The broker and the metadata quorum.
//!
//! `ARCHITECTURE.md` shows the folders, and `tests/architecture` checks their import rules. The crate
//! is internal: any item may change.

pub mod access;
pub mod api;
#[cfg(test)]
mod captured_logs;
mod channels;
pub mod control;
pub mod coordinators;
mod handoff;
mod limits;
pub mod log;
pub mod node;
pub mod observability;
pub mod peers;
pub mod replication;
mod tasks;
pub mod tiering;
