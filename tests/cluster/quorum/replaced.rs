//! The clients of a node leave it once other nodes lead its partitions.

use std::collections::BTreeSet;

use kafka_protocol::{
    messages::{
        ApiVersionsRequest, BrokerHeartbeatRequest, BrokerId, FindCoordinatorRequest,
        ProduceRequest,
        produce_request::{PartitionProduceData, TopicProduceData},
    },
    records::{Compression, Record, RecordBatchEncoder, RecordEncodeOptions, TimestampType},
};
use ottla_client::{Acks, ConfigChange, Producer, ProducerConfig, Resource};
use ottla_cluster::VotersChange::Lead;
use ottla_controller::Request;
use ottla_core::{
    base::NodeId,
    protocol::{ResponseError, StrBytes},
};
use tokio::time::{Instant, timeout};

use crate::{
    common::{
        FAILURE_DETECTOR, LONG, Machine, TestCluster, TestNode, call, eventually, receive, record,
    },
    quorum::suspicion::replicated,
};

const TRUNCATED: &str = "ottla_replication_truncated_records_total{state=\"acknowledged\"}";

/// The size of the ISR of `t` in the metadata of `node`.
fn in_sync(node: &TestNode) -> usize {
    let image = node.node.context().image();
    image.topic_by_name("t").unwrap().partitions.values().next().unwrap().isr.len()
}

/// Writes with `acks=1` through the leader of `t` while its metadata store stops making progress.
async fn assert_clients_leave(is_controller: bool, is_only_volume: bool) {
    let (cluster, machines) = (TestCluster::new(3), [(); 3].map(|()| Machine::default()));
    let nodes = cluster.all(&machines, &[(FAILURE_DETECTOR.0, "2500")]).await;
    let leader = replicated(&nodes).await;
    let (faulty, healthy) = (&nodes[leader as usize - 1], &nodes[leader as usize % 3]);
    healthy.voters(Lead, if is_controller { leader } else { leader % 3 + 1 }).await.unwrap();
    let config = ProducerConfig {
        acks: Acks::Leader,
        idempotent: false,
        delivery_timeout: LONG,
        ..ProducerConfig::default()
    };
    let producer = Producer::new(faulty.client(), config);
    let write = async |key: usize| {
        let receipt = producer.send("t", Some(0), record(&key.to_string(), None, 1)).await;
        receipt.unwrap().delivered().await.unwrap();
    };
    write(0).await;
    let mut idle = faulty.connect().await;
    call(&mut idle, &ApiVersionsRequest::default(), 0).await;

    let store = machines[leader as usize - 1].store();
    store.set_full(true);
    let held = is_only_volume.then(|| faulty.hold_logs());
    let admin = healthy.client();
    tokio::spawn(async move {
        let change = [ConfigChange::Set("retention.ms".to_owned(), "-1".to_owned())];
        // It only has to reach the metadata log.
        drop(admin.alter_configs(&Resource::Topic("t".to_owned()), &change, false).await);
    });
    let mut written = 1;
    let closed = async { assert!(receive(&mut idle).await.is_none()) };
    let writing = async {
        while faulty.readiness.is_ready() || in_sync(healthy) == 3 {
            write(written).await;
            written += 1;
        }
    };
    timeout(LONG, async { tokio::join!(closed, writing) }).await.expect("the node keeps serving");
    assert!(!faulty.readiness.is_ready());
    assert!(receive(&mut faulty.connect().await).await.is_none());
    write(written).await;

    store.set_full(false);
    drop(held);
    let is_back = || (in_sync(healthy) == 3 && faulty.readiness.is_ready()).then_some(());
    eventually("the node is ready and in sync", is_back).await;
    faulty.assert_serves().await;
    // With `acks=all`, so that all earlier records are committed.
    healthy.produce("t", [record("end", None, 1)]).await.remove(0).unwrap();
    let kept: BTreeSet<_> =
        healthy.consume("t").await.into_iter().filter_map(|one| one.key).collect();
    let is_lost = |key: &usize| !kept.contains(key.to_string().as_bytes());
    assert!(!is_lost(&written));
    let lost = (0..written).filter(is_lost).count();
    assert!(faulty.metric(TRUNCATED).unwrap() >= lost as f64, "{lost} records are lost");
}

