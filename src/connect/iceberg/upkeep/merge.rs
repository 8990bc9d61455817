//! Rewrites Parquet files of one schema as one file, and combines their metrics.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
};

use bytes::Bytes;
use futures::future::try_join_all;
use ottla_core::base::{contain_panic, run_blocking_inline};
use parquet::{
    arrow::{
        ArrowWriter,
        arrow_reader::{ParquetRecordBatchReader, ParquetRecordBatchReaderBuilder},
        arrow_writer::ArrowWriterOptions,
    },
    errors::ParquetError,
    file::{metadata::ParquetMetaData, properties::WriterProperties},
    schema::types::TypePtr,
};

use crate::{
    api::{Error, Result},
    iceberg::{
        catalog::{PARALLEL_REQUESTS, Table},
        commit::{NewFile, WrittenFile},
        spec::{DataFile, Entry, Literal, TableMetadata},
    },
};

/// The inputs that are held in memory together.
pub(super) const MAX_INPUT_BYTES: i64 = 32 << 20;
const BATCH_BYTES: i64 = 1 << 20;
const MAX_BATCH_ROWS: i64 = 4_096;
const ROW_GROUP_BYTES: usize = 32 << 20;

#[derive(Default)]
struct Merger(Option<(ArrowWriter<Vec<u8>>, TypePtr)>);

impl Merger {
    /// The first input gives the output its schema and its codec.
    fn open(&mut self, input: Bytes) -> Result<ParquetRecordBatchReader, ParquetError> {
        let reader = ParquetRecordBatchReaderBuilder::try_new(input)?;
        let (schema, footer) = (reader.parquet_schema(), reader.metadata());
        let columns = || footer.row_groups().iter().flat_map(|group| group.columns());
        if self.0.is_none() {
            let properties = (columns().take(1)).fold(WriterProperties::builder(), |it, column| {
                it.set_compression(column.compression())
            });
            let options = (ArrowWriterOptions::new().with_properties(properties.build()))
                .with_parquet_schema(schema.clone())
                .with_skip_arrow_metadata(true);
            let writer =
                ArrowWriter::try_new_with_options(Vec::new(), reader.schema().clone(), options)?;
            self.0 = Some((writer, schema.root_schema_ptr()));
        }
        if self.0.as_ref().is_some_and(|(_, first)| **first != *schema.root_schema()) {
            return Err(ParquetError::General("its schema differs from that of the others".into()));
        }
        let bytes = columns().fold(1_i64, |sum, it| {
            sum.saturating_add(
                it.uncompressed_size().max(it.unencoded_byte_array_data_bytes().unwrap_or(0)),
            )
        });
        let rows = footer.file_metadata().num_rows().saturating_mul(BATCH_BYTES) / bytes.max(1);
        reader.with_batch_size(rows.clamp(1, MAX_BATCH_ROWS) as usize).build()
    }

    /// Copies a batch, and returns the output that is ready. `None` at the end of the input.
    fn copy(
        &mut self,
        reader: &mut ParquetRecordBatchReader,
    ) -> Result<Option<Vec<u8>>, ParquetError> {
        let (Some(batch), Some((writer, _))) = (reader.next(), &mut self.0) else {
            return Ok(None);
        };
        writer.write(&batch?)?;
        if writer.memory_size() >= ROW_GROUP_BYTES {
            writer.flush()?;
        }
        // The writer counts its position itself, so its output may be taken.
        Ok(Some(std::mem::take(writer.inner_mut())))
    }

    fn finish(&mut self) -> Result<(ParquetMetaData, Vec<u8>), ParquetError> {
        let (writer, _) = self.0.as_mut().ok_or(ParquetError::General("it has no input".into()))?;
        Ok((writer.finish()?, std::mem::take(writer.inner_mut())))
    }
}

/// A damaged file can make the Parquet reader panic.
fn step<T>(path: &str, work: impl FnOnce() -> Result<T, ParquetError>) -> Result<T> {
    let failed = |why: &dyn fmt::Display| Error::fatal(format!("cannot merge '{path}': {why}"));
    let result = run_blocking_inline(|| contain_panic(work));
    result.map_err(|_| failed(&"the file is damaged"))?.map_err(|error| failed(&error))
}

