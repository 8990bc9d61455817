//! Keeps a log directory working when its volume lacks space, inodes or quota.
//!
//! A write that the file system rejects is repeated after [ballast] is released.
//! Without ballast it fails, and the directory stays online. That is safe only if the operation can
//! be repeated. Any other runs in a [`Critical`] section, which starts only if there is space.
//!
//! Invariants:
//! - Outside a critical section, an error for which [`LogError::is_no_space`] holds has left the logs
//!   valid, in memory and on disk.
//! - A sync is never repeated. If one fails for lack of space, the kernel has dropped written pages,
//!   so it is a disk failure unless the file is temporary.

use std::{
    cell::Cell,
    io::{self, IoSlice},
    marker::PhantomData,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    thread,
    time::Duration,
};

use ottla_core::base::{LogLimit, run_blocking_inline};
use parking_lot::Mutex;
use tracing::{debug, info, warn};

use super::{
    LogDirectory, ballast,
    reserve::{Reserve, Shortage, Writer, ballast_bytes},
};
use crate::{
    error::{LogError, Operation, StorageError},
    fs::{
        dir::{Capacity, Dir, Open, Space},
        disk::Disk,
    },
    partition::Log,
};

/// What must be free for a critical section to start.
const CRITICAL_BYTES: u64 = 128 << 10;
const CRITICAL_INODES: u64 = 4;
const WAIT: Duration = Duration::from_millis(100);
/// Smaller volumes get no ballast.
const BALLAST_VOLUME_MIN_BYTES: u64 = 16 << 20;
/// Written and removed to find out whether a disk quota has been raised.
const PROBE: &str = "ottla-space-probe.tmp";

thread_local! {
    /// The number of nested critical sections.
    static DEPTH: Cell<u32> = const { Cell::new(0) };
}

/// While it lives, this thread's writes wait for space instead of failing.
#[must_use]
pub struct Critical(PhantomData<*const ()>);

impl Critical {
    /// Prefer [`Disk::critical`], which makes a wait unlikely.
    pub(crate) fn enter() -> Self {
        DEPTH.set(DEPTH.get() + 1);
        Self(PhantomData)
    }

    pub(crate) fn is_active() -> bool {
        DEPTH.get() > 0
    }
}

impl Drop for Critical {
    fn drop(&mut self) {
        DEPTH.set(DEPTH.get() - 1);
    }
}

/// Whether the error is `ENOSPC` or `EDQUOT`.
pub(crate) fn is_no_space(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded)
}

/// For a write that a later operation repeats.
pub(crate) fn unless_no_space(result: Result<(), LogError>) -> Result<(), LogError> {
    result.or_else(|error| if error.is_no_space() { Ok(()) } else { Err(error) })
}

/// A sync that failed for lack of space.
#[derive(Debug, thiserror::Error)]
#[error("{0}; the file system has dropped writes that it had accepted")]
pub(crate) struct DroppedWrites(io::Error);

/// Hides the cause of a failed sync from [`is_no_space`].
pub(crate) fn failed_sync(error: io::Error) -> io::Error {
    if is_no_space(&error) { io::Error::other(DroppedWrites(error)) } else { error }
}

/// The volume of one log directory.
#[derive(Debug)]
pub struct Volume {
    dir: Arc<dyn Dir>,
    /// Never held over I/O.
    pub(crate) reserve: Mutex<Reserve>,
    has_verified_ballast: AtomicBool,
    /// Whether the last log message said that producers are stopped.
    is_reported: AtomicBool,
    warnings: LogLimit,
}

impl Volume {
    pub(crate) fn new(dir: Arc<dyn Dir>) -> Self {
        Self {
            dir,
            reserve: Mutex::default(),
            has_verified_ballast: AtomicBool::new(false),
            is_reported: AtomicBool::new(false),
            warnings: LogLimit::default(),
        }
    }

    /// Repeats a call that lacks space while there is ballast, or in a critical section until it fits.
    pub(crate) fn retry<T>(&self, mut call: impl FnMut() -> io::Result<T>) -> io::Result<T> {
        loop {
            let error = match call() {
                Err(error) if is_no_space(&error) => error,
                result => return result,
            };
            if self.release_ballast() {
                continue;
            }
            if !Critical::is_active() {
                return Err(error);
            }
            if let Some(more) = self.warnings.permits() {
                warn!(
                    directory = self.dir.location(), %error, more,
                    "a change to a log waits for disk space; free space or inodes on the volume"
                );
            }
            run_blocking_inline(|| thread::sleep(WAIT));
        }
    }

