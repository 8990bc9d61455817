//! A mirror's routing and conversions without its task, for a comparison. It writes nothing.

use std::collections::BTreeSet;

use futures::future::BoxFuture;
use ottla_connect_api::{
    ComparisonRequest, Config, Data, Environment, Error, Result, SinkRecord, SinkTables,
};
use serde_json::{Value as Json, json};

use super::{
    change::Operation,
    keyed::Keyed,
    keys,
    layout::{Layout, Row},
    retired::{self, Retired},
    settings::Settings,
    task::{in_table, route},
};
use crate::{
    catalog::{Catalog, Table, TableName},
    commit::TableWriter,
    compare,
    rows::{Key, Leaf},
    spec::{MAIN, Snapshot},
};

const MAX_LACKING: usize = 100;

/// An Iceberg sink's catalog, and the settings that route records to its tables.
pub(crate) struct Tables {
    settings: Settings,
    catalog: Catalog,
    /// The columns that describe a row's last record, which a snapshot does not repeat.
    pub(crate) record_columns: Vec<String>,
}

impl SinkTables for Tables {
    fn is_mirror(&self) -> bool {
        self.settings.changes.is_some()
    }

    fn describe<'a>(&'a self, connector: &'a str) -> BoxFuture<'a, Result<Json>> {
        Box::pin(self.describe_listed(connector))
    }

    fn compare(
        self: Box<Self>,
        request: ComparisonRequest,
    ) -> BoxFuture<'static, Result<Json, String>> {
        Box::pin(async move { compare::run(*self, request).await.map(|tables| json!(tables)) })
    }
}

impl Tables {
    pub(super) fn open(config: &Config, environment: &Environment) -> Result<Self> {
        let (settings, catalog) =
            super::open(config, environment).map_err(|it| Error::fatal(it.message))?;
        let keys = [
            keys::HEADERS_COLUMN,
            keys::TOPIC_COLUMN,
            keys::PARTITION_COLUMN,
            keys::OFFSET_COLUMN,
            keys::TIMESTAMP_COLUMN,
            keys::CDC_FIELD,
        ];
        let names = keys.iter().filter_map(|key| config.get(key)).chain([keys::TRANSFORM_FIELD]);
        Ok(Self { settings, catalog, record_columns: names.map(str::to_owned).collect() })
    }

    pub(crate) fn listed(&self) -> Vec<String> {
        self.settings.tables.iter().map(|(name, _)| name.clone()).collect()
    }

    async fn describe_listed(&self, connector: &str) -> Result<Json> {
        let mut tables = Vec::new();
        for name in self.listed() {
            let table = self.load(&name).await.map_err(in_table(&name))?;
            let rows = table.as_ref().and_then(Mirrored::snapshot).map_or(0, |snapshot| {
                // A writer may omit the totals.
                snapshot
                    .summary
                    .get("total-records")
                    .and_then(|it| it.parse().ok())
                    .unwrap_or(1_u64)
            });
            let (mut topics, mut columns) = (Vec::new(), Vec::new());
            if let Some(Mirrored { table, branch, .. }) = &table {
                let writer = TableWriter::new(table.clone(), connector, Some(branch));
                topics.extend(writer.ledger(&table.metadata)?.topics.partitions.into_keys());
                let is_own = |name: &String| {
                    self.record_columns.iter().any(|own| own.split('.').next() == Some(name))
                        || self.settings.envelope.has_column(name)
                };
                let fields = table.metadata.schema().fields.iter().filter(|it| !is_own(&it.name));
                columns.extend(fields.map(|field| retired::describe(&table.metadata, field)));
            }
            tables.push(json!({
                "name": name, "exists": table.is_some(), "rows": rows, "topics": topics,
                "columns": columns,
            }));
        }
        Ok(tables.into())
    }

    pub(crate) fn routes_by_value(&self) -> bool {
        !self.settings.route.is_empty()
    }

    /// The tables that receive a record with this topic and value.
    pub(crate) fn targets(&self, topic: &str, value: &Data) -> Result<Vec<String>> {
        let route = self.settings.derived_table(topic).or(route(value, &self.settings)?);
        Ok(self.settings.targets(topic, route.as_deref()).map(str::to_owned).collect())
    }

    pub(crate) async fn load(&self, name: &str) -> Result<Option<Mirrored>> {
        let Some(table) = self.catalog.load_table(&TableName::parse(name)?).await? else {
            return Ok(None);
        };
        let (layout, keyed) = (self.settings.layout(&table.metadata)?, self.settings.keyed(name));
        let branch = self.settings.branch(name).unwrap_or(MAIN).to_owned();
        let is_filled = vec![false; layout.leaves.len()];
        Ok(Some(Mirrored {
            retired: Retired::new(&table.metadata, &layout),
            table,
            layout,
            keyed,
            row: Row::default(),
            branch,
            is_filled,
            lost: Vec::new(),
            lacking: BTreeSet::new(),
        }))
    }
}

