//! Requests the log start offset and high watermark of a peer's replicas, for the lag metric. The
//! same messages carry the timestamps of the records that groups read next.
//!
//! The quorum leader relays the requests for nodes with which the caller shares no partition, so that
//! those two need no connection. It merges concurrent requests into a [`Batch`], so the messages of a
//! partition's leader do not grow with the number of callers. Nothing is cached: an offset is always
//! read after it was requested.

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Range,
    sync::{Arc, OnceLock, Weak},
    time::Duration,
};

use futures::future::{BoxFuture, join, join_all};
use ottla_core::base::{NodeId, Offset, TopicPartition};
use ottla_metadata::MetadataImage;
use parking_lot::Mutex;
use tokio::{
    sync::OnceCell,
    time::{Instant, sleep_until},
};
use tracing::debug;

use crate::{
    LocalNode,
    partition_message::partition_message,
    wire::{Answer, Ask},
};

/// The most partitions in one request: about 250 KiB.
const PARTITIONS_MAX: usize = 10_000;
/// The most timestamps in one request: about 750 KiB. The others stay unknown.
const POSITIONS_MAX: usize = 20_000;
/// How long a batch accepts requests.
const BATCH_DELAY: Duration = Duration::from_millis(200);
/// How long a batch then waits for a partition's leader.
const BATCH_TIMEOUT: Duration = Duration::from_secs(1);
/// Leaves time for an election, which must not make all nodes connect to each other.
const RELAY_TIMEOUT: Duration = Duration::from_secs(3);

/// From the log start offset to the high watermark, by partition.
pub type OffsetRanges = BTreeMap<TopicPartition, Range<Offset>>;

/// An offset in a partition.
pub type Position = (TopicPartition, Offset);
pub type Positions = BTreeSet<Position>;
/// The timestamp of the first committed record from each position on; `i64::MAX` if there is none.
pub type Timestamps = BTreeMap<Position, i64>;

/// What replicas have reported. Anything unknown is absent.
#[derive(Debug, Default)]
pub struct Reported {
    pub ranges: OffsetRanges,
    pub timestamps: Timestamps,
}

impl Reported {
    pub fn merge(&mut self, other: Self) {
        self.ranges.extend(other.ranges);
        self.timestamps.extend(other.timestamps);
    }
}

/// Returns the offsets of a local replica if it is in sync. It must not hold the cluster.
pub type ServeLogOffsets = Box<dyn Fn(TopicPartition) -> Option<Range<Offset>> + Send + Sync>;

/// Adds the timestamps in the given ranges of local replicas, in less than [`BATCH_TIMEOUT`].
pub type ServeTimestamps =
    Box<dyn Fn(OffsetRanges, Positions) -> BoxFuture<'static, Reported> + Send + Sync>;

/// A request, or a response that lists only the partitions whose offsets are known.
#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct LogOffsets {
    #[prost(message, repeated, tag = "1")]
    partitions: Vec<Entry>,
    /// Whether the receiver requests the offsets that it lacks from their leaders.
    #[prost(bool, tag = "2")]
    relay: bool,
    #[prost(message, repeated, tag = "3")]
    timestamps: Vec<TimestampEntry>,
}

impl LogOffsets {
    /// Requests the offsets of `ids`, and the timestamps at those `positions` that are in them.
    fn request(ids: &[TopicPartition], positions: &Positions, relay: bool) -> Self {
        let positions = ids.iter().flat_map(|id| positions_in(positions, *id)).take(POSITIONS_MAX);
        Self {
            partitions: ids.iter().copied().map(Entry::from).collect(),
            relay,
            timestamps: positions.map(|position| timestamp_entry((position, 0))).collect(),
        }
    }

    fn response(reported: Reported) -> Self {
        Self {
            partitions: reported.ranges.iter().map(|(id, range)| entry_of(*id, range)).collect(),
            relay: false,
            timestamps: reported.timestamps.into_iter().map(timestamp_entry).collect(),
        }
    }

    fn into_reported(self) -> Reported {
        let range = |it: Entry| (it.id(), Offset(it.log_start_offset)..Offset(it.high_watermark));
        let timestamp = |it: TimestampEntry| ((it.id(), Offset(it.offset)), it.timestamp_ms);
        Reported {
            ranges: self.partitions.into_iter().take(PARTITIONS_MAX).map(range).collect(),
            timestamps: self.timestamps.into_iter().take(POSITIONS_MAX).map(timestamp).collect(),
        }
    }
}

partition_message! {
    struct TimestampEntry {
        #[prost(int64, tag = "4")]
        offset: i64,
        #[prost(int64, tag = "5")]
        timestamp_ms: i64,
    }
}

