//! Tiered storage: the object store ([`bucket`]), its formats and the archiver ([`tier`]), reads of
//! evicted records ([`tier_reader`]) and restores ([`backup`]).
//!
//! The task that uploads needs the replicas, so it is [`crate::tasks::tier_writer`].

pub(crate) mod backup;
pub mod bucket;
pub(crate) mod tier;
pub(crate) mod tier_reader;
