//! Reads a row from its table, for the rare change whose record the WAL cannot complete.
//!
//! The row may be newer than the change. The changes in between follow in the stream, so a copy
//! ends with the right values.

use std::time::Duration;

use ottla_connect_api::{Error, Result};
use ottla_connect_database::postgres::{quote_identifier, quote_literal};
use tokio::time::sleep;

use super::{
    connection::Connection,
    pgoutput::Cell,
    table::{Row, Table},
};

const VISIBILITY_ATTEMPTS: u32 = 100;
const VISIBILITY_BACKOFF: Duration = Duration::from_millis(50);

/// A row's values in the table's columns. Those that no record contains are null.
pub(super) struct Found(Vec<Option<String>>);

impl Found {
    pub(super) fn cells(&self) -> Vec<Cell<'_>> {
        self.0.iter().map(|text| text.as_deref().map_or(Cell::Null, Cell::Text)).collect()
    }
}

/// Waits until queries see a transaction. It is in the WAL before a synchronous standby has it.
pub(super) async fn await_visible(connection: &mut Connection, xid: u32) -> Result<()> {
    let sql = format!("SELECT pid FROM pg_locks WHERE transactionid = '{xid}' AND granted");
    for _ in 0..VISIBILITY_ATTEMPTS {
        if connection.query::<1>(&sql).await?.is_empty() {
            return Ok(());
        }
        sleep(VISIBILITY_BACKOFF).await;
    }
    Err(Error::retriable(format!(
        "the transaction {xid} has not completed its commit; check the synchronous standbys"
    )))
}

/// Returns the row that has the key of `row`, if the table and the row still exist.
pub(super) async fn find(
    connection: &mut Connection,
    oid: u32,
    table: &Table,
    row: Row<'_>,
) -> Result<Option<Found>> {
    let sql = format!(
        "SELECT CASE relkind WHEN 'p' THEN '' ELSE 'ONLY ' END || oid::regclass
         FROM pg_class WHERE oid = {oid}"
    );
    let Some([name]) = connection.query(&sql).await?.pop() else { return Ok(None) };
    let column = |index: usize| quote_identifier(&table.description.columns[index].attribute.name);
    let condition = |index: usize| {
        Ok(match row.cell(index) {
            Cell::Text(text) => format!("{} = {}", column(index)?, quote_literal(text)?),
            _ => format!("{} IS NULL", column(index)?),
        })
    };
    let conditions = table.key_indexes().map(condition).collect::<Result<Vec<_>>>()?;
    let selected = |index| if table.uses(index) { column(index) } else { Ok("NULL".to_owned()) };
    let columns = (0..table.description.columns.len()).map(selected).collect::<Result<Vec<_>>>()?;
    let sql = format!(
        "SELECT {} FROM {name} WHERE {} LIMIT 1",
        columns.join(", "),
        conditions.join(" AND ")
    );
    Ok(connection.query_row(&sql).await?.map(Found))
}
