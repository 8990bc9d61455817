//! Truncation, promotion and failback, and the leader epochs that they start.

use ottla_core::link::{MirrorPartition, Truncation};

use super::*;

fn truncate(link: LinkId, topic: TopicId, offsets: &[(i32, i64)]) -> Change {
    let offsets = offsets.iter().map(|(index, offset)| (PartitionIndex(*index), Offset(*offset)));
    Change::Truncate { link, topic, offsets: offsets.collect(), leader_epoch: None }
}

fn adopt(link: LinkId, topic: TopicId, partitions: i32, ends: &[i64]) -> Change {
    let mirror = new_mirror("a", partitions, &[("segment.ms", "9")]);
    Change::Adopt { link, topic, mirror, common_ends: ends.iter().copied().map(Offset).collect() }
}

fn truncation(offset: i64, epoch: i32) -> Option<Truncation> {
    Some(Truncation { offset: Offset(offset), epoch: LeaderEpoch(epoch) })
}

fn copying(since_epoch: i32, truncation: Option<Truncation>) -> MirrorPartition {
    MirrorPartition { since_epoch: LeaderEpoch(since_epoch), phase: Phase::Copying, truncation }
}

#[test]
fn a_truncation_starts_an_epoch_of_only_its_partitions() {
    let mut world = World::with_brokers(1);
    let link = world.create_link("dr");
    let topic = world.create_mirror(link, "a", 2);
    for invalid in [&[(1, 5), (2, 5)][..], &[(-1, 5)], &[(1, -1)], &[(1, 5), (1, 6)]] {
        world.assert_rejected(truncate(link, topic, invalid), E::InvalidRequest, "topic 'a'");
    }
    world.assert_no_op(truncate(link, topic, &[]));
    world.change(truncate(link, topic, &[(1, 0)]));
    assert_eq!(world.mirror("a").partitions, [copying(0, None), copying(0, truncation(0, 1))]);
    assert_eq!([0, 1].map(|index| world.partition("a", index).leader_epoch.0), [0, 1]);

    world.make_writable("a");
    assert_eq!(world.mirror("a").partitions[1].truncation, truncation(0, 1));
    world.assert_rejected(truncate(link, topic, &[(0, 5)]), E::PolicyViolation, "promotion");
}

#[test]
fn a_leader_truncates_only_in_its_own_epoch() {
    let mut world = World::with_brokers(1);
    let link = world.create_link("dr");
    let topic = world.create_mirror(link, "a", 1);
    let in_epoch = |epoch| {
        let offsets = vec![(PartitionIndex(0), Offset(5))];
        Change::Truncate { link, topic, offsets, leader_epoch: Some(LeaderEpoch(epoch)) }
    };
    world.change(in_epoch(0));
    world.assert_rejected(in_epoch(0), E::FencedLeaderEpoch, "topic 'a'");
    world.change(in_epoch(1));
    assert_eq!(world.mirror("a").partitions, [copying(0, truncation(5, 2))]);
}

#[test]
fn only_the_current_leader_of_a_stopping_partition_releases_it() {
    let mut world = World::with_brokers(1);
    let link = world.create_link("dr");
    let (topic, other) = (world.create_mirror(link, "a", 2), world.create_mirror(link, "b", 1));
    let copying = world.released("a", 0);
    world.assert_no_op(Change::Release { partitions: vec![copying] });
    let unknown = Change::Promote { link, topics: Some(vec![other, TopicId::NONE]) };
    world.assert_rejected(unknown, E::UnknownTopicId, "link 'dr'");
    world.assert_no_op(Change::Promote { link, topics: Some(Vec::new()) });

    world.change(Change::Promote { link, topics: Some(vec![topic, topic]) });
    world.assert_no_op(Change::Promote { link, topics: Some(vec![topic]) });
    world.assert_no_op(Change::Release { partitions: vec![copying] });
    let stopping = Phase::Stopping { stop_epoch: LeaderEpoch(1) };
    let phases = |world: &World| [0, 1].map(|index| world.mirror("a").partitions[index].phase);
    assert_eq!(phases(&world), [stopping; 2]);
    assert_eq!(world.mirror("b").state, MirrorState::Mirroring);
    assert!(!world.link("dr").is_cut_over);

    let release = Change::Release { partitions: vec![world.released("a", 0); 2] };
    world.change(release.clone());
    world.assert_no_op(release);
    world.assert_no_op(Change::Release { partitions: vec![world.released("a", 0)] });
    let (writable_epoch, copied_end) = (LeaderEpoch(2), Offset(100));
    let writable = Phase::Writable { writable_epoch, copied_end, aborted_transactions: 2 };
    assert_eq!(phases(&world), [writable, stopping]);
    assert_eq!(world.partition("a", 0).leader_epoch, writable_epoch);
    assert_eq!(world.mirror("a").state, MirrorState::Promoting);
    world.change(Change::Release { partitions: vec![world.released("a", 1)] });
    assert_eq!(world.mirror("a").state, MirrorState::Promoted);
}

