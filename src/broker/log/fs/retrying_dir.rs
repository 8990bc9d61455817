//! A [`Dir`] that waits for a file descriptor instead of failing with `EMFILE` or `ENFILE`, and that
//! re-creates the directory of an open log if another program has removed it.
//! Calls that lack disk space are handled as `space` describes.
//!
//! Each call is retried on its own, so a sequence such as rename and sync never repeats a step. A
//! retried `sync_dir` is not a retried fsync: it failed when it opened the directory.

use std::{
    collections::BTreeMap,
    fmt,
    io::{self, IoSlice},
    os::fd::BorrowedFd,
    sync::Arc,
};

use ottla_core::base::{TopicId, descriptors};
use parking_lot::Mutex;

use super::{
    dir::{Dir, Entry, File, Lock, Open, Space},
    handles::Handles,
};
use crate::{
    checkpoint::{META_PROPERTIES, PARTITION_METADATA, encode_partition_metadata},
    cleanup::swap::{CLEANED, PATCH},
    directory::space::{Volume, failed_sync},
};

/// See the module.
pub(crate) struct RetryingDir {
    pub(crate) dir: Arc<dyn Dir>,
    pub(crate) handles: Arc<Handles>,
    pub(crate) volume: Arc<Volume>,
    /// The directories of the logs that were opened, until they are renamed.
    pub(crate) logs: Mutex<BTreeMap<Arc<str>, TopicId>>,
}

impl RetryingDir {
    fn retry<T>(&self, call: impl Fn(&dyn Dir) -> io::Result<T>) -> io::Result<T> {
        self.volume.retry(|| descriptors::retry(|| self.handles.release(), || call(&*self.dir)))
    }

    fn wrap(&self, path: &str, file: Arc<dyn File>) -> Arc<dyn File> {
        let is_temporary = [".tmp", CLEANED, PATCH].iter().any(|suffix| path.ends_with(suffix));
        Arc::new(RetryingFile { file, volume: Arc::clone(&self.volume), is_temporary })
    }

    /// For a call whose `NotFound` means that the first component of `path` is missing.
    fn retry_in_log<T>(
        &self,
        path: &str,
        call: impl Fn(&dyn Dir) -> io::Result<T>,
    ) -> io::Result<T> {
        self.retry(&call).or_else(|error| {
            let log = path.split_once('/').map_or(path, |(log, _)| log);
            // Held, so that the log is not deleted meanwhile.
            let logs = self.logs.lock();
            self.restore_log(log, logs.get(log).copied(), error)?;
            self.retry(&call)
        })
    }

    /// Re-creates a log's directory if its absence explains `error`, and otherwise returns that.
    fn restore_log(
        &self,
        log: &str,
        topic_id: Option<TopicId>,
        error: io::Error,
    ) -> io::Result<()> {
        let is_removed = |_: &TopicId| {
            error.kind() == io::ErrorKind::NotFound
                // Otherwise the whole volume may be unmounted.
                && self.open(META_PROPERTIES, Open::Existing).is_ok()
        };
        let Some(topic_id) = topic_id.filter(is_removed) else { return Err(error) };
        tracing::error!(
            log,
            directory = self.location(),
            "another program removed a log's directory; re-creating it. Its segments are copied \
             from other replicas when a read or the scrub misses them"
        );
        self.create_dir(log)?;
        let path = format!("{log}/{PARTITION_METADATA}");
        let file = self.wrap(&path, self.retry(|dir| dir.open(&path, Open::OrCreate))?);
        file.write_at(0, &mut [IoSlice::new(encode_partition_metadata(topic_id).as_bytes())])?;
        file.sync_data()?;
        [log, ""]
            .iter()
            .try_for_each(|path| self.retry(|dir| dir.sync_dir(path).map_err(failed_sync)))
    }
}

impl Dir for RetryingDir {
    fn open(&self, path: &str, open: Open) -> io::Result<Arc<dyn File>> {
        // If the file must exist, `NotFound` is a result that the caller handles.
        let file = match open {
            Open::Existing => self.retry(|dir| dir.open(path, open)),
            _ => self.retry_in_log(path, |dir| dir.open(path, open)),
        };
        Ok(self.wrap(path, file?))
    }

