//! The response to `ottla cluster status`: the cluster's metrics, checked against a live quorum.

use ottla_metadata::MetadataImage;
use ottla_quorum::Handle;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use super::loopback;
use crate::{
    BrokerState, Cluster, ClusterSummary, membership::leaderless::RECOVERY_ADVICE, zones::Zones,
};

/// The state of the cluster as one node sees it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClusterStatus {
    /// The brokers and partitions. It names a leader only if a majority has just confirmed it.
    #[serde(flatten)]
    pub summary: ClusterSummary,
    /// Why the node has no metadata quorum, with the next step.
    #[serde(default)]
    pub problem: Option<String>,
    /// Misconfigurations that do not affect the quorum's availability.
    #[serde(default)]
    pub warnings: Vec<String>,
    /// The racks, and what the loss of each would cost.
    #[serde(default)]
    pub zones: Option<Zones>,
}

impl Cluster {
    /// Requests the metrics of all brokers and a confirmation from the quorum leader. Returns by
    /// the deadline.
    pub async fn status(&self, deadline: Instant) -> ClusterStatus {
        let (mut summary, confirmed) =
            tokio::join!(self.metrics.cluster_summary(deadline), self.members.describe(deadline));
        let image = self.local.quorum().map(Handle::image).unwrap_or_default();
        summary.standing.leader = confirmed.ok().map(|description| description.leader);
        let mut problem = None;
        if summary.standing.leader.is_none() {
            discount_unresponsive(&mut summary, &image);
            let blocker = self.blocker.get();
            problem = Some(blocker.unwrap_or_else(|| default_problem(summary.standing.member)));
        }
        let mut warnings = loopback::cluster_warnings(&self.local, &image);
        let zones = self.zones.read();
        warnings.extend(self.foreign_seeds.warning());
        warnings.extend(zones.iter().flat_map(Zones::warnings));
        ClusterStatus { summary, problem, warnings, zones }
    }
}

/// Without a controller, dead brokers are not fenced and the metadata still shows them as leaders.
fn discount_unresponsive(summary: &mut ClusterSummary, image: &MetadataImage) {
    let online = summary.nodes.iter().filter(|node| node.state == BrokerState::There);
    let online: Vec<u32> = online.map(|node| node.node).collect();
    let partitions = image.topics().flat_map(|topic| topic.partitions.values());
    let leaderless = partitions.filter(|one| one.leader.is_none_or(|id| !online.contains(&id.0)));
    summary.standing.data.leaderless = leaderless.count();
    summary.standing.data.brokers = image.brokers().filter(|it| online.contains(&it.id.0)).count();
}

fn default_problem(is_member: bool) -> String {
    if is_member {
        format!(
            "the metadata quorum has no leader that a majority confirms: start the voters that are \
             down, and check that UDP between the nodes is not blocked. {RECOVERY_ADVICE}"
        )
    } else {
        "this node belongs to no cluster yet and is still contacting its seeds".to_owned()
    }
}
