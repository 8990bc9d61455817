//! Where peers may be reached.
//!
//! An advertised address can be wrong, or resolve only on the node that advertises it. The book
//! therefore also keeps every other address at which a peer was found, and the seeds. No entry is
//! trusted: the handshake verifies the peer's identity at each address.

use std::{collections::BTreeMap, net::SocketAddr, time::Duration};

use ottla_core::{base::NodeId, config::Address};
use tokio::time::Instant;

/// The most entries in each table that peers can add to.
const ENTRIES_MAX: usize = 4096;
/// How long an address at which one node responded is skipped as a fallback for other nodes.
const OCCUPANT_TTL: Duration = Duration::from_secs(10);

#[derive(Default)]
pub(super) struct AddressBook {
    /// The other members of the cluster, with their registered addresses.
    pub(super) members: BTreeMap<NodeId, Vec<Address>>,
    /// Any of them may lead to any node.
    pub(super) seeds: Vec<Address>,
    /// The registered addresses of all nodes, members or not.
    learned: BTreeMap<NodeId, Address>,
    /// The seed or other address at which a probe found a node.
    discovered: BTreeMap<NodeId, Address>,
    /// The remote address of the latest connection with a node, in either direction. Those that it
    /// dials from an ephemeral port do not count.
    observed: BTreeMap<NodeId, SocketAddr>,
    /// The node that last presented its certificate at an address, and when.
    occupants: BTreeMap<SocketAddr, (NodeId, Instant)>,
}

impl AddressBook {
    /// The addresses that `node` registered, best first, with those that its live connections
    /// announce in between.
    pub(super) fn advertised(&self, node: NodeId, announced: Vec<Address>) -> Vec<Address> {
        let mut addresses = self.members.get(&node).cloned().unwrap_or_default();
        for address in announced.into_iter().chain(self.learned.get(&node).cloned()) {
            if !addresses.contains(&address) {
                addresses.push(address);
            }
        }
        addresses
    }

    /// The seeds that may lead to `node`. One that another node has registered does not, and would
    /// otherwise get a handshake from every node for every peer that is down. If that registration is
    /// outdated, a probe discovers the node there.
    pub(super) fn seeds_for(&self, node: NodeId) -> Vec<Address> {
        let is_taken =
            |seed: &Address| self.learned.iter().any(|(other, at)| *other != node && at == seed);
        self.seeds.iter().filter(|seed| !is_taken(seed)).cloned().collect()
    }

    pub(super) fn discovered(&self, node: NodeId) -> Option<Address> {
        self.discovered.get(&node).cloned()
    }

    pub(super) fn observed(&self, node: NodeId) -> Option<SocketAddr> {
        self.observed.get(&node).copied()
    }

    /// Whether a node other than `node` recently responded at `remote`.
    pub(super) fn is_occupied(&self, remote: SocketAddr, node: NodeId) -> bool {
        let occupant = self.occupants.get(&remote);
        occupant.is_some_and(|(occupant, at)| *occupant != node && at.elapsed() < OCCUPANT_TTL)
    }

    pub(super) fn learn(&mut self, node: NodeId, address: Address) {
        insert_bounded(&mut self.learned, node, address);
    }

    pub(super) fn record_discovery(&mut self, node: NodeId, address: Address) {
        insert_bounded(&mut self.discovered, node, address);
    }

    /// Records a connection on which `node` passed the whole handshake.
    pub(super) fn record_connection(&mut self, node: NodeId, remote: SocketAddr) {
        insert_bounded(&mut self.observed, node, remote);
        self.record_occupant(node, remote);
    }

    pub(super) fn record_occupant(&mut self, node: NodeId, remote: SocketAddr) {
        self.occupants.retain(|_, (_, at)| at.elapsed() < OCCUPANT_TTL);
        insert_bounded(&mut self.occupants, remote, (node, Instant::now()));
    }

    /// Forgets the names of a node that is no longer a member. Its observed address stays, because
    /// the node may still lead partitions that this node follows.
    pub(super) fn forget(&mut self, node: NodeId) {
        self.learned.remove(&node);
        self.discovered.remove(&node);
    }
}

fn insert_bounded<K: Ord, V>(table: &mut BTreeMap<K, V>, key: K, value: V) {
    if table.len() < ENTRIES_MAX || table.contains_key(&key) {
        table.insert(key, value);
    }
}
