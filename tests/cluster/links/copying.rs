//! What a link copies, and what clients cannot do to a mirror.

use ottla_metadata::ConfigResource;

use ottla_client::{ClientError, Committed, Compression, ConfigChange, Resource, WireError};
use ottla_core::{
    link::{Filter, admin::LinkState},
    security::acl::{Acl, AclFilter, WireAcl},
};

use super::*;

#[tokio::test(flavor = "multi_thread")]
async fn batches_are_copied_unchanged_with_gaps_and_transactions() {
    let (source, mirror) = two_sites(&[("log.cleaner.backoff.ms", "50")]).await;
    source.create_topic("codecs").await;
    for compression in [
        Compression::None,
        Compression::Gzip,
        Compression::Snappy,
        Compression::Lz4,
        Compression::Zstd,
    ] {
        let config = ProducerConfig { compression, ..ProducerConfig::default() };
        source.write_with(config, &first("codecs"), [value(&"ottla".repeat(100))]).await;
    }

    // Each record starts a segment, so one cleaning reaches the final state.
    let configs = [("segment.ms", "1"), ("min.cleanable.dirty.ratio", "0")];
    source.create_topic_with("gaps", &configs).await;
    let keys = (0..).zip(["a", "b", "b", "c", "b", "z"]);
    let records =
        keys.map(|(n, key)| Record { timestamp_ms: SystemClock.wall_ms() + n * 10, ..value(key) });
    source.write_with(plain(), &first("gaps"), records).await;
    source.set(Resource::Topic("gaps".to_owned()), "cleanup.policy", "compact").await;
    let is_compacted = async || (source.read("gaps").await == "0:a 3:c 4:b 5:z").then_some(());
    source.until("the topic is compacted", is_compacted).await;

    source.create_topic("txn").await;
    let mut producer = source.transactional_producer().await;
    open(&mut producer, "txn", "aborted").await;
    producer.abort().await.unwrap();
    open(&mut producer, "txn", "committed").await;
    producer.commit().await.unwrap();
    open(&mut producer, "txn", "open").await;

    let (spec, secrets) = (source.as_source(), Secrets::default());
    let dry_run =
        Command::Create { spec, secrets, dry_run: true, failback: false, truncate: false };
    let planned = mirror.plan(dry_run).await.topics;
    let names: Vec<_> = planned.iter().map(|topic| &*topic.name).collect();
    assert_eq!(names, ["codecs", "gaps", "txn"]);
    assert!(planned.iter().all(|topic| topic.size_bytes > Some(0)), "{planned:?}");
    assert_eq!(mirror.run(Command::List).await, Ok(Reply::Links(Vec::new())));

    mirror.create_link(source.as_source()).await;
    for topic in names {
        mirror.assert_copy(&source, topic).await;
    }
    assert_eq!(mirror.read("gaps").await, "0:a 3:c 4:b 5:z");
    assert_eq!(mirror.read("txn").await, "2:committed");
    producer.commit().await.unwrap();
    mirror.wait_for_offset(&first("txn"), OffsetSpec::Latest, 6).await;
    mirror.assert_copy(&source, "txn").await;
    assert_eq!(mirror.read("txn").await, "2:committed 4:open");
    tokio::join!(mirror.stop(), source.stop());
}

/// Allows alice to read a topic (2) or a group (3).
fn read_acl(resource_type: i8, resource_name: &str) -> Acl {
    let (principal, host, pattern_type, operation, permission) = ("User:alice", "*", 3, 3, 3);
    let wire = WireAcl {
        resource_type,
        pattern_type,
        resource_name,
        principal,
        host,
        operation,
        permission,
    };
    wire.try_into().unwrap()
}

async fn wait_for_acls(site: &Site, expected: &[Acl]) {
    site.until("the ACLs are copied", async || {
        let acls = site.shared_client.describe_acls(AclFilter::default()).await.unwrap();
        (acls.len() == expected.len() && expected.iter().all(|acl| acls.contains(acl)))
            .then_some(())
    })
    .await;
}

