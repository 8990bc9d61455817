//! Elections after a quorum recovery.

use super::*;

/// Recovers a cluster of four brokers, and lets the leases of all of them expire.
fn recovered(lost: &[u32]) -> World {
    let mut world = World::with_brokers(4);
    world.create_one(assigned("t", &[(0, &[3, 2]), (1, &[2, 1]), (2, &[3, 4]), (3, &[4, 1])]));
    let lost = lost.iter().copied().map(NodeId).collect();
    let batches = world.image.recovery_batches(world.image.applied_index(), &lost);
    world.apply(&batches);
    world.check_store();
    world.wait(SESSION_MS);
    world
}

fn leaders(world: &World) -> [Option<u32>; 4] {
    [0, 1, 2, 3].map(|index| world.partition("t", index).leader.map(|leader| leader.0))
}

#[test]
fn surviving_in_sync_replicas_lead_even_if_they_return_late_and_after_a_crash() {
    let mut world = recovered(&[3, 4]);
    world.start(1, -1);
    world.start(2, -1);
    world.report_logs_past_grace();
    assert_eq!(leaders(&world), [Some(2), Some(2), None, Some(1)]);

    // A replacement for a lost node has none of the records.
    assert_eq!(world.register_with(3, -1, &[directory(3, 9)]), 0);
    world.heartbeat(3, false);
    assert_eq!(leaders(&world)[2], None);
}

#[test]
fn cleanly_stopped_survivors_lead_even_if_the_lost_nodes_are_not_named() {
    let mut world = recovered(&[]);
    world.start(1, world.epoch(1));
    world.start(2, world.epoch(2));
    assert_eq!(leaders(&world), [Some(2), Some(1), None, Some(1)]);
}

#[test]
fn producer_ids_of_the_lost_voters_are_not_allocated_again() {
    assert!(recovered(&[]).image.next_producer_id().0 > i64::from(i32::MAX));
}
