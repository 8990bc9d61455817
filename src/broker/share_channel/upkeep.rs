//! Performs the effects of the shards. A shard repeats one that failed.

use std::{
    slice,
    sync::{Arc, Weak},
    time::Duration,
};

use futures::future::join_all;
use tokio::time::{Instant, timeout};
use tracing::warn;

use super::{Routes, ShareChannel, Shared, wire::Call};
use crate::{
    base::{LeaderEpoch, Offset, PartitionIndex, TopicId, TopicPartition},
    metadata::SHARE_STATE_TOPIC,
    replication::{FetchError, Partition},
    share::coordinator::{Effect, RESUME_INTERVAL, Request},
};

const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(10);

pub(super) async fn execute(shared: Weak<Shared>, routes: Arc<Routes>, effect: Effect) -> Request {
    match effect {
        Effect::FindDeleted(topics) => {
            let deleted = timeout(CATCH_UP_TIMEOUT, find_deleted(&routes, topics)).await;
            Request::TopicsDeleted(deleted.ok().flatten().unwrap_or_default())
        }
        Effect::Prune { shard, leader_epoch, before } => {
            Request::Pruned(prune(&routes, shard, leader_epoch, before).await)
        }
        Effect::Resume(keys) => {
            let Some(channel) = shared.upgrade().map(ShareChannel) else { return Request::Done };
            let deadline = Instant::now() + RESUME_INTERVAL;
            let calls = keys.into_iter().map(|(key, owner)| Call::Resume(key, owner));
            let calls: Vec<_> = calls.map(|call| channel.send(call, deadline)).collect();
            join_all(calls).await;
            Request::Done
        }
    }
}

/// Each topic existed when its state was written. If current metadata lacks it, it was deleted.
async fn find_deleted(routes: &Routes, mut topics: Vec<TopicId>) -> Option<Vec<TopicId>> {
    let index = routes.quorum.read_index().await.ok()?;
    routes.published.catch_up(&routes.quorum, index).await;
    let image = routes.published.image();
    topics.retain(|id| image.topic(*id).is_none());
    Some(topics)
}

/// Returns the new log start offset.
async fn prune(
    routes: &Routes,
    shard: PartitionIndex,
    leader_epoch: LeaderEpoch,
    before: Offset,
) -> Option<Offset> {
    let topic = routes.published.image().topic_by_name(SHARE_STATE_TOPIC)?.id;
    let partition = routes.partitions.lookup(TopicPartition { topic, partition: shard })?;
    let io = Arc::clone(partition.io());
    let delete = move || -> Result<Offset, FetchError> {
        if partition.leader_epoch() != Some(leader_epoch) {
            return Err(FetchError::NotLeader);
        }
        let start = partition.log().log_start_offset();
        if start >= before {
            return Ok(start);
        }
        let start = partition.delete_records(Some(before))?;
        Partition::checkpoint_log_starts(slice::from_ref(&partition)).remove(0)?;
        Ok(start)
    };
    let deleted = io.background.run(delete).await.ok()?;
    if let Err(FetchError::Log(error)) = &deleted {
        warn!(partition = %shard, %error, "cannot prune {SHARE_STATE_TOPIC}; retrying later");
    }
    deleted.ok()
}
