//! Single scenarios, among them Kafka's bugs. The simulation's invariants apply to all.

use ottla_core::{
    base::Offset,
    config::{BrokerLayers, RemoteConfig, RemoteTopicConfig, TopicLayers},
};

use super::{
    model::{Kind, RECORD_BYTES},
    world::{Fate, World, copied, tiered},
};
use crate::tier::{branch::BRANCHES_MAX, tests::format::PLACE, *};

const ALL: &[usize] = &[0, 1, 2];

impl World {
    pub(super) fn produce(&mut self, count: u8, followers: &[usize]) {
        (0..count).for_each(|key| self.append(Kind::Value { key }));
        self.commit(followers);
    }

    /// Stops before the leader performs such an action.
    fn run_until(&mut self, wanted: impl Fn(&Action<u64>) -> bool) {
        for _ in 0..1_000 {
            if self.pending(self.leader).is_some_and(&wanted) {
                return;
            }
            if !self.step(self.leader, Fate::Succeeds) {
                self.pass(100);
            }
        }
        panic!("the action never came");
    }

    pub(super) fn ranges(&self) -> Vec<(i64, i64)> {
        let chunks = self.manifest().map(|it| self.chunks_of(&it)).unwrap_or_default();
        chunks.iter().map(|chunk| (chunk.start_offset.0, chunk.end_offset.0)).collect()
    }

    pub(super) fn unlisted(&self) -> usize {
        self.objects.len() - 1 - self.checker.listed.len()
    }

    fn delete_records(&mut self, to: i64) {
        (self.log().start, self.checker.deleted_below) = (to, to);
    }
}

fn is_commit(action: &Action<u64>) -> bool {
    matches!(action, Action::Commit { .. })
}

fn retaining(ms: i64, records: i64) -> Policy {
    let total = Retention::new(ms, records * RECORD_BYTES as i64);
    Policy { total, local: Some(Retention::default()), ..tiered() }
}

#[test]
fn uploads_start_by_size_or_by_age() {
    let mut world = World::new(0, retaining(-1, -1));
    let produced_ms = world.now.wall_ms;
    world.produce(6, ALL);
    world.run(1_000);
    assert_eq!(world.ranges(), [(0, 4)]);
    let status = world.status();
    assert_eq!((status.lag_bytes, status.unsaved_since_ms), (2 * RECORD_BYTES, Some(produced_ms)));
    world.run(1_000);
    assert_eq!(world.ranges(), [(0, 4), (4, 6)]);
    assert!(world.manifest().unwrap().recovery_point_ms >= produced_ms + 2_000);
}

#[test]
fn the_first_upload_of_a_partition_does_not_wait() {
    let mut world = World::new(0, retaining(-1, -1));
    world.produce(1, ALL);
    world.run(1_000);
    world.produce(1, ALL);
    world.run(1_000);
    assert_eq!(world.ranges(), [(0, 1)]);
}

#[test]
fn an_idle_partition_has_no_timer_and_makes_no_request() {
    let mut world = World::new(0, tiered());
    world.run(5_000);
    assert!(world.is_idle() && world.requests == 0);
    world.produce(4, ALL);
    world.run(5_000);
    assert!(world.is_idle());
    assert_eq!(world.requests, 6, "a load, the upload, the read-back, and a commit after each");
}

#[test]
fn kafka_20732_a_new_leader_counts_local_and_remote_copies_once() {
    let mut world = World::new(0, retaining(-1, 12));
    world.produce(12, ALL);
    world.run(3_000);
    world.elect(1);
    world.commit(ALL);
    world.run(3_000);
    assert_eq!(world.log().start, 0);
    world.produce(4, ALL);
    world.run(3_000);
    assert_eq!((world.log().start, world.ranges().len()), (4, 3));
}

#[test]
fn kafka_17062_failed_uploads_count_for_nothing_and_are_deleted() {
    let mut world = World::new(0, retaining(-1, 8));
    world.produce(8, ALL);
    for _ in 0..5 {
        world.run_until(|action| matches!(action, Action::Upload(_)));
        world.step(0, Fate::LosesResponse);
    }
    world.run(10_000);
    assert_eq!((world.log().start, world.ranges(), world.unlisted()), (0, vec![(0, 4), (4, 8)], 0));
}

