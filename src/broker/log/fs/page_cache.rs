//! Releases the page cache of logs that no consumer reads.
//!
//! A follower's records are rarely read. Dropping their pages once they are synced leaves the cache to
//! the leaders, and lets the next appends reuse those pages, which costs less than fresh ones.

use std::sync::{
    Arc,
    atomic::{AtomicBool, Ordering},
};

use super::disk::Disk;
use crate::{
    RwLock,
    config::LogConfig,
    integrity::fresh::RecentAppends,
    segment::{Kind, Segment},
};

/// Whether a log keeps its synced records in the page cache.
#[derive(Debug, Default)]
pub struct PageCache {
    is_unread: AtomicBool,
}

impl PageCache {
    /// Sets whether the log stays out of the page cache. The next read turns that off.
    pub fn set_unread(&self, is_unread: bool) {
        self.is_unread.store(is_unread, Ordering::Relaxed);
    }

    pub(crate) fn note_read(&self) {
        // Loaded first, so that concurrent fetches do not all write the same cache line.
        if self.is_unread.load(Ordering::Relaxed) {
            self.set_unread(false);
        }
    }

    /// Drops the pages of `closed` segments, and of the first `active_bytes` of `active`, which are all
    /// synced.
    pub(crate) fn release(
        &self,
        disk: &Disk,
        config: &RwLock<Arc<LogConfig>>,
        closed: &[Arc<Segment>],
        active: &Segment,
        active_bytes: u32,
    ) {
        // Compacted logs keep their pages for the cleaner and for a coordinator that may load them.
        if !self.is_unread.load(Ordering::Relaxed) || config.read().compact {
            return;
        }
        let closed = closed.iter().map(|segment| (&**segment, segment.size_bytes()));
        for (segment, bytes) in closed.chain([(active, active_bytes)]) {
            // The next read may hit the disk, so even recent batches must be verified.
            segment.state.lock().recent = RecentAppends::default();
            // A segment that was removed meanwhile has no pages to drop.
            if let Ok(file) = segment.file(disk, Kind::Log) {
                file.release_cache(u64::from(bytes));
            }
        }
    }
}
