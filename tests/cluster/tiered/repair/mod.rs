//! The bucket and the replicas repair each other.

mod evicted;
mod tails;

use std::{fs, ops::Range, path::PathBuf};

use ottla_client::{NewTopic, Resource};
use ottla_core::base::{Offset, PartitionIndex};
use tempfile::TempDir;

use super::{count_files, log};
use crate::common::{Machine, TestCluster, TestNode, eventually, record};

const TIERED: &[(&str, &str)] = &[("remote.storage.enable", "true"), ("retention.ms", "-1")];
const COMPACT: &[(&str, &str)] = &[
    ("cleanup.policy", "compact"),
    ("delete.retention.ms", "0"),
    ("min.cleanable.dirty.ratio", "0"),
    ("segment.ms", "10000"),
];
const REPAIRS: &str = "ottla_log_repairs_total";
const UNREPAIRABLE: &str = "ottla_unrepairable_replicas";
const DAMAGED: &str = r#"ottla_remote_problem_partitions{problem="damaged"}"#;
const VERIFIED: &str = "ottla_remote_verified_bytes_total";
const ACCEPT_LOSS: &str = "topic accept-loss t --partition 0 --execute";

/// A directory store, and the settings of its nodes.
struct Store {
    directory: TempDir,
    url: String,
}

impl Store {
    fn new() -> Self {
        let directory = tempfile::tempdir().unwrap();
        Self { url: format!("file://{}", directory.path().display()), directory }
    }

    fn settings(&self) -> [(&str, &str); 8] {
        [
            ("ottla.remote.url", &self.url),
            ("ottla.remote.encryption.key", "a key that protects nothing outside this test"),
            ("ottla.remote.upload.interval.ms", "100"),
            ("ottla.remote.backup.interval.ms", "100"),
            ("remote.log.manager.task.interval.ms", "100"),
            ("ottla.log.scrub.interval.ms", "200"),
            ("log.cleaner.backoff.ms", "20"),
            ("ottla.balancer.enable", "false"),
        ]
    }

    /// A sole replica of `t`.
    async fn node(&self, configs: &[(&str, &str)]) -> (TestNode, Machine) {
        let machine = Machine::default();
        let node = TestCluster::standalone(&machine, &self.settings()).await;
        node.create_topic_with("t", configs).await;
        (node, machine)
    }

    fn partition(&self, node: &TestNode) -> PathBuf {
        self.directory.path().join(format!("topics/{}/0/0", log(node).topic_id()))
    }

    /// Waits until the manifest reaches the log's end.
    async fn has_everything(&self, node: &TestNode) {
        let (path, end) = (self.partition(node).join("manifest"), log(node).log_end_offset().0);
        // The end, the stable and the decided offset.
        let offsets = end.to_be_bytes().repeat(3);
        eventually("the upload", || position(&fs::read(&path).ok()?, &offsets)).await;
    }

    /// Flips a bit of the value at `offset`, and returns the chunk's file.
    fn flip(&self, node: &TestNode, offset: i64) -> PathBuf {
        let mut chunks = fs::read_dir(self.partition(node).join("chunks")).unwrap();
        let flip = |path: PathBuf| {
            let mut bytes = fs::read(&path).unwrap();
            let at = position(&bytes, &value(offset))?;
            bytes[at] ^= 1;
            fs::write(&path, bytes).unwrap();
            Some(path)
        };
        chunks.find_map(|entry| flip(entry.unwrap().path())).unwrap()
    }
}

fn position(bytes: &[u8], part: &[u8]) -> Option<usize> {
    bytes.windows(part.len()).position(|window| window == part)
}

fn value(offset: i64) -> Vec<u8> {
    format!("value {offset:03}").into_bytes()
}

/// Writes one batch. With [`COMPACT`], it goes to the segment with this number.
async fn write(node: &TestNode, segment: i64, key: &str, value: Option<Vec<u8>>) {
    node.produce("t", [record(key, value, (segment + 1) * 20_000)]).await.remove(0).unwrap();
}

async fn fill(node: &TestNode, offsets: Range<i64>) {
    for offset in offsets {
        write(node, 0, &offset.to_string(), Some(value(offset))).await;
    }
}

/// The segment file that has the value at `offset`, and its position.
fn find(machine: &Machine, offset: i64) -> Option<(String, usize)> {
    let backup = machine.first().backup();
    let mut files =
        backup.files().filter(|(path, _)| path.starts_with("t-0") && path.ends_with(".log"));
    files.find_map(|(path, bytes)| Some((path.to_owned(), position(bytes, &value(offset))?)))
}

