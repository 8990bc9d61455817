//! Commands that select records by count, age or offset: `consume --last`, `consume --since` and
//! `topic delete-records`.

use ottla_core::base::{Clock as _, SystemClock};

use super::{Shell, create_topic, node_with_topic};
use crate::common::{TestNode, record};

/// Writes `old` with a timestamp of two hours ago, and then `new`.
async fn produce_old_and_new(node: &TestNode) {
    let now_ms = SystemClock.wall_ms();
    let records = [("old", now_ms - 7_200_000), ("new", now_ms)];
    let records = records.map(|(value, at_ms)| record("k", Some(value.into()), at_ms));
    assert!(node.produce("t", records).await.iter().all(Result::is_ok));
}

#[tokio::test(flavor = "multi_thread")]
async fn consume_starts_at_the_last_records_or_at_an_age() {
    let node = node_with_topic().await;
    create_topic(&node.shared_client, "wide", 3).await;
    let shell = Shell::new(&node);
    assert_eq!(shell.run("ottla consume t --last 5").await.ok(), "");
    produce_old_and_new(&node).await;
    for (options, expected) in [
        ("--last 0", ""),
        ("--last 1 -f '%o=%v;'", "1=new;"),
        ("--last 99", "old\nnew\n"),
        ("--since 1h --until-end", "new\n"),
        ("--since 3h --until-end", "old\nnew\n"),
        ("--last 1 --follow --idle-timeout 10ms", "new\n"),
    ] {
        assert_eq!(shell.run(&format!("ottla consume t {options}")).await.ok(), expected);
    }
    shell.run("ottla consume t --last 1 -g g").await.reports(2, "cannot be used with");

    shell.run("seq 1 5 | ottla produce wide -p 2; seq 6 8 | ottla produce wide -p 0").await.ok();
    assert_eq!(shell.run("ottla consume wide --last 4 | sort").await.ok(), "5\n6\n7\n8\n");
    assert_eq!(shell.run("ottla consume wide --last 2 -p 2").await.ok(), "4\n5\n");
}

#[tokio::test(flavor = "multi_thread")]
async fn records_are_deleted_only_with_execute_and_only_if_every_offset_is_valid() {
    let node = node_with_topic().await;
    node.create_topic("u").await;
    node.create_topic_with("compacted", &[("cleanup.policy", "compact")]).await;
    produce_old_and_new(&node).await;
    let shell = Shell::new(&node);
    shell.run("seq 3 | ottla produce t; seq 2 | ottla produce u").await.ok();
    let delete =
        async |options: &str| shell.run(&format!("ottla topic delete-records {options}")).await;
    let left = async |topic: &str| {
        shell.run(&format!("ottla consume {topic} --from-beginning --until-end")).await.ok()
    };

    assert!(delete("t --all-records").await.ok().contains("delete up to 5 record(s)"));
    delete("t u --before-offset 3 --execute").await.reports(1, "u-0 before offset 3: it ends at 2");
    delete("t:1 --all-records --execute").await.reports(1, "the topic has 1 partition(s)");
    delete("compacted --all-records").await.reports(1, "cleanup.policy does not include delete");
    delete("t --before-timestamp=-1 --execute").await.reports(2, "cannot be negative");
    delete("t --execute").await.reports(2, "required");
    assert_eq!(left("t").await, "old\nnew\n1\n2\n3\n");

    assert!(delete("t --older-than 1h --execute").await.ok().contains("deleted"));
    assert_eq!(left("t").await, "new\n1\n2\n3\n");
    assert!(delete("t:0 --before-offset 0 --execute").await.ok().contains("unchanged"));

    let json = r#"{"version": 1, "partitions": [
        {"topic": "t", "partition": 0, "offset": 3}, {"topic": "u", "partition": 0, "offset": -1}]}"#;
    let path = shell.directory.path().join("offsets.json");
    std::fs::write(&path, json.replace("-1", "null")).unwrap();
    delete("--file offsets.json --execute").await.reports(2, "invalid file offsets.json");
    std::fs::write(&path, format!("\u{feff}{}", json.replace('\n', "\r\n"))).unwrap();
    let report = delete("--offset-json-file offsets.json --execute -o json").await.ok();
    let report: serde_json::Value = serde_json::from_str(&report).unwrap();
    assert!(report[0]["new_start_offset"] == 3 && report[1]["new_start_offset"] == 2, "{report}");
    assert_eq!([left("t").await, left("u").await], ["2\n3\n", ""]);
}
