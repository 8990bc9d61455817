//! Releases the page cache of logs that no consumer reads.
//!
//! A follower's records are rarely read. Dropping their pages once they are synced leaves the cache to
//! the leaders, and lets the next appends reuse those pages, which costs less than fresh ones.

use std::sync::{Arc, atomic::Ordering};

use crate::{
    integrity::fresh::RecentAppends,
    partition::Log,
    segment::{Kind, Segment},
};

impl Log {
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

    /// Compacted logs keep their pages for the cleaner and for a coordinator that may load them.
    pub(crate) fn avoids_page_cache(&self) -> bool {
        self.is_unread.load(Ordering::Relaxed) && !self.config.read().compact
    }

    /// Drops the pages of `closed` segments, and of the first `active_bytes` of `active`, which are all
    /// synced.
    pub(crate) fn release_pages(
        &self,
        closed: &[Arc<Segment>],
        active: &Segment,
        active_bytes: u32,
    ) {
        if !self.avoids_page_cache() {
            return;
        }
        let closed = closed.iter().map(|segment| (&**segment, segment.size_bytes()));
        for (segment, bytes) in closed.chain([(active, active_bytes)]) {
            // The next read may hit the disk, so even recent batches must be verified.
            segment.state.lock().recent = RecentAppends::default();
            // A segment that was removed meanwhile has no pages to drop.
            if let Ok(file) = segment.file(&self.disk, Kind::Log) {
                file.release_cache(u64::from(bytes));
            }
        }
    }
}