async fn flip(machine: &Machine, offset: i64) {
    let (path, at) = eventually("the record is written", || find(machine, offset)).await;
    machine.first().corrupt(&path, at, 1);
}

async fn metric_is(node: &TestNode, name: &str, value: f64) {
    eventually(name, || (node.metric(name)? == value).then_some(())).await;
}

async fn assert_serves(node: &TestNode, offsets: impl IntoIterator<Item = i64>) {
    let expected: Vec<_> = offsets.into_iter().map(|at| (at, Some(value(at).into()))).collect();
    let served: Vec<_> =
        node.consume("t").await.into_iter().map(|it| (it.offset, it.value)).collect();
    assert_eq!(served, expected);
}

async fn set(node: &TestNode, name: &str, value: &str) {
    node.set(Resource::Topic("t".into()), name, value).await;
}

async fn create_replicated(node: &TestNode) {
    let topic = NewTopic {
        name: "t".to_owned(),
        partitions: Some(1),
        replication_factor: Some(3),
        configs: TIERED.iter().map(|&(name, value)| (name.into(), value.into())).collect(),
    };
    node.client().create_topic(&topic, false).await.unwrap();
}

/// Stops a follower that has offsets 0 to 5, which the others then evict. Returns its ID, and the
/// manifest that ended at 3.
async fn evict_without_a_follower(
    store: &Store,
    machines: &[Machine],
    nodes: &mut Vec<TestNode>,
) -> (u32, Vec<u8>) {
    create_replicated(&nodes[0]).await;
    fill(&nodes[0], 0..3).await;
    store.has_everything(&nodes[0]).await;
    let directory = store.partition(&nodes[0]);
    let older = fs::read(directory.join("manifest")).unwrap();
    fill(&nodes[0], 3..6).await;
    store.has_everything(&nodes[0]).await;
    let image = nodes[0].node.context().image();
    let leader = image.topic_by_name("t").unwrap().partition(PartitionIndex(0)).unwrap().leader;
    let follower = leader.unwrap().0 % 3 + 1;
    let machine = &machines[follower as usize - 1];
    eventually("the record is written", || find(machine, 5)).await;
    nodes.remove(follower as usize - 1).stop().await;
    set(&nodes[0], "local.retention.ms", "1").await;
    for node in &*nodes {
        eventually("the eviction", || (log(node).local_start_offset().0 == 6).then_some(())).await;
    }
    (follower, older)
}

