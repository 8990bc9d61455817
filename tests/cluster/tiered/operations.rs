//! What `ottla doctor` and `ottla topic describe` show of tiered storage.

use std::{fs, path::Path};

use serde_json::{Value, json};
use tempfile::TempDir;
use tokio::time::{Duration, Instant, sleep};

use super::{log, produce_and_evict};
use crate::{
    common::{LONG, Machine, TestCluster, TestNode, record},
    doctor::{assert_mentions, finds},
    remote_store::STORE_KEY,
};

const ONLY: &str = "--only tiering";
const TIERED: &[(&str, &str)] =
    &[("remote.storage.enable", "true"), ("retention.ms", "-1"), ("local.retention.ms", "1")];

async fn start(machine: &Machine, bucket: &Path) -> TestNode {
    let url = format!("file://{}", bucket.display());
    let settings = [
        ("ottla.remote.url", url.as_str()),
        STORE_KEY,
        ("ottla.remote.upload.interval.ms", "100"),
        ("ottla.remote.backup.interval.ms", "100"),
        ("ottla.remote.delete.delay.ms", "0"),
        ("remote.log.manager.task.interval.ms", "100"),
        ("authorizer.class.name", "org.apache.kafka.metadata.authorizer.StandardAuthorizer"),
        ("allow.everyone.if.no.acl.found", "true"),
    ];
    TestCluster::standalone(machine, &settings).await
}

/// Describes the topic's first partition until `is_expected` accepts it.
async fn described(node: &TestNode, topic: &str, is_expected: impl Fn(&Value) -> bool) -> Value {
    let deadline = Instant::now() + LONG;
    loop {
        let text = node.command(&format!("topic describe {topic} -o json")).await.text;
        let topics: Value = serde_json::from_str(&text).unwrap_or_default();
        let partition = &topics[0]["partitions"][0];
        if partition["bytes"].is_u64() && is_expected(partition) {
            return partition.clone();
        }
        assert!(Instant::now() < deadline, "{text}");
        sleep(Duration::from_millis(100)).await;
    }
}

