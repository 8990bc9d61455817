//! A table: its latest known metadata, its catalog and its files.

use std::{
    collections::BTreeSet,
    io::{BufReader, Read},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
};

use flate2::read::GzDecoder;
use futures::future::{BoxFuture, try_join_all};
use ottla_connect_api::{Error, Result};
use ottla_core::base::run_blocking_inline;

use super::{MAX_METADATA_BYTES, Storage, TableName};
use crate::spec::{
    Change, Entry, ManifestFile, Snapshot, TableMetadata, read_manifest, read_manifest_list,
};

pub(crate) const PARALLEL_REQUESTS: usize = 8;
const GZIP_MAGIC: &[u8] = &[0x1F, 0x8B];

pub(crate) enum Outcome {
    Applied(Box<TableMetadata>),
    /// A requirement did not hold, and nothing has changed.
    Conflict,
    /// The change may have been applied, and may still be.
    Unknown(Error),
}

/// One table's entry in a catalog.
pub(crate) trait TableCatalog: Send + Sync {
    /// Returns metadata that has every change that was applied before the call.
    fn load(&self) -> BoxFuture<'_, Result<Option<TableMetadata>>>;

    fn commit<'a>(&'a self, change: &'a Change) -> BoxFuture<'a, Result<Outcome>>;
}

pub(super) async fn read_metadata(storage: &dyn Storage, path: &str) -> Result<TableMetadata> {
    let bytes = storage.read(path).await?;
    let json = match bytes.starts_with(GZIP_MAGIC) {
        true => serde_json::from_reader(BufReader::new(
            GzDecoder::new(&*bytes).take(MAX_METADATA_BYTES as u64),
        )),
        false => serde_json::from_slice(&bytes),
    };
    TableMetadata::parse(json.map_err(|it| Error::fatal(format!("'{path}' is invalid: {it}")))?)
}

#[derive(Clone)]
pub(crate) struct Table {
    pub(crate) metadata: Arc<TableMetadata>,
    pub(crate) storage: Arc<dyn Storage>,
    name: TableName,
    catalog: Arc<dyn TableCatalog>,
    is_dropped: Arc<AtomicBool>,
}

impl Table {
    pub(crate) fn new(
        name: &TableName,
        metadata: TableMetadata,
        catalog: Arc<dyn TableCatalog>,
        storage: Arc<dyn Storage>,
    ) -> Self {
        let (name, is_dropped) = (name.clone(), Arc::default());
        Self { metadata: metadata.into(), storage, name, catalog, is_dropped }
    }

    pub(crate) fn name(&self) -> &TableName {
        &self.name
    }

    /// Whether the last refresh of any clone has found no table, or another one, under its name.
    pub(crate) fn is_dropped(&self) -> bool {
        self.is_dropped.load(Ordering::Relaxed)
    }

    pub(crate) async fn refresh(&mut self) -> Result<()> {
        let name = &self.name;
        let loaded = self.catalog.load().await;
        let loaded = loaded.map_err(|it| it.context(format!("cannot load the table {name}")))?;
        let same = loaded.filter(|loaded| loaded.table_uuid == self.metadata.table_uuid);
        self.is_dropped.store(same.is_none(), Ordering::Relaxed);
        let dropped = || Error::fatal(format!("the table {name} was dropped, renamed or replaced"));
        self.metadata = Arc::new(same.ok_or_else(dropped)?);
        Ok(())
    }

    /// A retriable error leaves the outcome open. Unless it returns true, the metadata is stale.
    pub(crate) async fn commit(&mut self, change: &Change) -> Result<bool> {
        let context = format!("cannot commit to the table {}", self.name);
        match self.catalog.commit(change).await {
            Ok(Outcome::Applied(metadata)) => {
                self.metadata = metadata.into();
                Ok(true)
            }
            Ok(Outcome::Conflict) => Ok(false),
            Ok(Outcome::Unknown(error)) => Err(Error::retriable(error).context(context)),
            // Some catalogs reject a sequence number that another branch has taken as invalid.
            Err(error) => {
                let before = self.metadata.last_sequence_number;
                self.refresh().await?;
                let has_moved = before != self.metadata.last_sequence_number;
                if has_moved { Ok(false) } else { Err(error.context(context)) }
            }
        }
    }

    /// Makes `schema` current, as another engine would. Returns false after a conflict.
    #[cfg(test)]
    pub(crate) async fn update_schema(&mut self, schema: super::Schema) -> Result<bool> {
        let is_applied = self.commit(&Change::of_schema(&self.metadata, schema)).await?;
        self.refresh().await.map(|()| is_applied)
    }

    /// Reads a file of the table's metadata log.
    pub(crate) async fn earlier_metadata(&self, path: &str) -> Result<TableMetadata> {
        read_metadata(&*self.storage, path).await
    }

    pub(crate) async fn manifests(&self, of: &Snapshot) -> Result<Vec<ManifestFile>> {
        let (id, path) = (of.snapshot_id, &of.manifest_list);
        if path.is_empty() {
            return Err(Error::fatal(format!(
                "the snapshot {id} has no manifest list; rewrite the table's manifests with \
                 another engine, and expire the snapshot"
            )));
        }
        let list = read_manifest_list(&self.storage.read(path).await?);
        list.map_err(|error| error.context(format!("cannot read the manifest list '{path}'")))
    }

    /// Visits the manifest lists, manifests, data files and delete files of every snapshot, of any
    /// branch and writer.
    pub(crate) async fn visit_referenced(&self, mut visit: impl FnMut(&str)) -> Result<()> {
        let mut scanned = BTreeSet::new();
        for snapshots in self.metadata.snapshots.chunks(PARALLEL_REQUESTS) {
            snapshots.iter().for_each(|snapshot| visit(&snapshot.manifest_list));
            let lists = try_join_all(snapshots.iter().map(|it| self.manifests(it))).await?;
            for manifest in lists.concat() {
                visit(&manifest.path);
                if scanned.insert(manifest.path.clone()) {
                    let visit_entry = |entry: Entry| {
                        visit(&entry.file.path);
                        Ok(())
                    };
                    self.scan(&manifest, visit_entry).await?;
                }
            }
        }
        Ok(())
    }

    /// Passes each file of a manifest that is part of the table to `visit`.
    pub(crate) async fn scan(
        &self,
        manifest: &ManifestFile,
        visit: impl FnMut(Entry) -> Result<()>,
    ) -> Result<()> {
        let bytes = self.storage.read(&manifest.path).await?;
        run_blocking_inline(|| read_manifest(&bytes, manifest, &self.metadata, visit))
    }
}
