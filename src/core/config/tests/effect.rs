//! Every setting takes effect, is rejected or is reported as ignored.

use super::*;

/// The listener settings of Kafka's stock `server.properties`.
const STOCK: &[(&str, &str)] = &[
    ("process.roles", "broker,controller"),
    ("listeners", "PLAINTEXT://:9092,CONTROLLER://:9093"),
    ("inter.broker.listener.name", "PLAINTEXT"),
    ("advertised.listeners", "PLAINTEXT://localhost:9092,CONTROLLER://localhost:9093"),
    ("controller.listener.names", "CONTROLLER"),
    ("listener.security.protocol.map", "CONTROLLER:PLAINTEXT,PLAINTEXT:PLAINTEXT,SSL:SSL"),
];

fn node(settings: &[(&str, &str)]) -> NodeConfig {
    NodeConfig::from_settings(set(&[&[("node.id", "1")], settings].concat())).unwrap()
}

fn startup_errors(settings: &[(&str, &str)]) -> Vec<String> {
    check_startup(&node(settings)).iter().map(ToString::to_string).collect()
}

/// Applies both validation steps of a dynamic change. `None` deletes a key.
fn change(
    target: Target,
    layers: BrokerLayers<'_>,
    values: &[(&str, Option<&str>)],
) -> Result<(), String> {
    let alterations = values.iter().map(|(name, value)| Alteration {
        name,
        operation: if value.is_some() { Operation::Set } else { Operation::Delete },
        value: *value,
    });
    let current = if target == Target::Broker { layers.broker } else { layers.cluster_default };
    let changes = incremental(target, current, layers, &alterations.collect::<Vec<_>>());
    let violations = check_change(target, layers, &changes.map_err(|error| error.to_string())?);
    violations.first().map_or(Ok(()), |violation| Err(violation.to_string()))
}

