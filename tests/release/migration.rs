//! The migration of data below metadata level 6, with a process for each node.

use std::{env, fs, path::Path};

use ottla_metadata::features::METADATA_VERSION_MAX;

use serde_json::{Value, json};
use tempfile::TempDir;

use crate::{
    cluster::{Cluster, Ports, current_binary, eventually, run},
    damage::level_4_files,
    data::{check_contents, feature_level, fixture_file, read_expected, unpack},
};

/// An unpacked fixture of three nodes.
struct Site {
    dir: TempDir,
    secret: String,
    expected: Vec<(String, Value)>,
}

impl Site {
    fn new(name: &str) -> Self {
        let dir = unpack(name);
        let id = fs::read_to_string(dir.path().join("cluster-id")).unwrap();
        let secret = run(&current_binary(), dir.path(), &format!("cert secret --cluster {id}"));
        let secret = String::from_utf8(secret.stdout).unwrap().trim().to_owned();
        Self { dir, secret, expected: read_expected(&fixture_file(name, "jsonl")) }
    }

    /// Writes a node's config file in a directory of its own, and returns that.
    fn configure(&self, node: u16, ports: &Ports, seeds: &[u16], settings: &str) -> Box<Path> {
        let home = self.dir.path().join(format!("home-{node}"));
        let seeds: Vec<_> = seeds.iter().map(|port| format!("127.0.0.1:{port}")).collect();
        let (seeds, secret, Ports { kafka, cluster, http, .. }) =
            (seeds.join(","), &self.secret, ports);
        let config = format!(
            "node.id={node}\nlog.dirs=../node-{node}\nlisteners=PLAINTEXT://127.0.0.1:{kafka}\n\
             ottla.cluster.listener=127.0.0.1:{cluster}\nottla.http.listener=127.0.0.1:{http}\n\
             ottla.seeds={seeds}\nottla.cluster.secret={secret}\n{settings}\n"
        );
        fs::create_dir_all(&home).unwrap();
        fs::write(home.join("node.properties"), config).unwrap();
        home.into()
    }

    fn start_as(
        &self,
        binary: &Path,
        node: u16,
        ports: Ports,
        seeds: &[u16],
        more: &str,
    ) -> Cluster {
        let home = self.configure(node, &ports, seeds, more);
        Cluster::spawn(binary, &home, "server --config node.properties", ports)
    }

    /// Starts nodes 1 to `N` on new ports, each with its extra settings.
    fn start<const N: usize>(&self, binary: &Path, settings: [&str; N]) -> [Cluster; N] {
        let ports = settings.map(|_| Ports::reserve());
        let seeds = ports.each_ref().map(|ports| ports.cluster);
        let mut nodes = (1..).zip(settings);
        ports.map(|ports| {
            let (node, settings) = nodes.next().unwrap();
            self.start_as(binary, node, ports, &seeds, settings)
        })
    }

    /// Starts node 3 beside running nodes.
    fn start_third(&self, binary: &Path, others: &[Cluster]) -> Cluster {
        let seeds: Vec<_> = others.iter().map(|node| node.ports().cluster).collect();
        self.start_as(binary, 3, Ports::reserve(), &seeds, "")
    }

    fn has_logged(&self, text: &str) -> bool {
        let log =
            |node| fs::read_to_string(self.dir.path().join(format!("home-{node}/stderr.log")));
        (1..=3).any(|node| log(node).is_ok_and(|log| log.contains(text)))
    }

    /// The fixture's commands that read records.
    fn reads(&self) -> Vec<(String, Value)> {
        let reads = self.expected.iter().filter(|(command, _)| command.starts_with("consume "));
        let reads: Vec<_> = reads.cloned().collect();
        assert!(!reads.is_empty());
        reads
    }

    fn check_migrated(&self, nodes: &[Cluster]) {
        nodes.iter().for_each(wait_until_ready);
        check_contents(&nodes[0], &self.reads());
        assert_eq!(feature_level(&nodes[0], "ottla.metadata.version"), METADATA_VERSION_MAX);
        let lagging = "topic describe --under-replicated-partitions".to_owned();
        check_contents(&nodes[0], &[(lagging, json!([[]]))]);
    }
}

fn wait_for_readiness(node: &Cluster, status: u16, text: &str) {
    eventually(|| match node.http(1, "GET /readyz", "")? {
        (found, body) if found == status && body.contains(text) => Ok(()),
        (found, body) => Err(format!("{found} {body}")),
    });
}

fn wait_until_ready(node: &Cluster) {
    wait_for_readiness(node, 200, "");
}

#[test]
fn a_majority_waits_for_the_last_node_and_converts_nothing_until_then() {
    let site = Site::new("01075c9-3-nodes");
    let waiting = site.start(&current_binary(), ["", ""]);
    for node in &waiting {
        wait_for_readiness(node, 503, "Start the nodes that do not respond: 3.");
    }
    drop(waiting);
    for node in ["node-1", "node-2"] {
        let dir = site.dir.path().join(node);
        assert_eq!(level_4_files(&dir), [].into());
        assert_eq!(fs::metadata(dir.join("quorum/synced")).map_or(16, |file| file.len()), 16);
        assert!(dir.join(".kafka_cleanshutdown").exists(), "the next start would recover {node}");
    }

    let mut nodes = Vec::from(site.start(&current_binary(), ["", ""]));
    nodes.push(site.start_third(&current_binary(), &nodes));
    site.check_migrated(&nodes);
}

