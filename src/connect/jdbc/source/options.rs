//! The source's config keys.

use std::time::Duration;

use jiff::tz::TimeZone;
use ottla_connect_api::{
    Config, ConfigDef, Error, Importance, Key, KeyType, Lossy, LossyModes, Problem, Result,
    Sandbox, is_retained,
};
use ottla_connect_database::transport::ConnectFailure;
use ottla_core::base::java_regex;
use regex::Regex;

use super::columns::Decoder;
use crate::{
    connection::{self, Database},
    session::Session,
    time,
};

/// The key of a task's config that lists its tables, as JSON.
pub(super) const TASK_TABLES: &str = "task.tables";
pub(super) const GRANULARITY: &str = "timestamp.granularity";
const USER: &str = "connection.user";

/// The values of `table.types`, with their `pg_class.relkind`.
const TABLE_TYPES: [(&str, &str); 5] = [
    ("TABLE", "r"),
    ("PARTITIONED TABLE", "p"),
    ("VIEW", "v"),
    ("MATERIALIZED VIEW", "m"),
    ("FOREIGN TABLE", "f"),
];

pub(super) fn definition() -> ConfigDef {
    use KeyType::{Boolean, Int, List, Long, String};
    let tables = [
        Key::new("table.whitelist", List, "Tables to read, as table or schema.table.")
            .importance(Importance::High),
        Key::new("table.blacklist", List, "Tables to omit, as table or schema.table."),
        Key::new("table.include.list", List, "Regular expressions for the schema.table to read."),
        Key::new("table.exclude.list", List, "Regular expressions for the schema.table to omit."),
        Key::new("schema.pattern", String, "A LIKE pattern for the schemas to read."),
        Key::new("catalog.pattern", String, "A LIKE pattern for the databases to read."),
        Key::new("table.types", List, "The kinds of relation to read.").default("TABLE"),
        Key::new("query", String, "A SELECT statement to read instead of tables."),
        Key::new("topic.prefix", String, "Precedes each table's name; with query, the topic.")
            .importance(Importance::High),
    ];
    let mode = [
        Key::new("mode", String, "How to find new rows.").required().choices(&[
            "bulk",
            "incrementing",
            "timestamp",
            "timestamp+incrementing",
        ]),
        Key::new("incrementing.column.name", String, "A unique, increasing integer column.")
            .importance(Importance::Medium),
        Key::new("timestamp.column.name", List, "Columns whose first non-null is the change time.")
            .importance(Importance::Medium),
        Key::new("incrementing.column.mapping", List, "Columns by table, as regex:column."),
        Key::new("timestamp.columns.mapping", List, "Columns by table, as regex:[first|second]."),
        Key::new("timestamp.initial", Long, "Epoch milliseconds to start after; -1 is now.")
            .range(-1..=253_402_300_799_999),
        Key::new("timestamp.delay.interval.ms", Long, "How old a row must be before it is read.")
            .default("0")
            .range(0..=i32::MAX as i64),
        Key::new("validate.non.null", Boolean, "Whether the mode's columns must be NOT NULL.")
            .default("true"),
        Key::new("poll.interval.ms", Int, "The pause between two queries of a table.")
            .default("5000")
            .range(1..=i64::MAX),
        Key::new("batch.max.rows", Int, "The most rows in one batch.")
            .default("100")
            .range(1..=i64::MAX),
    ];
    let types = [
        Key::new("numeric.mapping", String, "Which NUMERIC columns become integers or doubles.")
            .default("none")
            .choices(&["none", "precision_only", "best_fit", "best_fit_eager_double"]),
        Key::new(GRANULARITY, String, "The representation of timestamps.")
            .default("adaptive")
            .choices(&["adaptive", "connect_logical", "micros_long", "nanos_long"]),
        Key::new("db.timezone", String, "The zone of timestamps without a time zone.")
            .default("UTC")
            .check(time::check_zone),
    ];
    connection::definition(USER)
        .group("Tables", tables)
        .group("Mode", mode)
        .group("Types", types)
        .open(&[TASK_TABLES])
        .tuning(&[
            "query.retry.attempts",
            "quote.sql.identifiers",
            "table.monitoring.startup.polling.limit.ms",
            "table.poll.interval.ms",
            // One statement reads one snapshot at every level.
            "transaction.isolation.mode",
        ])
        .unsupported("query.suffix", &[], "a LIMIT can lose rows; use query and batch.max.rows")
        .unsupported("query.masked", &[], "use query, which may refer to a config provider")
        .unsupported("numeric.precision.mapping", &["false"], "use numeric.mapping=precision_only")
        .unsupported("date.calendar.system", &["PROLEPTIC_GREGORIAN"], "remove it")
}

pub(super) struct Options {
    pub(super) config: Config,
    pub(super) database: Database,
    /// Without a final semicolon.
    pub(super) query: Option<String>,
    pub(super) uses_timestamp: bool,
    pub(super) uses_incrementing: bool,
    pub(super) includes: Vec<Regex>,
    pub(super) excludes: Vec<Regex>,
    pub(super) relation_kinds: Vec<&'static str>,
    pub(super) timestamp_mapping: Mapping,
    pub(super) incrementing_mapping: Mapping,
    pub(super) zone: TimeZone,
    pub(super) poll_interval: Duration,
    lossy: LossyModes,
}

/// Column names, by a pattern for tables.
pub(super) type Mapping = Vec<(Regex, Vec<String>)>;

