//! The partition limit of a tenant, and the rules for its own requests.

use kafka_protocol::messages::{
    AlterClientQuotasRequest,
    alter_client_quotas_request::{EntityData, EntryData, OpData},
    create_partitions_request::CreatePartitionsAssignment,
};
use ottla_core::security::Principal;
use ottla_limits::quota::Enforcement;

use super::*;
use crate::Requester;

const VIOLATION: i16 = ResponseError::PolicyViolation.code();

impl World {
    fn set_partition_limit(&mut self, user: Option<&str>, limit: f64) -> i16 {
        let entity =
            EntityData::default().with_entity_type(text("user")).with_entity_name(user.map(text));
        let op = OpData::default().with_key(text("ottla.partition.limit")).with_value(limit);
        let entry = EntryData::default().with_entity(vec![entity]).with_ops(vec![op]);
        let request = AlterClientQuotasRequest::default().with_entries(vec![entry]);
        match self.submit(Request::AlterClientQuotas(request)) {
            Response::AlterClientQuotas(response) => response.entries[0].error_code,
            other => panic!("{other:?}"),
        }
    }

    /// The error code of the request's first element.
    pub(super) fn submit_as(&mut self, user: &str, request: Request) -> i16 {
        let requester = Requester {
            principal: Principal::user(user),
            client_id: "app".into(),
            enforcement: Enforcement::Strict,
        };
        match self.submit(request.on_behalf_of(requester)) {
            Response::CreateTopics(response) => response.topics[0].error_code,
            Response::CreatePartitions(response) => response.results[0].error_code,
            Response::AlterConfigs(response) => response.responses[0].error_code,
            Response::IncrementalAlterConfigs(response) => response.responses[0].error_code,
            other => panic!("{other:?}"),
        }
    }
}

/// Two brokers and the tenant `team`, which may have five partitions.
fn world_with_tenant() -> World {
    let mut world = World::with_brokers(2);
    assert_eq!(world.set_partition_limit(Some("team"), 5.0), 0);
    world
}

pub(super) fn creation(topic: CreatableTopic) -> Request {
    Request::CreateTopics(CreateTopicsRequest::default().with_topics(vec![topic]))
}

/// Raises the partition count. With `broker`, one new partition is assigned to it.
pub(super) fn growth(name: &str, count: i32, broker: Option<i32>) -> Request {
    let assignment =
        |id| vec![CreatePartitionsAssignment::default().with_broker_ids(vec![BrokerId(id)])];
    let topic = CreatePartitionsTopic::default()
        .with_name(TopicName(text(name)))
        .with_count(count)
        .with_assignments(broker.map(assignment));
    Request::CreatePartitions(CreatePartitionsRequest::default().with_topics(vec![topic]))
}

/// Sets or removes a config of `team.t`.
fn config_change(key: &str, value: Option<&str>) -> Request {
    let config = AlterableConfig::default()
        .with_name(text(key))
        .with_config_operation(i8::from(value.is_none()))
        .with_value(value.map(text));
    let resource = AlterConfigsResource::default()
        .with_resource_type(2)
        .with_resource_name(text("team.t"))
        .with_configs(vec![config]);
    let request = IncrementalAlterConfigsRequest::default().with_resources(vec![resource]);
    Request::IncrementalAlterConfigs(request)
}

#[test]
fn only_a_named_user_with_a_tenant_name_can_have_a_whole_partition_limit() {
    let mut world = World::with_brokers(1);
    let invalid = ResponseError::InvalidRequest.code();
    for user in [None, Some("a.b"), Some("a_b"), Some("ANONYMOUS"), Some("-a")] {
        assert_eq!(world.set_partition_limit(user, 5.0), invalid, "{user:?}");
    }
    for limit in [0.0, 1.5, 3e9, f64::NAN] {
        assert_eq!(world.set_partition_limit(Some("team"), limit), invalid, "{limit}");
    }
    assert!(world.image.quotas().is_empty());
}

