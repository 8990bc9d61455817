//! The server's one RocksDB, which is only a cache of changelogs and tables.
//!
//! It has one column family and no write-ahead log. A crash therefore loses a suffix of the writes,
//! and a checkpoint always matches the data that was written with it.

use std::{
    collections::BTreeMap,
    ops::Range,
    path::{Path, PathBuf},
    sync::{
        Arc, Weak,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
};

use bytes::{Buf as _, BufMut as _, Bytes};
use ottla_core::base::{TopicId, exit_gate::Gated};
use parking_lot::Mutex;
use rocksdb::{
    BlockBasedIndexType, BlockBasedOptions, Cache, DB, DBCompressionType, DBRawIterator,
    ReadOptions, WriteBatch, WriteBufferManager, WriteOptions,
};
use tokio::sync::OwnedMutexGuard;
use uuid::Uuid;

use super::{Resources, TaskId, protocol::Checkpoint};
use crate::model::{Direction, Error, Result};

const VERSION: u8 = 1;
const SERVER_KEY: &[u8] = b"\0server";
const CHECKPOINT_PREFIX: &[u8] = b"\0task";
/// Every other key starts with the number of its keyspace.
const DURABLE: u64 = 1 << 56;
const TEMPORARY: u64 = 2 << 56;
const PREFIX_BYTES: usize = 8;

/// The exclusive right to write a persistent query's stores. Every store holds it, so a job of a
/// failed run cannot write after the next run has opened them.
pub(super) struct Lease {
    query: String,
    _guard: OwnedMutexGuard<()>,
}

pub(super) struct Database {
    db: Gated<DB>,
    path: PathBuf,
    /// Identifies this server across restarts.
    server_id: Uuid,
    next_keyspace: AtomicU64,
    leases: Mutex<BTreeMap<String, Weak<tokio::sync::Mutex<()>>>>,
}

/// What is stored about a task.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct StoredTask {
    pub(super) query: String,
    pub(super) task: TaskId,
    keyspace: u64,
    pub(super) checkpoint: Checkpoint,
}

impl Database {
    pub(super) fn open(path: &Path, resources: &Resources) -> Result<Arc<Self>> {
        let cannot_open = |cause: &dyn std::fmt::Display| {
            Error::fatal(format_args!(
                "cannot open the state directory {}: {cause}; give each server its own \
                 ksql.streams.state.dir, or delete the directory if it is damaged",
                path.display()
            ))
        };
        let mut directory = std::fs::DirBuilder::new();
        std::os::unix::fs::DirBuilderExt::mode(&mut directory, 0o700);
        directory.recursive(true).create(path).map_err(|error| cannot_open(&error))?;
        let db = Gated::open(|| DB::open(&options(resources), path));
        let db = db.map_err(|error| cannot_open(&error))?;
        let server_id = match db.get(SERVER_KEY).map_err(|error| cannot_open(&error))?.as_deref() {
            Some([VERSION, id @ ..]) => {
                Uuid::from_slice(id).map_err(|error| cannot_open(&error))?
            }
            Some(_) => return Err(cannot_open(&"a newer version wrote it")),
            None => Uuid::new_v4(),
        };
        let (next_keyspace, leases) = (AtomicU64::new(0), Mutex::default());
        let database = Self { db, path: path.to_owned(), server_id, next_keyspace, leases };
        let mut batch = WriteBatch::default();
        batch.put(SERVER_KEY, [&[VERSION], &server_id.as_bytes()[..]].concat());
        batch.delete_range(TEMPORARY.to_be_bytes(), u64::MAX.to_be_bytes());
        database.write(batch)?;
        database.flush()?;
        let last = database.tasks()?.iter().map(|stored| stored.keyspace % DURABLE).max();
        database.next_keyspace.store(last.map_or(0, |last| last + 1), Ordering::Relaxed);
        Ok(Arc::new(database))
    }

    pub(super) const fn server_id(&self) -> Uuid {
        self.server_id
    }

    /// Waits until the query's previous stores are dropped.
    pub(super) async fn lease(&self, query: &str) -> Arc<Lease> {
        let lock = {
            let mut leases = self.leases.lock();
            leases.retain(|_, lock| lock.strong_count() > 0);
            let lock = leases.get(query).and_then(Weak::upgrade).unwrap_or_default();
            leases.insert(query.to_owned(), Arc::downgrade(&lock));
            lock
        };
        Arc::new(Lease { query: query.to_owned(), _guard: lock.lock_owned().await })
    }

