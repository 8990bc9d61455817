//! Records, topology descriptions and the budget.

use ottla_core::protocol::generated::{
    records::*,
    streams_group_heartbeat_request::{Endpoint, TaskOffset},
    streams_group_topology_description_update_request::*,
};
use ottla_limits::budget::Sender;
use rand::seq::SliceRandom;

use super::*;
use crate::group::{inspect_key, inspect_value, streams::DescriptionUpdate};

impl App {
    /// Sends a description with one node.
    fn push(&mut self, member: &str, epoch: i32, node: &str, kind: i8) -> Option<ResponseError> {
        let node = TopologyDescriptionNode::default().with_name(s(node)).with_node_type(kind);
        let subtopology = TopologyDescriptionSubtopology::default().with_nodes(vec![node]);
        let request = StreamsGroupTopologyDescriptionUpdateRequest::default()
            .with_group_id(s(GROUP).into())
            .with_member_id(s(member))
            .with_topology_epoch(epoch)
            .with_topology_description(
                TopologyDescription::default().with_subtopologies(vec![subtopology]),
            );
        let result = DescriptionUpdate::new(request).and_then(|update| {
            let response = self.try_ask(Request::UpdateStreamsDescription(update));
            response_of!(response, UpdateStreamsDescription).unwrap()
        });
        result.err().map(|rejection| rejection.code)
    }

    fn description(&mut self) -> (i8, Option<String>) {
        let group = self.described();
        let name =
            group.topology_description.map(|it| it.subtopologies[0].nodes[0].name.to_string());
        (group.topology_description_status, name)
    }

    /// Checks that the last record of each key, in any order, loads the same state.
    pub(super) fn assert_replays_after_compaction(&mut self, rng: &mut StdRng) {
        let expected = self.shard().decided.streams.clone();
        let last: BTreeMap<_, _> = self.log.iter().map(|it| (it.key.clone(), it.clone())).collect();
        self.log = last.into_values().filter(|record| record.value.is_some()).collect();
        self.log.shuffle(rng);
        self.restart();
        assert_eq!(self.shard().decided.streams, expected);
    }
}

/// KAFKA-20254.
#[test]
fn offsets_may_replay_before_the_records_of_their_group() {
    let mut app = App::new();
    app.step(joining("a"));
    app.commit_offset("a", 2, 5);
    app.log.rotate_right(1);
    app.restart();
    assert_eq!((app.listed(), app.fetch(GROUP, "t")), (vec!["streams Stable".to_owned()], 5));
    assert_eq!(app.step(beat("a", 2)), (2, None));
}

