//! The formats and decisions of tiered storage.
//!
//! Only `load`, `rebuild::scan` and `tail::load` do I/O.
//!
//! `docs/internals/tiering.md` describes the design.

mod action;
mod archiver;
mod backlog;
mod backoff;
mod branch;
mod bug;
mod chunk;
mod cipher;
mod codec;
mod edit;
mod follower;
#[cfg(test)]
mod format_tests;
mod garbage;
mod keys;
mod load;
mod manifest;
mod page;
mod policy;
mod read_back;
mod rebuild;
mod replica;
mod retention;
#[cfg(test)]
mod simulation;
mod splice;
mod status;
mod surplus;
mod tail;

pub(crate) use action::{Action, Depth, Inputs, Outcome, Upload, Wait};
pub(crate) use archiver::Archiver;
pub(crate) use backoff::Backoff;
pub(crate) use chunk::{Block, Chunk, ChunkBuilder, Footer, Sealed, Trailer};
pub(crate) use cipher::Key;
pub(crate) use codec::FormatError;
pub(crate) use edit::Shape;
pub(crate) use follower::{Follower, Loss};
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
pub(crate) use rebuild::{Scan, rebuild_without_log};
pub(crate) use replica::{Replica, Span};
pub(crate) use status::{Archived, Failing, Problem, Status, Statuses};
pub(crate) use surplus::Surplus;
pub(crate) use tail::{
    Batcher, LOST_SUFFIX, TAILS, Tail, Tails, is_last_batch, list_batches, load_batch, load_tails,
    retire_batch, writer_of,
};
