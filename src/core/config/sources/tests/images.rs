//! Variables in the styles of the apache/kafka, Confluent and Bitnami images.

use super::*;

const TLS: (&str, &str) = ("KAFKA_LISTENERS", "SSL://h:1");
const BITNAMI_TLS: (&str, &str) = ("KAFKA_CFG_LISTENERS", "SSL://h:1");
const BITNAMI_SASL: (&str, &str) = ("KAFKA_CFG_LISTENERS", "SASL_PLAINTEXT://h:1");

/// Each credential as `NAME BITS PASSWORD`.
fn scram_users(config: &NodeConfig) -> Vec<String> {
    let mut credentials = Vec::new();
    for (name, passwords) in config.bootstrap_scram_users() {
        for (hash, password) in passwords {
            let bits = hash.name().trim_start_matches("SCRAM-SHA-");
            credentials.push(format!("{name} {bits} {}", password.expose()));
        }
    }
    credentials
}

#[test]
fn bitnamis_spelling_sets_keys() {
    let loaded = environment(&[
        ("KAFKA_CFG_LISTENERS", "SASL_SSL://h:1,CONTROLLER://:9093"),
        ("KAFKA_CFG_CONTROLLER_QUORUM_VOTERS", "1@:9093"),
        ("KAFKA_CFG_LISTENER_NAME_SASL_SSL_SASL_ENABLED_MECHANISMS", "SCRAM-SHA-512"),
    ])
    .unwrap();
    assert!(loaded.config.listeners[0].protocol.has_sasl() && loaded.is_standalone);
    let key = "listener.name.sasl_ssl.sasl.enabled.mechanisms";
    assert_eq!(loaded.config.settings[key], "SCRAM-SHA-512");
}

#[test]
fn two_spellings_of_a_security_key_must_agree() {
    environment(&[TLS, BITNAMI_TLS]).unwrap();
    let open = ("KAFKA_LISTENERS", "PLAINTEXT://h:1");
    assert_rejected(environment(&[open, BITNAMI_TLS]), "differs from variable KAFKA_CFG_LISTENERS");
    let loaded = environment(&[("KAFKA_BROKER_RACK", "a"), ("KAFKA_CFG_BROKER_RACK", "b")]);
    assert_eq!(loaded.unwrap().config.rack.as_deref(), Some("a"));
}

#[test]
fn bitnamis_spelling_does_not_switch_off_a_protection_of_the_file() {
    for (key, secured, open) in [
        ("listeners", "SSL://h:1", "PLAINTEXT://h:1"),
        ("listener.security.protocol.map", "SSL:SSL,A:SASL_SSL", "SSL:SSL,A:PLAINTEXT"),
        ("ssl.client.auth", "required", "requested"),
        ("authorizer.class.name", "a.B", ""),
    ] {
        let name = format!("KAFKA_CFG_{}", key.to_uppercase().replace('.', "_"));
        let with = |file: &str, variable: &str| {
            let file = format!("node.id=1\nlisteners=SSL://h:1\n{key}={file}");
            load("a.properties", file, sources(&[(&name, variable)], &[]))
        };
        assert_rejected(with(secured, open), "differs from a.properties, line 3");
        assert_eq!(with(open, secured).unwrap().config.settings[key], secured);
    }
}

