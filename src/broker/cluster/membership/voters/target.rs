//! Maintains `ottla.quorum.voters.target`: the leader carries out the steps that `choice` returns.

use std::{sync::Arc, time::Duration};

use ottla_controller::is_drained;
use ottla_core::{base::NodeId, config::ProcessRoles};
use ottla_metadata::{ConfigResource, MetadataImage};
use ottla_quorum::{CAUGHT_UP_MAX_ENTRIES, Handle, Status};
use tokio::{
    sync::watch,
    time::{Instant, sleep},
};
use tracing::{debug, info};

use super::{
    Members,
    choice::{Candidate, Step, next_step},
    hand_over, progress,
};

const VOTERS_TARGET: &str = "ottla.quorum.voters.target";
const POLL_INTERVAL: Duration = Duration::from_secs(2);
/// How long a step that takes a vote away must remain the best one. Nodes that start together thus
/// cause one change, and a node that keeps restarting causes none.
const DEMOTION_DELAY: Duration = Duration::from_secs(5);

impl Members {
    /// The number of voters to maintain; 0 for none.
    fn voters_target(&self, image: &MetadataImage) -> usize {
        let dynamic = image.config_value(&ConfigResource::all_brokers(), VOTERS_TARGET);
        let dynamic = dynamic.and_then(|text| text.trim().parse().ok());
        dynamic.unwrap_or(self.local.config().voters_target)
    }

    /// While this node leads, promotes learners up to the target and spreads the voters over the
    /// racks. It never promotes a node that an operator has removed.
    pub async fn maintain_voters(self: Arc<Self>, mut stop: watch::Receiver<bool>) {
        let Some(quorum) = self.local.quorum() else { return };
        let mut pending: Option<(Step, Instant)> = None;
        loop {
            tokio::select! {
                _ = stop.wait_for(|stop| *stop) => return,
                () = sleep(POLL_INTERVAL) => {}
            }
            let (status, image, previous) = (quorum.status(), quorum.image(), pending.take());
            let target = self.voters_target(&image);
            let Some(step) = plan(&status, &image, target) else { continue };
            let previous = previous.filter(|(earlier, _)| *earlier == step);
            let since = previous.map_or_else(Instant::now, |(_, since)| since);
            let only_promotes = matches!(&step, Step::Change { demote, .. } if demote.is_empty());
            // A voter that is being readmitted has two peer IDs until `successors` removes one.
            let is_readmitting = status.configuration.successions().next().is_some();
            if only_promotes || (since.elapsed() >= DEMOTION_DELAY && !is_readmitting) {
                apply(quorum, &status, step, target).await;
            } else {
                pending = Some((step, since));
            }
        }
    }
}

/// The leader's next step. There is none in a joint configuration: its two halves are not one set of
/// voters, and it may have ended when the step is proposed.
fn plan(status: &Status, image: &MetadataImage, target: usize) -> Option<Step> {
    if !status.is_leader() || !status.configuration.conf_state.voters_outgoing.is_empty() {
        return None;
    }
    next_step(&candidates(status, image), status.identity.member.node_id, target)
}

fn candidates<'a>(status: &Status, image: &'a MetadataImage) -> Vec<Candidate<'a>> {
    let configuration = &status.configuration;
    // Only its registration shows a node's rack and roles.
    let needs_registration = image.nodes().any(|it| it.rack.is_some() || it.is_controller_only());
    let mut candidates = Vec::new();
    for (&peer_id, member) in &configuration.members {
        let (node, is_voter) = (member.node_id, configuration.is_voter(peer_id));
        let registration = image.broker(node);
        let is_eligible = (registration.is_some() || !needs_registration)
            && !image.is_excluded_voter(node)
            && configuration.successions().all(|(old, new)| peer_id != old && peer_id != new);
        if !is_voter && !is_eligible {
            continue;
        }
        let (is_active, behind_entries) = progress(status, peer_id);
        let is_caught_up = peer_id == status.raft.peer_id
            || (is_active && behind_entries <= CAUGHT_UP_MAX_ENTRIES);
        candidates.push(Candidate {
            node,
            rack: registration.and_then(|it| it.rack.as_deref()),
            roles: registration.map_or(ProcessRoles::Combined, |it| it.roles()),
            is_voter,
            is_ready: is_eligible && is_caught_up && registration.is_none_or(|it| !it.is_leaving()),
            is_drained: is_drained(image, node),
        });
    }
    candidates
}

async fn apply(quorum: &Handle, status: &Status, step: Step, target: usize) {
    let peers = |nodes: &[NodeId]| -> Vec<u64> {
        nodes.iter().filter_map(|node| status.configuration.newest_peer(*node)).collect()
    };
    match step {
        Step::TransferLeader(node) => {
            let Some(peer_id) = status.configuration.newest_peer(node) else { return };
            info!(%node, "transferring the quorum leadership, so that this node's vote can move");
            hand_over(quorum, peer_id).await;
        }
        Step::Change { promote, demote } => {
            if let Err(error) = quorum.reconfigure(peers(&promote), peers(&demote)).await {
                debug!(?promote, ?demote, %error, "cannot change the voters yet");
                return;
            }
            for node in promote {
                info!(%node, target, "promoted a learner to a voter");
            }
            for node in demote {
                info!(%node, target, "demoted a voter to a learner because of its rack or roles");
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use ottla_core::base::{ClusterId, DirectoryId};
    use ottla_metadata::{Batch, Record, records::RegisterBrokerRecord};
    use ottla_quorum::{
        Configuration, Identity, Member,
        core::{CoreStatus, PeerProgress},
        raftpb::StateRole,
    };
    use uuid::Uuid;

    use super::{MetadataImage, NodeId, Status, plan};

    /// Node 3 votes as peers 3 and 4. Dropping one would be a change that names no node.
    #[test]
    fn no_step_is_planned_while_a_readmitted_voter_replaces_its_former_peer() {
        let broker = |broker_id: u32| {
            let rack = Some(format!("rack-{broker_id}"));
            Record::from(RegisterBrokerRecord { broker_id, rack, ..Default::default() })
        };
        let image = MetadataImage::default().apply(1, &Batch::new((1..=3).map(broker).collect())).0;
        let member = |id| Member { node_id: NodeId(id), directory_id: DirectoryId(Uuid::nil()) };
        let members = [(1, member(1)), (2, member(2)), (3, member(3)), (4, member(3))];
        let mut configuration = Configuration::of_voters(members.into());
        configuration.conf_state.voters = vec![1, 2, 4];
        configuration.conf_state.voters_outgoing = vec![1, 2, 3];
        let peer = |peer_id: u64| PeerProgress { peer_id, matched: 1, active: peer_id != 3 };
        let raft = CoreStatus {
            peer_id: 1,
            role: StateRole::Leader,
            term: 1,
            leader: Some(1),
            last_index: 1,
            commit: 1,
            applied: 1,
            settled: None,
            peers: (2..=4).map(peer).collect(),
        };
        let identity =
            Identity { cluster_id: ClusterId(Uuid::nil()), member: member(1), peer_id: 1 };
        let status =
            Status { raft, configuration, identity, log_start_index: 1, applied_entries: 1 };
        assert_eq!(plan(&status, &image, 5), None);
    }
}
