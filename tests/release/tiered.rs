//! A data directory and an object store that another binary wrote must open, and restore.

use std::{fs, path::Path};

use serde_json::{Value, json};

use crate::{
    cluster::{Cluster, Ports, current_binary, eventually, run_json},
    data::{check_contents, fixture_file, read_expected, unpack},
    routes::items,
};

const LEVEL_4: &str = "metadata-version-4-tiered";
const RELEASE_0_3: &str = "9bbe448-tiered";
/// Only a tail has the newest records of its topic `table` in the store.
const RELEASE_0_4: &str = "9d890c8-tiered";
/// Its heartbeat has a token.
const RELEASE_0_5: &str = "e21c2e3-tiered";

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
fn check(name: &str, dir: &Path, ports: Ports) -> Cluster {
    let cluster = Cluster::spawn(&current_binary(), dir, "server node.properties", ports);
    check_contents(&cluster, &read_expected(&fixture_file(name, "jsonl")));
    eventually(|| cluster.command("topic restore deleted"));
    fs::write(dir.join("input"), "new").expect("write the input");
    eventually(|| cluster.command("produce deleted --file input"));
    let values = ["deleted 1", "deleted 2", "deleted 3", "new"].map(|it| json!({ "value": it }));
    let consume = "consume deleted --from-beginning --until-end".to_owned();
    check_contents(&cluster, &[(consume, json!(values))]);
    cluster
}

/// What a restore would return.
fn plan_restore(dir: &Path) -> Result<Value, String> {
    let command = "cluster restore --config node.properties --dry-run";
    Ok(run_json(&current_binary(), dir, command)?.remove(0))
}

/// Writes to the fixture's compacted topic, and waits until the store has that record too.
fn check_copy_continues(cluster: &Cluster, dir: &Path) {
    let end_offset = || {
        let plan = plan_restore(dir)?;
        let table = items(&plan["topics"]).find(|topic| topic["topic"] == "table");
        let end_offset = table.and_then(|table| table["partitions"][0]["end_offset"].as_i64());
        end_offset.ok_or_else(|| format!("the store lacks the topic: {plan}"))
    };
    let before = eventually(end_offset);
    fs::write(dir.join("input"), "key-new:new").expect("write the input");
    cluster.must("produce table --key-separator : --file input");
    eventually(|| {
        let after = end_offset()?;
        (after == before + 1).then_some(()).ok_or(format!("the copy of {before} ends at {after}"))
    });
}

fn check_node_opens(name: &str) {
    let dir = unpack(name);
    assert!(!dir.path().join("data/events-0/00000000000000000010.log").exists(), "it is evicted");
    let cluster = check(name, dir.path(), configure(dir.path()));
    check_copy_continues(&cluster, dir.path());
}

fn check_store_restores(name: &str) {
    let dir = unpack(name);
    fs::remove_dir_all(dir.path().join("data")).expect("remove the data directory");
    let ports = configure(dir.path());
    let mut restore = "cluster restore --config node.properties".to_owned();
    // The backup has a user, and does not show whether the nodes required logins.
    let error = run_json(&current_binary(), dir.path(), &restore).expect_err("it was restored");
    assert!(error.contains("the cluster has had clients that logged in"), "{error}");
    let file = dir.path().join("node.properties");
    let config = fs::read_to_string(&file).expect("read the config");
    fs::write(file, config + "authorizer.class.name=none\n").expect("write the config");
    if [RELEASE_0_4, RELEASE_0_5].contains(&name) {
        // Without the token, the command would watch the fixture's heartbeat for seconds.
        let plan = plan_restore(dir.path()).expect("plan the restore");
        restore = format!("{restore} --force {}", plan["force_token"].as_str().expect("a token"));
    }
    run_json(&current_binary(), dir.path(), &restore).expect("restore the cluster");
    let cluster = check(name, dir.path(), ports);
    check_copy_continues(&cluster, dir.path());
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

#[test]
fn a_tiered_node_of_9d890c8_opens() {
    check_node_opens(RELEASE_0_4);
}

#[test]
fn a_store_of_9d890c8_restores() {
    check_store_restores(RELEASE_0_4);
}

#[test]
fn a_tiered_node_of_e21c2e3_opens() {
    check_node_opens(RELEASE_0_5);
}

/// A backup at that release's level has no record of the brokers' security settings.
#[test]
fn a_store_of_e21c2e3_with_acls_is_not_restored_without_an_authorizer() {
    const NEEDS_KEY: &str = "authorizer.class.name is not set, but the cluster has ACLs";
    let dir = unpack(RELEASE_0_5);
    let server = "server node.properties --override super.users=User:ANONYMOUS --override \
                  authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer";
    let cluster = Cluster::spawn(&current_binary(), dir.path(), server, configure(dir.path()));
    eventually(|| cluster.command("acl add alice --operation read --topic table"));
    eventually(|| {
        let warnings = plan_restore(dir.path())?["warnings"].to_string();
        warnings.contains(NEEDS_KEY).then_some(()).ok_or(warnings)
    });
    drop(cluster);
    fs::remove_dir_all(dir.path().join("data")).expect("remove the data directory");
    let restore = "cluster restore --config node.properties";
    let error = run_json(&current_binary(), dir.path(), restore).expect_err("it was restored");
    assert!(error.contains(NEEDS_KEY), "{error}");
}

#[test]
fn a_store_of_e21c2e3_restores() {
    check_store_restores(RELEASE_0_5);
}
