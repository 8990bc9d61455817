//! Record batches that wait in a fetch response, without one open file per partition.
//!
//! A response can name thousands of partitions and wait for a slow client. It pins a slice's file
//! only while the directory's budget lasts. The other slices get their file from the handle cache for
//! each read, and are copied to the socket instead of being sent with `sendfile`.
//!
//! The fetch has verified the batches, or they were fresh. If they leave memory before they are sent,
//! they are checked again as they come back from the disk.

use std::{
    fmt, io,
    os::fd::BorrowedFd,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
};

use ottla_core::base::DamageBug;

use super::{Kind, Segment, lookup::Extent, scan::Scan};
use crate::{
    fs::{dir::File, disk::Disk, handles::Pin},
    integrity::verify::Sequence,
    partition::FileSlice,
};

/// See the module.
pub struct ResponseSlice {
    pinned: Option<(Arc<dyn File>, Pin)>,
    /// Whether none of the batches is in the segment's write buffer.
    is_in_file: bool,
    position: u64,
    len_bytes: u32,
    /// The position in the file up to which [`Self::read_at`] has checked the batches.
    checked: AtomicU64,
    disk: Arc<Disk>,
    segment: Arc<Segment>,
}

impl From<FileSlice> for ResponseSlice {
    fn from(slice: FileSlice) -> Self {
        let FileSlice { file, position, len_bytes, disk, segment, .. } = slice;
        let pinned = disk.try_pin().map(|pin| (file, pin));
        let is_in_file = is_in_file(&segment, position + u64::from(len_bytes));
        Self { pinned, is_in_file, position, checked: position.into(), len_bytes, disk, segment }
    }
}

impl ResponseSlice {
    pub(crate) fn unpinned(disk: &Arc<Disk>, segment: &Arc<Segment>, extent: Extent) -> Self {
        Self {
            pinned: None,
            is_in_file: is_in_file(segment, u64::from(extent.position + extent.len_bytes)),
            position: u64::from(extent.position),
            checked: u64::from(extent.position).into(),
            len_bytes: extent.len_bytes,
            disk: Arc::clone(disk),
            segment: Arc::clone(segment),
        }
    }

    /// Pins the file if the budget allows. Returns `None` if the file is not open, because opening
    /// it may block.
    pub fn pin_if_open(self) -> Option<Self> {
        let file = self.open_file()?;
        Some(Self { pinned: self.disk.try_pin().map(|pin| (file, pin)), ..self })
    }

    pub const fn len_bytes(&self) -> u32 {
        self.len_bytes
    }

    /// Fills `buffer` from `position` within the slice.
    ///
    /// Fails with `UnexpectedEof` if the log was truncated, or if the file is not pinned and its
    /// segment was deleted or replaced. The client then reconnects and fetches again.
    pub fn read_at(&self, position: u64, buffer: &mut [u8]) -> io::Result<()> {
        let file = self.file()?;
        let position = self.position + position;
        if !DamageBug::ServeUnverified.is_planted() {
            self.check_until(&file, position + buffer.len() as u64)?;
        }
        self.segment.read_batches(&self.disk, &*file, position, buffer)
    }

    /// A truncation may explain wrong bytes here, so it is the client's next fetch that marks them.
    fn check_until(&self, file: &Arc<dyn File>, end: u64) -> io::Result<()> {
        // Whole batches are checked, so an earlier read may have covered this one already.
        let start = self.checked.load(Ordering::Relaxed);
        let mut scan =
            Scan::new(Arc::clone(file), start, self.position + u64::from(self.len_bytes));
        let mut sequence = Sequence::new(self.segment.base, start);
        let failed = |failure| {
            // Otherwise the next fetch could skip verification again, and miss the damage.
            self.segment.state.lock().recent = Default::default();
            io::Error::new(
                io::ErrorKind::UnexpectedEof,
                self.segment.scan_failed(&self.disk, failure),
            )
        };
        while scan.position() < end
            && let Some(found) = scan.next_checked().map_err(failed)?
        {
            sequence.push(&found).map_err(failed)?;
        }
        self.checked.store(scan.position(), Ordering::Relaxed);
        Ok(())
    }

    /// Like [`Self::read_at`], but returns `false` instead of waiting for a disk.
    pub fn read_cached_at(&self, position: u64, buffer: &mut [u8]) -> bool {
        self.open_file().is_some_and(|file| file.read_cached_at(self.position + position, buffer))
    }

    /// Whether a read would probably be served from the page cache.
    pub fn is_cached(&self, position: u64, length: usize) -> bool {
        self.open_file().is_some_and(|file| file.is_cached(self.position + position, length))
    }

    /// The pinned descriptor and the slice's position in its file, for `sendfile`.
    pub fn descriptor(&self) -> Option<(BorrowedFd<'_>, u64)> {
        // `sendfile` bypasses the write buffer, so every batch must be in the file.
        let (file, _) = self.pinned.as_ref().filter(|_| self.is_in_file)?;
        Some((file.descriptor()?, self.position))
    }

    fn open_file(&self) -> Option<Arc<dyn File>> {
        match &self.pinned {
            Some((file, _)) => Some(Arc::clone(file)),
            None => self.segment.open_log(&self.disk),
        }
    }

    fn file(&self) -> io::Result<Arc<dyn File>> {
        match &self.pinned {
            Some((file, _)) => Ok(Arc::clone(file)),
            None => {
                let file = self.segment.file(&self.disk, Kind::Log);
                file.map_err(|error| io::Error::new(io::ErrorKind::UnexpectedEof, error))
            }
        }
    }
}

fn is_in_file(segment: &Segment, end: u64) -> bool {
    segment.buffer.start().is_none_or(|start| end <= start)
}

impl fmt::Debug for ResponseSlice {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ResponseSlice")
            .field("position", &self.position)
            .field("len_bytes", &self.len_bytes)
            .field("is_pinned", &self.pinned.is_some())
            .finish_non_exhaustive()
    }
}
