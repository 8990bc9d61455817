//! Offsets belong to one topic ID, even if their records lack it.

use ottla_core::base::TopicId;
use ottla_metadata::{
    Record as Metadata,
    features::METADATA_VERSION,
    records::{FeatureLevelRecord, PartitionRecord, RemoveTopicRecord, TopicRecord},
};
use uuid::Uuid;

use super::{
    transactions::{commit_in, marker},
    *,
};
use crate::group::CommittedOffsets;

fn commit(group: &str, offset: i64) -> Request {
    Sim::commit_request(group, "", -1, "t", offset)
}

impl Sim {
    /// A shard with offset 100 in topic `t`.
    fn with_offset() -> Self {
        let mut sim = Self::new();
        sim.recreate();
        sim.ask(commit(GROUP, 100));
        sim
    }

    /// A shard that has loaded offset 100 from a record without a topic ID, and has not seen `t`.
    fn with_old_record() -> Self {
        let mut sim = Self::new();
        sim.ask(commit(GROUP, 100));
        sim.restart();
        sim
    }

    /// Replaces `t` in one image, as if the node had skipped the one between.
    fn recreate(&mut self) {
        let old = self.image.topic_by_name("t").map(|topic| topic.id.into());
        let removal = old.map(|topic_id| Metadata::RemoveTopic(RemoveTopicRecord { topic_id }));
        let topic_id =
            TopicId(Uuid::from_u128(100 + u128::from(self.image.applied_index()))).into();
        let creation = Metadata::Topic(TopicRecord { name: "t".to_owned(), topic_id });
        self.change_metadata(removal.into_iter().chain([creation]).collect());
    }

    /// Like [`Self::recreate`], at level 7 and with a partition in the topic's first leader epoch.
    fn recreate_with_partition(&mut self) {
        let level = FeatureLevelRecord { name: METADATA_VERSION.to_owned(), feature_level: 7 };
        self.change_metadata(vec![level.into()]);
        let old = self.image.topic_by_name("t").map(|topic| topic.id.into());
        let removal = old.map(|topic_id| Metadata::RemoveTopic(RemoveTopicRecord { topic_id }));
        self.change_metadata(removal.into_iter().collect());
        let topic_id =
            TopicId(Uuid::from_u128(100 + u128::from(self.image.applied_index()))).into();
        let leader_epoch = self.image.first_epoch_for("t").0;
        let partition =
            PartitionRecord { topic_id, leader_epoch, leader: Some(1), ..Default::default() };
        let topic = TopicRecord { name: "t".to_owned(), topic_id };
        self.change_metadata(vec![topic.into(), partition.into()]);
    }

    /// The error of a commit by a member in a generation, with this leader epoch.
    fn commit_in_epoch(
        &mut self,
        (member, generation): (&str, i32),
        offset: i64,
        epoch: i32,
    ) -> i16 {
        let request = Self::commit_request(GROUP, member, generation, "t", offset);
        let Request::CommitOffsets { mut request, version } = request else { panic!() };
        request.topics[0].partitions[0].committed_leader_epoch = epoch;
        let response = self.ask(Request::CommitOffsets { request, version });
        let Response::CommitOffsets(response) = response else { panic!() };
        response.topics[0].partitions[0].error_code
    }

    fn delete_stale(&mut self) {
        self.ask(Request::TopicsDeleted(vec![s("t").into()]));
    }

    fn snapshot(&mut self) -> CommittedOffsets {
        let Response::Committed(offsets) = self.ask(Request::Committed) else { panic!() };
        offsets
    }

    /// The group's offset, on which both kinds of fetch and the metrics must agree.
    fn visible(&mut self, id: &str) -> Option<i64> {
        let named = Some(self.fetch(id, "t")).filter(|offset| *offset >= 0);
        let group =
            OffsetFetchRequestGroup::default().with_group_id(s(id).into()).with_topics(None);
        let response = self.ask(Request::FetchOffsets { group, require_stable: false });
        let Response::FetchOffsets(all) = response else { panic!() };
        assert_eq!(all.topics.first().map(|it| it.partitions[0].committed_offset), named);
        assert_eq!(self.snapshot().iter().find(|it| it.group == id).map(|it| it.offset), named);
        named
    }

