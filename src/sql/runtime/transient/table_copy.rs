//! A local copy of a table's topic, which follows the topic's committed records.

use std::{
    collections::BTreeMap,
    ops::{Range, RangeInclusive},
    sync::Arc,
    time::Duration,
};

use metrics::gauge;
use ottla_client::OffsetSpec;
use parking_lot::{Mutex, RwLock};
use tokio::{
    sync::watch,
    time::{Instant, timeout},
};

use super::failed_rows;
use crate::{
    encoding,
    format::{Decoder, RecordedNeeds},
    model::{
        Direction, Error, Event, RemovedRows, Result, Source, Value, Window, WindowKind, Windowing,
    },
    runtime::{
        Owner, Shared,
        compute::{Background, Worker},
        database::Keyspace,
        errors,
        fetcher::{self, Arrivals, Assignment, Reader},
        metadata::{self, Right},
        processing_log::Logger,
        status::Counted,
    },
};

const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(120);
pub(in crate::runtime) const IDLE_TIMEOUT: Duration = Duration::from_secs(600);
/// The records of one write, and the rows of one page.
const PAGE: usize = 1024;
const PAGE_BYTES: usize = 1 << 20;
const DAY_MS: i64 = 24 * 60 * 60 * 1000;
/// Every key starts with this byte, so that a scan has an upper bound.
const ROWS: u8 = 1;

/// The copies of one server.
#[derive(Default)]
pub(in crate::runtime) struct TableCopies(Mutex<BTreeMap<CopyId, TableCopy>>);

#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct CopyId {
    table: String,
    /// Set if the table has schemas, because a user's rights on them decide which records decode.
    principal: Option<String>,
}

struct TableCopy {
    source: Arc<Source>,
    rows: Arc<Rows>,
    /// `None` until it has caught up.
    state: watch::Receiver<Option<Result<()>>>,
    used_at: Instant,
    _follower: Background,
}

impl TableCopies {
    /// Waits until the copy has caught up. A new copy reads its topic with the rights of `owner`.
    /// Fails unless `owner` may still read every schema that the copy has used, or if a `TRUNCATE` has
    /// left the table's rows unknown.
    pub(in crate::runtime) async fn open(
        &self,
        shared: &Arc<Shared>,
        source: &Arc<Source>,
        owner: &Arc<dyn Owner>,
    ) -> Result<Arc<Rows>> {
        let formats = [&source.key_format, &source.value_format];
        let has_schemas = formats.iter().any(|format| format.uses_registry());
        let principal = has_schemas.then(|| owner.principal().to_owned());
        let id = CopyId { table: source.name.clone(), principal };
        let (rows, mut state) = {
            let mut copies = self.0.lock();
            let is_usable = |copy: &TableCopy| {
                copy.source == *source && !matches!(*copy.state.borrow(), Some(Err(_)))
            };
            if !copies.get(&id).is_some_and(is_usable) {
                copies.remove(&id);
            }
            let copy = copies.entry(id).or_insert_with(|| TableCopy::spawn(shared, source, owner));
            copy.used_at = Instant::now();
            (Arc::clone(&copy.rows), copy.state.clone())
        };
        let name = &source.name;
        match timeout(CATCH_UP_TIMEOUT, state.wait_for(Option::is_some)).await {
            Ok(Ok(state)) => state.clone().transpose().map(drop),
            Ok(Err(_)) => Err(Error::retriable(format_args!(
                "table {name} was dropped or replaced; try again"
            ))),
            Err(_) => Err(Error::retriable(format_args!(
                "this server is still loading table {name}; try again later"
            ))),
        }?;
        rows.needs.check(&*owner.subject_rights()).await?;
        for (partition, removed) in rows.removed.read().iter() {
            removed.check(source, *partition)?;
        }
        Ok(rows)
    }

    pub(in crate::runtime) fn remove(&self, name: &str) {
        self.0.lock().retain(|id, _| id.table != name);
    }

    /// Drops the copies that were last used at least `idle` ago.
    pub(in crate::runtime) fn remove_idle(&self, idle: Duration) {
        self.0.lock().retain(|_, copy| copy.used_at.elapsed() < idle);
    }
}

