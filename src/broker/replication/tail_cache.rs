//! Copies of the small batches that this node appended last, for consumers at the tail.
//!
//! A response with many small slices would otherwise take one file read per partition. The cache is
//! a fixed number of byte rings that all partitions share, so its size does not depend on their
//! number, and the oldest batches are evicted whichever partition they belong to. A response holds
//! only a key. It copies the bytes when it is written, and reads the log if they were evicted.
//!
//! Invariant: a key names one leadership of one partition. A leader never truncates its log, so an
//! offset under that key always names the same batch.

use std::{
    collections::VecDeque,
    fmt,
    io::Read as _,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
};

use bytes::Bytes;
use ottla_core::{
    base::{HashMap, Offset},
    config::{BrokerLayers, BudgetConfig},
    protocol::batch::{HEADER_BYTES, Header},
};
use ottla_log::StampedHeader;
use parking_lot::Mutex;

const SHARDS: usize = 16;
/// The size of a shard at a [`memory_scale`] of 1.
const SHARD_UNIT_BYTES: usize = 256 << 10;
/// With this many, a shard's map has 1,024 buckets.
const SHARD_UNIT_BATCHES: usize = 448;
/// Larger batches are sent with `sendfile`, which copies nothing.
const BATCH_MAX_BYTES: usize = 16 << 10;
/// Larger slices are sent with `sendfile` too.
const SLICE_MAX_BYTES: u32 = 64 << 10;
/// How many batches are cached after a fetch at the tail, unless another one follows.
const BATCHES_PER_FETCH: u32 = 1024;

/// The factor by which the tail caches grow with the node: its memory limit in GiB, rounded up to a
/// power of two, and at most 32. An unknown limit counts as 4 GiB.
pub(super) fn memory_scale(memory: &BudgetConfig) -> usize {
    let gib = memory.memory_limit_bytes.map_or(4, |bytes| bytes.unsigned_abs().div_ceil(1 << 30));
    gib.min(32).next_power_of_two() as usize
}

type Shard = Arc<Mutex<Ring>>;

/// The cache of a node.
#[derive(Debug)]
pub(super) struct TailCache {
    shards: [Shard; SHARDS],
    next_key: AtomicUsize,
}

#[derive(Default)]
struct Ring {
    max_bytes: usize,
    max_batches: usize,
    bytes: VecDeque<u8>,
    /// How many bytes were ever evicted: the position of the first one in `bytes`.
    start: u64,
    batches: HashMap<(usize, Offset), Stored>,
    oldest_first: VecDeque<(usize, Offset)>,
}

#[derive(Clone, Copy)]
struct Stored {
    position: u64,
    size_bytes: usize,
    next_offset: Offset,
}

impl Default for TailCache {
    fn default() -> Self {
        Self::new(&BudgetConfig::resolve(BrokerLayers::DEFAULTS))
    }
}

impl TailCache {
    pub(super) fn new(memory: &BudgetConfig) -> Self {
        let scale = memory_scale(memory);
        let max_bytes = memory.cache_bytes(scale * SHARD_UNIT_BYTES).max(BATCH_MAX_BYTES);
        let max_batches = max_bytes.div_ceil(SHARD_UNIT_BYTES) * SHARD_UNIT_BATCHES;
        let shard = |_| Arc::new(Mutex::new(Ring { max_bytes, max_batches, ..Ring::default() }));
        Self { shards: std::array::from_fn(shard), next_key: AtomicUsize::new(0) }
    }

    /// Starts caching for a new leadership.
    pub(super) fn writer(&self) -> CacheWriter {
        let key = self.next_key.fetch_add(1, Ordering::Relaxed);
        let shard = Arc::clone(&self.shards[key % SHARDS]);
        CacheWriter { shard, key, cached_from: None, wanted_batches: 0 }
    }
}

/// Adds one leader's batches to the cache, while consumers read its tail in small slices.
#[derive(Debug)]
pub(super) struct CacheWriter {
    shard: Shard,
    key: usize,
    /// Every batch from this offset on was added.
    cached_from: Option<Offset>,
    wanted_batches: u32,
}

