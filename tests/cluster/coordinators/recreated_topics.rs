//! A topic that is deleted and created again starts without committed offsets.

use std::collections::BTreeMap;

use kafka_protocol::messages::{GroupId, OffsetFetchRequest};
use ottla_client::{
    Client, ClientError, Committed, Consumer, ConsumerConfig, NewTopic, OffsetSpec, Partition,
    Producer, ProducerConfig, Record,
};

use crate::common::{LONG, Machine, TestCluster, TestNode, call, eventually, serve_with};

async fn create(client: &Client, name: &str, replicas: i16) {
    let topic = NewTopic {
        name: name.to_owned(),
        partitions: Some(1),
        replication_factor: Some(replicas),
        configs: Vec::new(),
    };
    client.create_topic(&topic, false).await.unwrap();
}

fn offset_in(topic: &str, offset: i64) -> BTreeMap<Partition, Committed> {
    [(Partition::new(topic, 0), Committed::at(offset))].into()
}

/// Commits offset 100 in topics `t` and `kept`. Returns the index of the group's only coordinator.
async fn commit_in_two_topics(nodes: &[TestNode]) -> usize {
    let client = nodes[0].client();
    for topic in ["t", "kept"] {
        create(&client, topic, 3).await;
        for node in nodes {
            node.hears_of(topic).await;
        }
        client.commit("g", &offset_in(topic, 100)).await.unwrap();
    }
    usize::try_from(client.describe_group("g").await.unwrap().coordinator).unwrap() - 1
}

