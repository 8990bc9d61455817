//! The uncommitted data files of one table: an open one for each table partition, and the finished.

use futures::{StreamExt as _, TryStreamExt as _, stream};
use indexmap::IndexMap;
use ottla_core::base::run_blocking_inline;

use super::{
    buffer::{Cells, Pool},
    encoder::{Encoder, Format},
    layout::Row,
};
use crate::{
    api::{Error, Result},
    iceberg::{
        commit::{NewFile, TableWriter, WrittenFile},
        spec::{DataFile, PartitionValues},
    },
};

/// How many files, or tables, a task writes concurrently.
pub(super) const CONCURRENCY: usize = 8;
/// Under memory pressure, fewer cells than this end their file instead of becoming a row group.
const MIN_ROW_GROUP_BYTES: usize = 4 << 20;

/// The failure of a file or a catalog must not pass for that of one record, which could be skipped.
pub(super) fn never_data(error: Error) -> Error {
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
        let mut output = match self.output.take() {
            Some(output) => output,
            None => (Encoder::new(format)?, writer.new_file(format.layout.schema.id)?).into(),
        };
        let cells = std::mem::take(&mut self.cells);
        if cells.size > 0 {
            run_blocking_inline(|| output.0.write(format, &cells.blocks))?;
        }
        pool.recycle(cells);
        Ok(output)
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

pub(super) struct Files {
    pub(super) format: Format,
    writer: TableWriter,
    pool: Pool,
    open: IndexMap<PartitionValues, Open>,
    finished: Vec<WrittenFile>,
    open_bytes: usize,
    finished_bytes: usize,
}

impl Files {
    pub(super) fn new(format: Format, writer: TableWriter, pool: Pool) -> Self {
        Self {
            format,
            writer,
            pool,
            open: IndexMap::new(),
            finished: Vec::new(),
            open_bytes: 0,
            finished_bytes: 0,
        }
    }

    /// The memory that [`Self::relieve`] can free.
    pub(super) fn open_memory(&self) -> usize {
        self.open_bytes + self.open.len() * self.entry_bytes()
    }

    /// The memory that only a commit frees.
    pub(super) fn finished_memory(&self) -> usize {
        self.finished_bytes
    }

    /// An estimate for a file's manifest entry.
    fn entry_bytes(&self) -> usize {
        4096 + self.format.layout.leaves.len() * 256
    }

    /// Returns the position of the row's file if that needs [`Self::flush`].
    pub(super) fn append(&mut self, row: &Row) -> Option<usize> {
        let position = match self.open.get_index_of(&row.partition) {
            Some(position) => position,
            None => self.open.insert_full(row.partition.clone(), Open::default()).0,
        };
        let (cells, options) = (&mut self.open[position].cells, &self.format.options);
        let before = cells.memory;
        cells.push(&row.cells, &self.pool);
        self.open_bytes += cells.memory - before;
        (cells.size >= options.row_group_bytes.min(options.file_bytes)).then_some(position)
    }

    /// Writes a row group, and finishes the file if that reaches its target size.
    pub(super) async fn flush(&mut self, position: usize) -> Result<()> {
        let open = &mut self.open[position];
        self.open_bytes -= open.memory();
        let mut output = open.encode(&self.format, &self.writer, &self.pool).map_err(never_data)?;
        output.1.write(&output.0.take_output()).await.map_err(never_data)?;
        let is_full = output.0.size() >= self.format.options.file_bytes;
        open.output = Some(output);
        self.open_bytes += open.memory();
        if is_full {
            self.open.swap_indices(position, self.open.len() - 1);
            self.finish_from(self.open.len() - 1).await?;
        }
        Ok(())
    }

    /// Frees memory of the largest files.
    pub(super) async fn relieve(&mut self) -> Result<()> {
        self.open.sort_by_cached_key(|_, open| open.memory());
        if self.open.last().is_some_and(|(_, open)| open.cells.size >= MIN_ROW_GROUP_BYTES) {
            return self.flush(self.open.len() - 1).await;
        }
        self.finish_from(self.open.len().saturating_sub(self.open.len().div_ceil(8))).await
    }

    /// Finishes the open files, because the next rows have another format.
    pub(super) async fn set_format(&mut self, format: Format) -> Result<()> {
        self.finish_from(0).await?;
        self.format = format;
        Ok(())
    }

    pub(super) async fn take_all(&mut self) -> Result<Vec<WrittenFile>> {
        self.finish_from(0).await?;
        self.finished_bytes = 0;
        Ok(std::mem::take(&mut self.finished))
    }

    async fn finish_from(&mut self, first: usize) -> Result<()> {
        let open: Vec<_> = self.open.drain(first..).collect();
        self.open_bytes -= open.iter().map(|(_, open)| open.memory()).sum::<usize>();
        let (format, writer, pool) = (&self.format, &self.writer, &self.pool);
        let uploads =
            stream::iter(open).map(|(values, open)| open.finish(values, format, writer, pool));
        let finished: Vec<_> =
            uploads.buffer_unordered(CONCURRENCY).try_collect().await.map_err(never_data)?;
        self.finished_bytes += finished.iter().map(|it| it.data.memory()).sum::<usize>();
        self.finished.extend(finished);
        Ok(())
    }
}
