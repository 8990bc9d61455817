//! Tiered storage: the object store ([`bucket`]), its formats and the archiver ([`tier`]), reads of
//! evicted records ([`tier_reader`]) and restores ([`backup`]).
#![cfg_attr(doc, doc = include_str!("README.md"))]

pub mod backup;
pub mod bucket;
pub mod tier;
pub mod tier_reader;
