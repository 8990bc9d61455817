//! Changes the replication factor of topics, with moves that the balancer's planner chooses.
//!
//! A plan covers every partition that has another factor, or fails. It continues from the target of
//! a running reassignment, and neither pins nor unpins.

use std::collections::{BTreeMap, BTreeSet};

use ottla_cluster::damage::Report;
use ottla_controller::balance::{self, Node, Plan, Replicas, Shortage, Stance};

use ottla_client::{Client, ConfigSource, Partition, PerElement, Reassignment, retrying};
use ottla_core::{base::NodeId, config::default_min_isr, service::ServiceName};

use super::{
    assign::{self, Assignments},
    balance::{BalanceError, Cluster, MoveRow, rows},
    min_isr, reassign,
    throttle::Throttled,
};
use crate::{
    common::{failure::Failure, kafka_json::Assignment},
    topic::damage,
};

pub(crate) const MIN_ISR: &str = "min.insync.replicas";
/// How often the cluster is read while reassignments of the topics start.
const READS_MAX: usize = 10;

/// The request for one topic.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Wanted {
    pub(crate) factor: usize,
    /// The new [`MIN_ISR`], if the caller changes it before the moves start.
    pub(crate) min_isr: Option<usize>,
}

/// Why a replication factor cannot change.
#[derive(Debug, thiserror::Error)]
pub(crate) enum FactorError {
    #[error(
        "cannot give {partition} {factor} replica(s): only {available} broker(s) are online and not \
         draining"
    )]
    TooFewBrokers { partition: Partition, factor: usize, available: usize },
    /// The broker would cap the minimum, and so weaken `acks=all` without notice.
    #[error(
        "cannot lower the replication factor of {topic} to {factor}: its min.insync.replicas is \
         {min_isr}"
    )]
    BelowMinIsr { topic: String, factor: usize, min_isr: usize },
    #[error(
        "cannot lower the replication factor while {0} has a damaged replica, because its repair may \
         need every other one"
    )]
    Damaged(Partition),
    #[error("cannot change the replication factor while {0} is being reassigned")]
    Reassigning(Partition),
}

impl FactorError {
    pub(crate) fn next_step(&self) -> String {
        match self {
            Self::TooFewBrokers { .. } => {
                "choose a lower replication factor, or add or start brokers; see 'ottla node list'"
                    .to_owned()
            }
            Self::BelowMinIsr { topic, factor, .. } => format!(
                "lower both, as in 'ottla topic alter {topic} --replication-factor {factor} --config \
                 {MIN_ISR}={}'",
                factor.saturating_sub(1).max(1)
            ),
            Self::Damaged(_) => "wait for the repair; 'ottla topic damage' shows it".to_owned(),
            Self::Reassigning(at) => format!(
                "wait until 'ottla topic reassign {} --verify' lists nothing, or use --cancel",
                at.topic
            ),
        }
    }
}

/// The moves that give topics their replication factors.
#[derive(Debug)]
pub(crate) struct FactorPlan {
    pub(crate) moves: Vec<MoveRow>,
    pub(crate) warnings: Vec<String>,
    cluster: Cluster,
}

/// Plans the change of existing topics. Changes nothing.
pub(crate) async fn plan(
    client: &Client,
    wanted: &BTreeMap<String, Wanted>,
) -> Result<FactorPlan, Failure> {
    Survey::read(client, wanted).await?.plan()
}

impl FactorPlan {
    /// Starts the moves, without waiting for them. The throttle stays until it is removed.
    pub(crate) async fn execute(
        &self,
        client: &Client,
        throttle: Option<u64>,
    ) -> Result<PerElement<()>, Failure> {
        if let Some(rate) = throttle {
            Throttled::default().set(client, &self.cluster, &self.moves, rate).await?;
        }
        reassign::start_planned(&self.cluster, &self.moves, client).await
    }

    /// The number of running reassignments that get another target.
    pub(crate) fn redirected(&self) -> usize {
        let moved: BTreeSet<Partition> = self.moves.iter().map(|it| it.wanted().0).collect();
        self.cluster.reassignments.iter().filter(|it| moved.contains(&it.partition)).count()
    }

    /// What happens after [`Self::execute`].
    pub(crate) fn outlook(&self, throttle: Option<u64>) -> &'static str {
        if self.moves.is_empty() {
            "Every partition has this replication factor, or is being reassigned to it."
        } else if throttle.is_some() {
            "Check progress with 'ottla topic reassign --verify --remove-throttles', which removes \
             the throttle once all reassignments have finished."
        } else {
            "Check progress with 'ottla topic reassign --verify'."
        }
    }
}

