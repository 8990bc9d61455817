//! The table of the server's keys.

use ottla_service::{
    ConfigDef, Key,
    KeyType::{List, Long, Password, String as Text},
    settings::describe,
};

use super::{ALLOWED_HOSTS, PREVIOUS_KEY, SASL_BOOTSTRAP, SECRET_KEY};
use crate::engine::CONNECT_URL;

const DAY_MS: i64 = 86_400_000;

/// The defaults of queries, which the engine validates. Each is also accepted without its prefix
/// `ksql.streams.`, and a request may override it.
pub(super) const QUERY_KEYS: [(&str, &str); 18] = [
    ("ksql.streams.auto.offset.reset", "Where a query starts in a stream. Default: latest"),
    ("ksql.streams.commit.interval.ms", "The interval between a query's commits."),
    ("ksql.streams.cache.max.bytes.buffering", "A query's cache. With 0, it emits every update."),
    ("ksql.streams.session.timeout.ms", "When a silent server leaves a query's group."),
    ("ksql.streams.replication.factor", "Of a query's internal topics. Default: the broker's"),
    ("ksql.streams.max.task.idle.ms", "How long a join waits for an empty input."),
    ("ksql.persistence.default.format.key", "The default KEY_FORMAT. Default: KAFKA"),
    ("ksql.persistence.default.format.value", "The default VALUE_FORMAT."),
    ("ksql.persistence.wrap.single.values", "The default WRAP_SINGLE_VALUE."),
    ("ksql.output.topic.name.prefix", "The prefix of the topics that are named after a query."),
    ("ksql.query.pull.table.scan.enabled", "Whether a pull query may scan a table. Default: true"),
    ("ottla.sql.adhoc.timeout.ms", "The deadline of an ad-hoc query. Default: 0, for none"),
    ("ottla.sql.match.ksqldb", "Whether results are ksqlDB's where they differ. Default: false"),
    ("ottla.sql.adhoc.sample.all", "Whether all records decide a topic's columns. Default: false"),
    ("ottla.sql.adhoc.skipped.as.error", "Whether unreported skips are an error. Default: false"),
    ("ksql.functions.collect_list.limit", "The values that COLLECT_LIST keeps. Default: all"),
    ("ksql.functions.collect_set.limit", "The values that COLLECT_SET keeps. Default: all"),
    ("ksql.timestamp.throw.on.invalid", "Whether a bad TIMESTAMP fails a query. Default: false"),
];

/// Other names that the engine accepts.
pub(super) const QUERY_ALIASES: [&str; 3] =
    ["statestore.cache.max.bytes", "consumer.auto.offset.reset", "consumer.session.timeout.ms"];

/// The families of keys that other code reads, with their description in the help.
const FAMILIES: [(&str, &str); 5] = [
    (
        "ksql.connect.ssl.keystore.*, ksql.connect.ssl.key.*",
        "The certificate that Connect workers receive for callers who have sent one. Default: that \
         of ssl.*, or of the HTTPS listeners",
    ),
    ("ksql.connect.ssl.truststore.*", "The certificates that Connect workers are verified with."),
    ("sasl.*, ssl.*", "The server's login and TLS settings, as for a Kafka client."),
    ("listeners.https.ssl.*", "The TLS settings of HTTPS listeners. Default: ssl.*"),
    (
        "ksql.schema.registry.basic.auth.*, ksql.schema.registry.bearer.auth.*, \
         ksql.schema.registry.ssl.*",
        "The server's login and TLS settings for the Schema Registry.",
    ),
];

fn count(name: &'static str, default: &'static str, doc: &'static str) -> Key {
    Key::new(name, Long, doc).default(default).range(0..=1_000_000)
}

fn millis(name: &'static str, default: &'static str, least: i64, doc: &'static str) -> Key {
    Key::new(name, Long, doc).default(default).range(least..=DAY_MS)
}

fn bytes(name: &'static str, default: &'static str, doc: &'static str) -> Key {
    Key::new(name, Long, doc).default(default).range(1 << 20..=1 << 44)
}

/// The service ID is part of the names of topics and of a directory.
fn check_service_id(id: &str) -> Result<(), String> {
    let is_legal = |byte: u8| byte.is_ascii_alphanumeric() || b"._-".contains(&byte);
    match id.len() <= 64 && id.bytes().all(is_legal) && !id.starts_with('.') {
        true => Ok(()),
        false => Err("Use at most 64 letters, digits, '.', '_' and '-', and no leading '.'".into()),
    }
}

fn cluster() -> Vec<Key> {
    let replicas = "Of the command topic and the processing log. Default: one per broker up to 3 \
                    for the command topic, and the broker's for the log";
    let state = "The directory of local state. Default: one in the temporary directory";
    vec![
        Key::new("bootstrap.servers", List, "The brokers, as HOST:PORT.").default("127.0.0.1:9092"),
        Key::new("security.protocol", Text, "The protocol of the brokers' listener.")
            .default("PLAINTEXT")
            .choices(&["PLAINTEXT", "SSL", "SASL_PLAINTEXT", "SASL_SSL"]),
        Key::new(
            "ksql.service.id",
            Text,
            "The servers with one ID share a catalog and its queries.",
        )
        .default("default_")
        .check(check_service_id),
        Key::new(
            "ksql.schema.registry.url",
            List,
            "The Schema Registry, for AVRO, PROTOBUF and JSON_SR.",
        ),
        Key::new(CONNECT_URL, List, "The Connect workers that connector statements call."),
        Key::new("ksql.internal.topic.replicas", Long, replicas).range(1..=32_767),
        Key::new("ksql.streams.state.dir", Text, state),
    ]
}

