//! Compatibility with released versions: their data directories and their public surface.
//!
//! `README.md` in this directory explains how to add a release.

mod cluster;
mod commands;
mod damage;
mod data;
mod json_fields;
#[cfg(test)]
mod migration;
mod record_schema;
mod records;
mod routes;
mod scenario;
mod servers;
mod snapshot;
mod surface;
mod tiered;
#[cfg(test)]
mod upgrade;