    /// The tasks of all queries that have local state.
    pub(super) fn tasks(&self) -> Result<Vec<StoredTask>> {
        let mut tasks = Vec::new();
        let mut options = ReadOptions::default();
        options.set_iterate_range(rocksdb::PrefixRange(CHECKPOINT_PREFIX));
        let mut entries = self.db.raw_iterator_opt(options);
        entries.seek_to_first();
        while let Some((key, value)) = entries.item() {
            tasks.push(self.decode(key, value)?);
            entries.next();
        }
        entries.status().map_err(|error| self.failed(&error))?;
        Ok(tasks)
    }

    /// Opens a task's keyspace. `resume` receives its checkpoint, and returns whether to keep it.
    pub(super) fn open_task(
        self: &Arc<Self>,
        lease: &Arc<Lease>,
        task: TaskId,
        resume: impl FnOnce(&Checkpoint) -> bool,
    ) -> Result<(Keyspace, Option<Checkpoint>)> {
        let key = checkpoint_key(&lease.query, task);
        let value = self.db.get(&key).map_err(|error| self.failed(&error))?;
        let mut stored = value.map(|value| self.decode(&key, &value)).transpose()?;
        if let Some(unsafe_to_resume) = stored.take_if(|stored| !resume(&stored.checkpoint)) {
            self.delete(&unsafe_to_resume)?;
        }
        let keyspace = Keyspace {
            database: Arc::clone(self),
            number: stored.as_ref().map_or_else(|| self.allocate(DURABLE), |it| it.keyspace),
            has_data: AtomicBool::new(stored.is_some()),
            durable: Some((key, Arc::clone(lease))),
        };
        Ok((keyspace, stored.map(|stored| stored.checkpoint)))
    }

    /// Deletes the local state of a query's tasks, except for those to `keep`.
    pub(super) fn delete_tasks(&self, lease: &Lease, keep: &[TaskId]) -> Result<()> {
        let mut tasks = self.tasks()?;
        tasks.retain(|stored| stored.query == lease.query && !keep.contains(&stored.task));
        tasks.iter().try_for_each(|stored| self.delete(stored))?;
        // Compaction reclaims the space only after the range deletions are flushed.
        if tasks.is_empty() { Ok(()) } else { self.flush() }
    }

    /// A keyspace that is deleted when it is dropped, or when the server next starts.
    pub(super) fn temporary(self: &Arc<Self>) -> Keyspace {
        let (number, has_data) = (self.allocate(TEMPORARY), AtomicBool::new(false));
        Keyspace { database: Arc::clone(self), number, has_data, durable: None }
    }

    pub(super) fn flush(&self) -> Result<()> {
        self.db.flush().map_err(|error| self.failed(&error))
    }

    #[cfg(test)]
    pub(super) fn data_entries(&self) -> usize {
        let start = DURABLE.to_be_bytes();
        self.db.iterator(rocksdb::IteratorMode::From(&start, rocksdb::Direction::Forward)).count()
    }

    fn allocate(&self, kind: u64) -> u64 {
        kind + self.next_keyspace.fetch_add(1, Ordering::Relaxed)
    }

    fn delete(&self, stored: &StoredTask) -> Result<()> {
        let mut batch = delete_keyspace(stored.keyspace);
        batch.delete(checkpoint_key(&stored.query, stored.task));
        self.write(batch)
    }

    fn write(&self, batch: WriteBatch) -> Result<()> {
        let mut options = WriteOptions::default();
        options.disable_wal(true);
        self.db.write_opt(batch, &options).map_err(|error| self.failed(&error))
    }

    fn decode(&self, key: &[u8], value: &[u8]) -> Result<StoredTask> {
        decode_task(key, value).ok_or_else(|| self.failed(&"a checkpoint is invalid"))
    }

    fn failed(&self, cause: &dyn std::fmt::Display) -> Error {
        Error::fatal(format_args!(
            "cannot access the state directory {}: {cause}; check its disk, or stop the server \
             and delete the directory",
            self.path.display()
        ))
    }
}

