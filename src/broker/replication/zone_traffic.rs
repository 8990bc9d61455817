//! Bytes of records by the zone of the peer: a follower, a leader or a consumer.
//!
//! Bytes are counted once per push or fetch response. Only a broker's rack names a zone, so a client
//! cannot add a series. Replication is counted by node and added to the node's zone when the totals
//! are read, so no total falls when a node changes its rack or leaves.

use std::{
    collections::BTreeMap,
    sync::atomic::{
        AtomicU64,
        Ordering::{Acquire, Relaxed, Release},
    },
};

use ottla_core::base::NodeId;
use ottla_metadata::MetadataImage;
use parking_lot::{Mutex, RwLock};

use super::Partitions;

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum PeerZone {
    Named(String),
    /// The peer has no rack.
    Unset,
    /// The client's rack is no broker's, or the node is no longer registered.
    Other,
}

#[derive(Debug, Default)]
pub struct ZoneTraffic {
    pub pushed: NodeBytes,
    pub received: NodeBytes,
    pub fetched: ClientBytes,
}

impl Partitions {
    pub fn zone_traffic(&self) -> &ZoneTraffic {
        &self.shared.metrics.zones
    }
}

/// One direction of replication.
#[derive(Debug, Default)]
pub struct NodeBytes {
    /// The bytes that `totals` does not have yet.
    recent: RwLock<BTreeMap<NodeId, AtomicU64>>,
    totals: Mutex<BTreeMap<PeerZone, u64>>,
}

impl NodeBytes {
    pub(super) fn count(&self, node: NodeId, bytes: u64) {
        if let Some(counter) = self.recent.read().get(&node) {
            counter.fetch_add(bytes, Relaxed);
            return;
        }
        *self.recent.write().entry(node).or_default().get_mut() += bytes;
    }

    pub fn totals(&self, image: &MetadataImage) -> BTreeMap<PeerZone, u64> {
        let mut totals = self.totals.lock();
        for (node, bytes) in self.recent.read().iter() {
            let zone = image.broker(*node).map_or(PeerZone::Other, |broker| {
                let rack = broker.rack.clone().filter(|rack| !rack.is_empty());
                rack.map_or(PeerZone::Unset, PeerZone::Named)
            });
            *totals.entry(zone).or_default() += bytes.swap(0, Relaxed);
        }
        totals.clone()
    }
}

/// Fetches by consumers.
#[derive(Debug, Default)]
pub struct ClientBytes {
    named: RwLock<BTreeMap<String, AtomicU64>>,
    /// The index of the newest image whose racks `named` has.
    index: AtomicU64,
    unset: AtomicU64,
    other: AtomicU64,
}

impl ClientBytes {
    /// `rack` is the client's text, which is empty if it names none.
    pub fn count(&self, image: &MetadataImage, rack: &str, bytes: u64) {
        if rack.is_empty() {
            self.count_without_rack(bytes);
        } else {
            self.add_racks(image);
            self.named.read().get(rack).unwrap_or(&self.other).fetch_add(bytes, Relaxed);
        }
    }

    pub fn count_without_rack(&self, bytes: u64) {
        self.unset.fetch_add(bytes, Relaxed);
    }

    pub fn totals(&self, image: &MetadataImage) -> BTreeMap<PeerZone, u64> {
        self.add_racks(image);
        let named = self.named.read();
        let zones = named.iter().map(|(name, bytes)| (PeerZone::Named(name.clone()), bytes));
        let zones = zones.chain([(PeerZone::Unset, &self.unset), (PeerZone::Other, &self.other)]);
        zones.map(|(zone, bytes)| (zone, bytes.load(Relaxed))).collect()
    }

    /// Reads the brokers once per image, so that a fetch costs the same in a cluster of any size.
    fn add_racks(&self, image: &MetadataImage) {
        if self.index.load(Acquire) >= image.applied_index() {
            return;
        }
        for rack in image.brokers().filter_map(|broker| broker.rack.as_ref()) {
            let is_new = !rack.is_empty() && !self.named.read().contains_key(rack);
            if is_new {
                self.named.write().entry(rack.clone()).or_default();
            }
        }
        self.index.fetch_max(image.applied_index(), Release);
    }
}
