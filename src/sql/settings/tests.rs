//! Tests of the settings. None of them connects to a cluster.

use super::*;

pub(crate) const KEY: &str = "ottla.sql.secret.key=hunter2-0123456789abcdef0123456789";
pub(crate) const LOGIN: [&str; 4] = [
    "security.protocol=SASL_PLAINTEXT",
    "sasl.mechanism=SCRAM-SHA-256",
    "sasl.username=sql",
    "sasl.password=hunter2",
];

pub(crate) fn settings(entries: &[&str]) -> Result<Settings, SettingsError> {
    let overrides: Vec<_> = entries.iter().map(|entry| (*entry).to_owned()).collect();
    Settings::load(None, &BTreeMap::new(), &overrides)
}

#[test]
fn everything_has_a_default_and_later_sources_win() {
    let defaults = settings(&[]).unwrap();
    assert_eq!(defaults.listeners[0].to_string(), "http://127.0.0.1:8088");
    assert_eq!(
        (defaults.service_id(), defaults.resources()),
        ("default_".into(), Resources::default())
    );
    assert!(!defaults.registry.is_configured() && defaults.warnings.is_empty());

    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, "ksql.service.id=file\nstate.dir=/a\nottla.sql.threads=1\nlistener=x")
        .unwrap();
    let variables = [("KSQL_SERVICE_ID", "variable"), ("THREADS", "2"), ("PORT", "tcp://a")];
    let variables = variables.map(|(name, value)| (format!("OTTLA_SQL_{name}"), value.to_owned()));
    let overrides = ["ottla.sql.threads=3".to_owned()];
    let loaded = Settings::load(Some(file.path()), &variables.into(), &overrides).unwrap();
    assert_eq!((&*loaded.service_id(), loaded.resources().threads), ("variable", 3));
    assert_eq!(loaded.config.get("ksql.streams.state.dir"), Some("/a"));
    assert_eq!(loaded.warnings, ["listener is unknown, and is ignored; did you mean listeners?"]);
}

#[test]
fn an_empty_variable_lifts_no_protection() {
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, "listeners.https.ssl.client.auth=required\nksql.service.id=a").unwrap();
    for (name, value, is_accepted) in [
        ("LISTENERS_HTTPS_SSL_CLIENT_AUTH", "", false),
        ("SSL_ENDPOINT_IDENTIFICATION_ALGORITHM", "", false),
        ("SSL_ENDPOINT_IDENTIFICATION_ALGORITHM", "none", true),
        ("SSL_CIPHER_SUITES", "", true),
    ] {
        let variables = [(format!("OTTLA_SQL_{name}"), value.to_owned())];
        let error = Settings::load(Some(file.path()), &variables.into(), &[]).err();
        let is_emptied = matches!(error, Some(SettingsError::Emptied { .. }));
        assert_eq!((error.is_none(), !is_emptied), (is_accepted, is_accepted), "{name}: {error:?}");
    }
}

#[test]
fn invalid_settings_are_named_and_secrets_are_never_shown() {
    for (entries, expected) in [
        (&LOGIN[..], "ottla.sql.secret.key must be set on a secured cluster"),
        (&["ottla.sql.secret.key=hunter2"], "must have at least 32 characters"),
        (&["ksql.service.id=../a"], "configuration ksql.service.id"),
        (&["authentication.method=BASIC"], "authentication.method is not supported"),
        (&["ssl.client.authentication=REQUIRED"], "use listeners.https.ssl.client.auth"),
        (&["ksql.streams.security.protocol=SSL"], "remove the prefix"),
        (&["state.dir=/a", "ksql.streams.state.dir=/b"], "and state.dir differ"),
        (&["ksql.schema.registry.url=http://a:hunter2@127.0.0.1"], "may not contain credentials"),
        (&["ksql.connect.url=http://a:hunter2@127.0.0.1"], "without a user or a password"),
    ] {
        let message = settings(entries).err().unwrap().to_string();
        assert!(message.contains(expected) && !message.contains("hunter2"), "{message}");
    }
    let more = [
        KEY,
        "ksql.schema.registry.url=http://127.0.0.1:1",
        "ksql.schema.registry.basic.auth.user.info=a:hunter2",
        "unknown=hunter2",
        "commit.interval.ms=7",
    ];
    let loaded = settings(&[&LOGIN[..], &more].concat()).unwrap();
    let properties = loaded.properties();
    assert!(
        !format!("{properties:?} {:?} {:?}", loaded.registry, loaded.warnings).contains("hunter2")
    );
    assert_eq!(
        (&*properties["commit.interval.ms"], &*properties["ksql.service.id"]),
        ("7", "default_")
    );
}

#[test]
fn the_manual_lists_every_key() {
    let manual =
        std::fs::read_to_string(concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/sql/overview.md"))
            .unwrap();
    for key in keys::definition().keys {
        let name = key.name.trim_end_matches(".file");
        let row = manual.lines().find(|line| line.starts_with(&format!("| `{name}` |")));
        let default = key.default.map_or_else(String::new, |default| format!("`{default}`"));
        assert!(row.is_some_and(|row| row.contains(&default)), "{name} {default}");
    }
}
