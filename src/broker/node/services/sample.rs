//! Reads the node's state for a service's charts, in one pass over the replicas and without
//! rendering the metrics.

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Range,
    sync::Arc,
    time::Duration,
};

use ottla_api::{Context, records::traffic};
use ottla_cluster::reports::log_offsets::OffsetRanges;
use ottla_coordinators::group::CommittedOffsets;
use ottla_core::{
    base::{PartitionIndex, TopicPartition},
    service::{ClusterCounts, CommittedOffset, LatencyCounts, NodeSample, VolumeSpace},
};
use ottla_metadata::MetadataImage;
use ottla_observability::Registry;
use tokio::time::timeout;

/// How long a sample waits for the disks and for the group coordinator.
const WAIT_MAX: Duration = Duration::from_secs(1);
/// The most committed offsets in a sample.
const COMMITTED_MAX: usize = 20_000;

/// Also returns the log offsets that the controller relays for the sample's committed offsets.
pub(super) async fn node(context: &Context, metrics: &Registry) -> (NodeSample, OffsetRanges) {
    let (spaces, committed) = tokio::join!(
        timeout(WAIT_MAX, context.partitions.spaces()),
        timeout(WAIT_MAX, context.groups.committed_offsets()),
    );
    let image = context.image();
    let (committed, is_committed_truncated) = committed.map_or((None, false), |shards| {
        let mut offsets = committed_offsets(&image, &shards);
        let kept: Vec<_> = offsets.by_ref().take(COMMITTED_MAX).collect();
        (Some(kept), offsets.next().is_some())
    });
    let mut partitions = BTreeSet::<TopicPartition>::new();
    for one in committed.iter().flatten() {
        partitions.extend(partition_id(&image, &one.topic, one.partition));
    }
    // Before the counters are read, because the caller derives rates from the time of the return.
    let exchange = &context.cluster.log_offsets;
    let relayed = exchange.request_relayed(&partitions, &BTreeSet::new(), &image).await.ranges;
    let volumes = spaces.unwrap_or_default().into_iter().filter_map(|(_, space)| space);
    let fullest = volumes
        .min_by_key(|it| u128::from(it.usable_bytes) * 1_000 / u128::from(it.total_bytes.max(1)));
    let mut sample = NodeSample {
        produced_records: metrics.counter_total(traffic::PRODUCED_RECORDS),
        produced_bytes: metrics.counter_total(traffic::PRODUCED_BYTES),
        fetched_bytes: metrics.counter_total(traffic::FETCHED_BYTES),
        produce_latency: latency(metrics, "ottla_request_duration_seconds", &[("api", "Produce")]),
        fetch_latency: latency(metrics, traffic::FETCH_SECONDS, &[]),
        fullest_volume: fullest
            .map(|it| VolumeSpace { total_bytes: it.total_bytes, free_bytes: it.usable_bytes }),
        committed,
        is_committed_truncated,
        ..NodeSample::default()
    };
    for replica in context.partitions.all().iter().filter(|replica| !replica.storage().is_offline())
    {
        sample.log_bytes += replica.log().segments().size_bytes();
        if replica.state().leader_epoch().is_some() {
            let lag = replica.lags().iter().map(|(_, lag)| lag.records).max().unwrap_or(0);
            sample.replica_lag_records = sample.replica_lag_records.max(lag);
            let partition = image.partition(replica.id());
            sample.under_replicated_partitions +=
                u64::from(partition.is_some_and(|it| it.is_under_replicated()));
        }
    }
    (sample, relayed)
}

fn partition_id(image: &MetadataImage, topic: &str, index: i32) -> Option<TopicPartition> {
    Some(TopicPartition { topic: image.topic_by_name(topic)?.id, partition: PartitionIndex(index) })
}

fn latency(metrics: &Registry, name: &str, labels: &[(&str, &str)]) -> LatencyCounts {
    let bound = |seconds| Duration::try_from_secs_f64(seconds).unwrap_or(Duration::MAX);
    let buckets = metrics.histogram_counts(name, labels).into_iter();
    buckets.map(|(seconds, count)| (bound(seconds), count)).collect()
}

fn committed_offsets<'a>(
    image: &'a MetadataImage,
    shards: &'a [CommittedOffsets],
) -> impl Iterator<Item = CommittedOffset> + 'a {
    let mut names = BTreeMap::<&str, Arc<str>>::new();
    let mut shared =
        move |name: &'a str| Arc::clone(names.entry(name).or_insert_with(|| name.into()));
    shards.iter().flat_map(|shard| shard.iter_in(image)).filter_map(move |one| {
        let partition = image.topic_by_name(one.topic)?.partition(PartitionIndex(one.partition))?;
        Some(CommittedOffset {
            group: shared(one.group),
            topic: shared(one.topic),
            partition: one.partition,
            offset: one.offset,
            leader: partition.leader,
        })
    })
}

pub(super) fn readable_offsets(
    context: &Context,
    relayed: &OffsetRanges,
    topic: &str,
    index: i32,
) -> Option<Range<i64>> {
    let image = context.image();
    let id = partition_id(&image, topic, index)?;
    // The high watermark of a replica outside the ISR may be far behind.
    if !image.partition(id)?.isr.contains(&context.node_id()) {
        return relayed.get(&id).map(|offsets| offsets.start.0..offsets.end.0);
    }
    let replica = context.partitions.lookup(id)?;
    Some(replica.log().log_start_offset().0..replica.state().known_high_watermark().0)
}

pub(super) fn cluster(context: &Context) -> ClusterCounts {
    let image = context.image();
    let mut counts = ClusterCounts {
        brokers: image.nodes().map(|broker| (broker.id, broker.fenced)).collect(),
        controller: context.quorum.status().leader().map(|member| member.node_id),
        topics: image.topic_count() as u64,
        ..ClusterCounts::default()
    };
    for partition in image.topics().flat_map(|topic| topic.partitions.values()) {
        counts.partitions += 1;
        counts.under_replicated_partitions += u64::from(partition.is_under_replicated());
        counts.leaderless_partitions += u64::from(partition.leader.is_none());
    }
    counts
}