partition_message! {
    struct Entry {
        #[prost(int64, tag = "4")]
        log_start_offset: i64,
        #[prost(int64, tag = "5")]
        high_watermark: i64,
    }
}

/// The state for serving the requests of peers.
struct Server {
    local_offsets: ServeLogOffsets,
    timestamps: ServeTimestamps,
    last_batch: Mutex<Weak<Batch>>,
}

/// Relayed requests that share one request to each leader. If the request that runs it is
/// cancelled, another takes over.
struct Batch {
    closes_at: Instant,
    requested: Mutex<(BTreeSet<TopicPartition>, Positions)>,
    offsets: OnceCell<Reported>,
}

impl Server {
    /// Adds a request to the open batch, or to a new one.
    fn join_batch(&self, partitions: BTreeSet<TopicPartition>, positions: Positions) -> Arc<Batch> {
        let mut last = self.last_batch.lock();
        if let Some(batch) = last.upgrade() {
            // Locked before the check, so that the batch cannot start without these partitions.
            let mut listed = batch.requested.lock();
            if Instant::now() < batch.closes_at {
                listed.0.extend(partitions);
                listed.1.extend(positions);
                return Arc::clone(&batch);
            }
        }
        let batch = Arc::new(Batch {
            closes_at: Instant::now() + BATCH_DELAY,
            requested: Mutex::new((partitions, positions)),
            offsets: OnceCell::new(),
        });
        *last = Arc::downgrade(&batch);
        batch
    }
}

/// Requests the offsets of peers' replicas, and serves and relays their requests.
pub struct OffsetExchange {
    local: Arc<LocalNode>,
    server: OnceLock<Server>,
}

impl OffsetExchange {
    pub(crate) fn new(local: Arc<LocalNode>) -> Arc<Self> {
        Arc::new(Self { local, server: OnceLock::new() })
    }

    /// Sets the handlers for the requests of peers. Only the first call has an effect.
    pub fn serve(&self, local_offsets: ServeLogOffsets, timestamps: ServeTimestamps) {
        let server = Server { local_offsets, timestamps, last_batch: Mutex::default() };
        drop(self.server.set(server));
    }

    /// The offsets of those `partitions` that have an in-sync replica on `node`, or `None` if the
    /// node does not respond by `deadline`.
    pub async fn request(
        &self,
        node: NodeId,
        partitions: &[TopicPartition],
        positions: &Positions,
        deadline: Instant,
    ) -> Option<Reported> {
        let mut found = Reported::default();
        for chunk in partitions.chunks(PARTITIONS_MAX) {
            let request = LogOffsets::request(chunk, positions, false);
            let response = self.local.request(node, Ask::LogOffsets(request), deadline).await;
            let response = response
                .inspect_err(|error| debug!(%node, %error, "cannot request log offsets"))
                .ok()?;
            let Answer::LogOffsets(response) = response else { return None };
            found.merge(response.into_reported());
        }
        Some(found)
    }

    /// The offsets of those `partitions` whose leader shares no partition with this node, as far as
    /// the quorum leader provides them. The caller requests all others directly.
    pub async fn request_relayed(
        &self,
        partitions: &BTreeSet<TopicPartition>,
        positions: &Positions,
        image: &MetadataImage,
    ) -> Reported {
        let Some(ask) = self.relay_request(partitions, positions, image) else {
            return Reported::default();
        };
        // If this node has become the leader meanwhile, the caller requests the offsets directly.
        let serve_here = || std::future::ready(Answer::refused("this node is the quorum leader"));
        let deadline = Instant::now() + RELAY_TIMEOUT;
        match self.local.request_leader(&ask, true, deadline, serve_here).await {
            Ok(Answer::LogOffsets(response)) => response.into_reported(),
            _ => {
                debug!("the controller did not relay the request for log offsets");
                Reported::default()
            }
        }
    }

    fn relay_request(
        &self,
        partitions: &BTreeSet<TopicPartition>,
        positions: &Positions,
        image: &MetadataImage,
    ) -> Option<Ask> {
        if partitions.is_empty() || self.local.quorum()?.status().is_leader() {
            return None;
        }
        let mut peers = BTreeSet::<NodeId>::new();
        for own in image.partitions_of(self.local.node_id()).filter_map(|id| image.partition(id)) {
            peers.extend(own.replicas.iter().copied());
        }
        let needs_relay = |id: &TopicPartition| {
            leader_of(image, *id).is_some_and(|leader| !peers.contains(&leader))
        };
        let relayed = partitions.iter().copied().filter(needs_relay);
        let partitions: Vec<_> = relayed.take(PARTITIONS_MAX).collect();
        if partitions.is_empty() {
            return None;
        }
        Some(Ask::LogOffsets(LogOffsets::request(&partitions, positions, true)))
    }