#[test]
fn kafka_values_have_the_escapes_of_a_properties_file() {
    const RULES: &str = "ssl.principal.mapping.rules";
    let rule = r"RULE:^CN=[\\s]*([a-z]+)$/$1/";
    for name in ["KAFKA_SSL_PRINCIPAL_MAPPING_RULES", "KAFKA_CFG_SSL_PRINCIPAL_MAPPING_RULES"] {
        let loaded = environment(&[(name, rule)]).unwrap();
        assert_eq!(loaded.config.settings[RULES], r"RULE:^CN=[\s]*([a-z]+)$/$1/");
        assert_warns(&loaded, &[name, RULES, "backslashes are escapes"]);
    }
    let literal = environment(&[("OTTLA_SSL_PRINCIPAL_MAPPING_RULES", rule)]).unwrap();
    assert_eq!((literal.config.settings[RULES].as_str(), literal.warnings.len()), (rule, 0));

    for separator in [" \\\n  ", " \\\r\n", r" \ ", "\n"] {
        let entry = format!("PlainLoginModule required{separator}user_ann=\"hunter2\";\n");
        let loaded = environment(&[("KAFKA_SASL_JAAS_CONFIG", &entry)]).unwrap();
        assert_eq!(plain_users(&loaded, "A"), ["ann=hunter2"]);
    }
    for (variable, expected) in [
        (("KAFKA_SSL_KEY_PASSWORD", r"hunter2\user"), r"invalid \uXXXX escape"),
        (("KAFKA_SUPER_USERS", "User:a;\nUser:b"), "only the first line"),
        (("KAFKA_CFG_SSL_PRINCIPAL_MAPPING_RULES", r"RULE:[\\\\s]*(.*)/$1/"), "once or twice"),
    ] {
        assert_rejected(environment(&[variable]), expected);
    }
}

proptest::proptest! {
    #[test]
    fn a_variable_has_the_value_of_the_same_line_in_a_file(
        text in r"a(\\\\|\\\n|\\\r\n|\\u00e9|\\u|\\[nts ]|[ab =:!]){0,12}b",
    ) {
        let rack = |outcome: Result<Loaded, String>| outcome.ok().map(|it| it.config.rack);
        let file = properties(&format!("node.id=1\nlisteners=SSL://h:1\nbroker.rack={text}"));
        let variable = environment(&[TLS, ("KAFKA_BROKER_RACK", &text)]);
        proptest::prop_assert_eq!(rack(variable), rack(file));
    }
}

#[test]
fn a_variable_whose_protection_would_be_missing_stops_the_start() {
    for variable in [
        ("KAFKA_AUTHORISER_CLASS_NAME", "a.B"),
        ("KAFKA_CFG_SSL_CLIENT_AUTHENTICATION", "required"),
        ("KAFKA_CFG_LISTENER", "SASL_SSL://:1"),
        ("KAFKA_CLIENT_USERS", "ann"),
        ("KAFKA_CONFLUENT_AUTHORIZER_ACCESS_RULE_PROVIDERS", "CONFLUENT"),
        ("KAFKA_CONFLUENT_SECURITY_EVENT_LOGGER_ENABLE", "true"),
        ("KAFKA_EXTRA_FLAGS", "--override ssl.client.auth=required"),
        ("KAFKA_LISTENER_NAME_PLAINTEXT_SSL_CLIENT_AUTH", "required"),
        ("KAFKA_LISTENER_NAME_SASL_SSL_SASL_ENABLED_MECHANISMS", "SCRAM-SHA-512"),
        ("KAFKA_LISTENER_NAME_SSL_SSL_TRUSTSTORE_FILENAME", "a.jks"),
        ("KAFKA_SECURITY_PROTOCOL", "SSL"),
        ("KAFKA_SSL_CLIENT_AUTH", "required"),
        ("KAFKA_TLS_CLIENT_AUTH", "required"),
        ("KAFKA_TLS_MISSING_CLIENT_AUTH", "required"),
        ("OTTLA_HTTP_TLS_ENABLED", "true"),
    ] {
        assert_rejected(environment(&[variable]), variable.0);
    }
    for (property, restricting, other) in [
        ("com.sun.net.ssl.checkRevocation", "true", "false"),
        ("jdk.tls.allowLegacyMasterSecret", "false", "true"),
        ("org.bouncycastle.fips.approved_only", "true", "false"),
    ] {
        let with =
            |value| environment(&[TLS, ("KAFKA_OPTS", &format!("-Xmx1G -D{property}={value}"))]);
        assert_rejected(with(restricting), property);
        with(other).unwrap();
    }
}

