//! The sink connector, under Confluent's and Debezium's class names.
//!
//! A record becomes a `change`, and then a `row` of its `table`, which `evolution` creates or extends.
//! `widening` finds the columns that are too narrow, and `targets` the tables that were dropped.
//! A `witness` row shows those that have lost their rows. `freeze` keeps a table readable while a type changes.
//! A `batch` groups rows into `statement`s as far as the tables' dependencies allow. The `writer`
//! runs them in one `transaction` with the `progress`, while the `task` holds `locks`. Its
//! `findings` become counts and `problems`. `foreign_keys` handles rows that depend on each other.
//! A `repair` replaces the rows of one `source` table, unless its copy has other `writers`. A topic whose
//! table fails is `paused`. `mysql` has the catalog queries, statements and values that differ from PostgreSQL's.

mod batch;
mod change;
mod counts;
mod destination;
mod evolution;
mod findings;
mod foreign_keys;
mod freeze;
mod locks;
mod mysql;
mod options;
mod paused;
mod problems;
mod progress;
mod repair;
mod row;
mod source;
mod statement;
mod table;
mod targets;
mod task;
#[cfg(test)]
mod tests;
mod transaction;
mod values;
mod widening;
mod witness;
mod writer;
mod writers;

use std::collections::BTreeMap;

use futures::future::BoxFuture;
use ottla_client::Partition;
use ottla_connect_api::{
    ChangedDefault, Config, ConfigDef, Connector, Environment, Error, History, OnRepair,
    OnUnchanged, Problem, RawConfig, Result, SinkConnector, SinkTask, TaskContext, Validation,
};
use ottla_connect_database::transport::ConnectCause;
use ottla_core::base::TopicId;

use self::{
    options::{KeyMode, Options, PROGRESS_TABLE, TRUNCATE},
    progress::Progress,
    table::{Catalog, TableName},
};
use super::{
    connection::{self, CATALOG_TIMEOUT, Database, within},
    session::Session,
};

/// Whose keys and defaults the connector has.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Flavor {
    Confluent,
    /// Also unwraps change events.
    Debezium,
}

pub(super) struct JdbcSink(pub(super) Flavor);

impl Connector for JdbcSink {
    fn classes(&self) -> &'static [&'static str] {
        match self.0 {
            Flavor::Confluent => &["io.confluent.connect.jdbc.JdbcSinkConnector"],
            Flavor::Debezium => &["io.debezium.connector.jdbc.JdbcSinkConnector"],
        }
    }

    fn definition(&self) -> ConfigDef {
        options::definition(self.0)
    }

    fn changed_defaults(&self, config: &RawConfig) -> Vec<ChangedDefault> {
        let keeps_rows =
            config.get("delete.enabled").is_some_and(|it| it.trim().eq_ignore_ascii_case("false"));
        Vec::from_iter((self.0 == Flavor::Debezium && !keeps_rows).then_some(ChangedDefault {
            key: TRUNCATE,
            former: "false",
            effect: "a truncate empties its table with delete.enabled=true, and is a bad record otherwise",
            changes_schema: false,
        }))
    }

    fn validate<'a>(
        &'a self,
        config: &'a Config,
        environment: &'a Environment,
    ) -> BoxFuture<'a, Validation> {
        Box::pin(async {
            let mut found = connection::review(config, Vec::new());
            found.errors = match Options::new(config, self.0) {
                Ok(options) => {
                    let check = check_tables(config, &options, environment, &mut found.warnings);
                    let checked = within(CATALOG_TIMEOUT, check).await;
                    checked.unwrap_or_else(|error| vec![connection::problem(error)])
                }
                Err(problem) => vec![problem],
            };
            found
        })
    }
}

impl SinkConnector for JdbcSink {
    fn keeps_exact_headers(&self, _config: &Config) -> bool {
        true
    }

    fn on_unchanged(&self, _config: &Config) -> OnUnchanged {
        OnUnchanged::ResolvesEvents
    }

