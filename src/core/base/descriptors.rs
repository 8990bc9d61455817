//! The process's file descriptors: their budget, and what to do when they run out.
//!
//! Each large user gets a fixed share of the open file limit, and the shares add up to less than the
//! limit. `EMFILE` and `ENFILE` can still occur, for example if other processes fill the system's
//! file table. They say nothing about the disk, and the failed call has changed nothing, so
//! [`retry`] closes cached files and repeats the call until it succeeds. To the rest of the node, a
//! long shortage looks like a slow disk.
//!
//! Client connections have the largest share. While they are few, they lend most of it to the caches
//! of open log files.

use std::{
    fs::File,
    io,
    sync::{
        Arc, LazyLock, Weak,
        atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed},
    },
    thread,
    time::Duration,
};

use parking_lot::Mutex;
use rustix::{
    io::Errno,
    process::{Resource, getrlimit},
};

use super::{Backoff, LogLimit, run_blocking_inline};

const BACKOFF: Backoff = Backoff::from_millis(1, 100);

/// Open files that are kept only for speed.
pub trait Cache: Send + Sync {
    /// Closes all of them.
    fn clear(&self);
}

static CACHES: Mutex<Vec<Weak<dyn Cache>>> = Mutex::new(Vec::new());

static LOAN: Loan = Loan::new();

/// The half of the open file limit that client connections lend to caches.
struct Loan {
    connections: AtomicUsize,
    is_recalled: AtomicBool,
}

impl Loan {
    /// Smaller limits lend nothing, because they leave little margin.
    const LIMIT_MIN: usize = 4_096;

    const fn new() -> Self {
        Self { connections: AtomicUsize::new(0), is_recalled: AtomicBool::new(false) }
    }

    /// Counts a new connection. Returns whether the caches must return the loan now.
    fn connect(&self, limit: usize) -> bool {
        let connections = self.connections.fetch_add(1, Relaxed) + 1;
        limit >= Self::LIMIT_MIN && connections > limit / 4 && !self.is_recalled.swap(true, Relaxed)
    }

    fn amount(&self, limit: usize) -> usize {
        // Well below the recall, so that a fluctuating count does not keep clearing the caches.
        if self.connections.load(Relaxed) <= limit / 8 {
            self.is_recalled.store(false, Relaxed);
        }
        if limit < Self::LIMIT_MIN || self.is_recalled.load(Relaxed) { 0 } else { limit / 2 }
    }
}

/// Counts a client connection's descriptor until it is dropped.
#[derive(Debug)]
pub struct ClientSocket(());

impl ClientSocket {
    /// Closes all cached files if connections now need the descriptors that they lent.
    #[must_use]
    pub fn count() -> Self {
        if LOAN.connect(limit().map_or(usize::MAX, |limit| limit as usize)) {
            run_blocking_inline(clear_caches);
        }
        Self(())
    }
}

impl Drop for ClientSocket {
    fn drop(&mut self) {
        LOAN.connections.fetch_sub(1, Relaxed);
    }
}

/// How many descriptors all caches together may use beyond their own share of `limit`.
#[must_use]
pub fn lent_to_caches(limit: usize) -> usize {
    LOAN.amount(limit)
}

/// The open file limit of this process, if it has one.
#[must_use]
pub fn limit() -> Option<u64> {
    getrlimit(Resource::Nofile).current
}

/// Whether the process or the system is out of file descriptors.
#[must_use]
pub fn is_exhausted(error: &io::Error) -> bool {
    matches!(Errno::from_io_error(error), Some(Errno::MFILE | Errno::NFILE))
}

/// Makes a cache known to [`clear_caches`] for as long as it lives.
pub fn register(cache: &Arc<impl Cache + 'static>) {
    let mut caches = CACHES.lock();
    caches.retain(|cache| cache.strong_count() > 0);
    caches.push(Arc::downgrade(cache) as _);
}

/// Closes the files of all registered caches.
pub fn clear_caches() {
    let caches: Vec<_> = CACHES.lock().iter().filter_map(Weak::upgrade).collect();
    caches.iter().for_each(|cache| cache.clear());
}

/// Repeats `attempt` until it returns anything but `EMFILE` or `ENFILE`. Calls `release` before each
/// repetition. Blocks.
///
/// There is no deadline, because the caller may be halfway through a truncation or a segment swap,
/// and could only give up by taking its log directory offline.
///
/// # Errors
/// Any other error of `attempt`.
pub fn retry<T>(release: impl Fn(), mut attempt: impl FnMut() -> io::Result<T>) -> io::Result<T> {
    static WARNINGS: LazyLock<LogLimit> = LazyLock::new(LogLimit::default);
    let mut backoff = BACKOFF;
    // The first retry is immediate, because `release` may be enough.
    let mut pause = Duration::ZERO;
    loop {
        let error = match attempt() {
            Err(error) if is_exhausted(&error) => error,
            result => return result,
        };
        if let Some(more) = WARNINGS.permits() {
            tracing::warn!(
                %error, limit = limit(), more,
                "out of file descriptors; disk I/O waits for one. Raise the open file limit \
                 (ulimit -n, or LimitNOFILE in systemd) or the system's fs.file-max"
            );
        }
        if !pause.is_zero() {
            // The tasks that would close descriptors may be queued on this thread.
            run_blocking_inline(|| thread::sleep(pause));
        }
        release();
        pause = backoff.next_pause();
    }
}

/// Waits until `count` descriptors are free, for a library that cannot repeat a failed open. The
/// descriptors are not reserved. Blocks.
pub fn wait_for_free(count: usize) {
    let probe = || {
        let first = File::open("/")?;
        (1..count).map(|_| first.try_clone()).collect::<io::Result<Vec<_>>>()
    };
    // Any other error says nothing about descriptors.
    drop(retry(clear_caches, probe));
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;

    #[test]
    fn connections_recall_their_loan_once_and_renew_it_when_they_are_few() {
        let (loan, limit) = (Loan::new(), 8_000);
        assert_eq!((loan.amount(1_024), loan.amount(limit)), (0, 4_000));
        let recalls: Vec<_> = (1..=6_000).filter(|_| loan.connect(limit)).collect();
        assert_eq!(recalls, [2_001]);
        loan.connections.store(1_001, Relaxed);
        assert_eq!(loan.amount(limit), 0);
        loan.connections.store(1_000, Relaxed);
        assert_eq!(loan.amount(limit), 4_000);
    }

    #[test]
    fn only_a_lack_of_descriptors_is_retried() {
        let mut errors = [Errno::MFILE, Errno::NFILE, Errno::MFILE, Errno::IO].into_iter();
        let released = Cell::new(0);
        let result: io::Result<()> =
            retry(|| released.set(released.get() + 1), || Err(errors.next().unwrap().into()));
        assert_eq!(Errno::from_io_error(&result.unwrap_err()), Some(Errno::IO));
        assert_eq!(released.get(), 3);
    }
}