/// Valid values of a key, the default first.
fn samples(key: &'static Definition) -> impl Iterator<Item = &'static str> {
    let texts = key.default.into_iter().chain(["2000000", "1", "true"]);
    texts.filter(move |text| key.parse(text).is_ok())
}

#[test]
fn every_unused_key_is_reported_in_the_file_and_at_run_time() {
    for scope in SCOPES {
        for key in definitions(scope).filter(|key| !key.has_effect()) {
            let name = key.name;
            let text = samples(key).next().unwrap_or_else(|| panic!("{name} has no sample"));
            let reported = audit_setting(scope, name, text).is_some();
            assert!(reported, "{name} is not reported at run time");
            if scope == Scope::Broker {
                let file = NodeConfig::from_toml(&format!("node.id = 1\n{name:?} = {text:?}"));
                let file = file.unwrap_or_else(|error| panic!("{name}: {error}"));
                let is_named = file.warnings.iter().any(|warning| warning.name == name);
                assert!(is_named || !check_startup(&file).is_empty(), "{name} is not reported");
            }
        }
    }
    assert_eq!(audit_setting(Scope::Topic, "retention.ms", "0"), None);
    assert!(audit_setting(Scope::Topic, "compression.lz4.level", "3").is_some());
}

#[test]
fn a_key_that_is_ignored_because_of_its_value_or_its_neighbours_is_reported() {
    let warnings = |line: &str| {
        let file = NodeConfig::from_toml(&format!("node.id = 1\n{line}")).unwrap();
        file.warnings.into_iter().map(|warning| warning.name).collect::<Vec<_>>()
    };
    for (key, rest) in [
        ("replica.selector.class", "'com.example.Selector'"),
        ("listener.name.missing.max.connections", "5"),
        ("listener.name.plaintext.num.network.threads", "5"),
        ("ottla.broker.drain", "true"),
        ("ottla.registry.listener", "'127.0.0.1:1'"),
        ("broker.id", "2"),
        ("log.dir", "'/a'\nlog.dirs = '/b'"),
        ("super.users", "'User:admin;User:ops'\nauthorizer.class.name = 'none'"),
        ("ssl.keystore.location", "'/a'"),
        ("listener.name.plaintext.ssl.keystore.location", "'/a'"),
        ("ssl.client.auth", "'required'\nlisteners = 'SASL_SSL://h:1'"),
    ] {
        assert_eq!(warnings(&format!("{key} = {rest}")), [key]);
    }
    for line in [
        "replica.selector.class = 'org.apache.kafka.common.replica.RackAwareReplicaSelector'",
        "listener.name.plaintext.max.connections = 5",
        "broker.id = 1",
        "ottla.registry.enabled = true\nottla.registry.listener = '127.0.0.1:1'",
        "ssl.client.auth = 'required'\nlisteners = 'SSL://h:1'",
    ] {
        assert!(warnings(line).is_empty(), "{line}");
    }
}

#[test]
fn security_that_cannot_be_enforced_stops_the_start_and_is_rejected_at_run_time() {
    let map = "listener.security.protocol.map";
    let cases: [(&[(&str, &str)], &str); 5] = [
        (&[("authorizer.class.name", "a.StandardAuthorizer")], "authorizer.class.name"),
        (&[("super.users", "User:a;b")], "super.users"),
        (&[("create.topic.policy.class.name", "a.B")], "create.topic.policy.class.name"),
        (&[("alter.config.policy.class.name", "a.B")], "alter.config.policy.class.name"),
        (&[("listener.name.plaintext.principal.builder.class", "a.B")], "principal.builder.class"),
    ];
    for (settings, expected) in cases {
        let errors = startup_errors(settings);
        assert!(errors.len() == 1 && errors[0].contains(expected), "{settings:?}: {errors:?}");
        let values: Vec<_> = settings.iter().map(|(name, text)| (*name, Some(*text))).collect();
        let error = change(Target::Broker, BrokerLayers::DEFAULTS, &values).unwrap_err();
        assert!(error.contains(expected), "{error}");
    }
    let harmless = [
        ("authorizer.class.name", ""),
        ("security.inter.broker.protocol", "SASL_SSL"),
        (map, "PLAINTEXT:PLAINTEXT,SSL:SSL"),
    ];
    assert_eq!(startup_errors(&harmless), [""; 0]);
}

#[test]
fn a_restriction_without_an_authorizer_stops_the_start() {
    let everyone = "allow.everyone.if.no.acl.found";
    for setting in [("super.users", "User:admin"), (everyone, "false")] {
        let errors = startup_errors(&[setting]);
        assert!(errors.len() == 1 && errors[0].starts_with(setting.0), "{errors:?}");
        assert_eq!(startup_errors(&[setting, ("authorizer.class.name", " ")]), errors);
        assert_eq!(startup_errors(&[setting, ("authorizer.class.name", "none")]), [""; 0]);
    }
    assert_eq!(startup_errors(&[("super.users", ""), (everyone, "true")]), [""; 0]);
}

#[test]
fn an_audit_exclusion_that_is_not_a_principal_stops_the_start() {
    let key = "ottla.audit.excluded.principals";
    assert!(startup_errors(&[(key, "User:a;b")])[0].starts_with(key));
    assert_eq!(startup_errors(&[(key, "User:a; User:CN=b,O=c;")]), [""; 0]);
}

#[test]
fn a_controller_listener_is_neither_a_client_listener_nor_advertised() {
    let names = |listeners: &[Listener]| -> Vec<String> {
        listeners.iter().map(|listener| listener.name.clone()).collect()
    };
    for settings in [
        STOCK,
        &[("listeners", "PLAINTEXT://h:1,CONTROLLER://0.0.0.0:2")],
        &[("listeners", "PLAINTEXT://h:1,SSL://h:2"), ("controller.listener.names", "ssl")],
    ] {
        let config = node(settings);
        assert_eq!(names(&config.listeners), ["PLAINTEXT"]);
        assert_eq!(names(&config.advertised_listeners), ["PLAINTEXT"]);
        assert_eq!(check_startup(&config), []);
    }
    let errors = startup_errors(&[("listeners", "CONTROLLER://h:1")]);
    assert!(errors[0].contains("needs a client listener"), "{errors:?}");
}

#[test]
fn the_file_and_dynamic_changes_reject_the_same_values() {
    let cases: [&[(&str, &str)]; 10] = [
        &[("log.retention.ms", "0")],
        &[("log.roll.ms", "0")],
        &[("log.roll.jitter.ms", "-1")],
        &[("log.cleaner.min.compaction.lag.ms", "5"), ("log.cleaner.max.compaction.lag.ms", "4")],
        &[("log.cleaner.threads", "129")],
        &[("log.cleaner.dedupe.buffer.size", "-1")],
        &[("max.connections.per.ip.overrides", "127.0.0.1")],
        &[("max.connections.per.ip.overrides", "a b:1")],
        &[("listeners", "PLAINTEXT://0.0.0.0:1")],
        &[("listeners", "OTHER://h:1")],
    ];
    for settings in cases {
        let file = NodeConfig::from_settings(set(&[&[("node.id", "1")], settings].concat()));
        assert!(!file.is_ok_and(|file| check_startup(&file).is_empty()), "{settings:?}");
        let values: Vec<_> = settings.iter().map(|(name, text)| (*name, Some(*text))).collect();
        for target in [Target::Broker, Target::ClusterDefault] {
            assert!(change(target, BrokerLayers::DEFAULTS, &values).is_err(), "{settings:?}");
        }
    }
    // As in Kafka, every negative retention time means no limit.
    assert_eq!(startup_errors(&[("log.retention.ms", "-2")]), [""; 0]);
    change(Target::Broker, BrokerLayers::DEFAULTS, &[("log.retention.ms", Some("-2"))]).unwrap();
}

#[test]
fn the_number_of_listeners_is_limited() {
    let errors = |count: usize| {
        let list =
            |suffix| (0..count).map(|n| format!("L{n}:{suffix}")).collect::<Vec<_>>().join(",");
        let (listeners, map) = (list("//h:0"), list("PLAINTEXT"));
        check_startup(&node(&[("listeners", &listeners), ("listener.security.protocol.map", &map)]))
    };
    assert_eq!((errors(256), errors(257)), (vec![], vec![Violation::TooManyListeners]));
}

#[test]
fn a_per_broker_value_does_not_hide_an_invalid_default() {
    let broker = set(&[("log.retention.ms", "5")]);
    let layers = BrokerLayers { broker: &broker, ..BrokerLayers::DEFAULTS };
    let error = change(Target::ClusterDefault, layers, &[("log.retention.ms", Some("0"))]);
    assert_eq!(
        error.unwrap_err(),
        "invalid value 0 for log.retention.ms: must be at least 1, or -1"
    );
}

#[test]
fn an_invalid_stored_value_is_ignored_and_reported_and_blocks_nothing() {
    let file = set(&[("log.retention.hours", "1"), ("listeners", "PLAINTEXT://h:1")]);
    let cluster = set(&[("log.retention.ms", "0"), ("log.cleaner.max.compaction.lag.ms", "4")]);
    let broker = set(&[
        ("listeners", "UNMAPPED://h:2"),
        ("log.cleaner.min.compaction.lag.ms", "5"),
        ("log.roll.ms", "0"),
        ("num.partitions", "x"),
    ]);
    let layers = BrokerLayers { broker: &broker, cluster_default: &cluster, file: &file };

    let topic = TopicConfig::resolve(TopicLayers { topic: &(), broker: layers });
    assert_eq!((topic.retention_ms, topic.segment_ms), (3_600_000, 604_800_000));
    assert_eq!((topic.min_compaction_lag_ms, topic.max_compaction_lag_ms), (5, i64::MAX));
    assert_eq!(ListenerSet::resolve(layers).unwrap().listeners[0].to_string(), "PLAINTEXT://h:1");

    let findings = audit_broker(layers);
    assert!(findings.iter().all(|one| matches!(one.reason, Ignored::Invalid(_))), "{findings:?}");
    let keys: Vec<_> = findings.iter().map(|one| one.key.as_str()).collect();
    let lag = "log.cleaner.max.compaction.lag.ms";
    assert_eq!(keys, ["listeners", lag, "log.retention.ms", "log.roll.ms", "num.partitions"]);

    for target in [Target::Broker, Target::ClusterDefault] {
        change(target, layers, &[("message.max.bytes", Some("5"))]).unwrap();
        change(target, layers, &[("log.retention.ms", Some("5"))]).unwrap();
    }
    for key in broker.keys() {
        change(Target::Broker, layers, &[(key, None)]).unwrap();
    }
    for key in cluster.keys() {
        change(Target::ClusterDefault, layers, &[(key, None)]).unwrap();
    }
    let hiding = set(&[("log.retention.ms", "5")]);
    let layers = BrokerLayers { broker: &hiding, ..layers };
    change(Target::Broker, layers, &[("log.retention.ms", None)]).unwrap();
}

#[test]
fn a_conflict_with_a_broker_default_does_not_block_other_topic_changes() {
    let cluster = set(&[("log.cleaner.max.compaction.lag.ms", "4")]);
    let brokers = BrokerLayers { cluster_default: &cluster, ..BrokerLayers::DEFAULTS };
    let topic = set(&[("min.compaction.lag.ms", "5")]);
    let change = |name| {
        let alteration = Alteration { name, operation: Operation::Set, value: Some("9") };
        incremental(Target::Topic, &topic, brokers, &[alteration])
    };
    assert!(change("retention.ms").is_ok());
    assert!(change("min.compaction.lag.ms").is_err());
}

#[test]
fn a_listener_prefix_works_in_any_case_and_as_a_cluster_default() {
    let cluster = set(&[("listener.name.INSIDE.max.connections", "7")]);
    let layers = BrokerLayers { cluster_default: &cluster, ..BrokerLayers::DEFAULTS };
    assert_eq!(layers.find_for_listener("Inside", "max.connections"), Some(Value::Int(7)));
    assert_eq!(layers.find_for_listener("OTHER", "max.connections"), None);
    assert_eq!(layers.find_for_listener("INSIDE", "max.connection.creation.rate"), None);
}

#[test]
fn connection_overrides_accept_host_names_and_brackets() {
    let file = set(&[("max.connections.per.ip.overrides", "[::1]:1, app-1.example.com : 0,")]);
    let config = BrokerConfig::resolve(BrokerLayers { file: &file, ..BrokerLayers::DEFAULTS });
    let limits: Vec<_> = config.connections_per_host().collect();
    assert_eq!(limits, [("::1", 1), ("app-1.example.com", 0)]);
}

#[test]
fn a_full_key_name_is_valid_inside_the_ottla_table() {
    for key in ["ottla.log.level", "\"ottla.log.level\"", "log.level"] {
        let file = NodeConfig::from_toml(&format!("node.id = 1\n[ottla]\n{key} = 'warn'"));
        assert_eq!(file.unwrap().log_level, "warn", "{key}");
    }
    let twice = problems("node.id = 1\n[ottla]\nlog.level = 'a'\nottla.log.level = 'b'");
    assert_eq!(twice, "line 4: ottla.log.level: is set twice");
}

#[test]
fn a_dynamic_voter_target_is_odd_and_applies_to_all_brokers() {
    const KEY: &str = "ottla.quorum.voters.target";
    let set = |target, value| change(target, BrokerLayers::DEFAULTS, &[(KEY, value)]);
    for value in [Some("0"), Some("5"), None] {
        assert_eq!(set(Target::ClusterDefault, value), Ok(()));
    }
    for value in ["4", "11"] {
        let error = set(Target::ClusterDefault, Some(value)).unwrap_err();
        assert!(error.contains("use 1, 3, 5, 7 or 9 voters"), "{error}");
    }
    assert!(set(Target::Broker, Some("3")).unwrap_err().contains("for all brokers"));
    assert_eq!(startup_errors(&[(KEY, "4")]), [""; 0], "releases accepted it in the file");
}
