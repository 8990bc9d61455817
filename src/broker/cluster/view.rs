//! This broker's view of the cluster metadata: the published image and the state derived from it.
//!
//! `tasks::metadata_publisher` is the only writer. Request handlers and background tasks read
//! through cheap clones. These handles refer to no other component, so they cannot be part of a
//! reference cycle.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use arc_swap::ArcSwap;
use ottla_core::{
    base::NodeId,
    config::{BrokerConfig, NodeConfig},
};
use ottla_metadata::{ConfigResource, MetadataImage};
use ottla_quorum::Handle;
use parking_lot::Mutex;
use tokio::{sync::watch, time::Instant};

/// A broker that appears to be in controlled shutdown for longer has exited while no controller
/// could record it.
const LEAVING_MAX: Duration = Duration::from_secs(10);

/// How long metadata responses still list a fenced broker. If a leader moves and its former broker
/// disappears at the same time, librdkafka stalls for a second. If the broker stays listed for long,
/// librdkafka keeps reconnecting and backs off for many seconds after it returns. Kafka lists a dead
/// broker for its whole nine-second session.
const FENCED_LISTING: Duration = Duration::from_secs(3);

/// The metadata image that clients are served from: the newest one that this node's partitions and
/// coordinators have applied, so that everything a client learns of exists here.
#[derive(Debug, Clone)]
pub struct Published {
    image: watch::Sender<Arc<MetadataImage>>,
    /// Since when some broker has been in controlled shutdown. It is a separate channel because
    /// every long poll watches it.
    leaving: watch::Sender<Option<Instant>>,
}

impl Published {
    /// Publishes a first image.
    #[must_use]
    pub fn new(image: Arc<MetadataImage>) -> Self {
        Self { leaving: watch::Sender::new(None), image: watch::Sender::new(image) }
    }

    /// The newest image.
    #[must_use]
    pub fn image(&self) -> Arc<MetadataImage> {
        Arc::clone(&self.image.borrow())
    }

    /// Publishes a newer image.
    pub fn publish(&self, image: Arc<MetadataImage>) {
        let since = image.brokers().any(|broker| broker.is_leaving()).then(Instant::now);
        self.image.send_replace(image);
        if self.leaving.borrow().is_some() != since.is_some() {
            self.leaving.send_replace(since);
        }
    }

    /// Waits until some broker is in controlled shutdown.
    pub async fn wait_for_leaving(&self) {
        let is_now = |since: &Option<Instant>| since.is_some_and(|at| at.elapsed() < LEAVING_MAX);
        // The sender lives in `self`, so this cannot fail.
        let _ = self.leaving.subscribe().wait_for(is_now).await;
    }

    /// Waits until the image includes the entry at `index`.
    pub async fn wait_for(&self, index: u64) {
        self.wait_until(|image| image.applied_index() >= index).await;
    }

    /// Waits for an image that satisfies a predicate.
    pub async fn wait_until(&self, mut holds: impl FnMut(&MetadataImage) -> bool) {
        // The sender lives in `self`, so this cannot fail.
        let _ = self.image.subscribe().wait_for(|image| holds(image)).await;
    }

    /// Waits until `quorum` has applied the entry at `index` and the resulting image is published.
    pub async fn catch_up(&self, quorum: &Handle, index: u64) {
        quorum.wait_applied(index).await;
        // Raft's own entries, such as a leader's first, produce no image with their index.
        self.wait_for(quorum.image().applied_index()).await;
    }
}

/// The effective broker configuration: the node's file with the dynamic overrides applied.
#[derive(Debug, Clone)]
pub struct DynamicConfig {
    node: Arc<NodeConfig>,
    current: Arc<ArcSwap<BrokerConfig>>,
    changes: watch::Sender<()>,
}

impl DynamicConfig {
    pub fn new(node: Arc<NodeConfig>, image: &MetadataImage) -> Self {
        let current = Arc::new(ArcSwap::from_pointee(resolve(&node, image)));
        Self { node, current, changes: watch::Sender::new(()) }
    }

    /// The static configuration from the node's file.
    pub fn node(&self) -> &NodeConfig {
        &self.node
    }

    pub fn node_id(&self) -> NodeId {
        self.node.node_id
    }

    pub fn current(&self) -> Arc<BrokerConfig> {
        self.current.load_full()
    }

    /// Returns a receiver that is notified after every reload.
    pub fn subscribe(&self) -> watch::Receiver<()> {
        self.changes.subscribe()
    }

    /// Applies the overrides in `image` and notifies subscribers.
    pub fn reload(&self, image: &MetadataImage) {
        self.current.store(Arc::new(resolve(&self.node, image)));
        self.changes.send_replace(());
    }
}

fn resolve(node: &NodeConfig, image: &MetadataImage) -> BrokerConfig {
    let broker = image.config_map(&ConfigResource::broker(node.node_id));
    let cluster_default = image.config_map(&ConfigResource::all_brokers());
    BrokerConfig::resolve(node.layers(&broker, &cluster_default))
}

/// Brokers that were fenced without a controlled shutdown within the last [`FENCED_LISTING`].
#[derive(Debug, Clone, Default)]
pub struct RecentlyFenced(Arc<Mutex<BTreeMap<NodeId, Instant>>>);

impl RecentlyFenced {
    pub fn contains(&self, node: NodeId) -> bool {
        self.0.lock().get(&node).is_some_and(|since| since.elapsed() < FENCED_LISTING)
    }

    /// Records the brokers that were fenced or unfenced between two images.
    pub fn update(&self, before: &MetadataImage, after: &MetadataImage) {
        let mut fenced = self.0.lock();
        for broker in after.brokers() {
            let was_unfenced = before.broker(broker.id).is_some_and(|former| !former.fenced);
            if !broker.fenced {
                fenced.remove(&broker.id);
            } else if was_unfenced && !broker.in_controlled_shutdown {
                fenced.insert(broker.id, Instant::now());
            }
        }
    }
}
