//! The monotonic deadline of each open transaction.
//!
//! The wall clock is needed only for a transaction that an earlier coordinator started. If it is
//! distrusted then, as for a moment after every start of a voter, the timeout restarts in full and is
//! corrected once trust returns.
//!
//! Invariant: a deadline never moves later. It lasts until the transaction's markers are written,
//! because the log can reject the decision.

use std::{collections::BTreeMap, mem, time::Duration};

use super::{Entry, Id};
use crate::coordinator::Now;

#[derive(Debug, Default)]
pub(super) struct Timeouts {
    deadlines: BTreeMap<Id, Duration>,
    /// The wall time at which each inherited transaction times out, until it is applied.
    inherited_ms: BTreeMap<Id, i64>,
}

impl Timeouts {
    /// Starts the full timeout of the entry's transaction.
    pub(super) fn start(&mut self, id: &Id, entry: &Entry, now: Now) {
        self.deadlines.insert(id.clone(), after(entry.timeout_ms.into(), now));
    }

    /// Like [`start`](Self::start), for a transaction that an earlier coordinator started.
    pub(super) fn inherit(&mut self, id: &Id, entry: &Entry, now: Now) {
        self.start(id, entry, now);
        self.inherited_ms
            .insert(id.clone(), entry.started_ms.saturating_add(entry.timeout_ms.into()));
    }

    pub(super) fn remove(&mut self, id: &Id) {
        self.deadlines.remove(id);
        self.inherited_ms.remove(id);
    }

    pub(super) fn deadline(&self, id: &Id) -> Option<Duration> {
        self.deadlines.get(id).copied()
    }

    pub(super) fn needs_wall_clock(&self) -> bool {
        !self.inherited_ms.is_empty()
    }

    /// Deducts the time that the inherited transactions have already used, and returns their ids.
    /// The wall time of `now` must be trusted.
    pub(super) fn apply_wall_clock(&mut self, now: Now) -> Vec<Id> {
        for (id, at_ms) in &self.inherited_ms {
            if let Some(deadline) = self.deadlines.get_mut(id) {
                // Another node's clock set the start, so it may appear to be in the future.
                *deadline = after(at_ms.saturating_sub(now.wall_ms), now).min(*deadline);
            }
        }
        mem::take(&mut self.inherited_ms).into_keys().collect()
    }
}

fn after(ms: i64, now: Now) -> Duration {
    now.monotonic + Duration::from_millis(u64::try_from(ms).unwrap_or(0))
}
