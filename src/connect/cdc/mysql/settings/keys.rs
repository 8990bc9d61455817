//! The connector's config keys, which are Debezium's, and those that it ignores or rejects.

use ottla_connect_api::{ConfigDef, Importance, Key, KeyType};
use ottla_connect_database::mysql::SSL_MODES;

use super::OVERRIDES;
use crate::{
    mysql::types,
    settings::{
        MAX_INTERVAL_MS,
        keys::{self, REMOVE, Unsupported, choice, flag, millis, patterns, string},
    },
};

pub(in crate::mysql) fn definition(is_mariadb: bool) -> ConfigDef {
    let definition = ConfigDef::default()
        .group("Connection", connection_keys(is_mariadb))
        .group("Binlog", binlog_keys())
        .group("Snapshots", snapshot_keys())
        .group("Filters", filter_keys())
        .group("Events", keys::events())
        .group("Events", event_keys())
        .group("Types", type_keys())
        .open(&["column.mask.*", "column.truncate.*", "snapshot.select.statement.overrides.*"])
        .tuning(TUNING);
    keys::complete(types::define(definition), FORMER, UNSUPPORTED)
}

fn connection_keys(is_mariadb: bool) -> Vec<Key> {
    let password = |name, doc| Key::new(name, KeyType::Password, doc);
    let own = [
        string("database.ssl.mode", "Whether to use TLS, and what to verify.")
            .choices(SSL_MODES)
            .default(if is_mariadb { "disable" } else { "preferred" })
            .importance(Importance::Medium),
        string("database.ssl.truststore", "The file with the certificates of trusted CAs."),
        password("database.ssl.truststore.password", "The password of the trust store."),
        string("database.ssl.keystore", "The file with the client's key and certificate."),
        password("database.ssl.keystore.password", "The password of the key store."),
        flag(
            "database.allowPublicKeyRetrieval",
            "true",
            "Whether a login without TLS may request the server's public key.",
        ),
        string("database.initial.statements", "SQL for each new session. ;; is a semicolon."),
        millis("connect.timeout.ms", "30000", "The longest wait for a connection.")
            .range(1..=MAX_INTERVAL_MS),
        keys::query_timeout(),
    ];
    let user = "A user with SELECT, RELOAD, LOCK TABLES, REPLICATION SLAVE and REPLICATION CLIENT.";
    keys::login("3306", user).into_iter().chain(own).collect()
}

fn binlog_keys() -> Vec<Key> {
    vec![
        Key::new("database.server.id", KeyType::Long, "A replica ID of its own. Default: random")
            .range(1..=u32::MAX.into())
            .importance(Importance::Medium),
        patterns("gtid.source.includes", "The source UUIDs, or MariaDB's domains, to follow."),
        patterns("gtid.source.excludes", "The source UUIDs, or MariaDB's domains, to leave out."),
        flag("gtid.source.filter.dml.events", "true", "Whether other sources' rows are omitted."),
        flag("gtid.ignore.on.recovery", "false", "Whether to resume by file despite GTIDs."),
        keys::batch_size(),
    ]
}

fn snapshot_keys() -> Vec<Key> {
    const MODES: &[&str] = &[
        "initial",
        "initial_only",
        "no_data",
        "always",
        "when_needed",
        "recovery",
        "never",
        "schema_only",
        "schema_only_recovery",
    ];
    const LOCKS: &[&str] = &[
        "minimal",
        "extended",
        "none",
        "minimal_percona",
        "minimal_percona_no_table_locks",
        "minimal_at_least_once",
    ];
    vec![
        choice("snapshot.mode", MODES, "When to read the existing rows.")
            .importance(Importance::Medium),
        choice("snapshot.locking.mode", LOCKS, "How long a snapshot blocks writes."),
        millis(
            "snapshot.lock.timeout.ms",
            "1000",
            "How long the wait for a lock may block writes.",
        ),
        patterns("snapshot.include.collection.list", "The captured tables that a snapshot reads."),
        Key::new(
            OVERRIDES,
            KeyType::List,
            "The database.table whose SELECT is in <this key>.<table>.",
        ),
        string("signal.data.collection", "The database.table whose rows request snapshots."),
        keys::chunk_size(),
    ]
}

