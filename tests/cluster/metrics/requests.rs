//! Request stages, queues, threads, listeners and client software.

use kafka_protocol::messages::{
    ApiVersionsRequest, FetchRequest, TopicName,
    fetch_request::{FetchPartition, FetchTopic},
};
use tokio::{io::AsyncWriteExt as _, net::TcpStream, time::Instant};

use super::{detail::Scrape, series};
use crate::common::{
    TestCluster, TestNode, WORKERS, call, eventually, frame, receive, record,
    secure::{PLAIN_USERS, plain_login},
    serve, serve_with,
};

async fn reaches(node: &TestNode, prefix: &str, value: f64) {
    let condition = format!("{prefix} is {value}");
    eventually(&condition, || (series(node, prefix) == [value]).then_some(())).await;
}

/// The seconds that the requests of `api` have spent in each stage, and in total.
async fn stage_seconds(node: &TestNode, api: &str) -> [f64; 6] {
    let Scrape(text) = Scrape::of(std::slice::from_ref(node)).await;
    ["queue", "local", "remote", "response_queue", "send", "total"].map(|stage| {
        let name = format!("ottla_request_stage_seconds_sum{{api=\"{api}\",stage=\"{stage}\"}} ");
        text.lines().find_map(|line| line.strip_prefix(&name)).expect(&text).parse().unwrap()
    })
}

async fn report_software(stream: &mut TcpStream, name: &'static str, version: usize) {
    let request = ApiVersionsRequest::default()
        .with_client_software_name(name.into())
        .with_client_software_version(version.to_string().into());
    assert_eq!(call(stream, &request, 3).await.error_code, 0);
}

fn software(node: &TestNode, listener: &str, name: &str) -> Vec<f64> {
    let labels = format!("listener=\"{listener}\",software_name=\"{name}\"");
    series(node, &format!("ottla_software_connections{{{labels}"))
}