/// Everything that a plan depends on.
#[derive(Debug, Default)]
pub(crate) struct Survey {
    cluster: Cluster,
    /// Only the topics that change, each with its minimum ISR.
    wanted: BTreeMap<String, Wanted>,
    /// The topics whose replication factor the balancer raises.
    internal: BTreeSet<String>,
    /// Empty unless a factor is lowered.
    damage: Report,
}

impl Survey {
    pub(crate) async fn read(
        client: &Client,
        wanted: &BTreeMap<String, Wanted>,
    ) -> Result<Self, Failure> {
        let mut survey = Self { wanted: wanted.clone(), ..Self::default() };
        if wanted.is_empty() {
            return Ok(survey);
        }
        for (name, one) in wanted {
            if one.factor == 0 {
                return Err(Failure::usage(format!("{name} needs at least one replica")));
            }
            let topic = retrying!(client, client.deadline(), client.topic(name))?;
            if topic.internal || name == ServiceName::Registry.state_topic() {
                survey.internal.insert(name.clone());
            }
        }
        survey.cluster = read_settled(client, wanted).await?;
        let changing: BTreeSet<_> = survey.changes().map(|(it, _)| it.key.topic.clone()).collect();
        survey.wanted.retain(|name, _| changing.contains(name.as_str()));
        survey.read_min_isr(client).await?;
        let lowered = survey.lowered();
        if !lowered.is_empty() {
            survey.damage = damage::request::describe(client, &lowered).await?.unwrap_or_default();
        }
        Ok(survey)
    }

    async fn read_min_isr(&mut self, client: &Client) -> Result<(), Failure> {
        let names: Vec<&str> = self.wanted.keys().map(String::as_str).collect();
        let current = min_isr::of_topics(client, &names).await?;
        for (name, wanted) in &mut self.wanted {
            let current = current.get(name).copied();
            let planned = match current {
                Some((_, ConfigSource::Default)) => Some(default_min_isr(wanted.factor)),
                _ => None,
            };
            let planned = wanted.min_isr.or(planned);
            if let Some(planned) = planned {
                self.cluster.zones.expect_min_isr(name, planned);
            }
            wanted.min_isr = planned.or(current.map(|(value, _)| value));
        }
        Ok(())
    }

    /// The partition's new replication factor, if it changes.
    fn new_factor(&self, one: &Replicas<Partition>) -> Option<usize> {
        let factor = self.wanted.get(&*one.key.topic)?.factor;
        (factor != one.replicas.len()).then_some(factor)
    }

    fn changes(&self) -> impl Iterator<Item = (&Replicas<Partition>, usize)> {
        self.cluster.partitions.iter().filter_map(|one| Some((one, self.new_factor(one)?)))
    }

    fn lowered(&self) -> Vec<Partition> {
        let lowered = self.changes().filter(|(one, factor)| *factor < one.replicas.len());
        lowered.map(|(one, _)| one.key.clone()).collect()
    }

    /// Does no I/O.
    pub(crate) fn plan(self) -> Result<FactorPlan, Failure> {
        self.check()?;
        let mut targets = Assignments::new();
        for row in rows(&self.place()?) {
            let partition = Partition::new(row.topic, row.partition);
            targets
                .insert(partition, Assignment { replicas: row.to, directories: BTreeMap::new() });
        }
        // Unlike the planner, this counts a replica that is still being added as a copy.
        let moves = assign::moves(&targets, &self.cluster)?;
        self.check_running(&moves)?;
        let warnings = [self.durability_warnings(), self.placement_warnings(&moves)].concat();
        let mut plan = FactorPlan { moves, warnings, cluster: self.cluster };
        if let count @ 1.. = plan.redirected() {
            plan.warnings.push(format!(
                "{count} running reassignment(s) get a new target, and the balancer's rate limit \
                 does not apply to them"
            ));
        }
        Ok(plan)
    }

    fn check(&self) -> Result<(), Failure> {
        let changing = self.changes().map(|(one, _)| &one.key);
        let mut leaderless = changing.filter(|at| self.cluster.troubles.leaderless.contains(*at));
        if let Some(first) = leaderless.next().cloned() {
            return Err(BalanceError::NoLeader { first, count: leaderless.count() + 1 }.into());
        }
        for at in self.lowered() {
            if let Some(&Wanted { factor, min_isr: Some(min_isr) }) = self.wanted.get(&*at.topic)
                && factor < min_isr
            {
                let topic = at.topic.to_string();
                return Err(FactorError::BelowMinIsr { topic, factor, min_isr }.into());
            }
        }
        let problems = damage::problem::all(&self.damage);
        match problems.iter().find(|it| it.node.is_some()) {
            Some(it) => Err(FactorError::Damaged(Partition::new(it.topic, it.partition)).into()),
            None => Ok(()),
        }
    }

