//! Checks that the documentation's links, config files and commands work.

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
