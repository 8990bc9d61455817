//! Keeps dead brokers and stale metadata out of the responses that direct clients.
//!
//! In a healthy cluster these responses come from memory. But a client that loses its connection to
//! a leader requests metadata within a millisecond, and then not again for a second. If a response
//! would name a broker to which this node has just lost a connection too, it is therefore delayed
//! until that broker responds to a probe or is fenced. Concurrent requests share one probe per peer.
//!
//! A node without a controller learns of no new leaders, so it names only those that it can reach.

use std::{
    collections::BTreeSet,
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use futures::future::join_all;
use kafka_protocol::messages::BrokerId;
use ottla_cluster::{Contacts, SUSPICION_MAX};
use ottla_core::base::NodeId;
use ottla_metadata::{MetadataImage, Topic};
use parking_lot::Mutex;
use tokio::time::{Instant, sleep_until, timeout, timeout_at};

use super::discovery::active_controller;
use crate::{Context, records::leadership::NEWS_MAX};

/// How long a response waits for a broker that missed its last probe, or while this node is isolated:
/// the client is then better served by another node.
const SHORT_WAIT: Duration = Duration::from_millis(100);
/// Every wait lasts at least this many round trips. A broker behind a slow link would otherwise miss
/// all probes after the first that it has missed.
const ROUND_TRIPS_MIN: u32 = 2;
/// Unless this node is isolated, a response that names more brokers probes only the suspects. Every
/// election, and a controller that is slow to respond, would otherwise connect all nodes to each other.
const ELECTION_PROBES_MAX: usize = 8;

/// Unfenced brokers that missed their last probe.
#[derive(Debug, Default)]
pub(crate) struct OutOfReach(Mutex<BTreeSet<NodeId>>);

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
    /// Lets a client see a change that it has just made through another node, by waiting briefly for
    /// the metadata entries that this node has received. Contacts the controller only if `is_known`
    /// then finds that the image lacks something that the client has named.
    pub(crate) async fn catch_up_for(&self, is_known: impl Fn(&MetadataImage) -> bool) {
        if active_controller(self).is_none() {
            return;
        }
        // A stalled quorum or disk must not delay every request.
        let position = self.image().applied_index();
        if self.stalled_at.load(Ordering::Relaxed) != position {
            let received = self.quorum.status().raft.last_index;
            if timeout(NEWS_MAX, self.follows(received)).await.is_err() {
                self.stalled_at.store(position, Ordering::Relaxed);
            }
        }
        if !is_known(&self.image()) {
            self.hear_all().await;
        }
    }

    /// The newest image, once none of the brokers that a response would name is suspect, or after
    /// [`SUSPICION_MAX`]. In a healthy cluster it returns immediately, without calling `named`.
    pub(crate) async fn settled_image(
        &self,
        named: impl Fn(&MetadataImage) -> BTreeSet<NodeId>,
    ) -> Arc<MetadataImage> {
        self.cluster.exit_watch.yield_to_watches().await;
        let contacts = &self.cluster.contacts;
        let (arrived, mut settled) = (Instant::now(), BTreeSet::from([self.node_id()]));
        // The successor of a fenced leader may be suspect too.
        loop {
            let (image, suspects) = (self.image(), contacts.suspects());
            let has_controller = active_controller(self).is_some();
            if has_controller && suspects.is_empty() {
                self.out_of_reach.0.lock().clear();
                return image;
            }
            let mut waits = Vec::new();
            let nodes = named(&image);
            let is_isolated =
                self.partitions.is_out_of_touch() && self.quorum.status().leader().is_none();
            let probes_all = !has_controller && (nodes.len() <= ELECTION_PROBES_MAX || is_isolated);
            for node in nodes {
                let is_suspect = probes_all || suspects.contains_key(&node);
                if is_suspect && !is_gone(&image, node) && settled.insert(node) {
                    let longest = arrived + SUSPICION_MAX;
                    let end = suspects.get(&node).map(|since| *since + contacts.suspicion_max());
                    waits.push(self.settle(node, end.map_or(longest, |end| end.min(longest))));
                }
            }
            if waits.is_empty() {
                return image;
            }
            join_all(waits).await;
        }
    }

    /// Whether a broker missed its last probe, and no controller confirms what it leads.
    pub(crate) fn may_be_dead(&self, node: NodeId) -> bool {
        self.out_of_reach.has(node) && active_controller(self).is_none()
    }

    /// Whether a broker missed its last probe.
    pub(crate) fn is_silent(&self, broker: BrokerId) -> bool {
        u32::try_from(broker.0).is_ok_and(|id| self.out_of_reach.has(NodeId(id)))
    }

    /// Waits until a broker responds to a probe, is fenced, or the timeout expires.
    async fn settle(&self, node: NodeId, deadline: Instant) {
        let is_brief = self.out_of_reach.has(node) || self.partitions.is_out_of_touch();
        let started = Instant::now();
        let soon = started + SHORT_WAIT;
        let expiry = async {
            sleep_until(if is_brief { soon } else { deadline.max(soon) }).await;
            let round_trip =
                self.cluster.local.round_trips().get(&node).copied().unwrap_or_default();
            sleep_until(started + SUSPICION_MAX.min(ROUND_TRIPS_MIN * round_trip)).await;
        };
        let probe =
            self.probes.join_or_start(node, || probe(Arc::clone(&self.cluster.contacts), node));
        let is_out = tokio::select! {
            () = probe => false,
            () = self.published.wait_until(|image| is_gone(image, node)) => false,
            () = expiry => true,
        };
        self.out_of_reach.note(node, is_out);
    }
}

/// The leaders of the partitions of `topics`.
pub(super) fn leaders_of<'a>(topics: impl Iterator<Item = &'a Topic>) -> BTreeSet<NodeId> {
    topics.flat_map(|topic| topic.partitions.values()).filter_map(|one| one.leader).collect()
}

fn is_gone(image: &MetadataImage, node: NodeId) -> bool {
    image.broker(node).is_none_or(|broker| !broker.is_active())
}

/// Completes when `node` reports that its logs are open. It has no overall deadline, because each
/// request that shares it has its own.
async fn probe(contacts: Arc<Contacts>, node: NodeId) {
    loop {
        let deadline = Instant::now() + SUSPICION_MAX;
        if timeout_at(deadline, contacts.wait_for(node, deadline)).await.is_ok() {
            return;
        }
    }
}
