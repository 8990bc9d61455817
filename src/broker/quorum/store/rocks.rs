//! The store on disk: one RocksDB with a column family each for state, log and image.
//!
//! One write-ahead log serves all three, so that a batch is atomic across them and writes survive a
//! crash in their order. Keys of the log are indices, big endian. Keys of the image carry a
//! generation in front: a snapshot is staged under the next generation while the current one stays
//! readable, and one synced batch switches over.
//!
//! Where nothing is to be deleted, no deletion is written: it would lie over the files that a
//! snapshot brings next, and have them compacted.

use std::{fs, path::Path, sync::Arc};

use bytes::{Bytes, BytesMut};
use ottla_core::base::{data_dir, descriptors, exit_gate::Gated};
use parking_lot::Mutex;
use prost::Message as _;
use protobuf::Message as _;
use raft::eraftpb::{Entry, HardState};
use rocksdb::{
    BlockBasedOptions, Cache, ColumnFamily, ColumnFamilyDescriptor, DB, DBCompressionType,
    DBRecoveryMode, Direction, Env, FlushOptions, IteratorMode, LogLevel, Options, ReadOptions,
    Snapshot, WriteBatch,
};

use super::{
    Applied, ImageReader, Loaded, Point, Recovered, Store, StoreError, Write,
    rocks_image::RocksImage,
    rocks_staging::{Staging, image_key},
    rocks_verify::{WAL, verify},
    synced::{Position, Synced},
};
use crate::identity::{Configuration, Identity, stored};

pub(super) const STATE: &str = "state";
const LOG: &str = "log";
pub(super) const IMAGE: &str = "image";
pub(super) const FAMILIES: [&str; 4] = [STATE, LOG, IMAGE, "default"];

const IDENTITY: &[u8] = b"identity";
const HARD_STATE: &[u8] = b"hard-state";
const TRUNCATED: &[u8] = b"truncated";
const APPLIED: &[u8] = b"applied";

/// The default size of the block cache, and of each column family's write buffer.
pub(super) const BUFFER_BYTES: usize = 8 << 20;
const WAL_BYTES: u64 = 64 << 20;
/// How much is written before the system is to begin to put it on disk. What piles up instead, while
/// a snapshot comes in, holds up every sync on the same disk, those of other processes too.
const WRITEBACK_BYTES: u64 = 512 << 10;

/// Descriptors that must be free before a call into RocksDB: for a new write-ahead log, the tables of
/// a flush and a compaction, and the manifest. RocksDB rejects all writes after one failed open.
pub(super) const SPARE_DESCRIPTORS: usize = 8;

/// The log position of the image, and the generation under which it is stored.
#[derive(Clone, PartialEq, prost::Message)]
struct StoredPoint {
    #[prost(uint64, tag = "1")]
    index: u64,
    #[prost(uint64, tag = "2")]
    term: u64,
    #[prost(uint32, tag = "3")]
    generation: u32,
    #[prost(message, required, tag = "4")]
    configuration: stored::Configuration,
}

/// State that all writers share. Its lock is held while a batch is built and written, so that
/// batches reach the database in the order in which they changed it.
#[derive(Debug, Clone, Copy)]
struct Cursor {
    generation: u32,
    applied_index: u64,
    truncated: (u64, u64),
    last_index: u64,
}

/// The store on disk.
#[derive(Debug)]
pub struct RocksStore {
    db: Arc<Gated<DB>>,
    synced: Synced,
    cursor: Mutex<Cursor>,
    unfinished: Arc<Unfinished>,
}

/// Work in progress, which continues if the database is reopened after it ran out of space.
#[derive(Debug)]
pub(super) struct Unfinished {
    /// Taken last.
    staging: Mutex<Staging>,
    /// The number of the last write of a [`Store::persist`] that has only its sync left.
    unsynced: Mutex<Option<u64>>,
}

impl Unfinished {
    fn new(path: &Path, family: Options) -> Arc<Self> {
        let staging = Mutex::new(Staging::new(path, family));
        Arc::new(Self { staging, unsynced: Mutex::default() })
    }
}

