//! The uncommitted data files of one table: an open one for each table partition, and the finished.

use std::{mem::take, sync::Arc};

use futures::{StreamExt as _, TryStreamExt as _, stream};
use indexmap::IndexMap;
use ottla_connect_api::{Error, Result};
use ottla_core::base::run_blocking_inline;
use tokio::task::JoinSet;

use super::{NewFile, TableWriter, WrittenFile};
use crate::{
    rows::{Cells, Encoder, Format, Pool},
    spec::{Content, DataFile, PartitionValues},
};

/// How many files, or tables, a task writes concurrently.
pub(crate) const CONCURRENCY: usize = 8;
/// Under memory pressure, fewer cells than this end their file instead of becoming a row group. A
/// smaller row group is not worth another thread either.
const MIN_ROW_GROUP_BYTES: usize = 4 << 20;
/// The memory for the cells that a commit or a merge encodes.
pub(crate) const WORK_BYTES: usize = 16 << 20;

/// The failure of a file or a catalog must not pass for that of one record, which could be skipped.
pub(crate) fn never_data(error: Error) -> Error {
    if let Error::Data(message) = error { Error::Fatal(message) } else { error }
}

/// The open file of a table partition.
#[derive(Default)]
struct Open {
    cells: Cells,
    /// From the first row group on.
    output: Option<Box<(Encoder, NewFile)>>,
}

impl Open {
    fn memory(&self) -> usize {
        self.cells.memory + self.output.as_ref().map_or(0, |it| it.0.memory() + it.1.buffered())
    }

    /// Encodes the cells as a row group, and returns the file.
    fn encode(
        &mut self,
        format: &Format,
        writer: &TableWriter,
        pool: &Pool,
    ) -> Result<Box<(Encoder, NewFile)>> {
        let cells = take(&mut self.cells);
        let output = run_blocking_inline(|| {
            let mut output = match self.output.take() {
                Some(output) => output,
                None => {
                    let schema_id = (format.content == Content::Data).then_some(format.schema.id);
                    Box::new((Encoder::new(format, &cells.blocks)?, writer.new_file(schema_id)))
                }
            };
            if cells.size > 0 {
                output.0.write(format, &cells.blocks)?;
            }
            Ok(output)
        });
        pool.recycle(cells);
        output
    }

    /// Writes the cells as a row group, and returns the file's size.
    async fn flush(&mut self, format: &Format, writer: &TableWriter, pool: &Pool) -> Result<usize> {
        let mut output = self.encode(format, writer, pool)?;
        output.1.write(&output.0.take_output()).await?;
        Ok(self.output.insert(output).0.size())
    }

    async fn finish(
        mut self,
        partition: PartitionValues,
        format: &Format,
        writer: &TableWriter,
        pool: &Pool,
    ) -> Result<WrittenFile> {
        let (mut encoder, mut file) = *self.encode(format, writer, pool)?;
        let data = DataFile { partition, ..encoder.finish(format)? };
        file.write(&encoder.take_output()).await?;
        file.finish(data).await
    }
}

/// One file of any size, whose rows keep the order in which they are pushed.
pub(super) struct SingleFile<'a> {
    format: &'a Format,
    writer: &'a TableWriter,
    pool: Pool,
    open: Open,
}

impl<'a> SingleFile<'a> {
    pub(super) fn new(format: &'a Format, writer: &'a TableWriter) -> Self {
        Self { format, writer, pool: Pool::default(), open: Open::default() }
    }

    pub(super) fn push(&mut self, row: &[u8]) {
        self.open.cells.push(row, &self.pool);
    }

    pub(super) fn is_full(&self) -> bool {
        self.open.cells.memory >= WORK_BYTES
            || self.open.cells.size >= self.format.options.row_group_bytes
    }

    pub(super) async fn flush(&mut self) -> Result<()> {
        self.open.flush(self.format, self.writer, &self.pool).await.map(drop)
    }

    /// `None` if it has no row.
    pub(super) async fn finish(
        self,
        spec_id: i32,
        partition: &PartitionValues,
    ) -> Result<Option<WrittenFile>> {
        if self.open.cells.size == 0 && self.open.output.is_none() {
            return Ok(None);
        }
        let mut file =
            self.open.finish(partition.clone(), self.format, self.writer, &self.pool).await?;
        file.data.spec_id = spec_id;
        Ok(Some(file))
    }
}

/// A row group that another thread writes while its file receives the next rows.
struct InFlight {
    /// That of its file. No file is moved, written or finished until the task is joined.
    position: usize,
    /// That of its cells and its file's output, which counts until the task is joined.
    memory: usize,
    /// One task, which returns the output, and is cancelled if the set is dropped.
    task: JoinSet<Result<Open>>,
}

pub(crate) struct Files {
    pub(crate) format: Arc<Format>,
    writer: TableWriter,
    pool: Pool,
    open: IndexMap<PartitionValues, Open>,
    in_flight: Option<InFlight>,
    finished: Vec<WrittenFile>,
    open_bytes: usize,
    finished_bytes: usize,
}

