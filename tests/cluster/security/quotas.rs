//! Quotas: their administration and storage, and the enforcement of each kind.

use std::time::Duration;

use bytes::{Bytes, BytesMut};
use kafka_protocol::{
    messages::{
        alter_client_quotas_request::{EntityData, EntryData, OpData},
        describe_client_quotas_request::ComponentData,
        *,
    },
    protocol::{Decodable, Encodable, HeaderVersion, Request},
};
use ottla_client::{Consumer, ConsumerConfig, Partition, Producer, ProducerConfig};
use ottla_core::protocol::{ResponseError, api::APIS};
use ottla_metadata::MetadataImage;
use tokio::{io::AsyncWriteExt, net::TcpStream};
use uuid::Uuid;

use super::requests::*;
use crate::common::{
    LONG, Machine, TestCluster, TestNode, call, eventually, receive, record, serve, serve_with,
};

const PRODUCE: &str = "producer_byte_rate";
const FETCH: &str = "consumer_byte_rate";
const TIME: &str = "request_percentage";
const MUTATIONS: &str = "controller_mutation_rate";
const CONNECTIONS: &str = "connection_creation_rate";

/// Splits `user=alice client-id`, in which a type without a name is the default.
fn parts(entity: &str) -> impl Iterator<Item = (&str, Option<&str>)> {
    entity.split_whitespace().map(|part| match part.split_once('=') {
        Some((kind, name)) => (kind, Some(name)),
        None => (part, None),
    })
}

/// A value of `None` removes the key.
fn entry(entity: &str, ops: &[(&str, Option<f64>)]) -> EntryData {
    let entity = parts(entity).map(|(kind, name)| {
        EntityData::default().with_entity_type(text(kind)).with_entity_name(name.map(text))
    });
    let ops = ops.iter().map(|(key, value)| {
        let op = OpData::default().with_key(text(key));
        op.with_value(value.unwrap_or_default()).with_remove(value.is_none())
    });
    EntryData::default().with_entity(entity.collect()).with_ops(ops.collect())
}

async fn alter(node: &TestNode, entries: Vec<EntryData>) -> Vec<i16> {
    let request = AlterClientQuotasRequest::default().with_entries(entries);
    let response = call(&mut node.connect().await, &request, 1).await;
    response.entries.iter().map(|entry| entry.error_code).collect()
}

pub(crate) async fn set(node: &TestNode, entity: &str, key: &str, value: impl Into<Option<f64>>) {
    assert_eq!(alter(node, vec![entry(entity, &[(key, value.into())])]).await, [0]);
}

/// The matching entities, in the syntax of [`parts`]. In the filter, `*` matches every name.
async fn describe(node: &TestNode, filter: &str, strict: bool) -> Result<Vec<String>, i16> {
    let components = parts(filter).map(|(kind, name)| {
        let component = ComponentData::default().with_entity_type(text(kind));
        match name {
            None => component.with_match_type(1).with_match(None),
            Some("*") => component.with_match_type(2).with_match(None),
            Some(name) => component.with_match(Some(text(name))),
        }
    });
    let request = DescribeClientQuotasRequest::default().with_strict(strict);
    let request = request.with_components(components.collect());
    let response = call(&mut node.connect().await, &request, 0).await;
    let entities = response.entries.ok_or(response.error_code)?.into_iter().map(|entry| {
        let parts = entry.entity.iter().map(|part| match &part.entity_name {
            Some(name) => format!("{}={}", &*part.entity_type, &**name),
            None => part.entity_type.to_string(),
        });
        parts.collect::<Vec<_>>().join(" ")
    });
    Ok(entities.collect())
}

/// A connection with a client id.
struct Client {
    stream: TcpStream,
    id: &'static str,
}

impl Client {
    async fn connect(node: &TestNode, id: &'static str) -> Self {
        Self { stream: node.connect().await, id }
    }

    async fn send<R: Request>(&mut self, request: &R, version: i16) {
        let mut frame = BytesMut::zeroed(4);
        RequestHeader::default()
            .with_request_api_key(R::KEY)
            .with_request_api_version(version)
            .with_client_id(Some(text(self.id)))
            .encode(&mut frame, R::header_version(version))
            .unwrap();
        request.encode(&mut frame, version).unwrap();
        let length = u32::try_from(frame.len() - 4).unwrap();
        frame[..4].copy_from_slice(&length.to_be_bytes());
        self.stream.write_all(&frame).await.unwrap();
    }

