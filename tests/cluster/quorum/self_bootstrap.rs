//! Clusters that form from `ottla.cluster.secret` and `ottla.bootstrap.voters`.

use std::{fs, os::unix::fs::PermissionsExt as _, path::Path, process::Stdio};

use ottla_transport::cert;

use ottla_client::NewTopic;
use ottla_core::{
    base::{Clock as _, ClusterId, SystemClock},
    config::{ClusterSecret, ClusterSecrets},
};
use serde_json::Value;
use tempfile::TempDir;
use tokio::{
    process::{Child, Command},
    time::timeout,
};

use crate::common::{LONG, Machine, TestCluster, TestNode, eventually, record, voters};

const SECRET: &str = "ottla.cluster.secret";
const VOTERS: (&str, &str) = ("ottla.bootstrap.voters", "1,2,3");
const SEEDS: &[u32] = &[1, 2, 3];

fn new_secret(cluster_id: Option<ClusterId>) -> ClusterSecret {
    cert::new_secret(cluster_id, None).unwrap()
}

/// Starts nodes 1 to 3 together, and waits until they serve clients.
async fn start_three(
    cluster: &TestCluster,
    machines: &[Machine; 3],
    settings: &[(&str, &str)],
) -> Vec<TestNode> {
    let start = |(id, machine)| cluster.start_with(id, machine, SEEDS, settings);
    let started: Vec<_> = (1..).zip(machines).map(start).collect();
    let mut nodes = Vec::new();
    for node in started {
        nodes.push(node.serves().await);
    }
    nodes
}

