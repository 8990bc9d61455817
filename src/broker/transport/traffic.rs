//! What went over the connections with other nodes, whichever side made them: a leader sends records
//! over the connections of its followers.

use std::collections::BTreeMap;

use ottla_core::base::NodeId;
use parking_lot::Mutex;

use super::{hello::Lane, quic::Connection};

/// A peer, and what connections with it are for.
type Way = (NodeId, Lane);

/// What went over connections.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Traffic {
    /// Bytes of UDP sent.
    pub sent_bytes: u64,
    /// Bytes of UDP received.
    pub received_bytes: u64,
    /// Packets that were sent again.
    pub lost_packets: u64,
}

impl Traffic {
    fn add(&mut self, connection: &Connection) {
        let stats = connection.stats();
        self.sent_bytes += stats.udp_tx.bytes;
        self.received_bytes += stats.udp_rx.bytes;
        self.lost_packets += stats.path.lost_packets;
    }
}

/// The open connections with one peer on one lane.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Open {
    pub(super) connections: u32,
    /// The largest datagram size that one of them has discovered.
    pub(super) mtu_bytes: u16,
}

/// Sums up connections, also those that have ended.
#[derive(Default)]
pub(super) struct Traffics(Mutex<Connections>);

#[derive(Default)]
struct Connections {
    live: Vec<(Way, Connection)>,
    ended: BTreeMap<Way, Traffic>,
}

/// A connection that is in use.
pub(super) struct Counted<'a> {
    traffics: &'a Traffics,
    connection: Connection,
}

impl Traffics {
    pub(super) fn count(&self, node: NodeId, lane: Lane, connection: &Connection) -> Counted<'_> {
        self.0.lock().live.push(((node, lane), connection.clone()));
        Counted { traffics: self, connection: connection.clone() }
    }

    pub(super) fn sums(&self) -> BTreeMap<Way, Traffic> {
        let connections = self.0.lock();
        let mut sums = connections.ended.clone();
        for (way, connection) in &connections.live {
            sums.entry(*way).or_default().add(connection);
        }
        sums
    }

    /// Has an entry for every peer and lane that ever had a connection.
    pub(super) fn open(&self) -> BTreeMap<Way, Open> {
        let connections = self.0.lock();
        let mut ways: BTreeMap<_, _> =
            connections.ended.keys().map(|way| (*way, Open::default())).collect();
        for (way, connection) in &connections.live {
            let open = ways.entry(*way).or_default();
            open.connections += 1;
            open.mtu_bytes = open.mtu_bytes.max(connection.stats().path.current_mtu);
        }
        ways
    }
}

impl Drop for Counted<'_> {
    fn drop(&mut self) {
        let connections = &mut *self.traffics.0.lock();
        let id = self.connection.stable_id();
        let is_this = |(_, live): &(Way, Connection)| live.stable_id() == id;
        if let Some(at) = connections.live.iter().position(is_this) {
            let (way, connection) = connections.live.swap_remove(at);
            connections.ended.entry(way).or_default().add(&connection);
        }
    }
}

#[cfg(test)]
impl Traffics {
    pub(super) fn connections(&self) -> Vec<Connection> {
        self.0.lock().live.iter().map(|(_, connection)| connection.clone()).collect()
    }
}