impl RocksStore {
    /// Opens the store in `path`, or creates it. A store that fails verification is not changed.
    ///
    /// # Errors
    /// If the directory cannot be created or read, or another process has the store open.
    pub fn open(path: &Path) -> Result<Self, StoreError> {
        Self::reopen(path, BUFFER_BYTES, None)
    }

    /// Opens the store without changing a file, or returns `None` if it was never written. This takes
    /// no lock, so the caller must keep writers out. Calls that write fail.
    pub fn open_read_only(path: &Path) -> Result<Option<Self>, StoreError> {
        if !path.try_exists()? {
            return Ok(None);
        }
        let db = verify(path, Position::read(path))?;
        Ok(db.map(|db| Self::new(db, Unfinished::new(path, Options::default()))))
    }

    fn new(db: Gated<DB>, unfinished: Arc<Unfinished>) -> Self {
        let cursor = Cursor { generation: 1, applied_index: 0, truncated: (0, 0), last_index: 0 };
        let synced = Synced::new(db.path());
        let cursor = Mutex::new(cursor);
        Self { db: Arc::new(db), synced, cursor, unfinished }
    }

    /// Like [`Self::open`], and continues the work of this process's earlier instance.
    pub(super) fn reopen(
        path: &Path,
        buffer_bytes: usize,
        earlier: Option<Arc<Unfinished>>,
    ) -> Result<Self, StoreError> {
        if !path.is_dir() {
            data_dir::create_all(path)?;
            // RocksDB syncs its directory, but not the entry in the parent (fsync(2)).
            fs::File::open(path.join(".."))?.sync_all()?;
        }
        // First, because opening for writing would discard a damaged write-ahead log, and with it
        // the evidence that synced writes are missing.
        verify(path, Position::read(path))?;
        let (options, family) = options(buffer_bytes)?;
        let families = FAMILIES.map(|name| ColumnFamilyDescriptor::new(name, family.clone()));
        let db = Gated::open(|| DB::open_cf_descriptors(&options, path, families))?;
        let is_first = earlier.is_none();
        let store = Self::new(db, earlier.unwrap_or_else(|| Unfinished::new(path, family)));
        // RocksDB has rewritten the recovered log as synced tables, under a new manifest.
        store.synced.note(store.db.latest_sequence_number());
        let generation = store.restore_cursor()?;
        if is_first {
            // A crash during a snapshot transfer leaves staged data. A reopen after a full disk
            // must keep it, because that transfer continues.
            store.unfinished.staging.lock().remove_file()?;
            store.forget_images(0, generation)?;
            store.forget_images(generation + 1, u32::MAX)?;
        }
        Ok(store)
    }

    pub(super) fn unfinished(&self) -> Arc<Unfinished> {
        Arc::clone(&self.unfinished)
    }

    /// Whether an [`ImageReader`] keeps the database open.
    pub(super) fn has_readers(&self) -> bool {
        Arc::strong_count(&self.db) > 1
    }

    /// Returns the image's generation.
    fn restore_cursor(&self) -> Result<u32, StoreError> {
        let point = self.point()?;
        let truncated = self.truncated()?;
        let last = self.db.iterator_cf(self.family(LOG), IteratorMode::End).next().transpose()?;
        let last_index = match last {
            Some((key, _)) => index_of(&key)?,
            None => truncated.0,
        };
        // A store without an applied index reads as generation 0, but its image starts at 1.
        let generation = point.generation.max(1);
        *self.cursor.lock() =
            Cursor { generation, applied_index: point.index, truncated, last_index };
        Ok(generation)
    }

    /// Deletes the images of the generations `from..to`, if there are any.
    fn forget_images(&self, from: u32, to: u32) -> Result<(), StoreError> {
        let image = self.family(IMAGE);
        let (from, to) = (from.to_be_bytes(), to.to_be_bytes());
        let mut range = ReadOptions::default();
        range.set_iterate_range(from..to);
        let mut found = self.db.iterator_cf_opt(image, range, IteratorMode::Start);
        if found.next().transpose()?.is_none() {
            return Ok(());
        }
        let mut batch = WriteBatch::default();
        batch.delete_range_cf(image, from, to);
        self.write(batch)
    }

