//! Stops a starting node if a missing setting would change who can reach the cluster.
//!
//! The registrations in the metadata show what the cluster and this node required so far. Any stated
//! value passes, so an operator can always decide otherwise.
//!
//! The node checks itself, because the rules then hold under a controller of any release, and need
//! no feature level. A running node is never stopped, so that a rolling restart can secure a cluster.

use ottla_core::{base::NodeId, config::NodeConfig};

use crate::control::metadata::MetadataImage;

/// A setting that the node needs before it may serve.
#[derive(Debug, thiserror::Error)]
pub enum MissingSetting {
    /// The node would be a way around the ACLs.
    #[error(
        "authorizer.class.name is not set, but node {0} is registered with an authorizer, so any \
         client could bypass the ACLs through this node. Give it the cluster's security settings. \
         To run it without ACLs, set authorizer.class.name to an empty value"
    )]
    Authorizer(NodeId),
}

pub(super) fn check(config: &NodeConfig, image: &MetadataImage) -> Result<(), MissingSetting> {
    check_authorizer(config, image)
}

/// The node's own earlier registration counts too, because its file may have lost the key.
pub(super) fn check_authorizer(
    config: &NodeConfig,
    image: &MetadataImage,
) -> Result<(), MissingSetting> {
    match image.broker_with_authorizer() {
        Some(node) if config.omits_authorizer() => Err(MissingSetting::Authorizer(node)),
        _ => Ok(()),
    }
}
