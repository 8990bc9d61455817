//! Debezium's keys that both connectors have, and those that both ignore or reject.

use ottla_connect_api::{ChangedDefault, ConfigDef, Importance, Key, KeyType, RawConfig};

use super::{MAX_INTERVAL_MS, PREFIX_VARIABLE};
use crate::{
    names::{self, Adjustment, Patterns},
    pins::REVIEWED_KEY,
};

/// A pattern with its harmless values and the advice.
pub(crate) type Unsupported = (&'static str, &'static [&'static str], &'static str);

pub(crate) fn require(is_valid: bool, expected: &str) -> Result<(), String> {
    if is_valid { Ok(()) } else { Err(format!("expected {expected}")) }
}

pub(crate) const fn string(name: &'static str, doc: &'static str) -> Key {
    Key::new(name, KeyType::String, doc)
}

pub(crate) const fn flag(name: &'static str, default: &'static str, doc: &'static str) -> Key {
    Key::new(name, KeyType::Boolean, doc).default(default)
}

/// The first choice is the default.
pub(crate) const fn choice(
    name: &'static str,
    choices: &'static [&'static str],
    doc: &'static str,
) -> Key {
    string(name, doc).choices(choices).default(choices[0])
}

pub(crate) const fn millis(name: &'static str, default: &'static str, doc: &'static str) -> Key {
    Key::new(name, KeyType::Int, doc).default(default).range(0..=MAX_INTERVAL_MS)
}

pub(crate) fn patterns(name: &'static str, doc: &'static str) -> Key {
    Key::new(name, KeyType::List, doc).check(|list| Patterns::parse(list).map(drop))
}

fn topic_part(name: &'static str, doc: &'static str) -> Key {
    string(name, doc).check(check_topic)
}

fn check_topic(text: &str) -> Result<(), String> {
    require(text.chars().all(names::is_topic_char), "only letters, digits, '.', '_' and '-'")
}

/// Adds a connector's own rules, and then the shared ones.
pub(crate) fn complete(
    definition: ConfigDef,
    former: &[(&'static str, &'static str)],
    unsupported: &[Unsupported],
) -> ConfigDef {
    let definition = definition
        .group("Debezium 1", retired_keys())
        .deprecated("truncate.handling.mode", "use skipped.operations, which overrides it")
        .deprecated("sanitize.field.names", "use field.name.adjustment.mode, which overrides it")
        .deprecated("transaction.topic", "use topic.transaction, which overrides it")
        .open(&["ottla.resync.*"])
        .tuning(TUNING);
    let definition = former
        .iter()
        .chain(FORMER)
        .fold(definition, |all, (former, name)| all.former(former, name));
    unsupported.iter().chain(UNSUPPORTED).fold(definition, |all, (pattern, harmless, advice)| {
        all.unsupported(pattern, harmless, advice)
    })
}

/// A connector's `own` changed defaults, and the shared ones that matter for `config`.
pub(crate) fn changed_defaults(config: &RawConfig, own: &[ChangedDefault]) -> Vec<ChangedDefault> {
    let failures = ChangedDefault {
        key: "event.converting.failure.handling.mode",
        former: "warn",
        effect: "a value that does not convert makes a bad record",
        changes_schema: false,
    };
    // A truncate's record has no key, which a compacted topic rejects.
    let truncates = ChangedDefault {
        key: "skipped.operations",
        former: "t",
        effect: "TRUNCATE is delivered",
        changes_schema: true,
    };
    let value = |key| config.get(key).map_or("", |value| value.trim());
    let has_truncates = value("truncate.handling.mode").is_empty()
        && !value("snapshot.mode").eq_ignore_ascii_case("initial_only");
    own.iter().copied().chain([failures]).chain(has_truncates.then_some(truncates)).collect()
}

/// `port` is the default, and `user` describes that key.
pub(crate) fn login(port: &'static str, user: &'static str) -> Vec<Key> {
    vec![
        topic_part(
            "topic.prefix",
            "The first part of topic names. It also identifies the offsets.",
        )
        .required(),
        string("database.hostname", "The server's host name or address.").required(),
        Key::new("database.port", KeyType::Int, "The server's port.")
            .default(port)
            .range(1..=65_535)
            .importance(Importance::High),
        string("database.user", user).required(),
        Key::new("database.password", KeyType::Password, "The user's password.")
            .importance(Importance::High),
    ]
}

pub(crate) const fn query_timeout() -> Key {
    millis("database.query.timeout.ms", "600000", "The longest wait for a query. 0 is none.")
}

pub(crate) fn reviewed_columns() -> Key {
    patterns(REVIEWED_KEY, "Deprecated. Use 'ottla connect review'.")
}

pub(crate) const fn chunk_size() -> Key {
    Key::new("incremental.snapshot.chunk.size", KeyType::Int, "The most rows in one query.")
        .default("1024")
        .range(1..=1_000_000)
}

pub(crate) const fn batch_size() -> Key {
    Key::new("max.batch.size", KeyType::Int, "The number of records that ends a batch.")
        .default("2048")
        .range(1..=1_000_000)
}

pub(crate) const fn decimals(doc: &'static str) -> Key {
    choice("decimal.handling.mode", &["precise", "double", "string"], doc)
}

pub(crate) const fn binaries(doc: &'static str) -> Key {
    choice("binary.handling.mode", &["bytes", "base64", "base64-url-safe", "hex"], doc)
}