    fn commit_pending(&mut self, producer: i64, request: Request) {
        let response = self.ask(commit_in(request.clone(), producer, 0, None));
        let Response::VerifyTransaction(ticket) = response else { panic!() };
        self.ask(commit_in(request, producer, 0, Some(ticket)));
    }

    fn value_versions(&self) -> Vec<u8> {
        self.log.iter().filter_map(|record| Some(record.value.as_ref()?[1])).collect()
    }
}

#[test]
fn a_late_deletion_removes_only_the_offsets_of_the_old_topic() {
    for (is_old, reloads) in [(true, false), (true, true), (false, false), (false, true)] {
        let mut sim = if is_old { Sim::with_old_record() } else { Sim::with_offset() };
        if is_old {
            sim.recreate();
        }
        if reloads {
            sim.restart();
        }
        let before = sim.snapshot();
        sim.recreate();
        assert_eq!((before.iter().count(), before.iter_in(&sim.image).count()), (1, 0));
        sim.ask(commit("new", 1));
        assert_eq!((sim.visible(GROUP), sim.visible("new")), (None, Some(1)));
        sim.delete_stale();
        sim.restart();
        assert_eq!((sim.visible(GROUP), sim.visible("new")), (None, Some(1)));
        assert!(sim.snapshot().stale_topics().is_empty());
    }
}

#[test]
fn a_topic_that_returns_under_another_name_gives_its_successor_no_offset() {
    let mut sim = Sim::with_offset();
    let topic_id = sim.image.topic_by_name("t").unwrap().id.into();
    sim.recreate();
    sim.change_metadata(vec![Metadata::Topic(TopicRecord { name: "former".to_owned(), topic_id })]);
    assert_eq!(sim.visible(GROUP), None);
}

#[test]
fn a_new_coordinator_finds_stale_offsets_also_if_they_have_their_own_retention() {
    let mut sim = Sim::with_offset();
    let Request::CommitOffsets { request, .. } = commit("old client", 100) else { panic!() };
    sim.ask(Request::CommitOffsets { request: request.with_retention_time_ms(9_000), version: 2 });
    sim.recreate();
    sim.restart();
    assert_eq!((sim.visible(GROUP), sim.visible("old client")), (None, None));
    assert_eq!(sim.snapshot().stale_topics(), ["t"].into());
}

#[test]
fn a_coordinator_that_loads_with_an_old_image_keeps_the_offsets_of_the_new_topic() {
    let mut sim = Sim::with_offset();
    let old = Arc::clone(&sim.image);
    sim.recreate();
    sim.ask(commit(GROUP, 1));
    sim.image = old;
    sim.restart();
    sim.advance(3_600_000);
    sim.recreate();
    sim.delete_stale();
    assert_eq!(sim.visible(GROUP), Some(1));
}

#[test]
fn only_a_transaction_on_the_new_topic_takes_effect() {
    for deletes in [false, true] {
        let mut sim = Sim::with_offset();
        sim.commit_pending(1, commit("old", 100));
        sim.recreate();
        sim.commit_pending(2, commit(GROUP, 1));
        if deletes {
            sim.delete_stale();
        }
        for producer in [1, 2] {
            sim.ask(Request::EndTransaction(marker(producer, 1, true)));
        }
        assert_eq!((sim.visible("old"), sim.visible(GROUP)), (None, Some(1)));
    }
}

#[test]
fn a_commit_that_was_resolved_before_the_deletion_is_rejected() {
    let mut sim = Sim::with_offset();
    let Request::CommitOffsets { mut request, version } = commit(GROUP, 101) else { panic!() };
    request.topics[0].topic_id = sim.image.topic_by_name("t").unwrap().id.0;
    sim.recreate();
    sim.ask(commit(GROUP, 1));
    let response = sim.ask(Request::CommitOffsets { request, version });
    let Response::CommitOffsets(response) = response else { panic!() };
    let code = response.topics[0].partitions[0].error_code;
    assert_eq!(
        (code, sim.visible(GROUP)),
        (ResponseError::UnknownTopicOrPartition.code(), Some(1))
    );
}

