//! The logs that a directory should hold, so that a lost log differs from a deleted one.
//!
//! Each checkpoint lists the logs in a root file, so creating a log costs no sync. A younger log is
//! known only through its journal entries.
//!
//! Invariants:
//! - A log is listed only after its directory is durable.
//! - A log is durably *released* before it is deliberately removed.
//! - A loss is recorded in the directory's state before its evidence is removed, and stays there
//!   until the log has recorded its lost tail.

use std::{collections::BTreeMap, sync::Arc};

use ottla_core::base::{Offset, TopicId, TopicPartition};
use parking_lot::{Mutex, RwLock};
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use super::{
    Found, LogDirectory, Logs, is_log_name, log_name, moves::MovedLogs, relocation::Expected,
    root_files::INVENTORY, space::unless_no_space,
};
use crate::{
    LostTail,
    error::{Damage, LogError},
    fs::disk::Disk,
    partition::Log,
};

/// What is known of a log from outside its own directory.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub(crate) struct ExpectedLog {
    topic_id: u128,
    /// It was flushed at least up to this offset.
    reached: i64,
}

impl ExpectedLog {
    pub(crate) const fn new(topic_id: TopicId, reached: Offset) -> Self {
        Self { topic_id: topic_id.0.as_u128(), reached: reached.0 }
    }

    const fn topic_id(self) -> TopicId {
        TopicId(Uuid::from_u128(self.topic_id))
    }
}

/// The topic IDs by log name.
pub(super) type Listed = BTreeMap<String, u128>;

/// See the module.
#[derive(Debug)]
pub struct Inventory {
    disk: Arc<Disk>,
    /// As last written. Held over the write.
    listed: Mutex<Listed>,
    /// The expected logs that were neither opened nor released yet. Never held over I/O.
    unopened: Mutex<BTreeMap<String, ExpectedLog>>,
    /// Shared from the release of logs until they are removed.
    releasing: RwLock<()>,
}

impl Inventory {
    pub(super) fn new(disk: &Arc<Disk>) -> Self {
        Self {
            disk: Arc::clone(disk),
            listed: Mutex::default(),
            unopened: Mutex::default(),
            releasing: RwLock::default(),
        }
    }

    /// Reads the inventory while the directory opens.
    pub(super) fn read(&self, found: &Found) -> Result<Listed, LogError> {
        let Some(bytes) = self.disk.read_root(INVENTORY)? else {
            return Ok(self.missing_with_recovery_point(found));
        };
        let listed: Listed = serde_json::from_slice(&bytes)
            .map_err(|_| self.disk.corrupt(INVENTORY, 0, Damage::Format))?;
        self.listed.lock().clone_from(&listed);
        Ok(listed)
    }

    /// The logs that the inventory, the state or the journal names, unless the node has removed them.
    pub(super) fn expected_logs(
        &self,
        moved: &MovedLogs,
        listed: &Listed,
        journaled: &Expected,
    ) -> Expected {
        let (moved, state) = (moved.read(), self.disk.state());
        let lost = state.lost.iter().map(|(name, log)| (name, log.topic_id()));
        let listed = listed.iter().map(|(name, id)| (name, TopicId(Uuid::from_u128(*id))));
        let mut expected = Expected::new();
        for (name, id) in lost.chain(listed).chain(journaled.iter().map(|(name, id)| (name, *id))) {
            let is_removed = state.released.contains(name) || moved.contains_key(name);
            if !is_removed && is_log_name(name) && !name.contains('/') {
                expected.insert(name.clone(), id);
            }
        }
        expected
    }

    /// Starts to track which logs are opened. Runs after the journal's replay.
    pub(super) fn expect_logs(&self, listed: Listed, found: &Found) {
        let mut unopened = self.disk.state().lost.clone();
        for (name, topic_id) in listed {
            let reached = found.recovery_points.get(&name).copied().unwrap_or_default().0;
            if !self.disk.state().released.contains(&name) {
                unopened.entry(name).or_insert(ExpectedLog { topic_id, reached });
            }
        }
        *self.unopened.lock() = unopened;
    }

    /// Durably gives the log `name` a lost tail of unknown length when it is opened.
    pub fn suspect_lost_tail(&self, name: &str, topic_id: TopicId) -> Result<(), LogError> {
        let lost = ExpectedLog::new(topic_id, Offset::ZERO);
        self.disk.update_state(|state| _ = state.lost.entry(name.to_owned()).or_insert(lost))
    }

    /// Stands in for a lost inventory. The topic IDs are unknown.
    fn missing_with_recovery_point(&self, found: &Found) -> Listed {
        // Before the conversion, deletions were not recorded.
        if !self.disk.state().has_all_copies {
            return BTreeMap::new();
        }
        let missing = found.recovery_points.iter().filter(|&(name, point)| {
            *point > Offset::ZERO
                && found.names.binary_search(name).is_err()
                && !found.futures.contains_key(name)
        });
        missing.map(|(name, _)| (name.clone(), TopicId::NONE.0.as_u128())).collect()
    }

