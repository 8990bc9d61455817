//! Transaction timeouts while the wall clock is distrusted or jumps.

use super::{super::shard::RETRY_BACKOFF, *};

const TIMEOUT: Duration = Duration::from_millis(TIMEOUT_MS as u64);
const SECOND: Duration = Duration::from_secs(1);
const DAY_MS: i64 = 86_400_000;

fn ongoing() -> (Harness, Producer) {
    let (mut shard, producer) = Harness::at_epoch(0);
    shard.call(add(producer, &[0], Protocol::V2)).unwrap();
    (shard, producer)
}

/// A new coordinator whose distrusted clock shows `elapsed_ms` since the transaction started.
fn loaded_without_trust(elapsed_ms: i64) -> (Harness, Producer) {
    let (mut shard, producer) = ongoing();
    shard.now.wall_ms += elapsed_ms;
    shard.is_clock_trusted = false;
    shard.fail_over();
    (shard, producer)
}

#[track_caller]
fn assert_aborts_after(shard: &mut Harness, time: Duration) {
    shard.advance(time - Duration::from_millis(1));
    assert_eq!(shard.entry().state, State::Ongoing);
    shard.advance(Duration::from_millis(1));
    assert_eq!(shard.entry().state, State::PrepareAbort);
}

#[test]
fn a_new_coordinator_that_distrusts_its_clock_restarts_the_timeout() {
    assert_aborts_after(&mut loaded_without_trust(DAY_MS).0, TIMEOUT);
}

#[test]
fn a_restarted_timeout_counts_from_the_transactions_start_once_the_clock_is_trusted() {
    // It has passed; it has not; and the start is in the future, which must not extend it.
    for (elapsed_ms, left) in [(DAY_MS, SECOND), (3_000, 5 * SECOND), (-DAY_MS, 8 * SECOND)] {
        let (mut shard, _) = loaded_without_trust(elapsed_ms);
        shard.advance(2 * SECOND);
        shard.is_clock_trusted = true;
        assert_aborts_after(&mut shard, left);
    }
}

#[test]
fn an_accepted_jump_does_not_shorten_a_timeout_that_this_coordinator_started() {
    let (mut shard, producer) = loaded_without_trust(0);
    let producer = shard.call(end(producer, true, Protocol::V2)).unwrap();
    shard.write_markers();
    shard.call(add(producer, &[0], Protocol::V2)).unwrap();
    shard.now.wall_ms += DAY_MS;
    shard.is_clock_trusted = true;
    assert_aborts_after(&mut shard, TIMEOUT);
}

#[test]
fn a_rejected_append_does_not_move_the_timeout() {
    for (is_trusted, jump_ms) in [(false, 0), (true, DAY_MS), (true, -DAY_MS)] {
        let (mut shard, producer) = ongoing();
        shard.advance(TIMEOUT / 2);
        shard.now.wall_ms += jump_ms;
        shard.is_clock_trusted = is_trusted;
        for operation in [add(producer, &[1], Protocol::V2), end(producer, true, Protocol::V2)] {
            shard.send(operation);
            shard.reject();
        }
        assert_aborts_after(&mut shard, TIMEOUT / 2);
        shard.reject();
        assert_aborts_after(&mut shard, RETRY_BACKOFF);
    }
}

#[test]
fn trust_that_returns_during_a_rejected_commit_still_ends_the_timeout() {
    let (mut shard, producer) = loaded_without_trust(DAY_MS);
    shard.send(end(producer, true, Protocol::V2));
    shard.is_clock_trusted = true;
    shard.advance(SECOND);
    shard.reject();
    assert_aborts_after(&mut shard, RETRY_BACKOFF);
}
