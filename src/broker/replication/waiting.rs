//! Requests that wait for a partition: writes for their acknowledgement, fetches for records.
//!
//! Nothing here polls. A partition wakes exactly the writes that its progress completes. It wakes a
//! fetch once the missing bytes are committed, and records which of the fetch's partitions changed.

use std::{
    collections::VecDeque,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicI64, Ordering},
    },
};

use ottla_core::base::{LeaderEpoch, Offset};
use parking_lot::Mutex;
use tokio::sync::{Notify, oneshot};

use super::{AppendError, Appended, acknowledged::AcknowledgedTail};

/// What a write waits for before it is acknowledged.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Until {
    /// This replica has flushed it.
    Flushed,
    /// Every replica of the ISR holds it.
    Committed,
}

/// Where the outcome of an append goes.
pub(crate) type Reply = oneshot::Sender<Result<Appended, AppendError>>;

#[derive(Debug)]
struct Write {
    end: Offset,
    until: Until,
    outcome: Appended,
    reply: Reply,
}

/// Writes that are appended but not yet to be acknowledged, in the order of their offsets.
#[derive(Debug, Default)]
pub(crate) struct WaitingWrites {
    queue: VecDeque<Write>,
    pub(crate) acknowledged: AcknowledgedTail,
}

impl WaitingWrites {
    /// The writes of a log that was recovered up to `recovered_end`.
    pub(crate) const fn after(recovered_end: Offset) -> Self {
        Self { queue: VecDeque::new(), acknowledged: AcknowledgedTail::recovered(recovered_end) }
    }

    /// Adds a write, which ends at `end`.
    pub(crate) fn push(&mut self, end: Offset, until: Until, outcome: Appended, reply: Reply) {
        if self.queue.len() == self.queue.capacity() {
            // Producers that gave up would otherwise stay for as long as nothing commits.
            self.queue.retain(|write| !write.reply.is_closed());
        }
        // At the back, unless it is a duplicate, which waits for the offset of its original.
        let at = self.queue.partition_point(|write| write.end <= end);
        self.queue.insert(at, Write { end, until, outcome, reply });
    }

    /// Acknowledges all that `flushed` and `committed` cover.
    pub(crate) fn complete(&mut self, flushed: Offset, committed: Offset) {
        let done = |write: &Write| match write.until {
            Until::Flushed => write.end <= flushed,
            Until::Committed => write.end <= committed,
        };
        self.acknowledged.handle_committed(committed);
        // Both kinds of write share the queue, so one that still waits may precede one that is
        // done.
        let reach = flushed.max(committed);
        let mut kept = VecDeque::new();
        while self.queue.front().is_some_and(|write| write.end <= reach) {
            let Some(write) = self.queue.pop_front() else { break };
            if done(&write) {
                if write.end > committed {
                    self.acknowledged.handle_acknowledged(write.outcome.base_offset..write.end);
                }
                drop(write.reply.send(Ok(write.outcome)));
            } else {
                kept.push_front(write);
            }
        }
        // `kept` is in reverse, so this restores the order of the offsets.
        for write in kept {
            self.queue.push_front(write);
        }
    }

    /// Fails all waiting writes. Their outcome is unknown.
    pub(crate) fn fail(&mut self, error: &AppendError) {
        for write in self.queue.drain(..) {
            drop(write.reply.send(Err(error.clone())));
        }
    }
}

/// A fetch that waits for bytes in any of its partitions.
#[derive(Debug, Default)]
pub struct FetchWait {
    missing_bytes: AtomicI64,
    is_interrupted: AtomicBool,
    ready: Notify,
    changes: Mutex<Changes>,
}

/// The slots that changed, each once.
#[derive(Debug, Default)]
struct Changes {
    slots: Vec<u32>,
    /// For each slot in `slots`, whether it is still watched.
    by_slot: Vec<Option<bool>>,
}

/// A watched partition has changed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Change {
    pub slot: u32,
    /// False if the change ended the watch.
    pub is_watched: bool,
}

/// A request to report a partition's changes to `wait`, under the number `slot`.
///
/// A watch outlives the request that registered it. It ends with the first change that wakes the
/// fetch, or that finds no fetch waiting, so an abandoned session costs each partition one change.
#[derive(Debug, Clone, Copy)]
pub struct Watch<'a> {
    pub wait: &'a Arc<FetchWait>,
    pub slot: u32,
}

impl FetchWait {
    /// A fetch that misses this many bytes.
    pub fn missing(bytes: i64) -> Arc<Self> {
        Arc::new(Self { missing_bytes: AtomicI64::new(bytes), ..Self::default() })
    }

    /// Waits until the bytes are committed or a partition's state changes. May return early.
    pub async fn ready(&self) {
        self.ready.notified().await;
    }

    /// Restarts the count of missing bytes, before the partitions are read.
    pub fn reset(&self, bytes: i64) {
        self.missing_bytes.store(bytes, Ordering::Relaxed);
    }

    /// Counts bytes that the fetch may read. Returns whether that woke it.
    pub fn handle_bytes(&self, bytes: i64) -> bool {
        let is_enough = self.missing_bytes.fetch_sub(bytes, Ordering::Relaxed) <= bytes;
        if is_enough {
            self.ready.notify_one();
        }
        is_enough
    }

    /// Ends the wait, because the client has sent its next request.
    pub fn interrupt(&self) {
        self.is_interrupted.store(true, Ordering::Relaxed);
        self.ready.notify_one();
    }

    /// Whether [`Self::interrupt`] was called since the last call.
    pub fn take_interrupt(&self) -> bool {
        self.is_interrupted.swap(false, Ordering::Relaxed)
    }

