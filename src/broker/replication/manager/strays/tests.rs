//! A start deletes the node's own obsolete logs, and no file that the node did not create.

use std::io::IoSlice;

use ottla_core::base::{ClusterId, DirectoryId, NodeId, Offset};
use ottla_log::{Dir as _, MetaProperties, Open, SimDir, directory::ownership::MARKED};
use ottla_metadata::{Batch, records::RegisterBrokerRecord};
use uuid::Uuid;

use super::*;
use crate::tests::{DIRECTORY, INCARNATION, NODE, NOW_MS, append, image, opened};

const TOPIC: TopicId = TopicId(Uuid::from_u128(7));
const OTHER_TOPIC: TopicId = TopicId(Uuid::from_u128(8));
const SEGMENT: &str = "00000000000000000000.log";
/// Recovery would truncate this, so finding it unchanged shows that the log was never opened.
const FOREIGN: &[u8] = b"foreign records";

fn write(dir: &SimDir, path: &str, content: &[u8]) {
    if let Some((parent, _)) = path.rsplit_once('/') {
        dir.create_dir(parent).unwrap();
    }
    dir.open(path, Open::Truncated).unwrap().write_at(0, &mut [IoSlice::new(content)]).unwrap();
}

/// Copies a log of another system to `name`, over any files that are there.
fn copy_in(dir: &SimDir, name: &str, topic_id: Option<TopicId>) {
    write(dir, &format!("{name}/{SEGMENT}"), FOREIGN);
    if let Some(id) = topic_id {
        let metadata = format!("version: 0\ntopic_id: {id}");
        write(dir, &format!("{name}/partition.metadata"), metadata.as_bytes());
    }
}

fn names(dir: &SimDir, path: &str) -> Vec<String> {
    dir.list(path).unwrap().into_iter().map(|entry| entry.name).collect()
}

fn directories(dir: &SimDir) -> Vec<String> {
    let entries = dir.list("").unwrap().into_iter();
    entries.filter(|entry| entry.is_dir).map(|entry| entry.name).collect()
}

/// The paths of the files whose content is [`FOREIGN`].
fn foreign_files(dir: &SimDir) -> Vec<String> {
    let paths = directories(dir)
        .into_iter()
        .flat_map(|log| names(dir, &log).into_iter().map(move |file| format!("{log}/{file}")));
    let is_foreign = |path: &String| {
        let mut content = [0; 64];
        let read = dir.open(path, Open::Existing).unwrap().read_at(0, &mut content).unwrap();
        content[..read] == *FOREIGN
    };
    paths.filter(is_foreign).collect()
}

/// Registers this node with its directory, as a running node does.
fn registered(image: &MetadataImage) -> MetadataImage {
    let broker = RegisterBrokerRecord {
        broker_id: NODE.0,
        incarnation_id: INCARNATION.into(),
        log_dirs: vec![Uuid::from_u128(DIRECTORY).into()],
        ..RegisterBrokerRecord::default()
    };
    let batch = Batch { metadata_version: 1, records: vec![broker.into()] };
    image.apply(image.applied_index() + 1, &batch).0
}

/// An image that knows this node, but no topic.
fn without_topics() -> MetadataImage {
    registered(&MetadataImage::default())
}

/// Starts on `dir`, removes deleted logs and stops. Returns the end offset of `t-0`, if it is served.
async fn restart(dir: &SimDir, image: &MetadataImage) -> Option<Offset> {
    let partitions = opened(std::slice::from_ref(dir), image).await;
    partitions.directories()[0].sweep().unwrap();
    assert!(partitions.failure().is_none(), "{:?}", partitions.failure());
    let end = partitions.all().first().map(|partition| partition.log().log_end_offset());
    partitions.close();
    dir.kill();
    end
}

/// The directory of a stopped node, with one record in `t-0`.
async fn used_directory() -> SimDir {
    let dir = SimDir::named("-a");
    let partitions = opened(std::slice::from_ref(&dir), &image(TOPIC, 1)).await;
    append(&partitions.all()[0]).await;
    partitions.close();
    dir.kill();
    dir
}

/// The same as a release without owner markers leaves it.
async fn unmarked_directory() -> SimDir {
    let dir = used_directory().await;
    dir.revert_to_old_layout();
    dir.remove_file(MARKED).unwrap();
    let marker = names(&dir, "t-0").into_iter().find(|name| name.starts_with("ottla-owner."));
    dir.remove_file(&format!("t-0/{}", marker.unwrap())).unwrap();
    dir
}

#[tokio::test(start_paused = true)]
async fn the_log_of_a_topic_deleted_during_downtime_is_removed() {
    let upgraded = unmarked_directory().await;
    assert_eq!(restart(&upgraded, &image(TOPIC, 1)).await, Some(Offset(1)));
    for dir in [used_directory().await, unmarked_directory().await, upgraded] {
        restart(&dir, &without_topics()).await;
        assert_eq!(directories(&dir), [""; 0]);
    }
    let dir = used_directory().await;
    assert_eq!(restart(&dir, &registered(&image(OTHER_TOPIC, 1))).await, Some(Offset::ZERO));
    assert_eq!(directories(&dir), ["t-0"]);
}

