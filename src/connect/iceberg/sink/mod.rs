//! `IcebergSinkConnector`: appends each record once to its Iceberg tables, or mirrors each key's row.
//!
//! A record passes `envelope` and `layout` (with `values` and `evolve`). A mirror's record first
//! becomes a `change`, and `keyed` finds its key. `task` states the invariants.

mod change;
mod compared;
mod defaults;
mod derived;
mod destination;
mod dropped;
mod envelope;
mod evolve;
mod inexact;
mod keyed;
mod keys;
mod layout;
mod markers;
mod mirror;
mod retired;
mod settings;
mod suspects;
mod tabular;
mod task;
#[cfg(test)]
mod tests;
mod units;
mod values;

use std::{
    collections::{BTreeMap, BTreeSet},
    path::Path,
};

use futures::future::BoxFuture;
use ottla_client::Partition;
use ottla_connect_api::{
    ChangedDefault, Config, ConfigDef, Connector, Environment, Error, History, OnRepair,
    OnUnchanged, Problem, RawConfig, Result, SinkConnector, SinkTables, SinkTask, TaskContext,
    Validation, with_prefix,
};
use ottla_core::base::TopicId;

pub(super) use self::compared::{Converted, Mirrored, Tables};
use self::{
    envelope::Typed,
    settings::Settings,
    task::{Task, in_table},
};
use super::{
    catalog::{self, Catalog, TableName},
    commit::TableWriter,
    rows::{FORMAT, WriteOptions},
};

pub(super) struct IcebergSink;

/// The absolute path of a directory warehouse that the config gives as a relative one.
fn resolved_warehouse(
    config: &Config,
    environment: &Environment,
) -> Result<Option<String>, Problem> {
    let given = config.get(keys::WAREHOUSE).filter(|_| config.get(keys::URI).is_none());
    let Some(given) = given.filter(|it| !it.contains(':') && Path::new(it).is_relative()) else {
        return Ok(None);
    };
    let path = environment.sandbox.file(given).map_err(|it| Problem::new(keys::WAREHOUSE, it))?;
    Ok(Some(path.display().to_string()))
}

fn open(config: &Config, environment: &Environment) -> Result<(Settings, Catalog), Problem> {
    let config = &tabular::translate(config)?;
    let (settings, mut properties) =
        (Settings::new(config)?, with_prefix(config.raw(), catalog::PREFIX));
    properties.extend(resolved_warehouse(config, environment)?.map(|it| ("warehouse".into(), it)));
    Ok((settings, Catalog::new(&properties, &environment.sandbox)?))
}

/// `None` if the config is invalid, so that no task starts.
fn settings(config: &Config) -> Option<Settings> {
    Settings::new(&tabular::translate(config).ok()?).ok()
}

/// Checks the catalog and each listed table, and changes nothing.
async fn review(
    config: &Config,
    environment: &Environment,
    found: &mut Validation,
) -> Result<(), Problem> {
    let config = &tabular::translate(config)?;
    found.warnings.extend(keys::ignored(config));
    let (settings, catalog) = open(config, environment)?;
    found.warnings.extend(WriteOptions::ignored(&settings.formats.0));
    found.warnings.extend(catalog::unused_keys(&with_prefix(config.raw(), catalog::PREFIX)));
    // `ottla topic to-iceberg` reads the path from this message.
    found.warnings.extend(resolved_warehouse(config, environment)?.map(|path| {
        let message =
            format!("the path depends on each worker's directory. On this worker, it is {path}");
        Problem::new(keys::WAREHOUSE, message)
    }));
    let addresses = ["uri", "glue.endpoint", "glue.region", "client.region"];
    let mut addresses = addresses.into_iter().map(|it| format!("{}{it}", catalog::PREFIX));
    let key = addresses.find(|key| config.raw().get(key).is_some_and(|it| !it.trim().is_empty()));
    let key = key.as_deref().unwrap_or(keys::WAREHOUSE);
    catalog.check().await.map_err(|error| Problem::new(key, error))?;
    let connector = config.raw().get("name").map_or("", String::as_str);
    for (name, _) in &settings.tables {
        let checked = review_table(&catalog, connector, name, &settings, found).await;
        found.errors.extend(checked.err().map(|it| Problem::new(keys::TABLES, in_table(name)(it))));
    }
    if let Some(namespace) = &settings.namespace {
        let name = TableName::parse(&derived::table_name(namespace, "t"));
        let checked = async {
            match settings.creates_tables {
                true => destination::check_creation(&catalog, &name?, &settings).await,
                false => Ok(()),
            }
        };
        found.errors.extend(checked.await.err().map(|it| Problem::new(keys::NAMESPACE, it)));
    }
    Ok(())
}

