//! Catalogs, which find tables and change their metadata atomically, and access to their files.

mod client;
mod directory;
mod glue;
mod properties;
mod rest;
mod storage;
mod table;
#[cfg(test)]
mod tests;

use std::{collections::BTreeMap, fmt, sync::Arc};

use ottla_connect_api::{Error, Problem, Result, Sandbox};
use ottla_connect_s3::client::plain_url;
use ottla_core::base::{Clock, SystemClock, run_blocking_inline};

use self::{
    client::Failure,
    directory::Warehouse,
    glue::Glue,
    properties::{CatalogType, Properties},
    rest::Rest,
    storage::{access_keys, region},
};
pub(crate) use self::{
    properties::{PREFIX, unused_keys},
    storage::{Storage, Upload},
    table::{Outcome, PARALLEL_REQUESTS, Table, TableCatalog},
};
use super::spec::{PartitionSpec, Schema, TableMetadata};

const MAX_NAME_BYTES: usize = 255;
const MAX_LEVELS: usize = 16;
/// The most namespaces and tables that a listing visits.
const MAX_LISTED: usize = 100_000;
const MAX_METADATA_BYTES: usize = 64 << 20;
/// What keeps a new table's metadata small. The user's properties take precedence.
const NEW_TABLE_PROPERTIES: [(&str, &str); 3] = [
    ("write.metadata.delete-after-commit.enabled", "true"),
    ("write.metadata.previous-versions-max", "20"),
    // About five hours of commits every 10 s. An age would not limit the size at shorter intervals.
    ("ottla.history.max-snapshots", "2000"),
];

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct TableName {
    pub(crate) namespace: Vec<String>,
    pub(crate) name: String,
}

impl TableName {
    /// The text may come from a record, so the error does not repeat it.
    pub(crate) fn parse(text: &str) -> Result<Self> {
        let is_valid = |part: &String| {
            (1..=MAX_NAME_BYTES).contains(&part.len())
                && !part.contains(|char: char| char.is_control() || matches!(char, '/' | '\\'))
        };
        let mut namespace = Vec::from_iter(text.splitn(MAX_LEVELS + 1, '.').map(String::from));
        let is_valid =
            (2..=MAX_LEVELS).contains(&namespace.len()) && namespace.iter().all(is_valid);
        let name = namespace.pop().filter(|_| is_valid).ok_or_else(|| {
            Error::fatal(format!(
                "a table's name must be NAMESPACE.TABLE, with at most {MAX_LEVELS} parts of 1 to \
                 {MAX_NAME_BYTES} bytes, and without slashes or control characters"
            ))
        })?;
        Ok(Self { namespace, name })
    }
}

impl fmt::Display for TableName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}", self.namespace.join("."), self.name)
    }
}

#[derive(Clone)]
pub(crate) struct Catalog(Kind);

#[derive(Clone)]
enum Kind {
    Rest(Arc<Rest>),
    Glue(Arc<Glue>),
    Directory(Warehouse),
}

impl Catalog {
    /// Checks the keys, which lack [`PREFIX`], and sends no request.
    pub(crate) fn new(
        properties: &BTreeMap<String, String>,
        sandbox: &Sandbox,
    ) -> Result<Self, Problem> {
        let properties = Properties::new(properties)?;
        run_blocking_inline(|| {
            Ok(Self(match properties.catalog_type()? {
                CatalogType::Rest => Kind::Rest(Rest::new(properties, sandbox)?.into()),
                CatalogType::Glue => Kind::Glue(Glue::new(properties, sandbox)?.into()),
                CatalogType::Directory => Kind::Directory(Warehouse::new(&properties, sandbox)?),
            }))
        })
    }

    /// Checks the credentials and the warehouse, and changes nothing.
    pub(crate) async fn check(&self) -> Result<()> {
        match &self.0 {
            Kind::Rest(rest) => rest.check().await,
            Kind::Glue(glue) => glue.check().await,
            Kind::Directory(_) => Ok(()),
        }
    }

