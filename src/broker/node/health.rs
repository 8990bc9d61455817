//! Reports this node's health to the checks of [`ottla_cluster::can_stop`].

use std::{collections::BTreeMap, sync::Arc};

use ottla_cluster::{
    can_stop::{FAULTS_MAX, Fault, HealthChecks, NodeHealth, ReplicaFault},
    view::{DynamicConfig, Published},
};
use ottla_core::{
    base::NodeId,
    config::{TopicConfig, TopicLayers},
};
use ottla_metadata::{ConfigResource, MetadataImage};
use ottla_observability::Readiness;
use ottla_replication::Partitions;
use uuid::Uuid;

use super::readiness::SHUTTING_DOWN;

/// An in-sync follower that has been behind for this long may be about to leave the ISR.
const LAG_MAX_MS: u64 = 5_000;

pub(super) struct HealthSource {
    pub(super) config: DynamicConfig,
    pub(super) published: Published,
    pub(super) readiness: Readiness,
    pub(super) incarnation: Uuid,
}

impl HealthSource {
    pub(super) fn register(self, checks: &HealthChecks, partitions: &Arc<Partitions>) {
        // Weak, because the partitions hold the cluster.
        let partitions = Arc::downgrade(partitions);
        checks.serve(Box::new(move || Some(self.report(&*partitions.upgrade()?))));
    }

    fn report(&self, partitions: &Partitions) -> NodeHealth {
        let (node, image) = (self.config.node_id(), self.published.image());
        let conditions = self.readiness.conditions();
        let is_stopping = conditions.iter().any(|one| one.reason.as_deref() == Some(SHUTTING_DOWN));
        let mut problem =
            conditions.into_iter().find_map(|one| Some(format!("{}: {}", one.name, one.reason?)));
        if partitions.disk_hangs() {
            problem = Some("a log directory's disk is unresponsive".to_owned());
        }
        let mut faults = faults(node, &image, partitions);
        if faults.len() > FAULTS_MAX {
            faults.truncate(FAULTS_MAX);
            problem =
                Some(format!("it knows more than {FAULTS_MAX} damaged, full or slow replicas"));
        }
        let own = image.config_map(&ConfigResource::broker(node));
        let cluster_default = image.config_map(&ConfigResource::all_brokers());
        let broker = self.config.node().layers(&own, &cluster_default);
        let no_overrides = BTreeMap::<String, String>::new();
        let defaults = TopicConfig::resolve(TopicLayers { topic: &no_overrides, broker });
        NodeHealth {
            incarnation: self.incarnation.as_bytes().to_vec(),
            problem,
            is_stopping,
            default_min_isr: defaults.min_insync_replicas.unsigned_abs(),
            faults,
            has_stalled_disk: partitions.has_stalled(),
            ..NodeHealth::default()
        }
    }
}

/// The faults of this node's replicas and of their followers that the metadata does not show.
fn faults(node: NodeId, image: &MetadataImage, partitions: &Partitions) -> Vec<ReplicaFault> {
    let mut faults = Vec::new();
    for id in image.partitions_of(node) {
        let Some(registered) = image.partition(id) else { continue };
        let Some(replica) = partitions.lookup(id).filter(|replica| !replica.storage().is_offline())
        else {
            if partitions.is_full(id) && partitions.is_postponed(id) {
                faults.push(ReplicaFault::new(id, node, Fault::Full));
            } else if registered.isr.contains(&node) {
                faults.push(ReplicaFault::new(id, node, Fault::Offline));
            }
            continue;
        };
        let log = replica.log();
        if log.segments().is_damaged() || replica.state().conflict().is_some() {
            let fault = if partitions.is_repairing(id) { Fault::Repairing } else { Fault::Damaged };
            faults.push(ReplicaFault::new(id, node, fault));
        } else if log.lost_tail().is_some() && registered.isr.contains(&node) {
            faults.push(ReplicaFault::new(id, node, Fault::Lagging));
        } else if log.volume().is_full() {
            faults.push(ReplicaFault::new(id, node, Fault::Full));
        }
        for (follower, lag) in replica.lags() {
            if lag.time_ms > LAG_MAX_MS && registered.isr.contains(&follower) {
                faults.push(ReplicaFault::new(id, follower, Fault::Lagging));
            }
        }
    }
    faults
}
