//! Group configs, client metrics subscriptions, and the telemetry that clients push for them.

use kafka_protocol::messages::{
    ApiVersionsRequest, GetTelemetrySubscriptionsRequest, ListConfigResourcesRequest,
    PushTelemetryRequest,
};
use ottla_client::Resource;
use ottla_core::protocol::ResponseError;

use crate::common::{Machine, TestCluster, TestNode, call, serve};

/// A `MetricsData` message with the gauge `lag`, whose value is the integer 5.
const LAG: &[u8] = b"\x0a\x16\x12\x14\x12\x12\x0a\x03lag\x2a\x0b\x0a\x09\x31\x05\0\0\0\0\0\0\0";

async fn list(node: &TestNode, version: i16, types: &[i8]) -> Result<Vec<String>, i16> {
    let request = ListConfigResourcesRequest::default().with_resource_types(types.to_vec());
    let response = call(&mut node.connect().await, &request, version).await;
    let resources = response.config_resources.iter();
    let names = resources.map(|one| format!("{}:{}", one.resource_type, &*one.resource_name));
    if response.error_code == 0 { Ok(names.collect()) } else { Err(response.error_code) }
}

#[tokio::test(flavor = "multi_thread")]
async fn groups_and_subscriptions_are_validated_stored_and_listed() {
    let machine = Machine::default();
    let limit = [("group.consumer.min.session.timeout.ms", "10000")];
    let node = TestCluster::standalone(&machine, &limit).await;
    node.create_topic("orders").await;
    for (arguments, code, expected) in [
        ("--group billing consumer.session.timeout.ms=10000", 0, "configs set"),
        ("--group other consumer.session.timeout.ms=9999", 1, "group.consumer.min.session.timeout"),
        ("--client-metrics all metrics=* interval.ms=1000", 0, "configs set"),
        ("--client-metrics other match=host=a", 1, "unknown field 'host'"),
    ] {
        let output = node.command(&format!("config set {arguments}")).await;
        output.assert(code, expected);
        assert!(!output.text.contains("has no effect"), "{}", output.text);
    }
    node.stop().await;

    let node = TestCluster::standalone(&machine, &limit).await;
    node.command("config get --client-metrics all").await.assert(0, "client-metrics");
    let all = list(&node, 1, &[]).await.unwrap();
    assert_eq!(all, ["2:orders", "4:1", "8:1", "16:all", "32:billing"]);
    assert_eq!(list(&node, 0, &[]).await.unwrap(), ["16:all"]);
    assert_eq!(list(&node, 1, &[32, 32]).await.unwrap(), ["32:billing"]);
    assert_eq!(list(&node, 1, &[2, 3]).await, Err(ResponseError::UnsupportedVersion.code()));
    node.command("config unset --client-metrics all metrics interval.ms").await.assert(0, "unset");
    assert_eq!(list(&node, 0, &[]).await, Ok(Vec::new()));
    node.stop().await;
}

#[tokio::test]
async fn the_metrics_of_a_client_that_matches_by_its_software_name_are_exported() {
    let node = serve().await;
    let subscription = || Resource::ClientMetrics("apps".to_owned());
    node.set(subscription(), "match", "client_software_name=app-.*").await;
    node.set(subscription(), "metrics", "lag").await;

    for (software, is_matched) in [("other", false), ("app-1", true)] {
        let mut stream = node.connect().await;
        let hello = ApiVersionsRequest::default()
            .with_client_software_name(software.into())
            .with_client_software_version("1.0".into());
        assert_eq!(call(&mut stream, &hello, 3).await.error_code, 0);
        let granted = call(&mut stream, &GetTelemetrySubscriptionsRequest::default(), 0).await;
        assert_eq!(granted.requested_metrics.len(), usize::from(is_matched));
        let push = PushTelemetryRequest::default()
            .with_client_instance_id(granted.client_instance_id)
            .with_subscription_id(granted.subscription_id)
            .with_metrics(LAG.into());
        assert_eq!(call(&mut stream, &push, 0).await.error_code, 0);
        let text = node.registry.render();
        let line = text.lines().find(|line| line.starts_with("kafka_client_lag{"));
        assert_eq!(line.is_some(), is_matched);
        assert!(line.is_none_or(|line| line.ends_with("principal=\"User:ANONYMOUS\"} 5")));
    }
    assert_eq!(node.metric("ottla_telemetry_instances"), Some(1.0));
    node.stop().await;
}

#[tokio::test]
async fn the_number_of_subscriptions_is_limited() {
    let node = serve().await;
    for n in 0..256 {
        node.set(Resource::ClientMetrics(n.to_string()), "metrics", "a").await;
    }
    node.set(Resource::ClientMetrics("0".to_owned()), "metrics", "b").await;
    let rejected = node.command("config set --client-metrics more metrics=a").await;
    rejected.assert(1, "delete one first");
    node.stop().await;
}
