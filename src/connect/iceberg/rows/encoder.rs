//! Encodes cells as Parquet files with field IDs, and reads a file's statistics from its footer.
//!
//! A row group is encoded in one call, so an open file holds no dictionary and no codec.

use std::{fmt, sync::Arc};

use bytes::BytesMut;
use ottla_connect_api::{Error, RawConfig, Result};
use parquet::{
    basic::{LogicalType, Repetition, TimeUnit, Type as Physical},
    column::writer::{ColumnWriter, ColumnWriterImpl},
    data_type::{ByteArray, DataType},
    errors::Result as ParquetResult,
    file::{
        metadata::{ColumnChunkMetaData, ParquetMetaData},
        properties::{WriterProperties, WriterPropertiesBuilder},
        statistics::Statistics,
        writer::SerializedFileWriter,
    },
    schema::types::{SchemaDescriptor, Type as Node, TypePtr},
};

use super::{
    cells::{Leaf, array, cells, signed},
    deletes,
    options::{Metrics, WRITE_PROPERTIES, WriteOptions},
};
use crate::spec::{
    Content, DataFile, Field, Literal, PartitionSpec, PartitionValues, Schema, TableMetadata, Type,
    decimal_bytes,
};

/// The columns of row lineage, in format version 3.
pub(crate) const ROW_ID: i32 = 2_147_483_540;
pub(crate) const UPDATED_IN_ID: i32 = 2_147_483_539;
/// A column gets no dictionary if almost none of its first values repeat. It then has several hundred
/// thousand distinct ones, so the library would give the dictionary up only after filling it.
const SAMPLE_VALUES: usize = 4096;
const MAX_SAMPLE_REPEATS: usize = 16;
const MAX_SAMPLE_BYTES: usize = 4 << 20;
const BATCH_CELLS: usize = 4096;
/// Strings are copied to blocks of this size, because the footer's statistics keep two alive.
const BLOCK_BYTES: usize = 2048;
/// An estimate of what the footer holds for a column of a row group.
const CHUNK_BYTES: usize = 2 * BLOCK_BYTES + 1024;

/// Derives the format of a table's files. It holds the properties that override the table's.
#[derive(Clone, Default)]
pub(crate) struct Formats(pub(crate) Arc<RawConfig>);

impl Formats {
    /// For new rows.
    pub(crate) fn current(&self, table: &TableMetadata) -> Result<Format> {
        Format::new(table.schema().clone(), table.spec().clone(), self.options(table)?)
    }

    /// For rows that move to another file, in which they must keep their lineage.
    pub(crate) fn rewritten(&self, table: &TableMetadata, schema_id: i32) -> Result<Format> {
        let schema = table.schemas.iter().find(|it| it.id == schema_id).cloned();
        let mut schema =
            schema.ok_or_else(|| Error::fatal(format!("the table has no schema {schema_id}")))?;
        if table.next_row_id().is_some() {
            let lineage = [(ROW_ID, "_row_id"), (UPDATED_IN_ID, "_last_updated_sequence_number")];
            schema.fields.extend(lineage.map(|(id, name)| Field::new(id, name, false, Type::Long)));
        }
        Format::new(schema, PartitionSpec::default(), self.options(table)?)
    }

    /// For position deletes.
    pub(crate) fn deletes(&self, table: &TableMetadata) -> Result<Format> {
        let format =
            Format::new(deletes::schema(), PartitionSpec::default(), self.options(table)?)?;
        // Readers select row groups by the whole path.
        let properties = format.properties.clone().set_statistics_truncate_length(None);
        Ok(Format { content: Content::PositionDeletes, properties, ..format })
    }

    fn options(&self, table: &TableMetadata) -> Result<WriteOptions> {
        let properties = table.properties.iter().chain(&*self.0);
        let properties = properties.filter(|(key, _)| key.starts_with("write."));
        WriteOptions::new(properties.map(|(k, v)| (k.clone(), v.clone())).collect()).map_err(|it| {
            Error::fatal(format!("{}. Change it, or set {WRITE_PROPERTIES}{}", it.message, it.key))
        })
    }
}

