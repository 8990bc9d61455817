//! `server`, `dev` and `config check` with properties files, variables and overrides.

use std::fs;

use tempfile::TempDir;
use tokio::{
    io::{AsyncBufReadExt as _, BufReader},
    process::Child,
    time::timeout,
};

use super::Shell;
use crate::common::{LONG, eventually};

const STOCK: &str = include_str!("../../../src/core/config/sources/tests/server.properties");

fn shell_with_stock_file() -> Shell {
    let shell = Shell { bootstrap: "127.0.0.1:0".to_owned(), directory: TempDir::new().unwrap() };
    fs::write(shell.directory.path().join("server.properties"), STOCK).unwrap();
    shell
}

/// Starts a node and points `shell` at it.
async fn start(shell: &mut Shell, command: &str) -> Child {
    let mut node = shell.spawn(&format!("{command} 2>node.log"));
    let mut lines = BufReader::new(node.stdout.as_mut().unwrap()).lines();
    let ready = timeout(LONG, lines.next_line()).await.ok().and_then(Result::unwrap);
    let log = || fs::read_to_string(shell.directory.path().join("node.log")).unwrap();
    let ready = ready.unwrap_or_else(|| panic!("the node is not ready: {}", log()));
    ready.strip_prefix("ready: bootstrap servers ").unwrap().clone_into(&mut shell.bootstrap);
    node
}

async fn broker_value(shell: &Shell, key: &str) -> serde_json::Value {
    let json = shell.run(&format!("ottla config get --broker 1 {key} -o json")).await.ok();
    serde_json::from_str::<serde_json::Value>(&json).unwrap()[0]["value"].clone()
}

