//! The `RwLock` of logs and segments in tests. It panics if a thread reads it recursively.
//!
//! `parking_lot` deadlocks on a recursive read only if a writer arrives between the two reads, so a
//! test would almost never notice one.

use std::{cell::RefCell, ops::Deref};

thread_local! {
    /// The addresses of the locks that this thread is reading.
    static READING: RefCell<Vec<usize>> = const { RefCell::new(Vec::new()) };
}

#[derive(Debug)]
pub(crate) struct RwLock<T>(parking_lot::RwLock<T>);

pub(crate) struct ReadGuard<'a, T> {
    guard: parking_lot::RwLockReadGuard<'a, T>,
    address: usize,
}

impl<T> RwLock<T> {
    pub(crate) const fn new(value: T) -> Self {
        Self(parking_lot::RwLock::new(value))
    }

    #[track_caller]
    pub(crate) fn read(&self) -> ReadGuard<'_, T> {
        let address = std::ptr::from_ref(self).addr();
        let is_recursive = READING.with_borrow(|locks| locks.contains(&address));
        assert!(!is_recursive, "a recursive read deadlocks if a writer is waiting");
        READING.with_borrow_mut(|locks| locks.push(address));
        ReadGuard { guard: self.0.read(), address }
    }
}

impl<T> Deref for RwLock<T> {
    type Target = parking_lot::RwLock<T>;

    fn deref(&self) -> &Self::Target {
        &self.0
    }
}

impl<T> Deref for ReadGuard<'_, T> {
    type Target = T;

    fn deref(&self) -> &T {
        &self.guard
    }
}

impl<T> Drop for ReadGuard<'_, T> {
    fn drop(&mut self) {
        READING.with_borrow_mut(|locks| locks.retain(|address| *address != self.address));
    }
}

#[test]
#[should_panic(expected = "a recursive read")]
fn two_reads_in_one_statement_are_recursive() {
    let lock = RwLock::new(1);
    let sum = *lock.read() + *lock.read();
    assert_eq!(sum, 2);
}
