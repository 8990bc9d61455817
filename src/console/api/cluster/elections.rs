//! Lists and runs preferred and unclean leader elections.

use std::collections::BTreeSet;

use axum::Json;
use ottla_client::Partition;
use serde::Deserialize;

use super::{PLAN_TIMEOUT, PartitionRef, within};
use crate::{
    ApiError,
    api::{outcome, topics::check_name},
    call::{Call, Input, Params, confirm},
    tools::{ElectionPlan, MoveOutcome, PLAN_MOVES_MAX},
};

/// What the caller types before an unclean election.
const UNCLEAN: &str = "unclean";

#[derive(Debug, Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(super) struct Scope {
    topic: Option<String>,
    unclean: bool,
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Election {
    partitions: Vec<PartitionRef>,
    #[serde(default)]
    unclean: bool,
    confirm: Option<String>,
}

pub(super) async fn plan(
    call: Call,
    Params(Scope { topic, unclean }): Params<Scope>,
) -> Result<Json<ElectionPlan>, ApiError> {
    topic.as_deref().map(check_name).transpose()?;
    let (client, maintenance) = (call.new_client()?, &call.shared.tools.maintenance);
    let plan = maintenance.plan_elections(&client, topic.as_deref(), unclean);
    within(PLAN_TIMEOUT, plan).await.map(Json)
}

pub(super) async fn run(
    call: Call,
    Input(election): Input<Election>,
) -> Result<Json<MoveOutcome>, ApiError> {
    if !(1..=PLAN_MOVES_MAX).contains(&election.partitions.len()) {
        return Err(ApiError::bad_request(format!(
            "`partitions` must list from 1 to {PLAN_MOVES_MAX} partitions"
        )));
    }
    if election.unclean {
        confirm(UNCLEAN, election.confirm.as_deref())?;
    }
    let mut partitions = BTreeSet::new();
    for PartitionRef { topic, partition } in election.partitions {
        check_name(&topic)?;
        partitions.insert(Partition::new(topic, partition));
    }
    let partitions = Vec::from_iter(partitions);
    outcome(&call.new_client()?.elect_leaders(&partitions, election.unclean).await?).map(Json)
}
