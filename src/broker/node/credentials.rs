//! Chooses the source of the node's certificate: the cluster secret, or files.

use ottla_core::config::{ClusterTls, NodeConfig};
use ottla_transport::cert::{CertError, Credentials, Files};

/// The certificate files, if the node uses any.
pub(super) fn files(config: &NodeConfig) -> Option<Files> {
    let ClusterTls { ca, certificate, key } = config.cluster_tls.clone()?;
    Some(Files { ca, certificate, key })
}

/// The node's credentials. `None` for a node that connects to no other.
pub(super) fn load(config: &NodeConfig, now_ms: i64) -> Result<Option<Credentials>, CertError> {
    match config.cluster_secrets() {
        Some(secrets) => Credentials::from_secrets(&secrets, config.node_id, now_ms).map(Some),
        None => files(config).map(|files| files.load(config.node_id, now_ms)).transpose(),
    }
}
