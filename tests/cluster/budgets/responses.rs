//! Clients that request far more than the node's memory, and read none of it.

use kafka_protocol::messages::{
    DescribeConfigsRequest, FetchRequest, GroupId, JoinGroupRequest, SyncGroupRequest, TopicName,
    describe_configs_request::DescribeConfigsResource,
    fetch_request::{FetchPartition, FetchTopic},
    join_group_request::JoinGroupRequestProtocol,
    sync_group_request::SyncGroupRequestAssignment,
};
use rustix::process::{Resource, getrlimit, setrlimit};
use tokio::io::AsyncWriteExt as _;

use super::{
    requests::{TOPIC, create_topic, find_coordinator, produce},
    server::Server,
};
use crate::common::{call, frame, receive};

#[tokio::test]
async fn a_thousand_connections_that_read_nothing_end_no_node_and_starve_no_reader() {
    let mut files = getrlimit(Resource::Nofile);
    files.current = files.maximum;
    setrlimit(Resource::Nofile, files).unwrap();
    let server = Server::start(&[]).await;
    let mut reader = server.connect("admin").await;
    create_topic(&mut reader, TOPIC, 1).await.unwrap();
    let mut resources = Vec::new();
    for number in 0..50 {
        let name = format!("topic-{number}");
        create_topic(&mut reader, &name, 1).await.unwrap();
        let topic = DescribeConfigsResource::default().with_resource_type(2);
        resources.push(topic.with_resource_name(name.into()).with_configuration_keys(None));
    }
    let describe = DescribeConfigsRequest::default()
        .with_resources(resources)
        .with_include_synonyms(true)
        .with_include_documentation(true);

    let mut paused = Vec::new();
    for _ in 0..1_000 {
        paused.push(server.connect("alice").await);
    }
    let pipeline = frame(&describe, 4).repeat(16);
    for stream in &mut paused {
        stream.write_all(&pipeline).await.unwrap();
    }
    // Each connection is served: the start of its first response arrives, or it is closed.
    for (number, stream) in paused.iter().enumerate() {
        let _ = stream.peek(&mut [0]).await;
        if number % 250 == 0 {
            produce(&mut reader, number, 0..1).await.unwrap();
        }
    }
    assert_eq!(call(&mut reader, &describe, 4).await.results.len(), 50);

    let metrics = server.metrics().await;
    let held = metrics.lines().find_map(|line| line.strip_prefix("ottla_response_memory_bytes "));
    let held_mib = held.unwrap().parse::<f64>().unwrap() / f64::from(1 << 20);
    assert!(held_mib < 52.0, "{held_mib} MiB; {}", server.memory());
    assert!(server.log().contains("the node needs the memory"), "the budget was not reached");
}

#[tokio::test]
async fn pipelined_requests_for_a_large_assignment_end_no_node() {
    let server = Server::start(&[]).await;
    let mut member = server.connect("admin").await;
    create_topic(&mut member, TOPIC, 1).await.unwrap();
    let join = JoinGroupRequest::default()
        .with_group_id(GroupId("g".into()))
        .with_session_timeout_ms(600_000)
        .with_rebalance_timeout_ms(600_000)
        .with_protocol_type("custom".into())
        .with_protocols(vec![JoinGroupRequestProtocol::default().with_name("p".into())]);
    // It fails until the coordinator has loaded.
    let joined = loop {
        let _ = find_coordinator(&mut member, 0).await;
        let joined = call(&mut member, &join, 3).await;
        if joined.error_code == 0 {
            break joined;
        }
    };
    let assignment = SyncGroupRequestAssignment::default()
        .with_member_id(joined.member_id.clone())
        .with_assignment(vec![0; 2 << 20].into());
    let sync = SyncGroupRequest::default()
        .with_group_id(join.group_id)
        .with_member_id(joined.member_id)
        .with_generation_id(joined.generation_id);
    let first = sync.clone().with_assignments(vec![assignment]);
    assert_eq!(call(&mut member, &first, 3).await.error_code, 0);

    let mut paused = Vec::new();
    for _ in 0..200 {
        paused.push(server.connect("alice").await);
    }
    let pipeline = frame(&sync, 3).repeat(64);
    for stream in &mut paused {
        stream.write_all(&pipeline).await.unwrap();
    }
    for stream in &paused {
        let _ = stream.peek(&mut [0]).await;
    }
    produce(&mut member, 0, 0..1).await.unwrap();
}

#[tokio::test]
async fn long_polls_respond_early_when_other_requests_need_their_memory() {
    let server = Server::start(&[
        ("queued.max.request.bytes", "2097152"),
        ("socket.request.max.bytes", "2097152"),
    ])
    .await;
    let mut producer = server.connect("admin").await;
    create_topic(&mut producer, TOPIC, 2).await.unwrap();
    let partition = FetchPartition::default().with_partition(1).with_partition_max_bytes(1 << 20);
    let topic =
        FetchTopic::default().with_topic(TopicName(TOPIC.into())).with_partitions(vec![partition]);
    // Ten of these fill the budget. Without an early response, the last would take four minutes.
    let fetch = FetchRequest::default()
        .with_topics(vec![topic])
        .with_min_bytes(1)
        .with_max_wait_ms(60_000)
        .with_rack_id("r".repeat(200_000).into());
    let mut consumers = Vec::new();
    for _ in 0..40 {
        let mut consumer = server.connect("alice").await;
        consumer.write_all(&frame(&fetch, 12)).await.unwrap();
        consumers.push(consumer);
    }
    produce(&mut producer, 0, 0..1).await.unwrap();
    assert!(receive(&mut consumers[0]).await.is_some());
}
