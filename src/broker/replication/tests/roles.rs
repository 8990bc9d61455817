//! Appends, flushes and reads of one partition as its role changes.

use super::*;

/// A partition that this node leads alone.
fn partition(dir: &SimDir, config: TopicConfig, blocking: Blocking) -> Arc<Partition> {
    let partition = replica(dir, config, blocking);
    partition
        .assign(Assignment::Lead(registration(0, &[NODE]), Vec::new()), partition.state().config());
    partition
}

/// A batch of one record of producer 5.
fn sequenced(base_sequence: i32) -> Bytes {
    let producer = Producer { id: ProducerId(5), epoch: ProducerEpoch(0), base_sequence };
    let mut builder = BatchBuilder::new(BatchOptions { producer, ..BatchOptions::default() });
    builder.push(&NewRecord { timestamp_ms: NOW_MS, ..NewRecord::default() });
    builder.build().unwrap().bytes().clone()
}

#[tokio::test(start_paused = true)]
async fn who_is_elected_out_of_sync_says_so() {
    let logs = CapturedLogs::warnings_of("ottla_replication");
    let partition = replica(&SimDir::new(), TopicConfig::default(), Blocking::inline());
    let lead = |epoch, recovering, replicas: &[NodeId]| {
        let registration = Registration { recovering, ..registration(epoch, replicas) };
        partition.assign(Assignment::Lead(registration, Vec::new()), partition.state().config());
    };
    lead(0, false, &[NODE, NodeId(2)]);
    lead(1, true, &[NODE]);
    assert_eq!(logs.text(), "");
    lead(2, true, &[NODE, NodeId(2)]);
    let said = logs.text();
    assert!(said.contains("acknowledged records may be lost") && said.contains("t-0"), "{said}");
}

#[tokio::test(start_paused = true)]
async fn a_write_outlives_the_replica_that_it_waited_for() {
    let other = NodeId(2);
    let partition = replica(&SimDir::new(), TopicConfig::default(), Blocking::inline());
    let lead = |epoch, isr: &[NodeId]| {
        partition.assign(
            Assignment::Lead(registration(epoch, isr), Vec::new()),
            partition.state().config(),
        );
    };
    lead(0, &[NODE, other]);
    let mut waiting =
        partition.append(vec![batch()], Carrier::default(), Acks::All, Origin::Client);
    assert!(time::timeout(Duration::from_secs(1), &mut waiting).await.is_err());
    // The end of a reassignment: the leader stays, in another epoch.
    lead(1, &[NODE]);
    assert_eq!(waiting.await.unwrap().unwrap().base_offset, Offset::ZERO);
}

#[tokio::test]
async fn what_was_written_for_one_epoch_is_not_written_in_the_next() {
    let partition = replica(&SimDir::new(), TopicConfig::default(), Blocking::inline());
    partition
        .assign(Assignment::Lead(registration(4, &[NODE]), Vec::new()), partition.state().config());
    let append = async |epoch| {
        let (epoch, acks, origin) = (LeaderEpoch(epoch), Acks::Leader, Origin::Coordinator);
        partition.append_in(epoch, vec![batch()], Carrier::default(), acks, origin).await.unwrap()
    };
    assert!(matches!(append(3).await, Err(AppendError::NotLeader)));
    assert!(append(4).await.is_ok());
}

#[tokio::test(start_paused = true)]
async fn a_record_is_flushed_once_flush_ms_has_passed() {
    let relaxed =
        TopicConfig { flush_messages: 1_000_000, flush_ms: 500, ..TopicConfig::default() };
    let partition = partition(&SimDir::new(), relaxed, Blocking::inline());
    for _ in 0..3 {
        append(&partition).await;
        assert_eq!(unflushed(&partition), 1);
        time::sleep(Duration::from_millis(499)).await;
        append(&partition).await;
        assert_eq!(unflushed(&partition), 2);
        time::sleep(Duration::from_millis(2)).await;
        assert_eq!(unflushed(&partition), 0);
    }
}

