//! The next step after a data directory or the metadata store failed to open.

use ottla_core::base::error_text::DIRECTORY_IN_USE;

/// Parts of an error message, and the advice for them. RocksDB reports the operating system's error
/// only as text, and `std::io::Error` prints the same text, so one table serves both.
const ADVICE: [(&[&str], &str); 8] = [
    (
        &["Permission denied", "Operation not permitted"],
        "give the user that runs the node read and write access to the directory and everything in \
         it, or choose another directory",
    ),
    (
        &["Read-only file system"],
        "remount the volume read-write, or choose another directory; the system log shows whether \
         a disk error made it read-only",
    ),
    (
        &["No space left on device", "Disk quota exceeded", "Quota exceeded"],
        "free space or inodes on the directory's volume",
    ),
    (&["Too many open files"], "raise the open file limit (ulimit -n, or LimitNOFILE in systemd)"),
    (
        &["Not a directory", "File exists", "Is a directory"],
        "a file is in the place of a directory, or the reverse; move it away, or correct log.dirs \
         and metadata.log.dir",
    ),
    (
        &["Input/output error", "Structure needs cleaning"],
        "check the disk and its file system; the system log has the details",
    ),
    (
        &["Resource temporarily unavailable", "lock hold by", DIRECTORY_IN_USE],
        "another process is using the directory, or the configuration lists it twice; stop that \
         process, or choose another directory",
    ),
    (
        &["No such file or directory"],
        "check that the volume is mounted and that no file was removed from the directory",
    ),
];

/// The advice for a storage error, given its message with all causes.
pub(crate) fn for_message(message: &str) -> Option<&'static str> {
    let matches = |causes: &[&str]| causes.iter().any(|cause| message.contains(cause));
    ADVICE.iter().find(|(causes, _)| matches(causes)).map(|(_, advice)| *advice)
}

#[cfg(test)]
mod tests {
    use std::{io, sync::Arc};

    use ottla_log::{LogError, OpenError, Operation, StorageError};
    use ottla_node::{ProcessError, RecoverError, StartError};
    use ottla_quorum::{RocksStore, StoreError};

    use rustix::io::Errno;

    use crate::common::failure::{Failure, next_step};

    fn store_error(source: StoreError) -> ProcessError {
        ProcessError::Store { path: "/data/quorum".into(), source }
    }

    #[test]
    fn each_cause_gets_its_own_advice_wherever_it_occurs() {
        let causes = [
            (Errno::ACCESS, "write access"),
            (Errno::ROFS, "remount"),
            (Errno::NOSPC, "free space"),
            (Errno::DQUOT, "free space"),
            (Errno::MFILE, "open file limit"),
            (Errno::NOTDIR, "a file is in the place"),
            (Errno::IO, "check the disk"),
        ];
        for (errno, expected) in causes {
            let source = || io::Error::from(errno);
            let (operation, path) = (Operation::Lock, "/data".to_owned());
            let log = LogError::from(StorageError { operation, path, source: Arc::new(source()) });
            let failures: [Failure; 4] = [
                ProcessError::Directory { path: "/data".into(), source: source() }.into(),
                store_error(source().into()).into(),
                RecoverError::from(store_error(source().into())).into(),
                ProcessError::Start(Box::new(StartError::from(OpenError::from(log)))).into(),
            ];
            for failure in failures {
                let advice = next_step(&failure).unwrap_or_default();
                assert!(advice.contains(expected), "{failure:?}: {advice}");
            }
        }
    }

    #[test]
    fn a_locked_store_is_told_from_one_that_cannot_be_written() {
        let advice = |error| next_step(&store_error(error).into()).unwrap();
        let directory = tempfile::tempdir().unwrap();
        let _store = RocksStore::open(directory.path()).unwrap();
        let locked = RocksStore::open(directory.path()).unwrap_err();
        assert!(advice(locked).contains("another process"));

        let blocked = tempfile::tempdir().unwrap();
        std::fs::create_dir(blocked.path().join("LOCK")).unwrap();
        let unwritable = RocksStore::open(blocked.path()).unwrap_err();
        assert!(advice(unwritable).contains("a file is in the place"));
    }
}
