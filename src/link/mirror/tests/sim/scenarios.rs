//! Fixed histories for the rules that random runs reach only by chance.

use ottla_core::{
    base::{Offset, Planted, TopicId, random_uuid},
    link::admin::PartitionState,
};

use super::{log::rewritten, world::World};
use crate::mirror::{
    batches::Invalid,
    machine::{Cleaning, Event, Response, Route, Stop},
    tests::sim::Entry,
};

fn world() -> World {
    World::new(1, true, Planted::NONE)
}

/// Writes a batch of two records for each entry, which is a transactional producer or `None`.
fn produce(world: &mut World, producers: &[Option<i64>]) {
    for producer in producers {
        world.source.produce(2, *producer, world.now_ms);
    }
    world.source.commit();
}

fn catch_up(world: &mut World) {
    assert!(world.settle(20_000), "{:?}", world.status());
    assert_eq!(world.status().state, PartitionState::Copying, "{:?}", world.status());
    world.check_complete();
}

fn stop(world: &mut World) -> Stop {
    assert!(world.settle(2_000));
    assert_eq!(world.status().state, PartitionState::Stopped);
    world.machine.stop().unwrap().clone()
}

/// Removes the batches with these base offsets, as a cleaner would.
fn remove(world: &mut World, bases: impl Fn(i64) -> bool) {
    for replica in &mut world.source.replicas {
        replica.entries.retain(|entry| !bases(entry.base()));
    }
}

#[test]
fn a_lower_high_watermark_of_a_new_leader_is_awaited() {
    let mut world = world();
    produce(&mut world, &[None; 5]);
    catch_up(&mut world);
    world.source.elect(1, 6);
    assert!(!world.settle(500));
    let status = world.status();
    assert_eq!((status.state, status.source_end_offset), (PartitionState::Waiting, Some(10)));
    world.source.commit();
    catch_up(&mut world);
}

#[test]
fn an_idle_source_that_was_truncated_is_reported() {
    let mut world = world();
    produce(&mut world, &[None; 5]);
    catch_up(&mut world);
    world.may_diverge = true;
    world.source.truncate(6);
    world.source.elect(1, i64::MAX);
    assert!(matches!(stop(&mut world), Stop::Truncated { source_end: Offset(6), .. }));
    assert_eq!((world.status().truncate_at, world.local.end()), (Some(6), 10));
    world.resume();
    catch_up(&mut world);
}

#[test]
fn a_compacted_mirror_that_diverged_is_copied_again() {
    let mut world = world();
    world.cleaning.is_compacted = true;
    produce(&mut world, &[None; 5]);
    world.source.delete_before(0, 2, true);
    catch_up(&mut world);
    // Its cleaner removes a value in favour of a record that the source then loses.
    world.local.entries.retain(|entry| entry.base() != 2);
    world.may_diverge = true;
    world.source.truncate(6);
    world.source.elect(1, i64::MAX);
    assert_eq!(stop(&mut world).common_end(), Some(Offset(6)));
    world.resume();
    catch_up(&mut world);
    assert!(world.local.retains(2), "the mirror lacks a key");
    assert_eq!((world.status().reason, world.skipped_offsets), (None, 0));
}

#[test]
fn a_divergence_behind_a_compacted_tail_is_found() {
    let mut world = world();
    produce(&mut world, &[None; 100]);
    catch_up(&mut world);
    world.may_diverge = true;
    world.source.truncate(20);
    produce(&mut world, &[None; 100]);
    remove(&mut world, |base| (24..210).contains(&base));
    world.source.elect(1, i64::MAX);
    let diverged =
        Stop::Diverged { at: Offset(20), common_end: Offset(20), truncate_at: Offset(20) };
    assert_eq!(stop(&mut world), diverged);

    remove(&mut world, |base| (20..24).contains(&base));
    world.handle(Event::Retry);
    assert_eq!(stop(&mut world), diverged, "a lack of evidence does not clear a divergence");
    world.resume();
    catch_up(&mut world);
}

#[test]
fn a_new_mirror_of_an_empty_old_topic_reaches_its_end_without_an_incident() {
    let mut world = world();
    produce(&mut world, &[None; 5]);
    world.source.delete_before(0, 10, true);
    catch_up(&mut world);
    let status = world.status();
    assert_eq!((world.local.start, status.end_offset, status.reason), (10, Some(10), None));
    assert_eq!(world.skipped_offsets, 0);
}

#[test]
fn a_skip_into_a_batch_is_reported_and_aborts_open_transactions() {
    let mut world = world();
    produce(&mut world, &[Some(1)]);
    catch_up(&mut world);
    world.source.end_transaction(1, true, world.now_ms);
    produce(&mut world, &[None; 3]);
    world.source.delete_before(0, 6, true);
    catch_up(&mut world);
    assert_eq!((world.local.start, world.skipped_offsets), (6, 4));
    assert!(world.local.retains(6) && world.status().reason.unwrap().contains("offsets 2 to 5"));
}

