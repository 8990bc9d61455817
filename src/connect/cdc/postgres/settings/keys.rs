//! The connector's config keys, which are Debezium's, and those that it ignores or rejects.

use ottla_connect_api::{ChangedDefault, ConfigDef, Importance, Key, KeyType};
use ottla_connect_database::postgres::{self, SslMode};

use super::placeholder;
use crate::settings::{
    MAX_INTERVAL_MS,
    keys::{self, REMOVE, Unsupported, choice, flag, millis, patterns, require, string},
};

pub(crate) const CHANGED_DEFAULTS: &[ChangedDefault] = &[
    ChangedDefault {
        key: "interval.handling.mode",
        former: "numeric",
        effect: "an interval is a string, which keeps its months",
        changes_schema: true,
    },
    ChangedDefault {
        key: "include.unknown.datatypes",
        former: "false",
        effect: "a column of an unknown type has the bytes of its text",
        changes_schema: false,
    },
];

pub(crate) fn definition() -> ConfigDef {
    let definition = ConfigDef::default()
        .group("Connection", connection_keys())
        .group("Replication", replication_keys())
        .group("Filters", filter_keys())
        .group("Events", keys::events())
        .group("Types", type_keys())
        .tuning(TUNING);
    keys::complete(definition, FORMER, UNSUPPORTED)
}

fn connection_keys() -> Vec<Key> {
    let own = [
        string("database.dbname", "The database to capture.").required(),
        string("database.sslmode", "Whether to use TLS, and what to verify.")
            .choices(SslMode::NAMES)
            .default("prefer")
            .importance(Importance::Medium),
        string("database.sslrootcert", "The file with the certificates of trusted CAs."),
        string("database.sslcert", "The file with the client's certificate."),
        string("database.sslkey", "The file with the client's private key."),
        Key::new("database.sslpassword", KeyType::Password, "The password of the private key."),
        keys::query_timeout(),
    ];
    keys::login("5432", "A user with the REPLICATION attribute.").into_iter().chain(own).collect()
}

fn replication_keys() -> Vec<Key> {
    vec![
        choice(
            "plugin.name",
            &["pgoutput", "decoderbufs"],
            "The logical decoding plugin. The connector uses pgoutput for both.",
        ),
        string("slot.name", "The replication slot. Each connector needs its own.")
            .default("debezium")
            .importance(Importance::Medium)
            .check(|name| {
                let is_allowed = |c| matches!(c, 'a'..='z' | '0'..='9' | '_');
                let is_valid = name.len() <= 63 && name.chars().all(is_allowed);
                require(is_valid, "at most 63 lower-case letters, digits and underscores")
            }),
        flag("slot.failover", "false", "Whether standbys may copy the slot. Needs PostgreSQL 17."),
        string("signal.data.collection", "The schema.table whose rows request snapshots."),
        keys::chunk_size(),
        string("publication.name", "The publication to stream.")
            .default("dbz_publication")
            .importance(Importance::Medium)
            .check(|name| postgres::quote_identifier(name).map(drop).map_err(|e| e.to_string())),
        choice(
            "publication.autocreate.mode",
            &["all_tables", "disabled", "filtered", "no_tables"],
            "How to create a missing publication. 'filtered' also updates an existing one.",
        )
        .importance(Importance::Medium),
        flag(
            "publish.via.partition.root",
            "false",
            "Whether a new publication reports a partition's changes under its root table.",
        ),
        choice(
            "snapshot.mode",
            &["initial", "initial_only", "no_data", "never", "always", "when_needed"],
            "When to read the existing rows. 'never' is the former name of 'no_data'.",
        )
        .importance(Importance::Medium),
        flag(
            "ottla.snapshot.added.tables",
            "false",
            "Whether an existing table gets a snapshot when the include lists gain it.",
        ),
        choice(
            "offset.mismatch.strategy",
            &["no_validation", "trust_offset", "trust_slot", "trust_greater_lsn"],
            "If the slot is ahead of the offset: the first two fail, and the others resume there.",
        ),
        millis("status.update.interval.ms", "10000", "How often an idle slot advances.")
            .range(1..=MAX_INTERVAL_MS),
        keys::batch_size(),
    ]
}

