//! Loads and unloads a coordinator's shards as the leadership of its internal topic changes.

use std::{collections::BTreeMap, mem, sync::Arc};

use ottla_coordinators::coordinator::{Runtime, Shard};
use ottla_core::base::{LeaderEpoch, NodeId, PartitionIndex, TopicId, TopicPartition};
use ottla_metadata::Topic;
use ottla_replication::{InternalLog, Partitions};

/// The partitions of one internal topic that this node leads.
#[derive(Debug, Default)]
pub(crate) struct LedShards {
    topic: Option<TopicId>,
    shards: BTreeMap<PartitionIndex, LeaderEpoch>,
}

impl LedShards {
    /// Applies the current state of `topic` to `runtime`, and returns the shards that start to load.
    pub(super) fn update<S: Shard>(
        &mut self,
        topic: Option<&Topic>,
        node: NodeId,
        partitions: &Partitions,
        runtime: &Runtime<S>,
    ) -> Vec<PartitionIndex> {
        let id = topic.map(|topic| topic.id);
        if mem::replace(&mut self.topic, id) != id {
            // The leader epochs of a recreated topic start from 0.
            for (partition, epoch) in mem::take(&mut self.shards) {
                runtime.resigned(partition, epoch);
            }
        }
        let count = topic.map_or(0, |topic| topic.partitions.len());
        runtime.set_partition_count(i32::try_from(count).unwrap_or(i32::MAX));
        let Some(topic) = topic else { return Vec::new() };
        let is_registered = partitions.is_registered();
        let mut elected = Vec::new();
        for (index, state) in &topic.partitions {
            let leads = is_registered && state.leader == Some(node);
            match self.shards.get(index).copied() {
                Some(epoch) if leads && epoch == state.leader_epoch => {}
                Some(epoch) if !leads => {
                    self.shards.remove(index);
                    runtime.resigned(*index, epoch);
                }
                _ if leads => {
                    let id = TopicPartition { topic: topic.id, partition: *index };
                    let Some(partition) = partitions.lookup(id) else { continue };
                    let epoch = state.leader_epoch;
                    self.shards.insert(*index, epoch);
                    runtime.elected(*index, epoch, Arc::new(InternalLog::new(partition, epoch)));
                    elected.push(*index);
                }
                _ => {}
            }
        }
        elected
    }
}
