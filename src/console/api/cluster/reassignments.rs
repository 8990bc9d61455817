//! Plans, starts, lists and cancels reassignments, and removes their throttles.

use axum::{Json, http::StatusCode};
use ottla_client::Partition;
use ottla_core::security::{Operation, Resource};
use serde::{Deserialize, Serialize};

use super::{
    PLAN_TIMEOUT, PartitionRef, READ_TIMEOUT, check_throttle, context, or_warn, reports, within,
};
use crate::{
    ApiError,
    call::{Call, Input, Params},
    tools::{ExecutePlan, MoveOutcome, MovePlan, MoveProgress, PLAN_MOVES_MAX, PlanRequest},
};

const PAGE_DEFAULT: usize = 50;
const PAGE_MAX: usize = 1_000;
/// The most topics, and the most nodes, that a plan request names.
const NAMES_MAX: usize = 1_000;

#[derive(Debug, Deserialize)]
pub(super) struct Page {
    #[serde(default)]
    search: String,
    #[serde(default)]
    offset: usize,
    limit: Option<usize>,
}

#[derive(Debug, Serialize)]
pub(super) struct Reassignments {
    moves: Vec<MoveProgress>,
    /// The number that match the search.
    total: usize,
    /// The number in progress, or `None` if the controller does not respond.
    running: Option<usize>,
    throttles: Vec<Throttle>,
    warnings: Vec<String>,
}

#[derive(Debug, Serialize)]
struct Throttle {
    node: i32,
    bytes_per_second: u64,
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Cancel {
    #[serde(default)]
    all: bool,
    #[serde(default)]
    partitions: Vec<PartitionRef>,
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct FactorChange {
    topics: Vec<String>,
    replication_factor: usize,
}

#[derive(Debug, Serialize)]
pub(super) struct Removed {}

pub(super) async fn list(
    call: Call,
    Params(page): Params<Page>,
) -> Result<Json<Reassignments>, ApiError> {
    let mut warnings = Vec::new();
    let (moves, throttles) = tokio::join!(running(&call, &mut warnings), throttles(&call));
    let moves = match moves {
        Err(error) if error.status() == StatusCode::FORBIDDEN => return Err(error),
        other => or_warn(other, "the reassignments", &mut warnings),
    };
    let throttles = or_warn(throttles, "the throttles", &mut warnings).unwrap_or_default();
    let running = moves.as_ref().map(Vec::len);
    let mut moves = moves.unwrap_or_default();
    let search = page.search.to_lowercase();
    moves.retain(|it| it.topic.to_lowercase().contains(&search));
    moves.sort_by(|a, b| (&a.topic, a.partition).cmp(&(&b.topic, b.partition)));
    let (total, limit) = (moves.len(), page.limit.unwrap_or(PAGE_DEFAULT).min(PAGE_MAX));
    let moves = moves.into_iter().skip(page.offset).take(limit).collect();
    Ok(Json(Reassignments { moves, total, running, throttles, warnings }))
}

/// Reads partition sizes only while there are reassignments.
async fn running(call: &Call, warnings: &mut Vec<String>) -> Result<Vec<MoveProgress>, ApiError> {
    let client = call.new_client()?;
    let listed = within(reports::REPORT_TIMEOUT, client.list_reassignments()).await?;
    if listed.is_empty() {
        return Ok(Vec::new());
    }
    let progress = within(READ_TIMEOUT, call.shared.tools.placement.progress(client)).await;
    let progress = or_warn(progress, "the copied bytes", warnings);
    Ok(progress.unwrap_or_else(|| listed.iter().map(MoveProgress::from).collect()))
}

async fn throttles(call: &Call) -> Result<Vec<Throttle>, ApiError> {
    let client = call.new_client()?;
    let nodes = reports::nodes(&client).await?;
    let settings = reports::settings(call, &client, &nodes).await;
    let throttles = settings.into_iter().filter_map(|(node, settings)| {
        Some(Throttle { node, bytes_per_second: settings.throttle_bytes_per_second? })
    });
    Ok(throttles.collect())
}

pub(super) async fn plan(
    call: Call,
    Input(request): Input<PlanRequest>,
) -> Result<Json<MovePlan>, ApiError> {
    if request.topics.len().max(request.nodes.len()) > NAMES_MAX {
        return Err(ApiError::bad_request(format!(
            "a plan can name at most {NAMES_MAX} topics and {NAMES_MAX} nodes; split it"
        )));
    }
    within(PLAN_TIMEOUT, call.shared.tools.placement.plan(context(&call)?, request)).await.map(Json)
}

pub(super) async fn plan_replication_factor(
    call: Call,
    Input(request): Input<FactorChange>,
) -> Result<Json<MovePlan>, ApiError> {
    let FactorChange { topics, replication_factor: factor } = request;
    if !(1..=NAMES_MAX).contains(&topics.len()) || !(1..=NAMES_MAX).contains(&factor) {
        return Err(ApiError::bad_request(format!(
            "choose from 1 to {NAMES_MAX} topics, and a replication factor from 1 to {NAMES_MAX}"
        )));
    }
    let plan = call.shared.tools.placement.plan_replication_factor(context(&call)?, topics, factor);
    within(PLAN_TIMEOUT, plan).await.map(Json)
}

pub(super) async fn execute(
    call: Call,
    Input(request): Input<ExecutePlan>,
) -> Result<Json<MoveOutcome>, ApiError> {
    if !(1..=PLAN_MOVES_MAX).contains(&request.moves.len()) {
        return Err(ApiError::bad_request(format!(
            "`moves` must list from 1 to {PLAN_MOVES_MAX} partitions; copy them from a plan"
        )));
    }
    if request.moves.iter().any(|it| it.to.len() > NAMES_MAX) {
        return Err(ApiError::bad_request(format!("`to` can list at most {NAMES_MAX} nodes")));
    }
    check_throttle(request.throttle_bytes_per_second)?;
    if request.throttle_bytes_per_second.is_some() {
        // The throttles are set before the broker authorizes the moves, and this caller's client
        // may later remove those of other callers.
        call.require(Operation::Alter, Resource::CLUSTER)?;
        call.require(Operation::AlterConfigs, Resource::CLUSTER)?;
    }
    call.shared.tools.placement.execute(call.new_client()?, request).await.map(Json)
}

pub(super) async fn cancel(
    call: Call,
    Input(body): Input<Cancel>,
) -> Result<Json<MoveOutcome>, ApiError> {
    if body.all != body.partitions.is_empty() || body.partitions.len() > PLAN_MOVES_MAX {
        return Err(ApiError::bad_request(format!(
            "either set `all`, or list from 1 to {PLAN_MOVES_MAX} `partitions`"
        )));
    }
    let client = call.new_client()?;
    let wanted: Vec<_> = if body.all {
        client.list_reassignments().await?.into_iter().map(|it| (it.partition, None)).collect()
    } else {
        let named = body.partitions.into_iter();
        named.map(|it| (Partition::new(it.topic, it.partition), None)).collect()
    };
    if wanted.is_empty() {
        return Ok(Json(MoveOutcome::default()));
    }
    Ok(Json(MoveOutcome::of(&client.reassign(&wanted).await?)))
}

pub(super) async fn remove_throttles(call: Call) -> Result<Json<Removed>, ApiError> {
    call.shared.tools.placement.remove_throttles(call.new_client()?).await?;
    Ok(Json(Removed {}))
}
