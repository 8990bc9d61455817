//! Precedence, variables, secrets and memory bounds.

mod differences;
mod empty;
mod images;
mod jaas;
mod kraft;
mod leftovers;
mod unknown;
mod variants;

use std::{fmt::Write as _, fs, os::unix::ffi::OsStringExt as _};

use tempfile::TempDir;

use super::*;
use crate::security::{Mechanism, jaas::JaasEntry};

type Pairs<'a> = &'a [(&'a str, &'a str)];

const NODE_ID: (&str, &str) = ("node.id", "1");

fn sources(variables: Pairs<'_>, overrides: Pairs<'_>) -> Sources {
    Sources {
        variables: variables.iter().map(|&(name, value)| (name.into(), value.into())).collect(),
        overrides: overrides.iter().map(|&(key, value)| (key.into(), value.into())).collect(),
        ..Sources::default()
    }
}

/// Loads `sources` with a file. Messages name the file without its directory.
fn load(name: &str, contents: impl AsRef<[u8]>, mut sources: Sources) -> Result<Loaded, String> {
    let directory = TempDir::new().unwrap();
    let path = directory.path().join(name);
    fs::create_dir_all(path.parent().unwrap()).unwrap();
    fs::write(&path, contents).unwrap();
    sources.file = Some(path);
    let prefix = format!("{}/", directory.path().display());
    let mut loaded = sources.load().map_err(|error| {
        let mut text = error.to_string();
        if let LoadError::Unreadable { source, .. } = error {
            write!(text, ": {source}").unwrap();
        }
        text.replace(&prefix, "")
    })?;
    for warning in &mut loaded.warnings {
        *warning = warning.replace(&prefix, "");
    }
    Ok(loaded)
}

fn properties(text: &str) -> Result<Loaded, String> {
    load("a.properties", text, Sources::default())
}

/// Loads a node from variables alone.
fn environment(variables: Pairs<'_>) -> Result<Loaded, String> {
    sources(variables, &[NODE_ID]).load().map_err(|error| error.to_string())
}

#[track_caller]
fn assert_warns(loaded: &Loaded, parts: &[&str]) {
    let has_all = |warning: &String| parts.iter().all(|part| warning.contains(part));
    assert!(loaded.warnings.iter().any(has_all), "{parts:?}: {:#?}", loaded.warnings);
    assert!(!loaded.warnings.concat().contains("hunter2"), "{:#?}", loaded.warnings);
}

#[track_caller]
fn assert_rejected(outcome: Result<Loaded, String>, expected: &str) {
    let error = outcome.expect_err(expected);
    assert!(error.contains(expected) && !error.contains("hunter2"), "{expected}: {error}");
}

/// The users that a listener's JAAS entry admits with PLAIN, as `NAME=PASSWORD`.
fn plain_users(loaded: &Loaded, listener: &str) -> Vec<String> {
    let own = loaded.config.layers(&(), &()).listener_properties(listener, Some(Mechanism::Plain));
    let entry = JaasEntry::parse(own.get("sasl.jaas.config").unwrap()).unwrap();
    let user = |(name, password): (&str, &str)| {
        Some(format!("{}={password}", name.strip_prefix("user_")?))
    };
    entry.options().filter_map(user).collect()
}

#[test]
fn the_debug_output_of_a_config_hides_passwords() {
    let file = "node.id = 1\nbroker.rack = 'west'\nssl.key.password = 'hunter2'";
    let text = format!("{:?}", NodeConfig::from_toml(file).unwrap());
    assert!(text.contains("west") && !text.contains("hunter2"), "{text}");
}

#[test]
fn each_source_overrides_those_before_it() {
    let file = "node.id=1\nnum.partitions=2\nnum.partitions=3\n";
    let (kafka, ottla) = (("KAFKA_NUM_PARTITIONS", "4"), ("OTTLA_NUM_PARTITIONS", "5"));
    let overrides = [("num.partitions", "6"), ("num.partitions", "7")];
    for (sources, expected, origin) in [
        (sources(&[], &[]), "3", "line 3"),
        (sources(&[kafka], &[]), "4", "variable KAFKA_NUM_PARTITIONS"),
        (sources(&[ottla, kafka], &[]), "5", "variable OTTLA_NUM_PARTITIONS"),
        (sources(&[ottla, kafka], &overrides), "7", "--override"),
    ] {
        let loaded = load("a.properties", file, sources).unwrap();
        assert_eq!(loaded.config.settings["num.partitions"], expected);
        assert!(loaded.origins["num.partitions"].to_string().ends_with(origin));
        let repeated =
            "a.properties, line 3: num.partitions replaces the value of a.properties, line 2";
        assert_eq!(loaded.warnings, [repeated]);
    }
    let placeholder = load("a.properties", "node.id=@ID@", sources(&[], &[NODE_ID]));
    assert_eq!(placeholder.unwrap().config.node_id.0, 1);
}