impl TableCopy {
    fn spawn(shared: &Arc<Shared>, source: &Arc<Source>, owner: &Arc<dyn Owner>) -> Self {
        let rows = Arc::new(Rows {
            keyspace: shared.database.temporary(),
            retention_ms: source.window.as_ref().map(retention_ms),
            stream_times: RwLock::default(),
            removed: RwLock::default(),
            needs: Arc::new(RecordedNeeds::new(owner.subject_rights())),
            log: shared.processing_log.transient(&source.name),
        });
        let (report, state) = watch::channel(None);
        let follower = Follower {
            shared: Arc::clone(shared),
            source: Arc::clone(source),
            rows: Arc::clone(&rows),
        };
        let owner = Arc::clone(owner);
        let follower = Background::spawn(async move {
            let _counted = Counted::new(gauge!("ottla_sql_table_copies"));
            let result = follower.run(&*owner, &report).await;
            report.send_replace(Some(result));
        });
        Self {
            source: Arc::clone(source),
            rows,
            state,
            used_at: Instant::now(),
            _follower: follower,
        }
    }
}

/// ksqlDB's default is a day, or the window's size and grace period if they are longer.
fn retention_ms(window: &Windowing) -> i64 {
    let (WindowKind::Tumbling { size_ms }
    | WindowKind::Hopping { size_ms, .. }
    | WindowKind::Session { gap_ms: size_ms }) = window.kind;
    window
        .retention_ms
        .unwrap_or_else(|| DAY_MS.max(size_ms.saturating_add(window.grace_ms.unwrap_or(0))))
}

/// A range of keys that is read in pages.
pub(in crate::runtime) struct KeyRange(Range<Vec<u8>>);

impl KeyRange {
    pub(in crate::runtime) fn all() -> Self {
        Self(vec![ROWS]..vec![ROWS + 1])
    }

    /// The windows of one key that start in `start_ms`.
    pub(in crate::runtime) fn windows(key: &[Value], start_ms: &RangeInclusive<i64>) -> Self {
        let window = |start_ms, end_ms| row_key(key, Some(Window { start_ms, end_ms }));
        let mut end = window(*start_ms.end(), i64::MAX);
        end.push(0);
        Self(window(*start_ms.start(), i64::MIN)..end)
    }

    pub(in crate::runtime) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

fn row_key(key: &[Value], window: Option<Window>) -> Vec<u8> {
    let mut bytes = vec![ROWS];
    encoding::write_key(key, &mut bytes);
    if let Some(window) = window {
        encoding::write_ordered(window.start_ms, &mut bytes);
        encoding::write_ordered(window.end_ms, &mut bytes);
    }
    bytes
}

/// What the latest record of a key has left.
pub(in crate::runtime) struct Latest {
    pub(super) partition: i32,
    offset: i64,
    /// Whether the event's row is a [packed](failed_rows::pack) record.
    pub(super) has_failed: bool,
    pub(super) event: Event,
}

/// By partition.
type Removed = BTreeMap<i32, RemovedRows>;

/// A value has the fields of a [`Latest`]. Its format does not outlive the process.
pub(in crate::runtime) struct Rows {
    keyspace: Keyspace,
    /// `None` for a table without windows.
    retention_ms: Option<i64>,
    /// The latest timestamp of each partition.
    stream_times: RwLock<BTreeMap<i32, i64>>,
    /// A reader holds the lock while it reads the keyspace. Otherwise it could read a row before a
    /// repair replaces it, and then find that version removed.
    removed: RwLock<Removed>,
    /// The rights on subjects that decoding the rows has needed.
    needs: Arc<RecordedNeeds>,
    /// Receives the failed records that replace no row.
    pub(in crate::runtime) log: Arc<Logger>,
}

impl Rows {
    pub(in crate::runtime) fn get(&self, key: &[Value]) -> Result<Option<Latest>> {
        let removed = self.removed.read();
        self.keyspace
            .get(&row_key(key, None))?
            .map_or(Ok(None), |value| self.decode(&value, &removed))
    }

    /// Returns the next rows of `range`, and removes them from it.
    pub(in crate::runtime) fn next_page(&self, range: &mut KeyRange) -> Result<Vec<Latest>> {
        let mut page = Vec::new();
        self.visit_page(range, |_, latest| page.extend(latest))?;
        Ok(page)
    }

