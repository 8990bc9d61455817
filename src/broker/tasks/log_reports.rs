//! Sends the controller the logs of leaderless partitions, until it elects a leader, the
//! resignations of damaged or full replicas, and the followers' requests to lead.

use std::{sync::Arc, time::Duration};

use ottla_cluster::{Controllers, LogReportDelay};
use ottla_controller::{LogReportsRequest, Request, Response};
use ottla_core::base::{LeaderEpoch, NodeId, TopicPartition};
use ottla_metadata::{LogReports, Takeover};
use ottla_replication::{Partitions, ResignationCause};
use tokio::time::{self, Instant};
use tracing::debug;

/// The partitions in one request, which is then at most about 400 KiB.
const REQUEST_MAX: usize = 1_000;
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
/// The pause before reports are repeated, for each request that they take.
const REPEAT: Duration = Duration::from_millis(250);
const REPEAT_MAX: Duration = Duration::from_secs(2);

pub struct LogReporter {
    pub node: NodeId,
    pub partitions: Arc<Partitions>,
    pub controllers: Controllers,
    pub delay: Arc<LogReportDelay>,
}

impl LogReporter {
    /// Runs until it is aborted.
    pub async fn run(self) {
        loop {
            let resigning =
                ResignationCause::ALL.map(|cause| self.partitions.resigning(cause).len());
            let pending = self.partitions.leaderless().len() + resigning.iter().sum::<usize>();
            let requests = u32::try_from(pending.div_ceil(REQUEST_MAX)).unwrap_or(u32::MAX);
            tokio::select! {
                () = self.partitions.wait_for_reports() => {}
                () = time::sleep((REPEAT * requests).min(REPEAT_MAX)), if pending > 0 => {}
            }
            self.report().await;
        }
    }

    /// Reports everything once. Returns a metadata index that includes the resulting elections, or
    /// `None` if a request failed.
    pub async fn report(&self) -> Option<u64> {
        if self.delay.is_active() {
            return None;
        }
        for cause in ResignationCause::ALL {
            let keeps_majority = cause == ResignationCause::Disk;
            for ids in self.partitions.resigning(cause).chunks(REQUEST_MAX) {
                let resignations = ids.iter().copied().map(Into::into).collect();
                self.send(LogReports { resignations, keeps_majority, ..LogReports::default() })
                    .await?;
                self.partitions.handle_resigned(cause, ids);
            }
        }
        let mut index = 0;
        for partitions in self.partitions.leaderless().chunks(REQUEST_MAX) {
            let logs: Vec<_> = partitions.iter().filter_map(|one| one.log_report()).collect();
            if !logs.is_empty() {
                index = self.send(LogReports { logs, ..LogReports::default() }).await?;
            }
        }
        Some(index)
    }

    /// Requests the leadership of a partition once. Returns whether the controller has responded.
    pub(crate) async fn take_over(&self, id: TopicPartition, leader_epoch: LeaderEpoch) -> bool {
        let takeovers = vec![Takeover { partition: id.into(), leader_epoch: leader_epoch.0 }];
        self.send(LogReports { takeovers, ..LogReports::default() }).await.is_some()
    }

    async fn send(&self, reports: LogReports) -> Option<u64> {
        let (node, epoch) = (self.node, self.partitions.broker_epoch()?);
        let request = Request::LogReports(LogReportsRequest { node, epoch, reports });
        let deadline = Instant::now() + REQUEST_TIMEOUT;
        match self.controllers.request(request, None, deadline).await {
            Ok((Response::LogReports(Ok(())), index)) => Some(index),
            outcome => {
                // The heartbeats fail for the same reason, and warn about it.
                debug!(?outcome, "cannot report logs to the controller; retrying");
                None
            }
        }
    }
}
