//! Errors of a node's startup.

use std::io;

use ottla_cluster::{OutdatedCluster, RESTORE_ADVICE};
use ottla_core::base::{BlockingStopped, ClusterId, NodeId};
use ottla_log::{LogError, OpenError};
use ottla_metadata::RolesError;
use ottla_tasks::lifecycle;

use super::{NodeFailure, admission::MissingSetting};

/// Why a node does not start.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// A log directory cannot be used.
    #[error(transparent)]
    Directory(#[from] OpenError),
    /// No log directory works, or not the one with the metadata.
    #[error("{0}: {remedy}", remedy = .0.remedy())]
    Log(#[from] LogError),
    /// A log directory belongs to another node.
    #[error(
        "log directory {location} belongs to node {found}, but this is node {node}: set node.id to \
         {found}, or log.dirs to another directory"
    )]
    ForeignNode {
        /// The directory.
        location: String,
        /// Whose it is.
        found: NodeId,
        /// Who asks.
        node: NodeId,
    },
    /// A log directory belongs to another cluster.
    #[error("log directory {location} belongs to cluster {found}, but this is cluster {cluster}")]
    ForeignCluster {
        /// The directory.
        location: String,
        /// Whose it is.
        found: ClusterId,
        /// Who asks.
        cluster: ClusterId,
    },
    /// The quorum does not start.
    #[error("cannot start the metadata quorum")]
    Quorum(#[from] ottla_quorum::StartError),
    /// The way to other nodes cannot be opened.
    #[error("cannot start the inter-node transport")]
    Transport(#[from] ottla_transport::StartError),
    /// Certificate and data are of two clusters.
    #[error(
        "log directory {location} belongs to cluster {found}, but the certificate in \
         ottla.cluster.tls.cert belongs to cluster {certified}: use a certificate of the \
         directory's cluster, or another directory"
    )]
    ForeignCertificate {
        /// The directory.
        location: String,
        /// Whose it is.
        found: ClusterId,
        /// The cluster of the certificate.
        certified: ClusterId,
    },
    /// The cluster secret and the data belong to different clusters.
    #[error(
        "log directory {location} belongs to cluster {found}, but ottla.cluster.secret belongs to \
         cluster {certified}: use the secret of the directory's cluster. Only if no node has it any \
         more, give every node one new secret from `ottla cert secret --cluster {found}`"
    )]
    ForeignSecret {
        /// The directory.
        location: String,
        /// The directory's cluster.
        found: ClusterId,
        /// The secret's cluster.
        certified: ClusterId,
    },
    /// The directory was used, but the metadata in it is gone.
    #[error(
        "log directory {location} belongs to cluster {cluster}, but its metadata store is missing: \
         mount its disk, or point metadata.log.dir at it. If the cluster has other nodes, list \
         them in ottla.seeds, and this node rejoins with its partition logs. {RESTORE_ADVICE}"
    )]
    LostStore {
        /// The directory.
        location: String,
        /// The cluster.
        cluster: ClusterId,
    },
    /// The cluster that this node has joined runs an older release.
    #[error(transparent)]
    OutdatedCluster(#[from] OutdatedCluster),
    /// The node cannot have its configured roles.
    #[error(transparent)]
    Roles(#[from] RolesError),
    /// A default would change who can reach the cluster.
    #[error(transparent)]
    MissingSetting(#[from] MissingSetting),
    /// The object store cannot be used.
    #[error(transparent)]
    ObjectStore(Box<dyn std::error::Error + Send + Sync>),
    /// The partitions could not be opened.
    #[error(transparent)]
    Partitions(#[from] ottla_replication::OpenError),
    /// The controller refused this node.
    #[error(transparent)]
    Registration(#[from] lifecycle::RegistrationError),
    /// A listener's port is in use, or the configuration is not safe to serve clients with.
    #[error("cannot open listener {name}")]
    Listener {
        /// Its name.
        name: String,
        /// The system's answer.
        source: io::Error,
    },
    /// The log directories failed meanwhile.
    #[error(transparent)]
    Failed(#[from] NodeFailure),
    /// A pool has stopped.
    #[error(transparent)]
    Pool(#[from] BlockingStopped),
    /// A TLS or SASL setting is invalid.
    #[error(transparent)]
    Security(Box<dyn std::error::Error + Send + Sync>),
}