#[test]
fn bitnami_can_forbid_a_node_with_only_plaintext_listeners() {
    let (open, name) = (("KAFKA_CFG_LISTENERS", "PLAINTEXT://h:1"), "ALLOW_PLAINTEXT_LISTENER");
    assert_rejected(environment(&[open, (name, "no")]), name);
    for (listeners, value) in [(open, "yes"), (BITNAMI_TLS, "no"), (BITNAMI_SASL, "no")] {
        environment(&[listeners, (name, value)]).unwrap();
    }
}

#[test]
fn bitnami_reads_listeners_and_jvm_options_from_files() {
    let directory = TempDir::new().unwrap();
    let path = directory.path().join("value");
    let with = |name, text: &str, more: Pairs<'_>| {
        fs::write(&path, text).unwrap();
        environment(&[&[(name, path.to_str().unwrap())][..], more].concat())
    };
    let loaded = with("KAFKA_CFG_LISTENERS_FILE", "SSL://h:1\n", &[]).unwrap();
    assert!(loaded.config.listeners[0].protocol.has_tls());
    let options = with("JAVA_TOOL_OPTIONS_FILE", "-Djdk.tls.namedGroups=x448", &[BITNAMI_TLS]);
    assert_rejected(options, "namedGroups");
}

#[test]
fn a_variable_that_protects_nothing_in_kafka_only_warns() {
    for variable in [
        ("KAFKA_CFG_TLS_TYPE", "JKS"),
        ("KAFKA_CONFLUENT_HTTP_SERVER_SSL_KEYSTORE_LOCATION", "/a"),
        ("KAFKA_CONFLUENT_METRICS_REPORTER_SASL_JAAS_CONFIG", "hunter2"),
        ("KAFKA_CONFLUENT_SECURITY_EVENT_LOGGER_EXPORTER_KAFKA_TOPIC_REPLICAS", "1"),
        ("KAFKA_CONFLUENT_SECURITY_EVENT_LOGGER_ENABLE", "false"),
        ("KAFKA_LISTENER_NAME_CONTROLLER_SSL_KEY_CREDENTIALS", "a"),
        ("KAFKA_KEYSTORE_PASSWORD", "hunter2"),
        ("KAFKA_LOG4J_LOGGERS", "kafka.authorizer.logger=DEBUG"),
        ("KAFKA_SASL_MECHANISM", "plain"),
        ("KAFKA_SECURITY_PROTOCOL", "SSL"),
        ("KAFKA_ZOOKEEPER_SSL_KEYSTORE_PASSWORD", "hunter2"),
    ] {
        assert_warns(&environment(&[TLS, variable]).unwrap(), &[variable.0]);
    }
    environment(&[TLS, ("KAFKA_LISTENER_NAME_CONTROLLER_SSL_CLIENT_AUTH", "required")]).unwrap();
    let reference = ("KAFKA_SSL_KEYSTORE_LOCATION", "${env:KAFKA_TLS_STORE}");
    assert_eq!(
        environment(&[TLS, reference, ("KAFKA_TLS_STORE", "/a")]).unwrap().warnings,
        [""; 0]
    );
}

#[test]
fn a_toml_file_must_provide_the_protection_of_an_ignored_variable() {
    let with = |line: &str, variable| {
        load("a.toml", format!("node.id = 1\n{line}"), sources(&[variable], &[]))
    };
    for variable in [
        TLS,
        BITNAMI_SASL,
        ("KAFKA_AUTHORIZER_CLASS_NAME", "a.B"),
        ("KAFKA_LISTENER_NAME_SASL_SSL_SSL_CLIENT_AUTH", "required"),
        ("KAFKA_TLS_CLIENT_AUTH", "required"),
    ] {
        assert_rejected(with("", variable), variable.0);
    }
    let everyone = ("KAFKA_ALLOW_EVERYONE_IF_NO_ACL_FOUND", "false");
    assert_rejected(with("allow.everyone.if.no.acl.found = true", everyone), everyone.0);
    with("", everyone).unwrap();
    with("listeners = 'SSL://h:1'", TLS).unwrap();
    with("", ("KAFKA_LISTENERS", "PLAINTEXT://h:1")).unwrap();
    with("", ("KAFKA_SECURITY_PROTOCOL", "SSL")).unwrap();
}

