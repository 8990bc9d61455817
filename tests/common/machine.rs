//! The storage of a node, which survives its restarts.

use std::sync::{
    Arc,
    atomic::{AtomicI64, AtomicU64, Ordering},
};

use ottla_log::{Dir, SimDir, StdDir};
use ottla_quorum::MemStore;

use tempfile::TempDir;

use super::gate::{Gate, Gated};

/// Log directories and a metadata store. The default has one simulated log directory.
#[derive(Clone, Default)]
pub(crate) struct Machine {
    first: SimDir,
    second: Option<SimDir>,
    /// Writes to the first and the second log directory pass through these.
    pub(super) gates: [Gate; 2],
    /// A directory for the metadata only.
    metadata: Option<SimDir>,
    /// If set, the only log directory, in place of the simulated ones.
    real: Option<Arc<TempDir>>,
    pub(super) store: Arc<MemStore>,
    starts: Arc<AtomicU64>,
    /// How far its wall clock is ahead.
    pub(super) clock_offset_ms: Arc<AtomicI64>,
}

impl Machine {
    pub(crate) fn with_real_directory() -> Self {
        Self { real: Some(Arc::new(TempDir::new().unwrap())), ..Self::default() }
    }

    /// Standalone nodes get different cluster IDs only if their machines have different seeds.
    pub(crate) fn with_seed(seed: u64) -> Self {
        Self { starts: Arc::new(AtomicU64::new(seed)), ..Self::default() }
    }

    pub(crate) fn with_clock_ahead(clock_offset_ms: i64) -> Self {
        Self { clock_offset_ms: Arc::new(clock_offset_ms.into()), ..Self::default() }
    }

    /// Steps the wall clock, also of a running node, to this far ahead of the system's.
    pub(crate) fn set_clock_ahead(&self, clock_offset_ms: i64) {
        self.clock_offset_ms.store(clock_offset_ms, Ordering::Relaxed);
    }

    pub(crate) fn with_two_directories() -> Self {
        Self { second: Some(SimDir::named("-2")), ..Self::default() }
    }

    /// Two log directories and a separate metadata directory.
    pub(crate) fn with_metadata_directory() -> Self {
        Self { metadata: Some(SimDir::named("-metadata")), ..Self::with_two_directories() }
    }

    /// This machine after its first disk, which holds the metadata store, was replaced.
    pub(crate) fn with_first_disk_replaced(&self) -> Self {
        Self { second: self.second.clone(), ..Self::default() }
    }

    /// This machine after its second disk was replaced.
    pub(crate) fn with_second_disk_replaced(&self) -> Self {
        Self { second: Some(SimDir::named("-2")), ..self.clone() }
    }

    /// One log directory and a separate metadata directory.
    pub(crate) fn with_one_directory_and_metadata() -> Self {
        Self { second: None, ..Self::with_metadata_directory() }
    }

    /// This machine after the disk of its separate metadata directory was replaced.
    pub(crate) fn with_metadata_disk_replaced(&self) -> Self {
        Self { metadata: Some(SimDir::named("-metadata")), ..self.without_store() }
    }

    /// This machine after all disks but that of its separate metadata directory were replaced.
    pub(crate) fn with_log_disks_replaced(&self) -> Self {
        let second = self.second.as_ref().map(|_| SimDir::named("-2"));
        Self { first: SimDir::default(), second, ..self.clone() }
    }

    /// This machine after its metadata store was deleted.
    pub(crate) fn without_store(&self) -> Self {
        Self { store: Arc::default(), ..self.clone() }
    }

    /// Another machine with a snapshot of the first directory and the store, which may be in use.
    pub(crate) fn snapshot(&self) -> Self {
        let first = SimDir::default();
        first.restore(&self.first.backup(), "");
        Self { first, store: Arc::new(self.store.backup()), ..Self::default() }
    }

    pub(crate) const fn first(&self) -> &SimDir {
        &self.first
    }

    pub(crate) fn second(&self) -> &SimDir {
        self.second.as_ref().expect("the machine has only one log directory")
    }

    /// The simulated log directory at `location`.
    pub(crate) fn at(&self, location: &str) -> &SimDir {
        self.simulated().find(|dir| dir.location() == location).expect("no such log directory")
    }

    /// Blocks the writes to the second log directory while it is closed.
    pub(crate) const fn second_gate(&self) -> &Gate {
        &self.gates[1]
    }

    pub(crate) fn store(&self) -> &MemStore {
        &self.store
    }

    /// The names that end in `suffix` among the files of `log` in the first directory.
    pub(crate) fn files(&self, log: &str, suffix: &str) -> Vec<String> {
        let names = self.first.list(log).unwrap().into_iter().map(|entry| entry.name);
        names.filter(|name| name.ends_with(suffix)).collect()
    }

    pub(super) fn log_directories(&self) -> Vec<Arc<dyn Dir>> {
        let directories: Vec<Arc<dyn Dir>> = match &self.real {
            Some(real) => vec![Arc::new(StdDir::create(real.path()).unwrap())],
            None => self.simulated().map(|dir| Arc::new(dir.clone()) as _).collect(),
        };
        let gated = directories.into_iter().zip(&self.gates);
        gated.map(|(dir, gate)| Arc::new(Gated(gate.clone(), dir)) as _).collect()
    }

    pub(super) fn metadata_directory(&self) -> Option<Arc<dyn Dir>> {
        self.metadata.clone().map(|dir| Arc::new(dir) as _)
    }

    /// A different seed for each start of a standalone node, so that generated ids differ.
    pub(super) fn next_seed(&self) -> u64 {
        self.starts.fetch_add(1, Ordering::Relaxed)
    }

    fn simulated(&self) -> impl Iterator<Item = &SimDir> {
        std::iter::once(&self.first).chain(&self.second)
    }
}
