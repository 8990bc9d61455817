//! `ottla consume`: where it starts, when it exits and what it commits.

use rustix::process::Signal;
use tokio::{
    io::{AsyncBufReadExt as _, AsyncReadExt as _, BufReader},
    time::timeout,
};

use super::{Exited, Shell, committed, create_topic, node_with_topic, send_signal};
use crate::common::{LONG, Machine, TestCluster};

/// Writes 3,000 lines of 100 bytes, which is more than a pipe holds.
const FILL: &str = "seq -f %099g 3000 | ottla produce t";

#[tokio::test(flavor = "multi_thread")]
async fn a_group_commits_only_the_records_that_were_printed() {
    let node = node_with_topic().await;
    let shell = Shell::new(&node);
    shell.run(FILL).await.ok();
    let consume = |group: &str| format!("ottla consume t --from-beginning -g {group}");

    for (group, format) in [("full", "table"), ("full-json", "json")] {
        let script = format!("{} -n 5 -o {format} > /dev/full", consume(group));
        shell.run(&script).await.reports(1, "cannot write to standard output: No space left");
        assert_eq!(committed(&node, group).await, Some(0));
    }

    // The file size limit of 1 KiB cuts the eleventh record.
    let script = format!("trap '' XFSZ; ulimit -f 1; {} > limited", consume("limited"));
    shell.run(&script).await.reports(1, "File too large");
    assert_eq!(committed(&node, "limited").await, Some(10));

    // Unlike `head`, `read` takes nothing but its line from the pipe.
    shell.run(&format!("{} | {{ read -r; read -r; }}", consume("pipe"))).await.ok();
    assert_eq!(committed(&node, "pipe").await, Some(2));

    let counted = |count| format!("{} -n {count} -f '%o '", consume("counted"));
    assert_eq!(shell.run(&counted(3)).await.ok(), "0 1 2 ");
    assert_eq!(shell.run(&counted(0)).await.ok(), "");
    assert_eq!(shell.run(&counted(2)).await.ok(), "3 4 ");
    assert_eq!(committed(&node, "counted").await, Some(5));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_signal_stops_a_blocked_consumer_at_a_record_boundary() {
    let node = node_with_topic().await;
    let shell = Shell::new(&node);
    shell.run(FILL).await.ok();
    let stop = async |group: &str, signal| {
        let mut child = shell.spawn(&format!("exec ottla consume t --from-beginning -g {group}"));
        let mut stdout = child.stdout.take().unwrap();
        let mut printed = vec![timeout(LONG, stdout.read_u8()).await.unwrap().unwrap()];
        send_signal(&child, signal);
        Exited::wait(child).await.ok();
        stdout.read_to_end(&mut printed).await.unwrap();
        assert!(printed.len() % 100 == 0 && printed.len() < 300_000, "{}", printed.len());
        let offset = committed(&node, group).await.unwrap();
        assert!((1..=printed.len() as i64 / 100).contains(&offset), "{offset}");
        assert_eq!(node.shared_client.describe_group(group).await.unwrap().members, []);
    };
    tokio::join!(stop("int", Signal::INT), stop("term", Signal::TERM));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_rebalance_hands_over_exactly_the_unprinted_records() {
    let node = node_with_topic().await;
    let shell = Shell::new(&node);
    create_topic(&node.shared_client, "two", 2).await;
    let produce = "for p in 0 1; do seq 3 | ottla produce two -p $p; done";
    let consume = r"exec ottla consume two --from-beginning -g g -f '%p:%o\n'";
    shell.run(produce).await.ok();

    let mut first = shell.spawn(consume);
    let mut lines = BufReader::new(first.stdout.take().unwrap()).lines();
    for _ in 0..6 {
        timeout(LONG, lines.next_line()).await.unwrap().unwrap().unwrap();
    }
    // The second member waits for the rebalance, longer than its idle timeout, and finds nothing.
    assert_eq!(shell.run(&format!("{consume} --idle-timeout 100ms")).await.ok(), "");
    // The first member is now about to rejoin, or has rejoined.
    send_signal(&first, Signal::TERM);
    Exited::wait(first).await.ok();
    assert_eq!(lines.next_line().await.unwrap(), None);

    shell.run(produce).await.ok();
    let rest = shell.run(&format!("{consume} --idle-timeout 100ms | sort")).await.ok();
    assert_eq!(rest, "0:3\n0:4\n0:5\n1:3\n1:4\n1:5\n");
}

#[tokio::test(flavor = "multi_thread")]
async fn idle_time_starts_when_partitions_are_assigned() {
    let delay = [("group.initial.rebalance.delay.ms", "500")];
    let node = TestCluster::standalone(&Machine::default(), &delay).await;
    node.create_topic("t").await;
    let shell = Shell::new(&node);
    shell.run("seq 3 | ottla produce t").await.ok();
    let (earliest, latest) = tokio::join!(
        shell.run("ottla consume t -g new --from-beginning --idle-timeout 1ms"),
        shell.run("ottla consume t -g latest --idle-timeout 1ms"),
    );
    assert_eq!((&*earliest.ok(), &*latest.ok()), ("1\n2\n3\n", ""));
    // The next run must not skip what is produced in between.
    assert_eq!(committed(&node, "latest").await, Some(3));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_member_that_is_interrupted_while_joining_leaves_the_group() {
    let delay = [("group.initial.rebalance.delay.ms", "60000")];
    let node = TestCluster::standalone(&Machine::default(), &delay).await;
    node.create_topic("t").await;
    let shell = Shell::new(&node);
    let child = shell.spawn("exec ottla consume t -g g");
    let members = async || node.shared_client.describe_group("g").await.map(|g| g.members.len());
    let joined = async {
        while members().await.ok() != Some(1) {
            tokio::time::sleep(std::time::Duration::from_millis(20)).await;
        }
    };
    timeout(LONG, joined).await.unwrap();
    send_signal(&child, Signal::INT);
    Exited::wait(child).await.ok();
    assert_eq!(members().await.unwrap(), 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_start_position_that_cannot_be_meant_is_rejected() {
    let node = node_with_topic().await;
    let shell = Shell::new(&node);
    shell.run("seq 3 | ottla produce t").await.ok();
    let consume = async |start| shell.run(&format!("ottla consume t --until-end {start}")).await;
    let message = "offset 999999 is out of range for t-0, which starts at 0 and ends at 3";
    consume("--offset 999999").await.reports(1, message);
    assert_eq!(consume("--offset 3").await.ok(), "");
    assert_eq!(consume("--offset 2").await.ok(), "3\n");
    consume("-p 1 --from-beginning").await.reports(1, "the topic has 1 partition(s)");
    consume("").await.reports(0, "warning: --until-end prints nothing");
    consume("--from-timestamp 4000000000").await.reports(2, "write 4000000000s");
    assert_eq!(consume("--from-timestamp 4000000000s").await.ok(), "");
    assert_eq!(consume("--from-timestamp 1000000000s").await.ok(), "1\n2\n3\n");
}

#[tokio::test(flavor = "multi_thread")]
async fn an_unreadable_partition_is_not_idle() {
    let node = node_with_topic().await;
    let shell = Shell::new(&node);
    // This takes several fetches, and the first one blocks on the pipe until the node is gone.
    shell.run("seq -f %0999g 3000 | ottla produce t").await.ok();
    let mut child =
        shell.spawn("exec ottla consume t --from-beginning --idle-timeout 1ms --timeout 2s");
    timeout(LONG, child.stdout.as_mut().unwrap().read_u8()).await.unwrap().unwrap();
    node.stop().await;
    Exited::wait(child).await.reports(3, "topic t was not read to its end");
}
