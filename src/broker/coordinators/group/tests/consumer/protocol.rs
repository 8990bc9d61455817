//! ConsumerGroupHeartbeat, and offsets of consumer groups.

use ResponseError::*;
use kafka_protocol::messages::{
    OffsetDeleteRequest,
    offset_delete_request::{OffsetDeleteRequestPartition, OffsetDeleteRequestTopic},
};
use ottla_core::base::{ProducerEpoch, ProducerId};

use super::*;
use crate::group::TransactionalCommit;

/// Member `a` has epoch 2 and must revoke two partitions for `b`, which has epoch 3. Returns what
/// `a` keeps.
fn revoking(sim: &mut Sim) -> Owned {
    assert_eq!(sim.step(joining("a", "t")), (2, Some(of('t', 0..4))));
    assert_eq!(sim.step(joining("b", "t")), (3, Some(Owned::new())));
    let (epoch, kept) = sim.step(beat("a", 2));
    assert_eq!((epoch, kept.as_ref().map(Owned::len)), (2, Some(2)));
    kept.unwrap()
}

#[test]
fn a_partition_moves_only_after_its_owner_has_revoked_it() {
    let mut sim = Sim::consumers(|_| ());
    let kept = revoking(&mut sim);
    assert_eq!(sim.step(owning(beat("a", 2), &of('t', 0..4))), (2, None));
    assert_eq!(sim.step(beat("b", 3)), (3, None));
    assert_eq!(sim.listed(), ["consumer Reconciling"]);
    assert_eq!(sim.described().members[0].assignment.topic_partitions[0].partitions.len(), 4);
    sim.restart();
    assert_eq!(sim.step(owning(beat("a", 2), &kept)), (3, None));
    assert_eq!(sim.step(beat("b", 3)), (3, Some(&of('t', 0..4) - &kept)));
    assert_eq!(sim.described().group_state.as_str(), "Stable");

    assert_eq!(sim.step(beat("b", -1)), (-1, None));
    assert_eq!(sim.listed(), ["consumer Assigning"]);
    assert_eq!(sim.step(beat("a", 3)), (4, Some(of('t', 0..4))));
}

#[test]
fn a_steady_heartbeat_writes_nothing_and_does_not_wait_for_other_records() {
    let mut sim = Sim::consumers(|_| ());
    sim.step(joining("a", "t"));
    sim.hold = true;
    let commit = sim.send(Sim::commit_request(GROUP, "a", 2, "t", 5));
    let pending = sim.pipeline().pending_bytes();
    assert_eq!(sim.step(beat("a", 2)), (2, None));
    assert_eq!(sim.pipeline().pending_bytes(), pending);
    assert!(sim.poll(commit).is_none());

    // A retry of an uncommitted join writes nothing either, but it must wait.
    let joins = [(); 2].map(|()| sim.send(request(joining("b", ""), None)));
    sim.refuse();
    assert!(joins.into_iter().all(|token| sim.poll(token).unwrap().is_err()));
}

#[test]
fn only_the_previous_epoch_recovers_from_a_lost_response() {
    let mut sim = Sim::consumers(|_| ());
    let kept = revoking(&mut sim);
    sim.step(owning(beat("a", 2), &kept));
    assert_eq!(sim.step(owning(beat("a", 2), &kept)).0, 3);
    assert_eq!(sim.rejected(owning(beat("a", 2), &of('t', 0..4))), FencedMemberEpoch);
    assert_eq!(sim.rejected(beat("a", 2)), FencedMemberEpoch);
    assert_eq!(sim.rejected(owning(beat("a", 1), &kept)), FencedMemberEpoch);
    assert_eq!(sim.rejected(beat("a", 4)), FencedMemberEpoch);
    assert_eq!(sim.rejected(beat("c", 3)), UnknownMemberId);
    assert_eq!(sim.step(joining("a", "t")), (3, Some(kept)));
}

#[test]
fn invalid_requests_change_nothing() {
    let mut sim = Sim::consumers(|config| config.max_size = 1);
    let regex = |text| joining("a", "").with_subscribed_topic_regex(Some(s(text)));
    assert_eq!(sim.rejected(regex("t(")), InvalidRegularExpression);
    assert_eq!(sim.rejected(beat("a", 1)), GroupIdNotFound);
    sim.step(joining("a", "t"));
    assert_eq!(sim.rejected(regex(r"(t)\1")), InvalidRegularExpression);
    assert_eq!(sim.rejected(regex(&"é".repeat(40_000))), InvalidRegularExpression);
    assert_eq!(sim.rejected(joining("b", "t")), GroupMaxSizeReached);
    assert_eq!(sim.rejected(beat("a", 2).with_server_assignor(Some(s("x")))), UnsupportedAssignor);

    let client = Client { id: String::new(), host: String::new() };
    for invalid in [
        joining(" ", "t"),
        joining(&"a".repeat(32_001), "t"),
        joining("a", "t").with_rebalance_timeout_ms(-1),
        joining("a", "t").with_subscribed_topic_names(None),
        owning(joining("a", "t"), &of('t', [0])),
        beat("a", -2),
        beat("a", -3),
    ] {
        let rejection = ConsumerHeartbeat::new(invalid, 1, client.clone(), None).unwrap_err();
        assert_eq!(rejection.code, InvalidRequest);
    }
}

