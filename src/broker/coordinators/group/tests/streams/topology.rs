//! The validation of topologies, and their configuration against the cluster's topics.

use kafka_protocol::messages::create_topics_response::CreatableTopicResult;
use ottla_core::protocol::generated::streams_group_heartbeat_request::{
    CopartitionGroup, KeyValue,
};

use super::*;
use crate::group::streams::{check_topic_names, report_creation, requested_topics};

/// Requires all inputs of the last subtopology to be copartitioned.
fn joined(subtopologies: &[&str]) -> Topology {
    let mut topology = topology(subtopologies);
    let last = topology.subtopologies.last_mut().unwrap();
    let all = |count: usize| (0..).take(count).collect();
    let group = CopartitionGroup::default()
        .with_source_topics(all(last.source_topics.len()))
        .with_repartition_source_topics(all(last.repartition_source_topics.len()));
    last.copartition_groups.push(group);
    topology
}

/// The topics to create for a new group, or else its first status.
fn outcome(topology: Topology) -> String {
    let mut app = App::new();
    app.resize("wide", 6);
    let result = app.try_beat(joining_with("a", topology), 1).unwrap();
    assert_eq!(assigned(&result.response), Some(Owned::default()));
    assert_eq!(app.listed(), ["streams NotReady"]);
    let topics = result.missing_topics.iter();
    let topics: Vec<_> =
        topics.map(|it| format!("{}={}", it.name.as_str(), it.num_partitions)).collect();
    match statuses(&result.response)[..] {
        [(3, _)] => topics.join(" "),
        [(code, detail)] if topics.is_empty() => format!("{code}: {detail}"),
        ref other => panic!("{other:?}"),
    }
}

#[test]
fn internal_topics_get_their_partitions_from_the_topology() {
    let cases = [
        (topology(&["t wide >r *a", "<r *b"]), "a=6 b=6 r=6"),
        (topology(&["t >r", "<r=2 >q *a", "<q"]), "a=2 q=2 r=2"),
        (topology(&["<q *a", "<r >q", "t >r"]), "a=4 q=4 r=4"),
        (topology(&["t <q >r", "<r >q"]), "q=4 r=4"),
        (joined(&["wide >r", "t <r *a"]), "a=4 r=4"),
        (joined(&["wide >r", "t >q", "<r <q"]), "q=6 r=6"),
        (joined(&["wide >r", "t >q >p", "<p=9", "<r <q=2"]), "p=9 q=2 r=2"),
    ];
    for (topology, expected) in cases {
        assert_eq!(outcome(topology), expected);
    }
}

#[test]
fn a_topology_that_does_not_fit_the_topics_has_a_status_and_no_tasks() {
    let cases = [
        (
            topology(&["t e d c b a"]),
            "1: Source topics a, b, c and 2 additional topics are missing.",
        ),
        (
            joined(&["t wide"]),
            "2: Following topics do not have the same number of partitions: [{t=4, wide=6}]",
        ),
        (
            joined(&["t >r", "t <r=3"]),
            "2: Number of partitions [3] of repartition topic [r] doesn't",
        ),
        (joined(&["t >r >q", "<q=2 <r=3"]), "2: Following topics do not have the same number"),
        (
            topology(&["wide *store"]),
            "2: Existing topic store has different number of partitions: expected 6, found 4",
        ),
        (topology(&["t >r", "<r=25000"]), "2: The topology has 25004 tasks"),
    ];
    for (topology, expected) in cases {
        let outcome = outcome(topology);
        assert!(outcome.starts_with(expected), "{outcome}");
    }
}

#[test]
fn an_invalid_topology_changes_nothing() {
    let mut twice = topology(&["t", "t"]);
    twice.subtopologies[1].subtopology_id = s("0");
    let mut unknown = joined(&["t"]);
    unknown.subtopologies[0].copartition_groups[0].source_topics.push(-1);
    let mut large = topology(&["t *store"]);
    let config = KeyValue::default().with_value(s(&"x".repeat(30_000)));
    large.subtopologies[0].state_changelog_topics[0].topic_configs = vec![config; 18];
    let cases = [
        (topology(&["t *store=4"]), "Changelog topic store must have an undefined partition count"),
        (topology(&["absent", "<r >q", "<q >r"]), "There may be loops"),
        (topology(&["t <r"]), "never used as a sink topic"),
        (topology(&["*store"]), "No source topics found for subtopology 0"),
        (topology(&["t >r", "<r=2147483647"]), "The maximum is 25000."),
        (topology(&["t >r", "<r=-1"]), "cannot have -1 partitions"),
        (topology(&["t"; 2_001]), "at most 2000 subtopologies"),
        (twice, "Subtopology 0 is defined twice."),
        (unknown, "refers to an unknown topic"),
        (large, "at most 524288 bytes"),
    ];
    let mut app = App::new();
    for (topology, message) in cases {
        let rejection = app.rejection(joining_with("a", topology));
        assert_eq!(rejection.code, StreamsInvalidTopology);
        assert!(rejection.message.contains(message), "{rejection:?}");
    }
    let negative = joining_with("a", topology(&["t"]).with_epoch(-1));
    assert_eq!(app.rejected(negative), StreamsInvalidTopologyEpoch);
    assert!(app.listed().is_empty());
}

