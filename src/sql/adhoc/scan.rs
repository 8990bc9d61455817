//! Presents a table to DataFusion, and decodes its records to batches of the projected columns.

use std::{collections::VecDeque, fmt, sync::Arc};

use async_trait::async_trait;
use datafusion::{
    arrow::{
        array::{RecordBatch, RecordBatchOptions},
        datatypes::{Schema, SchemaRef},
    },
    catalog::{Session, TableProvider},
    error::Result as FusionResult,
    execution::{
        SendableRecordBatchStream, TaskContext,
        memory_pool::{MemoryConsumer, MemoryReservation},
    },
    logical_expr::{Expr, TableProviderFilterPushDown, TableType},
    physical_plan::{
        ExecutionPlan,
        stream::RecordBatchStreamAdapter,
        streaming::{PartitionStream, StreamingTableExec},
    },
};
use futures::{
    FutureExt as _,
    future::{BoxFuture, Shared},
    stream,
};
use indexmap::IndexMap;
use ottla_client::ConsumedRecord;

use super::{
    bounds::Bounds,
    errors::to_datafusion,
    reader::{BATCH_ROWS, Chunk, Extent, Reader},
    sampled::{SampledReader, Unread},
    tables::{Origin, Table},
    threads::with_io,
};
use crate::{
    encoding,
    expression::arrow,
    format::{Decoder, renamed_header},
    model::{Event, Rejected, RejectedAt, Removal, RemovedRows, Result, Row, SourceKind, Value},
};

/// The memory of a table's key and row in the map, beyond their bytes.
const ENTRY_BYTES: usize = 104;

pub(super) struct Provider {
    table: Arc<Table>,
    schema: SchemaRef,
    parallelism: usize,
    truncates: TruncateCheck,
}

/// Runs [`check_truncates`] once for all scans of a table.
type TruncateCheck = Shared<BoxFuture<'static, Result<()>>>;

/// Fails if a `TRUNCATE` has left a table's rows unknown. It affects every partition but is in only
/// one, which a scan may skip or never reach. So this reads the whole topic before the first row is
/// returned.
async fn check_truncates(table: Arc<Table>) -> Result<()> {
    let Table { source, extents, .. } = &*table;
    // An empty partition has no extent, and no rows to order a `TRUNCATE` among.
    if source.kind == SourceKind::Stream || source.is_lossy() || extents.len() < 2 {
        return Ok(());
    }
    let mut decoder = Decoder::new(Arc::clone(source), &table.registry)?;
    let mut reader = Reader::new(&table.client, extents.clone(), source.kind);
    let mut removed = RemovedRows::default();
    while let Some(Chunk { partition, records, is_last, .. }) = reader.next(BATCH_ROWS).await? {
        for record in &records {
            if let Some(removal) = decoder.removal(record, extents.len() as i32).await? {
                removed.apply(removal, record.offset);
            }
        }
        if is_last {
            std::mem::take(&mut removed).check(source, partition)?;
        }
        // The query must stay cancellable.
        tokio::task::yield_now().await;
    }
    Ok(())
}

impl Provider {
    pub(super) fn new(table: Table, parallelism: usize) -> Self {
        let fields =
            table.columns.iter().map(|column| arrow::field(&column.name, &column.sql_type));
        let schema = Arc::new(Schema::new(fields.collect::<Vec<_>>()));
        let table = Arc::new(table);
        let truncates = check_truncates(Arc::clone(&table)).boxed().shared();
        Self { table, schema, parallelism: parallelism.max(1), truncates }
    }

    fn bounds(&self, origin: Origin, filters: &[Expr]) -> Bounds {
        let index = self.table.origins.iter().position(|it| *it == origin);
        index.map_or_else(Bounds::all, |index| Bounds::of(&self.table.columns[index].name, filters))
    }

    /// The offsets to read. A table is read to its end, because a later record may replace a row.
    async fn extents(&self, filters: &[Expr]) -> Result<Vec<Extent>> {
        let offsets = self.bounds(Origin::Offset, filters).span();
        let times = self.bounds(Origin::Timestamp, filters).span();
        let (Some((first, last)), Some((earliest_ms, _))) = (offsets, times) else {
            return Ok(Vec::new());
        };
        let partitions = self.bounds(Origin::Partition, filters);
        let mut extents = self.table.extents.clone();
        extents.retain(|(partition, _)| partitions.contains(partition.partition.into()));
        if earliest_ms > 0 {
            let partitions: Vec<_> = extents.iter().map(|extent| extent.0.clone()).collect();
            let starts = self.table.client.offsets_at(&partitions, earliest_ms).await?;
            for (partition, range) in &mut extents {
                range.start = starts.get(partition).map_or(range.end, |it| range.start.max(*it));
            }
        }
        for (_, range) in &mut extents {
            range.start = range.start.max(first);
            if self.table.source.kind == SourceKind::Stream {
                range.end = range.end.min(last.saturating_add(1));
            }
        }
        extents.retain(|(_, range)| !range.is_empty());
        Ok(extents)
    }
}

