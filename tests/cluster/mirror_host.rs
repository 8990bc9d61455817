//! What a node offers to the link service, and how it treats read-only mirrors. The tests take the
//! place of the service, so no source cluster is needed.

use std::{collections::BTreeMap, sync::Arc};

use bytes::Bytes;
use futures::future::BoxFuture;
use kafka_protocol::messages::{
    DeleteRecordsRequest, FindCoordinatorRequest, OffsetCommitRequest, TopicName,
    delete_records_request::{DeleteRecordsPartition, DeleteRecordsTopic},
    offset_commit_request::{OffsetCommitRequestPartition, OffsetCommitRequestTopic},
};
use ottla_client::{Partition, TransactionConfig, TransactionalProducer, WireError, share_groups};
use ottla_core::{
    base::{Offset, PartitionIndex, TopicId, TopicPartition},
    link::{Change, LinkHost, LinkId, LinkSpec, NewMirror, Released, SealedSecrets},
    service::{Actor, Host, Service},
};
use tokio::time::{Instant, timeout};

use crate::common::{LONG, TestNode, call, record, serve, serve_with};

/// Stands in for a node's link service, with a link named `dr`.
pub(crate) struct Linked {
    host: Arc<dyn Host>,
    node: Arc<dyn LinkHost>,
}

impl Service for Linked {
    fn handle_call(&self, request: Bytes) -> BoxFuture<'_, Bytes> {
        Box::pin(async { request })
    }

    fn stop(&self) -> BoxFuture<'_, ()> {
        Box::pin(async {})
    }
}

impl Linked {
    pub(crate) async fn start(node: &TestNode) -> Arc<Self> {
        let linked = node.node.start_links(|host, node| Arc::new(Self { host, node }));
        let spec = LinkSpec {
            name: "dr".to_owned(),
            bootstrap_servers: vec![node.address.to_string()],
            ..LinkSpec::default()
        };
        let (secret_keys, secrets) = (Vec::new(), SealedSecrets::default());
        let source_cluster_id = "source".to_owned();
        let create =
            Change::CreateLink { spec, source_cluster_id, secret_keys, secrets, now_ms: 0 };
        linked.change(create).await;
        linked
    }

    async fn change(&self, change: Change) {
        self.node.change(change, Instant::now() + LONG).await.unwrap();
    }

    fn link(&self) -> LinkId {
        self.node.links().borrow().named("dr").unwrap().id
    }

    /// Makes a topic with one partition a mirror, and truncates it at `end`.
    pub(crate) async fn adopt(&self, name: &str, end: i64) {
        let topic = self.node.topic(name).unwrap();
        let mut configs: BTreeMap<_, _> = topic.configs;
        configs.retain(|key, _| ottla_core::link::is_followed_config(key));
        let (name, source_name) = (name.to_owned(), name.to_owned());
        let mirror =
            NewMirror { name, source_name, source_id: TopicId::NONE, partitions: 1, configs };
        let common_ends = vec![Offset(end)];
        self.change(Change::Adopt { link: self.link(), topic: topic.id, mirror, common_ends })
            .await;
    }

    pub(crate) async fn promote(&self, name: &str, end: i64) {
        self.change(Change::Promote { link: self.link(), topics: None }).await;
        let topic = self.node.topic(name).unwrap();
        let released = Released {
            partition: TopicPartition { topic: topic.id, partition: PartitionIndex(0) },
            leader_epoch: topic.leaders[0].1,
            copied_end: Offset(end),
            aborted_transactions: 0,
        };
        self.change(Change::Release { partitions: vec![released] }).await;
    }

    /// Commits an offset as the service, and returns the error.
    async fn commit(&self, node: &TestNode, topic: &'static str) -> Option<WireError> {
        let connection = self.host.connect(&Actor::Service, "127.0.0.1", node.address.port());
        let mut connection = connection.await.unwrap();
        let topic = OffsetCommitRequestTopic::default()
            .with_name(TopicName(topic.into()))
            .with_partitions(vec![OffsetCommitRequestPartition::default()]);
        let request = OffsetCommitRequest::default()
            .with_group_id(kafka_protocol::messages::GroupId("billing".into()))
            .with_topics(vec![topic]);
        let find = FindCoordinatorRequest::default().with_key("billing".into());
        let committed = async {
            loop {
                call(&mut connection, &find, 3).await;
                let response = call(&mut connection, &request, 8).await;
                let error = WireError::try_from_code(response.topics[0].partitions[0].error_code);
                if error.is_none_or(|error| !error.is_retriable()) {
                    return error;
                }
            }
        };
        timeout(LONG, committed).await.unwrap()
    }

