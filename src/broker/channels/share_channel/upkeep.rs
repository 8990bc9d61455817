//! Performs the effects of the shards. A shard repeats one that failed.

use std::{
    slice,
    sync::{Arc, Weak},
    time::Duration,
};

use futures::future::join_all;
use ottla_coordinators::share::coordinator::{Effect, RESUME_INTERVAL, Request};
use ottla_core::base::{LeaderEpoch, Offset, PartitionIndex, TopicPartition};
use ottla_metadata::{MetadataImage, SHARE_STATE_TOPIC};
use ottla_replication::{FetchError, Partition};
use tokio::time::{Instant, timeout};
use tracing::warn;

use super::{Routes, ShareChannel, Shared, wire::Call};

const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(10);

pub(super) async fn execute(shared: Weak<Shared>, routes: Arc<Routes>, effect: Effect) -> Request {
    match effect {
        Effect::FindDeleted(mut topics) => {
            // Each topic existed when its state was written. If current metadata lacks it, it was deleted.
            let Some(image) = current_image(&routes).await else { return Request::Done };
            topics.retain(|id| image.topic(*id).is_none());
            Request::TopicsDeleted(topics)
        }
        Effect::Prune { shard, leader_epoch, before } => {
            Request::Pruned(prune(&routes, shard, leader_epoch, before).await)
        }
        Effect::CheckEpoch { key, stored } => {
            let image = current_image(&routes).await;
            let current =
                image.and_then(|it| Some(it.partition(key.topic_partition())?.leader_epoch.0));
            let Some(current) = current.filter(|current| *current < stored) else {
                return Request::Done;
            };
            warn!(
                group = &*key.group, topic = %key.topic, partition = key.partition.0, stored, current,
                "lowering the leader epoch in a share group's state, because the partition's is lower; \
                 this is expected after a quorum recovery"
            );
            Request::EpochLost { key, stored, current }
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

/// An image with every change that was committed before this call.
async fn current_image(routes: &Routes) -> Option<Arc<MetadataImage>> {
    let catch_up = async {
        let index = routes.quorum.read_index().await.ok()?;
        routes.published.catch_up(&routes.quorum, index).await;
        Some(routes.published.image())
    };
    timeout(CATCH_UP_TIMEOUT, catch_up).await.ok().flatten()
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
        if partition.state().leader_epoch() != Some(leader_epoch) {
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
