//! Checks a config against the server, without changing anything there.

use std::time::Duration;

use ottla_connect_api::{Config, Error, Problem, Report, Result, Sandbox, Validation};
use ottla_connect_database::mysql::{Client, quote_table};

use super::{
    catalog::{self, Captured},
    envelope::Emitter,
    pins,
    server::{self, Facts},
    settings::{self, Locking, Settings, SnapshotMode},
    snapshot,
    stream::{Cascades, Dump, Start},
    table::Table,
    types::{self, Catalog},
    unrepaired::OnCascade,
};
use crate::{
    names,
    pins::reject_idle,
    repair::{Context, Repairs},
    settings::{
        is_set,
        unused::{self, MAX_LISTED, NO_STREAM, Rule, warning},
    },
};

const TIMEOUT: Duration = Duration::from_secs(15);
/// The most tables whose columns and privileges are checked.
const MAX_CHECKED_TABLES: usize = 200;
/// As in Debezium, the problems of the connection and of the server belong to the host.
const HOST: &str = "database.hostname";
const USER: &str = "database.user";

pub(super) async fn validate(config: &Config, is_mariadb: bool, sandbox: &Sandbox) -> Validation {
    let mut found = Validation {
        errors: settings::conflicts(config),
        warnings: unused_keys(config, is_mariadb),
    };
    if found.errors.is_empty()
        && let Err(error) = check(config, is_mariadb, sandbox, &mut found).await
    {
        found.errors.push(Problem::new(HOST, error));
    }
    found
}

fn unused_keys(config: &Config, is_mariadb: bool) -> Vec<Problem> {
    let (ssl, mode) = (config.choice("database.ssl.mode"), config.choice("snapshot.mode"));
    let rules: [Rule; 7] = [
        (&["database.server.id", "gtid.", "include.query"], mode == "initial_only", NO_STREAM),
        (
            &["include.query"],
            crate::settings::hides_columns(config),
            "a statement can quote a masked or excluded value",
        ),
        (
            &["schema.history."],
            !config.flag("include.schema.changes"),
            "include.schema.changes is false",
        ),
        (
            &["gtid.source.filter.dml.events"],
            !is_set(config, "gtid.source.includes") && !is_set(config, "gtid.source.excludes"),
            "all sources are included",
        ),
        (
            &["database.ssl.truststore", "database.ssl.truststore.password"],
            !ssl.starts_with("verify"),
            "this database.ssl.mode does not verify the server; set it to verify_identity",
        ),
        (
            &["database.ssl.keystore", "database.ssl.keystore.password"],
            ssl.starts_with("disable"),
            "the connection has no TLS",
        ),
        (
            &["database.ssl.keystore.password"],
            !is_set(config, "database.ssl.keystore"),
            "there is no key store",
        ),
    ];
    let definition = settings::definition(is_mariadb);
    let of_types = types::unused_keys(config, |key| definition.key(key).is_some());
    [unused::in_config(config, &definition, &rules), of_types].concat()
}

async fn check(
    config: &Config,
    is_mariadb: bool,
    sandbox: &Sandbox,
    found: &mut Validation,
) -> Result<()> {
    let mut settings = Settings::new(config, is_mariadb)?;
    settings.server.read_timeout = Some(TIMEOUT);
    settings.server.connect_timeout = settings.server.connect_timeout.min(TIMEOUT);
    let emitter = Emitter::new(settings.into(), Report::default());
    let settings = &emitter.settings;
    let client = &mut server::connect(settings, sandbox).await?;
    let facts = Facts::read(client).await?;
    let tables = catalog::captured(client, settings).await?;
    if tables.is_empty() {
        let mut lists = ["table.include.list", "database.include.list"].into_iter();
        let message = "no table is captured yet; the patterns must match a whole name, as \
                       shop\\.orders does for a table, and the user needs SELECT on it";
        found
            .warnings
            .push(Problem::new(lists.find(|it| config.get(it).is_some()).unwrap_or(USER), message));
    } else {
        let ids: Vec<_> = tables.iter().map(|it| it.name.id()).collect();
        let databases: Vec<_> = tables.iter().map(|it| it.name.database.clone()).collect();
        for (key, filter, names) in [
            ("table.include.list", &settings.tables, ids),
            ("database.include.list", &settings.schemas, databases),
        ] {
            for pattern in filter.include.unmatched(&names).into_iter().take(MAX_LISTED) {
                let message =
                    format!("'{pattern}' captures no table yet; check it, and the user's grants");
                found.warnings.push(Problem::new(key, message));
            }
        }
    }
    let topics = names::check_topics(settings, tables.iter().map(Captured::parts));
    found.errors.extend(topics.err().map(|error| Problem::new("table.include.list", error)));
    check_tables(client, &emitter, &tables, found).await?;
    check_signal_table(client, settings, found).await?;
    check_locks(client, &facts, settings, found).await?;
    if settings.streams() {
        found
            .errors
            .extend(facts.blockers(client).await.into_iter().map(|it| Problem::new(HOST, it)));
        check_binlog(client, &facts, settings, sandbox, &tables, found).await;
        check_cascades(client, settings, &tables, found).await?;
        let problems = catalog::problems(settings, &tables)?.into_values();
        found
            .warnings
            .extend(problems.take(MAX_LISTED).map(|it| Problem::new("table.include.list", it)));
    }
    Ok(())
}

