//! Authorizes and serves the requests of [`ottla_cluster::can_stop`].
//!
//! A check needs Describe on the cluster. It covers every topic, but names only those that the
//! caller may describe.

use ottla_core::{
    protocol::ResponseError,
    security::{Operation, Resource},
};

use crate::pipeline::{error::WireError, request::RequestContext};

const REQUEST_MAX_BYTES: usize = 1 << 10;

/// Serves the tagged field of a DescribeQuorum request, and returns the result as JSON.
pub(crate) async fn check(context: &RequestContext, field: &[u8]) -> Result<Vec<u8>, WireError> {
    context.authorize(Operation::Describe, Resource::CLUSTER)?;
    let request = (field.len() <= REQUEST_MAX_BYTES).then(|| serde_json::from_slice(field).ok());
    let request = request.flatten().ok_or_else(|| {
        let message = "the request is malformed or too large; use the cluster's release";
        WireError::new(ResponseError::InvalidRequest, message)
    })?;
    let is_visible = |name: &str| context.may(Operation::Describe, Resource::topic(name));
    let verdict = context.cluster.health.can_stop(request, is_visible).await;
    let verdict = verdict
        .map_err(|error| WireError::new(ResponseError::BrokerIdNotRegistered, error.to_string()))?;
    serde_json::to_vec(&verdict)
        .map_err(|error| WireError::new(ResponseError::UnknownServerError, error.to_string()))
}