    /// The changes since the last call.
    pub fn take_changes(&self) -> Vec<Change> {
        let Changes { slots, by_slot } = &mut *self.changes.lock();
        let mut changes = Vec::with_capacity(slots.len());
        changes.extend(
            slots.drain(..).filter_map(|slot| {
                Some(Change { slot, is_watched: by_slot[slot as usize].take()? })
            }),
        );
        changes
    }

    /// Discards a change of the partition that `slot` no longer stands for.
    pub fn forget_change(&self, slot: u32) {
        if let Some(change) = self.changes.lock().by_slot.get_mut(slot as usize) {
            *change = None;
        }
    }

    /// Records that `slot` has `bytes` more, or has changed otherwise if that is `None`. Returns
    /// whether it is still watched.
    fn handle_slot(&self, slot: u32, bytes: Option<i64>) -> bool {
        // Under the lock, so that a fetch that is woken finds the change.
        let Changes { slots, by_slot } = &mut *self.changes.lock();
        let is_watched = !self.wake(bytes);
        if by_slot.len() <= slot as usize {
            by_slot.resize(slot as usize + 1, None);
        }
        if by_slot[slot as usize].replace(is_watched).is_none() {
            slots.push(slot);
        }
        is_watched
    }

    fn wake(&self, bytes: Option<i64>) -> bool {
        let Some(bytes) = bytes else {
            self.ready.notify_one();
            return true;
        };
        self.handle_bytes(bytes)
    }
}

/// What a fetch's result depends on, besides the high watermark and the last stable offset.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct FetchState {
    /// `None` if the replica serves no consumers.
    pub(crate) leader_epoch: Option<LeaderEpoch>,
    pub(crate) log_start_offset: Offset,
}

/// The fetches that wait for one partition, or watch it.
#[derive(Debug, Default)]
pub(crate) struct WaitingFetches {
    /// A wait without a slot stays until it is removed.
    waits: Vec<(Arc<FetchWait>, Option<u32>)>,
    state: FetchState,
}

impl WaitingFetches {
    pub(crate) fn is_empty(&self) -> bool {
        self.waits.is_empty()
    }

    pub(crate) fn add(&mut self, wait: Arc<FetchWait>, slot: Option<u32>) {
        self.waits.push((wait, slot));
    }

    pub(crate) fn remove(&mut self, wait: &Arc<FetchWait>, slot: Option<u32>) {
        self.waits.retain(|known| !Arc::ptr_eq(&known.0, wait) || known.1 != slot);
    }

    pub(crate) fn handle_bytes(&mut self, bytes: i64) {
        self.notify(Some(bytes));
    }

    /// Wakes all fetches, however many bytes they miss.
    pub(crate) fn handle_change(&mut self) {
        self.notify(None);
    }

    /// Wakes all fetches if `state` differs from that of the last call.
    pub(crate) fn handle_state(&mut self, state: FetchState) {
        if std::mem::replace(&mut self.state, state) != state {
            self.handle_change();
        }
    }

    fn notify(&mut self, bytes: Option<i64>) {
        self.waits.retain(|(wait, slot)| {
            let Some(slot) = slot else {
                wait.wake(bytes);
                return true;
            };
            wait.handle_slot(*slot, bytes)
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn appended(first: i64) -> Appended {
        Appended {
            base_offset: Offset(first),
            log_append_time_ms: None,
            log_start_offset: Offset(0),
        }
    }

    #[test]
    fn a_write_is_acknowledged_once_what_it_waits_for_has_come() {
        let mut writes = WaitingWrites::default();
        let mut replies = Vec::new();
        for (end, until) in [(5, Until::Committed), (7, Until::Flushed), (9, Until::Committed)] {
            let (reply, outcome) = oneshot::channel();
            writes.push(Offset(end), until, appended(end - 1), reply);
            replies.push(outcome);
        }
        writes.complete(Offset(8), Offset(0));
        assert!(replies[0].try_recv().is_err());
        assert_eq!(replies[1].try_recv().unwrap().unwrap(), appended(6));
        writes.complete(Offset(8), Offset(5));
        assert_eq!(replies[0].try_recv().unwrap().unwrap(), appended(4));
        writes.fail(&AppendError::NotLeader);
        assert!(matches!(replies[2].try_recv().unwrap(), Err(AppendError::NotLeader)));
    }

    #[tokio::test]
    async fn a_fetch_wakes_when_its_bytes_have_come() {
        let fetch = FetchWait::missing(100);
        let mut fetches = WaitingFetches::default();
        fetches.add(Arc::clone(&fetch), None);
        fetches.handle_bytes(60);
        assert!(futures::poll!(Box::pin(fetch.ready())).is_pending());
        fetches.handle_bytes(40);
        fetch.ready().await;
        fetches.remove(&fetch, None);
        fetches.handle_bytes(1_000);
        assert!(futures::poll!(Box::pin(fetch.ready())).is_pending());
    }

    #[test]
    fn a_watch_counts_bytes_until_it_wakes_its_fetch_and_then_ends() {
        let fetch = FetchWait::missing(100);
        let mut fetches = WaitingFetches::default();
        fetches.add(Arc::clone(&fetch), Some(7));
        fetches.handle_bytes(30);
        fetches.handle_bytes(30);
        assert_eq!(fetch.take_changes(), [Change { slot: 7, is_watched: true }]);
        fetches.handle_bytes(40);
        assert!(fetches.is_empty());
        assert_eq!(fetch.take_changes(), [Change { slot: 7, is_watched: false }]);
        assert_eq!(fetch.take_changes(), []);
    }
}
