//! The metrics of groups, topics, errors and disks, compared with what clients did.

pub(crate) mod detail;
mod errors;
mod groups;
pub(crate) mod lag;
mod partitions;
mod requests;
mod topics;
mod volumes;

use crate::common::TestNode;

/// The values of the series on `node` that start with `prefix`.
fn series(node: &TestNode, prefix: &str) -> Vec<f64> {
    let text = node.registry.render();
    let lines = text.lines().filter(|line| line.starts_with(prefix));
    lines.map(|line| line.rsplit_once(' ').unwrap().1.parse().unwrap()).collect()
}

/// Their sum over all `nodes`.
pub(crate) fn sum(nodes: &[TestNode], prefix: &str) -> u64 {
    nodes.iter().flat_map(|node| series(node, prefix)).sum::<f64>() as u64
}
