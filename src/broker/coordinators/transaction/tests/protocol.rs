//! The behaviour of each request, including retries and epoch overflow.

use Protocol::{Classic, V2};
use ResponseError::*;

use super::{
    super::shard::{MAX_WAIT, RETRY_BACKOFF},
    *,
};

const TIMEOUT: Duration = Duration::from_millis(TIMEOUT_MS as u64);

fn ongoing(epoch: i16, protocol: Protocol) -> (Harness, Producer) {
    let (mut shard, producer) = Harness::at_epoch(epoch);
    shard.call(add(producer, &[0, 1], protocol)).unwrap();
    (shard, producer)
}

#[test]
fn markers_follow_the_committed_decision_and_carry_the_next_epoch() {
    let (mut shard, producer) = ongoing(0, V2);
    let token = shard.send(end(producer, true, V2));
    assert_eq!((shard.outcome(token), shard.markers()), (None, None));
    shard.commit();
    assert_eq!(shard.outcome(token), Some(Ok(producer.bumped())));
    let WriteMarkers { marker, partitions: written, .. } = shard.write_markers();
    assert_eq!(
        (marker.producer_epoch.0, marker.committed, marker.transaction_version),
        (1, true, 2)
    );
    assert_eq!(written, partitions(&[0, 1]));
    assert_eq!(shard.entry().state, State::CompleteCommit);
}

#[test]
fn a_delayed_end_is_a_retry_until_the_next_transaction_and_then_fenced() {
    let (mut shard, first) = ongoing(0, V2);
    let second = shard.call(end(first, true, V2)).unwrap();
    shard.write_markers();
    shard.fail_over();
    assert_eq!(shard.call(end(first, true, V2)), Ok(second));
    shard.assert_rejected(end(first, false, V2), InvalidTxnState);
    shard.assert_rejected(add(first, &[2], V2), ProducerFenced);
    shard.assert_rejected(end(second, true, V2), InvalidTxnState);
    shard.call(add(second, &[2], V2)).unwrap();
    shard.assert_rejected(end(first, true, V2), ProducerFenced);
    shard.assert_rejected(end(first, false, V2), ProducerFenced);
    assert_eq!(shard.entry().partitions, partitions(&[2]));
}

#[test]
fn an_abort_without_partitions_bumps_the_epoch() {
    let (mut shard, producer) = Harness::at_epoch(3);
    assert_eq!(shard.call(end(producer, false, V2)), Ok(producer.bumped()));
    shard.assert_rejected(add(producer, &[0], V2), ProducerFenced);
    shard.assert_rejected(end(producer.bumped(), true, Classic), InvalidTxnState);
}

#[test]
fn a_classic_producer_keeps_its_epoch() {
    let (mut shard, producer) = ongoing(5, Classic);
    assert_eq!(shard.call(end(producer, false, Classic)), Ok(producer));
    let verify = shard.request(Request::Verify { id: ID.into(), producer });
    assert_eq!(shard.response(verify), Some(Ok(Response::Rejected(ConcurrentTransactions))));
    let marker = shard.write_markers().marker;
    assert_eq!(
        (marker.producer_epoch.0, marker.committed, marker.transaction_version),
        (5, false, 0)
    );
    assert_eq!(shard.call(end(producer, false, Classic)), Ok(producer));
    shard.assert_rejected(end(producer, true, Classic), InvalidTxnState);
}

#[test]
fn the_next_transaction_waits_for_the_markers_up_to_a_limit() {
    let (mut shard, producer) = ongoing(0, V2);
    let producer = shard.call(end(producer, true, V2)).unwrap();
    let first = shard.send(add(producer, &[7], V2));
    shard.commit();
    assert_eq!(shard.outcome(first), None);
    shard.advance(MAX_WAIT);
    assert_eq!(shard.outcome(first), Some(Err(ConcurrentTransactions)));
    let second = shard.send(add(producer, &[8], V2));
    shard.write_markers();
    assert_eq!(shard.outcome(second), Some(Ok(producer)));
    assert_eq!(shard.entry().partitions, partitions(&[8]));
}

#[test]
fn a_new_instance_aborts_the_open_transaction_and_the_zombie_changes_nothing() {
    let (mut shard, zombie) = ongoing(0, V2);
    let token = shard.send(init(None));
    shard.commit();
    shard.assert_rejected(end(zombie, false, V2), ProducerFenced);
    shard.assert_rejected(init(Some(zombie)), ProducerFenced);
    assert!(!shard.write_markers().marker.committed);
    let producer = shard.outcome(token).unwrap().unwrap();
    assert_eq!(producer.epoch.0, 2);
    shard.call(add(producer, &[0], V2)).unwrap();
    for operation in [init(Some(zombie)), add(zombie, &[0], V2), end(zombie, true, V2)] {
        shard.assert_rejected(operation, ProducerFenced);
    }
    assert_eq!(shard.entry().state, State::Ongoing);
}

#[test]
fn a_producer_can_repeat_its_own_epoch_bump_across_a_failover() {
    let (mut shard, producer) = Harness::at_epoch(0);
    assert_eq!(shard.call(init(Some(producer))), Ok(producer.bumped()));
    shard.fail_over();
    assert_eq!(shard.call(init(Some(producer))), Ok(producer.bumped()));
    shard.assert_rejected(init(Some(Producer::new(999, 1))), ProducerFenced);
}

