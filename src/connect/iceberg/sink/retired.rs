//! Drops the columns that a config lists, and keeps older records from adding them again.
//!
//! A token names a table's UUID and a field ID, so it never applies to a later column of that name.

use std::{collections::BTreeMap, sync::Arc};

use ottla_connect_api::{Error, Result};
use serde_json::{Value as Json, json};

use super::layout::Layout;
use crate::{
    commit::TableWriter,
    spec::{Change, Field, TableMetadata, Update},
};

/// Starts the property with a dropped column's name, and the time of its drop. Its ID follows.
const PROPERTY: &str = "ottla.dropped-column.";
/// A capture that excludes the column too gets its new config just after the sink.
const GRACE_MS: i64 = 60_000;
const ATTEMPTS: usize = 20;

fn token(table: &TableMetadata, column: &Field) -> String {
    format!("{}/{}", table.table_uuid, column.id)
}

/// Whether the key, a partition spec or a sort order depends on the column.
fn is_needed(table: &TableMetadata, column: &Field) -> bool {
    let partitions = table.partition_specs.iter().flat_map(|spec| &spec.fields);
    let orders = table.other.get("sort-orders").and_then(Json::as_array).into_iter().flatten();
    let sorted = orders.filter_map(|order| order["fields"].as_array()).flatten();
    let sorted = sorted.filter_map(|field| field["source-id"].as_i64()?.try_into().ok());
    let keys = table.schema().identifier_field_ids.iter().copied();
    let needed = Vec::from_iter(keys.chain(partitions.map(|it| it.source_id)).chain(sorted));
    let mut pending = vec![column];
    let mut parts =
        std::iter::from_fn(|| pending.pop().inspect(|it| pending.extend(it.kind.children())));
    parts.any(|part| needed.contains(&part.id))
}

/// A column as the worker's tables route lists it.
pub(super) fn describe(table: &TableMetadata, column: &Field) -> Json {
    let token = (!is_needed(table, column)).then(|| token(table, column));
    json!({ "name": column.name, "drop": token })
}

/// The columns that `tokens` name. Fails if one cannot be dropped.
pub(super) fn select<'a>(table: &'a TableMetadata, tokens: &[&str]) -> Result<Vec<&'a Field>> {
    let columns = &table.schema().fields;
    let selected = columns.iter().filter(|column| tokens.contains(&&*token(table, column)));
    let selected = Vec::from_iter(selected);
    let is_all = selected.len() == columns.len();
    match selected.iter().find(|column| is_all || is_needed(table, column)) {
        Some(Field { name, .. }) => Err(Error::fatal(format!(
            "the column '{name:.200}' cannot be dropped, because the table's key, partitions or sort \
             order need it; remove it from the table's ottla.drop.columns"
        ))),
        None => Ok(selected),
    }
}

/// `repair` is the ID of the one in progress, whose publication then drops them.
pub(super) async fn drop_columns(
    writer: &TableWriter,
    tokens: &[&str],
    repair: Option<i64>,
) -> Result<()> {
    for _ in 0..ATTEMPTS {
        let table = writer.metadata();
        let columns = select(&table, tokens)?;
        if columns.is_empty() {
            return Ok(());
        }
        let property = |column: &&Field| {
            (format!("{PROPERTY}{}", column.id), json!((&column.name, writer.now_ms())).to_string())
        };
        let updates = BTreeMap::from_iter(columns.iter().map(property));
        let updates = vec![Update::SetProperties { updates }];
        let record = Change { updates, ..Change::new(&table) };
        writer.change(|_| Ok(Some(record.clone()))).await?;
        let mut schema = table.schema().clone();
        schema.fields.retain(|field| !columns.contains(&field));
        writer.update_schema(&schema, repair).await?;
    }
    Err(Error::retriable("cannot drop a column, because other writers keep changing the schema"))
}

/// The names of a table's dropped columns, each with the time of its drop.
pub(super) struct Retired(Vec<(Arc<str>, i64)>);

impl Retired {
    pub(super) fn new(table: &TableMetadata, layout: &Layout) -> Self {
        let stored = table.properties.iter().filter(|(key, _)| key.starts_with(PROPERTY));
        let dropped = stored.filter_map(|(_, it)| serde_json::from_str::<(String, i64)>(it).ok());
        let absent = dropped.filter(|(name, _)| layout.find(name).is_none());
        Self(absent.map(|(name, time)| (name.into(), time)).collect())
    }

    /// The fields to ignore in a record. `repair` is the ID of the one in progress, which is also its
    /// start time. A later repair shows which columns the source has, even within the grace period.
    pub(super) fn names(
        &self,
        timestamp_ms: Option<i64>,
        repair: Option<i64>,
    ) -> impl Iterator<Item = Arc<str>> {
        let is_older = move |(_, dropped_ms): &&(Arc<str>, i64)| {
            timestamp_ms < Some(dropped_ms.saturating_add(GRACE_MS)) && repair <= Some(*dropped_ms)
        };
        self.0.iter().filter(is_older).map(|(name, _)| name.clone())
    }
}
