//! Replicas of a tiered log, with the test as the stream between them.

use std::{sync::Arc, time::Duration};

use ottla_core::{
    base::{Blocking, BrokerEpoch, LeaderEpoch, NodeId, Offset, ProducerEpoch, ProducerId},
    config::TopicConfig,
    protocol::batch::{BatchBuilder, BatchOptions, NewRecord, Producer},
};
use ottla_log::{
    ExportCursor, ExportRequest, Log, LogConfig, LogDirectory, Origin, RepairSource, SimDir,
    StoredCopy,
};
use ottla_transport::StreamClass;
use rand::{RngExt as _, SeedableRng as _, rngs::SmallRng};
use tokio::time;

use crate::partition::{Acks, Assignment, Carrier, FetchError, Partition, Role, Turn};
use crate::{
    leader::Registration,
    log_report,
    repair::Offer,
    streams::Downstream,
    subscription::{Answer, LogView, Progress, Refusal, Session, Subscribe},
    tests::{NODE, NOW_MS, registration, replica_in},
    wire::{HistoryReply, Pushed, Reply},
};

/// Each replica is node 1 to itself, and this node to the other.
const PEER: NodeId = NodeId(2);

/// A replica with two batches per segment.
fn tiered() -> Arc<Partition> {
    let directory = LogDirectory::open(Arc::new(SimDir::new())).unwrap();
    let partition = replica_in(directory, TopicConfig::default(), Blocking::inline());
    partition.log().set_config(Arc::new(LogConfig { segment_bytes: 150, ..LogConfig::default() }));
    partition
}

fn lead(partition: &Arc<Partition>, epoch: i32) {
    let registration =
        Registration { replicas: [NODE, PEER].into(), ..registration(epoch, &[NODE]) };
    partition.assign(Assignment::Lead(registration, Vec::new()), partition.state().config());
}

/// Appends batches of one record, each from a new producer.
async fn append(partition: &Arc<Partition>, count: i64) {
    for _ in 0..count {
        let epoch = i64::from(partition.state().leader_epoch().unwrap().0);
        let id = ProducerId(epoch * 1000 + partition.log().log_end_offset().0);
        let producer = Producer { id, epoch: ProducerEpoch(0), base_sequence: 0 };
        let mut builder = BatchBuilder::new(BatchOptions { producer, ..BatchOptions::default() });
        builder.push(&NewRecord { timestamp_ms: NOW_MS, ..NewRecord::default() });
        let batches = vec![builder.build().unwrap().bytes().clone()];
        partition
            .append(batches, Carrier::default(), Acks::All, Origin::Client)
            .await
            .unwrap()
            .unwrap();
    }
}

fn evict(partition: &Arc<Partition>, end: i64) {
    let last_epoch = partition.log().epochs().at(Offset(end - 1)).unwrap_or(LeaderEpoch::NONE);
    partition
        .evict(StoredCopy { end: Offset(end), last_epoch, incarnation: 1 }, None, NOW_MS)
        .unwrap();
}

/// A leader in epoch 0 with ten records, of which six are evicted.
async fn leader() -> Arc<Partition> {
    let partition = tiered();
    lead(&partition, 0);
    append(&partition, 10).await;
    evict(&partition, 7);
    partition
}

fn offsets(partition: &Partition) -> [i64; 3] {
    let log = partition.log();
    [log.log_start_offset().0, log.local_start_offset().0, log.log_end_offset().0]
}

fn stream(leader: &Partition) -> Downstream {
    Downstream::new(PEER, StreamClass::Replica, Arc::clone(&leader.shared.throttles))
}

async fn pause() {
    time::sleep(Duration::from_millis(100)).await;
}

fn follow(follower: &Arc<Partition>, leader: &Partition) {
    let (leader_epoch, broker_epoch) = (leader.state().leader_epoch().unwrap(), BrokerEpoch(1));
    follower.rest();
    follower.assign(
        Assignment::Follow { leader: PEER, leader_epoch, broker_epoch },
        follower.state().config(),
    );
}

/// Delivers the follower's subscription and its response. Returns the session if the logs agree.
async fn subscribe(
    follower: &Arc<Partition>,
    leader: &Arc<Partition>,
    stream: &Arc<Downstream>,
) -> Option<Session> {
    pause().await;
    follower.handle_deadline();
    let session = match &follower.state.lock().role {
        Role::Following(following) => following.core.session().unwrap(),
        _ => panic!("the replica does not follow"),
    };
    let subscribe = Subscribe {
        session,
        broker_epoch: BrokerEpoch(1),
        leader_epoch: leader.state().leader_epoch().unwrap(),
        log_end_offset: follower.log().log_end_offset(),
        last_epoch: follower.log().last_epoch(),
    };
    leader.subscribe(stream, &subscribe);
    pause().await;
    let frame = stream.take_response().unwrap();
    if let Some(HistoryReply(session, history)) = HistoryReply::decode(&frame).unwrap() {
        follower.handle_history(session, history);
        return None;
    }
    let Ok(Reply::Answer(session, answer)) = Reply::decode(frame) else { panic!("no answer") };
    follower.answered(session, answer);
    (answer == Answer::Agreed).then_some(session)
}

