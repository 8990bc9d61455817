//! The incarnations that have used a log directory, and whether the last one shut down cleanly.
//!
//! Invariant: an incarnation is durably recorded before it registers. A directory that lacks the
//! registered incarnation is therefore an older copy.

use std::sync::atomic::Ordering;

use ottla_core::base::BrokerEpoch;
use tracing::{info, warn};
use uuid::Uuid;

use super::{
    LogDirectory,
    checkpoint::{CLEAN_SHUTDOWN, decode_clean_shutdown},
};
use crate::{error::LogError, fs::disk::Disk};

/// An incarnation is needed until a later start has seen its registration, which is normally the next.
const INCARNATIONS_MAX: usize = 32;

/// The broker epoch of the last shutdown, if the marker and the directory's state agree that it was
/// clean. The old layout has only the marker.
pub(crate) fn read_clean_shutdown(
    disk: &Disk,
    has_marker: bool,
) -> Result<Option<BrokerEpoch>, LogError> {
    let marker = disk.read_if_readable(CLEAN_SHUTDOWN)?;
    let marker = marker.as_deref().and_then(decode_clean_shutdown);
    if disk.has_old_layout() {
        disk.state().clean_epoch = marker.map(|epoch| epoch.0);
    }
    let recorded = disk.state().clean_epoch;
    // Both stay until a log is opened, so an aborted start changes nothing.
    *disk.marked_clean.lock() = has_marker || recorded.is_some();
    let epoch = marker.filter(|epoch| recorded == Some(epoch.0));
    if has_marker && epoch.is_none() {
        warn!(
            file = disk.absolute(CLEAN_SHUTDOWN),
            "cannot confirm the clean shutdown marker; recovering the logs as after a crash"
        );
    }
    Ok(epoch)
}

impl LogDirectory {
    /// Compares the directory with the broker's registration, which must name it, before any log is
    /// loaded. Returns whether the directory is an older copy. Does no I/O.
    pub fn detect_rollback(&self, epoch: BrokerEpoch, incarnation: Uuid) -> bool {
        let state = self.disk.state();
        let is_rolled_back = !state.incarnations.is_empty()
            && state.registered_epoch < Some(epoch.0)
            && !state.incarnations.contains(&incarnation.as_u128());
        // The old layout has only the marker, which may be all that is outdated.
        let has_old_marker = state.clean_epoch.is_some_and(|clean| (0..epoch.0).contains(&clean));
        self.found.is_outdated.store(is_rolled_back || has_old_marker, Ordering::Release);
        if self.disk.has_old_layout() {
            info!(
                directory = self.location(),
                "converting a log directory of an earlier release. It has no record of earlier \
                 starts, so the node cannot detect a restored backup"
            );
        } else if state.incarnations.is_empty() {
            warn!(
                directory = self.location(),
                "cannot confirm that a log directory is current. That is harmless if its first \
                 start after an upgrade was interrupted; if a backup was restored, partitions \
                 without another replica lack their newer records"
            );
        }
        is_rolled_back
    }

    /// Durably makes [`Self::detect_rollback`] report this directory, unless a clean shutdown dates it.
    pub fn suspect_rollback(&self) -> Result<(), LogError> {
        if self.was_clean() || self.disk.has_old_layout() {
            return Ok(());
        }
        // The list must not be empty, and must not contain the registered incarnation.
        self.disk.update_state(|state| state.incarnations = vec![Uuid::max().as_u128()])
    }

    /// Whether [`Self::detect_rollback`] has found outdated files. Does no I/O.
    pub fn is_outdated(&self) -> bool {
        self.found.is_outdated.load(Ordering::Acquire)
    }

    /// Whether this directory was used under a later registration than `epoch`. Does no I/O.
    pub fn is_newer_than(&self, epoch: BrokerEpoch) -> bool {
        self.clean_broker_epoch() > Some(epoch)
            || self.disk.state().registered_epoch > Some(epoch.0)
    }

    /// Durably records an incarnation that is about to register, after the logs are loaded.
    /// `registered` is the epoch of the broker's previous registration.
    pub fn record_incarnation(
        &self,
        incarnation: Uuid,
        registered: Option<BrokerEpoch>,
    ) -> Result<(), LogError> {
        {
            let mut state = self.disk.state();
            state.registered_epoch = registered.map(|epoch| epoch.0);
            state.incarnations.push(incarnation.as_u128());
            let excess = state.incarnations.len().saturating_sub(INCARNATIONS_MAX);
            state.incarnations.drain(..excess);
        }
        self.inventory.report_missing(&self.found);
        // This also writes the state, which makes the incarnation durable.
        self.finish_conversion()?;
        self.inventory.write(&self.logs)
    }
}
