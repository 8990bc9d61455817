//! The balancer fills a new node at its rate while a producer works, and replaces a lost node.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use ottla_client::{Acks, Client, NewTopic, Producer, ProducerConfig, Record};
use ottla_core::base::NodeId;
use tokio::time::{Instant, sleep};

use crate::common::{LONG, Machine, TestCluster, TestNode};

const PARTITIONS: i32 = 24;
const REPLICAS: i16 = 2;
const RECORD_BYTES: usize = 8 << 10;
const RECORDS: usize = 8;
/// What moves is about 12 replicas of 64 KiB: some four seconds at this rate.
const RATE: u64 = 192 << 10;

/// Writes to all partitions until it is told to stop; returns how many records were acknowledged.
async fn produce(client: Client, stop: Arc<AtomicBool>) -> usize {
    let config = ProducerConfig { acks: Acks::All, ..ProducerConfig::default() };
    let producer = Producer::new(client, config);
    let mut written = 0;
    while !stop.load(Ordering::Relaxed) {
        for partition in 0..PARTITIONS {
            let record = Record { value: Some("v".into()), ..Record::default() };
            let receipt = producer.send("t", Some(partition), record).await.unwrap();
            receipt.delivered().await.unwrap();
            written += 1;
        }
    }
    written
}

async fn fill(client: &Client) {
    let config = ProducerConfig { acks: Acks::All, ..ProducerConfig::default() };
    let producer = Producer::new(client.clone(), config);
    let mut receipts = Vec::new();
    for number in 0..RECORDS * PARTITIONS as usize {
        let record = Record { value: Some(vec![7; RECORD_BYTES].into()), ..Record::default() };
        let partition = number as i32 % PARTITIONS;
        receipts.push(producer.send("t", Some(partition), record).await.unwrap());
    }
    producer.flush().await;
    for receipt in receipts {
        receipt.delivered().await.unwrap();
    }
}

/// Replicas, preferred leaderships and leaderships of nodes 1 to 4.
fn shares(node: &TestNode) -> [[usize; 3]; 4] {
    let image = node.node.context().image();
    let topic = image.topic_by_name("t").unwrap();
    [1, 2, 3, 4].map(|id| {
        let all = || topic.partitions.values();
        let id = NodeId(id);
        [
            all().filter(|one| one.replicas.contains(&id)).count(),
            all().filter(|one| one.preferred_replica() == Some(id)).count(),
            all().filter(|one| one.leader == Some(id)).count(),
        ]
    })
}

fn is_moving(node: &TestNode) -> bool {
    let image = node.node.context().image();
    let topic = image.topic_by_name("t").unwrap();
    topic.partitions.values().any(|one| one.is_reassigning())
}

/// Adds a fourth node under load, waits until the cluster is balanced, and returns how long the
/// replicas took to move.
async fn add_a_node() -> Duration {
    let cluster = TestCluster::new(4);
    let rate = RATE.to_string();
    let settings = [
        ("ottla.balancer.check.interval.seconds", "1"),
        ("ottla.balancer.throttle.bytes.per.second", &*rate),
        ("leader.imbalance.check.interval.seconds", "1"),
    ];
    let mut nodes = cluster.three(&settings).await;
    let client = nodes[0].client();
    let topic = NewTopic {
        name: "t".to_owned(),
        partitions: Some(PARTITIONS),
        replication_factor: Some(REPLICAS),
        configs: vec![("min.insync.replicas".to_owned(), REPLICAS.to_string())],
    };
    client.create_topic(&topic, false).await.unwrap();
    fill(&client).await;
    let stop = Arc::new(AtomicBool::new(false));
    let producer = tokio::spawn(produce(client.clone(), Arc::clone(&stop)));

    nodes.push(cluster.start_with(4, &Machine::default(), &[1, 2, 3], &settings).serves().await);
    let began = Instant::now();
    // Twelve replicas each, and six leaderships.
    let mut moved = None;
    while shares(&nodes[0]) != [[12, 6, 6]; 4] {
        if moved.is_none() && shares(&nodes[0])[3][0] == 12 && !is_moving(&nodes[0]) {
            moved = Some(began.elapsed());
        }
        assert!(began.elapsed() < 2 * LONG, "{:?}", shares(&nodes[0]));
        sleep(Duration::from_millis(50)).await;
    }
    stop.store(true, Ordering::Relaxed);
    assert!(producer.await.unwrap() > 0, "nothing was refused meanwhile");
    let moved = moved.unwrap_or_else(|| began.elapsed());
    for node in nodes {
        node.stop().await;
    }
    moved
}

