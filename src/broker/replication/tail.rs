//! The newest batches of a partition that is led here, in the buffers that they came in, so that
//! followers at the tail are sent them without a read.
//!
//! Invariant: what is held is contiguous and ends where the log ends. The memory that it takes is
//! bounded per partition and per node, requests that it keeps from being freed included; a follower
//! that is further behind is served from the log.

use std::{
    collections::VecDeque,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
};

use bytes::Bytes;
use ottla_core::{
    base::Offset,
    config::{BrokerLayers, BudgetConfig},
    protocol::batch::{HEADER_BYTES, Header},
};
use ottla_log::StampedHeader;

use super::{
    Carrier,
    held_requests::HeldRequests,
    tail_cache::{CacheWriter, TailCache, memory_scale},
};

/// The memory that the tails of all partitions of a node may take, at a [`memory_scale`] of 1.
const NODE_UNIT_BYTES: usize = 16 << 20;
/// One partition may take a quarter of the node's memory for tails, and at most this.
const PARTITION_MAX_BYTES: usize = 16 << 20;
/// Up to this size a batch is copied, so that it does not hold the buffer of its request.
const COPY_MAX_BYTES: usize = 4 << 10;
/// A batch that is at least this fraction of its request is charged for all of it. A smaller one needs
/// the budget of [`HeldRequests`], or is copied.
const COPY_MAX_PART: usize = 2;

/// The bytes that a node's tails hold for followers, and its cache for consumers.
#[derive(Debug, Clone)]
pub(super) struct TailMemory {
    used_bytes: Arc<AtomicUsize>,
    max_bytes: usize,
    requests: HeldRequests,
    cache: Arc<TailCache>,
}

impl Default for TailMemory {
    fn default() -> Self {
        Self::new(&BudgetConfig::resolve(BrokerLayers::DEFAULTS))
    }
}

impl TailMemory {
    pub(super) fn new(memory: &BudgetConfig) -> Self {
        Self {
            used_bytes: Arc::default(),
            max_bytes: memory_scale(memory) * NODE_UNIT_BYTES,
            requests: HeldRequests::new(memory_scale(memory) * NODE_UNIT_BYTES / 4),
            cache: Arc::new(TailCache::new(memory)),
        }
    }
}

#[derive(Debug)]
struct Kept {
    base: Offset,
    end: Offset,
    header: Bytes,
    body: Bytes,
    /// The memory that goes with it: its own, or that of its request.
    memory_bytes: usize,
}

impl Kept {
    fn size_bytes(&self) -> usize {
        HEADER_BYTES + self.body.len()
    }
}

/// See the module.
#[derive(Debug)]
pub(super) struct Tail {
    batches: VecDeque<Kept>,
    memory_bytes: usize,
    memory: TailMemory,
    /// Consumers read a batch later than followers, so they have their own copy.
    pub(super) cache: CacheWriter,
}

impl Tail {
    pub(super) fn new(memory: TailMemory) -> Self {
        Self { batches: VecDeque::new(), memory_bytes: 0, cache: memory.cache.writer(), memory }
    }

