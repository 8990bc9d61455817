//! Finds out whether a command timed out because the cluster has no metadata quorum.
//!
//! Many requests have no timeout field, so the broker still waits for a controller when the command
//! gives up, and no response names the cause.

use std::time::Duration;

use ottla_cluster::ClusterStatus;

use ottla_client::{Client, retrying};
use ottla_core::protocol::operator::Report;
use tokio::time::timeout;

use super::{
    failure::{CHECK_CLUSTER, Failure, next_step},
    output::warn,
};
use crate::Shared;

/// How long the broker waits for a quorum leader to confirm its majority.
const CONFIRM_TIMEOUT: Duration = Duration::from_secs(1);

/// After a Kafka request has timed out, warns if a broker reports that it has no quorum.
pub(crate) async fn explain_timeout(failure: &Failure, shared: &Shared) {
    let is_timeout = match failure {
        Failure::Partial { unreachable, .. } => *unreachable,
        _ => next_step(failure).is_some_and(|step| step.contains(CHECK_CLUSTER)),
    };
    if is_timeout
        && let Ok(client) = shared.client()
        && let Ok(Some(cause)) =
            timeout(2 * CONFIRM_TIMEOUT, problem(&client, CONFIRM_TIMEOUT)).await
    {
        warn(&format!("the broker has no metadata quorum: {cause}"));
    }
}

/// The cause and the next step, if no leader responds to the broker within `wait`. This only
/// explains another failure, so its own is ignored.
pub(crate) async fn problem(client: &Client, wait: Duration) -> Option<String> {
    let report = retrying!(client, client.deadline(), client.operator_report(Report::Status, wait));
    serde_json::from_slice::<ClusterStatus>(&report.ok()??).ok()?.problem
}
