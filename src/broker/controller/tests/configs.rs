//! Settings of topics and brokers.

use super::*;

#[test]
fn lists_are_appended_to_and_subtracted_from() {
    let mut world = World::with_brokers(1);
    world.create_one(topic("a", 1, 1));
    assert_eq!(world.alter_config(2, "a", &[("cleanup.policy", 2, Some("compact"))]), 0);
    assert_eq!(world.config("a", "cleanup.policy"), Some("delete,compact"));
    assert_eq!(world.alter_config(2, "a", &[("cleanup.policy", 3, Some("delete"))]), 0);
    assert_eq!(world.config("a", "cleanup.policy"), Some("compact"));
    let invalid = ResponseError::InvalidConfig.code();
    assert_eq!(world.alter_config(2, "a", &[("retention.ms", 2, Some("1"))]), invalid);
    assert_eq!(world.alter_config(2, "a", &[("cleanup.policy", 1, None)]), 0);
    assert_eq!(world.config("a", "cleanup.policy"), None);
    let unknown = ResponseError::UnknownTopicOrPartition.code();
    assert_eq!(world.alter_config(2, "b", &[("retention.ms", 0, Some("1"))]), unknown);
    assert_eq!(world.alter_config(4, "", &[("log.retention.ms", 0, Some("5"))]), 0);
    let unregistered = ResponseError::BrokerIdNotRegistered.code();
    assert_eq!(world.alter_config(4, "9", &[("log.retention.ms", 0, Some("5"))]), unregistered);
    world.check_store();
}

#[test]
fn a_broker_setting_is_checked_against_every_broker_that_it_affects() {
    let mut world = World::with_brokers(2);
    let mut set = |broker, key, value| world.alter_config(4, broker, &[(key, 0, Some(value))]);
    let invalid = ResponseError::InvalidRequest.code();
    for broker in ["", "1", "2"] {
        assert_eq!(set(broker, "log.retention.ms", "0"), invalid);
        assert_eq!(set(broker, "max.connections.per.ip.overrides", "nowhere"), invalid);
    }
    assert_eq!(set("2", "principal.builder.class", "com.example.Builder"), invalid);
    assert_eq!(set("2", "log.cleaner.min.compaction.lag.ms", "10"), 0);
    assert_eq!(set("", "log.cleaner.max.compaction.lag.ms", "9"), invalid);
    assert_eq!(set("", "log.cleaner.max.compaction.lag.ms", "10"), 0);
}

#[test]
fn the_balancer_follows_its_dynamic_settings() {
    let mut world = World::with_brokers(1);
    world.wait(1);
    let interval = ("ottla.balancer.check.interval.seconds", 0, Some("1"));
    assert_eq!(world.alter_config(4, "", &[interval]), 0);
    world.wait(1);
    assert_eq!(world.controller.next_tick_ms(), Some(world.now_ms + 1_000));

    assert_eq!(world.alter_config(4, "1", &[("ottla.broker.drain", 0, Some("TRUE"))]), 0);
    assert!(crate::is_drained(&world.image, NodeId(1)));
}

#[test]
fn unregistering_deletes_the_configs_of_a_node_unless_it_still_runs() {
    let mut world = World::with_brokers(3);
    for name in ["", "1", "2", "3"] {
        assert_eq!(world.alter_config(4, name, &[("log.retention.ms", 0, Some("5"))]), 0);
    }
    assert_eq!(world.alter_config(4, "3", &[("ottla.broker.drain", 0, Some("true"))]), 0);
    world.live(2 * SESSION_MS, &[1, 2]);
    for id in [2, 3] {
        let request = UnregisterBrokerRequest::default().with_broker_id(BrokerId(id));
        world.submit(Request::UnregisterBroker(request));
    }
    let has_configs = |id| world.image.config(&ConfigResource::broker(NodeId(id))).is_some();
    assert_eq!([1, 2, 3].map(has_configs), [true, true, false]);
    let all = ConfigResource::all_brokers();
    assert_eq!(world.image.config_value(&all, "log.retention.ms"), Some("5"));
    world.check_store();
}