async fn review_table(
    catalog: &Catalog,
    connector: &str,
    name: &str,
    settings: &Settings,
    found: &mut Validation,
) -> Result<()> {
    let parsed = TableName::parse(name)?;
    let Some(table) = catalog.load_table(&parsed).await? else {
        return destination::check_creation(catalog, &parsed, settings).await;
    };
    let layout = settings.layout(&table.metadata)?;
    settings.formats.current(&table.metadata)?;
    destination::check_mirror(&table, &layout, settings).await?;
    retired::select(&table.metadata, &settings.dropped_columns(name))?;
    let warnings = evolve::spark_warnings(&layout.schema).into_iter();
    found
        .warnings
        .extend(warnings.map(|it| Problem::new(keys::TABLES, format!("table '{name}': {it}"))));
    let format = table.metadata.properties.get(FORMAT);
    if format.is_some_and(|it| !it.eq_ignore_ascii_case("parquet")) {
        let message =
            format!("table '{name}' prefers another file format, but the sink adds Parquet files");
        found.warnings.push(Problem::new(keys::TABLES, message));
    }
    let writer = TableWriter::new(table.clone(), connector, settings.branch(name));
    let groups = Vec::from_iter(settings.control_groups.iter().chain([&settings.group]));
    if let Some(key) = writer.other_java_commit(&groups)? {
        let message = format!(
            "table '{name}' has rows from a Java sink in another group ({key:.300}); a topic that \
             both read is stored twice, so use that sink's class, name and groups, or another table"
        );
        found.warnings.push(Problem::new(keys::TABLES, message));
    }
    let ledger = writer.ledger(&table.metadata)?;
    if let Some(other) = ledger.other_scope(&table.metadata.properties) {
        let message = format!(
            "table '{name}' also has offsets of the connector '{other:.200}'; a topic that both \
             read is stored twice, so for the same topic use that name or another table"
        );
        found.warnings.push(Problem::new(keys::TABLES, message));
    }
    for (key, column, sample) in settings.envelope.samples() {
        let error = match layout.check(column, Typed::of(&sample)) {
            None if !settings.evolves => {
                format!("it has no column '{column}'; add it, or set {}=true", keys::EVOLVE)
            }
            Some(Err(error)) => format!("{error}; name another column"),
            _ => continue,
        };
        found.errors.push(Problem::new(key, format!("table '{name}': {error}")));
    }
    Ok(())
}

impl Connector for IcebergSink {
    fn classes(&self) -> &'static [&'static str] {
        &["org.apache.iceberg.connect.IcebergSinkConnector", tabular::CLASS]
    }

    fn definition(&self) -> ConfigDef {
        keys::definition()
    }

    fn changed_defaults(&self, _config: &RawConfig) -> Vec<ChangedDefault> {
        let infinite_times = ChangedDefault {
            key: keys::INFINITE_TIMES,
            former: "true",
            effect: "an infinite date or timestamp makes a bad record",
            changes_schema: true,
        };
        vec![infinite_times]
    }

    fn validate<'a>(
        &'a self,
        config: &'a Config,
        environment: &'a Environment,
    ) -> BoxFuture<'a, Validation> {
        Box::pin(async {
            let mut found = Validation { errors: Vec::new(), warnings: tabular::warnings(config) };
            let result = review(config, environment, &mut found).await;
            found.errors.extend(result.err());
            found
        })
    }
}

