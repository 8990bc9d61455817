//! Checks that the documentation's links, config files and commands work.

mod cluster;
mod getting_started;
mod links;
mod markdown;
