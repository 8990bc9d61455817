//! Data directories that another binary wrote must open with their contents intact.

use std::{
    env, fs,
    path::{Path, PathBuf},
    process::Command,
};

use bytes::Bytes;
use kafka_protocol::messages::{
    InitProducerIdRequest, ProduceRequest, TopicName,
    produce_request::{PartitionProduceData, TopicProduceData},
};
use ottla_client::{Lane, Target};
use ottla_core::protocol::batch::Batch;
use ottla_metadata::features::{
    METADATA_VERSION, METADATA_VERSION_MAX, METADATA_VERSION_MIN, SUPPORTED,
};
use serde_json::{Value, json};
use tempfile::TempDir;

use crate::{
    cluster::{Cluster, block_on, current_binary, eventually, run_json},
    damage::{check_scrub_finds_nothing, level_4_files},
};

#[test]
fn one_node_of_e26cc3e_opens() {
    check_fixture("e26cc3e-1-node", 1, 2);
}

#[test]
fn three_nodes_of_e26cc3e_open() {
    check_fixture("e26cc3e-3-nodes", 3, 2);
}

#[test]
fn one_killed_node_of_e26cc3e_opens() {
    check_fixture("e26cc3e-killed-1-node", 1, 2);
}

#[test]
fn three_killed_nodes_of_e26cc3e_open() {
    check_fixture("e26cc3e-killed-3-nodes", 3, 2);
}

#[test]
fn one_node_at_metadata_version_3_opens() {
    check_fixture("metadata-version-3-1-node", 1, 3);
}

#[test]
fn one_node_of_01075c9_opens() {
    check_fixture("01075c9-1-node", 1, 3);
}

#[test]
fn three_nodes_of_01075c9_open() {
    check_fixture("01075c9-3-nodes", 3, 3);
}

#[test]
fn one_node_at_metadata_version_4_opens() {
    check_fixture("metadata-version-4-1-node", 1, 4);
}

#[test]
fn one_node_of_9bbe448_opens() {
    check_fixture("9bbe448-1-node", 1, 4);
}

#[test]
fn three_nodes_of_9bbe448_open() {
    check_fixture("9bbe448-3-nodes", 3, 4);
}

#[test]
fn one_node_of_9d890c8_opens() {
    check_fixture("9d890c8-1-node", 1, 5);
}

#[test]
fn three_nodes_of_9d890c8_open() {
    check_fixture("9d890c8-3-nodes", 3, 5);
}

#[test]
fn one_node_of_e21c2e3_opens() {
    check_fixture("e21c2e3-1-node", 1, 6);
}

#[test]
fn three_nodes_of_e21c2e3_open() {
    check_fixture("e21c2e3-3-nodes", 3, 6);
}

/// One principal wrote the fixture, so a rejection must report that it holds all of the budget's use.
#[test]
fn producers_and_groups_at_metadata_version_4_keep_their_owner() {
    let dir = unpack_fixture("metadata-version-4-1-node");
    let cluster = Cluster::start(&current_binary(), dir.path(), 1);
    let groups = [
        "application",
        "assigned",
        "copier",
        "static-classic",
        "static-consumer",
        "subscribed",
        "workers",
    ];
    let groups = json!([groups.map(|group| json!({ "group": group }))]);
    check_contents(&cluster, &[("group list".to_owned(), groups)]);
    fs::write(dir.path().join("input"), "new").unwrap();

    for (budget, request) in [
        ("producers", "produce idempotent --file input"),
        ("groups", "consume plain --group new --from-beginning --max-records 1"),
    ] {
        let key = format!("ottla.budget.{budget}.bytes");
        cluster.must(&format!("config set --brokers {key}=0"));
        let warning = eventually(|| {
            let error = cluster.command(request).err().ok_or("the request was admitted")?;
            let log = fs::read_to_string(dir.path().join("stderr.log")).unwrap();
            let is_warning = |line: &&str| line.contains("WARN") && line.contains(&key);
            log.lines().find(is_warning).map(str::to_owned).ok_or(error)
        });
        let field = |name| warning.split(' ').find_map(|word| word.strip_prefix(name));
        let used = field("used_bytes=").expect("the warning has the budget's use");
        assert_eq!(field("principal_bytes="), Some(used), "{warning}");
    }
}

