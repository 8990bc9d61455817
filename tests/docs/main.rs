//! Checks that the documentation's links, config files and commands work.

#![expect(clippy::unwrap_used, reason = "a failed unwrap fails the test")]

mod backup;
mod basics;
mod cluster;
mod full_disk;
mod getting_started;
mod links;
mod markdown;
#[expect(dead_code, reason = "the release tests use the rest")]
#[path = "../release/cluster.rs"]
mod process;
mod restart;
mod security;
mod servers;
