//! Tiered storage: the object store ([`bucket`]), its formats and the archiver ([`tier`]), reads of
//! evicted records ([`tier_reader`]) and restores ([`backup`]).
//!
//! The task that uploads needs the replicas, so it is `tier_writer` in `ottla-tasks`.

pub mod backup;
pub mod bucket;
pub mod tier;
pub mod tier_reader;
