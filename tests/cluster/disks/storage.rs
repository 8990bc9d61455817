//! Log directories: Kafka's directories, the open file limit, and the placement of new logs.

use std::{
    collections::BTreeMap,
    fs,
    path::{Path, PathBuf},
    process::Stdio,
    sync::Arc,
};

use futures::future::join_all;
use ottla_client::{
    Client, ClientConfig, Consumer, ConsumerConfig, NewTopic, Partition, Producer, ProducerConfig,
    TcpConnect,
};
use ottla_log::Dir as _;
use rustix::io::Errno;
use tempfile::TempDir;
use tokio::{
    io::{AsyncBufReadExt as _, BufReader},
    process::{Child, Command},
    time::timeout,
};

use crate::common::{LONG, Machine, TestCluster, eventually, record};

const OTTLA: &str = env!("CARGO_BIN_EXE_ottla");
const ANY_PORTS: [&str; 6] = ["--kafka-port", "0", "--cluster-port", "0", "--http-port", "0"];
/// The files of a log directory of Kafka 4.4.0, with a shortened segment.
const KAFKA_FILES: [(&str, &str); 6] = [
    (
        "meta.properties",
        "#\n#Sat Dec 26 03:02:29 UTC 2026\nnode.id=1\ndirectory.id=ZWccURw3dGbl7-Hb8fHZOQ\n\
         version=1\ncluster.id=o987us19S5a_cHIa2f_F3w\n",
    ),
    ("cleaner-offset-checkpoint", ""),
    ("recovery-point-offset-checkpoint", "0\n1\norders 0 100\n"),
    (".kafka_cleanshutdown", "{\"version\":0,\"brokerEpoch\":12}"),
    ("orders-0/partition.metadata", "version: 0\ntopic_id: eAukAW36RzuxDn7JjQGCkg"),
    ("orders-0/00000000000000000000.log", "records"),
];

/// Every path below `root`, with the contents of the files.
fn tree(root: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let mut found = BTreeMap::new();
    for entry in fs::read_dir(root).unwrap() {
        let path = entry.unwrap().path();
        if path.is_dir() {
            found.extend(tree(&path));
        }
        found.insert(path.clone(), fs::read(path).unwrap_or_default());
    }
    found
}

fn topic(name: &str, partitions: i32, configs: &[(&str, &str)]) -> NewTopic {
    NewTopic {
        name: name.to_owned(),
        partitions: Some(partitions),
        replication_factor: Some(1),
        configs: configs.iter().map(|(name, value)| ((*name).into(), (*value).into())).collect(),
    }
}

#[tokio::test]
async fn a_kafka_directory_is_rejected_before_anything_is_written() {
    let settings = [
        "\"log.dirs\" = \"kafka\"",
        "\"log.dirs\" = \"new,kafka\"",
        "\"log.dirs\" = \"new\"\n\"metadata.log.dir\" = \"kafka\"",
    ];
    for files in [&KAFKA_FILES[..], &KAFKA_FILES[4..]] {
        let root = TempDir::new().unwrap();
        fs::create_dir_all(root.path().join("kafka/orders-0")).unwrap();
        for (name, content) in files {
            fs::write(root.path().join("kafka").join(name), content).unwrap();
        }
        let assert_rejected = async |arguments: &[&str]| {
            let before = tree(root.path());
            let mut command = Command::new(OTTLA);
            command.env("OTTLA_PROFILE", "");
            command.args(arguments).current_dir(&root).kill_on_drop(true);
            let output = timeout(LONG, command.output()).await.expect("it started").unwrap();
            let error = String::from_utf8_lossy(&output.stderr);
            assert_eq!(output.status.code(), Some(1), "{error}");
            assert!(error.contains("Apache Kafka") && error.contains("To migrate"), "{error}");
            assert_eq!(tree(root.path()), before);
        };
        for directories in settings {
            let config = format!(
                "\"node.id\" = 1\nlisteners = \"PLAINTEXT://127.0.0.1:0\"\n\
                 \"ottla.http.listener\" = \"127.0.0.1:0\"\n{directories}\n"
            );
            fs::write(root.path().join("node.toml"), config).unwrap();
            assert_rejected(&["server", "--config", "node.toml"]).await;
        }
        assert_rejected(&[&["dev", "--dir", "kafka"], &ANY_PORTS[..]].concat()).await;
    }
}

/// `ottla dev` as a process with an open file limit.
struct LimitedNode {
    process: Child,
    address: String,
    root: TempDir,
}

