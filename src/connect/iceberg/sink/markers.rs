//! The repair markers that a task has received for a table that is not open. No I/O.
//!
//! Only a row can create a table, so the markers of a missing one wait here. The group's offsets stay
//! before them. They supersede no record, because only a repair in a table's ledger can be reported as
//! stalled, or discarded.

use std::collections::{BTreeMap, BTreeSet};

use ottla_client::Partition;
use ottla_connect_api::{Marker, Origin, Phase};

/// By topic, those of its latest repair, in their order.
#[derive(Default)]
pub(super) struct WaitingMarkers(BTreeMap<String, Vec<(Origin, Marker)>>);

impl WaitingMarkers {
    /// Without a table, an `End` without its `Begin` leaves no stale row.
    pub(super) fn add(&mut self, origin: Origin, marker: Marker) {
        let markers = self.0.entry(origin.partition.topic.to_string()).or_default();
        if marker.phase == Phase::Begin {
            markers.retain(|(_, earlier)| earlier.id >= marker.id);
        }
        let own = markers.iter().filter(|(own, _)| own.partition == origin.partition);
        let is_next = own.count() == usize::from(marker.phase == Phase::End);
        if is_next && markers.iter().all(|(_, other)| other.id == marker.id) {
            markers.push((origin, marker));
        }
        self.0.retain(|_, markers| !markers.is_empty());
    }

    pub(super) fn has(&self, topic: &str) -> bool {
        self.0.contains_key(topic)
    }

    pub(super) fn topics(&self) -> Vec<String> {
        self.0.keys().cloned().collect()
    }

    /// Whether the partition's current records belong to the waiting repair, or follow it.
    pub(super) fn has_begun(&self, topic: &str, partition: i32) -> bool {
        self.0.get(topic).into_iter().flatten().any(|(origin, marker)| {
            origin.partition.partition == partition || partition >= marker.partitions
        })
    }

    /// Whether every partition has passed its `End`, so that the snapshot had no row.
    pub(super) fn is_complete(&self, topic: &str) -> bool {
        let markers = self.0.get(topic).map_or(&[][..], Vec::as_slice);
        let ends = markers.iter().filter(|(_, marker)| marker.phase == Phase::End);
        let ended = BTreeSet::from_iter(ends.map(|(origin, _)| origin.partition.partition));
        !ended.is_empty()
            && markers.iter().all(|(_, it)| (0..it.partitions).all(|it| ended.contains(&it)))
    }

    pub(super) fn take(&mut self, topic: &str) -> Vec<(Origin, Marker)> {
        self.0.remove(topic).unwrap_or_default()
    }

    pub(super) fn close(&mut self, partitions: &[Partition]) {
        self.0.retain(|_, markers| {
            markers.retain(|(origin, _)| !partitions.contains(&origin.partition));
            !markers.is_empty()
        });
    }
}
