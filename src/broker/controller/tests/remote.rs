//! Tiered storage: topic configs, the store, incarnations and purges.

use std::collections::BTreeSet;

use ottla_metadata::{Deletion, Purge, RemoteRequest, remote::store_feature};

use super::*;

const ON: (&str, &str) = ("remote.storage.enable", "true");
const OFF: [(&str, &str); 2] = [(ON.0, "false"), ("remote.log.delete.on.disable", "true")];
const COMPACT: (&str, &str) = ("cleanup.policy", "compact,delete");
const INVALID: i16 = 40;

impl World {
    /// Two brokers, a controller with a store, and the topic `t`.
    fn with_store() -> Self {
        let mut world = Self::new();
        world.controller.config.file.insert("ottla.remote.url".into(), "file:///store".into());
        (1..=2).for_each(|id| world.start(id, -1));
        world.create_one(topic("t", 1, 1));
        world
    }

    fn set_configs(&mut self, topic: &str, values: &[(&str, &str)]) -> i16 {
        let changes = Vec::from_iter(values.iter().map(|(key, value)| (*key, 0, Some(*value))));
        self.alter_config(2, topic, &changes)
    }

    fn remote(&mut self, request: RemoteRequest) -> i16 {
        let Response::Remote(result) = self.submit(Request::Remote(request)) else {
            panic!("another response");
        };
        self.check_store();
        result.err().map_or(0, |error| error.code())
    }

    fn remove_topic(&mut self, name: &str) {
        let request = DeleteTopicsRequest::default().with_topic_names(vec![TopicName(text(name))]);
        self.submit(Request::DeleteTopics(request));
        assert!(self.image.topic_by_name(name).is_none());
    }

    fn purges(&self) -> Vec<Purge> {
        self.image.remote_purges().map(|(purge, _)| purge).collect()
    }
}

#[test]
fn retention_and_copy_lag_are_checked_as_in_kafka() {
    let mut world = World::with_store();
    let mut number = 0;
    for unit in ["ms", "bytes"] {
        let keys =
            ["retention", "local.retention", "remote.copy.lag"].map(|it| format!("{it}.{unit}"));
        for (values, is_copy_disabled, code) in [
            (["10", "10", "10"], "false", 0),
            (["10", "11", "0"], "false", INVALID),
            (["10", "-1", "0"], "false", INVALID),
            (["-1", "-1", "99"], "false", 0),
            (["-1", "5", "-1"], "false", 0),
            (["10", "5", "6"], "false", INVALID),
            (["10", "-2", "11"], "false", INVALID),
            (["10", "-2", "0"], "true", 0),
            (["10", "10", "0"], "true", 0),
            (["10", "5", "0"], "true", INVALID),
        ] {
            let mut configs = Vec::from_iter(keys.iter().map(String::as_str).zip(values));
            configs.push(("remote.log.copy.disable", is_copy_disabled));
            number += 1;
            let name = format!("altered-{number}");
            world.create_one(topic(&name, 1, 1));
            assert_eq!(world.set_configs(&name, &configs), 0, "not tiered: {configs:?}");
            assert_eq!(world.set_configs(&name, &[ON]), code, "{configs:?}");

            let config = |(key, value): &(&str, &str)| {
                CreatableTopicConfig::default().with_name(text(key)).with_value(Some(text(value)))
            };
            let all = configs.iter().chain([&ON]).map(config).collect();
            let new = topic(&format!("new-{number}"), 1, 1).with_configs(all);
            assert_eq!(world.create_one(new).error_code, code, "{configs:?}");
        }
    }
}

#[test]
fn tiering_needs_one_url_on_all_brokers() {
    let mut world = World::with_store();
    for (id, location, code) in [(1, "a", INVALID), (2, "b", INVALID), (2, "a", 0)] {
        let mut record = world.image.broker(NodeId(id)).unwrap().to_record();
        let name = store_feature(location).name.to_string();
        record.features =
            vec![ottla_metadata::records::BrokerFeature { name, ..Default::default() }];
        world.apply(&[Batch::new(vec![record.into()])]);
        assert_eq!(world.set_configs("t", &[ON]), code);
    }
}

