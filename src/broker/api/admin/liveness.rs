//! Keeps dead brokers out of metadata responses.
//!
//! A client that loses its connection to a leader requests metadata within a millisecond, and then
//! not again for a second. The broker therefore probes every other active broker first, which takes
//! a fraction of a millisecond, and delays the response until a silent one responds or is fenced.
//! A broker that does neither in time is marked unreachable from this node, and later requests wait
//! for it only briefly. Concurrent requests share one probe per peer.
//!
//! An isolated node learns of no new leaders, so it names only leaders that it can reach itself.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use futures::future::join_all;
use kafka_protocol::messages::BrokerId;
use parking_lot::Mutex;
use tokio::time::{Instant, sleep_until, timeout_at};

use super::discovery::{NO_NODE, controller_id};
use crate::{api::Context, base::NodeId, cluster::Cluster, metadata::MetadataImage};

/// How long an answer waits for a silent broker at most: until another controller was elected, and
/// has fenced it.
const PATIENCE: Duration = Duration::from_secs(3);
/// The same for a broker that was out of reach the last time, and while this node is out of touch with
/// the controller: the others may be well then, and whoever asks here had better ask them. Longer than
/// an answer takes from far away.
const LITTLE_PATIENCE: Duration = Duration::from_millis(100);

/// Brokers that this node does not reach, though they are not fenced.
#[derive(Debug, Default)]
pub(in crate::api) struct OutOfReach(Mutex<BTreeSet<NodeId>>);

impl OutOfReach {
    fn has(&self, node: NodeId) -> bool {
        self.0.lock().contains(&node)
    }

    fn note(&self, node: NodeId, is_out: bool) {
        let mut nodes = self.0.lock();
        if is_out {
            nodes.insert(node);
        } else {
            nodes.remove(&node);
        }
    }
}

impl Context {
    /// Records the brokers that were fenced between two images.
    pub fn note_departures(&self, before: &MetadataImage, after: &MetadataImage) {
        self.recently_fenced.update(before, after);
    }

    /// The newest image, once every active broker in it has given a sign of life.
    pub(in crate::api) async fn settled_image(&self) -> Arc<MetadataImage> {
        let image = self.image();
        let own = self.node_id();
        let others = image.brokers().filter(|broker| broker.id != own && broker.is_active());
        let others: Vec<NodeId> = others.map(|broker| broker.id).collect();
        if others.is_empty() {
            return image;
        }
        join_all(others.into_iter().map(|node| self.settle(node))).await;
        self.image()
    }

    /// Whether a broker may long be dead, and others lead instead of it: it was silent when it was asked
    /// last, and no controller says what it leads.
    pub(in crate::api) fn may_be_dead(&self, node: NodeId) -> bool {
        self.out_of_reach.has(node) && controller_id(self) == NO_NODE
    }

    /// Whether a broker was silent when it was asked last.
    pub(in crate::api) fn is_silent(&self, broker: BrokerId) -> bool {
        u32::try_from(broker.0).is_ok_and(|id| self.out_of_reach.has(NodeId(id)))
    }

    /// Waits until a broker responds to a probe, is fenced, or the timeout expires.
    async fn settle(&self, node: NodeId) {
        let is_elsewhere = self.out_of_reach.has(node) || self.partitions.is_out_of_touch();
        let patience = if is_elsewhere { LITTLE_PATIENCE } else { PATIENCE };
        let deadline = Instant::now() + patience;
        let is_gone =
            |image: &MetadataImage| image.broker(node).is_none_or(|broker| !broker.is_active());
        let probe = self.probes.join_or_start(node, || probe(self.cluster.clone(), node));
        let is_out = tokio::select! {
            () = probe => false,
            () = self.published.wait_until(is_gone) => false,
            () = sleep_until(deadline) => true,
        };
        self.out_of_reach.note(node, is_out);
    }
}

/// Completes when `node` reports that its logs are open. It has no overall deadline, because each
/// request that shares it has its own.
async fn probe(cluster: Cluster, node: NodeId) {
    loop {
        let deadline = Instant::now() + PATIENCE;
        if timeout_at(deadline, cluster.wait_for(node, deadline)).await.is_ok() {
            return;
        }
    }
}
