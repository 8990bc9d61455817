//! Reports the problems that describe written rows.
//!
//! Invariant: a problem is durable before the transaction of its rows commits, so no crash hides it.

use std::collections::{BTreeMap, BTreeSet};

use ottla_connect_api::{History, Report, Result};

use super::{options::Options, table::TableName};
use crate::{
    connection::not_data,
    session::{Fault, Session},
};

/// Messages by key.
pub(super) type Found = BTreeMap<String, String>;

pub(super) struct Problems {
    pub(super) report: Report,
    pub(super) history: History,
}

impl Problems {
    /// Returns once the problems are durable.
    pub(super) async fn raise(&self, mut found: Found) -> Result<()> {
        found.retain(|key, _| !self.report.has_past_problem(key));
        if found.is_empty() {
            return Ok(());
        }
        found.into_iter().for_each(|(key, message)| self.report.set_past_problem(&key, message));
        self.history.store_losses().await
    }

    /// Withdraws the problems that committed rows have repaired.
    pub(super) async fn resolve(&self, mut keys: BTreeSet<String>) -> Result<()> {
        keys.retain(|key| self.report.has_past_problem(key));
        if keys.is_empty() {
            return Ok(());
        }
        keys.iter().for_each(|key| self.report.resolve_past_problem(key));
        self.history.store_losses().await
    }

    /// Withdraws the problems `repaired`, even dismissed ones, and raises `found`.
    pub(super) async fn replace(&self, repaired: Vec<String>, found: Found) -> Result<()> {
        repaired.iter().for_each(|key| self.report.resolve_past_problem(key));
        found.into_iter().for_each(|(key, message)| self.report.set_past_problem(&key, message));
        self.history.store_losses().await
    }

    /// Moves the connector's problems out of the table in which release 0.5.0 kept them.
    pub(super) async fn import(
        &self,
        client: &Session,
        connector: &str,
        options: &Options,
    ) -> Result<()> {
        let failed = |fault: Fault| not_data(fault.error).context("cannot import stored problems");
        let parse = |name| TableName::parse(&format!("{name}_problems"), options).ok();
        let Some(table) = options.progress_table.as_ref().and_then(parse) else { return Ok(()) };
        if !table.allows(client, &["SELECT", "DELETE"]).await.map_err(failed)? {
            return Ok(());
        }
        let dialect = client.dialect();
        let own = format!("FROM {table} WHERE connector = {}", dialect.literal(connector)?);
        let select = format!("SELECT {}, message {own}", dialect.identifier("key")?);
        let rows = client.query(&select).await.map_err(failed)?;
        if rows.is_empty() {
            return Ok(());
        }
        for row in rows {
            self.report.import_past_problem(row.text(0), row.text(1).to_owned());
        }
        self.history.store_losses().await?;
        client.execute(&format!("DELETE {own}")).await.map_err(failed)
    }
}