#[tokio::test(flavor = "multi_thread")]
async fn kafkas_stock_file_starts_a_node_that_serves_clients() {
    let mut shell = shell_with_stock_file();
    // Without credentials the node does not open the controller listener's port.
    let command = "export KAFKA_LISTENERS=PLAINTEXT://127.0.0.1:0,CONTROLLER://:9093 \
                   KAFKA_ADVERTISED_LISTENERS=PLAINTEXT://127.0.0.1:0 KAFKA_HEAP_OPTS=-Xmx1G \
                   OTTLA_HTTP_LISTENER= OTTLA_LOG_DIRS=data; \
                   exec ottla server server.properties --override log.retention.hours=2d";
    let mut node = start(&mut shell, command).await;
    assert_eq!(broker_value(&shell, "log.retention.hours").await, "48");
    shell.run("ottla topic create t").await.reports(0, "");
    shell.run("grep -q 'variable KAFKA_HEAP_OPTS: ignored' node.log && test -d data").await.ok();
    node.kill().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn other_users_can_read_neither_records_nor_metadata() {
    let mut shell = shell_with_stock_file();
    let command = "umask 022; mkdir existing; \
                   export KAFKA_LISTENERS=PLAINTEXT://127.0.0.1:0,CONTROLLER://:9093 \
                   KAFKA_ADVERTISED_LISTENERS=PLAINTEXT://127.0.0.1:0 OTTLA_HTTP_LISTENER= \
                   OTTLA_LOG_DIRS=existing,parent/new OTTLA_CREATE_TOPICS=t:2:1; \
                   exec ottla server server.properties";
    let mut node = start(&mut shell, command).await;
    node.kill().await.unwrap();
    let modes = "stat -c %a existing parent parent/new existing/quorum $(find . -name t-0) \
                 existing/meta.properties";
    assert_eq!(shell.run(modes).await.ok(), "755\n755\n750\n750\n750\n640\n");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_member_of_a_cluster_needs_no_password_file_for_its_superuser() {
    let mut shell = shell_with_stock_file();
    let variables = "export KAFKA_LISTENERS=PLAINTEXT://127.0.0.1:0,CONTROLLER://:9093 \
                     KAFKA_ADVERTISED_LISTENERS=PLAINTEXT://127.0.0.1:0 OTTLA_HTTP_LISTENER= \
                     OTTLA_LOG_DIRS=data OTTLA_BOOTSTRAP_SUPERUSER_NAME=admin";
    let check = format!("{variables}; ottla config check server.properties");
    let server = format!("{variables}; exec ottla server server.properties");
    let file = "--override ottla.bootstrap.superuser.password.file=password";
    shell.run(&check).await.reports(0, "password.file too, unless the user already exists");

    let mut node = start(&mut shell, &format!("echo secret >password; {server} {file}")).await;
    node.kill().await.unwrap();
    shell.run(&format!("rm password; {check} {file}")).await.reports(0, "remove this key");
    let checked = shell.run(&check).await;
    assert!(checked.code == Some(0) && !checked.stderr.contains("password.file"), "{checked:?}");
    start(&mut shell, &server).await.kill().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn the_users_of_kafka_storage_are_created_at_the_first_start_only() {
    let mut shell = shell_with_stock_file();
    let variables = "export KAFKA_LISTENERS=PLAINTEXT://127.0.0.1:0,CONTROLLER://:9093 \
                     KAFKA_ADVERTISED_LISTENERS=PLAINTEXT://127.0.0.1:0 OTTLA_HTTP_LISTENER= \
                     OTTLA_LOG_DIRS=data";
    let format = |name: &str| {
        format!(
            "{variables}; ottla kafka-storage format -g -t id -c server.properties \
             -S 'SCRAM-SHA-512=[name={name},password=hunter2,iterations=8192]'"
        )
    };
    let server = format!("{variables}; exec ottla server server.properties");
    for name in ["ann", "bob"] {
        shell.run(&format(name)).await.reports(0, "");
    }
    let stored = shell.run("stat -c %a data/ottla-first-users; cat data/*").await.ok();
    assert!(stored.starts_with("600\n") && !stored.contains("hunter2"), "{stored}");
    start(&mut shell, &server).await.kill().await.unwrap();

    shell.run(&format("cy")).await.reports(0, "no user was added");
    shell.run("test ! -e data/ottla-first-users").await.ok();
    let mut node = start(&mut shell, &server).await;
    let describe =
        format!("ottla kafka-configs -b {} --describe --entity-type users", shell.bootstrap);
    let users = shell.run(&describe).await.ok();
    assert!(["'ann'", "'bob'", "iterations=8192"].iter().all(|it| users.contains(it)), "{users}");
    assert!(!users.contains("'cy'"), "{users}");
    node.kill().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn startup_topics_exist_when_the_node_is_ready_and_are_never_changed() {
    let mut shell = shell_with_stock_file();
    let server = "KAFKA_LISTENERS=PLAINTEXT://127.0.0.1:0,CONTROLLER://:9093 \
                  KAFKA_ADVERTISED_LISTENERS=PLAINTEXT://127.0.0.1:0 OTTLA_HTTP_LISTENER= \
                  OTTLA_LOG_DIRS=data; exec ottla server server.properties";
    let topics = "KAFKA_CREATE_TOPICS='a.b:3:1:compact|bad:x|wide:1:2|a_b' \
                  KAFKA_CREATE_TOPICS_SEPARATOR='|'";
    let mut node = start(&mut shell, &format!("export {topics} {server}")).await;
    let policy = shell.run("ottla config get --topic a.b cleanup.policy -o json").await.ok();
    assert_eq!(serde_json::from_str::<serde_json::Value>(&policy).unwrap()[0]["value"], "compact");
    let path = shell.directory.path().join("node.log");
    let logs = |text: &str| fs::read_to_string(&path).unwrap().contains(text).then_some(());
    for text in ["skipping an invalid entry", "cannot create the topic yet", "collides with"] {
        eventually(text, || logs(text)).await;
    }
    node.kill().await.unwrap();

    let mut node =
        start(&mut shell, &format!("export OTTLA_CREATE_TOPICS=a.b:5,new {server}")).await;
    eventually("the warning", || logs("partitions=3 replicas=1")).await;
    shell.run("test -d data/new-0 && test -d data/a.b-2 && test ! -d data/a.b-3").await.ok();
    node.kill().await.unwrap();
}

#[tokio::test]
async fn only_ottlas_own_setting_makes_an_invalid_startup_topic_an_error() {
    let shell = shell_with_stock_file();
    for (list, expected) in [("a:x", "invalid entry \"a:x\""), ("a:1:3", "topic a needs several")] {
        for (variable, code) in [("OTTLA_CREATE_TOPICS", 2), ("KAFKA_CREATE_TOPICS", 0)] {
            let script = format!("{variable}={list} ottla config check server.properties");
            let expected = format!("variable {variable}: ottla.create.topics: {expected}");
            shell.run(&script).await.reports(code, &expected);
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn dev_takes_overrides_and_ignores_variables() {
    let mut shell = shell_with_stock_file();
    let dev = "ottla dev --kafka-port 0 --cluster-port 0 --http-port 0";
    shell.run(&format!("{dev} --override node.id=2")).await.reports(2, "numbered from 1");
    let misspelled = shell.run(&format!("{dev} --nodes 3 --override num.partition=2")).await;
    misspelled.reports(2, "--override: num.partition: unknown key; did you mean num.partitions?");

    let command = format!("export KAFKA_NODE_ID=7; exec {dev} --override num.partitions=6");
    let mut node = start(&mut shell, &command).await;
    assert_eq!(broker_value(&shell, "num.partitions").await, "6");
    node.kill().await.unwrap();
}

#[tokio::test]
async fn config_check_prints_each_setting_with_its_source_and_hides_passwords() {
    let shell = shell_with_stock_file();
    let script = "echo hunter2 >secret; KAFKA_NUM_PARTITIONS=4 ottla config check server.properties \
                  --override delegation.token.secret.key.file=secret --override log.dirs=data -o json";
    let exited = shell.run(script).await;
    let json = exited.reports(0, "server.properties, line 13: num.io.threads has no effect");
    let rows: Vec<serde_json::Value> = serde_json::from_str(json).unwrap();
    for (key, value, source) in [
        ("node.id", "1", "file"),
        ("num.partitions", "4", "variable KAFKA_NUM_PARTITIONS"),
        ("delegation.token.secret.key", "[hidden]", "--override"),
        ("ottla.cluster.listener", ":9093", "derived from listeners"),
    ] {
        let row = rows.iter().find(|row| row["key"] == key).unwrap();
        assert!(row["value"] == value && row["source"] == source, "{row}");
    }
    assert!(!shell.directory.path().join("data").exists());
}

#[tokio::test]
async fn config_check_and_server_reject_the_same_settings() {
    let shell = shell_with_stock_file();
    let file = "node.id=1\nlog.dirs=data\nottla.http.listener=\nlisteners=PLAINTEXT://127.0.0.1:0";
    fs::write(shell.directory.path().join("a.properties"), file).unwrap();
    let sasl = "KAFKA_LISTENERS=SASL_PLAINTEXT://127.0.0.1:0 KAFKA_SASL_ENABLED_MECHANISMS=NTLM";
    for (variables, expected) in [
        ("KAFKA_AUTHORIZER_CLASS_NAME=a.B", "variable KAFKA_AUTHORIZER_CLASS_NAME: authorizer."),
        ("KAFKA_LISTENERS=SSL://127.0.0.1:0", "ssl.keystore.location"),
        ("OTTLA_LOG_LEVEL=loud", "variable OTTLA_LOG_LEVEL: ottla.log.level: "),
        (sasl, "(sasl.enabled.mechanisms: variable KAFKA_SASL_ENABLED_MECHANISMS)"),
    ] {
        for command in ["config check", "server"] {
            let script = format!("export {variables}; exec ottla {command} a.properties");
            shell.run(&script).await.reports(2, expected);
        }
    }
    shell.run("ottla config check missing.toml").await.reports(2, "cannot read missing.toml");
    assert!(!shell.directory.path().join("data").exists());
}

#[tokio::test]
async fn config_check_reports_the_problems_of_every_stage_together() {
    let shell = shell_with_stock_file();
    let file = "num.partitions=0\nport=1\nsuper.users=ann\nsasl.enabled.mechanisms=NTLM\n\
                listeners=SASL_SSL://127.0.0.1:0,SASL_PLAINTEXT://127.0.0.1:0";
    fs::write(shell.directory.path().join("a.properties"), file).unwrap();
    let exited = shell.run("ottla config check a.properties").await;
    for expected in [
        "node.id: must be set",
        "line 1: num.partitions",
        "line 2: port is ignored",
        "line 3: super.users",
        "ssl.keystore.location",
        "listener SASL_SSL: sasl.enabled.mechanisms",
        "listener SASL_PLAINTEXT: sasl.enabled.mechanisms",
    ] {
        exited.reports(2, expected);
    }
}
