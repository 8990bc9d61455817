//! The contract between the two cores, [`super::Archiver`] and [`super::Follower`], and their driver.
//!
//! The driver calls a core's `next`, performs the action, and passes its [`Outcome`] to `handle`
//! before it calls again. Any action can give [`Outcome::Failed`].

use std::ops::Range;

use bytes::Bytes;
use ottla_core::base::Offset;
use ottla_log::AbortedTxn;

use super::{
    chunk::Chunk,
    keys::ObjectId,
    manifest::Manifest,
    page::PageRef,
    policy::{Now, Policy},
    rebuild::Listed,
    replica::Replica,
};

/// What the driver is to do. `V` is the store's version of an object.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Action<V> {
    /// Gives [`Outcome::Manifest`] or `DamagedManifest`.
    LoadManifest,
    /// Gives [`Outcome::Done`] only if no later leader or generation existed when it started.
    ConfirmLeadership,
    /// Gives [`Outcome::Page`], `Absent` or `Damaged`.
    LoadPage(Box<PageRef>),
    /// Gives [`Outcome::Uploaded`] or `Sparse`.
    Upload(Upload),
    /// Checks these offsets of a chunk. Gives [`Outcome::Done`], `Damaged` or `Throttled`.
    Verify {
        chunk: Box<Chunk>,
        offsets: Range<Offset>,
        depth: Depth,
    },
    PutPage {
        key: String,
        bytes: Bytes,
    },
    /// Writes the manifest if it has this version, or does not exist. Gives [`Outcome::Committed`].
    Commit {
        bytes: Bytes,
        expected: Option<V>,
    },
    /// Finds the aborted transactions that were open at this offset. Gives [`Outcome::Aborts`].
    FindAborts(Offset),
    RaiseStart(Offset),
    /// Keeps compaction from running for as long as [`super::Archiver::is_replacing`].
    PauseCompaction,
    Delete(Vec<String>),
    /// Gives [`Outcome::Done`] if the partition has a chunk, and otherwise `Absent`.
    FindChunk,
    /// Describes every chunk in the partition's directory. Gives [`Outcome::Chunks`].
    ListChunks,
    /// Gives [`Outcome::Done`] if the store accepts writes.
    Probe,
    /// Evicts the segments below this offset. Gives [`Outcome::Done`] if that freed any.
    Evict(Offset),
    /// Requests the leadership. Gives [`Outcome::Done`] if the controller has responded.
    TakeOver,
    /// Has no outcome. The wait may end early.
    Wait(Wait),
}

/// What a verification reads. The first two accept a matching size and stored checksum instead.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Depth {
    /// This finds a chunk that was deleted, truncated or replaced since another replica verified it.
    Footer,
    /// The footer, and the blocks that have the offsets.
    Records,
    /// The same, whatever checksum the store reports.
    Download,
    /// The same, within the node's rate limit for the scrub of evicted records.
    PacedDownload,
}

/// Uploads whole batches from the start of `offsets`: at least one, and about `max_bytes` at most.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Upload {
    pub object: ObjectId,
    pub offsets: Range<Offset>,
    pub max_bytes: u64,
    /// A copy needs neither aborted transactions nor producer state.
    pub is_copy: bool,
    /// Whether to upload nothing if compaction has removed a record of the range.
    pub must_be_dense: bool,
}

/// Lasts until a time, until so many bytes are committed, or until the log start offset moves.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Wait {
    pub until_ms: Option<u64>,
    pub bytes: u64,
}

#[derive(Debug)]
pub enum Outcome<V> {
    Done,
    Manifest(Option<(Box<Manifest>, V)>),
    DamagedManifest(V),
    Page(Vec<Chunk>),
    Chunks(Vec<Listed>),
    Absent,
    Damaged,
    Uploaded(Chunk),
    Sparse,
    Committed(V),
    Aborts(Vec<AbortedTxn>),
    /// A rate limit postpones the action until this time.
    Throttled(u64),
    /// The action had no effect, and never will.
    Failed,
    /// A write may have taken effect or may do so later, or its condition did not hold.
    Unknown,
}

/// The inputs of one decision.
#[derive(Debug, Clone, Copy)]
pub struct Inputs<'a> {
    pub log: &'a Replica,
    pub policy: &'a Policy,
    pub now: Now,
}
