//! What `topic reassign` and `node` know of where replicas lie, and plan by the controller's own
//! planner.

use std::{
    collections::{BTreeMap, BTreeSet},
    mem::discriminant,
    time::Duration,
};

use ottla_controller::balance::{self, Node, Plan, Replicas, Room, Rooms, Stance};
use ottla_log::Space;

use ottla_client::{
    BrokerDescription, Client, Directory, DiskUse, Partition, Reassignment, Resource, retrying,
};
use ottla_core::base::NodeId;
use serde::Serialize;

use super::{leader_zones::LeaderZones, reassign::is_named, zones::ZoneFacts};
use crate::common::{failure::Failure, output::join};

pub(crate) const DRAIN: &str = "ottla.broker.drain";
pub(crate) const RESERVE: &str = "ottla.log.reserve.bytes";

/// Brokers, partitions and their sizes, as they were when the cluster was asked.
#[derive(Debug, Default)]
pub(crate) struct Cluster {
    pub(crate) brokers: Vec<BrokerDescription>,
    pub(crate) partitions: Vec<Replicas<Partition>>,
    pub(crate) reassignments: Vec<Reassignment>,
    pub(crate) disks: BTreeMap<i32, Option<DiskUse>>,
    /// The value of [`RESERVE`] on each node that reports it.
    pub(crate) reserves: BTreeMap<i32, i64>,
    pub(crate) troubles: Troubles,
    pub(crate) drained: BTreeSet<i32>,
    /// The nodes that were unregistered, but to which replicas are still assigned.
    pub(crate) unregistered: BTreeSet<i32>,
    pub(crate) pinned: BTreeSet<Partition>,
    pub(crate) leaders: BTreeMap<i32, usize>,
    pub(crate) leader_zones: LeaderZones,
    /// Empty unless [`Self::ask_for_plan`] has read them.
    pub(crate) zones: ZoneFacts,
}

/// What is amiss with partitions.
#[derive(Debug, Default)]
pub(crate) struct Troubles {
    pub(crate) leaderless: BTreeSet<Partition>,
    /// Replicas that are offline, by partition and node.
    pub(crate) offline: BTreeSet<(Partition, i32)>,
    /// Replicas that are out of sync, likewise.
    pub(crate) behind: BTreeSet<(Partition, i32)>,
}

/// A move as it is shown.
#[derive(Debug, Serialize)]
pub(crate) struct MoveRow {
    pub(crate) topic: String,
    pub(crate) partition: i32,
    pub(crate) from: Vec<i32>,
    pub(crate) to: Vec<i32>,
    /// The brokers that have to copy it; none where only the order changes.
    pub(crate) copies: Vec<i32>,
    /// What is copied in all, where that is known.
    pub(crate) bytes: Option<u64>,
}

impl MoveRow {
    pub(crate) fn cells(&self) -> Vec<String> {
        let copies = if self.copies.is_empty() { "-".to_owned() } else { join(&self.copies) };
        vec![
            self.topic.clone(),
            self.partition.to_string(),
            join(&self.from),
            join(&self.to),
            copies,
            self.bytes.map_or_else(|| "?".to_owned(), |bytes| bytes.to_string()),
        ]
    }

