//! Tests that are too slow for the default suite.

use super::*;

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn a_thousand_partitions_share_a_few_connections_and_are_promoted() {
    const PARTITIONS: i32 = 1_000;
    let (source, mirror) = two_sites(&[]).await;
    source.add_topic("t", PARTITIONS, 1).await;
    let producer = Producer::new(source.client(), ProducerConfig::default());
    let write_all = async || {
        let mut receipts = Vec::new();
        for partition in 0..PARTITIONS {
            let record = value(&partition.to_string());
            receipts.push(producer.send("t", Some(partition), record).await.unwrap());
        }
        producer.flush().await;
        for receipt in receipts {
            receipt.delivered().await.unwrap();
        }
    };
    let wait_for_end = async |end| {
        let is_copied = async || {
            let topic = mirror.status().await.topics.pop()?;
            topic.partitions.iter().all(|one| one.end_offset == Some(end)).then_some(())
        };
        mirror.until("every partition is copied", is_copied).await;
    };
    let accepted = || source.metric("ottla_connections_accepted_total").unwrap();

    write_all().await;
    let before = accepted();
    mirror.create_link(LinkSpec { sync_interval_ms: 5_000, ..source.as_source() }).await;
    wait_for_end(1).await;
    write_all().await;
    wait_for_end(2).await;
    let connections = accepted() - before;
    assert!(connections <= 16.0, "the link opened {connections} connections");

    let report = mirror.promote().await.partitions;
    assert_eq!(report.len(), PARTITIONS as usize);
    assert!(report.iter().all(|one| one.copied_end_offset == Some(2)), "{report:?}");
    for partition in [0, 500, PARTITIONS - 1] {
        mirror.assert_copy_at(&source, &Partition::new("t", partition)).await;
    }
    tokio::join!(mirror.stop(), source.stop());
}
