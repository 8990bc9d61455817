//! Copies the mirror partitions that this node leads.
//!
//! `machine` and `stopping` decide, without I/O. `driver` connects them to the source and to the
//! local logs. See `src/link/README.md`.

mod batches;
mod bug;
mod compare;
mod driver;
mod machine;
mod stopping;
#[cfg(test)]
mod tests;

pub(crate) use bug::Bug;
pub(crate) use driver::Mirrors;

/// The reason in the status of a partition whose leader has unreadable records.
pub(crate) const DAMAGED: &str = "the local log has damaged records; see `ottla topic damage`. If \
    only the source has them, delete the mirror topic to copy it again";