pub(crate) const fn conversion_failures() -> Key {
    choice(
        "event.converting.failure.handling.mode",
        &["fail", "warn", "skip"],
        "Whether a value that does not convert makes a bad record, or becomes null.",
    )
}

pub(crate) fn events() -> Vec<Key> {
    const ADJUSTMENTS: &[&str] = Adjustment::NAMES;
    vec![
        string("message.key.columns", "Key columns, as schema.table:column,column;…")
            .check(|list| Patterns::parse_key_columns(list).map(drop)),
        flag("tombstones.on.delete", "true", "Whether a tombstone follows each delete."),
        Key::new("skipped.operations", KeyType::List, "Operations to omit: c, u, d, t or none.")
            .default("none")
            .check(|list| {
                let is_known = |item: &str| ["c", "u", "d", "t", "none"].contains(&item.trim());
                require(list.split(',').all(is_known), "a list of c, u, d and t, or none")
            }),
        flag(
            "ottla.exact.copy",
            "false",
            "Whether a snapshot replaces a table's copies after a gap. On PostgreSQL, a header also \
             carries each value that its field cannot represent.",
        ),
        flag(
            "skip.messages.without.change",
            "false",
            "Whether to omit updates that change no captured column. PostgreSQL needs REPLICA \
             IDENTITY FULL.",
        ),
        flag("provide.transaction.metadata", "false", "Whether to emit BEGIN and END records."),
        flag("extended.headers.enabled", "true", "Whether to add __debezium.context headers."),
        millis("heartbeat.interval.ms", "0", "How often to emit a heartbeat record. 0 is never."),
        string("heartbeat.action.query", "A statement to run with each heartbeat."),
        topic_part("topic.delimiter", "Separates the parts of topic names.").default("."),
        topic_part("topic.transaction", "Ends the transaction topic's name.")
            .default("transaction"),
        topic_part("topic.heartbeat.prefix", "Starts the heartbeat topic's name.")
            .default("__debezium-heartbeat"),
        topic_part("topic.heartbeat.name", "The heartbeat topic's whole name."),
        choice("schema.name.adjustment.mode", ADJUSTMENTS, "How to adapt schema names to Avro."),
        choice("field.name.adjustment.mode", ADJUSTMENTS, "How to adapt field names to Avro."),
    ]
}

/// Keys whose successors have other values. Debezium now ignores them.
fn retired_keys() -> Vec<Key> {
    vec![
        string("truncate.handling.mode", "'skip' stands for skipped.operations=t.")
            .choices(&["skip", "include"]),
        Key::new("sanitize.field.names", KeyType::Boolean, "Whether to adapt field names to Avro."),
        string("transaction.topic", "The transaction topic's whole name.").check(|name| {
            let name = name.replace(PREFIX_VARIABLE, "p");
            check_topic(&name)?;
            let is_valid = name.len() <= names::MAX_TOPIC_CHARS && name != "." && name != "..";
            require(is_valid, "at most 249 characters, and neither '.' nor '..'")
        }),
    ]
}

/// The names of Debezium 1, each with the current one.
const FORMER: &[(&str, &str)] = &[
    ("database.server.name", "topic.prefix"),
    ("table.whitelist", "table.include.list"),
    ("table.blacklist", "table.exclude.list"),
    ("column.whitelist", "column.include.list"),
    ("column.blacklist", "column.exclude.list"),
    ("heartbeat.topics.prefix", "topic.heartbeat.prefix"),
];

const TUNING: &[&str] = &[
    "max.queue.*",
    "queue.provider.type",
    "poll.*",
    "*.fetch.size",
    "*.delay.ms",
    "*.max.retries",
    "retriable.restart.connector.wait.ms",
    "snapshot.max.threads*",
    "legacy.snapshot.max.threads",
    "snapshot.isolation.mode",
    "snapshot.tables.order.by.row.count",
    "incremental.snapshot.*",
    "signal.poll.interval.ms",
    "signal.emit.*",
    "read.only",
    "schema.history.internal*",
    "database.history*",
    "topic.cache.size",
    "connection.validation.timeout.ms",
    "executor.shutdown.timeout.ms",
    "event.processing.failure.handling.mode",
    "database.tcpKeepAlive",
    "database.connectTimeout",
    "database.socketTimeout",
    "database.connectionTimeZone",
    "database.serverTimezone",
    "custom.metric.tags",
    "statistics.metrics.enabled",
    "openlineage.*",
    // Configs have it beside a different topic.prefix.
    "database.server.name",
];

const SIGNALS: &str = "insert signals into the table that signal.data.collection names";
pub(crate) const REMOVE: &str = "remove the key";

const UNSUPPORTED: &[Unsupported] = &[
    ("include.schema.comments", &["false"], REMOVE),
    ("signal.enabled.channels", &["source"], SIGNALS),
    ("signal.*", &[], SIGNALS),
    ("notification.*", &[], "read the connector's status instead"),
    ("snapshot.query.mode*", &["select_all"], REMOVE),
    (
        "transaction.metadata.factory",
        &["io.debezium.pipeline.txmetadata.DefaultTransactionMetadataFactory"],
        REMOVE,
    ),
    ("guardrail.collections.max", &["0"], "use table.include.list"),
    ("database.*", &[], "there is no JDBC driver to pass it to"),
    ("driver.*", &[], "there is no JDBC driver to pass it to"),
];