#[test]
fn timeouts_remove_members_after_a_reload_or_a_rollback_too() {
    let mut sim = Sim::consumers(|_| ());
    revoking(&mut sim);
    sim.restart();
    sim.hold = true;
    sim.advance(20_000);
    sim.refuse();
    sim.hold = false;
    assert_eq!(sim.step(beat("a", 2)), (2, None));
    sim.advance(20_000);
    assert_eq!(sim.rejected(beat("a", 2)), UnknownMemberId);
    assert_eq!(sim.step(beat("b", 3)), (4, Some(of('t', 0..4))));
    sim.advance(44_999);
    assert_eq!(sim.listed(), ["consumer Stable"]);
    sim.advance(1);
    assert_eq!(sim.listed(), ["consumer Empty"]);
}

#[test]
fn a_static_member_returns_to_its_partitions_without_a_new_epoch() {
    let mut sim = Sim::consumers(|config| config.max_size = 1);
    let fixed = |request: Beat| request.with_instance_id(Some(s("i")));
    sim.step(fixed(joining("a", "t")));
    assert_eq!(sim.rejected(fixed(joining("b", "t"))), UnreleasedInstanceId);
    assert_eq!(sim.step(fixed(beat("a", -2))), (-2, None));
    sim.restart();
    assert_eq!(sim.step(fixed(joining("b", "t"))), (2, Some(of('t', 0..4))));
    assert_eq!(sim.rejected(fixed(beat("a", 2))), FencedInstanceId);
    sim.step(fixed(beat("b", -2)));
    sim.advance(45_000);
    assert_eq!(sim.listed(), ["consumer Empty"]);
}

#[test]
fn assignments_follow_topics_and_regular_expressions() {
    let mut sim = Sim::consumers(|_| ());
    let filter: TopicFilter = Arc::new(|topic| topic != "w");
    let step = |sim: &mut Sim, beat| match sim.ask(request(beat, Some(Arc::clone(&filter)))) {
        Response::ConsumerHeartbeat(response) => (response.member_epoch, assigned(&response)),
        other => panic!("{other:?}"),
    };
    let join = joining("a", "x").with_subscribed_topic_regex(Some(s("[u-w]")));
    assert_eq!(step(&mut sim, join), (2, Some(Owned::new())));
    sim.grow('x', 1);
    assert_eq!(step(&mut sim, beat("a", 2)), (3, Some(of('x', [0]))));
    sim.grow('x', 1);
    sim.grow('u', 1);
    sim.grow('w', 1);
    sim.advance(1_000);
    assert_eq!(step(&mut sim, beat("a", 3)), (4, Some(&of('x', 0..2) | &of('u', [0]))));
    sim.delete_topic('x');
    assert_eq!(step(&mut sim, beat("a", 4)), (4, Some(of('u', [0]))));
    let unsubscribe = beat("a", 4).with_subscribed_topic_regex(Some(s("")));
    assert_eq!(step(&mut sim, owning(unsubscribe, &Owned::new())), (6, Some(Owned::new())));
}

#[test]
fn a_pattern_is_matched_only_against_new_topics_until_its_refresh() {
    let mut sim = Sim::consumers(|config| config.regex_refresh_interval_ms = 10_000);
    let checked = Arc::new(parking_lot::Mutex::new(String::new()));
    let seen = Arc::clone(&checked);
    let filter: TopicFilter = Arc::new(move |topic| {
        seen.lock().push_str(topic);
        true
    });
    // The topics that the heartbeat has matched, and those that the group then subscribes to.
    let step = |sim: &mut Sim| {
        let join = joining("a", "").with_subscribed_topic_regex(Some(s(".*")));
        sim.ask(request(join, Some(Arc::clone(&filter))));
        let group = sim.shard().decided.managed(GROUP).unwrap();
        let subscribed = "tuvw".chars().filter(|it| group.is_subscribed_to(&it.to_string()));
        [std::mem::take(&mut *checked.lock()), subscribed.collect()]
    };
    assert_eq!(step(&mut sim), ["t", "t"]);
    sim.advance(4_000);
    sim.grow('u', 1);
    sim.grow('v', 1);
    assert_eq!(step(&mut sim), ["uv", "tuv"]);
    sim.delete_topic('u');
    sim.grow('w', 1);
    assert_eq!(step(&mut sim), ["", "tuv"], "at most once a second");
    sim.advance(4_000);
    assert_eq!(step(&mut sim), ["w", "tvw"]);
    sim.advance(4_000);
    assert_eq!(step(&mut sim), ["tvw", "tvw"]);
}