impl fmt::Debug for Provider {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Provider").field(&self.table.name).finish()
    }
}

#[async_trait]
impl TableProvider for Provider {
    fn schema(&self) -> SchemaRef {
        Arc::clone(&self.schema)
    }

    fn table_type(&self) -> TableType {
        TableType::Base
    }

    fn supports_filters_pushdown(
        &self,
        filters: &[&Expr],
    ) -> FusionResult<Vec<TableProviderFilterPushDown>> {
        let support = |filter: &&Expr| {
            let origins = [Origin::Partition, Origin::Offset, Origin::Timestamp];
            let is_free =
                |origin| self.bounds(origin, std::slice::from_ref(filter)) == Bounds::all();
            if origins.into_iter().all(is_free) {
                TableProviderFilterPushDown::Unsupported
            } else {
                TableProviderFilterPushDown::Inexact
            }
        };
        Ok(filters.iter().map(support).collect())
    }

    async fn scan(
        &self,
        _: &dyn Session,
        projection: Option<&[usize]>,
        filters: &[Expr],
        limit: Option<usize>,
    ) -> FusionResult<Arc<dyn ExecutionPlan>> {
        let all = || (0..self.table.columns.len()).collect();
        let projection = projection.map_or_else(all, <[usize]>::to_vec);
        let is_stream = self.table.source.kind == SourceKind::Stream;
        let bounds = |origin| if is_stream { self.bounds(origin, filters) } else { Bounds::all() };
        let origins: Vec<_> = projection.iter().map(|index| self.table.origins[*index]).collect();
        let scan = Arc::new(Scan {
            sampled: self.table.sampled.clone().map(|it| SampledReader::new(it, &origins)),
            origins,
            table: Arc::clone(&self.table),
            schema: Arc::new(self.schema.project(&projection)?),
            projection,
            truncates: self.truncates.clone(),
            offsets: bounds(Origin::Offset),
            times: bounds(Origin::Timestamp),
            chunk_records: limit.filter(|_| is_stream).unwrap_or(BATCH_ROWS).clamp(1, BATCH_ROWS),
        });
        let extents = self.extents(filters).await.map_err(to_datafusion)?;
        if let Some(sampled) = &self.table.sampled {
            sampled.add_scan(&extents);
        }
        let count = extents.len().clamp(1, self.parallelism);
        let shares = (0..count).map(|index| -> Arc<dyn PartitionStream> {
            let extents = extents.iter().skip(index).step_by(count).cloned().collect();
            Arc::new(Share { scan: Arc::clone(&scan), extents })
        });
        let schema = Arc::clone(&scan.schema);
        Ok(Arc::new(StreamingTableExec::try_new(schema, shares.collect(), None, [], false, limit)?))
    }
}

struct Scan {
    table: Arc<Table>,
    projection: Vec<usize>,
    /// Of the projected columns.
    schema: SchemaRef,
    origins: Vec<Origin>,
    sampled: Option<SampledReader>,
    truncates: TruncateCheck,
    /// Records outside these bounds are not decoded.
    offsets: Bounds,
    times: Bounds,
    chunk_records: usize,
}

impl Scan {
    fn decoder(&self) -> Result<Option<Decoder>> {
        if self.sampled.as_ref().is_some_and(|sampled| !sampled.needs_decoder()) {
            return Ok(None);
        }
        let source = &self.table.source;
        let mut needed = vec![false; source.row_columns().len()];
        needed[..source.keys.len()].fill(source.kind == SourceKind::Table);
        for origin in &self.origins {
            if let Origin::Key(index) | Origin::Row(index) = *origin {
                needed[index] = true;
            }
        }
        Ok(Some(Decoder::new(Arc::clone(source), &self.table.registry)?.with_mask(&needed)))
    }

    fn reads_header_names(&self) -> bool {
        let source = &self.table.source;
        let first = source.keys.len() + source.values.len();
        self.origins.iter().any(|origin| match *origin {
            Origin::Row(index) if index >= first => {
                source.headers.get(index - first).is_some_and(|column| column.header.is_none())
            }
            other => other == Origin::Headers,
        })
    }

