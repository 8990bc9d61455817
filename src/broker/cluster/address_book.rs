//! The transport's address book: whom this node keeps a connection to, and where they are.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use ottla_core::{base::NodeId, config::Address};
use ottla_metadata::{Broker, CLUSTER_LISTENER, MetadataImage};
use ottla_quorum::Configuration;
use ottla_transport::Lane;
use tokio::{
    sync::watch,
    time::{Instant, sleep_until},
};

use super::LocalNode;

/// With more members, handshakes between all learners and all voters would slow an election.
const SMALL_CLUSTER_MAX: usize = 12;
/// How long such a cluster keeps the pins of a lost leader. Added to the time to notice the loss,
/// it must stay below the wait of a bootstrap for members to dial (`formation`).
const ELECTION_GRACE: Duration = Duration::from_secs(1);

/// Keeps the transport's addresses and pinned connections up to date.
pub struct AddressBook {
    local: Arc<LocalNode>,
    /// The last quorum leader whose control connection failed, until it is connected again.
    unreachable_leader: watch::Sender<Option<NodeId>>,
}

impl AddressBook {
    pub(crate) fn new(local: Arc<LocalNode>) -> Arc<Self> {
        Arc::new(Self { local, unreachable_leader: watch::Sender::new(None) })
    }

    /// Follows the quorum's configuration and the brokers' registrations, until the quorum stops.
    pub async fn run(self: Arc<Self>) {
        let (Some(transport), Some(quorum)) = (self.local.transport(), self.local.quorum()) else {
            return;
        };
        let mut status = quorum.watch_status();
        let mut known: Option<(Configuration, BTreeMap<NodeId, Address>)> = None;
        let (mut known_leader, mut grace_ends) = (None, None::<Instant>);
        let mut unreachable = self.unreachable_leader.subscribe();
        let mut registered = None;
        let mut places = BTreeMap::new();
        loop {
            let now = Arc::clone(&status.borrow_and_update());
            let image = quorum.image();
            // Every registration has a new epoch.
            if registered.replace(image.last_broker_epoch()) != Some(image.last_broker_epoch()) {
                places = places_of(&image);
            }
            let stays = known.as_ref().is_some_and(|(configuration, at)| {
                *configuration == now.configuration && *at == places
            });
            // Raft forgets a leader only after an election timeout, and a bootstrap may wait less.
            let lost = *unreachable.borrow_and_update();
            let leader = now.leader().map(|member| member.node_id).filter(|id| Some(*id) != lost);
            grace_ends = (leader.is_none() && now.configuration.members.len() > SMALL_CLUSTER_MAX)
                .then(|| grace_ends.unwrap_or_else(|| Instant::now() + ELECTION_GRACE));
            let grace = grace_ends.filter(|at| Instant::now() < *at);
            let leader = if grace.is_some() { known_leader } else { leader };
            if !stays || known_leader != leader {
                known_leader = leader;
                let pins = Pins::of(self.local.node_id(), &now.configuration, leader);
                let members = addresses_of(&now.configuration, &places);
                transport.set_members(members, |node, lane| pins.contains(node, lane));
                // A registered node may have replicas without being a member.
                for (node, address) in &places {
                    transport.learn(*node, address.clone());
                }
                known = Some((now.configuration.clone(), places.clone()));
            }
            let changed = tokio::select! {
                biased;
                changed = status.changed() => changed,
                changed = unreachable.changed() => changed,
                () = sleep_until(grace.unwrap_or_else(Instant::now)), if grace.is_some() => Ok(()),
            };
            if changed.is_err() {
                return;
            }
        }
    }

    /// Records that the control connection to `node` has opened or failed.
    pub(super) fn set_reachable(&self, node: NodeId, is_reachable: bool) {
        let leader = self.local.quorum().and_then(|quorum| quorum.status().leader());
        let is_leader = leader.is_some_and(|member| member.node_id == node);
        self.unreachable_leader.send_if_modified(|lost| match is_reachable {
            true => lost.take_if(|lost| *lost == node).is_some(),
            false => is_leader && lost.replace(node) != Some(node),
        });
    }
}

/// Where the brokers say that other nodes reach them.
pub(super) fn places_of(image: &MetadataImage) -> BTreeMap<NodeId, Address> {
    let place = |broker: &Arc<Broker>| {
        let endpoint = broker.endpoint(CLUSTER_LISTENER)?;
        let port = u16::try_from(endpoint.port).ok()?;
        Some((broker.id, Address { host: endpoint.host.clone(), port }))
    };
    image.nodes().filter_map(place).collect()
}

/// Every member, with its address if it has registered one.
fn addresses_of(
    configuration: &Configuration,
    places: &BTreeMap<NodeId, Address>,
) -> BTreeMap<NodeId, Vec<Address>> {
    let members = configuration.members.values().map(|member| member.node_id);
    members.map(|node| (node, places.get(&node).cloned().into_iter().collect())).collect()
}

/// The connections that a node keeps open while they are unused. With a quorum leader, only the
/// leader's grow with the cluster.
struct Pins {
    own: NodeId,
    voters: BTreeSet<NodeId>,
    leader: Option<NodeId>,
}

impl Pins {
    fn of(own: NodeId, configuration: &Configuration, leader: Option<NodeId>) -> Self {
        let voters =
            configuration.members.iter().filter(|(peer, _)| configuration.is_voter(**peer));
        Self { own, voters: voters.map(|(_, member)| member.node_id).collect(), leader }
    }

    fn contains(&self, node: NodeId, lane: Lane) -> bool {
        let ends = [self.own, node];
        let voters = ends.iter().filter(|end| self.voters.contains(*end)).count();
        // Without a leader, any voter may be the next. These connections also show a voter that
        // has lost its disk that the cluster exists.
        let may_carry_raft = self.leader.map_or(voters > 0, |leader| ends.contains(&leader));
        voters == 2 || (lane == Lane::Control && may_carry_raft)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_leader_stays_connected_to_a_hundred_nodes() {
        let pinned = |own, leader: Option<u32>| {
            let voters = [1, 2, 3].map(NodeId).into();
            let pins = Pins { own: NodeId(own), voters, leader: leader.map(NodeId) };
            [Lane::Control, Lane::Bulk].map(|lane| {
                (1..=100).filter(|node| *node != own && pins.contains(NodeId(*node), lane)).count()
            })
        };
        assert_eq!([1, 2, 50].map(|own| pinned(own, Some(1))), [[99, 2], [2, 2], [1, 0]]);
        assert_eq!([2, 50].map(|own| pinned(own, None)), [[99, 2], [3, 0]]);
    }
}
