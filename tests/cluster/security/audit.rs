//! The audit log, as clients read it from the audit topic.

use std::process::Stdio;

use kafka_protocol::messages::{
    incremental_alter_configs_request::{AlterConfigsResource, AlterableConfig},
    *,
};
use ottla_client::{Consumer, ConsumerConfig, Partition};
use ottla_core::protocol::{ResponseError, api::APIS};
use ottla_metadata::AUDIT_TOPIC;
use serde_json::{Value, json};
use tokio::{
    io::{AsyncBufReadExt as _, BufReader},
    process::Command,
    time::timeout,
};
use uuid::Uuid;

use super::{requests::*, sasl::serve_sasl};
use crate::common::{LONG, Machine, TestCluster, TestNode, call, secure::plain_login};

pub(crate) const TO_TOPIC: (&str, &str) = ("ottla.audit.destination", "topic");

async fn start(settings: &[(&str, &str)]) -> TestNode {
    TestCluster::standalone(&Machine::default(), &[&[TO_TOPIC], settings].concat()).await
}

/// Sends the sample request of an API to this node, and returns the errors in the response.
async fn send_sample(node: &TestNode, key: ApiKey, topic: &str) -> Vec<ResponseError> {
    let version = APIS.iter().find(|api| api.key == key).unwrap().max.min(12);
    let (request, _) = sample(key, version, topic, Uuid::nil());
    errors(&send(&mut node.connect().await, key, version, &request).await.unwrap())
}

/// Reads the topic until it has an event about each of the topics `last`.
async fn events_until(node: &TestNode, last: &[&str]) -> Vec<Value> {
    node.hears_of(AUDIT_TOPIC).await;
    let mut consumer = Consumer::new(node.client(), ConsumerConfig::default());
    consumer.assign([(Partition::new(AUDIT_TOPIC, 0), 0)]);
    let mut events: Vec<Value> = Vec::new();
    while last.iter().any(|name| about(&events, &format!("topic:{name}")).is_empty()) {
        let fetched = consumer.poll(LONG).await.unwrap();
        for record in fetched.unwrap_or_else(|| panic!("{events:#?}")).records().unwrap() {
            let event: Value = serde_json::from_slice(&record.value.unwrap()).unwrap();
            assert_eq!(event["id"].as_str().unwrap().as_bytes(), record.key.unwrap());
            events.push(event);
        }
    }
    events
}

/// All events that the node has recorded so far.
pub(crate) async fn events(node: &TestNode) -> Vec<Value> {
    node.create_topic("marker").await;
    let mut events = events_until(node, &["marker"]).await;
    events.retain(|event| event["resource"] != "topic:marker");
    events
}

fn about<'a>(events: &'a [Value], resource: &str) -> Vec<&'a Value> {
    events.iter().filter(|event| event["resource"] == resource).collect()
}

/// The named fields of an event, separated by bars.
pub(crate) fn fields(event: &Value, names: &[&str]) -> String {
    let texts: Vec<_> = names.iter().map(|name| event[name].as_str().unwrap_or("-")).collect();
    texts.join("|")
}

fn set_configs(kind: i8, name: &str, configs: &[(&str, &str)]) -> AlterConfigsResource {
    let config = |(name, value): &(&str, &str)| {
        AlterableConfig::default().with_name(text(name)).with_value(Some(text(value)))
    };
    AlterConfigsResource::default()
        .with_resource_type(kind)
        .with_resource_name(text(name))
        .with_configs(configs.iter().map(config).collect())
}

