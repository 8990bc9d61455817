//! Tiered storage with the directory store.

mod limits;
mod operations;
mod other_readers;
mod reads;
mod repair;
mod restore;
mod rights;
mod unused;

use std::{ops::Range, path::Path, sync::Arc};

use ottla_log::Log;

use ottla_core::base::{Offset, PartitionIndex, TopicPartition};

use crate::common::{Machine, TestCluster, TestNode, eventually, record};

fn log(node: &TestNode) -> Arc<Log> {
    let context = node.node.context();
    let topic = context.image().topic_by_name("t").unwrap().id;
    context.partitions.lookup(TopicPartition { topic, partition: PartitionIndex(0) }).unwrap().log()
}

/// Produces one record for each offset, and waits until they are evicted.
async fn produce_and_evict(node: &TestNode, offsets: Range<u8>) {
    let end = Offset(offsets.end.into());
    let records = offsets.map(|offset| record("k", Some(vec![offset; 500]), 1_000));
    assert!(node.produce("t", records).await.iter().all(Result::is_ok));
    eventually("the records are evicted", || (log(node).local_start_offset() == end).then_some(()))
        .await;
}

fn count_files(directory: &Path) -> usize {
    let entries = std::fs::read_dir(directory).into_iter().flatten().flatten();
    entries.map(|entry| if entry.path().is_dir() { count_files(&entry.path()) } else { 1 }).sum()
}

#[tokio::test(flavor = "multi_thread")]
async fn evicted_records_survive_a_restart_and_are_purged_with_their_topic() {
    let (machine, bucket) = (Machine::default(), tempfile::tempdir().unwrap());
    let url = format!("file://{}", bucket.path().display());
    let settings = [
        ("ottla.remote.url", url.as_str()),
        ("ottla.remote.encryption.key", "a key that protects nothing outside this test"),
        ("ottla.remote.upload.bytes", "1024"),
        ("ottla.remote.upload.interval.ms", "100"),
        ("ottla.remote.delete.delay.ms", "0"),
        ("remote.log.manager.task.interval.ms", "100"),
    ];
    let node = TestCluster::standalone(&machine, &settings).await;
    let configs =
        [("remote.storage.enable", "true"), ("retention.ms", "-1"), ("local.retention.ms", "1")];
    node.create_topic_with("t", &configs).await;
    produce_and_evict(&node, 0..10).await;
    node.stop().await;

    let node = TestCluster::standalone(&machine, &settings).await;
    let starts = (log(&node).log_start_offset(), log(&node).local_start_offset());
    assert_eq!(starts, (Offset(0), Offset(10)));
    produce_and_evict(&node, 10..20).await;
    let values: Vec<_> =
        node.consume("t").await.iter().map(|it| it.value.as_ref().unwrap()[0]).collect();
    assert_eq!(values, (0..20).collect::<Vec<u8>>());

    let directory = bucket.path().join(format!("topics/{}", log(&node).topic_id()));
    assert!(count_files(&directory) >= 3, "a manifest, and a chunk of each leader");
    node.client().delete_topics(&["t".to_owned()]).await.unwrap();
    eventually("the topic is purged", || (count_files(&directory) == 0).then_some(())).await;
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn backfilled_records_expire_from_the_store_by_their_arrival() {
    let (machine, (_store, url)) = (Machine::default(), reads::new_store());
    let settings = reads::eager(&url, &[]);
    let node = TestCluster::standalone(&machine, &settings).await;
    node.create_topic_with("t", &[("remote.storage.enable", "true"), ("local.retention.ms", "1")])
        .await;
    produce_and_evict(&node, 0..5).await;
    node.stop().await;

    // The new leader has only the manifest's times for the evicted records.
    let node = TestCluster::standalone(&machine, &settings).await;
    produce_and_evict(&node, 5..10).await;
    assert_eq!(log(&node).log_start_offset(), Offset(0));
    assert_eq!(node.consume("t").await.len(), 10);
    node.set(ottla_client::Resource::Topic("t".into()), "retention.ms", "1").await;
    eventually("the records expire", || (log(&node).log_start_offset().0 == 10).then_some(()))
        .await;
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_offsets_topic_cannot_be_tiered() {
    let (node, _store) = reads::tiered().await;
    node.shared_client.committed("group", None).await.unwrap();
    let set =
        node.command("config set --topic __consumer_offsets remote.storage.enable=true").await;
    set.assert(1, "its coordinator reads only the local log");
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_compacted_topic_is_copied_although_its_tiering_was_turned_off() {
    let (machine, bucket) = (Machine::default(), tempfile::tempdir().unwrap());
    let url = format!("file://{}", bucket.path().display());
    let settings = [
        ("ottla.remote.url", url.as_str()),
        ("ottla.remote.encryption.key", "a key that protects nothing outside this test"),
        ("ottla.remote.backup.interval.ms", "100"),
    ];
    let node = TestCluster::standalone(&machine, &settings).await;
    let configs = [("cleanup.policy", "compact"), ("remote.log.delete.on.disable", "true")];
    node.create_topic_with("t", &configs).await;
    node.produce("t", [record("k", Some(vec![1]), 1_000)]).await.remove(0).unwrap();
    let chunks = bucket.path().join(format!("topics/{}/0/0/chunks", log(&node).topic_id()));
    eventually("the record is uploaded", || (count_files(&chunks) > 0).then_some(())).await;
    node.stop().await;
}

mod long {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    #[ignore = "slow"]
    async fn a_node_that_starts_without_its_store_reports_its_lag_and_applies_retention() {
        let (machine, (store, url)) = (Machine::default(), reads::new_store());
        let settings = reads::eager(&url, &[]);
        let node = TestCluster::standalone(&machine, &settings).await;
        node.create_topic_with("t", &reads::EVICTING).await;
        produce_and_evict(&node, 0..2).await;
        node.stop().await;

        std::fs::write(store.path().join("cluster.json"), "damaged").unwrap();
        let node = TestCluster::standalone(&machine, &settings).await;
        node.produce("t", [record("k", Some(vec![2]), 1_000)]).await.remove(0).unwrap();
        let lag = || node.metric(r#"ottla_remote_upload_lag_bytes{kind="tiered"}"#);
        eventually("the lag is reported", || lag().filter(|bytes| *bytes > 0.0)).await;
        assert_eq!(log(&node).log_start_offset(), Offset(0));
        node.set(ottla_client::Resource::Topic("t".into()), "retention.bytes", "0").await;
        eventually("the records expire", || (log(&node).log_start_offset().0 == 3).then_some(()))
            .await;
        node.stop().await;
    }
}