impl CacheWriter {
    /// Handles appended batches, whose headers in the log are `headers`.
    pub(super) fn push(&mut self, headers: &[StampedHeader], batches: &[Bytes]) {
        for (header, batch) in headers.iter().zip(batches) {
            let is_wanted = self.wanted_batches > 0 && batch.len() <= BATCH_MAX_BYTES;
            let Some(parsed) = is_wanted.then(|| Header::parse(header).ok()).flatten() else {
                // A slice is served from the cache only if all its batches are there, so a skipped
                // batch ends the run.
                self.cached_from = None;
                continue;
            };
            self.wanted_batches -= 1;
            self.cached_from.get_or_insert(parsed.base_offset);
            self.shard.lock().push(self.key, &parsed, header, &batch[HEADER_BYTES..]);
        }
    }

    /// A consumer has read everything that it may see.
    pub(super) const fn handle_caught_up(&mut self) {
        self.wanted_batches = BATCHES_PER_FETCH;
    }

    /// A consumer reads `len_bytes` of the active segment, from the batch at `base_offset` on.
    /// Returns the copy, if there is one and the slice is small.
    pub(super) fn read(&mut self, base_offset: Offset, len_bytes: u32) -> Option<CachedBatches> {
        let is_small = len_bytes <= SLICE_MAX_BYTES;
        self.wanted_batches = if is_small { BATCHES_PER_FETCH } else { 0 };
        let is_cached = is_small && self.cached_from.is_some_and(|from| from <= base_offset);
        is_cached.then(|| CachedBatches {
            shard: Arc::clone(&self.shard),
            key: self.key,
            base_offset,
        })
    }
}

/// Consecutive batches that were in the cache when a fetch located them.
#[derive(Debug)]
pub(super) struct CachedBatches {
    shard: Shard,
    key: usize,
    base_offset: Offset,
}

impl CachedBatches {
    /// Whether none was evicted yet. The first one is evicted first.
    pub(super) fn is_present(&self) -> bool {
        self.shard.lock().batches.contains_key(&(self.key, self.base_offset))
    }

    /// Fills `buffer` from `position` within the batches. Returns `false` if any was evicted.
    pub(super) fn read_at(&self, mut position: u64, mut buffer: &mut [u8]) -> bool {
        let ring = self.shard.lock();
        let mut offset = self.base_offset;
        while !buffer.is_empty() {
            let Some(stored) = ring.batches.get(&(self.key, offset)) else { return false };
            let skipped = position.min(stored.size_bytes as u64);
            let length = (stored.size_bytes - skipped as usize).min(buffer.len());
            let (part, rest) = buffer.split_at_mut(length);
            if !ring.read_at(stored.position + skipped, part) {
                return false;
            }
            (position, buffer, offset) = (position - skipped, rest, stored.next_offset);
        }
        true
    }
}

impl Ring {
    fn push(&mut self, key: usize, parsed: &Header, header: &[u8], body: &[u8]) {
        let size_bytes = header.len() + body.len();
        while self.bytes.len() + size_bytes > self.max_bytes
            || self.oldest_first.len() == self.max_batches
        {
            let oldest = self.oldest_first.pop_front().and_then(|key| self.batches.remove(&key));
            let evicted = oldest.expect("a full ring has a batch").size_bytes;
            self.bytes.drain(..evicted);
            self.start += evicted as u64;
        }
        // Grows by doubling, but never beyond the shard's size, which `VecDeque` alone could
        // exceed.
        let capacity = (self.bytes.len() + size_bytes).next_power_of_two().min(self.max_bytes);
        self.bytes.reserve_exact(capacity - self.bytes.len());
        let position = self.start + self.bytes.len() as u64;
        self.bytes.extend(header);
        self.bytes.extend(body);
        let stored = Stored { position, size_bytes, next_offset: parsed.next_offset() };
        self.batches.insert((key, parsed.base_offset), stored);
        self.oldest_first.push_back((key, parsed.base_offset));
    }

    fn read_at(&self, position: u64, buffer: &mut [u8]) -> bool {
        let at = (position - self.start) as usize;
        let (front, back) = self.bytes.as_slices();
        let in_front = at.min(front.len());
        front[in_front..].chain(&back[at - in_front..]).read_exact(buffer).is_ok()
    }
}

impl fmt::Debug for Ring {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Ring").field("bytes", &self.bytes.len()).finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use ottla_core::protocol::batch::{BatchBuilder, BatchOptions, NewRecord};

