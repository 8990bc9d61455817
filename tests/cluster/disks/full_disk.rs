//! Nodes whose simulated disks fill up. `tests/docs/full_disk.rs` uses real file systems.

use std::{collections::BTreeMap, time::Duration};

use kafka_protocol::messages::{
    ProduceRequest,
    produce_request::{PartitionProduceData, TopicProduceData},
};
use ottla_client::{
    Committed, Lane, NewTopic, OffsetSpec, Partition, Resource, Target, TransactionConfig,
    TransactionalProducer, share_groups,
};
use ottla_core::{
    base::{NodeId, PartitionIndex, ProducerEpoch, ProducerId},
    protocol::batch::{BatchBuilder, BatchOptions, NewRecord, Producer},
};
use ottla_log::{Dir as _, SimDir};
use tokio::time::timeout;

use crate::{
    common::{LONG, Machine, TestCluster, TestNode, eventually, record},
    disks::returning_disk::{create_on, in_sync},
    doctor::{assert_mentions, finds},
};

const MIB: u64 = 1 << 20;
/// Its reserve is 4 MiB.
const VOLUME_BYTES: u64 = 32 * MIB;
const STORAGE_ERROR: i16 = 56;
const BLOCKED: &str = "ottla_log_directory_writes_blocked{directory=\"/simulated\"}";
const SETTINGS: &[(&str, &str)] = &[
    ("log.retention.ms", "-1"),
    ("offsets.topic.num.partitions", "1"),
    ("transaction.state.log.num.partitions", "1"),
    ("ottla.balancer.enable", "false"),
];

fn small_machine() -> Machine {
    let machine = Machine::default();
    machine.first().set_capacity(Some(VOLUME_BYTES));
    machine
}

fn free_bytes(dir: &SimDir) -> u64 {
    dir.space().unwrap().usable_bytes
}

/// Sends one batch to partition 0 on node 1, without retries. Returns the error code and message.
async fn send(node: &TestNode, topic: &str, bytes: usize, sequence: Option<i32>) -> (i16, String) {
    let mut options = BatchOptions::default();
    if let Some(base_sequence) = sequence {
        options.producer = Producer { id: ProducerId(7), epoch: ProducerEpoch(0), base_sequence };
    }
    let (mut builder, value) = (BatchBuilder::new(options), vec![7; bytes]);
    builder.push(&NewRecord { timestamp_ms: 1, value: Some(&value), ..NewRecord::default() });
    let records = builder.build().unwrap().bytes().clone();
    let data = TopicProduceData::default()
        .with_topic_id(node.node.context().image().topic_by_name(topic).unwrap().id.0)
        .with_partition_data(vec![PartitionProduceData::default().with_records(Some(records))]);
    let request =
        ProduceRequest::default().with_acks(-1).with_timeout_ms(30_000).with_topic_data(vec![data]);
    let response = node.shared_client.call(Target::Node(1), Lane::GENERAL, &request).await.unwrap();
    let result = &response.responses[0].partition_responses[0];
    (result.error_code, result.error_message.as_deref().unwrap_or_default().to_owned())
}

/// Produces until the node rejects it.
async fn fill(node: &TestNode, topic: &str) {
    for _ in 0..VOLUME_BYTES / 500_000 {
        let (code, message) = send(node, topic, 500_000, None).await;
        if code != 0 {
            assert!(code == STORAGE_ERROR && message.contains("the disk is full"), "{message}");
            return is_blocked(node, true).await;
        }
    }
    panic!("the node accepted more than its disk holds");
}

async fn is_blocked(node: &TestNode, expected: bool) {
    let holds = || (node.metric(BLOCKED) == Some(u8::from(expected).into())).then_some(());
    eventually("the directory's status changes", holds).await;
}

async fn write(node: &TestNode, topic: &str) {
    let outcomes = node.produce(topic, [record("key", None, 1)]).await;
    assert!(outcomes[0].is_ok(), "{outcomes:?}");
}