impl Files {
    pub(crate) fn new(format: Arc<Format>, writer: TableWriter, pool: Pool) -> Self {
        Self {
            format,
            writer,
            pool,
            open: IndexMap::new(),
            in_flight: None,
            finished: Vec::new(),
            open_bytes: 0,
            finished_bytes: 0,
        }
    }

    /// The memory that [`Self::relieve`] can free.
    pub(crate) fn open_memory(&self) -> usize {
        self.open_bytes + self.open.len() * self.format.entry_bytes()
    }

    /// The memory that only a commit frees.
    pub(crate) fn finished_memory(&self) -> usize {
        self.finished_bytes
    }

    /// Returns the position of the row's file if that needs [`Self::flush`].
    pub(crate) fn append(&mut self, partition: &PartitionValues, row: &[u8]) -> Option<usize> {
        let position = match self.open.get_index_of(partition) {
            Some(position) => position,
            None => self.open.insert_full(partition.clone(), Open::default()).0,
        };
        let (cells, options) = (&mut self.open[position].cells, &self.format.options);
        let before = cells.memory;
        cells.push(row, &self.pool);
        self.open_bytes += cells.memory - before;
        (cells.size >= options.row_group_bytes.min(options.file_bytes)).then_some(position)
    }

    /// Writes a row group, and finishes the file if that reaches its target size. A large row group
    /// that leaves the file below that size stays in flight, so a later call returns its error.
    pub(crate) async fn flush(&mut self, position: usize) -> Result<()> {
        self.join().await?;
        let open = &mut self.open[position];
        let estimate = open.cells.size + open.output.as_ref().map_or(0, |it| it.0.size());
        if open.cells.size >= MIN_ROW_GROUP_BYTES && estimate < self.format.options.file_bytes {
            let (memory, mut open, mut task) = (open.memory(), take(open), JoinSet::new());
            let (format, writer, pool) =
                (self.format.clone(), self.writer.clone(), self.pool.clone());
            task.spawn(async move { open.flush(&format, &writer, &pool).await.map(|_| open) });
            self.in_flight = Some(InFlight { position, memory, task });
            return Ok(());
        }
        self.open_bytes -= open.memory();
        let size = open.flush(&self.format, &self.writer, &self.pool).await.map_err(never_data)?;
        self.open_bytes += open.memory();
        if size >= self.format.options.file_bytes {
            self.open.swap_indices(position, self.open.len() - 1);
            self.finish_from(self.open.len() - 1).await?;
        }
        Ok(())
    }

    /// Waits for the row group in flight, and returns the output to its file.
    async fn join(&mut self) -> Result<()> {
        let Some(InFlight { position, memory, mut task }) = self.in_flight.take() else {
            return Ok(());
        };
        let joined = task.join_next().await.expect("a row group in flight has a task");
        let failed = |error| Error::fatal(format!("cannot write a row group: {error}"));
        let written = joined.map_err(failed)?.map_err(never_data)?;
        self.open_bytes = self.open_bytes - memory + written.memory();
        self.open[position].output = written.output;
        Ok(())
    }

    /// Frees the memory of the row group in flight, or else memory of the largest files.
    pub(crate) async fn relieve(&mut self) -> Result<()> {
        if self.in_flight.is_some() {
            return self.join().await;
        }
        self.open.sort_by_cached_key(|_, open| open.memory());
        if self.open.last().is_some_and(|(_, open)| open.cells.size >= MIN_ROW_GROUP_BYTES) {
            return self.flush(self.open.len() - 1).await;
        }
        self.finish_from(self.open.len().saturating_sub(self.open.len().div_ceil(8))).await
    }

    /// Finishes the open files, because the next rows have another format.
    pub(crate) async fn set_format(&mut self, format: Arc<Format>) -> Result<()> {
        self.finish_from(0).await?;
        self.format = format;
        Ok(())
    }

    pub(crate) async fn take_all(&mut self) -> Result<Vec<WrittenFile>> {
        self.finish_from(0).await?;
        self.finished_bytes = 0;
        Ok(take(&mut self.finished))
    }

    async fn finish_from(&mut self, first: usize) -> Result<()> {
        self.join().await?;
        let open: Vec<_> = self.open.drain(first..).collect();
        self.open_bytes -= open.iter().map(|(_, open)| open.memory()).sum::<usize>();
        let (format, writer, pool) = (&*self.format, &self.writer, &self.pool);
        let uploads =
            stream::iter(open).map(|(values, open)| open.finish(values, format, writer, pool));
        let finished: Vec<_> =
            uploads.buffer_unordered(CONCURRENCY).try_collect().await.map_err(never_data)?;
        self.finished_bytes += finished.iter().map(|it| it.data.memory()).sum::<usize>();
        self.finished.extend(finished);
        Ok(())
    }
}
