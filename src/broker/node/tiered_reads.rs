//! Connects the reader of tiered storage with the node's store, settings and archivers.

use std::sync::Arc;

use ottla_cluster::view::Published;
use ottla_core::{
    base::Offset,
    config::{BudgetConfig, NodeConfig, RemoteConfig, RemoteStoreConfig},
};
use ottla_limits::budget;
use ottla_metadata::ConfigResource;
use ottla_tiering::{
    bucket::{BucketError, Remote, SharedBucket},
    tier::{Manifest, Place, Statuses},
    tier_reader::{Environment, TierReader},
};

const DEFAULT_CACHE_MAX_BYTES: u64 = 1 << 30;

#[derive(Debug)]
pub(super) struct Parts {
    pub(super) node: Arc<NodeConfig>,
    pub(super) published: Published,
    pub(super) remote: Remote,
    pub(super) statuses: Arc<Statuses>,
}

impl Parts {
    pub(super) fn into_reader(self) -> TierReader {
        let layers = self.node.layers(&(), &());
        let store = RemoteStoreConfig::resolve(layers);
        let share = budget::memory_limit(&BudgetConfig::resolve(layers)) / 16;
        let cache_bytes =
            store.cache_bytes.map_or(share.min(DEFAULT_CACHE_MAX_BYTES), i64::unsigned_abs);
        TierReader::new(self, cache_bytes, store.max_pending_reads.unsigned_abs() as usize)
    }
}

impl Environment for Parts {
    fn bucket(&self) -> Result<SharedBucket, BucketError> {
        self.remote.readable()
    }

    fn config(&self) -> RemoteConfig {
        let image = self.published.image();
        let broker = image.config_map(&ConfigResource::broker(self.node.node_id));
        let cluster_default = image.config_map(&ConfigResource::all_brokers());
        RemoteConfig::resolve(self.node.layers(&broker, &cluster_default))
    }

    fn manifest(&self, place: Place) -> Option<Arc<Manifest>> {
        self.statuses.get(place.id)?.manifest.filter(|manifest| manifest.place == place)
    }

    fn report_loss(&self, place: Place, offset: Offset) {
        self.statuses.report_failed_read(place.id, offset);
    }
}
