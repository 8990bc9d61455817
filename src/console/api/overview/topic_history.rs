//! One topic's throughput over time, summed over the nodes.

use axum::Json;
use ottla_core::security::{Operation, Resource};
use serde::{Deserialize, Serialize};

use super::history::{grid, total_rate};
use crate::{
    ApiError,
    api::topics::{check_name, describe_topic},
    call::{Call, Params},
    history::{
        peers,
        topics::{TOPICS_MAX, Traffic},
    },
};

#[derive(Debug, Deserialize)]
pub(super) struct Query {
    name: String,
    range_ms: Option<i64>,
}

/// Each rate has one value per timestamp.
#[derive(Debug, Serialize)]
pub(super) struct TopicHistory {
    timestamps_ms: Vec<i64>,
    step_ms: i64,
    records_in_per_second: Vec<Option<f64>>,
    bytes_in_per_second: Vec<Option<f64>>,
    bytes_out_per_second: Vec<Option<f64>>,
    warnings: Vec<String>,
}

pub(super) async fn get(
    call: Call,
    Params(query): Params<Query>,
) -> Result<Json<TopicHistory>, ApiError> {
    check_name(&query.name)?;
    call.require(Operation::Describe, Resource::topic(&query.name))?;
    let grid = grid(&call, query.range_ms)?;
    let topic = describe_topic(&call.client()?, &query.name, &mut Vec::new()).await?;
    let peers::Responses { nodes, mut warnings } = peers::topic(&call.shared, topic.id, grid).await;
    warnings.extend(nodes.iter().filter(|(_, it)| it.may_omit_traffic).map(|(node, _)| {
        format!(
            "The charts may omit traffic on node {node}, which keeps only its {TOPICS_MAX} busiest \
             topics of each interval."
        )
    }));
    let rates = |count: fn(Traffic) -> u64| -> Vec<Option<f64>> {
        let total = |at_ms: i64| {
            let points = nodes.iter().filter_map(|(_, it)| {
                it.points.get(it.points.binary_search_by_key(&at_ms, |point| point.at_ms).ok()?)
            });
            total_rate(points.map(|point| (count(point.traffic), point.elapsed_ms)))
        };
        grid.timestamps().map(total).collect()
    };
    Ok(Json(TopicHistory {
        timestamps_ms: grid.timestamps().collect(),
        step_ms: grid.step_ms,
        records_in_per_second: rates(|it| it.records_in),
        bytes_in_per_second: rates(|it| it.bytes_in),
        bytes_out_per_second: rates(|it| it.bytes_out),
        warnings,
    }))
}