    fn on_repair(&self, config: &Config) -> OnRepair {
        match Options::new(config, self.0) {
            Ok(options) if options.replaces_rows() => OnRepair::Replaces,
            Ok(Options { key_mode: KeyMode::RecordKey | KeyMode::RecordValue, .. }) => {
                OnRepair::KeepsRows
            }
            _ => OnRepair::Appends,
        }
    }

    fn isolates_topics(&self, config: &Config) -> bool {
        Options::new(config, self.0).is_ok_and(|options| !options.shares_table())
    }

    fn start(
        &self,
        context: TaskContext,
        history: History,
    ) -> BoxFuture<'static, Result<Box<dyn SinkTask>>> {
        Box::pin(task::start(context, history, self.0))
    }

    fn alter_offsets<'a>(
        &'a self,
        _topics: BTreeMap<String, TopicId>,
        connector: &'a str,
        config: &'a Config,
        environment: &'a Environment,
        changes: Option<BTreeMap<Partition, Option<i64>>>,
    ) -> BoxFuture<'a, Result<()>> {
        Box::pin(within(CATALOG_TIMEOUT, async move {
            let options = Options::new(config, self.0).map_err(|it| Error::Fatal(it.message))?;
            if options.progress_table.is_none() {
                return Ok(());
            }
            let client = options.database.connect(&environment.sandbox, &[]).await?;
            let partitions = changes.map(|changes| changes.into_keys().collect());
            let mut progress = Progress::new(connector, &options, History::default())?;
            progress.check(&client).await?;
            repair::forget_offsets(&client, &progress, &options, partitions.as_ref()).await?;
            progress.forget(&client, partitions).await
        }))
    }
}

/// Checks the password, and the tables whose names are known before any record arrives.
async fn check_tables(
    config: &Config,
    options: &Options,
    environment: &Environment,
    warnings: &mut Vec<Problem>,
) -> Result<Vec<Problem>> {
    let is_created = matches!(&options.database, Database::MySql(database) if database.is_created);
    let client = match options.database.connect(&environment.sandbox, &[]).await {
        Ok(client) => client,
        // The task creates the database.
        Err(failure) if is_created && failure.cause == ConnectCause::MissingDatabase => {
            return Ok(Vec::new());
        }
        Err(failure) => return Ok(vec![connection::problem(failure)]),
    };
    if let Session::MySql(session) = &client
        && let Ok(name) = TableName::parse(&options.table_name("topic"), options)
    {
        let warning = mysql::catalog::check_triggers(session, &name.schema).await;
        warnings
            .extend(warning.map_err(|it| it.error)?.map(|it| Problem::new("connection.url", it)));
    }
    let raw = |key: &str| config.raw().get(key).map_or("", |value| value.trim());
    let topics: Vec<_> = if !options.table_format.contains("${") {
        vec![""]
    } else if raw("transforms").is_empty() && !options.table_format.contains("${source.") {
        raw("topics").split(',').map(str::trim).filter(|topic| !topic.is_empty()).collect()
    } else {
        Vec::new()
    };
    let catalog = Catalog::prepare(&client).await?;
    let progress = Progress::new("", options, History::default()).err();
    let mut problems = Vec::from_iter(progress.map(|error| Problem::new(PROGRESS_TABLE, error)));
    for listed in &options.cascade_tables {
        let find = async { catalog.describe(&client, &TableName::parse(listed, options)?).await };
        if !matches!(find.await, Ok(Some(_))) {
            let message =
                format!("the destination has no table {listed}; name each as schema.table");
            warnings.push(Problem::new(options::CASCADE_TABLES, message));
        }
    }
    for topic in topics {
        let check = async {
            let name = TableName::parse(&options.table_name(topic), options)?;
            match catalog.describe(&client, &name).await? {
                None if !options.creates_tables => Err(name.missing(options)),
                _ => Ok(()),
            }
        };
        problems.extend(check.await.err().map(|error| Problem::new(options.keys.table, error)));
    }
    Ok(problems)
}
