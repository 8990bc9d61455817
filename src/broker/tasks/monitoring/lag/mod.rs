//! The states and the lag of the groups and share partitions that this node coordinates.
//!
//! A task periodically reads the committed offsets, requests the log offsets that this node lacks
//! from its peers, and fits the result into the limit on series. A scrape renders that result, so its
//! cost is bounded and it never waits for a peer. Nothing is done per record or per commit.
//!
//! Lag in time is the age of the record that a group reads next. The replica that reports a
//! partition's offsets also reads those timestamps (`timestamps`).
//!
//! All nodes refresh at the same wall times, so that the quorum leader can merge the requests that it
//! relays (`cluster::reports::log_offsets`).
//!
//! Invariant: each committed offset of an existing partition is either part of one series or counted
//! as left out.

mod ages;
mod groups;
mod searches;
mod series;
mod timestamps;

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Range,
    sync::Arc,
    time::Duration,
};

use futures::future::{join, join_all};
use ottla_channels::share_channel::{ShareChannel, ShareStates};
use ottla_cluster::{
    reports::log_offsets::{OffsetExchange, OffsetRanges, Positions, Reported},
    view::{DynamicConfig, Published},
};
use ottla_coordinators::group::{CommittedOffsets, Groups, Request, Response};
use ottla_core::base::{Clock, NodeId, Offset, PartitionIndex, TopicPartition};
use ottla_metadata::MetadataImage;
use ottla_observability::{Labels, OTHER, Render};
use ottla_replication::Partitions;
use parking_lot::Mutex;
use tokio::{
    sync::watch,
    time::{self, Instant},
};

use self::{
    ages::{Age, Ages},
    groups::GroupSeries,
    series::{GroupLags, LagSeries, PartitionLag},
    timestamps::TimestampReader,
};

/// A refresh starts at each multiple of this wall time.
const REFRESH_MS: i64 = 5_000;
/// Keeps an early timer from repeating a refresh.
const MARGIN_MS: i64 = 50;
/// How long a refresh waits for a peer.
const PEER_TIMEOUT: Duration = Duration::from_secs(2);
/// The most replicas of a partition that one refresh queries.
const ATTEMPTS: usize = 3;

/// The result of a refresh.
#[derive(Default)]
struct Snapshot {
    groups: GroupSeries,
    series: LagSeries,
    ages: Ages,
    /// Committed offsets whose next record's timestamp is unknown.
    times_left_out: usize,
    /// Committed offsets of partitions whose end offset is unknown.
    partitions_left_out: usize,
    /// Partitions of the offsets topic and the share state topic that are led here but could not be read.
    shards_left_out: usize,
}

impl Snapshot {
    /// Computes the lag of `commits`, which were read at `now_ms`.
    fn with_lag<'a>(
        mut self,
        commits: impl Iterator<Item = Commit<'a>>,
        reported: &Reported,
        previous: &Ages,
        now_ms: i64,
        limit: usize,
    ) -> Self {
        let mut groups = GroupLags::new();
        for Commit { group, id, next, committed } in commits {
            let Some(offsets) = reported.ranges.get(&id) else {
                self.partitions_left_out += 1;
                continue;
            };
            let (records, mut age_ms) = (lag(committed, offsets), Some(0));
            if records > 0 {
                let age =
                    reported.timestamps.get(&(id, next)).map(|it| Age::new(next, *it, now_ms));
                let age = age.or_else(|| previous.recent(group, id, next, now_ms));
                match age {
                    Some(age) => self.ages.insert(group, id, age),
                    None => self.times_left_out += 1,
                }
                age_ms = age.map(|age| age.ms);
            }
            groups.entry(group).or_default().push(PartitionLag { id, committed, records, age_ms });
        }
        Self { series: LagSeries::fit(groups, limit), ..self }
    }
}

/// A group's progress in a partition.
struct Commit<'a> {
    group: &'a str,
    id: TopicPartition,
    /// The first unfinished offset.
    next: Offset,
    /// The same, plus the later records that a share group has finished.
    committed: Offset,
}

/// Refreshes and renders the lag.
pub struct GroupLag {
    config: DynamicConfig,
    published: Published,
    partitions: Arc<Partitions>,
    timestamps: TimestampReader,
    snapshot: Mutex<Arc<Snapshot>>,
}

impl GroupLag {
    /// Also serves the requests of peers for log offsets, until the result is dropped.
    pub fn new(
        config: DynamicConfig,
        published: Published,
        partitions: Arc<Partitions>,
        exchange: &OffsetExchange,
    ) -> Arc<Self> {
        let timestamps = TimestampReader::new(Arc::clone(&partitions));
        let lag = Arc::new(Self {
            config,
            published,
            partitions,
            timestamps,
            snapshot: Mutex::default(),
        });
        let (for_offsets, for_timestamps) = (Arc::downgrade(&lag), Arc::downgrade(&lag));
        exchange.serve(
            Box::new(move |id| {
                let lag = for_offsets.upgrade()?;
                lag.local_offsets(&lag.published.image(), id)
            }),
            Box::new(move |ranges, positions| {
                let lag = for_timestamps.upgrade();
                Box::pin(async move {
                    let Some(lag) = lag else { return Reported::default() };
                    let image = lag.published.image();
                    lag.timestamps.read(ranges, &positions, &image).await
                })
            }),
        );
        lag
    }

