//! Reports seeds that belong to another quorum.
//!
//! Two quorums that share a cluster secret have the same cluster ID, so their nodes accept each
//! other's connections. A member with a leader does not need its seeds, and would never notice.

use std::{sync::Arc, time::Duration};

use ottla_core::config::Address;
use ottla_metadata::CLUSTER_LISTENER;
use parking_lot::Mutex;
use tokio::time::{Instant, sleep};
use tracing::warn;

use super::seeds::{RESPONSE_TIMEOUT, Seed, Seeds};
use crate::{LocalNode, Members};

/// Lets nodes that start together register, so that their addresses need no request.
const FIRST_DELAY: Duration = Duration::from_secs(5);
const INTERVAL_MAX: Duration = Duration::from_secs(60);

enum Membership {
    Own,
    Foreign,
    Unknown,
}

/// Checks that the seeds belong to this node's quorum.
pub struct ForeignSeeds {
    local: Arc<LocalNode>,
    seeds: Arc<Seeds>,
    members: Arc<Members>,
    /// Set while a seed belongs to another quorum.
    warning: Mutex<Option<String>>,
}

impl ForeignSeeds {
    pub(crate) fn new(
        local: Arc<LocalNode>,
        seeds: Arc<Seeds>,
        members: Arc<Members>,
    ) -> Arc<Self> {
        Arc::new(Self { local, seeds, members, warning: Mutex::default() })
    }

    pub(crate) fn warning(&self) -> Option<String> {
        self.warning.lock().clone()
    }

    /// Checks each seed until it is known to belong to this node's quorum, or the task is aborted.
    pub async fn run(self: Arc<Self>) {
        let (mut pending, mut delay) = (self.local.config().seeds.clone(), FIRST_DELAY);
        while !pending.is_empty() {
            sleep(delay).await;
            delay = INTERVAL_MAX.min(delay * 2);
            let mut foreign = Vec::new();
            for seed in std::mem::take(&mut pending) {
                match self.seed_membership(&seed).await {
                    Membership::Own => continue,
                    Membership::Foreign => foreign.push(seed.to_string()),
                    Membership::Unknown => {}
                }
                pending.push(seed);
            }
            let warning = (!foreign.is_empty()).then(|| {
                format!(
                    "the seed(s) {} of node {} belong to another quorum with the same cluster ID, \
                     and two quorums never merge; compare 'ottla cluster status' on both, then \
                     correct the seeds, or stop all nodes of the quorum that was formed by mistake, \
                     wipe their data directories and start them with the other quorum's seeds",
                    foreign.join(", "),
                    self.local.node_id()
                )
            });
            let previous = std::mem::replace(&mut *self.warning.lock(), warning.clone());
            if let Some(warning) = warning.filter(|it| previous.as_ref() != Some(it)) {
                warn!("{warning}");
            }
        }
    }

    async fn seed_membership(&self, seed: &Address) -> Membership {
        if self.is_registered_address(seed) {
            return Membership::Own;
        }
        let (peer, standing) = match self.seeds.poll(seed).await {
            Seed::Oneself => return Membership::Own,
            Seed::Silent(_) => return Membership::Unknown,
            Seed::Node(peer, standing) => (peer, standing),
        };
        let Some(leader) = standing.leader else { return Membership::Unknown };
        // This node's own configuration may lack a seed that has just joined.
        let Ok(own) = self.members.describe(Instant::now() + RESPONSE_TIMEOUT).await else {
            return Membership::Unknown;
        };
        if own.replicas.iter().any(|it| it.directory_id() == peer.directory_id) {
            Membership::Own
        } else if leader.node_id == own.leader {
            // A removed member may still name the leader.
            Membership::Unknown
        } else {
            Membership::Foreign
        }
    }

    fn is_registered_address(&self, seed: &Address) -> bool {
        let Some(quorum) = self.local.quorum() else { return false };
        let image = quorum.image();
        let mut endpoints = image.nodes().filter_map(|node| node.endpoint(CLUSTER_LISTENER));
        endpoints.any(|it| it.host == seed.host && u16::try_from(it.port) == Ok(seed.port))
    }
}
