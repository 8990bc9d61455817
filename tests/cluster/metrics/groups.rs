//! The states of groups, and their lag in seconds.

use std::time::Duration;

use ottla_client::{Consumer, ConsumerConfig, GroupConfig, OffsetSpec, Resource};
use ottla_core::base::{Clock, SystemClock};
use tokio::time::timeout;

use super::{detail::Scrape, lag::commit};
use crate::{
    common::{LONG, eventually, record, serve, serve_with},
    coordinators::transactional_records as transactions,
};

#[tokio::test(flavor = "multi_thread")]
async fn groups_are_counted_by_state_also_beyond_the_limit() {
    let nodes = [serve_with(&[("group.initial.rebalance.delay.ms", "0")]).await];
    let (node, client) = (&nodes[0], nodes[0].client());
    node.create_topic("t").await;
    node.set(Resource::BrokerDefaults, "ottla.metrics.max.group.lag.series", "1").await;
    commit(&client, "abandoned", "t", 1, 0).await;
    let config = ConsumerConfig { reset: Some(OffsetSpec::Earliest), ..ConsumerConfig::default() };
    let mut member = Consumer::new(client.clone(), config);
    let session_timeout = Duration::from_secs(1_800);
    member.subscribe(&["t"], GroupConfig { session_timeout, ..GroupConfig::new("g") });
    let assigned = async {
        while member.positions().is_empty() {
            member.poll(Duration::from_millis(100)).await.unwrap();
        }
    };
    timeout(LONG, assigned).await.unwrap();
    Scrape::until(
        &nodes,
        &[
            (r#"groups{protocol="classic",state="Stable"}"#, &[1]),
            (r#"groups{protocol="classic",state="Empty"}"#, &[1]),
            (r#"groups{protocol="consumer""#, &[0, 0, 0, 0]),
            (r#"group_state{group="g",protocol="classic",state="Stable"}"#, &[1]),
            ("group_members", &[1]),
            ("group_epoch", &[1]),
            (r#"group_rebalances_total{protocol="classic"}"#, &[1]),
            ("groups_left_out", &[1]),
        ],
    )
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_lag_in_seconds_is_the_age_of_the_next_record() {
    let nodes = [serve().await];
    let (node, client, start_ms) = (&nodes[0], nodes[0].client(), SystemClock.wall_ms());
    node.create_topic("orders").await;
    // No other timestamp in the batch is close to that of offset 41.
    let timestamp_ms = |offset: i64| match offset {
        41 => start_ms - 600_000,
        100 => start_ms + 3_000_000,
        120 => -1,
        _ => 1_000,
    };
    let records = (0..137).map(|offset| record("k", None, timestamp_ms(offset)));
    assert!(node.produce("orders", records).await.iter().all(Result::is_ok));
    for (group, offset) in [("late", 41), ("future", 100), ("untimed", 120), ("done", 137)] {
        commit(&client, group, "orders", 1, offset).await;
    }
    let late = || node.metric(r#"ottla_group_max_lag_seconds{group="late"}"#);
    let seconds = eventually("the lag is reported", late).await;
    let elapsed = (SystemClock.wall_ms() - start_ms) as f64 / 1e3;
    assert!((599.0..=601.0 + elapsed).contains(&seconds), "{seconds}");
    let scrape = Scrape::until(
        &nodes,
        &[
            ("group_committed_offset", &[41, 100, 120, 137]),
            (r#"group_lag_records{group="late""#, &[96]),
            (r#"group_lag_seconds{group="future""#, &[0]),
            (r#"group_lag_seconds{group="done""#, &[0]),
            (r#"group_max_lag_seconds{group="untimed""#, &[]),
            ("group_lag_times_left_out", &[1]),
            ("group_offsets", &[4]),
        ],
    )
    .await;
    assert_eq!(scrape.values("group_lag_seconds"), scrape.values("group_max_lag_seconds"));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_group_that_has_only_a_transaction_marker_left_is_not_late() {
    let nodes = [serve().await];
    nodes[0].create_topic("t").await;
    let producer = transactions::init(&nodes).await;
    assert_eq!(transactions::produce(&nodes[0], producer, 0, 12).await, Ok(0));
    transactions::end(&nodes, producer, true).await;
    commit(&nodes[0].client(), "g", "t", 1, 1).await;
    Scrape::until(&nodes, &[("group_lag_records", &[1]), ("group_lag_seconds", &[0])]).await;
    assert_eq!(nodes[0].metric(r#"ottla_group_max_lag_seconds{group="g"}"#), Some(0.0));
}
