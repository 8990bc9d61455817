//! Controlled shutdown as clients see it: leadership moves before the broker rejects a request.
//! `scripts/failover` measures the resulting gap in writes.

use std::collections::BTreeSet;

use futures::future::join3;
use kafka_protocol::{
    ResponseError,
    messages::{
        BrokerHeartbeatRequest, FetchRequest, ListOffsetsRequest, OffsetForLeaderEpochRequest,
        ProduceRequest, ProduceResponse, TopicName,
        fetch_request::{FetchPartition, FetchTopic},
        list_offsets_request::{ListOffsetsPartition, ListOffsetsTopic},
        offset_for_leader_epoch_request::{OffsetForLeaderPartition, OffsetForLeaderTopic},
        produce_request::{PartitionProduceData, TopicProduceData},
    },
    records::{Compression, Record, RecordBatchEncoder, RecordEncodeOptions, TimestampType},
};
use ottla_client::{Client, Lane, NewTopic, Target};
use ottla_cluster::NodeSummary;
use ottla_controller::Request;
use ottla_core::base::TopicId;
use tokio::{
    sync::mpsc,
    task::JoinSet,
    time::{Instant, timeout},
};

use crate::common::{LONG, TestCluster, TestNode, eventually};

const TOPIC: &str = "t";
const PARTITIONS: i32 = 6;
/// No error of Kafka's.
const NONE: i16 = 0;

struct Writer {
    client: Client,
    topic: TopicId,
    partition: i32,
}

impl Writer {
    /// One record, in a request of its own, to `node`.
    async fn write(&self, node: i32) -> Option<ProduceResponse> {
        self.write_as(record(), node).await
    }

    async fn write_as(&self, record: Record, node: i32) -> Option<ProduceResponse> {
        self.client.call(Target::Node(node), Lane::GENERAL, &self.request(record)).await.ok()
    }

    fn request(&self, record: Record) -> ProduceRequest {
        let mut records = bytes::BytesMut::new();
        let options = RecordEncodeOptions { version: 2, compression: Compression::None };
        RecordBatchEncoder::encode(&mut records, [&record], &options).unwrap();
        let data = PartitionProduceData::default()
            .with_index(self.partition)
            .with_records(Some(records.freeze()));
        let data =
            TopicProduceData::default().with_topic_id(self.topic.0).with_partition_data(vec![data]);
        ProduceRequest::default().with_acks(-1).with_timeout_ms(30_000).with_topic_data(vec![data])
    }

    /// Writes to a node; returns the error, and who is said to lead from now on.
    async fn outcome(&self, record: Record, node: i32) -> (i16, i32) {
        let answer = self.write_as(record, node).await.expect("it is there");
        let partition = &answer.responses[0].partition_responses[0];
        let told = partition.current_leader.leader_id.0;
        assert!(told < 0 || answer.node_endpoints.iter().any(|node| node.node_id.0 == told));
        (partition.error_code, told)
    }

    /// Writes to `leader`, one record after the other, until it does not lead any more. It may
    /// refuse a write for that reason only.
    async fn until_moved(&self, leader: i32, written: &mpsc::UnboundedSender<i32>) {
        let mut count = 0;
        loop {
            let Some(answer) = self.write(leader).await else { return };
            let partition = &answer.responses[0].partition_responses[0];
            if partition.error_code == NONE {
                count += 1;
                written.send(self.partition).unwrap();
                continue;
            }
            // It may have heard that it leads a moment before it does.
            if count == 0 {
                continue;
            }
            let moved = ResponseError::NotLeaderOrFollower.code();
            return assert_eq!(partition.error_code, moved, "{partition:?}");
        }
    }
}

fn record() -> Record {
    Record {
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
    }
}