    /// Refreshes the snapshot until the node stops.
    pub async fn run(
        self: Arc<Self>,
        groups: Groups,
        shares: ShareChannel,
        exchange: Arc<OffsetExchange>,
        clock: Arc<dyn Clock>,
        mut stop: watch::Receiver<bool>,
    ) {
        let refresh = async {
            while let Some(snapshot) =
                self.refresh(&groups, &shares, &exchange, clock.wall_ms()).await
            {
                *self.snapshot.lock() = Arc::new(snapshot);
                let wait_ms = REFRESH_MS - clock.wall_ms().rem_euclid(REFRESH_MS) + MARGIN_MS;
                time::sleep(Duration::from_millis(wait_ms.unsigned_abs())).await;
            }
        };
        tokio::select! {
            biased;
            _ = stop.wait_for(|stop| *stop) => {}
            () = refresh => {}
        }
        // Other nodes coordinate these groups from now on.
        *self.snapshot.lock() = Arc::default();
    }

    /// Returns `None` if the node is stopping.
    async fn refresh(
        &self,
        groups: &Groups,
        shares: &ShareChannel,
        exchange: &OffsetExchange,
        now_ms: i64,
    ) -> Option<Snapshot> {
        self.timestamps.start_refresh();
        let led = groups.led();
        let calls = led.iter().map(|shard| groups.call_partition(*shard, Request::Committed));
        let mut shards = Vec::new();
        for response in join_all(calls).await {
            if let Ok(Response::Committed(offsets)) = response {
                shards.push(offsets);
            }
        }
        let states = shares.committed().await;
        let shards_left_out =
            led.len() - shards.len() + states.iter().filter(|it| it.is_none()).count();
        let shards = (shards, states.into_iter().flatten().collect());
        let image = self.published.image();
        let limit = super::collector::limits(self.config.node(), &image).max_group_lag_series;
        let limit = usize::try_from(limit).unwrap_or(0);
        let snapshot = Snapshot {
            groups: GroupSeries::fit(&shards.0, limit),
            shards_left_out,
            ..Snapshot::default()
        };
        if commits(&shards, &image).next().is_none() {
            return Some(snapshot);
        }
        // Both passes visit every committed offset, which takes too long for an async worker.
        let blocking = self.partitions.blocking();
        let shards = Arc::new(shards);
        let list = {
            let (shards, image) = (Arc::clone(&shards), Arc::clone(&image));
            move || {
                let positions: Positions =
                    commits(&shards, &image).map(|it| (it.id, it.next)).collect();
                (positions.iter().map(|(id, _)| *id).collect::<BTreeSet<_>>(), positions)
            }
        };
        let (ids, positions) = blocking.run(list).await.ok()?;
        let reported = self.log_offsets(ids, &positions, &image, exchange).await;
        let previous = Arc::clone(&self.snapshot.lock());
        let summarize = move || {
            snapshot.with_lag(commits(&shards, &image), &reported, &previous.ages, now_ms, limit)
        };
        blocking.run(summarize).await.ok()
    }

    /// The offsets of those `partitions` that have a leader and an in-sync replica that responds.
    async fn log_offsets(
        &self,
        partitions: BTreeSet<TopicPartition>,
        positions: &Positions,
        image: &MetadataImage,
        exchange: &OffsetExchange,
    ) -> Reported {
        let (mut local, mut missing) = (OffsetRanges::new(), BTreeSet::new());
        for id in partitions {
            if let Some(offsets) = self.local_offsets(image, id) {
                local.insert(id, offsets);
            } else {
                missing.insert(id);
            }
        }
        // Concurrently, so that the request reaches the relay together with those of the other nodes.
        let relayed = exchange.request_relayed(&missing, positions, image);
        let (mut found, local) = join(relayed, self.timestamps.read(local, positions, image)).await;
        found.merge(local);
        let mut failed = BTreeSet::new();
        for attempt in 0..ATTEMPTS {
            missing.retain(|id| !found.ranges.contains_key(id));
            let mut requests = BTreeMap::<NodeId, Vec<TopicPartition>>::new();
            for id in &missing {
                let node = in_sync_replicas(image, *id).nth(attempt);
                let is_usable =
                    |node: &NodeId| *node != self.config.node_id() && !failed.contains(node);
                if let Some(node) = node.filter(is_usable) {
                    requests.entry(node).or_default().push(*id);
                }
            }
            let deadline = Instant::now() + PEER_TIMEOUT;
            let calls = requests
                .iter()
                .map(|(node, ids)| exchange.request(*node, ids, positions, deadline));
            for (node, response) in requests.keys().zip(join_all(calls).await) {
                match response {
                    Some(offsets) => found.merge(offsets),
                    None => drop(failed.insert(*node)),
                }
            }
        }
        found
    }