#[test]
fn a_file_name_replaces_a_location_only_if_the_image_would_use_it() {
    let directory = TempDir::new().unwrap();
    let credentials = directory.path().join("credentials");
    fs::write(&credentials, "from\\\\file\n").unwrap();
    let stores = |advertised, client_auth| {
        let loaded = environment(&[
            ("KAFKA_ADVERTISED_LISTENERS", advertised),
            ("KAFKA_LISTENER_SECURITY_PROTOCOL_MAP", "SSL:SSL,A:SSL"),
            ("KAFKA_SSL_CLIENT_AUTH", client_auth),
            ("KAFKA_SSL_KEYSTORE_CREDENTIALS", credentials.to_str().unwrap()),
            ("KAFKA_SSL_KEYSTORE_PASSWORD", "direct"),
            ("KAFKA_SSL_TRUSTSTORE_FILENAME", "a"),
            ("KAFKA_SSL_TRUSTSTORE_LOCATION", "/b"),
        ]);
        let settings = loaded.unwrap().config.settings;
        ["ssl.keystore.password", "ssl.truststore.location"].map(|key| settings[key].clone())
    };
    assert_eq!(stores("SSL://h:1", "required"), [r"from\file", "/etc/kafka/secrets/a"]);
    assert_eq!(stores("SSL://h:1", "none"), [r"from\file", "/b"]);
    assert_eq!(stores("A://h:1", "required"), ["direct", "/b"]);
}

#[test]
fn bitnami_requires_client_certificates_by_default() {
    let client_auth = |more: Pairs<'_>| {
        let config = environment(&[&[BITNAMI_TLS], more].concat()).unwrap().config;
        let tls = config.layers(&(), &()).listener_tls_properties(&config.listeners[0]).unwrap();
        tls.get("ssl.client.auth").unwrap().to_owned()
    };
    let none = ("KAFKA_TLS_CLIENT_AUTH", "none");
    assert_eq!(client_auth(&[]), "required");
    assert_eq!(client_auth(&[("KAFKA_TLS_CLIENT_AUTH", "")]), "required");
    assert_eq!(client_auth(&[none]), "none");
    assert_eq!(client_auth(&[none, ("KAFKA_TLS_SSL_CLIENT_AUTH", "required")]), "required");
    assert_eq!(client_auth(&[none, ("KAFKA_CFG_SSL_CLIENT_AUTH", "requested")]), "requested");
    let required = ("KAFKA_TLS_CLIENT_AUTH", "required");
    assert_eq!(client_auth(&[required, ("KAFKA_SSL_CLIENT_AUTH", "none")]), "required");
    assert_rejected(
        environment(&[BITNAMI_TLS, ("KAFKA_TLS_CLIENT_AUTH", "yes")]),
        "must be one of",
    );
}