    /// Adds appended batches, with the headers that they have in the log.
    pub(super) fn push(&mut self, headers: &[StampedHeader], batches: &[Bytes], carrier: &Carrier) {
        let fixed = Bytes::from(headers.concat());
        for (at, (header, batch)) in headers.iter().zip(batches).enumerate() {
            let Ok(parsed) = Header::parse(header) else { return self.clear() };
            let body = batch.slice(HEADER_BYTES..);
            let (body, held_bytes) = if body.len() <= COPY_MAX_BYTES {
                (Bytes::copy_from_slice(&body), body.len())
            } else if body.len() * COPY_MAX_PART < carrier.bytes {
                let held = self.memory.requests.hold(&body, carrier);
                (held.unwrap_or_else(|| Bytes::copy_from_slice(&body)), body.len())
            } else {
                let held_bytes = carrier.bytes.max(body.len());
                (body, held_bytes)
            };
            let header = fixed.slice(at * HEADER_BYTES..(at + 1) * HEADER_BYTES);
            let (base, end) = (parsed.base_offset, parsed.next_offset());
            let memory_bytes = HEADER_BYTES + held_bytes;
            let kept = Kept { base, end, header, body, memory_bytes };
            self.add(memory_bytes);
            self.batches.push_back(kept);
        }
        // Over the node's limit, a partition frees only its own batches, so it needs no other
        // partition's lock. Followers then read those batches from the log.
        while self.memory_bytes > PARTITION_MAX_BYTES.min(self.memory.max_bytes / 4)
            || self.memory_bytes > 0
                && self.memory.used_bytes.load(Ordering::Relaxed) > self.memory.max_bytes
        {
            self.drop_first();
        }
    }

    /// The batches from `from` on, in parts, and their end offset: at most `max_bytes`, or one
    /// batch. `None` if the tail has no batch that starts at `from`.
    pub(super) fn read(&self, from: Offset, max_bytes: usize) -> Option<(Vec<Bytes>, Offset)> {
        let at = self.batches.partition_point(|kept| kept.base < from);
        let mut parts = Vec::new();
        let mut end = from;
        let mut bytes = 0;
        for kept in self.batches.range(at..) {
            if bytes > 0 && bytes + kept.size_bytes() > max_bytes {
                break;
            }
            // The first must continue what the follower holds.
            if bytes == 0 && kept.base != from {
                return None;
            }
            bytes += kept.size_bytes();
            end = kept.end;
            parts.extend([kept.header.clone(), kept.body.clone()]);
        }
        (bytes > 0).then_some((parts, end))
    }

    /// Frees the batches that end at or before `below`.
    pub(super) fn release(&mut self, below: Offset) {
        while self.batches.front().is_some_and(|kept| kept.end <= below) {
            self.drop_first();
        }
    }

    pub(super) fn clear(&mut self) {
        while !self.batches.is_empty() {
            self.drop_first();
        }
    }

    fn drop_first(&mut self) {
        if let Some(kept) = self.batches.pop_front() {
            self.memory_bytes -= kept.memory_bytes;
            self.memory.used_bytes.fetch_sub(kept.memory_bytes, Ordering::Relaxed);
        }
    }

    fn add(&mut self, bytes: usize) {
        self.memory_bytes += bytes;
        self.memory.used_bytes.fetch_add(bytes, Ordering::Relaxed);
    }
}

impl Drop for Tail {
    fn drop(&mut self) {
        self.clear();
    }
}

#[cfg(test)]
mod tests {
    use ottla_core::{
        base::LeaderEpoch,
        protocol::batch::{BatchBuilder, BatchOptions, NewRecord},
    };

    use super::*;

    fn batch(base: i64, value: &[u8]) -> (StampedHeader, Bytes) {
        let mut builder = BatchBuilder::new(BatchOptions::default());
        builder.push(&NewRecord { value: Some(value), ..NewRecord::default() });
        let bytes = builder.build().unwrap().bytes().clone();
        let mut header = Header::parse(&bytes).unwrap();
        let mut fixed = *bytes.first_chunk().unwrap();
        let body_bytes = bytes.len() - HEADER_BYTES;
        header.stamp(&mut fixed, body_bytes, Offset(base), LeaderEpoch(3), None);
        (fixed, bytes)
    }

    fn carrier(bytes: usize) -> Carrier {
        Carrier { bytes, memory: Some(Arc::new(())) }
    }

    fn push(tail: &mut Tail, base: i64, value: &[u8]) -> usize {
        let (header, bytes) = batch(base, value);
        tail.push(&[header], std::slice::from_ref(&bytes), &carrier(bytes.len()));
        bytes.len()
    }