    pub(crate) const COLUMNS: [&'static str; 6] =
        ["topic", "partition", "from", "to", "adding", "bytes"];

    /// The partition, and who shall hold it.
    pub(crate) fn wanted(&self) -> (Partition, Option<Vec<i32>>) {
        (Partition::new(self.topic.as_str(), self.partition), Some(self.to.clone()))
    }
}

/// Why replicas do not move.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(crate) enum BalanceError {
    /// There is no such node, or it is controller-only.
    #[error("node {0} is not registered as a broker")]
    Unknown(i32),
    /// The cluster is not Ottla.
    #[error("this cluster does not support pins")]
    PinsUnsupported,
    /// All others hold the partition already, are away, or are being emptied themselves.
    #[error(
        "cannot drain node {node}: no other node can host {count} of its partitions, including \
         {first}{}", away_too(.away)
    )]
    NoTaker { node: i32, count: usize, first: Partition, away: Vec<i32> },
    /// A target's disk is too small for what it would be sent.
    #[error(
        "node {node} has insufficient disk space for the reassigned replicas: {needed_bytes} \
         bytes needed, {usable_bytes} available"
    )]
    Full { node: i32, needed_bytes: u64, usable_bytes: u64 },
    /// A target does not answer.
    #[error("{count} partition(s) waiting for node {node}, which is offline")]
    Away { node: i32, count: usize },
    /// A target was unregistered, so the reassignment cannot complete until it is replaced.
    #[error("{count} partition(s) waiting for node {node}, which is unregistered")]
    Unregistered { node: i32, count: usize },
    /// A target has lost the log directory that it was to copy to.
    #[error("{count} partition(s) waiting for node {node}, whose log directory has failed")]
    Failed { node: i32, count: usize },
    /// Nobody is there to copy from.
    #[error("{count} partition(s) without a leader to replicate from, including {first}")]
    NoLeader { first: Partition, count: usize },
    /// It takes longer than was to be waited.
    #[error("draining node {node} made no progress for {waited:?}; {left} partition(s) remain")]
    Stalled { node: i32, left: usize, waited: Duration },
}

impl BalanceError {
    /// Whether nobody's return would change it.
    pub(crate) fn is_final(&self) -> bool {
        match self {
            Self::NoTaker { away, .. } => away.is_empty(),
            Self::Full { .. } => true,
            _ => false,
        }
    }

    /// The same trouble, whatever its extent.
    pub(crate) fn is_like(&self, other: &Self) -> bool {
        discriminant(self) == discriminant(other) && self.node() == other.node()
    }

    const fn node(&self) -> Option<i32> {
        match self {
            Self::Unknown(node)
            | Self::NoTaker { node, .. }
            | Self::Full { node, .. }
            | Self::Away { node, .. }
            | Self::Unregistered { node, .. }
            | Self::Failed { node, .. }
            | Self::Stalled { node, .. } => Some(*node),
            Self::NoLeader { .. } | Self::PinsUnsupported => None,
        }
    }
}

/// The leaders that Metadata does not name, because they lack the client's listener.
async fn unlisted_leaders(
    client: &Client,
    brokers: &[BrokerDescription],
) -> Result<BTreeMap<Partition, i32>, Failure> {
    let unlisted = brokers.iter().filter(|one| one.address.is_empty());
    let unlisted: BTreeSet<i32> = unlisted.map(|one| one.node).collect();
    let mut leaders = BTreeMap::new();
    if !unlisted.is_empty() {
        for topic in client.describe_topics(&[]).await? {
            for one in topic.partitions.iter().filter(|one| unlisted.contains(&one.leader)) {
                leaders.insert(Partition::new(topic.name.clone(), one.partition), one.leader);
            }
        }
    }
    Ok(leaders)
}

impl Cluster {
    pub(crate) async fn ask(client: &Client) -> Result<Self, Failure> {
        // In this order, so that a move which ends in between is not taken for a partition that stays
        // on its former nodes and its new ones.
        let reassignments = client.list_reassignments().await?;
        let pins = client.list_pins().await?.unwrap_or_default();
        let pinned = pins.into_iter().map(|pin| pin.partition).collect();
        let brokers = client.describe_all_brokers().await?;
        retrying!(client, client.deadline(), async { client.refresh_all().await })?;
        let there: Vec<i32> =
            brokers.iter().filter(|one| !one.fenced).map(|one| one.node).collect();
        let disks = client.disk_use(&there).await;
        let (mut drained, mut reserves) = (BTreeSet::new(), BTreeMap::new());
        let keys = [DRAIN.to_owned(), RESERVE.to_owned()];
        // A broker that does not answer is not taken for one that is drained.
        for (node, _) in disks.iter().filter(|(_, disk)| disk.is_some()) {
            let resource = Resource::Broker(*node);
            let settings = client.describe_configs(&resource, Some(&keys), false);
            for setting in settings.await.unwrap_or_default() {
                let value = setting.value.unwrap_or_default();
                if setting.name == DRAIN && value == "true" {
                    drained.insert(*node);
                } else if setting.name == RESERVE {
                    reserves.insert(*node, value.parse().unwrap_or(0));
                }
            }
        }
        let leaders = unlisted_leaders(client, &brokers).await?;
        let mut cluster =
            Self { brokers, reassignments, disks, reserves, drained, pinned, ..Self::default() };
        let topics = cluster.read_partitions(client, &leaders);
        cluster.leader_zones = LeaderZones::read(client, &cluster.brokers, topics).await?;
        Ok(cluster)
    }

