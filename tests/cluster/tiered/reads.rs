//! Reads of evicted records, from a directory store.

use std::{
    fs,
    path::{Path, PathBuf},
};

use kafka_protocol::messages::{
    FetchRequest, TopicName,
    fetch_request::{FetchPartition, FetchTopic},
};
use ottla_client::Resource;
use ottla_core::protocol::{
    ResponseError::{self, *},
    batch::Batches,
    generated::{
        ListOffsetsRequest,
        list_offsets_request::{ListOffsetsPartition, ListOffsetsTopic},
    },
};
use tempfile::TempDir;

use crate::{
    common::{TestNode, call, record, serve_with},
    coordinators::{
        share_delivery::{Member, REJECT, SMALL_STATE_TOPIC, reset},
        transactional_records::{self as transactions, aborted_before, retry},
    },
    metrics::{detail::Scrape, lag::commit},
    protocol::delete_records::delete_before,
};

const EARLIEST: i64 = -2;
const MAX_TIMESTAMP: i64 = -3;
const EARLIEST_LOCAL: i64 = -4;
const LATEST_TIERED: i64 = -5;
const EARLIEST_PENDING: i64 = -6;

/// The configs of a topic that evicts every record as soon as it is uploaded.
pub(super) const EVICTING: [(&str, &str); 3] =
    [("remote.storage.enable", "true"), ("retention.ms", "-1"), ("local.retention.ms", "1")];

/// An empty store, and its URL.
pub(super) fn new_store() -> (TempDir, String) {
    let store = tempfile::tempdir().unwrap();
    let url = format!("file://{}", store.path().display());
    (store, url)
}

/// The settings of a node that uploads without delay, followed by `more`.
pub(super) fn eager<'a>(url: &'a str, more: &[(&'a str, &'a str)]) -> Vec<(&'a str, &'a str)> {
    let settings = [
        ("ottla.remote.url", url),
        ("ottla.remote.encryption.key", "b1946ac92492d2347c6235b4d2611184"),
        ("ottla.remote.upload.bytes", "1024"),
        ("ottla.remote.upload.interval.ms", "100"),
        ("remote.log.manager.task.interval.ms", "50"),
        SMALL_STATE_TOPIC,
    ];
    [&settings[..], more].concat()
}

/// A node whose topic `t` is [`EVICTING`].
pub(super) async fn tiered() -> (TestNode, TempDir) {
    let (store, url) = new_store();
    let node = serve_with(&eager(&url, &[])).await;
    node.create_topic_with("t", &EVICTING).await;
    (node, store)
}

/// Produces a batch for each timestamp. Each is too large to share a chunk.
pub(super) async fn produce(node: &TestNode, timestamps: &[i64]) {
    let mut end = 0;
    for &timestamp_ms in timestamps {
        let value = (0..2_000_u64).map(|at| (at.wrapping_mul(at * 2_654_435_761) >> 24) as u8);
        node.produce("t", [record("k", Some(value.collect()), timestamp_ms)])
            .await
            .remove(0)
            .unwrap();
        end = list_offset(node, -1).await.unwrap();
    }
    wait_for_eviction(node, end).await;
}

pub(super) async fn wait_for_eviction(node: &TestNode, end: i64) {
    let is_evicted = async || (list_offset(node, EARLIEST_LOCAL).await == Ok(end)).then_some(());
    retry("the records are evicted", is_evicted).await;
}

pub(super) async fn list_offset(node: &TestNode, timestamp: i64) -> Result<i64, ResponseError> {
    let partition = ListOffsetsPartition::default().with_timestamp(timestamp);
    let topic = ListOffsetsTopic::default().with_name(TopicName("t".into()));
    let request = ListOffsetsRequest::default()
        .with_replica_id((-1).into())
        .with_topics(vec![topic.with_partitions(vec![partition])]);
    let response = call(&mut node.connect().await, &request, 11).await;
    let found = &response.topics[0].partitions[0];
    ResponseError::try_from_code(found.error_code).map_or(Ok(found.offset), Err)
}

