//! Members, epochs and assignments, and the other group APIs.

use kafka_protocol::messages::{ListGroupsRequest, OffsetDeleteRequest};

use super::*;
use crate::group::{inspect_key, inspect_value};

#[test]
fn more_members_than_partitions_share_them() {
    let mut shares = Shares::consuming();
    let written = shares.sim.log.len();
    assert_eq!(shares.step(beat("a", 3)), (3, None));
    assert_eq!(shares.sim.log.len(), written);
    for member in ["b", "c", "d"] {
        shares.step(joining(member, "t"));
    }
    let held = ["a", "b", "c", "d"].map(|member| shares.step(joining(member, "t")));
    for partition in 0..2 {
        assert_eq!(held.iter().filter(|it| **it == (6, Some(of('t', [partition])))).count(), 2);
    }
    let group = shares.described().unwrap();
    assert_eq!((&*group.group_state, &*group.assignor_name), ("Stable", "simple"));
    assert_eq!((group.group_epoch, group.assignment_epoch, group.members.len()), (6, 6, 4));
    assert_eq!(&**group.members[0].assignment.topic_partitions[0].topic_name, "t");
}

#[test]
fn a_stale_epoch_and_an_exceeded_member_limit_get_kafkas_error_and_change_nothing() {
    let mut shares = Shares::consuming();
    for epoch in [1, 4] {
        assert_eq!(shares.rejected(beat("a", epoch)).code, ResponseError::FencedMemberEpoch);
    }
    // The response with epoch 3 may have been lost.
    assert_eq!(shares.step(subscribing(beat("a", 2), "t")), (3, Some(of('t', 0..2))));
    for epoch in [3, -1] {
        assert_eq!(shares.rejected(beat("b", epoch)).code, ResponseError::UnknownMemberId);
    }
    shares.configure(ConfigResourceType::Group, GROUP, "share.assignment.interval.ms", "15000");
    for member in 1..200 {
        shares.step(joining(&member.to_string(), "t"));
    }
    let Rejection { code, message } = shares.rejected(joining("b", "t"));
    assert_eq!(code, ResponseError::GroupMaxSizeReached);
    assert_eq!(message, "The share group has reached its maximum capacity of 200 members.");
    assert_eq!(shares.step(joining("a", "t")).0, 3);
}

#[test]
fn an_invalid_heartbeat_creates_no_group() {
    let mut shares = Shares::new();
    for (request, message) in [
        (joining(" ", "t"), "MemberId can't be empty."),
        (joining("a", "t").with_group_id(s("").into()), "GroupId can't be empty."),
        (joining("a", "t").with_rack_id(Some(s(""))), "RackId can't be empty."),
        (joining("a", ""), "SubscribedTopicNames must be set in first request."),
        (beat("a", -2), "MemberEpoch is invalid."),
        (
            joining("a", "t").with_rack_id(Some(s(&"r".repeat(32_001)))),
            "An id or a topic name is longer than 32000 bytes.",
        ),
        (beat("a", 1), "Share group g not found."),
        (beat("a", -1), "Group g not found."),
    ] {
        assert_eq!(shares.rejected(request).message, message);
    }
}

#[test]
fn a_session_expires_also_after_a_reload() {
    let mut shares = Shares::consuming();
    shares.configure(ConfigResourceType::Group, GROUP, "share.session.timeout.ms", "50000");
    shares.configure(ConfigResourceType::Group, GROUP, "share.heartbeat.interval.ms", "6000");
    assert_eq!(shares.beat(joining("b", "t")).unwrap().heartbeat_interval_ms, 6_000);
    shares.sim.advance(45_000);
    assert_eq!(shares.step(beat("b", 4)), (5, Some(of('t', 0..2))));
    shares.sim.restart();
    shares.sim.advance(49_999);
    assert_eq!(shares.sim.listed(), ["share Stable"]);
    shares.sim.advance(1);
    assert_eq!(shares.sim.listed(), ["share Empty"]);
    // An empty share group does not expire.
    shares.sim.advance(1_200_000);
    assert_eq!(shares.initialized().len(), 2);
}

#[test]
fn only_new_partitions_and_dropped_topics_bypass_the_assignment_interval() {
    let mut shares = Shares::new();
    shares.configure(ConfigResourceType::Group, GROUP, "share.assignment.interval.ms", "1000");
    shares.step(joining("a", "t"));
    shares.work();
    assert_eq!(shares.step(beat("a", 2)), (3, Some(of('t', 0..2))));
    assert_eq!(shares.step(joining("b", "t")), (3, Some(Owned::new())));
    assert_eq!(shares.step(subscribing(beat("a", 3), "u")), (3, Some(Owned::new())));
    shares.sim.advance(1_000);
    assert_eq!(shares.step(beat("b", 3)), (5, Some(of('t', 0..2))));
}

