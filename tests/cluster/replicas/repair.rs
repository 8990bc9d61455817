//! Damaged replicas repair each other, and tombstones wait for every replica.

use std::collections::BTreeMap;

use kafka_protocol::messages::{
    FetchRequest, TopicName,
    fetch_request::{FetchPartition, FetchTopic},
    fetch_response::PartitionData,
};
use ottla_client::{
    Committed, NewTopic, Partition, Resource, TransactionConfig, TransactionalProducer,
};
use ottla_core::{
    base::{NodeId, PartitionIndex},
    protocol::ResponseError,
};

use crate::common::{Machine, TestCluster, TestNode, call, eventually, record};

const SETTINGS: &[(&str, &str)] = &[
    ("ottla.balancer.enable", "false"),
    ("log.cleaner.backoff.ms", "20"),
    ("log.flush.offset.checkpoint.interval.ms", "1000"),
    ("offsets.topic.replication.factor", "3"),
    ("transaction.state.log.num.partitions", "1"),
    ("ottla.log.scrub.interval.ms", "500"),
];
/// A segment closes when its timestamps span more than this.
const SEGMENT_MS: i64 = 10_000;
const COMPACT: &[(&str, &str)] = &[
    ("cleanup.policy", "compact"),
    ("delete.retention.ms", "0"),
    ("min.cleanable.dirty.ratio", "0"),
];
const REPAIRS: &str = "ottla_log_repairs_total";
const UNREPAIRABLE: &str = "ottla_unrepairable_replicas";
const HELD: &str = "ottla_compaction_held_logs";
const ACCEPT_LOSS: &str = "topic accept-loss t --partition 0 --execute";
const ALL: [u32; 3] = [1, 2, 3];

/// Three nodes with the topic `t`.
struct Replicas {
    cluster: TestCluster,
    machines: [Machine; 3],
    nodes: BTreeMap<u32, TestNode>,
}

impl Replicas {
    async fn new(configs: &[(&str, &str)]) -> Self {
        let cluster = TestCluster::new(3);
        let machines = ALL.map(|_| Machine::default());
        let nodes = (1..).zip(cluster.all(&machines, SETTINGS).await).collect();
        let replicas = Self { cluster, machines, nodes };
        let segment_ms = SEGMENT_MS.to_string();
        let configs = [&[("segment.ms", &*segment_ms), ("retention.ms", "-1")], configs].concat();
        let topic = NewTopic {
            name: "t".to_owned(),
            partitions: Some(1),
            replication_factor: Some(3),
            configs: configs.iter().map(|&(name, value)| (name.into(), value.into())).collect(),
        };
        replicas.any().client().create_topic(&topic, false).await.unwrap();
        replicas.in_sync("t").await;
        replicas
    }

    fn any(&self) -> &TestNode {
        self.nodes.values().next().unwrap()
    }

    fn machine(&self, id: u32) -> &Machine {
        &self.machines[id as usize - 1]
    }

    async fn stop(&mut self, id: u32) {
        self.nodes.remove(&id).unwrap().stop().await;
    }

    async fn start(&mut self, ids: &[u32]) {
        let start =
            |id: &u32| (*id, self.cluster.start_with(*id, self.machine(*id), &ALL, SETTINGS));
        for (id, node) in ids.iter().map(start).collect::<Vec<_>>() {
            self.nodes.insert(id, node.serves().await);
        }
    }

    /// Waits until every running node sees all of them in the ISR, and returns the leader.
    async fn in_sync(&self, topic: &str) -> u32 {
        let leader = |node: &TestNode| {
            let image = node.node.context().image();
            let state = image.topic_by_name(topic)?.partition(PartitionIndex(0))?;
            state.leader.filter(|_| state.isr.len() == self.nodes.len())
        };
        let agreed = || self.nodes.values().map(leader).reduce(|a, b| a.filter(|_| a == b))?;
        let NodeId(id) = eventually("the ISR is complete", agreed).await;
        id
    }

    async fn elect(&self, topic: &str, id: u32) -> &TestNode {
        let (client, partition) = (self.any().client(), Partition::new(topic, 0));
        self.in_sync(topic).await;
        let order = (0..3).map(|shift| (id as i32 - 1 + shift) % 3 + 1).collect();
        client.reassign(&[(partition.clone(), Some(order))]).await.unwrap();
        for _ in 0..600 {
            client.elect_leaders(std::slice::from_ref(&partition), false).await.unwrap();
            if self.in_sync(topic).await == id {
                return &self.nodes[&id];
            }
            tokio::time::sleep(std::time::Duration::from_millis(50)).await;
        }
        panic!("node {id} was not elected");
    }

