//! A replica of a mirror partition, in virtual time.

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use futures::FutureExt as _;
use ottla_core::{
    base::{Blocking, BrokerEpoch, LeaderEpoch, NodeId, Offset, ProducerEpoch, ProducerId},
    config::TopicConfig,
    link::{LocalError, MirrorLog, MirrorPartition, Phase, Truncation},
    protocol::batch::{
        Attributes, Batch, BatchBuilder, BatchOptions, Header, Marker, NewRecord, Producer,
    },
};
use ottla_log::{LogConfig, LogDirectory, Origin, SimDir, SimFault, SimOperation, StoredCopy};
use ottla_logging::CapturedLogs;
use ottla_tiering::tier_reader::{TierReader, simulated::SimulatedStore as Store};
use tokio::time;

use crate::partition::{
    Acks, AppendError, Assignment, Carrier, FetchError, Isolation, Partition, TxnProtocol,
    role::Role,
};
use crate::{
    subscription::{Answer, Progress, Session},
    tests::{NODE, NOW_MS, batch, registration, replica, replica_in},
    wire::Pushed,
};

const OTHER: NodeId = NodeId(2);
const COPYING: MirrorPartition =
    MirrorPartition { since_epoch: LeaderEpoch(0), phase: Phase::Copying, truncation: None };
const ABORT: Marker = Marker {
    producer_id: ProducerId(5),
    producer_epoch: ProducerEpoch(3),
    committed: false,
    coordinator_epoch: 0,
    transaction_version: 0,
};

const fn truncated(offset: i64, epoch: i32) -> MirrorPartition {
    let truncation = Some(Truncation { offset: Offset(offset), epoch: LeaderEpoch(epoch) });
    MirrorPartition { truncation, ..COPYING }
}

fn build(options: BatchOptions, offsets: std::ops::Range<i64>) -> Batch {
    let mut builder =
        BatchBuilder::new(BatchOptions { base_offset: Offset(offsets.start), ..options });
    for _ in offsets {
        builder.push(&NewRecord { timestamp_ms: NOW_MS, ..NewRecord::default() });
    }
    builder.build().unwrap()
}

fn plain(offsets: std::ops::Range<i64>) -> Bytes {
    let options = BatchOptions { leader_epoch: LeaderEpoch(0), ..BatchOptions::default() };
    build(options, offsets).bytes().clone()
}

fn transactional(offset: i64) -> Batch {
    let producer = Producer { id: ProducerId(5), epoch: ProducerEpoch(3), base_sequence: 0 };
    let attributes = Attributes::default().with_transactional(true);
    build(BatchOptions { producer, attributes, ..BatchOptions::default() }, offset..offset + 1)
}

fn new_replica() -> Arc<Partition> {
    let disk = Blocking::simulated(1, Duration::from_millis(5));
    replica(&SimDir::new(), TopicConfig::default(), disk)
}

fn assign(partition: &Arc<Partition>, epoch: i32, isr: &[NodeId], mirror: Option<MirrorPartition>) {
    let lead = Assignment::Lead(registration(epoch, isr), Vec::new());
    partition.assign_with(lead, mirror, partition.state().config());
}

async fn lead(partition: &Arc<Partition>, epoch: i32, it: MirrorPartition) -> Arc<dyn MirrorLog> {
    assign(partition, epoch, &[NODE], Some(it));
    partition.mirror_log(LeaderEpoch(epoch)).await.unwrap()
}

fn produce(
    partition: &Arc<Partition>,
) -> impl Future<Output = Result<Offset, AppendError>> + use<> {
    let outcome = partition.append(vec![batch()], Carrier::default(), Acks::All, Origin::Client);
    outcome.map(|outcome| outcome.unwrap().map(|appended| appended.base_offset))
}

/// The log start offset, the high watermark and the log end offset.
fn offsets(partition: &Partition) -> [i64; 3] {
    let log = partition.log();
    [log.log_start_offset().0, partition.state().known_high_watermark().0, log.log_end_offset().0]
}