#[tokio::test]
async fn a_change_names_its_caller_its_resource_and_its_outcome_but_no_secret() {
    let node = start(AUTHORIZER).await;
    node.create_topic_with("orders", &[("retention.ms", "5000")]).await;
    node.try_create_topic("orders").await.unwrap_err();
    let stream = &mut node.connect().await;
    let secrets = [("ssl.key.password", "hunter2"), ("ssl.key.pasword", "hunter2")];
    let request = IncrementalAlterConfigsRequest::default().with_resources(vec![
        set_configs(TOPIC, "orders", &[("cleanup.policy", "compact,delete")]),
        set_configs(4, "1", &secrets),
    ]);
    call(stream, &request.clone().with_validate_only(true), 1).await;
    call(stream, &request, 1).await;
    create_acls(&node, vec![allow("*", ALL, GROUP, "billing")]).await;
    call(stream, &DeleteAclsRequest::default().with_filters(vec![any_acl()]), 3).await;
    for key in [ApiKey::CreatePartitions, ApiKey::DeleteRecords] {
        assert_eq!(send_sample(&node, key, "orders").await, []);
    }
    let id = node.node.context().image().topic_by_name("orders").unwrap().id;
    let by_id = delete_topics_request::DeleteTopicState::default().with_name(None);
    let request = DeleteTopicsRequest::default().with_topics(vec![by_id.with_topic_id(id.0)]);
    call(stream, &request.with_timeout_ms(30_000), 6).await;
    send_sample(&node, ApiKey::Metadata, "implied").await;

    let events = events(&node).await;
    let described = |event| fields(event, &["action", "resource", "outcome", "error", "detail"]);
    let acl = "permission=ALLOW, operation=ALL, principal=User:*, host=*, pattern=LITERAL";
    assert_eq!(
        events.iter().map(described).collect::<Vec<_>>(),
        [
            "CreateTopics|topic:orders|success|-|partitions=1, replication_factor=1, retention.ms=5000",
            "CreateTopics|topic:orders|failure|TOPIC_ALREADY_EXISTS|partitions=1, replication_factor=1",
            r#"IncrementalAlterConfigs|topic:orders|success|-|set cleanup.policy="compact,delete""#,
            "IncrementalAlterConfigs|broker:1|failure|INVALID_REQUEST|set ssl.key.password=<hidden>, \
             set ssl.key.pasword=<hidden>",
            &format!("CreateAcls|group:billing|success|-|{acl}"),
            &format!("DeleteAcls|group:billing|success|-|{acl}"),
            "CreatePartitions|topic:orders|success|-|partitions=2",
            "DeleteRecords|topic:orders|success|-|partition=0, before_offset=-1, low_watermark=0",
            &format!("DeleteTopics|topic:orders|success|-|id={id}"),
            "CreateTopics|topic:implied|success|-|automatic, partitions=1, replication_factor=1",
        ]
    );
    let caller = fields(&events[0], &["kind", "principal", "address", "listener", "client_id"]);
    let client_id = &node.shared_client.config().client_id;
    assert_eq!(caller, format!("change|User:ANONYMOUS|127.0.0.1|PLAINTEXT|{client_id}"));
    assert_eq!(events[2]["port"], stream.local_addr().unwrap().port());
    assert_eq!(["version", "node", "count"].map(|name| &events[0][name]), [&json!(1); 3]);
    node.stop().await;
}

#[tokio::test]
async fn a_login_is_recorded_with_its_outcome() {
    let node = serve_sasl(&[TO_TOPIC]).await;
    for password in ["alice-secret", "wrong-secret", "wrong-secret"] {
        plain_login(&mut node.connect_to("OUTSIDE").await, "alice", password).await;
    }
    let events = events(&node).await;
    let described = |event| fields(event, &["kind", "outcome", "principal", "listener", "action"]);
    assert_eq!(
        events.iter().map(described).collect::<Vec<_>>(),
        ["login|success|User:alice|OUTSIDE|PLAIN", "login|failure|User:alice|OUTSIDE|PLAIN"]
    );
    assert!(!format!("{events:?}").contains("-secret"), "{events:?}");
    node.stop().await;
}

#[tokio::test]
async fn changes_to_users_and_tokens_are_recorded_without_their_secrets() {
    let node = serve_sasl(&[TO_TOPIC, ("delegation.token.secret.key", "key")]).await;
    let stream = &mut node.connect_to("OUTSIDE").await;
    plain_login(stream, "alice", "alice-secret").await;
    let credential = alter_user_scram_credentials_request::ScramCredentialUpsertion::default()
        .with_name(text("bob"))
        .with_mechanism(1)
        .with_iterations(4096)
        .with_salt(vec![b's'; 16].into())
        .with_salted_password(vec![b'p'; 32].into());
    let request = AlterUserScramCredentialsRequest::default().with_upsertions(vec![credential]);
    call(stream, &request, 0).await;
    let token = call(stream, &CreateDelegationTokenRequest::default(), 3).await;
    let expire = ExpireDelegationTokenRequest::default().with_hmac(token.hmac.clone());
    let expired = call(stream, &expire.with_expiry_time_period_ms(-1), 2).await;
    call(stream, &RenewDelegationTokenRequest::default().with_hmac(token.hmac), 2).await;

    let events = events(&node).await;
    let described = |event| fields(event, &["action", "resource", "error", "detail"]);
    let resource = format!("delegation_token:{}", token.token_id);
    assert_eq!(
        events[1..].iter().map(described).collect::<Vec<_>>(),
        [
            "AlterUserScramCredentials|user:bob|-|set SCRAM-SHA-256, iterations=4096",
            &format!(
                "CreateDelegationToken|{resource}|-|owner=User:alice, expiry_ms={}, max_expiry_ms={}",
                token.expiry_timestamp_ms, token.max_timestamp_ms
            ),
            &format!(
                "ExpireDelegationToken|{resource}|-|period_ms=-1, expiry_ms={}",
                expired.expiry_timestamp_ms
            ),
            "RenewDelegationToken|delegation_token:|DELEGATION_TOKEN_NOT_FOUND|period_ms=0",
        ]
    );
    assert!(events.iter().all(|event| event["principal"] == "User:alice"));
    node.stop().await;
}