/// The CPU time of this process, and so of all nodes.
fn cpu_time() -> Duration {
    let stat = std::fs::read_to_string("/proc/self/stat").unwrap_or_default();
    let fields = stat.rsplit(") ").next().unwrap_or_default().split(' ');
    // The user and system times, in ticks of 10 ms.
    Duration::from_millis(10 * fields.skip(11).take(2).flat_map(str::parse::<u64>).sum::<u64>())
}

/// Stops and unregisters one of four nodes that holds `lost_replicas`, with the balancer's default
/// settings. Returns the time from the unregistration until every partition has three replicas in sync.
async fn replace_a_node(lost_replicas: usize, timeout: Duration) -> Duration {
    let cluster = TestCluster::new(4);
    // A loaded machine must not fence a node.
    let settings = [
        ("broker.session.timeout.ms", "60000"),
        ("ottla.quorum.election.timeout.ms", "4000"),
        ("ottla.cluster.idle.timeout.ms", "20000"),
        // The records have the timestamp 0.
        ("log.retention.ms", "-1"),
    ];
    let mut nodes = cluster.three(&settings).await;
    let lost = cluster.start_with(4, &Machine::default(), &[1, 2, 3], &settings).serves().await;
    let (client, context) = (nodes[0].client(), nodes[0].node.context());
    let producer = Producer::new(client.clone(), ProducerConfig::default());
    let mut topics = 0;
    while context.image().replica_count(NodeId(4)) < lost_replicas {
        let name = format!("t{topics}");
        topics += 1;
        let topic = NewTopic {
            name: name.clone(),
            partitions: Some(100),
            replication_factor: Some(3),
            configs: Vec::new(),
        };
        client.create_topic(&topic, false).await.unwrap();
        let mut receipts = Vec::new();
        for partition in 0..100 {
            let record = Record { value: Some(vec![7; 1_024].into()), ..Record::default() };
            receipts.push(producer.send(&name, Some(partition), record).await.unwrap());
        }
        for receipt in receipts {
            receipt.delivered().await.unwrap();
        }
    }
    lost.stop().await;
    let lost_replicas = context.image().replica_count(NodeId(4));

    let (started, cpu_before) = (Instant::now(), cpu_time());
    client.unregister_broker(4).await.unwrap();
    loop {
        let image = context.image();
        let partitions = image.topics().flat_map(|topic| topic.partitions.values());
        let left = partitions.filter(|one| one.isr.len() < 3).count();
        if left == 0 && image.replica_count(NodeId(4)) == 0 {
            break;
        }
        assert!(started.elapsed() < timeout, "{left} of {lost_replicas} replicas are missing");
        sleep(Duration::from_millis(250)).await;
    }
    let (took, cpu) = (started.elapsed(), cpu_time() - cpu_before);
    eprintln!("restored {lost_replicas} replicas in {took:.1?}, with {cpu:.1?} of CPU");
    assert_eq!(nodes[0].consume("t0").await.len(), 1);
    while let Some(node) = nodes.pop() {
        node.stop().await;
    }
    took
}

mod timed {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    #[ignore = "asserts a duration"]
    async fn three_thousand_small_replicas_are_restored_within_two_minutes() {
        let took = replace_a_node(3_000, 4 * LONG).await;
        assert!(took < Duration::from_secs(120), "{took:?}");
    }

    #[tokio::test(flavor = "multi_thread")]
    #[ignore = "asserts a duration"]
    async fn a_new_node_gets_its_share_at_the_balancers_rate() {
        let moved = add_a_node().await;
        // The initial burst and one grant are not subject to the rate.
        let bytes = (12 * RECORDS * RECORD_BYTES) as u64;
        let least = Duration::from_millis((bytes - RATE / 10 - (64 << 10)) * 1_000 / RATE);
        assert!(moved >= least, "{moved:?} instead of {least:?}");
    }
}

mod long {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    #[ignore = "slow"]
    async fn a_new_node_gets_its_share_automatically() {
        add_a_node().await;
    }

    #[tokio::test(flavor = "multi_thread")]
    #[ignore = "slow"]
    async fn the_replicas_of_an_unregistered_node_are_restored() {
        replace_a_node(150, 2 * LONG).await;
    }
}
