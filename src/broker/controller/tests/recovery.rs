//! Elections after a quorum recovery.

use kafka_protocol::messages::{ElectLeadersRequest, elect_leaders_request::TopicPartitions};
use ottla_core::base::LeaderEpoch;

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

/// [`recovered`] with an object store that has every partition.
fn comparing(lost: &[u32]) -> World {
    let mut world = recovered(lost);
    let batches = world.image.comparison_batches(&[0, 1, 2, 3].map(|index| world.at("t", index)));
    world.apply(&batches);
    world.check_store();
    world
}

fn installers(world: &World) -> [Option<u32>; 4] {
    [0, 1, 2, 3].map(|index| world.image.installer(world.at("t", index)).map(|node| node.0))
}

#[test]
fn the_replica_that_an_election_chooses_leads_once_it_has_the_records_of_the_bucket() {
    for has_crashed in [false, true] {
        let mut world = comparing(&[3, 4]);
        for id in [2, 1] {
            world.start(id, if has_crashed { -1 } else { world.epoch(id) });
        }
        world.report_logs_past_grace();
        world.report_logs();
        assert_eq!(
            (leaders(&world), installers(&world)),
            ([None; 4], [Some(2), Some(2), None, Some(1)])
        );
        world.check_store();

        world.installed(1, 1);
        assert_eq!(leaders(&world), [None; 4]);
        world.installed(2, 1);
        let (at, partition) = (world.at("t", 1), world.partition("t", 1));
        assert_eq!(
            (partition.leader, partition.complete_replicas()),
            (Some(NodeId(2)), vec![NodeId(2)])
        );
        // A survivor with more committed records keeps them.
        assert_eq!(world.image.unclean_epoch(at), LeaderEpoch::NONE);
        assert!(!world.image.is_restoring(at));
        world.check_store();
    }
}

#[test]
fn an_unclean_election_after_a_recovery_also_waits_for_the_records_of_the_bucket() {
    let mut world = comparing(&[3, 4]);
    assert_eq!(world.register_with(3, -1, &[directory(3, 9)]), 0);
    world.heartbeat(3, false);
    world.report_logs_past_grace();
    assert_eq!(installers(&world)[2], None);
    let topic =
        TopicPartitions::default().with_topic(TopicName(text("t"))).with_partitions(vec![2]);
    let unclean = ElectLeadersRequest::default().with_election_type(1);
    world.submit(Request::ElectLeaders(unclean.with_topic_partitions(Some(vec![topic]))));
    assert_eq!((leaders(&world)[2], installers(&world)[2]), (None, Some(3)));
    world.check_store();
    world.installed(3, 2);
    assert_eq!(leaders(&world)[2], Some(3));
    assert!(world.image.unclean_epoch(world.at("t", 2)) > LeaderEpoch::NONE);
    world.check_store();
}

#[test]
fn producer_ids_of_the_lost_voters_are_not_allocated_again() {
    assert!(recovered(&[]).image.next_producer_id().0 > i64::from(i32::MAX));
}

#[test]
fn the_comparing_states_are_written_and_read_in_the_format_of_level_5() {
    use ottla_core::base::{PartitionIndex, TopicId, TopicPartition};
    use ottla_metadata::{Batch, MetadataImage};

    const FIXTURE: &str = "../../../tests/release/fixtures/metadata-version-5-comparison.txt";
    let topic = TopicId(Uuid::from_u128(7));
    let at = TopicPartition { topic, partition: PartitionIndex(1) };
    let batch = MetadataImage::default().comparison_batches(&[at]).remove(0);
    let digits: String = batch.encode().iter().map(|byte| format!("{byte:02x}")).collect();
    assert_eq!(digits, std::fs::read_to_string(FIXTURE).unwrap().trim());
    assert_eq!(Batch::decode(&batch.encode()).unwrap(), batch);
}
