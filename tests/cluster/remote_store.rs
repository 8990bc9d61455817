//! A cluster's claim to its object store.

use std::{fs, path::Path, process::Stdio};

use ottla_metadata::Release;
use ottla_tiering::bucket::{Claim, ErrorKind, Status, Store};

use ottla_core::config::{NodeConfig, RemoteStoreConfig};
use tempfile::TempDir;
use tokio::{
    io::{AsyncBufReadExt as _, BufReader},
    net::TcpSocket,
    process::Command,
    time::timeout,
};

use crate::common::{LONG, Machine, TestCluster, TestNode, eventually};

const URL: &str = "ottla.remote.url";
pub(crate) const STORE_KEY: (&str, &str) =
    ("ottla.remote.encryption.key", "a key that protects nothing outside this test");
const TIERED: (&str, &str) = ("remote.storage.enable", "true");

fn url(directory: &Path) -> String {
    format!("file://{}", directory.display())
}

async fn wait_for(node: &TestNode, state: &str) -> Status {
    let status = || Some(node.node.remote()?.status()).filter(|status| status.label() == state);
    let status = eventually(state, status).await;
    assert_eq!(node.metric(&format!("ottla_remote_store_state{{state=\"{state}\"}}")), Some(1.0));
    status
}

async fn start_error(machine: &Machine, settings: &[(&str, &str)]) -> String {
    let started = TestCluster::try_standalone(Release::THIS, machine, settings).await;
    started.err().expect("the node started").to_string()
}

#[tokio::test]
async fn a_node_with_a_store_does_not_start_without_a_key() {
    let (directory, machine) = (TempDir::new().unwrap(), Machine::default());
    let bucket = url(directory.path());
    let (store, blank) = ((URL, bucket.as_str()), (STORE_KEY.0, ","));
    for settings in [&[store][..], &[store, blank]] {
        let started = TestCluster::try_standalone(Release::THIS, &machine, settings).await;
        let error = format!("{:?}", started.err().expect("the node started"));
        assert!(error.contains("requires ottla.remote.encryption.key"), "{error}");
    }
    assert_eq!(fs::read_dir(&directory).unwrap().count(), 0);
}

#[tokio::test]
async fn a_first_start_rejects_a_wrong_store_and_later_ones_serve_without_it() {
    let (directory, machine) = (TempDir::new().unwrap(), Machine::with_seed(1));
    let (bucket, missing) = (url(directory.path()), directory.path().join("missing"));
    assert!(
        start_error(&machine, &[(URL, &url(&missing)), STORE_KEY]).await.contains("does not exist")
    );
    assert_eq!(fs::read_dir(&directory).unwrap().count(), 0);

    let node = TestCluster::standalone(&machine, &[(URL, &bucket), STORE_KEY]).await;
    wait_for(&node, "ready").await;
    assert!(node.metric("ottla_remote_store_requests_total{operation=\"put\"}") > Some(0.0));
    node.create_topic_with("t", &[TIERED]).await;
    node.stop().await;

    let claim = || fs::read(directory.path().join("cluster.json")).unwrap();
    let before = claim();
    let foreign = start_error(&Machine::with_seed(1_000), &[(URL, &bucket), STORE_KEY]).await;
    assert!(foreign.contains("belongs to cluster"), "{foreign}");
    assert_eq!(claim(), before);
    assert!(start_error(&machine, &[]).await.contains("topic t has remote.storage.enable=true"));

    // Bound but not listening, so that it refuses connections.
    let closed = TcpSocket::new_v4().unwrap();
    closed.bind("127.0.0.1:0".parse().unwrap()).unwrap();
    let down = format!("s3://b?endpoint=http://{}", closed.local_addr().unwrap());
    let empty = TempDir::new().unwrap();
    for (url, state) in [(down, "unavailable"), (url(empty.path()), "rejected")] {
        let settings = [(URL, &*url), STORE_KEY, ("ottla.remote.credentials", "none")];
        let node = TestCluster::standalone(&machine, &settings).await;
        wait_for(&node, state).await;
        assert!(node.node.remote().unwrap().readable().is_err());
        node.assert_serves().await;
        node.stop().await;
    }
    assert_eq!(fs::read_dir(&empty).unwrap().count(), 0);
}