async fn check_tables(
    client: &mut Client,
    emitter: &Emitter,
    tables: &[Captured],
    found: &mut Validation,
) -> Result<()> {
    let (settings, mut catalog) = (&emitter.settings, Catalog::default());
    let (mut errors, mut unordered) = (Vec::new(), Vec::new());
    for captured in tables.iter().take(MAX_CHECKED_TABLES) {
        let ((database, name), id) = (captured.parts(), captured.name.id());
        let Some(definition) = catalog.table(client, database, name).await.transpose() else {
            continue;
        };
        let table = match definition.and_then(|it| Table::new(captured.name.clone(), it, emitter)) {
            Ok(table) => table,
            Err(error) => {
                errors.push(Problem::new("table.include.list", error));
                continue;
            }
        };
        if catalog::create_statement(client, &captured.name).await?.is_none() {
            let grant = server::grant(client, "REFERENCES", &captured.sql()?).await;
            if settings.emits_ddl {
                let message = format!("include.schema.changes needs the DDL of {id}, but {grant}");
                errors.push(Problem::new(USER, message));
            } else if client.server().is_mariadb() && found.warnings.len() < MAX_LISTED {
                let message = format!("cannot check {id} for cascading foreign keys: {grant}");
                found.warnings.push(Problem::new(USER, message));
            }
        }
        if !settings.snapshots(&id) {
            continue;
        }
        let grant = catalog::missing_grant(client, &table).await?;
        errors.extend(grant.map(|advice| Problem::new(USER, advice)));
        unordered.extend((captured.engine != "InnoDB").then_some(id));
    }
    found.errors.extend(errors.into_iter().take(MAX_LISTED));
    if !unordered.is_empty() && settings.locking != Locking::Extended {
        unordered.truncate(MAX_LISTED);
        let message = format!(
            "{} do not use InnoDB, so the stream may repeat changes that their snapshot has; set \
             snapshot.locking.mode=extended",
            unordered.join(", ")
        );
        found.warnings.push(Problem::new("snapshot.locking.mode", message));
    }
    let (ids, mut columns) = (Vec::from_iter(tables.iter().map(|it| it.name.id())), Vec::new());
    if unused::needs_columns(settings) || settings.hides_columns {
        let mut all = pins::columns(client).await?;
        columns.extend(pins::column_ids(&all));
        let idle = reject_idle(&pins::idle_patterns(client, settings, &columns).await?);
        found.errors.extend(idle.err().map(|error| Problem::new("column.exclude.list", error)));
        all.retain(|id, _| ids.contains(id));
        columns = pins::column_ids(&all).collect();
    }
    found.warnings.extend(unused::unmatched(settings, "database", &ids, &columns));
    Ok(())
}

/// Runs the check of a task that starts without an offset.
async fn check_cascades(
    client: &mut Client,
    settings: &Settings,
    tables: &[Captured],
    found: &mut Validation,
) -> Result<()> {
    let partial = settings.selects.keys().cloned().collect();
    let mut repairs = Repairs::new(settings, Context { partial, ..Context::default() }, None)?;
    let losses =
        Box::pin(Cascades::new(None).refresh(client, settings, tables, &mut repairs)).await?;
    let list = if settings.on_cascade == OnCascade::Stop {
        &mut found.errors
    } else {
        &mut found.warnings
    };
    list.extend(
        losses.into_values().take(MAX_LISTED).map(|it| Problem::new("ottla.exact.copy", it)),
    );
    Ok(())
}

