//! The roles of registered nodes.
//!
//! Every node registers, holds a lease and is fenced in the same way. One with a single role lists
//! it among its supported features, as it does its `services`.
//!
//! Invariant: a controller-only node has no replica. It cannot register while it has one, and it
//! is not among [`MetadataImage::brokers`], from which replicas are chosen.

use std::sync::Arc;

use kafka_protocol::{messages::broker_registration_request::Feature, protocol::StrBytes};
use ottla_core::{
    base::NodeId,
    config::{NodeConfig, ProcessRoles},
    security::{LoginFactors, Principal, acl::Authorizer},
};

use super::{Broker, MetadataImage};

const BROKER_ONLY: &str = "ottla.role.broker";
pub(crate) const CONTROLLER_ONLY: &str = "ottla.role.controller";
const AUTHORIZER: &str = "ottla.authorizer";
const PASSWORD_NEEDS_CERTIFICATE: &str = "ottla.password.needs.certificate";
const CERTIFICATE_NEEDS_LOGIN: &str = "ottla.certificate.needs.login";

/// The feature with which a node registers its roles.
pub(crate) fn roles_feature(roles: ProcessRoles) -> Option<Feature> {
    let name = StrBytes::from_static_str(match roles {
        ProcessRoles::Combined => return None,
        ProcessRoles::BrokerOnly => BROKER_ONLY,
        ProcessRoles::ControllerOnly => CONTROLLER_ONLY,
    });
    Some(Feature::default().with_name(name).with_max_supported_version(1))
}

/// The features with which a node registers what its file requires of clients. Controller-only nodes
/// have no client listener, and follow these.
pub(crate) fn security_features(config: &NodeConfig) -> impl Iterator<Item = Feature> + use<> {
    let factors = config.layers(&(), &()).login_factors();
    let all = [
        (AUTHORIZER, config.authorizer().is_some()),
        (PASSWORD_NEEDS_CERTIFICATE, factors.password_needs_certificate),
        (CERTIFICATE_NEEDS_LOGIN, factors.certificate_needs_login),
    ];
    all.into_iter().filter(|(_, applies)| *applies).map(|(name, _)| {
        Feature::default().with_name(StrBytes::from_static_str(name)).with_max_supported_version(1)
    })
}

/// When a node enforces the ACLs.
#[derive(Debug)]
pub(crate) enum Authorization {
    Never,
    Always(Authorizer),
    /// While any registered broker does. A controller-only node whose file has no authorizer would
    /// otherwise be a way around the brokers' ACLs.
    WithBrokers(Authorizer),
}

impl Authorization {
    pub(crate) fn new(config: &NodeConfig) -> Self {
        match config.authorizer() {
            Some(authorizer) => Self::Always(authorizer),
            None if config.is_controller_only() => {
                let superuser = config.bootstrap_superuser_name().map(Principal::user);
                Self::WithBrokers(Authorizer::default().with_super_users(superuser))
            }
            None => Self::Never,
        }
    }

    /// `None` if every operation is allowed. A broker never calls `image`.
    pub(crate) fn authorizer(
        &self,
        image: impl FnOnce() -> Arc<MetadataImage>,
    ) -> Option<&Authorizer> {
        match self {
            Self::Never => None,
            Self::Always(authorizer) => Some(authorizer),
            Self::WithBrokers(authorizer) => image().broker_with_authorizer().map(|_| authorizer),
        }
    }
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
    pub(crate) fn roles(&self) -> ProcessRoles {
        let single = self.features.iter().find_map(|feature| match feature.name.as_str() {
            BROKER_ONLY => Some(ProcessRoles::BrokerOnly),
            CONTROLLER_ONLY => Some(ProcessRoles::ControllerOnly),
            _ => None,
        });
        single.unwrap_or(ProcessRoles::Combined)
    }

    pub(crate) fn is_controller_only(&self) -> bool {
        self.roles() == ProcessRoles::ControllerOnly
    }

    fn has_feature(&self, name: &str) -> bool {
        self.features.iter().any(|feature| feature.name == name)
    }
}

impl MetadataImage {
    /// A broker, fenced or not, that enforces the ACLs.
    pub(crate) fn broker_with_authorizer(&self) -> Option<NodeId> {
        self.brokers().find(|broker| broker.has_feature(AUTHORIZER)).map(|broker| broker.id)
    }

    /// What every broker requires. Tokens are left out, because a controller-only node accepts none.
    pub(crate) fn login_factors_of_brokers(&self) -> LoginFactors {
        let all_have = |name: &str| {
            self.brokers().next().is_some() && self.brokers().all(|broker| broker.has_feature(name))
        };
        LoginFactors {
            password_needs_certificate: all_have(PASSWORD_NEEDS_CERTIFICATE),
            token_needs_certificate: false,
            certificate_needs_login: all_have(CERTIFICATE_NEEDS_LOGIN),
        }
    }

    /// Whether `node` is registered as controller-only.
    pub(crate) fn is_controller_only(&self, node: NodeId) -> bool {
        self.broker(node).is_some_and(|node| node.is_controller_only())
    }

    /// Checks that `node` may register as controller-only.
    pub(crate) fn check_controller_only(&self, node: NodeId) -> Result<(), RolesError> {
        match self.replica_count(node) {
            0 => Ok(()),
            replicas => Err(RolesError { node, replicas }),
        }
    }
}