    fn family(&self, name: &str) -> &ColumnFamily {
        self.db.cf_handle(name).expect("open() opens every family")
    }

    fn write(&self, batch: WriteBatch) -> Result<(), StoreError> {
        descriptors::wait_for_free(SPARE_DESCRIPTORS);
        Ok(self.db.write(batch)?)
    }

    fn verify_files(&self) -> Result<(), StoreError> {
        if !self.db.path().try_exists()? {
            return Err(StoreError::Corrupt { what: "directory" });
        }
        // Otherwise a flush or a compaction could delete a file that is about to be read.
        self.db.disable_file_deletions()?;
        let verified = verify(self.db.path(), self.synced.position()).map(drop);
        verified.and(self.db.enable_file_deletions().map_err(StoreError::from))
    }

    fn point(&self) -> Result<StoredPoint, StoreError> {
        match self.db.get_pinned_cf(self.family(STATE), APPLIED)? {
            None => Ok(StoredPoint::default()),
            Some(bytes) => StoredPoint::decode(&bytes[..])
                .map_err(|_| StoreError::Corrupt { what: "applied index" }),
        }
    }

    fn truncated(&self) -> Result<(u64, u64), StoreError> {
        match self.db.get_pinned_cf(self.family(STATE), TRUNCATED)? {
            None => Ok((0, 0)),
            Some(bytes) => read_pair(&bytes),
        }
    }

    fn put_point(&self, batch: &mut WriteBatch, point: &Point, generation: u32) {
        let stored = StoredPoint {
            index: point.index,
            term: point.term,
            generation,
            configuration: point.configuration.to_stored(),
        };
        batch.put_cf(self.family(STATE), APPLIED, stored.encode_to_vec());
    }

    fn add_write(
        &self,
        batch: &mut WriteBatch,
        cursor: &mut Cursor,
        write: &Write,
    ) -> Result<(), StoreError> {
        let log = self.family(LOG);
        // One batch drops the log and the old image, and switches to the staged generation. A crash
        // leaves either the old state or the whole snapshot.
        if let Some(point) = &write.install {
            batch.delete_range_cf(log, key(0), key(u64::MAX));
            let old = cursor.generation;
            cursor.generation += 1;
            batch.delete_range_cf(self.family(IMAGE), old.to_be_bytes(), (old + 1).to_be_bytes());
            let mut full = BytesMut::new();
            for (key, value) in self.unfinished.staging.lock().rest() {
                let key = image_key(&mut full, cursor.generation, key);
                batch.put_cf(self.family(IMAGE), key, value);
            }
            batch.put_cf(self.family(STATE), TRUNCATED, pair(point.index, point.term));
            self.put_point(batch, point, cursor.generation);
            cursor.applied_index = point.index;
            cursor.truncated = (point.index, point.term);
            cursor.last_index = point.index;
        }
        for entry in &write.entries {
            let bytes =
                entry.write_to_bytes().map_err(|_| StoreError::Corrupt { what: "new entry" })?;
            batch.put_cf(log, key(entry.index), bytes);
        }
        if let Some(last) = write.entries.last() {
            // A new leader's entries can end before those that they replace. The rest must go in
            // the same batch, or a restart would read it as their continuation.
            for stale in last.index + 1..=cursor.last_index {
                batch.delete_cf(log, key(stale));
            }
            cursor.last_index = last.index;
        }
        if let Some(hard_state) = &write.hard_state {
            let bytes = hard_state
                .write_to_bytes()
                .map_err(|_| StoreError::Corrupt { what: "new hard state" })?;
            batch.put_cf(self.family(STATE), HARD_STATE, bytes);
            self.synced.extend_format();
        }
        Ok(())
    }

    fn scan_log(&self, loaded: &mut Loaded) -> Result<(), StoreError> {
        let mut next = loaded.truncated.0 + 1;
        let from = key(next);
        let mode = IteratorMode::From(&from, Direction::Forward);
        for item in self.db.iterator_cf(self.family(LOG), mode) {
            let (key, value) = item?;
            let entry = read_entry(&value)?;
            if entry.index != next || index_of(&key)? != next {
                return Err(StoreError::MissingEntry { index: next });
            }
            loaded.note(&entry);
            if next > loaded.applied.index {
                loaded.tail.push(entry);
            }
            next += 1;
        }
        // Only durable entries are applied, so a log that ends before the image has lost some.
        if loaded.applied.index >= next {
            return Err(StoreError::MissingEntry { index: next });
        }
        Ok(())
    }
}

