//! Bounds the replicated bytes that wait in memory for one log directory's appenders.
//!
//! A replica stream waits briefly for a busy disk. It does not wait for a stalled one, because it also
//! carries partitions of other disks: the follower drops the records and fetches them again later.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicUsize, Ordering},
    },
    time::Duration,
};

use tokio::{sync::Notify, time::timeout};

/// At most the limit of one follower's queue, so that streams wait before that drops records.
const BACKLOG_MAX_BYTES: usize = 8 << 20;
/// A disk counts as stalled if the backlog stays full for this long.
const WAIT_MAX: Duration = Duration::from_millis(200);

/// See the module.
#[derive(Debug, Default)]
pub(crate) struct Backlog {
    bytes: AtomicUsize,
    is_stalled: AtomicBool,
    drained: Notify,
}

impl Backlog {
    pub(crate) fn is_full(&self) -> bool {
        self.bytes.load(Ordering::SeqCst) >= BACKLOG_MAX_BYTES
    }

    /// Waits until more bytes fit. Returns false if the disk is stalled.
    pub(crate) async fn wait_for_capacity(&self) -> bool {
        // Created before the check, because `notify_waiters` wakes only the futures that exist.
        let drained = self.drained.notified();
        if !self.is_full() {
            return true;
        }
        // Once one wait has timed out, later pushes do not wait at all. Otherwise each would delay
        // the stream's other partitions again.
        let has_drained =
            !self.is_stalled.load(Ordering::SeqCst) && timeout(WAIT_MAX, drained).await.is_ok();
        self.is_stalled.store(!has_drained, Ordering::SeqCst);
        has_drained
    }
}

/// One partition's part of a backlog, released on drop.
#[derive(Debug)]
pub(crate) struct BacklogShare {
    backlog: Arc<Backlog>,
    bytes: usize,
}

impl BacklogShare {
    pub(crate) const fn new(backlog: Arc<Backlog>) -> Self {
        Self { backlog, bytes: 0 }
    }

    pub(crate) fn add(&mut self, bytes: usize) {
        self.bytes += bytes;
        self.backlog.bytes.fetch_add(bytes, Ordering::SeqCst);
    }

    pub(crate) fn release(&mut self, bytes: usize) {
        let bytes = bytes.min(self.bytes);
        self.bytes -= bytes;
        let before = self.backlog.bytes.fetch_sub(bytes, Ordering::SeqCst);
        if before >= BACKLOG_MAX_BYTES && before - bytes < BACKLOG_MAX_BYTES {
            self.backlog.is_stalled.store(false, Ordering::SeqCst);
            self.backlog.drained.notify_waiters();
        }
    }
}

impl Drop for BacklogShare {
    fn drop(&mut self) {
        self.release(self.bytes);
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_stream_waits_for_a_busy_disk_but_only_once_for_a_stalled_one() {
        let backlog = Arc::new(Backlog::default());
        let mut share = BacklogShare::new(Arc::clone(&backlog));
        share.add(BACKLOG_MAX_BYTES);
        let (has_capacity, ()) =
            tokio::join!(backlog.wait_for_capacity(), async { share.release(1) });
        assert!(has_capacity);

        share.add(1);
        assert!(!backlog.wait_for_capacity().await);
        assert_eq!(backlog.wait_for_capacity().now_or_never(), Some(false));
        drop(share);
        assert_eq!(backlog.wait_for_capacity().now_or_never(), Some(true));
    }
}
