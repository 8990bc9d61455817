//! The followers that hold up commits or are kept out of the ISR, and the likely cause.
//!
//! A leader sees only its link to a follower. `ottla doctor` adds what the follower knows of its disk.

use std::{collections::BTreeMap, sync::Arc};

use ottla_core::base::NodeId;
use ottla_observability::Render;
use ottla_replication::Partition;
use ottla_transport::{LinkStatus, Transport};

/// A round trip of this length can make a follower late at the default threshold.
const SLOW_ROUND_TRIP_SECONDS: f64 = 0.1;

/// Renders no series while all followers keep up.
pub(super) fn render(
    replicas: &[Arc<Partition>],
    transport: Option<&Transport>,
    render: &mut Render,
) {
    let links = transport.map(Transport::links).unwrap_or_default();
    let mut counts = BTreeMap::<(NodeId, &str), u32>::new();
    for replica in replicas {
        for follower in replica.state().slow_followers() {
            let is_subscribed = !replica.state().absent_followers().contains(&follower);
            *counts.entry((follower, resource(follower, is_subscribed, &links))).or_default() += 1;
        }
    }
    for ((follower, resource), count) in counts {
        render.gauge(
            "ottla_slow_follower_partitions",
            "Partitions led by this node in which a follower holds up commits, or is kept out of \
             the ISR, because it is slow or unreachable.",
            &[("follower", &*follower.to_string()), ("resource", resource)],
            f64::from(count),
        );
    }
}

/// A missing subscription alone proves nothing, because a follower with a hung disk resubscribes.
/// Neither does a link that is down, which may be unused since an earlier failure.
fn resource(follower: NodeId, is_subscribed: bool, links: &[LinkStatus]) -> &'static str {
    let explains_delay = |link: &LinkStatus| {
        link.rtt_seconds.map_or(!is_subscribed, |seconds| seconds >= SLOW_ROUND_TRIP_SECONDS)
    };
    if links.iter().any(|link| link.node_id == follower && explains_delay(link)) {
        "network"
    } else {
        "disk_or_cpu"
    }
}

#[cfg(test)]
mod tests {
    use ottla_transport::Lane;

    use super::*;

    #[test]
    fn only_a_lost_or_slow_link_to_the_follower_is_blamed_on_the_network() {
        for (peer, rtt_seconds, is_subscribed, expected) in [
            (2, None, false, "network"),
            (2, Some(0.4), true, "network"),
            (2, None, true, "disk_or_cpu"),
            (2, Some(0.001), false, "disk_or_cpu"),
            (3, None, false, "disk_or_cpu"),
        ] {
            let link = LinkStatus {
                node_id: NodeId(peer),
                lane: Lane::Control,
                connected: rtt_seconds.is_some(),
                error: None,
                rtt_seconds,
                connects: 1,
                dropped_full: 0,
                dropped_old: 0,
            };
            assert_eq!(resource(NodeId(2), is_subscribed, &[link]), expected);
        }
    }
}
