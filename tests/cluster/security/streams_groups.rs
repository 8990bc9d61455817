//! The rights that a Streams group needs on the topics of its topology.

use ottla_core::protocol::{
    ResponseError,
    generated::{
        StreamsGroupDescribeRequest, StreamsGroupHeartbeatRequest, StreamsGroupHeartbeatResponse,
        streams_group_heartbeat_request::{Subtopology, TopicInfo, Topology},
    },
};

use super::requests::*;
use crate::{
    common::{call, serve_with},
    protocol::newest_versions::{await_coordinator, topic_id},
};

fn joining(source: &str) -> StreamsGroupHeartbeatRequest {
    let changelog = |name| TopicInfo::default().with_name(text(name).into());
    let subtopology = Subtopology::default()
        .with_subtopology_id(text("0"))
        .with_source_topics(vec![text(source).into()])
        .with_state_changelog_topics(vec![
            changelog("allowed").with_replication_factor(1),
            changelog("denied").with_replication_factor(1),
            changelog("unplaceable").with_replication_factor(9),
        ]);
    StreamsGroupHeartbeatRequest::default()
        .with_group_id(text("billing").into())
        .with_member_id(text("a"))
        .with_rebalance_timeout_ms(60_000)
        .with_topology(Some(Topology::default().with_subtopologies(vec![subtopology])))
        .with_active_tasks(Some(vec![]))
        .with_standby_tasks(Some(vec![]))
        .with_warmup_tasks(Some(vec![]))
}

fn missing_topics(response: &StreamsGroupHeartbeatResponse) -> &str {
    let status = response.status.iter().flatten().find(|status| status.status_code == 3);
    status.unwrap_or_else(|| panic!("{response:?}")).status_detail.as_str()
}

#[tokio::test]
async fn internal_topics_are_created_with_the_callers_rights() {
    let node = serve_with(AUTHORIZER).await;
    topic_id(&node, "input").await;
    await_coordinator(&node).await;
    lock_down(&node).await;
    let mut acls = vec![allow(GUEST, READ, GROUP, "billing")];
    acls.extend(["input", "allowed", "unplaceable"].map(|it| allow(GUEST, DESCRIBE, TOPIC, it)));
    acls.extend(["allowed", "unplaceable"].map(|it| allow(GUEST, CREATE, TOPIC, it)));
    create_acls(&node, acls).await;
    let (admin, guest) = (&mut node.connect().await, &mut connect_as_guest(node.address).await);
    let describe =
        StreamsGroupDescribeRequest::default().with_group_ids(vec![text("billing").into()]);
    let denied = [ResponseError::TopicAuthorizationFailed];

    for source in ["__consumer_offsets", "not a name"] {
        let response = call(admin, &joining(source), 1).await;
        assert_eq!(errors(&response), [ResponseError::StreamsInvalidTopology]);
    }
    assert_eq!(errors(&call(guest, &joining("input"), 1).await), denied);
    assert_eq!(errors(&call(guest, &describe, 1).await), [ResponseError::GroupIdNotFound]);

    // The group exists, but has nothing to create while its source topic is missing.
    assert_eq!(errors(&call(admin, &joining("late"), 1).await), []);
    assert_eq!(errors(&call(guest, &describe, 1).await), denied);
    assert_eq!(errors(&call(admin, &describe, 1).await), []);

    let acls = ["late", "denied"].map(|it| allow(GUEST, DESCRIBE, TOPIC, it));
    create_acls(&node, acls.into()).await;
    topic_id(&node, "late").await;
    let response = call(guest, &joining("late"), 1).await;
    let detail = missing_topics(&response);
    assert!(detail.ends_with("; Unauthorized to CREATE on topics denied."), "{detail}");

    // The node applies this ACL after any topic that the heartbeat has created.
    create_acls(&node, vec![allow(GUEST, CREATE, TOPIC, "denied")]).await;
    for name in ["allowed", "denied"] {
        assert!(node.node.context().image().topic_by_name(name).is_none(), "{name}");
    }
    let response = call(guest, &joining("late"), 1).await;
    let detail = missing_topics(&response);
    assert!(detail.contains("; Creation failed: unplaceable ("), "{detail}");
    node.hears_of("allowed").await;
    node.hears_of("denied").await;
    assert_eq!(errors(&call(guest, &describe, 1).await), []);
    node.stop().await;
}
