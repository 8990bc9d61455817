//! Prefetches partitions with `read_committed`, each into a bounded queue of its own.
//!
//! A consumer cannot serve here, because a task that waits for one input must not stop the others
//! and needs each partition's last stable offset.

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    ops::Range,
    sync::Arc,
    time::Duration,
};

use futures::{StreamExt as _, stream::FuturesUnordered};
use kafka_protocol::messages::{FetchResponse, fetch_response::PartitionData};
use ottla_client::{
    BatchError, Client, ClientError, ConsumedRecord, ConsumerConfig, Fetched, Header, OffsetSpec,
    Partition, RawBatch, WireError,
};
use parking_lot::Mutex;
use tokio::{
    sync::Notify,
    time::{Instant, sleep_until},
};

use super::{
    compute::Background,
    errors::{self, During as _},
    gaps,
    metadata::{self, Topic},
};
use crate::{
    format::read_noting_renamed,
    model::{Error, ErrorKind, Result, SourceKind},
};

/// The size of one fetch, which its partitions share.
const FETCH_BYTES: usize = 4 << 20;
const MAX_WAIT: Duration = Duration::from_millis(500);
const MIN_WAIT: Duration = Duration::from_millis(2);
const RETRY_BACKOFF: Duration = Duration::from_millis(100);
const METADATA_INTERVAL: Duration = Duration::from_secs(5);

/// Wakes a query when one of its fetchers has news.
#[derive(Default)]
pub(super) struct Arrivals {
    changed: Notify,
    error: Mutex<Option<Error>>,
}

impl Arrivals {
    /// Returns if there was news since the last call. Cancel-safe.
    pub(super) async fn changed(&self) {
        self.changed.notified().await;
    }

    pub(super) fn notify(&self) {
        self.changed.notify_one();
    }

    pub(super) fn check(&self) -> Result<()> {
        self.error.lock().clone().map_or(Ok(()), Err)
    }
}

/// A partition to read.
pub(super) struct Assignment {
    pub(super) topic: Topic,
    pub(super) partition: i32,
    pub(super) offset: i64,
    /// Where to stop. A reader without one follows the partition.
    pub(super) end_offset: Option<i64>,
    /// Deleted records below this offset are skipped. Any other is an error.
    pub(super) skips_below: i64,
}

/// Starts to fetch, and returns one reader for each assignment. Dropping the handle stops it.
pub(super) fn spawn(
    client: Client,
    assignments: Vec<Assignment>,
    arrivals: &Arc<Arrivals>,
) -> (Background, Vec<Reader>) {
    let has_space = Arc::new(Notify::new());
    let (mut feeds, mut readers) = (Vec::new(), Vec::new());
    for assignment in assignments {
        let partition = Partition::new(Arc::clone(&assignment.topic.name), assignment.partition);
        let queue = Arc::new(Mutex::new(Queue::default()));
        readers.push(Reader {
            partition: partition.clone(),
            topic_partitions: assignment.topic.partitions,
            queue: Arc::clone(&queue),
            has_space: Arc::clone(&has_space),
            batches: VecDeque::new(),
            records: Vec::new(),
            taken: 0,
            renamed: Vec::new(),
            position: assignment.offset,
            chunk_end: assignment.offset,
            end_offset: assignment.end_offset.unwrap_or(i64::MAX),
        });
        feeds.push(Feed {
            assignment,
            partition,
            queue,
            failing_since: None,
            fatal_since: None,
            is_blocked: false,
        });
    }
    let fetcher = Fetcher {
        partition_bytes: (FETCH_BYTES / feeds.len().max(1)).clamp(32 << 10, 1 << 20),
        client,
        feeds,
        arrivals: Arc::clone(arrivals),
        has_space,
        refresh_at: Instant::now(),
        consumed_at: Instant::now(),
        turn: 0,
    };
    let arrivals = Arc::clone(arrivals);
    let task = Background::spawn(async move {
        if let Err(error) = fetcher.run().await {
            *arrivals.error.lock() = Some(error);
            arrivals.changed.notify_one();
        }
    });
    (task, readers)
}

