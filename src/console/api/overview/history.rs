//! The metrics of all nodes over time, per node and in total.

use axum::Json;
use ottla_core::security::{Operation, Resource};
use serde::{Deserialize, Serialize};

use crate::{
    ApiError,
    call::{Call, Params},
    history::{Grid, latency::Latency, peers, points::Point},
};

const DEFAULT_RANGE_MS: i64 = 900_000;

#[derive(Debug, Deserialize)]
pub(super) struct Query {
    range_ms: Option<i64>,
}

#[derive(Debug, Serialize)]
pub(super) struct ClusterHistory {
    timestamps_ms: Vec<i64>,
    step_ms: i64,
    total: Metrics,
    nodes: Vec<NodeHistory>,
    warnings: Vec<String>,
}

#[derive(Debug, Serialize)]
struct NodeHistory {
    node_id: i32,
    metrics: Metrics,
}

/// Each list has one value per timestamp.
#[derive(Debug, Default, Serialize)]
struct Metrics {
    records_in_per_second: Vec<Option<f64>>,
    bytes_in_per_second: Vec<Option<f64>>,
    bytes_out_per_second: Vec<Option<f64>>,
    produce_p50_ms: Vec<Option<f64>>,
    produce_p99_ms: Vec<Option<f64>>,
    fetch_p50_ms: Vec<Option<f64>>,
    fetch_p99_ms: Vec<Option<f64>>,
    log_size_bytes: Vec<Option<u64>>,
    disk_free_bytes: Vec<Option<u64>>,
    disk_total_bytes: Vec<Option<u64>>,
    replica_lag_records: Vec<Option<u64>>,
    under_replicated_partitions: Vec<Option<u64>>,
    consumer_lag_records: Vec<Option<u64>>,
}

impl Metrics {
    /// Appends the combination of the points that some nodes have for one timestamp.
    fn push(&mut self, points: &[&Point]) {
        let rate = |count: fn(&Point) -> u64| {
            total_rate(points.iter().map(|point| (count(point), point.elapsed_ms)))
        };
        let sum = |value: fn(&Point) -> Option<u64>| {
            points.iter().filter_map(|point| value(point)).reduce(u64::saturating_add)
        };
        let (mut produce, mut fetch) = (Latency::default(), Latency::default());
        for point in points {
            produce.add(&point.produce);
            fetch.add(&point.fetch);
        }
        // Nodes can share a volume, so a sum would overstate the free space.
        let volumes = points.iter().filter_map(|point| point.volume);
        let fullest = volumes
            .min_by_key(|&(free, total)| u128::from(free) * 1_000 / u128::from(total.max(1)));
        self.records_in_per_second.push(rate(|point| point.records_in));
        self.bytes_in_per_second.push(rate(|point| point.bytes_in));
        self.bytes_out_per_second.push(rate(|point| point.bytes_out));
        self.produce_p50_ms.push(produce.quantile_ms(0.5));
        self.produce_p99_ms.push(produce.quantile_ms(0.99));
        self.fetch_p50_ms.push(fetch.quantile_ms(0.5));
        self.fetch_p99_ms.push(fetch.quantile_ms(0.99));
        self.log_size_bytes.push(sum(|point| Some(point.log_bytes)));
        self.disk_free_bytes.push(fullest.map(|(free, _)| free));
        self.disk_total_bytes.push(fullest.map(|(_, total)| total));
        self.replica_lag_records.push(points.iter().map(|point| point.replica_lag).max());
        self.under_replicated_partitions.push(sum(|point| Some(point.under_replicated)));
        self.consumer_lag_records.push(sum(|point| point.consumer_lag));
    }

    /// Combines the histories of `nodes`, each in ascending order of time.
    fn of(nodes: &[&[Point]], grid: Grid) -> Self {
        let mut metrics = Self::default();
        for at_ms in grid.timestamps() {
            let points = nodes.iter().filter_map(|points| {
                points.get(points.binary_search_by_key(&at_ms, |point| point.at_ms).ok()?)
            });
            metrics.push(&points.collect::<Vec<_>>());
        }
        metrics
    }
}

/// The sum of the rates per second of counts in intervals. `None` if every interval is empty.
pub(super) fn total_rate(intervals: impl Iterator<Item = (u64, u64)>) -> Option<f64> {
    let intervals = intervals.filter(|(_, elapsed_ms)| *elapsed_ms > 0);
    let rates = intervals.map(|(count, elapsed_ms)| count as f64 * 1e3 / elapsed_ms as f64);
    rates.reduce(|a, b| a + b).map(|sum| (sum * 100.0).round() / 100.0)
}

/// The grid for a request's `range_ms`.
pub(super) fn grid(call: &Call, range_ms: Option<i64>) -> Result<Grid, ApiError> {
    let (range_ms, min, max) =
        (range_ms.unwrap_or(DEFAULT_RANGE_MS), Grid::RANGE_MIN_MS, Grid::RANGE_MAX_MS);
    if !(min..=max).contains(&range_ms) {
        return Err(ApiError::bad_request(format!(
            "range_ms is {range_ms}: use a value from {min} (1 minute) to {max} (6 hours)"
        )));
    }
    Ok(Grid::ending_at(call.shared.host.clock().wall_ms(), range_ms))
}

/// Without it, lag that the node cannot measure would look like lag that has gone.
fn lag_warning(node: i32, points: &[Point]) -> Option<String> {
    points.last()?.is_lag_partial.then(|| {
        format!(
            "Consumer lag omits some partitions of the groups on node {node}: their offsets are \
             unavailable, or there are more than the node samples."
        )
    })
}

pub(super) async fn get(
    call: Call,
    Params(query): Params<Query>,
) -> Result<Json<ClusterHistory>, ApiError> {
    call.require(Operation::Describe, Resource::CLUSTER)?;
    let grid = grid(&call, query.range_ms)?;
    let peers::Responses { nodes, mut warnings } = peers::points(&call.shared, grid).await;
    warnings.extend(nodes.iter().filter_map(|(node, points)| lag_warning(node.wire(), points)));
    let all: Vec<_> = nodes.iter().map(|(_, points)| points.as_slice()).collect();
    let per_node = nodes.iter().map(|(node, points)| NodeHistory {
        node_id: node.wire(),
        metrics: Metrics::of(&[points], grid),
    });
    Ok(Json(ClusterHistory {
        timestamps_ms: grid.timestamps().collect(),
        step_ms: grid.step_ms,
        total: Metrics::of(&all, grid),
        nodes: per_node.collect(),
        warnings,
    }))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn partial_lag_has_a_warning_until_it_is_complete() {
        let point = |is_lag_partial| Point { is_lag_partial, ..Point::default() };
        assert!(lag_warning(2, &[point(false), point(true)]).unwrap().contains("node 2"));
        assert_eq!(lag_warning(2, &[point(true), point(false)]), None);
        assert_eq!(lag_warning(2, &[]), None);
    }

    #[test]
    fn a_total_adds_rates_and_has_gaps_without_samples() {
        let point = |at_ms, elapsed_ms, replica_lag| Point {
            at_ms,
            elapsed_ms,
            bytes_in: 1_000,
            replica_lag,
            ..Point::default()
        };
        let (first, second) =
            ([point(5_000, 0, 1), point(10_000, 5_000, 7)], [point(10_000, 4_000, 3)]);
        let total = Metrics::of(&[&first, &second], Grid::ending_at(13_000, 15_000));
        assert_eq!(total.bytes_in_per_second, [None, None, Some(450.0)]);
        assert_eq!(total.replica_lag_records, [None, Some(1), Some(7)]);
    }
}