    /// Moves the projected values out of a decoded record. Those without a schema remain null.
    fn project(&self, partition: i32, record: &ConsumedRecord, event: &mut Event, out: &mut Row) {
        let take = |row: Option<&mut Row>, index| {
            row.and_then(|row| row.get_mut(index)).map(std::mem::take).unwrap_or_default()
        };
        let header = |header: &ottla_client::Header| {
            let value = header.value.as_deref().map_or(Value::Null, |it| Value::Bytes(it.into()));
            Value::Struct(vec![Value::String(Arc::clone(&header.name)), value])
        };
        out.extend(self.origins.iter().map(|origin| match *origin {
            Origin::Key(index) => take(Some(&mut event.key), index),
            Origin::Row(index) => take(event.row.as_mut(), index),
            Origin::Field(_) | Origin::RawValue => Value::Null,
            Origin::Timestamp => Value::Bigint(record.timestamp_ms),
            Origin::Partition => Value::Integer(partition),
            Origin::Offset => Value::Bigint(record.offset),
            Origin::Headers => Value::Array(record.headers.iter().map(header).collect()),
        }));
    }

    /// `cells` has the values of `rows` rows, one row after another.
    fn batch(&self, cells: &[Value], rows: usize) -> FusionResult<RecordBatch> {
        let column = |(position, index): (usize, &usize)| {
            let values = cells.iter().skip(position).step_by(self.projection.len());
            arrow::array(&self.table.columns[*index].sql_type, values)
        };
        let columns: Result<_> = self.projection.iter().enumerate().map(column).collect();
        let options = RecordBatchOptions::new().with_row_count(Some(rows));
        let schema = Arc::clone(&self.schema);
        Ok(RecordBatch::try_new_with_options(schema, columns.map_err(to_datafusion)?, &options)?)
    }
}

/// The partitions that one of DataFusion's tasks reads.
struct Share {
    scan: Arc<Scan>,
    extents: Vec<Extent>,
}

impl fmt::Debug for Share {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.extents.fmt(f)
    }
}

impl PartitionStream for Share {
    fn schema(&self) -> &SchemaRef {
        &self.scan.schema
    }

    fn execute(&self, context: Arc<TaskContext>) -> SendableRecordBatchStream {
        let cursor = self.scan.decoder().map_err(to_datafusion).map(|decoder| Cursor {
            scan: Arc::clone(&self.scan),
            reader: Reader::new(
                &self.scan.table.client,
                self.extents.clone(),
                self.scan.table.source.kind,
            ),
            decoder,
            latest: IndexMap::new(),
            removed: RemovedRows::default(),
            finished: VecDeque::new(),
            memory: MemoryConsumer::new("table").register(context.memory_pool()),
        });
        let batches = stream::try_unfold(cursor, |cursor| async move {
            let mut cursor = cursor?;
            let server = cursor.scan.table.server.clone();
            let batch = with_io(&server, Box::pin(cursor.next())).await?;
            Ok(batch.map(|batch| (batch, Ok(cursor))))
        });
        Box::pin(RecordBatchStreamAdapter::new(Arc::clone(&self.scan.schema), batches))
    }
}

struct Cursor {
    scan: Arc<Scan>,
    reader: Reader,
    decoder: Option<Decoder>,
    /// For a table, the offset and the encoded row of each key in the current partition.
    latest: IndexMap<Vec<u8>, (i64, Vec<u8>)>,
    removed: RemovedRows,
    /// The rows of a table's partition that was read to its end.
    finished: VecDeque<Vec<u8>>,
    /// Covers `latest` and `finished`.
    memory: MemoryReservation,
}

impl Cursor {
    async fn next(&mut self) -> FusionResult<Option<RecordBatch>> {
        loop {
            if !self.finished.is_empty() {
                return self.next_finished().map(Some);
            }
            if self.latest.is_empty() {
                self.memory.free();
            }
            let chunk = self.reader.next(self.scan.chunk_records).await.map_err(to_datafusion)?;
            let Some(chunk) = chunk else { return Ok(None) };
            if let Some(batch) = self.decode(chunk).await? {
                return Ok(Some(batch));
            }
            // The query must stay cancellable while it skips records.
            tokio::task::yield_now().await;
        }
    }

