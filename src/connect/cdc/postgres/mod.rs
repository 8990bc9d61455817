//! Change data capture from PostgreSQL, with Debezium's config keys, records and offsets.
//!
//! `task` alternates between `snapshot` and `stream`. `position` decides what is new, and
//! `envelope`, `table` and `types` build the records; these four do no I/O.
//! `watch` maintains the publications, and checks that they deliver every captured change.
//! `docs/connect/postgres-cdc.md` lists the differences from Debezium.

mod arrivals;
mod catalog;
mod claim;
mod connection;
mod deferred;
mod envelope;
mod failover;
mod history;
mod lookup;
mod numbers;
mod pgoutput;
mod pins;
mod position;
mod reading;
mod settings;
mod setup;
mod signal;
mod slot;
mod snapshot;
mod stream;
mod table;
mod task;
#[cfg(test)]
mod tests;
mod types;
mod validate;
mod watch;

use std::sync::Arc;

use futures::future::BoxFuture;
use ottla_connect_api::{
    Capture, ChangedDefault, Config, ConfigDef, Connector, Environment, RawConfig, Result,
    SourceConnector, SourceOffset, SourceOffsets, SourcePartition, SourceTask, TaskContext,
    Validation,
};

use super::{MAX_BATCH_BYTES, names, pins::PinSource};

pub(super) struct PostgresConnector;

impl Connector for PostgresConnector {
    fn classes(&self) -> &'static [&'static str] {
        &["io.debezium.connector.postgresql.PostgresConnector"]
    }

    fn definition(&self) -> ConfigDef {
        settings::definition()
    }

    fn changed_defaults(&self, config: &RawConfig) -> Vec<ChangedDefault> {
        super::settings::keys::changed_defaults(config, settings::CHANGED_DEFAULTS)
    }

    fn validate<'a>(
        &'a self,
        config: &'a Config,
        environment: &'a Environment,
    ) -> BoxFuture<'a, Validation> {
        Box::pin(validate::validate(config, &environment.sandbox))
    }

    fn exclusive_resource(&self, config: &RawConfig) -> Option<(&'static str, String)> {
        Some(("slot.name", slot::identity(config)?))
    }

    /// A slot has one reader.
    fn task_configs<'a>(
        &'a self,
        _config: &'a Config,
        _max_tasks: usize,
        _environment: &'a Environment,
    ) -> BoxFuture<'a, Result<Vec<RawConfig>>> {
        Box::pin(async { Ok(vec![RawConfig::new()]) })
    }
}

impl SourceConnector for PostgresConnector {
    fn capture(&self) -> Option<&dyn Capture> {
        Some(self)
    }

    /// As in Debezium, this covers streamed changes. An interrupted snapshot starts again.
    fn supports_exactly_once(&self, _config: &Config) -> bool {
        true
    }

    fn defines_transactions(&self) -> bool {
        true
    }

    fn check_offset(
        &self,
        partition: &SourcePartition,
        offset: Option<&SourceOffset>,
    ) -> Result<()> {
        let Some(offset) = offset.filter(|_| !watch::is_ledger_part(partition)) else {
            return Ok(());
        };
        names::check_partition(partition)?;
        signal::check_offset(offset)?;
        super::repair::check_offset(offset)?;
        super::pins::check_offset(offset)?;
        position::Position::from_offset(offset).map(drop)
    }

    fn start(
        &self,
        cluster: String,
        context: TaskContext,
        offsets: SourceOffsets,
    ) -> BoxFuture<'static, Result<Box<dyn SourceTask>>> {
        let pins =
            PinSource { connector: context.id.connector.clone(), store: Arc::clone(&context.pins) };
        Box::pin(async move {
            let task = task::Task::start(&cluster, context, offsets, pins).await?;
            Ok(Box::new(task) as Box<dyn SourceTask>)
        })
    }
}