async fn stop(nodes: Vec<TestNode>) {
    for node in nodes {
        node.stop().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_cluster_forms_once_the_last_voter_starts_and_other_nodes_join_it() {
    let (cluster, secret) = (TestCluster::new(4), new_secret(None));
    let text = secret.expose();
    let start = |id| cluster.start_with(id, &Machine::default(), SEEDS, &[(SECRET, &text), VOTERS]);
    let mut started = vec![start(4), start(2), start(1)];
    started[2].waits_for("other nodes do not respond").await;
    started.push(start(3));
    let mut nodes = Vec::new();
    for node in started {
        nodes.push(node.serves().await);
    }
    let description = nodes[0].describe().await;
    assert_eq!((voters(&description), description.replicas.len()), (vec![1, 2, 3], 4));
    for node in &nodes {
        assert_eq!(node.node.context().image().cluster_id(), Some(secret.cluster_id()));
        let expiry =
            node.metric(r#"ottla_certificate_expiry_timestamp_seconds{certificate="node"}"#);
        assert!(expiry.is_some_and(|seconds| seconds > 0.0));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_startup_topic_waits_for_its_brokers_without_blocking_the_start() {
    let (cluster, text) = (TestCluster::new(2), new_secret(None).expose());
    let settings =
        [(SECRET, &*text), (VOTERS.0, "1"), ("ottla.create.topics", "thin:2:1,wide:3:2")];
    let first = cluster.start_with(1, &Machine::default(), &[1], &settings).serves().await;
    let context = first.node.context();
    let partitions = |name: &str| context.image().topic_by_name(name).map(|it| it.partitions.len());
    assert_eq!((partitions("thin"), partitions("wide")), (Some(2), None));

    let _second = cluster.start_with(2, &Machine::default(), &[1], &settings[..1]).serves().await;
    assert_eq!(eventually("the replicated topic", || partitions("wide")).await, 3);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_wiped_coordinator_waits_for_the_existing_cluster_and_joins_it() {
    let (cluster, text) = (TestCluster::new(3), new_secret(None).expose());
    let settings = [(SECRET, &*text), VOTERS];
    let machines = [(); 3].map(|()| Machine::default());
    let nodes = start_three(&cluster, &machines, &settings).await;
    nodes[0].create_topic("kept").await;
    stop(nodes).await;

    let wiped = cluster.start_with(1, &Machine::default(), SEEDS, &settings);
    wiped.waits_for("other nodes do not respond").await;
    let second = cluster.start_with(2, &machines[1], SEEDS, &settings);
    let third = cluster.start_with(3, &machines[2], SEEDS, &settings);
    let nodes = [wiped.serves().await, second.serves().await, third.serves().await];
    let context = nodes[0].node.context();
    eventually("the old topic", || context.image().topic_by_name("kept").map(drop)).await;
    nodes[0].wait_for_voters(&[1, 2, 3]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_wrong_secret_is_reported_on_both_nodes_with_the_fingerprints() {
    let (cluster, right) = (TestCluster::new(2), new_secret(None));
    let wrong = new_secret(Some(right.cluster_id()));
    let nodes = [(1, &right), (2, &wrong)].map(|(id, secret)| {
        cluster.start_with(id, &Machine::default(), &[1, 2], &[(SECRET, &secret.expose())])
    });
    for node in &nodes {
        let text = node.waits_for("the nodes do not share a cluster secret").await;
        for secret in [&right, &wrong] {
            assert!(text.contains(&secret.fingerprint()), "{text}");
            assert!(!text.contains(secret.expose().rsplit('.').next().unwrap()), "{text}");
        }
    }
    let rejected = nodes[0].bootstrap(&[1, 2]).await.unwrap_err().to_string();
    assert!(rejected.contains("wrong cluster secret"), "{rejected}");
}

#[tokio::test(flavor = "multi_thread")]
async fn nodes_with_different_voter_lists_do_not_bootstrap() {
    let (cluster, text) = (TestCluster::new(2), new_secret(None).expose());
    let start = |id, list| {
        cluster.start_with(id, &Machine::default(), &[1, 2], &[(SECRET, &text), (VOTERS.0, list)])
    };
    let (first, second) = (start(1, "1"), start(2, "2"));
    first.waits_for("node 2 has ottla.bootstrap.voters=2").await;
    second.waits_for("node 1 has ottla.bootstrap.voters=1").await;
}

pub(super) fn ottla(directory: &Path, arguments: &str) -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_ottla"));
    command.current_dir(directory).env("OTTLA_PROFILE", "").env_remove("OTTLA_LOG");
    command.args(arguments.split(' ')).kill_on_drop(true);
    command
}

/// The exit code and the standard output.
pub(super) async fn run(directory: &Path, arguments: &str) -> (Option<i32>, String) {
    let output = timeout(LONG, ottla(directory, arguments).output()).await.unwrap().unwrap();
    (output.status.code(), String::from_utf8(output.stdout).unwrap())
}

#[tokio::test]
async fn the_command_generates_a_secret_and_exports_its_ca() {
    let directory = TempDir::new().unwrap();
    let (directory, file) = (directory.path(), directory.path().join("secret"));
    let (code, note) = run(directory, "cert secret --file secret").await;
    let text = fs::read_to_string(&file).unwrap();
    let cluster_id = text.parse::<ClusterSecrets>().unwrap().cluster_id().to_string();
    assert!(code == Some(0) && note.contains(&cluster_id) && !note.contains(text.trim()), "{note}");
    assert_eq!(file.metadata().unwrap().permissions().mode() & 0o777, 0o600);
    assert_ne!(run(directory, "cert secret --file secret").await.0, Some(0));
    assert_eq!(fs::read_to_string(&file).unwrap(), text);

    assert_eq!(run(directory, "cert ca --dir ca --secret-file secret").await.0, Some(0));
    let exported = cert::read_summaries(&directory.join("ca/ca.crt")).unwrap();
    assert_eq!(exported[0].cluster_id.as_ref(), Some(&cluster_id));

    let (_, next) = run(directory, &format!("cert secret --cluster {cluster_id}")).await;
    let both = format!("{text}{next}");
    assert_eq!(both.parse::<ClusterSecrets>().unwrap().as_slice().len(), 2);
    fs::write(&file, both).unwrap();
    assert_eq!(run(directory, "cert ca --dir other --secret-file secret").await.0, Some(2));
}

/// Starts `ottla server` as node `id` of a cluster whose only voter is node 1.
fn server(directory: &Path, id: u32, secret: &ClusterSecret, seed: &str) -> Child {
    let config = format!(
        "node.id = {id}\nlog.dirs = 'data-{id}'\nlisteners = 'PLAINTEXT://127.0.0.1:0'\n[ottla]\n\
         cluster.listener = '127.0.0.1:0'\nhttp.listener = ''\nlog.format = 'json'\n\
         cluster.secret = '{}'\nbootstrap.voters = [1]\nseeds = '{seed}'\n",
        secret.expose()
    );
    fs::write(directory.join(format!("{id}.toml")), config).unwrap();
    let log = fs::File::create(directory.join(format!("{id}.log"))).unwrap();
    let mut command = ottla(directory, &format!("server --config {id}.toml"));
    command.stdout(Stdio::null()).stderr(log).spawn().unwrap()
}

/// Waits for a line in the log of node `id`, and returns its fields.
async fn logged(directory: &Path, id: u32, part: &str) -> Value {
    let line: Value = eventually(part, || {
        let log = fs::read_to_string(directory.join(format!("{id}.log"))).unwrap();
        assert!(log.lines().all(|line| !line.starts_with("error")), "{log}");
        assert!(!log.contains("ottla1."), "node {id} has logged its secret");
        serde_json::from_str(log.lines().find(|line| line.contains(part))?).ok()
    })
    .await;
    line.get("fields").unwrap_or(&line).clone()
}

#[tokio::test]
async fn processes_form_a_cluster_and_both_sides_log_a_wrong_secret() {
    let directory = TempDir::new().unwrap();
    let (directory, secret) = (directory.path(), new_secret(None));
    let _first = server(directory, 1, &secret, "");
    let listening = logged(directory, 1, "listening for other nodes").await;
    let seed = listening["address"].as_str().unwrap();
    logged(directory, 1, &secret.fingerprint()).await;

    let _second = server(directory, 2, &secret, seed);
    logged(directory, 2, r#""message":"ready""#).await;
    let _stranger = server(directory, 3, &new_secret(None), seed);
    for id in [3, 1] {
        logged(directory, id, "wrong cluster secret").await;
    }
}

mod long {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    #[ignore = "slow"]
    async fn the_secret_rotates_in_two_rolling_restarts_while_writes_succeed() {
        let (cluster, old) = (TestCluster::new(4), new_secret(None));
        let (old, new) = (old.expose(), new_secret(Some(old.cluster_id())).expose());
        let machines = [(); 3].map(|()| Machine::default());
        let mut nodes = start_three(&cluster, &machines, &[(SECRET, &old), VOTERS]).await;
        let topic = NewTopic {
            name: "t".to_owned(),
            partitions: Some(1),
            replication_factor: Some(3),
            configs: std::iter::empty().collect(),
        };
        nodes[0].client().create_topic(&topic, false).await.unwrap();

        for secrets in [format!("{old},{new}"), new] {
            for (id, machine) in (1..).zip(&machines) {
                nodes.remove(0).stop().await;
                let write = record("key", Some(vec![1]), SystemClock.wall_ms());
                nodes[0].produce("t", [write]).await.remove(0).unwrap();
                let node = cluster.start_with(id, machine, SEEDS, &[(SECRET, &secrets), VOTERS]);
                nodes.push(node.serves().await);
            }
        }
        assert_eq!(nodes[2].consume("t").await.len(), 6);
        assert_eq!(voters(&nodes[2].describe().await), [1, 2, 3]);
        let outdated = cluster.start_with(4, &Machine::default(), SEEDS, &[(SECRET, &old)]);
        outdated.waits_for("wrong cluster secret").await;
    }

    #[tokio::test(flavor = "multi_thread")]
    #[ignore = "slow"]
    async fn a_wiped_majority_does_not_bootstrap_beside_the_survivor() {
        let (cluster, text) = (TestCluster::new(3), new_secret(None).expose());
        let settings = [(SECRET, &*text), VOTERS];
        let machines = [(); 3].map(|()| Machine::default());
        stop(start_three(&cluster, &machines, &settings).await).await;

        let wiped = [1, 2].map(|id| cluster.start_with(id, &Machine::default(), SEEDS, &settings));
        let survivor = cluster.start_with(3, &machines[2], SEEDS, &settings);
        for node in &wiped {
            node.waits_for("node 3 belongs to a cluster whose quorum has no leader").await;
        }
        survivor.waits_for("voters are running without their metadata").await;
    }

    #[tokio::test]
    #[ignore = "slow"]
    async fn three_processes_form_a_cluster_from_one_kraft_file() {
        let directory = TempDir::new().unwrap();
        let directory = directory.path();
        let sockets = [(); 3].map(|()| std::net::UdpSocket::bind("127.0.0.1:0").unwrap());
        let addresses = sockets.map(|socket| socket.local_addr().unwrap());
        let [one, two, three] = addresses;
        let file = format!(
            "process.roles=broker,controller\r\ncontroller.listener.names=CONTROLLER\r\n\
             controller.quorum.voters=1@{one},\\\r\n  2@{two},3@{three}\r\n\
             ottla.cluster.secret.file=secret\r\nottla.http.listener=\r\nottla.log.format=json\r\n"
        );
        fs::write(directory.join("server.properties"), file).unwrap();
        assert_eq!(run(directory, "cert secret --file secret").await.0, Some(0));
        let start = |(id, address): (u32, _)| {
            let log = fs::File::create(directory.join(format!("{id}.log"))).unwrap();
            ottla(directory, "server server.properties")
                .env("KAFKA_NODE_ID", id.to_string())
                .env("KAFKA_LOG_DIRS", format!("data-{id}"))
                .env("KAFKA_LISTENERS", format!("PLAINTEXT://127.0.0.1:0,CONTROLLER://{address}"))
                .stdout(log.try_clone().unwrap())
                .stderr(log)
                .spawn()
                .unwrap()
        };
        let _nodes: Vec<_> = (1..).zip(addresses).map(start).collect();
        let mut servers = String::new();
        for id in 1..=3 {
            servers = eventually("readiness", || {
                let log = fs::read_to_string(directory.join(format!("{id}.log"))).unwrap();
                let mut lines = log.lines();
                lines
                    .find_map(|line| line.strip_prefix("ready: bootstrap servers "))
                    .map(Into::into)
            })
            .await;
        }
        let create = format!("-b {servers} topic create t --replication-factor 3");
        assert_eq!(run(directory, &create).await.0, Some(0));
    }

    #[tokio::test(flavor = "multi_thread")]
    #[ignore = "slow"]
    async fn one_seed_name_can_stand_for_all_voters() {
        let (cluster, text) = (TestCluster::new(3), new_secret(None).expose());
        let port = |id| cluster.port(id).to_string().replace("127.0.0.1:", "");
        let seed = format!("{}-{}-{}.test:9192", port(1), port(2), port(3));
        let settings = [(SECRET, &*text), VOTERS, ("ottla.seeds", &*seed)];
        let nodes = start_three(&cluster, &[(); 3].map(|()| Machine::default()), &settings).await;
        assert_eq!(voters(&nodes[0].describe().await), [1, 2, 3]);
    }
}