    async fn receive<R: Request>(&mut self, version: i16) -> R::Response {
        let mut bytes = receive(&mut self.stream).await.expect("the connection was closed");
        ResponseHeader::decode(&mut bytes, R::Response::header_version(version)).unwrap();
        R::Response::decode(&mut bytes, version).unwrap()
    }

    async fn call<R: Request>(&mut self, request: &R, version: i16) -> R::Response {
        self.send(request, version).await;
        self.receive::<R>(version).await
    }
}

/// A batch of one record with 10,000 bytes. The node's client encodes it.
pub(crate) async fn batch(node: &TestNode) -> Bytes {
    node.create_topic("template").await;
    let producer =
        Producer::new(node.client(), ProducerConfig { idempotent: false, ..Default::default() });
    let receipt = producer.send("template", Some(0), record("key", Some(vec![7; 10_000]), 1)).await;
    receipt.unwrap().delivered().await.unwrap();
    records(&call(&mut node.connect().await, &fetch("template", 0), 12).await)
}

pub(crate) fn produce(batch: &Bytes, acks: i16) -> ProduceRequest {
    let (RequestKind::Produce(mut request), _) = sample(ApiKey::Produce, 9, "orders", Uuid::nil())
    else {
        panic!()
    };
    request.topic_data[0].partition_data[0].records = Some(batch.clone());
    request.with_acks(acks).with_timeout_ms(30_000)
}

pub(crate) fn fetch(topic: &str, offset: i64) -> FetchRequest {
    let (RequestKind::Fetch(mut request), _) = sample(ApiKey::Fetch, 12, topic, Uuid::nil()) else {
        panic!()
    };
    request.topics[0].partitions[0].fetch_offset = offset;
    request
}

fn records(response: &FetchResponse) -> Bytes {
    assert_eq!(response.error_code, 0);
    response.responses[0].partitions[0].records.clone().unwrap()
}

pub(crate) fn create(topics: &[&str], partitions: i32) -> CreateTopicsRequest {
    let topics = topics.iter().map(|name| {
        create_topics_request::CreatableTopic::default()
            .with_name(TopicName(text(name)))
            .with_num_partitions(partitions)
            .with_replication_factor(1)
    });
    CreateTopicsRequest::default().with_topics(topics.collect()).with_timeout_ms(30_000)
}

pub(crate) fn throttled(node: &TestNode, quota: &str) -> f64 {
    node.metric(&format!("ottla_quota_throttle_seconds_count{{quota=\"{quota}\"}}")).unwrap_or(0.0)
}

#[tokio::test]
async fn invalid_entries_are_rejected_one_by_one_and_change_nothing() {
    let node = serve().await;
    let one = |entity, key, value| entry(entity, &[(key, Some(value))]);
    let invalid = vec![
        one("", PRODUCE, 1.0),
        one("group=a", PRODUCE, 1.0),
        one("user=", PRODUCE, 1.0),
        one("user=a user=b", PRODUCE, 1.0),
        one("user=a ip", CONNECTIONS, 1.0),
        one("ip=10.0.0.0/8", CONNECTIONS, 1.0),
        one("ip", PRODUCE, 1.0),
        one("ip=10.0.0.1", CONNECTIONS, 3e9),
        one("user=c", CONNECTIONS, 1.0),
        one("user=d", PRODUCE, 1.5),
        one("user=e", TIME, 0.0),
        one("user=f", MUTATIONS, f64::NAN),
        entry("user=g", &[(PRODUCE, Some(1.0)), ("unknown", Some(1.0))]),
        entry("user=h", &[(PRODUCE, Some(1.0)), (PRODUCE, None)]),
        one("ip=::1", CONNECTIONS, 1.0),
        one("ip=0::1", CONNECTIONS, 2.0),
    ];
    let expected = [vec![ResponseError::InvalidRequest.code(); invalid.len()], vec![0]].concat();
    let valid = entry("user=alice", &[(TIME, Some(0.5)), (FETCH, None), ("unknown", None)]);
    assert_eq!(alter(&node, [invalid, vec![valid]].concat()).await, expected);

    let dry_run = AlterClientQuotasRequest::default().with_validate_only(true);
    let dry_run = dry_run.with_entries(vec![one("user=bob", FETCH, 1.0)]);
    assert_eq!(errors(&call(&mut node.connect().await, &dry_run, 0).await), []);
    assert_eq!(describe(&node, "", false).await.unwrap(), ["user=alice"]);
    node.stop().await;
}

