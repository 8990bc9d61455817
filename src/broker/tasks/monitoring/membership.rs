//! The series of the brokers' registrations, and of this node's role in the quorum.

use ottla_core::base::NodeId;
use ottla_metadata::MetadataImage;
use ottla_observability::Render;
use ottla_quorum::{Handle, Member, raftpb::StateRole};
use uuid::Uuid;

/// The values of Kafka's `BrokerState` metric.
enum BrokerState {
    Starting = 1,
    Recovery = 2,
    Running = 3,
    PendingControlledShutdown = 6,
    ShuttingDown = 7,
}

/// The state of this process as a broker.
pub(super) fn render_broker_state(
    image: &MetadataImage,
    node: NodeId,
    incarnation: Uuid,
    render: &mut Render,
) {
    let state = match image.broker(node).filter(|broker| broker.incarnation_id == incarnation) {
        None => BrokerState::Starting,
        Some(broker) if broker.is_active() => BrokerState::Running,
        Some(broker) if broker.is_leaving() => BrokerState::PendingControlledShutdown,
        Some(broker) if broker.in_controlled_shutdown => BrokerState::ShuttingDown,
        // Differs from Kafka: there, a broker that is fenced after its start stays `Running`.
        Some(_) => BrokerState::Recovery,
    };
    render.gauge(
        "ottla_broker_state",
        "1 before the broker registers, 2 while it is fenced, 3 while it runs, 6 or 7 as it stops.",
        &[],
        f64::from(state as u8),
    );
}

/// The registered brokers. The controller reports them, because a fenced broker may not know it.
pub(super) fn render_brokers(image: &MetadataImage, render: &mut Render) {
    for (state, is_fenced) in [("active", false), ("fenced", true)] {
        let count = image.brokers().filter(|broker| broker.fenced == is_fenced).count();
        let help = "Registered brokers, reported by the controller.";
        render.gauge("ottla_brokers", help, &[("state", state)], count as f64);
    }
    for broker in image.brokers() {
        let id = broker.id.to_string();
        let help = "Whether the broker is fenced, reported by the controller.";
        render.gauge("ottla_broker_fenced", help, &[("id", &id)], f64::from(broker.fenced));
        if render.is_detailed()
            && !broker.fenced
            && let Some(endpoint) = broker.endpoints.first()
        {
            let (host, port) = (&endpoint.host, endpoint.port);
            let address = if host.contains(':') {
                format!("[{host}]:{port}")
            } else {
                format!("{host}:{port}")
            };
            let help = "The first listener of each active broker, reported by the controller.";
            render.gauge("ottla_broker_info", help, &[("id", &id), ("address", &address)], 1.0);
        }
    }
}

pub(super) fn render_quorum_role(quorum: &Handle, render: &mut Render) {
    let status = quorum.status();
    let state = match status.raft.role {
        StateRole::Leader => "leader",
        StateRole::Candidate | StateRole::PreCandidate => "candidate",
        StateRole::Follower if status.configuration.is_voter(status.raft.peer_id) => "follower",
        StateRole::Follower => "observer",
    };
    render.gauge("ottla_raft_state", "This node's role in the quorum.", &[("state", state)], 1.0);
    let id = |member: Option<Member>| member.map_or(-1.0, |member| f64::from(member.node_id.0));
    let help = "Node ID of the quorum's leader, or -1 if this node knows none.";
    render.gauge("ottla_raft_leader", help, &[], id(status.leader()));
    let help = "Node ID that this node voted for in the current term, or -1.";
    render.gauge("ottla_raft_vote", help, &[], id(quorum.vote()));
}
