//! The JAAS file of a node.

use super::*;

const PLAIN: &str = "org.apache.kafka.common.security.plain.PlainLoginModule required";
const SCRAM: &str = "org.apache.kafka.common.security.scram.ScramLoginModule required";

/// Loads a node with the SASL listeners `A` and `B`.
fn with_file(text: &str, more: Pairs<'_>) -> Result<Loaded, String> {
    let directory = TempDir::new().unwrap();
    let path = directory.path().join("jaas.conf");
    fs::write(&path, text).unwrap();
    let options = format!("-Dword=expanded -Djava.security.auth.login.config={}", path.display());
    let common = [
        ("KAFKA_OPTS", options.as_str()),
        ("KAFKA_LISTENERS", "A://h:1,B://h:2"),
        ("KAFKA_LISTENER_SECURITY_PROTOCOL_MAP", "A:SASL_PLAINTEXT,B:SASL_PLAINTEXT"),
        ("KAFKA_SASL_ENABLED_MECHANISMS", "PLAIN"),
    ];
    environment(&[&common, more].concat())
}

#[test]
fn a_listener_uses_its_setting_then_its_section_then_the_common_section() {
    let file = format!(
        "KafkaServer {{ {PLAIN} user_ann=hunter2; }}; b.KafkaServer {{ {PLAIN} user_bob=b; }};
         A.KafkaServer {{ {PLAIN} user_eve=e; }}; later.KafkaServer {{ {PLAIN} user_lea=l; }};
         Client {{ a.ZooKeeperModule required; }};"
    );
    let loaded = with_file(&file, &[]).unwrap();
    for (listener, user) in
        [("A", "ann=hunter2"), ("B", "bob=b"), ("LATER", "lea=l"), ("DYNAMIC", "ann=hunter2")]
    {
        assert_eq!(plain_users(&loaded, listener), [user]);
    }
    assert_warns(&loaded, &["A.KafkaServer", "lower case"]);

    let own = format!("{PLAIN} user_cy=c;");
    let loaded = with_file(&file, &[("KAFKA_LISTENER_NAME_B_PLAIN_SASL_JAAS_CONFIG", &own)]);
    assert_eq!(plain_users(&loaded.unwrap(), "B"), ["cy=c"]);
    // Kafka ignores the key without a mechanism.
    let loaded = with_file(&file, &[("KAFKA_SASL_JAAS_CONFIG", &own)]).unwrap();
    assert_eq!(plain_users(&loaded, "B"), ["bob=b"]);
    assert_warns(&loaded, &["takes precedence", "listener B"]);
}

#[test]
fn plain_admits_the_users_of_every_plain_module_and_no_others() {
    let file = format!(
        "KafkaServer {{ {SCRAM} user_eve=e; {PLAIN} user_ann=\"${{word}}\";
         {PLAIN} user_ann=second user_bob=b; }}; b.KafkaServer {{ {SCRAM}; }};"
    );
    let loaded = with_file(&file, &[]).unwrap();
    assert_eq!(plain_users(&loaded, "A"), ["ann=expanded", "bob=b"]);
    // No login matches an empty password.
    assert_eq!(plain_users(&loaded, "B"), ["="]);
}

#[test]
fn an_unusable_file_stops_the_start_if_a_listener_needs_it() {
    for (text, expected) in [
        (format!("KafkaServer {{\n{PLAIN} user_a=hunter2\n}};"), "jaas.conf: line 3: expected"),
        (format!("KafkaServer {{ {PLAIN} user_a=\"${{hunter2}}\"; }};"), "system property"),
        ("KafkaServer { com.example.PlainLoginModule required; };".to_owned(), "Java classes"),
        (" ".repeat((1 << 20) + 1), "larger than 1 MiB"),
    ] {
        assert_rejected(with_file(&text, &[]), expected);
        let open = ("KAFKA_LISTENER_SECURITY_PROTOCOL_MAP", "A:PLAINTEXT,B:PLAINTEXT");
        assert_warns(&with_file(&text, &[open]).unwrap(), &[expected]);
    }
    assert_warns(&with_file("", &[]).unwrap(), &["no section a.KafkaServer or KafkaServer"]);
}

#[test]
fn bitnamis_mounted_file_replaces_its_plain_users() {
    let directory = TempDir::new().unwrap();
    let text = format!("KafkaServer {{ {PLAIN} user_ann=a; }};");
    fs::write(directory.path().join("kafka_jaas.conf"), text).unwrap();
    let loaded = environment(&[
        ("KAFKA_MOUNTED_CONF_DIR", directory.path().to_str().unwrap()),
        ("KAFKA_CFG_LISTENERS", "SASL_PLAINTEXT://h:1"),
        ("KAFKA_CLIENT_USERS", "bob"),
        ("KAFKA_CLIENT_PASSWORDS", "b"),
    ]);
    assert_eq!(plain_users(&loaded.unwrap(), "SASL_PLAINTEXT"), ["ann=a"]);
}

#[test]
fn bitnami_needs_no_file_for_plain_and_scram() {
    let with = |mechanisms| {
        environment(&[
            ("KAFKA_CFG_LISTENERS", "SASL_PLAINTEXT://h:1,SASL_SSL://h:2"),
            ("KAFKA_CFG_SASL_ENABLED_MECHANISMS", mechanisms),
            ("KAFKA_CLIENT_USERS", "app"),
            ("KAFKA_CLIENT_PASSWORDS", "hunter2"),
            ("KAFKA_OPTS", "-Djava.security.auth.login.config=absent.conf"),
        ])
    };
    let loaded = with("PLAIN,SCRAM-SHA-512").unwrap();
    assert_warns(&loaded, &["absent.conf", "no listener needs it"]);
    assert_eq!(plain_users(&loaded, "SASL_SSL"), ["app=hunter2"]);
    with("SCRAM-SHA-256").unwrap();
    assert_rejected(with("SCRAM-SHA-256,OAUTHBEARER"), "cannot use the JAAS file");
}

#[test]
fn users_without_a_sasl_listener_are_reported_as_unused() {
    let file = format!("KafkaServer {{ {PLAIN} user_ann=hunter2; }};");
    let open = ("KAFKA_LISTENER_SECURITY_PROTOCOL_MAP", "A:PLAINTEXT,B:PLAINTEXT");
    let loaded = with_file(&file, &[open]).unwrap();
    let keys = ["sasl.jaas.config (variable KAFKA_OPTS)", "sasl.enabled.mechanisms"];
    assert_warns(&loaded, &["no client listener uses SASL", keys[0], keys[1]]);
    assert!(!loaded.warnings.concat().contains("these settings apply"));
    assert!(!with_file(&file, &[]).unwrap().warnings.concat().contains("no client listener"));
}
