//! The fetch path below the ACL and epoch checks, over real partitions on simulated disks.
//!
//! The tests named `cost_*` guard its speed. They count partition reads, file reads and allocations
//! for a fixed input, so they do not depend on timing.

use std::{pin::pin, sync::Arc, time::Duration};

use bytes::Bytes;
use futures::FutureExt as _;
use kafka_protocol::messages::{
    FetchRequest,
    fetch_request::{FetchPartition, FetchTopic},
    fetch_response::PartitionData,
};
use ottla_core::{
    base::{Offset, PartitionIndex, TopicId, TopicPartition},
    protocol::{
        ResponseError, StrBytes,
        batch::{BatchBuilder, BatchOptions, Batches, NewRecord},
        fetch_response::{self, FetchResponse},
    },
};
use ottla_log::{Origin, SimDir};
use ottla_replication::{
    Acks, Carrier, Isolation, Partition, Partitions, Records, Source,
    simulated::{image, opened},
};
use tokio::time;

use crate::records::{
    fetch::topics,
    fetch_poll::{Plan, Poll, Target},
    fetch_session::{ConnectionFetches, FetchSessions, Limits},
};

const TOPIC: TopicId = TopicId(uuid::Uuid::from_u128(7));

/// A request for these partitions of topic `t` and their offsets, which does not wait.
pub(crate) fn request(
    session_id: i32,
    epoch: i32,
    offsets: impl IntoIterator<Item = (i32, i64)>,
) -> FetchRequest {
    let partition = |(index, offset)| {
        let partition = FetchPartition::default().with_partition(index).with_fetch_offset(offset);
        partition.with_partition_max_bytes(1 << 20)
    };
    let topic = FetchTopic::default().with_topic(StrBytes::from_static_str("t").into());
    FetchRequest::default()
        .with_session_id(session_id)
        .with_session_epoch(epoch)
        .with_topics(vec![topic.with_partitions(offsets.into_iter().map(partition).collect())])
}

pub(crate) fn long_poll(request: FetchRequest, min_bytes: usize) -> FetchRequest {
    request.with_max_wait_ms(30_000).with_min_bytes(min_bytes as i32)
}

pub(crate) fn batch() -> Bytes {
    let mut builder = BatchBuilder::new(BatchOptions::default());
    builder.push(&NewRecord { timestamp_ms: 1, value: Some(&[7; 100]), ..NewRecord::default() });
    builder.build().unwrap().bytes().clone()
}

pub(crate) struct Broker {
    dirs: [SimDir; 2],
    pub(crate) partitions: Partitions,
    sessions: FetchSessions,
    connection: ConnectionFetches,
}

pub(crate) struct Response {
    pub(crate) body: FetchResponse<Records>,
    partition_reads: usize,
}

impl Broker {
    pub(crate) async fn with_partitions(count: i32) -> Self {
        let dirs = [SimDir::named("-a"), SimDir::named("-b")];
        let partitions = opened(&dirs, &image(TOPIC, count)).await;
        let limits =
            Limits { slots: 9, partitions: 9_999, connection_partitions: 9_999, eviction_ms: 0 };
        let sessions = FetchSessions::new(limits, 1);
        Self { dirs, partitions, sessions, connection: ConnectionFetches::default() }
    }

    pub(crate) fn partition(&self, index: i32) -> Arc<Partition> {
        let id = TopicPartition { topic: TOPIC, partition: PartitionIndex(index) };
        self.partitions.lookup(id).unwrap()
    }

    pub(crate) async fn append(&self, indexes: impl IntoIterator<Item = i32>) {
        for index in indexes {
            let (partition, carrier) = (self.partition(index), Carrier::default());
            let appended = partition.append(vec![batch()], carrier, Acks::All, Origin::Client);
            appended.await.unwrap().unwrap();
        }
    }

    /// Opens a session for the first `count` partitions, from their start.
    async fn open(&self, count: i32) -> i32 {
        self.fetch(request(0, 0, (0..count).map(|index| (index, 0)))).await.body.session_id
    }

    pub(crate) async fn fetch(&self, request: FetchRequest) -> Response {
        let mut lease = self.sessions.begin(&request, 12, &self.connection, 0).await.unwrap();
        let plan = Plan {
            min_bytes: request.min_bytes as usize,
            max_bytes: request.max_bytes as usize,
            isolation: Isolation::ReadCommitted,
            source: Source::Leader,
            meter: None,
        };
        let mut poll = Poll::new(lease.table(), plan);
        poll.check(|entry| {
            let replica = self.partition(entry.index.0);
            Ok(Target { replica, nearer: None, diverging: None, needs_check: false })
        });
        let wait = Duration::from_millis(request.max_wait_ms as u64);
        poll.run((!wait.is_zero()).then(|| time::sleep(wait))).await;
        let (partition_reads, visits) = (poll.reads, poll.finish());
        let topics = topics(&mut lease, visits, Isolation::ReadCommitted, |entry, error| {
            PartitionData::default()
                .with_partition_index(entry.index.0)
                .with_error_code(error.code())
        });
        let body =
            FetchResponse { session_id: lease.session_id, topics, ..FetchResponse::error(0) };
        Response { body, partition_reads }
    }

