//! Lets batches for followers stay in the buffer of a request that has many partitions.
//!
//! Such a batch keeps the whole request allocated. Each request is therefore charged once, until the
//! tails and the transport have dropped its last batch. Beyond the budget, batches are copied.

use std::{
    any::Any,
    collections::{BTreeMap, btree_map::Entry},
    sync::{Arc, Weak},
};

use bytes::Bytes;
use parking_lot::Mutex;

use super::Carrier;

/// The requests that a node holds. Clones share the budget.
#[derive(Debug, Clone)]
pub(super) struct HeldRequests(Arc<Mutex<State>>);

#[derive(Debug)]
struct State {
    free_bytes: usize,
    /// By the address of [`Carrier::memory`].
    requests: BTreeMap<usize, Request>,
}

#[derive(Debug)]
struct Request {
    bytes: usize,
    parts: usize,
    /// Keeps the address from being reused, but not the reservation from being released.
    _identity: Weak<dyn Any + Send + Sync>,
}

struct Part {
    bytes: Bytes,
    key: usize,
    held: HeldRequests,
}

impl HeldRequests {
    pub(super) fn new(budget_bytes: usize) -> Self {
        Self(Arc::new(Mutex::new(State { free_bytes: budget_bytes, requests: BTreeMap::new() })))
    }

    /// Returns `part` without a copy, if its `carrier` is a client's request and fits in the budget.
    pub(super) fn hold(&self, part: &Bytes, carrier: &Carrier) -> Option<Bytes> {
        let identity = carrier.memory.as_ref()?;
        let key = Arc::as_ptr(identity).addr();
        let mut state = self.0.lock();
        let State { free_bytes, requests } = &mut *state;
        match requests.entry(key) {
            Entry::Occupied(request) => request.into_mut().parts += 1,
            Entry::Vacant(entry) => {
                let bytes = carrier.bytes;
                *free_bytes = free_bytes.checked_sub(bytes)?;
                entry.insert(Request { bytes, parts: 1, _identity: Arc::downgrade(identity) });
            }
        }
        drop(state);
        Some(Bytes::from_owner(Part { bytes: part.clone(), key, held: self.clone() }))
    }
}

impl AsRef<[u8]> for Part {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

impl Drop for Part {
    fn drop(&mut self) {
        let mut state = self.held.0.lock();
        let State { free_bytes, requests } = &mut *state;
        let Entry::Occupied(mut request) = requests.entry(self.key) else { return };
        request.get_mut().parts -= 1;
        if request.get().parts == 0 {
            *free_bytes += request.remove().bytes;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_request_is_charged_once_until_its_last_slice_is_dropped() {
        let (held, part) = (HeldRequests::new(150), Bytes::from(vec![1; 10]));
        let request = || Carrier { bytes: 100, memory: Some(Arc::new(())) };
        let first = request();
        let parts = [(); 3].map(|()| held.hold(&part, &first).unwrap());
        assert_eq!(parts[2].as_ptr(), part.as_ptr());
        let in_flight = parts[1].slice(5..);
        drop((first, parts));
        assert_eq!(held.hold(&part, &request()), None);
        drop(in_flight);
        assert_eq!(held.hold(&part, &request()), Some(part));
    }
}