#[test]
fn a_share_groups_id_is_no_other_type_of_group() {
    let mut shares = Shares::idle();
    let (sim, not_found) = (&mut shares.sim, code(ResponseError::GroupIdNotFound));
    let before = sim.shard().decided.clone();
    let token = sim.join(Join::dynamic());
    assert_eq!(sim.joined(token).error_code, code(ResponseError::InconsistentGroupProtocol));
    let token = sim.sync("a", 1, &[]);
    let codes = [sim.synced(token).error_code, sim.heartbeat("a", 1)];
    assert_eq!(codes, [code(ResponseError::UnknownMemberId); 2]);
    assert_eq!((sim.commit_offset("", -1, 5), sim.fetch(GROUP, "t")), (not_found, -1));
    let request = OffsetDeleteRequest::default().with_group_id(s(GROUP).into());
    let response = sim.ask(Request::DeleteOffsets(request));
    assert!(matches!(response, Response::DeleteOffsets(it) if it.error_code == not_found));
    let response = sim.ask(Request::Describe { groups: vec![s(GROUP).into()], version: 6 });
    let Response::Describe(response) = response else { panic!() };
    assert_eq!(response.groups[0].error_message, Some(s("Group g is not a classic group.")));
    let message = Some(s("Group g is not a consumer group."));
    assert_eq!(sim.described().error_message, message);
    assert_eq!(sim.beat(consumer::joining("a", "t")).error_message, message);
    assert_eq!(sim.shard().decided, before);

    for (kind, state, count) in
        [("Share", "empty", 1), ("share", "Stable", 0), ("classic", "Empty", 0)]
    {
        let request = ListGroupsRequest::default().with_types_filter(vec![s(kind)]);
        let response = sim.ask(Request::List(request.with_states_filter(vec![s(state)])));
        assert!(matches!(response, Response::List(it) if it.groups.len() == count));
    }
}

#[test]
fn another_groups_id_is_no_share_group() {
    let creations: [fn(&mut Sim); 2] = [
        |sim| assert_eq!(sim.commit_offset("", -1, 5), 0),
        |sim| assert_eq!(sim.beat(consumer::joining("a", "t")).error_code, 0),
    ];
    for create in creations {
        let mut shares = Shares::new();
        create(&mut shares.sim);
        let expected = Rejection::no_group("Group g is not a share group.");
        assert_eq!(shares.rejected(joining("b", "t")), expected);
        assert_eq!(shares.described().unwrap_err(), expected);
        assert_eq!(shares.alter('t', &[(0, 1)]).unwrap_err(), expected);
        assert_eq!(shares.delete_offsets("t").unwrap_err(), expected);
    }
}

#[test]
fn a_member_keeps_its_partitions_when_its_group_cannot_grow() {
    let mut shares = Shares::consuming();
    shares.sim.limit(Kind::Groups, 0);
    assert_eq!(shares.rejected(joining("b", "t")).code, ResponseError::PolicyViolation);
    shares.sim.grow('t', 100);
    assert_eq!(shares.step(beat("a", 3)), (3, None));
    assert!(shares.effect().is_none());
    shares.sim.limit(Kind::Groups, 1 << 20);
    shares.step(beat("a", 3));
    shares.work();
    assert_eq!(shares.step(beat("a", 4)), (5, Some(of('t', 0..102))));

    let used = shares.sim.used(Kind::Groups);
    shares.sim.restart();
    assert_eq!(shares.sim.used(Kind::Groups), used);
    shares.step(beat("a", -1));
    shares.delete_group();
    shares.work();
    assert_eq!((shares.delete_group(), shares.sim.used(Kind::Groups)), (None, 0));
}

#[test]
fn every_type_of_record_is_shown() {
    let mut shares = Shares::consuming();
    let mut shown = BTreeMap::new();
    for Record { key, value } in std::mem::take(&mut shares.sim.log) {
        let parse = |json: String| serde_json::from_str::<serde_json::Value>(&json).unwrap();
        let kind = parse(inspect_key(&key).unwrap())["type"].as_str().unwrap().to_owned();
        shown.insert(kind, parse(inspect_value(&key, &value.unwrap()).unwrap()));
    }
    for (kind, pointer, expected) in [
        ("metadata", "/epoch", "3"),
        ("member_metadata", "/subscribed_topics", r#"["t"]"#),
        ("target_assignment_metadata", "/assignment_epoch", "3"),
        ("target_assignment_member", "/assigned/0/partitions", "[0,1]"),
        ("current_member_assignment", "/previous_member_epoch", "2"),
        ("state_partition_metadata", "/topics/0/initialized", "[0,1]"),
    ] {
        let value = shown[&format!("share_group_{kind}")].pointer(pointer);
        assert_eq!(value.unwrap().to_string(), expected, "{kind}");
    }
}