#[test]
fn every_error_names_its_source_its_reason_and_the_nearest_key() {
    let more = || sources(&[("OTTLA_LOG_SEGMENT_BYTES", "4GiB")], &[("retention.ms", "1")]);
    for name in ["a.properties", "a.toml"] {
        let file = "node.id = 1\nlog.retension.ms = 5\n\nnum.partitions = 0\nlisteners = 4";
        let expected = format!(
            "{name}, line 2: log.retension.ms: unknown key; did you mean log.retention.ms?\n\
             {name}, line 4: num.partitions: must be at least 1\n\
             {name}, line 5: listeners: \"4\" is not of the form NAME://HOST:PORT\n\
             variable OTTLA_LOG_SEGMENT_BYTES: log.segment.bytes: must be at most 2147483647 bytes\n\
             --override: retention.ms: is a topic-level key; for all topics set log.retention.ms"
        );
        assert_eq!(load(name, file, more()).unwrap_err(), expected);
    }
    let twice = load("a.toml", "\"node.id\" = 1\n[node]\nid = 2", Sources::default());
    assert_eq!(twice.unwrap_err(), "a.toml, line 3: node.id: is set twice");
    assert_eq!(
        properties("node.id=x").unwrap_err(),
        "a.properties, line 1: node.id: not a 32-bit integer"
    );
}

#[test]
fn no_message_contains_a_password() {
    for (name, text, expected) in [
        ("a.toml", "node.id = 1\nssl.key.password = hunter2", "a.toml, line 2: not valid TOML"),
        ("a.properties", "node.id=1\nssl.keystore.key=A \\ \nhunter2+Zz", "line 3: unknown key"),
        ("a.properties", "node.id=1\nottla1.AAAAAAAAAAAAQ.hunter2BwcHBw", "line 2: expected a key"),
    ] {
        let error = load(name, text, Sources::default()).unwrap_err();
        assert!(error.contains(expected) && !error.contains("hunter2"), "{error}");
    }
    let quoted = properties("node.id=1\nbroker.rack=a\nssl.key.password=\"hunter2\"").unwrap();
    assert_eq!(quoted.config.settings["ssl.key.password"], "\"hunter2\"");
    assert!(quoted.warnings[0].contains("quotes") && !quoted.warnings[0].contains("hunter2"));
}

#[test]
fn no_message_contains_a_misplaced_cluster_secret() {
    let secret = "ottla1.AAAAAAAAAAAAAAAAAAAAAQ.BwcHBwcHBwcHBwcHBwcHBwcHBwcHBwcHBwcHBwcHBwc";
    for (lines, expected) in [
        (format!("ottla.cluster.secret={secret}\n{secret}"), "line 3: expected a key"),
        (format!("ottla.cluster.secret.file={secret}"), "expected a path"),
    ] {
        let error = properties(&format!("node.id=1\n{lines}")).unwrap_err();
        assert!(error.contains(expected) && !error.contains("Bwc"), "{error}");
    }
}

#[test]
fn values_may_have_units_in_every_source() {
    let more = sources(&[("OTTLA_LOG_SEGMENT_BYTES", "1GiB")], &[("log.roll.hours", "2d")]);
    let loaded = load("a.toml", "node.id = 1\nlog.retention.ms = '7d'", more).unwrap();
    let value = |key: &str| loaded.config.settings[key].as_str();
    assert_eq!(
        [value("log.retention.ms"), value("log.segment.bytes"), value("log.roll.hours")],
        ["604800000", "1073741824", "48"]
    );
}