/// `OTTLA_OTHER_BIN` is built from the same sources, but links the other RocksDB build.
#[test]
#[ignore = "needs OTTLA_OTHER_BIN"]
fn data_moves_between_rocksdb_builds() {
    let other = env::var_os("OTTLA_OTHER_BIN").expect("OTTLA_OTHER_BIN is not set");
    let binaries = [current_binary(), fs::canonicalize(other).expect("find OTTLA_OTHER_BIN")];
    let dir = TempDir::new().unwrap();
    let mut expected = Vec::new();

    // Each start flushes the previous write-ahead log to an SST file. From the fourth start on,
    // both builds have read the other's write-ahead log and SST files.
    for (round, binary) in binaries.iter().cycle().take(6).enumerate() {
        let cluster = Cluster::start(binary, dir.path(), 1);
        check_contents(&cluster, &expected);

        // The long value compresses well. RocksDB stores incompressible blocks uncompressed, which
        // would hide a codec that only one build supports.
        let (topic, key) = (format!("round-{round}"), "leader.replication.throttled.replicas");
        let value: Vec<_> = (0..200).map(|partition| format!("{partition}:1000000")).collect();
        let value = value.join(",");
        cluster.must(&format!("topic create {topic} --config {key}={value}"));
        fs::write(dir.path().join("input"), &topic).unwrap();
        cluster.must(&format!("produce {topic} --file input"));
        expected.extend([
            (
                format!("config get --topic {topic} {key}"),
                json!([[{ "key": key, "value": value }]]),
            ),
            (format!("consume {topic} --from-beginning --until-end"), json!([{ "value": topic }])),
        ]);
        check_contents(&cluster, &expected);
    }
    assert!(!files(&dir.path().join("node-1/quorum"), "sst").is_empty(), "no SST file was written");
}

/// Opens a fixture that was written at `metadata_version`, which migrates or upgrades it, and opens it
/// again.
fn check_fixture(name: &str, nodes: u16, metadata_version: i32) {
    let dir = unpack_fixture(name);
    let expected = read_expected(&fixture_file(name, "jsonl"));
    let last_batch = last_batch(&dir.path().join("node-1/idempotent-0"));

    let cluster = Cluster::start(&current_binary(), dir.path(), nodes);
    check_contents(&cluster, &expected);
    check_producer_state(&cluster, &last_batch);
    if metadata_version == METADATA_VERSION_MIN {
        assert_eq!(feature_level(&cluster, METADATA_VERSION), metadata_version, "no way back");
        // A node is outdated until its new registration is committed.
        let upgrade = format!("feature upgrade {METADATA_VERSION}={METADATA_VERSION_MAX}");
        eventually(|| cluster.command(&upgrade));
    }
    eventually(|| cluster.command("topic pin zstd"));
    check_scrub_finds_nothing(&cluster, nodes);
    drop(cluster);
    for node in 1..=nodes {
        let dir = dir.path().join(format!("node-{node}"));
        assert!(!level_4_files(&dir).is_empty(), "node {node} has not converted its logs");
        assert_eq!(fs::read(dir.join("quorum/synced")).expect("read the position").len(), 64);
    }

    // This start reads what the current build wrote on top of the release's files.
    let cluster = Cluster::start(&current_binary(), dir.path(), nodes);
    check_contents(&cluster, &expected);
    check_producer_state(&cluster, &last_batch);
    for feature in SUPPORTED {
        assert_eq!(feature_level(&cluster, feature.name), feature.max, "{}", feature.name);
    }
    check_contents(&cluster, &[("topic pins zstd".to_owned(), json!([[{ "topic": "zstd" }]]))]);
    fs::write(dir.path().join("input"), "new").expect("write the input");
    cluster.must("produce idempotent --file input");
    let end = last_batch.last_offset().0 + 1;
    let consume = format!("consume idempotent --offset {end} --until-end");
    check_contents(&cluster, &[(consume, json!([{ "offset": end, "value": "new" }]))]);
    check_scrub_finds_nothing(&cluster, nodes);
}

pub(crate) fn feature_level(cluster: &Cluster, name: &str) -> Value {
    let output = eventually(|| cluster.command("feature list"));
    let mut features = output[0].as_array().expect("a list of features").iter();
    let feature = features.find(|feature| feature["feature"] == name);
    feature.expect("the feature")["level"].clone()
}

pub(crate) fn fixture_file(name: &str, extension: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join(format!("tests/release/fixtures/{name}.{extension}"))
}

pub(crate) fn unpack(name: &str) -> TempDir {
    let archive = fixture_file(name, "tar.gz");
    let dir = TempDir::new().expect("create a directory");
    let status = Command::new("tar").arg("-xzf").arg(&archive).current_dir(&dir).status();
    assert!(status.expect("run tar").success(), "cannot unpack {}", archive.display());
    dir
}