#[tokio::test(start_paused = true)]
async fn foreign_directories_survive_unchanged() {
    let id = "0123456789abcdef0123456789abcdef";
    for dir in [used_directory().await, unmarked_directory().await] {
        copy_in(&dir, "kraft-0", Some(OTHER_TOPIC));
        copy_in(&dir, "zookeeper-0", None);
        copy_in(&dir, "t-1", None);
        copy_in(&dir, "backup-0", Some(TOPIC));
        copy_in(&dir, &format!("kraft-1.{id}-delete"), Some(OTHER_TOPIC));
        copy_in(&dir, &format!("kraft-2.{id}-future"), Some(OTHER_TOPIC));
        copy_in(&dir, "do-not-delete", None);
        write(&dir, "notes-2026/notes.tmp", FOREIGN);
        for _ in 0..2 {
            assert_eq!(restart(&dir, &image(TOPIC, 1)).await, Some(Offset(1)));
            assert_eq!(foreign_files(&dir).len(), 8, "{:?}", foreign_files(&dir));
        }
        assert_eq!(names(&dir, "notes-2026"), ["notes.tmp"]);
    }
}

#[tokio::test(start_paused = true)]
async fn a_foreign_log_copied_over_a_replica_is_set_aside() {
    for dir in [used_directory().await, unmarked_directory().await] {
        copy_in(&dir, "t-0", Some(OTHER_TOPIC));
        assert_eq!(restart(&dir, &image(TOPIC, 1)).await, Some(Offset::ZERO));
        assert!(matches!(&foreign_files(&dir)[..], [path] if path.contains("-stray/")));
    }
    // The checkpoint still lists the name, but the directory has markers by now.
    let dir = used_directory().await;
    dir.remove_dir("t-0").unwrap();
    copy_in(&dir, "t-0", Some(OTHER_TOPIC));
    restart(&dir, &without_topics()).await;
    assert_eq!(foreign_files(&dir).len(), 1);
}

#[tokio::test(start_paused = true)]
async fn the_logs_of_another_ottla_cluster_are_set_aside() {
    let dir = SimDir::named("-a");
    let theirs = LogDirectory::open(Arc::new(dir.clone())).unwrap();
    let (cluster_id, directory_id) = (Some(ClusterId(Uuid::from_u128(3))), DirectoryId::default());
    theirs.set_meta(MetaProperties { cluster_id, node_id: NodeId(1), directory_id }).unwrap();
    let create = |topic| theirs.create(topic, PartitionIndex(0), TOPIC, Arc::default(), NOW_MS);
    create("live").unwrap();
    let deleted = create("deleted").unwrap();
    theirs.begin_future(&deleted, Arc::default(), NOW_MS).unwrap();
    theirs.delete("deleted", PartitionIndex(0)).unwrap();
    theirs.close().unwrap();
    dir.kill();

    restart(&dir, &without_topics()).await;
    let left = directories(&dir);
    assert!(left.len() == 3 && left.iter().all(|name| name.ends_with("-stray")), "{left:?}");
}

#[tokio::test(start_paused = true)]
async fn a_log_copied_in_while_the_node_runs_is_not_adopted_by_a_new_topic() {
    let dir = SimDir::named("-a");
    let partitions = opened(std::slice::from_ref(&dir), &without_topics()).await;
    copy_in(&dir, "t-0", Some(OTHER_TOPIC));
    partitions.reconcile(&image(TOPIC, 1)).await.unwrap();
    append(&partitions.all()[0]).await;
    partitions.reconcile(&without_topics()).await.unwrap();
    assert_eq!(partitions.directories()[0].sweep().unwrap(), 1);
    assert_eq!(foreign_files(&dir).len(), 1);
}

#[tokio::test(start_paused = true)]
async fn unknown_files_in_a_log_survive_recovery_and_topic_deletion() {
    let dir = used_directory().await;
    let unknown = ["00000000000000000000.log.bak", "a.cleaned", "a.deleted", "a.swap", "a.tmp"];
    for name in unknown {
        write(&dir, &format!("t-0/{name}"), FOREIGN);
    }
    write(&dir, &format!("t-0/{SEGMENT}.cleaned"), b"left by a compaction");
    assert_eq!(restart(&dir, &image(TOPIC, 1)).await, Some(Offset(1)));
    assert!(!names(&dir, "t-0").contains(&format!("{SEGMENT}.cleaned")));

    restart(&dir, &without_topics()).await;
    let [kept] = &directories(&dir)[..] else { panic!("{:?}", directories(&dir)) };
    assert!(kept.ends_with("-stray"));
    assert_eq!(names(&dir, kept), unknown);
}

#[tokio::test(start_paused = true)]
async fn logs_are_kept_if_the_cluster_does_not_know_the_node() {
    let dir = used_directory().await;
    restart(&dir, &MetadataImage::default()).await;
    assert!(matches!(&directories(&dir)[..], [kept] if kept.ends_with("-stray")));
}

#[tokio::test(start_paused = true)]
async fn a_replica_that_lost_its_partition_metadata_keeps_its_records() {
    let dir = used_directory().await;
    dir.remove_file("t-0/partition.metadata").unwrap();
    assert_eq!(restart(&dir, &image(TOPIC, 1)).await, Some(Offset(1)));
}
