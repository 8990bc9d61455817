//! `apply` and `export`.

use ottla_core::base::PartitionIndex;
use serde_json::{Value, json};

use super::{Exited, Shell};
use crate::common::{Machine, TestCluster, TestNode, eventually};

const AUTHORIZER: (&str, &str) =
    ("authorizer.class.name", "org.apache.kafka.metadata.authorizer.StandardAuthorizer");
const PRUNE: &str = "--prune topics,configs,acls,quotas";
const UNCHANGED: &str = "No changes";
/// Admits five partitions.
const SMALL_BUDGET: &str = "cluster: {ottla.budget.partitions.bytes: 100000}";

const FILE: &str = r#"
topics:
  orders:
    partitions: 2
    configs:
      retention.ms: 7d
      cleanup.policy: [compact, delete]
      min.cleanable.dirty.ratio: 0.50
  007:
cluster:
  message.max.bytes: 2MiB
brokers:
  1:
    log.retention.ms: 1h
groups:
  workers:
    share.auto.offset.reset: earliest
client_metrics:
  all:
    interval.ms: 1m
acls:
  - principal: alice
    operations: [read, DescribeConfigs]
    topic: "*"
  - {principal: bob, operations: write, subject: a., prefixed: true, deny: true, host: 10.0.0.0/8}
quotas:
  - user: alice
    producer_byte_rate: 1MiB
  - {user: shop, ottla.partition.limit: 3, ottla.storage.limit: 1GiB}
"#;

async fn as_superuser() -> (TestNode, Shell) {
    let settings = [AUTHORIZER, ("super.users", "User:ANONYMOUS")];
    let node = TestCluster::standalone(&Machine::default(), &settings).await;
    let shell = Shell::new(&node);
    (node, shell)
}

async fn apply(shell: &Shell, file: &str, options: &str) -> Exited {
    shell.run_with_input(&format!("ottla apply -f - {options}"), file.as_bytes()).await
}

