//! The in-process test harness: whole nodes on loopback, started by [`TestCluster`].

#![allow(dead_code, unused_imports, reason = "each test binary uses only part of the harness")]

mod cluster;
mod gate;
mod machine;
mod node;
mod port;
mod resolver;
mod runtimes;
pub(crate) mod secure;
mod wait;
mod wire;

pub(crate) use cluster::{
    CONTROLLER_ONLY, DEFAULT_REPLICATION, FAILURE_DETECTOR, TestCluster, serve, serve_with,
};
pub(crate) use gate::Gate;
pub(crate) use machine::Machine;
pub(crate) use node::{StartingNode, TestNode, record, voters};
pub(crate) use runtimes::WORKERS;
pub(crate) use wait::{LONG, eventually};
pub(crate) use wire::{call, frame, receive};