/// What a record is to a table.
pub(crate) enum Converted {
    Skipped,
    Truncate,
    /// With [`Mirrored::keys`]. An upsert also has its row.
    Change,
    /// An upsert of which only the key fits the table.
    Unfit(Error),
}

/// One table as it was when it was loaded, and the last record that was converted for it.
pub(crate) struct Mirrored {
    pub(crate) table: Table,
    layout: Layout,
    keyed: Keyed,
    retired: Retired,
    row: Row,
    branch: String,
    /// For each leaf, whether a record has had its field.
    pub(crate) is_filled: Vec<bool>,
    /// The leaves in which the sink cannot store the last record's value, so they always differ.
    pub(crate) lost: Vec<usize>,
    /// The fields that get their columns when the sink next receives a record with them.
    pub(crate) lacking: BTreeSet<String>,
}

impl Mirrored {
    pub(crate) fn snapshot(&self) -> Option<&Snapshot> {
        self.table.metadata.parent(&self.branch)
    }

    pub(crate) fn leaves(&self) -> &std::sync::Arc<[Leaf]> {
        &self.layout.leaves
    }

    /// The leaves of a column, or none if the table lacks it.
    pub(crate) fn find(&self, name: &str) -> std::ops::Range<usize> {
        self.layout.find(name).unwrap_or_default()
    }

    /// The key that the records have selected. Without a record, it is the table's identifier fields,
    /// or else the source's key `names`.
    pub(crate) fn key(&self, names: &[String]) -> Key {
        let (leaves, ids) = (self.leaves(), &self.layout.schema.identifier_field_ids);
        let own = self.keyed.columns().cloned();
        own.or_else(|| Key::new(leaves, ids).filter(|_| !ids.is_empty())).unwrap_or_else(|| Key {
            leaves: leaves.clone(),
            numbers: names.iter().flat_map(|name| self.find(name)).collect(),
        })
    }

    /// The last record's key, and the one that its row had before, which may be empty.
    pub(crate) fn keys(&self) -> [&[u8]; 2] {
        [&self.keyed.key, &self.keyed.old_key]
    }

    pub(crate) fn cells(&self) -> &[u8] {
        &self.row.cells
    }

    /// [`Error::Data`] means that not even the record's key fits the table.
    pub(crate) fn convert(
        &mut self,
        sink_tables: &Tables,
        record: SinkRecord,
        is_from_topic: bool,
    ) -> Result<Converted> {
        let Ok(mut input) = sink_tables.settings.input(record)? else {
            return Ok(Converted::Skipped);
        };
        if input.operation() == Some(Operation::Truncate) {
            return Ok(Converted::Truncate);
        }
        // A row of the source is current, so the table must have each of its fields.
        if is_from_topic {
            input.ignored.extend(self.retired.names(input.timestamp_ms, None));
        }
        if sink_tables.settings.completes_keys() {
            self.keyed.complete(Some(&self.layout), &mut input);
        }
        let is_lacking =
            |name: &str| sink_tables.settings.evolves && self.layout.find(name).is_none();
        if self.is_filled.contains(&false) {
            for leaves in input.fields().filter_map(|(name, _)| self.layout.find(name)) {
                self.is_filled[leaves].fill(true);
            }
            let names = input.fields().map(|(name, _)| name).filter(|name| is_lacking(name));
            self.lacking.extend(names.take(MAX_LACKING - self.lacking.len()).map(str::to_owned));
        }
        self.lost.clear();
        let Err(error) = self.keyed.split(&self.layout, &input, &mut self.row) else {
            let inexact = input.inexact.iter().filter_map(|(name, _)| self.layout.find(name));
            self.lost.extend(inexact.flatten().chain(self.row.lossy_leaves.iter().copied()));
            // In a source's row, the placeholder is a real value.
            let leaves = self.layout.leaves.iter().enumerate();
            let mistaken = leaves.filter(|(_, leaf)| self.row.unchanged.contains(&leaf.column()));
            self.lost.extend(mistaken.map(|(number, _)| number));
            return Ok(Converted::Change);
        };
        // That error would suggest a key that is already set.
        let lacking = input.fields().find(|(name, it)| is_lacking(name) && !it.value.is_null());
        let error = lacking
            .map_or(error, |(name, _)| Error::data(format!("it lacks the column '{name:.200}'")));
        // A delete converts only the key.
        if let Some(change) = input.change.as_mut().filter(|it| it.operation == Operation::Upsert) {
            (change.operation, change.before) =
                (Operation::Delete, std::mem::take(&mut input.value));
        }
        self.keyed.split(&self.layout, &input, &mut self.row).map(|()| Converted::Unfit(error))
    }
}