fn rest() -> Vec<Key> {
    let hosts = "Further host names under which an unsecured REST API is served; * allows all.";
    let stall = "How long a client may leave results unread before it is disconnected.";
    vec![
        Key::new("listeners", List, "The REST API's addresses, as http[s]://HOST:PORT.")
            .default("http://127.0.0.1:8088"),
        Key::new(ALLOWED_HOSTS, List, hosts),
        Key::new(
            "ksql.idle.connection.timeout.seconds",
            Long,
            "When a connection without a request is closed.",
        )
        .default("86400")
        .range(1..=31_536_000),
        millis("ottla.sql.rest.stall.timeout.ms", "600000", 100, stall),
    ]
}

fn limits() -> Vec<Key> {
    let push = "A server's push queries, PRINT and ASSERT statements, and insert streams.";
    let uncommitted = "The uncommitted state of a query at which it commits early.";
    vec![
        count("ksql.query.persistent.active.limit", "100", "The service's persistent queries."),
        count("ksql.max.push.queries", "100", push),
        count(
            "ksql.query.pull.max.concurrent.requests",
            "1000",
            "A server's running pull queries.",
        ),
        count("ottla.sql.adhoc.max.queries", "4", "A server's running ad-hoc queries."),
        bytes("ottla.sql.adhoc.memory.bytes", "268435456", "The data that one ad-hoc query holds."),
        bytes("ottla.sql.state.cache.bytes", "33554432", "RocksDB's block cache, for all queries."),
        bytes(
            "ottla.sql.state.write.buffer.bytes",
            "33554432",
            "RocksDB's write buffers, for all queries.",
        ),
        bytes("ottla.sql.state.uncommitted.bytes", "8388608", uncommitted),
        Key::new(
            "ottla.sql.threads",
            Long,
            "The threads that process records. Default: one per core",
        )
        .range(1..=1024),
    ]
}

fn security() -> Vec<Key> {
    let key = "Signs the command topic. The same on all servers; required on a secured cluster.";
    let sasl = "A SASL listener for callers and their queries. Default: bootstrap.servers";
    let interval = "How often logins and the rights of running queries are checked.";
    let lifetime = "The lifetime of a user's delegation token, which is replaced halfway.";
    vec![
        Key::new(SECRET_KEY, Password, key),
        Key::new("ottla.sql.secret.key.file", Text, "A file that holds that key."),
        Key::new(PREVIOUS_KEY, Password, "A key that only verifies."),
        Key::new("ottla.sql.secret.previous.key.file", Text, "A file that holds that key."),
        Key::new(SASL_BOOTSTRAP, List, sasl),
        millis("ottla.sql.authorization.interval.ms", "5000", 100, interval),
        millis("ottla.sql.token.lifetime.ms", "3600000", 2000, lifetime),
    ]
}

pub(super) fn definition() -> ConfigDef {
    let logins = "on a secured cluster, the REST API authenticates its callers against the cluster";
    let prefix = "remove the prefix ksql.streams.";
    let short = QUERY_KEYS.map(|(name, _)| name.trim_start_matches("ksql.streams."));
    ConfigDef::default()
        .group("Cluster", cluster())
        .group("REST API", rest())
        .group("Query", QUERY_KEYS.map(|(name, doc)| Key::new(name, Text, doc)))
        .group("Limit", limits())
        .group("Security", security())
        .open(&short)
        .open(&[
            "*statestore.cache.max.bytes",
            "*consumer.auto.offset.reset",
            "*consumer.session.timeout.ms",
        ])
        .open(&["sasl.*", "ssl.*", "listeners.https.*", "ksql.schema.registry.*"])
        .open(&[
            "ksql.connect.ssl.truststore.*",
            "ksql.connect.ssl.keystore.*",
            "ksql.connect.ssl.key.*",
        ])
        .tuning(&["*num.stream.threads", "*processing.guarantee", "*num.standby.replicas"])
        .tuning(&["ksql.logging.processing.*", "ksql.heartbeat.*", "ksql.lag.reporting.*"])
        .tuning(&["ksql.advertised.listener", "ksql.internal.listener", "confluent.support.*"])
        .unsupported("authentication.method", &["NONE"], logins)
        .unsupported("ksql.authentication.plugin.class", &[], logins)
        .unsupported("ksql.security.extension.class", &[], logins)
        .unsupported("*ssl.client.authentication", &["NONE"], "use listeners.https.ssl.client.auth")
        .unsupported("ksql.streams.security.*", &[], prefix)
        .unsupported("ksql.streams.sasl.*", &[], prefix)
        .unsupported("ksql.streams.ssl.*", &[], prefix)
        .unsupported("access.control.allow.origin", &[], "the REST API rejects cross-site requests")
        .unsupported("ksql.queries.file", &[], "send the file's statements with `ottla sql`")
        .unsupported("ksql.extension.dir", &[], "the server loads no user-defined functions")
        .unsupported("config.providers", &[], "pass secrets in OTTLA_SQL_* variables")
}

/// The keys with their defaults, for `--help`.
#[must_use]
pub fn help() -> String {
    describe(&definition(), &FAMILIES)
}
