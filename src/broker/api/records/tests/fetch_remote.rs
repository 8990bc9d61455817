//! Fetches and timestamp lookups over real partitions with evicted records, in virtual time.

use std::{ops::Range, pin::pin, time::Duration};

use futures::FutureExt as _;
use kafka_protocol::messages::FetchRequest;
use ottla_core::{
    base::{LeaderEpoch, Offset},
    protocol::ResponseError,
};
use ottla_log::StoredCopy;
use ottla_replication::{Isolation, Source};
use ottla_tiering::tier_reader::{TierReader, simulated::SimulatedStore as Store};
use tokio::time::{Instant, sleep};

use super::fetch::{Broker, Response, batch, long_poll, request};
use crate::records::timestamps;

const STORAGE_ERROR: i16 = ResponseError::KafkaStorageError.code();

/// Four partitions. Those in `evicted` have offsets 0 to 2 only in the store, and 3 on the disk.
async fn without_reader(evicted: Range<i32>) -> (Broker, Store) {
    let (broker, store) = (Broker::with_partitions(4).await, Store::new(1));
    for index in evicted {
        broker.append([index; 3]).await;
        let (partition, end) = (broker.partition(index), Offset(3));
        let all =
            partition.fetch(Offset(0), 1 << 20, true, Isolation::ReadCommitted, Source::Leader);
        let slice = all.unwrap().records.unwrap();
        let mut bytes = vec![0; slice.len_bytes as usize];
        slice.read_at(0, &mut bytes).unwrap();
        store.upload(&mut Store::manifest(partition.id()), bytes, end, &[]).await;
        let copy = StoredCopy { end, last_epoch: LeaderEpoch(0), incarnation: 0 };
        partition.log().evict(copy, None, end, 0).unwrap();
        assert_eq!(partition.log().evicted().offsets(), Some(Offset(0)..end));
        broker.append([index]).await;
    }
    (broker, store)
}

async fn tiered(evicted: Range<i32>) -> (Broker, Store) {
    let (broker, store) = without_reader(evicted).await;
    broker.partitions.set_tier_reader(TierReader::new(store.clone(), 256 << 20, 100));
    (broker, store)
}

fn from_start(indexes: Range<i32>) -> FetchRequest {
    request(0, -1, indexes.map(|index| (index, 0)))
}

fn errors(response: &Response) -> Vec<i16> {
    response.partitions().map(|partition| partition.data.error_code).collect()
}

#[tokio::test(start_paused = true)]
async fn kafka_14915_one_fetch_serves_several_remote_partitions() {
    let (broker, _) = tiered(0..4).await;
    let response = broker.fetch(from_start(0..4)).await;
    assert_eq!(response.batches(), Vec::from_iter((0..4).map(|index| (index, vec![0, 1, 2]))));
    assert!(
        response
            .partitions()
            .all(|it| (it.data.log_start_offset, it.data.high_watermark) == (0, 4))
    );
}

#[tokio::test(start_paused = true)]
async fn kafka_19462_remote_records_count_towards_the_size_of_the_response() {
    let (broker, _) = tiered(0..3).await;
    broker.append([3]).await;
    let limited = |bytes: usize| from_start(0..3).with_max_bytes(bytes as i32);
    // Once from the store, and once from the cache.
    for _ in 0..2 {
        let response = broker.fetch(limited(4 * batch().len() + 80)).await;
        assert_eq!(response.batches(), [(0, vec![0, 1, 2]), (1, vec![0]), (2, vec![])]);
    }
    assert_eq!(broker.fetch(limited(1)).await.batches(), [(0, vec![0]), (1, vec![]), (2, vec![])]);
    let mixed = from_start(2..4).with_max_bytes(3 * batch().len() as i32);
    assert_eq!(broker.fetch(mixed).await.batches(), [(2, vec![0, 1, 2]), (3, vec![])]);
}

