//! Tells a full disk from a failed one in RocksDB's errors, which are only text.

use std::io;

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
