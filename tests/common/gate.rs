//! A gate that blocks threads until the test opens it, and a disk whose writes pass through one.

use std::{
    io::{self, IoSlice},
    os::fd::BorrowedFd,
    sync::{Arc, Condvar, Mutex},
};

use ottla_log::{Capacity, Dir, Entry, File, Lock, Open, Space};

/// Open by default. Clones share it.
#[derive(Debug, Clone, Default)]
pub(crate) struct Gate(Arc<(Mutex<State>, Condvar)>);

#[derive(Debug, Default)]
struct State {
    is_closed: bool,
    /// Whether reads miss the page cache, and so pass through the gate too.
    is_cold: bool,
    blocked: usize,
}

/// Opens the gate when dropped, so that a failed test does not hang.
#[must_use]
pub(crate) struct Closed(Gate);

impl Gate {
    pub(crate) fn close(&self) -> Closed {
        self.0.0.lock().unwrap().is_closed = true;
        Closed(self.clone())
    }

    /// Like [`Self::close`], and empties the disk's page cache until the gate opens.
    pub(crate) fn close_for_reads(&self) -> Closed {
        self.0.0.lock().unwrap().is_cold = true;
        self.close()
    }

    fn is_cold(&self) -> bool {
        let state = self.0.0.lock().unwrap();
        state.is_closed && state.is_cold
    }

    /// Blocks the calling thread while the gate is closed.
    pub(crate) fn pass(&self) {
        let (state, opened) = &*self.0;
        let mut state = state.lock().unwrap();
        state.blocked += 1;
        opened.wait_while(state, |state| state.is_closed).unwrap().blocked -= 1;
    }

    /// The number of threads that the gate is blocking.
    pub(crate) fn blocked(&self) -> usize {
        self.0.0.lock().unwrap().blocked
    }
}

impl Drop for Closed {
    fn drop(&mut self) {
        let (state, opened) = &*self.0.0;
        let mut state = state.lock().unwrap();
        (state.is_closed, state.is_cold) = (false, false);
        opened.notify_all();
    }
}

/// A directory or file on which every change, sync and space query passes through a gate. By default,
/// reads do not, like reads from the page cache of a disk that hangs.
#[derive(Debug)]
pub(super) struct Gated<T: ?Sized>(pub(super) Gate, pub(super) Arc<T>);

impl<T: ?Sized> Gated<T> {
    fn gated(&self) -> &T {
        self.0.pass();
        &self.1
    }
}

impl Dir for Gated<dyn Dir> {
    fn open(&self, path: &str, open: Open) -> io::Result<Arc<dyn File>> {
        let dir = if open == Open::Existing { &*self.1 } else { self.gated() };
        Ok(Arc::new(Gated(self.0.clone(), dir.open(path, open)?)))
    }

    fn open_direct(&self, path: &str) -> io::Result<Arc<dyn File>> {
        Ok(Arc::new(Gated(self.0.clone(), self.1.open_direct(path)?)))
    }

    fn create_dir(&self, path: &str) -> io::Result<()> {
        self.gated().create_dir(path)
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        self.gated().rename(from, to)
    }

    fn remove_file(&self, path: &str) -> io::Result<()> {
        self.gated().remove_file(path)
    }

    fn remove_dir(&self, path: &str) -> io::Result<()> {
        self.gated().remove_dir(path)
    }

    fn list(&self, path: &str) -> io::Result<Vec<Entry>> {
        self.1.list(path)
    }

    fn sync_dir(&self, path: &str) -> io::Result<()> {
        self.gated().sync_dir(path)
    }

    fn sync_all(&self) -> io::Result<()> {
        self.gated().sync_all()
    }

    fn has_reliable_sync_all(&self) -> bool {
        self.1.has_reliable_sync_all()
    }

    fn identify(&self, path: &str) -> io::Result<Option<(u128, u64)>> {
        self.1.identify(path)
    }

    fn lock(&self) -> io::Result<Box<dyn Lock>> {
        self.1.lock()
    }

    fn space(&self) -> io::Result<Space> {
        self.gated().space()
    }

    /// Not gated, so that the node's periodic polls do not count as blocked threads.
    fn capacity(&self) -> io::Result<Capacity> {
        self.1.capacity()
    }

    fn can_allocate(&self) -> bool {
        self.1.can_allocate()
    }

    fn allocate(&self, path: &str, len_bytes: u64) -> io::Result<()> {
        self.gated().allocate(path, len_bytes)
    }

    fn open_files_max(&self) -> Option<u64> {
        self.1.open_files_max()
    }

    fn cache_id(&self) -> Option<u128> {
        self.1.cache_id()
    }

    fn location(&self) -> String {
        self.1.location()
    }
}

impl File for Gated<dyn File> {
    fn write_at(&self, position: u64, parts: &mut [IoSlice<'_>]) -> io::Result<()> {
        self.gated().write_at(position, parts)
    }

    fn read_at(&self, position: u64, buffer: &mut [u8]) -> io::Result<usize> {
        if self.0.is_cold() { self.gated() } else { &*self.1 }.read_at(position, buffer)
    }

    fn len_bytes(&self) -> io::Result<u64> {
        self.1.len_bytes()
    }

    fn set_len(&self, len_bytes: u64) -> io::Result<()> {
        self.gated().set_len(len_bytes)
    }

    fn sync_data(&self) -> io::Result<()> {
        self.gated().sync_data()
    }

    fn is_cached(&self, position: u64, length: usize) -> bool {
        !self.0.is_cold() && self.1.is_cached(position, length)
    }

    fn read_cached_at(&self, position: u64, buffer: &mut [u8]) -> bool {
        !self.0.is_cold() && self.1.read_cached_at(position, buffer)
    }

    fn modified_ms(&self) -> Option<i64> {
        self.1.modified_ms()
    }

    fn id(&self) -> Option<u128> {
        self.1.id()
    }

    fn descriptor(&self) -> Option<BorrowedFd<'_>> {
        self.1.descriptor()
    }
}