    /// Returns the names of the topics, in the order of the planner's numbers.
    fn read_partitions(
        &mut self,
        client: &Client,
        unlisted_leaders: &BTreeMap<Partition, i32>,
    ) -> Vec<String> {
        let view = client.view();
        let moving: BTreeMap<&Partition, &Reassignment> =
            self.reassignments.iter().map(|one| (&one.partition, one)).collect();
        let (mut assigned, mut serving) = (BTreeSet::<i32>::new(), BTreeSet::<i32>::new());
        for (number, topic) in view.topics.values().enumerate() {
            for one in &topic.partitions {
                let at = Partition::new(topic.name.clone(), one.partition);
                let reassignment = moving.get(&at);
                let target = reassignment.map_or_else(|| one.replicas.clone(), |r| r.target());
                let leader = unlisted_leaders.get(&at).copied().unwrap_or(one.leader);
                *self.leaders.entry(leader).or_default() += 1;
                assigned.extend(&one.replicas);
                if leader < 0 {
                    self.troubles.leaderless.insert(at.clone());
                } else {
                    serving.extend(&one.isr);
                }
                self.troubles.offline.extend(one.offline.iter().map(|node| (at.clone(), *node)));
                let behind = one.replicas.iter().filter(|node| !one.isr.contains(node));
                self.troubles.behind.extend(behind.map(|node| (at.clone(), *node)));
                let sizes = self.disks.values().flatten().filter_map(|disk| disk.replicas.get(&at));
                self.partitions.push(Replicas {
                    topic: number,
                    wanted: target.len(),
                    replicas: target.into_iter().map(node_id).collect(),
                    bytes: sizes.max().copied(),
                    moving: reassignment.is_some(),
                    lost: None,
                    key: at,
                });
            }
        }
        // Kafka's DescribeCluster also omits a running node that lacks the client's listener.
        let absent = assigned.difference(&serving).copied();
        self.unregistered = absent.filter(|node| self.broker(*node).is_none()).collect();
        view.topics.values().map(|topic| topic.name.to_string()).collect()
    }

    /// Fails unless the node is registered or still has replicas.
    pub(crate) fn check_drainable(&self, node: i32) -> Result<(), BalanceError> {
        let is_known = self.broker(node).is_some() || self.unregistered.contains(&node);
        if is_known { Ok(()) } else { Err(BalanceError::Unknown(node)) }
    }

    /// The blocker of `count` reassignments whose target is offline or unregistered.
    pub(crate) fn absent_target(&self, node: i32, count: usize) -> BalanceError {
        if self.unregistered.contains(&node) {
            BalanceError::Unregistered { node, count }
        } else {
            BalanceError::Away { node, count }
        }
    }

    pub(crate) fn broker(&self, node: i32) -> Option<&BrokerDescription> {
        self.brokers.iter().find(|broker| broker.node == node)
    }

    pub(crate) fn is_away(&self, node: i32) -> bool {
        self.broker(node).is_none_or(|broker| broker.fenced)
    }

    /// Whether a move has copied what it can, and cannot end before a node or a log directory is back:
    /// all that hold the partition in the end must be in sync, those too that held it before.
    pub(crate) fn waits(&self, one: &Reassignment) -> bool {
        let Troubles { offline, behind, .. } = &self.troubles;
        let replica = |node| (one.partition.clone(), node);
        let (absent, there): (Vec<_>, Vec<_>) = (one.target().into_iter())
            .partition(|node| self.is_away(*node) || offline.contains(&replica(*node)));
        !absent.is_empty() && !there.into_iter().any(|node| behind.contains(&replica(node)))
    }

