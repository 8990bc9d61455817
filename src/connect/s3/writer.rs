//! The open files of one Kafka partition, which are committed together.
//!
//! If tombstones are stored, a key's records are in offset order when objects are read in the order
//! of their start offsets. Rows have no offsets, so nothing else shows whether a key was deleted last.

use std::{
    collections::BTreeMap,
    hash::{DefaultHasher, Hasher},
};

use ottla_connect_api::{Data, Error, History, Origin, Report, Result, SchemaRef, SinkRecord};
use ottla_data::converter::json::{self, Style};

use super::{
    commit::{Committer, run_all},
    projection::is_same,
    rotation::Batch,
    settings::{OnNull, Settings},
    siblings::{OpenFile, Row, Siblings},
};

/// The most objects in one commit, which bounds the manifest.
const MAX_FILES: usize = 1000;
/// The memory of an entry of [`Files::by_key`].
const KEY_BYTES: usize = 40;

/// Records with the same destination can share files.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Destination {
    is_tombstone: bool,
    directory: String,
}

/// The files since the last commit.
#[derive(Default)]
struct Files {
    /// In the order of their start offsets.
    siblings: Vec<Siblings>,
    /// The index of each destination's newest siblings.
    newest: BTreeMap<Destination, usize>,
    /// The index of the newest siblings that hold a key, by its hash. A collision costs only files.
    by_key: BTreeMap<u64, usize>,
    count: usize,
    memory: usize,
}

impl Files {
    fn has_values(&self) -> bool {
        self.newest.keys().any(|destination| !destination.is_tombstone)
    }

    fn take(&mut self) -> Vec<OpenFile> {
        std::mem::take(self).siblings.into_iter().flat_map(Siblings::into_files).collect()
    }
}

pub(super) struct Writer {
    committer: Committer,
    history: History,
    files: Files,
    batch: Option<Batch>,
    /// The value schema of the open files, or of the last commit.
    schema: Option<SchemaRef>,
    /// Whether the open files have reached a limit.
    is_full: bool,
    /// Whether there was a commit since the offset was last reported.
    has_progress: bool,
}

impl Writer {
    pub(super) fn new(committer: Committer, history: History) -> Self {
        let files = Files::default();
        Self {
            committer,
            history,
            files,
            batch: None,
            schema: None,
            is_full: false,
            has_progress: false,
        }
    }

    pub(super) fn memory(&self) -> usize {
        self.files.memory + self.files.by_key.len() * KEY_BYTES
    }

    pub(super) const fn has_progress(&self) -> bool {
        self.has_progress
    }

    pub(super) fn is_due(&self, settings: &Settings, now_ms: i64) -> bool {
        self.is_full || self.batch.is_some_and(|batch| settings.rotation.is_due(&batch, now_ms))
    }

    /// The offset below which no record is only in memory.
    pub(super) fn report_offset(&mut self, consumed: Option<i64>) -> Option<i64> {
        self.has_progress = false;
        match self.batch {
            Some(batch) => Some(batch.first_offset),
            None => consumed.max(self.committer.manifest().next_offset()),
        }
    }