#[test]
fn the_longest_chain_of_repartition_topics_is_resolved() {
    let mut chain: Vec<_> = (1..2_000).map(|at| format!("<r{at} >r{}", at - 1)).collect();
    chain.push("t >r1999".to_owned());
    let topology = topology(&chain.iter().map(String::as_str).collect::<Vec<_>>());
    let result = App::new().try_beat(joining_with("a", topology), 1).unwrap();
    assert_eq!(result.missing_topics.iter().filter(|it| it.num_partitions == 4).count(), 1_999);
}

#[test]
fn kafkas_internal_topics_and_illegal_names_are_rejected_in_every_position() {
    let check = |topics: &str| {
        let topology = topology(&[topics]);
        let result = check_topic_names(&requested_topics(&topology), |name| name.contains('!'));
        result.err().map(|rejection| (rejection.code, rejection.message))
    };
    assert_eq!(check("t <r >q *store"), None);
    for position in ["", "<", ">", "*"] {
        for name in ["__consumer_offsets", "__transaction_state", "__share_group_state"] {
            let message = format!(
                "Use of Kafka internal topics {name} in a Kafka Streams topology is prohibited."
            );
            assert_eq!(
                check(&format!("t {position}{name}")),
                Some((StreamsInvalidTopology, message))
            );
        }
        let message = "Topic names a! are not valid topic names.".to_owned();
        assert_eq!(check(&format!("t {position}a!")), Some((StreamsInvalidTopology, message)));
    }
}

#[test]
fn tasks_follow_the_creation_growth_and_deletion_of_topics() {
    let mut app = App::new();
    let mut topology = topology(&["t *log"]);
    let config = KeyValue::default().with_key(s("cleanup.policy")).with_value(s("compact"));
    topology.subtopologies[0].state_changelog_topics[0].topic_configs.push(config);
    let changelog = |app: &mut App| {
        app.described().topology.unwrap().subtopologies.unwrap()[0].state_changelog_topics[0]
            .partitions
    };
    let result = app.try_beat(joining_with("a", topology), 1).unwrap();
    let topic = &result.missing_topics[0];
    assert_eq!(
        (topic.replication_factor, topic.configs[0].value.as_deref()),
        (-1, Some("compact"))
    );
    assert_eq!(changelog(&mut app), 0);
    // Every member tries again, with its own rights.
    assert_eq!(app.try_beat(beat("a", 2), 1).unwrap().missing_topics, result.missing_topics);

    app.resize("log", 4);
    assert_eq!(app.step(beat("a", 2)), (3, Some(active(0..4))));
    assert_eq!(changelog(&mut app), 4);
    app.resize("t", 5);
    let response = app.reply(beat("a", 3));
    assert_eq!((codes(&response), assigned(&response)), (vec![2], Some(active([]))));
    app.resize("log", 5);
    assert_eq!(app.step(owning(beat("a", 3), &active([]))), (5, Some(active(0..5))));
    app.resize("log", 0);
    assert_eq!(app.try_beat(beat("a", 5), 1).unwrap().missing_topics[0].num_partitions, 5);
}

#[test]
fn failures_to_create_topics_are_reported_in_the_status() {
    let mut response = App::new().reply(joining_with("a", topology(&["t *a *b *c *d"])));
    let result = |name, error: ResponseError| {
        CreatableTopicResult::default()
            .with_name(s(name).into())
            .with_error_code(error.code())
            .with_error_message(Some(s("why")))
    };
    let results = [
        result("a", TopicAuthorizationFailed),
        result("b", TopicAlreadyExists),
        result("c", ThrottlingQuotaExceeded),
    ];
    report_creation(&mut response, &results);
    let detail = "Internal topics are missing: a, b, c and 1 additional topics; Unauthorized to \
                  CREATE on topics a.; Creation failed: c (why).";
    assert_eq!(statuses(&response), [(3, detail)]);
}
