//! The formats and decisions of tiered storage. Only `load` does I/O.
//!
//! `docs/internals/tiering.md` describes the design.

mod archiver;
mod backlog;
mod branch;
mod bug;
mod chunk;
mod cipher;
mod codec;
mod edit;
#[cfg(test)]
mod format_tests;
mod garbage;
mod keys;
mod load;
mod manifest;
mod page;
mod policy;
mod replica;
mod rescue;
mod retention;
mod secrets;
#[cfg(test)]
mod simulation;
mod splice;
mod status;
mod verified;

pub(crate) use archiver::{Action, Archiver, Inputs, Outcome, Upload, Wait};
pub(crate) use chunk::{Block, Chunk, ChunkBuilder, Footer, Sealed, Trailer};
pub(crate) use cipher::Key;
pub(crate) use codec::FormatError;
pub(crate) use edit::Shape;
pub(crate) use keys::{Fence, ObjectId, Place, TOPICS};
pub(crate) use load::{
    LoadError, find_chunk, load_blocks, load_end, load_footer, load_manifest, load_page,
    read_manifest,
};
#[cfg(test)]
pub(crate) use manifest::Dropped;
pub(crate) use manifest::{Garbage, Manifest, Part, TopicInfo};
pub(crate) use page::PageRef;
pub(crate) use policy::{Now, Policy, Retention, ScrubPolicy};
pub(crate) use replica::{Replica, Span};
pub(crate) use rescue::Rescue;
pub(crate) use secrets::has_clear_secret;
pub(crate) use status::{Archived, Failing, Leadership, Problem, Status, Statuses};
pub(crate) use verified::{Check, Verified};