fn options(resources: &Resources) -> rocksdb::Options {
    let mut table = BlockBasedOptions::default();
    table.set_block_cache(&Cache::new_lru_cache(resources.block_cache_bytes));
    // Indexes and filters grow with the number of keys, so they are partitioned and cached.
    table.set_bloom_filter(10.0, false);
    table.set_index_type(BlockBasedIndexType::TwoLevelIndexSearch);
    table.set_partition_filters(true);
    table.set_cache_index_and_filter_blocks(true);
    table.set_pin_top_level_index_and_filter(true);
    let budget = resources.write_buffer_bytes.max(1 << 20);
    let mut options = rocksdb::Options::default();
    options.create_if_missing(true);
    options.set_block_based_table_factory(&table);
    options.set_compression_type(DBCompressionType::None);
    options.set_write_buffer_size(budget / 2);
    options.set_max_write_buffer_number(2);
    options.set_write_buffer_manager(&WriteBufferManager::new_write_buffer_manager(budget, false));
    options.set_max_bytes_for_level_base(2 * budget as u64);
    options.set_memtable_prefix_bloom_ratio(0.02);
    options.set_memtable_whole_key_filtering(true);
    // Expired windows leave runs of tombstones, which slow every scan until they are compacted.
    options.add_compact_on_deletion_collector_factory(16_384, 8_192, 0.5);
    options.set_max_open_files(512);
    options.set_keep_log_file_num(2);
    options.set_max_log_file_size(4 << 20);
    options
}

fn delete_keyspace(number: u64) -> WriteBatch {
    let mut batch = WriteBatch::default();
    batch.delete_range(number.to_be_bytes(), (number + 1).to_be_bytes());
    batch
}

fn checkpoint_key(query: &str, task: TaskId) -> Vec<u8> {
    let mut key = CHECKPOINT_PREFIX.to_vec();
    key.put_u32(task.stage as u32);
    key.put_i32(task.partition);
    key.put_slice(query.as_bytes());
    key
}

fn checkpoint_value(keyspace: u64, checkpoint: &Checkpoint) -> Vec<u8> {
    let mut value = vec![VERSION];
    value.put_u64(keyspace);
    value.put_u128(checkpoint.changelog.0.as_u128());
    value.put_i64(checkpoint.offset);
    value.put_i64(checkpoint.complete_at_ms);
    value
}

fn decode_task(key: &[u8], value: &[u8]) -> Option<StoredTask> {
    let mut key = key.strip_prefix(CHECKPOINT_PREFIX)?;
    let mut value = value.strip_prefix(&[VERSION])?;
    let task =
        TaskId { stage: key.try_get_u32().ok()? as usize, partition: key.try_get_i32().ok()? };
    let keyspace =
        value.try_get_u64().ok().filter(|number| (DURABLE..TEMPORARY).contains(number))?;
    let checkpoint = Checkpoint {
        changelog: TopicId(Uuid::from_u128(value.try_get_u128().ok()?)),
        offset: value.try_get_i64().ok()?,
        complete_at_ms: value.try_get_i64().ok()?,
    };
    Some(StoredTask { query: str::from_utf8(key).ok()?.to_owned(), task, keyspace, checkpoint })
}

/// The keys of one task or one table copy.
pub(super) struct Keyspace {
    database: Arc<Database>,
    number: u64,
    has_data: AtomicBool,
    /// The key of the checkpoint, and the lease.
    durable: Option<(Vec<u8>, Arc<Lease>)>,
}

impl Keyspace {
    pub(super) const fn is_temporary(&self) -> bool {
        self.durable.is_none()
    }

    pub(super) fn get(&self, key: &[u8]) -> Result<Option<Bytes>> {
        if !self.has_data.load(Ordering::Acquire) {
            return Ok(None);
        }
        let value = self.database.db.get_pinned(self.full_key(key));
        let value = value.map_err(|error| self.database.failed(&error))?;
        Ok(value.map(|value| Bytes::copy_from_slice(&value)))
    }

    /// Applies puts and deletes in order. They become durable together with `checkpoint`.
    pub(super) fn write<'a>(
        &self,
        changes: impl IntoIterator<Item = (&'a [u8], Option<&'a [u8]>)>,
        checkpoint: Option<&Checkpoint>,
    ) -> Result<()> {
        let mut batch = WriteBatch::default();
        let mut full_key = self.full_key(&[]);
        for (key, value) in changes {
            full_key.truncate(PREFIX_BYTES);
            full_key.extend_from_slice(key);
            match value {
                Some(value) => batch.put(&full_key, value),
                None => batch.delete(&full_key),
            }
        }
        self.has_data.fetch_or(!batch.is_empty(), Ordering::AcqRel);
        if let Some(((key, _), checkpoint)) = self.durable.as_ref().zip(checkpoint) {
            batch.put(key, checkpoint_value(self.number, checkpoint));
        }
        self.database.write(batch)
    }

    pub(super) fn cursor(&self, range: Range<&[u8]>, direction: Direction) -> Cursor<'_> {
        let has_entries = !range.is_empty() && self.has_data.load(Ordering::Acquire);
        let entries = has_entries.then(|| {
            let mut options = ReadOptions::default();
            options.set_iterate_lower_bound(self.full_key(range.start));
            options.set_iterate_upper_bound(self.full_key(range.end));
            let mut entries = self.database.db.raw_iterator_opt(options);
            match direction {
                Direction::Forward => entries.seek_to_first(),
                Direction::Backward => entries.seek_to_last(),
            }
            entries
        });
        Cursor { database: &self.database, entries, direction }
    }

    fn full_key(&self, key: &[u8]) -> Vec<u8> {
        [&self.number.to_be_bytes(), key].concat()
    }
}