#[derive(Default)]
struct Queue {
    /// Each with the offset that follows it.
    chunks: VecDeque<(Fetched, i64)>,
    bytes: usize,
    /// Unknown before the first fetch and after a failed one.
    last_stable_offset: Option<i64>,
    /// The offsets that were deleted before they were fetched.
    deleted: Vec<Range<i64>>,
    /// The offset of a [rewind](Reader::rewind) that the fetcher has yet to apply.
    rewind: Option<i64>,
}

/// Reads the committed records of one partition.
pub(super) struct Reader {
    pub(super) partition: Partition,
    pub(super) topic_partitions: i32,
    queue: Arc<Mutex<Queue>>,
    has_space: Arc<Notify>,
    /// The rest of the current chunk.
    batches: VecDeque<RawBatch>,
    records: Vec<ConsumedRecord>,
    taken: usize,
    /// The offsets of the `records` in which a header's name is not UTF-8.
    renamed: Vec<i64>,
    position: i64,
    chunk_end: i64,
    end_offset: i64,
}

impl Reader {
    /// The offset after everything that [`read`](Self::read) has returned or skipped.
    pub(super) const fn position(&self) -> i64 {
        self.position
    }

    pub(super) const fn is_finished(&self) -> bool {
        self.position >= self.end_offset
    }

    /// Whether [`read`](Self::read) would advance the position.
    pub(super) fn has_data(&self) -> bool {
        !self.is_finished()
            && (self.position < self.chunk_end || !self.queue.lock().chunks.is_empty())
    }

    /// The distance to the last stable offset, if that is known.
    pub(super) fn lag(&self) -> Option<i64> {
        let end = self.queue.lock().last_stable_offset?;
        Some((end.min(self.end_offset) - self.position).max(0))
    }

    /// The offsets that it has skipped or will skip because they were deleted. Each is returned once.
    pub(super) fn take_deleted(&self) -> Vec<Range<i64>> {
        std::mem::take(&mut self.queue.lock().deleted)
    }

    /// Returns up to `limit` records, which may be none although the position advances.
    pub(super) fn read(&mut self, limit: usize) -> Result<&[ConsumedRecord]> {
        self.read_noting_renamed(limit, SourceKind::Stream).map(|(records, _)| records)
    }

    /// Like [`read`](Self::read), for a source of this `kind`. It also returns ascending offsets, which
    /// include those of the records in which a header's name is not UTF-8.
    pub(super) fn read_noting_renamed(
        &mut self,
        limit: usize,
        kind: SourceKind,
    ) -> Result<(&[ConsumedRecord], &[i64])> {
        if self.taken == self.records.len() {
            self.refill(limit, kind).map_err(|error| {
                Error::fatal(format_args!("cannot read partition {}: {error}", self.partition))
            })?;
        }
        let start = self.taken;
        self.taken = self.records.len().min(start.saturating_add(limit));
        self.position = match (self.records.get(self.taken), self.batches.front()) {
            (Some(record), _) => record.offset,
            (None, Some(batch)) => batch.base_offset.max(self.position),
            (None, None) => self.chunk_end,
        };
        Ok((&self.records[start..self.taken], &self.renamed))
    }

    /// Discards what was fetched, and continues at an earlier `offset`.
    pub(super) fn rewind(&mut self, offset: i64) {
        self.batches.clear();
        (self.taken, self.position, self.chunk_end) = (self.records.len(), offset, offset);
        let mut queue = self.queue.lock();
        queue.chunks.clear();
        (queue.bytes, queue.rewind) = (0, Some(offset));
        self.has_space.notify_one();
    }