/// `inputs` is not empty, and its files have one partition.
pub(super) async fn merge(
    table: &Table,
    inputs: &[Entry],
    mut output: NewFile,
) -> Result<WrittenFile> {
    let files = Vec::from_iter(inputs.iter().map(|entry| &entry.file));
    let mut merger = Merger::default();
    let largest = files.iter().fold(1, |largest, file| file.size.max(largest));
    for batch in files.chunks(((MAX_INPUT_BYTES / largest) as usize).clamp(1, PARALLEL_REQUESTS)) {
        let reads = Vec::from_iter(batch.iter().map(|file| table.storage.read(&file.path)));
        for (file, bytes) in batch.iter().zip(try_join_all(reads).await?) {
            let mut reader = step(&file.path, || merger.open(bytes))?;
            while let Some(ready) = step(&file.path, || merger.copy(&mut reader))? {
                output.write(&ready).await?;
                tokio::task::yield_now().await;
            }
        }
    }
    let (footer, rest) = step(&files[0].path, || merger.finish())?;
    let mut data = combine(&files, &table.metadata);
    if footer.file_metadata().num_rows() != data.record_count {
        return Err(Error::fatal(format!(
            "cannot merge '{}' and the other small files of its partition: they do not have the \
             rows that their manifests state",
            files[0].path
        )));
    }
    for group in footer.row_groups() {
        data.split_offsets
            .extend(group.columns().first().map(|it| it.byte_range().0.cast_signed()));
        for column in group.columns() {
            let info = column.column_descr().self_type().get_basic_info();
            if info.has_id() {
                *data.column_sizes.entry(info.id()).or_default() += column.compressed_size();
            }
        }
    }
    output.write(&rest).await?;
    output.finish(data).await
}

/// A metric is kept if it is known for every input.
fn combine(files: &[&DataFile], table: &TableMetadata) -> DataFile {
    let sum = |counts: fn(&DataFile) -> &BTreeMap<i32, i64>| {
        let total =
            |id| files.iter().try_fold(0_i64, |sum, it| sum.checked_add(*counts(it).get(id)?));
        counts(files[0]).keys().filter_map(|id| Some((*id, total(id)?))).collect()
    };
    let bounds = |bounds: fn(&DataFile) -> &BTreeMap<i32, Vec<u8>>,
                  pick: fn(Literal, Literal) -> Literal| {
        let extreme = |id: i32| {
            let kind = &table.schemas.iter().rev().find_map(|schema| schema.field(id))?.kind;
            let values = files.iter().filter(|file| !has_no_values(file, id));
            let values = values.map(|file| Literal::from_bytes(bounds(file).get(&id)?, kind));
            Some(values.reduce(|a, b| Some(pick(a?, b?)))??.to_bytes())
        };
        let ids = BTreeSet::from_iter(files.iter().flat_map(|it| bounds(it).keys()));
        ids.into_iter().filter_map(|id| Some((*id, extreme(*id)?))).collect()
    };
    DataFile {
        spec_id: files[0].spec_id,
        partition: files[0].partition.clone(),
        record_count: files.iter().fold(0, |sum, file| sum.saturating_add(file.record_count)),
        value_counts: sum(|file| &file.value_counts),
        null_counts: sum(|file| &file.null_counts),
        nan_counts: sum(|file| &file.nan_counts),
        lower_bounds: bounds(|file| &file.lower_bounds, Ord::min),
        upper_bounds: bounds(|file| &file.upper_bounds, Ord::max),
        ..DataFile::default()
    }
}

/// Whether a column has only nulls and NaNs, and so needs no bounds.
fn has_no_values(file: &DataFile, id: i32) -> bool {
    let nans = file.nan_counts.get(&id).copied().unwrap_or(0);
    let absent = file.null_counts.get(&id).map(|nulls| nulls.saturating_add(nans));
    absent.is_some() && absent == file.value_counts.get(&id).copied()
}
