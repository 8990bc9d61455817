//! The roles of registered nodes.
//!
//! Every node registers, holds a lease and is fenced in the same way. One with a single role lists
//! it among its supported features, as it does its `services`.
//!
//! Invariant: a controller-only node has no replica. It cannot register while it has one, and it
//! is not among [`MetadataImage::brokers`], from which replicas are chosen.

use kafka_protocol::{messages::broker_registration_request::Feature, protocol::StrBytes};
use ottla_core::{base::NodeId, config::ProcessRoles};

use super::{Broker, MetadataImage};

const BROKER_ONLY: &str = "ottla.role.broker";
pub const CONTROLLER_ONLY: &str = "ottla.role.controller";

/// The feature with which a node registers its roles.
pub fn roles_feature(roles: ProcessRoles) -> Option<Feature> {
    let name = StrBytes::from_static_str(match roles {
        ProcessRoles::Combined => return None,
        ProcessRoles::BrokerOnly => BROKER_ONLY,
        ProcessRoles::ControllerOnly => CONTROLLER_ONLY,
    });
    Some(Feature::default().with_name(name).with_max_supported_version(1))
}

/// Why a node cannot be controller-only.
#[derive(Debug, thiserror::Error)]
#[error(
    "node {node} cannot be controller-only, because it still has {replicas} replica(s). Their data \
     is unchanged. Start the node with its previous process.roles and listeners, and run \
     'ottla node decommission {node}' first"
)]
pub struct RolesError {
    node: NodeId,
    replicas: usize,
}

impl Broker {
    /// A node that registers no role is combined.
    pub fn roles(&self) -> ProcessRoles {
        let single = self.features.iter().find_map(|feature| match feature.name.as_str() {
            BROKER_ONLY => Some(ProcessRoles::BrokerOnly),
            CONTROLLER_ONLY => Some(ProcessRoles::ControllerOnly),
            _ => None,
        });
        single.unwrap_or(ProcessRoles::Combined)
    }

    pub fn is_controller_only(&self) -> bool {
        self.roles() == ProcessRoles::ControllerOnly
    }
}

impl MetadataImage {
    /// Whether `node` is registered as controller-only.
    pub fn is_controller_only(&self, node: NodeId) -> bool {
        self.broker(node).is_some_and(|node| node.is_controller_only())
    }

    /// Checks that `node` may register as controller-only.
    pub fn check_controller_only(&self, node: NodeId) -> Result<(), RolesError> {
        match self.replica_count(node) {
            0 => Ok(()),
            replicas => Err(RolesError { node, replicas }),
        }
    }
}
