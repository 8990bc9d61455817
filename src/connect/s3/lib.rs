//! `S3SinkConnector`: stores each record once, in Parquet, JSON, Avro or raw files.
//!
//! `commit` describes the protocol, and `manifest` holds its decisions and invariants.
#![cfg_attr(doc, doc = include_str!("README.md"))]

pub mod client;
mod commit;
mod format;
mod keys;
mod manifest;
mod partitioner;
mod path_format;
mod projection;
mod rotation;
mod settings;
mod siblings;
mod task;
#[cfg(test)]
mod tests;
mod writer;

use std::{collections::BTreeMap, sync::Arc};

use futures::future::BoxFuture;
use ottla_client::Partition;
use ottla_connect_api::{
    Catalog, ChangedDefault, Config, ConfigDef, Connector, ConnectorKind, Environment, Error,
    History, Problem, RawConfig, Result, SinkConnector, SinkTask, TaskContext, Validation,
};
use ottla_core::base::{TopicId, run_blocking_inline};

use self::{commit::Bucket, settings::Settings, task::Task};

pub fn register(catalog: &mut Catalog) {
    catalog.connectors.push(ConnectorKind::Sink(Arc::new(S3Sink)));
}

struct S3Sink;

fn open(connector: &str, config: &Config, environment: &Environment) -> Result<(Settings, Bucket)> {
    let invalid = |problem: Problem| Error::fatal(problem.message);
    let settings = Settings::new(config).map_err(invalid)?;
    let store = run_blocking_inline(|| client::connect(config, &environment.sandbox));
    let bucket = Bucket::new(store.map_err(invalid)?, &settings.commit_prefix, connector);
    Ok((settings, bucket))
}

impl Connector for S3Sink {
    fn classes(&self) -> &'static [&'static str] {
        &["io.confluent.connect.s3.S3SinkConnector"]
    }

    fn definition(&self) -> ConfigDef {
        keys::definition()
    }

    fn changed_defaults(&self, config: &RawConfig) -> Vec<ChangedDefault> {
        let mut classes =
            ["format.class", keys::KEYS_FORMAT].into_iter().filter_map(|it| config.get(it));
        let is_json =
            classes.any(|class| class.trim().to_ascii_lowercase().ends_with("jsonformat"));
        Vec::from_iter(is_json.then_some(ChangedDefault {
            key: "json.decimal.format",
            former: "BASE64",
            effect: "a decimal is a JSON number, because Base64 omits its scale",
            changes_schema: true,
        }))
    }

    fn validate<'a>(
        &'a self,
        config: &'a Config,
        environment: &'a Environment,
    ) -> BoxFuture<'a, Validation> {
        Box::pin(async {
            let store = run_blocking_inline(|| client::connect(config, &environment.sandbox));
            let errors = match (Settings::new(config), store) {
                (Ok(settings), Ok(store)) => {
                    let directory = commit::parse_path(&settings.commit_prefix).unwrap_or_default();
                    Vec::from_iter(client::check_access(&*store, &directory).await)
                }
                (settings, store) => settings.err().into_iter().chain(store.err()).collect(),
            };
            Validation { errors, warnings: keys::ignored(config) }
        })
    }
}

impl SinkConnector for S3Sink {
    fn start(
        &self,
        context: TaskContext,
        history: History,
    ) -> BoxFuture<'static, Result<Box<dyn SinkTask>>> {
        Box::pin(async move {
            let TaskContext { id, config, environment, report, .. } = context;
            let (settings, bucket) = open(&id.connector, &config, &environment)?;
            bucket.check(id.task).await?;
            let task: Box<dyn SinkTask> =
                Box::new(Task::new(settings, bucket, environment.clock, history, report));
            Ok(task)
        })
    }

    fn stores_header_text(&self, config: &Config) -> bool {
        config.flag(keys::STORE_HEADERS)
    }

    fn alter_offsets<'a>(
        &'a self,
        _topics: BTreeMap<String, TopicId>,
        connector: &'a str,
        config: &'a Config,
        environment: &'a Environment,
        changes: Option<BTreeMap<Partition, Option<i64>>>,
    ) -> BoxFuture<'a, Result<()>> {
        Box::pin(async move {
            let (_, bucket) = open(connector, config, environment)?;
            bucket.alter_offsets(changes).await
        })
    }
}