    /// The moves that take something from the node.
    pub(crate) fn leaving(&self, node: i32) -> impl Iterator<Item = &Reassignment> {
        self.reassignments.iter().filter(move |one| one.removing.contains(&node))
    }

    pub(crate) fn is_drained(&self, node: i32) -> bool {
        self.drained.contains(&node)
    }

    pub(crate) fn leads(&self, node: i32) -> usize {
        self.leaders.get(&node).copied().unwrap_or(0)
    }

    /// How many replicas the node holds or is being sent, those on their way from it included.
    pub(crate) fn holds(&self, node: i32) -> usize {
        let settled = |one: &&Replicas<Partition>| one.replicas.contains(&node_id(node));
        self.partitions.iter().filter(settled).count() + self.leaving(node).count()
    }

    /// How much it holds, as far as that is known.
    pub(crate) fn bytes(&self, node: i32) -> Option<u64> {
        let held = self.partitions.iter().filter(|one| one.replicas.contains(&node_id(node)));
        held.map(|one| one.bytes).sum()
    }

    /// How much of what leaves the node others have by now. Without the moves that wait, whose copies
    /// go on growing with what is written.
    pub(crate) fn copied_from(&self, node: i32) -> u64 {
        let leaving = self.leaving(node).filter(|one| !self.waits(one));
        let copies = leaving.flat_map(|one| one.adding.iter().map(|to| (to, &one.partition)));
        let size =
            |(to, at): (&i32, &Partition)| self.disks.get(to)?.as_ref()?.replicas.get(at).copied();
        copies.filter_map(size).sum()
    }

    /// What should move, of these topics or of all, so that all is even; or, where a node is to be
    /// `drained`, so that it is empty.
    pub(crate) fn plan(
        &self,
        drained: Option<i32>,
        topics: &[String],
        limit: usize,
    ) -> Plan<Partition> {
        self.plan_over(&self.nodes(drained), drained, topics, limit)
    }

    /// Spreads these topics over `targets` and off all other nodes, whether they are pinned or not.
    pub(crate) fn plan_onto(&self, targets: &[i32], topics: &[String]) -> Plan<Partition> {
        let mut nodes = self.nodes(None);
        for (_, node) in nodes.iter_mut().filter(|(id, _)| !targets.contains(&id.wire())) {
            node.stance = Stance::Drains;
        }
        let named = self.partitions.iter().filter(|one| is_named(topics, &one.key));
        let partitions: Vec<_> = named.cloned().collect();
        let zones = &self.leader_zones.by_topic;
        balance::plan(&nodes, &partitions, zones, |_| false, usize::MAX)
    }

    fn plan_over(
        &self,
        nodes: &BTreeMap<NodeId, Node>,
        drained: Option<i32>,
        topics: &[String],
        limit: usize,
    ) -> Plan<Partition> {
        let wanted = |one: &&Replicas<Partition>| {
            topics.is_empty() || topics.iter().any(|topic| **topic == *one.key.topic)
        };
        let partitions = self.partitions.iter().filter(wanted);
        let leaving = drained.into_iter().flat_map(|node| self.leaving(node));
        let leaving: BTreeSet<&Partition> = leaving.map(|one| &one.partition).collect();
        let planned = |one: &Replicas<Partition>| Replicas {
            moving: self.is_left_alone(one, drained, &leaving),
            ..one.clone()
        };
        let mut partitions: Vec<_> = partitions.map(planned).collect();
        // The planner drains in this order: the partitions with the fewest online replicas first.
        partitions.sort_by_cached_key(|one| {
            let online = one.replicas.iter().filter(|id| !self.is_away(id.wire())).count();
            if online < one.replicas.len() { online } else { usize::MAX }
        });
        let zones = &self.leader_zones.by_topic;
        let mut plan = match drained {
            Some(_) => balance::drain(nodes, &partitions, zones, limit),
            None => balance::plan(nodes, &partitions, zones, |at| self.pinned.contains(at), limit),
        };
        // The controller rejects an assignment that names an unregistered node.
        plan.moves.retain(|one| !self.has_unregistered(&one.to));
        // A move that started after the reassignments were listed looks like one more replica that
        // is catching up, and that replica's node may be the only possible target.
        let catching_up = self.troubles.behind.iter().filter(|replica| {
            !self.is_away(replica.1) && !self.troubles.offline.contains(*replica)
        });
        let catching_up: BTreeSet<&Partition> = catching_up.map(|(at, _)| at).collect();
        plan.stuck
            .retain(|(at, _)| !catching_up.contains(at) || self.troubles.leaderless.contains(at));
        plan
    }