#[test]
fn kafka_16511_leaders_that_roll_at_other_offsets_leak_no_object() {
    let mut world = World::new(0, tiered());
    for round in 0..9 {
        world.produce(3, ALL);
        world.roll((round + 1) % 3);
        world.produce(2, ALL);
        world.run(3_000);
        world.elect((round + 1) % 3);
    }
    world.commit(ALL);
    assert!(world.ranges().is_sorted_by(|a, b| a.1 == b.0));
    world.delete_records(45);
    world.run(10_000);
    assert_eq!(world.objects.keys().collect::<Vec<_>>(), [&PLACE.manifest_key()]);
    assert!(world.is_idle() && world.manifest().unwrap().dropped.is_empty());
}

#[test]
fn kafka_16890_a_new_leader_finds_the_log_start_that_retention_left() {
    let mut world = World::new(0, retaining(-1, 4));
    world.produce(12, ALL);
    world.run(3_000);
    world.policy.total = Retention::default();
    world.elect(1);
    assert_eq!(world.log().start, 0);
    world.commit(ALL);
    world.run(1_000);
    assert_eq!((world.log().start, world.ranges()), (8, vec![(8, 12)]));
}

#[test]
fn kafka_16890_retention_starts_the_log_at_a_chunk_although_leaders_roll_at_other_offsets() {
    let mut world = World::new(0, retaining(-1, 7));
    for round in 0..9 {
        world.produce(3, ALL);
        world.roll((round + 1) % 3);
        world.produce(2, ALL);
        world.run(4_000);
        let (ranges, end) = (world.ranges(), 5 * (round as i64 + 1));
        let (start, second) = ranges[0];
        assert!(ranges.is_sorted_by(|a, b| a.1 == b.0), "{ranges:?}");
        assert_eq!((world.log().start, ranges[ranges.len() - 1].1), (start, end));
        assert!(end - start >= end.min(7) && end - second < 7, "{ranges:?}");
        world.elect((round + 1) % 3);
    }
}

#[test]
fn kafka_17995_a_large_retention_time_does_not_break_cleanup() {
    let mut world = World::new(0, retaining(i64::MAX, 4));
    world.produce(8, ALL);
    world.run(10_000);
    assert_eq!((world.ranges(), world.unlisted()), (vec![(4, 8)], 0));
}

#[test]
fn kafka_17801_a_chunk_lists_transactions_that_abort_after_its_end() {
    let mut world = World::new(0, tiered());
    world.append(Kind::Transactional { producer: 1 });
    world.produce(9, ALL);
    world.run(3_000);
    assert_eq!(world.ranges(), []);
    world.append(Kind::Marker { producer: 1, is_abort: true });
    world.commit(ALL);
    world.run(3_000);
    let chunks = world.chunks_of(&world.manifest().unwrap());
    assert_eq!(chunks.len(), 3);
    for chunk in chunks {
        let bytes = &world.objects[&chunk.object.chunk_key(PLACE)].0;
        let footer = chunk.decode_footer(&bytes[chunk.bytes as usize..bytes.len() - 4]).unwrap();
        assert_eq!(footer.aborted[0].last_offset, Offset(10));
    }
}

#[test]
fn nothing_expires_or_is_deleted_on_a_distrusted_clock() {
    let mut world = World::new(0, retaining(5_000, -1));
    world.produce(4, ALL);
    world.now.is_trusted = false;
    world.run(20_000);
    assert_eq!(world.ranges(), [(0, 4)]);
    world.now.is_trusted = true;
    world.run(1_000);
    world.now.is_trusted = false;
    world.run(20_000);
    assert_eq!((world.log().start, world.unlisted()), (4, 1));
}

#[test]
fn a_late_commit_is_recognized_and_its_chunk_kept() {
    let mut world = World::new(0, tiered());
    world.produce(4, ALL);
    world.run_until(is_commit);
    world.step(0, Fate::IsLate);
    world.run_until(is_commit);
    let late = world.late.pop().unwrap();
    assert!(world.apply(late).is_some());
    world.run(5_000);
    assert_eq!((world.ranges(), world.unlisted(), world.log().local_start()), (vec![(0, 4)], 0, 4));
}

#[test]
fn a_deposed_leader_is_fenced_and_deletes_its_chunk() {
    let mut world = World::new(0, tiered());
    world.produce(4, ALL);
    world.run(0);
    world.produce(4, ALL);
    world.run_until(is_commit);
    world.elect(1);
    world.commit(&[2]);
    world.run(1_000);
    while world.step(0, Fate::Succeeds) {}
    assert_eq!((world.manifest().unwrap().writer, world.unlisted()), (world.fence, 0));
}