/// What the files of one schema and partition spec share.
pub(crate) struct Format {
    pub(crate) schema: Schema,
    pub(crate) spec: PartitionSpec,
    pub(crate) leaves: Arc<[Leaf]>,
    pub(crate) options: WriteOptions,
    pub(crate) content: Content,
    columns: SchemaDescriptor,
    properties: WriterPropertiesBuilder,
    metrics: Vec<Metrics>,
}

impl Format {
    pub(crate) fn new(schema: Schema, spec: PartitionSpec, options: WriteOptions) -> Result<Self> {
        let leaves = Leaf::all(&schema).map_err(Error::fatal)?;
        let root = nodes(schema.fields.iter().collect())
            .and_then(|fields| Node::group_type_builder("table").with_fields(fields).build());
        let columns = SchemaDescriptor::new(Arc::new(root.map_err(failed)?));
        let paths = leaves.iter().zip(columns.columns());
        let properties = options.parquet(paths.map(|(leaf, it)| (&*leaf.path, it.path())));
        let metrics = leaves.iter().enumerate().map(|(at, leaf)| options.metrics(at, &leaf.path));
        let (metrics, content) = (metrics.collect(), Content::Data);
        Ok(Self { schema, spec, leaves, options, content, columns, properties, metrics })
    }

    /// The table partition of a row.
    pub(crate) fn partition(&self, row: &[u8]) -> Result<PartitionValues> {
        let values = self.spec.fields.iter().map(|field| {
            let cell =
                cells(&self.leaves, row).find(|it| self.leaves[it.leaf].id == field.source_id);
            let source = cell.and_then(|it| self.leaves[it.leaf].literal(it.value?));
            source.map_or(Ok(None), |it| field.transform.apply(&it))
        });
        values.collect()
    }

    /// An estimate of the memory for a file's manifest entry.
    pub(crate) fn entry_bytes(&self) -> usize {
        4096 + self.leaves.len() * 256
    }

    /// The properties of a file that starts with these rows.
    fn properties(&self, blocks: &[Vec<u8>]) -> WriterProperties {
        let (mut samples, mut budget) = (vec![Vec::new(); self.leaves.len()], MAX_SAMPLE_BYTES);
        for cell in blocks.iter().flat_map(|block| cells(&self.leaves, block)) {
            let Some(rest) = budget.checked_sub(cell.bytes.len()) else { break };
            let sample = &mut samples[cell.leaf];
            sample.extend(cell.value.filter(|_| sample.len() < SAMPLE_VALUES));
            budget = rest;
        }
        let mut properties = self.properties.clone();
        for (mut sample, column) in samples.into_iter().zip(self.columns.columns()) {
            if sample.len() < SAMPLE_VALUES {
                continue;
            }
            sample.sort_unstable();
            sample.dedup();
            if sample.len() + MAX_SAMPLE_REPEATS >= SAMPLE_VALUES {
                properties = properties.set_column_dictionary_enabled(column.path().clone(), false);
            }
        }
        properties.build()
    }

    fn describe(&self, footer: &ParquetMetaData) -> DataFile {
        let groups = footer.row_groups();
        let mut file = DataFile {
            content: self.content,
            spec_id: self.spec.id,
            record_count: footer.file_metadata().num_rows(),
            split_offsets: groups.iter().map(|it| it.column(0).byte_range().0 as i64).collect(),
            ..DataFile::default()
        };
        for (position, (leaf, metrics)) in self.leaves.iter().zip(&self.metrics).enumerate() {
            let chunks: Vec<_> = groups.iter().map(|group| group.column(position)).collect();
            if *metrics != Metrics::None {
                file.column_sizes
                    .insert(leaf.id, chunks.iter().map(|it| it.compressed_size()).sum());
                // Parquet counts an empty list like a null element.
                if !leaf.is_repeated {
                    add_statistics(&mut file, leaf, *metrics, &chunks);
                }
            }
        }
        file
    }
}

