//! A directory as the warehouse, in the layout of Iceberg's Hadoop catalog.
//!
//! A table's metadata is its highest `metadata/vN.metadata.json`. A commit creates the next one as
//! a hard link, which fails if it exists. The highest version is never deleted.

use std::{path::PathBuf, sync::Arc};

use futures::future::BoxFuture;
use ottla_connect_api::{Error, Problem, Result, Sandbox};
use ottla_core::base::{Clock, SystemClock, run_blocking_inline};
use serde_json::json;

use super::{
    MAX_LEVELS, MAX_LISTED, MAX_METADATA_BYTES, Outcome, Table, TableCatalog, TableName,
    properties::{Properties, problem},
    storage::{Directory, LocalFiles, local_path},
    too_many_tables,
};
use crate::spec::{Change, TableMetadata};

/// Readers take the current version from it.
const HINT: &str = "version-hint.text";
const MAX_HINT_WRITES: usize = 10;

#[derive(Clone)]
pub(super) struct Warehouse {
    root: PathBuf,
    files: LocalFiles,
}

impl Warehouse {
    pub(super) fn new(properties: &Properties, sandbox: &Sandbox) -> Result<Self, Problem> {
        let root = local_path(properties.required("warehouse")?).ok_or_else(|| {
            let rule =
                "without a REST catalog, the warehouse must be an absolute path without '..'";
            problem("warehouse", format!("{rule}; for an object store, set iceberg.catalog.uri, or iceberg.catalog.type=glue"))
        })?;
        let files = LocalFiles(Arc::new(sandbox.clone()));
        files.directory(root).map_err(|error| problem("warehouse", error))?;
        Ok(Self { root: root.into(), files })
    }

    fn location(&self, table: &TableName) -> PathBuf {
        self.root.join(table.namespace.join("/")).join(&table.name)
    }

    pub(super) fn load_table(&self, name: &TableName) -> Result<Option<Table>> {
        let entry = Entry { path: self.location(name).join("metadata"), files: self.files.clone() };
        let Some((.., metadata)) = entry.read()? else { return Ok(None) };
        // Upkeep of a copy would delete files that only the original still references.
        let real = |path: Option<&std::path::Path>| path?.canonicalize().ok();
        if real(local_path(&metadata.location)) != real(Some(&self.location(name))) {
            return Err(Error::fatal(format!(
                "it was copied or moved from '{}'; use the warehouse at that path",
                metadata.location
            )));
        }
        Ok(Some(Table::new(name, metadata, Arc::new(entry), Arc::new(self.files.clone()))))
    }

    pub(super) fn create_table(&self, name: &TableName, mut table: TableMetadata) -> Result<()> {
        let location = self.location(name);
        table.location = location.to_string_lossy().into_owned();
        let directory = self.files.create_directory(&location.join("metadata"))?;
        if versions(&directory)?.is_empty() {
            publish(&directory, 1, table)?;
        }
        Ok(())
    }

    pub(super) fn list_tables(&self) -> Result<Vec<TableName>> {
        let (mut tables, mut pending) = (Vec::new(), vec![Vec::<String>::new()]);
        for _ in 0..MAX_LISTED {
            let Some(parts) = pending.pop() else { return Ok(tables) };
            let path = self.root.join(parts.join("/"));
            let Some(directory) = self.files.directory(&path)? else { continue };
            let names = directory.subdirectories()?;
            if names.iter().any(|name| name == "metadata")
                && let Some(metadata) = self.files.directory(&path.join("metadata"))?
                && metadata.files()?.iter().any(|name| version(name).is_some())
            {
                tables.extend(TableName::parse(&parts.join(".")));
            } else if parts.len() < MAX_LEVELS {
                let names = names.into_iter().filter(|name| !name.contains('.'));
                pending.extend(names.map(|name| [parts.clone(), vec![name]].concat()));
            }
        }
        Err(too_many_tables())
    }
}