#[track_caller]
fn assert_has(text: &str, part: &str) {
    assert!(text.contains(part), "{part}: {text}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_file_is_applied_and_its_export_has_an_empty_plan() {
    let (_node, shell) = as_superuser().await;
    let empty = shell.run("ottla export").await.ok();
    assert_has(&apply(&shell, FILE, "").await.ok(), "create topic orders\n  partitions: 2\n");
    apply(&shell, FILE, "--check").await.reports(1, "differs from the file");
    assert_eq!(shell.run("ottla export").await.ok(), empty);

    apply(&shell, FILE, "--execute").await.ok();
    for (command, part) in [
        ("config get --topic orders", "604800000"),
        ("config get --brokers", "2097152"),
        ("config get --broker 1 log.retention.ms", "3600000"),
        ("config get --group workers", "earliest"),
        ("config get --client-metrics all", "60000"),
        ("acl list bob", "DENY"),
        ("quota list --user alice", "1 MiB/s"),
    ] {
        assert_has(&shell.run(&format!("ottla {command}")).await.ok(), part);
    }
    for format in ["table", "json"] {
        let script = format!("ottla export -o {format} | ottla apply -f - {PRUNE} --check");
        assert_has(shell.run(&script).await.reports(0, ""), UNCHANGED);
    }
    let windows = format!("\u{feff}{}", FILE.replace('\n', "\r\n"));
    let utf16: Vec<u8> = windows.encode_utf16().flat_map(u16::to_le_bytes).collect();
    for bytes in [FILE.as_bytes(), windows.as_bytes(), &utf16] {
        assert_has(&shell.run_with_input("ottla apply -f - --check", bytes).await.ok(), UNCHANGED);
    }

    assert_has(&apply(&shell, &empty, "--execute").await.ok(), "2 topic(s), 4 config(s), 3 ACL(s)");
    apply(&shell, "topics:", "--prune topics --execute").await.reports(2, "write 'topics: {}'");
    apply(&shell, "cluster:", "--prune configs --check").await.reports(2, "line 1: cluster has no");
    let pruned = apply(&shell, "topics: {}", "--prefix 0 --prune topics --execute").await.ok();
    assert_eq!(pruned, "delete topic 007\nApplied 1 change(s).\n");
    let pruned = apply(&shell, &empty, &format!("{PRUNE} --execute")).await.ok();
    assert_has(&pruned, "keep ottla.partition.limit of user 'shop': it belongs to a tenant");
    let left = shell.run("ottla export").await.ok();
    assert_eq!(left.split("quotas:").next(), empty.split("quotas:").next());
    assert!(left.contains("user: shop") && !left.contains("alice"), "{left}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_bad_file_changes_nothing_and_its_error_names_the_line() {
    let (_node, shell) = as_superuser().await;
    apply(&shell, FILE, "--execute").await.ok();
    let before = shell.run("ottla export").await.ok();
    for (rest, line, part) in [
        ("  b:\n    partitions: many", 5, "positive whole number"),
        ("  b:\n    replication_factor: 2", 5, "InvalidReplicationFactor"),
        ("  b c:", 4, "InvalidTopic"),
        ("  a_new:", 4, "a.new"),
        ("  __consumer_offsets:", 4, "internal"),
        ("  shop.a: {partitions: 2}\n  shop.b: {partitions: 2}", 5, "PolicyViolation"),
        ("  b:\n    configs:\n      retention.ms: 1\n      retention.m: 1", 7, "did you mean"),
        ("  orders:\n    partitions: 1", 5, "cannot be removed"),
        ("  orders:\n    partitions: 999999", 5, "CreatePartitions"),
        ("  orders:\n    replication_factor: 2", 5, "orders"),
        ("  orders:\n    configs:\n      flush.ms: 1\n      segment.bytes: 1", 7, "at least"),
        ("brokers:\n  1:\n    node.id: 2", 6, "dynamically"),
        ("brokers:\n  9:\n    log.retention.ms: 2", 5, "not registered"),
        ("acls:\n- {principal: a, operations: write, group: g}", 5, "does not apply"),
        ("quotas:\n- user: shop\n  ottla.storage.limit: -1", 6, "ottla.storage.limit"),
    ] {
        let file = format!("cluster: {{log.retention.ms: 5d}}\ntopics:\n  a.new:\n{rest}\n");
        let exited = apply(&shell, &file, "--execute --output json").await;
        exited.reports(2, &format!("line {line}: "));
        let report: Value = serde_json::from_str(exited.reports(2, part)).unwrap();
        assert_eq!(report["problems"][0]["line"], line, "{report}");
    }
    apply(&shell, "topics:\n  b:", "--prefix a --execute")
        .await
        .reports(2, "line 2: this entry is outside");
    assert_eq!(shell.run("ottla export").await.ok(), before);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_failure_stops_the_plan_and_the_next_run_finishes_it() {
    use kafka_protocol::messages::{
        UpdateFeaturesRequest, update_features_request::FeatureUpdateKey,
    };
    let (node, shell) = as_superuser().await;
    let roles = FeatureUpdateKey::default().with_feature("ottla.roles.version".into());
    let disable =
        UpdateFeaturesRequest::default().with_feature_updates(vec![roles.with_upgrade_type(3)]);
    assert_eq!(crate::common::call(&mut node.connect().await, &disable, 1).await.error_code, 0);
    // The warnings that roles are disabled overfill the pipe. That blocks the command after its
    // validation, until another client has created the topic.
    let acls: Vec<String> = (0..1000)
        .map(|n| format!("- {{principal: 'Role:r{n}', operations: read, topic: a}}"))
        .collect();
    let file = format!("topics:\n  a:\n  b:\nacls:\n{}", acls.join("\n"));
    let script = "set -o pipefail; { ottla apply -f - --execute -o json 2>&1 >&3 | \
                  { read -r line; ottla topic create b >&2; tail -n 3 >&2; }; } 3>&1";
    let results = |text: &str| -> Value {
        let report: Value = serde_json::from_str(text).unwrap();
        report["changes"]
            .as_array()
            .unwrap()
            .iter()
            .take(3)
            .map(|one| one["result"].clone())
            .collect()
    };
    let failed = shell.run_with_input(script, file.as_bytes()).await;
    let report =
        failed.reports(1, "applied 1 of 1002 change(s), and then failed at topic b (line 3)");
    assert_eq!(results(report), json!(["applied", "failed", "skipped"]));
    let finished = apply(&shell, &file, "--execute -o json").await;
    assert_eq!(results(finished.reports(0, "")), json!(["applied", "applied", "applied"]));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_topic_with_fewer_replicas_than_its_min_isr_gets_a_warning() {
    let (_node, shell) = as_superuser().await;
    let warning = "topic a: min.insync.replicas (2) exceeds the replication factor (1)";
    for file in [
        "topics: {a: {configs: {min.insync.replicas: 2}}}",
        "cluster: {min.insync.replicas: 2}\ntopics: {a: {replication_factor: 1}}",
    ] {
        apply(&shell, file, "").await.reports(0, warning);
    }
    apply(&shell, "cluster: {min.insync.replicas: 2}", "--execute").await.reports(0, "");
    apply(&shell, "topics: {a: {}}", "").await.reports(0, warning);
    apply(&shell, "topics: {a: {configs: {min.insync.replicas: 1}}}", "").await.ok();
}

#[tokio::test(flavor = "multi_thread")]
async fn entries_that_conflict_with_each_other_change_nothing() {
    let (_node, shell) = as_superuser().await;
    let start = "cluster: {log.retention.ms: 30d}\ntopics: {shop.a: {partitions: 1}}\n\
                 quotas: [{user: shop, ottla.partition.limit: 3}]";
    apply(&shell, start, "--execute").await.ok();
    let before = shell.run("ottla export").await.ok();
    let lag = "cluster: {log.cleaner.min.compaction.lag.ms: 2h}";
    for (first, second, part) in [
        (lag, "brokers: {1: {log.cleaner.max.compaction.lag.ms: 1h}}", "broker 1 conflicts"),
        (lag, "topics: {b: {configs: {max.compaction.lag.ms: 1h}}}", "topic b conflicts"),
        (lag, "topics: {shop.a: {configs: {max.compaction.lag.ms: 1h}}}", "topic shop.a conflicts"),
        ("cluster: {}", "brokers: {1: {log.local.retention.ms: 20d}}", "broker 1 conflicts"),
        ("{topics: {shop.b: {partitions: 2},", "  shop.a: {partitions: 2}}}", "with the file's"),
        ("{topics: {a.b: {partitions: 4999},", "  a_b: {}}}", "a_b and a.b differ"),
    ] {
        let file = format!("{first}\n{second}");
        let exited = apply(&shell, &file, "--execute --prune configs").await;
        exited.reports(2, &format!("line 2: {part}"));
    }
    assert_eq!(shell.run("ottla export").await.ok(), before);
    let fits = "topics: {shop.a: {partitions: 2}, shop.b: {partitions: 1}}";
    apply(&shell, &format!("{lag}\n{fits}"), "--execute").await.reports(0, "");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_plan_that_exceeds_a_budget_changes_nothing() {
    let (_node, shell) = as_superuser().await;
    apply(&shell, "topics: {a: {partitions: 1}}", "--execute").await.ok();
    let before = shell.run("ottla export").await.ok();
    // These admit five partitions, and two ACLs or two quotas.
    let budgets =
        "cluster: {ottla.budget.partitions.bytes: 100000, ottla.budget.metadata.bytes: 2400}";
    let acl = |topics: &str| format!("- {{principal: u, operations: read, topic: [{topics}]}}\n");
    let quota = |user: &str| format!("- {{user: {user}, producer_byte_rate: 1}}\n");
    for (rest, line, budget) in [
        ("topics:\n  b: {partitions: 3}\n  c: {partitions: 3}".to_owned(), 4, "partitions"),
        ("topics:\n  b: {partitions: 3}\n  a: {partitions: 3}".to_owned(), 4, "partitions"),
        (format!("acls:\n{}{}", acl("a, b"), acl("c")), 4, "metadata"),
        (format!("quotas:\n{}", ["a", "b", "c"].map(quota).concat()), 5, "metadata"),
        (format!("quotas:\n{}acls:\n{}", quota("a"), acl("a, b")), 5, "metadata"),
    ] {
        let error =
            format!("line {line}: the plan would stop here: the memory budget for {budget}");
        apply(&shell, &format!("{budgets}\n{rest}"), "--execute").await.reports(2, &error);
    }
    assert_eq!(shell.run("ottla export").await.ok(), before);
    let fits = format!("{budgets}\ntopics: {{b: {{partitions: 4}}}}\nacls:\n{}", acl("a, b"));
    apply(&shell, &fits, "--execute").await.reports(0, "");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_rejected_plan_does_not_count_as_a_rejected_request() {
    let (node, shell) = as_superuser().await;
    let rejected = || node.metric(r#"ottla_budget_rejected_total{budget="partitions"}"#);
    apply(&shell, SMALL_BUDGET, "--execute").await.reports(0, "");
    let error = "the memory budget for partitions would be exceeded";
    apply(&shell, "topics: {a: {partitions: 20}}", "--execute").await.reports(2, error);
    assert_eq!(rejected(), Some(0.0));
    shell.run("ottla topic create a --partitions 20").await.reports(1, error);
    assert_eq!(rejected(), Some(1.0));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_file_can_raise_the_budget_that_its_topics_need() {
    let (_node, shell) = as_superuser().await;
    let start = "topics: {a: {partitions: 1}}\nquotas: [{user: shop, ottla.partition.limit: 20}]";
    apply(&shell, &format!("{SMALL_BUDGET}\n{start}"), "--execute").await.reports(0, "");
    let file = |bytes: u32| {
        format!(
            "cluster: {{ottla.budget.partitions.bytes: {bytes}}}\ntopics:\n  a: {{partitions: 10}}\n  \
             shop.b: {{partitions: 10, configs: {{min.insync.replicas: 2}}}}"
        )
    };
    apply(&shell, &file(110_000), "--execute").await.reports(2, "the plan would stop here");
    apply(&shell, &file(1_000_000), "--execute").await.reports(0, "");
    assert_has(apply(&shell, &file(1_000_000), "--check").await.reports(0, ""), UNCHANGED);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_secret_comes_from_the_environment_and_is_never_printed() {
    let (_node, shell) = as_superuser().await;
    let file = "brokers:\n  1:\n    listener.name.x.ssl.key.password: ${env:KEY_PASSWORD}\n";
    apply(&shell, file, "--execute").await.reports(2, "line 3: the environment variable");
    let script = "KEY_PASSWORD=planted ottla apply -f - --execute -o json 2>&1; ottla export";
    let output = shell.run_with_input(script, file.as_bytes()).await.ok();
    assert_has(&output, "# Not exported: listener.name.x.ssl.key.password of broker 1");
    assert!(!output.contains("planted"), "{output}");
    apply(&shell, file, "--check").await.reports(0, "cannot compare");
    apply(&shell, file, "--update-secrets").await.reports(2, "KEY_PASSWORD");
}

#[tokio::test(flavor = "multi_thread")]
async fn the_caller_is_not_locked_out_by_accident() {
    let settings = [AUTHORIZER, ("allow.everyone.if.no.acl.found", "true")];
    let node = TestCluster::standalone(&Machine::default(), &settings).await;
    let shell = Shell::new(&node);
    let others = "acls:\n- {principal: admin, operations: all, cluster: true}\n";
    let both = format!(
        "{others}- {{principal: ANONYMOUS, operations: all, cluster: true, host: 127.0.0.1}}\n"
    );
    let denied =
        format!("{both}- {{principal: '*', operations: alter, cluster: true, deny: true}}\n");
    apply(&shell, others, "--execute").await.reports(2, "you (User:ANONYMOUS) would lose ALTER");
    apply(&shell, &both, "--execute").await.ok();
    apply(&shell, others, "--execute --prune acls").await.reports(2, "would lose ALTER");
    apply(&shell, &denied, "--execute").await.reports(2, "line 4: you");
    apply(&shell, &denied, "--execute --allow-lockout").await.ok();

    apply(&shell, &both, "--execute --prune acls").await.reports(2, "needs ALTER on the cluster");
    apply(&shell, &both, "--check --prune acls").await.reports(1, "by 1 change(s)");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_replication_factor_covers_old_and_new_partitions() {
    let cluster = TestCluster::new(3);
    let nodes = cluster.three(&[]).await;
    let shell = Shell::new(&nodes[0]);
    apply(&shell, "topics: {t: {partitions: 1, replication_factor: 1}}", "--execute")
        .await
        .reports(0, "");
    for node in &nodes {
        node.hears_of("t").await;
    }
    let file = "topics: {t: {partitions: 2, replication_factor: 3}}";
    assert_has(apply(&shell, file, "--execute").await.reports(0, ""), "replication_factor: 1 -> 3");
    for node in &nodes {
        let context = node.node.context();
        for index in [0, 1].map(PartitionIndex) {
            eventually("three replicas are in sync", || {
                (context.image().topic_by_name("t")?.partition(index)?.isr.len() == 3).then_some(())
            })
            .await;
        }
    }
    assert_has(&apply(&shell, file, "--check").await.ok(), UNCHANGED);
}
