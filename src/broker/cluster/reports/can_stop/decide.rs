//! Decides whether a node can stop. No I/O.
//!
//! - A replica or voter counts only if its node has just responded as the registered, ready broker.
//! - Another node that is in transition always blocks: it is silent but not fenced, is shutting down,
//!   is starting or is catching up. The metadata may overstate what it has, and waiting settles it.
//! - A node that is down and fenced blocks only if a partition or the quorum needs it.
//! - If a partition or the quorum has no replica to spare, the blocker is permanent. Accepting it
//!   still requires all the other replicas or voters, so that the outage ends with the restart.

use std::{collections::BTreeMap, sync::Arc};

use ottla_core::base::{NodeId, TopicPartition};
use ottla_metadata::{ConfigResource, MetadataImage, MinIsr, Partition};

use super::{
    Blocker, Fault, Kind, LISTED_PARTITIONS_MAX, NodeHealth, Request, UnknownNode, Verdict,
};
use crate::{Description, Replica};

const MIN_ISR: &str = "min.insync.replicas";

pub(super) struct Facts {
    pub(super) image: Arc<MetadataImage>,
    pub(super) quorum: Description,
    /// The commit index when the check started. A voter without it lags.
    pub(super) committed: u64,
    /// Nodes that did not respond are absent.
    pub(super) responses: BTreeMap<NodeId, Response>,
}

pub(super) enum Response {
    Health(NodeHealth),
    /// It is starting, or has nearly stopped.
    LogsClosed,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum State {
    Ready,
    /// Silent, and fenced or not registered.
    Down,
    InTransition(Kind),
}

impl Facts {
    fn health(&self, node: NodeId) -> Option<&NodeHealth> {
        match self.responses.get(&node)? {
            Response::Health(health) => Some(health),
            Response::LogsClosed => None,
        }
    }

    fn state(&self, node: NodeId) -> State {
        let broker = self.image.broker(node).filter(|broker| !broker.fenced);
        let is_stopping = self.health(node).is_some_and(|health| health.is_stopping);
        State::InTransition(match (broker, self.responses.get(&node)) {
            (None, None) => return State::Down,
            (Some(_), None) => Kind::Unresponsive,
            _ if is_stopping => Kind::ShuttingDown,
            (Some(broker), _) if broker.in_controlled_shutdown => Kind::ShuttingDown,
            (Some(broker), Some(Response::Health(health)))
                if health.problem.is_none()
                    && health.incarnation == broker.incarnation_id.as_bytes() =>
            {
                return State::Ready;
            }
            _ => Kind::NotReady,
        })
    }

    fn voters(&self) -> impl Iterator<Item = &Replica> {
        self.quorum.replicas.iter().filter(|replica| replica.is_voter)
    }

    fn has_damaged_store(&self, node: NodeId) -> bool {
        self.health(node).is_some_and(|health| health.has_damaged_store)
    }

    /// Why a voter whose node is ready does not count.
    fn voter_problem(&self, voter: &Replica) -> Option<Kind> {
        if self.has_damaged_store(voter.node_id()) {
            return Some(Kind::DamagedStore);
        }
        (!voter.is_active || voter.matched < self.committed).then_some(Kind::VoterLagging)
    }

    /// Without eligible leader replicas, brokers can have different defaults. The highest counts.
    fn default_min_isr(&self) -> usize {
        let reported = self.responses.keys().filter_map(|node| self.health(*node));
        let reported = reported.map(|health| health.default_min_isr as usize);
        reported.chain(self.min_isr_of(&ConfigResource::all_brokers())).max().unwrap_or(1)
    }