    fn refill(&mut self, wanted: usize, kind: SourceKind) -> Result<(), BatchError> {
        self.records.clear();
        self.renamed.clear();
        self.taken = 0;
        if self.batches.is_empty() {
            let mut queue = self.queue.lock();
            let Some((chunk, end)) = queue.chunks.pop_front() else { return Ok(()) };
            queue.bytes -= chunk.bytes.len();
            drop(queue);
            self.has_space.notify_one();
            (self.batches, self.chunk_end) = (chunk.visible_batches()?.into(), end);
        }
        // A compressed batch can be far larger than its chunk, so the bytes are limited too.
        let mut bytes = 0;
        while self.records.len() < wanted
            && bytes < FETCH_BYTES
            && let Some(batch) = self.batches.pop_front()
        {
            let unread = self.position..self.end_offset;
            let (records, renamed) = read_noting_renamed(&batch, kind)?;
            self.renamed.extend(renamed.into_iter().filter(|offset| unread.contains(offset)));
            for record in records.into_iter().filter(|it| unread.contains(&it.offset)) {
                bytes += [&record.key, &record.value]
                    .into_iter()
                    .flatten()
                    .map(|it| it.len())
                    .sum::<usize>();
                let size = |it: &Header| {
                    size_of::<Header>() + it.name.len() + it.value.as_ref().map_or(0, |it| it.len())
                };
                bytes += record.headers.iter().map(size).sum::<usize>();
                self.records.push(record);
            }
        }
        Ok(())
    }
}

struct Feed {
    /// Its offset is the fetch position.
    assignment: Assignment,
    partition: Partition,
    queue: Arc<Mutex<Queue>>,
    failing_since: Option<Instant>,
    /// Since when every error has been a permanent one.
    fatal_since: Option<Instant>,
    /// Whether it waits for the next metadata refresh.
    is_blocked: bool,
}

struct Fetcher {
    client: Client,
    feeds: Vec<Feed>,
    partition_bytes: usize,
    arrivals: Arc<Arrivals>,
    has_space: Arc<Notify>,
    refresh_at: Instant,
    /// When a reader last took a chunk.
    consumed_at: Instant,
    turn: usize,
}

/// The feeds of one request, each with its leader epoch.
type Requested = Vec<(usize, i32)>;

impl Fetcher {
    async fn run(mut self) -> Result<()> {
        let (lane, has_space) = (self.client.lane(), Arc::clone(&self.has_space));
        let mut in_flight = FuturesUnordered::new();
        let (mut busy_nodes, mut busy_feeds) = (BTreeSet::new(), BTreeSet::new());
        while !self.feeds.is_empty() {
            if Instant::now() >= self.refresh_at {
                self.refresh().await?;
            }
            for (node, (requested, config)) in self.plan(&busy_nodes, &busy_feeds)? {
                busy_nodes.insert(node);
                busy_feeds.extend(requested.iter().map(|(index, _)| *index));
                let partitions = requested.iter().map(|&(index, epoch)| {
                    let Feed { partition, assignment, .. } = &self.feeds[index];
                    (partition.clone(), assignment.topic.id, epoch, assignment.offset)
                });
                let (client, partitions) = (self.client.clone(), partitions.collect::<Vec<_>>());
                in_flight.push(async move {
                    let response = ottla_client::fetch(&client, node, lane, &config, &partitions);
                    (node, requested, response.await)
                });
            }
            tokio::select! {
                Some((node, requested, response)) = in_flight.next() => {
                    busy_nodes.remove(&node);
                    for (index, _) in &requested {
                        busy_feeds.remove(index);
                    }
                    self.receive(node, requested, response).await?;
                    self.arrivals.changed.notify_one();
                }
                () = has_space.notified() => self.consumed_at = Instant::now(),
                () = sleep_until(self.refresh_at) => {}
            }
        }
        Ok(())
    }

    /// Finds the leaders, and fails if a topic was deleted, recreated or given more partitions.
    async fn refresh(&mut self) -> Result<()> {
        let topics: BTreeMap<&str, &Topic> =
            self.feeds.iter().map(|it| (&*it.partition.topic, &it.assignment.topic)).collect();
        let names: Vec<&str> = topics.keys().copied().collect();
        let refreshed = metadata::within_timeout(&self.client, self.client.refresh(&names, false));
        match refreshed.await {
            Ok(()) => {
                let view = self.client.view();
                for (name, expected) in topics {
                    if let Some(found) = view.topic(name) {
                        expected.verify(found.id, found.partitions.len())?;
                    }
                }
            }
            Err(error) if error.is_retriable() => {
                tracing::debug!(%error, "cannot refresh metadata");
            }
            Err(error) => return Err(error).during("read the metadata of the query's inputs"),
        }
        self.feeds.iter_mut().for_each(|feed| feed.is_blocked = false);
        self.refresh_at = Instant::now() + METADATA_INTERVAL;
        Ok(())
    }