#[test]
fn a_cutover_resumes_the_link_and_ends_its_changes() {
    let mut world = World::with_brokers(1);
    let (link, other) = (world.create_link("dr"), world.create_link("other"));
    let local = TopicId(world.create_one(topic("a", 1, 1)).topic_id);
    world.create_mirror(link, "b", 1);
    world.create_mirror(other, "c", 1);
    world.change(Change::SetPaused { link, is_paused: true });
    world.change(Change::Promote { link, topics: None });
    world.assert_no_op(Change::Promote { link, topics: None });
    world.assert_no_op(Change::SetPaused { link, is_paused: false });
    let states = ["b", "c"].map(|name| world.mirror(name).state);
    assert_eq!(states, [MirrorState::Promoting, MirrorState::Mirroring]);
    for change in [
        Change::SetPaused { link, is_paused: true },
        create_mirror(link, new_mirror("d", 1, &[])),
        adopt(link, local, 1, &[0]),
        Change::SetAcls { link, add: Vec::new(), remove: Vec::new() },
    ] {
        world.assert_rejected(change, E::PolicyViolation, "link 'dr' is cut over");
    }
}

#[test]
fn a_new_epoch_keeps_the_isr_the_eligible_replicas_and_a_reassignment() {
    let mut world = World::with_brokers(3);
    world.controller.config.file = map(&[("default.replication.factor", "2")]);
    let link = world.create_link("dr");
    let topic = world.create_mirror(link, "a", 1);
    assert_eq!(world.reassign("a", 0, Some(&[1, 2, 3])), 0);
    let assert_only_epochs_change = |world: &mut World, change| {
        let mut expected = world.partition("a", 0);
        assert!(expected.is_reassigning());
        expected.leader_epoch.0 += 1;
        expected.partition_epoch.0 += 1;
        world.change(change);
        assert_eq!(world.partition("a", 0), expected);
    };
    assert_only_epochs_change(&mut world, truncate(link, topic, &[(0, 5)]));

    let recovery = world.image.recovery_batches(world.image.applied_index(), &Default::default());
    world.apply(&recovery);
    let leaderless = world.partition("a", 0);
    assert_eq!((leaderless.leader, leaderless.eligible_leader_replicas.len()), (None, 2));
    assert_only_epochs_change(&mut world, Change::Promote { link, topics: None });
    world.assert_no_op(Change::Release { partitions: vec![world.released("a", 0)] });

    world.wait(SESSION_MS);
    (1..=3).for_each(|id| world.start(id, -1));
    world.make_writable("a");
    assert_eq!(world.mirror("a").state, MirrorState::Promoted);
}

#[test]
fn a_failback_adopts_a_local_topic_and_later_a_promoted_mirror() {
    let mut world = World::with_brokers(1);
    let link = world.create_link("back");
    let local = with_config(topic("a", 2, 1), "retention.ms", Some("5"));
    let topic = TopicId(world.create_one(local).topic_id);
    world.assert_rejected(adopt(link, topic, 1, &[7, 8]), E::PolicyViolation, "has 2 partitions");
    world.assert_rejected(adopt(link, topic, 2, &[7]), E::InvalidRequest, "common end");
    world.assert_rejected(adopt(link, topic, 2, &[7, -1]), E::InvalidRequest, "common end");
    world.assert_rejected(adopt(link, TopicId::NONE, 2, &[7, 8]), E::UnknownTopicId, "'a'");

    assert_eq!(world.decide_link(adopt(link, topic, 3, &[7, 8])).0.len(), 1);
    world.change(adopt(link, topic, 3, &[7, 8]));
    world.assert_no_op(adopt(link, topic, 3, &[7, 8]));
    let adopted = [copying(1, truncation(7, 1)), copying(1, truncation(8, 1)), copying(0, None)];
    assert_eq!(world.mirror("a").partitions, adopted);
    assert_eq!(world.image.config_map(&ConfigResource::topic("a")), map(&[("segment.ms", "9")]));

    let again = world.create_link("again");
    world.assert_rejected(adopt(again, topic, 3, &[0; 3]), E::PolicyViolation, "already a mirror");
    world.make_writable("a");
    world.assert_rejected(adopt(link, topic, 3, &[0; 3]), E::PolicyViolation, "has promoted it");
    world.change(adopt(again, topic, 3, &[9; 3]));
    let mirror = world.mirror("a");
    assert_eq!((mirror.link, mirror.state), (again, MirrorState::Mirroring));
    assert_eq!(mirror.partitions, [4, 4, 3].map(|epoch| copying(epoch, truncation(9, epoch))));
}

#[test]
fn changes_to_the_largest_mirror_fit_an_entry_and_a_release_writes_one_partition() {
    let mut world = World::with_brokers(3);
    world.controller.config.file = map(&[("default.replication.factor", "3")]);
    let link = world.create_link("dr");
    let mut apply = |change: &dyn Fn(&World) -> Change| {
        let (batches, result) = world.decide_link(change(&world));
        result.unwrap();
        let [batch] = &batches[..] else { panic!("{} entries", batches.len()) };
        let (image, delta) = world.image.apply(world.image.applied_index() + 1, batch);
        world.image = image;
        (
            batch.encoded_len(),
            delta.topics().values().map(|topic| topic.partitions.len()).sum::<usize>(),
        )
    };
    let created = apply(&|_| create_mirror(link, new_mirror("a", 10_000, &[])));
    let stopped = apply(&|_| Change::Promote { link, topics: None });
    for (bytes, partitions) in [created, stopped] {
        assert!(bytes <= ENTRY_MAX_BYTES && partitions == 10_000, "{bytes} {partitions}");
    }
    let one = apply(&|world| Change::Release { partitions: vec![world.released("a", 9_999)] });
    assert!(one.0 < 100 && one.1 == 1, "{one:?}");
}