    fn file_reads(&self) -> u64 {
        self.dirs.iter().map(SimDir::reads).sum()
    }

    /// Serves a request up to the bytes for the socket. Returns the number of partition reads, file
    /// reads and allocations, and the size of the records.
    fn cost(&self, request: FetchRequest) -> (usize, u64, u64, usize) {
        let (before, mut buffer) = (self.file_reads(), vec![0; 1 << 20]);
        let (mut partition_reads, mut bytes) = (0, 0);
        let allocations = allocation_counter::measure(|| {
            let response = self.fetch(request).now_or_never().unwrap();
            partition_reads = response.partition_reads;
            for part in fetch_response::encode(12, 0, response.body).unwrap() {
                if let fetch_response::Part::Records(records) = part {
                    let length = records.len_bytes() as usize;
                    assert!(records.read_cached_at(0, &mut buffer[..length]));
                    bytes += length;
                }
            }
        });
        (partition_reads, self.file_reads() - before, allocations.count_total, bytes)
    }
}

impl Response {
    pub(crate) fn partitions(&self) -> impl Iterator<Item = &fetch_response::Partition<Records>> {
        self.body.topics.iter().flat_map(|topic| &topic.partitions)
    }

    /// Each partition in the response, with the offsets of its batches.
    pub(crate) fn batches(&self) -> Vec<(i32, Vec<i64>)> {
        let offsets = |records: &Records| {
            let mut bytes = vec![0; records.len_bytes() as usize];
            let mut stored = bytes.clone();
            assert!(records.read_cached_at(0, &mut bytes));
            records.read_at(0, &mut stored).unwrap();
            assert_eq!(bytes, stored);
            let batches = Batches::parse_stored(bytes.into()).unwrap();
            batches.iter().map(|batch| batch.base_offset().0).collect::<Vec<_>>()
        };
        let partitions = self.partitions().map(|partition| {
            let offsets = partition.records.as_ref().map(offsets).unwrap_or_default();
            (partition.data.partition_index, offsets)
        });
        partitions.collect()
    }
}

#[tokio::test(start_paused = true)]
async fn cost_of_a_session_depends_only_on_the_partitions_that_changed() {
    let broker = Broker::with_partitions(400).await;
    let id = broker.open(400).await;
    broker.append(100..140).await;
    let (reads, file_reads, allocations, bytes) = broker.cost(request(id, 1, []));
    assert_eq!((reads, file_reads, bytes), (40, 0, 40 * batch().len()));
    assert!(allocations <= 20, "{allocations} allocations");

    let advanced = request(id, 2, (100..140).map(|index| (index, 1)));
    let (reads, file_reads, allocations, bytes) = broker.cost(advanced);
    assert_eq!((reads, file_reads, bytes), (40, 0, 0));
    assert!(allocations <= 8, "{allocations} allocations");

    let (reads, file_reads, allocations, _) = broker.cost(request(id, 3, []));
    assert_eq!((reads, file_reads), (0, 0));
    assert!(allocations <= 4, "{allocations} allocations");
}

#[tokio::test(start_paused = true)]
async fn cost_without_a_session_has_no_read_or_allocation_per_idle_partition() {
    let broker = Broker::with_partitions(400).await;
    // librdkafka rotates its partitions.
    let from = |first: i32| request(0, -1, (0..400).map(|index| ((first + index) % 400, 0)));
    assert_eq!(broker.fetch(from(0)).await.partition_reads, 400);
    broker.append([5, 300]).await;
    let (reads, file_reads, allocations, bytes) = broker.cost(from(1));
    assert_eq!((reads, file_reads, bytes), (2, 0, 2 * batch().len()));
    assert!(allocations <= 14, "{allocations} allocations");

    let batches = broker.fetch(from(299)).await.batches();
    assert_eq!(batches.len(), 400);
    assert_eq!(batches[..3], [(299, vec![]), (300, vec![0]), (301, vec![])]);
    let fewer = broker.fetch(request(0, -1, [(7, 0), (5, 0), (7, 0)])).await;
    assert_eq!(fewer.batches(), [(7, vec![]), (5, vec![0])]);
}

#[tokio::test(start_paused = true)]
async fn cost_of_a_wake_up_is_one_read_per_changed_partition() {
    let broker = Broker::with_partitions(100).await;
    let id = broker.open(100).await;
    let mut fetch = pin!(broker.fetch(long_poll(request(id, 1, []), 3 * batch().len())));
    for index in [60, 20] {
        assert!(futures::poll!(&mut fetch).is_pending());
        broker.append([index]).await;
    }
    assert!(futures::poll!(&mut fetch).is_pending(), "min_bytes is not reached");
    broker.append([60]).await;
    let response = fetch.now_or_never().unwrap();
    assert_eq!(response.batches(), [(20, vec![0]), (60, vec![0, 1])]);
    assert_eq!(response.partition_reads, 2);
}

