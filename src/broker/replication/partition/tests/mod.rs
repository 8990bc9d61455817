//! What a follower's shell does with what its leader says.

mod deletion;
mod mirror;
mod tiering;
mod transactions;

use std::{
    pin::Pin,
    sync::{Arc, OnceLock, atomic::Ordering},
    task::{Context, Wake, Waker},
    time::Duration,
};

use bytes::Bytes;
use ottla_core::{
    base::{Blocking, BrokerEpoch, FurtherDelay, LeaderEpoch, NodeId, Offset},
    config::TopicConfig,
    protocol::batch::{BatchBuilder, BatchOptions, NewRecord},
};
use ottla_log::{Append, LostTail, Origin, SimDir};
use ottla_logging::CapturedLogs;
use ottla_transport::StreamClass;
use tokio::time;

use super::{Acks, AppendError, Assignment, Carrier, Partition, ReadRequest, Source, Standing};
use crate::{
    FetchWait, Isolation, Watch,
    streams::Downstream,
    subscription::{Answer, Progress, Session, Subscribe},
    tests::{self, NODE, NOW_MS, registration, replica, unflushed},
    wire::Pushed,
};

const EPOCH: LeaderEpoch = LeaderEpoch(3);

fn batch(base: i64, records: usize) -> Bytes {
    let options =
        BatchOptions { base_offset: Offset(base), leader_epoch: EPOCH, ..BatchOptions::default() };
    let mut builder = BatchBuilder::new(options);
    for _ in 0..records {
        builder.push(&NewRecord {
            timestamp_ms: NOW_MS,
            value: Some(b"v"),
            ..NewRecord::default()
        });
    }
    builder.build().unwrap().bytes().clone()
}

fn follower(config: TopicConfig) -> Arc<Partition> {
    let partition = replica(&SimDir::new(), config, Blocking::inline());
    let follow =
        Assignment::Follow { leader: NodeId(2), leader_epoch: EPOCH, broker_epoch: BrokerEpoch(1) };
    partition.assign(follow, partition.state().config());
    partition
}

/// Its subscription that is not answered yet.
fn session(partition: &Partition) -> Session {
    let inner = partition.state.lock();
    let super::Role::Following(following) = &inner.role else { panic!("it follows") };
    following.core.session().expect("it has subscribed")
}

fn push(partition: &Arc<Partition>, from: i64, records: Bytes, committed: i64, start: i64) {
    let progress = Progress {
        high_watermark: Offset(committed),
        last_stable_offset: Offset(committed),
        log_start_offset: Offset(start),
    };
    let session = session(partition);
    partition.pushed(Pushed { session, from: Offset(from), progress, records });
}

async fn pause(ms: u64) {
    time::sleep(Duration::from_millis(ms)).await;
}

#[tokio::test(start_paused = true)]
async fn a_follower_that_begins_within_a_batch_serves_what_is_committed() {
    let partition = follower(TopicConfig::default());
    partition.answered(session(&partition), Answer::StartAt(Offset(100)));
    pause(10).await;
    assert_eq!(partition.state().known_high_watermark(), Offset(100));
    partition.answered(session(&partition), Answer::Agreed);
    // The leader's log begins in the middle of a batch.
    push(&partition, 100, batch(98, 5), 103, 100);
    pause(10).await;
    assert_eq!(partition.log().log_start_offset(), Offset(100));
    assert_eq!(partition.state().known_high_watermark(), Offset(103));
    let isolation = Isolation::ReadUncommitted;
    let fetched = partition.fetch(Offset(100), 1_000, true, isolation, Source::AnyReplica);
    assert!(fetched.unwrap().records.is_some());
}

#[tokio::test(start_paused = true)]
async fn a_follower_whose_append_is_refused_follows_anew() {
    let partition = follower(TopicConfig::default());
    partition.answered(session(&partition), Answer::Agreed);
    let how = Append {
        origin: Origin::Replication,
        leader_epoch: EPOCH,
        log_append_time_ms: None,
        now_ms: NOW_MS,
    };
    partition.log().append(&[batch(0, 2)], how).unwrap();
    push(&partition, 0, batch(0, 1), 0, 0);
    pause(30_000).await;
    partition.handle_deadline();
    partition.answered(session(&partition), Answer::Agreed);
    push(&partition, 2, batch(2, 1), 3, 0);
    pause(10).await;
    assert_eq!(partition.log().log_end_offset(), Offset(3));
    assert_eq!(partition.state().known_high_watermark(), Offset(3));
}