#[tokio::test]
async fn changes_to_groups_replicas_and_the_cluster_are_recorded() {
    use alter_partition_reassignments_request::{ReassignablePartition, ReassignableTopic};
    let node = start(&[]).await;
    let stream = &mut node.connect().await;
    let partition = ReassignablePartition::default().with_replicas(Some(vec![BrokerId(1)]));
    let topic = ReassignableTopic::default().with_name(TopicName(text("t")));
    let request = AlterPartitionReassignmentsRequest::default()
        .with_topics(vec![topic.with_partitions(vec![partition])]);
    call(stream, &request, 0).await;
    let update = update_features_request::FeatureUpdateKey::default().with_feature(text("f"));
    call(stream, &UpdateFeaturesRequest::default().with_feature_updates(vec![update]), 1).await;
    call(stream, &UnregisterBrokerRequest::default().with_broker_id(BrokerId(9)), 0).await;
    let member = leave_group_request::MemberIdentity::default();
    let members = vec![
        member.clone().with_member_id(text("consumer")),
        member.with_group_instance_id(Some(text("static"))),
    ];
    let request = LeaveGroupRequest::default().with_group_id(GroupId(text("billing")));
    call(stream, &request.with_members(members), 5).await;
    for key in [
        ApiKey::ElectLeaders,
        ApiKey::AlterReplicaLogDirs,
        ApiKey::OffsetCommit,
        ApiKey::DeleteGroups,
        ApiKey::AlterConfigs,
    ] {
        send_sample(&node, key, "t").await;
    }

    let events = events(&node).await;
    let described = |event| fields(event, &["action", "resource", "outcome", "detail"]);
    assert_eq!(
        events.iter().map(described).collect::<Vec<_>>(),
        [
            "AlterPartitionReassignments|topic:t|failure|partition=0, replicas=[1]",
            "UpdateFeatures|feature:f|failure|level=0",
            "UnregisterBroker|broker:9|failure|-",
            "LeaveGroup|group:billing|failure|instance=static",
            "ElectLeaders|topic:t|failure|partition=0, type=preferred",
            r#"AlterReplicaLogDirs|topic:t|failure|partition=0, directory="""#,
            "DeleteGroups|group:billing|failure|-",
            "AlterConfigs|topic:t|failure|replace all",
        ]
    );
    node.stop().await;
}

#[tokio::test]
async fn a_secured_listener_that_is_added_at_run_time_enables_the_log() {
    let node = TestCluster::standalone(&Machine::default(), &[]).await;
    let listeners = [
        ("listeners", "PLAINTEXT://127.0.0.1:0,SASL_PLAINTEXT://127.0.0.1:0"),
        ("sasl.enabled.mechanisms", "SCRAM-SHA-256"),
    ];
    let request = IncrementalAlterConfigsRequest::default()
        .with_resources(vec![set_configs(4, "1", &listeners)]);
    let response = call(&mut node.connect().await, &request, 1).await;
    assert_eq!(errors(&response), [], "{response:?}");
    let is_recorded = async {
        while node.registry.counter_total("ottla_audit_events_total") == 0 {
            send_sample(&node, ApiKey::DeleteRecords, "absent").await;
        }
    };
    timeout(LONG, is_recorded).await.unwrap();
    node.stop().await;
}

#[tokio::test]
async fn a_padded_request_hides_no_item() {
    let node = start(&[]).await;
    let padding = "x".repeat(20_000);
    let mut configs = vec![("cleanup.policy", &*padding); 20];
    configs.push(("retention.ms", "1"));
    let request = IncrementalAlterConfigsRequest::default()
        .with_resources(vec![set_configs(TOPIC, "orders", &configs)]);
    call(&mut node.connect().await, &request, 1).await;
    let events = events(&node).await;
    let details: Vec<_> = events.iter().map(|event| event["detail"].as_str().unwrap()).collect();
    assert!(details.iter().all(|detail| detail.len() <= 4096));
    assert!(details.last().unwrap().ends_with("…\", set retention.ms=1"), "{details:?}");
    node.stop().await;
}