    fn min_isr_of(&self, resource: &ConfigResource) -> Option<usize> {
        self.image.config_value(resource, MIN_ISR)?.trim().parse().ok()
    }
}

/// The verdict if the metadata cannot be confirmed.
pub(super) fn no_quorum(request: Request) -> Verdict {
    let blocker = describe(Kind::NoQuorum, None, Affected::default(), NodeId(request.node), None);
    Verdict { node: request.node, blockers: vec![blocker], ..Verdict::default() }
}

pub(super) fn decide(
    facts: &Facts,
    request: Request,
    is_visible: &dyn Fn(&str) -> bool,
) -> Result<Verdict, UnknownNode> {
    let node = NodeId(request.node);
    let reported = facts.responses.keys().filter_map(|node| facts.health(*node));
    let mut faults = BTreeMap::new();
    for (replica, fault) in reported.flat_map(|health| &health.faults).map(|one| one.read()) {
        let known = faults.entry(replica).or_insert(fault);
        *known = fault.max(*known);
    }
    let mut check = Check { facts, node, faults, is_visible, found: BTreeMap::new() };
    if request.after {
        check.recovery();
    } else {
        let is_member = facts.quorum.replicas.iter().any(|replica| replica.node_id() == node);
        if facts.image.broker(node).is_none() && !is_member {
            return Err(UnknownNode(node));
        }
        check.other_nodes();
        check.quorum();
        check.partitions();
    }

    let described = check.found.into_iter().map(|((kind, cause), affected)| {
        let problem = cause.and_then(|cause| facts.health(cause)?.problem.as_deref());
        describe(kind, cause, affected, node, problem)
    });
    let (accepted, blockers): (Vec<_>, Vec<_>) =
        described.partition(|blocker| request.accept_downtime && is_downtime(blocker.kind));
    Ok(Verdict {
        node: node.0,
        safe: blockers.is_empty(),
        blockers,
        accepted,
        warnings: Vec::new(),
    })
}

const fn is_downtime(kind: Kind) -> bool {
    matches!(kind, Kind::OnlyReplica | Kind::NoSpareReplica | Kind::NoSpareVoter)
}

#[derive(Default)]
struct Affected {
    count: usize,
    listed: Vec<String>,
}

struct Check<'a> {
    facts: &'a Facts,
    /// The node that the request names.
    node: NodeId,
    faults: BTreeMap<(TopicPartition, NodeId), Fault>,
    is_visible: &'a dyn Fn(&str) -> bool,
    /// The blockers, by kind and by the node that causes them.
    found: BTreeMap<(Kind, Option<NodeId>), Affected>,
}

