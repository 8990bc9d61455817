//! The rules for whose directories a node may use.
//!
//! A process applies them before it changes a file (`locked`). An embedded node receives its store and
//! directories from its caller, and applies them as it opens those.

use ottla_core::{
    base::{ClusterId, NodeId},
    config::NodeConfig,
};
use ottla_log::{LogDirectory, MetaProperties};

use crate::{Beginning, StartError};

/// What a directory shows of its owner. In a list, the metadata directory is first.
pub(crate) struct Label {
    pub(crate) location: String,
    pub(crate) meta: Option<MetaProperties>,
    pub(crate) has_logs: bool,
}

impl Label {
    pub(crate) fn of(log: &LogDirectory) -> Self {
        Self {
            location: log.location(),
            meta: log.ownership().meta(),
            has_logs: !log.found().is_empty(),
        }
    }

    pub(crate) fn cluster(&self) -> Option<ClusterId> {
        self.meta?.cluster_id
    }

    /// A node may change its ID only until it has joined a cluster.
    pub(crate) fn check_node(&self, node: NodeId, has_joined: bool) -> Result<(), StartError> {
        let is_used = has_joined || self.has_logs || self.cluster().is_some();
        match self.meta.map(|meta| meta.node_id) {
            Some(found) if found != node && is_used => {
                Err(StartError::ForeignNode { location: self.location.clone(), found, node })
            }
            _ => Ok(()),
        }
    }

    pub(crate) fn check_cluster(&self, cluster: ClusterId) -> Result<(), StartError> {
        match self.cluster() {
            Some(found) if found != cluster => {
                Err(StartError::ForeignCluster { location: self.location.clone(), found, cluster })
            }
            _ => Ok(()),
        }
    }
}

/// The cluster that the directories or the node's certificate name.
pub(crate) fn cluster(
    config: &NodeConfig,
    labels: &[Label],
    certified: Option<ClusterId>,
) -> Result<Option<ClusterId>, StartError> {
    let first = labels.iter().find_map(|label| Some((label.location.clone(), label.cluster()?)));
    match (first, certified) {
        (Some((location, found)), Some(certified)) if found != certified => {
            Err(match config.cluster_secrets() {
                Some(_) => StartError::ForeignSecret { location, found, certified },
                None => StartError::ForeignCertificate { location, found, certified },
            })
        }
        (first, _) => Ok(first.map(|(_, cluster)| cluster).or(certified)),
    }
}

/// A directory that rules out a new cluster: its logs would belong to no topic, or other nodes with
/// certificates of its cluster may still run.
pub(crate) fn used(labels: &[Label], has_certificate: bool) -> Option<(String, ClusterId)> {
    let mut used = labels.iter().filter(|label| has_certificate || label.has_logs);
    used.find_map(|label| Some((label.location.clone(), label.cluster()?)))
}

/// Whether the node can copy a lost or damaged metadata store from other nodes.
pub(crate) fn can_rejoin(config: &NodeConfig, has_certificate: bool) -> bool {
    has_certificate && !config.seeds.is_empty()
}

/// For a node with an unused metadata store. Fails if it was a member and cannot rejoin.
pub(crate) fn check_unused_store(
    config: &NodeConfig,
    labels: &[Label],
    has_certificate: bool,
    beginning: Beginning,
) -> Result<(), StartError> {
    let home = labels[0].cluster().map(|cluster| (labels[0].location.clone(), cluster));
    let lost = match beginning {
        Beginning::Waits => home.filter(|_| !can_rejoin(config, has_certificate)),
        Beginning::Alone => home.or_else(|| used(labels, has_certificate)),
    };
    lost.map_or(Ok(()), |(location, cluster)| Err(StartError::LostStore { location, cluster }))
}
