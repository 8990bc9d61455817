//! Checks a config against the database, without changing anything there.

use std::time::Duration;

use ottla_connect_api::{Config, Error, Problem, Sandbox, Validation};

use super::{
    catalog, claim,
    connection::{Connection, Mode},
    failover, names, pins,
    settings::{self, Settings, SnapshotMode, unused},
    setup::{self, Slot},
    signal, watch,
};

const QUERY_TIMEOUT: Duration = Duration::from_secs(15);
/// The most tables whose record keys are checked.
const MAX_CHECKED_TABLES: usize = 200;
const MAX_LISTED_TABLES: usize = 10;

pub(super) async fn validate(config: &Config, sandbox: &Sandbox) -> Validation {
    let mut found =
        Validation { errors: settings::conflicts(config), warnings: unused::in_config(config) };
    if config.choice("plugin.name") != "pgoutput" {
        let message = "the connector uses pgoutput and a publication instead of decoderbufs, and \
                       cannot resume a slot of that plugin; set plugin.name=pgoutput";
        found.warnings.push(Problem::new("plugin.name", message));
    }
    if found.errors.is_empty()
        && let Err(problem) = check(config, sandbox, &mut found).await
    {
        found.errors.push(problem);
    }
    found
}

/// Returns the problem that prevents further checks, and collects the others.
async fn check(config: &Config, sandbox: &Sandbox, found: &mut Validation) -> Result<(), Problem> {
    let problems = &mut found.errors;
    let at = |key: &'static str| move |error: Error| Problem::new(key, error);
    // As in Debezium, the problems of the connection belong to the host.
    let at_host = at("database.hostname");
    let settings =
        &Settings { query_timeout: QUERY_TIMEOUT, ..Settings::new(config).map_err(at_host)? };
    let mut connection = Connection::open(settings, sandbox, Mode::Sql).await.map_err(at_host)?;
    setup::check_server(&mut connection, settings).await.map_err(at_host)?;

    let mut tables = catalog::captured(&mut connection, settings).await.map_err(at_host)?;
    tables.retain(|table| settings.emits(&table.schema, &table.name));
    let signals = signal::check(&mut connection, settings).await;
    problems.extend(signals.err().map(at("signal.data.collection")));
    problems
        .extend(failover::check(&mut connection, settings).await.err().map(at("slot.failover")));
    let mut lists = ["table.include.list", "schema.include.list"].into_iter();
    if let Some(key) = lists.find(|key| tables.is_empty() && config.get(key).is_some()) {
        let server = &settings.server;
        return Err(Problem::new(
            key,
            format!(
                "{key} matches no table in {server}; create the table, or correct the list, whose \
                 patterns must match a whole name, as public\\.orders does for a table"
            ),
        ));
    }
    if !settings.streams() {
        let names = tables.iter().map(|table| (&*table.schema, &*table.name));
        names::check_topics(settings, names).map_err(at("table.include.list"))?;
    }
    if settings.hides_columns {
        let key = if settings.columns.include.is_empty() {
            "column.exclude.list"
        } else {
            "column.include.list"
        };
        let columns = pins::column_ids(&mut connection).await.map_err(at_host)?;
        problems.extend(pins::check_patterns(settings, &columns).err().map(at(key)));
        for table in tables.iter().take(MAX_CHECKED_TABLES) {
            let described = catalog::describe(&mut connection, settings, table).await;
            if let Err(error) = described.map_err(at_host)?.record_key(settings) {
                problems.push(at(key)(error));
                break;
            }
        }
    }
    let unused = unused::in_database(&mut connection, config, settings, &tables).await;
    found.warnings.extend(unused.map_err(at_host)?);
    if settings.publishes_via_root {
        let roots = Vec::from_iter(tables.iter().filter(|it| it.is_partitioned).map(|it| it.oid));
        tables.retain(|table| !table.ancestors.iter().any(|oid| roots.contains(oid)));
    }
    tables.retain(|table| !table.is_readable && settings.snapshot_tables.accepts(&table.id()));
    if settings.snapshot_mode != SnapshotMode::NoData && !tables.is_empty() {
        let names: Vec<_> = tables.iter().take(MAX_LISTED_TABLES).map(|t| t.id()).collect();
        let message = format!(
            "the user '{}' cannot read {}; grant SELECT on each table and USAGE on its schema",
            settings.server.user,
            names.join(", ")
        );
        problems.push(Problem::new("database.user", message));
    }
    if !settings.streams() {
        connection.close().await;
        return Ok(());
    }

    match Connection::open(settings, sandbox, Mode::Replication).await {
        Ok(replication) => replication.close().await,
        Err(error) => problems.push(at("database.user")(error)),
    }
    let slot = setup::slot_state(&mut connection, settings).await;
    let has_slot = slot != Ok(Slot::Missing);
    let is_replaced = slot == Ok(Slot::Invalid) && settings.replaces_slot();
    if !is_replaced && let Err(error @ Error::Fatal(_)) = slot.and_then(|it| it.position(settings))
    {
        problems.push(at("slot.name")(error));
    }
    let claimed = claim::review(&mut connection, config).await.map_err(at_host)?;
    found.warnings.extend(claimed.map(|message| Problem::new("slot.name", message)));
    watch::review(&mut connection, settings, has_slot, found).await?;
    connection.close().await;
    Ok(())
}