    /// A directory needs no namespaces.
    pub(crate) async fn namespace_exists(&self, table: &TableName) -> Result<bool> {
        match &self.0 {
            Kind::Rest(rest) => rest.namespace_exists(&table.namespace).await,
            Kind::Glue(glue) => glue.namespace_exists(table).await,
            Kind::Directory(_) => Ok(true),
        }
    }

    /// Fails if a new table would have no place for its files.
    pub(crate) async fn check_location(&self, table: &TableName) -> Result<()> {
        match &self.0 {
            Kind::Glue(glue) => glue.check_location(table).await,
            Kind::Rest(_) | Kind::Directory(_) => Ok(()),
        }
    }

    pub(crate) async fn create_namespace(&self, table: &TableName) -> Result<()> {
        match &self.0 {
            Kind::Rest(rest) => rest.create_namespace(&table.namespace).await,
            Kind::Glue(glue) => glue.create_namespace(table).await,
            Kind::Directory(_) => Ok(()),
        }
    }

    pub(crate) async fn list_tables(&self) -> Result<Vec<TableName>> {
        match &self.0 {
            Kind::Rest(rest) => rest.list_tables().await,
            Kind::Glue(glue) => glue.list_tables().await,
            Kind::Directory(warehouse) => run_blocking_inline(|| warehouse.list_tables()),
        }
    }

    /// Fails if this connector cannot write to the table.
    pub(crate) async fn load_table(&self, name: &TableName) -> Result<Option<Table>> {
        self.try_load_table(name).await.map_err(Error::from)
    }

    /// As [`Self::load_table`], for a caller that needs the status of a rejection.
    pub(crate) async fn try_load_table(&self, name: &TableName) -> Result<Option<Table>, Failure> {
        let table = match &self.0 {
            Kind::Rest(rest) => rest.load_table(name).await,
            Kind::Glue(glue) => glue.load_table(name).await,
            Kind::Directory(warehouse) => {
                run_blocking_inline(|| warehouse.load_table(name)).map_err(Failure::from)
            }
        };
        table.map_err(|failure| failure.context(format!("cannot load the table {name}")))
    }

    /// Returns the existing table if another task has created it first.
    pub(crate) async fn create_table(
        &self,
        name: &TableName,
        mut schema: Schema,
        partition_by: &[String],
        mut properties: BTreeMap<String, String>,
    ) -> Result<Table> {
        let create = async {
            schema.assign_ids(0);
            let spec = PartitionSpec::parse(partition_by, &schema)?;
            for (key, value) in NEW_TABLE_PROPERTIES {
                properties.entry(key.into()).or_insert_with(|| value.into());
            }
            let table = TableMetadata::new("", &schema, &spec, &properties, SystemClock.wall_ms())?;
            match &self.0 {
                Kind::Rest(rest) => rest.create_table(name, &table).await,
                Kind::Glue(glue) => glue.create_table(name, table).await,
                Kind::Directory(it) => run_blocking_inline(|| it.create_table(name, table)),
            }
        };
        create.await.map_err(|error| error.context(format!("cannot create the table {name}")))?;
        let table = self.load_table(name).await?;
        table.ok_or_else(|| Error::retriable(format!("the new table {name} does not exist yet")))
    }
}

/// Checks the keys of the object stores, which only the first commit would use.
fn check_store_keys(properties: &Properties, sandbox: &Sandbox) -> Result<(), Problem> {
    access_keys(properties, "s3")?;
    region(properties, &["client.region", "s3.region"])?;
    let urls = ["s3.endpoint", "gcs.service.host", "adls.connection-string."];
    for (key, url) in
        properties.0.iter().filter(|(key, _)| urls.iter().any(|it| key.starts_with(it)))
    {
        plain_url(url, &format!("{PREFIX}{key}"), sandbox)?;
    }
    Ok(())
}

fn too_many_tables() -> Error {
    Error::fatal(format!("the catalog has more than {MAX_LISTED} namespaces and tables to list"))
}