    /// The offsets of this node's replica, unless it may be far behind or the partition is leaderless.
    fn local_offsets(&self, image: &MetadataImage, id: TopicPartition) -> Option<Range<Offset>> {
        in_sync_replicas(image, id).find(|node| *node == self.config.node_id())?;
        let replica =
            self.partitions.lookup(id).filter(|replica| !replica.storage().is_offline())?;
        Some(replica.log().log_start_offset()..replica.state().known_high_watermark())
    }

    /// Renders the last snapshot. Partitions with an in-sync replica here use its current offsets.
    pub(crate) fn render(&self, image: &MetadataImage, render: &mut Render) {
        let snapshot = Arc::clone(&self.snapshot.lock());
        snapshot.groups.render(render);
        for (group, partitions) in &snapshot.series.detailed {
            for partition in partitions {
                self.render_partition(group, partition, image, render);
            }
        }
        for (group, records) in &snapshot.series.totals {
            let labels = [("group", group.as_str()), ("topic", OTHER), ("partition", OTHER)];
            render_records(&Labels::new(labels.into_iter()), *records, render);
        }
        for (group, age_ms) in &snapshot.series.max_ages_ms {
            render.gauge(
                "ottla_group_max_lag_seconds",
                "Age of the record that the group reads next, in the partition where it is largest.",
                &[("group", group.as_str())],
                *age_ms as f64 / 1e3,
            );
        }
        render.gauge(
            "ottla_group_lag_times_left_out",
            "Committed offsets that the lag in seconds omits because a timestamp is unknown.",
            &[],
            snapshot.times_left_out as f64,
        );
        render.gauge(
            "ottla_group_lag_partitions_left_out",
            "Committed offsets that the lag omits because the partition's end offset is unknown.",
            &[],
            snapshot.partitions_left_out as f64,
        );
        render.gauge(
            "ottla_group_lag_shards_left_out",
            "Partitions of __consumer_offsets and __share_group_state led by this node whose groups \
             the lag omits because they are loading or did not respond.",
            &[],
            snapshot.shards_left_out as f64,
        );
        render.gauge(
            "ottla_group_lag_partitions_aggregated",
            "Committed offsets that share a lag series because they exceed \
             ottla.metrics.max.group.lag.series.",
            &[],
            snapshot.series.aggregated as f64,
        );
    }

    fn render_partition(
        &self,
        group: &str,
        partition: &PartitionLag,
        image: &MetadataImage,
        render: &mut Render,
    ) {
        let PartitionLag { id, committed, records, age_ms } = *partition;
        let Some(topic) = image.topic(id.topic) else { return };
        let index = id.partition.to_string();
        let labels = [("group", group), ("topic", &*topic.name), ("partition", index.as_str())];
        let labels = Labels::new(labels.into_iter());
        let current = self.local_offsets(image, id);
        render_records(&labels, current.map_or(records, |it| lag(committed, &it)), render);
        if !render.is_detailed() {
            return;
        }
        let help = "The group's committed offset.";
        render.gauge_with("ottla_group_committed_offset", help, &labels, committed.0 as f64);
        if let Some(age_ms) = age_ms {
            let help = "Age of the record that the group reads next; 0 if there is none.";
            render.gauge_with("ottla_group_lag_seconds", help, &labels, age_ms as f64 / 1e3);
        }
    }
}

fn render_records(labels: &Labels, records: u64, render: &mut Render) {
    let help = "Consumer group lag: retained records beyond the group's committed offset.";
    render.gauge_with("ottla_group_lag_records", help, labels, records as f64);
}

/// Each committed offset and share partition, if the partition exists.
fn commits<'a>(
    (shards, states): &'a (Vec<CommittedOffsets>, Vec<ShareStates>),
    image: &'a MetadataImage,
) -> impl Iterator<Item = Commit<'a>> {
    let commits = shards.iter().flat_map(|shard| shard.iter_in(image)).filter_map(|commit| {
        let (topic, partition) =
            (image.topic_by_name(commit.topic)?, PartitionIndex(commit.partition));
        topic.partition(partition)?;
        // Clients read a negative offset as no commit.
        (commit.offset >= 0).then_some(())?;
        let (id, next) = (TopicPartition { topic: topic.id, partition }, Offset(commit.offset));
        Some(Commit { group: commit.group, id, next, committed: next })
    });
    let shared = states.iter().flat_map(ShareStates::positions);
    let shared = shared.map(|(group, id, next, committed)| Commit { group, id, next, committed });
    commits.chain(shared.filter(|commit| image.partition(commit.id).is_some()))
}

/// The leader and then its in-sync followers. Empty if the partition is leaderless.
fn in_sync_replicas(image: &MetadataImage, id: TopicPartition) -> impl Iterator<Item = NodeId> {
    let led = image.partition(id).and_then(|partition| Some((partition.leader?, &partition.isr)));
    led.into_iter().flat_map(|(leader, isr)| {
        std::iter::once(leader).chain(isr.iter().copied().filter(move |node| *node != leader))
    })
}

/// Records below the log start offset can no longer be consumed, so they do not count.
fn lag(committed: Offset, log: &Range<Offset>) -> u64 {
    u64::try_from(log.end.0.saturating_sub(committed.max(log.start).0)).unwrap_or(0)
}
