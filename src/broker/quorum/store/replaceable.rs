//! A [`RocksStore`] that may be too damaged to open, and that can be replaced by an empty one.
//!
//! RocksDB rejects all writes after one has lacked disk space, so the database is then reopened.

use std::{
    fs::{self, File},
    io,
    path::{Path, PathBuf},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
};

use bytes::Bytes;
use ottla_core::{base::data_dir, config::BudgetConfig};
use parking_lot::{Mutex, RwLock};
use raft::eraftpb::Entry;

use super::{
    Applied, ImageReader, Loaded, Recovered, RocksStore, Store, StoreError, Write,
    rocks::{BUFFER_BYTES, Unfinished},
    rocks_space::{no_space, undoing_failure},
};
use crate::identity::{Configuration, Identity};

/// Appended to the directory name of a replaced store. Only the latest is kept.
pub(super) const KEPT_EXTENSION: &str = "damaged";

/// The database is not opened with less, because the attempt would only take space from the logs.
const OPEN_MIN_BYTES: u64 = 512 << 10;
const OPEN_MIN_INODES: u64 = 12;
/// How often space is freed after a call has failed. A disk quota shows only in that way.
const FREES_PER_FAILURE: usize = 4;

/// Frees some space on the store's volume. Returns false if it has nothing left to free.
pub(crate) type FreeSpace = Box<dyn Fn() -> bool + Send + Sync>;

/// See the module.
pub struct ReplaceableStore {
    path: PathBuf,
    buffer_bytes: usize,
    /// `None` before the first call, and while damage or a full disk keeps it from opening.
    store: RwLock<Option<RocksStore>>,
    /// Whether a call has lacked space since the database was opened.
    needs_reopen: AtomicBool,
    unfinished: Mutex<Option<Arc<Unfinished>>>,
    free_space: FreeSpace,
}

impl std::fmt::Debug for ReplaceableStore {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("ReplaceableStore").field("path", &self.path).finish_non_exhaustive()
    }
}

impl ReplaceableStore {
    #[cfg(test)]
    pub(crate) fn open(path: &Path) -> Result<Self, StoreError> {
        let memory = BudgetConfig::resolve(ottla_core::config::BrokerLayers::DEFAULTS);
        let store = Self::new(path, &memory);
        match store.load() {
            Err(error) if !error.is_damage() && !error.is_no_space() => Err(error),
            _ => Ok(store),
        }
    }

    /// The first call opens or creates the store, and reports damage or a full disk. The caller must
    /// hold the lock of the directory that contains `path`.
    pub fn new(path: &Path, memory: &BudgetConfig) -> Self {
        Self {
            path: path.to_owned(),
            buffer_bytes: memory.cache_bytes(BUFFER_BYTES),
            store: RwLock::default(),
            needs_reopen: AtomicBool::new(!has_space(path, OPEN_MIN_BYTES + wal_bytes(path))),
            unfinished: Mutex::default(),
            free_space: Box::new(|| false),
        }
    }

    /// Calls `free_space` before it gives up for lack of disk space.
    pub fn freeing_space_with(self, free_space: FreeSpace) -> Self {
        Self { free_space, ..self }
    }

    fn with<T>(
        &self,
        call: impl Fn(&RocksStore) -> Result<T, StoreError>,
    ) -> Result<T, StoreError> {
        loop {
            if self.needs_reopen.load(Ordering::Acquire) {
                self.close()?;
            }
            match self.with_open(&call) {
                Err(error) if error.is_no_space() => {
                    self.needs_reopen.store(true, Ordering::Release);
                    // `count`, because `any` would stop after the first call that frees space.
                    if (0..FREES_PER_FAILURE).filter(|_| (self.free_space)()).count() == 0 {
                        return Err(error);
                    }
                }
                result => return result,
            }
        }
    }

    fn with_open<T>(
        &self,
        call: impl FnOnce(&RocksStore) -> Result<T, StoreError>,
    ) -> Result<T, StoreError> {
        // Calls share the lock, so they run concurrently and `close` waits for all of them.
        if let Some(store) = &*self.store.read() {
            return call(store);
        }
        match &mut *self.store.write() {
            // Another thread has opened it between the two locks.
            Some(store) => call(store),
            closed => {
                let unfinished = self.unfinished.lock().clone();
                let open = || RocksStore::reopen(&self.path, self.buffer_bytes, unfinished);
                call(closed.insert(undoing_failure(&self.path, open)?))
            }
        }
    }

