//! ACLs: partial rights, revocation, and storage in the metadata quorum.

use kafka_protocol::messages::{offset_commit_request::OffsetCommitRequestTopic, *};
use ottla_core::protocol::ResponseError;
use tokio::net::TcpStream;
use uuid::Uuid;

use super::requests::*;
use crate::common::{Machine, TestCluster, TestNode, call, eventually, record, serve, serve_with};

/// The errors in the response to the sample request of an API.
async fn errors_of(
    stream: &mut TcpStream,
    key: ApiKey,
    version: i16,
    topic: &str,
) -> Vec<ResponseError> {
    let (request, _) = sample(key, version, topic, Uuid::nil());
    errors(&send(stream, key, version, &request).await.unwrap())
}

async fn count_acls(node: &TestNode) -> usize {
    let response = call(&mut node.connect().await, &all_acls(), 3).await;
    response.resources.iter().map(|resource| resource.acls.len()).sum()
}

#[tokio::test]
async fn without_an_authorizer_the_acl_apis_report_that_security_is_disabled() {
    let node = serve().await;
    let mut stream = node.connect().await;
    for key in [ApiKey::DescribeAcls, ApiKey::CreateAcls, ApiKey::DeleteAcls] {
        assert_eq!(errors_of(&mut stream, key, 3, "").await, [ResponseError::SecurityDisabled]);
    }
    node.stop().await;
}

#[tokio::test]
async fn a_client_sees_and_changes_only_what_its_acls_allow() {
    let settings = [AUTHORIZER, &[("offsets.topic.num.partitions", "1")]].concat();
    let node = serve_with(&settings).await;
    node.create_topic("orders").await;
    node.create_topic("salaries").await;
    lock_down(&node).await;
    let acls = vec![
        allow("127.0.0.2/31", READ, TOPIC, "ord").with_resource_pattern_type(4),
        allow(GUEST, READ, GROUP, "billing"),
        allow(GUEST, DESCRIBE, TOPIC, "visible"),
        allow(GUEST, CREATE, TOPIC, "mine"),
    ];
    create_acls(&node, acls).await;
    let guest = &mut connect_as_guest(node.address).await;

    let all =
        MetadataRequest::default().with_topics(None).with_include_topic_authorized_operations(true);
    let listed = call(guest, &all, 12).await.topics;
    assert_eq!(listed.len(), 1);
    assert_eq!(listed[0].topic_authorized_operations, 1 << READ | 1 << DESCRIBE);
    let page = call(guest, &DescribeTopicPartitionsRequest::default(), 0).await;
    assert_eq!(page.topics.len(), 1);

    // A topic id reveals no name.
    let id = node.node.context().image().topic_by_name("salaries").unwrap().id.0;
    let by_id = metadata_request::MetadataRequestTopic::default().with_name(None).with_topic_id(id);
    let described =
        call(guest, &MetadataRequest::default().with_topics(Some(vec![by_id])), 12).await;
    let by_id =
        delete_topics_request::DeleteTopicState::default().with_name(None).with_topic_id(id);
    let deleted = call(guest, &DeleteTopicsRequest::default().with_topics(vec![by_id]), 6).await;
    assert_eq!(errors(&(&described, &deleted)), [ResponseError::TopicAuthorizationFailed]);
    assert!(!format!("{described:?}{deleted:?}").contains("salaries"));

    // Automatic creation needs CREATE, and CREATE does not show the new topic's configs.
    let denied = [ResponseError::TopicAuthorizationFailed];
    assert_eq!(errors_of(guest, ApiKey::Metadata, 12, "visible").await, denied);
    assert_eq!(errors_of(guest, ApiKey::CreateTopics, 7, "mine").await, denied);
    let image = node.node.context().image();
    assert!(image.topic_by_name("visible").is_none() && image.topic_by_name("mine").is_some());

    // The allowed part of a request is served.
    while !errors_of(guest, ApiKey::FindCoordinator, 4, "").await.is_empty() {}
    while !errors_of(guest, ApiKey::OffsetCommit, 8, "orders").await.is_empty() {}
    let topic = |name| {
        OffsetCommitRequestTopic::default()
            .with_name(TopicName(text(name)))
            .with_partitions(vec![Default::default()])
    };
    let commit = OffsetCommitRequest::default()
        .with_group_id(GroupId(text("billing")))
        .with_topics(vec![topic("salaries"), topic("orders")]);
    let response = call(guest, &commit, 8).await;
    let codes: Vec<_> =
        response.topics.iter().map(|t| (t.name.as_str(), t.partitions[0].error_code)).collect();
    assert_eq!(codes, [("orders", 0), ("salaries", denied[0].code())]);
    assert!(errors(&call(&mut node.connect().await, &commit, 8).await).is_empty());
    let (request, _) = sample(ApiKey::OffsetFetch, 8, "", Uuid::nil());
    let offsets = format!("{:?}", send(guest, ApiKey::OffsetFetch, 8, &request).await);
    assert!(offsets.contains("orders") && !offsets.contains("salaries"), "{offsets}");
    assert_eq!(errors_of(guest, ApiKey::OffsetFetch, 7, "salaries").await, denied);

    // WRITE on any topic suffices for an idempotent producer.
    assert!(!errors_of(guest, ApiKey::InitProducerId, 4, "").await.is_empty());
    create_acls(&node, vec![allow(GUEST, WRITE, TOPIC, "mine")]).await;
    assert_eq!(errors_of(guest, ApiKey::InitProducerId, 4, "").await, []);
    node.stop().await;
}

