//! Producer ids: InitProducerId and DescribeProducers.

use std::{collections::BTreeSet, ops::Range, time::Duration};

use kafka_protocol::messages::{
    AllocateProducerIdsRequest, DescribeProducersRequest, DescribeProducersResponse,
    InitProducerIdRequest, InitProducerIdResponse,
    describe_producers_response::{PartitionResponse, ProducerState, TopicResponse},
};
use ottla_coordinators::transaction::{self, Producer};
use ottla_core::{
    base::{PartitionIndex, ProducerId},
    protocol::ResponseError,
    security::{Operation, Resource, ResourceType},
};
use tokio::{
    sync::Mutex,
    time::{Instant, timeout},
};
use uuid::Uuid;

use crate::{
    Context,
    admin::discovery::unknown_topic,
    pipeline::{error::WireError, reject::Reject, request::RequestContext},
    transactions,
};

/// How long a producer waits for the controller, before it is told to ask again.
const ALLOCATE_TIMEOUT_MS: i32 = 5_000;

/// Ids that the controller gave to this node and that no producer has yet (KIP-730).
#[derive(Debug, Default)]
pub(crate) struct ProducerIds(Mutex<Block>);

#[derive(Debug, Default)]
struct Block {
    ids: Range<i64>,
    /// When and why an allocation last failed.
    failure: Option<(Instant, WireError)>,
}

impl ProducerIds {
    /// An id that no producer has had.
    pub(crate) async fn next(&self, context: &Context) -> Result<ProducerId, WireError> {
        // Controller failures are temporary, but the Java client treats most of their codes as fatal.
        let retriable =
            |error| WireError { code: ResponseError::CoordinatorLoadInProgress, ..error };
        self.take(allocate(context)).await.map_err(retriable)
    }

    /// Runs `allocate` if the block is used up. The producers that wait meanwhile share its outcome.
    /// With one deadline for the lock and the call, a long queue would leave no call enough time.
    async fn take(
        &self,
        allocate: impl Future<Output = Result<Range<i64>, WireError>>,
    ) -> Result<ProducerId, WireError> {
        let arrived = Instant::now();
        let wait = Duration::from_millis(ALLOCATE_TIMEOUT_MS.unsigned_abs().into());
        let locked = timeout(wait, self.0.lock()).await;
        let mut block = locked.map_err(|_| ResponseError::RequestTimedOut)?;
        if block.ids.is_empty() {
            if let Some((_, error)) = block.failure.as_ref().filter(|(at, _)| *at > arrived) {
                return Err(error.clone());
            }
            let allocated = allocate.await;
            block.failure = allocated.clone().err().map(|error| (Instant::now(), error));
            block.ids = allocated?;
        }
        block.ids.next().map(ProducerId).ok_or(ResponseError::CoordinatorNotAvailable.into())
    }
}

/// Requests a block of ids from the controller.
async fn allocate(context: &Context) -> Result<Range<i64>, WireError> {
    let epoch = context.image().broker(context.node_id()).map_or(-1, |broker| broker.epoch.0);
    let request = AllocateProducerIdsRequest::default()
        .with_broker_id(context.node_id().wire().into())
        .with_broker_epoch(epoch);
    let response = context.call_controller(request, None, ALLOCATE_TIMEOUT_MS).await?;
    if let Some(error) = ResponseError::try_from_code(response.error_code) {
        return Err(error.into());
    }
    let start = response.producer_id_start.0;
    Ok(start..start + i64::from(response.producer_id_len))
}