impl SinkConnector for IcebergSink {
    fn start(
        &self,
        context: TaskContext,
        history: History,
    ) -> BoxFuture<'static, Result<Box<dyn SinkTask>>> {
        Box::pin(async move {
            let TaskContext { id, config, environment, report, pins, .. } = context;
            let (settings, catalog) =
                open(&config, &environment).map_err(|it| Error::fatal(it.message))?;
            catalog.check().await?;
            let task: Box<dyn SinkTask> =
                Box::new(Task::new(id.connector, settings, catalog, history, report, pins));
            Ok(task)
        })
    }

    fn stores_header_text(&self, config: &Config) -> bool {
        config.get(keys::HEADERS_COLUMN).is_some()
    }

    fn stores_exact_values(&self) -> bool {
        true
    }

    fn on_unchanged(&self, config: &Config) -> OnUnchanged {
        match settings(config).and_then(|settings| settings.changes) {
            Some(changes) if changes.is_native => OnUnchanged::ResolvesEvents,
            Some(_) => OnUnchanged::ResolvesRows,
            None => OnUnchanged::Stores,
        }
    }

    fn on_repair(&self, config: &Config) -> OnRepair {
        match settings(config) {
            Some(settings) if settings.replaces_tables() => OnRepair::Replaces,
            Some(settings) if settings.changes.is_some() => OnRepair::KeepsRows,
            _ => OnRepair::Appends,
        }
    }

    fn isolates_topics(&self, config: &Config) -> bool {
        settings(config).is_some_and(|settings| settings.isolates_topics())
    }

    fn tables(
        &self,
        config: &Config,
        environment: &Environment,
    ) -> Option<Result<Box<dyn SinkTables>>> {
        Some(Tables::open(config, environment).map(|tables| Box::new(tables) as _))
    }

    fn inherited_groups(&self, config: &RawConfig) -> Vec<String> {
        tabular::control_groups(config)
    }

    fn alter_offsets<'a>(
        &'a self,
        topics: BTreeMap<String, TopicId>,
        connector: &'a str,
        config: &'a Config,
        environment: &'a Environment,
        changes: Option<BTreeMap<Partition, Option<i64>>>,
    ) -> BoxFuture<'a, Result<()>> {
        Box::pin(async move {
            let (settings, catalog) =
                open(config, environment).map_err(|it| Error::fatal(it.message))?;
            let mut names = BTreeSet::new();
            for (name, _) in &settings.tables {
                names.insert(TableName::parse(name)?);
            }
            let listed = names.clone();
            if settings.is_dynamic() || settings.namespace.is_some() {
                let is_own = |name: &TableName| {
                    settings.namespace.as_ref().is_none_or(|own| *own == name.namespace.join("."))
                };
                names.extend(catalog.list_tables().await?.into_iter().filter(is_own));
            }
            for parsed in names {
                let (name, is_listed) = (parsed.to_string(), listed.contains(&parsed));
                let own_changes = changes.as_ref().map(|all| {
                    let own = all.iter().filter(|(it, _)| settings.may_receive(&name, &it.topic));
                    own.map(|(it, offset)| Ok((task::source(&topics, it)?, *offset))).collect()
                });
                let own_changes: Option<BTreeMap<_, _>> =
                    Option::<Result<_>>::transpose(own_changes)?;
                if own_changes.as_ref().is_some_and(BTreeMap::is_empty) {
                    continue;
                }
                let table = match catalog.load_table(&parsed).await {
                    // A task could not write to it either.
                    Err(Error::Fatal(error)) if !is_listed => {
                        tracing::warn!(connector, error, "left a table's offsets unchanged");
                        None
                    }
                    loaded => loaded?,
                };
                let Some(table) = table else { continue };
                let writer = TableWriter::new(table, connector, settings.branch(&name));
                let metadata = writer.metadata();
                if is_listed
                    || !writer.ledger(&metadata)?.offsets().is_empty()
                    || writer.repair(&metadata)?.is_some()
                {
                    writer.reset_offsets(own_changes).await.map_err(in_table(&name))?;
                }
            }
            Ok(())
        })
    }
}