impl Store for RocksStore {
    fn load(&self) -> Result<Loaded, StoreError> {
        let state = self.family(STATE);
        let identity = match self.db.get_pinned_cf(state, IDENTITY)? {
            None => None,
            Some(bytes) => Some(
                stored::Identity::decode(&bytes[..])
                    .ok()
                    .and_then(|stored| Identity::from_stored(&stored))
                    .ok_or(StoreError::Corrupt { what: "identity" })?,
            ),
        };
        let hard_state = match self.db.get_pinned_cf(state, HARD_STATE)? {
            None => HardState::default(),
            Some(bytes) => HardState::parse_from_bytes(&bytes)
                .map_err(|_| StoreError::Corrupt { what: "hard state" })?,
        };
        let applied = read_point(self.point()?)?;
        let truncated = self.truncated()?;
        let mut loaded = Loaded { identity, hard_state, truncated, applied, ..Loaded::default() };
        self.scan_log(&mut loaded)?;
        Ok(loaded)
    }

    fn initialize(
        &self,
        identity: Identity,
        first: Option<Configuration>,
    ) -> Result<(), StoreError> {
        if let Some(user) = self.load()?.identity {
            return Err(StoreError::InUse(Box::new(user)));
        }
        let mut cursor = self.cursor.lock();
        let mut batch = WriteBatch::default();
        batch.put_cf(self.family(STATE), IDENTITY, identity.to_stored().encode_to_vec());
        if let Some(configuration) = first {
            // The log starts after a snapshot at index 1. No entry holds the first configuration,
            // so this forces a later peer to receive it with a snapshot.
            let hard_state = HardState { term: 1, commit: 1, ..HardState::default() };
            let point = Point { index: 1, term: 1, configuration };
            let write =
                Write { hard_state: Some(hard_state), install: Some(point), ..Write::default() };
            self.add_write(&mut batch, &mut cursor, &write)?;
        }
        self.write(batch)?;
        self.sync()
    }

    fn recover(&self, recovered: &Recovered) -> Result<(), StoreError> {
        let mut cursor = self.cursor.lock();
        let state = self.family(STATE);
        let point = &recovered.point;
        let mut batch = WriteBatch::default();
        batch.put_cf(state, IDENTITY, recovered.identity.to_stored().encode_to_vec());
        batch.put_cf(state, TRUNCATED, pair(point.index, point.term));
        self.put_point(&mut batch, point, cursor.generation);
        batch.delete_range_cf(self.family(LOG), key(0), key(u64::MAX));
        let write = Write {
            hard_state: Some(recovered.hard_state.clone()),
            entries: recovered.tail.clone(),
            ..Write::default()
        };
        cursor.applied_index = point.index;
        cursor.truncated = (point.index, point.term);
        cursor.last_index = point.index;
        self.add_write(&mut batch, &mut cursor, &write)?;
        self.write(batch)?;
        self.sync()
    }

    fn persist(&self, writes: &[Write]) -> Result<(), StoreError> {
        let last = writes.last().map(|write| write.number);
        // If only the sync lacked space, the repeated call must not write the batch again: a second
        // install would delete the image that the first has installed.
        if *self.unfinished.unsynced.lock() != last {
            // Released before the sync, so that applied entries can be stored meanwhile.
            let mut cursor = self.cursor.lock();
            // The cursor and the staged pairs change only after the write has succeeded, so that a
            // failed one can be repeated.
            let mut batch = WriteBatch::default();
            let mut next = *cursor;
            for write in writes {
                self.add_write(&mut batch, &mut next, write)?;
            }
            self.write(batch)?;
            *cursor = next;
            if writes.iter().any(|write| write.install.is_some()) {
                self.unfinished.staging.lock().clear();
            }
            *self.unfinished.unsynced.lock() = last;
        }
        self.sync()?;
        *self.unfinished.unsynced.lock() = None;
        Ok(())
    }

