//! The task that samples this node, whether or not a page is open.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use futures::future::join_all;
use ottla_core::{
    base::NodeId,
    service::{CommittedOffset, Host, NodeSample},
};
use tokio::time::{Instant, sleep};

use super::{
    grid::{FINE_STEP_MS, floor},
    lag::Reading,
    peers::{self, Offsets, Partitions},
    points::Point,
};
use crate::call::Shared;

/// A sample starts this long after its timestamp, so that an early timer cannot repeat a timestamp.
const MARGIN_MS: i64 = 50;

/// Samples this node until the task is aborted or the node stops.
pub(crate) async fn run(shared: Arc<Shared>) {
    let (host, history) = (&*shared.host, &shared.history);
    let mut previous: Option<(Instant, NodeSample)> = None;
    loop {
        let at_ms = floor(host.clock().wall_ms(), FINE_STEP_MS);
        let Some(mut sample) = host.sample().await else { return };
        let (taken, topics) = (Instant::now(), host.topic_samples());
        let readings = match sample.committed.take() {
            Some(committed) => Some(readings(host, committed).await),
            None => None,
        };
        let mut point = Point::of(at_ms, &sample, readings.as_deref().and_then(total));
        point.is_lag_partial = sample.is_committed_truncated
            || readings.as_ref().is_none_or(|all| all.iter().any(|it| it.lag.is_none()));
        if let Some((before_taken, before)) = &previous {
            point.set_interval(before, &sample, taken - *before_taken);
        }
        history.points.lock().push(&point);
        history.topics.lock().push(at_ms, point.elapsed_ms, &topics);
        history.lag.lock().push(at_ms, readings.unwrap_or_default(), sample.is_committed_truncated);
        previous = Some((taken, sample));
        let wait_ms = FINE_STEP_MS - host.clock().wall_ms().rem_euclid(FINE_STEP_MS) + MARGIN_MS;
        sleep(Duration::from_millis(wait_ms.unsigned_abs())).await;
    }
}

/// The sum of the known lags. `None` if there are partitions and none is known.
fn total(readings: &[Reading]) -> Option<u64> {
    let known = readings.iter().filter_map(|reading| reading.lag);
    known.reduce(u64::saturating_add).or_else(|| readings.is_empty().then_some(0))
}

/// Uses the local replica of a partition if it is in sync, and otherwise requests the leader.
async fn readings(host: &dyn Host, committed: Vec<CommittedOffset>) -> Vec<Reading> {
    let local: Vec<_> =
        committed.iter().map(|it| host.readable_offsets(&it.topic, it.partition)).collect();
    let mut missing = BTreeSet::new();
    for (one, _) in committed.iter().zip(&local).filter(|(_, local)| local.is_none()) {
        let leader = one.leader.filter(|leader| *leader != host.node_id());
        missing.extend(leader.map(|leader| (leader, Arc::clone(&one.topic), one.partition)));
    }
    let mut requests = BTreeMap::<NodeId, Partitions>::new();
    for (leader, topic, partition) in missing {
        requests.entry(leader).or_default().entry(topic.to_string()).or_default().push(partition);
    }
    let calls = requests.into_iter().map(|(node, partitions)| async move {
        (node, peers::offsets(host, node, partitions).await)
    });
    let remote: BTreeMap<NodeId, Offsets> = join_all(calls).await.into_iter().collect();
    let readings = committed.into_iter().zip(local).map(|(one, local)| {
        let CommittedOffset { group, topic, partition, offset, leader } = one;
        let at_leader = || remote.get(&leader?)?.get(&*topic)?.get(&partition).copied();
        let offsets = local.map(|it| (it.start, it.end)).or_else(at_leader);
        Reading { group, topic, partition, lag: offsets.map(|offsets| lag(offset, offsets)) }
    });
    readings.collect()
}

/// Records below the log start offset can no longer be consumed, so they do not count.
fn lag(committed: i64, (log_start, high_watermark): (i64, i64)) -> u64 {
    u64::try_from(high_watermark.saturating_sub(committed.max(log_start))).unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use super::lag;

    #[test]
    fn lag_counts_only_retained_records() {
        assert_eq!([lag(70, (50, 100)), lag(0, (50, 100)), lag(120, (50, 100))], [30, 50, 0]);
    }
}
