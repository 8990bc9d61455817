//! Serves `ottla cluster` and `ottla quorum` through the quorum APIs' private tagged field.
//!
//! Differs from Kafka: [`ottla_core::protocol::operator`] describes the extension. The caller has
//! already checked the ACL of the API that carries the field.

use std::time::Duration;

use kafka_protocol::messages::DescribeQuorumResponse;
use ottla_cluster::QuorumSummary;
use ottla_core::protocol::{
    ResponseError,
    operator::{Query, Report, TAG},
};
use tokio::time::Instant;

use super::quorum::unanswered;
use crate::{Context, pipeline::error::WireError};

/// The longest that a report waits for other nodes.
const MAX_TIMEOUT: Duration = Duration::from_secs(30);

/// The response to a DescribeQuorum request whose tagged field is `query`.
pub(crate) async fn report(context: &Context, query: Query) -> DescribeQuorumResponse {
    let timeout = Duration::from_millis(query.timeout_ms.into()).min(MAX_TIMEOUT);
    let response = DescribeQuorumResponse::default();
    match json(context, query.report, Instant::now() + timeout).await {
        Ok(json) => response.with_error_message(None).with_unknown_tagged_field(TAG, json.into()),
        Err(error) => response
            .with_error_code(error.code.code())
            .with_error_message(error.message.map(Into::into)),
    }
}

async fn json(context: &Context, report: Report, deadline: Instant) -> Result<Vec<u8>, WireError> {
    let encoded = match report {
        Report::Probe => Ok(Vec::new()),
        Report::Quorum => {
            let quorum = context.cluster.members.describe(deadline).await;
            serde_json::to_vec(&QuorumSummary::from(&quorum.map_err(|error| unanswered(&error))?))
        }
        Report::Status => serde_json::to_vec(&context.cluster.status(deadline).await),
    };
    encoded.map_err(|error| WireError::new(ResponseError::UnknownServerError, error.to_string()))
}
