//! The transaction coordinator and its markers, through raw requests.

use std::time::Duration;

use kafka_protocol::{messages::*, protocol::StrBytes};
use ottla_client::Resource;
use ottla_core::protocol::ResponseError;
use tokio::time::{sleep, timeout};

use crate::common::{LONG, Machine, TestCluster, TestNode, call, eventually};

const SETTINGS: &[(&str, &str)] = &[("transaction.state.log.num.partitions", "1")];
const ID: StrBytes = StrBytes::from_static_str("payments");

async fn retry<T>(mut attempt: impl AsyncFnMut() -> Option<T>) -> T {
    let attempts = async {
        loop {
            if let Some(found) = attempt().await {
                return found;
            }
            sleep(Duration::from_millis(20)).await;
        }
    };
    timeout(LONG, attempts).await.expect("the request never succeeded")
}

async fn find_coordinator(node: &TestNode) -> FindCoordinatorResponse {
    let request = FindCoordinatorRequest::default().with_key_type(1).with_key(ID);
    call(&mut node.connect().await, &request, 3).await
}

async fn init(node: &TestNode) -> InitProducerIdResponse {
    let request = InitProducerIdRequest::default()
        .with_transactional_id(Some(ID.into()))
        .with_transaction_timeout_ms(900_000);
    call(&mut node.connect().await, &request, 5).await
}