#[test]
fn variables_are_spelled_as_in_the_kafka_image() {
    for (variable, key, value) in [
        ("KAFKA_BROKER_RACK", "broker.rack", "a"),
        ("KAFKA_OTTLA_LOG_FORMAT", "ottla.log.format", "json"),
        ("OTTLA_LOG_LEVEL", "ottla.log.level", "warn"),
        ("OTTLA_LOG_DIRS", "log.dirs", "/a"),
        (
            "KAFKA_LISTENER_NAME_SASL__SSL_SCRAM___SHA___256_SASL_JAAS_CONFIG",
            "listener.name.sasl_ssl.scram-sha-256.sasl.jaas.config",
            "a required;",
        ),
    ] {
        let loaded = sources(&[(variable, value)], &[NODE_ID]).load().unwrap();
        assert_eq!(loaded.config.settings[key], value, "{variable}");
    }
    let file = "node.id=1\nlistener.name.PLAINTEXT.max.connections=1";
    let variable = ("KAFKA_LISTENER_NAME_PLAINTEXT_MAX_CONNECTIONS", "2");
    let config = load("a.properties", file, sources(&[variable], &[])).unwrap().config;
    let limit = config.layers(&(), &()).find_for_listener("PLAINTEXT", "max.connections");
    assert_eq!(limit.unwrap().as_integer(), Some(2));

    let advertised = ("KAFKA_ADVERTISED_LISTENERS", "PLAINTEXT://broker:19092");
    let config = sources(&[advertised], &[NODE_ID]).load().unwrap().config;
    assert_eq!(config.listeners[0].to_string(), "PLAINTEXT://:19092");
}

#[test]
fn a_variable_that_names_no_key_is_ignored() {
    let warnings = |variable| {
        let loaded = sources(&[("KAFKA_NODE_ID", "1"), variable], &[]).load().unwrap();
        assert_eq!(loaded.origins.keys().collect::<Vec<_>>(), ["node.id"]);
        loaded.warnings.join("\n")
    };
    for silent in [
        ("KAFKA_PORT", "tcp://10.0.0.1:9092"),
        ("KAFKA_SERVICE_HOST", "10.0.0.1"),
        ("OTTLA_HEADLESS_SERVICE_PORT_QUIC", "9192"),
        ("OTTLA_PORT_9092_TCP", "tcp://10.0.0.1:9092"),
        ("OTTLA_PORT_9192_UDP_PROTO", "udp"),
        ("OTTLA_BOOTSTRAP", "a:1"),
        ("OTTLA_HTTP", "a:1"),
        ("OTTLA_LOG", "debug"),
        ("PATH", "/bin"),
    ] {
        assert_eq!(warnings(silent), "");
    }
    for (variable, expected) in [
        (("KAFKA_HEAP_OPTS", "-Xmx1G"), "variable KAFKA_HEAP_OPTS: ignored, because Ottla has no"),
        (("KAFKA_OPTS", "-Djava.security.auth.login.config=/a"), "no listener needs"),
        (("CLUSTER_ID", "a"), "generates the cluster id"),
        (("KAFKA_PORT", "9092"), "set the port in listeners"),
        (("KAFKA_INIT_TOPICS", "a:1:1"), "names no key"),
        (("KAFKA_NUM_PARTITONS", "2"), "did you mean KAFKA_NUM_PARTITIONS (num.partitions)?"),
        (("OTTLA_SEED", "a:1"), "did you mean OTTLA_SEEDS (ottla.seeds)?"),
    ] {
        assert!(warnings(variable).contains(expected), "{}", warnings(variable));
    }
}

#[test]
fn no_value_of_kafka_create_topics_stops_the_start() {
    for list in ["\"a:1:1\"", "a:1:1 # orders", "${env:MISSING}"] {
        let load = |name| sources(&[("KAFKA_NODE_ID", "1"), (name, list)], &[]).load();
        let warnings = load("KAFKA_CREATE_TOPICS").unwrap().warnings.join("\n");
        assert!(warnings.contains("KAFKA_CREATE_TOPICS: no topics are created"), "{warnings}");
        assert!(load("OTTLA_CREATE_TOPICS").is_err(), "{list}");
    }
}