#[tokio::test]
async fn a_cluster_without_tiered_topics_moves_to_another_store() {
    let (machine, stores) = (Machine::default(), [(); 2].map(|()| TempDir::new().unwrap()));
    for store in &stores {
        let node = TestCluster::standalone(&machine, &[(URL, &url(store.path())), STORE_KEY]).await;
        wait_for(&node, "ready").await;
        assert!(store.path().join("cluster.json").exists());
        node.stop().await;
    }
}

#[tokio::test]
async fn three_nodes_share_one_claim_until_a_restore_fences_them() {
    let (directory, cluster) = (TempDir::new().unwrap(), TestCluster::new(3));
    let (bucket, machines) = (url(directory.path()), [(); 3].map(|()| Machine::default()));
    let mut nodes = cluster.all(&machines, &[(URL, &bucket), STORE_KEY]).await;
    for node in &nodes {
        wait_for(node, "ready").await;
        assert_eq!(node.node.remote().unwrap().claimed().unwrap().generation, 1);
    }

    let settings = [("node.id", "1"), ("log.dirs", "unused"), (URL, &bucket)];
    let config = NodeConfig::from_settings(settings.map(|(a, b)| (a.into(), b.into())).into());
    let store = Store::from_config(&RemoteStoreConfig::resolve(config.unwrap().layers(&(), &())));
    let store = store.unwrap().unwrap().open().unwrap();
    let cluster_id = nodes[0].node.context().image().cluster_id().unwrap();
    Claim::take_over(&*store, cluster_id).await.unwrap();

    // A restart checks the claim immediately.
    nodes.pop().unwrap().stop().await;
    let node =
        cluster.start_with(3, &machines[2], &[1, 2], &[(URL, &bucket), STORE_KEY]).serves().await;
    assert!(wait_for(&node, "fenced").await.to_string().contains("replaced by a restore"));
    let remote = node.node.remote().unwrap();
    let deleted = remote.readable().unwrap().delete("cluster.json").await;
    assert_eq!(deleted.unwrap_err().kind, ErrorKind::Denied);
}

#[tokio::test]
async fn dev_has_a_directory_store_and_config_check_validates_the_url() {
    let directory = TempDir::new().unwrap();
    let ottla = |arguments: &str| {
        let mut command = Command::new(env!("CARGO_BIN_EXE_ottla"));
        command.args(arguments.split(' ')).current_dir(&directory).kill_on_drop(true);
        command
    };
    let ports = "--kafka-port 0 --cluster-port 0 --http-port 0 --registry-port 0";
    let mut dev = ottla(&format!("dev --tiered --dir data {ports}"));
    let mut dev = dev.stdout(Stdio::piped()).stderr(Stdio::null()).spawn().unwrap();
    let mut lines = BufReader::new(dev.stdout.take().unwrap()).lines();
    let ready = timeout(LONG, lines.next_line()).await.unwrap().unwrap().unwrap();
    assert!(ready.starts_with("ready"), "{ready}");
    let claim = directory.path().join("data/bucket/cluster.json");
    eventually("the claim", || claim.exists().then_some(())).await;
    dev.kill().await.unwrap();

    let file = "node.id=1\nlog.dirs=logs\nottla.remote.url=s3://b/p?regoin=r\n";
    fs::write(directory.path().join("node.properties"), file).unwrap();
    let checked = ottla("config check node.properties").output().await.unwrap();
    let text = String::from_utf8_lossy(&checked.stderr);
    assert!(!checked.status.success() && text.contains("unknown option 'regoin'"), "{text}");
}
