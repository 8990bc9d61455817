//! Keeps damaged files for inspection, within a size bound.
//!
//! A file is moved to `ottla-quarantine/<number>_<its path>.damaged`. The names are the only state,
//! so a crash at any point leaves the file in exactly one place. Files with other names are neither
//! counted nor removed.

use std::{
    collections::BTreeMap,
    sync::atomic::{AtomicU64, Ordering},
};

use parking_lot::Mutex;
use tracing::warn;

use crate::{
    directory::{LogDirectory, NAME_MAX},
    error::{LogError, Operation},
    fs::{
        dir::{Entry, Open, parent},
        disk::Disk,
    },
};

/// In the root of a log directory. The name is not that of a log.
pub(crate) const QUARANTINE: &str = "ottla-quarantine";
const SUFFIX: &str = ".damaged";
const NUMBER_DIGITS: usize = 10;
/// Bounds the number of small files, which the size bound does not.
const FILES_MAX: usize = 10_000;

#[derive(Debug, Default)]
pub(crate) struct Quarantine {
    /// `None` until the setting is known; nothing is removed before. Held over each change.
    max_bytes: Mutex<Option<u64>>,
    bytes: AtomicU64,
}

fn number_of(entry: &Entry) -> Option<u64> {
    let (number, _) = entry.name.strip_suffix(SUFFIX)?.split_once('_')?;
    number.parse().ok().filter(|_| number.len() == NUMBER_DIGITS && !entry.is_dir)
}

impl Disk {
    /// Durably moves the file at `path` to the quarantine, and removes the oldest files beyond the
    /// bound. Does nothing if the file does not exist. Open handles stay readable. Blocks.
    pub(crate) fn quarantine(&self, path: &str) -> Result<(), LogError> {
        let max_bytes = self.quarantine.max_bytes.lock();
        // Any other error may be the damage itself, and does not prevent the rename.
        let is_missing = self.run(Operation::Open, path, |dir| {
            let opened = dir.open(path, Open::Existing);
            Ok(opened.is_err_and(|error| error.kind() == std::io::ErrorKind::NotFound))
        })?;
        if is_missing {
            return Ok(());
        }
        let _critical = self.critical()?;
        let number = self.quarantined()?.last_key_value().map_or(1, |(last, _)| last + 1);
        let name = path.replace('/', "_");
        // The end of a long path is kept, because it names the file.
        let excess = name.len().saturating_sub(NAME_MAX - NUMBER_DIGITS - 1 - SUFFIX.len());
        let name = name.get(excess..).unwrap_or_default();
        let to = format!("{QUARANTINE}/{number:0NUMBER_DIGITS$}_{name}{SUFFIX}");
        self.run(Operation::Rename, path, |dir| {
            dir.create_dir(QUARANTINE)?;
            // The quarantine must be durable first, or a power cut could lose the moved file.
            dir.sync_dir("")?;
            dir.rename(path, &to)?;
            dir.sync_dir(QUARANTINE)?;
            dir.sync_dir(parent(path))
        })?;
        warn!(file = path, to = self.absolute(&to), "moved a file to the quarantine");
        self.trim_quarantine(*max_bytes)
    }

    /// The quarantined files, oldest first. An operator may remove them at any time.
    fn quarantined(&self) -> Result<BTreeMap<u64, Entry>, LogError> {
        let entries = self.run_optional(Operation::List, QUARANTINE, |dir| dir.list(QUARANTINE))?;
        let entries = entries.into_iter().flatten();
        Ok(entries.filter_map(|entry| Some((number_of(&entry)?, entry))).collect())
    }

    fn trim_quarantine(&self, max_bytes: Option<u64>) -> Result<(), LogError> {
        let max_bytes = max_bytes.unwrap_or(u64::MAX);
        let mut files: Vec<_> = self.quarantined()?.into_values().collect();
        // A file that can never fit must not displace the others.
        files.sort_by_key(|file| file.len_bytes <= max_bytes);
        let mut bytes: u64 = files.iter().map(|file| file.len_bytes).sum();
        for (removed, file) in files.iter().enumerate() {
            if bytes <= max_bytes && files.len() - removed <= FILES_MAX {
                break;
            }
            let path = format!("{QUARANTINE}/{}", file.name);
            self.run(Operation::Remove, &path, |dir| dir.remove_file(&path))?;
            bytes -= file.len_bytes;
            warn!(
                file = self.absolute(&path),
                max_bytes, "removed a quarantined file to stay within ottla.log.quarantine.bytes"
            );
        }
        self.quarantine.bytes.store(bytes, Ordering::Relaxed);
        Ok(())
    }

    /// Updates the size of the quarantine after an operator may have emptied it. Blocks.
    pub(crate) fn measure_quarantine(&self) -> Result<(), LogError> {
        if self.quarantine.bytes.load(Ordering::Relaxed) == 0 {
            return Ok(());
        }
        let max_bytes = self.quarantine.max_bytes.lock();
        self.trim_quarantine(*max_bytes)
    }
}

impl LogDirectory {
    /// Sets the bound of the quarantine and removes the oldest files beyond it. Blocks.
    pub fn set_quarantine_bytes(&self, bytes: u64) -> Result<(), LogError> {
        let mut max_bytes = self.disk.quarantine.max_bytes.lock();
        *max_bytes = Some(bytes);
        self.disk.trim_quarantine(*max_bytes)
    }

    /// The total size of the quarantined files. Does no I/O.
    pub fn quarantined_bytes(&self) -> u64 {
        self.disk.quarantine.bytes.load(Ordering::Relaxed)
    }
}