#[test]
fn a_follower_takes_back_a_branch_that_its_leader_had_not_uploaded_again() {
    let mut world = World::new(0, Policy { local: Some(Retention::default()), ..tiered() });
    world.produce(4, &[0, 1, 2]);
    world.produce(4, &[1]);
    world.run(1_000);
    world.nodes[1].log.evict(Offset(8));
    world.policy.uploads = false;
    for leader in [2, 0] {
        world.elect(leader);
        world.run(1_000);
    }
    world.commit(&[1]);
    assert_eq!((world.ranges(), world.nodes[1].log.local_start()), (vec![(0, 4)], 8));
    world.check_no_loss();
    world.elect(1);
    world.run(1_000);
    assert_eq!((world.ranges(), world.status().problem), (vec![(0, 4), (4, 8)], None));
}

#[test]
fn an_unclean_election_shortens_a_chunk_and_can_change_an_outcome() {
    let mut world = World::new(0, tiered());
    world.append(Kind::Transactional { producer: 1 });
    world.produce(1, ALL);
    world.append(Kind::Marker { producer: 1, is_abort: false });
    world.produce(5, &[]);
    world.run(1_000);
    world.elect(1);
    world.commit(&[2]);
    world.run(1_000);
    assert_eq!((world.ranges(), world.unlisted()), (vec![(0, 2)], 1));
    assert_eq!(world.manifest().unwrap().stable_offset, Offset::ZERO);
    world.append(Kind::Marker { producer: 1, is_abort: true });
    world.commit(ALL);
    world.run(10_000);
    let manifest = world.manifest().unwrap();
    assert_eq!(
        (manifest.late_aborts.len(), manifest.superseded.len(), world.unlisted()),
        (1, 1, 1)
    );
}

/// Node 0 evicts a transaction whose abort marker node 1 never gets. Node 1 then leads.
fn diverged() -> World {
    let mut world = World::new(0, tiered());
    world.append(Kind::Transactional { producer: 1 });
    world.produce(1, ALL);
    world.append(Kind::Marker { producer: 1, is_abort: true });
    world.produce(29, &[]);
    world.run(3_000);
    assert_eq!(world.log().local_start(), 32);
    world.elect(1);
    world.append(Kind::Marker { producer: 1, is_abort: false });
    world.produce(13, &[]);
    world.run(10_000);
    world
}

#[test]
fn a_leader_that_returns_to_a_superseded_history_takes_its_chunks_back() {
    let mut world = diverged();
    for (node, end) in [(0, 36), (1, 20), (0, 40)] {
        world.elect(node);
        world.produce(4, &[]);
        world.run(10_000);
        assert_eq!(Vec::from_iter(world.checker.records.keys().copied()), Vec::from_iter(0..end));
        assert_eq!(world.status().problem, None);
    }
}

#[test]
fn retention_in_another_history_keeps_the_rest_of_a_shortened_chunk() {
    let mut world = diverged();
    world.delete_records(3);
    world.run(10_000);
    world.elect(0);
    world.produce(4, &[]);
    world.run(10_000);
    assert_eq!(Vec::from_iter(world.checker.records.keys().copied()), Vec::from_iter(3..36));
}

#[test]
fn a_gap_leaves_earlier_outcomes_unknown_and_is_reported_until_its_records_are_deleted() {
    let mut world = diverged();
    world.checker.expects_gap = true;
    world.policy.local = None;
    let common = world.nodes[2].log.clone();
    for _ in 0..BRANCHES_MAX {
        (world.nodes[2].log, world.nodes[2].is_in_sync) = (common.clone(), false);
        world.elect(2);
        world.append(Kind::Marker { producer: 1, is_abort: false });
        world.produce(3, &[]);
        world.run(1_000);
    }
    // The second leadership has not seen the gap arise.
    for _ in 0..2 {
        world.elect(0);
        world.produce(4, &[]);
        world.run(3_000);
        assert_eq!(world.manifest().unwrap().gap_end(), Offset(32));
        assert_eq!(world.status().problem, Some(Problem::Missing(Offset(2)..Offset(32))));
    }
    world.delete_records(32);
    world.run(1_000);
    assert_eq!((world.manifest().unwrap().gap_end(), world.status().problem), (Offset(0), None));
}

#[test]
fn a_copy_is_replaced_if_the_key_has_changed() {
    let mut world = World::new(0, copied());
    world.produce(4, ALL);
    world.run(3_000);
    let former = world.checker.listed.clone();
    world.policy.key_id = 7;
    world.elect(1);
    world.commit(ALL);
    world.run(10_000);
    assert_eq!((world.manifest().unwrap().key_id, world.unlisted()), (7, 0));
    assert!(world.checker.listed.is_disjoint(&former) && world.ranges() == [(0, 4)]);
}

