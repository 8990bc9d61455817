//! Returns its vote to a voter that has replaced its metadata store or its disk.
//!
//! The node rejoins as a learner, its *successor*, while its former peer ID remains a silent voter.
//! The configuration thus records the pending promotion across crashes and leader changes.

use std::time::Duration;

use ottla_quorum::{Change, Handle, Status};
use tokio::time::sleep;
use tracing::{debug, info};

/// How often the leader checks a successor's progress.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Promotes successors whenever this node is the leader.
pub async fn promote_successors(quorum: Handle) {
    let mut status = quorum.watch_status();
    let is_pending =
        |status: &Status| status.is_leader() && status.configuration.successions().next().is_some();
    while status.wait_for(|status| is_pending(status)).await.is_ok() {
        if let Some(change) = next_change(&quorum) {
            match quorum.change(change).await {
                Ok(_) => info!(?change, "completed the readmission of a voter"),
                Err(error) => debug!(?change, %error, "cannot readmit a voter yet"),
            }
        }
        sleep(POLL_INTERVAL).await;
    }
}

fn next_change(quorum: &Handle) -> Option<Change> {
    let (status, image) = (quorum.status(), quorum.image());
    let replicates = |id: u64| {
        let mut peers = status.raft.peers.iter();
        id == status.raft.peer_id
            || peers.any(|peer| peer.peer_id == id && peer.active && peer.matched > 0)
    };
    status.configuration.successions().find_map(|(former, successor)| {
        let node = status.configuration.members.get(&former)?.node_id;
        match (replicates(former), replicates(successor)) {
            // The node restarted, and its former store works again or its former disk is back.
            (true, false) => Some(Change::Remove(successor)),
            (false, _) if image.is_excluded_voter(node) => Some(Change::Remove(former)),
            (false, true) => Some(Change::Promote(successor)),
            _ => None,
        }
    })
}
