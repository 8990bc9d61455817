//! The offsets of Streams groups, and the other group APIs.

use kafka_protocol::messages::{OffsetDeleteRequest, offset_delete_request::*};

use super::{
    super::transactions::{commit_in, marker},
    *,
};

impl App {
    /// Commits partition `partition` of `t`, in a transaction if `producer` is set.
    fn commit_as(
        &mut self,
        producer: Option<i64>,
        member: &str,
        epoch: i32,
        partition: i32,
    ) -> i16 {
        let mut plain = Sim::commit_request(GROUP, member, epoch, "t", 7);
        let Request::CommitOffsets { request, .. } = &mut plain else { panic!() };
        request.topics[0].partitions[0].partition_index = partition;
        let mut ticket = None;
        loop {
            let request =
                producer.map_or(plain.clone(), |id| commit_in(plain.clone(), id, 0, ticket));
            match self.ask(request) {
                Response::VerifyTransaction(issued) => ticket = Some(issued),
                Response::CommitOffsets(it) => return it.topics[0].partitions[0].error_code,
                other => panic!("{other:?}"),
            }
        }
    }

    fn delete_offset(&mut self) -> i16 {
        let topic = OffsetDeleteRequestTopic::default()
            .with_name(s("t").into())
            .with_partitions(vec![OffsetDeleteRequestPartition::default()]);
        let request = OffsetDeleteRequest::default().with_group_id(s(GROUP).into());
        match self.ask(Request::DeleteOffsets(request.with_topics(vec![topic]))) {
            Response::DeleteOffsets(response) => response.topics[0].partitions[0].error_code,
            other => panic!("{other:?}"),
        }
    }
}

/// KAFKA-19779.
#[test]
fn commits_are_validated_against_the_assignment_epoch_of_each_task() {
    for producer in [None, Some(1)] {
        let (mut app, stale) = (App::new(), code(StaleMemberEpoch));
        app.step(joining("a"));
        app.step(joining("b"));
        app.step(beat("a", 2));
        assert_eq!(app.commit_as(producer, "a", 2, 3), 0, "while it revokes the task");
        app.converge();
        app.restart();
        assert_eq!(app.commit_as(producer, "a", 2, 0), 0, "it has kept the task");
        assert_eq!(app.commit_as(producer, "a", 2, 3), stale, "it has lost the task");
        assert_eq!(app.commit_as(producer, "a", 1, 0), stale);
        assert_eq!(app.commit_as(producer, "a", 4, 0), stale);
        app.step(beat("b", -1));
        assert_eq!(app.step(beat("a", 3)), (4, Some(active(0..4))));
        assert_eq!(app.commit_as(producer, "a", 2, 3), stale, "another member ran it in between");
        assert_eq!(app.commit_as(producer, "a", 4, 3), 0);
        assert_eq!(app.commit_as(producer, "b", 3, 3), code(UnknownMemberId));
    }
}

#[test]
fn a_transactions_offsets_become_visible_with_its_marker() {
    let mut app = App::new();
    app.step(joining("a"));
    assert_eq!(app.commit_as(Some(1), "a", 2, 0), 0);
    app.ask(Request::EndTransaction(marker(1, 1, false)));
    assert_eq!(app.commit_as(Some(2), "a", 2, 0), 0);
    assert_eq!(app.fetch(GROUP, "t"), -1);
    app.ask(Request::EndTransaction(marker(2, 1, true)));
    assert_eq!(app.fetch(GROUP, "t"), 7);
    assert_eq!(app.listed(), ["streams Stable"]);
}

#[test]
fn a_fetch_that_names_a_member_needs_its_epoch() {
    let mut app = App::new();
    app.step(joining("a"));
    for (member, epoch, error) in
        [("a", 2, None), ("a", 1, Some(StaleMemberEpoch)), ("b", 2, Some(UnknownMemberId))]
    {
        let group = OffsetFetchRequestGroup::default()
            .with_group_id(s(GROUP).into())
            .with_member_id(Some(s(member)))
            .with_member_epoch(epoch);
        let token = app.send(Request::FetchOffsets { group, require_stable: true });
        assert_eq!(app.poll(token).unwrap().err(), error);
    }
}

#[test]
fn only_an_empty_group_can_be_reset_or_deleted() {
    let mut app = App::new();
    app.step(joining("a"));
    assert_eq!(app.commit_offset("a", 2, 5), 0);
    assert_eq!(app.commit_offset("", -1, 1), code(UnknownMemberId));
    assert_eq!(app.delete_offset(), code(GroupSubscribedToTopic));
    assert_eq!(app.delete(), code(NonEmptyGroup));
    app.step(beat("a", -1));
    assert_eq!(app.delete_offset(), 0);
    assert_eq!(app.commit_offset("", -1, 1), 0);
    assert_eq!(app.listed(), ["streams Empty"]);
    assert_eq!(app.delete(), 0);
    app.restart();
    assert_eq!((app.listed().len(), app.fetch(GROUP, "t")), (0, -1));
    assert_eq!(app.step(joining_with("a", topology(&["t"]))).0, 2);
}

#[test]
fn offsets_expire_only_without_members_and_the_group_with_them() {
    let mut app = App::new();
    let (offsets_retention, offsets_retention_check_interval) =
        (Duration::from_secs(10), Duration::from_secs(1));
    app.config = Arc::new(Config {
        offsets_retention,
        offsets_retention_check_interval,
        ..Config::default()
    });
    app.restart();
    app.step(joining("a"));
    app.commit_offset("a", 2, 5);
    app.advance(30_000);
    assert_eq!(app.fetch(GROUP, "t"), 5);
    app.step(beat("a", -1));
    app.advance(1_000);
    assert_eq!((app.listed().len(), app.fetch(GROUP, "t")), (0, -1));
}

#[test]
fn a_group_migrates_from_and_to_the_classic_protocol_only_while_it_is_empty() {
    let mut app = App::new();
    let (members, generation) = app.stable(1);
    app.commit_offset(&members[0], generation, 5);
    assert_eq!(app.rejection(joining("a")).message, "Group g is not a streams group.");
    assert_eq!(app.try_describe().unwrap_err().code, GroupIdNotFound);
    app.leave(&[(&members[0], None)]);
    assert_eq!(app.rejected(beat("a", 2)), GroupIdNotFound);

    app.hold = true;
    let heartbeat = App::validate(joining("a"), 1).unwrap();
    let token = app.send(Request::StreamsHeartbeat(heartbeat));
    app.refuse();
    app.hold = false;
    assert!(app.poll(token).unwrap().is_err());
    assert_eq!(app.listed(), ["classic Empty"]);

    app.step(joining("a"));
    app.restart();
    assert_eq!((app.listed(), app.fetch(GROUP, "t")), (vec!["streams Stable".to_owned()], 5));
    let token = app.join(Join::dynamic());
    assert_eq!(app.joined(token).error_code, code(InconsistentGroupProtocol));
    assert_eq!(app.heartbeat("a", 2), code(UnknownMemberId));
    assert_eq!(app.leave(&[("a", None)]).members[0].error_code, code(UnknownMemberId));
    match app.ask(Request::Describe { groups: vec![s(GROUP).into()], version: 6 }) {
        Response::Describe(it) => assert_eq!(it.groups[0].error_code, code(GroupIdNotFound)),
        other => panic!("{other:?}"),
    }

    app.step(beat("a", -1));
    app.stable(1);
    app.restart();
    assert_eq!((app.listed(), app.fetch(GROUP, "t")), (vec!["classic Stable".to_owned()], 5));
}
