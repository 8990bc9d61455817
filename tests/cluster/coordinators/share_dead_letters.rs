//! Dead letters that their topic does not take, and cycles of dead-letter topics.

use bytes::Bytes;
use ottla_client::{ConsumedRecord, Record, Resource};

use super::share_delivery::{ACCEPT, Member, REJECT, SMALL_STATE_TOPIC, metric, reset_group};
use crate::{
    common::{CONTROLLER_ONLY, Machine, TestCluster, TestNode, eventually, record, serve_with},
    registry::{ENABLED as REGISTRY, TestRegistry},
};

const ENABLE: (&str, &str) = ("errors.deadletterqueue.group.enable", "true");
const COMPACT: (&str, &str) = ("cleanup.policy", "compact");
const VALIDATE_KEYS: (&str, &str) = ("confluent.key.schema.validation", "true");
const VALIDATE_VALUES: (&str, &str) = ("confluent.value.schema.validation", "true");
const ALLOW_SKIPS: (&str, &str) = ("ottla.share.dead.letter.timeout.ms", "0");

fn job() -> Record {
    record("k", Some(b"v".to_vec()), 1)
}

/// Has `group` reject all records of `source`, and waits until no letter for `target` is pending.
async fn reject(
    node: &TestNode,
    [group, source, target]: [&'static str; 3],
    copies: bool,
) -> Member {
    for (key, value) in [
        ("errors.deadletterqueue.topic.name", target),
        ("errors.deadletterqueue.copy.record.enable", &copies.to_string()),
        ("share.partition.max.record.locks", "100"),
    ] {
        node.set(Resource::Group(group.into()), key, value).await;
    }
    reset_group(node, group, source, 0).await;
    let mut member = Member::of(node, group, source).await;
    let labels = format!(r#"{{group="{group}",topic="{source}",partition="0"}}"#);
    let pending = || node.metric(&format!("ottla_share_pending_dead_letters{labels}"));
    let last = node.consume(source).await.last().unwrap().offset;
    while member.fetch(9).await.last().unwrap().1 < last {}
    assert_eq!(member.acknowledge(&[(0, last, REJECT)]).await, None);
    eventually("no dead letter is pending", || (pending()? == 0.0).then_some(())).await;
    member
}

fn text(bytes: Option<&Bytes>) -> &str {
    bytes.map_or("null", |bytes| std::str::from_utf8(bytes).unwrap())
}

/// Each letter as `KEY=VALUE`, followed by the headers that Kafka does not have.
async fn letters(node: &TestNode, topic: &str) -> Vec<String> {
    let describe = |letter: &ConsumedRecord| {
        let headers = letter.headers[6..].iter();
        let headers = headers.map(|it| (it.name.trim_start_matches("__dlq.errors."), &it.value));
        let parts = [(text(letter.key.as_ref()), &letter.value)].into_iter().chain(headers);
        let parts = parts.map(|(name, value)| format!("{name}={}", text(value.as_ref())));
        parts.collect::<Vec<_>>().join(" ")
    };
    node.consume(topic).await.iter().map(describe).collect()
}

fn skipped(node: &TestNode, reason: &str) -> Option<f64> {
    node.metric(&format!(r#"ottla_share_dead_letters_skipped_total{{reason="{reason}"}}"#))
}

/// Rejects a job with a key and one without, and returns their letters in a topic with `configs`.
/// Checks that each is counted, and that delivery continues beyond the lock window.
async fn letters_in(
    settings: &[(&str, &str)],
    configs: &[(&str, &str)],
    copies: bool,
) -> Vec<String> {
    let node = serve_with(&[&[SMALL_STATE_TOPIC], settings].concat()).await;
    if settings.starts_with(&REGISTRY) {
        TestRegistry::start(&node).await;
    }
    node.create_topic("t").await;
    node.create_topic_with("dlq.t", &[&[ENABLE], configs].concat()).await;
    node.produce("t", [job(), Record { key: None, ..job() }]).await;
    let mut member = reject(&node, ["g", "t", "dlq.t"], copies).await;
    for first in [2, 102, 202] {
        node.produce("t", vec![job(); 100]).await;
        assert_eq!(member.fetch(100).await, [(first, first + 99, 1)]);
        assert_eq!(member.acknowledge(&[(first, first + 99, ACCEPT)]).await, None);
    }
    let letters = letters(&node, "dlq.t").await;
    assert_eq!(metric(&node, "dead_letter_records_total"), Some(letters.len() as f64));
    assert_eq!(skipped(&node, "rejected"), Some(2.0 - letters.len() as f64));
    node.stop().await;
    letters
}

#[tokio::test(flavor = "multi_thread")]
async fn a_created_topic_gets_the_defaults_of_its_broker() {
    let cluster = TestCluster::new(2);
    let _controller = cluster.all(&[Machine::default()], CONTROLLER_ONLY).await;
    let settings = [
        SMALL_STATE_TOPIC,
        ("errors.deadletterqueue.auto.create.topics.enable", "true"),
        ("num.partitions", "3"),
    ];
    let broker = cluster.start_with(2, &Machine::default(), &[1], &settings).serves().await;
    broker.create_topic("t").await;
    broker.produce("t", [job()]).await;
    reject(&broker, ["g", "t", "dlq.t"], false).await;
    broker.hears_of("dlq.t").await;
    let image = broker.node.context().image();
    assert_eq!(image.topic_by_name("dlq.t").unwrap().partitions.len(), 3);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_compacted_topic_gets_letters_with_generated_keys() {
    assert_eq!(letters_in(&[], &[COMPACT], true).await, ["k=v", "t:0:1:g=v key.generated=true"]);
    let empty = ["t:0:0:g= key.generated=true", "t:0:1:g= key.generated=true"];
    assert_eq!(letters_in(&[], &[COMPACT], false).await, empty);
    let tombstones = ["t:0:0:g=null key.generated=true", "t:0:1:g=null key.generated=true"];
    assert_eq!(letters_in(&REGISTRY, &[COMPACT, VALIDATE_VALUES], false).await, tombstones);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_letter_needs_neither_a_registry_nor_a_timestamp_within_bounds() {
    let bare = ["null=null copy.omitted=invalid"; 2];
    assert_eq!(letters_in(&[], &[VALIDATE_VALUES], true).await, bare);
    let bounds =
        [("message.timestamp.before.max.ms", "0"), ("message.timestamp.after.max.ms", "0")];
    assert_eq!(letters_in(&[], &bounds, true).await, ["k=v", "null=v"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_letter_that_its_topic_takes_in_no_form_is_skipped_and_counted_if_skips_are_allowed() {
    assert_eq!(letters_in(&[ALLOW_SKIPS], &[("max.message.bytes", "100")], true).await, [""; 0]);
    let settings = [&REGISTRY[..], &[ALLOW_SKIPS]].concat();
    assert_eq!(letters_in(&settings, &[COMPACT, VALIDATE_KEYS], true).await, [""; 0]);
}

#[tokio::test(flavor = "multi_thread")]
async fn by_default_a_letter_waits_until_its_topic_takes_it() {
    let node = serve_with(&[SMALL_STATE_TOPIC]).await;
    node.create_topic("t").await;
    node.create_topic_with("dlq.t", &[ENABLE, ("max.message.bytes", "100")]).await;
    node.set(Resource::Group("g".into()), "errors.deadletterqueue.topic.name", "dlq.t").await;
    node.set(Resource::Group("g".into()), "share.partition.max.record.locks", "100").await;
    reset_group(&node, "g", "t", 0).await;
    let mut member = Member::new(&node, "a").await;
    // The second batch is beyond the lock window until an attempt to write the letters has ended.
    for (first, ack) in [(0, REJECT), (100, ACCEPT)] {
        node.produce("t", vec![job(); 100]).await;
        assert_eq!(member.fetch(100).await, [(first, first + 99, 1)]);
        assert_eq!(member.acknowledge(&[(first, first + 99, ack)]).await, None);
    }
    node.set(Resource::Topic("dlq.t".into()), "max.message.bytes", "1000000").await;
    assert_eq!(written_offsets(&node).await, Vec::from_iter(0..100));
    assert_eq!(skipped(&node, "rejected"), Some(0.0));
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_letter_passes_each_topic_of_a_cycle_once() {
    let node = serve_with(&[SMALL_STATE_TOPIC]).await;
    node.create_topic("t").await;
    for topic in ["dlq.a", "dlq.b", "dlq.c"] {
        node.create_topic_with(topic, &[ENABLE]).await;
    }
    node.produce("t", [job()]).await;
    reject(&node, ["g", "t", "dlq.a"], true).await;
    reject(&node, ["g", "dlq.a", "dlq.a"], true).await;
    assert_eq!(skipped(&node, "cycle"), Some(1.0));

    reject(&node, ["a", "dlq.a", "dlq.b"], true).await;
    node.produce("dlq.c", [job()]).await;
    reject(&node, ["b", "dlq.b", "dlq.c"], false).await;
    node.produce("dlq.c", [job()]).await;
    reject(&node, ["c", "dlq.c", "dlq.a"], false).await;
    assert_eq!(letters(&node, "dlq.b").await, ["k=v path=t"]);
    // Only the two jobs that started in dlq.c are new.
    assert_eq!(letters(&node, "dlq.a").await, ["k=v", "null=null", "null=null"]);
    assert_eq!(skipped(&node, "cycle"), Some(2.0));
    node.stop().await;
}

/// The source offsets of the letters in `dlq.t`, once none is pending.
async fn written_offsets(node: &TestNode) -> Vec<i64> {
    let is_written = || (metric(node, "pending_dead_letters")? == 0.0).then_some(());
    eventually("no dead letter is pending", is_written).await;
    let letters = node.consume("dlq.t").await;
    letters.iter().map(|it| text(it.headers[2].value.as_ref()).parse().unwrap()).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn delivery_continues_without_the_topic_and_each_letter_is_written_or_counted() {
    let node = serve_with(&[SMALL_STATE_TOPIC, ALLOW_SKIPS]).await;
    node.create_topic("t").await;
    node.set(Resource::Group("g".into()), "errors.deadletterqueue.topic.name", "dlq.t").await;
    node.set(Resource::Group("g".into()), "share.partition.max.record.locks", "100").await;
    reset_group(&node, "g", "t", 0).await;
    let mut member = Member::new(&node, "a").await;
    for first in (0..2_400).step_by(100) {
        if first == 1_000 {
            node.create_topic("dlq.t").await;
        }
        node.produce("t", vec![job(); 100]).await;
        while member.fetch(100).await.last().expect("delivery has stopped").1 < first + 99 {}
        let ack = |offset: i64| (offset, offset, if offset % 2 == 0 { REJECT } else { ACCEPT });
        assert_eq!(member.acknowledge(&Vec::from_iter((first..first + 100).map(ack))).await, None);
    }
    assert_eq!(skipped(&node, "overflow"), Some(200.0));
    node.set(Resource::Topic("dlq.t".into()), ENABLE.0, ENABLE.1).await;
    assert_eq!(written_offsets(&node).await, Vec::from_iter((400..2_400).step_by(2)));
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_retry_after_the_disk_has_filled_writes_only_the_remaining_letters() {
    let machine = Machine::default();
    // It holds the jobs, but only some of their copies.
    machine.first().set_capacity(Some(32 << 20));
    let settings =
        [SMALL_STATE_TOPIC, ("offsets.topic.num.partitions", "1"), ("log.retention.ms", "-1")];
    let node = TestCluster::standalone(&machine, &settings).await;
    node.create_topic("t").await;
    node.create_topic_with("dlq.t", &[ENABLE]).await;
    for (key, value) in [("topic.name", "dlq.t"), ("copy.record.enable", "true")] {
        node.set(Resource::Group("g".into()), &format!("errors.deadletterqueue.{key}"), value)
            .await;
    }
    reset_group(&node, "g", "t", 0).await;
    node.produce("t", vec![record("k", Some(vec![0; 400_000]), 1); 40]).await;
    let mut member = Member::new(&node, "a").await;
    while member.fetch(40).await.last().unwrap().1 < 39 {}
    assert_eq!(member.acknowledge(&[(0, 39, REJECT)]).await, None);

    let written = || metric(&node, "dead_letter_records_total").filter(|count| *count > 0.0);
    assert!(eventually("the first attempt has ended", written).await < 40.0);
    machine.first().set_capacity(Some(128 << 20));
    assert_eq!(written_offsets(&node).await, Vec::from_iter(0..40));
    assert_eq!(metric(&node, "dead_letter_records_total"), Some(40.0));
    node.stop().await;
}
