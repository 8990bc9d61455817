//! A blocked disk or blocked data workers stall nothing else. If they stay blocked, other nodes lead.

use std::time::Duration;

use futures::future::join_all;
use ottla_client::{
    Acks, Client, Consumer, ConsumerConfig, NewTopic, OffsetSpec, Partition, Producer,
    ProducerConfig, Record, Resource,
};
use ottla_core::base::{LeaderEpoch, NodeId, PartitionIndex, TopicPartition};
use ottla_log::Dir as _;
use tokio::time::{Instant, sleep, timeout};

use crate::common::{
    FAILURE_DETECTOR, Gate, LONG, Machine, TestCluster, TestNode, WORKERS, eventually, record,
};

const TOPIC: &str = "stalls";
/// Longer than every timeout in [`SETTINGS`].
const STALL: Duration = Duration::from_millis(3_500);
const STALL_TIMEOUT: &str = "ottla.broker.stall.timeout.ms";
const SETTINGS: [(&str, &str); 4] = [
    ("broker.heartbeat.interval.ms", "200"),
    ("broker.session.timeout.ms", "3000"),
    (FAILURE_DETECTOR.0, "2500"),
    ("ottla.quorum.election.timeout.ms", "1000"),
];

async fn create_topic(nodes: &[TestNode], partitions: i32) {
    let topic = NewTopic {
        name: TOPIC.to_owned(),
        partitions: Some(partitions),
        replication_factor: Some(3),
        configs: vec![("min.insync.replicas".to_owned(), "3".to_owned())],
    };
    nodes[0].client().create_topic(&topic, false).await.unwrap();
    for node in nodes {
        node.hears_of(TOPIC).await;
    }
}

/// Writes one record to all three replicas, and returns its offset.
async fn write(client: Client, partition: i32) -> i64 {
    let config = ProducerConfig { acks: Acks::All, delivery_timeout: LONG, ..Default::default() };
    let producer = Producer::new(client, config);
    let record = Record { value: Some(vec![7; 10_000].into()), ..Record::default() };
    let receipt = producer.send(TOPIC, Some(partition), record).await.unwrap();
    producer.flush().await;
    receipt.delivered().await.unwrap().offset
}

/// Writes a record, reads it back, and looks up an offset by timestamp.
async fn write_and_read(client: &Client, index: i32) {
    let offset = write(client.clone(), index).await;
    let partition = Partition::new(TOPIC, index);
    let mut consumer = Consumer::new(client.clone(), ConsumerConfig::default());
    consumer.assign([(partition.clone(), offset)]);
    let fetched = consumer.poll(LONG).await.unwrap().expect("the record is missing");
    assert_eq!(fetched.records().unwrap()[0].offset, offset);
    let lookup = [(partition.clone(), OffsetSpec::Timestamp(0))];
    assert_eq!(client.list_offsets(&lookup).await.unwrap()[&partition], Some(0));
}

/// The leader, leader epoch and ISR size of each partition in the committed metadata. Every node
/// leads some partitions, so fencing one changes the result permanently.
async fn leaderships(node: &TestNode) -> Vec<(Option<NodeId>, LeaderEpoch, usize)> {
    let quorum = &node.node.context().quorum;
    timeout(LONG, quorum.read_index()).await.expect("the quorum is stalled").unwrap();
    let image = quorum.image();
    assert!(image.brokers().all(|broker| !broker.fenced), "a broker is fenced");
    let topic = image.topic_by_name(TOPIC).unwrap();
    let partitions = (0..).map_while(|index| topic.partition(PartitionIndex(index)));
    partitions.map(|one| (one.leader, one.leader_epoch, one.isr.len())).collect()
}