#[test]
fn a_topic_may_be_compacted_unless_it_may_have_evicted_records() {
    let mut world = World::with_store();
    assert_eq!(world.set_configs("t", &[ON]), 0);
    assert_eq!(world.set_configs("t", &[COMPACT]), INVALID);
    let default = [("log.cleanup.policy", 0, Some("compact"))];
    assert_eq!(["", "2"].map(|broker| world.alter_config(4, broker, &default)), [INVALID; 2]);
    assert_eq!(world.set_configs("t", &[(COMPACT.0, "delete")]), 0);
    assert_eq!(world.alter_config(4, "", &default), 0);
    assert_eq!(world.alter_config(2, "t", &[(COMPACT.0, 1, None)]), INVALID);

    assert_eq!(world.set_configs("t", &[OFF[0], OFF[1], COMPACT]), 0);
    assert_eq!(world.set_configs("t", &[ON]), 0);
    assert_eq!(world.set_configs("t", &[(COMPACT.0, "compact")]), 0);
}

#[test]
fn turning_tiering_off_needs_consent_and_starts_a_new_incarnation() {
    let mut world = World::with_store();
    world.remote(RemoteRequest::token());
    let topic = world.at("t", 0).topic;
    assert_eq!(world.set_configs("t", &OFF[..1]), 0);
    assert_eq!(world.set_configs("t", &[ON]), 0);
    assert_eq!(world.set_configs("t", &OFF[..1]), INVALID);
    assert_eq!(world.alter_config(2, "t", &[(ON.0, 1, None)]), INVALID);
    assert_eq!((world.image.remote_incarnation(topic), world.purges()), (0, vec![]));

    assert_eq!(world.set_configs("t", &OFF), 0);
    assert_eq!(world.set_configs("t", &[ON]), 0);
    let survivor = world.image.clone();
    assert_eq!(world.alter_config(2, "t", &[(ON.0, 1, None)]), 0);
    let ended = [0, 1].map(|it| Purge { topic, incarnation: Some(it) });
    assert_eq!((world.image.remote_incarnation(topic), world.purges()), (2, ended.to_vec()));
    assert_eq!(ended[1].directory(), format!("topics/{topic}/1"));
    world.check_store();

    // A recovery that forgets incarnation 2 does not use it again.
    world.store = survivor.writes().map(|(key, value)| (key, value.unwrap())).collect();
    world.image = survivor.clone();
    world.apply(&survivor.recovery_batches(survivor.applied_index(), &BTreeSet::new()));
    assert_eq!(world.partition("t", 0).leader_epoch.0, 10_001);
    assert_eq!(world.set_configs("t", &OFF), 0);
    assert_eq!(
        (world.image.remote_generation(), world.image.remote_incarnation(topic)),
        (2, 1_000_000)
    );
    world.check_store();
}

#[test]
fn the_copy_of_a_topic_that_is_no_longer_compacted_is_purged() {
    let mut world = World::with_store();
    world.remote(RemoteRequest::token());
    let store = format!("{}.1", world.image.remote_token().unwrap());
    assert_eq!(world.remote(RemoteRequest::store(store, None)), 0);
    let (topic, delete) = (world.at("t", 0).topic, (COMPACT.0, "delete"));
    let ended = |count| Vec::from_iter((0..count).map(|it| Purge { topic, incarnation: Some(it) }));
    for (policy, purges) in [(COMPACT, 0), ((COMPACT.0, "compact"), 0), (delete, 1)] {
        assert_eq!((world.set_configs("t", &[policy]), world.purges()), (0, ended(purges)));
    }
    for (inherits, purges) in [(false, 1), (true, 2)] {
        assert_eq!(world.alter_config(4, "", &[("log.cleanup.policy", 0, Some("compact"))]), 0);
        if inherits {
            assert_eq!(world.alter_config(2, "t", &[(COMPACT.0, 1, None)]), 0);
        }
        assert_eq!(world.alter_config(4, "", &[("log.cleanup.policy", 1, None)]), 0);
        assert_eq!(world.purges(), ended(purges));
    }
    assert_eq!([&[COMPACT][..], &[ON, delete]].map(|it| world.set_configs("t", it)), [0, 0]);
    assert_eq!((world.image.remote_incarnation(topic), world.purges()), (2, ended(2)));
    world.check_store();
}

