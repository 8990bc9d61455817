//! The shares of principals in the budgets for partitions and metadata.

use ottla_limits::budget::Owner;

use super::{
    tenants::{creation, growth},
    *,
};

const REJECTED: i16 = ResponseError::PolicyViolation.code();
const SESSION: &str = "consumer.session.timeout.ms";

fn limited(budget: &str, bytes: &str) -> World {
    let (mut world, key) = (World::with_brokers(2), format!("ottla.budget.{budget}.bytes"));
    assert_eq!(world.alter_config(4, "", &[(&key, 0, Some(bytes))]), 0);
    world
}

/// Replaces all configs of a group.
fn group_config(group: &str, key: &str, value: &str) -> Request {
    let config = alter_configs_request::AlterableConfig::default()
        .with_name(text(key))
        .with_value(Some(text(value)));
    let resource = alter_configs_request::AlterConfigsResource::default()
        .with_resource_type(32)
        .with_resource_name(text(group))
        .with_configs(vec![config]);
    Request::AlterConfigs(AlterConfigsRequest::default().with_resources(vec![resource]))
}

/// Alice sends `request` with new names until it is rejected. Bob must still succeed.
fn assert_divided(world: &mut World, request: impl Fn(&str) -> Request) {
    let codes: Vec<_> =
        (0..100).map(|n| world.submit_as("alice", request(&format!("a{n}")))).collect();
    assert_eq!((codes[10], codes[99]), (0, REJECTED));
    assert_eq!(world.submit_as("bob", request("b99")), 0);
    world.check_store();
}

#[test]
fn partitions_are_charged_to_the_creator_of_their_topic() {
    let mut world = limited("partitions", "400000");
    assert_divided(&mut world, |name| creation(topic(name, 1, 2)));
    assert_eq!(world.submit_as("alice", growth("a0", 2, None)), REJECTED);
    assert_eq!(world.submit_as("bob", growth("b99", 2, None)), 0);
    assert_eq!(world.reassign("b99", 0, Some(&[1])), 0);
    world.check_store();

    let names = vec![TopicName(text("b99"))];
    world.submit(Request::DeleteTopics(DeleteTopicsRequest::default().with_topic_names(names)));
    assert_eq!(world.image.partition_usage(NodeId(1)).of(Owner::named("User:bob")), 0);
    world.check_store();
}

#[test]
fn topic_configs_are_charged_to_the_creator_of_their_topic() {
    let request = |name: &str| creation(with_config(topic(name, 1, 1), "retention.ms", Some("1")));
    let mut world = limited("metadata", "10000");
    assert_divided(&mut world, request);
    assert_eq!(world.image.config_map(&ConfigResource::topic("b99")).len(), 1);
}

#[test]
fn a_group_keeps_its_owner_until_its_last_config_is_removed() {
    let (mut world, group) = (limited("metadata", "10000"), ConfigResource::group("b99"));
    assert_divided(&mut world, |name| group_config(name, SESSION, "50000"));
    for (key, value) in [("consumer.heartbeat.interval.ms", "6000"), (SESSION, "50000")] {
        assert_eq!(world.submit_as("admin", group_config("b99", key, value)), 0);
        assert_eq!(world.image.owner(&group), Some(Owner::named("User:bob")));
    }
    assert_eq!(world.alter_config(32, "b99", &[(SESSION, 1, None)]), 0);
    assert_eq!(world.image.owner(&group), None);
    world.check_store();
}

#[test]
fn a_client_cannot_set_an_owner() {
    let mut world = World::with_brokers(1);
    assert_eq!(world.submit_as("alice", creation(topic("t", 1, 1))), 0);
    for kind in [2, 32] {
        let code = world.alter_config(kind, "t", &[("#owner", 0, Some("1"))]);
        assert_eq!(code, ResponseError::InvalidConfig.code());
    }
}
