//! Publishes the links of the served metadata image to the link service.
//!
//! Without links, a metadata change costs one comparison of empty maps, and the quorum's status is
//! not watched.

use std::sync::Arc;

use ottla_cluster::view::Published;
use ottla_core::{
    base::{LeaderEpoch, NodeId},
    link::Links,
};
use ottla_metadata::{MetadataImage, Topic};
use parking_lot::Mutex;
use tokio::sync::watch;

/// Dropping it closes the channel.
pub(super) struct Feed {
    published: Published,
    quorum: ottla_quorum::Handle,
    sender: watch::Sender<Links>,
    seen: Mutex<Seen>,
}

/// The state that the receivers were last compared with.
#[derive(Clone)]
struct Seen {
    image: Arc<MetadataImage>,
    controller: Controller,
}

/// The quorum's leader, and whether that is this node.
type Controller = (Option<NodeId>, bool);

fn controller(status: &ottla_quorum::Status) -> Controller {
    (status.leader().map(|leader| leader.node_id), status.is_leader())
}

impl Feed {
    pub(super) fn new(published: Published, quorum: ottla_quorum::Handle) -> Self {
        let seen = Seen { image: published.image(), controller: controller(&quorum.status()) };
        let sender = watch::Sender::new(seen.image.links().clone());
        Self { published, quorum, sender, seen: Mutex::new(seen) }
    }

    pub(super) fn subscribe(&self) -> watch::Receiver<Links> {
        self.sender.subscribe()
    }

    /// Brings the channel up to date with the served image.
    pub(super) fn refresh(&self) {
        let mut seen = self.seen.lock();
        let now =
            Seen { image: self.published.image(), controller: controller(&self.quorum.status()) };
        let links = now.image.links();
        let has_moved =
            || now.controller != seen.controller || has_new_leader(&seen.image, &now.image);
        if links != seen.image.links() || (!links.links.is_empty() && has_moved()) {
            self.sender.send_replace(links.clone());
        }
        *seen = now;
    }

    /// Refreshes the channel after each change. Never returns.
    pub(super) async fn follow(&self) {
        let mut status = self.quorum.watch_status();
        loop {
            let seen = self.seen.lock().clone();
            let has_links = !seen.image.links().links.is_empty();
            let is_new = |image: &MetadataImage| !std::ptr::eq(image, &*seen.image);
            let election = async {
                status.wait_for(|status| controller(status) != seen.controller).await.is_ok()
            };
            tokio::select! {
                biased;
                () = self.published.wait_until(is_new) => {}
                true = election, if has_links => {}
            }
            self.refresh();
        }
    }
}

/// Whether a partition of a mirror topic has another leader or leader epoch.
fn has_new_leader(before: &MetadataImage, after: &MetadataImage) -> bool {
    let differs = |before: &Topic, after: &Topic| {
        !before.partitions.ptr_eq(&after.partitions) && !leaders(before).eq(leaders(after))
    };
    after.links().mirrors.keys().any(|id| match (before.topic(*id), after.topic(*id)) {
        (Some(before), Some(after)) => differs(before, after),
        _ => true,
    })
}

/// By partition index.
pub(super) fn leaders(topic: &Topic) -> impl Iterator<Item = (Option<NodeId>, LeaderEpoch)> {
    topic.partitions.values().map(|partition| (partition.leader, partition.leader_epoch))
}