    fn open_direct(&self, path: &str) -> io::Result<Arc<dyn File>> {
        Ok(self.wrap(path, self.retry(|dir| dir.open_direct(path))?))
    }

    fn has_reliable_sync_all(&self) -> bool {
        self.dir.has_reliable_sync_all()
    }

    fn cache_id(&self) -> Option<u128> {
        self.dir.cache_id()
    }

    fn create_dir(&self, path: &str) -> io::Result<()> {
        self.retry(|dir| dir.create_dir(path))
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        // Removed first, so that no concurrent call re-creates the directory under its old name.
        let topic_id = self.logs.lock().remove(from);
        self.retry(|dir| dir.rename(from, to)).or_else(|error| {
            self.restore_log(from, topic_id, error)?;
            self.retry(|dir| dir.rename(from, to))
        })
    }

    fn remove_file(&self, path: &str) -> io::Result<()> {
        self.retry(|dir| dir.remove_file(path))
    }

    fn remove_dir(&self, path: &str) -> io::Result<()> {
        self.retry(|dir| dir.remove_dir(path))
    }

    fn list(&self, path: &str) -> io::Result<Vec<Entry>> {
        self.retry_in_log(path, |dir| dir.list(path))
    }

    fn sync_dir(&self, path: &str) -> io::Result<()> {
        self.retry_in_log(path, |dir| dir.sync_dir(path).map_err(failed_sync))
    }

    fn sync_all(&self) -> io::Result<()> {
        self.retry(|dir| dir.sync_all().map_err(failed_sync))
    }

    fn identify(&self, path: &str) -> io::Result<Option<(u128, u64)>> {
        self.dir.identify(path)
    }

    fn lock(&self) -> io::Result<Box<dyn Lock>> {
        self.retry(Dir::lock)
    }

    fn space(&self) -> io::Result<Space> {
        self.retry(Dir::space)
    }

    fn open_files_max(&self) -> Option<u64> {
        self.dir.open_files_max()
    }

    fn location(&self) -> String {
        self.dir.location()
    }
}

impl fmt::Debug for RetryingDir {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.dir.fmt(f)
    }
}

/// An open file of a [`RetryingDir`].
#[derive(Debug)]
struct RetryingFile {
    file: Arc<dyn File>,
    volume: Arc<Volume>,
    /// Whether it is discarded if its sync fails.
    is_temporary: bool,
}

impl File for RetryingFile {
    fn write_at(&self, position: u64, parts: &mut [IoSlice<'_>]) -> io::Result<()> {
        // A partial write advances the slices, so each attempt needs its own.
        self.volume.retry(|| match *parts {
            [one] => self.file.write_at(position, &mut [one]),
            [header, body] => self.file.write_at(position, &mut [header, body]),
            _ => self.file.write_at(position, &mut parts.to_vec()),
        })
    }

    fn read_at(&self, position: u64, buffer: &mut [u8]) -> io::Result<usize> {
        self.file.read_at(position, buffer)
    }

    fn len_bytes(&self) -> io::Result<u64> {
        self.file.len_bytes()
    }

    fn set_len(&self, len_bytes: u64) -> io::Result<()> {
        self.volume.retry(|| self.file.set_len(len_bytes))
    }

    fn sync_data(&self) -> io::Result<()> {
        let synced = self.file.sync_data();
        // After a failed sync the file's content is unknown, which is harmless only if it is
        // discarded.
        if self.is_temporary { synced } else { synced.map_err(failed_sync) }
    }

    fn is_cached(&self, position: u64, length: usize) -> bool {
        self.file.is_cached(position, length)
    }

    fn read_cached_at(&self, position: u64, buffer: &mut [u8]) -> bool {
        self.file.read_cached_at(position, buffer)
    }

    fn release_cache(&self, len_bytes: u64) {
        self.file.release_cache(len_bytes);
    }

    fn modified_ms(&self) -> Option<i64> {
        self.file.modified_ms()
    }

    fn id(&self) -> Option<u128> {
        self.file.id()
    }

    fn descriptor(&self) -> Option<BorrowedFd<'_>> {
        self.file.descriptor()
    }
}