#[tokio::test(start_paused = true)]
async fn appends_are_pipelined_and_a_failure_fails_those_behind_it() {
    let partition = new_replica();
    let log = lead(&partition, 0, COPYING).await;
    let appends = [
        log.append(Offset(0), vec![plain(10..12), plain(12..13)]),
        log.append(Offset(13), vec![plain(20..22)]),
        log.append(Offset(22), vec![plain(22..23).slice(..30)]),
        log.append(Offset(23), vec![plain(23..24)]),
    ];
    let outcomes = futures::future::join_all(appends).await;
    let failed = [Err(LocalError::Malformed), Err(LocalError::UnexpectedEnd)];
    assert_eq!(outcomes, [[Ok(()); 2], failed].concat());
    assert_eq!(offsets(&partition), [0, 22, 22]);

    assert_eq!(log.read(Offset(13), 1).await, Ok(plain(20..22)));
    assert_eq!(log.read(Offset(22), 1).await, Ok(Bytes::new()));
    assert_eq!(log.read(Offset(23), 1).await, Err(LocalError::OffsetOutOfRange));
    assert_eq!(log.batch_before(Offset(20)).await, Ok(Some(plain(12..13))));
    log.delete_before(Offset(13)).await.unwrap();
    assert_eq!(log.batch_before(Offset(20)).await, Ok(None));
    log.delete_before(Offset(99)).await.unwrap();
    assert_eq!(log.position().unwrap().log_start_offset, Offset(22));
}

#[tokio::test(start_paused = true)]
async fn each_phase_admits_only_its_writers() {
    let partition = new_replica();
    let check_read_only = async || {
        assert!(matches!(produce(&partition).await, Err(AppendError::ReadOnlyMirror)));
        let marker = partition.append_marker(ABORT).await.unwrap();
        assert!(matches!(marker, Err(AppendError::ReadOnlyMirror)));
        let guard = partition.guard_transaction(transactional(0), TxnProtocol::Implicit);
        assert!(matches!(guard, Err(AppendError::ReadOnlyMirror)));
        assert!(matches!(partition.delete_records(None), Err(FetchError::ReadOnlyMirror)));
    };
    let copying = lead(&partition, 0, COPYING).await;
    copying.append(Offset(0), vec![transactional(4).bytes().clone()]).await.unwrap();
    check_read_only().await;
    assert_eq!(partition.visible_end(Isolation::ReadCommitted).unwrap(), Offset(4));

    let queued = copying.append(Offset(5), vec![plain(5..6)]);
    let phase = Phase::Stopping { stop_epoch: LeaderEpoch(1) };
    assign(&partition, 1, &[NODE], Some(MirrorPartition { phase, ..COPYING }));
    assert_eq!(queued.await, Err(LocalError::NotLeader));
    // Nothing is written in epoch 1.
    let stopping = lead(&partition, 2, MirrorPartition { phase, ..COPYING }).await;
    assert!(partition.mirror_log(LeaderEpoch(1)).await.is_none());
    assert_eq!(copying.append(Offset(5), Vec::new()).await, Err(LocalError::NotLeader));
    assert_eq!(copying.delete_before(Offset(5)).await, Err(LocalError::NotLeader));
    assert_eq!(stopping.append(Offset(5), vec![plain(5..6)]).await, Err(LocalError::Malformed));
    check_read_only().await;
    let [open] = stopping.open_transactions()[..] else { panic!("one transaction is open") };
    assert_eq!((open.first_offset, open.producer_epoch), (Offset(4), ProducerEpoch(3)));
    let mut abort = ABORT.batch(NOW_MS).to_vec();
    abort[7] = 5;
    stopping.append(Offset(5), vec![abort.into()]).await.unwrap();
    assert_eq!(stopping.open_transactions(), []);
    assert_eq!(stopping.end_before_epoch(LeaderEpoch(1)), Offset(5));
    partition.apply_retention(i64::MAX / 2, true).unwrap();
    assert_eq!(offsets(&partition), [0, 6, 6]);

    let (writable_epoch, copied_end) = (LeaderEpoch(3), Offset(5));
    let phase = Phase::Writable { writable_epoch, copied_end, aborted_transactions: 1 };
    assign(&partition, 3, &[NODE], Some(MirrorPartition { phase, ..COPYING }));
    assert!(partition.mirror_log(writable_epoch).await.is_none());
    assert_eq!(stopping.append(Offset(6), Vec::new()).await, Err(LocalError::NotLeader));
    assert_eq!(produce(&partition).await.unwrap(), Offset(6));
    assert_eq!(partition.delete_records(None).unwrap(), Offset(7));
}

