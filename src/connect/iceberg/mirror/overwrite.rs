//! Commits a batch: its rows, the deletes of all older rows with its keys, and its offsets.
//!
//! Each attempt derives its deletes from its own parent, and succeeds only on that parent. Invariants
//! of the snapshot that it adds:
//!
//! 1. A key of the batch has no live row but the batch's.
//! 2. A data file has at most one delete file, and each delete file belongs to one live data file.
//!    Readers subtract the total of deletes from that of rows, so a row must not be deleted twice.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
};

use futures::future::{BoxFuture, try_join_all};
use ottla_connect_api::Result;
use ottla_core::base::run_blocking_inline;
use parking_lot::Mutex;

use super::{Batch, batch::combine, check_version, search::Search};
use crate::{
    catalog::Table,
    commit::{
        Edit, Files, Offsets, Plan, PlantedBug, Staged, TableWriter, Topics, WORK_BYTES, Work,
        WrittenFile, is_copy_on_write, never_data, rewrite, write_deletes,
    },
    rows::{Deletes, Format, Formats, Key, Pool, Positions, Reader, Stored},
    spec::{DataFile, PartitionValues, Snapshot},
};

/// How many files a commit searches concurrently, to hide the store's latency.
const CONCURRENT_FILES: usize = 4;

/// The rows that are left out, because the table has no previous row with their unchanged values.
#[derive(Default)]
pub(crate) struct Unavailable {
    /// The source and the offset of each one's last record.
    pub(crate) records: Vec<(u32, i64)>,
    pub(crate) columns: BTreeSet<String>,
    /// The number of further rows, which a snapshot will send again.
    pub(crate) awaiting_snapshot: u64,
}

/// What takes the place of a data file's delete files.
#[derive(Clone)]
struct Revision {
    /// The paths of those delete files.
    basis: Vec<String>,
    /// Whether the data file is removed too.
    is_copy: bool,
    /// The new delete file, or the copy. `None` if that would be empty.
    file: Option<DataFile>,
}

/// What the files of one attempt share.
struct Attempt<'a> {
    table: &'a Table,
    key: Key,
    deletes: &'a Deletes,
    is_copy_on_write: bool,
    /// That of copies or of delete files.
    format: Format,
}

pub(crate) struct Overwrite<'a> {
    pub(crate) unavailable: Unavailable,
    writer: &'a TableWriter,
    formats: &'a Formats,
    search: Search,
    files: Vec<WrittenFile>,
    /// The results of earlier attempts, by the path of their data file.
    revisions: Mutex<BTreeMap<String, Revision>>,
    is_retry: AtomicBool,
}

impl<'a> Overwrite<'a> {
    /// Writes the rows of the batch. With `stores_nulls`, an unavailable value becomes null if its
    /// column is optional.
    pub(crate) async fn write(
        writer: &'a TableWriter,
        formats: &'a Formats,
        mut batch: Batch,
        stores_nulls: bool,
    ) -> Result<Self> {
        let mut table = writer.table();
        // The old rows may have wider types than the batch.
        if batch.changes.values().any(|it| it.unchanged.is_some()) {
            table = writer.refresh().await?;
            batch.set_format(Arc::new(formats.current(&table.metadata)?))?;
        }
        let search = run_blocking_inline(|| Search::new(batch));
        let mut output =
            Output(Files::new(search.batch.format.clone(), writer.clone(), Pool::default()));
        let completed =
            complete_rows(writer, &table, &search, &mut output).await.map_err(never_data)?;
        let unavailable = write_rows(&search.batch, &completed, stores_nulls, &mut output).await?;
        let (files, revisions) = (output.0.take_all().await?, Mutex::default());
        Ok(Self { unavailable, writer, formats, search, files, revisions, is_retry: false.into() })
    }

    /// See [`TableWriter::commit`].
    pub(crate) async fn commit(self, next: &Offsets, topics: Topics, staged: Staged) -> Result<()> {
        let _turn = match is_copy_on_write(&self.writer.metadata())? {
            true => Some(self.writer.turn_to_rewrite().await),
            false => None,
        };
        let work = Work { written: &self.files, plan: Some(&self), topics, staged };
        self.writer.advance(&work, next).await
    }