    /// Sets a share group's start offset as the service, and returns the error.
    async fn alter(&self, node: &TestNode, topic: &'static str) -> Option<WireError> {
        use kafka_protocol::messages::alter_share_group_offsets_request::*;
        let connection = self.host.connect(&Actor::Service, "127.0.0.1", node.address.port());
        let topic = AlterShareGroupOffsetsRequestTopic::default()
            .with_topic_name(TopicName(topic.into()))
            .with_partitions(vec![AlterShareGroupOffsetsRequestPartition::default()]);
        let request = AlterShareGroupOffsetsRequest::default()
            .with_group_id(kafka_protocol::messages::GroupId("queue".into()))
            .with_topics(vec![topic]);
        let response = call(&mut connection.await.unwrap(), &request, 0).await;
        WireError::try_from_code(response.responses[0].partitions[0].error_code)
    }
}

#[tokio::test]
async fn until_its_promotion_a_mirror_takes_offsets_from_the_link_and_no_writes_from_clients() {
    let node = serve().await;
    node.create_topic("orders").await;
    let (linked, rejected) = (Linked::start(&node).await, Some(WireError::PolicyViolation));
    assert_eq!(linked.commit(&node, "orders").await, rejected);

    let mut links = linked.node.links();
    linked.adopt("orders", 0).await;
    assert!(links.has_changed().unwrap());
    assert_eq!(linked.commit(&node, "orders").await, None);
    let error = node.produce("orders", [record("a", None, 0)]).await.remove(0).unwrap_err();
    assert!(error.to_string().contains("ottla link promote dr"), "{error}");
    let topic = DeleteRecordsTopic::default()
        .with_name(TopicName("orders".into()))
        .with_partitions(vec![DeleteRecordsPartition::default()]);
    let delete = DeleteRecordsRequest::default().with_topics(vec![topic]);
    let response = call(&mut node.connect().await, &delete, 2).await;
    assert_eq!(WireError::try_from_code(response.topics[0].partitions[0].error_code), rejected);

    linked.promote("orders", 0).await;
    assert_eq!(linked.commit(&node, "orders").await, rejected);
    node.produce("orders", [record("a", None, 0)]).await.remove(0).unwrap();
    node.stop().await;
    timeout(LONG, async { while links.changed().await.is_ok() {} }).await.unwrap();
}

#[tokio::test]
async fn the_link_sets_the_start_offsets_of_share_groups_only_in_a_read_only_mirror() {
    let node = serve_with(&[("share.coordinator.state.topic.num.partitions", "1")]).await;
    node.create_topic("orders").await;
    node.produce("orders", [record("a", None, 0)]).await.remove(0).unwrap();
    let offsets = [(Partition::new("orders", 0), 1)].into();
    share_groups::alter_offsets(&node.shared_client, "queue", &offsets).await.unwrap();
    let (linked, rejected) = (Linked::start(&node).await, Some(WireError::PolicyViolation));
    assert_eq!(linked.alter(&node, "orders").await, rejected);
    linked.adopt("orders", 1).await;
    assert_eq!(linked.alter(&node, "orders").await, None);
    linked.promote("orders", 1).await;
    assert_eq!(linked.alter(&node, "orders").await, rejected);
    node.stop().await;
}

#[tokio::test]
async fn a_transaction_ends_although_a_failback_adopted_one_of_its_partitions() {
    let node = serve_with(&[("transaction.state.log.num.partitions", "1")]).await;
    let config = TransactionConfig::new("shop");
    let mut producer = TransactionalProducer::init(node.client(), config.clone()).await.unwrap();
    producer.begin().await.unwrap();
    for topic in ["orders", "other"] {
        node.create_topic(topic).await;
        drop(producer.send(topic, Some(0), record("a", None, 0)).await.unwrap());
    }
    producer.flush().await.unwrap();
    Linked::start(&node).await.adopt("orders", 0).await;
    producer.commit().await.unwrap();
    // InitProducerId waits until all markers of the previous transaction are written.
    TransactionalProducer::init(node.client(), config).await.unwrap();
    assert_eq!(node.consume("other").await.len(), 1);
    assert!(node.consume("orders").await.is_empty());
    node.stop().await;
}
