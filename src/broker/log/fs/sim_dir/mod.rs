//! A file system in memory that loses and tears what was not synced, for simulation and tests.
//!
//! The model of a power cut: of each file, blocks of 512 bytes that were written since its last
//! sync survive or not, in any combination, and so does its length; of the changes to directories a
//! prefix survives, in the order they were made, as a journal keeps them. Syncing a directory makes
//! every change up to the last one in that directory durable. A killed process loses nothing.
//!
//! Invariant: what was synced is lost only to injected damage. Handles from before a crash fail,
//! as their process is gone.

mod damage;
mod limits;

use std::{
    collections::{BTreeMap, BTreeSet},
    io::{self, IoSlice},
    ops::Range,
    sync::{Arc, mpsc},
};

use parking_lot::Mutex;
use rand::{RngExt, SeedableRng, rngs::SmallRng};

pub use self::damage::SimBackup;
use super::dir::{Capacity, Dir, Entry, File, Lock, Open, Space, parent};

const BLOCK_BYTES: usize = 512;

/// What a fault applies to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SimOperation {
    /// Any write to a file.
    Write,
    /// Any read of a file.
    Read,
    /// Any sync of a file or directory.
    Sync,
}

/// A failure to come, injected by a test.
#[derive(Debug, Clone)]
pub struct SimFault {
    /// Which operations fail.
    pub operation: SimOperation,
    /// Only those whose path contains this text.
    pub path_contains: String,
    /// How many of those succeed before.
    pub after: u32,
    /// The system's error number, such as `EIO`'s 5.
    pub errno: i32,
}

/// A simulated directory. Clones share it.
#[derive(Debug, Clone, Default)]
pub struct SimDir(Arc<Mutex<State>>);

#[derive(Debug, Default)]
struct State {
    name: &'static str,
    generation: u64,
    power_cuts: u128,
    inodes: Vec<Inode>,
    live: Tree,
    durable: Tree,
    /// Changes of `live` that are not in `durable` yet.
    journal: Vec<Change>,
    locked: bool,
    capacity_bytes: Option<u64>,
    capacity_inodes: Option<u64>,
    /// A limit that [`Dir::space`] does not show.
    quota_bytes: Option<u64>,
    /// Whether the volume reports no size, like ramfs.
    hides_size: bool,
    /// Whether a removed file occupies space until its removal is durable. XFS frees it late too.
    defers_freeing: bool,
    /// Whether a sync of the volume does nothing, as on FUSE.
    ignores_sync_all: bool,
    faults: Vec<SimFault>,
    /// See [`SimDir::fail_next_sync`].
    failing_sync: Option<String>,
    /// The number of calls, by [`SimOperation`].
    operations: [u64; 3],
    /// The length in the latest [`File::release_cache`].
    #[cfg(test)]
    released_bytes: u64,
    shortage: Option<Shortage>,
    /// Calls that failed for lack of a descriptor.
    descriptor_failures: u64,
    open_files_max: Option<u64>,
    /// Each open file holds a reference.
    open_files: Arc<()>,
    /// Segments are opened once its sender is gone.
    hold: Option<Arc<Mutex<mpsc::Receiver<()>>>>,
}

/// Every call that needs a descriptor fails `attempts` times with `errno` before it succeeds.
#[derive(Debug)]
struct Shortage {
    errno: i32,
    attempts: u32,
    failed: u32,
}

#[derive(Debug, Default)]
struct Inode {
    live: Vec<u8>,
    durable: Vec<u8>,
    /// Ranges of `live` that were written since the last sync, and lengths that were set.
    unsynced: bool,
    /// Blocks of `live` that a failed sync marked clean without writing them.
    unwritten: BTreeSet<usize>,
    /// Bad sectors, in bytes.
    unreadable: Vec<Range<usize>>,
    /// The space that it occupies regardless of its length.
    allocated_bytes: u64,
}

/// Full path to what is there; the root is implied.
type Tree = BTreeMap<String, Node>;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Node {
    Dir,
    File(usize),
}

#[derive(Debug, Clone)]
enum Change {
    Put(String, Node),
    Rename(String, String),
    Remove(String),
}

impl Change {
    fn touches(&self, dir: &str) -> bool {
        match self {
            Self::Put(path, _) | Self::Remove(path) => parent(path) == dir,
            Self::Rename(from, to) => parent(from) == dir || parent(to) == dir,
        }
    }

