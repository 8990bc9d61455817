//! `ottla doctor` against nodes with planted faults.
//!
//! These nodes have simulated disks and sockets, so the results do not depend on the machine.
//! `security::http::doctor` checks a real process.

use std::net::SocketAddr;

use ottla_log::{Dir as _, SimFault, SimOperation};
use ottla_metadata::Release;

use ottla_client::{Committed, NewTopic, Partition, Resource};
use ottla_service::{
    state_topic::{self, Retention},
    topic_log::ensure_compacted,
};
use serde_json::{Value, json};
use tokio::{
    net::TcpSocket,
    process::Command,
    time::{Duration, Instant, sleep, timeout},
};

use crate::common::{LONG, Machine, TestCluster, TestNode, eventually, record};

/// Settings that are safe for three nodes.
const SAFE: &[(&str, &str)] = &[
    ("default.replication.factor", "3"),
    ("offsets.topic.replication.factor", "3"),
    ("min.insync.replicas", "2"),
];

/// Returns the exit code and standard output.
async fn doctor(bootstrap: SocketAddr, options: &str) -> (i32, String) {
    let mut command = Command::new(env!("CARGO_BIN_EXE_ottla"));
    command.env("OTTLA_PROFILE", "").args(["doctor", "-b", &bootstrap.to_string()]);
    command.args(options.split_whitespace()).kill_on_drop(true);
    let output = timeout(LONG, command.output()).await.expect("the doctor did not exit").unwrap();
    (output.status.code().unwrap(), String::from_utf8(output.stdout).unwrap())
}

/// Runs the doctor until it exits with `code` and `is_expected` accepts its JSON output. A fault
/// takes a moment to reach every node.
async fn until(
    bootstrap: SocketAddr,
    options: &str,
    code: i32,
    is_expected: impl Fn(&Value) -> bool,
) -> Value {
    let deadline = Instant::now() + LONG;
    loop {
        let (actual, text) = doctor(bootstrap, &format!("--output json {options}")).await;
        let report = serde_json::from_str(&text).unwrap_or_else(|_| panic!("{actual}: {text}"));
        if actual == code && is_expected(&report) {
            return report;
        }
        assert!(Instant::now() < deadline, "{actual}: {text}");
        sleep(Duration::from_millis(100)).await;
    }
}

/// Runs the doctor until its findings are exactly `expected`, each as `ID OBJECT`.
pub(crate) async fn finds(
    bootstrap: SocketAddr,
    options: &str,
    code: i32,
    expected: &[&str],
) -> Value {
    let describe = |finding: &Value| {
        format!("{} {}", finding["id"].as_str().unwrap(), finding["object"].as_str().unwrap())
    };
    until(bootstrap, options, code, |report| {
        report["findings"].as_array().unwrap().iter().map(describe).collect::<Vec<_>>() == expected
    })
    .await
}

#[track_caller]
pub(crate) fn assert_mentions(value: &Value, part: &str) {
    assert!(value.to_string().contains(part), "{part}: {value:#}");
}

async fn create(node: &TestNode, name: &str, partitions: i32, replicas: i16, min_isr: &str) {
    let topic = NewTopic {
        name: name.to_owned(),
        partitions: Some(partitions),
        replication_factor: Some(replicas),
        configs: vec![("min.insync.replicas".to_owned(), min_isr.to_owned())],
    };
    node.shared_client.create_topic(&topic, false).await.unwrap();
}

/// A port that rejects connections, and that no other process can take while the socket lives.
fn closed_port() -> (TcpSocket, SocketAddr) {
    let socket = TcpSocket::new_v4().unwrap();
    socket.bind("127.0.0.1:0".parse().unwrap()).unwrap();
    let address = socket.local_addr().unwrap();
    (socket, address)
}