fn is_in_second_directory(node: &TestNode, topic: &str, partition: i32) -> bool {
    node.node.context().partitions.directories()[1].log(topic, PartitionIndex(partition)).is_some()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_blocked_disk_stalls_no_other_disk_and_gets_no_node_fenced() {
    // Node 1 leads about 12 partitions on each disk, more than any of its pools has threads.
    const PARTITIONS: i32 = 72;
    let cluster = TestCluster::new(3).with_separate_runtimes();
    let machines = [Machine::with_two_directories(), Machine::default(), Machine::default()];
    let gate = machines[0].second_gate();
    let nodes = cluster.all(&machines, &SETTINGS).await;
    create_topic(&nodes, PARTITIONS).await;
    let client = nodes[0].client();
    join_all((0..PARTITIONS).map(|index| write(client.clone(), index))).await;
    let before = leaderships(&nodes[0]).await;
    let leader = |index: i32| before[usize::try_from(index).unwrap()].0.unwrap();
    let (blocked, healthy): (Vec<_>, Vec<_>) =
        (0..PARTITIONS).partition(|index| is_in_second_directory(&nodes[0], TOPIC, *index));
    let (led, followed): (Vec<i32>, Vec<i32>) =
        blocked.iter().partition(|index| leader(**index) == NodeId(1));
    assert!(led.len() > WORKERS && followed.len() > WORKERS, "{led:?} {followed:?}");
    // Node 1 is the leader of the first of these, and a follower of the others.
    let healthy = [1, 2, 3].map(|id| *healthy.iter().find(|at| leader(**at).0 == id).unwrap());

    let closed = gate.close();
    // One connection each, because the responses of a connection keep their order.
    let stuck = blocked.iter().map(|index| tokio::spawn(write(nodes[0].client(), *index)));
    let stuck: Vec<_> = stuck.collect();
    eventually("a write is blocked", || (gate.blocked() > 0).then_some(())).await;
    let topic = nodes[0].node.context().image().topic_by_name(TOPIC).unwrap().id;
    for index in followed {
        let node = &nodes[usize::try_from(leader(index).0).unwrap() - 1];
        let id = TopicPartition { topic, partition: PartitionIndex(index) };
        let replica = node.node.context().partitions.lookup(id).unwrap();
        let has_appended = || (replica.log().log_end_offset().0 == 2).then_some(());
        eventually("a leader has a record for the blocked follower", has_appended).await;
    }
    let end = Instant::now() + STALL;
    loop {
        let is_last = Instant::now() >= end;
        join_all(healthy.map(|index| write_and_read(&client, index))).await;
        assert!(nodes[0].metric("ottla_under_replicated_partitions").is_some());
        if is_last {
            break;
        }
        sleep(STALL / 20).await;
    }
    assert_eq!(leaderships(&nodes[0]).await, before);
    assert!(stuck.iter().all(|write| !write.is_finished()), "a blocked write was acknowledged");

    drop(closed);
    for write in stuck {
        assert_eq!(write.await.unwrap(), 1);
    }
    assert_eq!(leaderships(&nodes[0]).await, before);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn briefly_blocked_data_workers_cause_no_election_and_get_no_node_fenced() {
    let cluster = TestCluster::new(3).with_separate_runtimes();
    let nodes = cluster.three(&[&SETTINGS[..], &[(STALL_TIMEOUT, "600000")]].concat()).await;
    create_topic(&nodes, 3).await;
    let client = nodes[0].client();
    join_all([0, 1, 2].map(|index| write(client.clone(), index))).await;
    let terms = || nodes.iter().map(|node| node.node.context().quorum.status().raft.term);
    let (before, term) = (leaderships(&nodes[0]).await, terms().max().unwrap());

    let gate = Gate::default();
    let closed = gate.close();
    for (blocked, id) in (1..).zip([1, 2, 3].into_iter().flat_map(|id| [id; WORKERS])) {
        let worker = gate.clone();
        cluster.data_runtime(id).spawn(async move { worker.pass() });
        eventually("a worker is blocked", || (gate.blocked() == blocked).then_some(())).await;
    }
    sleep(STALL).await;
    for node in &nodes {
        assert_eq!(leaderships(node).await, before);
    }
    assert_eq!(terms().collect::<Vec<_>>(), [term; 3]);

    drop(closed);
    join_all([0, 1, 2].map(|index| write_and_read(&client, index))).await;
    assert_eq!(leaderships(&nodes[0]).await, before);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn retention_continues_while_another_disk_is_blocked() {
    let machine = Machine::with_two_directories();
    let gate = machine.second_gate();
    let settings = [("log.retention.check.interval.ms", "1000")];
    let node = TestCluster::standalone(&machine, &settings).await;
    for topic in ["healthy", "blocked"] {
        node.create_topic_with(topic, &[("retention.ms", "-1")]).await;
    }
    assert!(is_in_second_directory(&node, "blocked", 0));
    assert!(!is_in_second_directory(&node, "healthy", 0));
    let produce = async |topic| {
        node.produce(topic, [record("key", Some(vec![1]), 1)]).await.remove(0).unwrap();
    };
    let has_expired = |disk: &ottla_log::SimDir, log| {
        disk.list(log).unwrap().iter().all(|file| file.name != "00000000000000000000.log")
    };

    produce("blocked").await;
    let closed = gate.close();
    for topic in ["blocked", "healthy"] {
        node.set(Resource::Topic(topic.to_owned()), "retention.ms", "1").await;
    }
    eventually("maintenance is blocked", || (gate.blocked() > 0).then_some(())).await;
    produce("healthy").await;
    eventually("a segment expires", || has_expired(machine.first(), "healthy-0").then_some(()))
        .await;
    drop(closed);
    eventually("a segment expires", || has_expired(machine.second(), "blocked-0").then_some(()))
        .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn fetches_that_wait_for_one_disk_delay_no_fetch_from_another() {
    // More than a segment caches the positions of.
    const BATCHES: usize = 12;
    let machine = Machine::with_two_directories();
    let node = TestCluster::standalone(&machine, &[]).await;
    let mut topics = ["first", "second"];
    for topic in topics {
        node.create_topic(topic).await;
        for _ in 0..BATCHES {
            node.produce(topic, [record("key", None, 1)]).await[0].as_ref().unwrap();
        }
    }
    topics.sort_by_key(|topic| is_in_second_directory(&node, topic, 0));
    let [healthy, slow] = topics;
    assert!(is_in_second_directory(&node, slow, 0) && !is_in_second_directory(&node, healthy, 0));
    let first_offset = |topic, offset: i64| {
        let mut consumer = Consumer::new(node.client(), ConsumerConfig::default());
        consumer.assign([(Partition::new(topic, 0), offset)]);
        async move {
            let fetched = consumer.poll(LONG).await.unwrap().expect("the records are missing");
            fetched.records().unwrap()[0].offset
        }
    };

    let closed = machine.second_gate().close_for_reads();
    // The early offsets wait for a lookup, and the late ones for their records.
    let stuck: Vec<_> = (0..12).map(|offset| tokio::spawn(first_offset(slow, offset))).collect();
    let blocked = || (machine.second_gate().blocked() >= 8).then_some(());
    eventually("all read threads of the directory are blocked", blocked).await;
    assert_eq!(join_all([0, 11].map(|offset| first_offset(healthy, offset))).await, [0, 11]);
    assert!(stuck.iter().all(|fetch| !fetch.is_finished()));
    drop(closed);
    for (offset, fetch) in (0..).zip(stuck) {
        assert_eq!(fetch.await.unwrap(), offset);
    }
    node.stop().await;
}

/// The number of stalls of `component` that `node` has counted.
fn stalls(node: &TestNode, component: &str) -> f64 {
    node.metric(&format!("ottla_stalls_total{{component=\"{component}\"}}")).unwrap()
}

/// Three nodes with their own runtimes and a short stall timeout. Each leads one partition.
async fn watched(cluster: &TestCluster, machines: &[Machine; 3]) -> Vec<TestNode> {
    let nodes = cluster.all(machines, &[(STALL_TIMEOUT, "2000")]).await;
    create_topic(&nodes, 3).await;
    join_all([0, 1, 2].map(|index| write(nodes[1].client(), index))).await;
    nodes[1].set(Resource::Topic(TOPIC.to_owned()), "min.insync.replicas", "2").await;
    nodes
}

/// Blocks `count` data workers of node 1 at `gate`.
async fn block_workers(cluster: &TestCluster, gate: &Gate, count: usize) {
    for blocked in 1..=count {
        let worker = gate.clone();
        cluster.data_runtime(1).spawn(async move { worker.pass() });
        eventually("a worker is blocked", || (gate.blocked() == blocked).then_some(())).await;
    }
}

/// Asserts that node 1 loses its leaderships, and is in sync again after `blocked` is dropped.
async fn assert_fenced_until_dropped(nodes: &[TestNode], component: &str, blocked: impl Sized) {
    let image = || nodes[1].node.context().image();
    let partitions = || {
        let image = image();
        let topic = image.topic_by_name(TOPIC).unwrap();
        [0, 1, 2].map(|index| topic.partition(PartitionIndex(index)).unwrap().clone())
    };
    let has_left = || {
        image().broker(NodeId(1)).unwrap().fenced
            && partitions().iter().all(|one| one.leader.is_some_and(|leader| leader.0 != 1))
    };
    eventually("other nodes lead", || has_left().then_some(())).await;
    // Metadata lists a fenced broker for 3 s more. A client that picks it waits for its own timeout.
    sleep(STALL).await;
    join_all([0, 1, 2].map(|index| write(nodes[1].client(), index))).await;
    drop(blocked);
    let is_in_sync = || partitions().iter().all(|one| one.isr.len() == 3);
    eventually("the node is in sync again", || is_in_sync().then_some(())).await;
    assert!(stalls(&nodes[0], component) >= 1.0);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_whose_data_workers_stay_blocked_is_fenced_until_they_continue() {
    let cluster = TestCluster::new(3).with_separate_runtimes();
    let nodes = watched(&cluster, &Default::default()).await;
    let gate = Gate::default();
    let closed = gate.close();
    block_workers(&cluster, &gate, WORKERS).await;
    assert_fenced_until_dropped(&nodes, "data_runtime", closed).await;
}

mod long {
    use kafka_protocol::messages::DescribeLogDirsRequest;
    use ottla_client::{Lane, Target};

    use super::*;

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    #[ignore = "slow"]
    async fn one_blocked_data_worker_gets_its_node_fenced() {
        let cluster = TestCluster::new(3).with_separate_runtimes();
        let nodes = watched(&cluster, &Default::default()).await;
        let gate = Gate::default();
        let closed = gate.close();
        block_workers(&cluster, &gate, 1).await;
        assert_fenced_until_dropped(&nodes, "data_worker", closed).await;
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    #[ignore = "slow"]
    async fn a_blocked_appender_gets_its_node_fenced() {
        let cluster = TestCluster::new(3).with_separate_runtimes();
        let nodes = watched(&cluster, &Default::default()).await;
        let closed = nodes[0].hold_logs();
        let _writes = [0, 1, 2].map(|index| tokio::spawn(write(nodes[1].client(), index)));
        assert_fenced_until_dropped(&nodes, "disk_write", closed).await;
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    #[ignore = "slow"]
    async fn blocked_read_threads_are_reported_by_the_doctor() {
        let machine = Machine::with_two_directories();
        let node = TestCluster::standalone(&machine, &[(STALL_TIMEOUT, "1000")]).await;
        for topic in ["first", "second"] {
            node.create_topic(topic).await;
        }
        let topic = if is_in_second_directory(&node, "first", 0) { "first" } else { "second" };
        for _ in 0..12 {
            node.produce(topic, [record("key", None, 1)]).await[0].as_ref().unwrap();
        }
        let closed = machine.second_gate().close_for_reads();
        for offset in 0..12 {
            let mut consumer = Consumer::new(node.client(), ConsumerConfig::default());
            consumer.assign([(Partition::new(topic, 0), offset)]);
            tokio::spawn(async move { drop(consumer.poll(LONG).await) });
        }
        eventually("a stall", || (stalls(&node, "disk_read") > 0.0).then_some(())).await;
        node.command("doctor --only nodes --timeout 60s").await.assert(1, "[node-stalled] node 1");
        // No other node could lead.
        assert!(!node.node.context().quorum.image().broker(NodeId(1)).unwrap().fenced);
        drop(closed);
        let stalled = || node.metric("ottla_stalled{component=\"disk_read\"}");
        eventually("the recovery", || (stalled() == Some(0.0)).then_some(())).await;
    }

    /// Each task waits longer than the stall timeout for its turn, but the workers keep polling.
    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    #[ignore = "slow"]
    async fn an_overloaded_node_is_not_fenced() {
        let cluster = TestCluster::new(3).with_separate_runtimes();
        let nodes = watched(&cluster, &Default::default()).await;
        let tasks = (0..8_000).map(|_| {
            cluster.data_runtime(1).spawn(async { std::thread::sleep(Duration::from_millis(2)) })
        });
        join_all(tasks.collect::<Vec<_>>()).await;
        assert_eq!(stalls(&nodes[0], "data_runtime") + stalls(&nodes[0], "data_worker"), 0.0);
    }

    /// Waits out the timeouts after which a directory counts as stalled.
    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    #[ignore = "slow"]
    async fn compaction_and_space_queries_skip_a_stalled_directory() {
        let machine = Machine::with_two_directories();
        let settings = [("log.cleaner.threads", "1"), ("log.cleaner.backoff.ms", "10")];
        let node = TestCluster::standalone(&machine, &settings).await;
        for topic in ["healthy", "blocked"] {
            let configs = [("segment.bytes", "1048576"), ("retention.ms", "-1")];
            node.create_topic_with(topic, &configs).await;
            for _ in 0..3 {
                let update = record("key", Some(vec![1; 600_000]), 1);
                node.produce(topic, [update]).await.remove(0).unwrap();
            }
        }
        assert!(is_in_second_directory(&node, "blocked", 0));
        let partitions = &node.node.context().partitions;
        partitions.checkpoint();
        let compact =
            |topic: &str| node.set(Resource::Topic(topic.to_owned()), "cleanup.policy", "compact");
        let compacted =
            |directory: usize, log| partitions.directories()[directory].cleaner_point(log);

        let closed = machine.second_gate().close();
        compact("blocked").await;
        let is_running = || (node.metric("ottla_compactions_running")? > 0.0).then_some(());
        eventually("the only cleaner thread is taken", is_running).await;
        compact("healthy").await;
        let request = DescribeLogDirsRequest::default().with_topics(None);
        let described = node.shared_client.call(Target::Node(1), Lane::GENERAL, &request).await;
        let results = described.unwrap().results;
        let found =
            results.iter().map(|one| (one.error_code, one.topics.len(), one.total_bytes > 0));
        assert_eq!(found.collect::<Vec<_>>(), [(0, 1, true), (0, 1, false)]);
        eventually("the healthy log is compacted", || compacted(0, "healthy-0")).await;

        drop(closed);
        eventually("the blocked log is compacted", || compacted(1, "blocked-0")).await;
    }
}