#[test]
fn a_skip_over_fewer_offsets_than_open_transactions_truncates_first() {
    let mut world = world();
    produce(&mut world, &[None, Some(1), Some(2), Some(3)]);
    catch_up(&mut world);
    world.source.end_transaction(2, true, world.now_ms);
    produce(&mut world, &[Some(1)]);
    world.source.delete_before(0, 9, true);
    catch_up(&mut world);
    assert_eq!(world.coverage["truncation for a skip"], 1);
    let open = world.local.transactions().0;
    assert_eq!(open.iter().map(|open| open.first_offset.0).collect::<Vec<_>>(), [9]);
}

#[test]
fn a_lost_marker_stops_the_partition_and_recopying_continues() {
    let mut world = world();
    (world.cleaning.delete_retention_ms, world.ignores_tombstones) = (1_000, true);
    produce(&mut world, &[None, Some(1)]);
    catch_up(&mut world);
    world.source.end_transaction(1, false, world.now_ms);
    produce(&mut world, &[Some(1)]);
    world.source.end_transaction(1, true, world.now_ms);
    world.source.commit();
    remove(&mut world, |base| base == 2 || base == 4);
    world.now_ms += 2_000;
    assert!(matches!(stop(&mut world), Stop::MarkerLost { first_offset: Offset(2), .. }));
    world.handle(Event::Retry);
    while !world.settle(1) {
        assert_eq!(world.status().state, PartitionState::Verifying);
    }
    world.resume();
    catch_up(&mut world);
}

#[test]
fn a_removed_transaction_is_no_reason_to_stop_within_the_retention() {
    let mut world = world();
    produce(&mut world, &[Some(1)]);
    catch_up(&mut world);
    produce(&mut world, &[Some(1)]);
    world.source.end_transaction(1, false, world.now_ms);
    world.source.commit();
    remove(&mut world, |base| base < 4);
    catch_up(&mut world);
}

#[test]
fn a_first_copy_of_a_heavily_compacted_topic_does_not_stop() {
    for seed in 0..10 {
        let mut world = World::new(seed, true, Planted::NONE);
        // Markers are safe under any retention, and tombstones if the copy fits into it.
        (world.cleaning.is_compacted, world.cleaning.delete_retention_ms) =
            if seed < 5 { (false, 0) } else { (true, 60_000) };
        world.ignores_tombstones = !world.cleaning.is_compacted;
        for round in 0..60 {
            produce(&mut world, &[Some(round % 3), None, Some((round + 1) % 3), Some(round % 3)]);
            world.source.end_transaction(round % 3, round % 4 > 0, world.now_ms);
        }
        (0..3).for_each(|producer| world.source.end_transaction(producer, true, world.now_ms));
        world.source.commit();
        for _ in 0..2 {
            let source = world.source.log_mut();
            source.compact(&mut world.rng, i64::MAX, world.now_ms, 0);
        }
        world.now_ms += 1_000_000;
        catch_up(&mut world);
    }
}

/// A mirror with offsets 0 to 3 that was down for `outage_ms`. Meanwhile, its source has written offsets
/// 4 to 9 and removed 6.
fn after_outage(is_compacted: bool, outage_ms: i64) -> World {
    let mut world = world();
    (world.cleaning.is_compacted, world.cleaning.delete_retention_ms) = (is_compacted, 60_000);
    for _ in 0..2 {
        produce(&mut world, &[None]);
        catch_up(&mut world);
    }
    produce(&mut world, &[None; 3]);
    for replica in &mut world.source.replicas {
        let entry = &mut replica.entries[3];
        *entry = Entry::new(rewritten(&entry.batch, None, |offset| offset == 7), entry.id);
    }
    world.now_ms += outage_ms;
    // Discards a response from before the outage.
    world.handle(Event::Disconnected("outage".into()));
    world
}

#[test]
fn a_gap_is_copied_unless_a_tombstone_may_have_expired() {
    catch_up(&mut after_outage(true, 30_000));
    catch_up(&mut after_outage(false, 30_000));
}

#[test]
fn a_gap_stops_a_lagging_mirror_after_the_source_has_turned_compaction_off() {
    assert_eq!(stop(&mut after_outage(false, 61_000)), Stop::TombstonesLost { at: Offset(6) });
}

#[test]
fn a_new_leader_stops_at_a_gap_if_its_last_record_does_not_show_the_lag() {
    for timestamp_ms in [-1, i64::MAX / 2] {
        let mut world = world();
        world.cleaning = compacted(60_000);
        world.source.produce(2, None, timestamp_ms);
        produce(&mut world, &[]);
        catch_up(&mut world);
        produce(&mut world, &[None; 2]);
        remove(&mut world, |base| base == 2);
        world.now_ms += 61_000;
        world.fail_over();
        assert_eq!(stop(&mut world), Stop::TombstonesLost { at: Offset(2) });
    }
}

