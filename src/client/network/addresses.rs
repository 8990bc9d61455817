//! The order in which a request for any broker tries addresses.

use std::{collections::BTreeSet, sync::Arc};

/// A host and a port.
pub(crate) type Address = (Arc<str>, u16);

#[derive(Debug, Default)]
pub(crate) struct AddressOrder {
    rotations: usize,
    /// The addresses that a later one has beaten since the last rotation. Trying them first would
    /// delay every request.
    overtaken: BTreeSet<Address>,
}

impl AddressOrder {
    /// Moves on to another broker, because the last one may be isolated.
    pub(crate) fn rotate(&mut self) {
        self.rotations = self.rotations.wrapping_add(1);
        self.overtaken.clear();
    }

    /// The distinct addresses of `brokers` and `bootstrap`, in the order of their attempts.
    pub(crate) fn arrange(&self, mut brokers: Vec<Address>, bootstrap: &[Address]) -> Vec<Address> {
        let first = self.rotations % brokers.len().max(1);
        brokers.rotate_left(first);
        brokers.extend_from_slice(bootstrap);
        let mut seen = BTreeSet::new();
        brokers.retain(|address| seen.insert(address.clone()));
        brokers.sort_by_key(|address| self.overtaken.contains(address));
        brokers
    }

    /// Records that `addresses[winner]` connected first.
    pub(crate) fn record_winner(&mut self, addresses: &[Address], winner: usize) {
        self.overtaken.extend(addresses[..winner].iter().cloned());
        self.overtaken.remove(&addresses[winner]);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_overtaken_address_comes_last_until_the_next_rotation() {
        let at = |ports: &[u16]| -> Vec<Address> {
            ports.iter().map(|port| (Arc::from("host"), *port)).collect()
        };
        let arranged = |order: &AddressOrder| order.arrange(at(&[1, 2, 3]), &at(&[1, 4]));
        let mut order = AddressOrder::default();
        assert_eq!(arranged(&order), at(&[1, 2, 3, 4]));
        order.record_winner(&at(&[1, 2, 3, 4]), 1);
        assert_eq!(arranged(&order), at(&[2, 3, 4, 1]));
        order.rotate();
        assert_eq!(arranged(&order), at(&[2, 3, 1, 4]));
    }
}