/// An open Parquet file.
pub(crate) struct Encoder(SerializedFileWriter<Vec<u8>>);

impl Encoder {
    /// `first` has the rows that are written first.
    pub(crate) fn new(format: &Format, first: &[Vec<u8>]) -> Result<Self> {
        let (root, properties) =
            (format.columns.root_schema_ptr(), format.properties(first).into());
        SerializedFileWriter::new(Vec::new(), root, properties).map(Self).map_err(failed)
    }

    pub(crate) fn size(&self) -> usize {
        self.0.bytes_written()
    }

    pub(crate) fn memory(&self) -> usize {
        self.0.flushed_row_groups().len() * self.0.schema_descr().num_columns() * CHUNK_BYTES
    }

    /// Encodes blocks of whole rows as one row group.
    pub(crate) fn write(&mut self, format: &Format, blocks: &[Vec<u8>]) -> Result<()> {
        let leaves = &*format.leaves;
        let (mut starts, mut at) = (vec![Vec::new(); leaves.len()], 0);
        for block in blocks {
            for cell in cells(leaves, block) {
                starts[cell.leaf].push(at as u32);
                at += cell.bytes.len();
            }
        }
        let mut group = self.0.next_row_group().map_err(failed)?;
        for (leaf, starts) in leaves.iter().zip(starts) {
            let column = group.next_column().map_err(failed)?;
            let mut column = column.ok_or_else(|| failed("a column is missing"))?;
            Chunk { leaf, blocks, starts: &starts }.write(column.untyped()).map_err(failed)?;
            column.close().map_err(failed)?;
        }
        group.close().map(drop).map_err(failed)
    }

    /// Takes the bytes that are complete. The writer counts its position itself.
    pub(crate) fn take_output(&mut self) -> Vec<u8> {
        std::mem::take(self.0.inner_mut())
    }

    /// Writes the footer. The result lacks the path, the size and the partition.
    pub(crate) fn finish(&mut self, format: &Format) -> Result<DataFile> {
        Ok(format.describe(&self.0.finish().map_err(failed)?))
    }
}

fn failed(error: impl fmt::Display) -> Error {
    Error::fatal(format!("cannot encode a Parquet file: {error}"))
}

/// The cells of one leaf.
struct Chunk<'a> {
    leaf: &'a Leaf,
    blocks: &'a [Vec<u8>],
    /// Ascending positions in the concatenated blocks.
    starts: &'a [u32],
}