#[tokio::test(start_paused = true)]
async fn a_promotion_waits_for_the_log_start_offset_of_the_isr_only() {
    let partition = new_replica();
    let log = lead(&partition, 0, COPYING).await;
    log.append(Offset(0), vec![plain(0..4)]).await.unwrap();
    let stopping = Phase::Stopping { stop_epoch: LeaderEpoch(2) };
    // The other replica is live, but never responds.
    for (epoch, phase, isr, completes) in [
        (1, Phase::Copying, &[NODE, OTHER][..], true),
        (2, stopping, &[NODE, OTHER], false),
        (3, stopping, &[NODE], true),
    ] {
        let mut registration = registration(epoch, &[NODE, OTHER]);
        registration.isr.retain(|node| isr.contains(node));
        let mirror = Some(MirrorPartition { phase, ..COPYING });
        partition.assign_with(
            Assignment::Lead(registration, Vec::new()),
            mirror,
            partition.state().config(),
        );
        let log = partition.mirror_log(LeaderEpoch(epoch)).await.unwrap();
        let stored = time::timeout(Duration::from_secs(5), log.delete_before(Offset(2))).await;
        assert_eq!(stored.ok(), completes.then_some(Ok(())), "epoch {epoch}");
    }
}

#[tokio::test(start_paused = true)]
async fn only_the_link_frees_segments_until_the_promotion() {
    let (partition, later_ms) = (new_replica(), NOW_MS + 10_000);
    let log = lead(&partition, 0, COPYING).await;
    let brief = Arc::new(LogConfig { segment_bytes: 100, retention_ms: 1, ..LogConfig::default() });
    partition.log().set_config(Arc::clone(&brief));
    for base in 0..4 {
        log.append(Offset(base), vec![plain(base..base + 1)]).await.unwrap();
    }
    assert_eq!(partition.apply_retention(later_ms, true).unwrap(), 0);
    assert_eq!((offsets(&partition), partition.log().segments().count()), ([0, 4, 4], 4));
    log.delete_before(Offset(1)).await.unwrap();
    assert_eq!(partition.log().segments().count(), 3);
    // A follower only raises its log start offset, and leaves the segments to the retention task.
    partition.log().raise_start(Offset(2));
    assert_eq!(partition.apply_retention(later_ms, true).unwrap(), 1);
    assert_eq!(offsets(&partition), [2, 4, 4]);

    let (writable_epoch, copied_end) = (LeaderEpoch(1), Offset(4));
    let phase = Phase::Writable { writable_epoch, copied_end, aborted_transactions: 0 };
    assign(&partition, 1, &[NODE], Some(MirrorPartition { phase, ..COPYING }));
    assert!(partition.mirror_log(writable_epoch).await.is_none());
    partition.log().set_config(brief);
    assert_eq!(partition.apply_retention(later_ms, true).unwrap(), 2);
}

#[tokio::test(start_paused = true)]
async fn an_adoption_fails_the_writes_that_it_may_discard() {
    let partition = new_replica();
    assign(&partition, 0, &[NODE], None);
    for _ in 0..3 {
        produce(&partition).await.unwrap();
    }
    assign(&partition, 1, &[NODE, OTHER], None);
    let uncommitted = produce(&partition);
    time::sleep(Duration::from_secs(1)).await;
    let queued = produce(&partition);
    let log = lead(&partition, 2, truncated(2, 2)).await;
    assert_eq!(offsets(&partition), [0, 2, 2]);
    log.append(Offset(2), vec![plain(2..9)]).await.unwrap();
    for outcome in [uncommitted.await, queued.await] {
        assert!(matches!(outcome, Err(AppendError::NotLeader)));
    }
    lead(&partition, 3, truncated(2, 2)).await;
    assert_eq!(offsets(&partition), [0, 9, 9]);
}

#[tokio::test(start_paused = true)]
async fn a_replica_whose_disk_fails_during_the_preparation_takes_no_role() {
    let dir = SimDir::new();
    let partition = replica(&dir, TopicConfig::default(), Blocking::inline());
    let (operation, path_contains) = (SimOperation::Write, "ottla-mirror".to_owned());
    dir.inject(SimFault { operation, path_contains, after: 0, errno: 5 });
    assign(&partition, 0, &[NODE], Some(COPYING));
    assert!(partition.mirror_log(LeaderEpoch(0)).await.is_none());
    assert!(partition.storage().is_offline() && partition.state().leader_epoch().is_none());
}

