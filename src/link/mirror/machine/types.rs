//! The inputs and outputs of a partition's state machine.

use std::{ops::Range, sync::Arc};

use bytes::Bytes;
use ottla_core::{
    base::{Offset, TopicId},
    link::{LocalError, MirrorPosition, OpenTransaction},
    protocol::batch::{Batch, Header},
};

use crate::mirror::{batches::Invalid, compare::Comparison};

/// What the source's metadata reports about the partition.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Route {
    Found {
        topic_id: TopicId,
        leader: Option<(i32, i32)>,
    },
    /// The topic or the partition is not listed.
    Unknown,
    /// The link's addresses lead to the cluster with this ID.
    OtherCluster(Arc<str>),
    Unavailable(Arc<str>),
    /// The link has a new client, which has no metadata yet.
    Pending,
    Paused,
}

/// The source's leader of the partition.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Leader {
    pub(crate) node: i32,
    /// -1 if the source has no leader epochs.
    pub(crate) epoch: i32,
    /// `NONE` if the source has no topic IDs.
    pub(crate) topic_id: TopicId,
}

/// What the partition needs from the source. It stays valid until the machine changes it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Request {
    pub(crate) generation: u64,
    pub(crate) leader: Leader,
    pub(crate) kind: RequestKind,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum RequestKind {
    /// A fetch for the sake of its offsets, which should not wait for records.
    Locate(Offset),
    Fetch {
        offset: Offset,
        max_bytes: i32,
    },
    /// The log start offset and the high watermark, from ListOffsets.
    Bounds,
}

impl RequestKind {
    /// The offset and the size limit of a fetch.
    pub(crate) const fn fetch(self) -> Option<(Offset, i32)> {
        match self {
            Self::Locate(offset) => Some((offset, 1)),
            Self::Fetch { offset, max_bytes } => Some((offset, max_bytes)),
            Self::Bounds => None,
        }
    }
}

#[derive(Debug, Clone)]
pub(crate) enum Response {
    Fetched(Fetched),
    Bounds(Range<Offset>),
    OutOfRange,
    Invalid(Invalid),
    /// Any other error code, as a reason to show.
    Failed(Arc<str>),
}

#[derive(Debug, Clone)]
pub(crate) struct Fetched {
    /// `None` before Fetch v5.
    pub(crate) log_start_offset: Option<Offset>,
    pub(crate) high_watermark: Offset,
    /// From one read of the source's log. Each reaches the requested offset.
    pub(crate) batches: Vec<Batch>,
    /// When the request was sent.
    pub(crate) requested_ms: i64,
    /// The size of the whole response, which any of the batches keeps in memory.
    pub(crate) buffer_bytes: usize,
    /// The source's configs, read after the batches if `Machine::needs_source_cleaning`.
    pub(crate) source_cleaning: Option<Cleaning>,
}

/// The state of the local log.
#[derive(Debug, Clone)]
pub(crate) struct Loaded {
    pub(crate) position: MirrorPosition,
    pub(crate) open: Vec<OpenTransaction>,
    pub(crate) last_batch: Option<Header>,
}

/// How soon the source's cleaner may remove tombstones and markers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Cleaning {
    /// Whether the topic's `cleanup.policy` includes `compact`.
    pub(crate) is_compacted: bool,
    pub(crate) delete_retention_ms: i64,
    /// Whether the retention of a marker starts when its transaction's last batch is removed
    /// (KIP-534). Before Kafka 3.1 it started when the marker was written.
    pub(crate) has_delete_horizons: bool,
}

#[derive(Debug, Clone)]
pub(crate) enum Event {
    Route(Route),
    /// With the mirror topic's configs.
    Response(Request, Response, Cleaning),
    /// The connection to the source's leader failed.
    Disconnected(Arc<str>),
    /// The source's leader is reached over another connection from now on.
    Reverify,
    /// The local leader epoch changed.
    NewEpoch,
    /// An administrator resumed or truncated the partition.
    Retry,
    /// The partition is being promoted. Nothing is copied any more.
    Halt,
    Timer,
    Loaded {
        generation: u64,
        result: Result<Loaded, LocalError>,
    },
    Compared {
        generation: u64,
        result: Result<Comparison, LocalError>,
    },
    Appended {
        end: Offset,
        result: Result<(), LocalError>,
    },
    Deleted(Result<(), LocalError>),
    Truncated {
        generation: u64,
        result: Result<(), Arc<str>>,
    },
}

/// The driver starts effects in order. Each of the first six ends with one event.
#[derive(Debug, Clone)]
pub(crate) enum Effect {
    /// Acquire the local log in its current leader epoch. Later effects use that log.
    Load {
        generation: u64,
    },
    /// Compare these batches with the local ones from `from` on.
    Compare {
        generation: u64,
        from: Offset,
        source: Vec<Batch>,
    },
    Append {
        expected_end: Offset,
        end: Offset,
        batches: Vec<Bytes>,
        records: u64,
    },
    DeleteBefore(Offset),
    /// Request `Change::Truncate`.
    Truncate {
        generation: u64,
        offset: Offset,
    },
    /// Send `Timer` at this time or somewhat later.
    Wake(i64),
    RefreshMetadata,
    Skipped(Range<Offset>),
    /// Log a change that an administrator should know of.
    Warn(String),
}