impl Chunk<'_> {
    /// A decimal's cell is little-endian, so a narrower integer is its first bytes.
    fn write(&self, column: &mut ColumnWriter<'_>) -> ParquetResult<()> {
        let mut block = BytesMut::new();
        let mut copy = |bytes: &[u8]| {
            if block.capacity() < bytes.len() {
                block = BytesMut::with_capacity(bytes.len().max(BLOCK_BYTES));
            }
            block.extend_from_slice(bytes);
            ByteArray::from(block.split().freeze())
        };
        match column {
            ColumnWriter::BoolColumnWriter(it) => self.values(it, |b| b[0] != 0),
            ColumnWriter::Int32ColumnWriter(it) => {
                self.values(it, |b| i32::from_le_bytes(array(b)))
            }
            ColumnWriter::Int64ColumnWriter(it) => {
                self.values(it, |b| i64::from_le_bytes(array(b)))
            }
            ColumnWriter::FloatColumnWriter(it) => {
                self.values(it, |b| f32::from_le_bytes(array(b)))
            }
            ColumnWriter::DoubleColumnWriter(it) => {
                self.values(it, |b| f64::from_le_bytes(array(b)))
            }
            ColumnWriter::ByteArrayColumnWriter(it) => self.values(it, copy),
            ColumnWriter::FixedLenByteArrayColumnWriter(it) => match self.leaf.kind {
                Type::Decimal { precision, .. } => {
                    let skipped = 16 - decimal_bytes(precision);
                    let reversed = |bytes: &[u8]| i128::from_le_bytes(array(bytes)).to_be_bytes();
                    self.values(it, |bytes| copy(&reversed(bytes)[skipped..]).into())
                }
                _ => self.values(it, |bytes| copy(bytes).into()),
            },
            ColumnWriter::Int96ColumnWriter(_) => unreachable!("no type is stored as INT96"),
        }
    }

    fn values<T: DataType>(
        &self,
        writer: &mut ColumnWriterImpl<'_, T>,
        mut read: impl FnMut(&[u8]) -> T::T,
    ) -> ParquetResult<()> {
        let (mut values, mut defined, mut repeats) = (Vec::new(), Vec::new(), Vec::new());
        let (mut block, mut base) = (0, 0);
        let cells = self.starts.iter().map(|at| {
            while *at as usize >= base + self.blocks[block].len() {
                base += self.blocks[block].len();
                block += 1;
            }
            &self.blocks[block][*at as usize - base..]
        });
        let mut cells = cells.peekable();
        while cells.peek().is_some() {
            // A batch ends between two rows.
            while let Some(cell) = cells.next_if(|cell| defined.len() < BATCH_CELLS || cell[3] > 0)
            {
                defined.push(i16::from(cell[2]));
                repeats.push(i16::from(cell[3]));
                values.extend(self.leaf.value_range(cell, 0).map(|it| read(&cell[it])));
            }
            writer.write_batch(&values, Some(&defined), Some(&repeats))?;
            values.clear();
            defined.clear();
            repeats.clear();
        }
        Ok(())
    }
}

fn nodes(fields: Vec<&Field>) -> ParquetResult<Vec<TypePtr>> {
    fields.into_iter().map(|field| node(field).map(Arc::new)).collect()
}

/// The mapping of the table specification's appendix on Parquet.
fn node(field: &Field) -> ParquetResult<Node> {
    let repetition = if field.required { Repetition::REQUIRED } else { Repetition::OPTIONAL };
    let group =
        Node::group_type_builder(&field.name).with_id(Some(field.id)).with_repetition(repetition);
    let collection = |logical, name| -> ParquetResult<_> {
        let items = Node::group_type_builder(name).with_repetition(Repetition::REPEATED);
        let items = items.with_fields(nodes(field.kind.children())?).build()?;
        Ok((Some(logical), vec![Arc::new(items)]))
    };
    let (logical, fields) = match &field.kind {
        Type::Struct(_) => (None, nodes(field.kind.children())?),
        Type::List(_) => collection(LogicalType::List, "list")?,
        Type::Map(..) => collection(LogicalType::Map, "key_value")?,
        _ => return leaf_node(field, repetition),
    };
    group.with_logical_type(logical).with_fields(fields).build()
}

fn leaf_node(field: &Field, repetition: Repetition) -> ParquetResult<Node> {
    let of = |physical, logical| {
        let builder =
            Node::primitive_type_builder(&field.name, physical).with_logical_type(logical);
        builder.with_id(Some(field.id)).with_repetition(repetition)
    };
    let fixed = |length: usize, logical| {
        of(Physical::FIXED_LEN_BYTE_ARRAY, logical).with_length(length as i32)
    };
    let builder = match field.kind {
        Type::Boolean => of(Physical::BOOLEAN, None),
        Type::Int => of(Physical::INT32, None),
        Type::Long => of(Physical::INT64, None),
        Type::Float => of(Physical::FLOAT, None),
        Type::Double => of(Physical::DOUBLE, None),
        Type::Date => of(Physical::INT32, Some(LogicalType::Date)),
        Type::Time => of(Physical::INT64, Some(LogicalType::time(false, TimeUnit::MICROS))),
        Type::Timestamp | Type::Timestamptz => {
            let is_utc = field.kind == Type::Timestamptz;
            of(Physical::INT64, Some(LogicalType::timestamp(is_utc, TimeUnit::MICROS)))
        }
        Type::String => of(Physical::BYTE_ARRAY, Some(LogicalType::String)),
        Type::Uuid => fixed(16, Some(LogicalType::Uuid)),
        Type::Fixed(length) => fixed(length as usize, None),
        Type::Decimal { precision, scale } => {
            let logical = Some(LogicalType::decimal(scale.into(), precision.into()));
            let builder = match precision {
                ..=9 => of(Physical::INT32, logical),
                10..=18 => of(Physical::INT64, logical),
                _ => fixed(decimal_bytes(precision), logical),
            };
            builder.with_precision(precision.into()).with_scale(scale.into())
        }
        _ => of(Physical::BYTE_ARRAY, None),
    };
    builder.build()
}

