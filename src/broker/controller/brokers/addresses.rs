//! Rejects a broker that no client could reach, because all its client addresses belong to others.
//!
//! A copied config file causes that. Once registered, the broker would be given leaders, and their
//! partitions would accept no writes. Differs from Kafka, which accepts such a broker but moves no
//! partition to it.
//!
//! An address belongs to a broker that is active or starting, so a node can replace a fenced one. A
//! broker that keeps an address of its previous registration is always accepted: it may have shared
//! that address for long, behind a proxy. If two active brokers then share their addresses, the balancer
//! uses them only for repairs and drains that have no other target. Names are compared, and never
//! resolved.
//!
//! State owned: the incarnation whose rejection was last logged, per node.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
    net::IpAddr,
};

use kafka_protocol::{ResponseError, messages::BrokerRegistrationRequest};
use ottla_core::base::{NodeId, Planted, host_port};
use ottla_metadata::{Broker, CLUSTER_LISTENER, MetadataImage};
use tracing::warn;

use crate::Controller;

/// The client addresses of a registration, each with the other broker that has it.
#[derive(Debug, PartialEq, Eq)]
pub struct AddressConflict(BTreeMap<String, NodeId>);

impl AddressConflict {
    /// The conflict of `request` with the brokers for which `is_owner` holds, if there is one.
    pub fn find(
        image: &MetadataImage,
        request: &BrokerRegistrationRequest,
        is_owner: impl Fn(&Broker) -> bool,
    ) -> Option<Self> {
        let node = NodeId(u32::try_from(request.broker_id.0).ok()?);
        let mut owners = BTreeMap::new();
        for listener in &request.listeners {
            if listener.name.as_str() == CLUSTER_LISTENER {
                continue;
            }
            let address = canonical(listener.host.as_str(), u32::from(listener.port));
            if image.broker(node).is_some_and(|previous| advertises(previous, &address)) {
                return None;
            }
            let owner =
                image.brokers().find(|other| is_owner(other) && advertises(other, &address))?;
            owners.insert(address, owner.id);
        }
        (!owners.is_empty()).then_some(Self(owners))
    }
}

impl fmt::Display for AddressConflict {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let owners = self.0.iter().map(|(address, owner)| format!("{address} (node {owner})"));
        write!(
            formatter,
            "another broker has the same client address: {}. Give this node its own address in \
             advertised.listeners and restart it. If it replaces that broker, stop that one; this \
             node then registers automatically",
            owners.collect::<Vec<_>>().join(", ")
        )
    }
}

impl Controller {
    /// Rejects a conflicting registration with an error that the node retries.
    pub(super) fn check_addresses(
        &mut self,
        image: &MetadataImage,
        node: NodeId,
        request: &BrokerRegistrationRequest,
    ) -> Result<(), ResponseError> {
        // The node ignores the response to an amendment, and it already leads partitions.
        let is_amendment =
            image.broker(node).is_some_and(|known| known.incarnation_id == request.incarnation_id);
        let is_owner = |broker: &Broker| {
            broker.is_active() || self.leases.get(&broker.id).is_some_and(|lease| lease.is_starting)
        };
        let conflict = AddressConflict::find(image, request, is_owner);
        let Some(conflict) = conflict.filter(|_| !is_amendment) else {
            self.address_conflicts.remove(&node);
            return Ok(());
        };
        // The node retries several times a second.
        let incarnation = request.incarnation_id;
        if self.address_conflicts.insert(node, incarnation) != Some(incarnation) {
            warn!("rejecting the registration of node {node}, because {conflict}");
        }
        Err(ResponseError::BrokerNotAvailable)
    }
}

/// The active brokers whose client addresses all belong to other active ones, as after a node has
/// registered during the restart of the owner. Clients can reach at most one of each such pair.
pub(crate) fn sharing_brokers(image: &MetadataImage) -> BTreeSet<NodeId> {
    if Planted::of_process(&[((), "balancer-ignores-shared-addresses")]).is(()) {
        return BTreeSet::new();
    }
    let addresses = |broker: &Broker| -> BTreeSet<String> {
        let listeners = broker.endpoints.iter().filter(|one| one.name != CLUSTER_LISTENER);
        listeners.map(|one| canonical(&one.host, one.port)).collect()
    };
    let active = image.brokers().filter(|broker| broker.is_active());
    let active: Vec<_> = active.map(|broker| (broker.id, addresses(broker))).collect();
    let mut owners = BTreeMap::<&str, usize>::new();
    for address in active.iter().flat_map(|(_, own)| own) {
        *owners.entry(address).or_default() += 1;
    }
    let shares_all = |own: &BTreeSet<String>| {
        !own.is_empty() && own.iter().all(|address| owners[address.as_str()] > 1)
    };
    active.iter().filter(|(_, own)| shares_all(own)).map(|(node, _)| *node).collect()
}

/// Whether any client listener of `broker` has this [`canonical`] address.
fn advertises(broker: &Broker, address: &str) -> bool {
    broker.endpoints.iter().any(|endpoint| {
        endpoint.name != CLUSTER_LISTENER && canonical(&endpoint.host, endpoint.port) == address
    })
}

/// `HOST:PORT` in one spelling for all that mean the same.
fn canonical(host: &str, port: u32) -> String {
    let host = match host.parse::<IpAddr>() {
        Ok(ip) => ip.to_canonical().to_string(),
        Err(_) => host.trim_end_matches('.').to_ascii_lowercase(),
    };
    host_port(&host, port)
}
