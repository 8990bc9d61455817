//! The connector's config in the form that its modules use.

mod keys;
mod mask;

use std::{collections::BTreeMap, ops::Deref, time::Duration};

pub(super) use keys::definition;
pub(super) use mask::{Mask, Masks};
use ottla_connect_api::{Config, Error, Problem, Result};
use ottla_connect_database::mysql;
use ottla_core::security::random_bytes;

use super::{types::Modes, unrepaired::OnCascade};
pub(super) use crate::settings::SnapshotMode;
use crate::{
    names::{Filter, Patterns},
    pins::WHOLE,
    settings::{self, Common, patterns, query_timeout},
};

const OVERRIDES: &str = "snapshot.select.statement.overrides";
const BUILT_IN: [&str; 4] = ["mysql", "performance_schema", "sys", "information_schema"];

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Locking {
    /// Until the snapshot has its position.
    Minimal,
    /// The same, but never with table locks.
    Global,
    /// Until the snapshot ends.
    Extended,
    None,
}

/// Where a connector without an offset starts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Origin {
    Now,
    /// The start of the oldest binlog.
    Earliest,
    /// It must have an offset.
    Nowhere,
}

pub(super) struct Settings {
    pub common: Common,
    /// `mysql` or `mariadb`, by the connector's class.
    pub connector: &'static str,
    pub server: mysql::Settings,
    pub initial_statements: Vec<String>,
    pub replica_id: u32,
    pub gtid_sources: Filter,
    pub filters_rows_by_source: bool,
    pub resumes_by_file: bool,
    pub origin: Origin,
    pub locking: Locking,
    pub lock_timeout: Duration,
    /// The snapshot's query, by `database.table`.
    pub selects: BTreeMap<String, String>,
    pub ignores_built_in: bool,
    /// The include and exclude lists of databases and tables, as JSON.
    pub selection: String,
    pub emits_ddl: bool,
    emits_other_tables_ddl: bool,
    emits_other_databases_ddl: bool,
    pub includes_query: bool,
    /// Whether `include.query` is set, but has no effect.
    pub withholds_query: bool,
    /// For a table that the capture cannot repair.
    pub on_cascade: OnCascade,
    pub modes: Modes,
    pub masks: Masks,
}

impl Deref for Settings {
    type Target = Common;

    fn deref(&self) -> &Common {
        &self.common
    }
}

impl Settings {
    pub(super) fn new(config: &Config, is_mariadb: bool) -> Result<Self> {
        if let Some(problem) = conflicts(config).into_iter().next() {
            return Err(Error::Fatal(problem.message));
        }
        let only =
            |kind| config.flag(&format!("schema.history.internal.store.only.captured.{kind}.ddl"));
        let lists = ["database.include", "database.exclude", "table.include", "table.exclude"];
        let statements = config.text("database.initial.statements").replace(";;", "\0");
        let statements = statements.split(';').filter(|it| !it.trim().is_empty());
        let random_id = || u32::from_be_bytes(random_bytes()) | 1 << 30;
        Ok(Self {
            common: Common::new(config, "database")?,
            connector: if is_mariadb { "mariadb" } else { "mysql" },
            server: server(config)?,
            initial_statements: statements.map(|it| it.replace('\0', ";")).collect(),
            replica_id: config.text("database.server.id").parse().unwrap_or_else(|_| random_id()),
            gtid_sources: Filter {
                include: patterns(config, "gtid.source.includes")?,
                exclude: patterns(config, "gtid.source.excludes")?,
            },
            filters_rows_by_source: config.flag("gtid.source.filter.dml.events"),
            resumes_by_file: config.flag("gtid.ignore.on.recovery"),
            origin: match config.choice("snapshot.mode") {
                "never" => Origin::Earliest,
                "recovery" | "schema_only_recovery" => Origin::Nowhere,
                _ => Origin::Now,
            },
            locking: match config.choice("snapshot.locking.mode") {
                "extended" => Locking::Extended,
                "none" => Locking::None,
                "minimal_percona_no_table_locks" => Locking::Global,
                _ => Locking::Minimal,
            },
            lock_timeout: config.millis("snapshot.lock.timeout.ms"),
            selects: selects(config).filter_map(|(id, sql)| Some((id, sql?))).collect(),
            ignores_built_in: config.flag("table.ignore.builtin"),
            selection: serde_json::json!(lists.map(|it| config.text(&format!("{it}.list"))))
                .to_string(),
            emits_ddl: config.flag("include.schema.changes"),
            emits_other_tables_ddl: !only("tables"),
            emits_other_databases_ddl: !only("tables") && !only("databases"),
            // Differs from Debezium: a statement on any table can quote a hidden value.
            includes_query: config.flag("include.query") && !settings::hides_columns(config),
            withholds_query: config.flag("include.query") && settings::hides_columns(config),
            on_cascade: OnCascade::new(config.raw()),
            modes: Modes::new(config)?,
            masks: Masks::new(config).map_err(|problem| Error::Fatal(problem.message))?,
        })
    }

