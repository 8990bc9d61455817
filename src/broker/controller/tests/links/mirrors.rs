//! Creation of mirror topics, what follows the source, and what clients may change.

use super::*;

const RETENTION: &str = "retention.ms";
const MIN_ISR: &str = "min.insync.replicas";

fn follow(link: LinkId, topic: TopicId, partitions: i32, configs: &[(&str, &str)]) -> Change {
    Change::Follow { link, topic, partitions, configs: map(configs) }
}

impl World {
    fn add_partitions(&mut self, name: &str, count: i32) -> (i16, String) {
        let topic = CreatePartitionsTopic::default()
            .with_name(TopicName(text(name)))
            .with_count(count)
            .with_assignments(None);
        let request = CreatePartitionsRequest::default().with_topics(vec![topic]);
        let Response::CreatePartitions(response) = self.submit(Request::CreatePartitions(request))
        else {
            panic!("another response");
        };
        let result = &response.results[0];
        (result.error_code, result.error_message.as_deref().unwrap_or("").to_owned())
    }

    fn replace_configs(&mut self, name: &str, values: &[(&str, &str)]) -> i16 {
        let config = |(key, value): &(&str, &str)| {
            let config = alter_configs_request::AlterableConfig::default();
            config.with_name(text(key)).with_value(Some(text(value)))
        };
        let resource = alter_configs_request::AlterConfigsResource::default()
            .with_resource_type(2)
            .with_resource_name(text(name))
            .with_configs(values.iter().map(config).collect());
        let request = AlterConfigsRequest::default().with_resources(vec![resource]);
        match self.submit(Request::AlterConfigs(request)) {
            Response::AlterConfigs(response) => response.responses[0].error_code,
            other => panic!("{other:?}"),
        }
    }
}

#[test]
fn a_mirror_has_the_default_replication_factor_and_only_followed_configs() {
    let mut world = World::with_brokers(3);
    let link = world.create_link("dr");
    world.create_mirror(link, "unset", 1);
    let default = world.create_one(topic("local", 1, -1)).replication_factor;
    assert_eq!(world.partition("unset", 0).replicas.len(), default as usize);

    world.controller.config.file = map(&[("default.replication.factor", "2")]);
    let change = create_mirror(link, new_mirror("a", 3, &[(RETENTION, "5"), (MIN_ISR, "9")]));
    assert_eq!(world.decide_link(change.clone()).0.len(), 1);
    world.change(change.clone());
    world.assert_no_op(change);
    let mirror = world.mirror("a");
    assert_eq!((mirror.link, mirror.state), (link, MirrorState::Mirroring));
    assert_eq!((&*mirror.source_name, mirror.partitions.len()), ("source-a", 3));
    assert_eq!(world.partition("a", 2).replicas.len(), 2);
    assert_eq!((world.config("a", RETENTION), world.config("a", MIN_ISR)), (Some("5"), None));
}

#[test]
fn the_schemas_topic_is_replicated_as_the_registry_would() {
    for (brokers, replicas) in [(1, 1), (2, 2), (4, 3)] {
        let mut world = World::with_brokers(brokers);
        let link = world.create_link("dr");
        let split = create_mirror(link, new_mirror("_schemas", 2, &[]));
        world.assert_rejected(split, E::InvalidPartitions, "at most 1");
        let topic = world.create_mirror(link, "_schemas", 1);
        world.change(follow(link, topic, 1, &[("cleanup.policy", "compact")]));
        assert_eq!(world.partition("_schemas", 0).replicas.len(), replicas);
        let configs = [MIN_ISR, "unclean.leader.election.enable", "cleanup.policy"];
        let configs = configs.map(|key| world.config("_schemas", key).unwrap());
        assert_eq!(configs, ["2", "false", "compact"]);
    }
}

