//! Tests of the worker's settings.

use super::*;

const KEY: &str = "0123456789abcdef0123456789abcdef";

fn variables(pairs: &[(&str, &str)]) -> BTreeMap<String, String> {
    pairs.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect()
}

#[test]
fn the_defaults_are_complete() {
    let settings = Settings::of(&[]).unwrap();
    let herder = settings.herder(&settings.advertised(&settings.listeners).unwrap());
    assert_eq!((&*herder.url, &*herder.worker_id), ("http://127.0.0.1:8083", "127.0.0.1:8083"));
    assert_eq!(herder.config_topic.name, "ottla-connect-configs");
    assert!(herder.exactly_once && settings.warnings.is_empty() && !settings.authenticates());
    assert!(settings.sandbox().hosts.is_none() && settings.sasl_bootstrap().is_none());
}

#[test]
fn set_overrides_variables_which_override_a_file_with_a_bom_and_crlf() {
    let directory = tempfile::tempdir().unwrap();
    let (file, key) = (directory.path().join("worker.properties"), directory.path().join("key"));
    let text = "\u{feff}client.id = file \r\n# a comment\r\ngroup.id=file\r\n\
                bootstrap.servers=PLAINTEXT://a:1, \\\r\n  b:2\r\nlisteners=http://:1\r\n";
    std::fs::write(&file, text).unwrap();
    std::fs::write(&key, format!("{KEY}\r\n")).unwrap();
    let variables = variables(&[
        ("OTTLA_CONNECT_GROUP_ID", "variable"),
        ("OTTLA_CONNECT_LISTENERS", "http://:2"),
        ("OTTLA_CONNECT_SECRET_KEY_FILE", key.to_str().unwrap()),
        ("OTTLA_CONNECT_PORT_8083_TCP", "tcp://10.0.0.1:8083"),
        ("HOME", "/"),
    ]);
    let settings =
        Settings::load(Some(&file), variables, &["listeners=HTTPS://[::1]:3".into()]).unwrap();
    assert_eq!((settings.client_id(), settings.config.text("group.id")), ("file", "variable"));
    assert_eq!(settings.bootstrap(), ["a:1", "b:2"]);
    assert_eq!(settings.listeners[0].to_string(), "https://[::1]:3");
    assert_eq!(settings.secret_key, Some(Secret::new(KEY)));
    assert_eq!(settings.warnings, [""; 0]);
}

#[test]
fn a_worker_without_a_login_takes_it_from_the_jaas_file() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("jaas.conf");
    let options = format!("-Djava.security.auth.login.config={}", path.display());
    let load = || {
        let variables = variables(&[
            ("KAFKA_OPTS", options.as_str()),
            ("OTTLA_CONNECT_SECURITY_PROTOCOL", "SASL_PLAINTEXT"),
            ("OTTLA_CONNECT_SASL_MECHANISM", "PLAIN"),
            ("OTTLA_CONNECT_SECRET_KEY", KEY),
        ]);
        Settings::load(None, variables, &[])
    };
    assert!(load().err().unwrap().to_string().contains("jaas.conf"));
    let text = "KafkaClient { org.apache.kafka.common.security.plain.PlainLoginModule required \
                username=ann password=a; };";
    std::fs::write(&path, text).unwrap();
    assert!(load().unwrap().authenticates());
}

#[test]
fn unknown_and_tuning_keys_warn_and_client_keys_become_defaults() {
    let settings = Settings::of(&[
        "group.ip=a",
        "plugin.path=/x",
        "producer.sasl.jaas.config=hunter2",
        "producer.linger.ms=7",
        "value.converter.schemas.enable=false",
        "ottla.connect.allowed.hosts=",
    ])
    .unwrap();
    assert_eq!(settings.warnings.len(), 3, "{:?}", settings.warnings);
    assert!(settings.warnings[0].ends_with("did you mean group.id?"));
    let defaults = settings.connector_defaults();
    assert_eq!(defaults["producer.override.linger.ms"], "7");
    assert_eq!(defaults["value.converter.schemas.enable"], "false");
    assert!(!format!("{defaults:?}{:?}", settings.warnings).contains("hunter2"));
    assert_eq!(settings.sandbox().hosts, Some(Vec::new()));
}

