//! A data directory and an object store that another binary wrote must open, and restore.

use std::{fs, path::Path};

use serde_json::json;

use crate::{
    cluster::{Cluster, Ports, current_binary, eventually, run_json},
    data::{check_contents, fixture_file, read_expected, unpack},
};

const LEVEL_4: &str = "metadata-version-4-tiered";
const RELEASE_0_3: &str = "9bbe448-tiered";

/// Writes the node's config for this directory, and returns the ports in it.
fn configure(dir: &Path) -> Ports {
    let ports = Ports::reserve();
    let Ports { kafka, cluster, http, .. } = ports;
    let common = fs::read_to_string(dir.join("common.properties")).expect("read the settings");
    let config = format!(
        "{common}listeners=PLAINTEXT://127.0.0.1:{kafka}\n\
         ottla.cluster.listener=127.0.0.1:{cluster}\nottla.http.listener=127.0.0.1:{http}\n\
         ottla.remote.url=file://{}\n",
        dir.join("bucket").display()
    );
    fs::write(dir.join("node.properties"), config).expect("write the config");
    ports
}

/// Starts the node, and checks the fixture's contents and that its deleted topic can return.
fn check(name: &str, dir: &Path, ports: Ports) {
    let cluster = Cluster::spawn(&current_binary(), dir, "server node.properties", ports);
    check_contents(&cluster, &read_expected(&fixture_file(name, "jsonl")));
    eventually(|| cluster.command("topic restore deleted"));
    fs::write(dir.join("input"), "new").expect("write the input");
    eventually(|| cluster.command("produce deleted --file input"));
    let values = ["deleted 1", "deleted 2", "deleted 3", "new"].map(|it| json!({ "value": it }));
    let consume = "consume deleted --from-beginning --until-end".to_owned();
    check_contents(&cluster, &[(consume, json!(values))]);
}

fn check_node_opens(name: &str) {
    let dir = unpack(name);
    assert!(!dir.path().join("data/events-0/00000000000000000010.log").exists(), "it is evicted");
    check(name, dir.path(), configure(dir.path()));
}

fn check_store_restores(name: &str) {
    let dir = unpack(name);
    fs::remove_dir_all(dir.path().join("data")).expect("remove the data directory");
    let ports = configure(dir.path());
    run_json(&current_binary(), dir.path(), "cluster restore --config node.properties")
        .expect("restore the cluster");
    check(name, dir.path(), ports);
}

#[test]
fn a_tiered_node_at_metadata_version_4_opens() {
    check_node_opens(LEVEL_4);
}

#[test]
fn a_store_of_metadata_version_4_restores() {
    check_store_restores(LEVEL_4);
}

#[test]
fn a_tiered_node_of_9bbe448_opens() {
    check_node_opens(RELEASE_0_3);
}

#[test]
fn a_store_of_9bbe448_restores() {
    check_store_restores(RELEASE_0_3);
}
