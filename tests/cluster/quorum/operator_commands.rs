//! The `cluster` and `quorum` commands against real processes.

#[expect(dead_code, reason = "the release tests use the rest")]
#[path = "../../release/cluster.rs"]
pub(crate) mod process;

use std::{io::ErrorKind, net::TcpListener, path::Path, process::Command, sync::Arc};

use serde_json::{Value, json};
use tempfile::TempDir;

use self::process::{Cluster, Ports, current_binary, eventually, run_json};

/// Runs `ottla` with only the given `OTTLA_*` variables. Returns the exit code and both outputs.
fn ottla(dir: &Path, variables: &[(&str, &str)], arguments: &str) -> (i32, String, String) {
    let mut command = Command::new(current_binary());
    command.env("OTTLA_PROFILE", "");
    command.env_remove("OTTLA_BOOTSTRAP").env_remove("OTTLA_HTTP").envs(variables.iter().copied());
    let output = command.args(arguments.split(' ')).current_dir(dir).output().unwrap();
    let text = |bytes| String::from_utf8(bytes).unwrap();
    (output.status.code().unwrap(), text(output.stdout), text(output.stderr))
}

/// The Kafka and HTTP addresses of a cluster's first node.
fn addresses(cluster: &Cluster) -> (String, String) {
    let ports = cluster.ports();
    (format!("127.0.0.1:{}", ports.kafka), format!("127.0.0.1:{}", ports.http))
}

#[test]
fn a_command_does_not_act_on_another_cluster_than_the_named_one() {
    let dirs = [(); 2].map(|()| TempDir::new().unwrap());
    let clusters = dirs.each_ref().map(|dir| Cluster::start(&current_binary(), dir.path(), 1));
    let [(kafka, http), (other_kafka, _)] = clusters.each_ref().map(addresses);
    let run = |variables: &[_], arguments: String| ottla(dirs[0].path(), variables, &arguments);
    let from_variable = [("OTTLA_HTTP", &*http)];

    for (variables, flag) in [(&from_variable[..], String::new()), (&[], format!(" -H {http}"))] {
        let transfer =
            |servers| run(variables, format!("-b {servers} quorum transfer-leader 1{flag}"));
        let (code, _, error) = transfer(&other_kafka);
        assert!(code == 2 && error.contains("belongs to a different cluster"), "{error}");
        let (code, _, error) = transfer(&kafka);
        assert_eq!(code, 0, "{error}");
    }
    // A flag overrides a variable.
    let variables = [("OTTLA_BOOTSTRAP", &*other_kafka)];
    assert_eq!(run(&variables, format!("cluster status -H {http}")).0, 0);
    assert_eq!(run(&from_variable, format!("topic list -b {other_kafka}")).0, 0);
}

#[test]
fn status_fails_without_a_quorum_and_recovery_lists_the_lost_partitions() {
    let dir = TempDir::new().unwrap();
    let (dir, binary) = (dir.path(), current_binary());
    let cluster = Cluster::start(&binary, dir, 3);
    let (_, http) = addresses(&cluster);
    cluster.must("topic create t --partitions 3 --replication-factor 1");
    let described = eventually(|| cluster.command("topic describe t"));
    let partitions = described[0][0]["partitions"].as_array().unwrap();
    let index_on = |node: u32| partitions.iter().position(|one| one["replicas"] == json!([node]));
    let ports = Arc::into_inner(cluster.stop()).unwrap();

    // The file names the registry's default port, which a concurrent test may use.
    let arguments = "server --config node-1.toml --any-service-port";
    let survivor = Cluster::spawn(&binary, dir, arguments, ports);
    let (status, error) = eventually(|| {
        let arguments = format!("cluster status -H {http} -o json --timeout 500ms");
        let (code, output, error) = ottla(dir, &[], &arguments);
        assert_eq!(code, 3, "{output}");
        if error.contains("quorum has no leader") { Ok((output, error)) } else { Err(error) }
    });
    assert!(error.contains("ottla quorum recover") && error.contains("next: "), "{error}");
    let status: Value = serde_json::from_str(&status).unwrap();
    assert_eq!((&status["leader"], &status["data"]["brokers"]), (&Value::Null, &json!(0)));
    assert_eq!(status["data"]["leaderless"], 3);
    let _ports = survivor.stop();

    let recovery = run_json(&binary, dir, "quorum recover --config node-1.toml --lost 3").unwrap();
    let on = |node| json!([{"topic": "t", "partition": index_on(node), "in_sync": [node], "out_of_sync": []}]);
    assert_eq!(recovery[0]["lost_partitions"], on(3));
    assert_eq!(recovery[0]["dependent_partitions"], on(2));
}

#[test]
fn dev_sends_nothing_to_the_process_that_has_taken_its_port() {
    for taken in 0..3 {
        let (dir, ports) = (TempDir::new().unwrap(), Ports::reserve());
        let Ports { kafka, cluster, http, .. } = ports;
        let other = TcpListener::bind(("127.0.0.1", http + taken)).unwrap();
        let arguments = format!(
            "dev --nodes 3 --dir . --kafka-port {kafka} --cluster-port {cluster} --http-port {http} \
             --registry-port 0"
        );
        let (code, _, error) = ottla(dir.path(), &[], &arguments);
        assert!(code == 1 && error.contains(&format!("node {} exited", taken + 1)), "{error}");
        other.set_nonblocking(true).unwrap();
        assert_eq!(other.accept().err().map(|error| error.kind()), Some(ErrorKind::WouldBlock));
    }
}

#[test]
fn a_second_dev_does_not_use_the_same_directory() {
    let dir = TempDir::new().unwrap();
    let _first = Cluster::start(&current_binary(), dir.path(), 1);
    let ports = Ports::reserve();
    let Ports { kafka, cluster, http, .. } = ports;
    let arguments = format!(
        "dev --nodes 3 --dir . --kafka-port {kafka} --cluster-port {cluster} --http-port {http}"
    );
    let (code, _, error) = ottla(dir.path(), &[], &arguments);
    assert!(code == 1 && error.contains("in use by another 'ottla dev'"), "{error}");
    assert!(!dir.path().join("node-2").exists());
}