    fn apply(&self, tree: &mut Tree) {
        match self {
            Self::Put(path, node) => {
                tree.insert(path.clone(), *node);
            }
            Self::Remove(path) => {
                take_subtree(tree, path);
            }
            Self::Rename(from, to) => {
                for (key, node) in take_subtree(tree, from) {
                    tree.insert(format!("{to}{}", &key[from.len()..]), node);
                }
            }
        }
    }
}

/// Removes `path` and everything below it, without visiting the rest of the tree.
fn take_subtree(tree: &mut Tree, path: &str) -> Vec<(String, Node)> {
    let root = tree.remove_entry(path);
    // '0' is the character after '/'.
    let below = tree.extract_if(format!("{path}/")..format!("{path}0"), |_, _| true);
    root.into_iter().chain(below).collect()
}

impl State {
    fn change(&mut self, change: Change) {
        change.apply(&mut self.live);
        self.journal.push(change);
    }

    fn commit_journal(&mut self) {
        self.journal.drain(..).for_each(|change| change.apply(&mut self.durable));
    }

    fn fault(&mut self, operation: SimOperation, path: &str) -> io::Result<()> {
        self.operations[operation as usize] += 1;
        for fault in &mut self.faults {
            if fault.operation == operation && path.contains(&fault.path_contains) {
                if fault.after == 0 {
                    return Err(io::Error::from_raw_os_error(fault.errno));
                }
                fault.after -= 1;
            }
        }
        Ok(())
    }

    fn open_files(&self) -> u64 {
        Arc::strong_count(&self.open_files) as u64 - 1
    }

    /// Starts a call that needs a descriptor on a real file system.
    fn take_descriptor(&mut self) -> io::Result<()> {
        if self.open_files_max.is_some_and(|max| self.open_files() >= max) {
            self.descriptor_failures += 1;
            return Err(rustix::io::Errno::MFILE.into());
        }
        let Some(shortage) = &mut self.shortage else { return Ok(()) };
        if shortage.failed == shortage.attempts {
            shortage.failed = 0;
            return Ok(());
        }
        shortage.failed += 1;
        self.descriptor_failures += 1;
        Err(io::Error::from_raw_os_error(shortage.errno))
    }
}

impl Inode {
    /// What a power cut leaves of it.
    fn tear(&mut self, rng: &mut SmallRng) {
        self.evict(usize::MAX);
        if !self.unsynced {
            return;
        }
        match rng.random_range(0..4) {
            0 => {}
            1 => self.durable.clone_from(&self.live),
            kind => {
                let (short, long) = if self.live.len() < self.durable.len() {
                    (self.live.len(), self.durable.len())
                } else {
                    (self.durable.len(), self.live.len())
                };
                // Never below what both agree on: that much was synced.
                let len = rng.random_range(short..=long);
                let torn = self.mix(len, kind == 2, rng);
                self.durable = torn;
            }
        }
        self.live.clone_from(&self.durable);
        self.unsynced = false;
    }

    /// `len` bytes, each block of which is the old or the new one; with `ordered` the new ones
    /// come first.
    fn mix(&self, len: usize, ordered: bool, rng: &mut SmallRng) -> Vec<u8> {
        let mut mixed = self.durable.clone();
        mixed.resize(len, 0);
        let blocks = len.div_ceil(BLOCK_BYTES);
        let kept = rng.random_range(0..=blocks);
        for block in 0..blocks {
            let keep = if ordered { block < kept } else { rng.random_bool(0.5) };
            let start = block * BLOCK_BYTES;
            let end = (start + BLOCK_BYTES).min(len).min(self.live.len());
            if keep && start < end {
                mixed[start..end].copy_from_slice(&self.live[start..end]);
            }
        }
        mixed
    }
}

impl SimDir {
    /// An empty directory on a volume without bounds.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// As [`Self::new`], told from others by a name.
    #[must_use]
    pub fn named(name: &'static str) -> Self {
        Self(Arc::new(Mutex::new(State { name, ..State::default() })))
    }

    /// The machine loses power: what was not synced is lost, kept or torn as `seed` says.
    /// Every handle and the lock are gone, as are injected faults.
    pub fn crash(&self, seed: u64) {
        let mut rng = SmallRng::seed_from_u64(seed);
        let mut state = self.0.lock();
        let kept = rng.random_range(0..=state.journal.len());
        let State { journal, durable, .. } = &mut *state;
        for change in journal.drain(..).take(kept) {
            change.apply(durable);
        }
        state.live = state.durable.clone();
        for inode in &mut state.inodes {
            inode.tear(&mut rng);
        }
        state.generation += 1;
        state.locked = false;
        state.power_cuts += 1;
        state.faults.clear();
        state.failing_sync = None;
    }