    #[test]
    fn a_small_part_of_a_request_is_copied_only_beyond_the_budget() {
        let (header, bytes) = batch(0, &[0; 2 * COPY_MAX_BYTES]);
        let mut tail = Tail::new(TailMemory::default());
        let mut push = |request_bytes| {
            tail.push(&[header], std::slice::from_ref(&bytes), &carrier(request_bytes));
            let (kept, came) = (&tail.batches.back().unwrap().body, &bytes[HEADER_BYTES..]);
            assert_eq!(kept, came);
            kept.as_ptr() == came.as_ptr()
        };
        assert!(push(bytes.len()));
        assert!(push(10 << 20));
        assert!(!push(10 << 20));
    }

    /// A request that says when it is freed.
    struct Request(Vec<u8>, Arc<AtomicUsize>);

    impl AsRef<[u8]> for Request {
        fn as_ref(&self) -> &[u8] {
            &self.0
        }
    }

    impl Drop for Request {
        fn drop(&mut self) {
            self.1.fetch_sub(self.0.len(), Ordering::Relaxed);
        }
    }

    #[test]
    fn requests_that_are_held_by_a_part_of_them_are_within_the_bound() {
        const REQUEST_BYTES: usize = 1 << 20;
        let (header, _) = batch(0, b"a");
        for part in [1, 2, 3, 8, 15, 17] {
            let mut tail = Tail::new(TailMemory::default());
            let held = Arc::new(AtomicUsize::new(0));
            for _ in 0..100 {
                held.fetch_add(REQUEST_BYTES, Ordering::Relaxed);
                let request = Request(vec![0; REQUEST_BYTES], Arc::clone(&held));
                let batch = Bytes::from_owner(request).slice(..REQUEST_BYTES / part);
                tail.push(&[header], &[batch], &carrier(REQUEST_BYTES));
            }
            let held = held.load(Ordering::Relaxed);
            assert!(held <= PARTITION_MAX_BYTES, "a {part}th of each: {held} bytes");
            assert!(tail.batches.len() > 1);
        }
    }

    #[test]
    fn reads_go_on_where_the_last_one_ended() {
        let mut tail = Tail::new(TailMemory::default());
        let size = push(&mut tail, 5, b"a");
        push(&mut tail, 6, b"b");
        push(&mut tail, 7, b"c");
        let (parts, end) = tail.read(Offset(5), 2 * size).unwrap();
        assert_eq!((parts.len(), end), (4, Offset(7)));
        let first = Header::parse(&parts[0]).unwrap();
        assert_eq!((first.base_offset, first.leader_epoch), (Offset(5), LeaderEpoch(3)));
        // One batch at least, whatever there is room for.
        assert_eq!(tail.read(Offset(7), 1).unwrap().1, Offset(8));
        assert!(tail.read(Offset(8), 100).is_none(), "there is no more");
        assert!(tail.read(Offset(4), 100).is_none(), "that is before it");
        tail.release(Offset(6));
        assert!(tail.read(Offset(5), 100).is_none());
        assert_eq!(tail.read(Offset(6), 100).unwrap().1, Offset(7));
    }

    #[test]
    fn a_partition_and_a_node_hold_no_more_than_their_bounds() {
        let memory = TailMemory::default();
        let large = vec![0; 1 << 20];
        let mut tails: Vec<_> = (0..20).map(|_| Tail::new(memory.clone())).collect();
        for base in 0..6 {
            for tail in &mut tails {
                push(tail, base, &large);
            }
        }
        assert!(memory.used_bytes.load(Ordering::Relaxed) <= 64 << 20);
        for tail in &tails {
            assert!(tail.memory_bytes <= PARTITION_MAX_BYTES);
        }
        // What is held ends where the log ends.
        let held = tails.iter().filter(|tail| tail.read(Offset(5), 1).is_some()).count();
        assert!(held > 10);
        drop(tails);
        assert_eq!(memory.used_bytes.load(Ordering::Relaxed), 0);
    }
}