    /// Passes `None` for a removed row, and for a window that has expired.
    fn visit_page(
        &self,
        range: &mut KeyRange,
        mut visit: impl FnMut(&[u8], Option<Latest>),
    ) -> Result<()> {
        let removed = self.removed.read();
        let mut cursor =
            self.keyspace.cursor(&range.0.start[..]..&range.0.end[..], Direction::Forward);
        let (mut count, mut bytes) = (0, 0);
        while let Some((key, value)) = cursor.entry()? {
            if count >= PAGE || bytes >= PAGE_BYTES {
                range.0.start = key.to_vec();
                return Ok(());
            }
            (count, bytes) = (count + 1, bytes + value.len());
            visit(key, self.decode(value, &removed)?);
            cursor.advance();
        }
        range.0.end.clear();
        Ok(())
    }

    fn decode(&self, value: &[u8], removed: &Removed) -> Result<Option<Latest>> {
        let invalid = || Error::fatal("a row of a table's copy is invalid");
        let (&[partition @ .., has_failed], rest): (&[u8; 5], _) =
            value.split_first_chunk().ok_or_else(invalid)?;
        let mut reader = encoding::Reader::new(rest);
        let (partition, offset) = (i32::from_be_bytes(partition), reader.signed()?);
        if removed.get(&partition).is_some_and(|removed| removed.contains(offset)) {
            return Ok(None);
        }
        let event = encoding::decode_event(reader.rest())?;
        let is_expired =
            event.window.zip(self.retention_ms).is_some_and(|(window, retention_ms)| {
                let stream_time = self.stream_times.read().get(&partition).copied();
                stream_time
                    .is_some_and(|time_ms| window.end_ms <= time_ms.saturating_sub(retention_ms))
            });
        Ok((!is_expired).then_some(Latest {
            partition,
            offset,
            has_failed: has_failed != 0,
            event,
        }))
    }

    fn write(&self, partition: i32, latest: &[Latest]) -> Result<()> {
        let changes = latest.iter().map(|Latest { offset, has_failed, event, .. }| {
            let value = event.row.is_some().then(|| {
                let mut value = partition.to_be_bytes().to_vec();
                value.push(u8::from(*has_failed));
                encoding::write_signed(*offset, &mut value);
                encoding::write_event(event, &mut value);
                value
            });
            (row_key(&event.key, event.window), value)
        });
        let changes: Vec<_> = changes.collect();
        self.keyspace
            .write(changes.iter().map(|(key, value)| (&key[..], value.as_deref())), None)?;
        // The timestamp of another producer's record may be unrelated to its window.
        let time = |event: &Event| event.window.map(|window| event.timestamp_ms.min(window.end_ms));
        if let Some(time_ms) = latest.iter().filter_map(|it| time(&it.event)).max() {
            let mut times = self.stream_times.write();
            let latest = times.entry(partition).or_insert(time_ms);
            *latest = time_ms.max(*latest);
        }
        Ok(())
    }