async fn stop_uploads(node: &TestNode) {
    set(node, "remote.log.copy.disable", "true").await;
    // The archiver records the new config.
    tokio::time::sleep(std::time::Duration::from_millis(300)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_partly_uploaded_active_segment_is_repaired_from_a_chunk_with_other_damage() {
    let store = Store::new();
    let (node, machine) = store.node(TIERED).await;
    fill(&node, 0..6).await;
    store.has_everything(&node).await;
    stop_uploads(&node).await;
    fill(&node, 6..9).await;
    [1, 3].into_iter().for_each(|offset| drop(store.flip(&node, offset)));
    flip(&machine, 2).await;
    metric_is(&node, REPAIRS, 1.0).await;
    assert_eq!(log(&node).local_start_offset(), Offset(0));
    assert_serves(&node, 0..9).await;
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_lost_tail_returns_from_the_bucket_without_an_unclean_election() {
    let store = Store::new();
    let (node, machine) = store.node(TIERED).await;
    fill(&node, 0..6).await;
    store.has_everything(&node).await;
    node.stop().await;
    let (path, at) = find(&machine, 3).unwrap();
    machine.first().truncate(&path, at);
    let node = TestCluster::standalone(&machine, &store.settings()).await;
    let leader = || {
        let image = node.node.context().image();
        image.topic_by_name("t")?.partition(PartitionIndex(0))?.leader
    };
    eventually("the partition has a leader", leader).await;
    fill(&node, 6..7).await;
    assert_serves(&node, 0..7).await;
    assert!(node.metric("ottla_log_repair_bytes_total").unwrap() > 0.0);
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn damaged_and_missing_chunks_are_uploaded_again_before_their_eviction() {
    let store = Store::new();
    let (node, _machine) = store.node(TIERED).await;
    for offsets in [0..3, 3..6] {
        fill(&node, offsets).await;
        store.has_everything(&node).await;
    }
    store.flip(&node, 1);
    fs::remove_file(store.flip(&node, 4)).unwrap();
    set(&node, "local.retention.ms", "1").await;
    eventually("the eviction", || (log(&node).local_start_offset().0 == 6).then_some(())).await;
    assert_serves(&node, 0..6).await;
    assert_eq!(node.metric(r#"ottla_remote_archive_errors_total{operation="verify"}"#), Some(2.0));
    node.stop().await;
}

/// Offsets 0 to 3 are in the copy. Compaction then removes offset 1, and its tombstone.
async fn with_an_outdated_copy(store: &Store) -> (TestNode, Machine) {
    let (node, machine) = store.node(COMPACT).await;
    fill(&node, 0..4).await;
    store.has_everything(&node).await;
    stop_uploads(&node).await;
    write(&node, 1, "1", None).await;
    for offset in 5..8 {
        write(&node, offset, &offset.to_string(), Some(value(offset))).await;
        let directory = &node.node.context().partitions.directories()[0];
        eventually("compaction", || directory.cleaner_point("t-0").filter(|at| at.0 >= offset))
            .await;
    }
    assert_serves(&node, [0, 2, 3, 5, 6, 7]).await;
    (node, machine)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_copy_repairs_a_compacted_segment_without_its_deleted_keys() {
    let store = Store::new();
    let (node, machine) = with_an_outdated_copy(&store).await;
    for (path, at) in [0, 2].map(|offset| find(&machine, offset).unwrap()) {
        machine.first().corrupt(&path, at, 1);
    }
    metric_is(&node, REPAIRS, 1.0).await;
    assert_serves(&node, [0, 2, 3, 5, 6, 7]).await;
    node.stop().await;
}

/// One batch has offsets 0 to 39. Offset 40 replaces key 1, and 41 deletes key 2. Once the copy has
/// those and a large chunk with offset 42, compaction rewrites the batch and removes the tombstone. Returns the remaining offsets.
async fn with_a_rewritten_batch(store: &Store) -> (TestNode, Machine, Vec<i64>) {
    let held = [COMPACT, &[("min.compaction.lag.ms", "9000000000000")]].concat();
    let (node, machine) = store.node(&held).await;
    let batch = (0..40).map(|offset: i64| record(&offset.to_string(), Some(value(offset)), 20_000));
    assert!(node.produce("t", batch).await.iter().all(Result::is_ok));
    write(&node, 1, "1", Some(value(40))).await;
    write(&node, 1, "2", None).await;
    store.has_everything(&node).await;
    write(&node, 1, &"long key".repeat(1_000), Some(value(42))).await;
    store.has_everything(&node).await;
    stop_uploads(&node).await;
    set(&node, "min.compaction.lag.ms", "0").await;
    for offset in 43..46 {
        write(&node, offset, &offset.to_string(), Some(value(offset))).await;
        let directory = &node.node.context().partitions.directories()[0];
        eventually("compaction", || directory.cleaner_point("t-0").filter(|at| at.0 >= offset))
            .await;
    }
    let live: Vec<_> = (0..46).filter(|offset| ![1, 2, 41].contains(offset)).collect();
    assert_serves(&node, live.clone()).await;
    (node, machine, live)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_copy_repairs_batches_that_compaction_has_rewritten() {
    for loses_headers in [false, true] {
        let store = Store::new();
        let (node, machine, live) = with_a_rewritten_batch(&store).await;
        if loses_headers {
            // The log has all offsets of this chunk.
            let mut chunks = fs::read_dir(store.partition(&node).join("chunks")).unwrap();
            let has_last = |path: &PathBuf| fs::read(path).unwrap().len() > 5_000;
            fs::remove_file(chunks.find_map(|it| Some(it.ok()?.path()).filter(has_last)).unwrap())
                .unwrap();
        }
        let (path, at) = find(&machine, 3).unwrap();
        match loses_headers {
            true => machine.first().zero(&path, 0..at),
            false => machine.first().corrupt(&path, at, 1),
        }
        metric_is(&node, REPAIRS, 1.0).await;
        assert_serves(&node, live).await;
        node.stop().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_copy_with_a_missing_object_is_uploaded_again_or_reported() {
    let store = Store::new();
    let (node, _machine) = store.node(COMPACT).await;
    fill(&node, 0..3).await;
    store.has_everything(&node).await;
    let chunks = store.partition(&node).join("chunks");
    let remove_chunks = || {
        fs::read_dir(&chunks).unwrap().for_each(|it| drop(fs::remove_file(it.unwrap().path())));
    };
    remove_chunks();
    eventually("another upload", || (count_files(&chunks) > 0).then_some(())).await;
    fs::remove_file(store.partition(&node).join("manifest")).unwrap();
    store.has_everything(&node).await;

    stop_uploads(&node).await;
    remove_chunks();
    metric_is(&node, DAMAGED, 1.0).await;
    let recovery_point = r#"ottla_remote_recovery_point_timestamp_seconds{kind="copy"}"#;
    assert_eq!(node.metric(recovery_point), Some(0.0));
    set(&node, "remote.log.copy.disable", "false").await;
    metric_is(&node, DAMAGED, 0.0).await;
    assert!(count_files(&chunks) > 0);
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_idle_leader_writes_a_lost_damaged_or_older_manifest_again() {
    let store = Store::new();
    let (node, machine) = store.node(&[TIERED, &[("local.retention.ms", "1")]].concat()).await;
    let manifest = store.partition(&node).join("manifest");
    fill(&node, 0..3).await;
    store.has_everything(&node).await;
    let older = fs::read(&manifest).unwrap();
    fill(&node, 3..6).await;
    eventually("the eviction", || (log(&node).local_start_offset().0 == 6).then_some(())).await;
    for content in [None, Some(Vec::new()), Some(older[..older.len() / 2].to_vec()), Some(older)] {
        content.map_or_else(|| fs::remove_file(&manifest), |it| fs::write(&manifest, it)).unwrap();
        store.has_everything(&node).await;
    }
    node.stop().await;
    let node = TestCluster::standalone(&machine, &store.settings()).await;
    assert_serves(&node, 0..6).await;
    node.stop().await;
}

mod long {
    use super::*;

    enum Lost {
        Chunk,
        ManifestAndLastChunk,
        Everything,
        LaterRevisions { and_chunk: bool },
    }

    #[tokio::test(flavor = "multi_thread")]
    #[ignore = "slow"]
    async fn a_follower_with_the_last_copy_becomes_the_leader_and_uploads_it_again() {
        let losses = [
            Lost::Chunk,
            Lost::ManifestAndLastChunk,
            Lost::Everything,
            Lost::LaterRevisions { and_chunk: false },
            Lost::LaterRevisions { and_chunk: true },
        ];
        futures::future::join_all(losses.map(follower_takes_over)).await;
    }

    async fn follower_takes_over(lost: Lost) {
        let (store, cluster) = (Store::new(), TestCluster::new(3));
        let machines = [(); 3].map(|()| Machine::default());
        let mut nodes = cluster.all(&machines, &store.settings()).await;
        let (follower, older) = evict_without_a_follower(&store, &machines, &mut nodes).await;
        let (directory, machine) = (store.partition(&nodes[0]), &machines[follower as usize - 1]);
        match lost {
            Lost::LaterRevisions { and_chunk } => {
                if and_chunk {
                    store.flip(&nodes[0], 1);
                }
                futures::future::join_all(nodes.drain(..).map(TestNode::stop)).await;
                fs::write(directory.join("manifest"), older).unwrap();
                let others = (1..=3).filter(|id| *id != follower).map(|id| {
                    let machine = &machines[id as usize - 1];
                    cluster.start_with(id, machine, &[1, 2, 3], &store.settings()).serves()
                });
                nodes = futures::future::join_all(others).await;
            }
            Lost::Chunk => fs::remove_file(store.flip(&nodes[0], 2)).unwrap(),
            Lost::ManifestAndLastChunk => {
                store.flip(&nodes[0], 5);
                fs::remove_file(directory.join("manifest")).unwrap();
            }
            Lost::Everything => fs::rename(directory, store.directory.path().join("lost")).unwrap(),
        }

        let follower = cluster.start_with(follower, machine, &[1, 2, 3], &store.settings());
        let follower = follower.serves().await;
        eventually("the eviction", || (log(&follower).local_start_offset().0 == 6).then_some(()))
            .await;
        assert_serves(&nodes[0], 0..6).await;
    }

    #[tokio::test(flavor = "multi_thread")]
    #[ignore = "slow"]
    async fn no_follower_takes_over_while_the_store_rejects_writes() {
        const PROBE_ERRORS: &str = r#"ottla_remote_archive_errors_total{operation="probe"}"#;
        let (store, cluster) = (Store::new(), TestCluster::new(3));
        let machines = [(); 3].map(|()| Machine::default());
        let nodes = cluster.all(&machines, &store.settings()).await;
        for node in &nodes {
            metric_is(node, r#"ottla_remote_store_state{state="ready"}"#, 1.0).await;
        }
        // Below a dangling link, reads find nothing and writes fail.
        let links = ["topics", "probes"].map(|name| store.directory.path().join(name));
        for link in &links {
            drop(fs::remove_dir_all(link));
            std::os::unix::fs::symlink("missing/directory", link).unwrap();
        }
        create_replicated(&nodes[0]).await;
        fill(&nodes[0], 0..3).await;
        set(&nodes[0], "local.retention.ms", "1").await;
        let leader_epoch = || {
            let image = nodes[0].node.context().image();
            image.topic_by_name("t").unwrap().partition(PartitionIndex(0)).unwrap().leader_epoch.0
        };
        // A follower probes the store at the end of each grace period, where it could take over.
        eventually("two grace periods", || {
            let waited = nodes.iter().filter(|node| node.metric(PROBE_ERRORS) >= Some(2.0));
            (waited.count() == 2 || leader_epoch() > 0).then_some(())
        })
        .await;
        assert_eq!((leader_epoch(), log(&nodes[0]).local_start_offset().0), (0, 0));

        links.iter().for_each(|link| fs::remove_file(link).unwrap());
        eventually("the eviction", || (log(&nodes[0]).local_start_offset().0 == 3).then_some(()))
            .await;
        assert_serves(&nodes[0], 0..3).await;
    }

    #[tokio::test(flavor = "multi_thread")]
    #[ignore = "slow"]
    async fn a_copy_that_would_bring_a_deleted_key_back_is_not_used() {
        let store = Store::new();
        let (node, machine) = with_an_outdated_copy(&store).await;
        // The headers no longer show that compaction has removed offset 1.
        let (path, at) = find(&machine, 2).unwrap();
        machine.first().zero(&path, 0..at);
        metric_is(&node, UNREPAIRABLE, 1.0).await;
        node.command(ACCEPT_LOSS).await.assert(0, "gave up offsets");
        assert_serves(&node, [3, 5, 6, 7]).await;
        node.stop().await;
    }

    #[tokio::test(flavor = "multi_thread")]
    #[ignore = "slow"]
    async fn only_records_without_any_intact_copy_are_lost() {
        let store = Store::new();
        let (node, machine) = store.node(TIERED).await;
        fill(&node, 0..8).await;
        store.has_everything(&node).await;
        [3, 6].into_iter().for_each(|offset| drop(store.flip(&node, offset)));
        for offset in [3, 2, 4] {
            flip(&machine, offset).await;
        }
        metric_is(&node, UNREPAIRABLE, 1.0).await;
        set(&node, "local.retention.ms", "1").await;
        metric_is(&node, DAMAGED, 1.0).await;
        assert_eq!(log(&node).local_start_offset(), Offset(0));
        node.command(ACCEPT_LOSS).await.assert(0, "gave up offsets");
        eventually("the eviction", || (log(&node).local_start_offset().0 == 8).then_some(())).await;
        assert_serves(&node, [0, 1, 2, 4, 5, 6, 7]).await;
        node.stop().await;
    }

    #[tokio::test(flavor = "multi_thread")]
    #[ignore = "slow"]
    async fn three_replicas_with_the_same_damage_are_repaired_and_then_evict() {
        let (store, cluster) = (Store::new(), TestCluster::new(3));
        let machines = [(); 3].map(|()| Machine::default());
        let nodes = cluster.all(&machines, &store.settings()).await;
        create_replicated(&nodes[0]).await;
        fill(&nodes[0], 0..6).await;
        store.has_everything(&nodes[0]).await;
        for machine in &machines {
            eventually("the record is written", || find(machine, 5)).await;
        }
        for machine in &machines {
            flip(machine, 2).await;
        }
        for node in &nodes {
            metric_is(node, REPAIRS, 1.0).await;
        }
        store.flip(&nodes[0], 4);
        set(&nodes[0], "local.retention.ms", "1").await;
        for node in &nodes {
            eventually("the eviction", || (log(node).local_start_offset().0 == 6).then_some(()))
                .await;
        }
        assert_serves(&nodes[0], 0..6).await;
        assert!(nodes.iter().filter_map(|node| node.metric(VERIFIED)).sum::<f64>() > 0.0);
    }
}
