//! Performs the group coordinator's operations on the state of share partitions.

use std::sync::Arc;

use futures::{StreamExt as _, stream};
use ottla_channels::share_channel::ShareChannel;
use ottla_coordinators::{
    group::{KEPT_OFFSET, Request, StateAction, StateFailure, StateWork},
    share::{ShareKey, StateOperation},
};
use ottla_core::{
    base::{PartitionIndex, TopicId},
    protocol::ResponseError,
};

/// The most operations of one group that are in flight.
const CONCURRENCY: usize = 1_024;

/// Makes one attempt at `work`, and returns the request that reports its outcome.
pub(super) async fn execute(channel: ShareChannel, work: StateWork) -> Request {
    let calls = work.actions.iter().map(|(key, action)| perform(&channel, &work, *key, *action));
    let calls: Vec<_> = calls.collect();
    let failures: Vec<_> = stream::iter(calls).buffer_unordered(CONCURRENCY).collect().await;
    work.finish(failures.into_iter().flatten().collect())
}

/// Returns the partition with its failure, if the action fails.
async fn perform(
    channel: &ShareChannel,
    work: &StateWork,
    (topic, index): (TopicId, i32),
    action: StateAction,
) -> Option<((TopicId, i32), StateFailure)> {
    let key = ShareKey { group: Arc::clone(&work.group), topic, partition: PartitionIndex(index) };
    let (state_epoch, owner) = (work.state_epoch, work.owner);
    let operation = match action {
        StateAction::Initialize { start_offset: KEPT_OFFSET } => {
            match channel.call(&key, StateOperation::Summarize).await {
                // A group's state epochs are positive.
                Ok(stored) if stored.state_epoch > 0 => return None,
                Ok(_) => StateOperation::Initialize { state_epoch, start_offset: -1, owner },
                Err(error) => return Some(((topic, index), StateFailure::Error(error.code))),
            }
        }
        StateAction::Initialize { start_offset } => {
            StateOperation::Initialize { state_epoch, start_offset, owner }
        }
        StateAction::Delete => StateOperation::DeleteOlder { state_epoch },
    };
    let failure = match channel.call(&key, operation).await.err()?.code {
        ResponseError::FencedStateEpoch => {
            match channel.call(&key, StateOperation::Summarize).await {
                Ok(stored) if stored.state_epoch >= state_epoch => {
                    StateFailure::Fenced(stored.state_epoch)
                }
                Ok(_) => StateFailure::Error(ResponseError::FencedStateEpoch),
                Err(error) => StateFailure::Error(error.code),
            }
        }
        error => StateFailure::Error(error),
    };
    Some(((topic, index), failure))
}
