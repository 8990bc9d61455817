//! Released fields of JSON output must still be printed.
//!
//! An entry is a command or an HTTP route, and the path of a field: `topic list: [].id`.

use std::{fs, path::Path};

use serde_json::Value;
use tempfile::TempDir;

use crate::{
    cluster::{Cluster, Ports, eventually, run_json},
    snapshot::{Snapshot, binary},
};

pub(crate) struct Fields(pub(crate) Snapshot);

impl Fields {
    fn insert(&mut self, source: &str, path: &str, value: &Value) {
        match value {
            Value::Object(fields) => {
                for (name, value) in fields {
                    let path = format!("{path}.{name}");
                    self.0.insert(format!("{source}: {path}"));
                    self.insert(source, &path, value);
                }
            }
            Value::Array(items) => {
                items.iter().for_each(|item| self.insert(source, &format!("{path}[]"), item));
            }
            _ => {}
        }
    }

    /// Polls `output` until it has shown every released field of `source`. Some fields appear only
    /// after metadata has propagated.
    pub(crate) fn collect(
        &mut self,
        source: &str,
        output: impl Fn() -> Result<Vec<Value>, String>,
    ) -> Vec<Value> {
        // A repeated change may fail, and its error must not hide the missing fields.
        let mut missing = String::new();
        eventually(|| {
            let documents = output().map_err(|error| format!("{error}\n{missing}"))?;
            for document in &documents {
                self.insert(source, "", document);
            }
            self.0.check(&format!("{source}: ")).inspect_err(|error| missing.clone_from(error))?;
            Ok(documents)
        })
    }

    fn command(&mut self, cluster: &Cluster, command: &str, arguments: &str) {
        self.collect(command, || cluster.command(&format!("{command} {arguments}")));
    }

    fn offline_command(&mut self, dir: &Path, command: &str, arguments: &str) {
        self.collect(command, || run_json(&binary(), dir, &format!("{command} {arguments}")));
    }

    fn http(&mut self, cluster: &Cluster, route: &str, body: &str, status: u16) {
        self.collect(&format!("{route} {status}"), || match cluster.http(1, route, body)? {
            (actual, body) if actual == status => {
                Ok(vec![serde_json::from_str(&body).expect("a JSON response")])
            }
            (actual, body) => Err(format!("{route} returned {actual}, not {status}: {body}")),
        });
    }
}

#[test]
fn json_fields_are_printed() {
    let mut fields = Fields(Snapshot::load("json-fields.txt"));
    let dir = TempDir::new().unwrap();
    let dir = dir.path();
    fs::write(dir.join("input"), "key:a value of some length\n".repeat(2_000)).unwrap();

    let cluster = Cluster::start(&binary(), dir, 3);
    reassignments(&mut fields, &cluster);
    topics_and_groups(&mut fields, &cluster);
    nodes_and_quorum(&mut fields, &cluster);
    // `quorum recover` probes the seeds, so no other test may take their ports.
    let _ports = cluster.stop();

    fields.offline_command(dir, "log dump", "node-1/events-0 --records");
    fields.offline_command(dir, "log verify", "node-1/events-0");
    fields.offline_command(dir, "log verify --cluster", "--dir node-1 --dir node-2 --dir node-3");
    fields.offline_command(dir, "quorum recover", "--config node-1.toml");
    fields.offline_command(dir, "config explain", "retention.ms");
    fields.offline_command(dir, "cert ca", "--dir ca");
    fields.offline_command(dir, "cert node", "--ca ca --node 1");
    fields.offline_command(dir, "cert request", "--node 1 --dir request");
    fields.offline_command(dir, "cert show", "ca/node-1");
    bootstrap(&mut fields);
    fields.0.finish();
}