    /// The longest wait for a lock or a commit, if the wait blocks no other session.
    pub(super) fn wait_timeout(&self) -> Duration {
        self.lock_timeout.max(Duration::from_secs(10))
    }

    /// How many characters the records have of `database.table.column`.
    pub(super) fn exposure(&self, column: &str) -> usize {
        self.masks.exposure(column).unwrap_or(WHOLE).min(self.common.exposure(column))
    }

    /// Whether a snapshot blocks writes. MariaDB reports a snapshot's point without a lock.
    pub(super) fn locks(&self, is_mariadb: bool) -> bool {
        self.locking == Locking::Extended || self.locking != Locking::None && !is_mariadb
    }

    /// Whether the initial snapshot reads the captured table `id`.
    pub(super) fn snapshots(&self, id: &str) -> bool {
        self.snapshot_mode != SnapshotMode::NoData && self.snapshot_tables.accepts(id)
    }

    /// Whether the task needs a table's changes.
    pub(super) fn captures(&self, database: &str, table: &str) -> bool {
        self.emits(database, table) || self.is_signal_table(database, table)
    }

    /// Whether a table has a topic.
    pub(super) fn emits(&self, database: &str, table: &str) -> bool {
        !self.ignores(database)
            && self.schemas.accepts(database)
            && self.tables.accepts(&format!("{database}.{table}"))
    }

    pub(super) fn ignores(&self, database: &str) -> bool {
        self.ignores_built_in && BUILT_IN.iter().any(|it| it.eq_ignore_ascii_case(database))
    }

    /// Whether the DDL of a table, or else of a database, has a record.
    pub(super) fn emits_ddl_of(&self, database: &str, table: Option<&str>) -> bool {
        self.emits_ddl
            && !self.ignores(database)
            && (self.emits_other_databases_ddl || self.schemas.accepts(database))
            && (self.emits_other_tables_ddl || table.is_none_or(|it| self.emits(database, it)))
    }
}

/// Reads an earlier [`Settings::selection`] as the filters of databases and of tables.
pub(super) fn selection(text: &str) -> Option<[Filter; 2]> {
    let lists: [String; 4] = serde_json::from_str(text).ok()?;
    let [a, b, c, d] = lists.map(|list| Patterns::parse(&list).ok());
    Some([Filter { include: a?, exclude: b? }, Filter { include: c?, exclude: d? }])
}

fn server(config: &Config) -> Result<mysql::Settings> {
    let optional = |name| config.get(name).map(str::to_owned);
    let port = config.number("database.port").try_into().map_err(Error::fatal)?;
    Ok(mysql::Settings {
        password: config.secret("database.password"),
        ssl_mode: mysql::ssl_mode(config.text("database.ssl.mode"))?,
        truststore: optional("database.ssl.truststore"),
        truststore_password: config.secret("database.ssl.truststore.password"),
        keystore: optional("database.ssl.keystore"),
        keystore_password: config.secret("database.ssl.keystore.password"),
        allow_public_key_retrieval: config.flag("database.allowPublicKeyRetrieval"),
        connect_timeout: config.millis("connect.timeout.ms"),
        read_timeout: Some(query_timeout(config)),
        ..mysql::Settings::new(config.text("database.hostname"), port, config.text("database.user"))
    })
}

fn selects(config: &Config) -> impl Iterator<Item = (String, Option<String>)> {
    config.list(OVERRIDES).into_iter().map(|id| {
        let sql = config.raw().get(&format!("{OVERRIDES}.{id}"));
        let sql = sql.map(|sql| sql.trim().trim_end_matches(';').to_owned());
        (id.replace(['"', '`'], ""), sql.filter(|sql| !sql.is_empty()))
    })
}

/// Errors in combinations of keys.
pub(super) fn conflicts(config: &Config) -> Vec<Problem> {
    let mut found = settings::conflicts(config, &["database", "column"]);
    if config.get("gtid.source.includes").and(config.get("gtid.source.excludes")).is_some() {
        let message = "set either gtid.source.includes or gtid.source.excludes, not both";
        found.push(Problem::new("gtid.source.excludes", message));
    }
    for (id, _) in selects(config).filter(|(_, sql)| sql.is_none()) {
        found.push(Problem::new(OVERRIDES, format!("set {OVERRIDES}.{id} to a SELECT statement")));
    }
    let listed = config.list(OVERRIDES);
    for key in config.raw().keys() {
        let table = key.strip_prefix(OVERRIDES).and_then(|it| it.strip_prefix('.'));
        if let Some(table) = table.filter(|table| !listed.contains(table)) {
            found.push(Problem::new(key, format!("add {table} to {OVERRIDES}, or remove {key}")));
        }
    }
    found.extend(Masks::new(config).err());
    found
}
