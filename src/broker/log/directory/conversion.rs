//! Converts a log directory that was written below metadata level 4.
//!
//! Such a directory has the *old layout*: Kafka's root files without copies, no state, no inventory,
//! no manifests, and perhaps a journal without anchors. A new directory starts with that layout too.
//!
//! 1. Opening the directory keeps the layout, so the release that wrote it can still open it.
//! 2. Loading or creating the first log ends it. From then on, each root file that is written gets its
//!    copies, and each log gets its manifest when it needs one.
//! 3. Once all logs are loaded, the other root files get their copies. The state records that last.
//!
//! Invariants:
//! - Until the state has `has_all_copies`, a root file without copies and a log without a manifest
//!   are not damage. A crash at any step therefore only makes the next start continue.
//! - Any copy, receipt or own manifest rules out the old layout. A converted directory that has lost
//!   files is therefore not trusted like an old one.

use std::sync::atomic::Ordering;

use super::{LogDirectory, log_start::checkpoint_directory};
use crate::{error::LogError, fs::disk::Disk};

impl Disk {
    /// Whether root files are still written without copies, and the state only in memory.
    pub(crate) fn has_old_layout(&self) -> bool {
        self.has_old_layout.load(Ordering::Acquire)
    }

    /// Does no I/O.
    pub(crate) fn end_old_layout(&self) {
        self.has_old_layout.store(false, Ordering::Release);
    }
}

impl LogDirectory {
    /// Gives every root file its copies. All logs must be loaded.
    pub(crate) fn finish_conversion(&self) -> Result<(), LogError> {
        self.disk.end_old_layout();
        if !self.disk.state().has_all_copies {
            // Earlier deletions left no manifest, so their segments would count as missing.
            checkpoint_directory(&self.disk, &self.logs())?;
        }
        self.disk.copy_root_files()
    }
}
