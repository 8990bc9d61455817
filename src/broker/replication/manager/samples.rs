//! Samples the disks, and the replicas that lead on them, for [`health`](crate::health).

use ottla_core::base::TopicPartition;
use ottla_metadata::MetadataImage;

use super::{Obstacle, reconcile::registration, topic_configs::TopicConfigs};
use crate::{
    Partitions,
    health::{DiskSample, ReplicaSample},
};

impl Partitions {
    /// The worst of the log directories. It takes no lock of a partition or a log.
    pub fn sample_disks(&self) -> DiskSample {
        let lacks_space = self.directories().iter().any(|one| one.volume().shortage().is_some());
        let append_wait =
            self.shared.io.iter().map(|io| io.append_wait()).max().unwrap_or_default();
        let reads_hang = self.shared.io.iter().any(|io| io.reader.is_stalled());
        let is_creation_overdue =
            self.postponed.lock().values().any(|obstacle| *obstacle == Obstacle::SlowDisk);
        DiskSample { lacks_space, append_wait, reads_hang, is_creation_overdue }
    }

    /// The replicas that this node leads in `image`, including those that have no log yet.
    pub fn sample_leaderships(&self, image: &MetadataImage) -> Vec<ReplicaSample> {
        let node = self.shared.node;
        let configs = TopicConfigs::new(&self.config.node, image);
        let is_judged = self.shared.slow_policy.lock().threshold_ms.is_some();
        let sample = |id: TopicPartition| {
            let registered = image.partition(id).filter(|one| one.leader == Some(node))?;
            let config = configs.topic(&image.topic(id.topic)?.name);
            let registration = registration(image, id, registered, &config);
            let replica = self.lookup(id);
            let io = replica.as_ref().map(|replica| replica.io());
            let disk = DiskSample {
                lacks_space: self.is_full(id),
                append_wait: io.map(|io| io.append_wait()).unwrap_or_default(),
                reads_hang: io.is_some_and(|io| io.reader.is_stalled()),
                is_creation_overdue: self.obstacle(id) == Some(Obstacle::SlowDisk),
            };
            Some(ReplicaSample {
                id,
                leader_epoch: registered.leader_epoch,
                others: registered.isr.iter().copied().filter(|other| *other != node).collect(),
                quorum: registration.quorum(registered.adding_replicas.len()),
                is_leading: replica.is_some_and(|replica| replica.state().leader_epoch().is_some()),
                is_judged,
                disk,
            })
        };
        image.partitions_of(node).filter_map(sample).collect()
    }
}
