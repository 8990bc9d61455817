//! Sends the requests of [`ottla_cluster::damage`].
//!
//! A request can wait for other nodes, so each command uses its own lane. The lane's connections stay
//! open until the client is dropped.

use std::{ops::Range, time::Duration};

use ottla_cluster::damage::{PARTITIONS_MAX, Report, Request, TAG};

use ottla_client::{Client, ClientError, Lane, Partition, Target, WireError, retrying};
use ottla_core::protocol::messages::{ApiKey, DescribeQuorumRequest};
use serde::de::DeserializeOwned;

use crate::common::{admin_error::AdminError, failure::Failure};

/// The longest that a report waits for a node.
const NODE_TIMEOUT: Duration = Duration::from_secs(6);

/// The partitions with a problem, of one topic or of all. Returns `None` if the broker has no such
/// report, as in Kafka. Other nodes get at most half of `limit` to respond.
pub(crate) async fn problems(
    client: &Client,
    topic: Option<&str>,
    limit: Duration,
) -> Result<Option<Report>, ClientError> {
    let wait = NODE_TIMEOUT.min(limit / 2);
    let request = Request::Problems { topic: topic.map(str::to_owned), timeout_ms: millis(wait) };
    report(client, client.lane(), &request).await
}

/// All replicas of these partitions, or `None` if the broker has no such report.
pub(crate) async fn describe(
    client: &Client,
    partitions: &[Partition],
) -> Result<Option<Report>, ClientError> {
    let wait = NODE_TIMEOUT.min(client.config().request_timeout) / 2;
    let (lane, mut all) = (client.lane(), Report::default());
    for chunk in partitions.chunks(PARTITIONS_MAX) {
        let partitions = chunk.iter().map(|it| (it.topic.to_string(), it.partition)).collect();
        let request = Request::Describe { partitions, timeout_ms: millis(wait) };
        let Some(part) = report(client, lane, &request).await? else { return Ok(None) };
        all.partitions.extend(part.partitions);
        all.unchecked_nodes.extend(part.unchecked_nodes);
    }
    all.unchecked_nodes.sort_by_key(|it| it.node);
    all.unchecked_nodes.dedup_by_key(|it| it.node);
    Ok(Some(all))
}

/// Gives up `ranges` of the replica on `node`, without a retry. Returns the offsets that were lost.
pub(super) async fn accept_loss(
    client: &Client,
    partition: &Partition,
    node: u32,
    ranges: Vec<Range<i64>>,
) -> Result<Vec<Range<i64>>, Failure> {
    // The broker's own error must arrive before the client gives up.
    let timeout_ms = millis(client.config().request_timeout / 10 * 9);
    let (topic, partition) = (partition.topic.to_string(), partition.partition);
    let request = Request::AcceptLoss { topic, partition, node, ranges, timeout_ms };
    let error = match send(client, client.lane(), &request).await {
        Ok(Some(lost)) => return Ok(lost),
        Ok(None) => AdminError::NoDamageReport,
        Err(ClientError::Refused { error: WireError::ClusterAuthorizationFailed, .. }) => {
            AdminError::LossDenied
        }
        Err(ClientError::Refused {
            error: WireError::InvalidRequest,
            message: Some(reason),
            ..
        }) => AdminError::LossRejected(reason),
        Err(cause) => AdminError::LossUnknown { node, cause },
    };
    Err(error.into())
}

async fn report(
    client: &Client,
    lane: Lane,
    request: &Request,
) -> Result<Option<Report>, ClientError> {
    retrying!(client, client.deadline(), send::<Report>(client, lane, request))
}

async fn send<T: DeserializeOwned>(
    client: &Client,
    lane: Lane,
    request: &Request,
) -> Result<Option<T>, ClientError> {
    let json = serde_json::to_vec(request).expect("a request has only text keys");
    let request = DescribeQuorumRequest::default().with_unknown_tagged_field(TAG, json.into());
    let response = client.call(Target::Any, lane, &request).await?;
    let Some(field) = response.unknown_tagged_fields.get(&TAG) else { return Ok(None) };
    let Some(error) = WireError::try_from_code(response.error_code) else {
        return Ok(serde_json::from_slice(field).ok());
    };
    let (api, subject) = (ApiKey::DescribeQuorum, "the replicas".into());
    let message = response.error_message.map(|message| message.as_str().into());
    Err(ClientError::Refused { api: api.into(), subject, error, message })
}

fn millis(duration: Duration) -> u32 {
    u32::try_from(duration.as_millis()).unwrap_or(u32::MAX)
}