#[tokio::test]
async fn filters_select_quotas_that_survive_a_restart_and_a_snapshot() {
    let machine = Machine::default();
    let node = TestCluster::standalone(&machine, &[]).await;
    for entity in ["client-id=app", "user", "user=alice", "user=alice client-id", "user=gone"] {
        set(&node, entity, PRODUCE, 1e6).await;
    }
    set(&node, "ip=0:0:0:0:0:0:0:1", CONNECTIONS, 5.0).await;
    set(&node, "user=gone", PRODUCE, None).await;
    node.stop().await;

    let node = TestCluster::standalone(&machine, &[]).await;
    let cases: [(&str, bool, &[&str]); 8] = [
        ("", true, &[]),
        ("user=alice", true, &["user=alice"]),
        ("user=alice", false, &["user=alice", "user=alice client-id"]),
        ("user", false, &["user"]),
        ("user=*", true, &["user", "user=alice"]),
        ("client-id=*", false, &["client-id=app", "user=alice client-id"]),
        ("client-id user=*", true, &["user=alice client-id"]),
        ("ip=0::1", true, &["ip=::1"]),
    ];
    for (filter, strict, expected) in cases {
        assert_eq!(describe(&node, filter, strict).await.unwrap(), expected, "{filter}");
    }
    for (filter, error) in [
        ("user user=a", ResponseError::InvalidRequest),
        ("user ip", ResponseError::InvalidRequest),
        ("group", ResponseError::UnsupportedVersion),
    ] {
        assert_eq!(describe(&node, filter, false).await, Err(error.code()), "{filter}");
    }

    let image = node.node.context().image();
    let snapshot = image.writes().map(|(key, value)| (key, value.unwrap()));
    assert_eq!(MetadataImage::load(snapshot).unwrap(), *image);
    node.stop().await;
}

#[tokio::test]
async fn a_producer_is_muted_until_its_quota_is_raised_even_without_acknowledgements() {
    let node = serve().await;
    let batch = batch(&node).await;
    node.create_topic("orders").await;
    set(&node, "client-id", PRODUCE, 1e9).await;
    for (round, (id, acks)) in (0..).zip([("acked", -1), ("unacked", 0)]) {
        set(&node, &format!("client-id={id}"), PRODUCE, 1.0).await;
        let before = throttled(&node, PRODUCE);
        let mut client = Client::connect(&node, id).await;
        client.send(&produce(&batch, acks), 9).await;
        client.send(&produce(&batch, 1), 9).await;
        if acks != 0 {
            let response = client.receive::<ProduceRequest>(9).await;
            assert!(response.throttle_time_ms > 9_000_000, "{response:?}");
        }
        eventually("a throttle", || (throttled(&node, PRODUCE) > before).then_some(())).await;

        // Another client is not throttled, and overtakes the pipelined request.
        let other = Client::connect(&node, "other").await.call(&produce(&batch, 1), 9).await;
        assert_eq!(other.throttle_time_ms, 0);
        assert_eq!(other.responses[0].partition_responses[0].base_offset, 3 * round + 1);

        set(&node, &format!("client-id={id}"), PRODUCE, None).await;
        let second = client.receive::<ProduceRequest>(9).await;
        assert_eq!(second.throttle_time_ms, 0);
        assert_eq!(second.responses[0].partition_responses[0].base_offset, 3 * round + 2);
    }
    node.stop().await;
}

#[tokio::test]
async fn the_connections_of_a_user_share_its_quota() {
    let node = serve().await;
    let batch = batch(&node).await;
    node.create_topic("orders").await;
    set(&node, "client-id", PRODUCE, 1e9).await;
    let mut clients = [Client::connect(&node, "one").await, Client::connect(&node, "two").await];
    for client in &mut clients {
        assert_eq!(client.call(&produce(&batch, 1), 9).await.throttle_time_ms, 0);
    }
    set(&node, "user=ANONYMOUS", PRODUCE, 1.0).await;
    for (client, batches) in clients.iter_mut().zip(1..) {
        let seconds = client.call(&produce(&batch, 1), 9).await.throttle_time_ms / 1_000;
        assert_eq!((seconds + 5_000) / 10_000, batches, "{seconds} s");
    }
    node.stop().await;
}