    async fn plan(&self, table: &Table, parent: Option<&Snapshot>) -> Result<Option<Edit>> {
        let metadata = &*table.metadata;
        check_version(metadata)?;
        let mut edit = Edit::adding(self.files.iter().map(|file| &file.data));
        if self.search.batch.is_truncated {
            edit.removes_all = true;
            return Ok(Some(edit));
        }
        let current = self.formats.rewritten(metadata, metadata.current_schema_id)?;
        let Some(key) = Key::new(&current.leaves, &self.search.batch.key.ids()) else {
            return Ok(None);
        };
        let listing = self.search.list(table, parent, &key).await?;
        let is_copy_on_write = is_copy_on_write(metadata)?;
        let format = if is_copy_on_write { current } else { self.formats.deletes(metadata)? };
        let attempt = Attempt { table, key, deletes: &listing.deletes, is_copy_on_write, format };

        let skips_new = self.is_retry.swap(true, Ordering::Relaxed)
            && self.writer.planted().is(PlantedBug::SkipNewFiles);
        let selected =
            listing.files.iter().map(|it| (it, !skips_new || self.search.has_searched(it)));
        let files = Vec::from_iter(selected.chain(listing.others.iter().map(|it| (it, false))));
        let mut kept = BTreeSet::new();
        for chunk in files.chunks(if is_copy_on_write { 1 } else { CONCURRENT_FILES }) {
            let revisions =
                Vec::from_iter(chunk.iter().map(|it| self.revise(&attempt, it.0, it.1)));
            for ((file, _), revision) in chunk.iter().zip(try_join_all(revisions).await?) {
                let Some(revision) = revision else {
                    kept.extend(listing.deletes.of(file).into_iter().map(|it| &it.file.path));
                    continue;
                };
                if revision.is_copy {
                    edit.remove(file);
                }
                edit.added.extend(revision.file);
            }
        }
        // This includes those whose data files another engine has removed.
        let superseded = listing.deletes.all().iter().filter(|it| !kept.contains(&it.file.path));
        superseded.for_each(|it| edit.remove(&it.file));
        Ok(Some(edit))
    }

    /// `None` if the file stays as it is, with its delete file.
    async fn revise(
        &self,
        attempt: &Attempt<'_>,
        file: &Stored,
        may_have_keys: bool,
    ) -> Result<Option<Revision>> {
        let Attempt { table, key, deletes, is_copy_on_write, format } = attempt;
        let delete_files = deletes.of(file);
        let basis = Vec::from_iter(delete_files.iter().map(|it| it.file.path.clone()));
        let is_careless = self.writer.planted().is(PlantedBug::ReuseDeleteFile);
        let earlier = self.revisions.lock().get(&file.path).cloned();
        if let Some(earlier) = earlier.filter(|it| it.basis == basis || is_careless) {
            return Ok(Some(earlier));
        }
        let found = match may_have_keys {
            true => self.search.find(table, file, key).await?,
            false => Arc::default(),
        };
        let is_tidy = match delete_files[..] {
            [] => true,
            [only] => only.is_dedicated() && !is_copy_on_write,
            _ => false,
        };
        if is_tidy && found.rows.is_empty() {
            return Ok(None);
        }
        let mut deleted = deletes.positions(table, file).await?;
        let before = deleted.len();
        deleted.insert_all(&found.rows);
        if is_tidy && deleted.len() == before {
            return Ok(None);
        }
        // A file without live rows stays until upkeep removes it, because it may be in a merge.
        let is_copy = *is_copy_on_write && !deleted.is_empty();
        let written = match is_copy {
            true => {
                rewrite(self.writer, table, format, &[(file, &deleted)]).await?.map(|it| it.data)
            }
            false if deleted.is_empty() => None,
            false => {
                let target = (&*file.path, file.spec_id, &file.partition);
                write_deletes(self.writer, format, target, &deleted).await?
            }
        };
        let revision = Revision { basis, is_copy, file: written };
        self.revisions.lock().insert(file.path.clone(), revision.clone());
        Ok(Some(revision))
    }
}

impl Plan for Overwrite<'_> {
    fn edit<'a>(
        &'a self,
        table: &'a Table,
        parent: Option<&'a Snapshot>,
    ) -> BoxFuture<'a, Result<Option<Edit>>> {
        Box::pin(self.plan(table, parent))
    }
}

