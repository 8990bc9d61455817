//! The I/O threads of one log directory. A slow disk delays only the jobs of its own directory.

use std::{sync::Arc, time::Duration};

use futures::future::join_all;

use super::{Partitions, StallDetector, partition::StartCheckpoints};
use crate::{
    base::Blocking,
    log::{LogDirectory, Space},
};

/// Syncs of several files overlap in the file system, so more threads than cores pay off.
const FLUSH_THREADS: usize = 8;
const READ_THREADS: usize = 8;
const BACKGROUND_THREADS: usize = 4;
/// How long a request or task waits for the free space of a directory.
const SPACE_TIMEOUT: Duration = Duration::from_secs(5);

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
    pub(super) start_checkpoints: StartCheckpoints,
    space_queries: StallDetector,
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
            start_checkpoints: StartCheckpoints::default(),
            space_queries: StallDetector::new(SPACE_TIMEOUT),
        })
    }
}

impl Partitions {
    /// Each log directory with the space on its volume, or `None` if it has failed or does not respond
    /// within [`SPACE_TIMEOUT`].
    pub(crate) async fn spaces(&self) -> Vec<(Arc<LogDirectory>, Option<Space>)> {
        let query = |io: &Arc<DirectoryIo>| {
            let (io, directory) = (Arc::clone(io), Arc::clone(&io.directory));
            async move {
                let space =
                    io.space_queries.try_run(&io.read, move || directory.space().ok()).await;
                (Arc::clone(&io.directory), space.flatten())
            }
        };
        join_all(self.shared.io.iter().map(query)).await
    }

    /// The thread pools of one of this node's log directories.
    pub(crate) fn io_of(&self, directory: &LogDirectory) -> &Arc<DirectoryIo> {
        let io = self.shared.io.iter().find(|io| std::ptr::eq(&raw const *io.directory, directory));
        io.expect("the directory belongs to this node")
    }
}
