//! Settings that Kafka and Ottla read differently.

use super::*;

const PLAIN: &str = "org.apache.kafka.common.security.plain.PlainLoginModule required";
const RULES: &str = "ssl.principal.mapping.rules";

fn toml(lines: &str) -> Loaded {
    load("a.toml", format!("node.id = 1\n{lines}"), Sources::default()).unwrap()
}

#[test]
fn a_security_key_with_an_upper_case_prefix_applies_only_from_ottlas_sources() {
    for (key, value) in [
        ("listener.name.SSL.ssl.client.auth", "none"),
        ("listener.name.Ssl.ssl.truststore.location", "/a"),
        ("listener.name.ssl.PLAIN.sasl.jaas.config", "hunter2"),
        ("listener.name.SSL.connections.max.reauth.ms", "0"),
    ] {
        let file = "node.id=1\nlisteners=SSL://h:1\n";
        let expected = format!("line 3: {key}: Kafka ignores");
        assert_rejected(properties(&format!("{file}{key}={value}")), &expected);
        assert_rejected(load("a.properties", file, sources(&[], &[(key, value)])), "lower case");
        properties(&format!("{file}{}={value}", key.to_lowercase())).unwrap();
        let own = toml(&format!("listeners = 'SSL://h:1'\n'{key}' = '{value}'"));
        assert_eq!((own.config.settings[key].as_str(), own.warnings.len()), (value, 0));
    }
    let limit = properties("node.id=1\nlistener.name.SSL.max.connections=1").unwrap();
    assert_warns(&limit, &["line 2", "Kafka would ignore it"]);
}

#[test]
fn a_plain_entry_without_users_admits_nobody_if_it_is_from_kafkas_sources() {
    const KEY: &str = "listener.name.a.plain.sasl.jaas.config";
    for entry in [format!("{PLAIN};"), format!("{PLAIN} username=a password=hunter2;")] {
        for loaded in [
            properties(&format!("node.id=1\n{KEY}={entry}")),
            properties(&format!("node.id=1\nsasl.jaas.config={entry}")),
            environment(&[("KAFKA_LISTENER_NAME_A_PLAIN_SASL_JAAS_CONFIG", &entry)]),
        ] {
            let loaded = loaded.unwrap();
            // No login matches an empty password.
            assert_eq!(plain_users(&loaded, "A"), ["="]);
            assert_warns(&loaded, &["sasl.jaas.config has no user_NAME"]);
        }
        let variable = environment(&[("OTTLA_LISTENER_NAME_A_PLAIN_SASL_JAAS_CONFIG", &entry)]);
        for own in [toml(&format!("'{KEY}' = '{entry}'")), variable.unwrap()] {
            assert_eq!(own.config.settings[KEY], entry);
        }
    }
}

#[test]
fn empty_mapping_rules_stop_the_start_if_kafka_would_reject_certificates() {
    let with = |lines: &str| properties(&format!("node.id=1\nlisteners=SSL://h:1\n{lines}"));
    for key in [RULES.to_owned(), format!("listener.name.ssl.{RULES}")] {
        let expected = format!("line 3: {key}: is empty");
        assert_rejected(with(&format!("{key}=\nssl.client.auth=required")), &expected);
        assert_warns(&with(&format!("{key}=")).unwrap(), &[&key, "read as DEFAULT"]);
    }
    with(&format!("{RULES}=\nssl.client.auth=required\nlistener.name.ssl.{RULES}=DEFAULT"))
        .unwrap();
    let own = toml(&format!("listeners = 'SSL://h:1'\nssl.client.auth = 'required'\n{RULES} = ''"));
    assert_warns(&own, &[RULES, "read as DEFAULT"]);
}

#[test]
fn non_ascii_text_in_a_security_value_gets_a_warning() {
    for key in ["ssl.key.password", "super.users"] {
        let with = |value: &str| properties(&format!("node.id=1\n{key}=User:hunter2{value}"));
        assert_warns(&with("\u{e4}").unwrap(), &["line 2", key, "Latin-1", r"\uXXXX"]);
        assert_eq!(with("\\u00e4\nbroker.rack=\u{e4}").unwrap().warnings, [""; 0]);
    }
    let variable = |name| environment(&[(name, "hunter2\u{e4}")]).unwrap();
    assert_warns(&variable("KAFKA_SSL_KEY_PASSWORD"), &["ssl.key.password", "Latin-1"]);
    assert_eq!(variable("OTTLA_SSL_KEY_PASSWORD").warnings, [""; 0]);
}

#[test]
fn the_jvms_trust_store_serves_listeners_that_have_none() {
    let options = "-Djavax.net.ssl.trustStore=/jvm -Djavax.net.ssl.trustStorePassword=hunter2";
    let loaded = environment(&[
        ("KAFKA_OPTS", options),
        ("KAFKA_LISTENERS", "A://h:1,B://h:2,C://h:3"),
        ("KAFKA_LISTENER_SECURITY_PROTOCOL_MAP", "A:SSL,B:SSL,C:SASL_SSL"),
        ("KAFKA_SSL_CLIENT_AUTH", "required"),
        ("KAFKA_LISTENER_NAME_B_SSL_TRUSTSTORE_LOCATION", "/own"),
        ("KAFKA_SASL_OAUTHBEARER_JWKS_ENDPOINT_URL", "https://issuer.example"),
    ])
    .unwrap();
    let layers = loaded.config.layers(&(), &());
    let store = |listener| {
        let own = layers.listener_properties(listener, None);
        ["location", "password"]
            .map(|it| own.get(&format!("ssl.truststore.{it}")).map(String::from))
    };
    assert_eq!(store("A"), [Some("/jvm".into()), Some("hunter2".into())]);
    assert_eq!(store("B"), [Some("/own".into()), None]);
    assert_eq!(store("C"), [None, None]);
    let entry = &loaded.config.settings["listener.name.c.oauthbearer.sasl.jaas.config"];
    assert_eq!(JaasEntry::parse(entry).unwrap().option("ssl.truststore.location"), Some("/jvm"));
    assert!(!loaded.warnings.concat().contains("no JVM"));
}

#[test]
fn errors_about_unknown_keys_and_classes_give_the_next_step() {
    assert_rejected(properties("node.id=1\ncolour=blue"), "line 2: unknown key");
    let config = properties("node.id=1\nlistener.name.a.principal.builder.class=a.B").unwrap();
    let error = crate::config::check_startup(&config.config)[0].to_string();
    assert!(error.contains(RULES) && error.contains("change the ACLs"), "{error}");
}