#[test]
fn a_node_that_was_declared_absent_migrates_when_it_returns() {
    let site = Site::new("e26cc3e-3-nodes");
    let settings = ["ottla.migration.absent.nodes=3", ""];
    let mut nodes = Vec::from(site.start(&current_binary(), settings));
    nodes.iter().for_each(wait_until_ready);
    eventually(|| nodes[0].command("topic create meanwhile --replication-factor 2"));

    nodes.push(site.start_third(&current_binary(), &nodes));
    site.check_migrated(&nodes);
    nodes[2].must("topic describe meanwhile");
}

#[test]
fn kills_during_the_migration_lose_nothing() {
    let site = Site::new("e26cc3e-3-nodes");
    // A node may be past a step when it is killed, and then skips it at its next start.
    for step in ["starting the migration", "this node is the active controller", "opening logs"] {
        let nodes = site.start(&current_binary(), [""; 3]);
        eventually(|| site.has_logged(step).then_some(()).ok_or_else(|| step.to_owned()));
        nodes.into_iter().for_each(Cluster::kill);
    }
    site.check_migrated(&site.start(&current_binary(), [""; 3]));
}

#[test]
fn a_recovered_quorum_migrates_without_its_lost_nodes() {
    for name in ["e26cc3e", "01075c9", "9bbe448", "9d890c8", "e21c2e3"] {
        let site = Site::new(&format!("{name}-3-nodes"));
        let ports = Ports::reserve();
        let seeds = [ports.cluster];
        let home = site.configure(1, &ports, &seeds, "");
        let recover = "quorum recover --config node.properties --lost 2,3";
        let plan = run(&current_binary(), &home, recover);
        let plan = String::from_utf8([plan.stdout, plan.stderr].concat()).unwrap();
        let confirmation = plan.split_whitespace().find(|word| word.starts_with("lose-all-after-"));
        let confirmed = format!("{recover} --confirm {}", confirmation.expect(&plan));
        let output = run(&current_binary(), &home, &confirmed);
        assert!(output.status.success(), "{name}: {output:?}");

        let survivor = site.start_as(&current_binary(), 1, ports, &seeds, "");
        wait_until_ready(&survivor);
        // The nodes stopped in turn, so the survivor had left some of the ISRs.
        eventually(|| survivor.command("topic elect-leaders --all --unclean --execute"));
        check_contents(&survivor, &site.reads());
    }
}

#[test]
fn a_minority_of_the_voters_does_not_start_the_migration() {
    let site = Site::new("e26cc3e-3-nodes");
    let [node] = site.start(&current_binary(), ["ottla.migration.absent.nodes=2,3"]);
    wait_for_readiness(&node, 503, "needs a majority of the voters");
}

#[test]
#[ignore = "needs OTTLA_RELEASED_BIN"]
fn a_node_that_missed_level_6_catches_up_from_a_leader_of_the_last_release() {
    let released = env::var_os("OTTLA_RELEASED_BIN").expect("OTTLA_RELEASED_BIN is not set");
    let (site, released) = (Site::new("9d890c8-3-nodes"), fs::canonicalize(released).unwrap());
    let mut nodes = Vec::from(site.start(&released, [""; 3]));
    nodes.iter().for_each(wait_until_ready);
    drop(nodes.pop());
    eventually(|| nodes[0].command("feature upgrade ottla.metadata.version=6"));

    let late = site.start_third(&current_binary(), &nodes);
    wait_for_readiness(&late, 503, "start this node once with their release");
    drop(nodes.pop());
    let seeds = [nodes[0].ports().cluster, late.ports().cluster];
    let _second = site.start_as(&current_binary(), 2, Ports::reserve(), &seeds, "");
    wait_until_ready(&late);
    check_contents(&late, &site.reads());
}

#[test]
#[ignore = "needs OTTLA_RELEASED_BIN"]
fn a_rolling_upgrade_below_level_6_waits_and_can_go_back() {
    let released = env::var_os("OTTLA_RELEASED_BIN").expect("OTTLA_RELEASED_BIN is not set");
    let (site, released) = (Site::new("9d890c8-3-nodes"), fs::canonicalize(released).unwrap());
    let mut nodes = Vec::from(site.start(&released, [""; 3]));
    nodes.iter().for_each(wait_until_ready);

    drop(nodes.pop());
    let upgraded = site.start_third(&current_binary(), &nodes);
    wait_for_readiness(&upgraded, 503, "with an older release: 1 (");
    eventually(|| nodes[0].command("topic create meanwhile --replication-factor 2"));
    drop(upgraded);

    nodes.push(site.start_third(&released, &nodes));
    wait_until_ready(&nodes[2]);
    check_contents(&nodes[2], &site.reads());
    assert_eq!(feature_level(&nodes[2], "ottla.metadata.version"), 5);
}
