//! Verifies the files of a RocksDB store without changing them.
//!
//! Opening a database for writing discards a damaged write-ahead log and every table that the manifest
//! does not list. The store is therefore opened read-only first, which also works while it is in use.

use std::{
    fs::{self, File},
    path::Path,
};

use ottla_core::base::exit_gate::Gated;
use rocksdb::{ColumnFamilyDescriptor, DB, ErrorKind, ReadOptions};
use rustix::fs::{Advice, fadvise};

use super::{
    StoreError,
    rocks::{BUFFER_BYTES, FAMILIES, options},
    synced::Position,
};

/// Names the write-ahead log in [`StoreError::Corrupt`].
pub(super) const WAL: &str = "write-ahead log";

/// The file on which RocksDB holds an `fcntl` lock while the store is open for writing.
const LOCK_FILE: &str = "LOCK";

/// The I/O errors that mean a lost or unreadable file. RocksDB reports only their text.
const UNREADABLE: [&str; 6] = [
    "No such file",
    "Input/output error",
    "I/O error",
    "Is a directory",
    "Bad message",
    "Structure needs cleaning",
];

/// Whether the error is due to the store's files, rather than to a lock, a permission or a limit.
pub(super) fn is_damage(error: &rocksdb::Error) -> bool {
    match error.kind() {
        ErrorKind::Corruption | ErrorKind::NotFound => true,
        ErrorKind::IOError => UNREADABLE.iter().any(|text| error.as_ref().contains(text)),
        _ => false,
    }
}

/// Checks that the store in `path` has everything up to `synced`, and verifies its checksums.
/// Returns the read-only database, unless the store was never written.
pub(super) fn verify(path: &Path, synced: Position) -> Result<Option<Gated<DB>>, StoreError> {
    // Either `synced` or a data file proves that the store was used, so the loss of one does not
    // make it look new.
    let mut is_used = synced.sequence > 0;
    for entry in fs::read_dir(path)? {
        let path = entry?.path();
        // Closing any descriptor of a file releases the process's `fcntl` locks on it (fcntl(2)).
        if path.ends_with(LOCK_FILE) {
            continue;
        }
        let Ok(file) = File::open(&path) else { continue }; // RocksDB reports it if it matters.
        // The cache hides damage, and after a failed sync it has pages that the disk lacks.
        let _ = fadvise(&file, 0, None, Advice::DontNeed);
        let holds_data = path.extension().is_some_and(|kind| kind == "sst" || kind == "log");
        is_used |= holds_data && file.metadata()?.len() > 0;
    }
    // A crash may have interrupted the creation of the store.
    if !is_used {
        return Ok(None);
    }
    let (mut options, family) = options(BUFFER_BYTES)?;
    options.create_if_missing(false);
    options.create_missing_column_families(false);
    let listed = DB::list_cf(&options, path)?;
    let has_families = FAMILIES.iter().all(|name| listed.iter().any(|one| one == name));
    if !has_families || !synced.matches_manifest(path)? {
        return Err(StoreError::Corrupt { what: "manifest" });
    }
    let families = FAMILIES.map(|name| ColumnFamilyDescriptor::new(name, family.clone()));
    let db = Gated::open(|| DB::open_cf_descriptors_read_only(&options, path, families, false))?;
    // Replay stops silently at the first damaged record, so only this number reveals the loss.
    if db.latest_sequence_number() < synced.sequence {
        return Err(StoreError::Corrupt { what: WAL });
    }
    for family in FAMILIES.iter().filter_map(|name| db.cf_handle(name)) {
        let mut once = ReadOptions::default();
        once.fill_cache(false);
        // A compaction also reads the blocks that hold only deleted keys.
        #[expect(deprecated, reason = "RocksDB's C API has no other way to verify every block")]
        once.set_ignore_range_deletions(true);
        let mut pairs = db.raw_iterator_cf_opt(family, once);
        pairs.seek_to_first();
        // Reading a block verifies its checksum. A mismatch ends the loop and shows in `status`.
        while pairs.valid() {
            pairs.next();
        }
        pairs.status()?;
    }
    Ok(Some(db))
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::MetadataExt as _;

    use super::*;
    use crate::{RocksStore, Store as _};

    /// Asks the kernel, because RocksDB rejects a second open in one process even without the lock.
    fn is_locked(path: &Path) -> bool {
        let inode = format!(":{} ", fs::metadata(path).unwrap().ino());
        let locks = fs::read_to_string("/proc/locks").unwrap();
        locks.lines().any(|line| line.contains("POSIX") && line.contains(&inode))
    }

    #[test]
    fn verifying_an_open_store_keeps_its_lock() {
        let directory = tempfile::tempdir().unwrap();
        let store = RocksStore::open(directory.path()).unwrap();
        store.verify().unwrap();
        assert!(is_locked(&directory.path().join(LOCK_FILE)));
    }
}