#[test]
fn records_have_kafkas_formats_and_can_be_inspected() {
    let mut app = App::new();
    let endpoint = Endpoint::default().with_host(s("h")).with_port(1);
    app.step(joining("a").with_user_endpoint(Some(endpoint)));
    let types: Vec<_> = app.log.iter().map(|record| record.key[1]).collect();
    assert_eq!(types, [19, 23, 17, 21, 20, 22]);
    let value = |at: usize| app.log[at].value.clone().unwrap();
    let key = StreamsGroupCurrentMemberAssignmentKey::from_bytes(&app.log[5].key).unwrap();
    let current = StreamsGroupCurrentMemberAssignmentValue::from_bytes(&value(5)).unwrap();
    assert_eq!((key.group_id.as_str(), key.member_id.as_str(), current.state), (GROUP, "a", 1));
    assert_eq!(current.active_tasks[0].assignment_epochs, Some(vec![2; 4]));

    let expected = [
        ("member_metadata", r#""user_endpoint":"h:1""#),
        ("topology", r#""source_topics":["t"]"#),
        ("metadata", r#""assignment_configs":{"num.standby.replicas":"0"}"#),
        ("target_assignment_member", r#""partitions":[0,1,2,3]"#),
        ("target_assignment_metadata", r#""assignment_epoch":2"#),
        ("current_member_assignment", r#""assignment_epochs":[2,2,2,2]"#),
    ];
    for (at, (kind, part)) in expected.into_iter().enumerate() {
        let key = &app.log[at].key;
        assert!(inspect_key(key).unwrap().contains(&format!(r#""streams_group_{kind}""#)));
        let json = inspect_value(key, &value(at)).unwrap();
        assert!(json.contains(part), "{json}");
        assert!(inspect_value(key, &value(at).slice(..3)).is_err());
    }
}

#[test]
fn one_member_is_asked_for_the_description_which_outlives_a_reload() {
    let mut app = App::new();
    let is_asked = |app: &mut App, request| app.reply(request).topology_description_required;
    assert_eq!(app.push("a", 0, "first", 1), Some(GroupIdNotFound));
    assert!(!app.try_beat(joining("a"), 0).unwrap().response.topology_description_required);
    assert!(is_asked(&mut app, joining("b")));
    assert!(!is_asked(&mut app, beat("a", 2)));
    app.advance(10_000);
    app.converge();
    app.advance(20_000);
    assert!(is_asked(&mut app, beat("a", 3)));
    assert_eq!(app.description(), (1, None));

    assert_eq!(app.push("", 0, "first", 1), Some(InvalidRequest));
    assert_eq!(app.push("c", 0, "first", 1), Some(UnknownMemberId));
    assert_eq!(app.push("a", 1, "first", 1), Some(InvalidRequest));
    assert_eq!(app.push("a", 0, "first", 4), Some(InvalidRequest));
    assert_eq!(app.push("a", 0, "first", 1), None);
    let records = app.log.len();
    assert_eq!((app.push("b", 0, "first", 1), app.log.len()), (None, records));
    app.restart();
    assert!(!is_asked(&mut app, beat("a", 3)));
    app.advance(45_000);
    assert_eq!(app.listed(), ["streams Empty"]);
    assert_eq!(app.description(), (3, Some("first".to_owned())));

    assert!(is_asked(&mut app, joining("c")));
    assert_eq!(app.push("c", 0, "second", 2), None);
    assert_eq!(app.description(), (3, Some("second".to_owned())));
}

#[test]
fn a_description_that_is_too_large_is_rejected_and_not_requested_again() {
    let mut app = App::new();
    app.step(joining("a"));
    assert_eq!(app.push("a", 0, &"x".repeat(400_000), 1), Some(Unknown(135)));
    app.limit(Kind::Groups, 0);
    assert_eq!(app.push("a", 0, "small", 1), Some(Unknown(135)));
    app.advance(40_000);
    assert!(!app.reply(beat("a", 2)).topology_description_required);
    assert_eq!(app.description(), (1, None));
}

#[test]
fn a_member_keeps_its_tasks_when_its_group_cannot_grow() {
    let mut app = App::new();
    app.user = Some("alice");
    app.step(joining_with("a", topology(&["t"])));
    let used = app.used(Kind::Groups);
    let offsets = beat("a", 2).with_task_offsets(Some(vec![TaskOffset::default()]));
    app.limit(Kind::Groups, 0);
    assert_eq!(app.rejected(joining_with("b", topology(&["t"]))), PolicyViolation);
    app.step(offsets.clone());
    assert_eq!(app.used(Kind::Groups), used);
    app.resize("t", 1_000);
    let response = app.reply(beat("a", 2));
    assert_eq!((response.member_epoch, assigned(&response)), (2, None));
    assert!(statuses(&response)[0].1.contains("ottla.budget.groups.bytes"));

    app.limit(Kind::Groups, 1 << 20);
    assert_eq!(app.step(beat("a", 2)).1, Some(active(0..1_000)));
    let used = app.used(Kind::Groups);
    app.step(offsets.with_member_epoch(3));
    assert!(app.used(Kind::Groups) > used);
    app.restart();
    assert_eq!(app.used(Kind::Groups), used);
    app.step(beat("a", -1));
    app.delete();
    assert_eq!(app.used(Kind::Groups), 0);
}

#[test]
fn a_group_keeps_its_owner_after_a_reload() {
    let mut app = App::new();
    app.limit(Kind::Groups, 100_000);
    app.user = Some("alice");
    app.step(joining("a"));
    app.step(joining("b"));
    app.restart();
    assert_eq!(app.shard().decided.owner(GROUP), Sender::new(Principal::user("alice")).owner);
}