    /// Returns the rows of a stream, or applies the changes of a table.
    async fn decode(&mut self, chunk: Chunk) -> FusionResult<Option<RecordBatch>> {
        let Chunk { partition, mut records, mut renamed, is_last } = chunk;
        let scan = Arc::clone(&self.scan);
        records
            .retain(|it| scan.offsets.contains(it.offset) && scan.times.contains(it.timestamp_ms));
        let mut events = Vec::new();
        if let Some(decoder) = &mut self.decoder {
            // `ROWHEADERS` needs no decoder, so the names of headers are checked below.
            decoder.decode(partition, &records, &[], &mut events).await.map_err(to_datafusion)?;
        }
        renamed.retain(|_| scan.reads_header_names() && !scan.table.source.is_lossy());
        let events = events.into_iter().chain(std::iter::repeat_with(|| Ok(Event::default())));
        let (mut cells, mut rows) = (Vec::with_capacity(records.len() * scan.projection.len()), 0);
        for (record, event) in records.iter().zip(events) {
            if let Some(sampled) = &scan.sampled {
                sampled.check_key(partition, record).map_err(to_datafusion)?;
            }
            let event = match event {
                Ok(_) if renamed.binary_search(&record.offset).is_ok() => Err(Rejected {
                    at: RejectedAt::Deserialization,
                    error: renamed_header(),
                    origin: Some((scan.table.source.topic.clone(), partition, record.offset)),
                }),
                other => other,
            };
            match event {
                Err(rejected) => {
                    let Some(decoder) = &mut self.decoder else {
                        (scan.table.on_rejected)(rejected);
                        continue;
                    };
                    let removal = decoder.removal(record, scan.table.extents.len() as i32).await;
                    if let Some(removal) = removal.map_err(to_datafusion)? {
                        self.remove(removal, record.offset);
                        continue;
                    }
                    (scan.table.on_rejected)(rejected);
                    let tombstone = decoder.tombstone(partition, record).await;
                    if let Some(event) = tombstone.map_err(to_datafusion)? {
                        self.apply(partition, record, event)?;
                    }
                }
                Ok(event) if scan.table.source.kind == SourceKind::Table => {
                    self.apply(partition, record, event)?;
                }
                Ok(mut event) if event.row.is_some() || scan.sampled.is_some() => {
                    let start = cells.len();
                    scan.project(partition, record, &mut event, &mut cells);
                    let read = |it: &SampledReader| it.read(partition, record, &mut cells[start..]);
                    match scan.sampled.as_ref().map_or(Ok(()), read) {
                        Ok(()) => rows += 1,
                        Err(Unread::Skipped(rejected)) => {
                            cells.truncate(start);
                            (scan.table.on_rejected)(rejected);
                        }
                        Err(Unread::Misfit(error)) => return Err(to_datafusion(error)),
                    }
                }
                Ok(_) => {}
            }
        }
        if is_last {
            scan.truncates.clone().await.map_err(to_datafusion)?;
            self.removed = RemovedRows::default();
            self.finished =
                std::mem::take(&mut self.latest).into_values().map(|(_, row)| row).collect();
        }
        (rows > 0).then(|| scan.batch(&cells, rows)).transpose()
    }

    fn apply(
        &mut self,
        partition: i32,
        record: &ConsumedRecord,
        mut event: Event,
    ) -> FusionResult<()> {
        let mut key = encoding::encode_key(&event.key);
        if let Some(window) = event.window {
            key.extend([window.start_ms, window.end_ms].into_iter().flat_map(i64::to_be_bytes));
        }
        let size = |row: &Vec<u8>, key_bytes| ENTRY_BYTES + key_bytes + row.capacity();
        let key_bytes = key.len();
        let old = if event.row.is_some() {
            let mut row = Row::new();
            self.scan.project(partition, record, &mut event, &mut row);
            let row = encoding::encode_row(&row);
            self.memory.try_grow(size(&row, key_bytes))?;
            self.latest.insert(key, (record.offset, row))
        } else {
            self.latest.swap_remove(&key)
        };
        self.memory.shrink(old.map_or(0, |(_, row)| size(&row, key_bytes)));
        Ok(())
    }

    fn remove(&mut self, removal: Removal, offset: i64) {
        if !self.removed.apply(removal, offset) {
            return;
        }
        let mut freed = 0;
        self.latest.retain(|key, (offset, row)| {
            let is_removed = self.removed.contains(*offset);
            freed += if is_removed { ENTRY_BYTES + key.len() + row.capacity() } else { 0 };
            !is_removed
        });
        self.memory.shrink(freed);
    }

    fn next_finished(&mut self) -> FusionResult<RecordBatch> {
        let (rows, mut cells) = (self.finished.len().min(BATCH_ROWS), Vec::new());
        for row in self.finished.drain(..rows) {
            self.memory.shrink(ENTRY_BYTES + row.capacity());
            cells.extend(encoding::decode_row(&row).map_err(to_datafusion)?);
        }
        self.scan.batch(&cells, rows)
    }
}
