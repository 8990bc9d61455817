//! Finds the rows that a batch replaces or deletes.
//!
//! It skips files and row groups by their bounds, and decodes only the key columns. A data file never
//! changes, so a later attempt searches only the files that are new to it.

use std::{collections::BTreeMap, sync::Arc};

use indexmap::IndexMap;
use ottla_connect_api::Result;
use ottla_core::base::run_blocking_inline;
use parking_lot::Mutex;

use super::Batch;
use crate::{
    catalog::Table,
    rows::{Key, Listing, Positions, Reader, Stored},
    spec::Snapshot,
};

/// The memory for the results of all files. A file whose result does not fit is searched again.
const MAX_KEPT_BYTES: usize = 16 << 20;

/// The rows of a file with a key of the batch, including those that are deleted already.
#[derive(Default)]
pub(super) struct Found {
    pub(super) rows: Positions,
    /// Those that have an unchanged value for a new row.
    pub(super) origins: Positions,
}

pub(super) struct Search {
    /// Its changes are sorted by key.
    pub(super) batch: Batch,
    /// For each key whose old row has unchanged values, the position of the change that needs them.
    /// Such a key is in the batch: the change has replaced its row, or a key change has deleted it.
    pub(super) origins: IndexMap<usize, usize>,
    /// By path, with their memory.
    results: Mutex<(BTreeMap<String, Arc<Found>>, usize)>,
}

impl Search {
    pub(super) fn new(mut batch: Batch) -> Self {
        batch.changes.sort_unstable_keys();
        let origins = batch.changes.values().enumerate().filter_map(|(position, change)| {
            let origin = change.unchanged.as_ref()?.origin.as_deref()?;
            Some((batch.changes.get_index_of(origin)?, position))
        });
        Self { origins: origins.collect(), batch, results: Mutex::default() }
    }

    /// Selects the files that may have a key of the batch.
    pub(super) async fn list(
        &self,
        table: &Table,
        snapshot: Option<&Snapshot>,
        key: &Key,
    ) -> Result<Listing> {
        Listing::read(table, snapshot, 0, |it| self.batch.overlaps(&key.range_of(&it.file))).await
    }

    pub(super) fn has_searched(&self, file: &Stored) -> bool {
        self.results.lock().0.contains_key(&file.path)
    }

    /// `key` must be of the table's current schema, because the file may have a wider type.
    pub(super) async fn find(&self, table: &Table, file: &Stored, key: &Key) -> Result<Arc<Found>> {
        let known = self.results.lock().0.get(&file.path).cloned();
        if let Some(found) = known {
            return Ok(found);
        }
        let mut reader = Reader::open(table, file, &key.leaves, &key.numbers).await?;
        reader.retain_groups(|_, bounds| self.batch.overlaps(&key.range(bounds)));
        let (mut found, mut bytes, none) = (Found::default(), Vec::new(), Positions::default());
        while let Some(rows) = reader.next(&none).await? {
            run_blocking_inline(|| {
                for (position, row) in rows.iter() {
                    if key.encode(row, &mut bytes)
                        && let Some(change) = self.batch.changes.get_index_of(&bytes[..])
                    {
                        found.rows.insert(position);
                        if self.origins.contains_key(&change) {
                            found.origins.insert(position);
                        }
                    }
                }
            });
        }
        let memory =
            file.path.len() + size_of::<Found>() + found.rows.memory() + found.origins.memory();
        let (found, (results, used)) = (Arc::new(found), &mut *self.results.lock());
        if *used + memory <= MAX_KEPT_BYTES {
            results.insert(file.path.clone(), found.clone());
            *used += memory;
        }
        Ok(found)
    }
}