#[test]
fn a_load_adds_the_id_once_even_if_the_log_rejects_it_at_first() {
    let mut sim = Sim::new();
    sim.ask(commit(GROUP, 100));
    sim.recreate();
    sim.hold = true;
    sim.restart();
    sim.advance(5_000);
    sim.refuse();
    assert_eq!(sim.value_versions(), [3]);
    sim.hold = false;
    sim.advance(5_000);
    assert_eq!(sim.shard().next_backfill, None);
    sim.restart();
    assert_eq!((sim.value_versions(), sim.visible(GROUP)), (vec![3, 4], Some(100)));
    assert_eq!(sim.shard().committed.offset(GROUP, "t", 0).unwrap().commit_timestamp_ms, START_MS);
    sim.recreate();
    sim.restart();
    assert_eq!(sim.visible(GROUP), None);
}

#[test]
fn adding_the_id_does_not_overtake_an_open_transaction() {
    let mut sim = Sim::with_old_record();
    sim.commit_pending(1, commit(GROUP, 101));
    sim.recreate();
    sim.advance(5_000);
    sim.ask(Request::EndTransaction(marker(1, 1, true)));
    sim.advance(5_000);
    assert_eq!((sim.value_versions(), sim.visible(GROUP)), (vec![3, 3, 4], Some(101)));
}

#[test]
fn a_commit_with_a_leader_epoch_of_the_deleted_topic_is_rejected() {
    let mut sim = Sim::new();
    (0..3).for_each(|_| sim.recreate_with_partition());
    for epoch in [0, 1] {
        let error = sim.commit_in_epoch(("", -1), 100, epoch);
        assert_eq!(error, code(ResponseError::IllegalGeneration));
    }
    assert_eq!(sim.visible(GROUP), None);
    for (offset, epoch) in [(0, 1), (1, 2), (2, -1)] {
        assert_eq!(sim.commit_in_epoch(("", -1), offset, epoch), 0);
        assert_eq!(sim.visible(GROUP), Some(offset));
    }
}

#[test]
fn a_commit_without_an_epoch_is_rejected_until_the_next_generation() {
    let mut sim = Sim::new();
    sim.recreate_with_partition();
    let (ids, generation) = sim.stable(1);
    let member = (ids[0].as_str(), generation);
    assert_eq!(sim.commit_in_epoch(member, 100, 0), 0);
    sim.recreate_with_partition();
    assert_eq!(sim.commit_in_epoch(member, 101, -1), code(ResponseError::IllegalGeneration));
    assert_eq!(sim.heartbeat(member.0, generation), code(ResponseError::RebalanceInProgress));
    assert_eq!((sim.visible(GROUP), sim.commit_in_epoch(member, 1, 1)), (None, 0));

    sim.leave(&[(member.0, None)]);
    let (ids, generation) = sim.stable(1);
    assert_eq!(sim.commit_in_epoch((ids[0].as_str(), generation), 2, -1), 0);
}

#[test]
fn a_commit_without_an_epoch_is_rejected_until_a_consumer_is_assigned_the_new_topic() {
    let mut sim = Sim::new();
    sim.recreate_with_partition();
    let epoch = sim.beat(consumer::joining("a", "t")).member_epoch;
    assert_eq!(sim.commit_in_epoch(("a", epoch), 100, 0), 0);
    sim.recreate_with_partition();
    assert_eq!(sim.commit_in_epoch(("a", epoch), 101, -1), code(ResponseError::UnknownTopicId));
    sim.advance(20_000);
    let epoch = sim.beat(consumer::joining("a", "t")).member_epoch;
    assert_eq!(sim.commit_in_epoch(("a", epoch), 1, -1), 0);
}
