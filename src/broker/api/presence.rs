//! Which idempotent producers have a connection to this node. A node that stops can send those here at any
//! moment: see [`forward`](super::forward).

use std::{
    collections::{BTreeMap, btree_map::Entry},
    sync::{
        Arc,
        atomic::{AtomicI64, Ordering},
    },
};

use parking_lot::Mutex;

use crate::base::ProducerId;

/// For each producer, on how many open connections it was the last to write.
#[derive(Debug, Clone, Default)]
pub(super) struct Present(Arc<Mutex<BTreeMap<ProducerId, usize>>>);

impl Present {
    /// For a new connection, to be dropped with it.
    pub(super) fn open(&self) -> Presence {
        Presence { producer: AtomicI64::new(ProducerId::NONE.0), all: self.clone() }
    }

    pub(super) fn contains(&self, producer: ProducerId) -> bool {
        self.0.lock().contains_key(&producer)
    }
}

/// Who wrote last on one connection.
#[derive(Debug)]
pub(super) struct Presence {
    producer: AtomicI64,
    all: Present,
}

impl Presence {
    /// Takes no lock where it is the same as before.
    pub(super) fn set(&self, producer: ProducerId) {
        let former = ProducerId(self.producer.swap(producer.0, Ordering::Relaxed));
        if former == producer {
            return;
        }
        let mut all = self.all.0.lock();
        if let Entry::Occupied(mut connections) = all.entry(former) {
            *connections.get_mut() -= 1;
            if *connections.get() == 0 {
                connections.remove();
            }
        }
        if producer != ProducerId::NONE {
            *all.entry(producer).or_default() += 1;
        }
    }
}

impl Drop for Presence {
    fn drop(&mut self) {
        self.set(ProducerId::NONE);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_producer_is_present_until_its_last_connection_ends() {
        let (present, producer) = (Present::default(), ProducerId(7));
        let (first, second) = (present.open(), present.open());
        for connection in [&first, &first, &second] {
            connection.set(producer);
        }
        drop(first);
        assert!(present.contains(producer));
        drop(second);
        assert!(!present.contains(producer));
    }

    #[test]
    fn a_connection_counts_for_one_producer_however_many_it_names() {
        let present = Present::default();
        let connection = present.open();
        (-1..100).for_each(|id| connection.set(ProducerId(id)));
        assert_eq!(*present.0.lock(), BTreeMap::from([(ProducerId(99), 1)]));
    }
}
