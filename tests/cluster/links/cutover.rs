//! Promotion, failover and failback.

use ottla_client::Committed;
use ottla_core::link::admin::LinkState;

use super::*;

/// Writes with an idempotent producer, and then aborts and commits a transaction.
async fn write_with_producer_ids(site: &Site, [idempotent, aborted, committed]: [&str; 3]) {
    let config = ProducerConfig { idempotent: true, ..ProducerConfig::default() };
    site.write_with(config, &first("t"), [value(idempotent)]).await;
    let mut producer = site.transactional_producer().await;
    open(&mut producer, "t", aborted).await;
    producer.abort().await.unwrap();
    open(&mut producer, "t", committed).await;
    producer.commit().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn after_a_promotion_local_producers_may_have_the_ids_of_the_source() {
    let (source, mirror) = two_sites(&[]).await;
    source.create_topic("t").await;
    // No periodic round follows the first, so only the promotion can copy the group's offset.
    mirror.create_link(LinkSpec { sync_interval_ms: 3_600_000, ..source.as_source() }).await;
    write_with_producer_ids(&source, ["a", "b", "c"]).await;
    source.wait_for_offset(&first("t"), OffsetSpec::Latest, 5).await;
    let offsets = BTreeMap::from([(first("t"), Committed::at(4))]);
    source.shared_client.commit("billing", &offsets).await.unwrap();

    let [report] = &mirror.promote().await.partitions[..] else { panic!("not one partition") };
    let counts = (report.copied_end_offset, report.missing_offsets, report.aborted_transactions);
    assert_eq!(counts, (Some(5), Some(0), 0));
    assert_eq!(mirror.shared_client.committed("billing", None).await.unwrap(), offsets);
    assert_eq!(mirror.status().await.state, LinkState::Promoted);
    mirror.assert_copy(&source, "t").await;

    source.write("t", &["late"]).await;
    write_with_producer_ids(&mirror, ["x", "y", "z"]).await;
    mirror.wait_for_offset(&first("t"), OffsetSpec::Latest, 10).await;
    assert_eq!(mirror.read("t").await, "0:a 3:c 5:x 8:z");
    // The producer ID, its epoch and the base sequence.
    let batches = mirror.batches(&first("t")).await;
    let producers: Vec<_> = batches.iter().map(|batch| &batch[43..57]).collect();
    assert_eq!(producers[..5], producers[5..], "the producers did not collide");

    assert_eq!(mirror.run(Command::Delete { link: LINK.to_owned() }).await, Ok(Reply::Done));
    mirror.shared_client.create_partitions("t", 2).await.unwrap();
    mirror.write("t", &["last"]).await;
    assert_eq!(mirror.read("t").await, "0:a 3:c 5:x 8:z 10:last");
    tokio::join!(mirror.stop(), source.stop());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_failover_without_the_source_aborts_an_open_transaction() {
    let (source, mirror) = two_sites(&[]).await;
    source.create_topic("t").await;
    let mut producer = source.transactional_producer().await;
    source.write("t", &["a"]).await;
    open(&mut producer, "t", "open").await;
    source.write("t", &["b"]).await;
    mirror.create_link(source.as_source()).await;
    mirror.assert_copy(&source, "t").await;
    assert_eq!(mirror.read("t").await, "0:a");
    let refused = mirror.shared_client.link_command(promote(), Duration::from_secs(1)).await;
    assert_fails(refused.unwrap(), ErrorKind::NotReady, "nothing was promoted");
    source.stop().await;
    drop(producer);

    let cutover = mirror.fail_over().await;
    let report = &cutover.partitions[0];
    assert_eq!((report.copied_end_offset, report.aborted_transactions), (Some(3), 1));
    assert!(cutover.warnings.iter().any(|one| one.message.contains("unreachable")), "{cutover:?}");
    // The abort marker has offset 3.
    mirror.write("t", &["c"]).await;
    assert_eq!(mirror.read("t").await, "0:a 2:b 4:c");
    mirror.stop().await;
}

pub(super) fn fail_back(source: &Site, truncate: bool) -> Command {
    let (spec, secrets) = (source.as_source(), Secrets::default());
    Command::Create { spec, secrets, dry_run: false, failback: true, truncate }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_failback_truncates_only_after_confirmation_and_can_be_repeated() {
    let (east, west) = two_sites(&[]).await;
    let id = |site: &Site| site.node.context().image().topic_by_name("t").unwrap().id;
    let copied = |site: &Site| site.metric(r#"ottla_link_copied_records_total{link="dr"}"#);
    east.create_topic("t").await;
    east.write("t", &["a", "b"]).await;
    west.create_link(east.as_source()).await;
    west.assert_copy(&east, "t").await;
    let ids = (id(&east), id(&west));
    west.pause("t").await;
    east.write("t", &["lost"]).await;
    west.fail_over().await;
    west.write("t", &["c", "d"]).await;

    assert_fails(east.run(create(west.as_source())).await, ErrorKind::Conflict, "--failback");
    let unconfirmed = east.run(fail_back(&west, false)).await;
    assert_fails(unconfirmed, ErrorKind::NeedsConfirmation, "2 to 2 in partition 0");
    assert_eq!(east.read("t").await, "0:a 1:b 2:lost");
    assert_eq!(east.plan(fail_back(&west, true)).await.topics[0].truncated_offsets, Some(1));
    east.assert_copy(&west, "t").await;
    assert_eq!(east.read("t").await, "0:a 1:b 2:c 3:d");
    let is_counted = async || copied(&east).filter(|records| *records >= 2.0);
    assert_eq!(east.until("the records are counted", is_counted).await, 2.0);

    // Nothing diverges after a promotion, so the next failback needs no confirmation.
    east.promote().await;
    east.write("t", &["e"]).await;
    west.run(Command::Delete { link: LINK.to_owned() }).await.unwrap();
    assert_eq!(west.plan(fail_back(&east, false)).await.topics[0].truncated_offsets, Some(0));
    west.assert_copy(&east, "t").await;
    assert_eq!(west.read("t").await, "0:a 1:b 2:c 3:d 4:e");
    assert_eq!((id(&east), id(&west)), ids);
    tokio::join!(west.stop(), east.stop());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_failback_returns_the_values_that_discarded_records_had_replaced() {
    let (east, west) = two_sites(&[("log.cleaner.backoff.ms", "50")]).await;
    let configs =
        [("cleanup.policy", "compact"), ("segment.ms", "1"), ("min.cleanable.dirty.ratio", "0")];
    east.create_topic_with("t", &configs).await;
    // Each record starts a segment, and the cleaner skips only the last.
    let start_ms = SystemClock.wall_ms();
    let write = async |records: &[(i64, &str)]| {
        let at = |&(n, key): &(i64, &str)| Record { timestamp_ms: start_ms + n * 10, ..value(key) };
        east.write_with(plain(), &first("t"), Vec::from_iter(records.iter().map(at))).await;
    };
    write(&[(0, "a"), (1, "b")]).await;
    west.create_link(east.as_source()).await;
    west.assert_copy(&east, "t").await;
    west.pause("t").await;
    write(&[(2, "a"), (3, "z")]).await;
    let is_compacted = async || (east.read("t").await == "1:b 2:a 3:z").then_some(());
    east.until("the topic is compacted", is_compacted).await;
    west.fail_over().await;
    west.write("t", &["c"]).await;

    let unconfirmed = east.run(fail_back(&west, false)).await;
    assert_fails(unconfirmed, ErrorKind::NeedsConfirmation, "is copied again");
    east.plan(fail_back(&west, true)).await;
    let is_whole = async || (east.read("t").await == "0:a 1:b 2:c").then_some(());
    east.wait_for_offset(&first("t"), OffsetSpec::Latest, 3).await;
    east.until("every key is back", is_whole).await;
    tokio::join!(west.stop(), east.stop());
}

#[tokio::test(flavor = "multi_thread")]
async fn create_and_promote_name_the_topics_that_the_link_skips() {
    let (source, mirror) = two_sites(&[]).await;
    for topic in ["t", "_jobs", "__state", "_excluded"] {
        source.create_topic(topic).await;
    }
    let create = format!("link create dr --source {} --exclude-topics _ex*", source.address);
    for command in [&*create, "link promote dr --quiet-period 50ms"] {
        let text = mirror.command(&format!("{command} --dry-run")).await.text;
        let json = mirror.command(&format!("{command} --output json")).await.text;
        let mut documents = serde_json::Deserializer::from_str(&json).into_iter();
        let report: serde_json::Value = documents.next().unwrap().expect(&json);
        for output in [text, report["warnings"].to_string()] {
            let named = ["_jobs", "__state", "_excluded"].map(|topic| output.contains(topic));
            assert_eq!(named, [true, true, false], "{command}: {output}");
        }
    }
}
