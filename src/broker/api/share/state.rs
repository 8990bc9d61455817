//! The share coordinator's APIs. Nodes do not use them with each other.
//!
//! As in Kafka, a request must reach the coordinator of each of its partitions, and one without a
//! group, a topic or a topic's partitions gets an empty response.

use std::sync::Arc;

use futures::future::join_all;
use kafka_protocol::messages::{
    DeleteShareGroupStateRequest, DeleteShareGroupStateResponse, InitializeShareGroupStateRequest,
    InitializeShareGroupStateResponse, ReadShareGroupStateRequest, ReadShareGroupStateResponse,
    delete_share_group_state_response, initialize_share_group_state_response,
    read_share_group_state_response, write_share_group_state_response,
};
use ottla_coordinators::share::{DeliveryState, ShareKey, StateBatch, StateOperation, StoredState};
use ottla_core::{
    base::{PartitionIndex, TopicId},
    protocol::{
        ResponseError,
        generated::{
            ReadShareGroupStateSummaryRequest, ReadShareGroupStateSummaryResponse,
            WriteShareGroupStateRequest, WriteShareGroupStateResponse,
            read_share_group_state_summary_response,
            write_share_group_state_request::PartitionData,
        },
    },
};
use ottla_limits::budget::Owner;

use crate::pipeline::{error::WireError, request::RequestContext};

/// The operations of one request that are in flight together.
const CONCURRENCY: usize = 1_024;

type Operation = (ShareKey, Result<StateOperation, WireError>);

/// The results of a request. The first closure gives a partition's operation, and the second adds the
/// returned state to its result.
macro_rules! results {
    ($context:ident, $request:ident, $module:ident::$topic_result:ident, $operation:expr, $fill:expr) => {{
        let (group, mut topics) = (Arc::<str>::from($request.group_id.as_str()), $request.topics);
        if group.is_empty() || topics.iter().any(|topic| topic.partitions.is_empty()) {
            topics.clear();
        }
        let mut operations = Vec::new();
        for topic in &topics {
            let keys = topic.partitions.iter().map(|data| ShareKey {
                group: Arc::clone(&group),
                topic: TopicId(topic.topic_id),
                partition: PartitionIndex(data.partition),
            });
            operations.extend(keys.zip(topic.partitions.iter().map($operation)));
        }
        let mut outcomes = run($context, operations).await.into_iter();
        Vec::from_iter(topics.iter().map(|topic| {
            let partitions = topic.partitions.iter().zip(&mut outcomes).map(|(data, outcome)| {
                let result = $module::PartitionResult::default().with_partition(data.partition);
                match outcome {
                    Ok(state) => $fill(result.with_error_message(None), state),
                    Err(error) => result
                        .with_error_code(error.code.code())
                        .with_error_message(error.message.map(Into::into)),
                }
            });
            let result = $module::$topic_result::default().with_topic_id(topic.topic_id);
            result.with_partitions(partitions.collect())
        }))
    }};
}

/// InitializeShareGroupState 0.
pub(crate) async fn initialize(
    context: &RequestContext,
    request: InitializeShareGroupStateRequest,
) -> InitializeShareGroupStateResponse {
    let owner = Owner::named(context.caller.principal.as_str());
    InitializeShareGroupStateResponse::default().with_results(results!(
        context,
        request,
        initialize_share_group_state_response::InitializeStateResult,
        |data| {
            let (state_epoch, start_offset) = (data.state_epoch, data.start_offset);
            Ok(StateOperation::Initialize { state_epoch, start_offset, owner })
        },
        without_state
    ))
}

/// ReadShareGroupState 0.
pub(crate) async fn read(
    context: &RequestContext,
    request: ReadShareGroupStateRequest,
) -> ReadShareGroupStateResponse {
    ReadShareGroupStateResponse::default().with_results(results!(
        context,
        request,
        read_share_group_state_response::ReadStateResult,
        |data| Ok(StateOperation::Read { leader_epoch: data.leader_epoch }),
        with_state
    ))
}