#[test]
fn the_partition_limit_counts_exactly_the_topics_under_the_prefix() {
    let mut world = world_with_tenant();
    for name in ["team", "team2.a", "team-2.a", "team_z", "teamz"] {
        assert_eq!(world.create_one(topic(name, 9, 1)).error_code, 0, "{name}");
    }
    let results = world.create(vec![
        topic("team.a", 3, 2),
        topic("team.b", 3, 1),
        assigned("team.c", &[(0, &[1]), (1, &[1]), (2, &[1])]),
        topic("team.d.e", -1, -1),
    ]);
    let codes: Vec<_> = results.iter().map(|result| result.error_code).collect();
    assert_eq!(codes, [0, VIOLATION, VIOLATION, 0]);
    let message = results[1].error_message.as_deref().unwrap();
    assert!(message.contains("'team' has 3 partition(s) and a limit of 5"), "{message}");

    assert_eq!(world.submit_as("admin", growth("team.a", 5, None)), VIOLATION);
    assert_eq!(world.submit_as("team", growth("team.a", 4, None)), 0);
    let dry_run = CreateTopicsRequest::default().with_validate_only(true);
    let dry_run = Request::CreateTopics(dry_run.with_topics(vec![topic("team.f", -1, -1)]));
    assert_eq!(world.submit_as("team", dry_run), VIOLATION);

    // A lower limit deletes nothing, and deleting a topic frees its partitions.
    assert_eq!(world.set_partition_limit(Some("team"), 2.0), 0);
    assert_eq!(world.submit_as("team", creation(topic("team.f", 1, 1))), VIOLATION);
    let deletion = DeleteTopicsRequest::default().with_topic_names(vec![TopicName(text("team.a"))]);
    world.submit(Request::DeleteTopics(deletion));
    assert_eq!(world.submit_as("team", creation(topic("team.f", 1, 1))), 0);
    world.check_store();
}

#[test]
fn the_topics_that_one_request_grows_share_the_partition_limit() {
    let mut world = world_with_tenant();
    world.create(vec![topic("team.a", 1, 1), topic("team.b", 1, 1)]);
    let topics = ["team.a", "team.b"].map(|name| {
        CreatePartitionsTopic::default()
            .with_name(TopicName(text(name)))
            .with_count(3)
            .with_assignments(None)
    });
    let request = CreatePartitionsRequest::default().with_topics(topics.to_vec());
    assert_eq!(world.submit_as("team", Request::CreatePartitions(request)), 0);
    assert_eq!(world.image.topic_by_name("team.a").unwrap().partitions.len(), 3);
    assert_eq!(world.image.topic_by_name("team.b").unwrap().partitions.len(), 1);
}

#[test]
fn only_an_administrator_assigns_the_replicas_of_a_tenant() {
    let mut world = world_with_tenant();
    for (user, code) in [("team", VIOLATION), ("admin", 0)] {
        assert_eq!(world.submit_as(user, creation(assigned("team.t", &[(0, &[1])]))), code);
    }
    for (user, code) in [("team", VIOLATION), ("admin", 0)] {
        assert_eq!(world.submit_as(user, growth("team.t", 2, Some(1))), code);
    }
}

#[test]
fn a_tenant_cannot_set_configs_that_evade_its_quotas() {
    let mut world = world_with_tenant();
    assert_eq!(world.submit_as("team", creation(topic("team.t", 1, 1))), 0);
    for (key, value) in [
        ("segment.ms", "1"),
        ("max.compaction.lag.ms", "59999"),
        ("internal.segment.bytes", "100"),
        ("segment.index.bytes", "12"),
        ("max.message.bytes", "1048589"),
        ("compression.type", "uncompressed"),
        ("leader.replication.throttled.replicas", "*"),
        ("ottla.record.validation.enable", "false"),
    ] {
        let new = creation(with_config(topic("team.new", 1, 1), key, Some(value)));
        assert_eq!(world.submit_as("team", new), VIOLATION, "{key}");
        assert_eq!(world.submit_as("team", config_change(key, Some(value))), VIOLATION, "{key}");
        assert_eq!(world.config("team.t", key), None);
    }
    for (key, value) in [
        ("cleanup.policy", "compact"),
        ("retention.ms", "-1"),
        ("segment.ms", "60000"),
        ("max.message.bytes", "1000"),
        ("compression.type", "producer"),
    ] {
        assert_eq!(world.submit_as("team", config_change(key, Some(value))), 0, "{key}");
    }
    for key in ["segment.ms", "compression.type"] {
        assert_eq!(world.submit_as("team", config_change(key, None)), 0, "{key}");
    }
    let padded = format!("{}1", "0".repeat(256));
    let change = config_change("retention.ms", Some(padded.as_str()));
    assert_eq!(world.submit_as("team", change), VIOLATION);

    // The tenant cannot undo an administrator's setting, not even by replacing all configs.
    let key = "compression.type";
    assert_eq!(world.submit_as("admin", config_change(key, Some("zstd"))), 0);
    let resource = alter_configs_request::AlterConfigsResource::default()
        .with_resource_type(2)
        .with_resource_name(text("team.t"));
    let replace_all =
        Request::AlterConfigs(AlterConfigsRequest::default().with_resources(vec![resource]));
    for request in [config_change(key, None), config_change(key, Some("producer")), replace_all] {
        assert_eq!(world.submit_as("team", request), VIOLATION);
    }
    assert_eq!(world.config("team.t", key), Some("zstd"));
}

#[test]
fn a_tenant_can_cause_the_creation_of_a_coordinator_topic() {
    let mut world = world_with_tenant();
    let state = topic("__transaction_state", 50, 1);
    let state = with_config(state, "compression.type", Some("uncompressed"));
    assert_eq!(world.submit_as("team", creation(state)), 0);
}
