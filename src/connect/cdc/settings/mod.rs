//! The part of a config that both connectors read in the same way.

pub(super) mod keys;
pub(super) mod unused;

use std::{collections::BTreeMap, fmt::Display, time::Duration};

use ottla_connect_api::{Config, Error, Lossy, LossyModes, Problem, Result, is_retained};

use super::{
    names::{Adjustment, Filter, Patterns},
    pins::{REVIEWED_KEY, WHOLE},
};

pub(super) const MAX_INTERVAL_MS: i64 = i32::MAX as i64;
/// Stands for `topic.prefix` in `transaction.topic`.
const PREFIX_VARIABLE: &str = "${database.server.name}";

/// Followed by a table's name.
pub(super) const RESYNC_PREFIX: &str = "ottla.resync.";

/// The changes that the config allows to a value that its field cannot hold.
#[derive(Debug, Clone, Copy)]
pub(super) struct AllowedLosses {
    pub modes: LossyModes,
    /// Whether `event.converting.failure.handling.mode` accepts values that do not convert.
    pub ignores_failures: bool,
}

impl AllowedLosses {
    pub(super) fn new(config: &Config) -> Self {
        let on_failure = config.choice("event.converting.failure.handling.mode");
        Self {
            modes: LossyModes::new(config.raw()),
            ignores_failures: matches!(on_failure, "warn" | "skip"),
        }
    }