    /// Lists the current logs, and forgets the releases that this makes unnecessary.
    pub(crate) fn write(&self, logs: &Logs) -> Result<(), LogError> {
        let mut listed = self.listed.lock();
        // Taken before the logs are listed. A release in progress must not be forgotten, because
        // its log may still be open.
        let no_release = self.releasing.try_write();
        let unopened = self.unopened_logs().into_iter();
        let open: Vec<_> = logs.read().values().cloned().collect();
        let open = open.into_iter().map(|log| (log.name().to_owned(), log.topic_id()));
        let now: BTreeMap<_, _> =
            unopened.chain(open).map(|(name, id)| (name, id.0.as_u128())).collect();
        if *listed != now {
            // A listed log whose directory a crash has removed would count as lost.
            self.disk.sync_names()?;
            let bytes = serde_json::to_vec(&now).expect("all keys are strings");
            self.disk.write_root(INVENTORY, bytes)?;
            listed.clone_from(&now);
        }
        if no_release.is_some() {
            let mut released = self.disk.state().released.clone();
            // The new list omits the released logs, so only journal entries can still name them.
            released.retain(|name| !now.contains_key(name) && self.disk.has_journaled(name));
            self.disk.update_state(|state| state.released = released)?;
        }
        Ok(())
    }

    /// The logs that this directory should hold, but that are not open. Does no I/O.
    pub fn unopened_logs(&self) -> Vec<(String, TopicId)> {
        let unopened = self.unopened.lock();
        unopened.iter().map(|(name, log)| (name.clone(), log.topic_id())).collect()
    }

    /// Logs the missing logs that a start has neither released nor re-created in this directory.
    pub(crate) fn report_missing(&self, found: &Found) {
        for (name, _) in self.unopened_logs() {
            if found.names.binary_search(&name).is_err() {
                tracing::error!(
                    log = name,
                    directory = self.disk.location(),
                    "a log is missing from its directory and was not re-created there; its \
                     records are lost unless another replica or an offline directory has them"
                );
            }
        }
    }

    /// Whether this directory should have the log, but has not opened it.
    pub fn misses(&self, topic: &str, id: TopicPartition) -> bool {
        self.expects(&log_name(topic, id.partition), id.topic)
    }

    fn expects(&self, name: &str, topic_id: TopicId) -> bool {
        self.expected_topic(name).is_some_and(|id| [topic_id, TopicId::NONE].contains(&id))
    }

    /// The topic ID that the log `name` should have, until it is opened.
    pub(crate) fn expected_topic(&self, name: &str) -> Option<TopicId> {
        self.unopened.lock().get(name).map(|log| log.topic_id())
    }

    /// Durably records that these logs are not expected any more. The caller keeps the result until
    /// they are closed.
    pub fn release(&self, names: Vec<String>) -> Result<impl Drop, LogError> {
        let releasing = self.releasing.read();
        for name in names {
            self.unopened.lock().remove(&name);
            let mut state = self.disk.state();
            state.lost.remove(&name);
            state.released.insert(name);
        }
        // A deletion must work on a full disk, and the next write of the state includes this. A crash
        // before that makes a start report the logs as missing if they are replicas again.
        unless_no_space(self.disk.write_state())?;
        Ok(releasing)
    }

    /// Ends the release of an earlier log called `name`, which would hide the loss of the new one.
    /// Its journal entries must be cancelled. During a concurrent release, this is left to the next
    /// checkpoint.
    pub(crate) fn end_release(&self, name: &str, logs: &Logs) -> Result<(), LogError> {
        if !self.disk.state().released.contains(name) {
            return Ok(());
        }
        let listed = self.listed.lock();
        if listed.contains_key(name) {
            drop(listed);
            return self.write(logs);
        }
        let Some(_no_release) = self.releasing.try_write() else { return Ok(()) };
        // One write covers all logs of a re-created topic that have no journal entries.
        let mut released = self.disk.state().released.clone();
        released.retain(|other| listed.contains_key(other) || self.disk.has_journaled(other));
        self.disk.update_state(|state| state.released = released)
    }

    /// Before the log `name` is created, durably records its loss if it should exist already.
    pub(crate) fn record_if_lost(
        &self,
        name: &str,
        topic_id: TopicId,
        found: &Found,
    ) -> Result<(), LogError> {
        if !self.expects(name, topic_id) {
            return Ok(());
        }
        tracing::error!(
            log = name,
            directory = self.disk.location(),
            "a log is missing; re-creating it as an incomplete replica"
        );
        let _turn = self.listed.lock();
        if self.disk.state().lost.contains_key(name) {
            return self.disk.check();
        }
        // One write covers all missing logs.
        let mut lost = self.unopened.lock().clone();
        lost.retain(|other, _| other == name || found.names.binary_search(other).is_err());
        self.disk.update_state(|state| state.lost.extend(lost))
    }

    /// Passes a recorded loss on to a log that was just loaded or created.
    pub(crate) fn handle_opened(&self, log: &Log) -> Result<(), LogError> {
        self.unopened.lock().remove(log.name());
        let Some(lost) = self.disk.state().lost.get(log.name()).copied() else { return Ok(()) };
        if [log.topic_id(), TopicId::NONE].contains(&lost.topic_id()) {
            log.mark_lost_tail(LostTail::new(
                log.log_end_offset().max(Offset(lost.reached)),
                false,
            ))?;
        }
        self.disk.state().lost.remove(log.name());
        // One write covers all lost logs. After a crash before it, they are marked again.
        let was_last = self.disk.state().lost.is_empty();
        if was_last { self.disk.write_state() } else { Ok(()) }
    }
}

impl LogDirectory {
    /// Whether the directory lists its logs, but had no record of `name` when it was opened.
    pub fn is_unexpected(&self, name: &str) -> bool {
        let has_inventory = self.disk.state().has_all_copies;
        has_inventory
            && self.inventory.expected_topic(name).is_none()
            && !self.found.recovery_points.contains_key(name)
    }
}