#[tokio::test]
async fn every_denied_api_is_recorded_and_a_filtered_listing_is_not() {
    let node = start(AUTHORIZER).await;
    node.create_topic("orders").await;
    node.create_topic("unlisted").await;
    lock_down(&node).await;
    let id = node.node.context().image().topic_by_name("orders").unwrap().id.0;
    let mut expected = Vec::new();
    for api in APIS {
        let (request, error) = sample(api.key, api.max, "orders", id);
        if format!("{error:?}").contains("AuthorizationFailed") {
            send(&mut connect_as_guest(node.address).await, api.key, api.max, &request).await;
            expected.push(format!("{:?}|denial|failure", api.key));
        }
    }
    let guest = &mut connect_as_guest(node.address).await;
    call(guest, &MetadataRequest::default().with_topics(None), 12).await;
    call(guest, &DescribeTopicPartitionsRequest::default(), 0).await;
    call(guest, &ListGroupsRequest::default(), 4).await;
    // Only nodes replicate, and not through a client listener.
    let (RequestKind::Fetch(fetch), _) = sample(ApiKey::Fetch, 12, "orders", id) else { panic!() };
    call(guest, &fetch.with_replica_id(BrokerId(2)), 12).await;
    expected.push("Fetch|denial|failure".to_owned());

    let mut events = events(&node).await;
    events.retain(|event| event["address"] == GUEST);
    let recorded = events.iter().map(|event| fields(event, &["action", "kind", "outcome"]));
    assert_eq!(recorded.collect::<Vec<_>>(), expected);
    let denied = |event| fields(event, &["resource", "detail"]);
    assert_eq!(denied(&events[0]), "topic:orders|operation=WRITE");
    assert_eq!(denied(events.last().unwrap()), "cluster:kafka-cluster|operation=CLUSTER_ACTION");

    let (fetch, _) = sample(ApiKey::Fetch, 12, AUDIT_TOPIC, Uuid::nil());
    let response = send(guest, ApiKey::Fetch, 12, &fetch).await;
    assert_eq!(errors(&response), [ResponseError::TopicAuthorizationFailed]);
    node.stop().await;
}

#[tokio::test]
async fn clients_cannot_write_to_the_topic_or_delete_from_it() {
    let node = start(&[]).await;
    node.create_topic("first").await;
    events_until(&node, &["first"]).await;
    for (key, error) in [
        (ApiKey::Produce, ResponseError::InvalidTopicException),
        (ApiKey::DeleteRecords, ResponseError::InvalidTopicException),
        (ApiKey::DeleteTopics, ResponseError::TopicDeletionDisabled),
    ] {
        assert_eq!(send_sample(&node, key, AUDIT_TOPIC).await, [error]);
    }
    let id = node.node.context().image().topic_by_name(AUDIT_TOPIC).unwrap().id.0;
    let by_id = delete_topics_request::DeleteTopicState::default().with_name(None);
    let request = DeleteTopicsRequest::default().with_topics(vec![by_id.with_topic_id(id)]);
    let response = call(&mut node.connect().await, &request, 6).await;
    assert_eq!(errors(&response), [ResponseError::TopicDeletionDisabled]);

    let events = events(&node).await;
    let recorded: Vec<_> =
        events.iter().map(|event| fields(event, &["action", "outcome"])).collect();
    assert_eq!(
        recorded[..3],
        ["CreateTopics|success", "DeleteRecords|failure", "DeleteTopics|failure"]
    );
    node.stop().await;
}

#[tokio::test]
async fn a_flood_is_counted_and_a_controlled_shutdown_writes_the_counts() {
    let machine = Machine::default();
    let settings = [AUTHORIZER, &[TO_TOPIC, ("ottla.audit.max.events.per.second", "1")]].concat();
    let node = TestCluster::standalone(&machine, &settings).await;
    lock_down(&node).await;
    let topic = |number: u32| {
        let name = TopicName(text(&format!("secret-{}", number.saturating_sub(49))));
        metadata_request::MetadataRequestTopic::default().with_name(Some(name))
    };
    let flood = MetadataRequest::default().with_topics(Some((0..500).map(topic).collect()));
    call(&mut connect_as_guest(node.address).await, &flood, 12).await;
    node.create_topic("orders").await;
    let suppressed = node.metric("ottla_audit_suppressed_events_total{kind=\"denial\"}").unwrap();
    assert_eq!(node.metric("ottla_audit_events_total{kind=\"denial\"}"), Some(500.0));
    node.stop().await;

    let node = TestCluster::standalone(&machine, &settings).await;
    let events = events(&node).await;
    assert_eq!(about(&events, "topic:orders").len(), 1);
    let count = |event: &Value| event["count"].as_u64().unwrap();
    let denials = || events.iter().filter(|event| event["kind"] == "denial");
    assert_eq!(denials().map(count).sum::<u64>(), 500);
    assert_eq!(
        about(&events, "topic:secret-0").into_iter().map(count).collect::<Vec<_>>(),
        [1, 49]
    );
    let reported = denials().filter(|event| event["action"] == "EventsSuppressed").map(count);
    assert!(suppressed > 0.0 && reported.sum::<u64>() as f64 == suppressed);
    node.stop().await;
}

