//! The rules for a source that deletes records or topics.

use ottla_log::Origin;
use ottla_replication::{Acks, Carrier};

use ottla_core::{
    base::{LeaderEpoch, Offset, PartitionIndex, TopicPartition},
    link::admin::LinkState,
    protocol::batch::{BatchBuilder, BatchOptions, NewRecord},
};

use super::*;

#[tokio::test(flavor = "multi_thread")]
async fn a_mirror_keeps_its_records_if_the_source_topic_is_created_again() {
    let (source, mirror) = two_sites(&[]).await;
    let delete = async |site: &Site| {
        let results = site.client().delete_topics(&["t".to_owned()]).await.unwrap();
        assert!(results.iter().all(|(_, result)| result.is_ok()), "{results:?}");
    };
    source.create_topic("t").await;
    source.write("t", &["old"]).await;
    mirror.create_link(source.as_source()).await;
    mirror.assert_copy(&source, "t").await;

    delete(&source).await;
    source.create_topic("t").await;
    source.write("t", &["a", "b"]).await;
    mirror.wait_for_state("t", PartitionState::Stopped).await;
    mirror.resume(true).await;
    let stopped = mirror.wait_for_state("t", PartitionState::Stopped).await;
    assert!(stopped.reason.as_ref().unwrap().contains("re-created"), "{stopped:?}");
    assert_eq!(mirror.status().await.state, LinkState::Degraded);
    assert_fails(mirror.run(promote()).await, ErrorKind::NotReady, "nothing was promoted");
    assert_eq!(mirror.read("t").await, "0:old");

    delete(&mirror).await;
    mirror.assert_copy(&source, "t").await;
    assert_eq!(mirror.read("t").await, "0:a 1:b");
    tokio::join!(mirror.stop(), source.stop());
}

/// Appends a record at `offset` as a replica would, because no producer can skip offsets.
async fn append_at(site: &Site, offset: i64, text: &str) {
    let context = site.node.context();
    let topic = context.image().topic_by_name("t").unwrap().id;
    let at = TopicPartition { topic, partition: PartitionIndex(0) };
    let (base_offset, leader_epoch) = (Offset(offset), LeaderEpoch(0));
    let mut batch =
        BatchBuilder::new(BatchOptions { base_offset, leader_epoch, ..Default::default() });
    let (timestamp_ms, value) = (SystemClock.wall_ms(), Some(text.as_bytes()));
    batch.push(&NewRecord { timestamp_ms, value, ..NewRecord::default() });
    let batches = vec![batch.build().unwrap().bytes().clone()];
    let partition = context.partitions.lookup(at).unwrap();
    let appended = partition.append(batches, Carrier::default(), Acks::All, Origin::Replication);
    timeout(LONG, appended).await.unwrap().unwrap().unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn records_that_the_source_deleted_are_skipped_and_reported() {
    const FAR: i64 = 5_000_000_000;
    let (source, mirror) = two_sites(&[]).await;
    source.create_topic("t").await;
    source.write("t", &["a", "b"]).await;
    mirror.create_link(source.as_source()).await;
    mirror.assert_copy(&source, "t").await;

    mirror.pause("t").await;
    source.write("t", &["c", "d", "e"]).await;
    source.delete_before("t", 4).await;
    mirror.resume(false).await;
    mirror.assert_copy(&source, "t").await;
    assert_eq!(mirror.read("t").await, "4:e");
    let status = mirror.wait_for_state("t", PartitionState::Copying).await;
    assert!(status.reason.as_ref().unwrap().contains("skipped offsets 2 to 3"), "{status:?}");
    assert_eq!(mirror.metric(r#"ottla_link_skipped_offsets_total{link="dr"}"#), Some(2.0));

    // The distance does not fit the 32 bits of a batch's or a segment's relative offsets.
    mirror.pause("t").await;
    append_at(&source, FAR, "far").await;
    source.delete_before("t", FAR).await;
    mirror.resume(false).await;
    mirror.assert_copy(&source, "t").await;
    assert_eq!(mirror.read("t").await, format!("{FAR}:far"));

    // An empty log has no batch to copy, but the next record must still get the source's offset.
    mirror.pause("t").await;
    source.write("t", &["f", "g"]).await;
    source.delete_before("t", FAR + 3).await;
    mirror.resume(false).await;
    mirror.assert_copy(&source, "t").await;
    mirror.promote().await;
    mirror.write("t", &["local"]).await;
    assert_eq!(mirror.read("t").await, format!("{}:local", FAR + 3));
    tokio::join!(mirror.stop(), source.stop());
}
