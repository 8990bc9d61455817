//! Lists the registered nodes.

use std::collections::BTreeMap;

use bytes::Bytes;
use kafka_protocol::{
    messages::{ApiKey, DescribeClusterRequest, describe_cluster_response::DescribeClusterBroker},
    protocol::Message as _,
};
use ottla_core::config::ProcessRoles;

use super::words;
use crate::{
    BrokerDescription, Client, ClientError, Lane, Target,
    base::host_port,
    protocol::nodes::{Details, TAG},
    retrying,
};

/// A registered node with any roles.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NodeDescription {
    /// The address of a controller-only node is its cluster listener, which clients cannot use.
    pub broker: BrokerDescription,
    /// `Combined` if the cluster does not report roles.
    pub roles: ProcessRoles,
    /// The highest level that the node supports, by feature. Empty if the cluster does not report it.
    pub max_levels: BTreeMap<String, i16>,
}

impl NodeDescription {
    /// Whether the node has no replicas and no client listener.
    #[must_use]
    pub fn is_controller_only(&self) -> bool {
        self.roles == ProcessRoles::ControllerOnly
    }
}

impl Client {
    /// The registered brokers that have this client's listener, including fenced ones, sorted by id.
    ///
    /// # Errors
    /// If no broker is reachable.
    pub async fn describe_brokers(&self) -> Result<Vec<BrokerDescription>, ClientError> {
        let nodes = self.registered_nodes(&DescribeClusterRequest::default()).await?;
        Ok(nodes.into_iter().map(|node| node.broker).collect())
    }

    /// Like [`describe_brokers`](Self::describe_brokers). A user who may describe the cluster also
    /// gets the brokers that lack this client's listener, with an empty address.
    ///
    /// # Errors
    /// If no broker is reachable.
    pub async fn describe_all_brokers(&self) -> Result<Vec<BrokerDescription>, ClientError> {
        let nodes = self.describe_nodes().await?.into_iter();
        Ok(nodes.filter(|node| !node.is_controller_only()).map(|node| node.broker).collect())
    }

    /// Like [`describe_all_brokers`](Self::describe_all_brokers). A user who may describe the cluster
    /// also gets the controller-only nodes.
    ///
    /// # Errors
    /// If no broker is reachable.
    pub async fn describe_nodes(&self) -> Result<Vec<NodeDescription>, ClientError> {
        let request =
            DescribeClusterRequest::default().with_unknown_tagged_field(TAG, Bytes::new());
        self.registered_nodes(&request).await
    }

    /// Any broker serves the configs of a controller-only node.
    pub(super) async fn config_target(&self, target: Target) -> Result<Target, ClientError> {
        if !matches!(target, Target::Node(_)) {
            return Ok(target);
        }
        let node = match self.connection(target, Lane::GENERAL).await {
            Err(ClientError::UnknownBroker { node }) => node,
            connected => return connected.map(|_| target),
        };
        let nodes = Box::pin(self.describe_nodes()).await.unwrap_or_default();
        match nodes.iter().find(|one| one.broker.node == node) {
            Some(found) if found.is_controller_only() => Ok(Target::Any),
            _ => Err(ClientError::UnknownBroker { node }),
        }
    }

    async fn registered_nodes(
        &self,
        request: &DescribeClusterRequest,
    ) -> Result<Vec<NodeDescription>, ClientError> {
        let build = |version| Ok(request.clone().with_include_fenced_brokers(version >= 2));
        let response = retrying!(self, self.deadline(), async {
            let versions = DescribeClusterRequest::VERSIONS;
            let response = self
                .call_versioned::<DescribeClusterRequest, DescribeClusterRequest>(
                    Target::Any,
                    Lane::GENERAL,
                    versions,
                    build,
                )
                .await?;
            let message = words(&response.error_message);
            let subject = || "cluster".to_owned();
            ClientError::check(ApiKey::DescribeCluster, response.error_code, message, subject)?;
            Ok(response)
        })?;
        let mut nodes: Vec<_> = response.brokers.into_iter().map(description).collect();
        nodes.sort_by_key(|node| node.broker.node);
        Ok(nodes)
    }
}

fn description(entry: DescribeClusterBroker) -> NodeDescription {
    let details = entry.unknown_tagged_fields.get(&TAG).and_then(|value| Details::decode(value));
    let Details { roles, max_levels, .. } = details.unwrap_or_default();
    let roles = [ProcessRoles::BrokerOnly, ProcessRoles::ControllerOnly]
        .into_iter()
        .find(|known| known.as_str() == roles);
    let broker = BrokerDescription {
        node: entry.broker_id.0,
        address: if entry.port < 0 { String::new() } else { host_port(&entry.host, entry.port) },
        rack: entry.rack.map(|rack| rack.to_string()),
        fenced: entry.is_fenced,
    };
    NodeDescription { broker, roles: roles.unwrap_or(ProcessRoles::Combined), max_levels }
}