impl Drop for Keyspace {
    fn drop(&mut self) {
        if self.is_temporary()
            && *self.has_data.get_mut()
            && let Err(error) = self.database.write(delete_keyspace(self.number))
        {
            tracing::warn!(%error, "cannot delete temporary state until the next start");
        }
    }
}

/// Iterates over a range of a keyspace.
pub(super) struct Cursor<'a> {
    database: &'a Database,
    entries: Option<DBRawIterator<'a>>,
    direction: Direction,
}

impl Cursor<'_> {
    pub(super) fn entry(&self) -> Result<Option<(&[u8], &[u8])>> {
        let Some(entries) = &self.entries else { return Ok(None) };
        match entries.item() {
            Some((key, value)) => Ok(Some((&key[PREFIX_BYTES..], value))),
            None => entries.status().map(|()| None).map_err(|error| self.database.failed(&error)),
        }
    }

    pub(super) fn advance(&mut self) {
        match (&mut self.entries, self.direction) {
            (Some(entries), Direction::Forward) => entries.next(),
            (Some(entries), Direction::Backward) => entries.prev(),
            (None, _) => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;

    use super::*;

    const TASK: TaskId = TaskId { stage: 1, partition: 2 };
    const CHECKPOINT: Checkpoint =
        Checkpoint { changelog: TopicId(Uuid::from_u128(3)), offset: 4, complete_at_ms: 5 };

    #[test]
    fn the_bytes_of_a_checkpoint_are_stable() {
        let (key, value) = (checkpoint_key("Q", TASK), checkpoint_value(DURABLE + 6, &CHECKPOINT));
        assert_eq!(key, b"\0task\0\0\0\x01\0\0\0\x02Q");
        let hex: String = value.iter().map(|byte| format!("{byte:02x}")).collect();
        let expected = "01 0100000000000006 00000000000000000000000000000003 0000000000000004 \
                        0000000000000005";
        assert_eq!(hex, expected.replace(' ', ""));
        assert_eq!(decode_task(&key, &value).unwrap().checkpoint, CHECKPOINT);
        assert_eq!(decode_task(&key, &value[..40]), None);
    }

    #[tokio::test]
    async fn only_durable_state_survives_a_restart_and_only_until_it_is_rejected() {
        let directory = tempfile::tempdir().unwrap();
        let open = || Database::open(directory.path(), &Resources::default());
        let change = [(&b"k"[..], Some(&b"v"[..]))];
        let database = open().unwrap();
        assert!(open().err().unwrap().message.contains("its own ksql.streams.state.dir"));
        let server_id = database.server_id();
        let (keyspace, _) = database.open_task(&database.lease("Q").await, TASK, |_| true).unwrap();
        keyspace.write(change, Some(&CHECKPOINT)).unwrap();
        assert!(database.lease("Q").now_or_never().is_none(), "the keyspace holds the lease");
        let (dropped, mut leaked) = (database.temporary(), database.temporary());
        dropped.write(change, None).unwrap();
        leaked.write(change, None).unwrap();
        *leaked.has_data.get_mut() = false;
        drop((dropped, leaked, keyspace));
        assert_eq!(database.data_entries(), 2);
        drop(database);

        let database = open().unwrap();
        assert_eq!((database.server_id(), database.data_entries()), (server_id, 1));
        let lease = database.lease("Q").await;
        let (kept, checkpoint) = database.open_task(&lease, TASK, |_| true).unwrap();
        assert_eq!((kept.get(b"k").unwrap(), checkpoint), (Some("v".into()), Some(CHECKPOINT)));
        let (wiped, checkpoint) = database.open_task(&lease, TASK, |_| false).unwrap();
        assert_eq!((wiped.get(b"k").unwrap(), checkpoint), (None, None));
        assert_eq!((database.data_entries(), database.tasks().unwrap()), (0, Vec::new()));
    }
}