#[tokio::test(flavor = "multi_thread")]
async fn a_long_poll_waits_and_queues_the_responses_behind_it() {
    let node = serve().await;
    node.create_topic("t").await;
    let partition = FetchPartition::default().with_partition_max_bytes(1 << 20);
    let topic = FetchTopic::default().with_topic(TopicName("t".into()));
    let fetch = FetchRequest::default()
        .with_topics(vec![topic.with_partitions(vec![partition])])
        .with_session_epoch(0)
        .with_min_bytes(1)
        .with_max_wait_ms(60_000);
    let quick = frame(&ApiVersionsRequest::default(), 0);
    let mut stream = node.connect().await;
    stream.write_all(&[frame(&fetch, 12), quick.repeat(2)].concat()).await.unwrap();
    let waiting = "ottla_waiting_requests{api=\"Fetch\"}";
    reaches(&node, waiting, 1.0).await;
    reaches(&node, "ottla_queued_responses", 2.0).await;
    let since = Instant::now();
    reaches(&node, "ottla_fetch_sessions", 1.0).await;
    reaches(&node, "ottla_fetch_session_partitions", 1.0).await;

    let waited = since.elapsed().as_secs_f64();
    node.produce("t", [record("key", None, 0)]).await.remove(0).unwrap();
    for _ in 0..3 {
        receive(&mut stream).await.unwrap();
    }
    for gauge in [waiting, "ottla_queued_responses", "ottla_queued_requests"] {
        reaches(&node, gauge, 0.0).await;
    }
    let stages = stage_seconds(&node, "Fetch").await;
    assert!(stages[1] > 0.0 && stages[2] >= waited, "{stages:?} {waited}");
    assert!((stages[..5].iter().sum::<f64>() - stages[5]).abs() < 1e-6, "{stages:?}");
    let stages = stage_seconds(&node, "ApiVersions").await;
    assert!(stages[3] >= waited, "{stages:?} {waited}");
    let written = node.metric("ottla_thread_busy_seconds_total{pool=\"dir0-write\"}");
    assert!(written > Some(0.0), "{written:?}");

    // A request that is abandoned with its connection stops counting.
    stream.write_all(&frame(&fetch.with_min_bytes(1 << 20), 12)).await.unwrap();
    reaches(&node, waiting, 1.0).await;
    drop(stream);
    reaches(&node, waiting, 0.0).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn software_series_are_bounded_and_end_with_their_connections() {
    let node = serve().await;
    let mut streams = Vec::new();
    for (name, version) in (0..120).map(|version| ("rare", version)).chain([("usual", 1); 3]) {
        let mut stream = node.connect().await;
        report_software(&mut stream, name, version).await;
        streams.push(stream);
    }
    assert_eq!(software(&node, "PLAINTEXT", "usual"), [3.0]);
    assert_eq!(software(&node, "PLAINTEXT", "rare"), [1.0; 99]);
    assert_eq!(software(&node, "PLAINTEXT", "(other)"), [21.0]);
    reaches(&node, "ottla_listener_connections{listener=\"PLAINTEXT\"}", 123.0).await;

    drop(streams);
    reaches(&node, "ottla_listener_connections_closed_total", 123.0).await;
    reaches(&node, "ottla_listener_connections_opened_total", 123.0).await;
    reaches(&node, "ottla_listener_blocked_seconds_total", 0.0).await;
    assert_eq!(series(&node, "ottla_software_connections"), [0.0; 0]);
}

#[tokio::test(flavor = "multi_thread")]
async fn software_is_named_after_the_login_and_a_full_listener_is_blocked() {
    let node = serve_with(&[
        ("listeners", "PLAINTEXT://127.0.0.1:0,OUTSIDE://127.0.0.1:0"),
        ("listener.security.protocol.map", "PLAINTEXT:PLAINTEXT,OUTSIDE:SASL_PLAINTEXT"),
        ("sasl.enabled.mechanisms", "PLAIN"),
        ("listener.name.outside.plain.sasl.jaas.config", PLAIN_USERS),
        ("listener.name.outside.max.connections", "1"),
    ])
    .await;
    let mut stream = node.connect_to("OUTSIDE").await;
    report_software(&mut stream, "library", 1).await;
    assert_eq!(software(&node, "OUTSIDE", "unknown"), [1.0]);
    let list = "connection list --listener outside -o json";
    node.command(list).await.assert(0, r#""user": null"#);
    assert_eq!(plain_login(&mut stream, "alice", "alice-secret").await.error_code, 0);
    assert_eq!(software(&node, "OUTSIDE", "library"), [1.0]);
    node.command(list).await.assert(0, r#""user": "User:alice""#);

    let blocked = || node.metric("ottla_listener_blocked_seconds_total{listener=\"OUTSIDE\"}");
    let before = blocked();
    eventually("the blocked time grows", || (blocked() > before).then_some(())).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn each_runtime_reports_the_time_that_its_threads_work() {
    let cluster = TestCluster::new(3).with_separate_runtimes();
    let nodes = cluster.three(&[]).await;
    let of_pool = |name: &str, pool: &str| {
        nodes[0].metric(&format!("ottla_{name}{{pool=\"{pool}\"}}")).unwrap()
    };
    assert_eq!(["data", "control"].map(|pool| of_pool("threads", pool)), [WORKERS as f64; 2]);
    let busy = || of_pool("thread_busy_seconds_total", "data");
    let capacity = || of_pool("thread_capacity_seconds_total", "data");
    let (busy_before, capacity_before) = (busy(), capacity());
    let work = async { std::thread::sleep(std::time::Duration::from_millis(200)) };
    cluster.data_runtime(1).spawn(work).await.unwrap();
    assert!(capacity() - capacity_before >= 0.2 * WORKERS as f64);
    eventually("the work is counted", || (busy() - busy_before >= 0.2).then_some(())).await;
}