#[test]
fn group_configs_and_the_members_choose_intervals_and_the_assignor() {
    let mut sim = Sim::consumers(|_| ());
    let settings = [("heartbeat.interval", "7000"), ("assignment.interval", "3000")];
    let records = settings.into_iter().chain([("session.timeout", "99000")]).map(|(key, value)| {
        ottla_metadata::Record::Config(ConfigRecord {
            resource_type: ottla_metadata::ConfigResourceType::Group.wire().into(),
            resource_name: GROUP.into(),
            name: format!("consumer.{key}.ms"),
            value: Some(value.into()),
        })
    });
    sim.change_metadata(records.collect());
    assert_eq!(sim.beat(joining("a", "t")).heartbeat_interval_ms, 7_000);
    assert_eq!(sim.step(beat("a", 2).with_server_assignor(Some(s("range")))), (2, None));
    assert_eq!(sim.described().assignor_name.as_str(), "range");
    sim.advance(3_000);
    assert_eq!(sim.step(beat("a", 2)), (3, None));
    // The session timeout is limited to group.consumer.max.session.timeout.ms.
    sim.restart();
    sim.advance(59_999);
    assert_eq!(sim.listed(), ["consumer Stable"]);
    sim.advance(1);
    assert_eq!(sim.listed(), ["consumer Empty"]);
}

#[test]
fn an_older_epoch_may_commit_only_partitions_held_since_then() {
    let mut sim = Sim::consumers(|_| ());
    sim.step(joining("a", "t"));
    sim.grow('u', 1);
    assert_eq!(sim.step(subscribing(beat("a", 2), "tu")).0, 3);
    sim.restart();
    let mut commit = |member, epoch, topic| {
        let response = sim.ask(Sim::commit_request(GROUP, member, epoch, topic, 1));
        let Response::CommitOffsets(response) = response else { panic!() };
        ResponseError::try_from_code(response.topics[0].partitions[0].error_code)
    };
    assert_eq!(commit("a", 2, "t"), None);
    assert_eq!(commit("a", 3, "u"), None);
    assert_eq!(commit("a", 2, "u"), Some(StaleMemberEpoch));
    assert_eq!(commit("a", 1, "t"), Some(StaleMemberEpoch));
    assert_eq!(commit("a", 4, "t"), Some(StaleMemberEpoch));
    assert_eq!(commit("", -1, "t"), Some(UnknownMemberId));
    assert_eq!(sim.listed(), ["consumer Stable"]);

    let group = OffsetFetchRequestGroup::default().with_group_id(s(GROUP).into());
    let group = group.with_member_id(Some(s("a"))).with_member_epoch(2);
    let token = sim.send(Request::FetchOffsets { group, require_stable: false });
    assert_eq!(sim.poll(token), Some(Err(StaleMemberEpoch)));
    assert_eq!(sim.fetch(GROUP, "t"), 1);
}

#[test]
fn offsets_and_the_group_are_deleted_only_when_unused() {
    let mut sim = Sim::consumers(|config| config.session_timeout_ms = i32::MAX);
    sim.step(joining("a", "t"));
    for topic in ["t", "u"] {
        sim.ask(Sim::commit_request(GROUP, "a", 2, topic, 9));
    }
    let topic = OffsetDeleteRequestTopic::default().with_name(s("t").into());
    let topic = topic.with_partitions(vec![OffsetDeleteRequestPartition::default()]);
    let delete = OffsetDeleteRequest::default().with_group_id(s(GROUP).into());
    let response = sim.ask(Request::DeleteOffsets(delete.with_topics(vec![topic])));
    let Response::DeleteOffsets(response) = response else { panic!() };
    assert_eq!(response.topics[0].partitions[0].error_code, code(GroupSubscribedToTopic));
    let response = sim.ask(Request::Delete { groups: vec![s(GROUP).into()] });
    let Response::Delete(response) = response else { panic!() };
    assert_eq!(response.results[0].error_code, code(NonEmptyGroup));

    sim.advance(8 * 86_400_000);
    assert_eq!((sim.fetch(GROUP, "t"), sim.fetch(GROUP, "u")), (9, -1));
    sim.step(beat("a", -1));
    sim.advance(600_000);
    sim.restart();
    assert_eq!((sim.fetch(GROUP, "t"), sim.listed()), (-1, vec![]));
}

