//! `topic delete-records`, `topic elect-leaders` and `node unregister` for the console.

use std::collections::BTreeMap;

use futures::future::BoxFuture;
use ottla_client::{Client, Partition};
use ottla_cluster::damage::ReplicaReport;
use ottla_console::{
    ApiError,
    tools::{
        ElectionPlan, Maintenance, PLAN_MOVES_MAX, PlannedDeletion, PlannedElection, ReplicaLog,
        UnregistrationPlan,
    },
};

use super::placement::api_error;
use crate::{
    cluster::unregister,
    common::{admin_error::AdminError, failure::Failure},
    placement::balance::BalanceError,
    topic::{
        damage::{evidence, problem},
        delete_records, elect,
    },
};

/// The leaderless partitions that the preview of an unregistration names.
const NAMED_PARTITIONS: usize = 10;

type Pending<'a, T> = BoxFuture<'a, Result<T, ApiError>>;

#[derive(Debug)]
pub(super) struct Commands;

impl Maintenance for Commands {
    fn offsets_at<'a>(
        &'a self,
        client: &'a Client,
        partitions: &'a [Partition],
        timestamp_ms: i64,
    ) -> Pending<'a, BTreeMap<Partition, i64>> {
        Box::pin(
            async move { Ok(delete_records::offsets_at(partitions, timestamp_ms, client).await?) },
        )
    }

    fn plan_deletion<'a>(
        &'a self,
        client: &'a Client,
        offsets: &'a BTreeMap<Partition, i64>,
    ) -> Pending<'a, Vec<PlannedDeletion>> {
        Box::pin(async move {
            let rows = delete_records::plan(offsets, client).await.map_err(deletion_error)?;
            Ok(rows.iter().map(deletion).collect())
        })
    }

    fn plan_elections<'a>(
        &'a self,
        client: &'a Client,
        topic: Option<&'a str>,
        is_unclean: bool,
    ) -> Pending<'a, ElectionPlan> {
        Box::pin(plan_elections(client, topic, is_unclean))
    }

    fn plan_unregistration<'a>(
        &'a self,
        client: &'a Client,
        node: i32,
    ) -> Pending<'a, UnregistrationPlan> {
        Box::pin(plan_unregistration(client, node))
    }
}

fn deletion(row: &delete_records::Row) -> PlannedDeletion {
    let mut planned = PlannedDeletion::default();
    (planned.partition, planned.start_offset) = (row.partition, row.start_offset);
    (planned.new_start_offset, planned.end_offset) = (row.new_start_offset, row.end_offset);
    planned
}

fn deletion_error(failure: Failure) -> ApiError {
    match failure {
        Failure::Admin(error @ AdminError::BeyondEnd { .. }) => {
            ApiError::conflict(format!("{error}; choose a lower offset, or a single partition"))
        }
        other => api_error(other),
    }
}

async fn plan_elections(
    client: &Client,
    topic: Option<&str>,
    is_unclean: bool,
) -> Result<ElectionPlan, ApiError> {
    let topics: Vec<_> = topic.map(str::to_owned).into_iter().collect();
    let mut rows = elect::needed(&topics, is_unclean, client).await?;
    let mut plan = ElectionPlan { total: rows.len(), ..ElectionPlan::default() };
    rows.sort_by_key(|row| row.candidates.is_empty());
    rows.truncate(PLAN_MOVES_MAX);
    if is_unclean && !rows.is_empty() {
        match elect::compare_replicas(&mut rows, client).await {
            Ok(report) => {
                plan.rule = Some(evidence::ELECTION_RULE);
                plan.warnings = problem::omissions(&report);
            }
            Err(warning) => plan.warnings.push(warning),
        }
    }
    plan.elections = rows.into_iter().map(election).collect();
    Ok(plan)
}

fn election(row: elect::Row) -> PlannedElection {
    let mut planned = PlannedElection::default();
    let replicas = evidence::most_complete_first(row.evidence.as_deref().unwrap_or_default());
    planned.logs = replicas.into_iter().map(replica_log).collect();
    (planned.topic, planned.partition, planned.leader) = (row.topic, row.partition, row.leader);
    (planned.replicas, planned.candidates) = (row.replicas, row.candidates);
    planned
}

fn replica_log(replica: &ReplicaReport) -> ReplicaLog {
    let mut shown = ReplicaLog::default();
    (shown.node, shown.was_in_sync) = (replica.node, replica.was_in_sync);
    (shown.state, shown.damage) = (evidence::state(replica, None), evidence::damage_of(replica));
    shown.leader_epoch = replica.log.as_ref().and_then(|log| log.leader_epoch);
    shown.end_offset = replica.log.as_ref().map(|log| log.end_offset);
    shown
}

async fn plan_unregistration(client: &Client, node: i32) -> Result<UnregistrationPlan, ApiError> {
    let mut plan = UnregistrationPlan::default();
    match unregister::check(node, client).await {
        Ok(Some(unregister::Impact { replicas, leaderless, irreplaceable, warnings })) => {
            (plan.irreplaceable, plan.warnings) = (irreplaceable, warnings);
            (plan.replicas, plan.leaderless) = (replicas, leaderless.len());
            let named = leaderless.iter().take(NAMED_PARTITIONS);
            plan.leaderless_partitions = named.map(ToString::to_string).collect();
        }
        Ok(None) => return Err(api_error(BalanceError::Unknown(node).into())),
        Err(Failure::Admin(error @ AdminError::NodeOnline(_))) => {
            plan.blocker = Some(format!("{error}; drain it, stop it and wait until it is fenced"));
        }
        Err(Failure::Admin(error @ AdminError::NodeVotes(_))) => {
            plan.blocker = Some(format!("{error}; remove it from the voters first"));
        }
        Err(failure) => return Err(api_error(failure)),
    }
    Ok(plan)
}
