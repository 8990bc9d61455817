//! Clients that request far more than the node's memory, and read none of it.

use kafka_protocol::messages::{
    DescribeConfigsRequest, describe_configs_request::DescribeConfigsResource,
};
use rustix::process::{Resource, getrlimit, setrlimit};
use tokio::io::AsyncWriteExt as _;

use super::{
    requests::{TOPIC, create_topic, produce},
    server::Server,
};
use crate::common::{call, frame};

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