    /// Whether a plan must skip the partition. `leaving` are those that are moving off `drained`.
    ///
    /// As in the balancer, no move starts for balance that could not complete, and a move that waits
    /// for an unregistered or drained node gets another target.
    fn is_left_alone(
        &self,
        one: &Replicas<Partition>,
        drained: Option<i32>,
        leaving: &BTreeSet<&Partition>,
    ) -> bool {
        let needs_repair = self.has_unregistered(&one.replicas);
        match drained {
            Some(node) if one.replicas.contains(&node_id(node)) => {
                one.moving && !needs_repair && !self.is_away(node)
            }
            Some(_) => !(needs_repair && leaving.contains(&one.key)),
            None => {
                let waits = one.moving || one.replicas.iter().any(|id| self.is_away(id.wire()));
                (waits && !needs_repair) || self.troubles.leaderless.contains(&one.key)
            }
        }
    }

    fn has_unregistered(&self, replicas: &[NodeId]) -> bool {
        replicas.iter().any(|id| self.unregistered.contains(&id.wire()))
    }

    pub(super) fn nodes(&self, drained: Option<i32>) -> BTreeMap<NodeId, Node> {
        let node = |broker: &BrokerDescription| {
            let stance = match (Some(broker.node) == drained, broker.fenced) {
                (true, _) => Stance::Drains,
                (false, true) => Stance::Keeps,
                // It is for its own command to empty it.
                (false, false) if drained.is_some() && self.is_drained(broker.node) => {
                    Stance::Keeps
                }
                (false, false) if self.is_drained(broker.node) => Stance::Drains,
                (false, false) => Stance::Takes,
            };
            let rooms = self.rooms(broker.node);
            (node_id(broker.node), Node { rack: broker.rack.clone(), stance, rooms })
        };
        let unregistered = self.unregistered.iter().map(|id| {
            let rooms = Rooms::new(Vec::new());
            (node_id(*id), Node { rack: None, stance: Stance::Drains, rooms })
        });
        self.brokers.iter().map(node).chain(unregistered).collect()
    }

    /// What the node can store beside what is on its way there. One that does not say takes all.
    fn rooms(&self, node: i32) -> Rooms {
        let Some(disk) = self.disks.get(&node).and_then(Option::as_ref) else {
            return Rooms::unbounded();
        };
        let reserve = self.reserves.get(&node).copied().unwrap_or(0);
        let mut rooms = Rooms::new(disk.directories.iter().map(|one| room(one, reserve)).collect());
        let arriving = self.reassignments.iter().filter(|one| one.adding.contains(&node));
        let mut places = BTreeMap::new();
        for (place, directory) in disk.directories.iter().enumerate() {
            for (held, _) in &directory.replicas {
                places.entry(held).or_insert(place);
            }
        }
        for at in arriving.map(|one| &one.partition) {
            match places.get(at).copied() {
                Some(place) => rooms.grow(Some(place), self.missing(at, node)),
                None => rooms.put(self.missing(at, node)),
            }
        }
        rooms
    }

    /// Why the node cannot be emptied, where some of what it holds can go nowhere.
    pub(crate) fn stuck(&self, node: i32, plan: &Plan<Partition>) -> Option<BalanceError> {
        let (first, _) = plan.stuck.first()?;
        if let Some(full) = self.full(Some(node), &[], usize::MAX) {
            return Some(full);
        }
        let others = self.brokers.iter().filter(|broker| broker.fenced && broker.node != node);
        let away = others.map(|broker| broker.node).collect();
        let (count, first) = (plan.stuck.len(), first.clone());
        Some(BalanceError::NoTaker { node, count, first, away })
    }