/// Follows in `epoch`, with a subscription that the leader has accepted.
async fn follow(partition: &Arc<Partition>, epoch: i32, mirror: MirrorPartition) -> Session {
    let (leader_epoch, broker_epoch) = (LeaderEpoch(epoch), BrokerEpoch(1));
    let follow = Assignment::Follow { leader: OTHER, leader_epoch, broker_epoch };
    partition.assign_with(follow, Some(mirror), partition.state().config());
    partition.role_taken_up().await;
    let session = match &partition.state.lock().role {
        Role::Following(following) => following.core.session().unwrap(),
        role => panic!("{role:?}"),
    };
    partition.answered(session, Answer::Agreed);
    session
}

async fn push(partition: &Arc<Partition>, session: Session, start: i64, records: Bytes) {
    let (from, end) = (offsets(partition)[2], Header::parse(&records).unwrap().next_offset());
    let progress =
        Progress { high_watermark: end, last_stable_offset: end, log_start_offset: Offset(start) };
    partition.pushed(Pushed { session, from: Offset(from), progress, records });
    time::sleep(Duration::from_millis(100)).await;
}

#[tokio::test(start_paused = true)]
async fn a_follower_truncates_committed_records_without_reporting_a_loss() {
    let logs = CapturedLogs::warnings_of("ottla_replication::partition");
    let partition = new_replica();
    let session = follow(&partition, 0, COPYING).await;
    push(&partition, session, 0, plain(0..4)).await;
    push(&partition, session, 3, plain(4..8)).await;
    assert_eq!(offsets(&partition), [3, 8, 8]);
    follow(&partition, 1, truncated(6, 1)).await;
    assert_eq!(offsets(&partition), [3, 4, 4]);
    let session = follow(&partition, 2, truncated(1, 2)).await;
    assert_eq!(offsets(&partition), [1, 1, 1]);
    push(&partition, session, 1, plain(1..5)).await;
    // The leader has deleted everything, and then copied a batch that holds its log start offset.
    push(&partition, session, 5, plain(3..7)).await;
    assert_eq!(offsets(&partition), [5, 7, 7]);
    assert_eq!(logs.text(), "");
}

#[tokio::test(start_paused = true)]
async fn a_truncation_into_evicted_records_waits_for_the_store_and_reopens_a_transaction() {
    for (is_lost, expected) in [(false, (2, Some(Offset(1)))), (true, (0, None))] {
        let directory = LogDirectory::open(Arc::new(SimDir::new())).unwrap();
        let partition = replica_in(directory, TopicConfig::default(), Blocking::inline());
        let mut marker = ABORT.batch(NOW_MS).to_vec();
        marker[..8].copy_from_slice(&2_i64.to_be_bytes());
        let mut batches = [plain(0..1).to_vec(), transactional(1).bytes().to_vec(), marker];
        batches.iter_mut().for_each(|batch| batch[12..16].fill(0));
        let (log, end, leader_epoch) = (partition.log(), Offset(3), LeaderEpoch(0));
        let how = ottla_log::Append {
            origin: Origin::Replication,
            leader_epoch,
            log_append_time_ms: None,
            now_ms: NOW_MS,
        };
        log.append(&batches.clone().map(Bytes::from), how).unwrap();
        log.producers().high_watermark_moved(end);
        log.evict(StoredCopy { end, last_epoch: leader_epoch, incarnation: 0 }, None, end, NOW_MS)
            .unwrap();
        let (store, mut manifest) = (Store::new(1), Store::manifest(partition.id()));
        let chunk = store.upload(&mut manifest, batches.concat(), end, &[]).await;
        partition.shared.tier_reader.set(TierReader::new(store.clone(), 1 << 20, 1)).unwrap();
        if is_lost {
            store.bucket.remove(&chunk.object.chunk_key(manifest.place));
        }

        store.bucket.set_down(true);
        assign(&partition, 1, &[NODE], Some(truncated(2, 1)));
        time::sleep(Duration::from_secs(10)).await;
        assert_eq!((partition.state().leader_epoch(), log.log_end_offset()), (None, end));
        store.bucket.set_down(false);
        partition.mirror_log(LeaderEpoch(1)).await.unwrap();
        assert_eq!((log.log_end_offset().0, log.producers().first_unstable_offset(end)), expected);
    }
}
