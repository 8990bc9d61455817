//! The check for damaged replicas. Leaderless partitions belong to the `partitions` check.

use std::collections::{BTreeMap, BTreeSet};

use super::{
    diagnosis::{Check, Diagnosis, Fault},
    facts::{Facts, Gap},
};
use crate::topic::damage::problem::{self, Kind, Problem};

pub(super) fn check(facts: &Facts, out: &mut Diagnosis) {
    let Some(report) = out.require(Check::Damage, "cluster", &facts.damage) else { return };
    for unchecked in &report.unchecked_nodes {
        let next = "start or reconnect the node, then check again";
        let object = format!("node {}", unchecked.node);
        out.skip(Check::Damage, &object, &Gap::new(&unchecked.reason, next));
    }
    for reason in problem::omitted_partitions(report) {
        let next = "run 'ottla topic damage TOPIC' as a user who may describe the topic";
        out.skip(Check::Damage, "cluster", &Gap::new(reason, next));
    }
    // For each topic and fault: the first problem with its node, and all affected replicas.
    let mut faults = BTreeMap::new();
    for problem in problem::all(report) {
        let (fault, node) = match (problem.kind, problem.node) {
            (Kind::Leaderless | Kind::Restoring, _) | (_, None) => continue,
            (Kind::Unrepairable, Some(node)) => (Fault::DamageUnrepairable, node),
            (Kind::Conflict, Some(node)) => (Fault::ReplicaConflict, node),
            (Kind::Repairing, Some(node)) => (Fault::ReplicaRepairing, node),
            (Kind::LostTail, Some(node)) => (Fault::ReplicaLostTail, node),
        };
        let (key, replica) = ((problem.topic, fault), (problem.partition, node));
        faults.entry(key).or_insert((problem, node, BTreeSet::new())).2.insert(replica);
    }
    for ((_, fault), (Problem { topic, partition, kind, detail, .. }, node, replicas)) in faults {
        let (count, step) = (replicas.len(), kind.next_step(topic, partition));
        out.report(
            fault,
            &format!("topic {topic}"),
            format!("{count} replica(s), such as partition {partition} on node {node}: {detail}"),
            format!("{step}; 'ottla topic damage {topic}' lists them"),
        );
    }
}