    /// Writes one batch to the segment with this number.
    async fn write(&self, segment: i64, key: &str, value: Option<&str>) {
        let record = record(key, value.map(Into::into), timestamp_ms(segment));
        self.any().produce("t", [record]).await.remove(0).unwrap();
    }

    /// Writes five segments of four batches. Each record has the [`value`] of its offset.
    async fn fill(&self, key: impl Fn(i64) -> i64) {
        for offset in 0..20 {
            self.write(offset / 4, &key(offset).to_string(), Some(&value(offset))).await;
        }
    }

    /// The segment file that contains `text`, the position of the text, and the file's size.
    fn find(&self, id: u32, log: &str, text: &str) -> Option<(String, usize, usize)> {
        let backup = self.machine(id).first().backup();
        let mut segments =
            backup.files().filter(|(path, _)| path.starts_with(log) && path.ends_with(".log"));
        segments.find_map(|(path, bytes)| {
            let position = bytes.windows(text.len()).position(|part| part == text.as_bytes())?;
            Some((path.to_owned(), position, bytes.len()))
        })
    }

    /// Flips a bit of one [`value`] for each node and offset, and returns the sizes of the segments.
    fn flip<const N: usize>(&self, log: &str, values: [(u32, i64); N]) -> [usize; N] {
        let places = values.map(|(id, at)| (id, self.find(id, log, &value(at)).unwrap()));
        places.map(|(id, (path, position, size))| {
            self.machine(id).first().corrupt(&path, position, 1);
            size
        })
    }

    async fn metric_is(&self, ids: &[u32], name: &str, value: f64) {
        for id in ids {
            let is_reached = || (self.nodes[id].metric(name)? == value).then_some(());
            eventually(&format!("{name} is {value} on node {id}"), is_reached).await;
        }
    }

    async fn compacted_to(&self, offset: i64) {
        for node in self.nodes.values() {
            let directory = &node.node.context().partitions.directories()[0];
            eventually("compaction", || directory.cleaner_point("t-0").filter(|at| at.0 >= offset))
                .await;
        }
    }

    /// Asserts that each replica, as the leader, serves exactly these offsets with their values.
    async fn assert_all_serve(&self, offsets: impl Iterator<Item = i64>) {
        let expected: Vec<_> = offsets.map(|at| (at, Some(value(at).into()))).collect();
        for id in ALL {
            let records = self.elect("t", id).await.consume("t").await;
            let served: Vec<_> = records.into_iter().map(|it| (it.offset, it.value)).collect();
            assert_eq!(served, expected, "node {id}");
        }
    }
}

const fn timestamp_ms(segment: i64) -> i64 {
    (segment + 1) * 2 * SEGMENT_MS
}

fn value(offset: i64) -> String {
    format!("value {offset:03}")
}

/// A `read_committed` fetch.
async fn fetch(node: &TestNode, offset: i64) -> PartitionData {
    let partition =
        FetchPartition::default().with_fetch_offset(offset).with_partition_max_bytes(1 << 20);
    let topic =
        FetchTopic::default().with_topic(TopicName("t".into())).with_partitions(vec![partition]);
    let request = FetchRequest::default().with_isolation_level(1).with_topics(vec![topic]);
    call(&mut node.connect().await, &request, 12).await.responses.remove(0).partitions.remove(0)
}

