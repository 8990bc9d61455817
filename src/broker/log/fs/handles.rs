//! The open files of one log directory: a sharded CLOCK cache, and a budget for files that responses pin.
//!
//! Invariant: the cache and the pins stay within their shares of the open file limit. Eviction only
//! drops the cache's reference, so a file stays open while a reader uses it.
//!
//! A file may be closed with unsynced writes, and reopened for its sync. Linux reports a write error
//! that no sync has seen to the new descriptor (`errseq_sample`), unless it has evicted the inode
//! meanwhile. A sync of the volume still reports it (`mapping_set_error`), but a sync of the file does
//! not, and only verification finds the lost batches then.

use std::sync::{
    Arc,
    atomic::{AtomicUsize, Ordering},
};

use ottla_core::base::{HashMap, Sharded, descriptors};
use parking_lot::Mutex;

use super::dir::File;

/// The most files that one directory caches.
const MAX_CACHED: usize = 1 << 18;
/// The most files that responses pin in one directory.
const MAX_PINS: usize = 4096;
/// The size of the cache of a directory that uses no real descriptors.
const SIMULATED_CACHED: usize = 4096;
const SHARDS: usize = 16;
/// Under a lower open file limit, a cache is too small to be sharded.
const SHARDED_LIMIT_MIN: usize = 4096;
/// One directory caches at most this fraction of the open file limit, plus what client
/// connections lend.
const CACHE_DIVISOR: usize = 16;
/// All directories together cache at most this fraction.
const ALL_CACHES_DIVISOR: usize = 8;
/// Responses pin at most this fraction, in all directories together.
const ALL_PINS_DIVISOR: usize = 32;

/// The number of directories that share the process's open file limit.
static DIRECTORIES: AtomicUsize = AtomicUsize::new(0);

/// A cache key: a segment's number within this process, and which of its files.
pub(crate) type HandleId = (u64, u8);

/// See the module.
pub(crate) struct Handles {
    /// The process's open file limit. `None` for a directory that uses no real descriptors.
    limit: Option<usize>,
    shards: Sharded<Mutex<Shard>>,
    pins: AtomicUsize,
}

#[derive(Default)]
struct Shard {
    slots: Vec<Slot>,
    /// Indexes into `slots`.
    positions: HashMap<HandleId, usize>,
    /// The slot that eviction inspects next.
    hand: usize,
}

struct Slot {
    id: HandleId,
    file: Arc<dyn File>,
    /// Whether it was used since the hand last passed it.
    is_used: bool,
}

/// Permission to keep one file open outside the cache, until it is dropped.
pub(crate) struct Pin(Arc<Handles>);

impl Drop for Pin {
    fn drop(&mut self) {
        self.0.pins.fetch_sub(1, Ordering::Relaxed);
    }
}

impl Handles {
    pub(crate) fn new(limit: Option<u64>) -> Arc<Self> {
        let limit = limit.and_then(|limit| usize::try_from(limit).ok());
        let is_large = limit.is_some_and(|limit| limit >= SHARDED_LIMIT_MIN);
        let shards = Sharded::new(if is_large { SHARDS } else { 1 }, Mutex::default);
        let handles = Arc::new(Self { limit, shards, pins: AtomicUsize::new(0) });
        if limit.is_some() {
            DIRECTORIES.fetch_add(1, Ordering::Relaxed);
            descriptors::register(&handles);
        }
        handles
    }

    pub(crate) fn cached(&self, id: HandleId) -> Option<Arc<dyn File>> {
        let shard = &mut *self.shard(id.0).lock();
        let slot = &mut shard.slots[*shard.positions.get(&id)?];
        slot.is_used = true;
        Some(Arc::clone(&slot.file))
    }

    pub(crate) fn insert(&self, id: HandleId, file: Arc<dyn File>) {
        let capacity = (self.capacity() / self.shards.shards().len()).max(1);
        // Declared before the guard, so that the files close after the lock is released.
        let mut evicted = Vec::new();
        let shard = &mut *self.shard(id.0).lock();
        evicted.extend(shard.remove(id));
        // The capacity can shrink, so one insertion may evict several files.
        while shard.slots.len() >= capacity {
            evicted.extend(shard.evict());
        }
        shard.positions.insert(id, shard.slots.len());
        shard.slots.push(Slot { id, file, is_used: true });
    }

    /// Closes the files of a segment.
    pub(crate) fn remove_segment(&self, segment: u64) {
        let mut shard = self.shard(segment).lock();
        let files = [0, 1, 2, 3].map(|kind| shard.remove((segment, kind)));
        // Closing a deleted file frees its blocks, which can be slow.
        drop(shard);
        drop(files);
    }

