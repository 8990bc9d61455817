//! Sends the controller the logs of leaderless partitions, until it elects a leader, the
//! resignations that have no epochs, and the followers' requests to lead.

use std::{sync::Arc, time::Duration};

use ottla_cluster::{Controllers, LogReportDelay};
use ottla_controller::{LogReportsRequest, Request, Response};
use ottla_core::base::{LeaderEpoch, NodeId, TopicPartition};
use ottla_metadata::{LogReports, ResignRequest, Resignation, ResignationCause, Takeover};
use ottla_replication::Partitions;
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
            let pending = self.partitions.leaderless().len() + self.partitions.resigning().len();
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
        for resigning in self.partitions.resigning().chunks(REQUEST_MAX) {
            self.resign(resigning).await?;
            self.partitions.handle_resigned(resigning);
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

    /// Returns `None` unless the controller has decided them. A rejection is final: the replica has
    /// left the ISR already, or no other member could lead.
    async fn resign(&self, resigning: &[(ResignationCause, TopicPartition)]) -> Option<()> {
        let resignations =
            resigning.iter().map(|(cause, id)| Resignation::of_replica(*id, *cause)).collect();
        let request = ResignRequest::new(self.node, self.partitions.broker_epoch()?, resignations);
        match self.controllers.resign(request, Instant::now() + REQUEST_TIMEOUT).await {
            Ok(response) if response.error_code == 0 => Some(()),
            outcome => {
                debug!(?outcome, "cannot send resignations to the controller; retrying");
                None
            }
        }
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
