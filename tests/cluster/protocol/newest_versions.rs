//! The API versions of Kafka 4.2 to 4.4, which use the generated codecs.

use kafka_protocol::messages::{
    BrokerId, EndTxnRequest, FindCoordinatorRequest, GroupId, InitProducerIdRequest, TopicName,
    TransactionalId,
};
use ottla_cluster::VotersChange;
use ottla_core::protocol::{
    CONTROLLER_ID_NOT_REGISTERED, ResponseError, StrBytes,
    generated::{
        list_offsets_request::{ListOffsetsPartition, ListOffsetsTopic},
        offset_commit_request::{OffsetCommitRequestPartition, OffsetCommitRequestTopic},
        offset_fetch_request::{OffsetFetchRequestGroup, OffsetFetchRequestTopics},
        txn_offset_commit_request::{TxnOffsetCommitRequestPartition, TxnOffsetCommitRequestTopic},
        *,
    },
};
use tokio::{net::TcpStream, time::timeout};
use uuid::Uuid;

use crate::common::{LONG, TestCluster, TestNode, call, record, serve, serve_with};

const UNKNOWN_ID: Uuid = Uuid::from_u128(7);

fn group() -> GroupId {
    GroupId("billing".into())
}

/// Creates a topic and returns its id.
pub(crate) async fn topic_id(node: &TestNode, name: &str) -> Uuid {
    node.create_topic(name).await;
    node.hears_of(name).await;
    node.node.context().image().topic_by_name(name).unwrap().id.0
}

/// Repeats `attempt` until it returns a value.
async fn retry<T>(mut attempt: impl AsyncFnMut() -> Option<T>) -> T {
    let attempts = async {
        loop {
            if let Some(found) = attempt().await {
                return found;
            }
            tokio::time::sleep(std::time::Duration::from_millis(20)).await;
        }
    };
    timeout(LONG, attempts).await.expect("the request never succeeded")
}

/// Waits until the node coordinates the group `billing`.
pub(crate) async fn await_coordinator(node: &TestNode) {
    let stream = &mut node.connect().await;
    let find = FindCoordinatorRequest::default().with_key(group().0);
    let all = OffsetFetchRequest::default().with_group_id(group());
    retry(async || (call(stream, &find, 3).await.error_code == 0).then_some(())).await;
    retry(async || (call(stream, &all, 7).await.error_code == 0).then_some(())).await;
}

/// Commits offset 5 for partition 0 of each topic. Returns each topic's id and error code.
pub(crate) async fn commit_by_id(stream: &mut TcpStream, ids: &[Uuid]) -> Vec<(Uuid, i16)> {
    let topics = ids.iter().map(|id| {
        let partition = OffsetCommitRequestPartition::default().with_committed_offset(5);
        OffsetCommitRequestTopic::default().with_topic_id(*id).with_partitions(vec![partition])
    });
    let request =
        OffsetCommitRequest::default().with_group_id(group()).with_topics(topics.collect());
    let topics = call(stream, &request, 10).await.topics;
    topics.iter().map(|topic| (topic.topic_id, topic.partitions[0].error_code)).collect()
}

/// Fetches partition 0 of each topic, or all offsets. Returns each id, offset and error code.
pub(crate) async fn fetch_by_id(
    stream: &mut TcpStream,
    ids: Option<&[Uuid]>,
) -> Vec<(Uuid, i64, i16)> {
    let topic = |id: &Uuid| {
        OffsetFetchRequestTopics::default().with_topic_id(*id).with_partition_indexes(vec![0])
    };
    let topics = ids.map(|ids| ids.iter().map(topic).collect());
    let group = OffsetFetchRequestGroup::default().with_group_id(group()).with_topics(topics);
    let response = call(stream, &OffsetFetchRequest::default().with_groups(vec![group]), 10).await;
    assert_eq!(response.groups[0].error_code, 0);
    let topics = response.groups[0].topics.iter();
    topics
        .map(|one| (one.topic_id, one.partitions[0].committed_offset, one.partitions[0].error_code))
        .collect()
}

