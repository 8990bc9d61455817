//! Describes and changes the metadata quorum through the Kafka protocol.
//!
//! [`crate::protocol::operator`] defines the tagged field that most of these calls use.

use std::time::Duration;

use bytes::Bytes;
use kafka_protocol::messages::{
    AddRaftVoterRequest, ApiKey, DescribeQuorumRequest, RemoveRaftVoterRequest, TopicName,
    describe_quorum_request::{PartitionData, TopicData},
};
use kafka_protocol::protocol::Message as _;

use super::words;
use crate::{
    base::DirectoryId,
    cluster::{Client, Lane, Target},
    error::ClientError,
    network::codec::text,
    protocol::operator::{Query, Report, TAG, encode_transfer},
    retrying,
    wire::Error as WireError,
};

/// How much longer than the broker's own timeout the client waits for a report.
const MARGIN: Duration = Duration::from_secs(1);

/// What [`Client::change_voter`] does to a node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum VoterAction {
    /// Promotes a learner.
    Add,
    /// Demotes a voter.
    Remove,
    /// Makes a voter the quorum's leader.
    TransferLeader,
}

fn subject() -> String {
    "the metadata quorum".to_owned()
}

impl Client {
    /// Requests a JSON report from any broker, once. Returns `None` if that broker has no such
    /// report. The broker waits up to `timeout` for other nodes.
    ///
    /// # Errors
    /// If no broker is reachable, or it rejects the request.
    pub async fn operator_report(
        &self,
        report: Report,
        timeout: Duration,
    ) -> Result<Option<Bytes>, ClientError> {
        let timeout_ms = u32::try_from(timeout.as_millis()).unwrap_or(u32::MAX);
        let request = DescribeQuorumRequest::default()
            .with_unknown_tagged_field(TAG, Query { report, timeout_ms }.encode());
        let mut response = self
            .call_within::<DescribeQuorumRequest, DescribeQuorumRequest>(
                Target::Any,
                Lane::GENERAL,
                DescribeQuorumRequest::VERSIONS,
                timeout.saturating_add(MARGIN),
                |_| Ok(request),
            )
            .await?;
        // A broker with the extension responds to a probe without contacting the leader.
        if report == Report::Probe && response.error_code == WireError::NotController.code() {
            return Ok(None);
        }
        let message = words(&response.error_message);
        ClientError::check(ApiKey::DescribeQuorum, response.error_code, message, subject)?;
        Ok(response.unknown_tagged_fields.remove(&TAG))
    }

    /// The node ids of the metadata quorum's voters.
    ///
    /// # Errors
    /// If the quorum has no leader, or the broker rejects the request.
    pub async fn voter_ids(&self) -> Result<Vec<i32>, ClientError> {
        let topic = TopicData::default()
            .with_topic_name(TopicName(text("__cluster_metadata")))
            .with_partitions(vec![PartitionData::default()]);
        let request = DescribeQuorumRequest::default().with_topics(vec![topic]);
        let api = ApiKey::DescribeQuorum;
        retrying!(self, self.deadline(), async {
            let response = self.call(Target::Any, Lane::GENERAL, &request).await?;
            ClientError::check(api, response.error_code, words(&response.error_message), subject)?;
            let found = response.topics.first().and_then(|topic| topic.partitions.first());
            let found = found.ok_or_else(|| ClientError::Missing {
                api: api.into(),
                subject: subject().into(),
            })?;
            ClientError::check(api, found.error_code, words(&found.error_message), subject)?;
            Ok(found.current_voters.iter().map(|voter| voter.replica_id.0).collect())
        })
    }

    /// Changes a node's role in the metadata quorum. Succeeds if the node already has that role.
    ///
    /// # Errors
    /// If the quorum has no leader, or the leader rejects the change.
    pub async fn change_voter(
        &self,
        action: VoterAction,
        node: u32,
        directory: Option<DirectoryId>,
    ) -> Result<(), ClientError> {
        let directory = directory.map_or_else(uuid::Uuid::nil, |id| id.0);
        let (voter_id, field) = match action {
            VoterAction::TransferLeader => (-1, encode_transfer(node)),
            _ => (i32::try_from(node).unwrap_or(-1), Bytes::new()),
        };
        let add = AddRaftVoterRequest::default()
            .with_cluster_id(None)
            .with_timeout_ms(self.broker_timeout_ms())
            .with_voter_id(voter_id)
            .with_voter_directory_id(directory)
            .with_unknown_tagged_field(TAG, field.clone());
        let remove = RemoveRaftVoterRequest::default()
            .with_cluster_id(None)
            .with_voter_id(voter_id)
            .with_voter_directory_id(directory)
            .with_unknown_tagged_field(TAG, field);
        // A promotion waits for the learner, and would block progress requests on a shared lane.
        let lane = self.lane();
        retrying!(self, self.deadline(), async {
            let (api, code, message) = if action == VoterAction::Remove {
                let response = self.call(Target::Any, lane, &remove).await?;
                (ApiKey::RemoveRaftVoter, response.error_code, response.error_message)
            } else {
                let response = self.call(Target::Any, lane, &add).await?;
                (ApiKey::AddRaftVoter, response.error_code, response.error_message)
            };
            ClientError::check(api, code, words(&message), || format!("node {node}"))
        })
    }
}