#[tokio::test]
async fn a_throttled_fetch_returns_one_batch_and_keeps_its_session() {
    let node = serve().await;
    let batch = batch(&node).await;
    node.create_topic("orders").await;
    let mut client = Client::connect(&node, "app").await;
    for _ in 0..3 {
        client.call(&produce(&batch, 1), 9).await;
    }
    set(&node, "client-id=app", FETCH, 1.0).await;
    let first = client.call(&fetch("orders", 0).with_min_bytes(1 << 20), 12).await;
    assert_eq!(records(&first).len(), batch.len());
    assert!(first.throttle_time_ms > 9_000_000 && first.session_id != 0);

    set(&node, "client-id=app", FETCH, 1e9).await;
    let next = fetch("orders", 1).with_session_id(first.session_id).with_session_epoch(1);
    let second = client.call(&next, 12).await;
    assert_eq!((records(&second).len(), second.throttle_time_ms), (2 * batch.len(), 0));
    node.stop().await;
}

#[tokio::test]
async fn every_response_reports_the_throttle_time_for_request_time() {
    let node = serve_with(&[AUTHORIZER, &[("quota.window.size.seconds", "600")]].concat()).await;
    lock_down(&node).await;
    set(&node, "user", TIME, 1e-12).await;
    let logins = [ApiKey::SaslHandshake, ApiKey::SaslAuthenticate];
    for api in APIS.iter().filter(|api| !logins.contains(&api.key)) {
        // Each request mutes its connection.
        let mut guest = connect_as_guest(node.address).await;
        let (request, _) = sample(api.key, api.max, "orders", Uuid::nil());
        let response = format!("{:?}", send(&mut guest, api.key, api.max, &request).await.unwrap());
        if let Some((_, rest)) = response.split_once("throttle_time_ms: ") {
            let throttle_ms: i32 = rest.split(',').next().unwrap().parse().unwrap();
            assert!((1..=600_000).contains(&throttle_ms), "{response}");
        }
    }
    node.stop().await;
}

#[tokio::test]
async fn a_connection_that_stays_muted_is_closed_as_idle() {
    let settings = [("quota.window.size.seconds", "600"), ("connections.max.idle.ms", "1000")];
    let node = serve_with(&settings).await;
    set(&node, "client-id=app", TIME, 1e-12).await;
    let mut client = Client::connect(&node, "app").await;
    assert!(client.call(&ApiVersionsRequest::default(), 1).await.throttle_time_ms > 500_000);
    client.send(&ApiVersionsRequest::default(), 1).await;
    assert_eq!(receive(&mut client.stream).await, None);
    node.stop().await;
}

#[tokio::test]
async fn waiting_does_not_count_as_request_time() {
    let node = serve().await;
    node.create_topic("orders").await;
    // A burst of 55 ms, which a wait of 300 ms would exceed.
    set(&node, "client-id=app", TIME, 5.0).await;
    let long_poll = fetch("orders", 0).with_min_bytes(1).with_max_wait_ms(300);
    assert_eq!(Client::connect(&node, "app").await.call(&long_poll, 12).await.throttle_time_ms, 0);
    node.stop().await;
}

