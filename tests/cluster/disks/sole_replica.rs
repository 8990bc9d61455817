//! What operators and disks do to the files of a single busy node, with a real process.

use std::{
    collections::BTreeSet,
    fs,
    os::unix::fs::symlink,
    path::{Path, PathBuf},
};

use kafka_protocol::{
    ResponseError,
    messages::{
        FetchRequest, TopicName,
        fetch_request::{FetchPartition, FetchTopic},
    },
};
use ottla_client::{Producer, ProducerConfig};
use tempfile::TempDir;
use tokio::net::TcpStream;

use crate::{
    common::{call, record},
    quorum::operator_commands::process::{
        Cluster, Ports, block_on, current_binary, eventually, run,
    },
};

const PARTITIONS: i32 = 16;
/// One record for each partition fits in a block, so every frame takes exactly one.
const BLOCK: usize = 4_096;
const SEGMENT: &str = "00000000000000000000.log";

/// A node with the log directories `a` and `b`.
struct Host {
    root: TempDir,
    /// The number of acknowledged records in each partition.
    rounds: u32,
    /// Each segment with a length beyond which only the journal has synced its records.
    synced: Vec<(PathBuf, u64)>,
}

fn value(partition: i32, round: u32) -> String {
    format!("record-{partition:02}-{round:090}")
}

fn values_in(bytes: &[u8]) -> BTreeSet<String> {
    let values = bytes.windows(100).filter(|window| window.starts_with(b"record-"));
    values.map(|value| String::from_utf8_lossy(value).into()).collect()
}

impl Host {
    fn busy() -> (Self, Cluster) {
        let mut host = Self { root: TempDir::new().unwrap(), rounds: 0, synced: Vec::new() };
        let node = host.start("a,b");
        node.must(&format!(
            "topic create t --partitions {} --config retention.ms=-1",
            PARTITIONS + 2
        ));
        host.write(&node);
        (host, node)
    }

    fn arguments(directories: &str, ports: &Ports) -> String {
        format!(
            "dev --dir . --kafka-port {} --cluster-port {} --http-port {} \
             --override log.dirs={directories} --override metadata.log.dir=metadata \
             --override log.flush.offset.checkpoint.interval.ms=3600000",
            ports.kafka, ports.cluster, ports.http
        )
    }

    fn start(&self, directories: &str) -> Cluster {
        let ports = Ports::reserve();
        let arguments = Self::arguments(directories, &ports);
        let mut node = Cluster::spawn(&current_binary(), self.root.path(), &arguments, ports);
        node.wait_until_ready();
        node
    }

    /// The first rounds may sync the segments, and the others go through the journal.
    fn write(&mut self, node: &Cluster) {
        self.write_rounds(node, 2);
        let segments = self.directories().into_iter().flat_map(|directory| {
            (0..PARTITIONS).map(move |at| directory.join(format!("t-{at}/{SEGMENT}")))
        });
        let with_length = |path: PathBuf| fs::metadata(&path).ok().map(|file| (path, file.len()));
        self.synced = segments.filter_map(with_length).collect();
        self.write_rounds(node, 8);
    }

    /// The last two partitions stay idle.
    fn write_rounds(&mut self, node: &Cluster, count: u32) {
        block_on(async {
            let producer = Producer::new(node.client(), ProducerConfig::default());
            for round in self.rounds..self.rounds + count {
                let mut receipts = Vec::new();
                for partition in 0..PARTITIONS {
                    let record = record("k", Some(value(partition, round).into()), 1);
                    receipts.push(producer.send("t", Some(partition), record).await.unwrap());
                }
                for receipt in receipts {
                    receipt.delivered().await.unwrap();
                }
            }
        });
        self.rounds += count;
    }

    /// Also drops the bytes that write buffers hold. A node uses those only above a rate of appends
    /// that a slow machine does not reach.
    fn kill(&self, node: Cluster) {
        node.kill();
        for (path, len_bytes) in &self.synced {
            fs::File::options().write(true).open(path).unwrap().set_len(*len_bytes).unwrap();
        }
    }