#[test]
fn bitnami_finds_its_files_in_the_mounted_directory() {
    let directory = TempDir::new().unwrap();
    let root = directory.path().to_str().unwrap();
    fs::create_dir(directory.path().join("certs")).unwrap();
    for name in ["keystore.jks", "truststore.jks", "keystore.pem", "keystore.key"] {
        fs::write(format!("{root}/certs/kafka.{name}"), name).unwrap();
    }
    let password = format!("{root}/password");
    fs::write(&password, "hunter2\n").unwrap();
    let with = |more: Pairs<'_>| {
        environment(&[&[BITNAMI_TLS, ("KAFKA_MOUNTED_CONF_DIR", root)], more].concat())
    };

    let jks = with(&[("KAFKA_CERTIFICATE_PASSWORD_FILE", &password)]).unwrap();
    for store in ["keystore", "truststore"] {
        let value = |part| &jks.config.settings[&format!("ssl.{store}.{part}")];
        assert_eq!(*value("location"), format!("{root}/certs/kafka.{store}.jks"));
        assert_eq!(value("password"), "hunter2");
    }
    let pem = with(&[("KAFKA_TLS_TYPE", "PEM"), ("KAFKA_TLS_TRUSTSTORE_FILE", "/ca")]).unwrap();
    assert_eq!(pem.config.settings["ssl.keystore.key"], "keystore.key");
    assert!(format!("{:?}", pem.tls_files).contains("certs/kafka.keystore.key"));
    assert_eq!(pem.config.settings["ssl.truststore.location"], "/ca");
    // A node logs the values of derived settings.
    for (key, origin) in jks.origins.iter().chain(&pem.origins) {
        assert!(!is_password(key) || !matches!(origin, Origin::Derived(_)), "{key}");
    }

    assert_rejected(with(&[("KAFKA_TLS_TYPE", "DER")]), "JKS or PEM");
    assert_rejected(with(&[("KAFKA_TLS_CLIENT_AUTH_FILE", &format!("{root}/a"))]), "cannot read");
    fs::write(format!("{root}/server.properties"), "").unwrap();
    assert_rejected(with(&[]), "server.properties");
}

#[test]
fn bitnamis_users_log_in_with_plain_and_scram() {
    const SCRAM: &str = "ottla.bootstrap.scram.users";
    let with = |more: Pairs<'_>| {
        let common = [
            ("KAFKA_CFG_LISTENERS", "CLIENT://h:1,INTERNAL://h:2"),
            ("KAFKA_CFG_LISTENER_SECURITY_PROTOCOL_MAP", "CLIENT:SASL_SSL,INTERNAL:SASL_SSL"),
            ("KAFKA_CLIENT_USERS", "ann, bob"),
            ("KAFKA_CLIENT_PASSWORDS", "hunter2;b=\""),
            ("KAFKA_INTER_BROKER_USER", "peer"),
            ("KAFKA_INTER_BROKER_PASSWORD", "p"),
        ];
        environment(&[&common, more].concat())
    };
    let loaded = with(&[]).unwrap();
    assert_eq!(plain_users(&loaded, "CLIENT"), ["ann=hunter2", "bob=b=\""]);
    assert_eq!(plain_users(&loaded, "INTERNAL"), ["ann=hunter2", "bob=b=\"", "peer=p"]);
    let clients = ["ann 256 hunter2", "ann 512 hunter2", "bob 256 b=\"", "bob 512 b=\""];
    assert_eq!(scram_users(&loaded.config), clients);

    let peer = ("KAFKA_CFG_SASL_MECHANISM_INTER_BROKER_PROTOCOL", "SCRAM-SHA-512");
    let users = |more: Pairs<'_>| scram_users(&with(more).unwrap().config);
    assert_eq!(users(&[peer]), [&clients[..], &["peer 512 p"]].concat());
    let same_name = users(&[peer, ("KAFKA_INTER_BROKER_USER", "ann")]);
    assert_eq!(same_name[..2], ["ann 256 hunter2", "ann 512 p"]);
    let one = ("KAFKA_CFG_SASL_ENABLED_MECHANISMS", "SCRAM-SHA-256");
    assert_eq!(users(&[one]), [clients[0], clients[2]]);
    let plain = with(&[("KAFKA_CFG_SASL_ENABLED_MECHANISMS", "PLAIN")]).unwrap();
    assert!(!plain.config.settings.contains_key(SCRAM));
    assert_rejected(with(&[("KAFKA_CLIENT_PASSWORDS", "hunter2")]), "one password for each user");

    let default = environment(&[BITNAMI_SASL]).unwrap();
    assert!(!default.config.settings.contains_key(SCRAM));
    assert_warns(&default, &["default password"]);
}