#[tokio::test(flavor = "multi_thread")]
async fn clients_leave_a_fenced_node_that_cannot_store_the_metadata() {
    assert_clients_leave(false, false).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn clients_leave_a_former_controller_whose_only_volume_hangs() {
    assert_clients_leave(true, true).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_fencing_that_the_node_applies_closes_no_connection() {
    let cluster = TestCluster::new(3);
    let nodes = cluster.three(&[]).await;
    let mut stream = nodes[2].connect().await;
    let image = || nodes[2].node.context().image();
    let fence = BrokerHeartbeatRequest::default()
        .with_broker_id(BrokerId(3))
        .with_broker_epoch(image().broker(NodeId(3)).unwrap().epoch.0)
        .with_want_fence(true);
    let controllers = nodes[0].cluster().controllers.clone();
    let fenced = controllers.request(Request::BrokerHeartbeat(fence), None, Instant::now() + LONG);
    let (_, index) = fenced.await.unwrap();
    eventually("the broker is unfenced", || {
        let image = image();
        (image.applied_index() >= index && !image.broker(NodeId(3))?.fenced).then_some(())
    })
    .await;
    assert_eq!(call(&mut stream, &ApiVersionsRequest::default(), 0).await.error_code, 0);
}

fn produce_request() -> ProduceRequest {
    let record = Record {
        transactional: false,
        control: false,
        delete_horizon: false,
        partition_leader_epoch: -1,
        producer_id: -1,
        producer_epoch: -1,
        timestamp_type: TimestampType::Creation,
        timestamp: 1_700_000_000_000,
        offset: 0,
        sequence: -1,
        key: None,
        value: Some("v".into()),
        headers: indexmap::IndexMap::new(),
    };
    let mut records = bytes::BytesMut::new();
    let options = RecordEncodeOptions { version: 2, compression: Compression::None };
    RecordBatchEncoder::encode(&mut records, [&record], &options).unwrap();
    let data = PartitionProduceData::default().with_records(Some(records.freeze()));
    let topic = TopicProduceData::default()
        .with_name(StrBytes::from("t").into())
        .with_partition_data(vec![data]);
    ProduceRequest::default().with_acks(1).with_timeout_ms(30_000).with_topic_data(vec![topic])
}

#[tokio::test(flavor = "multi_thread")]
async fn an_isolated_leader_closes_only_the_connections_whose_writes_it_rejects() {
    let cluster = TestCluster::new(3);
    let nodes = cluster.three(&[]).await;
    let leader = &nodes[replicated(&nodes).await as usize - 1];
    let (mut writer, mut idle) = (leader.connect().await, leader.connect().await);
    leader.cluster().local.transport().cloned().expect("it has one").stop().await;
    let partitions = &leader.node.context().partitions;
    let topic = leader.node.context().image().topic_by_name("t").unwrap().id;
    let id =
        ottla_core::base::TopicPartition { topic, partition: ottla_core::base::PartitionIndex(0) };
    eventually("the leader is cut off", || partitions.lookup(id)?.is_cut_off().then_some(())).await;

    let response = call(&mut writer, &produce_request(), 9).await;
    let code = response.responses[0].partition_responses[0].error_code;
    assert_eq!(code, ResponseError::NotLeaderOrFollower.code());
    assert!(receive(&mut writer).await.is_none());
    assert_eq!(call(&mut idle, &ApiVersionsRequest::default(), 0).await.error_code, 0);
    leader.assert_serves().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_isolated_node_closes_the_connection_of_a_client_that_seeks_its_coordinator() {
    let cluster = TestCluster::new(3);
    let nodes = cluster.three(&[]).await;
    let request = FindCoordinatorRequest::default().with_key(StrBytes::from("g"));
    let mut connection = nodes[0].connect().await;
    let find = async {
        while call(&mut connection, &request, 3).await.error_code != 0 {}
        nodes[0].cluster().local.transport().cloned().expect("it has one").stop().await;
        let partitions = &nodes[0].node.context().partitions;
        eventually("it is out of touch", || partitions.is_out_of_touch().then_some(())).await;
        loop {
            let code = call(&mut connection, &request, 3).await.error_code;
            if code != 0 {
                return code;
            }
        }
    };
    let code = timeout(LONG, find).await.expect("it names no coordinator");
    assert_eq!(code, ResponseError::CoordinatorNotAvailable.code());
    assert!(receive(&mut connection).await.is_none());
}
