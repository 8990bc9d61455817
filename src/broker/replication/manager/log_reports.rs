//! Tracks what this node has to report to the controller: the logs of its leaderless partitions, and
//! the replicas that resign for a repair or because of their disks.

use std::{collections::BTreeSet, sync::Arc};

use ottla_core::base::{LeaderEpoch, Offset, TopicPartition};
use ottla_log::Log;
use ottla_metadata::{LogReport, ReportedEpoch, ResignationCause};
use parking_lot::Mutex;
use tokio::sync::Notify;

use crate::{Partition, Partitions};

/// The epochs in a report. Logs that acknowledged the same records differ only in their last few.
const REPORTED_EPOCHS: usize = 16;

/// The replicas with something to report.
#[derive(Debug, Default)]
pub(crate) struct Pending {
    leaderless: Mutex<BTreeSet<TopicPartition>>,
    resigning: Mutex<BTreeSet<(ResignationCause, TopicPartition)>>,
    added: Notify,
}

impl Pending {
    pub(crate) fn set_leaderless(&self, id: TopicPartition, is_leaderless: bool) {
        self.set(&self.leaderless, id, is_leaderless);
    }

    fn set<T: Ord>(&self, set: &Mutex<BTreeSet<T>>, entry: T, is_member: bool) {
        if is_member {
            set.lock().insert(entry);
            self.added.notify_one();
        } else {
            set.lock().remove(&entry);
        }
    }
}

impl Partitions {
    /// While a replica is being repaired, it resigns and does not try to rejoin the ISR.
    pub fn set_repairing(&self, id: TopicPartition, is_repairing: bool) {
        if self.lookup(id).is_some_and(|partition| partition.set_repairing(is_repairing)) {
            self.reports.set(&self.reports.resigning, (ResignationCause::Repair, id), is_repairing);
        }
    }

    /// Resigns a replica for its disk, in any role and epoch. It can rejoin the ISR as a follower.
    pub fn resign(&self, id: TopicPartition) {
        self.reports.set(&self.reports.resigning, (ResignationCause::Disk, id), true);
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

    /// The resignations without epochs that the controller has not decided yet.
    pub fn resigning(&self) -> Vec<(ResignationCause, TopicPartition)> {
        self.reports.resigning.lock().iter().copied().collect()
    }

    /// Each repair resigns once, so that two damaged replicas do not pass the leadership back and forth.
    pub fn handle_resigned(&self, decided: &[(ResignationCause, TopicPartition)]) {
        for resignation in decided {
            self.reports.set(&self.reports.resigning, *resignation, false);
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
