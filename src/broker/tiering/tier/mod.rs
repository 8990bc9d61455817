//! The formats and decisions of tiered storage.
//!
//! Only `load`, `rebuild::scan` and `tail::load` do I/O.
//!
//! `src/broker/tiering/README.md` describes the design.

mod action;
mod archiver;
mod backlog;
mod branch;
mod bug;
mod chunk;
mod cipher;
mod codec;
mod edit;
mod follower;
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
mod retry;
mod splice;
mod status;
mod surplus;
mod tail;
#[cfg(test)]
mod tests;

pub use action::{Action, Depth, Inputs, Outcome, Upload, Wait};
pub use archiver::Archiver;
pub(crate) use chunk::Block;
pub use chunk::{Chunk, ChunkBuilder, Footer, Sealed, Trailer};
pub use cipher::Key;
pub use codec::FormatError;
pub use edit::Shape;
pub use follower::{Follower, Loss};
pub use keys::{Fence, ObjectId, Place, TOPICS};
pub(crate) use load::load_end;
pub use load::{
    LoadError, find_chunk, load_blocks, load_footer, load_manifest, load_page, read_manifest,
};
#[cfg(test)]
pub(crate) use manifest::Dropped;
pub(crate) use manifest::Garbage;
pub use manifest::{Manifest, Part, TopicInfo};
pub(crate) use page::PageRef;
pub use policy::{Now, Policy, Retention, ScrubPolicy};
pub use rebuild::Scan;
pub(crate) use rebuild::rebuild_without_log;
pub use replica::{Replica, Span};
pub(crate) use retry::Retry;
pub use status::{Archived, Failing, Problem, Status, Statuses};
pub use surplus::Surplus;
pub(crate) use tail::LOST_SUFFIX;
pub use tail::{
    Batcher, TAILS, Tail, Tails, is_last_batch, list_batches, load_batch, load_tails, retire_batch,
    writer_of,
};