/// Runs first: a node can only be drained while no topic has three replicas.
fn reassignments(fields: &mut Fields, cluster: &Cluster) {
    cluster.must("config set --brokers ottla.balancer.enable=false");
    cluster
        .must("topic create moved --partitions 3 --replication-factor 1 -c min.insync.replicas=1");
    for partition in 0..3 {
        cluster.must(&format!("produce moved -p {partition} --file input --batch-bytes 4096"));
    }
    let node =
        cluster.must("topic describe moved")[0][0]["partitions"][0]["replicas"][0].to_string();
    fields.command(cluster, "node decommission --plan", &node);
    fields.command(cluster, "node decommission", &node);
    cluster.must(&format!("config unset --broker {node} ottla.broker.drain"));
    fields.command(cluster, "topic reassign --plan", "");
    // The throttle keeps the reassignment in progress until it is cancelled.
    fields.command(cluster, "topic reassign --execute", "--throttle 1");
    fields.command(cluster, "topic reassign --verify", "");
    fields.command(cluster, "topic reassign --cancel", "");
    fields.command(cluster, "topic delete", "moved");
}

fn topics_and_groups(fields: &mut Fields, cluster: &Cluster) {
    fields.command(cluster, "topic create", "events --config retention.ms=-1");
    fields.command(cluster, "produce", "events --file input --key-separator : --header a=b");
    fields.command(cluster, "consume", "events --from-beginning --max-records 1");
    fields.command(cluster, "topic list", "");
    fields.command(cluster, "topic describe", "events");
    fields.command(cluster, "config get", "--topic events");
    fields.command(cluster, "group reset-offsets", "readers -t events --to-earliest --execute");
    fields.command(cluster, "group list", "");
    fields.command(cluster, "group describe", "readers");
    fields.command(cluster, "group delete", "readers");

    let broker = format!("--broker-pid {}", cluster.pid());
    let load = format!("{broker} --rate 200 --duration 500ms --warm-up 0ms");
    fields.command(cluster, "bench produce", &load);
    fields.command(cluster, "bench end-to-end", &load);
    fields.command(cluster, "bench consume", &format!("{broker} --topic events --max-records 100"));
}

fn nodes_and_quorum(fields: &mut Fields, cluster: &Cluster) {
    fields.command(cluster, "node list", "");
    fields.command(cluster, "node directories", "");
    fields.command(cluster, "node directories --replicas", "");
    let directories = cluster.must("node directories 1");
    let directory = directories[0][0]["directory"].as_str().expect("a log directory");
    fields.command(cluster, "node move-replica", &format!("1 events-0 --to {directory}"));
    fields.command(cluster, "cluster status", "");
    fields.command(cluster, "quorum describe", "");
    for route in ["/healthz", "/readyz", "/cluster", "/cluster/status", "/quorum"] {
        fields.http(cluster, &format!("GET {route}"), "", 200);
    }
    fields.http(cluster, "POST /cluster/bootstrap", r#"{"voters":[1]}"#, 409);
    fields.http(cluster, "POST /quorum/voters", r#"{"change":"add","node":9}"#, 409);
    fields.command(cluster, "quorum transfer-leader", "1");
    fields.command(cluster, "quorum remove-voter", "3");
    fields.command(cluster, "quorum add-voter", "3");
}

/// `ottla dev` bootstraps automatically, so this part uses `ottla server`.
fn bootstrap(fields: &mut Fields) {
    for over_http in [false, true] {
        let dir = TempDir::new().expect("create a directory");
        let ports = Ports::reserve();
        let Ports { kafka, cluster, http, .. } = ports;
        let config = format!(
            r#"
            "node.id" = 1
            "log.dirs" = "data"
            "listeners" = "PLAINTEXT://127.0.0.1:{kafka}"
            "ottla.cluster.listener" = "127.0.0.1:{cluster}"
            "ottla.http.listener" = "127.0.0.1:{http}"
            "#
        );
        fs::write(dir.path().join("node.toml"), config).expect("write the config");
        let mut node = Cluster::spawn(&binary(), dir.path(), "server --config node.toml", ports);
        fields.http(&node, "GET /readyz", "", 503);
        if over_http {
            fields.http(&node, "POST /cluster/bootstrap", r#"{"voters":[1]}"#, 200);
        } else {
            fields.command(&node, "cluster bootstrap", "--voters 1");
        }
        node.wait_until_ready();
    }
}
