//! The topics in which nodes keep their state.

use ottla_metadata::{
    OFFSETS_TOPIC, SHARE_STATE_TOPIC, TRANSACTION_TOPIC,
    records::{BrokerFeature, ConfigRecord},
};

use super::*;

const SCHEMAS: &str = "_schemas";
const POLICY: &str = "cleanup.policy";
const INVALID_CONFIG: i16 = ResponseError::InvalidConfig.code();
const INVALID_PARTITIONS: i16 = ResponseError::InvalidPartitions.code();

fn enable_registry(world: &mut World) {
    let mut record = world.image.broker(NodeId(1)).unwrap().to_record();
    let name = "ottla.service.registry".to_owned();
    record.features.push(BrokerFeature {
        name,
        min_supported_version: 0,
        max_supported_version: 1,
    });
    world.apply(&[Batch::new(vec![record.into()])]);
}

fn add_partition(world: &mut World, name: &str) -> i16 {
    let topic = CreatePartitionsTopic::default().with_name(TopicName(text(name)));
    let topics = vec![topic.with_count(2).with_assignments(None)];
    let request = CreatePartitionsRequest::default().with_topics(topics);
    match world.submit(Request::CreatePartitions(request)) {
        Response::CreatePartitions(response) => response.results[0].error_code,
        other => panic!("{other:?}"),
    }
}

/// AlterConfigs, which removes all other configs.
fn replace_configs(world: &mut World, name: &str, configs: &[(&str, &str)]) -> i16 {
    let configs = configs.iter().map(|(key, value)| {
        let config = alter_configs_request::AlterableConfig::default();
        config.with_name(text(key)).with_value(Some(text(value)))
    });
    let resource = alter_configs_request::AlterConfigsResource::default()
        .with_resource_type(2)
        .with_resource_name(text(name))
        .with_configs(configs.collect());
    let request = AlterConfigsRequest::default().with_resources(vec![resource]);
    match world.submit(Request::AlterConfigs(request)) {
        Response::AlterConfigs(response) => response.responses[0].error_code,
        other => panic!("{other:?}"),
    }
}

fn delete(world: &mut World, name: &str) -> i16 {
    let request = DeleteTopicsRequest::default().with_topic_names(vec![TopicName(text(name))]);
    match world.submit(Request::DeleteTopics(request)) {
        Response::DeleteTopics(response) => response.responses[0].error_code,
        other => panic!("{other:?}"),
    }
}

#[test]
fn no_change_of_a_state_topic_loses_its_records() {
    let mut world = World::with_brokers(1);
    enable_registry(&mut world);
    for (name, policy) in [
        (OFFSETS_TOPIC, "compact"),
        (TRANSACTION_TOPIC, "compact"),
        (SHARE_STATE_TOPIC, "delete"),
        (SCHEMAS, "compact"),
    ] {
        let expiring = with_config(topic(name, 1, 1), POLICY, Some("compact,delete"));
        assert_eq!(world.create_one(expiring).error_code, INVALID_CONFIG, "{name}");
        assert_eq!(world.create_one(topic(name, 1, 1)).error_code, 0, "{name}");
        assert_eq!(add_partition(&mut world, name), INVALID_PARTITIONS, "{name}");
        for change in [(POLICY, 0, Some("compact,delete")), (POLICY, 1, None)] {
            assert_eq!(world.alter_config(2, name, &[change]), INVALID_CONFIG, "{name}");
        }
        let other = [("segment.ms", "60000")];
        assert_eq!(replace_configs(&mut world, name, &other), INVALID_CONFIG, "{name}");
        assert_eq!(world.alter_config(2, name, &[("segment.ms", 0, Some("60000"))]), 0, "{name}");
        assert_eq!(world.config(name, POLICY), Some(policy));
    }
    let with_policy = [(POLICY, "compact"), ("retention.ms", "5")];
    assert_eq!(replace_configs(&mut world, OFFSETS_TOPIC, &with_policy), 0);
    for name in [OFFSETS_TOPIC, TRANSACTION_TOPIC, SHARE_STATE_TOPIC] {
        assert_eq!(delete(&mut world, name), ResponseError::InvalidRequest.code(), "{name}");
    }
    assert_eq!(delete(&mut world, SCHEMAS), 0);
    assert_eq!(world.create_one(topic(SCHEMAS, 2, 1)).error_code, INVALID_PARTITIONS);
}

#[test]
fn the_schemas_topic_is_ordinary_until_the_registry_is_enabled() {
    let mut world = World::with_brokers(1);
    world.create_one(with_config(topic(SCHEMAS, 1, 1), "retention.ms", Some("-1")));
    assert_eq!(world.config(SCHEMAS, POLICY), None);
    assert_eq!(add_partition(&mut world, SCHEMAS), 0);

    enable_registry(&mut world);
    assert_eq!(world.alter_config(2, SCHEMAS, &[("retention.ms", 1, None)]), INVALID_CONFIG);
    assert_eq!(world.alter_config(2, SCHEMAS, &[("segment.ms", 0, Some("60000"))]), 0);
    assert_eq!(world.alter_config(2, SCHEMAS, &[(POLICY, 0, Some("compact"))]), 0);
    assert_eq!(world.alter_config(2, SCHEMAS, &[("retention.ms", 1, None)]), 0);
}

#[test]
fn a_new_controller_restores_a_missing_cleanup_policy() {
    let mut world = World::with_brokers(1);
    for name in [OFFSETS_TOPIC, TRANSACTION_TOPIC] {
        world.create_one(topic(name, 1, 1));
        let (resource_name, key) = (name.to_owned(), POLICY.to_owned());
        let removal = ConfigRecord { resource_type: 2, resource_name, name: key, value: None };
        world.apply(&[Batch::new(vec![removal.into()])]);
        let batches = world.controller.begin(&world.image);
        world.apply(&batches);
        assert_eq!(world.config(name, POLICY), Some("compact"));
    }
    assert!(world.controller.begin(&world.image).is_empty());
}
