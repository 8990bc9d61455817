//! The verified manifests, pages, footers and blocks in memory, and the downloads that will add more.
//!
//! Blocks have three quarters of the capacity and the indexes one, so that neither evicts the other.
//! A block counts from the start of its download until no response refers to it any more.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use bytes::Bytes;
use futures::{
    FutureExt as _,
    channel::oneshot::{self, Receiver, Sender},
    future::Shared,
};
use metrics::Gauge;
use ottla_core::base::{LeaderEpoch, LogLimit, Offset};
use parking_lot::Mutex;
use tokio::time::{Instant, sleep};

use super::{ReadError, leases::Leases};
use crate::tier::{Chunk, Footer, Manifest, ObjectId, Place};

/// How long a failed download is not repeated. Clients retry without a backoff.
pub(super) const BACKOFF: Duration = Duration::from_secs(1);
/// How long a block that a reader will need outranks those that have been read.
pub(super) const UNREAD_LIFETIME: Duration = Duration::from_secs(30);
/// The memory of an entry besides its value.
const ENTRY_BYTES: u64 = 512;
/// One read's manifest, page and footer stay cached at any size, so that its retry makes progress.
const INDEXES_MIN: usize = 4;
/// How often a download checks whether responses have released their blocks.
const CAPACITY_POLL: Duration = Duration::from_millis(5);

pub(super) type Key = (Place, Item);

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Item {
    Manifest,
    /// With the number of its dropped chunks.
    Page(ObjectId, u32),
    Footer(ObjectId),
    /// With its index in the footer.
    Block(ObjectId, usize),
}

#[derive(Debug, Clone)]
pub(super) enum Value {
    Manifest(Head),
    Page(Arc<[Chunk]>),
    /// Without the producer state.
    Footer(Arc<Footer>),
    /// Has its own allocation.
    Block(Bytes),
}

/// The result of loading a manifest.
#[derive(Debug, Clone)]
pub(super) struct Head {
    pub(super) manifest: Option<Arc<Manifest>>,
    pub(super) requested_for: LogState,
    pub(super) loaded_at: Instant,
}

/// A replica's latest leader epoch and local start offset. If either changes, so has the manifest.
pub(super) type LogState = (Option<LeaderEpoch>, Offset);

pub(super) type Outcome = Result<Value, ReadError>;
/// Completes with the outcome of a download.
pub(super) type InFlight = Shared<Receiver<Outcome>>;

/// The duty to download an item, and to pass it to [`Cache::complete`].
#[derive(Debug)]
pub(super) struct Claim {
    key: Key,
    sender: Sender<Outcome>,
    is_read_ahead: bool,
}

/// Entries are evicted in this order.
type Rank = (Instant, u64);

#[derive(Debug)]
struct Entry {
    outcome: Outcome,
    bytes: u64,
    rank: Rank,
    loaded_at: Instant,
    is_read_ahead: bool,
}

impl Entry {
    const fn is_block(&self) -> bool {
        matches!(self.outcome, Ok(Value::Block(_)))
    }

    /// Whether it makes a download unnecessary. A failed read-ahead does not fail a later read.
    fn is_valid(&self, for_read_ahead: bool) -> bool {
        self.outcome.is_ok()
            || self.loaded_at.elapsed() < BACKOFF && (for_read_ahead || !self.is_read_ahead)
    }
}

#[derive(Debug, Default)]
struct Pool {
    order: BTreeMap<Rank, Key>,
    bytes: u64,
}

#[derive(Debug, Default)]
struct State {
    entries: BTreeMap<Key, Entry>,
    in_flight: BTreeMap<Key, InFlight>,
    /// Also holds the failures.
    indexes: Pool,
    blocks: Pool,
    sequence: u64,
}

impl State {
    fn pool(&mut self, is_block: bool) -> &mut Pool {
        if is_block { &mut self.blocks } else { &mut self.indexes }
    }

    fn rank(&mut self, lifetime: Duration) -> Rank {
        self.sequence += 1;
        (Instant::now() + lifetime, self.sequence)
    }

    fn touch(&mut self, key: Key, lifetime: Duration) {
        let rank = self.rank(lifetime);
        let Some(entry) = self.entries.get_mut(&key) else { return };
        let (old, is_block) = (std::mem::replace(&mut entry.rank, rank), entry.is_block());
        let order = &mut self.pool(is_block).order;
        order.remove(&old);
        order.insert(rank, key);
    }

    fn remove(&mut self, key: Key) {
        let Some(entry) = self.entries.remove(&key) else { return };
        let pool = self.pool(entry.is_block());
        pool.order.remove(&entry.rank);
        pool.bytes -= entry.bytes;
    }

    /// Evicts blocks that no response refers to, until at most `target` bytes are left.
    fn evict_blocks(&mut self, target: u64) {
        let (mut left, mut victims) = (self.blocks.bytes, Vec::new());
        for key in self.blocks.order.values() {
            if left <= target {
                break;
            }
            let entry = &self.entries[key];
            if matches!(&entry.outcome, Ok(Value::Block(bytes)) if bytes.is_unique()) {
                left -= entry.bytes;
                victims.push(*key);
            }
        }
        victims.into_iter().for_each(|key| self.remove(key));
    }
}

/// See the module.
#[derive(Debug)]
pub(super) struct Cache {
    state: Mutex<State>,
    capacity: u64,
    /// Downloads queue here for capacity.
    queue: tokio::sync::Mutex<()>,
    gauge: Gauge,
    pub(super) leases: Leases,
    revocations: LogLimit,
}