async fn check_signal_table(
    client: &mut Client,
    settings: &Settings,
    found: &mut Validation,
) -> Result<()> {
    const KEY: &str = "signal.data.collection";
    let Some(id) = &settings.signal_table else { return Ok(()) };
    if !settings.streams() {
        found.warnings.push(warning(KEY, NO_STREAM));
        return Ok(());
    }
    let Some((database, table)) = id.split_once('.').filter(|(a, b)| quote_table(a, b).is_ok())
    else {
        found.errors.push(Problem::new(KEY, format!("{KEY} must be a database.table")));
        return Ok(());
    };
    if Catalog::default()
        .table(client, database, table)
        .await?
        .is_none_or(|it| it.columns.len() < 3)
    {
        let message = format!(
            "the signal table does not exist, or has fewer than three columns; run: CREATE TABLE \
             {id} (id varchar(100) PRIMARY KEY, type varchar(32) NOT NULL, data text);"
        );
        found.warnings.push(Problem::new(KEY, message));
    }
    Ok(())
}

/// A snapshot needs a lock, GTIDs or a view of other sessions to know what it contains.
async fn check_locks(
    client: &mut Client,
    facts: &Facts,
    settings: &Settings,
    found: &mut Validation,
) -> Result<()> {
    let grants: String = client.query("SHOW GRANTS").await?.iter().map(|it| it.string(0)).collect();
    let has = |name: &str| grants.contains(name) || grants.contains("ALL PRIVILEGES");
    let (reads, locks) =
        (settings.snapshot_mode != SnapshotMode::NoData, settings.locks(facts.is_mariadb));
    if reads && locks && !["RELOAD", "FLUSH_TABLES", "LOCK TABLES"].into_iter().any(has) {
        found.errors.push(Problem::new(USER, snapshot::lock_advice(client).await));
    }
    let reads_unlocked = reads && !locks || settings.signal_table.is_some();
    if reads_unlocked
        && !facts.has_gtids()
        && !has("PROCESS")
        && !server::sees_threads(client).await
    {
        let message = format!(
            "without GTIDs, a snapshot that takes no lock can miss a commit that is just \
             completing, because {}",
            server::grant(client, "PROCESS", "*.*").await
        );
        found.warnings.push(Problem::new(USER, message));
    }
    Ok(())
}

async fn check_binlog(
    client: &mut Client,
    facts: &Facts,
    settings: &Settings,
    sandbox: &Sandbox,
    tables: &[Captured],
    found: &mut Validation,
) {
    if facts.get("server_id") == settings.replica_id.to_string() {
        let message = "the server has this ID itself; set another, or remove the key";
        found.errors.push(Problem::new("database.server.id", message));
    }
    let own = facts.get(if facts.is_mariadb { "gtid_domain_id" } else { "server_uuid" });
    if facts.has_gtids() && settings.filters_rows_by_source && !settings.gtid_sources.accepts(own) {
        let message = format!(
            "the changes that start on this server are skipped, because the gtid.source keys leave \
             out its source '{own}'; include it, unless the server is only a replica"
        );
        found.warnings.push(Problem::new("gtid.source.includes", message));
    }
    let mut variables = ["binlog_rows_query_log_events", "binlog_annotate_row_events"].into_iter();
    if let Some(name) = variables.find(|it| settings.includes_query && facts.get(it) == "OFF") {
        found
            .warnings
            .push(warning("include.query", &format!("{name} is OFF; {}", facts.fix(name, "ON"))));
    }
    let mut denied = |error: Error| found.errors.push(Problem::new(USER, error));
    let status = server::status(client).await.map_err(&mut denied).unwrap_or_default();
    // Without the position, the server still checks the privilege before the file's name.
    let end = facts.end(client).await.unwrap_or_default();
    if let Err(error) = Dump::open(settings, sandbox, facts, Start::Once(&end.at)).await
        && facts.get("log_bin") == "ON"
    {
        denied(error);
    }
    let Some([only, ignored]) = status.first().map(|row| [2, 3].map(|it| row.string(it))) else {
        return;
    };
    let is_in = |list: &str, table: &Captured| list.split(',').any(|it| it == table.name.database);
    let is_unlogged =
        |it: &&Captured| if only.is_empty() { is_in(&ignored, it) } else { !is_in(&only, it) };
    if let Some(table) = tables.iter().find(is_unlogged) {
        let message = format!(
            "the server does not log the database '{}'; correct binlog_do_db or binlog_ignore_db \
             in its option file and restart it, or exclude the database",
            table.name.database
        );
        found.errors.push(Problem::new(HOST, message));
    }
}
