//! Lists the captured tables, and what keeps the binlog from describing their changes.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use ottla_connect_api::{Error, Result, Sandbox};
use ottla_connect_database::mysql::{Client, quote_literal, quote_table};
use tokio::time::Instant;

use super::{server, settings::Settings, stream::Name, table::Table, types::Catalog};

/// A connection that was idle for longer may have been closed on the way.
const MAX_IDLE: Duration = Duration::from_secs(30);

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Captured {
    pub name: Name,
    pub engine: String,
    pub is_versioned: bool,
}

impl Captured {
    pub(super) fn parts(&self) -> (&str, &str) {
        (&self.name.database, &self.name.table)
    }

    pub(super) fn sql(&self) -> Result<String> {
        quote_table(&self.name.database, &self.name.table)
    }
}

/// Returns the tables that have topics, in the order of the include list, and then of their names.
pub(super) async fn captured(client: &mut Client, settings: &Settings) -> Result<Vec<Captured>> {
    let mut tables = visible(client).await?;
    tables.retain(|it| settings.emits(&it.name.database, &it.name.table));
    tables.sort_by_cached_key(|it| (settings.tables.include.position(&it.name.id()), it.name.id()));
    Ok(tables)
}

/// Returns all tables that the user can see.
pub(super) async fn visible(client: &mut Client) -> Result<Vec<Captured>> {
    let sql = "SELECT TABLE_SCHEMA, TABLE_NAME, ENGINE, TABLE_TYPE FROM information_schema.TABLES
               WHERE TABLE_TYPE IN ('BASE TABLE', 'SYSTEM VERSIONED')
                 AND TABLE_SCHEMA <> 'performance_schema'";
    let mut tables = Vec::new();
    for row in client.query(sql).await.map_err(|it| it.context("cannot list tables"))? {
        let name = Name { database: row.string(0), table: row.string(1) };
        let is_versioned = row.string(3) != "BASE TABLE";
        tables.push(Captured { name, engine: row.string(2), is_versioned });
    }
    Ok(tables)
}

/// The tables that were created or rebuilt after a time, as `database.table`.
pub(super) async fn created_after(client: &mut Client, time_s: u32) -> Result<BTreeSet<String>> {
    let sql = format!(
        "SELECT CONCAT(TABLE_SCHEMA, '.', TABLE_NAME) FROM information_schema.TABLES
         WHERE UNIX_TIMESTAMP(CREATE_TIME) > {time_s}"
    );
    Ok(client.query(&sql).await?.iter().map(|row| row.string(0)).collect())
}

/// Describes a foreign key with `CASCADE` or `SET NULL` for each captured table that has one, by its ID.
pub(super) async fn cascading_keys(
    client: &mut Client,
    settings: &Settings,
) -> Result<BTreeMap<String, String>> {
    let has_action = |(_, key): &(Name, String)| {
        let rules = key.rsplit(')').next().unwrap_or_default();
        rules.contains("CASCADE") || rules.contains("SET NULL")
    };
    let keys = foreign_keys(client, settings).await?.into_iter().filter(has_action);
    Ok(keys.map(|(name, key)| (name.id(), key)).collect())
}

/// The problems of the captured tables, by key. Fails if one cannot be captured.
pub(super) fn problems(
    settings: &Settings,
    tables: &[Captured],
) -> Result<BTreeMap<String, String>> {
    if let Some(table) = tables.iter().find(|it| it.is_versioned) {
        return Err(Error::fatal(format!(
            "{} is system-versioned, so the binlog has its history as inserts, and its deletes as \
             updates; add it to table.exclude.list",
            table.name.id()
        )));
    }
    let collision = crate::names::collision(settings, tables.iter().map(Captured::parts));
    Ok(collision.map(|it| ("topic_collision".into(), it)).into_iter().collect())
}

/// Describes the foreign keys of the captured tables. A key's rules follow its last parenthesis.
async fn foreign_keys(client: &mut Client, settings: &Settings) -> Result<Vec<(Name, String)>> {
    let is_mariadb = client.server().is_mariadb();
    // MariaDB hides REFERENTIAL_CONSTRAINTS from a user who can only read.
    let sql = if is_mariadb {
        "SELECT TABLE_SCHEMA, TABLE_NAME FROM information_schema.KEY_COLUMN_USAGE
         WHERE REFERENCED_TABLE_NAME IS NOT NULL AND ORDINAL_POSITION = 1"
    } else {
        "SELECT CONSTRAINT_SCHEMA, TABLE_NAME, CONSTRAINT_NAME, REFERENCED_TABLE_NAME, DELETE_RULE,
                UPDATE_RULE
         FROM information_schema.REFERENTIAL_CONSTRAINTS"
    };
    let mut keys: Vec<(Name, String)> = Vec::new();
    for row in client.query(sql).await? {
        let name = Name { database: row.string(0), table: row.string(1) };
        if !settings.emits(&name.database, &name.table) {
            continue;
        }
        if !is_mariadb {
            let [key, parent, delete, update] = [2, 3, 4, 5].map(|at| row.string(at));
            keys.push((name, format!("{key} (to {parent}) ON DELETE {delete} ON UPDATE {update}")));
        } else if keys.last().is_none_or(|(last, _)| *last != name) {
            let statement = create_statement(client, &name).await?.unwrap_or_default();
            let lines = statement.lines().filter_map(|line| line.strip_prefix("  CONSTRAINT "));
            keys.extend(lines.map(|line| (name.clone(), line.trim_end_matches(',').to_owned())));
        }
    }
    Ok(keys)
}