    /// Returns the error of a bad record, unless null may replace a value that does not convert.
    pub(super) fn require_null(self, cause: impl Display) -> Result<()> {
        if self.ignores_failures {
            Ok(())
        } else {
            self.modes.require(Lossy::ReplaceWithNull, cause)
        }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum SnapshotMode {
    Initial,
    InitialOnly,
    NoData,
    Always,
    WhenNeeded,
}

/// To these settings, a database of MySQL is a schema.
#[derive(Debug, Clone)]
pub(super) struct Common {
    pub prefix: String,
    pub delimiter: String,
    /// `schema.table`, without quotes.
    pub signal_table: Option<String>,
    /// The most rows in a chunk of an incremental snapshot.
    pub chunk_rows: usize,
    pub snapshot_mode: SnapshotMode,
    pub snapshot_tables: Filter,
    pub schemas: Filter,
    pub tables: Filter,
    pub columns: Filter,
    pub hides_columns: bool,
    /// What a user has reviewed under release 0.5.0.
    pub reviewed_columns: Patterns,
    pub key_columns: Patterns,
    pub schema_names: Adjustment,
    pub field_names: Adjustment,
    /// The values of `op` that are not emitted.
    pub skipped_operations: Vec<String>,
    /// Whether the user has accepted the loss of truncates, by setting `skipped.operations`.
    pub accepts_lost_truncates: bool,
    pub skips_unchanged: bool,
    pub emits_tombstones: bool,
    pub emits_context_headers: bool,
    pub allowed_losses: AllowedLosses,
    pub is_exact_copy: bool,
    /// By table. Each new number requests a repair.
    pub resyncs: BTreeMap<String, i64>,
    pub skips_bad_records: bool,
    pub transaction_topic: Option<String>,
    pub heartbeat_topic: String,
    pub heartbeat_interval: Duration,
    pub heartbeat_query: Option<String>,
    pub max_batch_records: usize,
}

impl Common {
    /// `container` is the first word of the keys that choose schemas.
    pub(super) fn new(config: &Config, container: &str) -> Result<Self> {
        let text = |name| config.text(name).to_owned();
        let optional = |name| config.get(name).map(str::to_owned);
        let adjustment = |name| Adjustment::named(config.choice(name));
        let (prefix, delimiter) = (text("topic.prefix"), text("topic.delimiter"));
        let topic = |first: &str, second: &str| format!("{first}{delimiter}{second}");
        // A retired key applies unless its successor is set.
        let retired = |name, successor| config.get(name).filter(|_| !is_set(config, successor));
        let has_retired = |name, value: &str, successor| {
            retired(name, successor).is_some_and(|it| it.eq_ignore_ascii_case(value))
        };
        let mut skipped_operations = config.list("skipped.operations");
        if has_retired("truncate.handling.mode", "skip", "skipped.operations") {
            skipped_operations = vec!["t"];
        }
        let accepts_lost_truncates =
            skipped_operations.contains(&"t") && is_chosen(config, "skipped.operations");
        let is_sanitized =
            has_retired("sanitize.field.names", "true", "field.name.adjustment.mode");
        let transaction_topic = retired("transaction.topic", "topic.transaction").map_or_else(
            || topic(&prefix, config.text("topic.transaction")),
            |name| name.replace(PREFIX_VARIABLE, &prefix),
        );
        Ok(Self {
            signal_table: config
                .get("signal.data.collection")
                .map(|name| name.replace(['"', '`'], "")),
            chunk_rows: config.count("incremental.snapshot.chunk.size"),
            snapshot_mode: match config.choice("snapshot.mode") {
                "initial_only" => SnapshotMode::InitialOnly,
                "no_data" | "never" | "schema_only" | "recovery" | "schema_only_recovery" => {
                    SnapshotMode::NoData
                }
                "always" => SnapshotMode::Always,
                "when_needed" => SnapshotMode::WhenNeeded,
                _ => SnapshotMode::Initial,
            },
            snapshot_tables: Filter {
                include: patterns(config, "snapshot.include.collection.list")?,
                ..Filter::default()
            },
            schemas: filter(config, container)?,
            tables: filter(config, "table")?,
            columns: filter(config, "column")?,
            hides_columns: hides_columns(config),
            reviewed_columns: patterns(config, REVIEWED_KEY)?,
            key_columns: Patterns::parse_key_columns(config.text("message.key.columns"))
                .inspect(|it| it.log_warnings("message.key.columns"))
                .map_err(Error::Fatal)?,
            schema_names: adjustment("schema.name.adjustment.mode"),
            field_names: if is_sanitized {
                Adjustment::Avro
            } else {
                adjustment("field.name.adjustment.mode")
            },
            skipped_operations: skipped_operations.into_iter().map(str::to_owned).collect(),
            accepts_lost_truncates,
            skips_unchanged: config.flag("skip.messages.without.change"),
            emits_tombstones: config.flag("tombstones.on.delete"),
            emits_context_headers: config.flag("extended.headers.enabled"),
            allowed_losses: AllowedLosses::new(config),
            is_exact_copy: config.flag("ottla.exact.copy"),
            resyncs: resyncs(config)
                .filter_map(|(table, number)| Some((table.to_owned(), number?)))
                .collect(),
            skips_bad_records: (config.raw().get("errors.tolerance"))
                .is_some_and(|mode| mode.trim().eq_ignore_ascii_case("all")),
            transaction_topic: (config.flag("provide.transaction.metadata"))
                .then_some(transaction_topic),
            heartbeat_topic: optional("topic.heartbeat.name")
                .unwrap_or_else(|| topic(config.text("topic.heartbeat.prefix"), &prefix)),
            heartbeat_interval: config.millis("heartbeat.interval.ms"),
            heartbeat_query: optional("heartbeat.action.query"),
            max_batch_records: config.count("max.batch.size"),
            prefix,
            delimiter,
        })
    }

    pub(super) fn is_signal_table(&self, schema: &str, table: &str) -> bool {
        let rest = self.signal_table.as_ref().and_then(|name| name.strip_prefix(schema));
        rest.and_then(|rest| rest.strip_prefix('.')) == Some(table)
    }

    /// How much the records have of `schema.table.column`, apart from masks.
    pub(super) fn exposure(&self, column: &str) -> usize {
        if self.columns.accepts(column) { WHOLE } else { 0 }
    }

    pub(super) fn streams(&self) -> bool {
        self.snapshot_mode != SnapshotMode::InitialOnly
    }

    /// Whether a gap leads to a snapshot that replaces the copies.
    pub(super) fn repairs(&self) -> bool {
        self.is_exact_copy && self.streams() && self.snapshot_mode != SnapshotMode::NoData
    }

    /// Whether the include and exclude lists accept `schema.table`. Either part may contain a dot.
    pub(super) fn lists(&self, table: &str) -> bool {
        self.tables.accepts(table)
            && table.match_indices('.').any(|(dot, _)| self.schemas.accepts(&table[..dot]))
    }

    pub(super) fn skips(&self, operation: &str) -> bool {
        self.skipped_operations.iter().any(|skipped| skipped == operation)
    }
}

/// Each resync key's table, and its value if that is a number.
fn resyncs(config: &Config) -> impl Iterator<Item = (&str, Option<i64>)> {
    let keys = config.raw().iter().filter(|(_, value)| !value.trim().is_empty());
    keys.filter_map(|(key, value)| {
        Some((key.strip_prefix(RESYNC_PREFIX)?, value.trim().parse().ok()))
    })
}

pub(super) fn hides_columns(config: &Config) -> bool {
    let is_mask =
        |key: &String| key.starts_with("column.mask.") || key.starts_with("column.truncate.");
    let has_list =
        config.get("column.include.list").or(config.get("column.exclude.list")).is_some();
    has_list || config.raw().keys().any(is_mask)
}

/// Whether a key has a value other than through its default.
pub(super) fn is_set(config: &Config, key: &str) -> bool {
    config.raw().get(key).is_some_and(|value| !value.trim().is_empty())
}

/// Whether the user has set a key, as opposed to an upgrade that has retained its former default.
pub(super) fn is_chosen(config: &Config, key: &str) -> bool {
    is_set(config, key) && !is_retained(config.raw(), key)
}

pub(super) fn patterns(config: &Config, key: &str) -> Result<Patterns> {
    Patterns::parse(config.text(key)).inspect(|it| it.log_warnings(key)).map_err(Error::Fatal)
}

/// Reads `<kind>.include.list` and `<kind>.exclude.list`.
pub(super) fn filter(config: &Config, kind: &str) -> Result<Filter> {
    let list = |name| patterns(config, &format!("{kind}.{name}.list"));
    Ok(Filter { include: list("include")?, exclude: list("exclude")? })
}

pub(super) fn query_timeout(config: &Config) -> Duration {
    match config.millis("database.query.timeout.ms") {
        Duration::ZERO => Duration::from_millis(MAX_INTERVAL_MS.unsigned_abs()),
        timeout => timeout,
    }
}

/// An error for each of the `kinds` of filter that has both of its lists, and each invalid resync.
pub(super) fn conflicts(config: &Config, kinds: &[&str]) -> Vec<Problem> {
    let conflict = |kind| {
        let (include, exclude) = (format!("{kind}.include.list"), format!("{kind}.exclude.list"));
        config.get(&include).and(config.get(&exclude))?;
        Some(Problem::new(&exclude, format!("set either {include} or {exclude}, not both")))
    };
    let invalid_resync = |(table, number): (&str, Option<i64>)| {
        let key = format!("{RESYNC_PREFIX}{table}");
        let message = if number.is_none() || !table.contains('.') {
            format!("expected {RESYNC_PREFIX}SCHEMA.TABLE with an integer; correct or remove {key}")
        } else if !config.flag("ottla.exact.copy") {
            format!("only an exact copy can resync; set ottla.exact.copy=true, or remove {key}")
        } else {
            return None;
        };
        Some(Problem::new(&key, message))
    };
    kinds.iter().filter_map(conflict).chain(resyncs(config).filter_map(invalid_resync)).collect()
}
