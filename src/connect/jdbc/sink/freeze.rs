//! Keeps a PostgreSQL table whole for its readers when the sink changes a column's type.
//!
//! That change rewrites the table, and a transaction with an older snapshot sees none of the rewritten
//! rows. Every snapshot sees frozen rows, so the same transaction loads them again with `COPY FREEZE`.
//! Such a reader has not used the table yet, or the change would have waited for its lock.
//!
//! MySQL needs none of this: it fails a reader whose snapshot is older than the table's last rebuild.

use bytes::Bytes;
use futures::{SinkExt as _, TryStreamExt as _};
use ottla_connect_api::{Error, Result};

use super::table::{Generation, Table};
use crate::session::{Dialect, Fault, Session};

/// The rows pass through the task in parts of this size, because one session cannot read and write
/// concurrently, and no other sees them.
const PART_BYTES: usize = if cfg!(test) { 1 << 10 } else { 8 << 20 };
const ROWS: &str = "pg_temp.ottla_sink_rows";

/// Precedes the `clauses` of an `ALTER TABLE` that change a type. Fails if the table's rows cannot be
/// loaded again.
pub(super) fn check(table: &Table, clauses: &[String], dialect: Dialect) -> Result<()> {
    let found = &table.dependencies;
    let is_plain = !(found.intercepts_writes
        || found.is_referenced
        || found.is_partitioned
        || found.has_children);
    if is_plain || dialect == Dialect::MySql {
        return Ok(());
    }
    Err(Error::fatal(format!(
        "a column needs another type, which would show the table empty to open transactions, because \
         it has triggers, rules, policies, partitions, children or foreign keys to it; while no \
         transaction is about to read it, run: ALTER TABLE {} {}",
        table.name,
        clauses.join(", ")
    )))
}

/// Follows the last write of a transaction that has changed a type.
pub(super) async fn reload(session: &Session, table: &Table) -> Result<(), Fault> {
    let Session::Postgres(client) = session else { return Ok(()) };
    let stored = table.columns.values().filter(|it| it.generation != Generation::Expression);
    let (columns, aliases): (Vec<_>, Vec<_>) =
        stored.enumerate().map(|(index, it)| (&*it.sql, format!("c{index}"))).unzip();
    let (name, columns, aliases) = (&table.name, columns.join(", "), aliases.join(", "));
    // A table with pending checks cannot be truncated.
    let set_aside = format!(
        "SET CONSTRAINTS ALL IMMEDIATE;
         CREATE TEMP TABLE {ROWS} (part, {aliases}) ON COMMIT DROP AS
         SELECT sum(octet_length(ROW({columns})::text)) OVER (ROWS UNBOUNDED PRECEDING) / {PART_BYTES},
                {columns}
         FROM {name};
         CREATE INDEX ON {ROWS} (part);
         TRUNCATE {name}"
    );
    session.execute(&set_aside).await?;
    let last = session.number(&format!("SELECT max(part) FROM {ROWS}")).await?;
    let write = format!("COPY {name} ({columns}) FROM STDIN (FREEZE)");
    for part in 0..=last.unwrap_or(-1) {
        let read = format!("COPY (SELECT {aliases} FROM {ROWS} WHERE part = {part}) TO STDOUT");
        let rows: Vec<Bytes> = client.copy_out(&read).await?.try_collect().await?;
        let mut input = std::pin::pin!(client.copy_in(&write).await?);
        for row in rows {
            input.feed(row).await?;
        }
        input.finish().await?;
    }
    Ok(())
}