/// Opens a transaction on partition 0 of `topics`. Returns the coordinator's index and the commit.
async fn begin(nodes: &[TestNode], topics: &[&'static str]) -> (usize, EndTxnRequest) {
    let (index, producer) = retry(async || {
        let index = usize::try_from(find_coordinator(&nodes[0]).await.node_id.0 - 1).ok()?;
        Some((index, init(&nodes[index]).await)).filter(|(_, producer)| producer.error_code == 0)
    })
    .await;
    let mut request = AddPartitionsToTxnRequest::default()
        .with_v3_and_below_transactional_id(ID.into())
        .with_v3_and_below_producer_id(producer.producer_id)
        .with_v3_and_below_producer_epoch(producer.producer_epoch);
    for name in topics {
        nodes[index].hears_of(name).await;
        let topic = add_partitions_to_txn_request::AddPartitionsToTxnTopic::default();
        request
            .v3_and_below_topics
            .push(topic.with_name(TopicName((*name).into())).with_partitions(vec![0]));
    }
    let added = call(&mut nodes[index].connect().await, &request, 3).await;
    assert_eq!(
        added.results_by_topic_v3_and_below[0].results_by_partition[0].partition_error_code,
        0
    );
    let commit = EndTxnRequest::default()
        .with_transactional_id(ID.into())
        .with_producer_id(producer.producer_id)
        .with_producer_epoch(producer.producer_epoch)
        .with_committed(true);
    (index, commit)
}

async fn has_state(nodes: &[TestNode], state: &str) -> bool {
    let request = DescribeTransactionsRequest::default().with_transactional_ids(vec![ID.into()]);
    for node in nodes {
        let response = call(&mut node.connect().await, &request, 0).await;
        if response.transaction_states[0].transaction_state.as_str() == state {
            return true;
        }
    }
    false
}

#[tokio::test]
async fn another_coordinator_writes_the_marker_when_the_partition_is_back() {
    let (cluster, machines) = (TestCluster::new(3), [(); 3].map(|()| Machine::default()));
    let mut nodes = cluster.all(&machines, SETTINGS).await;
    let coordinator =
        retry(async || u32::try_from(find_coordinator(&nodes[0]).await.node_id.0).ok()).await;
    let leader = coordinator % 3 + 1;
    let assignment = create_topics_request::CreatableReplicaAssignment::default();
    let topic = create_topics_request::CreatableTopic::default()
        .with_name(TopicName("orders".into()))
        .with_num_partitions(-1)
        .with_replication_factor(-1)
        .with_assignments(vec![assignment.with_broker_ids(vec![BrokerId(leader as i32)])]);
    let create = CreateTopicsRequest::default().with_topics(vec![topic]);
    assert_eq!(call(&mut nodes[0].connect().await, &create, 7).await.topics[0].error_code, 0);
    let (index, commit) = begin(&nodes, &["orders"]).await;

    let old_coordinator = nodes.remove(index);
    let is_leader = |node: &TestNode| node.node.context().node_id().0 == leader;
    nodes.remove(nodes.iter().position(is_leader).unwrap()).stop().await;
    assert_eq!(call(&mut old_coordinator.connect().await, &commit, 5).await.error_code, 0);
    assert!(has_state(std::slice::from_ref(&old_coordinator), "PrepareCommit").await);
    old_coordinator.stop().await;

    let machine = &machines[leader as usize - 1];
    nodes.push(cluster.start_with(leader, machine, &[1, 2, 3], SETTINGS).serves().await);
    retry(async || has_state(&nodes, "CompleteCommit").await.then_some(())).await;
    let topic = describe_producers_request::TopicRequest::default()
        .with_name(TopicName("orders".into()))
        .with_partition_indexes(vec![0]);
    let request = DescribeProducersRequest::default().with_topics(vec![topic]);
    let response = call(&mut nodes[1].connect().await, &request, 0).await;
    let producer = &response.topics[0].partitions[0].active_producers[0];
    assert_eq!((producer.producer_id, producer.producer_epoch), (commit.producer_id, 1));
    assert!(producer.coordinator_epoch > 0);
    for node in nodes {
        node.stop().await;
    }
}

#[tokio::test]
async fn a_timeout_that_passed_during_an_outage_takes_effect_once_the_clock_is_trusted() {
    let (cluster, machines) = (TestCluster::new(3), [(); 3].map(|()| Machine::default()));
    let mut nodes = cluster.all(&machines, SETTINGS).await;
    nodes[0].create_topic("orders").await;
    let (index, _) = begin(&nodes, &["orders"]).await;
    // Clocks that jump together are distrusted until the operator accepts them.
    machines.iter().for_each(|machine| machine.set_clock_ahead(86_400_000));
    nodes.remove(index).stop().await;
    retry(async || has_state(&nodes, "Ongoing").await.then_some(())).await;
    nodes[0].set(Resource::BrokerDefaults, "ottla.clock.jump.hold.ms", "0").await;
    let is_aborted = async || {
        has_state(&nodes, "PrepareAbort").await || has_state(&nodes, "CompleteAbort").await
    };
    retry(async || is_aborted().await.then_some(())).await;
}

#[tokio::test]
async fn a_single_node_completes_a_transaction_whose_topic_was_deleted() {
    let nodes = [TestCluster::standalone(&Machine::default(), SETTINGS).await];
    nodes[0].create_topic("kept").await;
    nodes[0].create_topic("deleted").await;
    let (_, commit) = begin(&nodes, &["kept", "deleted"]).await;
    nodes[0].command("topic delete deleted").await.assert(0, "deleted");
    assert_eq!(call(&mut nodes[0].connect().await, &commit, 5).await.producer_epoch, 1);
    retry(async || has_state(&nodes, "CompleteCommit").await.then_some(())).await;
    assert_eq!(nodes[0].metric(r#"ottla_transactions_total{outcome="committed"}"#), Some(1.0));
    let [node] = nodes;
    node.stop().await;
}

#[tokio::test]
async fn transactions_need_their_feature_which_cannot_be_disabled_once_used() {
    let nodes = [TestCluster::standalone(&Machine::default(), SETTINGS).await];
    let node = &nodes[0];
    let update = async |updates: &[(&'static str, i16, i8)]| {
        let updates = updates.iter().map(|&(name, level, kind)| {
            let update = update_features_request::FeatureUpdateKey::default();
            update.with_feature(name.into()).with_max_version_level(level).with_upgrade_type(kind)
        });
        let request = UpdateFeaturesRequest::default().with_feature_updates(updates.collect());
        let response = call(&mut node.connect().await, &request, 2).await;
        response.error_message.filter(|_| response.error_code != 0).map(|text| text.to_string())
    };
    let set_level = async |level: i16, kind| {
        assert_eq!(update(&[("transaction.version", level, kind)]).await, None);
        let is_applied = || node.node.context().image().transaction_version() == i32::from(level);
        eventually("the level", || is_applied().then_some(())).await;
    };
    set_level(0, 2).await;
    let disabled = ResponseError::TransactionalIdAuthorizationFailed.code();
    let found = find_coordinator(node).await;
    assert_eq!((found.error_code, init(node).await.error_code), (disabled, disabled));
    assert!(found.error_message.unwrap().contains("ottla feature upgrade"));
    assert!(node.node.context().image().topic_by_name("__transaction_state").is_none());

    set_level(2, 1).await;
    node.create_topic("orders").await;
    let (_, commit) = begin(&nodes, &["orders"]).await;
    assert_eq!(call(&mut node.connect().await, &commit, 5).await.error_code, 0);

    assert!(update(&[("transaction.version", 0, 3)]).await.unwrap().contains("in use"));
    assert_eq!(update(&[("transaction.version", 1, 2)]).await, None);
    let [node] = nodes;
    node.stop().await;
}
