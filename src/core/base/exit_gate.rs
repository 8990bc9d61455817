//! Keeps the opening and closing of a RocksDB database apart from the exit of the process.
//!
//! `exit` runs RocksDB's static destructors while other threads continue (exit(3)). Opening or closing
//! a database locks one of these statics, `timer_mutex` in `db/periodic_task_scheduler.cc`, and
//! RocksDB aborts if that fails. Any job of a thread pool can hold the last reference to a database,
//! and the exit does not join those pools, because a job may be blocked forever.
//!
//! Exit handlers and static destructors run in the reverse order of their registration. A handler that
//! is registered after the first open therefore runs before those destructors. It waits for the opens
//! and closes in progress, and admits no more.

use std::{
    ops::Deref,
    sync::{Condvar, Mutex, MutexGuard, Once, PoisonError},
    thread,
    time::Duration,
};

/// How long the exit waits for an open or a close, which a hung disk can block forever.
const EXIT_TIMEOUT: Duration = Duration::from_secs(5);

static GATE: Mutex<Gate> = Mutex::new(Gate { in_progress: 0, is_exiting: false });
static FINISHED: Condvar = Condvar::new();

struct Gate {
    in_progress: usize,
    is_exiting: bool,
}

fn gate() -> MutexGuard<'static, Gate> {
    GATE.lock().unwrap_or_else(PoisonError::into_inner)
}

/// An open or a close in progress.
struct Pass;

impl Pass {
    /// `None` once the process is exiting.
    fn acquire() -> Option<Self> {
        let mut gate = gate();
        if gate.is_exiting {
            return None;
        }
        gate.in_progress += 1;
        Some(Self)
    }
}

impl Drop for Pass {
    fn drop(&mut self) {
        gate().in_progress -= 1;
        FINISHED.notify_all();
    }
}

extern "C" fn close_gate() {
    let mut gate = gate();
    gate.is_exiting = true;
    drop(FINISHED.wait_timeout_while(gate, EXIT_TIMEOUT, |gate| gate.in_progress > 0));
}

#[expect(unsafe_code, reason = "the standard library has no exit handlers")]
fn register_exit_handler() {
    // SAFETY: the handler is a function of this program, and does not unwind. The call fails only
    // without memory, and the exit is then unguarded.
    unsafe { libc::atexit(close_gate) };
}

/// A database that is dropped before the process starts to exit, or never. In the latter case, its
/// files are in the same state as after a crash.
#[derive(Debug)]
pub struct Gated<T>(Option<T>);

impl<T> Gated<T> {
    /// Opens a database. If the process is exiting, the call does not return.
    ///
    /// # Errors
    /// The error of `open`.
    pub fn open<E>(open: impl FnOnce() -> Result<T, E>) -> Result<Self, E> {
        static REGISTRATION: Once = Once::new();
        let Some(_pass) = Pass::acquire() else {
            loop {
                thread::park();
            }
        };
        let opened = open();
        REGISTRATION.call_once(register_exit_handler);
        opened.map(|database| Self(Some(database)))
    }
}

impl<T> Deref for Gated<T> {
    type Target = T;

    fn deref(&self) -> &T {
        self.0.as_ref().expect("only `drop` takes the database")
    }
}

impl<T> Drop for Gated<T> {
    fn drop(&mut self) {
        match Pass::acquire() {
            Some(_pass) => self.0 = None,
            None => std::mem::forget(self.0.take()),
        }
    }
}