async fn commit(node: &TestNode, offset: i64) {
    let offsets = BTreeMap::from([(Partition::new("kept", 0), Committed::at(offset))]);
    node.shared_client.commit("group", &offsets).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn share_state_is_throttled_but_still_written_on_a_full_disk() {
    let settings = [SETTINGS, &[("share.coordinator.state.topic.num.partitions", "1")]].concat();
    let node = TestCluster::standalone(&small_machine(), &settings).await;
    node.create_topic("t").await;
    let (group, throttled) = ("g".repeat(12_000), "ottla_share_state_throttled_total");
    let reset = async |offset| {
        let offsets = [(Partition::new("t", 0), offset)].into();
        share_groups::alter_offsets(&node.shared_client, &group, &offsets).await.unwrap();
    };
    reset(0).await;
    assert_eq!(node.metric(throttled), Some(0.0));
    fill(&node, "t").await;
    reset(1).await;
    assert!(node.metric(throttled) >= Some(1.0));
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_reserve_stops_producers_but_not_reads_commits_or_markers() {
    let machine = small_machine();
    let node = TestCluster::standalone(&machine, SETTINGS).await;
    for topic in ["kept", "bulk"] {
        node.create_topic(topic).await;
    }
    commit(&node, 0).await;
    let config = TransactionConfig::new("id");
    let mut producer = TransactionalProducer::init(node.client(), config).await.unwrap();
    producer.begin().await.unwrap();
    producer.send("kept", Some(0), record("key", None, 1)).await.unwrap();
    producer.flush().await.unwrap();

    fill(&node, "bulk").await;
    assert!(free_bytes(machine.first()) > 3 * MIB);
    let reserve = node.metric("ottla_log_directory_reserve_bytes{directory=\"/simulated\"}");
    assert_eq!(reserve, Some((4 * MIB) as f64));
    assert_eq!(node.metric("ottla_storage_rejections_total{reason=\"produce\"}"), Some(1.0));
    node.command("doctor --only disks").await.assert(1, "/simulated rejects produce requests");
    commit(&node, 1).await;
    producer.commit().await.unwrap();
    let end = [(Partition::new("kept", 0), OffsetSpec::Latest)];
    let is_stable = async {
        while node.shared_client.list_stable_offsets(&end).await.unwrap()[&end[0].0] != Some(2) {}
    };
    timeout(LONG, is_stable).await.unwrap();
    assert_eq!(node.consume("kept").await.len(), 1);

    node.set(Resource::Broker(1), "ottla.log.reserve.bytes", "1048576").await;
    write(&node, "kept").await;
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn each_way_to_delete_frees_space_before_the_next_retention_check() {
    let machine = small_machine();
    let settings = [SETTINGS, &[("log.retention.check.interval.ms", "86400000")]].concat();
    let node = TestCluster::standalone(&machine, &settings).await;
    node.create_topic("t").await;
    for command in [
        "topic delete-records t --all-records --execute",
        "config set --topic t retention.bytes=5000000",
        "config set --topic t retention.bytes=-1 retention.ms=1",
    ] {
        fill(&node, "t").await;
        node.command(command).await.assert(0, "");
        is_blocked(&node, false).await;
        let is_free = || (free_bytes(machine.first()) > 20 * MIB).then_some(());
        eventually(command, is_free).await;
        node.set(Resource::Topic("t".to_owned()), "retention.bytes", "-1").await;
    }
    node.create_topic("bulk").await;
    fill(&node, "bulk").await;
    node.stop().await;
    // The shutdown removes the journal, which can free more than the reserve.
    machine.first().set_capacity(Some(VOLUME_BYTES - free_bytes(machine.first()) + 2 * MIB));

    let node = TestCluster::standalone(&machine, &settings).await;
    is_blocked(&node, true).await;
    node.command("topic delete bulk").await.assert(0, "");
    write(&node, "t").await;
    node.stop().await;
}

/// Offset commits can leave this little space, and only compaction removes them.
#[tokio::test(flavor = "multi_thread")]
async fn compaction_frees_a_disk_with_less_space_than_one_segment() {
    // The records are mostly in closed segments, or all in active ones.
    for (topics, records) in [(1, 72), (8, 9)] {
        let machine = small_machine();
        let settings = [SETTINGS, &[("log.cleaner.backoff.ms", "100")]].concat();
        let node = TestCluster::standalone(&machine, &settings).await;
        let topics: Vec<_> = (0..topics).map(|number| format!("t{number}")).collect();
        for topic in &topics {
            node.create_topic(topic).await;
            for _ in 0..records {
                let record = record("key", Some(vec![7; 100_000]), 1);
                assert!(node.produce(topic, [record]).await[0].is_ok());
            }
        }
        let used_bytes = VOLUME_BYTES - free_bytes(machine.first());
        machine.first().set_capacity(Some(used_bytes + MIB / 2));
        node.set(Resource::Broker(1), "ottla.log.reserve.bytes", "4194304").await;
        is_blocked(&node, true).await;
        for topic in &topics {
            node.set(Resource::Topic(topic.clone()), "cleanup.policy", "compact").await;
        }
        is_blocked(&node, false).await;
        assert!(!node.consume("t0").await.is_empty());
        node.stop().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_client_that_commits_without_a_pause_does_not_stop_producers() {
    const HEADROOM_BYTES: u64 = 800_000;
    let machine = small_machine();
    let own = [("log.cleaner.backoff.ms", "3000"), ("ottla.log.journal.bytes", "0")];
    let node = TestCluster::standalone(&machine, &[SETTINGS, &own].concat()).await;
    node.create_topic("kept").await;
    commit(&node, 0).await;
    let has_ballast = || machine.first().list("ottla-ballast").ok().filter(|all| all.len() == 64);
    eventually("the ballast exists", has_ballast).await;
    // Less than one segment is free above the reserve.
    let taken_bytes = free_bytes(machine.first()) - 4 * MIB - HEADROOM_BYTES;
    machine.first().allocate("other", taken_bytes).unwrap();
    // Makes the node measure its volume.
    node.set(Resource::Broker(1), "ottla.log.reserve.bytes", "8388608").await;
    is_blocked(&node, true).await;
    node.set(Resource::Broker(1), "ottla.log.reserve.bytes", "4194304").await;
    is_blocked(&node, false).await;

    let committed = Committed { metadata: "m".repeat(4_000), ..Committed::at(1) };
    let offsets = BTreeMap::from([(Partition::new("kept", 0), committed)]);
    for _ in 0..HEADROOM_BYTES * 5 / 4 / 4_000 {
        node.shared_client.commit("group", &offsets).await.unwrap();
        assert_eq!(send(&node, "kept", 1, None).await, (0, String::new()));
    }
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_reserve_that_exceeds_the_volume_is_named_as_the_cause() {
    let machine = small_machine();
    let node = TestCluster::standalone(&machine, SETTINGS).await;
    node.create_topic("t").await;
    let set = node.command("config set --brokers ottla.log.reserve.bytes=1GiB").await;
    set.assert(0, "warning: node 1 rejects all produce requests for /simulated");
    is_blocked(&node, true).await;
    let (code, message) = send(&node, "t", 1, None).await;
    assert!(code == STORAGE_ERROR && message.contains("lowers that setting"), "{message}");
    let report = finds(node.address, "--only disks", 1, &["disk-full node 1"]).await;
    assert_mentions(&report["findings"][0]["next"], "config set --broker 1 ottla.log.reserve");
    node.command("config set --broker 1 ottla.log.reserve.bytes=-1").await.assert(0, "");
    write(&node, "t").await;
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_rejected_batch_is_not_overtaken_by_its_producers_next_one() {
    let machine = small_machine();
    let node = TestCluster::standalone(&machine, SETTINGS).await;
    node.create_topic("t").await;
    // A large batch is rejected at a level at which a small one still fits.
    let has_ballast = || machine.first().list("ottla-ballast").ok().filter(|all| all.len() == 64);
    eventually("the ballast exists", has_ballast).await;
    machine.first().allocate("other", free_bytes(machine.first()) - MIB / 2).unwrap();
    node.set(Resource::Broker(1), "ottla.log.reserve.bytes", "1000000").await;
    is_blocked(&node, true).await;
    node.set(Resource::Broker(1), "ottla.log.reserve.bytes", "1").await;
    is_blocked(&node, false).await;
    assert_eq!(send(&node, "t", 900_000, Some(0)).await.0, STORAGE_ERROR);
    let (_, message) = send(&node, "t", 10, Some(1)).await;
    assert!(message.contains("resend the batches in order"), "{message}");
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_runs_stops_and_starts_while_nothing_at_all_fits() {
    let machine = Machine::default();
    let node = TestCluster::standalone(&machine, SETTINGS).await;
    node.create_topic("kept").await;
    write(&node, "kept").await;
    machine.first().set_capacity(Some(0));
    assert_eq!(send(&node, "kept", 100, None).await.0, STORAGE_ERROR);
    node.create_topic("new").await;
    assert_eq!(send(&node, "new", 100, None).await.0, STORAGE_ERROR);
    assert_eq!(node.consume("kept").await.len(), 1);
    machine.store().set_full(true);
    let mut creation = Box::pin(node.create_topic("late"));
    assert!(timeout(Duration::from_millis(500), &mut creation).await.is_err());

    machine.store().set_full(false);
    machine.first().set_capacity(None);
    creation.await;
    for topic in ["kept", "new", "late"] {
        write(&node, topic).await;
    }
    machine.first().set_capacity(Some(0));
    node.stop().await;

    let mut start = Box::pin(TestCluster::standalone(&machine, SETTINGS));
    assert!(timeout(Duration::from_millis(500), &mut start).await.is_err());
    machine.first().set_capacity(None);
    let node = start.await;
    write(&node, "kept").await;
    assert_eq!(node.consume("kept").await.len(), 3);
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_full_follower_leaves_the_isr_and_returns_when_it_has_space() {
    let machines = [Machine::default(), Machine::default(), small_machine()];
    machines[2].first().allocate("other", 24 * MIB).unwrap();
    let settings = [SETTINGS, &[("replica.lag.time.max.ms", "3000")]].concat();
    let nodes = TestCluster::new(3).all(&machines, &settings).await;
    let topic = NewTopic { name: "t".into(), partitions: Some(3), ..NewTopic::default() };
    let topic = NewTopic { replication_factor: Some(3), ..topic };
    nodes[0].shared_client.create_topic(&topic, false).await.unwrap();
    nodes[0].hears_of("t").await;
    let state = |index| {
        let image = nodes[0].node.context().image();
        image.topic_by_name("t").unwrap().partition(PartitionIndex(index)).unwrap().clone()
    };
    let index = (0..3).find(|index| state(*index).leader != Some(NodeId(3))).unwrap();
    let producer = ottla_client::Producer::new(nodes[0].client(), Default::default());
    for _ in 0..18 {
        let record = record("key", Some(vec![7; 500_000]), 1);
        producer.send("t", Some(index), record).await.unwrap().delivered().await.unwrap();
    }
    assert!(!state(index).isr.contains(&NodeId(3)));
    assert!(free_bytes(machines[2].first()) > MIB);
    assert!(nodes[2].metric("ottla_storage_rejections_total{reason=\"replication\"}") > Some(0.0));

    machines[2].first().set_capacity(Some(4 * VOLUME_BYTES));
    eventually("node 3 is in sync", || state(index).isr.contains(&NodeId(3)).then_some(())).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_full_node_gives_up_its_leaderships_and_keeps_the_others_from_stopping() {
    let machines = [Machine::default(), Machine::default(), small_machine()];
    let own = [("replica.lag.time.max.ms", "3000"), ("min.insync.replicas", "2")];
    let nodes = TestCluster::new(3).all(&machines, &[SETTINGS, &own].concat()).await;
    create_on(&nodes[0], "old", &[3, 1, 2]).await;
    machines[2].first().set_capacity(Some(0));
    is_blocked(&nodes[2], true).await;
    nodes[0].command("node can-stop 2").await.assert(1, "a replica on a full disk of node 3");

    // This writes to the topic, whose first leader cannot create its log.
    create_on(&nodes[0], "new", &[3, 1, 2]).await;
    write(&nodes[0], "old").await;
    machines[2].first().set_capacity(None);
    for (topic, records) in [("old", 11), ("new", 10)] {
        in_sync(&nodes[0], topic).await;
        assert_eq!(nodes[0].consume(topic).await.len(), records);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_storage_limit_counts_all_replicas_on_all_nodes() {
    let nodes = TestCluster::new(3).three(SETTINGS).await;
    let (client, key) = (nodes[0].client(), "ottla.storage.limit");
    let entity = ottla_core::security::tenant::entity("shop");
    for invalid in [0.0, 1.5, f64::NAN] {
        assert!(client.alter_quota_keys(&entity, &[(key, Some(invalid))]).await.is_err());
    }
    client.alter_quota_keys(&entity, &[(key, Some(2_500_000.0))]).await.unwrap();
    for name in ["shop.a", "shop2.a"] {
        let topic = NewTopic { name: name.into(), partitions: Some(3), ..NewTopic::default() };
        client
            .create_topic(&NewTopic { replication_factor: Some(3), ..topic }, false)
            .await
            .unwrap();
    }
    let producer = ottla_client::Producer::new(client.clone(), Default::default());
    let send = async |topic: &str, index: i32, bytes: usize| {
        let record = record("key", Some(vec![7; bytes]), 1);
        producer.send(topic, Some(index), record).await?.delivered().await
    };
    // No node leads more than 900 kB of it.
    for index in 0..3 {
        send("shop.a", index, 300_000).await.unwrap();
    }
    let until = async |index: i32, is_rejected: bool| loop {
        let outcome = send("shop.a", index, 1).await;
        if outcome.is_err() == is_rejected {
            return outcome.err();
        }
        tokio::time::sleep(Duration::from_millis(100)).await;
    };
    for index in 0..3 {
        let error = timeout(LONG, until(index, true)).await.unwrap().unwrap().to_string();
        assert!(error.contains("has a limit of 2500000"), "{error}");
        send("shop2.a", index, 1).await.unwrap();
    }
    nodes[0].command("topic delete-records shop.a:0 --all-records --execute").await.assert(0, "");
    for index in 0..3 {
        timeout(LONG, until(index, false)).await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_tenant_at_its_limit_can_write_again_after_deleting_part_of_a_segment() {
    let node = TestCluster::standalone(&Machine::default(), SETTINGS).await;
    let entity = ottla_core::security::tenant::entity("shop");
    let limit = [("ottla.storage.limit", Some(600_000.0))];
    node.shared_client.alter_quota_keys(&entity, &limit).await.unwrap();
    node.create_topic("shop.a").await;
    // Only the last record of a round reaches the limit, and only that one is kept.
    for last in [1, 3, 5, 7] {
        let first_bytes = if last == 1 { 550_000 } else { 450_000 };
        for bytes in [first_bytes, 100_000] {
            assert_eq!(send(&node, "shop.a", bytes, None).await, (0, String::new()));
        }
        let expected = ["storage-limit-reached tenant shop"];
        let report = finds(node.address, "--only limits", 1, &expected).await;
        assert_mentions(&report["findings"], "ottla tenant alter shop --storage-limit");
        assert_ne!(send(&node, "shop.a", 1, None).await.0, 0);
        let command = format!("topic delete-records shop.a:0 --before-offset {last} --execute");
        node.command(&command).await.assert(0, "");
        finds(node.address, "--only limits", 0, &[]).await;
    }
    node.stop().await;
}