    /// One request for each leader that has none in flight.
    fn plan(
        &mut self,
        busy_nodes: &BTreeSet<i32>,
        busy_feeds: &BTreeSet<usize>,
    ) -> Result<BTreeMap<i32, (Requested, ConsumerConfig)>> {
        let view = self.client.view();
        let mut requests = BTreeMap::<i32, (Requested, Duration)>::new();
        for index in 0..self.feeds.len() {
            let Feed { assignment, partition, queue, is_blocked, .. } = &mut self.feeds[index];
            // The response to a request in flight must still be discarded.
            if let Some(offset) = queue.lock().rewind.take_if(|_| !busy_feeds.contains(&index)) {
                assignment.offset = offset;
            }
            let is_finished = assignment.end_offset.is_some_and(|end| assignment.offset >= end);
            if *is_blocked || is_finished || busy_feeds.contains(&index) {
                continue;
            }
            let found =
                view.topic(&partition.topic).and_then(|it| it.partition(partition.partition));
            let Some(found) = found.filter(|found| found.leader >= 0) else {
                let error = match view.errors.get(&partition.topic) {
                    Some(error) => metadata::topic_error(&partition.topic, *error),
                    None => Error::retriable(format_args!("partition {partition} has no leader")),
                };
                self.fail(index, error)?;
                continue;
            };
            if busy_nodes.contains(&found.leader) {
                continue;
            }
            let (requested, max_wait) =
                requests.entry(found.leader).or_insert((Vec::new(), MAX_WAIT));
            let queue = queue.lock();
            if queue.bytes >= self.partition_bytes / 2 || queue.chunks.len() >= 64 {
                // A long poll for the other partitions would delay this one once it is consumed.
                *max_wait = (*max_wait).min((self.consumed_at.elapsed() / 2).max(MIN_WAIT));
                continue;
            }
            if queue.last_stable_offset.is_none() {
                *max_wait = Duration::ZERO;
            }
            requested.push((index, found.leader_epoch));
        }
        requests.retain(|_, (requested, _)| !requested.is_empty());
        self.turn = self.turn.wrapping_add(requests.len());
        let requests = requests.into_iter().map(|(node, (mut requested, max_wait))| {
            // A broker fills its response in order, so a fixed order would starve the last ones.
            let first = self.turn.wrapping_mul(7919) % requested.len();
            requested.rotate_left(first);
            let config = ConsumerConfig {
                max_wait,
                max_bytes: FETCH_BYTES as i32,
                partition_max_bytes: self.partition_bytes as i32,
                read_committed: true,
                ..ConsumerConfig::default()
            };
            (node, (requested, config))
        });
        Ok(requests.collect())
    }

    async fn receive(
        &mut self,
        node: i32,
        requested: Requested,
        response: Result<FetchResponse, ClientError>,
    ) -> Result<()> {
        let response = match response {
            Ok(response) => response,
            Err(error) => {
                let error = errors::client(&error).context("cannot fetch");
                if error.kind != ErrorKind::Retriable {
                    return Err(error);
                }
                return requested
                    .iter()
                    .try_for_each(|(index, _)| self.fail(*index, error.clone()));
            }
        };
        let mut unanswered: BTreeMap<Partition, (usize, i32)> =
            requested.into_iter().map(|it| (self.feeds[it.0].partition.clone(), it)).collect();
        let mut received = Vec::new();
        for topic in response.responses {
            let name = self.feeds.iter().map(|feed| &feed.assignment.topic).find(|known| {
                if topic.topic_id.is_nil() {
                    *known.name == **topic.topic
                } else {
                    known.id.0 == topic.topic_id
                }
            });
            let Some(name) = name.map(|known| Arc::clone(&known.name)) else { continue };
            for data in topic.partitions {
                let partition = Partition::new(Arc::clone(&name), data.partition_index);
                let Some((index, epoch)) = unanswered.remove(&partition) else { continue };
                match WireError::try_from_code(data.error_code) {
                    None => received.push((index, epoch, data)),
                    Some(WireError::OffsetOutOfRange) => {
                        self.skip_deleted(index, node, epoch).await?;
                    }
                    // A broker that has just started may not know the topic. The metadata decides.
                    Some(WireError::UnknownTopicOrPartition | WireError::UnknownTopicId) => {
                        let message = format!("broker {node} does not know partition {partition}");
                        self.fail(index, Error::retriable(message))?;
                    }
                    Some(error) => self.fail(index, metadata::topic_error(&name, error))?,
                }
            }
        }
        // A task that sees a stream's record must also see that its table has new ones.
        for (index, _, data) in &received {
            self.feeds[*index].queue.lock().last_stable_offset = Some(data.last_stable_offset);
        }
        for (index, epoch, data) in received {
            self.feeds[index].push(node, epoch, data);
        }
        for (partition, (index, _)) in unanswered {
            let code = response.error_code;
            let message = format!("broker {node} did not return {partition} (error code {code})");
            self.fail(index, Error::retriable(message))?;
        }
        Ok(())
    }

