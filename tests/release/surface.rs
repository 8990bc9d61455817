//! Released config keys, Kafka API versions, operator routes and metrics must exist.

use std::{fs, path::Path, process::Command, thread, time::Duration};

use kafka_protocol::messages::{ApiKey, ApiVersionsRequest};
use ottla_client::{Lane, Target};
use ottla_core::config::{Scope, definition};
use tempfile::TempDir;

use crate::{
    cluster::{Cluster, block_on, eventually},
    snapshot::{Snapshot, binary, is_recording},
};

#[test]
fn config_keys_are_defined() {
    Snapshot::check_each("config-keys.txt", |entry| {
        let (scope, key) = entry.split_once(' ').unwrap();
        let scope = match scope {
            "broker" => Scope::Broker,
            "topic" => Scope::Topic,
            "group" => Scope::Group,
            "client-metrics" => Scope::ClientMetrics,
            other => panic!("unknown scope {other}"),
        };
        definition(scope, key).is_some()
    });
}

/// An entry is an API and one of its versions.
#[test]
fn kafka_api_versions_are_advertised() {
    let dir = TempDir::new().unwrap();
    let cluster = Cluster::start(&binary(), dir.path(), 1);
    let request = ApiVersionsRequest::default()
        .with_client_software_name("release-test".into())
        .with_client_software_version("1".into());
    let response =
        block_on(async { cluster.client().call(Target::Any, Lane::GENERAL, &request).await });

    let mut snapshot = Snapshot::load("api-versions.txt");
    for api in response.unwrap().api_keys {
        let Ok(key) = ApiKey::try_from(api.api_key) else { continue };
        for version in api.min_version..=api.max_version {
            snapshot.insert(format!("{key:?} {version:02}"));
        }
    }
    snapshot.finish();
}

#[test]
fn http_routes_are_served() {
    let dir = TempDir::new().unwrap();
    let cluster = Cluster::start(&binary(), dir.path(), 1);
    // The body is a valid log level and invalid JSON, so no request changes anything.
    let is_served =
        |route: &str| !matches!(cluster.http(1, route, "info").unwrap(), (404 | 405, _));
    assert!(!is_served("GET /unknown") && !is_served("POST /healthz"));
    Snapshot::check_each("http-routes.txt", is_served);
}

/// An entry is a metric with its type, or a sample with one of its labels.
#[test]
fn metrics_are_exported() {
    let dir = TempDir::new().unwrap();
    let cluster = Cluster::start(&binary(), dir.path(), 3);
    fs::write(dir.path().join("input"), "one\ntwo\n").unwrap();
    // On a busy machine, a broker may be fenced for a moment.
    eventually(|| cluster.command("topic create events --partitions 3 --if-not-exists"));
    cluster.must("produce events --file input");
    eventually(|| cluster.command("group reset-offsets readers -t events --to-earliest --execute"));
    if is_recording() {
        // Nodes refresh the consumer lag every five seconds.
        thread::sleep(Duration::from_secs(10));
    }

    for (route, name) in [
        ("GET /metrics", "metrics.txt"),
        ("GET /metrics/detail", "metrics-detail.txt"),
        ("GET /metrics/kafka", "metrics-kafka.txt"),
    ] {
        let mut snapshot = Snapshot::load(name);
        eventually(|| {
            for node in 1..=3 {
                let (_, text) = cluster.http(node, route, "")?;
                for entry in metric_entries(&text) {
                    snapshot.insert(entry);
                }
            }
            snapshot.check("")
        });
        snapshot.finish();
    }
}

pub(crate) fn metric_entries(text: &str) -> Vec<String> {
    let mut entries = Vec::new();
    for line in text.lines() {
        if let Some(name_and_type) = line.strip_prefix("# TYPE ") {
            entries.push(name_and_type.to_owned());
        } else if let Some((name, labels)) = line.split_once('{').filter(|_| !line.starts_with('#'))
        {
            for (label, _) in labels.split("\",").filter_map(|pair| pair.split_once('=')) {
                entries.push(format!("{name} {{{label}}}"));
            }
        }
    }
    entries
}

#[test]
fn metric_names_are_in_the_binary() {
    check_metric_names(&binary(), "metric-names.txt");
}

/// Some metrics are only exported after a rare event, so this searches the binary for names.
pub(crate) fn check_metric_names(binary: &Path, snapshot: &str) {
    let output = Command::new("grep")
        .args(["--text", "--only-matching", "--extended-regexp", "(ottla|process)_[a-z_]+"])
        .arg(binary)
        .env("LC_ALL", "C")
        .output();
    let strings = String::from_utf8(output.expect("run grep").stdout).expect("ASCII");
    Snapshot::check_each(snapshot, |name| strings.contains(name));
}
