//! Consumer groups (KIP-848) through raw requests.

use std::time::Duration;

use kafka_protocol::{messages::*, protocol::StrBytes};
use ottla_core::protocol::ResponseError;
use tokio::time::{sleep, timeout};

use crate::common::{LONG, TestCluster, TestNode, call};

const GROUP: StrBytes = StrBytes::from_static_str("billing");
const MEMBER: StrBytes = StrBytes::from_static_str("member");

/// Sends the heartbeat to each node until one is the coordinator. Returns that node's index too.
async fn heartbeat(
    nodes: &[TestNode],
    request: &ConsumerGroupHeartbeatRequest,
) -> (usize, ConsumerGroupHeartbeatResponse) {
    let attempts = async {
        loop {
            for (index, node) in nodes.iter().enumerate() {
                let mut connection = node.connect().await;
                call(&mut connection, &FindCoordinatorRequest::default().with_key(GROUP), 3).await;
                let response = call(&mut connection, request, 1).await;
                let error = ResponseError::try_from_code(response.error_code);
                if error.is_none_or(|error| !error.is_retriable()) {
                    return (index, response);
                }
            }
            sleep(Duration::from_millis(20)).await;
        }
    };
    timeout(LONG, attempts).await.expect("no node became the coordinator")
}

fn topic_count(response: &ConsumerGroupHeartbeatResponse) -> Option<usize> {
    Some(response.assignment.as_ref()?.topic_partitions.len())
}

#[tokio::test]
async fn a_member_follows_new_topics_and_survives_a_failover() {
    let settings = [
        ("offsets.topic.num.partitions", "1"),
        ("offsets.topic.replication.factor", "3"),
        ("group.consumer.heartbeat.interval.ms", "6000"),
    ];
    let mut nodes = TestCluster::new(3).three(&settings).await;
    nodes[0].create_topic("orders-eu").await;
    for node in &nodes {
        node.hears_of("orders-eu").await;
    }
    let member =
        ConsumerGroupHeartbeatRequest::default().with_group_id(GROUP.into()).with_member_id(MEMBER);
    let join = |regex: &'static str| {
        let request = member.clone().with_subscribed_topic_regex(Some(regex.into()));
        request.with_rebalance_timeout_ms(300_000).with_topic_partitions(Some(vec![]))
    };
    let (_, invalid) = heartbeat(&nodes, &join("orders-(")).await;
    assert_eq!(invalid.error_code, ResponseError::InvalidRegularExpression.code());
    let (coordinator, joined) = heartbeat(&nodes, &join("orders-.*")).await;
    assert_eq!((joined.member_epoch, joined.heartbeat_interval_ms), (2, 6_000));
    assert_eq!(topic_count(&joined), Some(1));

    nodes[coordinator].create_topic("orders-us").await;
    nodes.remove(coordinator).stop().await;
    // A full request, as a client sends it after an error.
    let request = join("orders-.*").with_member_epoch(2);
    let reassigned = async {
        loop {
            let (coordinator, response) = heartbeat(&nodes, &request).await;
            if response.member_epoch != 2 {
                return (coordinator, response);
            }
            sleep(Duration::from_millis(50)).await;
        }
    };
    let (coordinator, response) = timeout(LONG, reassigned).await.unwrap();
    assert_eq!((response.member_epoch, topic_count(&response)), (3, Some(2)));

    let describe = ConsumerGroupDescribeRequest::default().with_group_ids(vec![GROUP.into()]);
    let described = call(&mut nodes[coordinator].connect().await, &describe, 1).await;
    let group = &described.groups[0];
    assert_eq!((group.group_state.as_str(), &group.members[0].member_id), ("Stable", &MEMBER));
    for node in nodes {
        node.stop().await;
    }
}