    async fn skip_deleted(&mut self, index: usize, node: i32, epoch: i32) -> Result<()> {
        let feed = &mut self.feeds[index];
        let (partition, offset) = (feed.partition.clone(), feed.assignment.offset);
        let start =
            metadata::offsets(&self.client, [partition.clone()], OffsetSpec::Earliest, false);
        let start = start.await?[&partition];
        if start <= offset {
            let message = format!(
                "offset {offset} of partition {partition} does not exist, because the partition was \
                 truncated; create the query again"
            );
            return self.fail(index, Error::fatal(message));
        }
        if start > feed.assignment.skips_below {
            return Err(gaps::error(&partition, &(offset.max(feed.assignment.skips_below)..start)));
        }
        tracing::warn!(%partition, offset, start, "skipping records that retention has deleted");
        let end = feed.assignment.end_offset.map_or(start, |end| end.min(start));
        feed.queue.lock().deleted.push(offset..end);
        feed.enqueue(node, epoch, PartitionData::default(), start);
        Ok(())
    }

    /// Retries a partition after a metadata refresh, until it has failed for too long. Even a
    /// missing topic gets a short time, because a broker's metadata can lag.
    fn fail(&mut self, index: usize, error: Error) -> Result<()> {
        let (feed, now) = (&mut self.feeds[index], Instant::now());
        let failing_for = now - *feed.failing_since.get_or_insert(now);
        feed.fatal_since =
            feed.fatal_since.or(Some(now)).filter(|_| error.kind == ErrorKind::Fatal);
        let gives_up = match error.kind {
            ErrorKind::Retriable => failing_for >= self.client.config().operation_timeout,
            _ => feed.fatal_since.is_none_or(|since| now - since >= metadata::PROPAGATION_TIMEOUT),
        };
        if gives_up {
            return Err(error);
        }
        tracing::debug!(%error, partition = %feed.partition, "retrying the fetch");
        feed.is_blocked = true;
        feed.queue.lock().last_stable_offset = None;
        self.client.invalidate();
        let backoff = (failing_for / 4).clamp(RETRY_BACKOFF, Duration::from_secs(1));
        self.refresh_at = self.refresh_at.min(now + backoff);
        Ok(())
    }
}

impl Feed {
    fn push(&mut self, node: i32, epoch: i32, data: PartitionData) {
        (self.failing_since, self.fatal_since) = (None, None);
        let last = ottla_client::batches(data.records.clone().unwrap_or_default()).last();
        let end = last.map(|last| last.last_offset.saturating_add(1));
        if let Some(end) = end.filter(|end| *end > self.assignment.offset) {
            self.enqueue(node, epoch, data, end);
        }
    }

    fn enqueue(&mut self, by: i32, leader_epoch: i32, data: PartitionData, end: i64) {
        let from = std::mem::replace(&mut self.assignment.offset, end);
        let chunk =
            Fetched::from_response(self.partition.clone(), from, (by, leader_epoch), true, data);
        let mut queue = self.queue.lock();
        if queue.rewind.is_none() {
            queue.bytes += chunk.bytes.len();
            queue.chunks.push_back((chunk, end));
        }
    }
}
