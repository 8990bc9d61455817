//! The store on a full disk. RocksDB's errors are only text, which tells a full disk from a failed one.

use std::{collections::BTreeSet, fs, io, path::Path};

use super::StoreError;

const FULL: [&str; 3] = ["No space left on device", "Disk quota exceeded", "Quota exceeded"];
/// The result of a sync after a concurrent write has failed. That write reports the cause.
const AFTER_FAILED_WRITE: &str = "Writer has previous error";
/// A failed sync has dropped written pages, whatever its cause.
const SYNCS: [&str; 3] = ["while fsync", "while fdatasync", "while sync_file_range"];

pub(super) fn is_no_space(message: &str) -> bool {
    let is_sync = SYNCS.iter().any(|text| message.to_lowercase().contains(text));
    !is_sync && FULL.iter().chain([&AFTER_FAILED_WRITE]).any(|text| message.contains(text))
}

pub(super) fn is_full(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded)
}

pub(super) fn no_space() -> StoreError {
    io::Error::from(rustix::io::Errno::NOSPC).into()
}

/// Runs `open`, and removes the files that it has created if it lacked space. RocksDB deletes obsolete
/// files only after a successful open (`DBImpl::CloseHelper`), so each failed attempt would keep
/// the tables that it has written, and with them all the space that an operator frees.
pub(super) fn undoing_failure<T>(
    path: &Path,
    open: impl FnOnce() -> Result<T, StoreError>,
) -> Result<T, StoreError> {
    let files = || -> io::Result<BTreeSet<_>> {
        fs::read_dir(path)?.map(|entry| Ok(entry?.path())).collect()
    };
    let manifest = || -> io::Result<_> {
        let name = fs::read_to_string(path.join("CURRENT"))?;
        Ok((fs::metadata(path.join(name.trim_end()))?.len(), name))
    };
    let before = files().and_then(|files| Ok((files, manifest()?)));
    let opened = open();
    // With an unchanged manifest nothing refers to a new file, and the write-ahead log still counts.
    if opened.as_ref().is_err_and(StoreError::is_no_space)
        && let Ok((old_files, old_manifest)) = before
        && manifest()? == old_manifest
    {
        files()?.difference(&old_files).try_for_each(fs::remove_file)?;
    }
    opened
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_failed_write_is_repeated() {
        let error = |context: &str, cause: &str| format!("IO error: {context}: 4.log: {cause}");
        assert!(is_no_space(&error("While appending to file", "No space left on device")));
        assert!(is_no_space(&error("While appending to file", "Disk quota exceeded")));
        assert!(!is_no_space(&error("While fdatasync", "No space left on device")));
        assert!(!is_no_space(&error("While appending to file", "Input/output error")));
    }
}