#[test]
fn a_deleted_topic_is_recorded_until_its_purge_has_finished() {
    let mut world = World::with_store();
    world.create_one(topic("early", 1, 1));
    world.remove_topic("early");
    assert_eq!(world.purges(), []);

    world.remote(RemoteRequest::token());
    let topic = world.at("t", 0).topic;
    assert_eq!([&[ON][..], &OFF].map(|configs| world.set_configs("t", configs)), [0; 2]);
    world.remove_topic("t");
    let purges = world.purges();
    assert_eq!(purges, [None, Some(0)].map(|incarnation| Purge { topic, incarnation }));
    let deleted = world.image.clone();
    world.remote(RemoteRequest::finish(&purges));
    assert_eq!(world.image, deleted);

    let restored =
        ottla_metadata::records::TopicRecord { name: "t".into(), topic_id: topic.into() };
    let (restored, _) = deleted.apply(u64::MAX, &Batch::new(vec![restored.into()]));
    assert_eq!(
        (restored.remote_deletion(purges[0]), restored.remote_incarnation(topic)),
        (None, 1)
    );

    world.remote(RemoteRequest::schedule(&purges, 7));
    world.remote(RemoteRequest::start(&purges));
    world.remote(RemoteRequest::schedule(&purges, 8));
    let started = Deletion { name: "t".into(), since_ms: Some(7), is_purging: true };
    assert_eq!(world.image.remote_deletion(purges[0]), Some(&started));
    for _ in 0..2 {
        assert_eq!(world.remote(RemoteRequest::finish(&purges)), 0);
    }
    assert_eq!((world.purges(), world.image.remote_incarnation(topic)), (vec![], 0));
}

#[test]
fn the_first_store_is_recorded_and_replaced_only_without_tiered_topics() {
    let mut world = World::with_store();
    world.remote(RemoteRequest::token());
    let token = world.image.remote_token().unwrap().to_owned();
    world.remote(RemoteRequest::token());
    assert_eq!((world.image.remote_token(), world.image.remote_store_id()), (Some(&*token), None));

    let [first, second] = ["a", "b"].map(|location| format!("{token}.{location}.1"));
    assert_eq!(world.set_configs("t", &[ON]), 0);
    assert_ne!(world.remote(RemoteRequest::store("other.a.1".into(), None)), 0);
    for _ in 0..2 {
        assert_eq!(world.remote(RemoteRequest::store(first.clone(), None)), 0);
    }
    let replace = RemoteRequest::store(second.clone(), Some(first));
    assert_ne!(world.remote(replace.clone()), 0);
    assert_eq!(world.set_configs("t", &OFF), 0);
    assert_ne!(world.remote(RemoteRequest::store(second.clone(), None)), 0);
    assert_eq!(world.remote(replace), 0);
    assert_eq!(world.image.remote_store_id(), Some(&*second));

    // A late request cannot lower the generation in which a fenced cluster has resumed.
    for generation in [4_000_000, 2_000_000] {
        assert_eq!(world.remote(RemoteRequest::resume(generation)), 0);
        assert_eq!(world.image.remote_generation(), 4_000_000);
    }
    assert_eq!(world.image.remote_store_id(), Some(&*second));
}

#[test]
fn the_heartbeat_token_rises_only_from_the_one_that_the_request_names() {
    let mut world = World::with_store();
    for (previous, token, is_accepted) in
        [(0, 0, false), (0, 5, true), (0, 6, false), (5, 5, false), (5, 4, false), (5, 7, true)]
    {
        let error = world.remote(RemoteRequest::heartbeat(previous, token));
        assert_eq!(error == 0, is_accepted, "{previous} to {token}");
    }
    assert_eq!(world.image.heartbeat_token(), 7);
}