#[tokio::test]
async fn mutations_over_the_quota_are_rejected_or_throttled_by_version() {
    let node = serve().await;
    set(&node, "client-id=app", MUTATIONS, 0.001).await;
    let exceeded = [ResponseError::ThrottlingQuotaExceeded];
    let connect = || Client::connect(&node, "app");
    let mut client = connect().await;
    let dry_run = client.call(&create(&["a", "b"], 2).with_validate_only(true), 7).await;
    assert_eq!((errors(&dry_run), dry_run.throttle_time_ms), (vec![], 0));
    let created = client.call(&create(&["a", "b"], 2), 7).await;
    let codes: Vec<_> = created.topics.iter().map(|topic| topic.error_code).collect();
    assert_eq!(codes, [0, exceeded[0].code()]);
    assert!((1_900_000..2_000_000).contains(&created.throttle_time_ms), "{created:?}");

    let grow = create_partitions_request::CreatePartitionsTopic::default()
        .with_name(TopicName(text("a")))
        .with_count(3)
        .with_assignments(None);
    let grow = CreatePartitionsRequest::default().with_topics(vec![grow]).with_timeout_ms(30_000);
    let delete = DeleteTopicsRequest::default().with_topic_names(vec![TopicName(text("a"))]);
    let delete = delete.with_timeout_ms(30_000);
    assert_eq!(errors(&connect().await.call(&grow, 3).await), exceeded);
    assert_eq!(errors(&connect().await.call(&delete, 5).await), exceeded);

    // Automatic creation is limited too, but groups still get their offsets topic.
    let mut client = connect().await;
    let topic = metadata_request::MetadataRequestTopic::default();
    let topics = vec![topic.with_name(Some(TopicName(text("auto"))))];
    let metadata = client.call(&MetadataRequest::default().with_topics(Some(topics)), 12).await;
    assert_eq!(errors(&metadata), [ResponseError::UnknownTopicOrPartition]);
    let group = FindCoordinatorRequest::default().with_key(text("billing"));
    while client.call(&group, 3).await.error_code != 0 {}

    // Older versions succeed, and each partition adds 1,000 s to the debt.
    let partitions = |throttle_ms: i32| (throttle_ms + 500_000) / 1_000_000;
    let response = connect().await.call(&create(&["b"], 1), 5).await;
    assert_eq!((errors(&response), partitions(response.throttle_time_ms)), (vec![], 3));
    let response = connect().await.call(&grow, 2).await;
    assert_eq!((errors(&response), partitions(response.throttle_time_ms)), (vec![], 4));
    let response = connect().await.call(&delete, 4).await;
    assert_eq!((errors(&response), partitions(response.throttle_time_ms)), (vec![], 7));
    assert_eq!(throttled(&node, MUTATIONS), 6.0);
    node.stop().await;
}

#[tokio::test]
async fn the_mutation_quota_covers_all_nodes_and_survives_the_loss_of_the_controller() {
    let cluster = TestCluster::new(3);
    let mut nodes = cluster.three(&[]).await;
    let leads = |node: &TestNode| node.node.context().quorum.status().is_leader();
    let controller = eventually("a controller", || nodes.iter().position(leads)).await;
    let controller = nodes.remove(controller);
    set(&nodes[0], "user client-id=app", MUTATIONS, 0.001).await;
    controller.stop().await;

    let through = async |node: &TestNode, topic: &str, version: i16| {
        errors(&Client::connect(node, "app").await.call(&create(&[topic], 1), version).await)
    };
    assert_eq!(through(&nodes[0], "first", 7).await, []);
    for (node, topic) in nodes.iter().zip(["second", "third"]) {
        assert_eq!(through(node, topic, 7).await, [ResponseError::ThrottlingQuotaExceeded]);
        assert_eq!(through(node, topic, 5).await, []);
    }
}

#[tokio::test]
async fn connections_beyond_the_rate_of_their_address_are_closed() {
    let node = serve().await;
    set(&node, &format!("ip={GUEST}"), CONNECTIONS, 1.0).await;
    let rejected = || node.metric("ottla_quota_connections_rejected_total").unwrap();
    let mut streams = Vec::new();
    while rejected() == 0.0 {
        streams.push(connect_as_guest(node.address).await);
        // Another address is served. The node has then also accepted the earlier connection.
        node.assert_serves().await;
    }
    let (request, _) = sample(ApiKey::ApiVersions, 3, "", Uuid::nil());
    let mut served = Vec::new();
    for stream in &mut streams {
        served.push(send(stream, ApiKey::ApiVersions, 3, &request).await.is_some());
    }
    assert!(served.starts_with(&[true, true]), "{served:?}");
    assert_eq!(served.iter().filter(|served| !**served).count() as f64, rejected());
    node.stop().await;
}

