//! Whose `num.partitions` and `default.replication.factor` apply with a controller-only node.

use kafka_protocol::{
    messages::{MetadataRequest, TopicName, metadata_request::MetadataRequestTopic},
    protocol::StrBytes,
};
use ottla_client::NewTopic;
use ottla_core::protocol::generated::{
    StreamsGroupHeartbeatRequest,
    streams_group_heartbeat_request::{Subtopology, TopicInfo, Topology},
};

use crate::{
    common::{CONTROLLER_ONLY, Machine, TestCluster, TestNode, call},
    protocol::newest_versions::await_coordinator,
};

const TWO_REPLICAS: (&str, &str) = ("default.replication.factor", "2");

/// A controller-only node with `num.partitions=5`, and two brokers that set only [`TWO_REPLICAS`].
/// The last one has `settings` too.
async fn start(cluster: &TestCluster, settings: &[(&str, &str)]) -> [TestNode; 3] {
    let of_controller = [CONTROLLER_ONLY, &[("num.partitions", "5")]].concat();
    let controller = cluster.all(&[Machine::default()], &of_controller).await.remove(0);
    let first = cluster.start_with(2, &Machine::default(), &[1], &[TWO_REPLICAS]).serves().await;
    let settings = [&[TWO_REPLICAS], settings].concat();
    let second = cluster.start_with(3, &Machine::default(), &[1], &settings).serves().await;
    [controller, first, second]
}

fn metadata_of(topic: &'static str) -> MetadataRequest {
    let name = TopicName(StrBytes::from_static_str(topic));
    let topic = MetadataRequestTopic::default().with_name(Some(name));
    MetadataRequest::default().with_topics(Some(vec![topic])).with_allow_auto_topic_creation(true)
}

/// The partition count and the replication factor of a topic that was just created.
async fn size(node: &TestNode, topic: &'static str) -> (usize, usize) {
    node.hears_of(topic).await;
    let response = call(&mut node.connect().await, &metadata_of(topic), 12).await;
    let partitions = &response.topics[0].partitions;
    (partitions.len(), partitions[0].replica_nodes.len())
}

#[tokio::test(flavor = "multi_thread")]
async fn an_auto_created_topic_gets_the_defaults_that_its_broker_sets() {
    let cluster = TestCluster::new(3);
    // A value counts even if it equals the built-in default.
    let [_controller, first, second] = start(&cluster, &[("num.partitions", "1")]).await;
    for (broker, topic, expected) in [(&first, "unset", (5, 2)), (&second, "set", (1, 2))] {
        call(&mut broker.connect().await, &metadata_of(topic), 12).await;
        assert_eq!(size(broker, topic).await, expected, "{topic}");
    }

    let name = "requested".to_owned();
    let topic = NewTopic { name, partitions: None, replication_factor: None, configs: Vec::new() };
    second.shared_client.create_topic(&topic, false).await.unwrap();
    assert_eq!(size(&second, "requested").await, (5, 1), "CreateTopics uses the controller's");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_startup_topic_gets_the_defaults_that_its_broker_sets() {
    let cluster = TestCluster::new(3);
    let settings = [("num.partitions", "3"), ("ottla.create.topics", "bare,sized:4:1")];
    let [_controller, _first, broker] = start(&cluster, &settings).await;
    assert_eq!(size(&broker, "bare").await, (3, 2));
    assert_eq!(size(&broker, "sized").await, (4, 1));
}

#[tokio::test(flavor = "multi_thread")]
async fn an_internal_topic_of_streams_gets_the_replication_factor_that_its_broker_sets() {
    let cluster = TestCluster::new(3);
    let [_controller, first, second] = start(&cluster, &[]).await;
    let brokers = [&first, &second];
    first.create_topic("input").await;
    for broker in brokers {
        broker.hears_of("input").await;
    }
    tokio::select! {
        () = await_coordinator(&first) => join_streams_group(&first).await,
        () = await_coordinator(&second) => join_streams_group(&second).await,
    }
    assert_eq!(size(&first, "changelog").await, (1, 2));
}

async fn join_streams_group(coordinator: &TestNode) {
    let text = StrBytes::from_static_str;
    let subtopology = Subtopology::default()
        .with_subtopology_id(text("0"))
        .with_source_topics(vec![text("input").into()])
        .with_state_changelog_topics(vec![
            TopicInfo::default().with_name(text("changelog").into()),
        ]);
    let request = StreamsGroupHeartbeatRequest::default()
        .with_group_id(text("billing").into())
        .with_member_id(text("a"))
        .with_rebalance_timeout_ms(60_000)
        .with_topology(Some(Topology::default().with_subtopologies(vec![subtopology])))
        .with_active_tasks(Some(vec![]))
        .with_standby_tasks(Some(vec![]))
        .with_warmup_tasks(Some(vec![]));
    let response = call(&mut coordinator.connect().await, &request, 1).await;
    assert_eq!(response.error_code, 0, "{response:?}");
}