/// The new data files.
struct Output(Files);

impl Output {
    async fn push(&mut self, partition: &PartitionValues, row: &[u8]) -> Result<()> {
        if let Some(full) = self.0.append(partition, row) {
            self.0.flush(full).await?;
        }
        while self.0.open_memory() > WORK_BYTES {
            self.0.relieve().await?;
        }
        Ok(())
    }
}

/// Writes the rows whose unchanged values the table has, and returns the positions of their changes.
/// These values may exceed the memory together, so each row is written when its old one is read.
///
/// A retry keeps the result. Only the owner of a key's Kafka partition changes its row.
async fn complete_rows(
    writer: &TableWriter,
    table: &Table,
    search: &Search,
    output: &mut Output,
) -> Result<BTreeSet<usize>> {
    let (batch, mut completed) = (&search.batch, BTreeSet::new());
    if search.origins.is_empty() {
        return Ok(completed);
    }
    let (key, format) = (&batch.key, &*batch.format);
    let unchanged = batch.changes.values().filter_map(|it| it.unchanged.as_ref());
    let columns = BTreeSet::from_iter(unchanged.flat_map(|it| &it.columns));
    let is_needed =
        |it: &usize| key.numbers.contains(it) || columns.contains(&format.leaves[*it].column());
    let numbers = Vec::from_iter((0..format.leaves.len()).filter(is_needed));
    let mut listing = search.list(table, writer.head(&table.metadata)?, key).await?;
    // If the table had several rows for a key before it became a mirror, the latest counts.
    listing.files.sort_by_key(|file| std::cmp::Reverse(file.sequence_number));
    let mut bytes = Vec::new();
    for file in &listing.files {
        let found = search.find(table, file, key).await?;
        if found.origins.is_empty() {
            continue;
        }
        let deleted = listing.deletes.positions(table, file).await?;
        let mut live = Positions::default();
        found.origins.iter().filter(|it| !deleted.contains(*it)).for_each(|it| live.insert(it));
        if live.is_empty() {
            continue;
        }
        let mut reader = Reader::open(table, file, &format.leaves, &numbers).await?;
        reader.retain_groups(|rows, _| live.overlaps(rows));
        while let Some(rows) = reader.next(&deleted).await? {
            let mut olds = Vec::from_iter(rows.iter());
            olds.retain(|(position, _)| live.contains(*position));
            for (_, old) in olds {
                key.encode(old, &mut bytes);
                let origin = batch.changes.get_index_of(&bytes[..]);
                let Some(position) = origin.and_then(|it| search.origins.get(&it)) else {
                    continue;
                };
                let change = &batch.changes[*position];
                if let (Some(row), Some(unchanged)) = (&change.row, &change.unchanged)
                    && completed.insert(*position)
                {
                    let row = combine(&format.leaves, row, old, &unchanged.columns);
                    output.push(&format.partition(&row)?, &row).await?;
                }
            }
        }
    }
    Ok(completed)
}

/// Writes the other rows, by table partition and then by key, which gives row groups narrow bounds.
async fn write_rows(
    batch: &Batch,
    completed: &BTreeSet<usize>,
    stores_nulls: bool,
    output: &mut Output,
) -> Result<Unavailable> {
    let mut order = Vec::from_iter((0..batch.changes.len()).filter(|it| !completed.contains(it)));
    run_blocking_inline(|| order.sort_by_key(|position| batch.changes[*position].partition));
    let mut unavailable = Unavailable::default();
    for position in order {
        let change = &batch.changes[position];
        let Some(row) = &change.row else { continue };
        if let Some(unchanged) = &change.unchanged {
            let fields = batch.format.schema.fields.iter();
            let lacking = fields.filter(|it| unchanged.columns.contains(&it.id));
            if !stores_nulls || lacking.clone().any(|it| it.required) {
                match unchanged.offset {
                    Some(offset) => {
                        unavailable.records.push((change.source, offset));
                        unavailable.columns.extend(lacking.map(|it| it.name.clone()));
                    }
                    None => unavailable.awaiting_snapshot += 1,
                }
                continue;
            }
        }
        output.push(&batch.partitions[change.partition as usize], row).await?;
        tokio::task::coop::consume_budget().await;
    }
    Ok(unavailable)
}
