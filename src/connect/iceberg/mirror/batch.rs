//! The last change of each key since a table's last commit. It does no I/O.
//!
//! All rows have the batch's format. A row whose record left columns unchanged takes them from the
//! key's previous row: here if the batch has it, and otherwise from the table, at the commit.

use std::sync::Arc;

use indexmap::{IndexMap, IndexSet};
use ottla_connect_api::{Error, Result};
use ottla_core::base::run_blocking_inline;

use crate::{
    rows::{Format, Key, Leaf, Projection, cells},
    spec::{Literal, PartitionValues},
};

/// The map's entry and index, both at half their capacity, and the rounding of two allocations.
const ENTRY_BYTES: usize = 160;

/// The columns of a row whose values are still unknown. Until then, it has substitutes.
pub(super) struct Unchanged {
    /// The IDs of top-level columns.
    pub(super) columns: Vec<i32>,
    /// The key of the table's row that has them, or `None` if the batch has deleted that row.
    pub(super) origin: Option<Box<[u8]>>,
    /// That of the record, unless a snapshot will send the row again.
    pub(super) offset: Option<i64>,
}

pub(super) struct Change {
    /// `None` deletes the key.
    pub(super) row: Option<Box<[u8]>>,
    /// The position of the row's table partition.
    pub(super) partition: u32,
    /// The caller's number for the Kafka partition of the record.
    pub(super) source: u32,
    pub(super) unchanged: Option<Box<Unchanged>>,
}

impl Change {
    fn memory(&self, key: &[u8]) -> usize {
        // The commit also indexes such a row by its origin.
        let unchanged = self.unchanged.as_ref().map_or(0, |it| {
            ENTRY_BYTES + 4 * it.columns.len() + it.origin.as_ref().map_or(0, |it| it.len())
        });
        ENTRY_BYTES + key.len() + self.row.as_ref().map_or(0, |it| it.len()) + unchanged
    }
}

pub(crate) struct Batch {
    pub(super) format: Arc<Format>,
    pub(super) key: Key,
    pub(super) changes: IndexMap<Box<[u8]>, Change>,
    pub(super) partitions: IndexSet<PartitionValues>,
    /// Whether all rows from before the batch are deleted.
    pub(super) is_truncated: bool,
    has_unordered_key: bool,
    memory: usize,
}

impl Batch {
    /// `key` must be of the format's schema.
    pub(crate) fn new(format: Arc<Format>, key: Key) -> Self {
        let (changes, partitions, is_truncated, has_unordered_key, memory) = Default::default();
        Self { format, key, changes, partitions, is_truncated, has_unordered_key, memory }
    }

    pub(crate) fn key(&self) -> &Key {
        &self.key
    }

    /// For a batch that has had no change but truncates.
    pub(crate) fn set_key(&mut self, key: Key) {
        assert!(self.changes.is_empty(), "the keys of a batch have the same columns");
        self.key = key;
    }

    /// The number of changed keys.
    pub(crate) fn len(&self) -> usize {
        self.changes.len()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.changes.is_empty() && !self.is_truncated
    }

    /// Includes what the commit needs for the file of each table partition.
    pub(crate) fn memory(&self) -> usize {
        self.memory
    }

    /// Whether a key has had changes from two sources since the last call.
    pub(crate) fn take_unordered(&mut self) -> bool {
        std::mem::take(&mut self.has_unordered_key)
    }

    /// Leaves an empty batch.
    pub(crate) fn take(&mut self) -> Self {
        std::mem::replace(self, Self::new(self.format.clone(), self.key.clone()))
    }

