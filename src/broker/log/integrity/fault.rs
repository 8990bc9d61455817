//! Attributes a failed read to a segment, to one of its derived files, or to the whole disk.

use std::{io, sync::Arc};

use crate::{
    checkpoint::META_PROPERTIES,
    error::{Damage, LogError, Operation},
    fs::{dir::File, disk::Disk, uncached::Uncached},
    segment::{Kind, Segment, scan::ScanFailure, txn_index::Trust},
};

/// Why a segment cannot be read.
#[derive(Debug)]
pub(crate) struct SegmentDamage {
    /// What reads of the segment return.
    pub(crate) error: LogError,
    pub(crate) cause: String,
}

impl Segment {
    pub(crate) fn damage(&self) -> Option<Arc<SegmentDamage>> {
        self.state.lock().damage.clone()
    }

    pub(crate) fn check_intact(&self) -> Result<(), LogError> {
        self.damage().map_or(Ok(()), |damage| Err(damage.error.clone()))
    }

    /// Makes reads fail with `error` until a patch finds their batches intact or replaces the segment.
    /// The first cause is kept.
    pub(crate) fn mark_damaged(&self, disk: &Disk, error: LogError, cause: String) {
        let damage = Arc::new(SegmentDamage { error, cause });
        let first = Arc::clone(self.state.lock().damage.get_or_insert_with(|| Arc::clone(&damage)));
        // Of several readers that find the damage, only the first logs and reports it.
        if !Arc::ptr_eq(&first, &damage) {
            return;
        }
        let (log, base_offset, cause) = (&*self.log, self.base.0, &damage.cause);
        tracing::warn!(
            log,
            base_offset,
            cause,
            "a segment is damaged and is not served until it is copied from another replica"
        );
        disk.report_damage(&self.log);
    }

    /// Marks the segment damaged if `error` reports corruption of its `.log` file. The caller has
    /// ruled out a concurrent truncation.
    pub(crate) fn blame(&self, disk: &Disk, error: LogError) -> LogError {
        if self.is_named_by(&error) {
            self.mark_damaged(disk, error.clone(), error.to_string());
        }
        error
    }

    pub(crate) fn is_named_by(&self, error: &LogError) -> bool {
        matches!(error, LogError::Corrupt { path, .. } if path.ends_with(&self.path(Kind::Log)))
    }

    pub(crate) fn corrupt(
        &self,
        disk: &Disk,
        kind: Kind,
        position: usize,
        damage: Damage,
    ) -> LogError {
        let path = disk.absolute(&self.path(kind));
        LogError::Corrupt { path, position: position as u64, damage }
    }

    /// Marks only I/O errors. For wrong bytes, see [`Self::blame`].
    pub(crate) fn scan_failed(&self, disk: &Disk, failure: ScanFailure) -> LogError {
        match failure {
            ScanFailure::Io(error) => self.unreadable(disk, error),
            damaged => damaged.into_error(disk, &self.path(Kind::Log)),
        }
    }

    pub(crate) fn has_bad_index(&self) -> bool {
        self.state.lock().bad_index.is_some()
    }

    /// Handles an I/O error on the `.log` file, which no truncation can explain.
    pub(crate) fn unreadable(&self, disk: &Disk, error: io::Error) -> LogError {
        let path = self.path(Kind::Log);
        let cause = format!("cannot read {}: {error}", disk.absolute(&path));
        let error = disk.read_failed(&path, error);
        if self.is_named_by(&error) {
            self.mark_damaged(disk, error.clone(), cause);
        }
        error
    }

    /// `None` if a derived file is short or unreadable while the disk still works.
    pub(crate) fn read_derived<T>(
        &self,
        disk: &Disk,
        kind: Kind,
        read: io::Result<T>,
    ) -> Result<Option<T>, LogError> {
        match read {
            Ok(value) => Ok(Some(value)),
            Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => Ok(None),
            Err(error) => match disk.read_failed(&self.path(kind), error) {
                LogError::Corrupt { .. } => Ok(None),
                error => Err(error),
            },
        }
    }

    /// Stops using a derived file until it is rebuilt, unless the segment has changed since
    /// [`Self::version`] returned `version`.
    pub(crate) fn reject_derived(&self, kind: Kind, version: Option<u32>) {
        let mut state = self.state.lock();
        if version.is_none() || version != state.version() {
            return;
        }
        match kind {
            Kind::TxnIndex => state.txns.trust = Trust::Wrong,
            _ => state.bad_index = state.bad_index.or(Some(kind)),
        }
    }
}

impl Disk {
    /// Returns `Corrupt` if only this file is affected. Otherwise takes the directory offline.
    pub(crate) fn read_failed(&self, path: &str, error: io::Error) -> LogError {
        // A lack of permission is not damage, so it must not start a repair.
        if error.kind() == io::ErrorKind::PermissionDenied {
            return self.failed(Operation::Read, path, error);
        }
        if let Err(offline) = self.probe_reads() {
            return offline;
        }
        let path = self.absolute(path);
        tracing::warn!(path, %error, "cannot read a file; the rest of its disk is readable");
        LogError::Corrupt { path, position: 0, damage: Damage::Torn }
    }

    fn probe_reads(&self) -> Result<(), LogError> {
        let read = self.run_optional(Operation::Read, META_PROPERTIES, |dir| {
            // Uncached, because the page cache would still serve the file from a dead disk.
            Uncached::open(dir, META_PROPERTIES)?.read_at(0, &mut [0])
        })?;
        match read {
            Some(_) => Ok(()),
            // An unmounted volume leaves an empty directory or none.
            None => self.run(Operation::List, "", |dir| {
                dir.list("")?.first().map(drop).ok_or_else(|| io::ErrorKind::NotFound.into())
            }),
        }
    }
}
