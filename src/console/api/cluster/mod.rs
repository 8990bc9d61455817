//! The cluster routes: status, nodes, voters, drains and reassignments.

mod configs;
mod connections;
mod drains;
mod elections;
mod nodes;
mod reassignments;
mod reports;
mod status;
mod unregistration;
mod voters;

use std::{fmt::Display, time::Duration};

use serde::{Deserialize, Serialize};
use tokio::time::timeout;

use super::Api;
use crate::{ApiError, call::Call, tools::PlacementContext};

/// How long a polled read waits for one part of its response.
const READ_TIMEOUT: Duration = Duration::from_millis(2_500);
/// How long a preview may take.
const PLAN_TIMEOUT: Duration = Duration::from_secs(20);
/// A lower throttle is almost certainly a mistaken unit.
const THROTTLE_MIN_BYTES_PER_SECOND: u64 = 1_024;

pub(super) fn routes(api: Api) -> Api {
    api.get("/status", status::get)
        .get("/cluster", nodes::get)
        .post("/cluster/voters", voters::add)
        .delete("/cluster/voters/{node}", voters::remove)
        .put("/cluster/controller", voters::transfer_leadership)
        .get("/cluster/configs", configs::defaults)
        .put("/cluster/configs", configs::change_defaults)
        .get("/cluster/nodes/{node}/configs", configs::of_node)
        .put("/cluster/nodes/{node}/configs", configs::change_node)
        .get("/cluster/connections", connections::list)
        .get("/cluster/elections/plan", elections::plan)
        .post("/cluster/elections", elections::run)
        .get("/cluster/nodes/{node}/unregistration/plan", unregistration::plan)
        .delete("/cluster/nodes/{node}", unregistration::unregister)
        .get("/cluster/nodes/{node}/drain/plan", drains::plan)
        .get("/cluster/nodes/{node}/drain", drains::progress)
        .post("/cluster/nodes/{node}/drain", drains::start)
        .delete("/cluster/nodes/{node}/drain", drains::cancel)
        .get("/cluster/reassignments", reassignments::list)
        .post("/cluster/reassignments", reassignments::execute)
        .post("/cluster/reassignments/plan", reassignments::plan)
        .post("/cluster/replication-factor/plan", reassignments::plan_replication_factor)
        .post("/cluster/reassignments/cancel", reassignments::cancel)
        .delete("/cluster/throttles", reassignments::remove_throttles)
        .described_by(include_str!("openapi.json"))
}

/// The body or the response of a request that names only a node.
#[derive(Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct NodeRef {
    node: i32,
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct PartitionRef {
    topic: String,
    partition: i32,
}

/// Each request gets a new client. It starts at the local broker, whereas a cached one may wait for
/// a broker that is down, and it can outlive the request.
fn context(call: &Call) -> Result<PlacementContext, ApiError> {
    Ok(PlacementContext { client: call.new_client()?, host: call.shared.host.clone() })
}

/// Fails with 503 if `work` takes longer than `limit`.
async fn within<T, E: Into<ApiError>>(
    limit: Duration,
    work: impl Future<Output = Result<T, E>>,
) -> Result<T, ApiError> {
    match timeout(limit, work).await {
        Ok(result) => result.map_err(Into::into),
        Err(_) => Err(ApiError::unavailable(
            "the request timed out; check that the nodes are running and have a quorum",
        )),
    }
}

/// The value, or `None` and a warning that `what` is missing.
fn or_warn<T>(
    result: Result<T, impl Display>,
    what: &str,
    warnings: &mut Vec<String>,
) -> Option<T> {
    result.map_err(|error| warnings.push(format!("Cannot read {what}: {error}."))).ok()
}

fn check_throttle(bytes_per_second: Option<u64>) -> Result<(), ApiError> {
    let range = THROTTLE_MIN_BYTES_PER_SECOND..=i64::MAX.unsigned_abs();
    if bytes_per_second.is_none_or(|rate| range.contains(&rate)) {
        return Ok(());
    }
    Err(ApiError::bad_request(format!(
        "the throttle must be from {} to {} bytes per second; omit it for no limit",
        range.start(),
        range.end()
    )))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_throttle_is_absent_or_within_the_range_of_the_broker_setting() {
        for rate in [None, Some(1_024), Some(i64::MAX.unsigned_abs())] {
            assert_eq!(check_throttle(rate), Ok(()));
        }
        for rate in [0, 1_023, u64::MAX] {
            assert!(check_throttle(Some(rate)).is_err(), "{rate}");
        }
    }
}