    /// The process dies, the machine does not: nothing that was written is lost, but every handle
    /// and the lock are gone.
    pub fn kill(&self) {
        let mut state = self.0.lock();
        state.generation += 1;
        state.locked = false;
    }

    /// Lets operations fail until [`Self::clear_faults`] or a crash.
    pub fn inject(&self, fault: SimFault) {
        self.0.lock().faults.push(fault);
    }

    /// Ends all injected faults.
    pub fn clear_faults(&self) {
        let mut state = self.0.lock();
        state.faults.clear();
        state.failing_sync = None;
    }

    /// Makes every call that needs a file descriptor fail `attempts` times with `errno` before it
    /// succeeds. The shortage outlasts crashes; 0 attempts end it.
    pub fn set_descriptor_shortage(&self, errno: i32, attempts: u32) {
        self.0.lock().shortage = Some(Shortage { errno, attempts, failed: 0 });
    }

    /// Sets the open file limit, beyond which calls fail with `EMFILE`. `None` lifts it.
    pub fn set_open_files_max(&self, max: Option<u64>) {
        self.0.lock().open_files_max = max;
    }

    /// The number of operations of this kind so far.
    #[must_use]
    pub fn operations(&self, operation: SimOperation) -> u64 {
        self.0.lock().operations[operation as usize]
    }

    #[cfg(test)]
    pub(crate) fn take_released_bytes(&self) -> u64 {
        std::mem::take(&mut self.0.lock().released_bytes)
    }

    /// The number of files that are open.
    #[must_use]
    pub fn open_files(&self) -> u64 {
        self.0.lock().open_files()
    }

    /// The number of calls that have failed for lack of a file descriptor.
    #[must_use]
    pub fn descriptor_failures(&self) -> u64 {
        self.0.lock().descriptor_failures
    }

    /// The number of file reads so far.
    pub fn reads(&self) -> u64 {
        self.operations(SimOperation::Read)
    }

    /// Whoever opens a segment waits until what this returns is dropped, as if recovery took long.
    #[must_use]
    pub fn hold_segments(&self) -> mpsc::Sender<()> {
        let (held, until) = mpsc::channel();
        self.0.lock().hold = Some(Arc::new(Mutex::new(until)));
        held
    }
}

fn not_found() -> io::Error {
    io::ErrorKind::NotFound.into()
}

fn io_error() -> io::Error {
    rustix::io::Errno::IO.into()
}

/// Names are as long as file systems have them.
fn check_name(path: &str) -> io::Result<()> {
    let is_long = path.split('/').any(|name| name.len() > 255);
    if is_long { Err(io::ErrorKind::InvalidFilename.into()) } else { Ok(()) }
}

impl Dir for SimDir {
    fn open(&self, path: &str, open: Open) -> io::Result<Arc<dyn File>> {
        let hold = self.0.lock().hold.clone();
        if let Some(until) = hold.filter(|_| path.ends_with(".log")) {
            let _ = until.lock().recv();
        }
        let mut state = self.0.lock();
        state.take_descriptor()?;
        let inode = match state.live.get(path).copied() {
            Some(Node::Dir) => return Err(io::ErrorKind::IsADirectory.into()),
            Some(Node::File(inode)) => {
                if open == Open::Truncated {
                    let inode = &mut state.inodes[inode];
                    inode.live.clear();
                    inode.note_written(0..usize::MAX);
                    inode.unsynced = true;
                }
                inode
            }
            None if open == Open::Existing => return Err(not_found()),
            None => {
                let dir = parent(path);
                if !dir.is_empty() && state.live.get(dir) != Some(&Node::Dir) {
                    return Err(not_found());
                }
                state.take_inode()?;
                let inode = state.inodes.len();
                state.inodes.push(Inode::default());
                state.change(Change::Put(path.to_owned(), Node::File(inode)));
                inode
            }
        };
        let generation = state.generation;
        let path = path.to_owned();
        let _descriptor = Arc::clone(&state.open_files);
        Ok(Arc::new(SimFile { dir: self.clone(), generation, inode, path, _descriptor }))
    }

    fn create_dir(&self, path: &str) -> io::Result<()> {
        check_name(path)?;
        let mut state = self.0.lock();
        match state.live.get(path) {
            Some(Node::Dir) => Ok(()),
            Some(Node::File(_)) => Err(io::ErrorKind::AlreadyExists.into()),
            None => {
                state.take_inode()?;
                state.change(Change::Put(path.to_owned(), Node::Dir));
                Ok(())
            }
        }
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        check_name(to)?;
        let mut state = self.0.lock();
        if !state.live.contains_key(from) {
            return Err(not_found());
        }
        state.change(Change::Rename(from.to_owned(), to.to_owned()));
        Ok(())
    }

