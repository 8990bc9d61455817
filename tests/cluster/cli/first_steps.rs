//! What a new user meets: no running node, the doctor's warnings, and a growing `ottla dev`.

use std::{fs, path::Path};

use tempfile::TempDir;
use tokio::{
    io::{AsyncBufReadExt as _, BufReader},
    net::{TcpListener, TcpSocket},
    time::timeout,
};

use super::{Shell, node_with_topic};
use crate::{
    common::{LONG, Machine, TestCluster},
    quorum::operator_commands::process::{Cluster, Ports, current_binary, eventually},
};

/// Asserts that the command reports `address` while it still retries.
async fn assert_reports(shell: &Shell, command: &str, address: &str) {
    let mut child = shell.spawn(&format!("exec ottla --timeout 10m {command}"));
    let mut lines = BufReader::new(child.stderr.take().unwrap()).lines();
    let line = timeout(LONG, lines.next_line()).await.expect(command).unwrap().expect(command);
    assert!(line.starts_with("warning: ") && line.contains(address), "{command}: {line}");
    assert_eq!(child.try_wait().unwrap(), None, "{command}");
}

#[tokio::test(flavor = "multi_thread")]
async fn an_unreachable_broker_is_reported_before_the_timeout() {
    let at =
        |address: &str| Shell { bootstrap: address.to_owned(), directory: TempDir::new().unwrap() };
    // It does not listen, so it rejects connections.
    let socket = TcpSocket::new_v4().unwrap();
    socket.bind("127.0.0.1:0".parse().unwrap()).unwrap();
    let closed = socket.local_addr().unwrap().to_string();
    for command in ["topic list", "consume t", "cluster status"] {
        assert_reports(&at(&closed), command, &closed).await;
    }
    at(&closed).run("ottla topic list --timeout 1s").await.reports(3, "error: gave up after");

    // A container's port proxy accepts a connection and closes it.
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let proxy = listener.local_addr().unwrap().to_string();
    tokio::spawn(async move { while listener.accept().await.is_ok() {} });
    assert_reports(&at(&proxy), "topic list", &proxy).await;

    let advertised = format!("PLAINTEXT://{closed}");
    let settings = [("advertised.listeners", advertised.as_str())];
    let node = TestCluster::standalone(&Machine::default(), &settings).await;
    assert_reports(&Shell::new(&node), "topic create t", &closed).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_doctor_does_not_call_a_warning_an_error() {
    let node = node_with_topic().await;
    node.create_topic_with("risky", &[("unclean.leader.election.enable", "true")]).await;
    let exited = Shell::new(&node).run("ottla doctor --only settings").await;
    let expected = (Some(4), "warning: found 1 warning(s)\n");
    assert_eq!((exited.code, exited.stderr.as_str()), expected, "{exited:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_silent_registry_is_reported_before_the_timeout() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let shell = Shell { bootstrap: address.to_string(), directory: TempDir::new().unwrap() };
    fs::write(shell.directory.path().join("a.avsc"), "\"int\"").unwrap();
    let children = ["register a a.avsc", "check a a.avsc", "delete a", "export"].map(|command| {
        let command = format!("ottla schema {command} --registry http://{address} --timeout 10m");
        shell.spawn(&format!("exec script -qefc 'exec {command}' /dev/null"))
    });
    for mut child in children {
        let mut lines = BufReader::new(child.stdout.take().unwrap()).lines();
        let line = timeout(LONG, lines.next_line()).await.unwrap().unwrap().unwrap();
        assert!(line.contains("still waiting for the Schema Registry"), "{line}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_silent_broker_is_reported_before_the_timeout() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let shell = Shell { bootstrap: address.to_string(), directory: TempDir::new().unwrap() };
    let mut child = shell.spawn("exec ottla topic list --timeout 10m 2>&1");
    let mut lines = BufReader::new(child.stdout.take().unwrap()).lines();
    let line = timeout(LONG, lines.next_line()).await.unwrap().unwrap().unwrap();
    assert!(line.contains(&format!("still waiting for the broker at {address}")), "{line}");
}

#[tokio::test(flavor = "multi_thread")]
async fn the_peer_column_is_explained_except_to_scripts() {
    let node = node_with_topic().await;
    let shell = Shell::new(&node);
    let in_terminal = shell.run("script -qec 'ottla quorum describe' /dev/null").await.ok();
    assert!(in_terminal.contains("PEER is the internal Raft ID"), "{in_terminal}");
    assert!(shell.run("ottla quorum describe --help").await.ok().contains("PEER"));
    assert_eq!(shell.run("ottla quorum describe").await.ok().lines().count(), 3);
}

/// Starts `ottla dev`, and waits until it reports this default `min.insync.replicas`.
fn dev(directory: &Path, nodes: u16, min_isr: &str) -> Cluster {
    let ports = Ports::reserve();
    let arguments = format!(
        "dev --nodes {nodes} --dir . --kafka-port {} --cluster-port {} --http-port {} \
         --override ottla.registry.enabled=false",
        ports.kafka, ports.cluster, ports.http
    );
    let mut cluster = Cluster::spawn(&current_binary(), directory, &arguments, ports);
    cluster.wait_until_ready();
    eventually(|| {
        let output = cluster.command("config get --broker 1 --all")?;
        let mut rows = output[0].as_array().unwrap().iter();
        let is_set = rows.any(|it| it["key"] == "min.insync.replicas" && it["value"] == min_isr);
        is_set.then_some(()).ok_or_else(|| format!("expected {min_isr}: {output:?}"))
    });
    cluster
}

#[test]
fn a_grown_dev_cluster_has_the_settings_of_a_new_one() {
    let directory = TempDir::new().unwrap();
    drop(dev(directory.path(), 1, "1"));
    let grown = dev(directory.path(), 3, "2");
    let third = fs::read_to_string(directory.path().join("node-3.toml")).unwrap();
    assert!(third.contains(r#""ottla.registry.listener" = "127.0.0.1:8084""#), "{third}");

    // The user's own value survives a restart.
    grown.must("config set --brokers min.insync.replicas=1");
    drop(grown);
    drop(dev(directory.path(), 3, "1"));
}