impl Options {
    pub(super) fn new(config: &Config) -> Result<Self, Problem> {
        let has = |key| config.get(key).is_some();
        let conflicts = [
            ("table.whitelist", "table.blacklist"),
            ("table.include.list", "table.whitelist"),
            ("query", "table.whitelist"),
            ("query", "table.blacklist"),
            ("query", "table.include.list"),
            ("query", "table.exclude.list"),
        ];
        if let Some((one, other)) = conflicts.into_iter().find(|(a, b)| has(a) && has(b)) {
            return Err(Problem::new(one, format!("set either {one} or {other}, not both")));
        }
        if has("query") && !has("topic.prefix") {
            return Err(Problem::new("topic.prefix", "set topic.prefix to the query's topic"));
        }
        let mode = config.choice("mode");
        let uses_timestamp = mode.starts_with("timestamp");
        if uses_timestamp && !has("timestamp.column.name") && !has("timestamp.columns.mapping") {
            let message = format!("mode {mode} needs timestamp.column.name");
            return Err(Problem::new("timestamp.column.name", message));
        }
        let patterns = |key| -> Result<Vec<_>, _> {
            config.list(key).into_iter().map(|text| pattern(key, text)).collect()
        };
        let kinds = config.list("table.types").into_iter().map(relation_kind);
        Ok(Self {
            config: config.clone(),
            database: Database::new(config, USER)?,
            query: config.get("query").map(|query| query.trim_end_matches(';').to_owned()),
            uses_timestamp,
            uses_incrementing: mode.ends_with("incrementing"),
            includes: patterns("table.include.list")?,
            excludes: patterns("table.exclude.list")?,
            relation_kinds: kinds.collect::<Result<_, _>>()?,
            timestamp_mapping: mapping(config, "timestamp.columns.mapping")?,
            incrementing_mapping: mapping(config, "incrementing.column.mapping")?,
            zone: time::zone(config.text("db.timezone")),
            poll_interval: config.millis("poll.interval.ms"),
            lossy: LossyModes::new(config.raw()),
        })
    }

    /// Whether the config names a loss in a column of this type, by any of its keys.
    pub(super) fn allows(&self, loss: Lossy, decoder: Decoder) -> bool {
        let mysql = match &self.database {
            Database::MySql(database) => Some(database),
            Database::Postgres { .. } => None,
        };
        let is_set = |key: &str| !is_retained(self.config.raw(), key);
        match (loss, decoder) {
            // Another number does not fit a boolean at all.
            (_, Decoder::Boolean) => mysql.is_some_and(|it| it.reads_booleans == Some(true)),
            _ if self.lossy.allows(loss) => true,
            (Lossy::ReplaceWithNull, _) => {
                decoder.has_date() && mysql.is_some_and(|it| it.reads_zero_dates_as_null)
            }
            (Lossy::TruncateTimes, _) => {
                self.config.choice(GRANULARITY) == "connect_logical" && is_set(GRANULARITY)
            }
            (Lossy::RoundNumbers, _) => {
                self.config.choice("numeric.mapping") == "best_fit_eager_double"
            }
            _ => false,
        }
    }

    /// Returns the error of a bad record, unless the config [allows](Self::allows) the loss.
    pub(super) fn require(&self, loss: Lossy, decoder: Decoder, cause: &str) -> Result<()> {
        match decoder {
            _ if self.allows(loss, decoder) => Ok(()),
            Decoder::Boolean => Err(Error::data(cause)),
            _ => self.lossy.require(loss, cause),
        }
    }

    /// Opens a read-only session, in which PostgreSQL compares timestamps in `db.timezone`.
    pub(super) async fn connect(&self, sandbox: &Sandbox) -> Result<Session, ConnectFailure> {
        let settings = [
            ("default_transaction_read_only", "on"),
            ("TimeZone", self.zone.iana_name().unwrap_or("UTC")),
            // Every cursor is read to its end, so the plan should not favor the first rows.
            ("cursor_tuple_fraction", "1"),
        ];
        let session = self.database.connect(sandbox, &settings).await?;
        if matches!(session, Session::MySql(_)) {
            let configure = async {
                session
                    .execute("SET SESSION TRANSACTION ISOLATION LEVEL READ COMMITTED, READ ONLY")
                    .await?;
                // Only the search for writers waits for row locks.
                Ok(session.execute("SET innodb_lock_wait_timeout = 1").await?)
            };
            connection::within(connection::CATALOG_TIMEOUT, configure).await?;
        }
        Ok(session)
    }
}

fn relation_kind(name: &str) -> Result<&'static str, Problem> {
    let known = TABLE_TYPES.iter().find(|(known, _)| known.eq_ignore_ascii_case(name));
    known.map(|(_, kind)| *kind).ok_or_else(|| {
        let all = TABLE_TYPES.map(|(name, _)| name).join(", ");
        Problem::new("table.types", format!("the table type {name} is not one of: {all}"))
    })
}

fn pattern(key: &str, text: &str) -> Result<Regex, Problem> {
    java_regex::log_warning(key, text);
    java_regex::whole(text)
        .map_err(|error| Problem::new(key, format!("{key} has an invalid expression: {error}")))
}

fn mapping(config: &Config, key: &str) -> Result<Mapping, Problem> {
    let parse = |entry: &str| {
        let (tables, columns) = (entry.rsplit_once(':'))
            .ok_or_else(|| Problem::new(key, format!("each entry of {key} is regex:columns")))?;
        let columns = columns.trim().trim_matches(['[', ']']).split('|');
        Ok((pattern(key, tables)?, columns.map(|name| name.trim().to_owned()).collect()))
    };
    config.list(key).into_iter().map(parse).collect()
}