impl Check<'_> {
    fn block(&mut self, kind: Kind, cause: Option<NodeId>) {
        self.found.entry((kind, cause)).or_default();
    }

    fn block_partition(&mut self, kind: Kind, cause: Option<NodeId>, id: TopicPartition) {
        let affected = self.found.entry((kind, cause)).or_default();
        affected.count += 1;
        if affected.listed.len() < LISTED_PARTITIONS_MAX
            && let Some(topic) = self.facts.image.topic(id.topic)
            && (self.is_visible)(&topic.name)
        {
            affected.listed.push(format!("{}-{}", topic.name, id.partition.0));
        }
    }

    fn other_nodes(&mut self) {
        let facts = self.facts;
        let brokers = facts.image.nodes().map(|broker| broker.id);
        for other in brokers.chain(facts.voters().map(Replica::node_id)) {
            if let (true, State::InTransition(kind)) = (other != self.node, facts.state(other)) {
                self.block(kind, Some(other));
            }
        }
    }

    fn quorum(&mut self) {
        let (facts, node) = (self.facts, self.node);
        if facts.quorum.is_changing {
            self.block(Kind::VotersChanging, None);
        }
        let (mut healthy, mut down) = (0, Vec::new());
        for voter in facts.voters().filter(|voter| voter.node_id() != node) {
            match (facts.state(voter.node_id()), facts.voter_problem(voter)) {
                (State::Ready, None) => healthy += 1,
                (State::Ready, Some(kind)) => self.block(kind, Some(voter.node_id())),
                (State::Down, _) => down.push(voter.node_id()),
                (State::InTransition(_), _) => {}
            }
        }
        if !facts.voters().any(|voter| voter.node_id() == node) {
            return;
        }
        let voters = facts.voters().count();
        let (majority, others) = (voters / 2 + 1, voters - 1);
        if others < majority {
            self.block(Kind::NoSpareVoter, Some(node));
            // It could not start again, because only a majority of the others can repair its store.
            if facts.has_damaged_store(node) {
                self.block(Kind::DamagedStore, Some(node));
            }
        }
        if healthy < majority.min(others) {
            down.into_iter().for_each(|voter| self.block(Kind::VoterDown, Some(voter)));
        }
    }

    fn partitions(&mut self) {
        let facts = self.facts;
        let default_min_isr = facts.default_min_isr();
        for id in facts.image.partitions_of(self.node) {
            let found = facts.image.topic(id.topic).zip(facts.image.partition(id));
            let Some((topic, partition)) = found else { continue };
            let min_isr = facts.min_isr_of(&ConfigResource::topic(&topic.name));
            let configured = min_isr.unwrap_or(default_min_isr).max(1);
            self.partition(id, partition, facts.image.min_isr(&topic.name, configured));
        }
    }

    fn partition(&mut self, id: TopicPartition, partition: &Partition, min_isr: MinIsr) {
        let node = self.node;
        let others = || partition.replicas.iter().copied().filter(move |other| *other != node);
        let mut needed = min_isr.of(partition);
        // A reassignment that adds a spare replica, or that removes this one, is worth waiting for.
        let targets = partition.target_replicas().count();
        if targets <= min_isr.of_replicas(targets)
            && partition.target_replicas().any(|target| target == node)
        {
            let kind = if targets == 1 { Kind::OnlyReplica } else { Kind::NoSpareReplica };
            self.block_partition(kind, Some(node), id);
            let settled = others().filter(|other| !partition.adding_replicas.contains(other));
            needed = needed.min(settled.count());
        }
        let problem = |other| Some((other, self.replica_problem(id, partition, other)?));
        let problems: Vec<_> = others().filter_map(problem).collect();
        let is_short = others().count() - problems.len() < needed;
        for &(other, kind) in &problems {
            let blocks = match kind {
                // Its repair may need this node's replica.
                Kind::DamagedReplica => true,
                Kind::CatchingUp => is_short || partition.isr.contains(&node),
                _ => is_short,
            };
            if blocks {
                self.block_partition(kind, (kind != Kind::Leaderless).then_some(other), id);
            }
            // It has no node, so the other replicas would count the partition again.
            if kind == Kind::Leaderless {
                break;
            }
        }
        // Every other replica is healthy, so this one is being removed.
        if is_short && problems.is_empty() {
            self.block_partition(Kind::Reassigning, Some(node), id);
        }
    }

    /// Why the replica on `node` does not count.
    fn replica_problem(
        &self,
        id: TopicPartition,
        partition: &Partition,
        node: NodeId,
    ) -> Option<Kind> {
        match self.facts.state(node) {
            State::Ready => {}
            State::Down if self.facts.image.broker(node).is_none() => {
                return Some(Kind::Unregistered);
            }
            State::Down => return Some(Kind::NodeDown),
            State::InTransition(kind) => return Some(kind),
        }
        let is_online = self.facts.image.broker(node).is_some_and(|it| partition.is_active_on(it));
        let is_subject_full = self.faults.get(&(id, self.node)) == Some(&Fault::Full);
        Some(match self.faults.get(&(id, node)) {
            _ if !is_online => Kind::OfflineReplica,
            Some(Fault::Offline) => Kind::OfflineReplica,
            Some(Fault::Repairing | Fault::Damaged) => Kind::DamagedReplica,
            _ if partition.leader.is_none() => Kind::Leaderless,
            None if partition.isr.contains(&node) => return None,
            // Full nodes must be able to restart in turn, for example to enlarge their volumes.
            Some(Fault::Full) if partition.isr.contains(&node) && is_subject_full => return None,
            Some(Fault::Full) => Kind::DiskFull,
            _ if partition.adding_replicas.contains(&node) => Kind::Reassigning,
            _ => Kind::CatchingUp,
        })
    }

    /// Finds what the node still has to do after its restart. Ignores what it cannot achieve alone.
    fn recovery(&mut self) {
        let (facts, node) = (self.facts, self.node);
        match facts.state(node) {
            State::Ready => {}
            State::Down => return self.block(Kind::NotReady, Some(node)),
            State::InTransition(kind) => return self.block(kind, Some(node)),
        }
        for voter in facts.voters().filter(|voter| voter.node_id() == node) {
            if facts.voter_problem(voter) == Some(Kind::VoterLagging) {
                self.block(Kind::VoterLagging, Some(node));
            }
        }
        for id in facts.image.partitions_of(node) {
            let Some(partition) = facts.image.partition(id) else { continue };
            let is_stuck = self.faults.get(&(id, node)) == Some(&Fault::Damaged);
            if let Some(kind @ (Kind::CatchingUp | Kind::DamagedReplica | Kind::DiskFull)) =
                self.replica_problem(id, partition, node).filter(|_| !is_stuck)
            {
                self.block_partition(kind, Some(node), id);
            }
        }
    }
}

