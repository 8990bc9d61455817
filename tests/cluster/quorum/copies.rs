//! A second process that runs on a copy of a node's directories, as in a restore drill.

use ottla_transport::Lane;

use ottla_core::base::NodeId;

use super::suspicion::replicated;
use crate::{
    common::{Machine, TestCluster, TestNode, eventually},
    topics::write,
};

/// No connection times out, even if the machine is overloaded.
const SETTINGS: [(&str, &str); 1] = [("ottla.cluster.idle.timeout.ms", "60000")];

/// The broker epoch of node `id`, and how often it has connected to each peer that it stays
/// connected to.
async fn standing(node: &TestNode, id: u32, controller: u32) -> (i64, Vec<u64>) {
    let connects = eventually("the node is connected to its peers", || {
        let links = node.cluster().local.transport()?.links();
        let control = links.iter().filter(|link| {
            let ends = [id, link.node_id.0];
            link.lane == Lane::Control && (ends.contains(&controller) || !ends.contains(&4))
        });
        control.map(|link| link.connected.then_some(link.connects)).collect()
    });
    let connects = connects.await;
    (node.node.context().image().broker(NodeId(id)).unwrap().epoch.0, connects)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_copy_of_the_controller_a_voter_or_a_learner_is_named_and_displaces_no_node() {
    let cluster = TestCluster::new(7);
    let machines = [(); 4].map(|()| Machine::default());
    let mut nodes = cluster.all(&machines[..3], &SETTINGS).await;
    nodes.push(cluster.start_with(4, &machines[3], &[1, 2, 3], &SETTINGS).serves().await);
    replicated(&nodes).await;
    let controller = nodes[0].describe().await.leader;

    for (id, port) in [(controller, 5), (controller % 3 + 1, 6), (4, 7)] {
        let (original, machine) = (&nodes[id as usize - 1], machines[id as usize - 1].snapshot());
        let before = standing(original, id, controller).await;
        let copy = cluster.start_at(id, cluster.port(port), &machine, &[1, 2, 3]);
        let text = copy.waits_for("node.id").await;
        assert!(text.starts_with("another node has the same node.id"), "{text}");
        assert!(text.contains(&format!("is already running at {}", cluster.port(id))), "{text}");
        assert!(!text.contains("recover"), "{text}");

        write(&original.client(), "t", 1, 1).await;
        assert_eq!(standing(original, id, controller).await, before, "node {id}");
        copy.cluster().await.local.transport().unwrap().stop().await;
    }
}
