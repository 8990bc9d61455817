//! A consumer reads from the replica in its rack (KIP-392), and from the leader once that one's log
//! directory has failed.

use std::sync::Arc;

use kafka_protocol::{
    messages::{
        FetchRequest, TopicName,
        fetch_request::{FetchPartition, FetchTopic},
    },
    protocol::StrBytes,
};
use ottla_client::{
    Client, Fetched, Lane, NewTopic, Partition, Producer, ProducerConfig, Record, Target,
};
use ottla_core::base::{PartitionIndex, TopicPartition};
use ottla_log::{SimFault, SimOperation};
use ottla_replication::Partition as Replica;
use tokio::time::{Instant, sleep};

use crate::common::{LONG, Machine, TestCluster, TestNode, eventually};

const TOPIC: &str = "t";
const RACKS: [&str; 3] = ["a", "b", "b"];
/// Each is a batch of its own.
const RECORDS: usize = 60;
/// Kafka's code of KAFKA_STORAGE_ERROR.
const STORAGE_ERROR: i16 = 56;

async fn write(client: &Client, numbers: std::ops::Range<usize>) {
    let producer = Producer::new(client.clone(), ProducerConfig::default());
    for number in numbers {
        let record = Record { value: Some(number.to_string().into()), ..Record::default() };
        let receipt = producer.send(TOPIC, Some(0), record).await.unwrap();
        producer.flush().await;
        receipt.delivered().await.unwrap();
    }
}

/// A consumer as Kafka's: it asks the leader, and whom that one names as long as it answers.
struct Reader {
    client: Client,
    rack: &'static str,
    leader: i32,
    nearer: Option<i32>,
    found: Vec<String>,
    /// Who sent records, one after the other.
    by: Vec<i32>,
    refusals: Vec<i16>,
}

impl Reader {
    async fn fetch(&mut self) {
        let id = self.client.topic(TOPIC).await.unwrap().id;
        let from = self.found.len() as i64;
        let partition = FetchPartition::default()
            .with_partition(0)
            .with_fetch_offset(from)
            .with_partition_max_bytes(1);
        let topic = FetchTopic::default()
            .with_topic(TopicName(StrBytes::from_static_str(TOPIC)))
            .with_topic_id(id.0)
            .with_partitions(vec![partition]);
        let request = FetchRequest::default()
            .with_max_wait_ms(100)
            .with_min_bytes(1)
            .with_max_bytes(1 << 20)
            .with_session_epoch(-1)
            .with_rack_id(StrBytes::from_static_str(self.rack))
            .with_topics(vec![topic]);
        let by = self.nearer.unwrap_or(self.leader);
        let answer = self.client.call(Target::Node(by), Lane::GENERAL, &request).await.unwrap();
        let data = answer.responses[0].partitions[0].clone();
        if data.error_code != 0 {
            assert!(self.nearer.take().is_some(), "the leader refuses: {}", data.error_code);
            self.refusals.push(data.error_code);
            return;
        }
        if data.preferred_read_replica.0 >= 0 {
            assert_eq!(by, self.leader, "only the leader knows who is in sync");
            self.nearer = Some(data.preferred_read_replica.0);
        }
        let fetched = Fetched {
            partition: Partition::new(TOPIC, 0),
            bytes: data.records.unwrap_or_default(),
            from,
            high_watermark: data.high_watermark,
            by,
            leader_epoch: -1,
            aborted: Vec::new(),
        };
        for record in fetched.records().unwrap() {
            assert_eq!(record.offset, self.found.len() as i64);
            self.found.push(String::from_utf8(record.value.unwrap().to_vec()).unwrap());
            self.by.push(by);
        }
    }

    async fn read_up_to(&mut self, count: usize) {
        let deadline = Instant::now() + LONG;
        while self.found.len() < count {
            assert!(Instant::now() < deadline, "{} of {count}: {:?}", self.found.len(), self.by);
            self.fetch().await;
            sleep(std::time::Duration::from_millis(1)).await;
        }
    }
}

fn replica(node: &TestNode) -> Arc<Replica> {
    let context = node.node.context();
    let topic = context.image().topic_by_name(TOPIC).unwrap().id;
    let at = TopicPartition { topic, partition: PartitionIndex(0) };
    context.partitions.lookup(at).expect("it holds one")
}

/// Who leads the partition, and the one that follows.
async fn roles(node: &TestNode) -> (i32, i32) {
    let context = node.node.context();
    eventually("both are in sync", || {
        let image = context.image();
        let partition = image.topic_by_name(TOPIC)?.partition(PartitionIndex(0))?;
        let leader = partition.leader?;
        let follower = partition.isr.iter().find(|id| **id != leader)?;
        Some((leader.wire(), follower.wire()))
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_consumer_reads_in_its_rack_and_from_the_leader_when_that_replica_is_lost() {
    let cluster = TestCluster::new(3);
    let machines = [(); 3].map(|()| Machine::with_two_directories());
    let start = |id: u32| {
        let settings = [
            ("broker.rack", RACKS[id as usize - 1]),
            ("replica.selector.class", "org.apache.kafka.common.replica.RackAwareReplicaSelector"),
            ("ottla.log.dir.replacement.grace.ms", "-1"),
            ("ottla.balancer.enable", "false"),
            ("auto.leader.rebalance.enable", "false"),
        ];
        cluster.start_with(id, &machines[id as usize - 1], &[1, 2, 3], &settings)
    };
    let started: Vec<_> = (1..=3).map(start).collect();
    started[0].waits_for("Waiting: 1, 2, 3. Run").await;
    started[0].bootstrap(&[1, 2, 3]).await.unwrap();
    let mut nodes = Vec::new();
    for node in started {
        nodes.push(node.serves().await);
    }
    let client = nodes[0].client();
    // One in each rack.
    let topic = NewTopic {
        name: TOPIC.to_owned(),
        partitions: Some(1),
        replication_factor: Some(2),
        configs: Vec::new(),
    };
    client.create_topic(&topic, false).await.unwrap();
    write(&client, 0..RECORDS / 2).await;
    let (leader, follower) = roles(&nodes[0]).await;
    let rack = RACKS[follower as usize - 1];
    assert_ne!(rack, RACKS[leader as usize - 1]);
    let (found, by, refusals) = (Vec::new(), Vec::new(), Vec::new());
    let mut reader =
        Reader { client: client.clone(), rack, leader, nearer: None, found, by, refusals };
    reader.read_up_to(RECORDS / 2).await;
    assert_eq!(reader.by, vec![follower; RECORDS / 2]);

    let (node, machine) = (&nodes[follower as usize - 1], &machines[follower as usize - 1]);
    machine.at(&replica(node).log().directory()).inject(SimFault {
        operation: SimOperation::Write,
        path_contains: String::new(),
        after: 0,
        errno: 5,
    });
    write(&client, RECORDS / 2..RECORDS).await;
    eventually("the replica is offline", || replica(node).storage().is_offline().then_some(()))
        .await;
    reader.read_up_to(RECORDS).await;
    let expected: Vec<String> = (0..RECORDS).map(|number| number.to_string()).collect();
    assert_eq!(reader.found, expected);
    assert_eq!(reader.by[RECORDS / 2..], vec![leader; RECORDS / 2]);
    assert!(reader.refusals.iter().all(|code| *code == STORAGE_ERROR), "{:?}", reader.refusals);
    assert!(!reader.refusals.is_empty());
    for node in nodes {
        node.stop().await;
    }
}
