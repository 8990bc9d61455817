//! Runs the backup and restore procedures in `docs/recovery`.

use std::{fs, ops::Range};

use crate::{
    markdown::Page,
    process::eventually,
    servers::{NODES, Servers},
};

/// The shell blocks of a section.
fn steps(heading: &str) -> Vec<String> {
    let name = if heading.starts_with("Back up") { "backup" } else { "restore-backup" };
    let page = Page::section(&format!("docs/recovery/{name}.md"), &format!("## {heading}"));
    page.code("sh").into_iter().map(str::to_owned).collect()
}

fn with_records() -> Servers {
    let servers = Servers::running();
    servers.must(1, "topic create orders --partitions 3");
    produce(&servers, "orders", 0..100);
    servers
}

fn produce(servers: &Servers, topic: &str, numbers: Range<u32>) {
    let lines: String = numbers.map(|number| format!("{number}:{number}\n")).collect();
    fs::write(servers.path(1, "input"), lines).unwrap();
    servers.must(1, &format!("produce {topic} --file input --key-separator :"));
}

#[track_caller]
fn assert_records(servers: &Servers, topic: &str, expected: impl IntoIterator<Item = u32>) {
    let output = servers.must(1, &format!("consume {topic} --from-beginning --until-end"));
    assert_eq!(numbers(&output), Vec::from_iter(expected));
}

/// The values of consumed records, sorted.
fn numbers(output: &str) -> Vec<u32> {
    let mut numbers: Vec<u32> = output.lines().map(|line| line.parse().unwrap()).collect();
    numbers.sort_unstable();
    numbers
}

/// Returns the output of the last check. `order` starts with the newest copy.
fn restore_all(servers: &mut Servers, order: [u16; 3]) -> String {
    servers.stop_all();
    for node in NODES {
        servers.follow(node, &steps("Restore a node's files")[0]);
    }
    let [start, check] = &steps("Restore the whole cluster")[..] else { panic!("two steps") };
    for node in order {
        servers.follow(node, start);
        servers.get(node, "/readyz");
    }
    let [.., last] = NODES.map(|node| servers.follow(node, check));
    last
}

mod long {
    use super::*;

    #[test]
    #[ignore = "slow"]
    fn a_whole_cluster_returns_to_its_backup() {
        let mut servers = with_records();
        let consume = "consume orders --from-beginning --group billing --max-records 100";
        servers.must(1, consume);
        for step in steps("Back up the whole cluster") {
            NODES.into_iter().for_each(|node| drop(servers.follow(node, &step)));
        }
        NODES.into_iter().for_each(|node| servers.wait_ready(node));
        produce(&servers, "orders", 100..200);
        servers.must(1, consume);
        servers.must(1, "topic create later");

        let damage = restore_all(&mut servers, NODES);
        assert!(damage.contains("every partition has a leader"), "{damage}");
        assert_records(&servers, "orders", 0..100);
        assert!(!servers.must(1, "topic list").contains("later"));
        produce(&servers, "orders", 200..300);
        assert_records(&servers, "orders", (0..100).chain(200..300));
        // The group resumes from its offsets in the backup.
        assert_eq!(numbers(&servers.must(1, consume)), Vec::from_iter(200..300));
    }

    #[test]
    #[ignore = "slow"]
    fn one_restored_node_catches_up_and_loses_only_its_unreplicated_records() {
        let mut servers = with_records();
        servers.must(1, "topic create single --partitions 3 --replication-factor 1");
        produce(&servers, "single", 0..100);
        let backup = steps("Back up one node")[0].replacen("--wait", "--accept-downtime --wait", 1);
        servers.follow(3, &backup);
        produce(&servers, "orders", 100..200);

        servers.follow(3, &steps("Restore a node's files")[0]);
        let damage = servers.follow(3, &steps("Restore one node")[0]);
        assert!(damage.contains("single") && damage.contains("leaderless"), "{damage}");
        servers.follow(3, &steps("Accept the loss of newer records")[0]);
        assert_records(&servers, "single", 0..100);

        // The restored replicas and the restored vote are now needed.
        servers.must(1, "node can-stop 2 --accept-downtime --wait 1m");
        servers.stop(2);
        produce(&servers, "orders", 200..300);
        assert_records(&servers, "orders", 0..300);
    }

    #[test]
    #[ignore = "slow"]
    fn copies_from_different_times_keep_the_records_from_before_the_first() {
        let mut servers = with_records();
        for node in NODES {
            servers.follow(node, &steps("Back up one node")[0]);
            let first = u32::from(node) * 100;
            produce(&servers, "orders", first..first + 100);
        }
        if restore_all(&mut servers, [3, 2, 1]).contains("leaderless") {
            servers.follow(1, &steps("Accept the loss of newer records")[0]);
        }
        eventually(|| {
            let damage = servers.must(1, "topic damage");
            damage.contains("every partition has a leader").then_some(()).ok_or(damage)
        });
        // The newest copy has everything but the last 100 records.
        assert_records(&servers, "orders", 0..300);
        servers.must(1, "node can-stop 1 --wait 1m");
    }
}