#[tokio::test]
async fn a_consumer_whose_responses_are_limited_reads_its_partitions_in_turn() {
    let node = serve().await;
    let topics = ["a", "b"];
    call(&mut node.connect().await, &create(&topics, 2), 7).await;
    let partitions =
        topics.iter().flat_map(|topic| [0, 1].map(|index| Partition::new(*topic, index)));
    let producer = Producer::new(node.client(), ProducerConfig::default());
    for Partition { topic, partition } in partitions.clone().cycle().take(16) {
        let receipt = producer.send(&topic, Some(partition), record("key", None, 1)).await;
        receipt.unwrap().delivered().await.unwrap();
    }
    let mut consumer =
        Consumer::new(node.client(), ConsumerConfig { max_bytes: 1, ..ConsumerConfig::default() });
    consumer.assign(partitions.clone().map(|partition| (partition, 0)));
    for expected in partitions.cycle().take(8) {
        assert_eq!(consumer.poll(LONG).await.unwrap().unwrap().partition, expected);
    }
    node.stop().await;
}

#[tokio::test]
async fn deleting_several_topics_waits_for_the_mutation_quota() {
    let node = serve_with(&[("controller.quota.window.num", "1")]).await;
    call(&mut node.connect().await, &create(&["a", "b", "c"], 30), 7).await;
    set(&node, "user", MUTATIONS, 25.0).await;
    let outcomes = node.client().delete_topics(&["a", "b", "c"].map(String::from)).await.unwrap();
    assert_eq!(outcomes.iter().filter(|(_, outcome)| outcome.is_ok()).count(), 3, "{outcomes:?}");
    node.stop().await;
}

#[tokio::test]
async fn a_mute_does_not_interrupt_a_request_that_holds_memory() {
    let node = serve().await;
    let batch = batch(&node).await;
    node.create_topic("orders").await;
    set(&node, "client-id=app", FETCH, 1.0).await;
    let mut client = Client::connect(&node, "app").await;
    client.send(&fetch("orders", 0).with_min_bytes(1).with_max_wait_ms(60_000), 12).await;
    let large = crate::common::frame(&produce(&batch.repeat(10).into(), 1), 9);
    client.stream.write_all(&large[..90_000]).await.unwrap();
    let holds_memory = async || {
        node.assert_serves().await;
        node.metric("ottla_request_memory_bytes").unwrap() >= 90_000.0
    };
    tokio::time::timeout(LONG, async { while !holds_memory().await {} }).await.unwrap();

    call(&mut node.connect().await, &produce(&batch, -1), 9).await;
    assert!(client.receive::<FetchRequest>(12).await.throttle_time_ms > 0);
    client.stream.write_all(&large[90_000..]).await.unwrap();
    assert!(receive(&mut client.stream).await.is_some());
    node.stop().await;
}

#[tokio::test]
async fn the_command_line_sets_checks_and_removes_quotas() {
    let node = serve().await;
    let default = "quota set --default-user --producer-byte-rate 1.5MiB --consumer-byte-rate 2MB/s";
    node.command(default).await.assert(0, "1536 KiB/s");
    let own = "quota set --user alice --client-id app --producer-byte-rate 500";
    node.command(own).await.assert(0, "user 'alice', client-id 'app'");
    node.command("quota set --default-ip --connection-creation-rate 900").await.assert(0, "900");

    let json = async |arguments: &str| -> serde_json::Value {
        serde_json::from_str(&node.command(&format!("{arguments} -o json")).await.text).unwrap()
    };
    let alice = serde_json::json!({"user": "alice", "client-id": "app"});
    let expected = serde_json::json!([
        {"entity": alice, "quota": PRODUCE, "value": 500.0},
        {"entity": {"user": null}, "quota": FETCH, "value": 2e6},
        {"entity": null, "quota": TIME, "value": null},
        {"entity": null, "quota": MUTATIONS, "value": null},
        {"entity": {"ip": null}, "quota": CONNECTIONS, "value": 900.0},
    ]);
    assert_eq!(json("quota check --user alice --client-id app --ip 10.0.0.1").await, expected);
    assert_eq!(json("quota list --user alice").await, serde_json::json!([expected[0]]));
    node.command("quota check --user bob").await.assert(0, "all clients of this user");

    for (arguments, error) in [
        ("--producer-byte-rate 1", "name an entity"),
        ("--user alice", "required"),
        ("--user User:alice --request-percentage 5", "--user alice"),
        ("--user alice --producer-byte-rate 10Mb", "expected a number of bytes"),
        ("--user alice --producer-byte-rate 0", "greater than 0"),
        ("--ip 10.0.0.1 --producer-byte-rate 1", "use connection_creation_rate"),
    ] {
        node.command(&format!("quota set {arguments}")).await.assert(2, error);
    }
    node.command("quota remove --user alice").await.assert(1, "no such quota");
    node.command("quota remove --default-user consumer_byte_rate").await.assert(0, "2 MB/s");
    node.command("quota remove --user alice --client-id app").await.assert(0, "Removed");
    assert_eq!(json("quota list").await.as_array().unwrap().len(), 2);
    node.stop().await;
}