/// The result of `SHOW CREATE TABLE`.
pub(super) enum Shown {
    Statement(String),
    Missing,
    /// The user has no privilege on the table, or only on its columns.
    Denied,
}

pub(super) async fn show_create(client: &mut Client, name: &Name) -> Result<Shown> {
    let sql = format!("SHOW CREATE TABLE {}", quote_table(&name.database, &name.table)?);
    match client.query(&sql).await {
        Err(failure) if matches!(failure.code(), Some(1049 | 1146)) => Ok(Shown::Missing),
        Err(failure) if failure.code() == Some(1142) => Ok(Shown::Denied),
        rows => Ok(rows?.first().map_or(Shown::Missing, |row| Shown::Statement(row.string(1)))),
    }
}

/// `None` if the table is gone, or the user has privileges only on its columns.
pub(super) async fn create_statement(client: &mut Client, name: &Name) -> Result<Option<String>> {
    Ok(match show_create(client, name).await? {
        Shown::Statement(statement) => Some(statement),
        Shown::Missing | Shown::Denied => None,
    })
}

/// Whether the rows are those in which MariaDB logs the state of a sequence.
pub(super) async fn is_sequence(client: &mut Client, table: &Table) -> Result<bool> {
    let first = table.definition.columns.first();
    if !client.server().is_mariadb() || first.is_none_or(|it| it.name != "next_not_cached_value") {
        return Ok(false);
    }
    // The catalog may no longer have the sequence.
    Ok(visible(client).await?.iter().all(|it| it.name != table.name))
}

/// Whether a statement on the table can change others, as far as the user can see.
pub(super) async fn is_view_or_has_trigger(client: &mut Client, name: &Name) -> Result<bool> {
    let (database, table) = (quote_literal(&name.database), quote_literal(&name.table));
    let sql = format!(
        "SELECT 1 FROM information_schema.VIEWS
         WHERE TABLE_SCHEMA = {database} AND TABLE_NAME = {table}
         UNION SELECT 1 FROM information_schema.TRIGGERS
         WHERE EVENT_OBJECT_SCHEMA = {database} AND EVENT_OBJECT_TABLE = {table}"
    );
    Ok(!client.query(&sql).await?.is_empty())
}

/// If the user cannot read all captured columns of a table, returns the advice to grant that.
pub(super) async fn missing_grant(client: &mut Client, table: &Table) -> Result<Option<String>> {
    let from = quote_table(&table.name.database, &table.name.table)?;
    let sql = format!("SELECT {} FROM {from} LIMIT 0", table.select_list(|_| true));
    match client.execute(&sql).await {
        Err(failure) if matches!(failure.code(), Some(1142 | 1143)) => {
            Ok(Some(server::grant(client, "SELECT", &from).await))
        }
        Err(failure) if failure.code().is_none() => Err(failure.into()),
        _ => Ok(None),
    }
}

/// The connection for the task's short queries, which is open only while it is in use.
pub(super) struct Lookup {
    pub catalog: Catalog,
    settings: Arc<Settings>,
    sandbox: Arc<Sandbox>,
    client: Option<(Client, Instant)>,
}

impl Lookup {
    pub(super) fn new(settings: Arc<Settings>, sandbox: Arc<Sandbox>) -> Self {
        Self { catalog: Catalog::default(), settings, sandbox, client: None }
    }

    pub(super) async fn open(&mut self) -> Result<(&mut Client, &mut Catalog)> {
        self.close_if_idle();
        let client = match self.client.take() {
            Some((client, _)) => client,
            None => server::connect(&self.settings, &self.sandbox).await?,
        };
        Ok((&mut self.client.insert((client, Instant::now())).0, &mut self.catalog))
    }

    pub(super) async fn client(&mut self) -> Result<&mut Client> {
        Ok(self.open().await?.0)
    }

    pub(super) fn close_if_idle(&mut self) {
        self.client.take_if(|(_, used)| used.elapsed() > MAX_IDLE);
    }

    pub(super) fn close(&mut self) {
        self.client = None;
    }
}