/// `subject` is the node that the request names, and `problem` what `cause` reports about itself.
fn describe(
    kind: Kind,
    cause: Option<NodeId>,
    affected: Affected,
    subject: NodeId,
    problem: Option<&str>,
) -> Blocker {
    let (node, count) = (cause.unwrap_or(subject), affected.count);
    let is_own_store = kind == Kind::DamagedStore && node == subject;
    let (message, next_step) = match kind {
        Kind::NoQuorum | Kind::Other => (
            "no majority of the voters confirmed the metadata, so the cluster's state is unknown"
                .to_owned(),
            "run 'ottla cluster status' and start the voters that are down".to_owned(),
        ),
        Kind::OnlyReplica => (
            format!("node {node} has the only replica of {count} partition(s), which would go offline"),
            "add replicas with 'ottla topic alter NAME --replication-factor 3', or accept the \
             downtime"
                .to_owned(),
        ),
        Kind::NoSpareReplica => (
            format!(
                "{count} partition(s) have no more replicas than {MIN_ISR}, and would reject \
                 acks=all writes"
            ),
            format!(
                "add replicas with 'ottla topic alter NAME --replication-factor N', lower \
                 {MIN_ISR}, or accept the downtime"
            ),
        ),
        Kind::NoSpareVoter => (
            format!("the quorum has fewer than three voters, and no majority without node {node}"),
            "add voters with 'ottla quorum add-voter', or accept the downtime".to_owned(),
        ),
        Kind::DamagedStore if is_own_store => (
            format!("the metadata store of node {node} is damaged, and it could not start again"),
            "add voters with 'ottla quorum add-voter', or copy the topics to another cluster"
                .to_owned(),
        ),
        Kind::DamagedStore => (
            format!("the metadata store of voter {node} is damaged"),
            format!("follow the advice in the log of node {node}"),
        ),
        Kind::Unresponsive => (
            format!("node {node} does not respond, but is not fenced yet"),
            format!("wait until node {node} responds or is fenced; start it if it has exited"),
        ),
        Kind::ShuttingDown => (
            format!("node {node} is shutting down"),
            format!("wait until node {node} has restarted"),
        ),
        Kind::NotReady => (
            format!("node {node} is not ready: {}", problem.unwrap_or("it is starting or fenced")),
            format!("wait for node {node}; its /readyz and its log show the progress"),
        ),
        Kind::VoterDown => (
            format!("voter {node} is down, and the quorum needs it for a majority"),
            format!("start node {node}, or replace it with 'ottla quorum add-voter' and 'remove-voter'"),
        ),
        Kind::VoterLagging => (
            format!("voter {node} lags behind the metadata quorum"),
            "wait; 'ottla quorum describe' shows its progress".to_owned(),
        ),
        Kind::VotersChanging => (
            "a change of the voters is in progress".to_owned(),
            "wait; 'ottla quorum describe' shows the voters".to_owned(),
        ),
        Kind::NodeDown => (
            format!("node {node} is down, and {count} partition(s) need its replica for {MIN_ISR}"),
            format!("start node {node}; if it is lost, unregister it and let its replicas be re-created"),
        ),
        Kind::Leaderless => (
            format!("{count} partition(s) are leaderless"),
            "run 'ottla topic damage' to see what they wait for".to_owned(),
        ),
        Kind::OfflineReplica => (
            format!("{count} partition(s) need a replica in a failed log directory of node {node}"),
            format!("find it with 'ottla node directories {node}', and repair or replace the disk"),
        ),
        Kind::Unregistered => (
            format!("{count} partition(s) need a replacement for their replica on the unregistered node {node}"),
            "wait for the balancer, or run 'ottla topic reassign --plan'; add a node if too few remain"
                .to_owned(),
        ),
        Kind::DiskFull => (
            format!("{count} partition(s) need a replica on a full disk of node {node}"),
            format!("free space on node {node}; 'ottla doctor --only disks' names the directory"),
        ),
        Kind::DamagedReplica => (
            format!("node {node} has {count} damaged replica(s), whose repair needs the others"),
            "wait for the repair; 'ottla topic damage' shows its progress and any step that it needs"
                .to_owned(),
        ),
        Kind::CatchingUp => (
            format!("node {node} is still catching up on {count} partition(s)"),
            "wait while its lag in 'ottla cluster status' falls; otherwise 'ottla doctor --only nodes' \
             names the slow disk or link"
                .to_owned(),
        ),
        Kind::Reassigning => (
            format!("{count} partition(s) wait for the reassignment of their replica on node {node}"),
            "wait; 'ottla topic reassign --verify' shows the progress".to_owned(),
        ),
    };
    Blocker {
        kind,
        node: cause.map(|cause| cause.0),
        permanent: is_downtime(kind) || is_own_store,
        partition_count: count,
        partitions: affected.listed,
        message,
        next_step,
    }
}