#[test]
fn kafka_variables_do_not_change_the_meaning_of_a_toml_file() {
    let file = "node.id = 1\nlog.dirs = '/a'";
    let variables = [
        ("KAFKA_COMPRESSION_TYPE", "none"),
        ("KAFKA_SSL_TRUSTSTORE_LOCATION", "/of/a/client"),
        ("KAFKA_LOG_DIRS", "/b"),
        ("KAFKA_SERVICE_HOST", "10.0.0.1"),
        ("OTTLA_BOOTSTRAP", "a:1"),
    ];
    let loaded = load("a.toml", file, sources(&variables, &[])).unwrap();
    assert_eq!(loaded.config, NodeConfig::from_toml(file).unwrap());
    assert_eq!(loaded.warnings.len(), 3);
    assert!(loaded.warnings[1].starts_with("variable KAFKA_LOG_DIRS: ignored, because only"));

    // An empty file, such as /dev/null, has no format.
    let empty = load("null", "", sources(&[("KAFKA_NODE_ID", "2")], &[])).unwrap();
    assert_eq!(empty.config.node_id.0, 2);
}

#[test]
fn an_unusable_variable_is_rejected() {
    let misspelled = ("KAFKA_LISTENER_NAME_SASL_SSL_SSL_CLIENT_AUTH", "required");
    let error = sources(&[misspelled], &[NODE_ID]).load().unwrap_err().to_string();
    assert!(error.contains("security setting would not apply"), "{error}");

    let mut binary = sources(&[], &[NODE_ID]);
    binary.variables.insert("KAFKA_BROKER_RACK".into(), OsString::from_vec(vec![0xff]));
    assert!(binary.load().unwrap_err().to_string().contains("not valid UTF-8"));
}

#[test]
fn a_password_can_come_from_a_file() {
    const KEY: &str = "ssl.key.password";
    let directory = TempDir::new().unwrap();
    let root = directory.path().to_str().unwrap();
    fs::write(directory.path().join("plain"), "hunter2\r\n").unwrap();
    fs::write(directory.path().join("all"), "a=b\nkey=hunter2\n").unwrap();
    fs::write(directory.path().join("empty"), "\n").unwrap();
    let with = |lines: &str, variables: Pairs<'_>| {
        load("a.properties", format!("node.id=1\n{lines}"), sources(variables, &[]))
    };
    let class = "org.apache.kafka.common.config.provider";
    let declared = format!(
        "config.providers=v\nconfig.providers.v.class={class}.DirectoryConfigProvider\n\
         config.providers.v.param.allowed.paths={root}/plain\n"
    );
    let plain = format!("{root}/plain");
    for loaded in [
        with(&format!("{KEY}.file={plain}"), &[]),
        with(&format!("{KEY}=old"), &[("OTTLA_SSL_KEY_PASSWORD_FILE", plain.as_str())]),
        with("", &[("KAFKA_SSL_KEY_CREDENTIALS", plain.as_str())]),
        with(&format!("{KEY}.file=/missing"), &[("KAFKA_SSL_KEY_PASSWORD", "hunter2")]),
        with(&format!("{KEY}=${{file:{root}/all:key}}"), &[]),
        with(&format!("{KEY}=hunter${{env:DIGIT}}"), &[("DIGIT", "2")]),
        with(&format!("{declared}{KEY}=${{v:{root}:plain}}"), &[]),
    ] {
        assert_eq!(loaded.unwrap().config.settings[KEY], "hunter2");
    }
    let pattern = "config.providers.env.param.allowlist.pattern=A.*\n";
    for (lines, expected) in [
        (format!("{KEY}.file={root}/missing"), "line 2: ssl.key.password: cannot read"),
        (format!("{KEY}.file={root}/empty"), "the file is empty"),
        (format!("{KEY}.file={plain}\n{KEY}=a"), "both directly and with .file"),
        (format!("broker.rack.file={plain}"), "unknown key"),
        (format!("{KEY}=${{file:{root}/all:other}}"), "has no value for"),
        (format!("{KEY}=${{env:UNSET}}"), "has no value for UNSET"),
        (format!("{declared}{KEY}=${{v:{root}:all}}"), "does not allow"),
        (format!("{pattern}{KEY}=${{env:BA}}"), "does not allow BA"),
        ("config.providers=v\nconfig.providers.v.class=a.Vault".to_owned(), "Java classes"),
    ] {
        let error = with(&lines, &[]).unwrap_err();
        assert!(error.contains(expected) && !error.contains("hunter2"), "{lines}: {error}");
    }
}