#[tokio::test]
async fn revoking_an_acl_takes_effect_on_an_open_fetch_session() {
    let node = serve_with(AUTHORIZER).await;
    node.create_topic("orders").await;
    node.produce("orders", [record("key", Some(b"secret".to_vec()), 1)]).await[0].as_ref().unwrap();
    lock_down(&node).await;
    create_acls(&node, vec![allow(GUEST, READ, TOPIC, "orders")]).await;
    let guest = &mut connect_as_guest(node.address).await;
    let (RequestKind::Fetch(full), _) = sample(ApiKey::Fetch, 12, "orders", Uuid::nil()) else {
        panic!()
    };
    let first = call(guest, &full, 12).await;
    assert!(first.session_id != 0 && format!("{first:?}").contains("secret"), "{first:?}");

    let filter = any_acl().with_host_filter(Some(text(GUEST)));
    let request = DeleteAclsRequest::default().with_filters(vec![filter]);
    let deleted = call(&mut node.connect().await, &request, 3).await;
    assert_eq!(deleted.filter_results[0].matching_acls.len(), 1);

    let incremental =
        FetchRequest::default().with_session_id(first.session_id).with_session_epoch(1);
    let second = call(guest, &incremental, 12).await;
    assert_eq!(errors(&second), [ResponseError::TopicAuthorizationFailed]);
    assert!(!format!("{second:?}").contains("secret"));
    node.stop().await;
}

#[tokio::test]
async fn invalid_acls_are_rejected_one_by_one_and_valid_ones_survive_a_restart() {
    let machine = Machine::default();
    let node = TestCluster::standalone(&machine, AUTHORIZER).await;
    lock_down(&node).await;
    let valid = allow(GUEST, READ, TOPIC, "orders");
    let creations = vec![
        valid.clone(),
        valid.clone(),
        valid.clone().with_principal(text("alice")),
        valid.clone().with_host(text("10.0.0.0/33")),
        valid.clone().with_resource_name(text("")),
        valid.clone().with_resource_type(CLUSTER),
        valid.clone().with_resource_pattern_type(2),
        valid.with_operation(1),
    ];
    let request = CreateAclsRequest::default().with_creations(creations);
    let results = call(&mut node.connect().await, &request, 1).await.results;
    let codes: Vec<_> = results.iter().map(|result| result.error_code).collect();
    assert_eq!(codes, [0, 0, 42, 42, 42, 42, 42, 42]);
    node.stop().await;

    let node = TestCluster::standalone(&machine, AUTHORIZER).await;
    let guest = &mut connect_as_guest(node.address).await;
    let first = errors_of(guest, ApiKey::CreateTopics, 7, "other").await;
    assert_eq!(first, [ResponseError::TopicAuthorizationFailed]);
    assert_eq!(count_acls(&node).await, 5);
    node.stop().await;
}

#[tokio::test]
async fn acls_reach_every_node_and_survive_the_loss_of_the_controller() {
    let cluster = TestCluster::new(3);
    let mut nodes = cluster.three(AUTHORIZER).await;
    let leads = |node: &TestNode| node.node.context().quorum.status().is_leader();
    let controller = eventually("a controller", || nodes.iter().position(leads)).await;
    let controller = nodes.remove(controller);
    lock_down(&nodes[0]).await;
    controller.stop().await;

    create_acls(&nodes[1], vec![allow(GUEST, READ, TOPIC, "orders")]).await;
    assert_eq!(count_acls(&nodes[1]).await, 5);
    let guest = &mut connect_as_guest(nodes[1].address).await;
    let denied = errors_of(guest, ApiKey::DescribeQuorum, 0, "").await;
    assert_eq!(denied, [ResponseError::ClusterAuthorizationFailed]);
}

#[tokio::test]
async fn the_command_line_adds_checks_and_removes_acls() {
    let settings = [AUTHORIZER[0], ("super.users", "User:admin;User:ANONYMOUS")];
    let node = serve_with(&settings).await;
    let check = "acl check alice --operation write --topic orders.eu";
    node.command(check).await.assert(1, "no ACL allows it");
    node.command("acl check admin --operation all --cluster").await.assert(0, "super.users");

    node.command("acl add alice --producer --topic orders. --prefixed").await.assert(0, "PREFIXED");
    node.command(check).await.assert(0, "ALLOW WRITE to User:alice from host * on PREFIXED TOPIC");
    let deny = "acl add User:* --deny --operation write --topic orders.eu --host 10.0.0.0/8";
    node.command(deny).await.assert(0, "DENY");
    node.command(&format!("{check} --host 10.1.1.1")).await.assert(1, "DENY WRITE to User:*");
    node.command(check).await.assert(0, "allowed");
    node.command("acl list alice --topic orders.us -o json").await.assert(0, "\"CREATE\"");

    node.command("acl add alice --operation write --group g").await.assert(2, "does not apply");
    node.command("acl add alice --operation read --topic t --host web1")
        .await
        .assert(2, "IP address");
    node.command("acl remove alice --producer --topic orders.").await.assert(1, "no such ACL");
    node.command("acl remove alice --all").await.assert(0, "Removed");
    assert_eq!(count_acls(&node).await, 1);
    node.stop().await;
}
