//! Parquet files.

use std::{fmt, sync::Arc};

use ::parquet::{
    arrow::{ArrowWriter, arrow_writer::ArrowWriterOptions},
    basic::Compression,
    file::properties::WriterProperties,
};
use arrow_array::RecordBatch;
use ottla_connect_api::{Data, Error, Result, Schema, Value};
use ottla_core::base::run_blocking_inline;

use super::{Encoder, columns::Column};

/// Rows are encoded in batches of about this much memory.
const BATCH_BYTES: usize = 1 << 20;
const ROW_GROUP_BYTES: usize = 16 << 20;
/// An estimate of what the Parquet writer does not report for a column: its codec and metadata.
const COLUMN_BYTES: usize = 32 << 10;

pub(super) struct ParquetEncoder {
    root: Column,
    /// Whether the value becomes the only field of a struct.
    is_wrapped: bool,
    compression: Compression,
    rows: Vec<Value>,
    row_bytes: usize,
    /// Created with the first batch, so that a small file needs little memory.
    writer: Option<ArrowWriter<Vec<u8>>>,
    writer_bytes: usize,
    output: Vec<u8>,
}

impl ParquetEncoder {
    /// Values become the only `column`. Without one, their fields are the columns.
    pub(super) fn new(
        schema: &Schema,
        column: Option<&str>,
        compression: Compression,
    ) -> Result<Self> {
        Ok(Self {
            root: Column::root(schema, column)?,
            is_wrapped: column.is_some(),
            compression,
            rows: Vec::new(),
            row_bytes: 0,
            writer: None,
            writer_bytes: 0,
            output: Vec::new(),
        })
    }

    fn row(&self, data: &Data, bytes: &mut usize) -> Result<Value> {
        match self.is_wrapped {
            true => self.root.conform(&Value::Struct(vec![data.value.clone()]), bytes),
            false => self.root.conform(&data.value, bytes),
        }
    }

    fn write_rows(&mut self) -> Result<()> {
        let schema = Arc::new(arrow_schema::Schema::new(self.root.fields()));
        let columns = self.root.build_fields(&Vec::from_iter(&self.rows)).map_err(failed)?;
        let batch = RecordBatch::try_new(schema.clone(), columns).map_err(failed)?;
        (self.rows, self.row_bytes) = (Vec::new(), 0);
        let writer = match &mut self.writer {
            Some(writer) => writer,
            None => {
                let properties = WriterProperties::builder().set_compression(self.compression);
                let options = (ArrowWriterOptions::new().with_properties(properties.build()))
                    .with_skip_arrow_metadata(true);
                let writer = ArrowWriter::try_new_with_options(Vec::new(), schema, options);
                self.writer.insert(writer.map_err(failed)?)
            }
        };
        writer.write(&batch).map_err(failed)?;
        if writer.in_progress_size() >= ROW_GROUP_BYTES {
            writer.flush().map_err(failed)?;
        }
        // The writer counts its position itself, so its output may be taken.
        self.output.extend(std::mem::take(writer.inner_mut()));
        self.writer_bytes = writer.memory_size() + self.root.leaves() * COLUMN_BYTES;
        Ok(())
    }
}

fn failed(error: impl fmt::Display) -> Error {
    Error::fatal(format!("cannot encode a Parquet file: {error}"))
}

impl Encoder for ParquetEncoder {
    fn check(&self, data: &Data) -> Result<()> {
        self.row(data, &mut 0).map(drop)
    }

    fn append(&mut self, data: &Data) -> Result<()> {
        let mut bytes = 0;
        self.rows.push(self.row(data, &mut bytes)?);
        self.row_bytes += bytes;
        if self.row_bytes >= BATCH_BYTES {
            run_blocking_inline(|| self.write_rows())?;
        }
        Ok(())
    }

    fn output(&mut self) -> &mut Vec<u8> {
        &mut self.output
    }

    fn memory(&self) -> usize {
        self.row_bytes + self.writer_bytes + self.output.len()
    }

    fn finish(mut self: Box<Self>) -> Result<Vec<u8>> {
        self.write_rows()?;
        if let Some(writer) = self.writer {
            self.output.extend(writer.into_inner().map_err(failed)?);
        }
        Ok(self.output)
    }
}