    fn apply(&self, applied: &Applied) -> Result<(), StoreError> {
        let mut cursor = self.cursor.lock();
        // The persister has installed a newer snapshot while these writes were queued.
        if applied.point.index <= cursor.applied_index {
            return Ok(());
        }
        let image = self.family(IMAGE);
        let mut batch = WriteBatch::default();
        let mut full = BytesMut::new();
        for (key, value) in &applied.writes {
            let key = image_key(&mut full, cursor.generation, key);
            match value {
                Some(value) => batch.put_cf(image, key, value),
                None => batch.delete_cf(image, key),
            }
        }
        // In the same batch, so that a restart replays exactly the entries that the image lacks.
        self.put_point(&mut batch, &applied.point, cursor.generation);
        self.write(batch)?;
        cursor.applied_index = applied.point.index;
        Ok(())
    }

    fn entries(&self, low: u64, high: u64, max_bytes: u64) -> Result<Vec<Entry>, StoreError> {
        descriptors::wait_for_free(SPARE_DESCRIPTORS);
        let from = key(low);
        let mode = IteratorMode::From(&from, Direction::Forward);
        let mut found: Vec<Entry> = Vec::new();
        let mut size_bytes = 0;
        for item in self.db.iterator_cf(self.family(LOG), mode) {
            let (_, value) = item?;
            let entry = read_entry(&value)?;
            size_bytes += entry.data.len() as u64;
            let wanted = entry.index < high && (found.is_empty() || size_bytes <= max_bytes);
            // The iterator skips missing keys, so it starts too late if `low` was compacted.
            if !wanted || entry.index != low + found.len() as u64 {
                break;
            }
            found.push(entry);
        }
        if found.is_empty() { Err(StoreError::MissingEntry { index: low }) } else { Ok(found) }
    }

    fn compact(&self, index: u64, term: u64) -> Result<(), StoreError> {
        let mut cursor = self.cursor.lock();
        // A snapshot may have replaced the log since this compaction was requested.
        if index <= cursor.truncated.0 {
            return Ok(());
        }
        let mut batch = WriteBatch::default();
        // No sync is needed. The image writes that cover these entries are earlier in the same
        // write-ahead log, so no crash keeps this deletion and loses them.
        batch.delete_range_cf(self.family(LOG), key(0), key(index + 1));
        batch.put_cf(self.family(STATE), TRUNCATED, pair(index, term));
        self.write(batch)?;
        cursor.truncated = (index, term);
        Ok(())
    }

    fn open_image(&self) -> Result<Box<dyn ImageReader>, StoreError> {
        Ok(Box::new(RocksImage::open(Arc::clone(&self.db))?))
    }

    fn stage(&self, first: bool, pairs: &[(Bytes, Bytes)]) -> Result<(), StoreError> {
        // The cursor is not held while a file is ingested. The generation cannot change meanwhile,
        // because nothing is staged during an install.
        let next = self.cursor.lock().generation + 1;
        let mut staging = self.unfinished.staging.lock();
        if first {
            staging.clear();
            self.forget_images(next, next + 1)?;
        }
        descriptors::wait_for_free(SPARE_DESCRIPTORS);
        staging.add(&self.db, self.family(IMAGE), next, pairs)
    }

    fn sync(&self) -> Result<(), StoreError> {
        // Read before the sync, which may miss concurrent writes. Claiming one of those would make
        // a power cut look like damage.
        let number = self.db.latest_sequence_number();
        self.db.flush_wal(true)?;
        self.synced.note(number);
        Ok(())
    }

    fn verify(&self) -> Result<(), StoreError> {
        match self.verify_files() {
            Err(StoreError::Corrupt { what: WAL }) => {
                tracing::warn!(
                    "rewriting the metadata store's damaged write-ahead log from memory"
                );
                // The memtables hold every write in that log. Once they are flushed to tables, a
                // restart no longer needs it.
                let families = FAMILIES.map(|name| self.family(name));
                self.db.flush_cfs_opt(&families, &FlushOptions::default())?;
                self.sync()?;
                self.verify_files()
            }
            // A concurrent write can look like damage once.
            Err(_) => self.verify_files(),
            Ok(()) => Ok(()),
        }
    }
}