#[tokio::test(start_paused = true)]
async fn a_leader_that_wrote_nothing_has_nothing_to_cut_when_it_follows() {
    let partition = follower(TopicConfig::default());
    partition.answered(session(&partition), Answer::Agreed);
    push(&partition, 0, batch(0, 1), 1, 0);
    pause(10).await;
    partition
        .assign(Assignment::Lead(registration(4, &[NODE]), Vec::new()), partition.state().config());
    assert_eq!(partition.log().epochs().latest(), Some(LeaderEpoch(4)));
    let (leader, leader_epoch, broker_epoch) = (NodeId(2), LeaderEpoch(5), BrokerEpoch(1));
    partition.assign(
        Assignment::Follow { leader, leader_epoch, broker_epoch },
        partition.state().config(),
    );
    assert_eq!(partition.log().epochs().latest(), Some(EPOCH));
}

#[tokio::test(start_paused = true)]
async fn a_follower_flushes_once_flush_ms_has_passed() {
    let relaxed =
        TopicConfig { flush_messages: 1_000_000, flush_ms: 500, ..TopicConfig::default() };
    let partition = follower(relaxed);
    partition.answered(session(&partition), Answer::Agreed);
    for base in [0, 1, 2] {
        push(&partition, base, batch(base, 1), 0, 0);
        pause(499).await;
        assert_eq!(unflushed(&partition), 1);
        pause(2).await;
        assert_eq!(unflushed(&partition), 0);
    }
}