/// The leaders of all partitions, as `node` knows them.
fn leaders(node: &TestNode) -> Vec<i32> {
    let image = node.node.context().image();
    let topic = image.topic_by_name(TOPIC).unwrap();
    let leaders = topic.partitions.values().map(|partition| partition.leader);
    leaders.map(|leader| leader.map_or(-1, |node| i32::try_from(node.0).unwrap())).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_that_stops_refuses_nothing_before_others_lead() {
    let world = TestCluster::new(3);
    let mut nodes = world.three(&[]).await;
    let topic = NewTopic {
        name: TOPIC.to_owned(),
        partitions: Some(PARTITIONS),
        replication_factor: Some(3),
        configs: vec![("min.insync.replicas".to_owned(), "2".to_owned())],
    };
    nodes[0].client().create_topic(&topic, false).await.unwrap();
    for node in &nodes {
        node.hears_of(TOPIC).await;
    }

    let first = leaders(&nodes[0])[0];
    let stops = nodes.remove(usize::try_from(first).unwrap() - 1);
    let (written, mut writes) = mpsc::unbounded_channel();
    let mut writers = JoinSet::new();
    let topic = nodes[0].node.context().image().topic_by_name(TOPIC).unwrap().id;
    let led = leaders(&nodes[0]);
    let led: Vec<i32> =
        (0..).zip(led).filter(|(_, leader)| *leader == first).map(|p| p.0).collect();
    for partition in led.clone() {
        let writer = Writer { client: nodes[0].client(), topic, partition };
        let written = written.clone();
        writers.spawn(async move {
            writer.until_moved(first, &written).await;
            writer
        });
    }
    // Every one of them is at it before the stop.
    let mut missing: BTreeSet<i32> = led.iter().copied().collect();
    while !missing.is_empty() {
        missing.remove(&writes.recv().await.unwrap());
    }

    let stopping = tokio::spawn(stops.stop());
    while let Some(done) = writers.join_next().await {
        let writer = done.unwrap();
        let partition = usize::try_from(writer.partition).unwrap();
        let next = || Some(leaders(&nodes[0])[partition]).filter(|leader| *leader != first);
        let next = eventually("another leads", next).await;
        let answer = writer.write(next).await.expect("it is there");
        let answer = &answer.responses[0].partition_responses[0];
        assert_eq!(answer.error_code, NONE, "{answer:?}");
    }
    stopping.await.unwrap();
    let gone = || nodes.iter().all(|node| !leaders(node).contains(&first)).then_some(());
    eventually("others lead", gone).await;
}

/// One heartbeat of a node that stops, and nothing else of its stop.
async fn says_that_it_stops(node: &TestNode) {
    let context = node.node.context();
    let own = context.image().broker(context.node_id()).cloned().unwrap();
    let request = BrokerHeartbeatRequest::default()
        .with_broker_id(i32::try_from(own.id.0).unwrap().into())
        .with_broker_epoch(own.epoch.0)
        .with_want_shut_down(true);
    let request = Request::BrokerHeartbeat(request);
    let (_, index) =
        context.controllers.request(request, None, Instant::now() + LONG).await.unwrap();
    context.follows(index).await;
}

/// A partition on three nodes, one of which is to stop.
struct Stopping {
    nodes: Vec<TestNode>,
    leader: i32,
    writer: Writer,
    _world: TestCluster,
}

impl Stopping {
    async fn new() -> Self {
        let world = TestCluster::new(3);
        let nodes = world.three(&[]).await;
        let topic = NewTopic {
            name: TOPIC.to_owned(),
            partitions: Some(1),
            replication_factor: Some(3),
            configs: Vec::new(),
        };
        nodes[0].client().create_topic(&topic, false).await.unwrap();
        for node in &nodes {
            node.hears_of(TOPIC).await;
        }
        let topic = nodes[0].node.context().image().topic_by_name(TOPIC).unwrap().id;
        let leader = leaders(&nodes[0])[0];
        let writer = Writer { client: nodes[0].client(), topic, partition: 0 };
        Self { nodes, leader, writer, _world: world }
    }

    fn node(&self, id: i32) -> &TestNode {
        &self.nodes[usize::try_from(id).unwrap() - 1]
    }

    fn stops(&self) -> &TestNode {
        self.node(self.leader)
    }

    async fn write(&self, record: Record, node: i32) -> (i16, i32) {
        self.writer.outcome(record, node).await
    }

    /// Has another node lead; returns which.
    async fn hand_over(&self) -> i32 {
        while leaders(self.stops())[0] == self.leader {
            says_that_it_stops(self.stops()).await;
        }
        leaders(self.stops())[0]
    }
}

/// The record with that number of an idempotent producer.
fn numbered(sequence: i32) -> Record {
    Record { producer_id: 7, producer_epoch: 0, sequence, ..record() }
}

#[tokio::test(flavor = "multi_thread")]
async fn who_writes_to_a_node_that_stops_is_told_where_to_go_and_waited_for_there() {
    let cluster = Stopping::new().await;
    let leader = cluster.leader;
    assert_eq!(cluster.write(record(), leader).await, (NONE, -1));

    says_that_it_stops(cluster.stops()).await;
    let (error, next) = cluster.write(record(), leader).await;
    assert!(error == NONE && next > 0 && next != leader, "{error} {next}");
    // Idempotent producers receive no successor hint.
    assert_eq!(cluster.write(numbered(0), leader).await, (NONE, -1));
    // It does not lead yet.
    let (answer, ()) =
        tokio::join!(cluster.write(record(), next), says_that_it_stops(cluster.stops()));
    assert_eq!((answer, leaders(cluster.stops())[0]), ((NONE, -1), next));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_stopping_broker_rejects_writes_after_the_handover_and_names_the_new_leader() {
    let cluster = Stopping::new().await;
    let former = cluster.leader;
    assert_eq!(cluster.write(numbered(0), former).await, (NONE, -1));
    let next = cluster.hand_over().await;

    let redirect = (ResponseError::NotLeaderOrFollower.code(), next);
    for record in [numbered(1), record()] {
        assert_eq!(cluster.write(record.clone(), former).await, redirect);
        assert_eq!(cluster.write(record, next).await, (NONE, -1));
    }
}

/// A consumer that was turned away would pause, and librdkafka's for half a second.
#[tokio::test(flavor = "multi_thread")]
async fn consumers_that_come_to_the_next_leader_too_early_are_answered_when_it_leads() {
    let cluster = Stopping::new().await;
    says_that_it_stops(cluster.stops()).await;
    let successor = cluster.write(record(), cluster.leader).await.1;
    let next = Target::Node(successor);
    let (name, client) = (|| TopicName(TOPIC.into()), || cluster.nodes[0].client());
    let validates = async {
        let asked = OffsetForLeaderPartition::default().with_current_leader_epoch(1);
        let of = OffsetForLeaderTopic::default().with_topic(name()).with_partitions(vec![asked]);
        let request = OffsetForLeaderEpochRequest::default().with_topics(vec![of]);
        let answer = client().call(next, Lane::GENERAL, &request).await.unwrap();
        answer.topics[0].partitions[0].error_code
    };
    let lists = async {
        let earliest = ListOffsetsPartition::default().with_timestamp(-2);
        let of = ListOffsetsTopic::default().with_name(name()).with_partitions(vec![earliest]);
        let request = ListOffsetsRequest::default().with_topics(vec![of]);
        let answer = client().call(next, Lane::GENERAL, &request).await.unwrap();
        answer.topics[0].partitions[0].error_code
    };
    let fetches = async {
        let of = FetchTopic::default()
            .with_topic_id(cluster.writer.topic.0)
            .with_partitions(vec![FetchPartition::default().with_current_leader_epoch(1)]);
        let request = FetchRequest::default().with_topics(vec![of]);
        let answer = client().call(next, Lane::GENERAL, &request).await.unwrap();
        answer.responses[0].partitions[0].error_code
    };
    let hand_over = async {
        for api in ["OffsetForLeaderEpoch", "ListOffsets", "Fetch"] {
            let series = format!("ottla_requests_total{{api=\"{api}\"}}");
            let started = || cluster.node(successor).metric(&series).filter(|count| *count > 0.0);
            eventually("the request reaches the successor", started).await;
        }
        assert_eq!(leaders(cluster.node(successor))[0], cluster.leader);
        cluster.hand_over().await
    };
    let (errors, leader) = tokio::join!(join3(validates, lists, fetches), hand_over);
    assert_eq!((errors, leader), ((NONE, NONE, NONE), successor));
}

/// It may have to ask there for what the other node led.
#[tokio::test(flavor = "multi_thread")]
async fn a_consumer_is_not_kept_waiting_at_one_node_while_another_stops() {
    let cluster = Stopping::new().await;
    let Writer { client, topic, .. } = &cluster.writer;
    let of = FetchTopic::default()
        .with_topic_id(topic.0)
        .with_partitions(vec![FetchPartition::default()]);
    let request =
        FetchRequest::default().with_topics(vec![of]).with_min_bytes(1).with_max_wait_ms(i32::MAX);
    let fetch = client.call(Target::Node(cluster.leader), Lane::GENERAL, &request);
    let another = &cluster.nodes[usize::try_from(cluster.leader).unwrap() % 3];
    let (fetched, ()) = tokio::join!(timeout(LONG, fetch), says_that_it_stops(another));
    let fetched = fetched.expect("the shutdown ends the long poll").unwrap();
    assert_eq!(fetched.responses[0].partitions[0].error_code, NONE);
}

#[tokio::test(flavor = "multi_thread")]
async fn metadata_changes_while_the_former_controller_closes_its_logs() {
    let world = TestCluster::new(3);
    let mut nodes = world.three(&[]).await;
    let former = nodes[0].describe().await.leader;
    let stops = nodes.remove(usize::try_from(former).unwrap() - 1);
    let held = stops.hold_logs();
    let stopping = tokio::spawn(stops.stop());
    let leader =
        || NodeSummary::of(&nodes[0].cluster().local).leader.filter(|leader| *leader != former);
    eventually("another leads", leader).await;
    nodes[0].create_topic("meanwhile").await;
    assert!(!stopping.is_finished());
    drop(held);
    stopping.await.unwrap();
}