    /// An abandoned copy stays until its reassignment ends, and counts towards the minimum ISR. That
    /// could block writes, so only a move that copies nothing may abandon one.
    fn check_running(&self, moves: &[MoveRow]) -> Result<(), FactorError> {
        let copying = moves.iter().filter(|it| !it.copies.is_empty());
        let targets: BTreeMap<_, _> = copying.map(|it| (it.wanted().0, &it.to)).collect();
        for Reassignment { partition, adding, .. } in &self.cluster.reassignments {
            if targets.get(partition).is_some_and(|to| adding.iter().any(|it| !to.contains(it))) {
                return Err(FactorError::Reassigning(partition.clone()));
            }
        }
        Ok(())
    }

    /// Runs the planner. Fails unless every partition gets its factor.
    fn place(&self) -> Result<Plan<Partition>, Failure> {
        let nodes = self.cluster.nodes(None);
        let plan = self.place_on(&nodes);
        let Some((partition, factor)) = self.first_unplaced(&plan) else { return Ok(plan) };
        let with_space = self.place_on(&balance::unbounded(&nodes));
        let shortage = balance::shortages(&nodes, &with_space.moves).into_iter().next();
        if let Some(Shortage { node, needed_bytes, room_bytes: usable_bytes }) = shortage
            && self.first_unplaced(&with_space).is_none()
        {
            return Err(BalanceError::Full { node: node.wire(), needed_bytes, usable_bytes }.into());
        }
        let available = nodes.values().filter(|node| node.stance == Stance::Takes).count();
        Err(FactorError::TooFewBrokers { partition, factor, available }.into())
    }

    fn place_on(&self, nodes: &BTreeMap<NodeId, Node>) -> Plan<Partition> {
        let cluster = &self.cluster;
        let planned = |one: &Replicas<Partition>| {
            let factor = self.new_factor(one);
            Replicas {
                wanted: factor.unwrap_or(one.wanted),
                moving: factor.is_none(),
                ..one.clone()
            }
        };
        let partitions: Vec<_> = cluster.partitions.iter().map(planned).collect();
        // A node that has just crashed is still in the ISR, but does not respond.
        let is_in_sync = |at: &Partition, node: NodeId| {
            !cluster.troubles.behind.contains(&(at.clone(), node.wire()))
                && self.damage.unchecked_nodes.iter().all(|it| it.node != node.0)
        };
        let zones = &cluster.leader_zones.by_topic;
        balance::resize(nodes, &partitions, zones, |at| cluster.pinned.contains(at), is_in_sync)
    }

    fn first_unplaced(&self, plan: &Plan<Partition>) -> Option<(Partition, usize)> {
        let mut placed: BTreeMap<_, _> =
            plan.moves.iter().map(|it| (&it.key, it.to.len())).collect();
        for (at, _) in &plan.stuck {
            placed.remove(at);
        }
        let first = self.changes().find(|(one, factor)| placed.get(&one.key) != Some(factor));
        first.map(|(one, factor)| (one.key.clone(), factor))
    }

    fn durability_warnings(&self) -> Vec<String> {
        let lowered: BTreeSet<_> = self.lowered().into_iter().map(|at| at.topic).collect();
        let mut warnings = Vec::new();
        for (topic, &Wanted { factor, min_isr }) in &self.wanted {
            match (factor, min_isr) {
                (1, _) => warnings.push(format!(
                    "with one replica, a partition of {topic} is offline whenever its node is, and \
                     lost with its disk"
                )),
                (3.., Some(1)) => warnings.push(format!(
                    "{MIN_ISR} of {topic} is 1, so an acks=all write can still be acknowledged with \
                     a single copy; run 'ottla config set --topic {topic} {MIN_ISR}=2'"
                )),
                (_, Some(min_isr)) if min_isr >= factor => warnings.push(format!(
                    "{MIN_ISR} of {topic} is {min_isr}, so with {factor} replicas acks=all writes \
                     fail whenever one node restarts"
                )),
                _ => {}
            }
            if self.internal.contains(topic) && lowered.contains(topic.as_str()) {
                warnings.push(format!(
                    "{topic} is internal: unless it is pinned, the balancer raises it to its \
                     configured replication factor again"
                ));
            }
        }
        warnings
    }