    /// Closes the database, and fails until there is space to open it again.
    fn close(&self) -> Result<(), StoreError> {
        let mut store = self.store.write();
        // Another thread may have done this while this one waited for the lock.
        if !self.needs_reopen.load(Ordering::Acquire) {
            return Ok(());
        }
        // A reader keeps the old instance open, and RocksDB rejects a second one.
        if store.as_ref().is_some_and(RocksStore::has_readers) {
            return Err(no_space());
        }
        // Closing frees the space that the write-ahead log has preallocated.
        if let Some(store) = store.take() {
            *self.unfinished.lock() = Some(store.unfinished());
        }
        // Opening rewrites the write-ahead log as tables, which may be smaller.
        let wanted_bytes = OPEN_MIN_BYTES + wal_bytes(&self.path);
        while !has_space(&self.path, wanted_bytes) && (self.free_space)() {}
        if !has_space(&self.path, OPEN_MIN_BYTES) {
            return Err(no_space());
        }
        self.needs_reopen.store(false, Ordering::Release);
        Ok(())
    }

    /// Moves the directory aside and creates an empty one. A symbolic link to it stays valid.
    fn set_aside(&self) -> io::Result<()> {
        let path = self.path.canonicalize()?;
        let kept = path.with_extension(KEPT_EXTENSION);
        if kept.try_exists()? {
            fs::remove_dir_all(&kept)?;
        }
        fs::rename(&path, &kept)?;
        data_dir::create(&path)?;
        tracing::info!(path = %kept.display(), "kept the replaced metadata store");
        File::open(path.join(".."))?.sync_all()
    }
}

/// True if the volume does not report its space.
fn has_space(path: &Path, bytes: u64) -> bool {
    rustix::fs::statvfs(path).ok().filter(|volume| volume.f_blocks > 0).is_none_or(|volume| {
        volume.f_bavail.saturating_mul(volume.f_frsize) >= bytes
            && (volume.f_files == 0 || volume.f_favail >= OPEN_MIN_INODES)
    })
}

fn wal_bytes(path: &Path) -> u64 {
    let entries = fs::read_dir(path).into_iter().flatten().flatten();
    let logs = entries.filter(|entry| entry.path().extension().is_some_and(|kind| kind == "log"));
    logs.filter_map(|entry| Some(entry.metadata().ok()?.len())).sum()
}

impl Store for ReplaceableStore {
    fn load(&self) -> Result<Loaded, StoreError> {
        self.with(Store::load)
    }

    fn initialize(
        &self,
        identity: Identity,
        first: Option<Configuration>,
    ) -> Result<(), StoreError> {
        self.with(|store| store.initialize(identity, first.clone()))
    }

    fn recover(&self, recovered: &Recovered) -> Result<(), StoreError> {
        self.with(|store| store.recover(recovered))
    }

    fn persist(&self, writes: &[Write]) -> Result<(), StoreError> {
        self.with(|store| store.persist(writes))
    }

    fn apply(&self, applied: &Applied) -> Result<(), StoreError> {
        self.with(|store| store.apply(applied))
    }

    fn entries(&self, low: u64, high: u64, max_bytes: u64) -> Result<Vec<Entry>, StoreError> {
        self.with(|store| store.entries(low, high, max_bytes))
    }

    fn compact(&self, index: u64, term: u64) -> Result<(), StoreError> {
        self.with(|store| store.compact(index, term))
    }

    fn open_image(&self) -> Result<Box<dyn ImageReader>, StoreError> {
        self.with(Store::open_image)
    }

    fn stage(&self, first: bool, pairs: &[(Bytes, Bytes)]) -> Result<(), StoreError> {
        self.with(|store| store.stage(first, pairs))
    }

    fn sync(&self) -> Result<(), StoreError> {
        // The process may exit next, so wait for a verification that is still inside RocksDB.
        drop(self.store.write());
        self.with(Store::sync)
    }

    fn verify(&self) -> Result<(), StoreError> {
        self.with(Store::verify)
    }

    /// After a crash in between, the node has no usable store, and rejoins in the same way.
    fn replace(&self, identity: Identity) -> Result<(), StoreError> {
        let mut store = self.store.write();
        // Closes the database before its directory moves. The lock is held until the empty
        // directory exists, so that no other call reopens the old one.
        *store = None;
        *self.unfinished.lock() = None;
        // An earlier attempt may have lacked the space for it.
        data_dir::create_all(&self.path)?;
        self.set_aside()?;
        // `initialize` takes the lock itself.
        drop(store);
        self.initialize(identity, None)
    }
}