#[test]
fn the_memory_limit_is_the_lowest_of_the_cgroups_and_the_machine() {
    const GIB: &str = "1073741824\n";
    let limit = |groups: &str, files: Pairs<'_>| {
        let root = TempDir::new().unwrap();
        let write = |path: &str, text: &str| {
            let path = root.path().join(path);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, text).unwrap();
        };
        write("proc/self/cgroup", groups);
        write("proc/meminfo", "MemTotal:        4194304 kB\nMemFree: 1 kB\n");
        for (path, text) in files {
            write(&format!("sys/fs/cgroup/{path}"), text);
        }
        memory::system_limit(root.path())
    };
    let (v1, v1_file) = ("5:cpu:/x\n4:memory:/docker/a\n0::/\n", "memory/memory.limit_in_bytes");
    assert_eq!(limit("0::/\n", &[("memory.max", GIB)]), Some(1 << 30));
    let nested = [("a/b/memory.max", "max\n"), ("a/memory.max", GIB), ("memory.max", "2147483648")];
    assert_eq!(limit("0::/a/b\n", &nested), Some(1 << 30));
    let throttled = [("a/memory.max", "2147483648"), ("a/memory.high", GIB)];
    assert_eq!(limit("0::/a\n", &throttled), Some(1 << 30));
    assert_eq!(limit(v1, &[(v1_file, GIB)]), Some(1 << 30));
    assert_eq!(limit(v1, &[(v1_file, "9223372036854771712\n")]), Some(4 << 30));
    assert_eq!(limit("0::/\n", &[("memory.max", "max\n")]), Some(4 << 30));
    assert_eq!(limit("", &[]), Some(4 << 30));
}

#[test]
fn default_memory_bounds_follow_the_limit() {
    let bounds_mib = |limit_mib: u64, overrides: Pairs<'_>| {
        let mut sources = sources(&[("KAFKA_NODE_ID", "1")], overrides);
        sources.memory_limit = Some(limit_mib << 20);
        let config = sources.load().unwrap().config;
        assert_eq!(crate::config::check_startup(&config), []);
        ["socket.request.max.bytes", "queued.max.request.bytes", "log.cleaner.dedupe.buffer.size"]
            .map(|key| config.layers(&(), &()).find(key).value.unwrap().as_integer().unwrap() >> 20)
    };
    assert_eq!(bounds_mib(8_192, &[]), [100, 256, 128]);
    assert_eq!(bounds_mib(1_024, &[]), [100, 128, 64]);
    assert_eq!(bounds_mib(256, &[]), [100, 100, 16]);
    assert_eq!(bounds_mib(8_192, &[("ottla.memory.limit.bytes", "1GiB")]), [100, 128, 64]);
    assert_eq!(bounds_mib(1, &[]), [100, 100, 8]);
    assert_eq!(bounds_mib(256, &[("socket.request.max.bytes", "10MiB")]), [10, 32, 16]);
    assert_eq!(bounds_mib(256, &[("queued.max.request.bytes", "1GiB")]), [100, 1_024, 16]);
    assert_eq!(bounds_mib(256, &[("queued.max.request.bytes", "-1")]), [100, -1, 16]);
    assert_eq!(bounds_mib(256, &[("queued.max.request.bytes", "50MiB")]), [32, 50, 16]);
    let large = [("message.max.bytes", "30MiB"), ("log.cleaner.threads", "20")];
    assert_eq!(bounds_mib(256, &large), [100, 100, 20]);
}

#[test]
fn a_repeated_toml_key_or_table_is_to_be_removed() {
    for text in ["ssl.key.password = 'a'\nssl.key.password = 'hunter2'", "[ottla]\n[ottla]"] {
        let expected = "line 2: not valid TOML: duplicate key (an earlier line has this key";
        assert_rejected(load("a.toml", text, Sources::default()), expected);
    }
}

#[test]
fn a_key_below_a_toml_table_is_to_be_moved() {
    for (text, expected) in [
        ("[ottla]\nlisteners = 'PLAINTEXT://:1'", "line 2: listeners: is below [ottla]"),
        ("[ottla.http]\n'num.partitions' = 1", "line 2: num.partitions: is below [ottla.http]"),
        ("advertized.listeners = 'a'", "did you mean advertised.listeners?"),
    ] {
        assert_rejected(load("a.toml", text, sources(&[], &[NODE_ID])), expected);
    }
}
