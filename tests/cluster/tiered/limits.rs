//! Evicted records under quotas, rate limits and timeouts, and eviction on a disk that fills up.

use std::{fs, process::Command};

use kafka_protocol::messages::{
    FetchRequest, FetchResponse, TopicName,
    fetch_request::{FetchPartition, FetchTopic},
};
use ottla_client::Resource;
use ottla_core::{
    base::Offset,
    protocol::{
        ResponseError::RequestTimedOut,
        generated::{
            ListOffsetsRequest,
            list_offsets_request::{ListOffsetsPartition, ListOffsetsTopic},
        },
    },
};
use ottla_log::Dir as _;
use tokio::io::AsyncWriteExt as _;

use super::{
    log,
    reads::{chunk, fetch, list_offset, new_store, produce, tiered},
};
use crate::{
    common::{Machine, TestCluster, TestNode, call, eventually, frame, record},
    coordinators::transactional_records::retry,
    remote_store::STORE_KEY,
    security::quotas,
};

const MIB: u64 = 1 << 20;

/// Sends one request for one batch of `t`.
pub(super) async fn fetch_once(node: &TestNode, from: i64, rack: &'static str) -> FetchResponse {
    let partition = FetchPartition::default().with_fetch_offset(from).with_partition_max_bytes(1);
    let topic = FetchTopic::default().with_topic(TopicName("t".into()));
    let request = FetchRequest::default()
        .with_rack_id(rack.into())
        .with_topics(vec![topic.with_partitions(vec![partition])]);
    let response: FetchResponse = call(&mut node.connect().await, &request, 12).await;
    let mut partitions = response.responses.iter().flat_map(|topic| &topic.partitions);
    assert!(partitions.all(|data| data.error_code == 0), "{response:?}");
    response
}

fn has_records(response: &FetchResponse) -> bool {
    let partitions = response.responses.iter().flat_map(|topic| &topic.partitions);
    partitions.filter_map(|data| data.records.as_ref()).any(|records| !records.is_empty())
}

