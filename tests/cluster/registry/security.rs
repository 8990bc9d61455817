//! The rights of the registry, of its callers and of other clients.

use std::sync::Arc;

use kafka_protocol::messages::DescribeAclsRequest;
use ottla_client::{
    Client, ClientConfig, ClientError, ClientSecurity, NewTopic, TcpConnect, WireError,
};
use ottla_core::link::admin::{Command, ErrorKind};
use serde_json::{Value, json};

use super::{ENABLED, TestRegistry, avro_record};
use crate::common::{LONG, Machine, TestCluster, TestNode, call, secure::PLAIN_USERS, serve_with};

/// The tests manage ACLs through the plaintext listener.
pub(super) const SECURED: [(&str, &str); 6] = [
    ("listeners", "PLAINTEXT://127.0.0.1:0,SASL_PLAINTEXT://127.0.0.1:0"),
    ("listener.name.sasl_plaintext.plain.sasl.jaas.config", PLAIN_USERS),
    ("sasl.enabled.mechanisms", "PLAIN"),
    ("authorizer.class.name", "org.apache.kafka.metadata.authorizer.StandardAuthorizer"),
    ("super.users", "User:ANONYMOUS;User:admin"),
    ("connection.failed.authentication.delay.ms", "0"),
];

fn kafka_as_alice(node: &TestNode) -> Client {
    let bootstrap = vec![node.address_of("SASL_PLAINTEXT").to_string()];
    let config = ClientConfig { bootstrap, operation_timeout: LONG, ..ClientConfig::default() };
    let security = ClientSecurity::from_settings([
        ("security.protocol", "SASL_PLAINTEXT"),
        ("sasl.mechanism", "PLAIN"),
        ("sasl.jaas.config", r#"Module required username="alice" password="alice-secret";"#),
    ]);
    Client::with_security(config, security.unwrap(), Arc::new(TcpConnect)).unwrap()
}

fn topic(name: &str) -> NewTopic {
    NewTopic {
        name: name.into(),
        partitions: Some(1),
        replication_factor: Some(1),
        configs: Vec::new(),
    }
}

async fn delete_state_topic(client: &Client) -> Result<(), ClientError> {
    client.delete_topics(&["_schemas".to_owned()]).await?.remove(0).1
}

#[tokio::test]
async fn subjects_need_credentials_and_acls() {
    let node = serve_with(&[&ENABLED[..], &SECURED].concat()).await;
    let anonymous = TestRegistry::start(&node).await;
    let [admin, alice] =
        ["admin", "alice"].map(|user| anonymous.with_login(user, &format!("{user}-secret")));
    anonymous.get("/subjects").await.assert_error(401, "needs authentication");
    anonymous.with_login("alice", "wrong").get("/subjects").await.assert_error(401, "");

    assert_eq!(admin.register("pay", &avro_record("Pay")).await.ok()["id"], 1);
    alice.register("shop.a", &avro_record("A")).await.assert_error(403, "WRITE on SUBJECT");
    node.command("acl add alice --subject shop. --prefixed --operation read,write")
        .await
        .assert(0, "SUBJECT");
    assert_eq!(alice.register("shop.a", &avro_record("A")).await.ok()["id"], 2);
    assert_eq!(alice.get("/subjects").await.ok(), json!(["shop.a"]));
    alice.get("/schemas/ids/1").await.assert_error(403, "");
    alice.call("DELETE /subjects/shop.a", Value::Null).await.assert_error(403, "DELETE");

    node.command("acl add alice --subject shop.b --operation alter-configs").await.assert(0, "");
    let set_mode = |mode| alice.call("PUT /mode/shop.b", json!({ "mode": mode }));
    set_mode("READONLY").await.ok();
    set_mode("IMPORT").await.assert_error(403, "CLUSTER");

    // Kafka's clients do not know the resource type, so a filter for any type leaves it out.
    node.command("acl list").await.assert(0, "shop.");
    let any = DescribeAclsRequest::default()
        .with_resource_type_filter(1)
        .with_pattern_type_filter(1)
        .with_operation(1)
        .with_permission_type(1)
        .with_resource_name_filter(None)
        .with_principal_filter(None)
        .with_host_filter(None);
    let listed = call(&mut node.connect().await, &any, 3).await;
    assert_eq!((listed.error_code, listed.resources.len()), (0, 0));
    node.command("acl remove alice --all").await.assert(0, "SUBJECT");
    assert_eq!(alice.get("/subjects").await.ok(), json!([]));
    node.stop().await;
}

#[tokio::test]
async fn link_commands_need_describe_or_alter_on_the_cluster() {
    let node = serve_with(&SECURED).await;
    let alice = kafka_as_alice(&node);
    let is_denied = async |command| {
        let reply = alice.link_command(command, LONG).await.unwrap();
        reply.is_err_and(|error| error.kind == ErrorKind::Denied)
    };
    let delete = || Command::Delete { link: "dr".to_owned() };
    assert!(is_denied(Command::List).await);
    node.command("acl add alice --cluster --operation describe").await.assert(0, "");
    assert!(!is_denied(Command::List).await && is_denied(delete()).await);
    node.command("acl add alice --cluster --operation alter").await.assert(0, "");
    assert!(!is_denied(delete()).await);
    node.stop().await;
}

#[tokio::test]
async fn the_state_topic_is_reserved_only_while_a_broker_enables_the_registry() {
    let machine = Machine::default();
    let open = [&SECURED[..], &[("allow.everyone.if.no.acl.found", "true")]].concat();
    let node = TestCluster::standalone(&machine, &open).await;
    kafka_as_alice(&node).create_topic(&topic("_schemas"), false).await.unwrap();
    node.command("acl check alice --topic _schemas --operation write").await.assert(0, "allowed");
    node.stop().await;

    let node = TestCluster::standalone(&machine, &[&open[..], &ENABLED].concat()).await;
    node.command("acl add alice --topic * --group * --operation all").await.assert(0, "");
    let alice = kafka_as_alice(&node);
    let denied = Some(WireError::TopicAuthorizationFailed);
    alice.create_topic(&topic("other"), false).await.unwrap();
    assert_eq!(alice.topic("_schemas").await.unwrap_err().wire(), denied);
    // ClusterAction allows reading the topic, and nothing else.
    node.command("acl add alice --cluster --operation all").await.assert(0, "");
    alice.topic("_schemas").await.unwrap();
    node.command("acl check alice --topic _schemas --operation read").await.assert(0, "allowed");
    assert_eq!(delete_state_topic(&alice).await.unwrap_err().wire(), denied);
    delete_state_topic(&node.client()).await.unwrap();
    assert_eq!(alice.create_topic(&topic("_schemas"), false).await.unwrap_err().wire(), denied);
    let offsets = alice.describe_group("_ottla-registry").await;
    assert_eq!(offsets.unwrap_err().wire(), Some(WireError::GroupAuthorizationFailed));
    let check = node.command("acl check alice --topic _schemas --operation write").await;
    check.assert(1, "Schema Registry");
    node.stop().await;
}