#[tokio::test(start_paused = true)]
async fn records_from_before_the_wait_count_towards_min_bytes() {
    let broker = Broker::with_partitions(2).await;
    let id = broker.open(2).await;
    broker.append([1]).await;
    let mut fetch = pin!(broker.fetch(long_poll(request(id, 1, []), 2 * batch().len())));
    assert!(futures::poll!(&mut fetch).is_pending());
    broker.append([0]).await;
    assert_eq!(fetch.now_or_never().unwrap().batches(), [(0, vec![0]), (1, vec![0])]);

    // Too few bytes are returned when the wait expires.
    let mut fetch = pin!(broker.fetch(long_poll(request(id, 2, [(0, 1), (1, 1)]), 1 << 20)));
    assert!(futures::poll!(&mut fetch).is_pending());
    broker.append([1]).await;
    assert_eq!(fetch.await.batches(), [(1, vec![1])]);
}

#[tokio::test(start_paused = true)]
async fn partitions_take_turns_in_a_full_response() {
    let broker = Broker::with_partitions(3).await;
    let id = broker.open(3).await;
    broker.append([0, 1, 2]).await;
    let one_batch = async |epoch| broker.fetch(request(id, epoch, []).with_max_bytes(1)).await;
    // The others have a new high watermark.
    assert_eq!(one_batch(1).await.batches(), [(0, vec![0]), (1, vec![]), (2, vec![])]);
    for (epoch, index) in [(2, 1), (3, 2), (4, 0)] {
        assert_eq!(one_batch(epoch).await.batches(), [(index, vec![0])]);
    }
}

#[tokio::test(start_paused = true)]
async fn an_idle_partition_reports_a_new_log_start_offset_and_a_lost_leadership() {
    let broker = Broker::with_partitions(2).await;
    broker.append([1, 1]).await;
    let id = broker.fetch(request(0, 0, [(0, 0), (1, 2)])).await.body.session_id;
    broker.partition(1).delete_records(Some(Offset(1))).unwrap();
    let response = broker.fetch(request(id, 1, [])).await;
    let starts =
        response.partitions().map(|one| (one.data.partition_index, one.data.log_start_offset));
    assert_eq!(starts.collect::<Vec<_>>(), [(1, 1)]);

    let mut fetch = pin!(broker.fetch(long_poll(request(id, 2, []), 1)));
    assert!(futures::poll!(&mut fetch).is_pending());
    broker.partitions.rest_all();
    // An error is repeated in every response.
    for response in [fetch.now_or_never().unwrap(), broker.fetch(request(id, 3, [])).await] {
        let errors: Vec<_> = response.partitions().map(|one| one.data.error_code).collect();
        assert_eq!(errors, [ResponseError::NotLeaderOrFollower.code(); 2]);
    }
}

#[tokio::test(start_paused = true)]
async fn a_cancelled_or_overtaken_long_poll_loses_no_change() {
    let broker = Broker::with_partitions(2).await;
    let id = broker.open(2).await;
    broker.append([0]).await;
    assert!(broker.fetch(long_poll(request(id, 1, []), 1 << 20)).now_or_never().is_none());
    broker.append([1]).await;
    let both = [(0, vec![0]), (1, vec![0])];
    assert_eq!(broker.fetch(request(id, 2, [])).await.batches(), both);

    let started = time::Instant::now();
    let first = broker.fetch(long_poll(request(id, 3, [(0, 1), (1, 1)]), 1));
    let (first, second) = futures::join!(first, broker.fetch(request(id, 4, [(1, 0)])));
    assert_eq!((first.batches(), second.batches()), (vec![], vec![(1, vec![0])]));
    assert_eq!(started.elapsed(), Duration::ZERO);
}

#[tokio::test(start_paused = true)]
async fn cold_reads_from_two_directories_fill_the_response_in_request_order() {
    let broker = Broker::with_partitions(5).await;
    for _ in 0..20 {
        broker.append(0..5).await;
    }
    assert_ne!(broker.partition(0).log().directory(), broker.partition(1).log().directory());
    // Only partition 1 starts among its newest batches, whose positions are cached.
    let offsets = [(0, 0), (1, 18), (2, 5), (3, 0), (4, 0)];
    let max_bytes = (20 + 2 + 15 + 3) * batch().len() + 80;
    let response = broker.fetch(request(0, -1, offsets).with_max_bytes(max_bytes as i32)).await;
    let expected = [0..20, 18..20, 5..20, 0..3, 0..0].map(Vec::from_iter);
    assert_eq!(response.batches(), (0..).zip(expected).collect::<Vec<_>>());
}