async fn advertising(address: SocketAddr) -> TestNode {
    let listener = format!("PLAINTEXT://{address}");
    TestCluster::standalone(&Machine::default(), &[("advertised.listeners", &*listener)]).await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_healthy_cluster_has_no_findings() {
    let cluster = TestCluster::new(3);
    let nodes = cluster.three(SAFE).await;
    create(&nodes[0], "orders", 6, 3, "2").await;
    for node in &nodes {
        node.hears_of("orders").await;
        let report = finds(node.address, "", 0, &[]).await;
        assert_eq!((&report["status"], &report["skipped"]), (&json!("healthy"), &json!([])));
        assert!(report["checks"].as_object().unwrap().values().all(|result| result == "passed"));
    }
    // A CPU stall can cause an election, and with it a temporary finding.
    let deadline = Instant::now() + LONG;
    let mut output = doctor(nodes[0].address, "").await;
    while output.0 != 0 && Instant::now() < deadline {
        output = doctor(nodes[0].address, "").await;
    }
    assert_eq!(output, (0, "No problems found: 16 check(s) passed on 3 node(s).\n".to_owned()));
}

#[tokio::test(flavor = "multi_thread")]
async fn new_state_topics_are_safe_and_the_doctors_commands_fix_old_ones() {
    // The default replication factor is 1.
    let cluster = TestCluster::new(3);
    let nodes = cluster.three(&[("ottla.balancer.enable", "false")]).await;
    let (client, address) = (&nodes[0].shared_client, nodes[0].address);
    let topic = |name: &str, replication_factor| NewTopic {
        name: name.to_owned(),
        partitions: Some(2),
        replication_factor,
        configs: Vec::new(),
    };
    for name in ["new-configs", "new-offsets", "new-status"] {
        assert_eq!(ensure_compacted(client, &topic(name, None)).await, Ok(2));
    }
    let commands = topic("_ottla-sql-new-commands", None);
    state_topic::create_if_missing(client, &commands, Retention::Unlimited).await.unwrap();
    for (name, explicit, replicas) in [("two", 2, 2), ("brokers", state_topic::BROKER_DEFAULT, 1)] {
        ensure_compacted(client, &topic(name, Some(explicit))).await.unwrap();
        let created = client.describe_topics(&[name.to_owned()]).await.unwrap();
        assert_eq!(created[0].partitions[0].replicas.len(), replicas, "{name}");
    }

    let old = topic("_ottla-sql-old-commands", None);
    let configs = vec![("unclean.leader.election.enable".to_owned(), "true".to_owned())];
    client.create_topic(&NewTopic { configs, ..old.clone() }, false).await.unwrap();
    assert_eq!(state_topic::create_if_missing(client, &old, Retention::Unlimited).await, Ok(2));
    let retention = || state_topic::check_retention(client, &old.name, Retention::Unlimited);
    assert!(retention().await.unwrap_err().to_string().contains("retention.ms=-1"));

    let unsafe_ones = |report: &Value| -> Vec<Value> {
        let findings = report["findings"].as_array().unwrap().iter();
        findings.filter(|it| it["id"] == "state-topic-unsafe").cloned().collect()
    };
    let report = until(address, "--only settings", 4, |it| unsafe_ones(it).len() == 4).await;
    for finding in unsafe_ones(&report) {
        assert_eq!(finding["object"], "topic _ottla-sql-old-commands");
        let quoted = finding["next"].as_str().unwrap().split('\'').nth(1).unwrap();
        let mut command = Command::new(env!("CARGO_BIN_EXE_ottla"));
        command.env("OTTLA_PROFILE", "").args(quoted.split(' ').skip(1)).kill_on_drop(true);
        let output = command.args(["-b", &address.to_string()]).output();
        let output = timeout(LONG, output).await.unwrap().unwrap();
        assert!(output.status.success(), "{quoted}: {output:?}");
    }
    until(address, "--only settings", 4, |report| unsafe_ones(report).is_empty()).await;
    assert_eq!(retention().await, Ok(()));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_state_topic_never_has_fewer_replicas_than_the_default() {
    let topic = NewTopic { name: "state".to_owned(), ..NewTopic::default() };
    let single = TestCluster::standalone(&Machine::default(), &[]).await;
    assert_eq!(ensure_compacted(&single.shared_client, &topic).await, Ok(1));

    let first = TestCluster::standalone(&Machine::default(), &SAFE[..1]).await;
    let error = ensure_compacted(&first.shared_client, &topic).await.unwrap_err();
    assert!(error.to_string().contains("only 1 broker(s)"), "{error}");
}

#[tokio::test(flavor = "multi_thread")]
async fn stopped_nodes_and_their_effects_are_found() {
    let cluster = TestCluster::new(3);
    let settings = [SAFE, &[("ottla.balancer.enable", "false")]].concat();
    let mut nodes = cluster.three(&settings).await;
    let first = nodes[0].address;
    create(&nodes[0], "safe", 1, 3, "2").await;
    create(&nodes[0], "single", 3, 1, "1").await;
    create(&nodes[0], "strict", 1, 3, "3").await;
    create(&nodes[0], "pair", 1, 2, "1").await;
    let risks = ["replication-factor-low topic single", "min-isr-high topic strict"];
    finds(first, "", 4, &[&["replication-factor-low topic pair"], &risks[..]].concat()).await;
    nodes[0].shared_client.delete_topics(&["pair".to_owned()]).await.unwrap();

    nodes.pop().unwrap().stop().await;
    let faults = [
        "node-fenced node 3",
        "partitions-leaderless topic single",
        "partitions-under-min-isr topic strict",
        "voter-offline node 3",
        "partitions-under-replicated topic safe",
    ];
    let report = finds(first, "", 1, &[&faults[..], &risks[..]].concat()).await;
    assert_eq!(report["checks"]["disks"], "skipped");
    assert_mentions(&report["skipped"], "node 3");

    nodes.pop().unwrap().stop().await;
    finds(first, "--only quorum --timeout 3s", 1, &["quorum-leaderless cluster"]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn faults_of_other_hosts_are_found_through_one_bootstrap_server() {
    let cluster = TestCluster::new(3);
    let machines = [Machine::default(), Machine::with_clock_ahead(30_000), Machine::default()];
    let nodes = cluster.all(&machines, SAFE).await;
    machines[2].first().set_open_files_max(Some(1_024));
    let expected = ["file-limit-low node 3", "clock-skew node 2"];
    let report = finds(nodes[0].address, "", 4, &expected).await;
    assert_mentions(&report["findings"][1]["cause"], "s ahead of node");

    let report = finds(nodes[0].address, "--ignore clock-skew,file-limit-low", 0, &[]).await;
    assert_eq!(report["ignored"].as_array().unwrap().len(), 2);
    let (code, text) = doctor(nodes[0].address, "--only files").await;
    assert!(code == 4 && text.starts_with("warning [file-limit-low] node 3\n  cause: "), "{text}");

    // The address of another cluster's node.
    let lost = advertising(nodes[0].address).await;
    finds(lost.address, "", 1, &["address-misdirected node 1"]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_filling_disk_is_a_warning_and_then_an_error() {
    let machine = Machine::default();
    let node = TestCluster::standalone(
        &machine,
        &[("ottla.log.journal.bytes", "0"), ("ottla.log.reserve.bytes", "0")],
    )
    .await;
    node.create_topic("t").await;
    let records = (0..8).map(|_| record("key", Some(vec![7; 500_000]), 0));
    assert!(node.produce("t", records).await.iter().all(Result::is_ok));
    let space = machine.first().space().unwrap();
    let used_bytes = space.total_bytes - space.usable_bytes;
    for (used_percent, code, expected) in
        [(85, 0, &[][..]), (92, 4, &["disk-nearly-full node 1"]), (97, 1, &["disk-full node 1"])]
    {
        machine.first().set_capacity(Some(used_bytes * 100 / used_percent));
        finds(node.address, "", code, expected).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_exhausted_budget_is_found_and_its_fix_clears_it() {
    let settings = [("ottla.budget.offsets.bytes", "20000"), ("offsets.topic.num.partitions", "1")];
    let node = TestCluster::standalone(&Machine::default(), &settings).await;
    node.create_topic("t").await;
    let offsets = [(Partition::new("t", 0), Committed::at(0))].into();
    let mut groups = 0;
    while node.shared_client.commit(&format!("group-{groups}"), &offsets).await.is_ok() {
        groups += 1;
        assert!(groups < 1_000, "the budget rejects nothing");
    }
    let report = finds(node.address, "", 1, &["budget-exhausted node 1"]).await;
    let command = "config set --brokers ottla.budget.offsets.bytes=1MiB";
    assert_mentions(&report["findings"][0]["next"], command);
    node.command(command).await.assert(0, "");
    finds(node.address, "", 0, &[]).await;
    node.shared_client.commit("another", &offsets).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_failed_log_directory_is_found() {
    let machine = Machine::with_two_directories();
    let node = TestCluster::standalone(&machine, &[]).await;
    let topics = ["a", "b"];
    for topic in topics {
        node.create_topic(topic).await;
        assert!(node.produce(topic, [record("key", None, 0)]).await[0].is_ok());
    }
    let misplaced = node.node.context().partitions.misplaced();
    eventually("the controller knows the directories", || {
        misplaced.borrow().is_empty().then_some(())
    })
    .await;
    machine.second().inject(SimFault {
        operation: SimOperation::Write,
        path_contains: String::new(),
        after: 0,
        errno: 5,
    });
    // On a busy machine, a record can time out before it reaches the disk.
    let deadline = Instant::now() + LONG;
    while node.node.context().partitions.directories()[1].failure().is_none() {
        assert!(Instant::now() < deadline, "the directory did not fail");
        for topic in topics {
            node.produce_within(Duration::from_secs(1), topic, [record("key", None, 0)]).await;
        }
    }
    let report = finds(node.address, "--only disks", 1, &["disk-offline node 1"]).await;
    assert_mentions(&report["findings"], &machine.second().location());
}

#[tokio::test(flavor = "multi_thread")]
async fn an_unreachable_address_is_an_error_and_an_unreachable_cluster_is_not_checked() {
    let (_socket, closed) = closed_port();
    let node = advertising(closed).await;
    let report = finds(node.address, "", 1, &["address-unreachable node 1"]).await;
    assert_mentions(&report["findings"], &closed.to_string());
    assert_eq!(report["checks"]["quorum"], "passed");
    assert_eq!(report["checks"]["certificates"], "skipped");

    let report = finds(closed, "--timeout 200ms", 3, &[]).await;
    assert!(report["checks"].as_object().unwrap().values().all(|result| result == "skipped"));
    assert_eq!(doctor(closed, "--ignore no-such-id").await.0, 2);
}

#[tokio::test(flavor = "multi_thread")]
async fn unsafe_defaults_are_found_and_their_fixes_clear_them() {
    let cluster = TestCluster::new(3);
    let nodes = cluster.three(&SAFE[..2]).await;
    let low = ["min-isr-low node 1", "min-isr-low node 2", "min-isr-low node 3"];
    let report = finds(nodes[0].address, "", 4, &low).await;
    let command = "config set --brokers min.insync.replicas=2";
    assert_mentions(&report["findings"][0]["next"], command);
    nodes[0].command(command).await.assert(0, "");
    finds(nodes[0].address, "", 0, &[]).await;

    create(&nodes[0], "t", 1, 3, "2").await;
    nodes[0].set(Resource::Topic("t".to_owned()), "unclean.leader.election.enable", "true").await;
    finds(nodes[0].address, "", 4, &["unclean-election-enabled topic t"]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_open_listener_is_found() {
    // The harness binds loopback whatever the configuration says.
    let settings =
        [("listeners", "PLAINTEXT://:0"), ("advertised.listeners", "PLAINTEXT://127.0.0.1:0")];
    let node = TestCluster::standalone(&Machine::default(), &settings).await;
    let expected = ["listener-unencrypted node 1", "access-unrestricted node 1"];
    finds(node.address, "", 4, &expected).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_upgrade_is_unfinished_until_the_features_are_raised() {
    let machine = Machine::default();
    TestCluster::try_standalone(Release::OLDEST, &machine, &[]).await.unwrap().stop().await;
    let node = TestCluster::standalone(&machine, &[]).await;
    let report = finds(node.address, "", 4, &["upgrade-not-finalized cluster"]).await;
    assert_mentions(&report["findings"], "ottla.metadata.version 6 of");
    node.command("feature upgrade").await.assert(0, "");
    finds(node.address, "", 0, &[]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn checks_without_the_necessary_rights_are_skipped() {
    let settings = [
        ("authorizer.class.name", "org.apache.kafka.metadata.authorizer.StandardAuthorizer"),
        ("allow.everyone.if.no.acl.found", "true"),
    ];
    let machine = Machine::default();
    let node = TestCluster::standalone(&machine, &settings).await;
    node.create_topic("private").await;
    finds(node.address, "", 0, &[]).await;

    // An ACL for alice closes its resource to the anonymous doctor.
    node.command("acl add alice --operation read --topic private").await.assert(0, "");
    let report = finds(node.address, "", 3, &[]).await;
    assert_eq!(report["checks"]["partitions"], "skipped");
    assert_mentions(&report["skipped"], "may not describe 1 topic(s)");
    assert!(!report.to_string().contains("private"), "{report:#}");

    machine.first().set_open_files_max(Some(1_024));
    finds(node.address, "--only files", 4, &["file-limit-low node 1"]).await;
    node.command("acl add alice --operation describe --cluster").await.assert(0, "");
    let report = finds(node.address, "", 3, &[]).await;
    for check in ["quorum", "disks", "files", "udp", "clocks", "certificates", "settings", "limits"]
    {
        assert_eq!(report["checks"][check], "skipped", "{check}");
    }
    assert_mentions(&report["skipped"], "ClusterAuthorizationFailed");
}