#[test]
fn a_mirror_that_may_lack_a_tombstone_stops_until_it_is_copied_again() {
    let (mut world, lost) = (after_outage(true, 61_000), Stop::TombstonesLost { at: Offset(6) });
    assert_eq!(stop(&mut world), lost);
    while world.status().end_offset != Some(6) {
        world.step_local();
    }
    world.fail_over();
    assert_eq!(stop(&mut world), lost, "a new leader finds the gap again");
    world.cleaning.delete_retention_ms = i64::MAX;
    world.handle(Event::Retry);
    assert_eq!(stop(&mut world), lost, "a longer retention brings no tombstone back");
    assert_eq!((world.status().truncate_at, world.local.end()), (Some(0), 6));

    world.cleaning.delete_retention_ms = 60_000;
    remove(&mut world, |base| base == 2);
    world.source.delete_before(0, 2, true);
    world.resume();
    catch_up(&mut world);
    assert!(!world.local.retains(2), "the mirror keeps a deleted key");
    assert_eq!((world.status().reason, world.skipped_offsets), (None, 0));
}

fn compacted(delete_retention_ms: i64) -> Cleaning {
    Cleaning { is_compacted: true, delete_retention_ms, has_delete_horizons: true }
}

#[test]
fn a_gap_is_judged_by_source_configs_that_the_mirror_has_not_followed_yet() {
    for was_compacted in [false, true] {
        let mut world = after_outage(was_compacted, 30_000);
        world.source_cleaning = Some(compacted(20_000));
        assert_eq!(stop(&mut world), Stop::TombstonesLost { at: Offset(6) });

        let mut world = after_outage(was_compacted, 30_000);
        world.source_cleaning = Some(compacted(50_000));
        world.fail_over();
        catch_up(&mut world);
    }
}

#[test]
fn a_raised_retention_applies_only_to_a_copy_that_starts_after_it() {
    let (mut world, lost) = (after_outage(true, 61_000), Stop::TombstonesLost { at: Offset(6) });
    world.source_cleaning = Some(compacted(600_000));
    assert_eq!(stop(&mut world), lost);
    world.fail_over();
    assert_eq!(stop(&mut world), lost, "a new leader passes the gap");

    produce(&mut world, &[None; 100]);
    remove(&mut world, |base| base == 190);
    world.resume();
    while world.local.end() == 0 {
        world.settle(1);
    }
    world.now_ms += 61_000;
    catch_up(&mut world);

    // The source may have lowered and raised its retention again.
    produce(&mut world, &[None; 2]);
    remove(&mut world, |base| base == 210);
    world.now_ms += 61_000;
    world.handle(Event::Disconnected("outage".into()));
    assert_eq!(stop(&mut world), Stop::TombstonesLost { at: Offset(210) });
}

#[test]
fn a_first_copy_that_stands_for_too_long_stops() {
    let mut world = world();
    (world.cleaning.is_compacted, world.cleaning.delete_retention_ms) = (true, 60_000);
    produce(&mut world, &[None; 100]);
    remove(&mut world, |base| base == 190);
    while world.local.end() == 0 {
        world.settle(1);
    }
    world.now_ms += world.cleaning.delete_retention_ms;
    assert_eq!(stop(&mut world), Stop::TombstonesLost { at: Offset(190) });
}

#[test]
fn a_topic_must_be_missing_for_a_while_to_count_as_deleted() {
    let mut world = world();
    let mut state_after = |route: Route, elapsed_ms| {
        world.now_ms += elapsed_ms;
        world.machine.handle(Event::Route(route), world.now_ms);
        (world.status().state, world.machine.stop().cloned())
    };
    let found = |topic_id| Route::Found { topic_id, leader: Some((0, 0)) };
    let (same, other) = (TopicId(random_uuid([1; 16])), TopicId(random_uuid([2; 16])));
    assert_eq!(state_after(Route::Unknown, 0), (PartitionState::Waiting, None));
    assert_eq!(state_after(Route::Unknown, 9_000), (PartitionState::Waiting, None));
    assert_eq!(state_after(Route::Unknown, 1_000).1, Some(Stop::Deleted));
    assert_eq!(state_after(found(other), 0).1, Some(Stop::Recreated(other)));
    assert_eq!(state_after(Route::Paused, 0).0, PartitionState::Stopped);
    assert_eq!(state_after(found(same), 0), (PartitionState::Verifying, None));
}

#[test]
fn an_old_message_format_stops_the_partition_without_a_truncation() {
    let mut world = world();
    catch_up(&mut world);
    let (request, old) =
        (world.machine.request().unwrap(), Response::Invalid(Invalid::OldFormat(1)));
    world.machine.handle(Event::Response(request, old, world.cleaning), world.now_ms);
    let status = world.status();
    assert_eq!((status.state, status.truncate_at), (PartitionState::Stopped, None));
    assert!(status.reason.unwrap().contains("message format v1"));
}