    use super::*;

    const SHARD_MAX_BYTES: usize = 4 * SHARD_UNIT_BYTES;
    const SHARD_MAX_BATCHES: usize = 4 * SHARD_UNIT_BATCHES;

    #[test]
    fn the_size_follows_the_memory_limit_within_bounds() {
        let cache_mib = |memory_mib: i64| {
            let mut memory = BudgetConfig::resolve(BrokerLayers::DEFAULTS);
            memory.memory_limit_bytes = Some(memory_mib << 20);
            let shard_bytes = TailCache::new(&memory).shards[0].lock().max_bytes;
            (SHARDS * shard_bytes) >> 20
        };
        assert_eq!([256, 3_900, 16_384, 1 << 20].map(cache_mib), [4, 16, 64, 128]);
    }

    fn push(writer: &mut CacheWriter, offset: i64, value_bytes: usize) -> Bytes {
        let options = BatchOptions { base_offset: Offset(offset), ..BatchOptions::default() };
        let mut builder = BatchBuilder::new(options);
        let value = vec![offset as u8; value_bytes];
        builder.push(&NewRecord { value: Some(&value), ..NewRecord::default() });
        let batch = builder.build().unwrap().bytes().clone();
        writer.push(&[*batch.first_chunk().unwrap()], std::slice::from_ref(&batch));
        batch
    }

    #[test]
    fn any_range_of_consecutive_batches_is_read_while_the_ring_wraps() {
        let mut writer = TailCache::default().writer();
        writer.handle_caught_up();
        let mut previous = push(&mut writer, 0, 1);
        let first = writer.read(Offset::ZERO, 1).unwrap();
        for offset in 1..600 {
            let batch = push(&mut writer, offset, 5_000 + offset as usize);
            let both = [&previous[..], &batch[..]].concat();
            let cached = writer.read(Offset(offset - 1), both.len() as u32).unwrap();
            let position = offset as usize * 17 % both.len();
            let mut read = vec![0; both.len() - position];
            assert!(cached.read_at(position as u64, &mut read));
            assert!(read == both[position..], "{offset}");
            previous = batch;
        }
        assert!(!first.read_at(0, &mut [0]), "the first batch was evicted");
        assert_eq!(writer.shard.lock().bytes.capacity(), SHARD_MAX_BYTES);
    }

    #[test]
    fn only_small_batches_that_a_consumer_follows_are_cached() {
        let mut writer = TailCache::default().writer();
        push(&mut writer, 0, 1);
        assert!(writer.read(Offset(0), 100).is_none(), "no consumer had fetched");
        push(&mut writer, 1, 1);
        assert!(writer.read(Offset(1), 100).is_some());
        push(&mut writer, 2, BATCH_MAX_BYTES);
        push(&mut writer, 3, 1);
        assert!(writer.read(Offset(1), 100).is_none() && writer.read(Offset(3), 100).is_some());
        assert!(writer.read(Offset(3), SLICE_MAX_BYTES + 1).is_none());
        push(&mut writer, 4, 1);
        assert!(writer.read(Offset(4), 100).is_none(), "the consumer reads large slices");
        for offset in 5..=5 + i64::from(BATCHES_PER_FETCH) {
            push(&mut writer, offset, 1);
        }
        assert_eq!(writer.cached_from, None, "the consumer is gone");
    }

    #[test]
    fn tiny_batches_are_bounded_by_count_and_leaderships_do_not_share_offsets() {
        let cache = TailCache::default();
        let mut writers: Vec<_> = (0..=SHARDS).map(|_| cache.writer()).collect();
        let [first, .., last] = &mut writers[..] else { unreachable!() };
        first.handle_caught_up();
        let batch = push(first, 0, 1);
        last.handle_caught_up();
        push(last, 0, 9);
        let mut read = vec![0; batch.len()];
        assert!(first.read(Offset(0), 1).unwrap().read_at(0, &mut read) && read == batch);
        for offset in 1..=2 * SHARD_MAX_BATCHES as i64 {
            last.handle_caught_up();
            push(last, offset, 1);
        }
        assert_eq!(first.shard.lock().batches.len(), SHARD_MAX_BATCHES);
    }
}
