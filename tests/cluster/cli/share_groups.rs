//! `ottla consume --share-group`, and `ottla group` for share groups.

use rustix::process::Signal;
use serde_json::{Value, json};
use tokio::{io::AsyncReadExt as _, time::timeout};

use super::{Exited, Shell, create_topic, send_signal};
use crate::common::{LONG, Machine, TestCluster, TestNode};

async fn node_with_queue() -> TestNode {
    let settings = [
        ("share.coordinator.state.topic.num.partitions", "1"),
        ("group.share.assignment.interval.ms", "0"),
        ("group.share.min.record.lock.duration.ms", "1000"),
    ];
    let node = TestCluster::standalone(&Machine::default(), &settings).await;
    node.create_topic("t").await;
    node
}

impl Shell {
    async fn start_at_earliest(&self, group: &str) {
        self.run(&format!(
            "ottla group reset-offsets {group} --share -t t --to-earliest --execute"
        ))
        .await
        .ok();
    }

    async fn describe(&self, group: &str) -> Value {
        let printed = self.run(&format!("ottla group describe {group} -o json")).await.ok();
        serde_json::from_str::<Value>(&printed).unwrap()[0].take()
    }

    async fn start_offset(&self, group: &str) -> i64 {
        self.describe(group).await["partitions"][0]["start_offset"].as_i64().unwrap()
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn only_the_records_that_reach_the_reader_are_accepted() {
    let node = node_with_queue().await;
    let shell = Shell::new(&node);
    // 3,000 lines of 100 bytes are more than a pipe holds.
    shell.run("seq -f %099g 3000 | ottla produce t").await.ok();
    let consume = async |group: &str, before: &str, after: &str| {
        shell.start_at_earliest(group).await;
        shell.run(&format!("{before} ottla consume t --share-group {group} {after}")).await
    };
    let full = async {
        consume("full", "", "> /dev/full").await.reports(1, "No space left");
        assert_eq!(shell.start_offset("full").await, 0);
    };
    let limited = async {
        // The file size limit of 1 KiB cuts the eleventh record.
        consume("limited", "trap '' XFSZ; ulimit -f 1;", "> limited").await.reports(1, "too large");
        assert_eq!(shell.start_offset("limited").await, 10);
    };
    let piped = async {
        // Unlike `head`, `read` takes nothing but its line from the pipe.
        consume("piped", "", "| { read -r; read -r; read -r; read -r; }").await.ok();
        assert_eq!(shell.start_offset("piped").await, 4);
    };
    let interrupted = async {
        shell.start_at_earliest("interrupted").await;
        let mut child = shell.spawn("exec ottla consume t --share-group interrupted");
        let (mut stdout, mut read) = (child.stdout.take().unwrap(), [0; 450]);
        timeout(LONG, stdout.read_exact(&mut read)).await.unwrap().unwrap();
        send_signal(&child, Signal::INT);
        Exited::wait(child).await.ok();
        let described = shell.describe("interrupted").await;
        assert_eq!((&described["members"], &described["total_lag"]), (&json!(0), &json!(2996)));
    };
    tokio::join!(full, limited, piped, interrupted);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_reader_that_exits_early_costs_at_most_one_redelivered_record_an_attempt() {
    let node = node_with_queue().await;
    let shell = Shell::new(&node);
    shell.start_at_earliest("q").await;
    let consume = "ottla consume t --share-group q";
    let script = format!(
        "seq 9 | ottla produce t
        {consume} -n 9 --release > /dev/null
        {consume} 2> /dev/null | {{ read -r; read -r; read -r; read -r; }}
        {consume} -n 5 -f '%d'"
    );
    let counts = shell.run(&script).await.ok();
    assert!(counts.ends_with("2222"), "{counts}");
}

#[tokio::test(flavor = "multi_thread")]
async fn records_are_counted_exactly_and_can_be_released_or_rejected() {
    let node = node_with_queue().await;
    let shell = Shell::new(&node);
    // Offset 3 is a transaction marker.
    let script = "seq 3 | ottla produce t --transactional-id x; seq 4 | ottla produce t";
    shell.run(script).await.ok();
    shell.start_at_earliest("q").await;
    for (options, expected) in [
        ("-n 2 --release", "0:1 1:1 "),
        ("-n 1 --reject", "0:2 "),
        ("--max-messages 2", "1:2 2:1 "),
        ("-n 0", ""),
    ] {
        let script = format!("ottla consume t --share-group q -f '%o:%d ' {options}");
        assert_eq!(shell.run(&script).await.ok(), expected, "{options}");
    }
    let rest = shell.run("ottla consume t --share-group q --idle-timeout 1ms -o json").await.ok();
    let counts = rest.lines().map(|it| serde_json::from_str::<Value>(it).unwrap());
    assert_eq!(counts.map(|it| it["delivery_count"].clone()).collect::<Vec<_>>(), [1; 4]);
    let described = shell.describe("q").await;
    assert_eq!(described["partitions"][0]["start_offset"], 8, "{described}");
    assert_eq!(described["total_lag"], 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_share_group_is_listed_described_reset_and_deleted() {
    let node = node_with_queue().await;
    let shell = Shell::new(&node);
    create_topic(&node.shared_client, "u", 2).await;
    let script = "seq 10 | ottla produce t
        ottla group reset-offsets q --share -t t -t u --to-offset 4 --execute
        ottla group reset-offsets classic -t t -t u --to-offset 1 --execute";
    shell.run(script).await.ok();
    let listed = shell.run("ottla group list --type share --lag -o json").await.ok();
    let listed: Vec<Value> = serde_json::from_str(&listed).unwrap();
    let shown: Vec<_> = listed.iter().map(|it| json!([it["group"], it["total_lag"]])).collect();
    assert_eq!(shown, [json!(["q", 6])]);

    let mut member = shell.spawn("exec ottla consume t --share-group q --release");
    timeout(LONG, member.stdout.as_mut().unwrap().read_u8()).await.unwrap().unwrap();
    let described = shell.describe("q").await;
    assert_eq!(described["kind"], "share");
    assert_eq!(described["member_details"][0]["assignment"], json!({ "t": [0] }));
    let table = shell.run("ottla group describe q").await.ok();
    assert!(table.contains("type share  total lag 6") && table.contains("t:0"), "{table}");
    for command in ["reset-offsets q --to-latest --execute", "delete-offsets q -t t", "delete q"] {
        shell.run(&format!("ottla group {command}")).await.reports(1, "stop the group's consumers");
    }
    send_signal(&member, Signal::TERM);
    Exited::wait(member).await.ok();

    shell.run("ottla group reset-offsets q -t t --shift-by -1 --execute").await.ok();
    assert_eq!(shell.start_offset("q").await, 3);
    for group in ["q", "classic"] {
        shell.run(&format!("ottla group delete-offsets {group} -t u")).await.ok();
        assert_eq!(shell.describe(group).await["partitions"].as_array().unwrap().len(), 1);
    }
    for (command, code, message) in [
        ("group delete-offsets q -t t:0", 2, "whole topics"),
        ("group reset-offsets classic --share --to-latest", 2, "is a classic group"),
        ("consume t --share-group classic", 1, "their types"),
        ("consume t --group q", 1, "join a share group with --share-group"),
        ("consume t --share-group q --from-beginning", 2, "reset-offsets q --share --topic t"),
        ("consume t --share-group q --group g", 2, "cannot be used with"),
        ("consume t --share-group q --read-committed", 2, "cannot be used with"),
        ("consume t --group g --release", 2, "--release requires --share-group"),
        ("consume t --format %d", 2, "requires --share-group"),
    ] {
        shell.run(&format!("ottla {command}")).await.reports(code, message);
    }
    shell.run("ottla group delete q").await.ok();
    assert_eq!(shell.run("ottla group list --type share -o json").await.ok(), "[]\n");
}

#[tokio::test(flavor = "multi_thread")]
async fn releasing_warns_before_and_when_it_uses_the_last_attempt() {
    let node = node_with_queue().await;
    let shell = Shell::new(&node);
    shell.start_at_earliest("q").await;
    let script = "seq 2 | ottla produce t; ottla config set --group q share.delivery.count.limit=3";
    shell.run(script).await.ok();
    let release = "ottla consume t --share-group q -n 2 --release";
    shell.run(release).await.ok();
    shell.run(release).await.reports(0, "up to 2 of 3 delivery attempts");
    shell.run(release).await.reports(0, "2 released record(s), the first at offset 0 of t-0");
}

#[tokio::test(flavor = "multi_thread")]
async fn holding_the_whole_lock_window_is_reported() {
    let node = node_with_queue().await;
    let shell = Shell::new(&node);
    shell.start_at_earliest("q").await;
    let script = "seq 200 | ottla produce t --batch-bytes 200
        ottla config set --group q share.partition.max.record.locks=100
        ottla consume t --share-group q --release --idle-timeout 1ms";
    shell.run(script).await.reports(0, "fill the lock window of t-0");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_reset_warns_of_the_partitions_that_will_start_at_the_beginning() {
    let node = node_with_queue().await;
    let shell = Shell::new(&node);
    create_topic(&node.shared_client, "u", 2).await;
    let reset =
        |topic| format!("ottla group reset-offsets q --share -t {topic} --to-latest --execute");
    shell.run("echo old | ottla produce u -p 1").await.ok();
    shell.run(&reset("u:0")).await.reports(0, "1 other partition(s), such as u-1");
    assert_eq!(shell.run("ottla consume u --share-group q -n 1").await.ok(), "old\n");
    shell.run(&reset("u:0")).await.ok();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_dead_letter_topic_that_cannot_work_is_reported_when_it_is_set() {
    let node = node_with_queue().await;
    let shell = Shell::new(&node);
    let script = "ottla topic create dlq.closed
        ottla topic create dlq.open --config errors.deadletterqueue.group.enable=true";
    shell.run(script).await.ok();
    let set =
        |topic| format!("ottla config set --group q errors.deadletterqueue.topic.name={topic}");
    for (topic, problem) in [
        ("failed", "does not start with 'dlq.'"),
        ("dlq.a/b", "has an invalid name"),
        ("dlq.missing", "does not exist"),
        ("dlq.closed", "accepts no dead letters"),
    ] {
        shell.run(&set(topic)).await.reports(0, problem);
    }
    for topic in ["dlq.open", ""] {
        shell.run(&set(topic)).await.ok();
    }
}

mod long {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    #[ignore = "slow"]
    async fn a_reader_that_is_slower_than_the_lock_receives_each_record_once() {
        let node = node_with_queue().await;
        let shell = Shell::new(&node);
        shell.start_at_earliest("q").await;
        let script = "seq 3 | ottla produce t
            ottla config set --group q share.record.lock.duration.ms=2000 > /dev/null
            ottla consume t --share-group q -n 3 -f '%o:%d ' | { sleep 6; cat; }";
        assert!(shell.run(script).await.ok().ends_with("0:1 1:1 2:1 "));
        assert_eq!(shell.start_offset("q").await, 3);
    }
}