impl LimitedNode {
    async fn start(open_files_max: u32) -> Self {
        let root = TempDir::new().unwrap();
        let mut process = Command::new("sh")
            .args(["-c", &format!("ulimit -n {open_files_max} && exec \"$@\""), "sh"])
            .args([OTTLA, "dev", "--dir", "."])
            .args(ANY_PORTS)
            .current_dir(&root)
            .stdout(Stdio::piped())
            .stderr(fs::File::create(root.path().join("stderr")).unwrap())
            .kill_on_drop(true)
            .spawn()
            .unwrap();
        let mut lines = BufReader::new(process.stdout.take().unwrap()).lines();
        let ready = timeout(LONG, lines.next_line()).await.unwrap().unwrap().expect("it exited");
        let address = ready.strip_prefix("ready: bootstrap servers ").unwrap().to_owned();
        Self { process, address, root }
    }

    fn client(&self) -> Client {
        let bootstrap = vec![self.address.clone()];
        let config = ClientConfig { bootstrap, operation_timeout: LONG, ..Default::default() };
        Client::new(config, Arc::new(TcpConnect)).unwrap()
    }

    fn log(&self) -> String {
        fs::read_to_string(self.root.path().join("stderr")).unwrap()
    }
}

/// Writes each partition's index to that partition.
async fn produce_one_each(client: &Client, topic: &str, partitions: i32) {
    let config = ProducerConfig { delivery_timeout: LONG, ..ProducerConfig::default() };
    let producer = Producer::new(client.clone(), config);
    let mut receipts = Vec::new();
    for index in 0..partitions {
        let record = record("k", Some(index.to_string().into_bytes()), 1_000_000);
        receipts.push(producer.send(topic, Some(index), record).await.unwrap());
    }
    producer.flush().await;
    for receipt in receipts {
        receipt.delivered().await.unwrap();
    }
}

