//! Builds previews, and checks that a previewed plan still applies. Does no I/O.

use std::collections::{BTreeMap, BTreeSet};

use ottla_client::Partition;
use ottla_console::{
    ApiError,
    tools::{MovePlan, PLAN_MOVES_MAX, PlanMode, PlanRequest, PlannedMove},
};

use super::{api_error, check_drainable, check_registered, explain};
use crate::{
    common::kafka_json::Assignment,
    placement::{
        assign::{self, Assignments},
        balance::{Cluster, MoveRow, rows},
        reassign::is_named,
        replication_factor::Survey,
    },
};

pub(super) fn plan(cluster: &Cluster, request: &PlanRequest) -> Result<MovePlan, ApiError> {
    let PlanRequest { mode, topics, nodes } = request;
    check(cluster, request)?;
    let mut plan = match mode {
        PlanMode::Rebalance => rebalance(cluster, topics),
        PlanMode::Spread => spread(cluster, topics, nodes),
        PlanMode::Exact => exact(cluster, topics, nodes)?,
    };
    plan.pin = *mode != PlanMode::Rebalance;
    let running = cluster.reassignments.iter().filter(|it| is_named(topics, &it.partition)).count();
    if running > 0 {
        plan.warnings.push(format!("{running} partition(s) are already being reassigned."));
    }
    Ok(plan)
}

fn check(cluster: &Cluster, request: &PlanRequest) -> Result<(), ApiError> {
    let PlanRequest { mode, topics, nodes } = request;
    let known: BTreeSet<&str> = cluster.partitions.iter().map(|it| &*it.key.topic).collect();
    if let Some(topic) = topics.iter().find(|topic| !known.contains(topic.as_str())) {
        return Err(ApiError::not_found(format!(
            "topic {topic:?} does not exist, or you may not describe it; check its name"
        )));
    }
    match mode {
        PlanMode::Rebalance if nodes.is_empty() => Ok(()),
        PlanMode::Rebalance => {
            Err(ApiError::bad_request("a rebalance uses all nodes; omit `nodes`"))
        }
        _ if topics.is_empty() || nodes.is_empty() => {
            Err(ApiError::bad_request("choose at least one topic and one node"))
        }
        _ => nodes.iter().try_for_each(|node| check_registered(cluster, *node)),
    }
}

fn rebalance(cluster: &Cluster, topics: &[String]) -> MovePlan {
    let planned = cluster.plan(None, topics, usize::MAX);
    let moves = rows(&planned);
    let warnings = cluster.zone_warnings(&moves, |at| is_named(topics, at));
    let mut plan = MovePlan { warnings, ..listing(moves) };
    plan.warnings.extend(cluster.unrepaired(topics, &planned));
    plan.warnings.extend(
        cluster.full(None, topics, usize::MAX).map(|full| format!("Cannot balance fully: {full}.")),
    );
    let pinned = cluster.pinned.iter().filter(|at| is_named(topics, at)).count();
    if pinned > 0 {
        plan.warnings.push(format!("{pinned} pinned partition(s) are excluded from balancing."));
    }
    plan
}

fn spread(cluster: &Cluster, topics: &[String], nodes: &[i32]) -> MovePlan {
    let planned = cluster.plan_onto(nodes, topics);
    let moves = rows(&planned);
    let warnings = side_effects(cluster, topics, &moves);
    let mut plan = MovePlan { warnings, ..listing(moves) };
    if let Some((first, _)) = planned.stuck.first() {
        plan.blockers.push(format!(
            "The chosen nodes cannot host all replicas of {first}. Choose at least as many nodes as \
             its replication factor; they must be online, not draining, and have free space."
        ));
    }
    plan
}

fn exact(cluster: &Cluster, topics: &[String], nodes: &[i32]) -> Result<MovePlan, ApiError> {
    let assignment = Assignment::new(nodes.to_vec(), None).map_err(ApiError::bad_request)?;
    let named = cluster.partitions.iter().filter(|it| !it.moving && is_named(topics, &it.key));
    let wanted: Assignments = named.map(|it| (it.key.clone(), assignment.clone())).collect();
    let mut moves = assign::moves(&wanted, cluster).map_err(api_error)?;
    moves.retain(|it| it.from != it.to);
    Ok(MovePlan { warnings: side_effects(cluster, topics, &moves), ..listing(moves) })
}

fn side_effects(cluster: &Cluster, topics: &[String], moves: &[MoveRow]) -> Vec<String> {
    let mut warnings = assign::side_effects(moves, cluster);
    warnings.extend(cluster.zone_warnings(moves, |at| is_named(topics, at)));
    warnings
}

pub(super) fn replication_factor(survey: Survey) -> MovePlan {
    let blocker = match survey.plan() {
        Ok(plan) => match plan.redirected() {
            0 => return MovePlan { warnings: plan.warnings, ..listing(plan.moves) },
            // `verify` would reject them.
            count => format!(
                "{count} partition(s) are being reassigned. Wait for them, or cancel them first."
            ),
        },
        Err(failure) => explain(&failure),
    };
    MovePlan { blockers: vec![blocker], ..MovePlan::default() }
}