    fn release_ballast(&self) -> bool {
        self.reserve.lock().handle_exhausted();
        ballast::release(&*self.dir)
    }

    /// Updates the free space that admissions count on. If the volume does not report it, the writes
    /// find out. Blocks.
    pub fn measure(&self) -> Option<Capacity> {
        let started_at = self.reserve.lock().admitted_bytes();
        let capacity = self.dir.capacity().ok()?;
        self.reserve.lock().handle_measured(capacity, started_at);
        Some(capacity)
    }

    fn admit(&self, writer: Writer, bytes: u64) -> Result<(), Shortage> {
        let mut reserve = self.reserve.lock();
        if reserve.needs_measurement() {
            // The measurement does I/O and takes this lock itself.
            drop(reserve);
            self.measure();
            reserve = self.reserve.lock();
        }
        reserve.admit(writer, bytes)
    }

    /// Releases ballast until a critical section fits.
    fn make_space(&self) -> Result<(), Shortage> {
        let fits = |capacity: Capacity| {
            capacity.free_bytes >= CRITICAL_BYTES.min(capacity.total_bytes / 64).max(1)
                && capacity.inodes.is_none_or(|(_, free)| free >= CRITICAL_INODES)
        };
        loop {
            let is_exhausted = self.reserve.lock().is_exhausted();
            let is_free = self.dir.capacity().map_or(true, fits);
            // A quota does not show in the free space, so after a failed write only a probe can
            // tell.
            if is_free && !(is_exhausted && self.probe().is_err_and(|error| is_no_space(&error))) {
                return Ok(());
            }
            if !self.release_ballast() {
                return Err(Shortage::Exhausted);
            }
        }
    }

    fn probe(&self) -> io::Result<()> {
        let written = self.dir.open(PROBE, Open::Truncated).and_then(|file| {
            file.write_at(0, &mut [IoSlice::new(&vec![0xff; CRITICAL_BYTES as usize])])
        });
        written.and(self.dir.remove_file(PROBE))
    }

    /// Returns false if the ballast is incomplete for lack of space.
    fn fill_ballast(&self, capacity: Capacity) -> bool {
        if capacity.total_bytes < BALLAST_VOLUME_MIN_BYTES || !self.dir.can_allocate() {
            return true;
        }
        // Less would take back what a write has just released.
        let bytes = ballast_bytes(capacity.total_bytes);
        let has_inodes = capacity.inodes.is_none_or(|(_, free)| free >= 2 * ballast::FILES);
        let spare_bytes = if has_inodes { capacity.free_bytes.saturating_sub(bytes) } else { 0 };
        let verifies = !self.has_verified_ballast.load(Ordering::Relaxed);
        match ballast::fill(&*self.dir, bytes / ballast::FILES, spare_bytes, verifies) {
            Ok(is_complete) => {
                self.has_verified_ballast.fetch_or(is_complete, Ordering::Relaxed);
                is_complete
            }
            Err(error) => {
                debug!(directory = self.dir.location(), %error, "cannot allocate the ballast");
                !is_no_space(&error)
            }
        }
    }

    fn poll(&self) {
        // A volume that reports no size gets no ballast, so the probe alone ends its shortage.
        let has_ballast = self.measure().is_none_or(|capacity| self.fill_ballast(capacity));
        let is_exhausted = self.reserve.lock().is_exhausted();
        // If the volume shows the shortage, the reserve handles it. Otherwise it is a quota.
        if is_exhausted && has_ballast && !self.probe().is_err_and(|error| is_no_space(&error)) {
            self.reserve.lock().handle_recovered();
            self.measure();
        }
        let (shortage, directory) = (self.reserve.lock().shortage(), self.dir.location());
        match (shortage, self.is_reported.swap(shortage.is_some(), Ordering::Relaxed)) {
            (Some(cause), false) => warn!(
                directory, %cause,
                "a log directory is full and rejects produce requests until {}", cause.remedy()
            ),
            (None, true) => info!(directory, "a log directory accepts produce requests again"),
            _ => {}
        }
    }

    /// Whether its directory rejects produce requests. Does no I/O.
    pub fn is_full(&self) -> bool {
        self.reserve.lock().shortage().is_some()
    }

    /// Whether its directory is close to rejecting produce requests. Does no I/O.
    pub fn is_nearly_full(&self) -> bool {
        self.reserve.lock().is_nearly_full()
    }

    /// The bytes per second that offset commits may write to it. Does no I/O.
    pub fn commit_rate(&self) -> u64 {
        self.reserve.lock().commit_rate()
    }

    /// The free space that producers cannot use. Does no I/O.
    pub fn reserve_bytes(&self) -> u64 {
        self.reserve.lock().bytes()
    }

