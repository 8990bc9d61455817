//! What comes in between as a move ends.

use ottla_core::base::{DirectoryId, NodeId, Offset, TopicId};
use ottla_log::{Dir as _, Patch, SimDir, SimFault, SimOperation};
use ottla_metadata::{
    Batch, directory,
    records::{LeaderChange, PartitionChangeRecord, RegisterBrokerRecord},
};

use super::*;
use crate::tests::{DIRECTORY, NODE, append, image, opened};

const OTHER: NodeId = NodeId(2);
const AT: TopicPartition =
    TopicPartition { topic: TopicId(uuid::Uuid::from_u128(7)), partition: PartitionIndex(0) };
const OLD: DirectoryId = DirectoryId(uuid::Uuid::from_u128(DIRECTORY));
const NEW: DirectoryId = DirectoryId(uuid::Uuid::from_u128(DIRECTORY + 1));

/// The first of `isr` leads, and this node's replica is said to be in that directory.
fn saying(isr: &[NodeId], said: DirectoryId) -> MetadataImage {
    let other = RegisterBrokerRecord { broker_id: OTHER.0, ..RegisterBrokerRecord::default() };
    let mut change = PartitionChangeRecord::new(AT);
    change.replicas = Some([NODE, OTHER].into_iter().collect());
    change.directories = Some([said, directory::UNASSIGNED].into_iter().collect());
    change.isr = Some(isr.iter().copied().collect());
    change.leader = Some(LeaderChange { leader: Some(isr[0].0) });
    let batch = Batch { metadata_version: 1, records: vec![other.into(), change.into()] };
    image(AT.topic, 1).apply(2, &batch).0
}

/// A replica with one record, whose move to the second directory ends with its next step.
async fn about_to_end() -> ([SimDir; 2], Partitions, Arc<Move>) {
    let dirs = [SimDir::named("-a"), SimDir::named("-b")];
    let partitions = opened(&dirs, &saying(&[NODE], OLD)).await;
    append(&partitions.lookup(AT).unwrap()).await;
    partitions.move_replica("t", Some(AT), AT.partition, &dirs[1].location()).await.unwrap();
    let one = partitions.moves().remove(0);
    (dirs, partitions, one)
}

/// The same after that step, of which the controller has not heard.
async fn moved() -> ([SimDir; 2], Partitions) {
    let (dirs, partitions, one) = about_to_end().await;
    assert!(matches!(partitions.step(&one).await, Ok(Stepped::Ended)));
    (dirs, partitions)
}

fn fail(dir: &SimDir, directory: &LogDirectory) {
    let operation = SimOperation::Write;
    dir.inject(SimFault { operation, path_contains: String::new(), after: 0, errno: 5 });
    directory.moved().insert("any-0", Offset::ZERO).unwrap_err();
}

fn to_tell(partitions: &Partitions) -> Option<DirectoryId> {
    partitions.misplaced().borrow().get(&AT).copied()
}

#[tokio::test(start_paused = true)]
async fn a_replica_moves_back_whose_move_ends_as_it_is_cancelled() {
    let (dirs, partitions, one) = about_to_end().await;
    let (busy, old) = (one.busy.lock().await, dirs[0].location());
    let cancel = partitions.move_replica("t", Some(AT), AT.partition, &old);
    let (stepped, cancelled, ()) =
        futures::join!(partitions.step(&one), cancel, async { drop(busy) });
    assert!(matches!((stepped, cancelled), (Ok(Stepped::Ended), Ok(()))));
    assert_eq!(partitions.moves().pop().map(|back| back.to.location()), Some(old));
}

#[tokio::test(start_paused = true)]
async fn the_controller_hears_of_a_move_to_a_directory_that_fails_right_after() {
    let (dirs, partitions) = moved().await;
    fail(&dirs[1], &partitions.directories()[1]);
    partitions.reconcile(&saying(&[NODE], OLD)).await.unwrap();
    assert_eq!(to_tell(&partitions), Some(NEW));
}

#[tokio::test(start_paused = true)]
async fn a_replica_is_lost_with_the_disk_that_it_has_just_moved_to_where_another_is_in_sync() {
    let (dirs, partitions) = moved().await;
    drop(partitions);
    for (isr, told) in [(&[NODE][..], None), (&[NODE, OTHER], Some(directory::LOST))] {
        dirs[0].kill();
        let partitions = opened(&dirs[..1], &saying(isr, OLD)).await;
        assert!(partitions.lookup(AT).is_none(), "what it has left is not served");
        assert_eq!(to_tell(&partitions), told);
    }
}

#[tokio::test(start_paused = true)]
async fn a_replica_begins_anew_in_the_directory_that_it_has_left() {
    let (dirs, partitions) = moved().await;
    fail(&dirs[1], &partitions.directories()[1]);
    let lost = saying(&[OTHER], directory::LOST);
    assert_eq!(partitions.replace_lost(&lost, partitions.lost(&lost)).await.unwrap(), 1);
    assert_eq!(to_tell(&partitions), Some(OLD));
    partitions.reconcile(&saying(&[OTHER], OLD)).await.unwrap();
    assert_eq!(partitions.lookup(AT).unwrap().log().log_end_offset(), Offset::ZERO);
}

#[tokio::test(start_paused = true)]
async fn a_lost_replica_is_placed_on_a_volume_that_reports_no_size() {
    let (dirs, partitions) = moved().await;
    dirs[0].hide_size();
    fail(&dirs[1], &partitions.directories()[1]);
    let lost = saying(&[OTHER], directory::LOST);
    assert_eq!(partitions.replace_lost(&lost, partitions.lost(&lost)).await.unwrap(), 1);
    assert_eq!(to_tell(&partitions), Some(OLD));
}

#[tokio::test(start_paused = true)]
async fn a_move_that_meets_damage_waits_for_the_repair() {
    let (dirs, partitions, one) = about_to_end().await;
    let (log, path) = (one.partition.log(), "t-0/00000000000000000000.log");
    let intact = dirs[0].backup().content(path).unwrap().to_vec();
    dirs[0].corrupt(path, intact.len() - 1, 1);
    for _ in 0..2 {
        assert!(matches!(partitions.step(&one).await, Ok(Stepped::Waits)));
    }
    let mut patch =
        Patch::begin(&log, log.segments().damaged_ranges().remove(0).offsets, 0).unwrap();
    patch.append(&[intact.clone().into()]).unwrap();
    patch.commit().unwrap();
    assert!(matches!(partitions.step(&one).await, Ok(Stepped::Ended)));
    assert_eq!(dirs[1].backup().content(path), Some(&*intact));
}

#[tokio::test(start_paused = true)]
async fn a_step_that_hangs_delays_only_the_deletion_of_its_replica() {
    for finishes_move in [false, true] {
        let (_dirs, partitions, one) = about_to_end().await;
        let (busy, without) = (one.busy.lock().await, image(AT.topic, 0));
        partitions.reconcile(&without).await.unwrap();
        partitions.create_postponed(&without).await.unwrap();
        assert!(partitions.all().is_empty() && partitions.has_postponed());

        drop(busy);
        if finishes_move {
            assert!(matches!(partitions.step(&one).await, Ok(Stepped::Ended)));
        }
        partitions.create_postponed(&without).await.unwrap();
        assert!(partitions.moves().is_empty() && !partitions.has_postponed());
        let is_empty =
            |one: &Arc<LogDirectory>| one.logs().is_empty() && one.moved().names().is_empty();
        assert!(partitions.directories().iter().all(is_empty));
    }
}
