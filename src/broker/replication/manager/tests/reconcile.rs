//! Applying metadata to many replicas.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use ottla_core::base::{Blocking, FurtherDelay, PartitionIndex, TopicId, TopicPartition};
use ottla_log::{SimDir, SimOperation};
use ottla_metadata::{
    Batch, ConfigResourceType, MetadataImage, Record,
    records::{ConfigRecord, RemoveTopicRecord},
};
use tokio::time::{Instant, sleep};
use uuid::Uuid;

use crate::{
    Obstacle, Partitions,
    tests::{image, opened, opened_on},
};

const TOPIC: TopicId = TopicId(Uuid::from_u128(7));

async fn apply(partitions: &Partitions, image: &mut MetadataImage, record: impl Into<Record>) {
    let batch = Batch { metadata_version: 1, records: vec![record.into()] };
    let (next, delta) = image.apply(image.applied_index() + 1, &batch);
    partitions.apply(&next, &delta).await.unwrap();
    *image = next;
}

#[tokio::test(start_paused = true)]
async fn new_logs_are_spread_evenly_and_take_one_write_each_and_no_read_or_sync() {
    let dirs = [SimDir::named("-a"), SimDir::named("-b")];
    let partitions = opened(&dirs, &image(TOPIC, 0)).await;
    let count = |operation| dirs.iter().map(|dir| dir.operations(operation)).sum::<u64>();
    let counts = || [SimOperation::Write, SimOperation::Read, SimOperation::Sync].map(count);
    let [writes, reads, syncs] = counts();
    partitions.reconcile(&image(TOPIC, 300)).await.unwrap();
    assert_eq!(counts(), [writes + 300, reads, syncs]);
    assert!(partitions.directories().iter().all(|directory| directory.logs().len() == 150));
    assert_eq!(
        partitions.all().iter().filter(|one| one.state().leader_epoch().is_some()).count(),
        300
    );
}

#[tokio::test(start_paused = true)]
async fn the_compacted_replicas_follow_the_cleanup_policy_and_deletions() {
    let mut image = image(TOPIC, 3);
    let partitions = opened(&[SimDir::named("-a")], &image).await;
    assert!(partitions.compacted().is_empty());
    for (policy, compacted) in [("compact", 3), ("delete", 0), ("compact,delete", 3)] {
        let record = ConfigRecord {
            resource_type: ConfigResourceType::Topic as i32,
            resource_name: "t".to_owned(),
            name: "cleanup.policy".to_owned(),
            value: Some(policy.to_owned()),
        };
        apply(&partitions, &mut image, record).await;
        assert_eq!(partitions.compacted().len(), compacted, "{policy}");
    }
    apply(&partitions, &mut image, RemoveTopicRecord { topic_id: TOPIC.into() }).await;
    assert!(partitions.compacted.lock().is_empty() && partitions.all().is_empty());
    assert!(partitions.directories()[0].logs().is_empty());
}

const OTHER: TopicId = TopicId(Uuid::from_u128(8));
const HANG: Duration = Duration::from_secs(100);

/// A node whose first directory takes [`HANG`] for each background job while the flag is set.
async fn with_hanging_disk(
    dirs: &[SimDir],
    image: &MetadataImage,
) -> (Partitions, Arc<AtomicBool>) {
    let hangs = Arc::new(AtomicBool::new(false));
    let flag = Arc::clone(&hangs);
    let stall =
        move |pool: &str| HANG * u32::from(pool == "dir0-bg" && flag.load(Ordering::Relaxed));
    let blocking = Blocking::stalled(1, Duration::ZERO, FurtherDelay::default(), Arc::new(stall));
    let partitions = opened_on(blocking, dirs, image).await;
    hangs.store(true, Ordering::Relaxed);
    (partitions, hangs)
}

async fn recover(partitions: &Partitions, hangs: &AtomicBool, image: &MetadataImage) {
    hangs.store(false, Ordering::Relaxed);
    sleep(HANG).await;
    partitions.create_postponed(image).await.unwrap();
    assert!(!partitions.has_postponed());
}

fn topics_of_logs(partitions: &Partitions) -> Vec<TopicId> {
    let logs = partitions.directories().iter().flat_map(|directory| directory.logs());
    logs.map(|log| log.topic_id()).collect()
}

fn leaders(partitions: &Partitions) -> usize {
    partitions.all().iter().filter(|one| one.state().leader_epoch().is_some()).count()
}

#[tokio::test(start_paused = true)]
async fn a_hung_disk_delays_the_metadata_once_and_new_logs_then_avoid_it() {
    let dirs = [SimDir::named("-a"), SimDir::named("-b")];
    let (partitions, hangs) = with_hanging_disk(&dirs, &image(TOPIC, 0)).await;
    let started = Instant::now();
    partitions.reconcile(&image(TOPIC, 2)).await.unwrap();
    let first = TopicPartition { topic: TOPIC, partition: PartitionIndex(0) };
    assert_eq!((leaders(&partitions), partitions.obstacle(first)), (1, Some(Obstacle::SlowDisk)));
    partitions.reconcile(&image(TOPIC, 6)).await.unwrap();
    partitions.create_postponed(&image(TOPIC, 6)).await.unwrap();
    assert_eq!((leaders(&partitions), started.elapsed().as_secs()), (5, 3));

    recover(&partitions, &hangs, &image(TOPIC, 6)).await;
    assert_eq!((leaders(&partitions), topics_of_logs(&partitions).len()), (6, 6));
}

#[tokio::test(start_paused = true)]
async fn a_topic_that_is_replaced_while_its_disk_hangs_leaves_no_log() {
    // Either its deletion is overdue, or its creation.
    for existing in [1, 0] {
        let dirs = [SimDir::named("-a"), SimDir::named("-b")];
        let (partitions, hangs) = with_hanging_disk(&dirs, &image(TOPIC, existing)).await;
        partitions.reconcile(&image(TOPIC, 1)).await.unwrap();
        partitions.reconcile(&image(OTHER, 1)).await.unwrap();
        assert!(partitions.all().is_empty(), "the name is still in use");

        recover(&partitions, &hangs, &image(OTHER, 1)).await;
        assert_eq!((leaders(&partitions), topics_of_logs(&partitions)), (1, vec![OTHER]));
    }
}
