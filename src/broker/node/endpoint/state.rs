//! What a starting node knows about users and ACLs.

use std::{
    sync::{Arc, OnceLock},
    time::Duration,
};

use ottla_access::{audit::Audit, auth::Authenticator};
use ottla_core::base::Blocking;
use ottla_metadata::MetadataImage;
use ottla_quorum::Handle;
use tokio::{sync::watch, time::timeout};

/// How far the local metadata can be trusted. Stages only advance.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Stage {
    /// The metadata store has not been read.
    #[default]
    Loading,
    /// The node is new or was wiped. Its image is empty, or may lack any user or ACL.
    Incomplete,
    /// The node was a broker before, and its image is at least the one that it had stored.
    Stored,
    /// The node has caught up with a leader since it started.
    CaughtUp,
}

/// The parts of the node that the endpoint shares with the client listeners.
#[derive(Debug)]
pub(crate) struct Services {
    pub(crate) authenticator: Authenticator,
    pub(crate) audit: Audit,
    pub(crate) blocking: Blocking,
}

/// The starting node writes it, and the endpoint reads it. Clones share it.
#[derive(Debug, Clone, Default)]
pub(crate) struct SecurityState {
    services: Arc<OnceLock<Services>>,
    local: watch::Sender<Local>,
}

#[derive(Debug, Clone, Default)]
struct Local {
    stage: Stage,
    quorum: Option<Handle>,
    /// After a crash, the stored image can be behind the entries that are known to be committed.
    commit_index: u64,
}

impl SecurityState {
    /// Must be called before [`Self::loaded`].
    pub(crate) fn provide(&self, services: Services) {
        drop(self.services.set(services));
    }

    /// Records that the store was read. `quorum` is `None` if it was empty.
    pub(crate) fn loaded(&self, quorum: Option<Handle>) {
        // A node registers only after it has caught up, so an image without it may be a prefix of
        // the log that a crash interrupted.
        let was_broker = quorum.as_ref().is_some_and(|quorum| {
            quorum.image().broker(quorum.status().identity.member.node_id).is_some()
        });
        let stage = if was_broker { Stage::Stored } else { Stage::Incomplete };
        let commit_index = quorum.as_ref().map_or(0, |quorum| quorum.status().raft.commit);
        self.local.send_replace(Local { stage, quorum, commit_index });
    }

    pub(crate) fn caught_up(&self, quorum: Handle) {
        self.local.send_replace(Local {
            stage: Stage::CaughtUp,
            quorum: Some(quorum),
            commit_index: 0,
        });
    }

    pub(super) fn services(&self) -> Option<&Services> {
        self.services.get()
    }

    /// The stage, and the newest local image, which is empty if there is none.
    pub(super) fn metadata(&self) -> (Stage, Arc<MetadataImage>) {
        let local = self.local.borrow();
        (local.stage, local.quorum.as_ref().map(Handle::image).unwrap_or_default())
    }

    /// Returns whether the node reaches `stage` within `limit`.
    pub(super) async fn reaches(&self, stage: Stage, limit: Duration) -> bool {
        let reached = async {
            // The sender lives in `self`, so this cannot fail.
            let _ = self.local.subscribe().wait_for(|local| local.stage >= stage).await;
            let Local { quorum, commit_index, .. } = self.local.borrow().clone();
            if let Some(quorum) = quorum {
                quorum.wait_applied(commit_index).await;
            }
        };
        timeout(limit, reached).await.is_ok()
    }
}