fn filter_keys() -> Vec<Key> {
    vec![
        patterns("database.include.list", "Regular expressions for the databases to capture.")
            .importance(Importance::High),
        patterns("database.exclude.list", "Regular expressions for the databases to leave out."),
        patterns("table.include.list", "Regular expressions for the database.table to capture.")
            .importance(Importance::High),
        patterns("table.exclude.list", "Regular expressions for the database.table to leave out."),
        patterns("column.include.list", "Regular expressions for the db.table.column to keep."),
        patterns("column.exclude.list", "Regular expressions for the db.table.column to omit."),
        keys::reviewed_columns(),
        flag("table.ignore.builtin", "true", "Whether to leave out the server's own databases."),
    ]
}

fn event_keys() -> Vec<Key> {
    vec![
        flag("include.schema.changes", "true", "Whether to emit DDL to the topic <topic.prefix>."),
        flag(
            "schema.history.internal.store.only.captured.tables.ddl",
            "false",
            "Whether to emit only the DDL of captured tables.",
        ),
        flag(
            "schema.history.internal.store.only.captured.databases.ddl",
            "false",
            "Whether to emit only the DDL of captured databases.",
        ),
        flag("include.query", "false", "Whether source.query has the statement of each change."),
    ]
}

fn type_keys() -> Vec<Key> {
    const TIMES: &[&str] = &[
        "adaptive_time_microseconds",
        "connect",
        "isostring",
        "microseconds",
        "nanoseconds",
        "adaptive",
    ];
    vec![
        keys::decimals("The representation of DECIMAL."),
        choice("time.precision.mode", TIMES, "The representation of DATE, TIME and DATETIME."),
        keys::binaries("The representation of BINARY, VARBINARY and BLOB."),
        flag("include.unknown.datatypes", "false", "Whether to emit unknown types as bytes."),
        keys::conversion_failures(),
    ]
}

const FORMER: &[(&str, &str)] = &[
    ("database.whitelist", "database.include.list"),
    ("database.blacklist", "database.exclude.list"),
    (
        "database.history.store.only.captured.tables.ddl",
        "schema.history.internal.store.only.captured.tables.ddl",
    ),
];

const TUNING: &[&str] = &[
    "binlog.buffer.size",
    "binlog.net.*",
    "connect.keep.alive*",
    "use.nongraceful.disconnect",
    "min.row.count.to.stream.results",
    "database.server.id.offset",
    "gtid.new.channel.position",
    "snapshot.new.tables",
    "event.deserialization.failure.handling.mode",
    "inconsistent.schema.handling.mode",
    "resolve.create.table.like.schema",
    "ddl.parser.*",
    "unavailable.value.placeholder",
    "memory.management.*",
    "connector.adapter",
    "database.protocol",
    "database.jdbc.driver",
    "database.autoReconnect",
    "database.characterEncoding",
    "database.useUnicode",
    "database.zeroDateTimeBehavior",
    "driver.connectionTimeZone",
    // These belong to the PostgreSQL connector, from whose examples they are copied.
    "database.dbname",
    "schema.include.list",
    "schema.exclude.list",
    "schema.whitelist",
    "plugin.name",
];

const UNSUPPORTED: &[Unsupported] = &[
    ("post.processors", &[], "use a transform"),
    ("snapshot.mode.*", &["false"], "use one of the built-in snapshot modes"),
    ("snapshot.locking.mode.*", &[], "use one of the built-in locking modes"),
    (
        "topic.naming.strategy",
        &[
            "io.debezium.schema.DefaultTopicNamingStrategy",
            "io.debezium.schema.SchemaTopicNamingStrategy",
        ],
        "use the RegexRouter transform",
    ),
    (
        "sourceinfo.struct.maker",
        &[
            "io.debezium.connector.mysql.MySqlSourceInfoStructMaker",
            "io.debezium.connector.mariadb.MariaDbSourceInfoStructMaker",
        ],
        REMOVE,
    ),
    ("database.include", &[], "use database.include.list"),
    ("database.exclude", &[], "use database.exclude.list"),
    ("database.tinyInt1isBit", &["false"], "use TinyIntOneToBooleanConverter"),
    ("database.useSSL", &["false"], "set database.ssl.mode"),
    ("database.sslmode", &["disable", "prefer"], "set database.ssl.mode"),
    ("driver.allowPublicKeyRetrieval", &["true"], "set database.allowPublicKeyRetrieval"),
];