    /// The log directory with `t-0`, and the other one.
    fn directories(&self) -> [PathBuf; 2] {
        let mut both = ["a", "b"].map(|name| self.root.path().join(name));
        both.sort_by_key(|directory| !directory.join("t-0").exists());
        both
    }

    fn home(&self) -> PathBuf {
        self.directories()[0].clone()
    }

    /// The journal file with the newest record of `t-0`.
    fn journal(&self) -> PathBuf {
        let newest = value(0, self.rounds - 1);
        let files = [0, 1].map(|slot| self.home().join(format!("ottla-journal.{slot}")));
        let has_it =
            |file: &PathBuf| fs::read(file).is_ok_and(|it| values_in(&it).contains(&newest));
        files.into_iter().find(has_it).unwrap()
    }

    /// The records in these bytes of the journal that no segment has.
    fn only_in(&self, bytes: &[u8]) -> BTreeSet<String> {
        let segments = (0..PARTITIONS).map(|at| self.home().join(format!("t-{at}/{SEGMENT}")));
        let stored: Vec<u8> = segments.filter_map(|path| fs::read(path).ok()).flatten().collect();
        &values_in(bytes) - &values_in(&stored)
    }

    /// Exactly the partitions of `lost` must report damage, and all other records must be served.
    fn assert_loses(&self, node: &Cluster, lost: &BTreeSet<String>) {
        let expected: BTreeSet<i64> = lost.iter().map(|it| it[7..9].parse().unwrap()).collect();
        await_damage(node, &expected);
        for partition in expected {
            let accept = format!("topic accept-loss t --partition {partition} --execute");
            // A leaderless partition gets only its election from the first command.
            eventually(|| {
                let plan = node.command(&accept)?.remove(0);
                let log = &plan["replicas"][0]["log"];
                let is_damaged = log["damaged"].as_array().is_some_and(|it| !it.is_empty());
                assert!(!is_damaged || plan["executed"] == true, "{plan}");
                let is_accepted = !damaged(node)?.contains(&partition);
                is_accepted.then_some(()).ok_or(format!("t-{partition} is still damaged"))
            });
        }
        await_damage(node, &BTreeSet::new());
        let served = eventually(|| node.command("consume t --from-beginning --until-end"));
        let served: BTreeSet<_> = served.iter().map(|it| it["value"].as_str().unwrap()).collect();
        let all =
            (0..PARTITIONS).flat_map(|at| (0..self.rounds).map(move |round| value(at, round)));
        assert_eq!(all.filter(|it| !served.contains(&**it)).collect::<BTreeSet<_>>(), *lost);
    }

    fn verifies(&self, directory: &Path) -> bool {
        let verify = format!("log verify {}", directory.display());
        run(&current_binary(), self.root.path(), &verify).status.success()
    }
}

/// The partitions that `topic damage` lists.
fn damaged(node: &Cluster) -> Result<BTreeSet<i64>, String> {
    let report = node.command("topic damage t")?.remove(0);
    let rows = report["partitions"].as_array().unwrap().iter();
    Ok(rows.map(|row| row["partition"].as_i64().unwrap()).collect())
}

fn await_damage(node: &Cluster, expected: &BTreeSet<i64>) {
    eventually(|| {
        let found = damaged(node)?;
        (found == *expected).then_some(()).ok_or(format!("{found:?} instead of {expected:?}"))
    });
}

#[test]
fn a_partition_that_is_moved_after_a_crash_keeps_its_records() {
    let (host, node) = Host::busy();
    host.kill(node);
    let [from, to] = host.directories();
    fs::rename(from.join("t-0"), to.join("t-0")).unwrap();
    host.assert_loses(&host.start("a,b"), &BTreeSet::new());
}

