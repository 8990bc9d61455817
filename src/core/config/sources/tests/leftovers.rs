//! Files that were written for an older Kafka or for a vendor's, and defaults that must fit them.

use super::*;

#[test]
fn retired_keys_and_vendors_keys_warn_unless_they_affect_security() {
    for key in [
        "port",
        "host.name",
        "advertised.host.name",
        "inter.broker.protocol.version",
        "password.encoder.secret",
        "confluent.support.metrics.enable",
        "confluent.metrics.reporter.ssl.truststore.password",
        "max.request.size",
        "authorizer.zookeeper.url",
        "log.cleanup.interval.mins",
        "log.default.flush.interval.ms",
        "brokerid",
        "zk.connect",
        "kafka.timeline.metrics.truststore.path",
        "rsm.config.encryption.enabled",
    ] {
        let loaded = properties(&format!("node.id=1\nlisteners=SSL://h:1\n{key}=hunter2")).unwrap();
        assert_warns(&loaded, &[&format!("line 3: {key} is ignored")]);
    }
    for key in
        ["confluent.authorizer.access.rule.providers", "ldap.user.search.base", "enable.fips"]
    {
        assert_rejected(properties(&format!("node.id=1\n{key}=hunter2")), "would not apply");
    }
}

#[test]
fn a_retired_bind_address_does_not_become_every_address() {
    let loaded = properties("node.id=1\nhost.name=127.0.0.1\nport=9095").unwrap();
    assert_eq!(loaded.config.listeners[0].to_string(), "PLAINTEXT://127.0.0.1:9095");
    assert_warns(&loaded, &["host.name", "listeners=PLAINTEXT://127.0.0.1:9095"]);
}

#[test]
fn a_zookeeper_file_gets_one_message_with_the_lines_to_change() {
    let file = "zookeeper.connect=a:2181\nport=9092\nzookeeper.set.acl=true\n";
    let lines = ["line 1: zookeeper.connect", "controller.quorum.voters", "line 2: port", "line 3"];
    let loaded = properties(&format!("{file}broker.id=3")).unwrap();
    assert_eq!((loaded.config.node_id.0, loaded.warnings.len()), (3, 1));
    assert_warns(&loaded, &lines);

    let more = "broker.id=-1\nauthorizer.class.name=kafka.security.authorizer.AclAuthorizer";
    let error = properties(&format!("{file}{more}")).unwrap_err();
    for part in lines.into_iter().chain(["line 4: broker.id", "line 5", "StandardAuthorizer"]) {
        assert!(error.contains(part), "{part}: {error}");
    }
    assert_eq!(error.lines().filter(|line| !line.starts_with("  ")).count(), 1, "{error}");
}

#[test]
fn defaults_yield_to_kafkas_settings() {
    const TOTAL: &str = "queued.max.request.bytes";
    let file = "node.id=1\nsocket.request.max.bytes=500000000\n";
    for memory_limit in [None, Some(1 << 30), Some(64 << 30)] {
        let loaded = load("a.properties", file, Sources { memory_limit, ..Sources::default() });
        assert_eq!(loaded.unwrap().config.settings[TOTAL], "500000000");
    }
    assert_eq!(NodeConfig::from_toml(file).unwrap().settings[TOTAL], "500000000");
    assert_rejected(properties(&format!("{file}{TOTAL}=400000000")), "must be at least");

    let http = |listeners: &str| {
        let loaded = properties(&format!("node.id=1\nlisteners={listeners}")).unwrap();
        loaded.config.http_listener.unwrap().to_string()
    };
    assert_eq!(http("PLAINTEXT://localhost:9644,SSL://127.0.0.1:9645"), "127.0.0.1:9646");
    assert_eq!(http("PLAINTEXT://192.0.2.1:9644"), "127.0.0.1:9644");
}

#[test]
fn an_invalid_configuration_keeps_its_remainder_for_further_checks() {
    let settings = [("num.partitions", "0"), ("port", "1"), ("security.providers", "a.B")];
    for (more, expected) in [
        (&[NODE_ID, ("controller.quorum.voters", "a")][..], "ID@HOST:PORT"),
        (&[("listeners", "a"), ("ottla.cluster.listener", "a")], "node.id: must be set"),
    ] {
        let rejected = sources(&[], &[&settings, more].concat()).check().unwrap_err();
        let error = rejected.error.to_string();
        assert!(error.contains("num.partitions") && error.contains(expected), "{error}");
        let remainder = rejected.remainder.unwrap();
        assert_warns(&remainder, &["port is ignored"]);
        let violations = crate::config::check_startup(&remainder.config);
        assert!(violations.len() == 1 && violations[0].to_string().contains("security.providers"));
    }
}