#[tokio::test(flavor = "multi_thread")]
async fn damage_in_different_segments_of_all_replicas_costs_at_most_one_segment_each() {
    let replicas = Replicas::new(&[]).await;
    replicas.fill(|offset| offset).await;
    let sizes = replicas.flip("t-0", [(1, 5), (2, 9), (3, 13)]);
    replicas.metric_is(&ALL, REPAIRS, 1.0).await;
    replicas.assert_all_serve(0..20).await;
    for (node, size) in replicas.nodes.values().zip(sizes) {
        let copied = node.metric("ottla_log_repair_bytes_total").unwrap();
        assert!((1.0..=size as f64).contains(&copied), "{copied} of {size} bytes");
        assert_eq!(node.metric("ottla_log_damaged_ranges_total"), Some(1.0));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn damage_in_different_batches_of_all_compacted_replicas_loses_nothing() {
    let replicas = Replicas::new(COMPACT).await;
    replicas.fill(|offset| offset / 2).await;
    replicas.compacted_to(16).await;
    replicas.flip("t-0", [(1, 3), (2, 7), (3, 11)]);
    replicas.metric_is(&ALL, REPAIRS, 1.0).await;
    replicas.write(5, "last", Some(&value(20))).await;
    replicas.compacted_to(20).await;
    replicas.assert_all_serve((1..20).step_by(2).chain([20])).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn removed_segments_of_all_replicas_return_with_their_aborted_transactions() {
    let mut replicas =
        Replicas::new(&[("segment.ms", "1"), ("message.timestamp.type", "LogAppendTime")]).await;
    let config = TransactionConfig::new("id");
    let mut producer = TransactionalProducer::init(replicas.any().client(), config).await.unwrap();
    // Each record is followed by its marker. The transactions at 2, 6 and 10 abort.
    for offset in (0..14).step_by(2) {
        producer.begin().await.unwrap();
        producer.send("t", Some(0), record("k", Some(value(offset).into()), 1)).await.unwrap();
        producer.flush().await.unwrap();
        // The marker starts a segment.
        tokio::time::sleep(std::time::Duration::from_millis(5)).await;
        let ended = if offset % 4 == 0 { producer.commit().await } else { producer.abort().await };
        ended.unwrap();
    }
    futures::future::join_all(
        std::mem::take(&mut replicas.nodes).into_values().map(TestNode::stop),
    )
    .await;
    for (id, marker) in [(1, 3), (2, 7), (3, 11)] {
        for suffix in ["log", "index", "timeindex", "txnindex"] {
            replicas.machine(id).first().remove(&format!("t-0/{marker:020}.{suffix}"));
        }
    }
    replicas.start(&ALL).await;
    replicas.metric_is(&ALL, REPAIRS, 1.0).await;
    replicas.assert_all_serve((0..14).step_by(2)).await;
    for id in ALL {
        let leader = replicas.elect("t", id).await;
        leader.consume("t").await;
        for offset in (0..12).step_by(2) {
            let fetched = fetch(leader, offset).await;
            let is_aborted =
                fetched.aborted_transactions.iter().flatten().any(|it| it.first_offset == offset);
            assert!(fetched.last_stable_offset >= 12, "node {id}: {fetched:?}");
            assert_eq!(is_aborted, offset % 4 == 2, "node {id}, offset {offset}");
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_range_without_an_intact_copy_fails_alone_until_its_loss_is_accepted() {
    let replicas = Replicas::new(&[]).await;
    replicas.fill(|offset| offset).await;
    replicas.flip("t-0", [(1, 6), (1, 5), (2, 5), (3, 5)]);
    replicas.metric_is(&ALL, UNREPAIRABLE, 1.0).await;
    replicas.write(5, "k", Some(&value(20))).await;
    let leader = &replicas.nodes[&replicas.in_sync("t").await];
    assert_eq!(fetch(leader, 5).await.error_code, ResponseError::KafkaStorageError.code());
    for offset in [0, 4, 7, 8, 20] {
        assert!(fetch(leader, offset).await.records.is_some_and(|bytes| !bytes.is_empty()));
    }

    leader.command(ACCEPT_LOSS).await.assert(0, "gave up offsets");
    replicas.metric_is(&ALL, UNREPAIRABLE, 0.0).await;
    replicas.assert_all_serve((0..=20).filter(|offset| *offset != 5)).await;
    let lost =
        replicas.nodes.values().filter_map(|node| node.metric("ottla_log_lost_offsets_total"));
    assert_eq!(lost.sum::<f64>(), 1.0);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_loss_is_not_accepted_while_an_offline_replica_may_have_the_range() {
    let mut replicas = Replicas::new(&[]).await;
    replicas.fill(|offset| offset).await;
    replicas.stop(3).await;
    replicas.flip("t-0", [(1, 5), (2, 5)]);
    replicas.metric_is(&[1, 2], UNREPAIRABLE, 1.0).await;
    replicas.any().command(ACCEPT_LOSS).await.assert(1, "node 3");
    replicas.start(&[3]).await;
    replicas.metric_is(&[1, 2], REPAIRS, 1.0).await;
    replicas.assert_all_serve(0..20).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_coordinator_that_loads_damaged_offsets_recovers() {
    const TOPIC: &str = "__consumer_offsets";
    let mut replicas = Replicas::new(&[]).await;
    let commit = |offset| {
        let committed = Committed { offset, leader_epoch: -1, metadata: value(offset) };
        BTreeMap::from([(Partition::new("t", 0), committed)])
    };
    for offset in 0..3 {
        replicas.any().client().commit(&format!("g{offset}"), &commit(offset)).await.unwrap();
    }
    // Only the load can find the damage.
    replicas.any().set(Resource::Broker(3), "ottla.log.scrub.bytes.per.second", "0").await;
    replicas.stop(3).await;
    replicas.start(&[3]).await;
    replicas.in_sync(TOPIC).await;
    replicas.flip(TOPIC, [(3, 1)]);
    replicas.elect(TOPIC, 3).await;
    replicas.metric_is(&[3], REPAIRS, 1.0).await;
    let client = replicas.elect(TOPIC, 3).await.client();
    for offset in 0..3 {
        assert_eq!(client.committed(&format!("g{offset}"), None).await.unwrap(), commit(offset));
    }
}

/// Deletes a key while node 3 is offline, and compacts until the tombstone has expired.
async fn delete_during_an_outage() -> Replicas {
    let mut replicas = Replicas::new(COMPACT).await;
    replicas.write(0, "deleted", Some("old")).await;
    replicas.stop(3).await;
    replicas.write(0, "deleted", None).await;
    for offset in 2..5 {
        replicas.write(offset, &offset.to_string(), Some(&value(offset))).await;
        replicas.compacted_to(offset).await;
    }
    assert!(replicas.find(1, "t-0", "deleted").is_some(), "the tombstone was removed");
    replicas.metric_is(&[1, 2], HELD, 1.0).await;
    replicas
}

#[tokio::test(flavor = "multi_thread")]
async fn a_tombstone_stays_until_every_replica_has_compacted_it_even_in_an_idle_log() {
    let mut replicas = delete_during_an_outage().await;
    // From now on, no dirty ratio starts a compaction, and node 3 closes no segment.
    for (name, value) in [("min.cleanable.dirty.ratio", "1"), ("segment.ms", "86400000")] {
        replicas.any().set(Resource::Topic("t".to_owned()), name, value).await;
    }
    replicas.start(&[3]).await;
    let is_removed = |id| replicas.find(id, "t-0", "deleted").is_none().then_some(());
    eventually("node 1 removes the tombstone", || is_removed(1)).await;
    assert_eq!(replicas.find(3, "t-0", "old"), None);
    eventually("all remove the tombstone", || ALL.into_iter().try_for_each(is_removed)).await;
    replicas.metric_is(&ALL, HELD, 0.0).await;
    replicas.assert_all_serve(2..5).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_backup_from_before_a_removed_tombstone_does_not_bring_its_key_back() {
    restore_after_a_tombstone_was_removed("compact").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_deleted_key_does_not_return_after_compaction_was_turned_off() {
    restore_after_a_tombstone_was_removed("delete").await;
}

async fn restore_after_a_tombstone_was_removed(later_policy: &str) {
    let mut replicas = Replicas::new(COMPACT).await;
    replicas.write(0, "deleted", Some("old")).await;
    // A snapshot of the running node, which looks like a crash when it is restored.
    let backup = replicas.machine(3).first().backup();
    replicas.write(0, "deleted", None).await;
    for offset in 2..5 {
        replicas.write(offset, &offset.to_string(), Some(&value(offset))).await;
        replicas.compacted_to(offset).await;
    }
    let is_removed = |id| replicas.find(id, "t-0", "deleted").is_none().then_some(());
    eventually("all remove the tombstone", || ALL.into_iter().try_for_each(is_removed)).await;
    let change = format!("config set --topic t retention.ms=-1 cleanup.policy={later_policy}");
    replicas.any().command(&change).await.assert(0, "");
    replicas.stop(3).await;
    replicas.machine(3).first().restore(&backup, "");
    replicas.start(&[3]).await;
    replicas.assert_all_serve(2..5).await;
}