#[test]
fn partitions_that_leave_their_journal_behind_are_reported() {
    let (host, node) = Host::busy();
    host.kill(node);
    let path = |directory: &str, at: i64| host.root.path().join(format!("{directory}/t-{at}"));
    let all = 0..i64::from(PARTITIONS) + 2;
    let moved = all.filter(|at| fs::rename(path("b", *at), path("a", *at)).is_ok()).collect();
    await_damage(&host.start("a"), &moved);
}

#[test]
fn a_journal_that_is_removed_under_a_running_node_costs_no_record() {
    let (mut host, node) = Host::busy();
    fs::remove_file(host.journal()).unwrap();
    host.write(&node);
    host.kill(node);
    host.assert_loses(&host.start("a,b"), &BTreeSet::new());
}

#[test]
fn a_flipped_bit_in_the_journal_costs_one_frame() {
    let (host, node) = Host::busy();
    host.kill(node);
    let (journal, hit) = (host.journal(), value(0, host.rounds - 5));
    let mut bytes = fs::read(&journal).unwrap();
    let frame = bytes.chunks_mut(BLOCK).find(|frame| values_in(frame).contains(&hit)).unwrap();
    let lost = host.only_in(frame);
    frame[30] ^= 1;
    fs::write(journal, bytes).unwrap();
    let node = host.start("a,b");
    let code = eventually(|| match block_on(fetch_committed(&node)) {
        code if code == ResponseError::NotLeaderOrFollower.code() => Err("no leader".to_owned()),
        code => Ok(code),
    });
    assert_eq!(code, ResponseError::KafkaStorageError.code(), "t-0 must not appear to be empty");
    host.assert_loses(&node, &lost);
    assert_eq!(block_on(fetch_committed(&node)), 0);
}

/// The error code of a `read_committed` fetch from the start of `t-0`.
async fn fetch_committed(node: &Cluster) -> i16 {
    let partition = FetchPartition::default().with_partition_max_bytes(1 << 20);
    let topic =
        FetchTopic::default().with_topic(TopicName("t".into())).with_partitions(vec![partition]);
    let request = FetchRequest::default().with_isolation_level(1).with_topics(vec![topic]);
    let mut stream = TcpStream::connect(("127.0.0.1", node.ports().kafka)).await.unwrap();
    call(&mut stream, &request, 12).await.responses[0].partitions[0].error_code
}

#[test]
fn a_truncated_journal_is_reported() {
    let (host, node) = Host::busy();
    host.kill(node);
    assert!(host.verifies(&host.home()));
    let journal = host.journal();
    let bytes = fs::read(&journal).unwrap();
    let lost = host.only_in(&bytes[3 * BLOCK..]);
    fs::write(journal, &bytes[..3 * BLOCK]).unwrap();
    assert!(!host.verifies(&host.home()));
    host.assert_loses(&host.start("a,b"), &lost);
}

#[test]
fn a_link_in_place_of_a_partition_stops_the_start_and_changes_nothing() {
    for is_crash in [false, true] {
        let (host, node) = Host::busy();
        if is_crash {
            host.kill(node);
        } else {
            drop(node);
        }
        let (home, elsewhere) = (host.home(), host.root.path().join("elsewhere"));
        let log = home.join("t-0");
        fs::rename(&log, &elsewhere).unwrap();
        symlink(host.root.path(), home.join("backup-1")).unwrap();
        for target in [&elsewhere, &host.root.path().join("unmounted")] {
            symlink(target, &log).unwrap();
            assert!(is_crash || !host.verifies(&home));
            let ports = Ports::reserve();
            let output = run(&current_binary(), host.root.path(), &Host::arguments("a,b", &ports));
            let error = String::from_utf8(output.stderr).unwrap();
            assert!(
                error.contains("t-0: a partition's directory must not be a symbolic link"),
                "{error}"
            );
            fs::remove_file(&log).unwrap();
        }
        fs::rename(&elsewhere, &log).unwrap();
        host.assert_loses(&host.start("a,b"), &BTreeSet::new());
    }
}