/// Sends both requests to `node` itself, because another node may be stalled.
async fn recreate(node: &TestNode) {
    use kafka_protocol::messages::{create_topics_request::CreatableTopic, *};
    let (mut connection, name) = (node.connect().await, TopicName("t".into()));
    let delete =
        DeleteTopicsRequest::default().with_topic_names(vec![name.clone()]).with_timeout_ms(60_000);
    assert_eq!(call(&mut connection, &delete, 5).await.responses[0].error_code, 0);
    let topic =
        CreatableTopic::default().with_name(name).with_num_partitions(1).with_replication_factor(2);
    let create = CreateTopicsRequest::default().with_topics(vec![topic]).with_timeout_ms(60_000);
    assert_eq!(call(&mut connection, &create, 5).await.topics[0].error_code, 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_coordinator_that_missed_the_deletion_returns_no_old_offset() {
    let (cluster, machines) = (TestCluster::new(3), [(); 3].map(|()| Machine::default()));
    let mut nodes = cluster.all(&machines, &[]).await;
    let index = commit_in_two_topics(&nodes).await;
    nodes.remove(index).stop().await;
    recreate(&nodes[0]).await;

    let id = u32::try_from(index).unwrap() + 1;
    let returned = cluster.start(id, &machines[index], &[1, 2, 3]).serves().await;
    let (client, named) = (returned.client(), [Partition::new("t", 0)]);
    assert_eq!(client.committed("g", None).await.unwrap(), offset_in("kept", 100));
    assert_eq!(client.committed("g", Some(&named)).await.unwrap(), BTreeMap::new());
    client.commit("g", &offset_in("t", 1)).await.unwrap();
    assert_eq!(client.committed("g", Some(&named)).await.unwrap(), offset_in("t", 1));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_coordinator_whose_metadata_lags_does_not_confuse_the_two_topics() {
    let cluster = TestCluster::new(3);
    let nodes = cluster.three(&[]).await;
    let index = commit_in_two_topics(&nodes).await;
    let (coordinator, other) = (&nodes[index], &nodes[(index + 1) % 3]);
    let (context, client) = (coordinator.node.context(), other.client());

    // The node publishes no metadata while it cannot remove its replica.
    let held = coordinator.hold_logs();
    recreate(other).await;
    let new = other.node.context().image().topic_by_name("t").unwrap().id;
    eventually("the quorum has the topic", || context.quorum.image().topic(new).map(drop)).await;
    let fetch = OffsetFetchRequest::default().with_group_id(GroupId("g".into())).with_topics(None);
    let fetch_and_release = async {
        let response = call(&mut coordinator.connect().await, &fetch, 7).await;
        drop(held);
        response
    };
    let offsets = offset_in("t", 1);
    let (committed, response) = tokio::join!(client.commit("g", &offsets), fetch_and_release);
    assert!(response.topics.iter().all(|topic| &**topic.name != "t"), "{response:?}");
    committed.unwrap();

    eventually("the node has the topic", || context.image().topic(new).map(drop)).await;
    let named = [Partition::new("t", 0)];
    assert_eq!(client.committed_stable("g", Some(&named)).await.unwrap(), offsets);
}

#[tokio::test]
async fn a_position_in_the_deleted_topic_cannot_be_committed() {
    let node = serve_with(&[]).await;
    let client = node.client();
    create(&client, "t", 1).await;
    for _ in 0..2 {
        client.delete_topics(&["t".to_owned()]).await.unwrap();
        create(&client, "t", 1).await;
    }
    let at = |leader_epoch| {
        BTreeMap::from([(Partition::new("t", 0), Committed { leader_epoch, ..Committed::at(100) })])
    };
    let error = client.commit("g", &at(1)).await.unwrap_err();
    assert_eq!(error.wire(), Some(ottla_client::WireError::IllegalGeneration));
    assert_eq!(client.committed("g", None).await.unwrap(), BTreeMap::new());
    client.commit("g", &at(2)).await.unwrap();
}

/// Some clients send 0 if they have no epoch, so the connection decides what it means.
#[tokio::test]
async fn leader_epoch_0_is_rejected_on_a_connection_that_last_used_the_deleted_topic() {
    let node = serve_with(&[]).await;
    let (running, partition) = (node.client(), Partition::new("t", 0));
    let at = |offset| {
        BTreeMap::from([(
            partition.clone(),
            Committed { leader_epoch: 0, ..Committed::at(offset) },
        )])
    };
    create(&running, "t", 1).await;
    running.commit("g", &at(100)).await.unwrap();
    running.delete_topics(&["t".to_owned()]).await.unwrap();
    create(&running, "t", 1).await;
    let error = running.commit("g", &at(101)).await.unwrap_err();
    assert_eq!(error.wire(), Some(ottla_client::WireError::IllegalGeneration));

    node.client().commit("g", &at(1)).await.unwrap();
    assert_eq!(running.committed("g", None).await.unwrap(), offset_in("t", 1));
    running.commit("g", &at(2)).await.unwrap();
}

#[tokio::test]
async fn a_running_consumer_does_not_keep_its_position() {
    let node = serve_with(&[]).await;
    let (client, partition) = (node.client(), Partition::new("t", 0));
    let fill = async |count: usize| {
        create(&client, "t", 1).await;
        let producer = Producer::new(node.client(), ProducerConfig::default());
        let record = Record { key: None, value: None, headers: Vec::new(), timestamp_ms: 1 };
        for _ in 0..count {
            drop(producer.send("t", Some(0), record.clone()).await.unwrap());
        }
        producer.flush().await;
    };
    fill(2).await;
    let mut consumers = [Some(OffsetSpec::Latest), None].map(|reset| {
        let mut consumer =
            Consumer::new(node.client(), ConsumerConfig { reset, ..ConsumerConfig::default() });
        consumer.assign([(partition.clone(), 0)]);
        consumer
    });
    for consumer in &mut consumers {
        assert_eq!(consumer.poll(LONG).await.unwrap().unwrap().from, 0);
    }
    client.delete_topics(&["t".to_owned()]).await.unwrap();
    fill(3).await;

    let [with_policy, without] = &mut consumers;
    assert_eq!(with_policy.poll(LONG).await.unwrap().unwrap().from, 0);
    assert!(matches!(without.poll(LONG).await, Err(ClientError::OutOfRange { offset: 2, .. })));
    without.seek(&partition, 1);
    assert_eq!(without.poll(LONG).await.unwrap().unwrap().from, 1);
    node.stop().await;
}
