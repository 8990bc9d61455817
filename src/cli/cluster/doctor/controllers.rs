//! Checks that controller-only nodes hold the votes.

use ottla_client::inspect::Voter;
use ottla_core::config::ProcessRoles;

use super::{
    diagnosis::{Diagnosis, Fault},
    facts::{Facts, Node},
    settings::REDUNDANT_NODES,
};

/// Reports an unfinished move to dedicated voters. The leader never shrinks the quorum for roles.
pub(super) fn check_votes(voters: &[Voter], facts: &Facts, out: &mut Diagnosis) {
    if !facts.nodes.iter().any(Node::is_controller_only) {
        return;
    }
    let voting = facts.nodes.iter().filter(|node| voters.iter().any(|it| it.node == node.id));
    let dedicated = voting.clone().filter(|node| node.is_controller_only()).count();
    let first = if dedicated < REDUNDANT_NODES {
        "run 'ottla quorum add-voter ID' until three controller-only nodes vote, then "
    } else {
        ""
    };
    for node in voting.filter(|node| node.roles == ProcessRoles::BrokerOnly) {
        out.report(
            Fault::BrokerVotes,
            &node.object(),
            "the node has process.roles=broker but still votes, so it can become the active \
             controller instead of a controller-only node",
            format!("{first}run 'ottla quorum remove-voter {}'", node.id),
        );
    }
}