mod timed {
    use tokio::time::{Instant, timeout_at};

    use super::*;

    const RATE: f64 = 1_048_576.0;
    const SPAN: Duration = Duration::from_secs(30);

    #[tokio::test(flavor = "multi_thread")]
    #[ignore = "asserts a duration"]
    async fn a_producer_and_a_consumer_stay_within_ten_percent_of_their_quotas() {
        let node = serve().await;
        node.create_topic("orders").await;
        set(&node, "user", PRODUCE, RATE).await;
        set(&node, "user", FETCH, RATE / 2.0).await;
        let config = ProducerConfig {
            batch_bytes: 64 << 10,
            buffer_bytes: 1 << 20,
            ..ProducerConfig::default()
        };
        let producer = Producer::new(node.client(), config);
        let mut consumer = Consumer::new(node.client(), ConsumerConfig::default());
        consumer.assign([(Partition::new("orders", 0), 0)]);

        let (deadline, mut receipts) =
            (Instant::now() + SPAN, tokio::sync::mpsc::unbounded_channel());
        let (mut produced, mut consumed) = (0, 0);
        let send = async {
            loop {
                let record = record("", Some(vec![7; 4_096]), 1);
                let receipt = producer.send("orders", Some(0), record).await.unwrap();
                receipts.0.send(receipt).ok().unwrap();
            }
        };
        let acknowledge = async {
            while let Some(receipt) = receipts.1.recv().await {
                receipt.delivered().await.unwrap();
                produced += 4_096;
            }
        };
        let consume = async {
            while let Some(fetched) = consumer.poll(SPAN).await.unwrap() {
                consumed += 4_096 * fetched.records().unwrap().len();
            }
        };
        timeout_at(deadline, async { tokio::join!(send, acknowledge, consume) }).await.unwrap_err();

        let share = |bytes: usize, rate: f64| bytes as f64 / SPAN.as_secs_f64() / rate;
        let shares = [share(produced, RATE), share(consumed, RATE / 2.0)];
        println!("shares of the produce and fetch quotas: {shares:.3?}");
        assert!(shares.iter().all(|share| (0.9..=1.1).contains(share)), "{shares:?}");
    }

    #[tokio::test(flavor = "multi_thread")]
    #[ignore = "asserts a duration"]
    async fn a_throttle_does_not_count_against_the_delivery_timeout() {
        let node = serve().await;
        node.create_topic("orders").await;
        set(&node, "user", PRODUCE, 100_000.0).await;
        let delivery_timeout = Duration::from_secs(1);
        let config = ProducerConfig { batch_bytes: 1, delivery_timeout, ..Default::default() };
        let (producer, mut receipts) = (Producer::new(node.client(), config), Vec::new());
        for _ in 0..40 {
            let record = record("", Some(vec![7; 10_000]), 1);
            receipts.push(producer.send("orders", Some(0), record).await.unwrap());
        }
        for receipt in receipts {
            receipt.delivered().await.unwrap();
        }
    }

    #[tokio::test(flavor = "multi_thread")]
    #[ignore = "asserts a duration"]
    async fn a_client_that_reconnects_for_each_request_is_limited() {
        let node = serve().await;
        let batch = batch(&node).await;
        node.create_topic("orders").await;
        set(&node, "user", PRODUCE, 50_000.0).await;
        let started = Instant::now();
        // The last request waits for the 100,000 bytes before it, less the burst of 55,000.
        for _ in 0..11 {
            Client::connect(&node, "app").await.call(&produce(&batch, 1), 9).await;
        }
        assert!(started.elapsed() > Duration::from_millis(900));

        set(&node, "user", PRODUCE, 1.0).await;
        for _ in 0..2 {
            let (request, started) = (produce(&batch, 1).with_timeout_ms(2_000), Instant::now());
            Client::connect(&node, "app").await.call(&request, 9).await;
            assert!(started.elapsed() < Duration::from_secs(2));
        }
        node.stop().await;
    }
}