fn file_name(version: u64) -> String {
    format!("v{version}.metadata.json")
}

fn version(file_name: &str) -> Option<u64> {
    let number = file_name.strip_prefix('v')?.strip_suffix(".metadata.json")?;
    number.parse::<u32>().ok().map(u64::from)
}

/// In ascending order.
fn versions(directory: &Directory) -> Result<Vec<u64>> {
    let names = directory.files()?;
    // A compressed version has another name, so two writers could both create it.
    if names.iter().any(|it| it.ends_with(".gz.metadata.json") || it.ends_with(".metadata.json.gz"))
    {
        return Err(Error::fatal(
            "compressed metadata is not supported in a directory; use a REST catalog",
        ));
    }
    let mut versions = Vec::from_iter(names.iter().filter_map(|name| version(name)));
    versions.sort_unstable();
    Ok(versions)
}

fn publish(directory: &Directory, version: u64, table: TableMetadata) -> Result<Outcome> {
    if !directory.publish(&file_name(version), json!(table).to_string().as_bytes())? {
        return Ok(Outcome::Conflict);
    }
    let (mut present, mut hinted) = (versions(directory)?, None);
    // After a long pause, this version may have replaced one that was superseded and deleted.
    let is_latest = present.last() == Some(&version) && present.contains(&(version - 1).max(1));
    // A slower writer may overwrite a newer hint, so each writer checks its own.
    for _ in 0..MAX_HINT_WRITES {
        let Some(latest) = present.last().copied().filter(|it| hinted != Some(*it)) else { break };
        directory.replace(HINT, latest.to_string().as_bytes())?;
        (present, hinted) = (versions(directory)?, Some(latest));
    }
    if table.property("write.metadata.delete-after-commit.enabled")? == Some(true) {
        let oldest = version.saturating_sub(table.previous_versions()? as u64);
        for old in present.into_iter().filter(|old| *old < oldest) {
            directory.delete(&file_name(old))?;
        }
    }
    Ok(match is_latest {
        true => Outcome::Applied(table.into()),
        false => Outcome::Unknown(Error::retriable("another writer committed at the same time")),
    })
}

/// A table's `metadata` directory.
struct Entry {
    path: PathBuf,
    files: LocalFiles,
}

impl Entry {
    fn read(&self) -> Result<Option<(Directory, u64, TableMetadata)>> {
        let Some(directory) = self.files.directory(&self.path)? else { return Ok(None) };
        let Some(version) = versions(&directory)?.pop() else { return Ok(None) };
        let name = file_name(version);
        let json = serde_json::from_slice(&directory.read(&name, MAX_METADATA_BYTES)?);
        let json = json.map_err(|error| Error::fatal(format!("{name} is invalid: {error}")))?;
        Ok(Some((directory, version, TableMetadata::parse(json)?)))
    }

    fn apply(&self, change: &Change) -> Result<Outcome> {
        let Some((directory, version, base)) = self.read()? else { return Ok(Outcome::Conflict) };
        let Some(mut next) = change.apply(&base, SystemClock.wall_ms()) else {
            return Ok(Outcome::Conflict);
        };
        next.log_version(&self.path.join(file_name(version)).to_string_lossy(), &base)?;
        publish(&directory, version + 1, next)
    }
}

impl TableCatalog for Entry {
    fn load(&self) -> BoxFuture<'_, Result<Option<TableMetadata>>> {
        Box::pin(async { Ok(run_blocking_inline(|| self.read())?.map(|(.., table)| table)) })
    }

    fn commit<'a>(&'a self, change: &'a Change) -> BoxFuture<'a, Result<Outcome>> {
        Box::pin(async {
            match run_blocking_inline(|| self.apply(change)) {
                Err(error @ Error::Retriable(_)) => Ok(Outcome::Unknown(error)),
                outcome => outcome,
            }
        })
    }
}