fn add_statistics(
    file: &mut DataFile,
    leaf: &Leaf,
    metrics: Metrics,
    chunks: &[&ColumnChunkMetaData],
) {
    let sum = |count: fn(&Statistics) -> Option<u64>| {
        let counts = chunks.iter().map(|it| count(it.statistics()?));
        Some((leaf.id, counts.sum::<Option<u64>>()? as i64))
    };
    file.value_counts.insert(leaf.id, chunks.iter().map(|it| it.num_values()).sum());
    file.null_counts.extend(sum(Statistics::null_count_opt));
    if matches!(leaf.kind, Type::Float | Type::Double) {
        // A chunk that has only nulls has neither bounds nor this count.
        file.nan_counts
            .extend(sum(|it| it.nan_count_opt().or(it.min_bytes_opt().is_none().then_some(0))));
    }
    let Metrics::Bounds(length) = metrics else { return };
    let length = if matches!(leaf.kind, Type::String | Type::Binary) { length } else { usize::MAX };
    let mut all = Vec::new();
    for chunk in chunks {
        let Some(statistics) = chunk.statistics() else { return };
        let unordered = [statistics.null_count_opt(), statistics.nan_count_opt()];
        if unordered.into_iter().flatten().sum::<u64>() < chunk.num_values() as u64 {
            let Some(bounds) = bounds(&leaf.kind, statistics) else { return };
            all.extend(bounds.into_iter().filter(|it| !it.is_nan()));
        }
    }
    file.lower_bounds.extend(all.iter().min().map(|it| (leaf.id, it.lower_bound(length))));
    file.upper_bounds
        .extend(all.iter().max().and_then(|it| Some((leaf.id, it.upper_bound(length)?))));
}

/// A lower and an upper bound. Parquet has truncated long ones.
pub(super) fn bounds(kind: &Type, statistics: &Statistics) -> Option<[Literal; 2]> {
    let is_exact = statistics.min_is_exact() && statistics.max_is_exact();
    let literal = |bytes: &[u8]| {
        Some(match (kind, statistics) {
            (Type::Decimal { .. }, Statistics::FixedLenByteArray(_)) => {
                Literal::Decimal(signed(bytes))
            }
            (Type::Decimal { .. }, _) => {
                Literal::Decimal(signed(&Vec::from_iter(bytes.iter().rev().copied())))
            }
            (Type::String, _) => Literal::String(str::from_utf8(bytes).ok()?.into()),
            (Type::Fixed(_), _) if !is_exact => return None,
            (_, Statistics::Boolean(_)) => Literal::Boolean(bytes != [0]),
            (_, Statistics::Int32(_)) => Literal::Int(i32::from_le_bytes(bytes.try_into().ok()?)),
            (_, Statistics::Int64(_)) => Literal::Long(i64::from_le_bytes(bytes.try_into().ok()?)),
            (_, Statistics::Float(_)) => Literal::Float(f32::from_le_bytes(bytes.try_into().ok()?)),
            (_, Statistics::Double(_)) => {
                Literal::Double(f64::from_le_bytes(bytes.try_into().ok()?))
            }
            _ => Literal::Bytes(bytes.into()),
        })
    };
    Some([literal(statistics.min_bytes_opt()?)?, literal(statistics.max_bytes_opt()?)?])
}
