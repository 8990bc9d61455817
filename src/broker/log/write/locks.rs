//! The locks of a log. A thread takes them in this order:
//!
//! | Lock | Held to | Over I/O |
//! |---|---|---|
//! | [`LockedFiles`] | Remove or replace files, or rely on their names for long. Appends do not wait for it. | Yes |
//! | [`Appender`] | Append, roll, or otherwise change the end | Yes |
//! | [`Flusher`] | Sync. A second flush must not count the work of the first as done before it is. | Yes |
//! | The manifest's | Write the manifest | Yes |
//! | The journal's `writer` | Write a frame | Yes |
//! | `state` | Read or publish offsets, segments, epochs and producers | No |
//! | `producer_charges` | Count the producers against their budget | No |
//!
//! A [`Truncator`] holds the first two, and [`Halted`] the first three.
//!
//! The directory's `switching` follows the `Flusher`. A move between directories locks the source's
//! end before the copy's. No lock is taken while `config` or `topic_id` is held.

use std::{ops::Deref, time::Duration};

use parking_lot::{Mutex, MutexGuard};

use super::{append::Appender, flush::Flusher};
use crate::{error::LogError, partition::Log};

/// The first three locks.
#[derive(Debug, Default)]
pub(crate) struct WriteLocks {
    files: Mutex<()>,
    appending: Mutex<()>,
    flushing: Mutex<()>,
}

/// The exclusive right to remove or replace a log's files, and to rely on their names.
pub(crate) struct LockedFiles<'a> {
    log: &'a Log,
    _guard: MutexGuard<'a, ()>,
}

impl Deref for LockedFiles<'_> {
    type Target = Log;

    fn deref(&self) -> &Log {
        self.log
    }
}

/// The exclusive right to remove records from the end of a log.
pub(crate) struct Truncator<'a> {
    // Declared first, so that the locks are released in reverse order.
    pub(crate) appender: Appender<'a>,
    pub(super) files: LockedFiles<'a>,
}

impl Deref for Truncator<'_> {
    type Target = Log;

    fn deref(&self) -> &Log {
        self.files.log
    }
}

/// Keeps out every thread that changes the log or relies on the names of its files.
pub(crate) struct Halted<'a> {
    _files: LockedFiles<'a>,
    _appender: Appender<'a>,
    pub(super) flusher: Flusher<'a>,
}

impl Log {
    pub(crate) fn lock_files(&self) -> LockedFiles<'_> {
        LockedFiles { log: self, _guard: self.locks.files.lock() }
    }

    pub(crate) fn try_lock_files(&self, wait: Duration) -> Option<LockedFiles<'_>> {
        self.locks.files.try_lock_for(wait).map(|_guard| LockedFiles { log: self, _guard })
    }

    pub(crate) fn appender(&self) -> Appender<'_> {
        Appender { log: self, _guard: self.locks.appending.lock() }
    }

    pub(crate) fn try_appender(&self, wait: Duration) -> Option<Appender<'_>> {
        self.locks.appending.try_lock_for(wait).map(|_guard| Appender { log: self, _guard })
    }

    pub(crate) fn flusher(&self) -> Flusher<'_> {
        Flusher { log: self, _guard: self.locks.flushing.lock() }
    }

    /// Fails if the log is closed, or its directory is offline.
    pub(crate) fn truncator(&self) -> Result<Truncator<'_>, LogError> {
        let truncator = Truncator { files: self.lock_files(), appender: self.appender() };
        self.check_open()?;
        Ok(truncator)
    }

    pub(crate) fn halt(&self) -> Halted<'_> {
        Halted { _files: self.lock_files(), _appender: self.appender(), flusher: self.flusher() }
    }
}