fn filter_keys() -> Vec<Key> {
    vec![
        patterns("schema.include.list", "Regular expressions for the schemas to capture."),
        patterns("schema.exclude.list", "Regular expressions for the schemas to leave out."),
        patterns("table.include.list", "Regular expressions for the schema.table to capture.")
            .importance(Importance::High),
        patterns("table.exclude.list", "Regular expressions for the schema.table to leave out."),
        patterns("column.include.list", "Regular expressions for the schema.table.column to keep."),
        patterns("column.exclude.list", "Regular expressions for the schema.table.column to omit."),
        keys::reviewed_columns(),
        patterns("message.prefix.include.list", "The prefixes of logical messages to capture."),
        patterns("message.prefix.exclude.list", "The prefixes of logical messages to leave out."),
        patterns("snapshot.include.collection.list", "The captured tables that a snapshot reads."),
    ]
}

fn type_keys() -> Vec<Key> {
    vec![
        keys::decimals("The representation of numeric and money."),
        choice(
            "time.precision.mode",
            &[
                "adaptive",
                "adaptive_time_microseconds",
                "connect",
                "isostring",
                "microseconds",
                "nanoseconds",
            ],
            "The representation of date, time and timestamp.",
        ),
        keys::binaries("The representation of bytea."),
        choice("hstore.handling.mode", &["json", "map"], "The representation of hstore."),
        choice("interval.handling.mode", &["string", "numeric"], "The representation of interval."),
        Key::new("money.fraction.digits", KeyType::Short, "The scale of money as a decimal.")
            .default("2")
            .range(0..=18),
        flag("include.unknown.datatypes", "true", "Whether to emit other types as binary text."),
        string("unavailable.value.placeholder", "What stands for an unchanged TOAST value.")
            .default("__debezium_unavailable_value")
            .check(|text| placeholder(text).map(drop)),
        keys::conversion_failures(),
    ]
}

/// The names of Debezium 1, each with the current one.
const FORMER: &[(&str, &str)] = &[
    ("schema.whitelist", "schema.include.list"),
    ("schema.blacklist", "schema.exclude.list"),
    ("toasted.value.placeholder", "unavailable.value.placeholder"),
];

const TUNING: &[&str] = &[
    "snapshot.lock*",
    "schema.refresh.mode",
    "include.schema.changes",
    "table.ignore.builtin",
    "xmin.fetch.interval.ms",
    "lsn.flush.timeout.*",
    // These belong to the MySQL connector, from whose examples they are copied.
    "database.server.id",
    "database.include.list",
    "database.exclude.list",
    "database.whitelist",
    "database.blacklist",
    "database.allowPublicKeyRetrieval",
];

const MASKING: &str = "exclude the column with column.exclude.list, or use the MaskField transform";
const CONFIRMS: &str = "the connector always confirms committed offsets to its slot";

const UNSUPPORTED: &[Unsupported] = &[
    ("column.mask.*", &[], MASKING),
    ("column.truncate.*", &[], MASKING),
    ("*.propagate.source.type", &[], REMOVE),
    ("converters", &[], "use a transform"),
    ("post.processors", &[], "use a transform, or REPLICA IDENTITY FULL for TOAST values"),
    ("snapshot.select.statement.overrides*", &[], "use the Filter transform"),
    ("snapshot.mode.*", &["false"], "use one of the built-in snapshot modes"),
    ("replica.identity.autoset.values", &[], "run ALTER TABLE … REPLICA IDENTITY"),
    ("slot.drop.on.stop", &["false"], "call pg_drop_replication_slot after deleting the connector"),
    ("slot.stream.params", &[], REMOVE),
    ("flush.lsn.source", &["true"], CONFIRMS),
    ("lsn.flush.mode", &["connector", "connector_and_driver"], CONFIRMS),
    (
        "topic.naming.strategy",
        &["io.debezium.schema.SchemaTopicNamingStrategy"],
        "use the RegexRouter transform",
    ),
    (
        "sourceinfo.struct.maker",
        &["io.debezium.connector.postgresql.PostgresSourceInfoStructMaker"],
        REMOVE,
    ),
    ("database.initial.statements", &[], "use ALTER ROLE … SET"),
];