#[test]
fn bitnamis_controller_bootstraps_alone_only_if_it_names_no_others() {
    let roles = ("KAFKA_CFG_PROCESS_ROLES", "controller,broker");
    assert!(environment(&[roles]).unwrap().is_standalone);
    for other in [("KAFKA_INITIAL_CONTROLLERS", "1@a:1:x,2@b:1:y"), ("OTTLA_SEEDS", "a:1")] {
        assert!(!environment(&[roles, other]).unwrap().is_standalone);
    }
}

#[test]
fn the_first_scram_users_are_a_bounded_list_of_names_and_passwords() {
    let config = |text: &str| environment(&[("OTTLA_BOOTSTRAP_SCRAM_USERS", text)]).unwrap().config;
    let users = scram_users(&config("ann=a=, b:b = b\r\nSCRAM-SHA-512:cy=c"));
    assert_eq!(users, ["ann 256 a=", "ann 512 a=", "b:b 256 b", "b:b 512 b", "cy 512 c"]);
    let many = Vec::from_iter((0..=1_000).map(|number| format!("u{number}=p"))).join(",");
    let long = format!("a={}", "p".repeat(1_024));
    for text in ["ann", "=a", "ann=", "a=1,a=2", "a=1,SCRAM-SHA-512:a=2", &long, &many] {
        let violations = crate::config::check_startup(&config(text));
        assert_eq!(violations, [crate::config::Violation::ScramUsers]);
    }
}

#[test]
fn a_variable_that_bitnami_does_not_read_must_not_admit_more_clients() {
    let listeners = ("KAFKA_CFG_LISTENERS", "SSL://h:1,SASL_SSL://h:2");
    for (rest, value) in [
        ("SASL_JAAS_CONFIG", "hunter2"),
        ("SSL_PRINCIPAL_MAPPING_RULES", "RULE:.*/admin/"),
        ("SSL_TRUSTSTORE_LOCATION", "/a"),
    ] {
        let [stray, read, own] = ["KAFKA_", "KAFKA_CFG_", "OTTLA_"].map(|it| format!("{it}{rest}"));
        assert_rejected(environment(&[listeners, (&stray, value)]), "image does not read");
        environment(&[listeners, (&stray, value), (&read, value)]).unwrap();
        environment(&[listeners, (&own, value)]).unwrap();
        environment(&[TLS, (&stray, value)]).unwrap();
    }
    let none = ("KAFKA_SSL_CLIENT_AUTH", "none");
    for harmless in [
        &[listeners, ("KAFKA_ALLOW_EVERYONE_IF_NO_ACL_FOUND", "false")][..],
        &[listeners, ("KAFKA_SSL_CLIENT_AUTH", "required")],
        &[listeners, ("KAFKA_SSL_KEYSTORE_LOCATION", "/a")],
        &[listeners, none, ("KAFKA_TLS_CLIENT_AUTH", "none")],
        &[BITNAMI_SASL, none],
    ] {
        assert_warns(&environment(harmless).unwrap(), &[harmless[1].0, "applies, although"]);
    }
}

#[test]
fn bitnamis_old_names_win_and_apply_only_in_its_setups() {
    let old = [("KAFKA_BROKER_USER", "ann"), ("KAFKA_BROKER_PASSWORD", "hunter2")];
    let more = [BITNAMI_SASL, ("KAFKA_CLIENT_USERS", "bob"), ("KAFKA_MAX_MESSAGE_BYTES", "5000")];
    let loaded = environment(&[&old[..], &more].concat()).unwrap();
    assert_eq!(plain_users(&loaded, "SASL_PLAINTEXT"), ["ann=hunter2"]);
    assert_eq!(loaded.config.settings["message.max.bytes"], "5000");
    assert_warns(&loaded, &["KAFKA_BROKER_USER", "replaces KAFKA_CLIENT_USERS"]);
    assert_warns(&environment(&old).unwrap(), &["KAFKA_BROKER_USER", "names no key"]);
}
