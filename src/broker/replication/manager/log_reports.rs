//! Tracks what this node has to report to the controller: the logs of its leaderless partitions, and
//! the replicas that resign for a repair or because of their disks.

use std::{collections::BTreeSet, sync::Arc};

use ottla_core::base::{LeaderEpoch, Offset, TopicPartition};
use ottla_log::Log;
use ottla_metadata::{LogReport, ReportedEpoch};
use parking_lot::Mutex;
use tokio::sync::Notify;

use crate::{Partition, Partitions};

/// The epochs in a report. Logs that acknowledged the same records differ only in their last few.
const REPORTED_EPOCHS: usize = 16;

/// The replicas with something to report.
#[derive(Debug, Default)]
pub(crate) struct Pending {
    leaderless: Mutex<BTreeSet<TopicPartition>>,
    repairing: Mutex<BTreeSet<TopicPartition>>,
    on_faulty_disks: Mutex<BTreeSet<TopicPartition>>,
    added: Notify,
}

/// Why a replica resigns.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ResignationCause {
    Repair,
    /// Its disk is full or hangs.
    Disk,
}

impl ResignationCause {
    pub const ALL: [Self; 2] = [Self::Repair, Self::Disk];
}

impl Pending {
    const fn resigning(&self, cause: ResignationCause) -> &Mutex<BTreeSet<TopicPartition>> {
        match cause {
            ResignationCause::Repair => &self.repairing,
            ResignationCause::Disk => &self.on_faulty_disks,
        }
    }

    pub(crate) fn set_leaderless(&self, id: TopicPartition, is_leaderless: bool) {
        self.set(&self.leaderless, id, is_leaderless);
    }

    fn set(&self, set: &Mutex<BTreeSet<TopicPartition>>, id: TopicPartition, is_member: bool) {
        if is_member {
            set.lock().insert(id);
            self.added.notify_one();
        } else {
            set.lock().remove(&id);
        }
    }
}

impl Partitions {
    /// While a replica is being repaired, it resigns and does not try to rejoin the ISR.
    pub fn set_repairing(&self, id: TopicPartition, is_repairing: bool) {
        if self.lookup(id).is_some_and(|partition| partition.set_repairing(is_repairing)) {
            self.reports.set(&self.reports.repairing, id, is_repairing);
        }
    }

    /// Requests that another replica leads. This one can rejoin the ISR as a follower.
    pub fn resign(&self, id: TopicPartition) {
        self.reports.set(&self.reports.on_faulty_disks, id, true);
    }

    pub fn is_repairing(&self, id: TopicPartition) -> bool {
        self.lookup(id).is_some_and(|partition| partition.state().is_repairing())
    }

    /// Whether any log is known to have lost records from its end.
    pub fn has_lost_tail(&self) -> bool {
        self.all().iter().any(|partition| partition.log().lost_tail().is_some())
    }

    /// Waits until there may be something new to report. For one caller.
    pub async fn wait_for_reports(&self) {
        self.reports.added.notified().await;
    }

    pub fn leaderless(&self) -> Vec<Arc<Partition>> {
        let mut leaderless = self.reports.leaderless.lock();
        leaderless.retain(|id| self.online.contains(*id));
        leaderless.iter().filter_map(|id| self.lookup(*id)).collect()
    }

    pub fn resigning(&self, cause: ResignationCause) -> Vec<TopicPartition> {
        self.reports.resigning(cause).lock().iter().copied().collect()
    }

    /// Each repair resigns once, so that two damaged replicas do not pass the leadership back and forth.
    pub fn handle_resigned(&self, cause: ResignationCause, ids: &[TopicPartition]) {
        for id in ids {
            self.reports.set(self.reports.resigning(cause), *id, false);
        }
    }
}

/// Describes the log of a partition that is leaderless in `leader_epoch`.
#[must_use]
pub fn log_report(
    id: TopicPartition,
    leader_epoch: LeaderEpoch,
    log: &Log,
    high_watermark: Offset,
    flushes: bool,
) -> LogReport {
    let start = log.log_start_offset();
    let end = log.log_end_offset();
    let lost_tail = log.lost_tail();
    let mut epochs = log.epochs().all();
    // An epoch without records must not raise this log's rank in the election.
    epochs.retain(|one| one.start_offset < end);
    let newest = epochs[epochs.len().saturating_sub(REPORTED_EPOCHS)..].iter();
    let damaged_below =
        log.segments().damaged_ranges().iter().map(|range| range.offsets.end.0).max();
    LogReport {
        partition: id.into(),
        leader_epoch: leader_epoch.0,
        log_start_offset: start.0,
        log_end_offset: end.0,
        high_watermark: high_watermark.min(end).0,
        epochs: newest
            .map(|one| ReportedEpoch { epoch: one.epoch.0, start_offset: one.start_offset.0 })
            .collect(),
        flushes,
        damaged_below: damaged_below.unwrap_or(0),
        has_lost_tail: lost_tail.is_some(),
        former_end_offset: lost_tail.filter(|lost| lost.is_exact).map(|lost| lost.reached.0),
    }
}
