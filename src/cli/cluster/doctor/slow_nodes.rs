//! Finds the running nodes whose replicas are slow or unreachable, and the resource at fault.
//!
//! The leaders name the node and judge their links to it. The node's own report shows its disk.

use serde::Deserialize;

use super::{
    diagnosis::{Diagnosis, Fault},
    facts::{Facts, Node},
    print::some_of,
};

/// Further fields of a node's report.
#[derive(Debug, Clone, Default, Deserialize)]
#[serde(default)]
pub(super) struct Slowness {
    /// Of the partitions that the node leads.
    slow_followers: Vec<SlowFollower>,
    /// Whether one of its own disks is stalled, or was so recently.
    pub(super) has_stalled_disk: bool,
}

/// A series of the metric `ottla_slow_follower_partitions`.
#[derive(Debug, Clone, Deserialize)]
struct SlowFollower {
    node: i32,
    resource: String,
    partitions: u64,
}

/// What the leaders report about `node`, each with the leader's id. A fenced node has its own finding.
fn complaints<'a>(facts: &'a Facts, node: &Node) -> Vec<(i32, &'a SlowFollower)> {
    let all = facts.nodes.iter().flat_map(|leader| {
        leader.slowness.slow_followers.iter().map(move |follower| (leader.id, follower))
    });
    all.filter(|(_, follower)| follower.node == node.id && !node.fenced).collect()
}

pub(super) fn is_slow(facts: &Facts, id: i32) -> bool {
    facts.nodes.iter().any(|node| node.id == id && !complaints(facts, node).is_empty())
}

pub(super) fn check(facts: &Facts, out: &mut Diagnosis) {
    for node in &facts.nodes {
        let complaints = complaints(facts, node);
        if complaints.is_empty() {
            continue;
        }
        let partitions: u64 = complaints.iter().map(|(_, follower)| follower.partitions).sum();
        let over_network = complaints.iter().filter(|(_, follower)| follower.resource == "network");
        let peers: Vec<i32> = over_network.map(|(leader, _)| *leader).collect();
        let (resource, next) = explain(node, &peers);
        let cause = format!("the node falls behind in {partitions} partition(s): {resource}");
        let next = format!("{next}; its replicas rejoin the ISR automatically once they keep up");
        out.report(Fault::NodeSlow, &node.object(), cause, next);
    }
}

/// The resource at fault and the next step. `peers` have a lost or slow link to `node`.
fn explain(node: &Node, peers: &[i32]) -> (String, String) {
    let id = node.id;
    let stop = format!("to stop the node for a repair, first run 'ottla node can-stop {id}'");
    let disk_hangs = node.report.as_ref().is_ok_and(|report| report.disk_hangs);
    if let Some((path, _)) = node.health.full_directories.first() {
        (
            format!("its disk is full at {path}"),
            "free space as 'ottla doctor --only disks' advises".to_owned(),
        )
    } else if disk_hangs || node.slowness.has_stalled_disk {
        (
            "its disk is slow or hangs".to_owned(),
            format!("check the node's disks (iostat -x) and the kernel log (dmesg); {stop}"),
        )
    } else if peers.is_empty() {
        (
            "its disk or its CPU is slow".to_owned(),
            format!("check the node's disks (iostat -x), its CPU load and its CPU limit; {stop}"),
        )
    } else {
        (
            format!("the link between node {id} and node(s) {} is down or slow", some_of(peers)),
            "check the firewall, the routes and the load between these nodes, for UDP to \
             ottla.cluster.advertised.listener in both directions"
                .to_owned(),
        )
    }
}
