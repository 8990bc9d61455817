//! The I/O threads of one log directory. A slow disk delays only the jobs of its own directory.

use std::sync::Arc;

use super::Partitions;
use crate::{base::Blocking, log::LogDirectory};

/// Syncs of several files overlap in the file system, so more threads than cores pay off.
const FLUSH_THREADS: usize = 8;
const READ_THREADS: usize = 8;
const BACKGROUND_THREADS: usize = 4;

/// A log directory with its thread pools.
#[derive(Debug)]
pub(crate) struct DirectoryIo {
    pub(super) directory: Arc<LogDirectory>,
    /// Syncs and truncations that an acknowledgement waits for.
    pub(crate) flush: Blocking,
    /// Reads and lookups that may miss the page cache.
    pub(crate) read: Blocking,
    /// Compaction, retention, checkpoints, and loading, creating, moving and deleting logs.
    pub(crate) background: Blocking,
}

impl DirectoryIo {
    /// The pools of the directory at position `index` in `log.dirs`.
    pub(super) fn new(index: usize, directory: Arc<LogDirectory>, like: &Blocking) -> Arc<Self> {
        let pool = |name: &str, threads| like.sibling(&format!("dir{index}-{name}"), threads);
        Arc::new(Self {
            directory,
            flush: pool("flush", FLUSH_THREADS),
            read: pool("read", READ_THREADS),
            background: pool("bg", BACKGROUND_THREADS),
        })
    }
}

impl Partitions {
    /// The thread pools of one of this node's log directories.
    pub(crate) fn io_of(&self, directory: &LogDirectory) -> &Arc<DirectoryIo> {
        let io = self.shared.io.iter().find(|io| std::ptr::eq(&raw const *io.directory, directory));
        io.expect("the directory belongs to this node")
    }
}