/// InitProducerId 0–5.
pub(crate) async fn init_producer_id(
    context: &RequestContext,
    request: InitProducerIdRequest,
) -> InitProducerIdResponse {
    if let Err(error) = authorize_producer(context, &request) {
        return request.reject(context.version, &error);
    }
    let current = Producer::new(request.producer_id.0, request.producer_epoch);
    let producer = match (&request.transactional_id, current.id.0, current.epoch.0) {
        (None, ..) => {
            let id = context.producer_ids.next(context).await;
            id.map(|id| Producer::new(id.0, 0)).map_err(|error| error.code)
        }
        // Differs from Kafka, which also rejects this from a producer without a transactional id.
        (Some(_), id, epoch) if (id == -1) != (epoch == -1) => Err(ResponseError::InvalidRequest),
        (Some(transactional_id), id, _) => {
            let operation = transaction::Operation::Init {
                timeout_ms: request.transaction_timeout_ms,
                current: (id != -1).then_some(current),
            };
            transactions::change(context, transactional_id, operation).await
        }
    };
    match producer {
        Ok(Producer { id, epoch }) => InitProducerIdResponse::default()
            .with_producer_id(id.0.into())
            .with_producer_epoch(epoch.0),
        Err(error) => {
            let error = transactions::for_client(error, context.version >= 4);
            request.reject(context.version, &error.into())
        }
    }
}

/// An idempotent producer needs WRITE on any topic, or IDEMPOTENT_WRITE on the cluster (KIP-679).
fn authorize_producer(
    context: &RequestContext,
    request: &InitProducerIdRequest,
) -> Result<(), WireError> {
    match &request.transactional_id {
        Some(id) => context.authorize(Operation::Write, Resource::transactional_id(id)),
        None if context.may_any(Operation::Write, ResourceType::Topic) => Ok(()),
        None => context.authorize(Operation::IdempotentWrite, Resource::CLUSTER),
    }
}

/// DescribeProducers 0.
pub(crate) async fn describe_producers(
    context: &RequestContext,
    request: DescribeProducersRequest,
) -> DescribeProducersResponse {
    // Each partition is described once, so that repetition cannot multiply the response.
    let mut described = BTreeSet::new();
    let topics = request.topics.into_iter().map(|topic| {
        let reference = context.topic_ref(false, Uuid::nil(), &topic.name);
        let indexes = topic.partition_indexes.into_iter();
        let indexes = indexes.filter(|index| described.insert((topic.name.clone(), *index)));
        let partitions = indexes.map(|index| {
            let answer = PartitionResponse::default().with_partition_index(index);
            match context.leader_partition(&reference, PartitionIndex(index)) {
                Ok(partition) => {
                    let producers = partition.log().producers().active();
                    let producers = producers.iter().map(|producer| {
                        ProducerState::default()
                            .with_producer_id(producer.producer_id.0.into())
                            .with_producer_epoch(i32::from(producer.epoch.0))
                            .with_last_sequence(producer.last_sequence)
                            .with_last_timestamp(producer.last_timestamp_ms)
                            .with_coordinator_epoch(producer.coordinator_epoch)
                            .with_current_txn_start_offset(
                                producer.txn_first_offset.map_or(-1, |first| first.0),
                            )
                    });
                    answer.with_active_producers(producers.collect())
                }
                Err(error) if error.code == ResponseError::UnknownTopicOrPartition => {
                    answer.with_error_code(unknown_topic(&topic.name).code())
                }
                Err(error) => answer
                    .with_error_code(error.code.code())
                    .with_error_message(error.message.map(Into::into)),
            }
        });
        let partitions = partitions.collect();
        TopicResponse::default().with_name(topic.name).with_partitions(partitions)
    });
    DescribeProducersResponse::default().with_topics(topics.collect())
}

#[cfg(test)]
mod tests {
    use futures::future::join_all;
    use tokio::time::sleep;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn producers_that_wait_for_one_allocation_share_its_outcome() {
        let ids = &ProducerIds::default();
        // Six producers arrive 100 ms apart, and each allocation takes five seconds.
        let run = |outcome: Result<Range<i64>, WireError>| {
            join_all((0..6).map(move |index| {
                let outcome = outcome.clone();
                async move {
                    sleep(Duration::from_millis(100 * index)).await;
                    let arrived = Instant::now();
                    let allocate = async {
                        sleep(Duration::from_secs(5)).await;
                        outcome
                    };
                    let id = ids.take(allocate).await;
                    assert!(arrived.elapsed() <= Duration::from_secs(5));
                    id.ok().map(|id| id.0)
                }
            }))
        };
        assert_eq!(run(Err(ResponseError::NotController.into())).await, [None; 6]);
        assert_eq!(run(Ok(10..20)).await, [10, 11, 12, 13, 14, 15].map(Some));
    }
}
