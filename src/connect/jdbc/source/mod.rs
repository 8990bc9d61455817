//! The polling source connector.

mod columns;
mod cursor;
mod describe;
mod horizon;
mod options;
mod position;
mod query;
mod tables;
mod task;
#[cfg(test)]
mod tests;

use futures::future::BoxFuture;
use ottla_connect_api::{
    ChangedDefault, Config, ConfigDef, Connector, Environment, Error, Problem, RawConfig, Result,
    SourceConnector, SourceOffset, SourceOffsets, SourcePartition, SourceTask, TaskContext,
    Validation,
};

use self::{
    options::{GRANULARITY, Options, TASK_TABLES},
    position::Position,
    query::Query,
    tables::{Input, Table},
};
use super::connection::{self, CATALOG_TIMEOUT, within};

pub(super) struct JdbcSource;

impl Connector for JdbcSource {
    fn classes(&self) -> &'static [&'static str] {
        &["io.confluent.connect.jdbc.JdbcSourceConnector"]
    }

    fn definition(&self) -> ConfigDef {
        options::definition()
    }

    fn changed_defaults(&self, _config: &RawConfig) -> Vec<ChangedDefault> {
        vec![ChangedDefault {
            key: GRANULARITY,
            former: "connect_logical",
            effect: "times and timestamps keep their microseconds, in Debezium's types",
            changes_schema: true,
        }]
    }

    fn validate<'a>(
        &'a self,
        config: &'a Config,
        environment: &'a Environment,
    ) -> BoxFuture<'a, Validation> {
        Box::pin(async {
            let mut review = connection::review(config, Vec::new());
            review.errors = match Options::new(config) {
                Ok(options) => within(
                    CATALOG_TIMEOUT,
                    check_database(&options, environment, &mut review.warnings),
                )
                .await
                .unwrap_or_else(|error| vec![connection::problem(error)]),
                Err(problem) => vec![problem],
            };
            review
        })
    }

    fn task_configs<'a>(
        &'a self,
        config: &'a Config,
        max_tasks: usize,
        environment: &'a Environment,
    ) -> BoxFuture<'a, Result<Vec<RawConfig>>> {
        Box::pin(within(CATALOG_TIMEOUT, async move {
            let options = Options::new(config).map_err(|problem| Error::Fatal(problem.message))?;
            if options.query.is_some() {
                return Ok(vec![RawConfig::new()]);
            }
            let client = options.connect(&environment.sandbox).await?;
            let tables = tables::list(&client, &options).await?;
            if tables.is_empty() {
                return Err(Error::retriable(
                    "no table matches; check the table lists, schema.pattern and table.types",
                ));
            }
            let count = max_tasks.clamp(1, tables.len());
            let task_config = |task| {
                let share: Vec<&Table> = tables.iter().skip(task).step_by(count).collect();
                RawConfig::from([(TASK_TABLES.to_owned(), serde_json::json!(share).to_string())])
            };
            Ok((0..count).map(task_config).collect())
        }))
    }
}

impl SourceConnector for JdbcSource {
    /// An offset is exact only if it identifies one row. Timestamps repeat, and a query's join may
    /// repeat an incrementing column.
    fn supports_exactly_once(&self, config: &Config) -> bool {
        config.choice("mode").ends_with("incrementing") && config.get("query").is_none()
    }

    fn check_offset(
        &self,
        partition: &SourcePartition,
        offset: Option<&SourceOffset>,
    ) -> Result<()> {
        let Some(offset) = offset else { return Ok(()) };
        let partition = partition.to_json();
        if !partition["table"].is_string() && partition["query"] != "query" {
            return Err(Error::fatal(
                r#"the partition must be {"protocol":"1","table":"…"} or {"query":"query"}"#,
            ));
        }
        Position::from_offset(offset).map(drop)
    }

    fn start(
        &self,
        _cluster: String,
        context: TaskContext,
        offsets: SourceOffsets,
    ) -> BoxFuture<'static, Result<Box<dyn SourceTask>>> {
        Box::pin(task::start(context, offsets))
    }
}

/// Checks that the tables exist, and that each query is valid and permitted.
async fn check_database(
    options: &Options,
    environment: &Environment,
    warnings: &mut Vec<Problem>,
) -> Result<Vec<Problem>> {
    let client = match options.connect(&environment.sandbox).await {
        Ok(client) => client,
        Err(failure) => return Ok(vec![connection::problem(failure)]),
    };
    let mut problems = Vec::new();
    let inputs = match &options.query {
        Some(query) => vec![Input::Query(query.clone())],
        None => match tables::list(&client, options).await {
            Ok(tables) => {
                problems = tables::missing(&tables, options);
                tables.into_iter().map(Input::Table).collect()
            }
            Err(error) => return Ok(vec![Problem::new("table.whitelist", error)]),
        },
    };
    match horizon::check_visibility(&client, options).await {
        Ok((_, warning)) => warnings.extend(warning.map(|it| Problem::new("connection.user", it))),
        Err(fault) => {
            let key = if options.query.is_some() { "query" } else { "table.types" };
            problems.push(Problem::new(key, fault.error));
        }
    }
    for input in inputs {
        let key = if options.query.is_some() { "query" } else { "mode" };
        let check = async {
            let query = Query::new(&client, &input, options).await?;
            let zone = query.check_zone(&client, options).await?;
            warnings.extend(zone.map(|it| Problem::new("db.timezone", format!("{input}: {it}"))));
            query.check(&client).await
        };
        if let Err(error) = check.await {
            problems.push(Problem::new(key, error.context(format_args!("cannot read {input}"))));
        }
    }
    Ok(problems)
}