    /// The row takes the columns `unchanged` from the current row of the key `origin`. `offset` is
    /// what [`Unavailable`](super::Unavailable) lists if there is no such row.
    pub(crate) fn upsert(
        &mut self,
        (source, offset): (u32, Option<i64>),
        (key, row): (&[u8], &[u8]),
        (origin, unchanged): (&[u8], &[i32]),
    ) -> Result<()> {
        let (mut columns, mut origin) = (unchanged.to_vec(), Some(origin));
        let previous = origin.filter(|_| !columns.is_empty()).and_then(|it| self.changes.get(it));
        let row: Box<[u8]> = match previous {
            Some(Change { row: Some(old), unchanged: earlier, .. }) => {
                columns.retain(|id| earlier.as_ref().is_some_and(|it| it.columns.contains(id)));
                origin = earlier.as_ref().and_then(|it| it.origin.as_deref());
                combine(&self.format.leaves, row, old, unchanged).into()
            }
            _ => {
                origin = origin.filter(|_| previous.is_none() && !self.is_truncated);
                row.into()
            }
        };
        let unchanged = (!columns.is_empty())
            .then(|| Box::new(Unchanged { columns, origin: origin.map(Into::into), offset }));
        self.insert(key.into(), Change { row: Some(row), partition: 0, source, unchanged })
    }

    pub(crate) fn delete(&mut self, source: u32, key: &[u8]) -> Result<()> {
        self.insert(key.into(), Change { row: None, partition: 0, source, unchanged: None })
    }

    pub(crate) fn truncate(&mut self) {
        self.take();
        self.is_truncated = true;
    }

    fn insert(&mut self, key: Box<[u8]>, mut change: Change) -> Result<()> {
        if let Some(row) = &change.row {
            let (position, is_new) = self.partitions.insert_full(self.format.partition(row)?);
            change.partition = position as u32;
            if is_new {
                let values = self.partitions[position].iter().flatten().map(Literal::heap_bytes);
                self.memory += self.format.entry_bytes() + 2 * values.sum::<usize>();
            }
        }
        self.memory += change.memory(&key);
        let source = change.source;
        if let (position, Some(old)) = self.changes.insert_full(key, change) {
            self.memory -= self.changes.get_index(position).map_or(0, |(key, _)| old.memory(key));
            self.has_unordered_key |= old.source != source;
        }
        Ok(())
    }

    /// Converts the rows to a later schema or partition spec. After an error, the batch is unusable.
    pub(crate) fn set_format(&mut self, format: Arc<Format>) -> Result<()> {
        if self.format.schema == format.schema && self.format.spec == format.spec {
            self.format = format;
            return Ok(());
        }
        let again = |why: &dyn std::fmt::Display| {
            Error::retriable(format!("{why}, so the task reads its pending rows again"))
        };
        let has_rows = !self.partitions.is_empty();
        let key = Key::new(&format.leaves, &self.key.ids())
            .filter(|_| !has_rows || format.schema.holds_rows_of(&self.format.schema))
            .ok_or_else(|| again(&"a column was dropped or became required"))?;
        let projection = has_rows.then(|| Projection::new(&self.format.leaves, &format.leaves));
        let projection = projection.transpose().map_err(|error| again(&error))?;
        let old = std::mem::replace(self, Self::new(format, key));
        self.is_truncated = old.is_truncated;
        let converted = run_blocking_inline(|| {
            old.changes.into_iter().try_for_each(|(key, mut change)| {
                if let (Some(row), Some(projection)) = (&mut change.row, &projection) {
                    *row = projection.apply(row)?.into();
                }
                self.insert(key, change)
            })
        });
        converted.map_err(|error| again(&error))
    }

    /// Whether a key is in a [range](Key::range). The changes must be sorted.
    pub(super) fn overlaps(&self, [lower, upper]: &[Vec<u8>; 2]) -> bool {
        let first = self.changes.partition_point(|key, _| key[..] < lower[..]);
        self.changes
            .get_index(first)
            .is_some_and(|(it, _)| it[..] <= upper[..] || it.starts_with(upper))
    }
}

/// `row` with the top-level `columns` of `old`.
pub(super) fn combine(leaves: &[Leaf], row: &[u8], old: &[u8], columns: &[i32]) -> Vec<u8> {
    let mut combined = Vec::with_capacity(row.len() + old.len());
    for (from, is_taken) in [(row, false), (old, true)] {
        let own = cells(leaves, from)
            .filter(|it| columns.contains(&leaves[it.leaf].column()) == is_taken);
        own.for_each(|cell| combined.extend_from_slice(cell.bytes));
    }
    combined
}