    /// What a rebalance plan of these topics leaves unrepaired, each with the next step.
    pub(crate) fn unrepaired(&self, topics: &[String], plan: &Plan<Partition>) -> Vec<String> {
        let mut stuck = BTreeMap::<i32, usize>::new();
        for (_, node) in &plan.stuck {
            *stuck.entry(node.wire()).or_default() += 1;
        }
        let mut absent = BTreeMap::<i32, usize>::new();
        for one in self.partitions.iter().filter(|one| is_named(topics, &one.key)) {
            let is_left = |node: &i32| match self.broker(*node) {
                Some(broker) => broker.fenced,
                None => {
                    self.unregistered.contains(node) && self.troubles.leaderless.contains(&one.key)
                }
            };
            for node in one.replicas.iter().map(|id| id.wire()).filter(is_left) {
                *absent.entry(node).or_default() += 1;
            }
        }
        let stuck = stuck.into_iter().map(|(node, count)| {
            let state = if self.unregistered.contains(&node) { "unregistered" } else { "draining" };
            format!(
                "No other node can host {count} replica(s) of node {node}, which is {state}. Add a \
                 node, free up disk space, or lower the replication factor."
            )
        });
        let absent = absent.into_iter().map(|(node, count)| match self.broker(node) {
            Some(_) => format!(
                "Node {node} is offline and keeps its {count} replica(s). Start it, or move them \
                 with 'ottla node decommission {node}'."
            ),
            None => format!(
                "{count} partition(s) of unregistered node {node} have no leader to copy from; see \
                 'ottla topic damage'."
            ),
        });
        stuck.chain(absent).chain(self.leader_zones.omission(topics)).collect()
    }

    /// Who lacks room for what [`Self::plan`] would send there if it had some.
    pub(crate) fn full(
        &self,
        drained: Option<i32>,
        topics: &[String],
        limit: usize,
    ) -> Option<BalanceError> {
        let nodes = self.nodes(drained);
        let wanted = self.plan_over(&balance::unbounded(&nodes), drained, topics, limit);
        let shortage = balance::shortages(&nodes, &wanted.moves).into_iter().next()?;
        let balance::Shortage { node, needed_bytes, room_bytes: usable_bytes } = shortage;
        Some(BalanceError::Full { node: node.wire(), needed_bytes, usable_bytes })
    }

    /// Where a node has no room for so much.
    pub(crate) fn lacks_room(&self, node: i32, needed_bytes: u64) -> Option<BalanceError> {
        let usable_bytes = self.disks.get(&node)?.as_ref()?.usable_bytes?;
        let is_short = needed_bytes > usable_bytes;
        is_short.then_some(BalanceError::Full { node, needed_bytes, usable_bytes })
    }
}

fn room(directory: &Directory, reserve: i64) -> Room {
    let known = |bytes: i64| u64::try_from(bytes).ok();
    let space = known(directory.total_bytes).zip(known(directory.usable_bytes));
    let bytes = space.map_or(u64::MAX, |(total_bytes, usable_bytes)| {
        Space { total_bytes, usable_bytes }.room_above_reserve(reserve)
    });
    Room { logs: directory.replicas.len(), bytes }
}

/// Moves as they are shown.
pub(crate) fn rows(plan: &Plan<Partition>) -> Vec<MoveRow> {
    let wire = |list: &[NodeId]| list.iter().map(|node| node.wire()).collect::<Vec<i32>>();
    let row = |one: &balance::Move<Partition>| {
        let copies: Vec<i32> = one.added().map(NodeId::wire).collect();
        MoveRow {
            topic: one.key.topic.to_string(),
            partition: one.key.partition,
            from: wire(&one.from),
            to: wire(&one.to),
            bytes: one.bytes.map(|bytes| bytes.saturating_mul(copies.len() as u64)),
            copies,
        }
    };
    plan.moves.iter().map(row).collect()
}

fn away_too(away: &[i32]) -> String {
    if away.is_empty() { String::new() } else { format!("; offline nodes: {}", join(away)) }
}

fn node_id(node: i32) -> NodeId {
    NodeId(u32::try_from(node).unwrap_or(u32::MAX))
}