    fn placement_warnings(&self, moves: &[MoveRow]) -> Vec<String> {
        if moves.is_empty() {
            return Vec::new();
        }
        let cluster = &self.cluster;
        let mut warnings = cluster.zone_warnings(moves, |at| self.wanted.contains_key(&*at.topic));
        let mut awaited = BTreeMap::<i32, usize>::new();
        for one in moves {
            let (at, _) = one.wanted();
            for &node in one.to.iter().filter(|node| !one.copies.contains(node)) {
                if cluster.troubles.behind.contains(&(at.clone(), node)) {
                    *awaited.entry(node).or_default() += 1;
                }
            }
        }
        warnings.extend(awaited.into_iter().map(|(node, count)| {
            format!("{count} reassignment(s) finish only when node {node} is in sync again")
        }));
        let pinned = self.changes().filter(|(one, _)| cluster.pinned.contains(&one.key)).count();
        if pinned > 0 {
            warnings.push(format!(
                "{pinned} partition(s) stay pinned, so their leaders are not spread; see 'ottla \
                 topic unpin'"
            ));
        }
        warnings
    }
}

/// Reads the cluster again if one of the topics' reassignments started meanwhile, because its old
/// and new replicas together would look like a higher replication factor.
async fn read_settled(
    client: &Client,
    wanted: &BTreeMap<String, Wanted>,
) -> Result<Cluster, Failure> {
    let mut reads = 1;
    loop {
        let cluster = Cluster::ask_for_plan(client).await?;
        let running = client.list_reassignments().await?;
        let is_new = |one: &Reassignment| {
            wanted.contains_key(&*one.partition.topic) && !cluster.reassignments.contains(one)
        };
        let Some(new) = running.into_iter().find(is_new) else { return Ok(cluster) };
        if reads == READS_MAX {
            return Err(FactorError::Reassigning(new.partition).into());
        }
        reads += 1;
    }
}

#[cfg(test)]
mod tests {
    use ottla_client::{BrokerDescription, Directory, DiskUse};
    use serde_json::{Value, json};

    use super::*;

    fn at() -> Partition {
        Partition::new("t", 0)
    }

    /// Three nodes, and one partition of 100 bytes.
    fn survey(replicas: &[u32], factor: usize) -> Survey {
        let broker =
            |node| BrokerDescription { node, address: String::new(), rack: None, fenced: false };
        let partition = Replicas {
            key: at(),
            topic: 0,
            replicas: replicas.iter().copied().map(NodeId).collect(),
            wanted: replicas.len(),
            bytes: Some(100),
            moving: false,
            lost: None,
        };
        let brokers = (1..=3).map(broker).collect();
        Survey {
            cluster: Cluster { brokers, partitions: vec![partition], ..Cluster::default() },
            wanted: [("t".to_owned(), Wanted { factor, min_isr: Some(1) })].into(),
            ..Survey::default()
        }
    }

    #[test]
    fn lowering_respects_the_damage_report() {
        let plan = |report: Value| {
            Survey { damage: serde_json::from_value(report).unwrap(), ..survey(&[1, 2], 1) }.plan()
        };
        let with_log = |log: Value| json!({"partitions": [{"topic": "t", "leader": 1, "replicas": [{"node": 1, "log": log}]}]});
        assert_eq!(plan(with_log(json!({}))).unwrap().moves[0].to, [1]);
        let failure = plan(with_log(json!({"lost_tail": 7}))).unwrap_err();
        assert!(matches!(failure, Failure::Factor(FactorError::Damaged(_))), "{failure}");
        assert_eq!(plan(json!({"unchecked_nodes": [{"node": 1}]})).unwrap().moves[0].to, [2]);
    }

    #[test]
    fn a_leaderless_partition_keeps_its_replicas() {
        let mut survey = survey(&[1, 2], 1);
        survey.cluster.troubles.leaderless.insert(at());
        assert!(matches!(survey.plan(), Err(Failure::Balance(BalanceError::NoLeader { .. }))));
    }

    #[test]
    fn a_full_node_is_avoided_or_named() {
        let plan = |factor| {
            let directories = vec![Directory {
                path: String::new(),
                is_offline: false,
                usable_bytes: 10,
                total_bytes: 1_000,
                replicas: Vec::new(),
            }];
            let mut survey = survey(&[1], factor);
            survey.cluster.disks.insert(2, Some(DiskUse { directories, ..DiskUse::default() }));
            survey.plan()
        };
        assert_eq!(plan(2).unwrap().moves[0].to, [1, 3]);
        assert!(matches!(plan(3), Err(Failure::Balance(BalanceError::Full { node: 2, .. }))));
    }

    #[test]
    fn the_replica_of_an_unregistered_node_is_replaced() {
        let mut survey = survey(&[1, 9], 3);
        survey.cluster.unregistered.insert(9);
        assert_eq!(survey.plan().unwrap().moves[0].to, [1, 2, 3]);
    }
}