async fn wait_for_config(site: &Site, key: &str, expected: Option<&str>) {
    site.until(&format!("{key} is {expected:?}"), async || {
        let image = site.node.context().image();
        (image.config_value(&ConfigResource::topic("orders"), key) == expected).then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn topics_partitions_configs_offsets_and_acls_follow_the_source() {
    let (source, mirror) = two_sites(security::AUTHORIZER).await;
    let filter = |pattern: &str| Filter { exclude: vec![pattern.to_owned()], ..Filter::all() };
    let (topics, groups) = (filter("a-*"), filter("a-*"));
    mirror.create_link(LinkSpec { topics, groups, sync_acls: true, ..source.as_source() }).await;

    source.create_topic("a-private").await;
    let configs = [("retention.ms", "86400000"), ("flush.messages", "7")];
    source.create_topic_with("orders", &configs).await;
    source.write("orders", &["a", "b", "c"]).await;
    mirror.assert_copy(&source, "orders").await;
    assert!(mirror.node.context().image().topic_by_name("a-private").is_none());
    wait_for_config(&mirror, "retention.ms", Some("86400000")).await;
    wait_for_config(&mirror, "flush.messages", None).await;

    let (client, orders) = (source.client(), Resource::Topic("orders".to_owned()));
    let changes = [
        ConfigChange::Unset("retention.ms".to_owned()),
        ConfigChange::Set("max.message.bytes".to_owned(), "5000".to_owned()),
    ];
    client.alter_configs(&orders, &changes, false).await.unwrap();
    client.create_partitions("orders", 2).await.unwrap();
    let added = Partition::new("orders", 1);
    source.write_with(plain(), &added, [value("d")]).await;
    source.delete_before("orders", 1).await;
    mirror.assert_copy_at(&source, &added).await;
    mirror.assert_copy(&source, "orders").await;
    assert_eq!(mirror.read("orders").await, "1:b 2:c");
    wait_for_config(&mirror, "max.message.bytes", Some("5000")).await;
    wait_for_config(&mirror, "retention.ms", None).await;

    let committed = Committed { offset: 2, leader_epoch: 0, metadata: "note".to_owned() };
    let offsets = BTreeMap::from([(first("orders"), committed.clone())]);
    client.commit("a-private", &offsets).await.unwrap();
    client.commit("billing", &offsets).await.unwrap();
    let local = &mirror.shared_client;
    let copied = async || local.committed("billing", None).await.ok()?.remove(&first("orders"));
    let copied = mirror.until("the offset is copied", copied).await;
    assert_eq!(copied, Committed { leader_epoch: -1, ..committed });
    assert_eq!(local.committed("a-private", None).await.unwrap(), BTreeMap::new());

    let acls = [read_acl(3, "local"), read_acl(3, "billing"), read_acl(2, "orders")];
    local.create_acls(&acls[..1]).await.unwrap();
    client.create_acls(&[read_acl(2, "a-private"), read_acl(3, "a-private")]).await.unwrap();
    client.create_acls(&acls[1..]).await.unwrap();
    wait_for_acls(&mirror, &acls).await;
    client.delete_acls(&acls[2..]).await.unwrap();
    wait_for_acls(&mirror, &acls[..2]).await;
    tokio::join!(mirror.stop(), source.stop());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_mirror_is_read_only_and_a_paused_link_copies_nothing() {
    let (source, mirror) = two_sites(&[]).await;
    source.create_topic("t").await;
    source.write("t", &["a"]).await;
    mirror.create_link(source.as_source()).await;
    mirror.assert_copy(&source, "t").await;

    let (client, topic) = (mirror.client(), Resource::Topic("t".to_owned()));
    let set = async |key: &str| {
        client.alter_configs(&topic, &[ConfigChange::Set(key.into(), "1".into())], false).await
    };
    let deleted = client.delete_records(&BTreeMap::from([(first("t"), 1)])).await;
    let wire = |error: &ClientError| error.wire();
    assert_eq!(deleted[&first("t")].as_ref().map_err(wire), Err(Some(WireError::PolicyViolation)));
    for error in [
        mirror.produce("t", [value("local")]).await.remove(0).unwrap_err(),
        client.create_partitions("t", 2).await.unwrap_err(),
        set("retention.ms").await.unwrap_err(),
    ] {
        assert_eq!(error.wire(), Some(WireError::PolicyViolation), "{error}");
        assert!(error.to_string().contains("ottla link promote dr"), "{error}");
    }
    set("min.insync.replicas").await.unwrap();
    client.commit("reader", &BTreeMap::from([(first("t"), Committed::at(1))])).await.unwrap();
    let delete = Command::Delete { link: LINK.to_owned() };
    assert!(mirror.run(delete).await.unwrap_err().message.contains("promote"));

    // The second link shows that the first had time to copy.
    mirror.pause("t").await;
    source.write("t", &["b"]).await;
    source.create_topic("new").await;
    let (name, prefix) = ("second".to_owned(), "east.".to_owned());
    mirror.create_link(LinkSpec { name, prefix, ..source.as_source() }).await;
    mirror.wait_for_offset(&first("east.t"), OffsetSpec::Latest, 2).await;
    assert_eq!(mirror.read("east.t").await, "0:a 1:b");
    assert_eq!(mirror.read("t").await, "0:a");
    let status = mirror.status().await;
    assert_eq!((status.state, status.topic_count), (LinkState::Paused, 1));

    mirror.resume(false).await;
    mirror.assert_copy(&source, "t").await;
    mirror.assert_copy(&source, "new").await;
    tokio::join!(mirror.stop(), source.stop());
}