    fn remove_file(&self, path: &str) -> io::Result<()> {
        let mut state = self.0.lock();
        if state.live.contains_key(path) {
            state.change(Change::Remove(path.to_owned()));
        }
        Ok(())
    }

    fn remove_dir(&self, path: &str) -> io::Result<()> {
        let mut state = self.0.lock();
        state.take_descriptor()?;
        if !state.live.contains_key(path) {
            return Err(not_found());
        }
        state.change(Change::Remove(path.to_owned()));
        Ok(())
    }

    fn list(&self, path: &str) -> io::Result<Vec<Entry>> {
        let mut state = self.0.lock();
        state.take_descriptor()?;
        if !path.is_empty() && state.live.get(path) != Some(&Node::Dir) {
            return Err(not_found());
        }
        let below = if path.is_empty() { String::new() } else { format!("{path}/") };
        let entries =
            state.live.range(below.clone()..).take_while(|(key, _)| key.starts_with(&below));
        let entries = entries.filter(|(key, _)| !key[below.len()..].contains('/'));
        Ok(entries
            .map(|(key, node)| Entry {
                name: key[below.len()..].to_owned(),
                is_dir: *node == Node::Dir,
                len_bytes: match node {
                    Node::Dir => 0,
                    Node::File(inode) => state.inodes[*inode].live.len() as u64,
                },
            })
            .collect())
    }

    fn sync_dir(&self, path: &str) -> io::Result<()> {
        let mut state = self.0.lock();
        state.take_descriptor()?;
        state.fault(SimOperation::Sync, path)?;
        let last = state.journal.iter().rposition(|change| change.touches(path));
        let State { journal, durable, .. } = &mut *state;
        for change in journal.drain(..last.map_or(0, |last| last + 1)) {
            change.apply(durable);
        }
        Ok(())
    }

    fn sync_all(&self) -> io::Result<()> {
        let mut state = self.0.lock();
        state.take_descriptor()?;
        state.fault(SimOperation::Sync, "")?;
        if state.ignores_sync_all {
            return Ok(());
        }
        if state.fail_writeback(|_| true) {
            return Err(io_error());
        }
        state.commit_journal();
        state.inodes.iter_mut().for_each(Inode::write_back);
        Ok(())
    }

    fn has_reliable_sync_all(&self) -> bool {
        !self.0.lock().ignores_sync_all
    }

    fn cache_id(&self) -> Option<u128> {
        Some(self.0.lock().power_cuts)
    }

    fn identify(&self, path: &str) -> io::Result<Option<(u128, u64)>> {
        let state = self.0.lock();
        let Some(&Node::File(inode)) = state.live.get(path) else { return Err(not_found()) };
        Ok(Some((inode as u128, state.inodes[inode].live.len() as u64)))
    }

    fn lock(&self) -> io::Result<Box<dyn Lock>> {
        let mut state = self.0.lock();
        state.take_descriptor()?;
        if state.locked {
            return Err(io::ErrorKind::WouldBlock.into());
        }
        state.locked = true;
        Ok(Box::new(SimLock { dir: self.clone(), generation: state.generation }))
    }

    fn space(&self) -> io::Result<Space> {
        let state = self.0.lock();
        let total_bytes = state.total_bytes()?;
        Ok(Space { total_bytes, usable_bytes: total_bytes.saturating_sub(state.used_bytes()) })
    }

    fn capacity(&self) -> io::Result<Capacity> {
        let state = self.0.lock();
        let total_bytes = state.total_bytes()?;
        // Adding up the files is slow, and an unbounded volume never fills.
        let used_bytes = state.capacity_bytes.map_or(0, |_| state.used_bytes());
        let inodes = state.capacity_inodes;
        Ok(Capacity {
            total_bytes,
            free_bytes: total_bytes.saturating_sub(used_bytes),
            inodes: inodes.map(|total| (total, total.saturating_sub(state.live.len() as u64))),
        })
    }

    fn can_allocate(&self) -> bool {
        self.0.lock().capacity_bytes.is_some()
    }