/// WriteShareGroupState 0–1.
pub(crate) async fn write(
    context: &RequestContext,
    request: WriteShareGroupStateRequest,
) -> WriteShareGroupStateResponse {
    WriteShareGroupStateResponse::default().with_results(results!(
        context,
        request,
        write_share_group_state_response::WriteStateResult,
        write_operation,
        without_state
    ))
}

/// DeleteShareGroupState 0.
pub(crate) async fn delete(
    context: &RequestContext,
    request: DeleteShareGroupStateRequest,
) -> DeleteShareGroupStateResponse {
    DeleteShareGroupStateResponse::default().with_results(results!(
        context,
        request,
        delete_share_group_state_response::DeleteStateResult,
        |_| Ok(StateOperation::Delete),
        without_state
    ))
}

/// ReadShareGroupStateSummary 0–1.
pub(crate) async fn summarize(
    context: &RequestContext,
    request: ReadShareGroupStateSummaryRequest,
) -> ReadShareGroupStateSummaryResponse {
    ReadShareGroupStateSummaryResponse::default().with_results(results!(
        context,
        request,
        read_share_group_state_summary_response::ReadStateSummaryResult,
        |_| Ok(StateOperation::Summarize),
        with_summary
    ))
}

/// Returns the outcomes in the order of the operations.
async fn run(
    context: &RequestContext,
    operations: Vec<Operation>,
) -> Vec<Result<StoredState, WireError>> {
    let (mut outcomes, mut calls) = (Vec::with_capacity(operations.len()), Vec::new());
    for operation in operations {
        if calls.len() == CONCURRENCY {
            outcomes.append(&mut join_all(std::mem::take(&mut calls)).await);
        }
        calls.push(run_one(context, operation));
    }
    outcomes.append(&mut join_all(calls).await);
    outcomes
}

async fn run_one(
    context: &RequestContext,
    (key, operation): Operation,
) -> Result<StoredState, WireError> {
    Ok(context.shares()?.call_here(key, operation?).await?)
}

fn write_operation(data: &PartitionData) -> Result<StateOperation, WireError> {
    let mut batches = Vec::with_capacity(data.state_batches.len());
    for batch in &data.state_batches {
        // Differs from Kafka, which stores any number.
        let state = DeliveryState::from_wire(batch.delivery_state).ok_or_else(|| {
            let message = format!("Delivery state {} is not 0, 2, 3 or 4.", batch.delivery_state);
            WireError::new(ResponseError::InvalidRequest, message)
        })?;
        let (first_offset, last_offset) = (batch.first_offset, batch.last_offset);
        let delivery_count = batch.delivery_count;
        batches.push(StateBatch { first_offset, last_offset, state, delivery_count });
    }
    Ok(StateOperation::Write(StoredState {
        state_epoch: data.state_epoch,
        leader_epoch: data.leader_epoch,
        start_offset: data.start_offset,
        delivery_complete_count: data.delivery_complete_count,
        batches,
    }))
}

fn without_state<R>(result: R, _: StoredState) -> R {
    result
}

fn with_state(
    result: read_share_group_state_response::PartitionResult,
    state: StoredState,
) -> read_share_group_state_response::PartitionResult {
    let batches = state.batches.iter().map(|batch| {
        read_share_group_state_response::StateBatch::default()
            .with_first_offset(batch.first_offset)
            .with_last_offset(batch.last_offset)
            .with_delivery_state(batch.state as i8)
            .with_delivery_count(batch.delivery_count)
    });
    result
        .with_state_epoch(state.state_epoch)
        .with_start_offset(state.start_offset)
        .with_state_batches(batches.collect())
}

fn with_summary(
    result: read_share_group_state_summary_response::PartitionResult,
    state: StoredState,
) -> read_share_group_state_summary_response::PartitionResult {
    result
        .with_state_epoch(state.state_epoch)
        // Kafka reports 0 until a leader has read the state.
        .with_leader_epoch(state.leader_epoch.max(0))
        .with_start_offset(state.start_offset)
        .with_delivery_complete_count(state.delivery_complete_count)
}
