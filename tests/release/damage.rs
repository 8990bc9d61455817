//! Checks that a release's data is not taken for damaged, and that the release can still open it.
//! Also checks the repair that replaces a node's process.

use std::{collections::BTreeSet, fs, path::Path};

use crate::cluster::{Cluster, Ports, current_binary, eventually};

const DAMAGE_METRICS: [&str; 8] = [
    "ottla_conflicting_replicas",
    "ottla_damaged_replicas",
    "ottla_log_damaged_ranges_total",
    "ottla_log_quarantined_bytes",
    "ottla_log_rebuilt_files_total",
    "ottla_lost_tail_replicas",
    "ottla_metadata_store_damaged",
    "ottla_metadata_store_repairs_total",
];

/// The prefixes of the files that a node may write below metadata level 4, without leading digits.
const RELEASED_FILES: [&str; 26] = [
    ".index",
    ".kafka_cleanshutdown",
    ".lock",
    ".log",
    ".snapshot",
    ".sst",
    ".timeindex",
    ".txnindex",
    "CURRENT",
    "IDENTITY",
    "LOCK",
    "LOG",
    "MANIFEST-",
    "OPTIONS-",
    "cleaner-offset-checkpoint",
    "leader-epoch-checkpoint",
    "log-start-offset-checkpoint",
    "meta.properties",
    "ottla-journal.",
    "ottla-log-directory",
    "ottla-mirror",
    "ottla-owner.",
    "partition.metadata",
    "recovery-point-offset-checkpoint",
    "replication-offset-checkpoint",
    "synced",
];

/// The value of each metric. Of several series, one that is not 0 is preferred.
fn metrics<const N: usize>(cluster: &Cluster, node: u16, names: [&str; N]) -> [String; N] {
    let (_, text) = eventually(|| cluster.http(node, "GET /metrics", ""));
    names.map(|name| {
        let lines = text.lines().filter(|line| line.split([' ', '{']).next() == Some(name));
        let value = lines.filter_map(|line| line.rsplit(' ').next()).max();
        value.unwrap_or_else(|| panic!("node {node} has no metric {name}")).to_owned()
    })
}

/// Has every node scrub all its logs, and asserts that none has found damage since it started.
pub(crate) fn check_scrub_finds_nothing(cluster: &Cluster, nodes: u16) {
    let completed = |node| metrics(cluster, node, ["ottla_log_scrub_completed_timestamp_seconds"]);
    eventually(|| cluster.command("config set --brokers ottla.log.scrub.interval.ms=100"));
    let mut times = vec![BTreeSet::new(); nodes.into()];
    eventually(|| {
        for (node, times) in (1..).zip(&mut times) {
            times.insert(completed(node));
        }
        // The first three may be 0, the stored time, and the end of a partial pass.
        let is_done = times.iter().all(|times| times.len() > 3);
        is_done.then_some(()).ok_or_else(|| format!("the scrub does not complete: {times:?}"))
    });
    eventually(|| cluster.command("config unset --brokers ottla.log.scrub.interval.ms"));
    for node in 1..=nodes {
        for (name, value) in DAMAGE_METRICS.iter().zip(metrics(cluster, node, DAMAGE_METRICS)) {
            assert_eq!(value, "0", "{name} of node {node}");
        }
    }
}

/// The names of the files and directories below `dir` that no release before metadata level 4 writes.
pub(crate) fn level_4_files(dir: &Path) -> BTreeSet<String> {
    let mut found = BTreeSet::new();
    for entry in fs::read_dir(dir).expect("list a directory") {
        let entry = entry.expect("read an entry");
        let name = entry.file_name().into_string().expect("a UTF-8 name");
        // It holds no data, and both releases ignore a directory that is not named like a log.
        if name == "ottla-ballast" {
            continue;
        }
        let kind = name.trim_start_matches(|it: char| it.is_ascii_digit());
        if entry.path().is_dir() {
            found.extend(level_4_files(&entry.path()));
            let is_log = name.ends_with("-delete")
                || name.rsplit_once('-').is_some_and(|(_, index)| index.parse::<u32>().is_ok());
            if !is_log && name != "quorum" {
                found.insert(name);
            }
        } else if !RELEASED_FILES.iter().any(|prefix| kind.starts_with(prefix)) {
            found.insert(name);
        }
    }
    found
}

/// Needs real processes, and `ottla dev` does not restart its nodes.
#[test]
fn a_running_node_repairs_its_metadata_store_without_a_supervisor() {
    let (directory, ports) = (tempfile::tempdir().unwrap(), Ports::reserve());
    let arguments = format!(
        "dev --nodes 3 --dir . --kafka-port {} --cluster-port {} --http-port {} \
         --override ottla.log.scrub.interval.ms=100",
        ports.kafka, ports.cluster, ports.http
    );
    let mut cluster = Cluster::spawn(&current_binary(), directory.path(), &arguments, ports);
    cluster.wait_until_ready();
    for repairs in 1..=2 {
        fs::write(directory.path().join("node-3/quorum/CURRENT"), "damaged").unwrap();
        eventually(|| {
            let log = fs::read_to_string(directory.path().join("node-3.log")).unwrap();
            assert!(!log.contains("; exiting"), "{log}");
            let is_repaired = log.matches("replaced the metadata store").count() == repairs;
            let is_ready = log.matches("ready node_id=3").count() > repairs;
            (is_repaired && is_ready).then_some(()).ok_or(log)
        });
        eventually(|| cluster.command(&format!("topic create t{repairs} --replication-factor 3")));
    }
}
