//! Serves the calls to this node's replicas, whatever their role.

use std::{ops::Range, sync::Arc};

use futures::FutureExt as _;
use ottla_cluster::{
    REPLICA_STATES_MAX, ReplicaRequest, ReplicaResponse, ReplicaState, WantedRange,
};
use ottla_core::base::{BlockingStopped, Offset, TopicPartition};
use ottla_log::{LogError, RepairSource};
use ottla_replication::{
    Partition,
    repair::{Offer, shared_end},
};
use tokio::sync::oneshot;

use super::{Accept, Shared, round::RepairError};

/// The most bytes in a response, unless its first batch is larger.
const CHUNK_BYTES: u32 = 1 << 20;

#[derive(Debug, thiserror::Error)]
enum Rejection {
    #[error("it is shutting down")]
    Stopping,
    #[error("it is accepting a loss; retry when that has finished")]
    Accepting,
    #[error("its replica no longer has the range")]
    Changed,
    #[error(transparent)]
    Log(#[from] LogError),
    #[error(transparent)]
    Repair(#[from] RepairError),
}

impl From<BlockingStopped> for Rejection {
    fn from(_: BlockingStopped) -> Self {
        Self::Stopping
    }
}

pub(super) fn register(shared: &Arc<Shared>) {
    // Weak, because the shared state holds the cluster.
    let weak = Arc::downgrade(shared);
    shared.repair.replica_calls.serve(Box::new(move |request| {
        let shared = weak.upgrade();
        let serve = async move { shared.ok_or(Rejection::Stopping)?.serve(request).await };
        let reject = |why: Rejection| ReplicaResponse::Rejected(why.to_string());
        serve.map(move |response| response.unwrap_or_else(reject)).boxed()
    }));
}

impl Shared {
    async fn serve(&self, request: ReplicaRequest) -> Result<ReplicaResponse, Rejection> {
        match request {
            ReplicaRequest::States(ids) => Ok(ReplicaResponse::States(self.states(ids))),
            ReplicaRequest::Offer(wanted) => {
                let Offer { deleted_below, intact } = self.with_replica(wanted, offer).await?;
                Ok(ReplicaResponse::Offer { deleted_below, intact })
            }
            ReplicaRequest::Read(wanted) => self.with_replica(wanted, read).await,
            ReplicaRequest::AcceptLoss(id, confirmed) => self.accept_loss(id, confirmed).await,
            ReplicaRequest::LostObject(id, offsets) => {
                let partition = self.repair.partitions.lookup(id).ok_or(RepairError::NoReplica)?;
                let first = offsets.start.max(partition.log().local_start_offset());
                if first < offsets.end {
                    self.repair.statuses.report_failed_read(id, first);
                }
                Ok(ReplicaResponse::States(Vec::new()))
            }
            ReplicaRequest::Compacted(queries) => {
                let mut offsets = Vec::with_capacity(queries.len());
                for query in queries {
                    offsets.push(self.repair.tombstones.report(query).await);
                }
                Ok(ReplicaResponse::Compacted(offsets))
            }
        }
    }

    fn states(&self, ids: Option<Vec<TopicPartition>>) -> Vec<ReplicaState> {
        let partitions = &self.repair.partitions;
        let has_problem = |partition: &Arc<Partition>| {
            let log = partition.log();
            log.segments().is_damaged()
                || log.lost_tail().is_some()
                || partition.state().conflict().is_some()
        };
        let mut replicas: Vec<_> = match ids {
            Some(ids) => ids.into_iter().filter_map(|id| partitions.lookup(id)).collect(),
            None => partitions.all().into_iter().filter(has_problem).collect(),
        };
        replicas.retain(|partition| !partition.storage().is_offline());
        replicas.sort_by_key(|partition| partition.id());
        let state = |partition: &Arc<Partition>| {
            let (id, log) = (partition.id(), partition.log());
            ReplicaState {
                id,
                log_start_offset: log.log_start_offset(),
                log_end_offset: log.log_end_offset(),
                high_watermark: partition.state().known_high_watermark(),
                last_epoch: log.epochs().at(log.log_end_offset().plus(-1)),
                damaged: log
                    .segments()
                    .damaged_ranges()
                    .into_iter()
                    .map(|it| (it.offsets, it.cause))
                    .collect(),
                is_repairing: partitions.is_repairing(id),
                lost_tail: log.lost_tail().map(|lost| lost.reached),
                conflict: partition.state().conflict(),
            }
        };
        replicas.iter().take(REPLICA_STATES_MAX).map(state).collect()
    }

    async fn accept_loss(
        &self,
        id: TopicPartition,
        confirmed: Vec<Range<Offset>>,
    ) -> Result<ReplicaResponse, Rejection> {
        let (reply, outcome) = oneshot::channel();
        self.accepts.try_send(Accept { id, confirmed, reply }).map_err(|_| Rejection::Accepting)?;
        Ok(ReplicaResponse::Lost(outcome.await.map_err(|_| Rejection::Stopping)??))
    }

    /// Runs `job` on the read threads of the replica's directory.
    async fn with_replica<T: Send + 'static>(
        &self,
        wanted: WantedRange,
        job: fn(&Partition, &RepairSource<'_>, &WantedRange) -> Result<T, Rejection>,
    ) -> Result<T, Rejection> {
        // Two replicas that accept a loss concurrently could salvage different records.
        if self.accepting.lock().contains(&wanted.id) {
            return Err(Rejection::Accepting);
        }
        let partition = self.repair.partitions.lookup(wanted.id).ok_or(RepairError::NoReplica)?;
        let permit = Arc::clone(&self.reads).acquire_owned().await;
        let (surveys, now_ms) = (Arc::clone(&self.surveys), self.repair.clock.wall_ms());
        let pool = partition.io().read.clone();
        let run = move || {
            // The job continues if the caller gives up.
            let _permit = permit;
            job(
                &partition,
                &RepairSource { log: &partition.log(), surveys: &surveys, now_ms },
                &wanted,
            )
        };
        pool.run(run).await?
    }
}

/// Blocks.
fn offer(
    partition: &Partition,
    source: &RepairSource<'_>,
    wanted: &WantedRange,
) -> Result<Offer, Rejection> {
    let (missing, log_start) = (source.missing(&wanted.offsets)?, source.log.log_start_offset());
    let shared_end = shared_end(&partition.history(wanted.offsets.start), &wanted.history);
    Ok(Offer::new(&wanted.offsets, log_start, shared_end, &missing))
}

/// Blocks.
fn read(
    partition: &Partition,
    source: &RepairSource<'_>,
    wanted: &WantedRange,
) -> Result<ReplicaResponse, Rejection> {
    let from = wanted.offsets.start;
    let intact_end =
        || offer(partition, source, wanted)?.intact_from(from).ok_or(Rejection::Changed);
    let (records, next) = source.read(from..intact_end()?, CHUNK_BYTES)?;
    // The log may have been truncated and rewritten during the read.
    if next == from || intact_end()? < next {
        return Err(Rejection::Changed);
    }
    Ok(ReplicaResponse::Batches { records, next })
}