#[test]
fn a_leader_without_its_manifest_reports_its_lag_evicts_nothing_and_expires_what_it_can() {
    for (evicts, stores_age, total, start) in [
        (false, false, (0, -1), 12),
        (true, false, (0, -1), 0),
        (true, true, (0, -1), 12),
        (true, true, (60_000, -1), 0),
        (true, false, (-1, 4), 8),
    ] {
        let mut world = World::new(0, if evicts { tiered() } else { retaining(-1, -1) });
        world.stores_age = stores_age;
        world.produce(4, ALL);
        world.roll(0);
        world.run(3_000);
        world.elect(0);
        (world.policy, world.nodes[0].lacks_space) = (retaining(total.0, total.1), true);
        for _ in 0..2 {
            world.produce(4, ALL);
            world.roll(0);
        }
        for _ in 0..50 {
            world.pass(100);
            world.step(0, Fate::Fails);
            world.evict(0);
        }
        let local_start = start.max(if evicts { 4 } else { 0 });
        assert_eq!((world.log().start, world.log().local_start()), (start, local_start));
        assert_eq!(world.status().lag_bytes, (12 - local_start) as u64 * RECORD_BYTES);
    }
}

#[test]
fn a_damaged_manifest_is_a_problem_until_it_is_restored() {
    let mut world = World::new(0, tiered());
    world.produce(4, ALL);
    world.run(3_000);
    let key = PLACE.manifest_key();
    let intact = world.objects.insert(key.clone(), ("damaged".into(), 0)).unwrap();
    world.elect(0);
    world.run(0);
    assert_eq!(world.status().problem, Some(Problem::DamagedManifest));
    world.objects.insert(key, intact);
    world.run(5_000);
    assert_eq!(world.status().problem, None);
}

#[test]
fn a_copy_lag_delays_uploads_unless_the_disk_is_full() {
    let lag = Some(Retention::new(-1, 8 * RECORD_BYTES as i64));
    let mut world = World::new(0, Policy { lag, ..retaining(-1, -1) });
    for expected_end in [0, 0, 4] {
        world.produce(4, ALL);
        world.roll(0);
        world.run(5_000);
        assert_eq!(world.ranges().last().map_or(0, |last| last.1), expected_end);
    }
    assert_eq!(world.log().local_start(), 0);
    world.nodes[0].lacks_space = true;
    world.wake();
    world.run(2_000);
    assert_eq!((world.log().start, world.log().local_start()), (0, 12));
}

#[test]
fn retention_continues_while_copying_is_disabled() {
    let mut world = World::new(0, retaining(10_000, -1));
    world.produce(4, ALL);
    world.run(3_000);
    world.policy.uploads = false;
    world.produce(4, ALL);
    world.run(5_000);
    assert_eq!(world.ranges(), [(0, 4)]);
    world.run(10_000);
    assert_eq!((world.log().start, world.ranges()), (8, vec![]));
    world.policy.uploads = true;
    world.produce(4, ALL);
    world.run(1_000);
    assert_eq!(world.ranges(), [(8, 12)]);
}

#[test]
fn a_copy_is_replaced_if_compaction_removed_a_tombstone_before_its_upload() {
    let mut world = World::new(0, copied());
    world.produce(20, ALL);
    world.run(3_000);
    world.append(Kind::Tombstone { key: 0 });
    world.append(Kind::Value { key: 20 });
    world.commit(ALL);
    world.compact(0);
    world.run(10_000);
    assert!(!world.checker.records.contains_key(&0) && world.checker.records.contains_key(&21));
    assert_eq!(world.unlisted(), 0);
}

#[test]
fn a_copy_is_replaced_before_a_formerly_compacted_log_evicts() {
    let mut world = World::new(0, copied());
    world.produce(4, ALL);
    world.run(3_000);
    world.policy = tiered();
    world.wake();
    world.evict(0);
    assert_eq!(world.log().local_start(), 0);
    world.run(10_000);
    assert!(!world.manifest().unwrap().is_copy);
    assert_eq!((world.log().local_start(), world.unlisted()), (4, 0));
}

#[test]
fn special_values_resolve_as_in_kafka() {
    let broker = RemoteConfig::resolve(BrokerLayers::DEFAULTS);
    let mut topic =
        RemoteTopicConfig::resolve(TopicLayers { topic: &(), broker: BrokerLayers::DEFAULTS });
    let policy = Policy::tiered(&broker, &topic, (9, -1), 1);
    assert_eq!((policy.local, policy.lag), (Some(Retention::new(9, -1)), None));
    (topic.local_retention_bytes, topic.copy_lag_ms) = (7, -1);
    assert_eq!(Policy::tiered(&broker, &topic, (9, -1), 1).lag, Some(Retention::new(9, 7)));
}