pub(super) fn drain(cluster: &Cluster, node: i32) -> Result<MovePlan, ApiError> {
    check_drainable(cluster, node)?;
    let planned = cluster.plan(Some(node), &[], usize::MAX);
    let blockers = cluster.stuck(node, &planned).map(|stuck| explain(&stuck.into()));
    let moves = rows(&planned);
    let warnings = cluster.drain_zone_warnings(node, &moves);
    Ok(MovePlan { blockers: blockers.into_iter().collect(), warnings, ..listing(moves) })
}

fn listing(moves: Vec<MoveRow>) -> MovePlan {
    let total = moves.len();
    let listed = moves.into_iter().take(PLAN_MOVES_MAX).map(|row| {
        let MoveRow { topic, partition, from, to, bytes, .. } = row;
        PlannedMove { topic, partition, from, to, copy_bytes: bytes }
    });
    MovePlan { moves: listed.collect(), total, ..MovePlan::default() }
}

/// The moves, if every partition still has the replicas that the preview showed.
pub(super) fn verify(cluster: &Cluster, planned: &[PlannedMove]) -> Result<Vec<MoveRow>, ApiError> {
    let mut wanted = Assignments::new();
    let mut expected = BTreeMap::new();
    for one in planned {
        let at = Partition::new(one.topic.as_str(), one.partition);
        let assignment = Assignment::new(one.to.clone(), None)
            .map_err(|reason| ApiError::bad_request(format!("{at}: {reason}")))?;
        if expected.insert(at.clone(), &one.from).is_some() {
            return Err(ApiError::bad_request(format!("{at} is listed twice")));
        }
        wanted.insert(at, assignment);
    }
    let moves = assign::moves(&wanted, cluster).map_err(api_error)?;
    let running: BTreeSet<_> = cluster.reassignments.iter().map(|it| &it.partition).collect();
    // Both are in partition order. A partition that does not exist has no replicas.
    for (row, (at, from)) in moves.iter().zip(expected) {
        if row.from.is_empty() || row.from != *from || running.contains(&at) {
            return Err(ApiError::conflict(format!(
                "the assignment of {at} has changed since the preview, so nothing was started; \
                 preview the plan again"
            )));
        }
    }
    Ok(moves)
}

#[cfg(test)]
mod tests {
    use axum::http::StatusCode;
    use ottla_client::BrokerDescription;
    use ottla_controller::balance::Replicas;
    use ottla_core::base::NodeId;

    use super::*;

    /// Three nodes, and one partition on nodes 1 and 2.
    fn cluster() -> Cluster {
        let broker =
            |node| BrokerDescription { node, address: String::new(), rack: None, fenced: false };
        let partition = Replicas {
            key: Partition::new("t", 0),
            topic: 0,
            replicas: vec![NodeId(1), NodeId(2)],
            wanted: 2,
            bytes: Some(10),
            moving: false,
            lost: None,
        };
        let brokers = (1..=3).map(broker).collect();
        Cluster { brokers, partitions: vec![partition], ..Cluster::default() }
    }

    fn preview(mode: PlanMode, nodes: &[i32]) -> MovePlan {
        let request = PlanRequest { mode, topics: vec!["t".to_owned()], nodes: nodes.to_vec() };
        plan(&cluster(), &request).unwrap()
    }

    #[test]
    fn a_spread_keeps_the_replication_factor_or_is_blocked() {
        let mut plan = preview(PlanMode::Spread, &[2, 3]);
        plan.moves[0].to.sort_unstable();
        assert_eq!((&plan.moves[0].to, plan.moves[0].copy_bytes), (&vec![2, 3], Some(10)));
        assert!(plan.pin && plan.blockers.is_empty());
        assert_eq!(preview(PlanMode::Spread, &[3]).blockers.len(), 1);
    }

    #[test]
    fn every_plan_replaces_the_replicas_of_an_unregistered_node() {
        let mut cluster = cluster();
        cluster.brokers.remove(1);
        cluster.unregistered.insert(2);
        let topics = ["t".to_owned()];
        let plans = [
            rebalance(&cluster, &[]),
            spread(&cluster, &topics, &[1, 3]),
            drain(&cluster, 2).unwrap(),
        ];
        for plan in plans {
            assert_eq!(plan.moves[0].to, [1, 3]);
        }
        assert_eq!(drain(&cluster, 9).unwrap_err().status(), StatusCode::NOT_FOUND);

        cluster.brokers.pop();
        let plan = rebalance(&cluster, &[]);
        assert!(plan.moves.is_empty());
        assert!(plan.warnings[0].contains("node 2, which is unregistered"), "{:?}", plan.warnings);
    }

    #[test]
    fn a_plan_is_rejected_once_its_assignment_has_changed() {
        let plan = preview(PlanMode::Exact, &[3, 1]);
        let mut cluster = cluster();
        assert_eq!(verify(&cluster, &plan.moves).unwrap()[0].copies, [3]);
        cluster.partitions[0].replicas.reverse();
        assert_eq!(verify(&cluster, &plan.moves).unwrap_err().status(), StatusCode::CONFLICT);
        cluster.partitions.clear();
        assert_eq!(verify(&cluster, &plan.moves).unwrap_err().status(), StatusCode::CONFLICT);
    }
}
