//! Compatibility with released versions: their data directories and their public surface.
//!
//! `README.md` in this directory explains how to add a release.

mod cluster;
mod commands;
mod data;
mod json_fields;
mod records;
#[rustfmt::skip]
mod rust_paths;
mod snapshot;
mod surface;
#[cfg(test)]
mod upgrade;