    pub(crate) async fn handle_request(&self, request: LogOffsets) -> Answer {
        let Some(server) = self.server.get() else {
            return Answer::refused("it is starting");
        };
        let (relay, requested) = (request.relay, request.into_reported());
        let (mut local, mut missing) = (OffsetRanges::new(), BTreeSet::new());
        for id in requested.ranges.into_keys() {
            if let Some(offsets) = (server.local_offsets)(id) {
                local.insert(id, offsets);
            } else if relay {
                missing.insert(id);
            }
        }
        let (here, elsewhere): (Positions, Positions) =
            requested.timestamps.into_keys().partition(|(id, _)| local.contains_key(id));
        let (mut reported, relayed) =
            join((server.timestamps)(local, here), self.relay_offsets(server, missing, elsewhere))
                .await;
        reported.merge(relayed);
        Answer::LogOffsets(LogOffsets::response(reported))
    }

    async fn relay_offsets(
        &self,
        server: &Server,
        partitions: BTreeSet<TopicPartition>,
        positions: Positions,
    ) -> Reported {
        if partitions.is_empty() {
            return Reported::default();
        }
        let batch = server.join_batch(partitions.clone(), positions.clone());
        let found = batch.offsets.get_or_init(|| self.run_offsets_batch(&batch)).await;
        let range = |id: TopicPartition| Some((id, found.ranges.get(&id)?.clone()));
        let timestamp = |position: Position| Some((position, *found.timestamps.get(&position)?));
        Reported {
            ranges: partitions.into_iter().filter_map(range).collect(),
            timestamps: positions.into_iter().filter_map(timestamp).collect(),
        }
    }

    async fn run_offsets_batch(&self, batch: &Batch) -> Reported {
        sleep_until(batch.closes_at).await;
        let Some(quorum) = self.local.quorum() else { return Reported::default() };
        let image = quorum.image();
        let (partitions, positions) = batch.requested.lock().clone();
        let mut requests = BTreeMap::<NodeId, Vec<TopicPartition>>::new();
        for id in partitions {
            if let Some(leader) = leader_of(&image, id).filter(|node| *node != self.local.node_id())
            {
                requests.entry(leader).or_default().push(id);
            }
        }
        let (mut calls, deadline) = (Vec::new(), Instant::now() + BATCH_TIMEOUT);
        for (leader, ids) in &requests {
            calls.push(self.request(*leader, ids, &positions, deadline));
        }
        let mut found = Reported::default();
        for response in join_all(calls).await.into_iter().flatten() {
            found.merge(response);
        }
        found
    }
}

fn leader_of(image: &MetadataImage, id: TopicPartition) -> Option<NodeId> {
    image.partition(id)?.leader
}

fn positions_in(positions: &Positions, id: TopicPartition) -> impl Iterator<Item = Position> {
    positions.range((id, Offset(i64::MIN))..=(id, Offset(i64::MAX))).copied()
}

fn timestamp_entry(((id, offset), timestamp_ms): (Position, i64)) -> TimestampEntry {
    TimestampEntry { offset: offset.0, timestamp_ms, ..TimestampEntry::from(id) }
}

fn entry_of(id: TopicPartition, offsets: &Range<Offset>) -> Entry {
    Entry { log_start_offset: offsets.start.0, high_watermark: offsets.end.0, ..Entry::from(id) }
}

#[cfg(test)]
mod tests {
    use ottla_core::base::{PartitionIndex, TopicId};

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn requests_share_a_batch_until_it_closes() {
        let server = Server {
            local_offsets: Box::new(|_| None),
            timestamps: Box::new(|_, _| Box::pin(async { Reported::default() })),
            last_batch: Mutex::default(),
        };
        let topic = TopicId(uuid::Uuid::nil());
        let join = |index: i32| {
            let id = TopicPartition { topic, partition: PartitionIndex(index) };
            server.join_batch([id].into(), [(id, Offset(5))].into())
        };
        let first = join(0);
        assert!((1..100).all(|caller| Arc::ptr_eq(&join(caller % 3), &first)));
        sleep_until(first.closes_at).await;
        let second = join(7);
        assert_eq!(first.requested.lock().1.len(), 3);
        assert_eq!([first, second].map(|batch| batch.requested.lock().0.len()), [3, 1]);
    }
}