/// Unpacks a fixture and creates a CA for its cluster. `ottla dev` issues the node certificates.
pub(crate) fn unpack_fixture(name: &str) -> TempDir {
    let dir = unpack(name);
    let id = fs::read_to_string(dir.path().join("cluster-id")).expect("read the cluster ID");
    let create_ca = format!("cert ca --dir certificates --cluster {id}");
    run_json(&current_binary(), dir.path(), &create_ca).expect("create a CA");
    dir
}

/// Reads pairs of a command and the JSON documents that it must print.
pub(crate) fn read_expected(path: &Path) -> Vec<(String, Value)> {
    let text = fs::read_to_string(path).expect("read the expected contents");
    let parse = |line| {
        let mut entry: Value = serde_json::from_str(line).expect("a line of JSON");
        (entry["command"].as_str().expect("a command").to_owned(), entry["output"].take())
    };
    text.lines().map(parse).collect()
}

/// Polls, because leaders and high watermarks may still be recovering after a start.
pub(crate) fn check_contents(cluster: &Cluster, expected: &[(String, Value)]) {
    for (command, expected) in expected {
        eventually(|| {
            let actual = Value::from(cluster.command(command)?);
            if is_match(&actual, expected) {
                return Ok(());
            }
            Err(format!("`ottla {command}` printed\n{actual}\nbut must print\n{expected}"))
        });
    }
}

/// Equality, except that objects in `actual` may have additional fields.
fn is_match(actual: &Value, expected: &Value) -> bool {
    match (actual, expected) {
        (Value::Object(actual), Value::Object(expected)) => expected
            .iter()
            .all(|(key, expected)| actual.get(key).is_some_and(|value| is_match(value, expected))),
        (Value::Array(actual), Value::Array(expected)) => {
            actual.len() == expected.len()
                && actual.iter().zip(expected).all(|(value, expected)| is_match(value, expected))
        }
        // jq, which writes the expected contents, drops the fraction of 1.0.
        (Value::Number(actual), _) if actual.is_f64() => actual.as_f64() == expected.as_f64(),
        _ => actual == expected,
    }
}

/// Resends `batch` as its producer would after a lost response. The broker must return the original
/// offset, and must not assign the producer's ID again.
fn check_producer_state(cluster: &Cluster, batch: &Batch) {
    let header = batch.header();
    assert!(header.producer_id.0 >= 0, "the batch is not from an idempotent producer");
    // Reset the fields that the broker assigns: base offset and leader epoch. The CRC excludes them.
    let mut records = batch.bytes().to_vec();
    records[..8].fill(0);
    records[12..16].fill(0xff);
    let data = PartitionProduceData::default().with_records(Some(records.into()));

    let resend = async || {
        let client = cluster.client();
        let topic = client.topic("idempotent").await?;
        let leader = Target::Node(topic.partitions[0].leader);
        let topic = TopicProduceData::default()
            .with_name(TopicName("idempotent".into()))
            .with_topic_id(topic.id.0)
            .with_partition_data(vec![data.clone()]);
        let request = ProduceRequest::default().with_acks(-1).with_timeout_ms(30_000);
        client.call(leader, Lane::GENERAL, &request.with_topic_data(vec![topic])).await
    };
    let offset = eventually(|| {
        let response = block_on(resend()).map_err(|error| error.to_string())?;
        let partition = &response.responses[0].partition_responses[0];
        match partition.error_code {
            0 => Ok(partition.base_offset),
            code => Err(format!("the duplicate batch was rejected with error {code}")),
        }
    });
    assert_eq!(offset, header.base_offset.0, "the duplicate batch was appended again");

    let request = InitProducerIdRequest::default().with_transactional_id(None);
    let init = async || cluster.client().call(Target::Any, Lane::GENERAL, &request).await;
    let new_id = eventually(|| {
        let response = block_on(init()).map_err(|error| error.to_string())?;
        match response.error_code {
            0 => Ok(response.producer_id.0),
            code => Err(format!("InitProducerId failed with error {code}")),
        }
    });
    assert!(new_id > header.producer_id.0, "producer ID {new_id} may already be in use");
}

fn last_batch(partition: &Path) -> Batch {
    let mut last = None;
    for segment in files(partition, "log") {
        let mut bytes = Bytes::from(fs::read(segment).expect("read a segment"));
        while !bytes.is_empty() {
            last = Some(Batch::split_from(&mut bytes).expect("a valid batch"));
        }
    }
    last.expect("a partition with records")
}

/// The files in `dir` with this extension, sorted by name.
fn files(dir: &Path, extension: &str) -> Vec<PathBuf> {
    let entries = fs::read_dir(dir).expect("list a directory");
    let mut paths: Vec<_> = entries.map(|entry| entry.expect("read an entry").path()).collect();
    paths.retain(|path| path.extension().is_some_and(|found| found == extension));
    paths.sort();
    paths
}
