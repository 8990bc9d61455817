//! The in-process test harness: whole nodes on loopback, started by [`TestCluster`].

#![allow(dead_code, unused_imports, reason = "each test binary uses only part of the harness")]

mod cluster;
mod machine;
mod node;
mod port;
mod resolver;
pub(crate) mod secure;
mod wait;
mod wire;

pub(crate) use cluster::{FAILURE_DETECTOR, TestCluster, serve, serve_with};
pub(crate) use machine::Machine;
pub(crate) use node::{TestNode, record, voters};
pub(crate) use wait::{LONG, eventually};
pub(crate) use wire::{call, frame, receive};