#[tokio::test(start_paused = true)]
async fn a_lower_flush_ms_applies_without_waiting_for_the_old_timer() {
    let config =
        |flush_ms| TopicConfig { flush_messages: 1_000_000, flush_ms, ..TopicConfig::default() };
    for (former_ms, leads) in [(3_600_000, true), (3_600_000, false), (i64::MAX, false)] {
        let partition = follower(config(former_ms));
        partition.answered(session(&partition), Answer::Agreed);
        let assign = |flush_ms| {
            let (leader, broker_epoch) = (NodeId(2), BrokerEpoch(1));
            let assignment = if leads {
                Assignment::Lead(registration(4, &[NODE]), Vec::new())
            } else {
                Assignment::Follow { leader, leader_epoch: EPOCH, broker_epoch }
            };
            partition.assign(assignment, Arc::new(config(flush_ms)));
        };
        assign(former_ms);
        for base in [0, 1] {
            if leads {
                tests::append(&partition).await;
            } else {
                push(&partition, base, batch(base, 1), 0, 0);
            }
            pause(10).await;
            assert_eq!(unflushed(&partition), 1);
            assign(200);
            pause(201).await;
            assert_eq!(unflushed(&partition), 0, "{former_ms} {leads} {base}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn retries_of_internal_writers_do_not_accumulate_while_the_disk_hangs() {
    let delay = FurtherDelay::default();
    let disk = Blocking::slowed(1, Duration::ZERO, delay.clone());
    let partition = replica(&SimDir::new(), TopicConfig::default(), disk);
    partition
        .assign(Assignment::Lead(registration(1, &[NODE]), Vec::new()), partition.state().config());
    delay.set(Duration::from_secs(3_600));
    let append = |memory, origin| {
        partition.append(vec![tests::batch()], Carrier { bytes: 1, memory }, Acks::All, origin)
    };
    // A client's records are written even if it has disconnected.
    drop(append(Some(Arc::new(())), Origin::Client));
    let awaited = append(None, Origin::Coordinator);
    for _ in 0..100 {
        pause(11_000).await;
        drop(append(None, Origin::Coordinator));
    }
    assert!(partition.state.lock().appends.len() <= 4);
    delay.set(Duration::ZERO);
    assert_eq!(awaited.await.unwrap().unwrap().base_offset, Offset(1));
}

#[tokio::test(start_paused = true)]
async fn who_waits_for_a_leader_that_was_cut_off_is_sent_away() {
    let partition = replica(&SimDir::new(), TopicConfig::default(), Blocking::inline());
    let lead = |epoch, isr: &[NodeId]| {
        let lead = Assignment::Lead(registration(epoch, isr), Vec::new());
        partition.assign(lead, partition.state().config());
    };
    let append =
        || partition.append(vec![tests::batch()], Carrier::default(), Acks::All, Origin::Client);
    let fetch = |from| {
        let isolation = Isolation::ReadUncommitted;
        partition.fetch(Offset(from), 1_000, true, isolation, Source::Leader)
    };
    lead(0, &[NODE]);
    append().await.unwrap().unwrap();
    lead(1, &[NODE, NodeId(2)]);
    let mut waiting = append();
    pause(1_000).await;
    assert!(waiting.try_recv().is_err());
    partition.shared.out_of_touch.store(true, Ordering::Relaxed);
    partition.handle_deadline();
    for outcome in [waiting.await, append().await] {
        assert!(matches!(outcome.unwrap(), Err(AppendError::NotLeader)));
    }
    // What is committed stays so.
    assert!(partition.is_cut_off() && fetch(0).unwrap().records.is_some());
    // Alone in the ISR, it is the only one that can lead.
    lead(2, &[NODE]);
    append().await.unwrap().unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_follower_that_hears_first_of_its_new_leader_is_served_as_soon_as_that_one_leads() {
    let partition = follower(TopicConfig::default());
    let node = NodeId(3);
    let throttles = Arc::clone(&partition.shared.throttles);
    let stream = Arc::new(Downstream::new(node, StreamClass::Replica, throttles));
    let serves = || {
        let inner = partition.state.lock();
        matches!(&inner.role, super::Role::Leading(leading) if leading.core.waits_for(node)
            && !leading.core.misses_replica())
    };
    let subscribe = |session, epoch| {
        let subscribe = Subscribe {
            session: Session(session),
            broker_epoch: BrokerEpoch(1),
            leader_epoch: LeaderEpoch(epoch),
            log_end_offset: Offset(0),
            last_epoch: LeaderEpoch::NONE,
        };
        partition.subscribe(&stream, &subscribe);
    };
    let lead = |epoch| {
        let registration = registration(epoch, &[NODE, node]);
        partition.assign(Assignment::Lead(registration, Vec::new()), partition.state().config());
    };
    subscribe(1, EPOCH.0 + 1);
    lead(EPOCH.0 + 1);
    assert!(serves());
    // One that is over is not taken for a follower.
    subscribe(2, EPOCH.0 + 2);
    partition.unsubscribed(node, Session(2));
    lead(EPOCH.0 + 2);
    assert!(!serves());
    // Nor does one that comes late take the place of a newer one.
    subscribe(4, EPOCH.0 + 3);
    subscribe(3, EPOCH.0 + 3);
    partition.unsubscribed(node, Session(3));
    lead(EPOCH.0 + 3);
    assert!(serves());
}

/// A background thread clears the lost tail of an in-sync replica, possibly before it leads.
#[tokio::test(start_paused = true)]
async fn an_only_replica_reports_an_unclean_election_if_it_had_lost_its_tail() {
    for has_lost_tail in [false, true] {
        let logs = CapturedLogs::warnings_of("ottla_replication");
        let partition = replica(&SimDir::new(), TopicConfig::default(), Blocking::inline());
        if has_lost_tail {
            partition.log().mark_lost_tail(LostTail::new(Offset(10), true)).unwrap();
        }
        partition.set_standing(Standing { is_in_sync: true, ..Standing::default() });
        partition.log().clear_lost_tail().unwrap();
        let mut elected = registration(4, &[NODE]);
        elected.recovering = true;
        partition.assign(Assignment::Lead(elected, Vec::new()), partition.state().config());
        assert_eq!(logs.text().contains("unclean election"), has_lost_tail);
    }
}

/// A fetch session that looks for changes at the moment at which its client's write is acknowledged.
#[derive(Default)]
struct PromptSession {
    wait: Arc<FetchWait>,
    found_change: OnceLock<bool>,
}

impl Wake for PromptSession {
    fn wake(self: Arc<Self>) {
        self.found_change.get_or_init(|| !self.wait.take_changes().is_empty());
    }
}

#[tokio::test(start_paused = true)]
async fn a_fetch_session_learns_of_a_write_before_it_is_acknowledged() {
    for (acks, flush_messages) in
        [(Acks::All, 1), (Acks::Leader, 1), (Acks::All, 1_000), (Acks::Leader, 1_000)]
    {
        let config = TopicConfig { flush_messages, ..TopicConfig::default() };
        let partition = replica(&SimDir::new(), config, Blocking::inline());
        let lead = Assignment::Lead(registration(0, &[NODE]), Vec::new());
        partition.assign(lead, partition.state().config());
        let session = Arc::new(PromptSession::default());
        let request = ReadRequest {
            from: Offset::ZERO,
            max_bytes: 1_000,
            at_least_one: true,
            isolation: Isolation::ReadUncommitted,
            source: Source::Leader,
        };
        let watch = Watch { wait: &session.wait, slot: 0 };
        assert!(partition.fetch_cached(request, Some(watch)).unwrap().is_at_end);

        let mut outcome =
            partition.append(vec![tests::batch()], Carrier::default(), acks, Origin::Client);
        let waker = Waker::from(Arc::clone(&session));
        assert!(Pin::new(&mut outcome).poll(&mut Context::from_waker(&waker)).is_pending());
        pause(10).await;
        outcome.try_recv().unwrap().unwrap();
        assert_eq!(session.found_change.get(), Some(&true), "{acks:?}, {flush_messages}");
    }
}