    fn allocate(&self, path: &str, len_bytes: u64) -> io::Result<()> {
        self.open(path, Open::OrCreate)?;
        let mut state = self.0.lock();
        let Some(Node::File(inode)) = state.live.get(path).copied() else {
            return Err(not_found());
        };
        if len_bytes.saturating_sub(state.inodes[inode].allocated_bytes) > state.writable_bytes() {
            return Err(io::ErrorKind::StorageFull.into());
        }
        state.inodes[inode].allocated_bytes = len_bytes;
        Ok(())
    }

    fn open_files_max(&self) -> Option<u64> {
        self.0.lock().open_files_max
    }

    fn location(&self) -> String {
        format!("/simulated{}", self.0.lock().name)
    }
}

#[derive(Debug)]
struct SimLock {
    dir: SimDir,
    generation: u64,
}

impl Lock for SimLock {}

impl Drop for SimLock {
    fn drop(&mut self) {
        let mut state = self.dir.0.lock();
        if state.generation == self.generation {
            state.locked = false;
        }
    }
}

#[derive(Debug)]
struct SimFile {
    dir: SimDir,
    generation: u64,
    inode: usize,
    path: String,
    _descriptor: Arc<()>,
}

impl SimFile {
    fn with<T>(
        &self,
        operation: Option<SimOperation>,
        then: impl FnOnce(&mut Inode) -> T,
    ) -> io::Result<T> {
        let mut state = self.dir.0.lock();
        if state.generation != self.generation {
            return Err(io::Error::other("this handle belongs to a process that died"));
        }
        if let Some(operation) = operation {
            state.fault(operation, &self.path)?;
            if operation == SimOperation::Sync && state.fail_writeback(|inode| inode == self.inode)
            {
                return Err(io_error());
            }
        }
        Ok(then(&mut state.inodes[self.inode]))
    }

    fn room_for(&self, end: u64) -> io::Result<u64> {
        let state = self.dir.0.lock();
        let len = state.inodes[self.inode].live.len() as u64;
        Ok(end.saturating_sub(len).saturating_sub(state.writable_bytes()))
    }
}

impl File for SimFile {
    fn write_at(&self, position: u64, parts: &mut [IoSlice<'_>]) -> io::Result<()> {
        let bytes = parts.iter().map(|part| &part[..]).collect::<Vec<_>>().concat();
        let missing = self.room_for(position + bytes.len() as u64)? as usize;
        // A full disk takes what fits, as the system's does.
        let fits = bytes.len().saturating_sub(missing);
        self.with(Some(SimOperation::Write), |inode| {
            let start = position as usize;
            if inode.live.len() < start + fits {
                inode.live.resize(start + fits, 0);
            }
            inode.live[start..start + fits].copy_from_slice(&bytes[..fits]);
            inode.note_written(start..start + fits);
            inode.unsynced = true;
        })?;
        if missing == 0 { Ok(()) } else { Err(io::ErrorKind::StorageFull.into()) }
    }

    fn read_at(&self, position: u64, buffer: &mut [u8]) -> io::Result<usize> {
        self.with(Some(SimOperation::Read), |inode| {
            let start = (position as usize).min(inode.live.len());
            let end = (start + buffer.len()).min(inode.live.len());
            if !inode.is_readable(&(start..end)) {
                return Err(io_error());
            }
            buffer[..end - start].copy_from_slice(&inode.live[start..end]);
            Ok(end - start)
        })?
    }

    fn len_bytes(&self) -> io::Result<u64> {
        self.with(None, |inode| inode.live.len() as u64)
    }

    fn set_len(&self, len_bytes: u64) -> io::Result<()> {
        self.with(Some(SimOperation::Write), |inode| {
            if (len_bytes as usize) < inode.live.len() {
                inode.note_written(len_bytes as usize..usize::MAX);
            }
            inode.live.resize(len_bytes as usize, 0);
            inode.allocated_bytes = inode.allocated_bytes.min(len_bytes);
            inode.unsynced = true;
        })
    }

    fn release_cache(&self, len_bytes: u64) {
        let mut state = self.dir.0.lock();
        state.inodes[self.inode].evict(len_bytes as usize);
        #[cfg(test)]
        {
            state.released_bytes = len_bytes;
        }
    }

    fn is_cached(&self, position: u64, length: usize) -> bool {
        let start = position as usize;
        self.dir.0.lock().inodes[self.inode].is_readable(&(start..start.saturating_add(length)))
    }

    fn id(&self) -> Option<u128> {
        Some(self.inode as u128)
    }

    fn sync_data(&self) -> io::Result<()> {
        self.with(Some(SimOperation::Sync), Inode::write_back)
    }
}