#[tokio::test(start_paused = true)]
async fn a_batch_that_was_in_flight_behind_a_refused_one_is_to_be_sent_again() {
    let partition = replica(&SimDir::new(), TopicConfig::default(), Blocking::inline());
    let append = async |sequence, acks| {
        partition
            .append(vec![sequenced(sequence)], Carrier::default(), acks, Origin::Client)
            .await
            .unwrap()
    };
    let lead = |epoch, min_insync_replicas| {
        let replicas = [NODE, NodeId(2)].into();
        let alone = registration(epoch, &[NODE]);
        let registration = Registration { replicas, min_insync_replicas, ..alone };
        partition.assign(Assignment::Lead(registration, Vec::new()), partition.state().config());
    };
    assert!(matches!(append(0, Acks::All).await, Err(AppendError::NotLeader)));
    lead(0, 1);
    assert!(matches!(append(1, Acks::All).await, Err(AppendError::OutOfTurn)));
    append(0, Acks::All).await.unwrap();
    append(1, Acks::All).await.unwrap();
    lead(1, 2);
    assert!(matches!(append(2, Acks::All).await, Err(AppendError::NotEnoughReplicas)));
    lead(2, 1);
    assert!(matches!(append(3, Acks::All).await, Err(AppendError::OutOfTurn)));
    // Nothing of it is in flight any more: records are missing.
    time::sleep(Duration::from_secs(6)).await;
    let lost = append(3, Acks::All).await;
    assert!(matches!(
        lost,
        Err(AppendError::Log(ottla_log::AppendError::OutOfOrderSequence { last: 1, .. }))
    ));
    append(2, Acks::All).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn an_unknown_producer_is_held_back_only_by_a_new_leader_and_only_once() {
    let leader = |epoch| {
        let partition = replica(&SimDir::new(), TopicConfig::default(), Blocking::inline());
        let lead = Assignment::Lead(registration(epoch, &[NODE]), Vec::new());
        partition.assign(lead, partition.state().config());
        async move |sequence| {
            let batches = vec![sequenced(sequence)];
            match partition.append(batches, Carrier::default(), Acks::All, Origin::Client).await {
                Ok(Ok(appended)) => Some(appended.base_offset.0),
                Ok(Err(AppendError::OutOfTurn)) => None,
                other => panic!("{other:?}"),
            }
        }
    };
    // The first leader of a partition, such as one of a re-created topic.
    assert_eq!(leader(0)(7).await, Some(0));

    // Batch 7 was in flight to the previous leader. Retrying 9 does not let it overtake 8.
    let send = leader(1);
    assert_eq!([send(8).await, send(9).await, send(9).await], [None; 3]);
    assert_eq!([send(7).await, send(8).await], [None; 2]);
    assert_eq!([send(7).await, send(8).await, send(9).await], [0, 1, 2].map(Some));
}

#[tokio::test(start_paused = true)]
async fn a_write_to_a_directory_that_fails_is_refused_for_that_though_the_role_ends_first() {
    for queued in 1..=2 {
        let dir = SimDir::new();
        let disk = Blocking::simulated(1, Duration::from_millis(30));
        let partition = partition(&dir, TopicConfig::default(), disk);
        let append =
            || partition.append(vec![batch()], Carrier::default(), Acks::Leader, Origin::Client);
        // The first write waits for its flush, and the second for the appender.
        let mut outcomes = vec![append()];
        while unflushed(&partition) == 0 {
            time::sleep(Duration::from_millis(1)).await;
        }
        outcomes.extend((1..queued).map(|_| append()));
        let operation = SimOperation::Sync;
        dir.inject(SimFault { operation, path_contains: String::new(), after: 0, errno: 5 });
        partition.log().flush().unwrap_err();
        partition.rest();
        for outcome in outcomes {
            assert!(matches!(outcome.await.unwrap(), Err(AppendError::Log(_))));
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_record_that_comes_during_a_flush_waits_for_flush_ms_at_most() {
    for seed in 0..50 {
        let relaxed = TopicConfig { flush_messages: 5, flush_ms: 20, ..TopicConfig::default() };
        let disk = Blocking::simulated(seed, Duration::from_millis(30));
        let partition = partition(&SimDir::new(), relaxed, disk);
        for _ in 0..7 + seed % 5 {
            append(&partition).await;
            time::sleep(Duration::from_millis(seed % 7)).await;
        }
        let written = Instant::now();
        while unflushed(&partition) > 0 {
            time::sleep(Duration::from_millis(1)).await;
            // A flush under way, the timer, a flush.
            let waited = written.elapsed();
            assert!(waited < Duration::from_millis(60 + 20 + 60 + 5), "seed {seed}: {waited:?}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_follower_keeps_what_its_leader_has() {
    let partition = partition(&SimDir::new(), TopicConfig::default(), Blocking::inline());
    let brief = LogConfig { segment_bytes: 100, retention_ms: 1, ..LogConfig::default() };
    partition.log().set_config(Arc::new(brief));
    for _ in 0..3 {
        append(&partition).await;
    }
    let later_ms = NOW_MS + 10_000;
    let follow = Assignment::Follow {
        leader: NodeId(2),
        leader_epoch: LeaderEpoch(1),
        broker_epoch: BrokerEpoch(1),
    };
    partition.assign(follow, partition.state().config());
    assert_eq!(partition.apply_retention(later_ms, true).unwrap(), 0);
    let lead = Assignment::Lead(registration(2, &[NODE]), Vec::new());
    partition.assign(lead, partition.state().config());
    assert!(partition.apply_retention(later_ms, true).unwrap() > 0);
}

#[tokio::test(start_paused = true)]
async fn a_new_leader_does_not_say_where_records_end_before_it_knows() {
    let dir = SimDir::new();
    let first = partition(&dir, TopicConfig::default(), Blocking::inline());
    append(&first).await;
    assert_eq!(first.visible_end(Isolation::ReadUncommitted).unwrap(), Offset(1));
    // Another one is in sync by then, and has not said up to where.
    let other = NodeId(2);
    first.rest();
    drop(first);
    dir.kill();
    let second = replica(&dir, TopicConfig::default(), Blocking::inline());
    second.assign(
        Assignment::Lead(registration(1, &[NODE, other]), Vec::new()),
        second.state().config(),
    );
    let end = second.visible_end(Isolation::ReadUncommitted);
    assert!(matches!(end, Err(FetchError::OffsetNotAvailable)), "{end:?}");
    let follow = Assignment::Follow {
        leader: other,
        leader_epoch: LeaderEpoch(2),
        broker_epoch: BrokerEpoch(1),
    };
    second.assign(follow, second.state().config());
    // A follower that no leader has spoken to may hold what was never committed.
    let fetched =
        second.fetch(Offset(0), 100, true, Isolation::ReadUncommitted, Source::AnyReplica);
    assert!(matches!(fetched, Err(FetchError::NotLeader)), "{fetched:?}");
}
