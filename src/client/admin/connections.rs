//! Lists the client connections of all brokers; see [`crate::protocol::connections`].

use futures::future::join_all;
use kafka_protocol::messages::{ApiKey, DescribeQuorumRequest};
use ottla_core::base::error_text::CANNOT_LIST_CONNECTIONS;

use super::words;
use crate::{
    BrokerDescription, Client, ClientError, Lane, Target, WireError,
    protocol::connections::{Listing, MissingNode, Query, TAG},
    retrying,
};

/// Why a broker did not report its connections.
#[derive(Debug, thiserror::Error)]
enum NodeError {
    #[error("it is fenced")]
    Fenced,
    #[error("{CANNOT_LIST_CONNECTIONS}")]
    Unsupported,
    #[error("its response is malformed: {0}")]
    Malformed(#[from] serde_json::Error),
    #[error(transparent)]
    Client(#[from] ClientError),
}

impl Client {
    /// The cluster's connections that match `query`. Each broker gets one request, and those that
    /// fail are named in the result.
    ///
    /// # Errors
    /// If no broker is reachable, the query names an unknown one, or the user may not describe the
    /// cluster.
    pub async fn list_connections(&self, query: &Query) -> Result<Listing, ClientError> {
        let mut brokers = self.describe_all_brokers().await?;
        if let Some(node) = query.node {
            brokers.retain(|broker| broker.node == node);
            if brokers.is_empty() {
                return Err(ClientError::UnknownBroker { node });
            }
        }
        retrying!(self, self.deadline(), self.refresh(&[], false))?;
        let json = serde_json::to_vec(query).expect("a query has only text keys");
        let request = DescribeQuorumRequest::default().with_unknown_tagged_field(TAG, json.into());
        let requests: Vec<_> =
            brokers.iter().map(|broker| self.connections_of(broker, &request)).collect();
        let results = join_all(requests).await;

        let (mut connections, mut total, mut missing_nodes) =
            (Vec::new(), 0_usize, Vec::<MissingNode>::new());
        for (broker, result) in brokers.iter().zip(results) {
            match result {
                Ok(listing) => {
                    total = total.saturating_add(listing.total);
                    connections.extend(listing.connections);
                    missing_nodes.extend(listing.missing_nodes);
                }
                Err(NodeError::Client(error))
                    if error.wire() == Some(WireError::ClusterAuthorizationFailed) =>
                {
                    return Err(error);
                }
                Err(error) => {
                    let mut missing = MissingNode::default();
                    (missing.node, missing.reason) = (broker.node, error.to_string());
                    missing_nodes.push(missing);
                }
            }
        }
        missing_nodes.sort_by_key(|missing| missing.node);
        missing_nodes.dedup_by_key(|missing| missing.node);
        let mut merged = query.select(connections.into_iter());
        (merged.total, merged.missing_nodes) = (total, missing_nodes);
        Ok(merged)
    }

    async fn connections_of(
        &self,
        broker: &BrokerDescription,
        request: &DescribeQuorumRequest,
    ) -> Result<Listing, NodeError> {
        if broker.fenced {
            return Err(NodeError::Fenced);
        }
        let response = self.call(Target::Node(broker.node), Lane::GENERAL, request).await?;
        let field = response.unknown_tagged_fields.get(&TAG).ok_or(NodeError::Unsupported)?;
        let (code, message) = (response.error_code, words(&response.error_message));
        ClientError::check(ApiKey::DescribeQuorum, code, message, || {
            "client connections".to_owned()
        })?;
        Ok(serde_json::from_slice(field)?)
    }
}
