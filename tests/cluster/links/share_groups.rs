//! The start offsets of share groups.

use ottla_client::{
    share_consumer::{AckType, ShareConfig, ShareConsumer, ShareRecord},
    share_groups,
};

use super::*;

async fn acquire(site: &Site, count: usize) -> (ShareConsumer, Vec<ShareRecord>) {
    let mut consumer = ShareConsumer::new(site.client(), ShareConfig::new("q", &["t"]));
    let mut records = Vec::new();
    while records.len() < count {
        let polled = consumer.poll(LONG).await.unwrap();
        assert!(!polled.is_empty(), "{records:?}");
        records.extend(polled);
    }
    (consumer, records)
}

#[tokio::test(flavor = "multi_thread")]
async fn after_a_promotion_a_share_group_continues_at_its_oldest_unfinished_record() {
    let (source, mirror) = two_sites(&[
        ("share.coordinator.state.topic.num.partitions", "1"),
        ("group.share.assignment.interval.ms", "0"),
    ])
    .await;
    source.create_topic("t").await;
    source.write("t", &["a", "b", "c", "d"]).await;
    let start = BTreeMap::from([(first("t"), 0)]);
    share_groups::alter_offsets(&source.shared_client, "q", &start).await.unwrap();
    assert_eq!(mirror.create_link(source.as_source()).await.groups, ["q"]);

    let (mut consumer, records) = acquire(&source, 4).await;
    for index in [0, 2] {
        consumer.acknowledge(&records[index].acquisition, AckType::Accept);
    }
    let outcomes = consumer.commit().await;
    assert!(outcomes.len() == 2 && outcomes.iter().all(|it| it.outcome.error().is_none()));
    consumer.close().await.unwrap();

    let cutover = mirror.promote().await;
    assert!(
        cutover.warnings.iter().any(|it| it.message.contains("delivered again")),
        "{cutover:?}"
    );
    let (_, records) = acquire(&mirror, 3).await;
    assert_eq!(records.iter().map(|it| it.acquisition.offset).collect::<Vec<_>>(), [1, 2, 3]);
    tokio::join!(mirror.stop(), source.stop());
}

#[tokio::test(flavor = "multi_thread")]
async fn after_a_failback_a_share_group_receives_the_records_that_replace_those_it_had_accepted() {
    let (east, west) = two_sites(&[
        ("share.coordinator.state.topic.num.partitions", "1"),
        ("group.share.assignment.interval.ms", "0"),
    ])
    .await;
    east.create_topic("t").await;
    east.write("t", &["a", "b"]).await;
    west.create_link(east.as_source()).await;
    west.assert_copy(&east, "t").await;
    west.pause("t").await;
    east.write("t", &["lost"]).await;
    west.fail_over().await;
    west.write("t", &["c", "d"]).await;

    let start = BTreeMap::from([(first("t"), 0)]);
    share_groups::alter_offsets(&east.shared_client, "q", &start).await.unwrap();
    let (mut consumer, records) = acquire(&east, 3).await;
    for record in &records {
        consumer.acknowledge(&record.acquisition, AckType::Accept);
    }
    assert!(consumer.commit().await.iter().all(|it| it.outcome.error().is_none()));
    consumer.close().await.unwrap();

    east.plan(cutover::fail_back(&west, true)).await;
    east.assert_copy(&west, "t").await;
    east.promote().await;
    let (_, records) = acquire(&east, 2).await;
    assert_eq!(records.iter().map(|it| it.acquisition.offset).collect::<Vec<_>>(), [2, 3]);
    tokio::join!(east.stop(), west.stop());
}