/// The base offset of the first batch that a fetch returns.
pub(super) async fn fetch(node: &TestNode, from: i64) -> Result<i64, ResponseError> {
    let partition = FetchPartition::default().with_fetch_offset(from).with_partition_max_bytes(1);
    let topic = FetchTopic::default().with_topic(TopicName("t".into()));
    let request = FetchRequest::default().with_topics(vec![topic.with_partitions(vec![partition])]);
    retry("the store responds in time", async || {
        let response = call(&mut node.connect().await, &request, 12).await;
        let data = &response.responses[0].partitions[0];
        let batches = Batches::parse_stored(data.records.clone().unwrap_or_default()).unwrap();
        let error = ResponseError::try_from_code(data.error_code);
        error.map(Err).or(batches.first().map(|batch| Ok(batch.base_offset().0)))
    })
    .await
}

/// The chunk of `t` that starts at `offset`.
pub(super) fn chunk(node: &TestNode, store: &Path, offset: i64) -> PathBuf {
    let topic = node.node.context().image().topic_by_name("t").unwrap().id;
    let chunks = fs::read_dir(store.join(format!("topics/{topic}/0/0/chunks"))).unwrap();
    let mut paths = chunks.map(|entry| entry.unwrap().path());
    paths.find(|path| fs::read(path).unwrap().starts_with(&offset.to_be_bytes())).unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn the_lag_in_seconds_has_the_timestamp_of_an_evicted_record() {
    let (node, _store) = tiered().await;
    let start_ms = node.node.context().clock.wall_ms();
    produce(&node, &[100, start_ms - 600_000, 300]).await;
    commit(&node.client(), "g", "t", 1, 1).await;
    let nodes = [node];
    let scrape =
        Scrape::until(&nodes, &[("group_lag_records", &[2]), ("group_lag_times_left_out", &[0])])
            .await;
    let elapsed = (nodes[0].node.context().clock.wall_ms() - start_ms) / 1_000;
    let seconds = scrape.values("group_lag_seconds")[0];
    assert!((599..=601 + elapsed).contains(&seconds), "{seconds}");
    assert!(scrape.values("partition_remote_bytes")[0] > 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_consumer_and_list_offsets_see_evicted_records() {
    let (node, _store) = tiered().await;
    assert_eq!(list_offset(&node, LATEST_TIERED).await, Ok(-1));
    assert_eq!(list_offset(&node, EARLIEST_PENDING).await, Ok(-1));
    produce(&node, &[100, 200, 900, 300]).await;
    node.set(Resource::Topic("t".into()), "local.retention.ms", "-2").await;
    node.set(Resource::Topic("t".into()), "remote.log.copy.disable", "true").await;
    assert_eq!(list_offset(&node, LATEST_TIERED).await, Ok(3));
    assert_eq!(list_offset(&node, EARLIEST_PENDING).await, Ok(-1));
    node.produce("t", [record("k", None, 500)]).await.remove(0).unwrap();
    assert_eq!(list_offset(&node, EARLIEST_PENDING).await, Ok(4));

    assert_eq!(node.consume("t").await.len(), 5);
    assert!(node.metric("ottla_remote_read_bytes_total").unwrap() > 0.0);
    for (timestamp, offset) in
        [(EARLIEST, 0), (MAX_TIMESTAMP, 2), (0, 0), (150, 1), (400, 2), (901, -1)]
    {
        assert_eq!(list_offset(&node, timestamp).await, Ok(offset), "{timestamp}");
    }
    assert_eq!(delete_before(&node, "t", 3, 60_000).await, (0, 3));
    assert_eq!((fetch(&node, 2).await, fetch(&node, 3).await), (Err(OffsetOutOfRange), Ok(3)));
    for (timestamp, offset) in [(EARLIEST, 3), (MAX_TIMESTAMP, 4), (0, 3), (400, 4)] {
        assert_eq!(list_offset(&node, timestamp).await, Ok(offset), "{timestamp}");
    }
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_topic_without_a_cleanup_policy_is_evicted_but_never_expires() {
    let (node, _store) = tiered().await;
    for (name, value) in
        [("cleanup.policy", ""), ("local.retention.ms", "-2"), ("retention.ms", "1")]
    {
        node.set(Resource::Topic("t".into()), name, value).await;
    }
    produce(&node, &[100, 200]).await;
    assert_eq!((list_offset(&node, EARLIEST).await, fetch(&node, 0).await), (Ok(0), Ok(0)));
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn read_committed_learns_of_a_transaction_that_spans_chunks() {
    let (node, store) = tiered().await;
    let nodes = [node];
    let (node, ids) = (&nodes[0], transactions::init(&nodes).await);
    // 30 batches of 68 bytes need more than one chunk.
    for sequence in 0..30 {
        assert_eq!(transactions::produce(node, ids, sequence, 12).await, Ok(sequence.into()));
    }
    let ids = transactions::end(&nodes, ids, false).await;
    assert_eq!(transactions::produce(node, ids, 0, 12).await, Ok(31));
    transactions::end(&nodes, ids, true).await;
    wait_for_eviction(node, 33).await;
    let first = fs::read(chunk(node, store.path(), 0)).unwrap();
    assert!(first.len() < 30 * 68, "the marker is in a later chunk");
    for from in 0..33 {
        assert_eq!(fetch(node, from).await, Ok(from));
        assert_eq!(aborted_before(node, from, 33).await, Vec::from_iter((from <= 30).then_some(0)));
    }
    let [node] = nodes;
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_share_group_finds_receives_and_copies_evicted_records() {
    let (node, _store) = tiered().await;
    node.create_topic_with("dlq.t", &[("errors.deadletterqueue.group.enable", "true")]).await;
    for (name, value) in [
        ("share.auto.offset.reset", "by_duration:P3650D"),
        ("errors.deadletterqueue.topic.name", "dlq.t"),
        ("errors.deadletterqueue.copy.record.enable", "true"),
    ] {
        node.set(Resource::Group("g".into()), name, value).await;
    }
    let yesterday_ms = node.node.context().clock.wall_ms() - 86_400_000;
    produce(&node, &[1, yesterday_ms, yesterday_ms]).await;
    reset(&node, -1).await;
    let mut member = Member::new(&node, "a").await;
    assert_eq!(member.fetch(1).await, [(1, 1, 1)]);
    assert_eq!(member.fetch(1).await, [(2, 2, 1)]);
    assert_eq!(member.acknowledge(&[(1, 1, REJECT)]).await, None);
    let letter =
        retry("the dead letter is written", async || node.consume("dlq.t").await.pop()).await;
    assert_eq!(letter.value.map(|value| value.len()), Some(2_000));
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_share_state_stays_local_although_it_is_tiered() {
    const STATE: &str = "__share_group_state";
    let (node, _store) = tiered().await;
    reset(&node, 0).await;
    for (name, value) in [("remote.storage.enable", "true"), ("local.retention.ms", "1")] {
        node.set(Resource::Topic(STATE.into()), name, value).await;
    }
    reset(&node, 1).await;
    // These take several rounds of eviction, which would also cover the state.
    for end in 1..=3 {
        produce(&node, &[1]).await;
        wait_for_eviction(&node, end).await;
    }
    let context = node.node.context();
    let topic = context.image().topic_by_name(STATE).unwrap().id;
    let id =
        ottla_core::base::TopicPartition { topic, partition: ottla_core::base::PartitionIndex(0) };
    let log = context.partitions.lookup(id).unwrap().log();
    assert!(log.log_end_offset().0 >= 2 && log.local_start_offset() == log.log_start_offset());
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_damaged_or_missing_object_is_a_retriable_error_until_it_is_restored() {
    let (node, store) = tiered().await;
    for timestamp_ms in [100, 200, 300] {
        produce(&node, &[timestamp_ms]).await;
    }
    let paths = [0, 1].map(|offset| chunk(&node, store.path(), offset));
    let intact = paths.each_ref().map(|path| fs::read(path).unwrap());
    let mut damaged = intact[0].clone();
    damaged[100] ^= 1;
    fs::write(&paths[0], damaged).unwrap();
    fs::remove_file(&paths[1]).unwrap();
    for (offset, reason) in [(0, "damaged"), (1, "missing")] {
        assert_eq!(fetch(&node, offset).await, Err(KafkaStorageError));
        assert_eq!(list_offset(&node, 100 * offset + 50).await, Err(KafkaStorageError));
        let failures = format!(r#"ottla_remote_read_failures_total{{reason="{reason}"}}"#);
        assert_eq!(node.metric(&failures), Some(2.0));
    }
    assert_eq!((fetch(&node, 2).await, list_offset(&node, EARLIEST).await), (Ok(2), Ok(0)));

    paths.iter().zip(intact).for_each(|(path, bytes)| fs::write(path, bytes).unwrap());
    for offset in [0, 1] {
        assert_eq!(
            retry("the object is read", async || fetch(&node, offset).await.ok()).await,
            offset
        );
    }
    node.stop().await;
}
