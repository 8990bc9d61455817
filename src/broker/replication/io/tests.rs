//! Appends and flushes through a directory's queues, on simulated disks.
//!
//! The test named `cost_*` guards the speed of the produce path. It counts writes, syncs and
//! allocations for a fixed input, so it does not depend on timing.

use std::sync::Arc;

use bytes::Bytes;
use futures::future::join_all;
use ottla_core::{
    base::{Offset, PartitionIndex, ProducerEpoch, ProducerId, TopicId, TopicPartition},
    protocol::batch::{BatchBuilder, BatchOptions, NewRecord, Producer},
};
use ottla_log::{Dir as _, Origin, SimDir, SimOperation};

use crate::{
    Acks, AppendError, Carrier, Partition, Partitions,
    tests::{NOW_MS, image, opened},
};

const TOPIC: TopicId = TopicId(uuid::Uuid::from_u128(7));

async fn node(dir: &SimDir, partitions: i32) -> Partitions {
    opened(std::slice::from_ref(dir), &image(TOPIC, partitions)).await
}

fn partition(node: &Partitions, index: i32) -> Arc<Partition> {
    node.lookup(TopicPartition { topic: TOPIC, partition: PartitionIndex(index) }).unwrap()
}

/// One record of an idempotent producer.
fn batch(base_sequence: i32) -> Bytes {
    let producer = Producer { id: ProducerId(5), epoch: ProducerEpoch(0), base_sequence };
    let mut builder = BatchBuilder::new(BatchOptions { producer, ..BatchOptions::default() });
    builder.push(&NewRecord { timestamp_ms: NOW_MS, value: Some(b"v"), ..NewRecord::default() });
    builder.build().unwrap().bytes().clone()
}

/// Queues the batches in every partition before any is written, and returns their base offsets.
async fn produce(to: &[Arc<Partition>], batches: &[Bytes]) -> Vec<Result<i64, AppendError>> {
    let appends = batches.iter().flat_map(|batch| {
        to.iter().map(|partition| {
            partition.append(vec![batch.clone()], Carrier::default(), Acks::All, Origin::Client)
        })
    });
    let outcomes = join_all(appends).await.into_iter();
    outcomes.map(|outcome| outcome.unwrap().map(|appended| appended.base_offset.0)).collect()
}

#[test]
fn cost_of_produce_is_one_write_and_one_sync_for_all_partitions() {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build().unwrap();
    let dir = SimDir::named("-a");
    let node = runtime.block_on(node(&dir, 200));
    let all: Vec<_> = (0..200).map(|index| partition(&node, index)).collect();
    let count = || [SimOperation::Write, SimOperation::Sync].map(|kind| dir.operations(kind));
    let cost = |sequences: std::ops::Range<i32>| {
        let (before, batches) = (count(), sequences.map(batch).collect::<Vec<_>>());
        let allocations = allocation_counter::measure(|| {
            assert!(runtime.block_on(produce(&all, &batches)).iter().all(Result::is_ok));
        });
        (count()[0] - before[0], count()[1] - before[1], allocations.count_total)
    };
    assert_eq!(cost(0..1).1, 1, "new logs share a sync of the volume");
    cost(1..2);

    // The journal takes one write, and one more if it is extended.
    let (writes, syncs, _) = cost(2..3);
    assert!((201..=202).contains(&writes) && syncs == 1, "{writes} writes, {syncs} syncs");

    let directory = &node.directories()[0];
    directory.set_buffering(true).unwrap();
    let reads = dir.operations(SimOperation::Read);
    let (writes, syncs, allocations) = cost(3..4);
    assert_eq!(dir.operations(SimOperation::Read), reads, "a commit reads nothing back");
    assert!(writes <= 2 && syncs == 1, "{writes} writes, {syncs} syncs");
    assert!(allocations <= 200 * 17, "{allocations} allocations");
    let (writes, syncs, allocations) = cost(4..9);
    assert!(writes <= 2 && syncs == 1, "{writes} writes, {syncs} syncs");
    assert!(allocations <= 1_000 * 8, "{allocations} allocations");
}

#[tokio::test(start_paused = true)]
async fn a_busy_directory_frees_its_journal_in_the_background_and_survives_a_power_cut() {
    let dir = SimDir::named("-a");
    let before = node(&dir, 3).await;
    let all: Vec<_> = (0..3).map(|index| partition(&before, index)).collect();
    let directory = &before.directories()[0];
    directory.set_buffering(true).unwrap();
    for sequence in 0..6 {
        assert!(produce(&all, &[batch(sequence)]).await.iter().all(Result::is_ok));
        if sequence == 2 {
            before.checkpoint();
            assert!(directory.has_retired_journal() && all[0].log().recovery_point() < Offset(3));
        }
        tokio::time::sleep(std::time::Duration::from_secs(1)).await;
    }
    assert!(!directory.has_retired_journal());
    assert!(all.iter().all(|partition| partition.log().recovery_point() == Offset(4)));
    dir.crash(1);
    let after = node(&dir, 3).await;
    assert!((0..3).all(|index| partition(&after, index).log().log_end_offset() == Offset(6)));
}

#[tokio::test(start_paused = true)]
async fn queued_appends_get_their_own_outcomes() {
    let node = node(&SimDir::named("-a"), 1).await;
    let to = [partition(&node, 0)];
    let offsets = |outcomes: Vec<Result<i64, _>>| outcomes.into_iter().map(Result::ok).collect();
    let merged: Vec<_> = offsets(produce(&to, &[0, 1, 2].map(batch)).await);
    assert_eq!(merged, [0, 1, 2].map(Some));
    let with_retries: Vec<_> = offsets(produce(&to, &[3, 1, 4, 4].map(batch)).await);
    assert_eq!(with_retries, [3, 1, 4, 4].map(Some));
    let with_gap = produce(&to, &[5, 9, 6].map(batch)).await;
    assert!(matches!(
        with_gap[..],
        [Ok(5), Err(AppendError::Log(ottla_log::AppendError::OutOfOrderSequence { .. })), Ok(6)]
    ));
    assert_eq!(to[0].log().log_end_offset(), Offset(7));
}

#[tokio::test(start_paused = true)]
async fn journaled_appends_survive_a_power_cut() {
    for seed in 0..8 {
        let dir = SimDir::named("-a");
        let before = node(&dir, 1).await;
        for sequence in 0..3 {
            produce(&[partition(&before, 0)], &[batch(sequence)]).await[0].clone().unwrap();
        }
        let files = dir.list("").unwrap();
        assert!(files.iter().any(|file| file.name.contains("journal")));
        dir.crash(seed);
        assert_eq!(partition(&node(&dir, 1).await, 0).log().log_end_offset(), Offset(3));
    }
}