impl Cache {
    pub(super) fn new(capacity: u64, gauge: Gauge) -> Self {
        let (state, queue, leases, revocations) = Default::default();
        Self { state, capacity, queue, gauge, leases, revocations }
    }

    pub(super) const fn block_capacity(&self) -> u64 {
        self.capacity - self.capacity / 4
    }

    #[cfg(test)]
    pub(super) fn bytes(&self) -> u64 {
        let state = self.state.lock();
        state.indexes.bytes + state.blocks.bytes
    }

    /// The item, or the failure of its recent download.
    pub(super) fn get(&self, key: Key) -> Option<Outcome> {
        let mut state = self.state.lock();
        let outcome = state.entries.get(&key).filter(|it| it.is_valid(false))?.outcome.clone();
        state.touch(key, UNREAD_LIFETIME);
        Some(outcome)
    }

    pub(super) fn in_flight(&self, key: Key) -> Option<InFlight> {
        self.state.lock().in_flight.get(&key).cloned()
    }

    /// Keeps a block for a reader that will need it. Returns whether read-ahead should download it.
    pub(super) fn expect(&self, key: Key) -> bool {
        let mut state = self.state.lock();
        state.touch(key, UNREAD_LIFETIME);
        !state.entries.get(&key).is_some_and(|entry| entry.is_valid(true))
            && !state.in_flight.contains_key(&key)
    }

    /// Makes a block that has been read to its end one of the first to evict.
    pub(super) fn release(&self, key: Key) {
        self.state.lock().touch(key, Duration::ZERO);
    }

    /// Claims `keys` up to the first that is cached or in flight, and returns the first one's
    /// download. A cached manifest can be claimed again.
    pub(super) fn claim(
        &self,
        keys: impl Iterator<Item = Key>,
        is_read_ahead: bool,
    ) -> Option<(InFlight, Vec<Claim>)> {
        let (mut state, mut claims) = (self.state.lock(), Vec::new());
        for key in keys {
            let is_cached = state.entries.get(&key).is_some_and(|it| it.is_valid(is_read_ahead));
            if is_cached && key.1 != Item::Manifest || state.in_flight.contains_key(&key) {
                break;
            }
            let (sender, receiver) = oneshot::channel();
            state.in_flight.insert(key, receiver.shared());
            claims.push(Claim { key, sender, is_read_ahead });
        }
        Some((state.in_flight[&claims.first()?.key].clone(), claims))
    }

    /// Waits for capacity for blocks of `bytes`. The last download to be admitted may exceed it, so
    /// a batch that is larger than the cache can be read.
    pub(super) async fn reserve(&self, bytes: u64) {
        let _turn = self.queue.lock().await;
        while !self.try_reserve(bytes) {
            if !self.leases.revoke_one() {
                sleep(CAPACITY_POLL).await;
            } else if let Some(suppressed) = self.revocations.permits() {
                tracing::warn!(
                    suppressed,
                    "failed a fetch response whose client had stalled, because other reads need \
                     the cache; if clients are only slow, raise ottla.remote.cache.bytes"
                );
            }
        }
    }

    fn try_reserve(&self, bytes: u64) -> bool {
        let mut state = self.state.lock();
        state.evict_blocks(self.block_capacity().saturating_sub(bytes));
        let is_admitted = state.blocks.bytes < self.block_capacity();
        if is_admitted {
            state.blocks.bytes += bytes;
        }
        self.publish(&state);
        is_admitted
    }

    /// Ends a download for which `reserved` bytes were reserved, and wakes its readers.
    pub(super) fn complete(&self, items: Vec<(Claim, Outcome)>, reserved: u64) {
        let sizes: Vec<u64> = items.iter().map(|(_, outcome)| size_bytes(outcome)).collect();
        let mut state = self.state.lock();
        state.blocks.bytes -= reserved;
        for ((Claim { key, sender, is_read_ahead }, outcome), bytes) in items.into_iter().zip(sizes)
        {
            state.in_flight.remove(&key);
            state.remove(key);
            drop(sender.send(outcome.clone()));
            let (rank, loaded_at) = (state.rank(UNREAD_LIFETIME), Instant::now());
            let entry = Entry { outcome, bytes, rank, loaded_at, is_read_ahead };
            let pool = state.pool(entry.is_block());
            pool.order.insert(rank, key);
            pool.bytes += bytes;
            state.entries.insert(key, entry);
        }
        while state.indexes.bytes > self.capacity / 4 && state.indexes.order.len() > INDEXES_MIN {
            let Some((_, &oldest)) = state.indexes.order.first_key_value() else { break };
            state.remove(oldest);
        }
        self.publish(&state);
    }

    fn publish(&self, state: &State) {
        self.gauge.set((state.indexes.bytes + state.blocks.bytes) as f64);
    }
}

fn size_bytes(outcome: &Outcome) -> u64 {
    let bytes = match outcome {
        // Padding and spare capacity make the decoded form larger.
        Ok(Value::Manifest(head)) => head.manifest.as_ref().map_or(0, |it| 2 * it.encode().len()),
        Ok(Value::Page(chunks)) => size_of_val(&**chunks),
        Ok(Value::Footer(footer)) => {
            size_of_val(&*footer.blocks)
                + size_of_val(&*footer.epochs)
                + size_of_val(&*footer.aborted)
        }
        Ok(Value::Block(bytes)) => bytes.len(),
        Err(_) => 0,
    };
    ENTRY_BYTES + bytes as u64
}