/// Replicates the whole log, and checks that both replicas then know the same about every offset.
async fn catch_up(follower: &Arc<Partition>, leader: &Arc<Partition>) {
    follow(follower, leader);
    let (stream, mut session) = (Arc::new(stream(leader)), None);
    for _ in 0..10 {
        if session.is_none() {
            session = subscribe(follower, leader, &stream).await;
        }
    }
    let (session, ours, theirs) = (session.unwrap(), follower.log(), leader.log());
    let (log_start_offset, end) = (theirs.log_start_offset(), theirs.log_end_offset());
    let progress = Progress { high_watermark: end, last_stable_offset: end, log_start_offset };
    while let Some(slice) = theirs.read(ours.log_end_offset(), end, 0, true).unwrap() {
        let (from, mut records) = (ours.log_end_offset(), vec![0; slice.len_bytes as usize]);
        slice.read_at(0, &mut records).unwrap();
        follower.pushed(Pushed { session, from, progress, records: records.into() });
        pause().await;
        assert!(ours.log_end_offset() > from);
    }
    assert_eq!((ours.log_start_offset(), ours.log_end_offset()), (log_start_offset, end));
    assert!((0..end.0).all(|at| ours.epochs().at(Offset(at)) == theirs.epochs().at(Offset(at))));
    let ids = |log: &Log| -> Vec<_> {
        log.producers().active().iter().map(|producer| producer.producer_id).collect()
    };
    assert_eq!((ids(&ours), ids(&ours).len() as i64), (ids(&theirs), end.0));
}

#[tokio::test(start_paused = true)]
async fn a_new_replica_copies_only_the_local_records() {
    let (leader, follower) = (leader().await, tiered());
    catch_up(&follower, &leader).await;
    assert_eq!((offsets(&follower), follower.log().evicted().incarnation()), ([0, 6, 10], Some(1)));
    // Elections see no difference between replicas that have evicted different offsets.
    evict(&follower, 10);
    let report = |it: &Partition| log_report(it.id(), LeaderEpoch(1), &it.log(), Offset(10), true);
    assert_eq!((offsets(&follower), report(&follower)), ([0, 10, 10], report(&leader)));
}

#[tokio::test(start_paused = true)]
async fn a_subscription_that_eviction_overtakes_is_closed() {
    let (leader, follower) = (leader().await, tiered());
    let stream = Arc::new(stream(&leader));
    follow(&follower, &leader);
    assert_eq!(subscribe(&follower, &leader, &stream).await, None);
    let session = subscribe(&follower, &leader, &stream).await.unwrap();
    evict(&leader, 8);
    let turn = leader.next_turn(&stream, session, |_| true);
    assert!(matches!(turn, Turn::Close(Refusal::OffsetOutOfRange)));
    catch_up(&follower, &leader).await;
    assert_eq!(offsets(&follower), [0, 8, 10]);
}

#[tokio::test(start_paused = true)]
async fn a_peer_neither_offers_evicted_records_nor_has_deleted_them() {
    let (log, surveys) = (leader().await.log(), Default::default());
    let wanted = Offset(2)..Offset(8);
    let missing = RepairSource { log: &log, surveys: &surveys, now_ms: NOW_MS }.missing(&wanted);
    let offer = Offer::new(&wanted, log.log_start_offset(), Offset(10), &missing.unwrap());
    assert_eq!(offer.deleted_below, Offset::ZERO);
    assert_eq!([5, 6].map(|at| offer.intact_from(Offset(at))), [None, Some(Offset(8))]);
}

#[tokio::test(start_paused = true)]
async fn only_the_current_leader_exports_and_applies_retention() {
    let leader = leader().await;
    let offsets_wanted = Offset(6)..Offset(99);
    let request = ExportRequest {
        offsets: offsets_wanted,
        max_bytes: 999,
        is_copy: false,
        now_ms: NOW_MS,
        buffers: Default::default(),
    };
    let export = |epoch| leader.export(LeaderEpoch(epoch), &request, &ExportCursor::default());
    assert_eq!(export(0).unwrap().unwrap().offsets.end, leader.stable_end());
    assert!(matches!(export(1), Err(FetchError::NotLeader)));
    assert!(leader.raise_log_start(LeaderEpoch(1), Offset(3)).await.is_err());
    assert_eq!(leader.raise_log_start(LeaderEpoch(0), Offset(3)).await.unwrap(), Offset(3));
    leader.handle_remote_incarnation(1);
    assert_eq!(offsets(&leader), [3, 6, 10]);
    leader.handle_remote_incarnation(2);
    assert_eq!(offsets(&leader), [6, 6, 10]);
}

/// Both replicas evict, and leadership changes without regard to who has more. Returns how often a
/// replica had to truncate within its evicted offsets.
async fn elect_and_evict(seed: u64) -> u32 {
    let mut rng = SmallRng::seed_from_u64(seed);
    let (mut leader, mut follower, mut epoch, mut deep) = (leader().await, tiered(), 0, 0);
    for _ in 0..20 {
        match rng.random_range(0..6) {
            0 | 1 => append(&leader, rng.random_range(1..5)).await,
            2 | 3 => {
                let replica = if rng.random_bool(0.7) { &leader } else { &follower };
                evict(replica, offsets(replica)[2] - rng.random_range(0..3));
            }
            4 => catch_up(&follower, &leader).await,
            _ => {
                (leader, follower, epoch) = (follower, leader, epoch + 1);
                deep += u32::from((1..offsets(&follower)[1]).contains(&offsets(&leader)[2]));
                lead(&leader, epoch);
                append(&leader, 1).await;
                catch_up(&follower, &leader).await;
            }
        }
        assert_eq!([offsets(&leader)[0], offsets(&follower)[0]], [0, 0], "seed {seed}");
    }
    deep
}

#[tokio::test(start_paused = true)]
async fn replicas_agree_after_unclean_elections_and_evictions() {
    for seed in 0..4 {
        elect_and_evict(seed).await;
    }
}

mod long {
    #[tokio::test(start_paused = true)]
    #[ignore = "slow"]
    async fn replicas_agree_after_unclean_elections_and_evictions() {
        let mut deep = 0;
        for seed in 0..200 {
            deep += super::elect_and_evict(seed).await;
        }
        assert!(deep > 20, "only {deep} truncations reached evicted offsets");
    }
}