    pub(crate) fn len(&self) -> usize {
        self.shards.shards().map(|shard| shard.lock().slots.len()).sum()
    }

    /// `None` if the budget for pinned files is used up.
    pub(crate) fn try_pin(self: &Arc<Self>) -> Option<Pin> {
        let pinned = self.pins.fetch_add(1, Ordering::Relaxed);
        // Created before the check, so that dropping it undoes the increment.
        let pin = Pin(Arc::clone(self));
        let capacity = self.limit.map_or(MAX_PINS, |limit| share(limit / ALL_PINS_DIVISOR));
        (pinned < capacity.clamp(1, MAX_PINS)).then_some(pin)
    }

    /// Frees descriptors after an open failed for lack of them.
    pub(crate) fn release(&self) {
        if self.limit.is_some() {
            // The limit belongs to the process, so any directory's cache may hold the descriptors.
            descriptors::clear_caches();
        } else {
            descriptors::Cache::clear(self);
        }
    }

    fn shard(&self, segment: u64) -> &Mutex<Shard> {
        self.shards.get(segment as usize)
    }

    /// How many files may be cached now.
    fn capacity(&self) -> usize {
        let Some(limit) = self.limit else { return SIMULATED_CACHED };
        let own = share(limit / ALL_CACHES_DIVISOR).min(limit / CACHE_DIVISOR);
        (own + share(descriptors::lent_to_caches(limit))).min(MAX_CACHED)
    }
}

/// One directory's part of descriptors that all directories divide evenly.
fn share(descriptors: usize) -> usize {
    descriptors / DIRECTORIES.load(Ordering::Relaxed).max(1)
}

impl Drop for Handles {
    fn drop(&mut self) {
        if self.limit.is_some() {
            DIRECTORIES.fetch_sub(1, Ordering::Relaxed);
        }
    }
}

impl descriptors::Cache for Handles {
    fn clear(&self) {
        for shard in self.shards.shards() {
            let evicted = std::mem::take(&mut *shard.lock());
            drop(evicted);
        }
    }
}

impl Shard {
    fn remove(&mut self, id: HandleId) -> Option<Arc<dyn File>> {
        let position = self.positions.remove(&id)?;
        let removed = self.slots.swap_remove(position);
        if let Some(moved) = self.slots.get(position) {
            self.positions.insert(moved.id, position);
        }
        Some(removed.file)
    }

    /// Removes the next file that was not used during the hand's last round.
    fn evict(&mut self) -> Option<Arc<dyn File>> {
        // Each step clears a flag, so this ends within two rounds.
        loop {
            self.hand = (self.hand + 1).checked_rem(self.slots.len())?;
            let slot = &mut self.slots[self.hand];
            if !std::mem::take(&mut slot.is_used) {
                let id = slot.id;
                return self.remove(id);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Dir as _, SimDir, fs::dir::Open};

    fn file() -> Arc<dyn File> {
        SimDir::new().open("file", Open::OrCreate).unwrap()
    }

    #[test]
    fn a_high_limit_keeps_the_active_segments_of_many_partitions_open() {
        // High enough for the directories of concurrent tests, which share it.
        let (handles, file) = (Handles::new(Some(1 << 24)), file());
        (0..50_000).for_each(|segment| handles.insert((segment, 0), Arc::clone(&file)));
        handles.remove_segment(7);
        let missing = (0..50_000).filter(|segment| handles.cached((*segment, 0)).is_none());
        assert_eq!(missing.collect::<Vec<_>>(), [7]);
    }

    #[test]
    fn a_file_in_use_outlasts_a_scan_of_others() {
        let (handles, cold, hot) = (Handles::new(None), file(), file());
        for segment in 1..4 * SIMULATED_CACHED as u64 {
            handles.insert((segment, 0), Arc::clone(&cold));
            // The first round of the hand finds every file used.
            match segment.cmp(&(SIMULATED_CACHED as u64 + 1)) {
                std::cmp::Ordering::Less => {}
                std::cmp::Ordering::Equal => handles.insert((0, 0), Arc::clone(&hot)),
                std::cmp::Ordering::Greater => {
                    assert!(Arc::ptr_eq(&handles.cached((0, 0)).unwrap(), &hot));
                }
            }
        }
        assert_eq!(handles.len(), SIMULATED_CACHED);
        assert_eq!(Arc::strong_count(&cold), SIMULATED_CACHED);
    }
}
