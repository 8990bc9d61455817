//! Change data capture from MySQL and MariaDB, with Debezium's config keys, records and offsets.
//!
//! `task` alternates between `snapshot` and `stream`. The binlog describes the columns of its own
//! rows, so there is no schema history. `position` decides what is new, `binlog` and `types`
//! decode, and `table` and `envelope` build the records. `docs/reference/mysql-cdc.md` lists the
//! differences from Debezium.

mod binlog;
mod catalog;
mod envelope;
mod gaps;
mod incremental;
mod pins;
mod position;
mod reading;
mod repairs;
mod roster;
mod schema_changes;
mod server;
mod settings;
mod signals;
mod snapshot;
mod stamp;
mod stream;
mod table;
mod task;
#[cfg(test)]
mod tests;
mod types;
mod unrepaired;
mod validate;

use std::sync::Arc;

use futures::future::BoxFuture;
use ottla_connect_api::{
    Capture, ChangedDefault, Config, ConfigDef, Connector, Environment, RawConfig, Result,
    SourceConnector, SourceOffset, SourceOffsets, SourcePartition, SourceTask, TaskContext,
    Validation,
};

use super::{names, pins::PinSource, signal};

/// Either class works with either server. The class decides the names in the records.
pub(super) struct MySqlConnector {
    pub is_mariadb: bool,
}

impl Connector for MySqlConnector {
    fn classes(&self) -> &'static [&'static str] {
        if self.is_mariadb {
            &["io.debezium.connector.mariadb.MariaDbConnector"]
        } else {
            &["io.debezium.connector.mysql.MySqlConnector"]
        }
    }

    fn definition(&self) -> ConfigDef {
        settings::definition(self.is_mariadb)
    }

    fn changed_defaults(&self, config: &RawConfig) -> Vec<ChangedDefault> {
        let mut changed = super::settings::keys::changed_defaults(config, types::CHANGED_DEFAULTS);
        changed.extend(unrepaired::changed_default(config));
        changed
    }

    fn validate<'a>(
        &'a self,
        config: &'a Config,
        environment: &'a Environment,
    ) -> BoxFuture<'a, Validation> {
        Box::pin(validate::validate(config, self.is_mariadb, &environment.sandbox))
    }

    /// The binlog has one order.
    fn task_configs<'a>(
        &'a self,
        _: &'a Config,
        _: usize,
        _: &'a Environment,
    ) -> BoxFuture<'a, Result<Vec<RawConfig>>> {
        Box::pin(async { Ok(vec![RawConfig::new()]) })
    }
}

impl SourceConnector for MySqlConnector {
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
        let Some(offset) = offset else { return Ok(()) };
        names::check_partition(partition)?;
        signal::check_offset(offset, ottla_connect_database::mysql::quote_table)?;
        roster::Roster::new(Some(offset), &[].into())?;
        super::pins::check_offset(offset)?;
        super::repair::check_offset(offset)?;
        position::Position::from_offset(offset).map(drop)
    }

    fn start(
        &self,
        _cluster: String,
        context: TaskContext,
        offsets: SourceOffsets,
    ) -> BoxFuture<'static, Result<Box<dyn SourceTask>>> {
        let pins =
            PinSource { connector: context.id.connector.clone(), store: Arc::clone(&context.pins) };
        let settings = settings::Settings::new(&context.config, self.is_mariadb);
        Box::pin(async move {
            let task = task::Task::start(settings?, context, &offsets, pins).await?;
            Ok(Box::new(task) as Box<dyn SourceTask>)
        })
    }
}