#[test]
fn an_empty_list_of_brokers_gets_a_warning() {
    let settings = Settings::of(&["bootstrap.servers= "]).unwrap();
    assert!(settings.warnings.concat().contains(&settings.bootstrap()[0]));
}

#[test]
fn errors_name_the_key_and_no_secret() {
    let sasl = "security.protocol=SASL_PLAINTEXT|sasl.mechanism=PLAIN|sasl.username=a";
    for (entries, expected) in [
        ("hunter2", "argument 1 of --set"),
        ("listeners=localhost:8083", "listeners must list"),
        ("listeners=http://a:99999", "listeners must list"),
        ("session.timeout.ms=soon", "session.timeout.ms: Not a number"),
        ("session.timeout.ms=1000", "heartbeat.interval.ms must be less"),
        ("offset.storage.partitions=0", "Value must be positive"),
        ("rest.advertised.listener=https", "no entry of listeners"),
        ("rest.advertised.host.name=a:80", "without a port"),
        ("config.storage.topic=t|status.storage.topic=t", "must all differ"),
        ("rest.extension.classes=a.BasicAuth", "rest.extension.classes is not supported"),
        ("ottla.connect.secret.key=hunter2", "at least 32 characters"),
        ("ottla.connect.secret.key.file=/nonexistent", "cannot read ottla.connect.secret.key.file"),
        (&format!("{sasl}|sasl.password=hunter2"), "secret.key must be set on a secured cluster"),
    ] {
        let entries: Vec<_> = entries.split('|').collect();
        let message = Settings::of(&entries).err().unwrap().to_string();
        assert!(message.contains(expected) && !message.contains("hunter2"), "{message}");
    }
}

#[test]
fn the_advertised_address_follows_kafkas_keys() {
    let advertised = |entries: &[&str]| {
        let settings = Settings::of(entries).unwrap();
        settings.advertised(&settings.listeners).unwrap().to_string()
    };
    let both = "listeners=https://a:1,http://b:2";
    assert_eq!(advertised(&[both]), "http://b:2");
    assert_eq!(advertised(&[both, "rest.advertised.listener=HTTPS"]), "https://a:1");
    let named = ["rest.advertised.host.name=c", "rest.advertised.port=3"];
    assert_eq!(advertised(&named), "http://c:3");
    assert_eq!(advertised(&["listeners=http://:4"]), format!("http://{}:4", host_name()));
}

#[test]
fn the_help_and_the_manual_list_every_key() {
    let (help, manual) = (help(), include_str!("../../../../docs/connect/overview.md"));
    for key in keys::definition().keys {
        assert!(help.contains(key.name), "{}", key.name);
        let is_storage = key.name.contains(".storage.");
        assert!(is_storage || manual.contains(key.name.trim_end_matches(".file")), "{}", key.name);
    }
}

#[test]
fn https_reads_a_certificate_from_a_provider_again() {
    const CHAIN: &str = "ssl.keystore.certificate.chain";
    let directory = tempfile::tempdir().unwrap();
    let (file, path) = (directory.path().join("tls.crt"), directory.path().display());
    std::fs::write(&file, "first").unwrap();
    let settings = Settings::of(&[
        "config.providers=dir",
        "config.providers.dir.class=DirectoryConfigProvider",
        &format!("config.providers.dir.param.allowed.paths={path}"),
        &format!("listeners.https.{CHAIN}=${{dir:{path}:tls.crt}}"),
    ]);
    let (properties, files) = settings.unwrap().https();
    let before = files.stamp(&properties);
    std::fs::write(&file, "renewed").unwrap();
    assert_ne!(files.stamp(&properties), before);
    assert_eq!(files.read(&properties).unwrap().get(CHAIN), Some("renewed"));
}