    /// Why the directory rejects produce requests, if it does. Does no I/O.
    pub fn shortage(&self) -> Option<Shortage> {
        self.reserve.lock().shortage()
    }

    /// The size of the volume and an estimate of the free bytes, if they are known. Does no I/O.
    pub fn total_and_free_bytes(&self) -> Option<(u64, u64)> {
        let reserve = self.reserve.lock();
        Some((reserve.total_bytes(), reserve.free_bytes())).filter(|(total, _)| *total > 0)
    }

    /// Whether its directory rejects produce requests, or is close to that. Does no I/O.
    pub fn lacks_space(&self) -> bool {
        let reserve = self.reserve.lock();
        reserve.shortage().is_some() || reserve.is_nearly_full()
    }

    /// Sets the bytes per second by which the directory's tiered logs grow, or `None` without any.
    pub fn set_tiered_rate(&self, rate: Option<u64>) {
        self.reserve.lock().tiered_rate = rate;
    }
}

impl Disk {
    /// The inner error is that of a volume that reports no size, which is not a disk failure.
    pub(super) fn reported_space(&self) -> Result<Result<Space, StorageError>, LogError> {
        let operation = Operation::Read;
        self.run(operation, "", |dir| match dir.space() {
            Err(error) if error.kind() == io::ErrorKind::Unsupported => {
                Ok(Err(StorageError { operation, path: self.location(), source: Arc::new(error) }))
            }
            space => space.map(Ok),
        })
    }

    /// The space that limits a write. If the volume reports no size, the write finds out.
    pub(crate) fn space_limit(&self) -> Result<Space, LogError> {
        Ok(self.reported_space()?.unwrap_or(Space::UNLIMITED))
    }

    /// Starts a critical section, unless the volume is full. A nested one always starts.
    pub(crate) fn critical(&self) -> Result<Critical, LogError> {
        // The enclosing section cannot stop halfway, so a nested one must not fail.
        if !Critical::is_active() {
            self.check_space()?;
        }
        Ok(Critical::enter())
    }

    /// Fails if the volume has no space for a critical section.
    pub(crate) fn check_space(&self) -> Result<(), LogError> {
        self.check()?;
        self.volume.make_space().map_err(|shortage| self.no_space(shortage))
    }

    pub(crate) fn admit(&self, writer: Writer, bytes: u64) -> Result<(), LogError> {
        self.check()?;
        self.volume.admit(writer, bytes).map_err(|shortage| self.no_space(shortage))
    }

    fn no_space(&self, shortage: Shortage) -> LogError {
        let remedy = shortage.remedy();
        let message = format!("the disk is full: {shortage}. Writes resume when {remedy}");
        let source = Arc::new(io::Error::new(io::ErrorKind::StorageFull, message));
        StorageError { operation: Operation::Write, path: self.location(), source }.into()
    }
}

impl Log {
    /// The free space of its directory. Blocks.
    pub fn usable_bytes(&self) -> Result<u64, LogError> {
        Ok(self.disk.space_limit()?.usable_bytes)
    }

    /// Counts an append against the directory's free space, or rejects it. Blocks.
    pub fn admit(&self, writer: Writer, bytes: usize) -> Result<(), LogError> {
        self.disk.admit(writer, bytes as u64)
    }
}

impl LogDirectory {
    /// Measures the free space and restores the ballast. `reserve_bytes` overrides the reserve that
    /// suits the volume. Blocks.
    pub fn poll_space(&self, reserve_bytes: Option<u64>) {
        self.disk.volume.reserve.lock().configure(reserve_bytes);
        if let Ok(_open) = self.stay_open("the directory")
            && self.failure().is_none()
        {
            self.disk.volume.poll();
        }
    }

    /// The time until it rejects produce requests if nothing is evicted from now on. Does no I/O.
    pub fn outage_margin(&self) -> Option<Duration> {
        let margin = self.disk.volume.reserve.lock().outage_margin();
        margin.filter(|_| self.failure().is_none())
    }

    /// Like [`Log::admit`].
    pub fn admit(&self, writer: Writer, bytes: u64) -> Result<(), LogError> {
        self.disk.admit(writer, bytes)
    }

    /// Starts one critical section for all of `directories` that are online. Blocks.
    pub fn critical(directories: &[Arc<Self>]) -> Result<Critical, LogError> {
        let mut online = directories.iter().filter(|one| one.failure().is_none());
        let full =
            online.find_map(|one| one.disk.check_space().err().filter(LogError::is_no_space));
        full.map_or_else(|| Ok(Critical::enter()), Err)
    }
}