#[test]
fn a_timeout_counts_from_the_first_partition_and_survives_a_failover() {
    let (mut shard, producer) = ongoing(0, Classic);
    shard.advance(TIMEOUT / 2);
    shard.call(add(producer, &[2], Classic)).unwrap();
    shard.fail_over();
    shard.advance(TIMEOUT / 2 - Duration::from_millis(1));
    assert_eq!(shard.entry().state, State::Ongoing);
    shard.advance(Duration::from_millis(1));
    shard.commit();
    let marker = shard.write_markers().marker;
    assert_eq!((marker.producer_epoch.0, marker.committed), (1, false));
    shard.assert_rejected(end(producer, true, Classic), ProducerFenced);
    shard.assert_rejected(end(producer, true, V2), InvalidTxnState);
    assert_eq!(shard.call(init(Some(producer))), Ok(producer.bumped()));
}

#[test]
fn a_new_coordinator_resumes_the_markers_with_its_own_epoch() {
    let (mut shard, producer) = ongoing(0, V2);
    shard.call(end(producer, true, V2)).unwrap();
    let first = shard.markers().unwrap();
    shard.fail_over();
    let marker = Marker { coordinator_epoch: first.marker.coordinator_epoch + 1, ..first.marker };
    assert_eq!(shard.write_markers(), WriteMarkers { marker, ..first });
}

#[test]
fn a_rejected_append_is_rolled_back_and_the_coordinator_retries_its_own() {
    let (mut shard, producer) = ongoing(0, V2);
    let token = shard.send(end(producer, true, V2));
    shard.reject();
    assert_eq!((shard.outcome(token), shard.markers()), (Some(Err(CoordinatorNotAvailable)), None));
    shard.advance(TIMEOUT);
    shard.reject();
    assert_eq!(shard.entry().state, State::Ongoing);
    shard.advance(RETRY_BACKOFF);
    shard.commit();
    let markers = shard.markers().unwrap();
    shard.request(Request::MarkersWritten(ID.into()));
    shard.reject();
    shard.advance(RETRY_BACKOFF);
    assert_eq!(shard.write_markers(), markers);
    assert_eq!(shard.entry().state, State::CompleteAbort);
}

#[test]
fn the_last_epoch_ends_its_transaction_and_continues_with_a_new_producer_id() {
    let (mut shard, old) = ongoing(i16::MAX - 1, V2);
    let operation = end(old, true, V2);
    let token = shard.request(Request::Change { id: ID.into(), operation, unused_id: None });
    assert_eq!(shard.response(token), Some(Ok(Response::NeedsProducerId)));
    let new = shard.call(end(old, true, V2)).unwrap();
    assert!(new.id != old.id && new.epoch.0 == 0);
    shard.fail_over();
    assert_eq!(shard.call(end(old, true, V2)), Ok(new));
    let token = shard.send(add(new, &[3], V2));
    let marker = shard.write_markers().marker;
    assert_eq!((marker.producer_id, marker.producer_epoch.0), (old.id, i16::MAX));
    assert_eq!(shard.outcome(token), Some(Ok(new)));
    shard.assert_rejected(end(old, true, V2), InvalidProducerIdMapping);
}

#[test]
fn fencing_or_a_timeout_at_the_last_epoch_never_overflows() {
    let recoveries: [fn(Producer) -> Operation; 3] =
        [|_| init(None), |old| init(Some(old)), |old| end(old, false, V2)];
    for (recover, times_out) in recoveries.into_iter().flat_map(|it| [(it, false), (it, true)]) {
        let (mut shard, old) = ongoing(i16::MAX - 1, V2);
        shard.advance(if times_out { TIMEOUT } else { Duration::ZERO });
        let token = shard.send(recover(old));
        shard.commit();
        assert_eq!(shard.write_markers().marker.producer_epoch.0, i16::MAX);
        let new = shard.outcome(token).unwrap().unwrap();
        assert!(new.id != old.id && new.epoch.0 == 0, "{new:?}");
        assert_eq!(shard.call(add(new, &[0], V2)), Ok(new));
    }
}

#[test]
fn requests_beyond_the_limits_change_nothing() {
    let (mut shard, producer) = ongoing(0, V2);
    for timeout_ms in [0, -1, CONFIG.max_timeout_ms + 1] {
        shard.assert_rejected(
            Operation::Init { timeout_ms, current: None },
            InvalidTransactionTimeout,
        );
    }
    shard.assert_rejected(add(producer, &Vec::from_iter(0..140_000), V2), InvalidRequest);
    let id = "x".repeat(MAX_ID_BYTES + 1).into();
    let token = shard.request(Request::Change { id, operation: init(None), unused_id: None });
    assert_eq!(shard.response(token), Some(Err(InvalidRequest)));
}

#[test]
fn an_idle_id_expires_but_not_while_markers_are_due() {
    let (mut shard, producer) = ongoing(0, V2);
    let producer = shard.call(end(producer, true, V2)).unwrap();
    let expiration = Duration::from_millis(CONFIG.id_expiration_ms as u64);
    shard.advance(expiration);
    shard.write_markers();
    shard.advance(expiration / 2);
    assert_eq!(shard.entry().state, State::CompleteCommit);
    shard.advance(expiration / 2);
    shard.commit();
    shard.fail_over();
    shard.assert_rejected(add(producer, &[0], V2), InvalidProducerIdMapping);
}

#[test]
fn a_truncated_or_newer_record_is_malformed() {
    let (mut shard, producer) = ongoing(i16::MAX - 1, V2);
    shard.call(end(producer, true, V2)).unwrap();
    let Record { key, value } = shard.log.pop().unwrap();
    let value = value.unwrap();
    let decode = |value| records::decode(&Record { key: key.clone(), value: Some(value) });
    assert_eq!(decode(value.clone()), Ok((ID.into(), Some(shard.entry()))));
    for length in 0..value.len() {
        assert!(decode(value.slice(..length)).is_err(), "{length}");
    }
    assert!(decode([&[0, 2], &value[2..]].concat().into()).is_err());
}