    /// Deletes the removed rows and the expired windows, and returns the number of the others.
    fn sweep(&self, worker: &mut Worker) -> Result<usize> {
        let (mut range, mut kept) = (KeyRange::all(), 0);
        while !range.is_empty() {
            let mut expired = Vec::new();
            self.visit_page(&mut range, |key, latest| match latest {
                Some(_) => kept += 1,
                None => expired.push(key.to_vec()),
            })?;
            self.keyspace.write(expired.iter().map(|key| (&key[..], None)), None)?;
            worker.yield_core();
        }
        Ok(kept)
    }
}

struct Follower {
    shared: Arc<Shared>,
    source: Arc<Source>,
    rows: Arc<Rows>,
}

struct FollowedPartition {
    reader: Reader,
    decoder: Decoder,
    /// The last stable offset when the copy was started.
    initial_end: i64,
    /// The rows written since the last sweep.
    written: usize,
    /// Whether rows were removed since then.
    has_removed: bool,
}

impl FollowedPartition {
    fn step(&mut self, rows: &Rows, worker: &mut Worker) -> Result<()> {
        let log = &rows.log;
        let (partition, mut decoded) = (self.reader.partition.partition, Vec::new());
        let partitions = self.reader.topic_partitions;
        let (records, renamed) = self.reader.read_noting_renamed(PAGE, self.decoder.kind())?;
        worker.wait(self.decoder.decode(partition, records, renamed, &mut decoded))?;
        let mut latest = Vec::with_capacity(records.len());
        for (record, event) in records.iter().zip(decoded) {
            let offset = record.offset;
            let rejected = match event {
                Ok(event) => {
                    latest.push(Latest { partition, offset, has_failed: false, event });
                    continue;
                }
                Err(rejected) => rejected,
            };
            if let Some(removal) = worker.wait(self.decoder.removal(record, partitions))? {
                // A repair's rows must be visible before their earlier versions are removed.
                self.written += latest.len();
                rows.write(partition, &std::mem::take(&mut latest))?;
                let mut removed = rows.removed.write();
                self.has_removed |= removed.entry(partition).or_default().apply(removal, offset);
            } else if let Some(mut event) =
                worker.wait(self.decoder.tombstone(partition, record))?
            {
                let is_renamed = renamed.binary_search(&offset).is_ok();
                event.row = Some(failed_rows::pack(record, is_renamed));
                latest.push(Latest { partition, offset, has_failed: true, event });
            } else {
                log.reject(&rejected);
            }
        }
        let deleted = self.reader.take_deleted();
        deleted.into_iter().for_each(|offsets| log.deleted(&self.reader.partition, offsets));
        self.written += latest.len();
        rows.write(partition, &latest)
    }
}

impl Follower {
    async fn run(
        self,
        owner: &dyn Owner,
        report: &watch::Sender<Option<Result<()>>>,
    ) -> Result<()> {
        let (clients, client) =
            crate::runtime::connect(owner, &format!("table-{}", self.source.name)).await?;
        tokio::select! {
            result = self.follow(client, report) => result,
            error = clients.revoked() => Err(Error::retriable(errors::owner(&error).message)),
        }
    }

    async fn follow(
        &self,
        client: ottla_client::Client,
        report: &watch::Sender<Option<Result<()>>>,
    ) -> Result<()> {
        let topic = metadata::describe_one(&client, &self.source.topic, Some(Right::Read)).await?;
        let starts = metadata::topic_offsets(&client, &topic, OffsetSpec::Earliest).await?;
        let ends = metadata::topic_offsets(&client, &topic, OffsetSpec::Latest).await?;
        let assignments = (0..).zip(starts).map(|(partition, offset)| Assignment {
            topic: topic.clone(),
            partition,
            offset,
            end_offset: None,
            skips_below: i64::MAX,
        });
        let arrivals = Arc::new(Arrivals::default());
        let (_fetcher, readers) = fetcher::spawn(client, assignments.collect(), &arrivals);
        let registry = self.shared.registry.with_rights(Arc::clone(&self.rows.needs) as _);
        let mut partitions = Vec::new();
        for (reader, initial_end) in readers.into_iter().zip(ends) {
            let decoder = Decoder::new(Arc::clone(&self.source), &registry)?;
            partitions.push(FollowedPartition {
                reader,
                decoder,
                initial_end,
                written: 0,
                has_removed: false,
            });
        }
        let rows = Arc::clone(&self.rows);
        let step = move |partition: &mut FollowedPartition, worker: &mut Worker| {
            partition.step(&rows, worker)
        };
        let (compute, mut kept) = (&self.shared.compute, 0);
        loop {
            arrivals.check()?;
            if report.borrow().is_none()
                && partitions.iter().all(|it| it.reader.position() >= it.initial_end)
            {
                report.send_replace(Some(Ok(())));
            }
            if !compute.for_each(&mut partitions, |it| it.reader.has_data(), step.clone()).await? {
                arrivals.changed().await;
            }
            // A sweep reads every row, so it waits until as many were written.
            let written: usize = partitions.iter().map(|partition| partition.written).sum();
            let has_garbage =
                self.rows.retention_ms.is_some() || partitions.iter().any(|it| it.has_removed);
            if has_garbage && written > kept + 16 * PAGE {
                partitions.iter_mut().for_each(|it| (it.written, it.has_removed) = (0, false));
                let rows = Arc::clone(&self.rows);
                kept = compute.run(move |worker| rows.sweep(worker)).await?;
            }
        }
    }
}
