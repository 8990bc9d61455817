//! The cached blocks that responses refer to.
//!
//! A client that does not receive its response must not keep other reads from the cache. Responses
//! shrink as more of the cache is leased, and a download that lacks capacity revokes a stalled lease.
//! That response then fails, which closes its connection.

use std::{
    collections::BTreeMap,
    sync::{Arc, Weak},
    time::Duration,
};

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::time::Instant;

/// A lease is stalled if none of its bytes were read for this long.
pub(super) const IDLE_MAX: Duration = Duration::from_secs(5);
/// It is also stalled at this age, which is the default request timeout of Kafka's clients.
pub(super) const AGE_MAX: Duration = Duration::from_secs(30);

#[derive(Debug)]
struct Held {
    /// Empty once it is revoked.
    parts: Vec<Bytes>,
    stalls_at: Instant,
}

#[derive(Debug, Default)]
struct State {
    /// With their sizes.
    held: BTreeMap<u64, (Weak<Mutex<Held>>, u64)>,
    bytes: u64,
    last_id: u64,
}

/// All leases of a cache.
#[derive(Debug, Clone, Default)]
pub(super) struct Leases(Arc<Mutex<State>>);

/// Parts of blocks, which stay cached until this is dropped or revoked.
#[derive(Debug)]
pub(super) struct Lease {
    held: Arc<Mutex<Held>>,
    started: Instant,
    id: u64,
    leases: Leases,
}

impl State {
    fn remove(&mut self, id: u64) {
        self.bytes -= self.held.remove(&id).map_or(0, |(_, bytes)| bytes);
    }
}

impl Leases {
    pub(super) fn add(&self, parts: Vec<Bytes>) -> Lease {
        let (bytes, started) =
            (parts.iter().map(|it| it.len() as u64).sum::<u64>(), Instant::now());
        let held = Arc::new(Mutex::new(Held { parts, stalls_at: started + IDLE_MAX }));
        let state = &mut *self.0.lock();
        (state.last_id, state.bytes) = (state.last_id + 1, state.bytes + bytes);
        state.held.insert(state.last_id, (Arc::downgrade(&held), bytes));
        Lease { held, started, id: state.last_id, leases: self.clone() }
    }

    pub(super) fn bytes(&self) -> u64 {
        self.0.lock().bytes
    }

    /// Revokes the oldest stalled lease. Returns false if there is none.
    pub(super) fn revoke_one(&self) -> bool {
        let (mut state, now) = (self.0.lock(), Instant::now());
        let mut all = state.held.iter().filter_map(|(id, (held, _))| Some((*id, held.upgrade()?)));
        let Some((id, held)) = all.find(|(_, held)| held.lock().stalls_at <= now) else {
            return false;
        };
        held.lock().parts.clear();
        state.remove(id);
        true
    }
}

impl Lease {
    /// Fills `buffer` from `position` on. Returns `false` if it is revoked or ends earlier.
    pub(super) fn read_at(&self, position: u64, mut buffer: &mut [u8]) -> bool {
        let mut held = self.held.lock();
        held.stalls_at = (Instant::now() + IDLE_MAX).min(self.started + AGE_MAX);
        let mut skip = usize::try_from(position).unwrap_or(usize::MAX);
        for part in &held.parts {
            let rest = part.get(skip..).unwrap_or_default();
            skip = skip.saturating_sub(part.len());
            let (filled, unfilled) = buffer.split_at_mut(rest.len().min(buffer.len()));
            filled.copy_from_slice(&rest[..filled.len()]);
            buffer = unfilled;
        }
        buffer.is_empty()
    }
}

impl Drop for Lease {
    fn drop(&mut self) {
        self.leases.0.lock().remove(self.id);
    }
}
