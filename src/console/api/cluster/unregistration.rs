//! Permanently removes a stopped node from the cluster.

use axum::Json;
use ottla_client::Client;
use ottla_core::security::{Operation, Resource};
use serde::Deserialize;

use super::{NodeRef, PLAN_TIMEOUT, within};
use crate::{
    ApiError,
    call::{Call, Params, Segment, confirm},
    tools::UnregistrationPlan,
};

#[derive(Debug, Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(super) struct Consent {
    confirm: Option<String>,
    /// Whether to proceed although leaderless partitions may lose records.
    force: bool,
}

async fn check(call: &Call, client: &Client, node: i32) -> Result<UnregistrationPlan, ApiError> {
    // Otherwise the result would depend on whether the check gets as far as reading the voters.
    call.require(Operation::Describe, Resource::CLUSTER)?;
    within(PLAN_TIMEOUT, call.shared.tools.maintenance.plan_unregistration(client, node)).await
}

pub(super) async fn plan(
    call: Call,
    Segment(node): Segment<i32>,
) -> Result<Json<UnregistrationPlan>, ApiError> {
    check(&call, &call.new_client()?, node).await.map(Json)
}

pub(super) async fn unregister(
    call: Call,
    Segment(node): Segment<i32>,
    Params(consent): Params<Consent>,
) -> Result<Json<NodeRef>, ApiError> {
    confirm(&node.to_string(), consent.confirm.as_deref())?;
    let client = call.new_client()?;
    let plan = check(&call, &client, node).await?;
    if let Some(blocker) = plan.blocker {
        return Err(ApiError::conflict(blocker));
    }
    if let Some(first) = plan.leaderless_partitions.first().filter(|_| !consent.force) {
        return Err(ApiError::conflict(format!(
            "cannot unregister node {node}: it may have the only current copy of {} leaderless \
             partition(s), including {first}; start and drain the node, or set `force` if its data \
             is permanently lost",
            plan.leaderless
        )));
    }
    client.unregister_broker(node).await?;
    Ok(Json(NodeRef { node }))
}
