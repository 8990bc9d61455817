//! `ElasticsearchSinkConnector`: writes records as documents to Elasticsearch or OpenSearch.
//!
//! A task buffers nothing between calls: `put` returns once the server has stored or rejected each
//! record. It follows the public documentation of Confluent's connector, and of Aiven's two.
#![cfg_attr(doc, doc = include_str!("README.md"))]

mod action;
mod bulk;
mod client;
mod document;
mod identity;
mod indices;
mod keys;
mod lane;
mod mapping;
mod response;
mod target;
mod task;
#[cfg(test)]
mod tests;
mod upserts;
mod validate;

use std::sync::Arc;

use futures::future::BoxFuture;
use ottla_connect_api::{
    Catalog, Config, ConfigDef, Connector, ConnectorKind, Environment, Error, History, OnRepair,
    OnUnchanged, Problem, Result, SinkConnector, SinkTask, TaskContext, Validation,
};

use self::{action::Template, identity::Pinned, target::Targets, task::Task};

pub fn register(catalog: &mut Catalog) {
    // Confluent's comes first, because both have the simple name ElasticsearchSinkConnector.
    for is_aiven in [false, true] {
        catalog.connectors.push(ConnectorKind::Sink(Arc::new(ElasticsearchSink { is_aiven })));
    }
}

struct ElasticsearchSink {
    is_aiven: bool,
}

impl ElasticsearchSink {
    fn check_keys(&self, config: &Config) -> Result<(), Problem> {
        if self.is_aiven { keys::check_aiven(config) } else { Ok(()) }
    }
}

impl Connector for ElasticsearchSink {
    fn classes(&self) -> &'static [&'static str] {
        if !self.is_aiven {
            return &["io.confluent.connect.elasticsearch.ElasticsearchSinkConnector"];
        }
        &[
            "io.aiven.kafka.connect.opensearch.OpenSearchSinkConnector",
            "io.aiven.kafka.connect.opensearch.OpensearchSinkConnector",
            "io.aiven.connect.elasticsearch.ElasticsearchSinkConnector",
        ]
    }

    fn definition(&self) -> ConfigDef {
        if self.is_aiven { keys::aiven_definition() } else { keys::definition() }
    }

    fn validate<'a>(
        &'a self,
        config: &'a Config,
        environment: &'a Environment,
    ) -> BoxFuture<'a, Validation> {
        Box::pin(async {
            let mut found = validate::review(config, &environment.sandbox).await;
            found.errors.extend(self.check_keys(config).err());
            found
        })
    }
}

impl SinkConnector for ElasticsearchSink {
    fn on_unchanged(&self, _config: &Config) -> OnUnchanged {
        OnUnchanged::ResolvesRows
    }

    fn on_repair(&self, config: &Config) -> OnRepair {
        let is_data_stream = Targets::new(config).is_ok_and(|targets| targets.is_data_stream());
        let is_keyed = Template::new(config, is_data_stream).is_ok_and(|it| it.replaces_by_key());
        if is_keyed { OnRepair::KeepsRows } else { OnRepair::Appends }
    }

    fn start(
        &self,
        context: TaskContext,
        _: History,
    ) -> BoxFuture<'static, Result<Box<dyn SinkTask>>> {
        let checked = self.check_keys(&context.config);
        Box::pin(async move {
            let TaskContext { config, environment, report, pins, .. } = context;
            let task = checked.and_then(|()| Task::new(&config, &environment.sandbox, report));
            let mut task = task.map_err(|it| Error::fatal(it.message))?;
            task.indices.pinned = Pinned(pins);
            let task: Box<dyn SinkTask> = Box::new(task);
            Ok(task)
        })
    }
}