async fn assert_consumes_one_each(client: Client, topic: &str, partitions: i32) {
    let mut consumer = Consumer::new(client, ConsumerConfig::default());
    consumer.assign((0..partitions).map(|index| (Partition::new(topic, index), 0)));
    let mut values: Vec<i32> = Vec::new();
    while values.len() < partitions as usize {
        let fetched = consumer.poll(LONG).await.unwrap().expect("records are missing");
        for record in fetched.records().unwrap() {
            values.push(str::from_utf8(&record.value.unwrap()).unwrap().parse().unwrap());
        }
    }
    values.sort_unstable();
    assert_eq!(values, (0..partitions).collect::<Vec<_>>());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn consumers_read_more_partitions_than_the_node_may_open_files() {
    let mut node = LimitedNode::start(1_024).await;
    let client = node.client();
    let configs = [("retention.ms", "-1"), ("flush.messages", "1000")];
    client.create_topic(&topic("t", 1_200, &configs), false).await.unwrap();
    produce_one_each(&client, "t", 1_200).await;
    join_all((0..6).map(|_| assert_consumes_one_each(node.client(), "t", 1_200))).await;
    assert!(node.process.try_wait().unwrap().is_none(), "{}", node.log());
    assert!(!node.log().contains("out of file descriptors"), "{}", node.log());
}

#[cfg(target_os = "linux")]
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_without_any_free_descriptor_waits_and_loses_nothing() {
    use rustix::process::{Pid, Resource, Rlimit, prlimit};

    let node = LimitedNode::start(1_024).await;
    let client = node.client();
    let configs = [("retention.ms", "-1")];
    client.create_topic(&topic("old", 100, &configs), false).await.unwrap();
    produce_one_each(&client, "old", 100).await;
    let pid = Pid::from_raw(node.process.id().unwrap().cast_signed());
    let set_limit = |current| {
        let limit = Rlimit { current: Some(current), maximum: Some(1_024) };
        prlimit(pid, Resource::Nofile, limit).unwrap();
    };

    set_limit(3);
    // The metadata store, the logs and the listener all need descriptors for these.
    let create = async {
        client.create_topic(&topic("new", 4, &configs), false).await.unwrap();
        produce_one_each(&client, "new", 4).await;
    };
    let consume = assert_consumes_one_each(node.client(), "old", 100);
    let restore = async {
        for warning in ["out of file descriptors", "Too many open files"] {
            eventually(warning, || node.log().contains(warning).then_some(())).await;
        }
        set_limit(1_024);
    };
    tokio::join!(create, consume, restore);
    assert_consumes_one_each(client, "new", 4).await;
    assert!(!node.log().contains("offline"), "{}", node.log());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_starts_serves_and_restarts_while_every_open_fails_once() {
    let machine = Machine::with_two_directories();
    machine.first().set_descriptor_shortage(Errno::MFILE.raw_os_error(), 1);
    machine.second().set_descriptor_shortage(Errno::NFILE.raw_os_error(), 1);
    let node = TestCluster::standalone(&machine, &[]).await;
    let client = node.client();
    client.create_topic(&topic("t", 6, &[("retention.ms", "-1")]), false).await.unwrap();
    produce_one_each(&client, "t", 6).await;
    node.stop().await;

    let node = TestCluster::standalone(&machine, &[]).await;
    assert_consumes_one_each(node.client(), "t", 6).await;
    for directory in node.node.context().partitions.directories() {
        assert!(directory.was_clean() && directory.failure().is_none());
    }
    assert!(machine.first().descriptor_failures() > 0);
    assert!(machine.second().descriptor_failures() > 0);
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn new_partitions_are_spread_evenly_over_the_log_directories() {
    let machine = Machine::with_two_directories();
    let node = TestCluster::standalone(&machine, &[]).await;
    let counts = || {
        [machine.first(), machine.second()]
            .map(|dir| dir.list("").unwrap().iter().filter(|entry| entry.is_dir).count())
    };
    node.client().create_topic(&topic("a", 20, &[]), false).await.unwrap();
    assert_eq!(counts(), [10, 10]);
    // More than one batch of logs, after an uneven start.
    node.create_topic("b").await;
    node.client().create_topic(&topic("c", 129, &[]), false).await.unwrap();
    assert_eq!(counts(), [75, 75]);
    node.stop().await;
}

/// Starts a node, creates a topic with one record, and stops the node.
async fn add_topic(machine: &Machine, name: &str) {
    let node = TestCluster::standalone(machine, &[]).await;
    node.create_topic_with(name, &[("retention.ms", "-1")]).await;
    produce_one_each(&node.client(), name, 1).await;
    node.stop().await;
}

/// The logs with a lost tail after a start. None of them may lead.
async fn incomplete_logs(machine: &Machine) -> Vec<String> {
    let node = TestCluster::standalone(machine, &[]).await;
    let mut incomplete = Vec::new();
    for partition in node.node.context().partitions.all() {
        if partition.log().lost_tail().is_some() {
            assert_eq!(node.node.context().image().partition(partition.id()).unwrap().leader, None);
            incomplete.push(partition.log().name().to_owned());
        } else {
            assert_consumes_one_each(node.client(), partition.topic(), 1).await;
        }
    }
    node.stop().await;
    incomplete.sort();
    incomplete
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restored_directory_is_incomplete_but_one_restored_file_is_not() {
    let machine = Machine::with_two_directories();
    add_topic(&machine, "a").await;
    add_topic(&machine, "b").await;
    let backup = machine.first().backup();
    add_topic(&machine, "c").await;
    for file in ["ottla-copy.0.state", "ottla-copy.1.state", ".kafka_cleanshutdown"] {
        machine.first().restore(&backup, file);
        assert_eq!(incomplete_logs(&machine).await, [""; 0], "{file}");
    }
    machine.first().restore(&backup, "");
    for _ in 0..2 {
        assert_eq!(incomplete_logs(&machine).await, ["a-0", "c-0"]);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_removed_log_is_incomplete_but_one_moved_by_hand_is_not() {
    let machine = Machine::with_two_directories();
    add_topic(&machine, "a").await;
    add_topic(&machine, "b").await;
    machine.second().remove("b-0");
    for (from, to) in [(machine.first(), machine.second()), (machine.second(), machine.first())] {
        to.restore(&from.backup(), "a-0");
        from.remove("a-0");
        assert_eq!(incomplete_logs(&machine).await, ["b-0"]);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_removed_log_is_incomplete_although_a_disk_was_added() {
    let machine = Machine::default();
    add_topic(&machine, "a").await;
    add_topic(&machine, "b").await;
    machine.first().remove("b-0");
    assert_eq!(incomplete_logs(&machine.with_second_disk_replaced()).await, ["b-0"]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_damaged_meta_properties_is_rebuilt() {
    let machine = Machine::with_two_directories();
    add_topic(&machine, "a").await;
    let (file, before) = ("meta.properties", machine.first().backup());
    let text = str::from_utf8(before.content(file).unwrap()).unwrap();
    for key in ["cluster.id=", "node.id=", "directory.id="] {
        machine.first().corrupt(file, text.find(key).unwrap() + key.len(), 2);
        machine.second().remove(file);
        assert_eq!(incomplete_logs(&machine).await, [""; 0], "{key}");
        assert_eq!(machine.first().backup().content(file), before.content(file));
    }
}
