//! Finds damage in a log, records it and repairs it.
#![cfg_attr(doc, doc = include_str!("verification.md"))]

pub(super) mod audit;
pub(super) mod damage;
pub(super) mod derived;
pub(super) mod fault;
pub(super) mod fresh;
pub(super) mod inspect;
pub(super) mod intact;
pub(super) mod manifest;
pub(super) mod offline;
pub(super) mod order;
pub(super) mod patch;
pub(super) mod quarantine;
pub(super) mod repair_source;
pub(super) mod scrub;
pub(super) mod small_files;
pub(super) mod summary;
pub(super) mod suspect;
pub(super) mod verify;
