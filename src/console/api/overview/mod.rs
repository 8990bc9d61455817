//! The overview routes: the cluster's counts, its health and the history of its metrics.

mod group_history;
mod health;
mod history;
mod topic_history;

use std::time::Duration;

use axum::Json;
use ottla_core::security::{Operation, Resource};
use serde::Serialize;
use tokio::time::timeout;

pub(crate) use self::health::HealthCache;
use super::Api;
use crate::{ApiError, call::Call};

const GROUPS_TIMEOUT: Duration = Duration::from_secs(2);

pub(super) fn routes(api: Api) -> Api {
    api.get("/overview", overview)
        .get("/health", health::get)
        .get("/history", history::get)
        .get("/history/group", group_history::get)
        .get("/history/topic", topic_history::get)
        .described_by(include_str!("openapi.json"))
}

#[derive(Debug, Serialize)]
struct Overview {
    cluster_id: String,
    controller_id: Option<i32>,
    nodes: usize,
    nodes_up: usize,
    topics: u64,
    partitions: u64,
    under_replicated_partitions: u64,
    offline_partitions: u64,
    groups: Option<usize>,
    warnings: Vec<String>,
}

async fn overview(call: Call) -> Result<Json<Overview>, ApiError> {
    call.require(Operation::Describe, Resource::CLUSTER)?;
    let mut warnings = Vec::new();
    let groups = count_groups(&call).await.map_err(|cause| {
        warnings.push(format!("The number of groups is unknown: {cause}."));
    });
    let host = &call.shared.host;
    let counts = host.cluster_counts();
    let counts =
        counts.ok_or_else(|| ApiError::unavailable("this node is stopping: open another node"))?;
    if counts.controller.is_none() {
        warnings.push(format!(
            "Node {} knows no leader of the metadata quorum, so these counts may be outdated.",
            host.node_id()
        ));
    }
    Ok(Json(Overview {
        cluster_id: host.cluster_id().to_string(),
        controller_id: counts.controller.map(|node| node.wire()),
        nodes: counts.brokers.len(),
        nodes_up: counts.brokers.iter().filter(|(_, is_fenced)| !is_fenced).count(),
        topics: counts.topics,
        partitions: counts.partitions,
        under_replicated_partitions: counts.under_replicated_partitions,
        offline_partitions: counts.leaderless_partitions,
        groups: groups.ok(),
        warnings,
    }))
}

async fn count_groups(call: &Call) -> Result<usize, ApiError> {
    let client = call.client()?;
    let Ok(listed) = timeout(GROUPS_TIMEOUT, client.list_available_groups()).await else {
        // The next metadata request goes to another broker.
        client.invalidate();
        return Err(ApiError::unavailable("a coordinator did not respond"));
    };
    let listed = listed?;
    if !listed.leaderless.is_empty() {
        return Err(ApiError::unavailable("some groups have no coordinator"));
    }
    Ok(listed.groups.len())
}