#[tokio::test]
async fn events_of_every_node_arrive_across_a_leader_change() {
    let cluster = TestCluster::new(3);
    let mut nodes = cluster.three(&[TO_TOPIC]).await;
    for (node, name) in nodes.iter().zip(["a", "b", "c"]) {
        send_sample(node, ApiKey::CreatePartitions, name).await;
    }
    let events = events_until(&nodes[0], &["a", "b", "c"]).await;
    let node_of = |name| about(&events, &format!("topic:{name}"))[0]["node"].clone();
    assert_eq!(["a", "b", "c"].map(node_of), [1, 2, 3]);

    let topic = nodes[0].client().topic(AUDIT_TOPIC).await.unwrap();
    assert!(topic.internal && topic.partitions[0].replicas.len() == 3, "{topic:?}");
    let leader = nodes.remove(usize::try_from(topic.partitions[0].leader).unwrap() - 1);
    send_sample(&leader, ApiKey::CreatePartitions, "last-of-leader").await;
    let names: Vec<_> = (0..20).map(|number| format!("during-{number}")).collect();
    let meanwhile = async {
        for (name, node) in names.iter().zip(nodes.iter().cycle()) {
            send_sample(node, ApiKey::DeleteRecords, name).await;
        }
    };
    tokio::join!(leader.stop(), meanwhile);
    send_sample(&nodes[0], ApiKey::DeleteRecords, "after").await;
    let names = names.iter().map(String::as_str).chain(["last-of-leader", "after"]);
    events_until(&nodes[1], &names.collect::<Vec<_>>()).await;
}

#[tokio::test]
async fn the_settings_select_what_is_recorded() {
    let excluded = ("ottla.audit.excluded.principals", "User:a; User:ANONYMOUS");
    let cases: [(&[(&str, &str)], u64); 5] = [
        (&[], 0),
        (AUTHORIZER, 1),
        (&[AUTHORIZER[0], AUTHORIZER[1], ("ottla.audit.destination", "none")], 0),
        (&[TO_TOPIC, ("ottla.audit.kinds", "login,denial")], 0),
        (&[TO_TOPIC, excluded], 0),
    ];
    for (settings, expected) in cases {
        let node = TestCluster::standalone(&Machine::default(), settings).await;
        node.create_topic("orders").await;
        assert_eq!(
            node.registry.counter_total("ottla_audit_events_total"),
            expected,
            "{settings:?}"
        );
        node.stop().await;
    }
}

#[tokio::test]
async fn the_command_prints_filters_and_follows_events() {
    let node = start(AUTHORIZER).await;
    node.create_topic("orders").await;
    lock_down(&node).await;
    let hostile = DescribeGroupsRequest::default().with_groups(vec![GroupId(text("a\n\x1b[2Jb"))]);
    call(&mut connect_as_guest(node.address).await, &hostile, 5).await;
    events(&node).await;

    let denials = node.command("audit --kind denial,login --principal ANONYMOUS").await;
    denials.assert(0, r"DescribeGroups  group:a\n\u{1b}[2Jb  operation=DESCRIBE");
    assert_eq!(denials.text.lines().count(), 1, "{}", denials.text);
    assert_eq!(node.command("audit --principal alice").await.text, "");

    let mut command = Command::new(env!("CARGO_BIN_EXE_ottla"));
    command.args(["-b", &node.address.to_string(), "audit", "-n", "1", "--follow", "--json"]);
    let mut child = command.stdout(Stdio::piped()).kill_on_drop(true).spawn().unwrap();
    let mut lines = BufReader::new(child.stdout.take().unwrap()).lines();
    let mut next_resource = async || {
        let line = timeout(LONG, lines.next_line()).await.unwrap().unwrap().unwrap();
        serde_json::from_str::<Value>(&line).unwrap()["resource"].clone()
    };
    assert_eq!(next_resource().await, "topic:marker");
    node.create_topic("later").await;
    assert_eq!(next_resource().await, "topic:later");
    child.kill().await.unwrap();
    node.stop().await;
}