/// The cells of the last row of `topic describe`.
async fn last_row(node: &TestNode) -> Vec<String> {
    let text = node.command("topic describe t").await.text;
    assert!(text.contains("REMOTE BYTES"), "{text}");
    text.lines().last().unwrap().split_whitespace().map(str::to_owned).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn remote_sizes_are_shown_and_are_unknown_without_the_store() {
    let (machine, bucket) = (Machine::default(), TempDir::new().unwrap());
    let node = start(&machine, bucket.path()).await;
    node.create_topic_with("t", TIERED).await;
    node.create_topic("plain").await;
    node.create_topic_with("table", &[("cleanup.policy", "compact")]).await;
    produce_and_evict(&node, 0..10).await;

    let partition = described(&node, "t", |it| it["remote"]["upload_lag_bytes"] == 0).await;
    let (remote, size) = (&partition["remote"], &partition["remote"]["size_bytes"]);
    assert_eq!((&partition["log_start_offset"], &partition["bytes"]), (&json!(0), &json!(0)));
    assert_eq!((&remote["local_start_offset"], &remote["is_copy"]), (&json!(10), &json!(false)));
    assert!(size.as_u64() > Some(0) && remote["recovery_point_ms"].is_i64(), "{remote}");
    let metric = node.metric("ottla_remote_stored_bytes{kind=\"tiered\"}");
    assert_eq!(size.as_f64(), metric);
    assert_eq!(last_row(&node).await[..5], ["0", "10", "0", &size.to_string(), "0"]);
    assert_eq!(described(&node, "plain", |_| true).await.get("remote"), None);
    let copy = described(&node, "table", |it| it["remote"]["size_bytes"] == 0).await;
    assert_eq!(copy["remote"]["is_copy"], true);
    finds(node.address, ONLY, 0, &[]).await;
    node.stop().await;

    let empty = TempDir::new().unwrap();
    let node = start(&machine, empty.path()).await;
    let report = finds(node.address, ONLY, 1, &["store-rejected node 1"]).await;
    assert_mentions(&report["findings"], "has no cluster.json");
    assert_eq!(described(&node, "t", |_| true).await["remote"]["size_bytes"], Value::Null);
    assert_eq!(last_row(&node).await, ["0", "10", "0", "-", "-", "-"]);

    // An ACL for alice closes its resource to the anonymous doctor, except for what it is granted.
    node.command("acl add alice --operation read --topic t").await.assert(0, "");
    node.command("acl add ANONYMOUS --operation describe --cluster").await.assert(0, "");
    let report = finds(node.address, ONLY, 1, &["store-rejected node 1"]).await;
    assert_mentions(&report["skipped"], "may not describe some topics");
    assert!(!report.to_string().contains("cluster.json"), "{report:#}");
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_doctor_finds_missing_records() {
    let (machine, bucket) = (Machine::default(), TempDir::new().unwrap());
    let node = start(&machine, bucket.path()).await;
    node.create_topic_with("t", TIERED).await;
    produce_and_evict(&node, 0..10).await;
    let directory = bucket.path().join(format!("topics/{}", log(&node).topic_id()));
    node.stop().await;
    fs::remove_dir_all(directory).unwrap();

    let node = start(&machine, bucket.path()).await;
    let report = finds(node.address, ONLY, 1, &["remote-records-missing topic t"]).await;
    assert_mentions(&report["findings"][0]["cause"], "10");
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_doctor_forgets_a_failure_that_needs_no_retry() {
    let (machine, bucket) = (Machine::default(), TempDir::new().unwrap());
    let node = start(&machine, bucket.path()).await;
    node.create_topic_with("t", TIERED).await;
    described(&node, "t", |it| it["remote"]["size_bytes"] == 0).await;
    let directory = bucket.path().join(format!("topics/{}/0/0", log(&node).topic_id()));
    let chunks = directory.join("chunks");
    fs::create_dir_all(&directory).unwrap();
    fs::write(&chunks, "").unwrap();
    node.produce("t", [record("k", Some(vec![1]), 1_000)]).await.remove(0).unwrap();
    finds(node.address, ONLY, 4, &["uploads-failing topic t"]).await;
    node.command("topic delete-records t --all-records --execute").await.assert(0, "");
    finds(node.address, ONLY, 0, &[]).await;
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_doctor_finds_failing_uploads_until_they_resume() {
    let (machine, bucket) = (Machine::default(), TempDir::new().unwrap());
    let node = start(&machine, bucket.path()).await;
    node.create_topic_with("t", TIERED).await;
    described(&node, "t", |it| it["remote"]["size_bytes"] == 0).await;
    // A file takes the place of the directory of chunks.
    let directory = bucket.path().join(format!("topics/{}/0/0", log(&node).topic_id()));
    fs::create_dir_all(&directory).unwrap();
    fs::write(directory.join("chunks"), "").unwrap();
    node.produce("t", [record("k", Some(vec![1]), 1_000)]).await.remove(0).unwrap();
    let report = finds(node.address, ONLY, 4, &["uploads-failing topic t"]).await;
    assert_mentions(&report["findings"], "chunks");
    let partition = described(&node, "t", |_| true).await;
    assert_eq!(partition["remote"]["upload_lag_bytes"], partition["bytes"]);

    fs::remove_file(directory.join("chunks")).unwrap();
    finds(node.address, ONLY, 0, &[]).await;
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_doctor_finds_a_node_with_another_setting() {
    let (cluster, bucket) = (TestCluster::new(3), TempDir::new().unwrap());
    let machines = [(); 3].map(|()| Machine::default());
    let mut nodes = cluster.all(&machines, &[]).await;
    nodes.pop().unwrap().stop().await;
    let url = format!("file://{}", bucket.path().display());
    let settings = [("ottla.remote.url", url.as_str()), STORE_KEY];
    let _third = cluster.start_with(3, &machines[2], &[1, 2], &settings).serves().await;
    let options = format!("{ONLY} --ignore store-unused");
    let report = finds(nodes[0].address, &options, 1, &["store-mismatch cluster"]).await;
    assert_mentions(&report["findings"], "store 1 on node(s) 3; no store on node(s) 1, 2");
}

mod long {
    use super::*;
    use crate::{common::eventually, tiered::reads};

    #[tokio::test(flavor = "multi_thread")]
    #[ignore = "slow"]
    async fn reads_that_keep_failing_are_reported_until_one_succeeds() {
        let (node, store) = reads::tiered().await;
        reads::produce(&node, &[1_000]).await;
        // A link to itself exists, but cannot be read.
        let (chunk, kept) = (reads::chunk(&node, store.path(), 0), store.path().join("kept"));
        fs::rename(&chunk, &kept).unwrap();
        std::os::unix::fs::symlink(&chunk, &chunk).unwrap();
        let name = "ottla_remote_store_lasting_failures{operation=\"get\",code=\"unavailable\"}";
        let deadline = Instant::now() + LONG;
        while node.metric(name).is_none() {
            assert!(reads::fetch(&node, 0).await.is_err() && Instant::now() < deadline);
            sleep(Duration::from_millis(100)).await;
        }
        let report = finds(node.address, ONLY, 1, &["remote-reads-failing node 1"]).await;
        assert_mentions(&report["findings"], "chunks");

        fs::rename(&kept, &chunk).unwrap();
        while reads::fetch(&node, 0).await.is_err() {
            assert!(Instant::now() < deadline + LONG);
        }
        finds(node.address, ONLY, 0, &[]).await;
        assert_eq!(node.metric(name), None);
        node.stop().await;
    }

    #[tokio::test(flavor = "multi_thread")]
    #[ignore = "slow"]
    async fn a_growing_tiered_log_has_a_time_left_that_the_doctor_gives_without_the_store() {
        let (machine, bucket) = (Machine::default(), TempDir::new().unwrap());
        let node = start(&machine, bucket.path()).await;
        node.create_topic_with("t", TIERED).await;
        produce_and_evict(&node, 0..1).await;
        fs::write(bucket.path().join("cluster.json"), "damaged").unwrap();
        let unavailable = "ottla_remote_store_state{state=\"unavailable\"}";
        eventually("the store fails", || node.metric(unavailable).filter(|it| *it > 0.0)).await;
        let directory = log(&node).directory();
        let name = format!("ottla_remote_outage_margin_seconds{{directory=\"{directory}\"}}");
        let deadline = Instant::now() + LONG;
        while node.metric(&name).is_none() {
            node.produce("t", [record("k", Some(vec![1; 100]), 1_000)]).await.remove(0).unwrap();
            assert!(Instant::now() < deadline);
            sleep(Duration::from_millis(100)).await;
        }
        let report = finds(node.address, ONLY, 1, &["store-unavailable node 1"]).await;
        // The time depends on the machine's speed, and can be "over a year".
        assert_mentions(&report["findings"], &format!("without eviction, {directory}"));
        assert_mentions(&report["findings"], "at the current rate");
        node.stop().await;
    }
}
