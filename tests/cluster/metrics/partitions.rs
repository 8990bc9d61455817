//! The offsets and states of partitions, and the states of brokers and the quorum.

use ottla_client::Resource;

use super::{detail::Scrape, lag::fill, series, sum};
use crate::{
    common::{TestCluster, serve},
    protocol::delete_records::delete_before,
    topics::{create, write},
};

#[tokio::test(flavor = "multi_thread")]
async fn offsets_follow_the_log_within_the_limit_and_end_with_their_topic() {
    let nodes = [serve().await];
    let (node, client) = (&nodes[0], nodes[0].client());
    node.create_topic("orders").await;
    write(&client, "orders", 137, 10).await;
    assert_eq!(delete_before(node, "orders", 7, 60_000).await, (0, 7));
    let scrape = Scrape::until(
        &nodes,
        &[
            (r#"partition_log_end_offset{topic="orders",partition="0"}"#, &[137]),
            ("partition_high_watermark", &[137]),
            ("partition_log_start_offset", &[7]),
            ("partition_oldest_offset", &[7]),
            ("partition_segments", &[1]),
            ("topic_partitions", &[1]),
        ],
    )
    .await;
    assert_eq!(scrape.values("partition_size_bytes"), scrape.values("topic_size_bytes"));
    assert!(series(node, "ottla_partition_").is_empty());

    fill(&client, "wide", 3, 1).await;
    client.delete_topics(&["orders".to_owned()]).await.unwrap();
    Scrape::until(&nodes, &[("partition_log_end_offset", &[20, 20, 20])]).await;
    node.set(Resource::BrokerDefaults, "ottla.metrics.max.partitions", "1").await;
    let scrape = Scrape::until(
        &nodes,
        &[("partition_log_end_offset", &[20]), ("partitions_left_out", &[2])],
    )
    .await;
    // The total keeps the requests of the deleted topic.
    assert!(scrape.values("all_topics_produce_requests") > scrape.values("topic_produce_requests"));
}

#[tokio::test(flavor = "multi_thread")]
async fn one_node_reports_each_state_before_and_after_a_broker_stops() {
    let mut nodes = TestCluster::new(3).three(&[]).await;
    let client = nodes[0].client();
    create(&client, "two", 3, 2).await;
    create(&client, "all", 3, 3).await;
    fill(&client, "solo", 3, 1).await;
    write(&client, "two", 5, 10).await;
    let scrape = Scrape::until(
        &nodes,
        &[
            (r#"partition_log_end_offset{topic="two""#, &[5, 5, 5]),
            (r#"partition_high_watermark{topic="two""#, &[5]),
            (r#"partition_at_min_isr{topic="two""#, &[0]),
            (r#"partition_at_min_isr{topic="all""#, &[1]),
            (r#"partition_leader{topic="solo""#, &[1, 2, 3]),
            (r#"brokers{state="active""#, &[3]),
            ("broker_state", &[3, 3, 3]),
            (r#"raft_state{state="follower""#, &[1, 1]),
        ],
    )
    .await;
    assert!(scrape.values("raft_vote")[1] > 0, "a majority has voted");
    for name in [
        "commit_duration_seconds_count",
        "appended_entries",
        "received_entries",
        "sent_bytes",
        "received_responses",
    ] {
        assert!(sum(&nodes, &format!("ottla_raft_{name}")) >= 3, "{name}");
    }

    nodes.remove(2).stop().await;
    Scrape::until(
        &nodes,
        &[
            (r#"partition_in_sync_replicas{topic="two""#, &[2]),
            (r#"partition_replicas{topic="two""#, &[3]),
            (r#"partition_under_replicated{topic="two""#, &[1]),
            (r#"partition_at_min_isr{topic="two""#, &[1]),
            (r#"partition_at_min_isr{topic="all""#, &[0]),
            (r#"partition_under_min_isr{topic="all""#, &[1]),
            (r#"partition_leader{topic="solo""#, &[-1, 1, 2]),
            (r#"partition_leader_is_preferred{topic="solo""#, &[0, 1, 1]),
            (r#"brokers{state="fenced""#, &[1]),
            (r#"broker_fenced{id="3""#, &[1]),
            ("broker_info", &[1, 1]),
        ],
    )
    .await;
    assert_eq!(sum(&nodes, "ottla_at_min_isr_partitions"), 3);
}
