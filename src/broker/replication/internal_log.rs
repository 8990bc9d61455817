//! A partition of an internal topic, as a coordinator keeps its records in it.

use std::{ops::Range, sync::Arc};

use bytes::Bytes;
use ottla_coordinators::coordinator::{self, BoxFuture, ReadError, ShardLog};
use ottla_core::base::{LeaderEpoch, Offset};
use ottla_log::{LogError, Origin};

use super::{Acks, AppendError, Carrier, FetchError, FetchWait, Isolation, Partition, Source};

/// How large one change of a coordinator may be, unless `max.message.bytes` allows more. A classic
/// group is a single record with the subscriptions of all members.
// Differs from Kafka, in which a group cannot outgrow `max.message.bytes`.
const CHANGE_MAX_BYTES: usize = 16 << 20;

/// One leadership of this node over a partition of an internal topic.
#[derive(Debug)]
pub struct InternalLog {
    partition: Arc<Partition>,
    leader_epoch: LeaderEpoch,
}

impl InternalLog {
    /// The leadership of `partition` in `leader_epoch`.
    #[must_use]
    pub const fn new(partition: Arc<Partition>, leader_epoch: LeaderEpoch) -> Self {
        Self { partition, leader_epoch }
    }

    fn check(&self) -> Result<(), ReadError> {
        if self.partition.state().leader_epoch() == Some(self.leader_epoch) {
            Ok(())
        } else {
            Err(ReadError::NotLeader)
        }
    }

    async fn read_once(&self, from: Offset, max_bytes: usize) -> Result<Option<Bytes>, ReadError> {
        self.check()?;
        let max_bytes = u32::try_from(max_bytes).unwrap_or(u32::MAX);
        let partition = Arc::clone(&self.partition);
        let read = move || {
            let fetched =
                partition.fetch(from, max_bytes, true, Isolation::ReadUncommitted, Source::Leader);
            let fetched = fetched.map_err(|error| match error {
                FetchError::Log(_) => ReadError::Storage,
                _ => ReadError::NotLeader,
            })?;
            let Some(slice) = fetched.records else {
                let end = partition.log().log_end_offset();
                // Compaction may have removed all that was left to read.
                return Ok((fetched.high_watermark >= end).then(Bytes::new));
            };
            let mut bytes = vec![0; slice.len_bytes as usize];
            slice.read_at(0, &mut bytes).map_err(|_| ReadError::Storage)?;
            Ok(Some(Bytes::from(bytes)))
        };
        self.partition.io().reader.run(read).await.unwrap_or(Err(ReadError::Storage))
    }
}

impl ShardLog for InternalLog {
    fn max_batch_bytes(&self) -> usize {
        let config = self.partition.state().config();
        usize::try_from(config.max_message_bytes.min(config.segment_bytes)).unwrap_or(0)
    }

    fn max_change_bytes(&self) -> usize {
        let segment_bytes =
            usize::try_from(self.partition.state().config().segment_bytes).unwrap_or(0);
        self.max_batch_bytes().max(CHANGE_MAX_BYTES.min(segment_bytes))
    }

    fn append(&self, batch: Bytes) -> BoxFuture<'_, Result<(), coordinator::AppendError>> {
        self.append_all(vec![batch])
    }

    fn append_all(
        &self,
        batches: Vec<Bytes>,
    ) -> BoxFuture<'_, Result<(), coordinator::AppendError>> {
        Box::pin(async move {
            self.check().map_err(|_| coordinator::AppendError::NotLeader)?;
            let limit = self.max_change_bytes();
            if batches.iter().any(|batch| batch.len() > limit) {
                return Err(coordinator::AppendError::TooLarge);
            }
            let carrier = Carrier { bytes: batches.iter().map(Bytes::len).sum(), memory: None };
            let epoch = self.leader_epoch;
            let acks = Acks::All;
            let origin = Origin::Coordinator;
            let outcome = self.partition.append_in(epoch, batches, carrier, acks, origin);
            match outcome.await {
                Ok(Ok(_)) => Ok(()),
                Ok(Err(AppendError::NotEnoughReplicas)) => {
                    Err(coordinator::AppendError::NotEnoughReplicas)
                }
                // Nothing was written, and clients retry.
                Ok(Err(AppendError::Log(error))) if super::space::lacks_space(&error) => {
                    Err(coordinator::AppendError::NotEnoughReplicas)
                }
                Ok(Err(AppendError::Log(error))) => Err(shard_error(&error)),
                // This includes `NotLeader`: the batches may be in the log, and may commit under
                // the next leader.
                Ok(Err(_)) | Err(_) => Err(coordinator::AppendError::OutcomeUnknown),
            }
        })
    }

    fn extent(&self) -> BoxFuture<'_, Result<Range<Offset>, ReadError>> {
        Box::pin(async move {
            // The coordinator can learn of its leadership before the partition has started that
            // role.
            self.partition.role_taken_up().await;
            self.check()?;
            let log = self.partition.log();
            Ok(log.log_start_offset()..log.log_end_offset())
        })
    }

    fn read(&self, from: Offset, max_bytes: usize) -> BoxFuture<'_, Result<Bytes, ReadError>> {
        Box::pin(async move {
            let wait = FetchWait::missing(1);
            // Registered before the first read, so that a commit between a read and the wait is not
            // missed.
            let _guard = self.partition.wait(Arc::clone(&wait));
            loop {
                if let Some(bytes) = self.read_once(from, max_bytes).await? {
                    return Ok(bytes);
                }
                wait.ready().await;
                wait.reset(1);
            }
        })
    }

    fn is_cut_off(&self) -> bool {
        self.partition.is_cut_off()
    }
}

const fn shard_error(error: &ottla_log::AppendError) -> coordinator::AppendError {
    match *error {
        ottla_log::AppendError::LargerThanSegment { .. } => coordinator::AppendError::TooLarge,
        ottla_log::AppendError::InvalidProducerEpoch { producer_id, found, .. } => {
            coordinator::AppendError::ProducerFenced { producer_id, epoch: found }
        }
        ottla_log::AppendError::TransactionCoordinatorFenced { producer_id, found, .. } => {
            coordinator::AppendError::CoordinatorFenced { producer_id, coordinator_epoch: found }
        }
        _ => coordinator::AppendError::Storage,
    }
}

impl From<LogError> for AppendError {
    fn from(error: LogError) -> Self {
        Self::Log(error.into())
    }
}