#[tokio::test]
async fn offsets_are_committed_and_fetched_by_topic_id() {
    let node = serve().await;
    let id = topic_id(&node, "orders").await;
    await_coordinator(&node).await;
    let stream = &mut node.connect().await;
    let unknown = ResponseError::UnknownTopicId.code();

    let committed = commit_by_id(stream, &[UNKNOWN_ID, id, Uuid::nil()]).await;
    assert_eq!(committed, [(id, 0), (UNKNOWN_ID, unknown), (Uuid::nil(), unknown)]);
    let fetched = fetch_by_id(stream, Some(&[UNKNOWN_ID, id])).await;
    assert_eq!(fetched, [(id, 5, 0), (UNKNOWN_ID, -1, unknown)]);
    assert_eq!(fetch_by_id(stream, None).await, [(id, 5, 0)]);

    // An older client finds the offset by the topic's name.
    let all = OffsetFetchRequest::default().with_group_id(group()).with_topics(None);
    let topics = call(stream, &all, 7).await.topics;
    assert_eq!((topics[0].name.as_str(), topics[0].partitions[0].committed_offset), ("orders", 5));

    let delete = DeleteGroupsRequest::default().with_groups_names(vec![group()]);
    for code in [0, ResponseError::GroupIdNotFound.code()] {
        let result = &call(stream, &delete, 3).await.results[0];
        assert_eq!((result.error_code, &result.error_message), (code, &None));
    }
    assert_eq!(fetch_by_id(stream, None).await, []);
    node.stop().await;
}

#[tokio::test]
async fn a_transaction_commits_offsets_by_topic_id() {
    let node = serve_with(&[("transaction.state.log.num.partitions", "1")]).await;
    let id = topic_id(&node, "orders").await;
    await_coordinator(&node).await;
    let stream = &mut node.connect().await;
    let name = TransactionalId("payments".into());
    let find = FindCoordinatorRequest::default().with_key_type(1).with_key(name.0.clone());
    retry(async || (call(stream, &find, 3).await.error_code == 0).then_some(())).await;
    let init = InitProducerIdRequest::default()
        .with_transactional_id(Some(name.clone()))
        .with_transaction_timeout_ms(900_000);
    let producer =
        retry(async || Some(call(stream, &init, 5).await).filter(|one| one.error_code == 0)).await;

    let topics = [id, UNKNOWN_ID].map(|id| {
        let partition = TxnOffsetCommitRequestPartition::default().with_committed_offset(20);
        TxnOffsetCommitRequestTopic::default().with_topic_id(id).with_partitions(vec![partition])
    });
    let commit = TxnOffsetCommitRequest::default()
        .with_transactional_id(name.clone())
        .with_group_id(group())
        .with_producer_id(producer.producer_id)
        .with_producer_epoch(producer.producer_epoch)
        .with_topics(topics.into());
    let topics = call(stream, &commit, 6).await.topics;
    let results: Vec<_> =
        topics.iter().map(|one| (one.topic_id, one.partitions[0].error_code)).collect();
    assert_eq!(results, [(id, 0), (UNKNOWN_ID, ResponseError::UnknownTopicId.code())]);
    assert_eq!(fetch_by_id(stream, Some(&[id])).await, [(id, -1, 0)]);

    let end = EndTxnRequest::default()
        .with_transactional_id(name)
        .with_producer_id(producer.producer_id)
        .with_producer_epoch(producer.producer_epoch)
        .with_committed(true);
    assert_eq!(call(stream, &end, 5).await.error_code, 0);
    retry(async || (fetch_by_id(stream, Some(&[id])).await == [(id, 20, 0)]).then_some(())).await;
    node.stop().await;
}