/// What the image stands for in a snapshot, and its generation.
pub(super) fn image_point(
    snapshot: &Snapshot<'_>,
    state: &ColumnFamily,
) -> Result<(Point, u32), StoreError> {
    let point = match snapshot.get_pinned_cf(state, APPLIED)? {
        None => StoredPoint::default(),
        Some(bytes) => StoredPoint::decode(&bytes[..])
            .map_err(|_| StoreError::Corrupt { what: "applied index" })?,
    };
    let generation = point.generation.max(1);
    Ok((read_point(point)?, generation))
}

/// Reads of one generation of the image, which pass once.
pub(super) fn image_range(generation: u32) -> ReadOptions {
    let mut options = ReadOptions::default();
    options.set_iterate_upper_bound((generation + 1).to_be_bytes());
    options.fill_cache(false);
    options
}

pub(super) fn options(buffer_bytes: usize) -> Result<(Options, Options), StoreError> {
    let mut options = Options::default();
    // Flushes and compactions rewrite data that is durable already, so they yield the CPU to writes
    // that wait for a sync.
    let mut env = Env::new()?;
    env.lower_thread_pool_cpu_priority();
    options.set_env(&env);
    options.create_if_missing(true);
    options.create_missing_column_families(true);
    // A torn batch at the end of the log was never acknowledged; a batch after it never written.
    options.set_wal_recovery_mode(DBRecoveryMode::PointInTime);
    // Leaves one live write-ahead log. RocksDB would not notice the loss of an older one.
    options.set_atomic_flush(true);
    options.set_max_total_wal_size(WAL_BYTES);
    options.set_wal_bytes_per_sync(WRITEBACK_BYTES);
    options.set_bytes_per_sync(WRITEBACK_BYTES);
    options.set_max_background_jobs(2);
    // The default of 4 MiB would take much of what a full disk has left.
    options.set_manifest_preallocation_size(64 << 10);
    // A 32nd of the open file limit. RocksDB needs at least 20.
    let open_files = descriptors::limit().map_or(u64::MAX, |limit| limit / 32);
    options.set_max_open_files(open_files.clamp(20, 256) as i32);
    options.set_keep_log_file_num(2);
    options.set_log_level(LogLevel::Warn);

    let mut blocks = BlockBasedOptions::default();
    blocks.set_block_cache(&Cache::new_lru_cache(buffer_bytes));
    let mut family = Options::default();
    family.set_block_based_table_factory(&blocks);
    family.set_write_buffer_size(buffer_bytes);
    // The default depends on the codecs that RocksDB was built with, and a build without a codec
    // cannot read files that use it.
    family.set_compression_type(DBCompressionType::None);
    Ok((options, family))
}

fn key(index: u64) -> [u8; 8] {
    index.to_be_bytes()
}

fn index_of(key: &[u8]) -> Result<u64, StoreError> {
    key.try_into().map(u64::from_be_bytes).map_err(|_| StoreError::Corrupt { what: "log key" })
}

fn pair(index: u64, term: u64) -> [u8; 16] {
    let mut bytes = [0; 16];
    bytes[..8].copy_from_slice(&index.to_be_bytes());
    bytes[8..].copy_from_slice(&term.to_be_bytes());
    bytes
}

fn read_pair(bytes: &[u8]) -> Result<(u64, u64), StoreError> {
    let bits: [u8; 16] =
        bytes.try_into().map_err(|_| StoreError::Corrupt { what: "truncation point" })?;
    let bits = u128::from_be_bytes(bits);
    Ok(((bits >> 64) as u64, bits as u64))
}

fn read_entry(bytes: &[u8]) -> Result<Entry, StoreError> {
    Entry::parse_from_bytes(bytes).map_err(|_| StoreError::Corrupt { what: "log entry" })
}

fn read_point(stored: StoredPoint) -> Result<Point, StoreError> {
    let configuration = Configuration::from_stored(stored.configuration)
        .ok_or(StoreError::Corrupt { what: "configuration" })?;
    Ok(Point { index: stored.index, term: stored.term, configuration })
}