#[tokio::test(flavor = "multi_thread")]
async fn evicted_records_count_against_the_fetch_quota() {
    let (node, _store) = tiered().await;
    produce(&node, &[1]).await;
    node.set(Resource::Broker(1), "remote.fetch.max.wait.ms", "60000").await;
    // The burst of 550 bytes covers an empty response, but not the batch.
    quotas::set(&node, "client-id", "consumer_byte_rate", 500.0).await;
    assert_eq!(fetch_once(&node, 1, "").await.throttle_time_ms, 0);
    let response = fetch_once(&node, 0, "").await;
    assert!(has_records(&response) && response.throttle_time_ms > 0, "{response:?}");
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_fetch_rate_limit_holds_back_only_downloads_and_causes_no_error() {
    let (node, _store) = tiered().await;
    produce(&node, &[100, 200, 300, 400]).await;
    node.create_topic("local").await;
    node.produce("local", [record("k", None, 1)]).await.remove(0).unwrap();
    let rate = "remote.log.manager.fetch.max.bytes.per.second";
    node.set(Resource::Broker(1), rate, "1").await;

    // The first download takes the limit's budget for half an hour.
    assert_eq!(fetch(&node, 0).await, Ok(0));
    assert!(!has_records(&fetch_once(&node, 2, "").await));
    assert_eq!(fetch(&node, 0).await, Ok(0), "cached records are exempt");
    assert_eq!(list_offset(&node, 350).await, Ok(3), "so are lookups");
    assert_eq!(node.consume("local").await.len(), 1);

    node.set(Resource::Broker(1), rate, "1000000000").await;
    assert_eq!(fetch(&node, 2).await, Ok(2));
    assert!(node.metric("ottla_remote_read_throttled_total") >= Some(1.0));
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn kafka_15859_lookups_in_a_hanging_store_time_out_and_block_no_other_request() {
    let (node, store) = tiered().await;
    produce(&node, &[100]).await;
    // Opening a named pipe blocks until it has a writer.
    let (path, intact) = (chunk(&node, store.path(), 0), store.path().join("intact"));
    fs::rename(&path, &intact).unwrap();
    assert!(Command::new("mkfifo").arg(&path).status().unwrap().success());
    let by_time = |timeout_ms| {
        let partition = ListOffsetsPartition::default().with_timestamp(50);
        let topic = ListOffsetsTopic::default().with_name(TopicName("t".into()));
        let request = ListOffsetsRequest::default().with_replica_id((-1).into());
        request
            .with_timeout_ms(timeout_ms)
            .with_topics(vec![topic.with_partitions(vec![partition])])
    };
    let error = async |timeout_ms, version| {
        let response = call(&mut node.connect().await, &by_time(timeout_ms), version).await;
        response.topics[0].partitions[0].error_code
    };
    let default_timeout = "remote.list.offsets.request.timeout.ms";
    node.set(Resource::Broker(1), default_timeout, "3600000").await;

    // More lookups than the node has threads.
    let mut waiting = Vec::new();
    for _ in 0..32 {
        let mut stream = node.connect().await;
        stream.write_all(&frame(&by_time(0), 11)).await.unwrap();
        waiting.push(stream);
    }
    assert_eq!(error(50, 10).await, RequestTimedOut.code());
    node.set(Resource::Broker(1), default_timeout, "50").await;
    assert_eq!([error(0, 9).await, error(0, 11).await], [RequestTimedOut.code(); 2]);
    node.produce("t", [record("k", None, 200)]).await.remove(0).unwrap();
    assert_eq!((list_offset(&node, -2).await, list_offset(&node, -1).await), (Ok(0), Ok(2)));

    let _writer = fs::File::options().read(true).write(true).open(&path).unwrap();
    fs::rename(&intact, &path).unwrap();
    let found = retry("the store responds", async || list_offset(&node, 50).await.ok()).await;
    assert_eq!(found, 0);
    drop(waiting);
    node.stop().await;
}

/// By their intervals and the retention, nothing would be uploaded or evicted during this test.
#[tokio::test(flavor = "multi_thread")]
async fn a_nearly_full_disk_evicts_before_it_rejects_a_write() {
    let (machine, (_store, url)) = (Machine::default(), new_store());
    // The reserve is 4 MiB, and the disk is nearly full below twice that.
    machine.first().set_capacity(Some(32 * MIB));
    let settings = [
        ("ottla.remote.url", &*url),
        STORE_KEY,
        ("ottla.remote.evict.disk.percent", "100"),
        ("remote.log.manager.task.interval.ms", "3600000"),
    ];
    let node = TestCluster::standalone(&machine, &settings).await;
    node.create_topic_with("t", &[("remote.storage.enable", "true"), ("retention.ms", "-1")]).await;
    let has_ballast = || machine.first().list("ottla-ballast").ok().filter(|all| all.len() == 64);
    eventually("the ballast exists", has_ballast).await;
    let free_bytes = || machine.first().space().unwrap().usable_bytes;
    machine.first().allocate("other", free_bytes() - 10 * MIB).unwrap();

    // More than the 6 MiB that producers may use. After each write, the node can catch up.
    let count = 16;
    for number in 0..count {
        let written = node.produce("t", [record("k", Some(vec![number; 500_000]), 1)]).await;
        assert!(written[0].is_ok(), "{written:?}");
        eventually("space is freed", || (free_bytes() > 6 * MIB).then_some(())).await;
        assert!(number > 1 || log(&node).local_start_offset() == Offset(0));
    }
    assert!(log(&node).local_start_offset() > Offset(0));
    let rejections = node.metric("ottla_storage_rejections_total{reason=\"produce\"}");
    assert_eq!(rejections.unwrap_or_default(), 0.0);
    let records = node.consume("t").await;
    let values: Vec<_> = records.iter().map(|it| it.value.as_ref().unwrap()[0]).collect();
    assert_eq!(values, Vec::from_iter(0..count));
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn by_default_a_quarter_of_the_volume_stays_free_for_an_outage() {
    let (machine, (store, url)) = (Machine::default(), new_store());
    machine.first().set_capacity(Some(64 * MIB));
    let settings =
        [("ottla.remote.url", &*url), STORE_KEY, ("remote.log.manager.task.interval.ms", "100")];
    let node = TestCluster::standalone(&machine, &settings).await;
    node.create_topic_with("t", &[("remote.storage.enable", "true"), ("retention.ms", "-1")]).await;
    let free_bytes = || machine.first().space().unwrap().usable_bytes;
    let write = async |numbers: std::ops::Range<u8>| {
        for number in numbers {
            let written = node.produce("t", [record("k", Some(vec![number; 500_000]), 1)]).await;
            assert!(written[0].is_ok(), "{written:?}");
        }
    };
    write(0..40).await;
    machine.first().allocate("other", free_bytes() - 12 * MIB).unwrap();
    eventually("a quarter is free", || (free_bytes() >= 16 * MIB).then_some(())).await;
    let local_start = log(&node).local_start_offset();
    assert!((1..30).contains(&local_start.0), "only the oldest records go: {local_start}");

    let elsewhere = tempfile::tempdir().unwrap();
    fs::rename(store.path(), elsewhere.path().join("unmounted")).unwrap();
    write(40..56).await;
    fs::rename(elsewhere.path().join("unmounted"), store.path()).unwrap();
    let records = node.consume("t").await;
    let values: Vec<_> = records.iter().map(|it| it.value.as_ref().unwrap()[0]).collect();
    assert_eq!(values, Vec::from_iter(0..56));
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn kafka_20609_a_timestamp_in_the_future_does_not_stop_the_eviction() {
    let (node, _store) = tiered().await;
    let topic = || Resource::Topic("t".into());
    node.set(topic(), "message.timestamp.after.max.ms", &i64::MAX.to_string()).await;
    node.produce("t", [record("k", None, i64::MAX / 2)]).await.remove(0).unwrap();
    eventually("the eviction", || (log(&node).local_start_offset().0 == 1).then_some(())).await;
    node.stop().await;
}