#[tokio::test]
async fn api_versions_checks_the_ids_that_the_client_expects() {
    use ResponseError::{InvalidRequest, RebootstrapRequired};
    let node = serve().await;
    let stream = &mut node.connect().await;
    let cluster = node.node.context().image().cluster_id().unwrap().to_string();
    let own = node.node.context().node.node_id.wire();
    for (cluster_id, node_id, error) in [
        (Some("other"), own, Some(RebootstrapRequired)),
        (Some(cluster.as_str()), own + 1, Some(RebootstrapRequired)),
        (Some(cluster.as_str()), -1, Some(InvalidRequest)),
        (None, own, Some(InvalidRequest)),
        (None, -1, None),
        (Some(cluster.as_str()), own, None),
    ] {
        let request = ApiVersionsRequest::default()
            .with_client_software_name("test".into())
            .with_client_software_version("1".into())
            .with_cluster_id(cluster_id.map(|id| StrBytes::from_string(id.to_owned())))
            .with_node_id(node_id);
        let response = call(stream, &request, 5).await;
        assert_eq!(ResponseError::try_from_code(response.error_code), error, "{request:?}");
        assert_eq!(response.api_keys.iter().any(|api| api.api_key == 94), error.is_none());
    }
    node.stop().await;
}

#[tokio::test]
async fn no_offset_is_pending_upload_and_no_directory_is_cordoned() {
    let node = serve().await;
    node.create_topic("orders").await;
    node.produce("orders", [record("key", None, 1)]).await[0].as_ref().unwrap();
    let stream = &mut node.connect().await;
    for (timestamp, offset) in [(-1, 1), (-6, -1)] {
        let topic = ListOffsetsTopic::default()
            .with_name(TopicName("orders".into()))
            .with_partitions(vec![ListOffsetsPartition::default().with_timestamp(timestamp)]);
        let request =
            ListOffsetsRequest::default().with_replica_id(BrokerId(-1)).with_topics(vec![topic]);
        let found = &call(stream, &request, 11).await.topics[0].partitions[0];
        assert_eq!((found.error_code, found.offset), (0, offset));
    }
    let request = DescribeLogDirsRequest::default().with_topics(None);
    let directory = &call(stream, &request, 5).await.results[0];
    assert_eq!((directory.topics[0].name.as_str(), directory.is_cordoned), ("orders", false));
    node.stop().await;
}

#[tokio::test]
async fn a_controller_is_unregistered_only_after_it_has_left_the_voters() {
    let nodes = TestCluster::new(3).three(&[]).await;
    let quorum = nodes[0].describe().await;
    let follower = quorum.replicas.iter().find(|replica| replica.node != quorum.leader).unwrap();
    let (leader_id, follower_id) = (quorum.leader.cast_signed(), follower.node.cast_signed());
    let stream = &mut nodes[0].connect().await;
    let unregister = |id| UnregisterControllerRequest::default().with_controller_id(id);

    for (id, error, text) in [
        (leader_id, ResponseError::InvalidRequest, "Remove it from the quorum's voters first"),
        (follower_id, ResponseError::InvalidRequest, "Remove it from the quorum's voters first"),
        (9, CONTROLLER_ID_NOT_REGISTERED, "no node 9"),
        (-1, CONTROLLER_ID_NOT_REGISTERED, "no node -1"),
    ] {
        let response = call(stream, &unregister(id), 0).await;
        assert_eq!(response.error_code, error.code());
        assert!(response.error_message.as_ref().unwrap().contains(text), "{response:?}");
    }

    nodes[0].voters(VotersChange::Remove, follower.node).await.unwrap();
    assert_eq!(call(stream, &unregister(follower_id), 0).await.error_code, 0);
    assert!(nodes[0].node.context().image().broker(follower.node_id()).is_some());

    let add = AddRaftVoterRequest::default()
        .with_cluster_id(None)
        .with_timeout_ms(60_000)
        .with_voter_id(follower_id)
        .with_voter_directory_id(follower.directory_id().0)
        .with_ack_when_committed(false);
    let response = call(stream, &add, 1).await;
    assert_eq!(response.error_code, 0, "{response:?}");
    assert!(nodes[0].describe().await.replicas.iter().all(|replica| replica.is_voter));
    for node in nodes {
        node.stop().await;
    }
}
