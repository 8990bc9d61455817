//! What a log directory records about itself, to tell damage from a crash or a deliberate change.
//!
//! The state is one JSON root file (`root_files`). In the old layout (`conversion`) it is kept in
//! memory only, so it is complete when it is first written.

use std::collections::{BTreeMap, BTreeSet};

use parking_lot::{Mutex, MutexGuard};
use serde::{Deserialize, Serialize};

use super::{inventory::ExpectedLog, root_files::STATE};
use crate::{
    error::{Damage, LogError},
    fs::disk::Disk,
    write::journal::Anchor,
};

#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct DirectoryState {
    /// Every root file has copies, so one without them is damaged. Also, every deletion of segments
    /// is recorded in a manifest or in the log start offsets.
    pub(crate) has_all_copies: bool,
    /// The broker epoch of a clean shutdown, until a log is opened again.
    pub(crate) clean_epoch: Option<i64>,
    /// The broker's epoch in the cluster's metadata when the newest incarnation started.
    pub(crate) registered_epoch: Option<i64>,
    /// The latest incarnations that used this directory, oldest first.
    pub(crate) incarnations: Vec<u128>,
    /// The last wall time that the node trusted.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) trusted_ms: Option<i64>,
    /// The journal files that are in use.
    pub(crate) journal: [Option<Anchor>; 2],
    /// The number of journal generations so far, over all incarnations.
    pub(crate) journal_generations: u64,
    /// Whether the segment files may lack journaled appends that were still in write buffers.
    pub(crate) may_buffer: bool,
    /// Logs that were deliberately removed, while the inventory or the journal may still name them.
    pub(crate) released: BTreeSet<String>,
    /// Logs that have lost their tail, until they have recorded that themselves.
    pub(crate) lost: BTreeMap<String, ExpectedLog>,
}

impl DirectoryState {
    pub(crate) fn decode(bytes: &[u8]) -> Result<Self, Damage> {
        serde_json::from_slice(bytes).map_err(|_| Damage::Format)
    }
}

#[derive(Debug, Default)]
pub(crate) struct StateFile {
    /// Never held over I/O.
    state: Mutex<DirectoryState>,
    writing: Mutex<()>,
}

impl Disk {
    /// Reads the state while the directory opens. Returns whether it has one.
    pub(crate) fn read_state(&self) -> Result<bool, LogError> {
        let Some(bytes) = self.read_root(STATE)? else { return Ok(false) };
        let state = DirectoryState::decode(&bytes);
        *self.state() = state.map_err(|damage| self.corrupt(STATE, 0, damage))?;
        Ok(true)
    }

    /// The state in memory. A change can become durable at any time after the guard is dropped.
    pub(crate) fn state(&self) -> MutexGuard<'_, DirectoryState> {
        self.state_file.state.lock()
    }

    /// Makes all earlier changes durable. Concurrent callers share a write.
    pub(crate) fn write_state(&self) -> Result<(), LogError> {
        // The state is encoded under this lock, so an older version never overwrites a newer one.
        // `write_root` skips the write if an earlier caller has already stored these changes.
        let _writing = self.state_file.writing.lock();
        let bytes = serde_json::to_vec(&*self.state()).expect("all keys are strings");
        self.write_root(STATE, bytes)
    }

    pub(crate) fn update_state(
        &self,
        change: impl FnOnce(&mut DirectoryState),
    ) -> Result<(), LogError> {
        change(&mut self.state());
        self.write_state()
    }
}