#[test]
fn records_have_kafkas_layout() {
    let mut sim = Sim::consumers(|_| ());
    sim.grow('u', 1);
    sim.step(joining("a", "u"));
    let keys: Vec<_> = sim.log.iter().map(|record| record.key[1]).collect();
    assert_eq!(keys, [5, 3, 7, 6, 8]);
    assert_eq!(sim.log[0].key, &b"\0\x05\0\x01g\0\x01a"[..]);
    let member = b"\0\0\0\0\x07client\x0b/127.0.0.1\x02\x02u\x01\0\0\x4e\x20\0\x01\0\x01\0";
    assert_eq!(sim.log[0].value.as_deref(), Some(&member[..]));
    let topic = topic_id('u');
    let current = [
        &b"\0\0\0\0\0\x02\0\0\0\0\0\x02"[..],
        topic.0.as_bytes(),
        b"\x02\0\0\0\0\x01\0\x05\x02\0\0\0\x02\x01\0",
    ];
    assert_eq!(sim.log[4].value.as_deref(), Some(&current.concat()[..]));
}

#[test]
fn a_transaction_commits_for_a_member_or_for_none() {
    let mut sim = Sim::consumers(|_| ());
    sim.step(joining("a", "t"));
    let mut commit = |member, epoch| {
        let Request::CommitOffsets { request, .. } =
            Sim::commit_request(GROUP, member, epoch, "t", 1)
        else {
            panic!()
        };
        let mut commit = TransactionalCommit {
            request: Arc::new(request),
            producer_id: ProducerId(7),
            producer_epoch: ProducerEpoch(0),
            ticket: None,
        };
        loop {
            match sim.ask(Request::CommitInTransaction(commit.clone())) {
                Response::VerifyTransaction(ticket) => commit.ticket = Some(ticket),
                Response::CommitOffsets(response) => {
                    break ResponseError::try_from_code(
                        response.topics[0].partitions[0].error_code,
                    );
                }
                other => panic!("{other:?}"),
            }
        }
    };
    assert_eq!(commit("a", 1), Some(StaleMemberEpoch));
    assert_eq!(commit("zombie", 2), Some(UnknownMemberId));
    assert_eq!(commit("a", 2), None);
    assert_eq!(commit("", -1), None);
    assert_eq!(sim.listed(), ["consumer Stable"]);
}

#[test]
fn one_more_member_of_a_large_group_changes_two_targets() {
    let mut sim = Sim::consumers(|config| config.assignment_interval_ms = 1_000);
    sim.grow('t', 1_997);
    for member in 0..1_000 {
        sim.step(joining(&format!("m{member}"), "t"));
    }
    sim.advance(1_000);
    sim.step(beat("m0", 2));
    sim.advance(1_000);
    let before = sim.log.len();
    sim.step(joining("new", "t"));
    // Its metadata, the group epoch, its own and one other target, their epoch, and its assignment.
    let keys: Vec<_> = sim.log[before..].iter().map(|record| record.key[1]).collect();
    assert_eq!(keys, [5, 3, 7, 7, 6, 8]);
}

#[test]
fn a_static_member_can_repeat_its_join_and_does_not_inherit_a_subscription() {
    let mut sim = Sim::consumers(|_| ());
    sim.grow('u', 1);
    let fixed = |request: Beat| request.with_instance_id(Some(s("i")));
    let join = fixed(joining("a", "")).with_subscribed_topic_regex(Some(s("t")));
    assert_eq!(sim.step(join.clone()).1, Some(of('t', 0..4)));
    assert_eq!(sim.step(join).1, Some(of('t', 0..4)));
    sim.step(fixed(beat("a", -2)));
    assert_eq!(sim.step(fixed(joining("b", "u"))).1, Some(of('u', [0])));
}

#[test]
fn a_heartbeat_with_too_many_owned_partitions_is_invalid() {
    let topic = TopicPartitions::default().with_partitions(vec![0; 600_000]);
    let request = beat("a", 1).with_topic_partitions(Some(vec![topic; 2]));
    let client = Client { id: String::new(), host: String::new() };
    assert_eq!(ConsumerHeartbeat::new(request, 1, client, None).unwrap_err().code, InvalidRequest);
}