#[tokio::test(start_paused = true)]
async fn a_slow_store_delays_no_local_partition_and_still_makes_progress() {
    let (broker, store) = tiered(0..1).await;
    store.state.lock().latency = Duration::from_secs(2);
    broker.append([1]).await;
    let response =
        broker.fetch(long_poll(request(0, 0, [(0, 0), (1, 0)]), 1)).now_or_never().unwrap();
    assert_eq!(
        (response.batches(), errors(&response)),
        (vec![(0, vec![]), (1, vec![0])], vec![0, 0])
    );

    let id = response.body.session_id;
    let mut fetch = pin!(broker.fetch(long_poll(request(id, 1, [(1, 1)]), 1)));
    assert!(futures::poll!(&mut fetch).is_pending());
    broker.append([1]).await;
    assert_eq!(fetch.now_or_never().unwrap().batches(), [(1, vec![1])]);

    store.state.lock().config.fetch_wait_max_ms = 700;
    let (started, mut epoch) = (Instant::now(), 2);
    let response = loop {
        let response = broker.fetch(long_poll(request(id, epoch, [(1, 2)]), 1)).await;
        if !response.batches().is_empty() {
            break response;
        }
        assert_eq!(started.elapsed().as_millis() / 700, epoch as u128 - 1);
        epoch += 1;
    };
    assert_eq!((response.batches(), epoch), (vec![(0, vec![0, 1, 2])], 10));
    assert_eq!(store.state.lock().reads.len(), 3);
    assert_eq!(broker.fetch(request(id, 11, [(0, 3)])).await.batches(), [(0, vec![3])]);
}

#[tokio::test(start_paused = true)]
async fn a_failure_is_retriable_and_ends_no_long_poll_early() {
    let ((broker, store), (storeless, _)) = (tiered(0..1).await, without_reader(0..1).await);
    store.bucket.set_down(true);
    for broker in [&broker, &storeless] {
        let started = Instant::now();
        let response = broker.fetch(long_poll(from_start(0..2), 1)).await;
        assert_eq!(
            (errors(&response), started.elapsed().as_millis() / 100),
            (vec![STORAGE_ERROR, 0], 5)
        );
        broker.append([1]).await;
        let response = broker.fetch(long_poll(from_start(0..2), 1)).now_or_never().unwrap();
        assert_eq!(response.batches(), [(0, vec![]), (1, vec![0])]);
        let by_time = timestamps::first_at_or_after(&broker.partition(0), 0, Offset(4)).await;
        assert_eq!(by_time.unwrap_err().code, ResponseError::KafkaStorageError);
    }
    store.bucket.set_down(false);
    sleep(Duration::from_secs(1)).await;
    assert_eq!(broker.fetch(from_start(0..1)).await.batches(), [(0, vec![0, 1, 2])]);
}

#[tokio::test(start_paused = true)]
async fn a_deletion_or_a_lost_leadership_ends_the_wait_for_the_store() {
    let (broker, store) = tiered(0..2).await;
    store.state.lock().latency = Duration::from_secs(2);
    let mut fetch = pin!(broker.fetch(from_start(0..1)));
    assert!(futures::poll!(&mut fetch).is_pending());
    broker.partition(0).delete_records(Some(Offset(1))).unwrap();
    assert_eq!(errors(&fetch.now_or_never().unwrap()), [ResponseError::OffsetOutOfRange.code()]);

    let mut fetch = pin!(broker.fetch(from_start(1..2)));
    assert!(futures::poll!(&mut fetch).is_pending());
    broker.partitions.rest_all();
    assert_eq!(errors(&fetch.now_or_never().unwrap()), [ResponseError::NotLeaderOrFollower.code()]);
}

#[tokio::test(start_paused = true)]
async fn lookups_by_time_prefer_evicted_records_but_not_deleted_ones() {
    let (broker, _) = tiered(0..1).await;
    let partition = broker.partition(0);
    for start in [0, 2, 3].map(Offset) {
        partition.delete_records(Some(start)).unwrap();
        let first = timestamps::first_at_or_after(&partition, 1, Offset(4)).await.unwrap();
        let newest = timestamps::newest(&partition, Offset(4)).await.unwrap();
        assert_eq!([first, newest].map(|found| found.unwrap().offset), [start; 2]);
        assert_eq!(timestamps::first_at_or_after(&partition, 2, Offset(4)).await, Ok(None));
    }
}