#[test]
fn a_rejected_topic_does_not_affect_the_others() {
    let mut world = World::with_brokers(1);
    let (link, other) = (world.create_link("dr"), world.create_link("other"));
    world.create_one(topic("local.a", 1, 1));
    world.create_mirror(other, "taken", 1);
    world.create_mirror(link, "own", 1);
    let plain = |name| new_mirror(name, 1, &[]);
    let recreated = NewMirror { source_id: TopicId(Uuid::from_u128(78)), ..plain("own") };
    let renamed = NewMirror { source_name: "__transaction_state".to_owned(), ..plain("b") };
    let rejected = [
        (plain("local.a"), E::TopicAlreadyExists, "local topic of that name"),
        (plain("taken"), E::TopicAlreadyExists, "'taken'"),
        (recreated, E::TopicAlreadyExists, "'own'"),
        (plain("local_a"), E::InvalidTopicException, "collides"),
        (plain("a/b"), E::InvalidTopicException, "characters"),
        (plain("__consumer_offsets"), E::InvalidTopicException, "internal"),
        (plain("__ottla_audit"), E::InvalidTopicException, "internal"),
        (plain("__cluster_metadata"), E::InvalidRequest, "internal"),
        (renamed, E::InvalidTopicException, "internal"),
        (new_mirror("b", -1, &[]), E::InvalidPartitions, "-1 partitions"),
        (new_mirror("b", 10_001, &[]), E::InvalidPartitions, "at most 10000"),
        (new_mirror("b", 1, &[(RETENTION, "soon")]), E::InvalidConfig, "topic 'b'"),
    ];
    for (mirror, code, message) in rejected.clone() {
        world.assert_rejected(create_mirror(link, mirror), code, message);
    }
    let mirrors = rejected.map(|(mirror, ..)| mirror).into_iter().chain([plain("good")]).collect();
    let error = world.try_change(Change::CreateMirrors { link, mirrors }).unwrap_err();
    assert!(error.message.contains("'local.a'"), "{error}");
    assert_eq!(world.mirror("good").link, link);
}

#[test]
fn partitions_and_configs_follow_the_source() {
    let mut world = World::with_brokers(3);
    let (link, other) = (world.create_link("dr"), world.create_link("other"));
    let topic = world.create_mirror(link, "a", 1);
    assert_eq!(world.alter_config(2, "a", &[(MIN_ISR, 0, Some("2"))]), 0);
    world.change(follow(link, topic, 3, &[(RETENTION, "5"), ("segment.ms", "9"), (MIN_ISR, "3")]));
    world.change(follow(link, topic, 3, &[(RETENTION, "6")]));
    world.assert_no_op(follow(link, topic, 2, &[(RETENTION, "6")]));
    assert_eq!(world.mirror("a").partitions.len(), 3);
    let configs = world.image.config_map(&ConfigResource::topic("a"));
    assert_eq!(configs, map(&[(MIN_ISR, "2"), (RETENTION, "6")]));

    let error = world.try_change(follow(link, topic, 4, &[(RETENTION, "soon")])).unwrap_err();
    assert_eq!((error.code, world.mirror("a").partitions.len()), (E::InvalidConfig, 4));
    let error = world.try_change(follow(link, topic, i32::MAX, &[(RETENTION, "7")])).unwrap_err();
    assert_eq!((error.code, world.config("a", RETENTION)), (E::InvalidPartitions, Some("7")));

    world.assert_rejected(follow(other, topic, 5, &[]), E::UnknownTopicId, "link 'other'");
    world.change(Change::Promote { link, topics: Some(vec![topic]) });
    world.assert_rejected(follow(link, topic, 5, &[]), E::PolicyViolation, "promotion");
}

#[test]
fn clients_change_only_local_configs_until_the_topic_is_promoted() {
    let mut world = World::with_brokers(1);
    let link = world.create_link("dr");
    world.change(create_mirror(link, new_mirror("a", 1, &[(RETENTION, "5")])));
    let rejected = E::PolicyViolation.code();
    for next_step in ["ottla link promote dr --topic a", "ottla link describe dr"] {
        let (code, message) = world.add_partitions("a", 2);
        assert!(code == rejected && message.contains(next_step), "{message}");
        assert_eq!(world.alter_config(2, "a", &[(RETENTION, 0, Some("6"))]), rejected);
        assert_eq!(world.alter_config(2, "a", &[(RETENTION, 1, None)]), rejected);
        assert_eq!(world.replace_configs("a", &[(MIN_ISR, "2")]), rejected);
        assert_eq!(world.replace_configs("a", &[(MIN_ISR, "2"), (RETENTION, "5")]), 0);
        assert_eq!(world.alter_config(2, "a", &[(MIN_ISR, 1, None)]), 0);
        world.change(Change::Promote { link, topics: None });
    }
    world.make_writable("a");
    assert_eq!(world.add_partitions("a", 2).0, 0);
    assert_eq!(world.alter_config(2, "a", &[(RETENTION, 0, Some("6"))]), 0);
    assert_eq!(world.mirror("a").partitions.len(), 1);
    world.check_store();
}

#[test]
fn a_deleted_mirror_can_be_created_again() {
    let mut world = World::with_brokers(1);
    let link = world.create_link("dr");
    let first = world.create_mirror(link, "a", 3);
    world.delete_topic("a");
    assert!(world.image.links().mirrors.is_empty());
    assert_ne!(world.create_mirror(link, "a", 2), first);
    world.assert_rejected(follow(link, first, 3, &[]), E::UnknownTopicId, "link describe dr");
}