    /// Adds a record, or returns it if the rotation requires a commit before it. After
    /// [`Error::Data`] the record is in no file, and the writer can continue.
    pub(super) async fn write(
        &mut self,
        mut record: SinkRecord,
        settings: &Settings,
        now_ms: i64,
        report: &Report,
    ) -> Result<Option<SinkRecord>> {
        let (partition, offset) = (&record.origin.partition, record.origin.offset);
        let next_offset = offset.saturating_add(1);
        let is_tombstone = record.record.value.value.is_null();
        match settings.on_null {
            OnNull::Ignore if is_tombstone => {
                report.add_skipped("null_value", 1);
                return Ok(None);
            }
            OnNull::Fail if is_tombstone => {
                return Err(Error::fatal(format!(
                    "the record at offset {offset} of {partition} has a null value; set \
                     behavior.on.null.values=ignore to skip such records, or write to store them"
                )));
            }
            _ => {}
        }
        let timestamp_ms = settings.timestamp_ms(&record.record, now_ms)?;
        let directory = settings.directory(&record, timestamp_ms.unwrap_or(now_ms))?;
        if self.batch.is_some_and(|batch| settings.rotation.excludes(&batch, timestamp_ms)) {
            self.is_full = true;
            return Ok(Some(record));
        }
        let key =
            matches!(settings.on_null, OnNull::Write { .. }).then(|| hash(&record.record.key));
        if !is_tombstone {
            record.record.value =
                settings.compatibility.adapt(record.record.value, self.schema.as_ref());
        }
        let schema = if is_tombstone { &self.schema } else { &record.record.value.schema }.clone();
        // Such a record has not been projected, so it is returned unchanged.
        if !is_same(schema.as_ref(), self.schema.as_ref()) && self.files.has_values() {
            self.is_full = true;
            return Ok(Some(record));
        }

        let (destination, rows) =
            (Destination { is_tombstone, directory }, settings.rows(record.record)?);
        self.is_full = self.append(destination, &rows, key, &record.origin, settings).await?;
        self.schema = schema;
        let batch = self.batch.get_or_insert_with(|| settings.rotation.start(offset, now_ms));
        batch.add(next_offset, timestamp_ms);
        Ok(None)
    }

    /// Adds a record to its destination's newest files, or to new ones. Returns whether the files
    /// have reached a limit.
    async fn append(
        &mut self,
        destination: Destination,
        rows: &[Row<'_>],
        key: Option<u64>,
        origin: &Origin,
        settings: &Settings,
    ) -> Result<bool> {
        let files = &mut self.files;
        let earliest = key.and_then(|key| files.by_key.get(&key).copied()).unwrap_or(0);
        let (index, counted_bytes) = match files.newest.get(&destination) {
            Some(&index) if index >= earliest && files.siblings[index].accepts(rows) => {
                let counted_bytes = files.siblings[index].memory();
                files.siblings[index].append(rows)?;
                (index, counted_bytes)
            }
            _ => {
                let (index, generation) =
                    (files.siblings.len(), self.committer.manifest().generation());
                files.siblings.push(Siblings::open(rows, &mut self.committer, |format| {
                    settings.object(&destination.directory, origin, generation, format)
                })?);
                files.newest.insert(destination, index);
                files.count += rows.len();
                (index, 0)
            }
        };
        files.by_key.extend(key.map(|key| (key, index)));
        let siblings = &mut files.siblings[index];
        siblings.upload_parts(settings.part_bytes).await?;
        files.memory = files.memory - counted_bytes + siblings.memory();
        Ok(siblings.is_full() || files.count + settings.formats().count() > MAX_FILES)
    }

    /// Never returns [`Error::Data`], because a tolerated error would lose the whole batch.
    pub(super) async fn commit(&mut self) -> Result<()> {
        let Some(batch) = self.batch else { return Ok(()) };
        let uploads = Vec::from_iter(self.files.take().into_iter().map(OpenFile::finish));
        let objects = run_all(uploads).await?;
        self.committer.commit(objects, batch.next_offset, &self.history).await?;
        (self.batch, self.is_full, self.has_progress) = (None, false, true);
        Ok(())
    }

    /// Drops the open files. The next owner consumes their records again.
    pub(super) async fn discard(mut self) -> Result<()> {
        let aborts = Vec::from_iter(self.files.take().into_iter().map(OpenFile::abort));
        run_all(aborts).await.map(drop)
    }
}

/// Equal keys have equal hashes. Those that JSON cannot hold share one.
fn hash(key: &Data) -> u64 {
    let (mut text, mut hasher) = (Vec::new(), DefaultHasher::new());
    if json::write_value(&mut text, key, Style::default()).is_ok() {
        hasher.write(&text);
    }
    hasher.finish()
}
