//! The open replicas of a node by id. Every request looks up each of its partitions here, so the
//! table is sharded.

use std::sync::Arc;

use ottla_core::base::{HashMap, Sharded, TopicPartition};
use parking_lot::RwLock;

use crate::Partition;

const SHARDS: usize = 64;

type Shard = RwLock<HashMap<TopicPartition, Arc<Partition>>>;

/// See the module.
pub(crate) struct Replicas(Sharded<Shard>);

impl Default for Replicas {
    fn default() -> Self {
        Self(Sharded::new(SHARDS, RwLock::default))
    }
}

impl Replicas {
    pub(crate) fn get(&self, id: TopicPartition) -> Option<Arc<Partition>> {
        self.shard(id).read().get(&id).cloned()
    }

    pub(crate) fn contains(&self, id: TopicPartition) -> bool {
        self.shard(id).read().contains_key(&id)
    }

    pub(crate) fn insert(&self, partition: Arc<Partition>) {
        self.shard(partition.id()).write().insert(partition.id(), partition);
    }

    pub(crate) fn remove(&self, id: TopicPartition) {
        self.shard(id).write().remove(&id);
    }

    /// Removes and returns the replicas whose id matches.
    pub(crate) fn extract(&self, matches: impl Fn(&TopicPartition) -> bool) -> Vec<Arc<Partition>> {
        let mut removed = Vec::new();
        for shard in self.0.shards() {
            removed.extend(shard.write().extract_if(|id, _| matches(id)).map(|(_, one)| one));
        }
        removed
    }

    /// The replicas whose id matches. The others are not touched.
    pub(crate) fn select(&self, matches: impl Fn(&TopicPartition) -> bool) -> Vec<Arc<Partition>> {
        let mut selected = Vec::new();
        for shard in self.0.shards() {
            let shard = shard.read();
            selected
                .extend(shard.iter().filter(|(id, _)| matches(id)).map(|(_, one)| Arc::clone(one)));
        }
        selected
    }

    fn shard(&self, id: TopicPartition) -> &Shard {
        self.0.get((id.topic.0.as_u128() as usize).wrapping_add(id.partition.0 as usize))
    }
}
