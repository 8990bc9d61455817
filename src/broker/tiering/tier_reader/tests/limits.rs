use futures::future::join_all;
use tokio::time::{Instant, timeout};

use super::*;
use crate::tier_reader::leases::{AGE_MAX, IDLE_MAX};

async fn partitions(store: &Store, count: i32, batches: i64) -> Vec<Tiered> {
    join_all((0..count).map(|index| Tiered::filled(store, index, 1, batches, LARGE))).await
}

#[tokio::test(start_paused = true)]
async fn concurrent_readers_share_their_downloads() {
    let store = Store::new(1);
    let (tiered, reader) = (Tiered::filled(&store, 0, 1, 5, 10).await, reader(&store));
    let found = join_all((0..300).map(|_| tiered.read(&reader, 3))).await;
    assert!(found.iter().all(|found| *found == Ok(vec![3, 4])));
    assert_eq!(store.reads(), 3);
}

#[tokio::test(start_paused = true)]
async fn a_download_outlasts_its_read_even_for_a_batch_that_is_larger_than_the_cache() {
    let store = Store::new(1);
    let tiered = Tiered::filled(&store, 0, 1, 2, 2 * MIB as usize).await;
    let reader = TierReader::new(store.clone(), MIB, 1);
    store.state.lock().latency = Duration::from_secs(3);
    for (from, steps) in [(0, 3), (1, 1)] {
        for _ in 0..steps {
            assert!(tiered.read(&reader, from).now_or_never().is_none());
            sleep(Duration::from_secs(4)).await;
        }
        assert_eq!(tiered.read(&reader, from).now_or_never(), Some(Ok(vec![from])));
    }
    assert_eq!(store.reads(), 4);
}

#[tokio::test(start_paused = true)]
async fn a_read_that_may_not_download_sends_no_request() {
    let store = Store::new(1);
    let (tiered, reader) = (Tiered::filled(&store, 0, 1, 5, 10).await, reader(&store));
    let read = RemoteRead { may_download: false, ..request(4, 1) };
    assert!(matches!(reader.read(&tiered.replica, read).await, Err(ReadError::NotCached)));
    assert_eq!(reader.pending_downloads(), 0);
    tiered.read(&reader, 4).await.unwrap();
    assert_eq!(tiered.read_with(&reader, read).await.unwrap(), [4]);
}

#[tokio::test(start_paused = true)]
async fn downloads_stay_within_their_limits_which_can_change() {
    let store = Store::new(1);
    let all = partitions(&store, 30, 1).await;
    let reader = TierReader::new(store.clone(), 64 * MIB, 6);
    for (limit, group) in [4, 2, 9].into_iter().zip(all.chunks(10)) {
        store.state.lock().config.max_downloads = limit;
        store.state.lock().most_running = 0;
        let mut reads = Box::pin(join_all(group.iter().map(|it| it.read(&reader, 0))));
        assert!(futures::poll!(&mut reads).is_pending());
        assert_eq!(reader.pending_downloads(), 6);
        assert!(reads.await.iter().all(Result::is_ok));
        assert_eq!(store.state.lock().most_running, limit.min(6) as usize);
    }
}

#[tokio::test(start_paused = true)]
async fn kafka_19763_abandoned_reads_and_slow_clients_cannot_exceed_the_cache() {
    let store = Store::new(1);
    let (all, capacity) = (partitions(&store, 24, 4).await, 2 * MIB);
    let reader = TierReader::new(store.clone(), capacity, 8);
    for _ in 0..30 {
        let reads = join_all(all.iter().map(|it| it.read(&reader, 0)));
        drop(timeout(Duration::from_millis(7), reads).await);
        assert!(reader.shared.cache.bytes() <= capacity && reader.pending_downloads() <= 8);
    }
    sleep(Duration::from_secs(1)).await;
    assert_eq!((reader.pending_downloads(), reader.permits.available_permits()), (0, 8));

    // Responses that are not sent yet keep their blocks, so further downloads wait.
    let mut responses = Vec::new();
    for tiered in &all {
        let read = reader.read(&tiered.replica, request(0, 1));
        responses.extend(timeout(Duration::from_millis(100), read).await.into_iter().flatten());
    }
    assert!((5..=6).contains(&responses.len()), "{}", responses.len());
    assert!(reader.shared.cache.bytes() <= capacity);
    drop(responses);
    assert_eq!(all[23].read(&reader, 3).await.unwrap(), [3]);
}

#[tokio::test(start_paused = true)]
async fn stalled_and_trickling_clients_cannot_starve_other_reads() {
    for (trickles, limit) in [(false, IDLE_MAX), (true, AGE_MAX)] {
        let store = Store::new(1);
        let (all, reader) =
            (partitions(&store, 7, 4).await, TierReader::new(store.clone(), 2 * MIB, 8));
        let mut unsent = Vec::new();
        for tiered in &all[..6] {
            unsent.push(reader.read(&tiered.replica, request(0, 1)).await.unwrap());
        }
        let intact = || unsent.iter().filter(|it| it.read_at(0, &mut [0])).count();
        let (started, mut read) = (Instant::now(), Box::pin(all[6].read(&reader, 3)));
        while timeout(Duration::from_secs(1), &mut read).await.is_err() {
            assert!(started.elapsed() <= limit, "the read starves");
            assert!(!trickles || intact() > 0);
        }
        assert!(started.elapsed() > limit - Duration::from_secs(1));
        assert!((1..6).contains(&intact()), "only as many fail as the download needs");
        drop(unsent);
        assert_eq!(reader.shared.cache.leases.bytes(), 0);
    }
}

#[tokio::test(start_paused = true)]
async fn responses_shrink_while_others_are_unsent() {
    let store = Store::new(1);
    let (tiered, reader) = (Tiered::filled(&store, 0, 1, 4, LARGE).await, reader(&store));
    let whole = reader.response_max_bytes();
    let unsent = reader.read(&tiered.replica, request(0, MIB as u32)).await.unwrap();
    assert_eq!(reader.response_max_bytes(), (8 * whole - u64::from(unsent.len_bytes())) / 8);
}

#[tokio::test(start_paused = true)]
async fn the_rate_limit_holds_for_fetches_follows_changes_and_spares_lookups() {
    let store = Store::new(1);
    let (all, reader) = (partitions(&store, 2, 64).await, reader(&store));
    store.state.lock().config.fetch_bytes_per_second = MIB as i64 / 4;
    let started = Instant::now();
    all[0].consume(&reader, 1 << 18).await;
    let seconds = started.elapsed().as_secs_f64();
    assert!((14.0..17.0).contains(&seconds), "4 MiB took {seconds} s");

    store.state.lock().config.fetch_bytes_per_second = 1;
    assert!(timeout(Duration::from_secs(60), all[1].read(&reader, 0)).await.is_err());
    let lookup = reader.batch_for_timestamp(&all[1].replica, 60, Offset(0)..Offset(64));
    assert!(timeout(Duration::from_secs(1), lookup).await.unwrap().unwrap().is_some());
    store.state.lock().config.fetch_bytes_per_second = i64::MAX;
    assert!(timeout(Duration::from_secs(2), all[1].read(&reader, 0)).await.unwrap().is_ok());
}

/// Like S3: 40 ms to the first byte, and 90 MB/s for each request.
#[tokio::test(start_paused = true)]
async fn a_sequential_reader_reaches_70_percent_of_a_plain_download() {
    for (chunks, batches) in [(2, 320), (40, 16)] {
        let store = Store::new(1);
        let (tiered, reader) =
            (Tiered::filled(&store, 0, chunks, batches, LARGE).await, reader(&store));
        store.state.lock().latency = Duration::from_millis(40);
        store.state.lock().bytes_per_second = 90e6;
        let started = Instant::now();
        let bytes = tiered.consume(&reader, MIB as u32).await;
        let plain = 0.04 + bytes as f64 / 90e6;
        let share = plain / started.elapsed().as_secs_f64();
        assert!(share >= 0.7, "{share} of a plain download with {chunks} chunks");
        assert!(store.downloaded() < bytes + bytes / 100, "nothing is downloaded twice");
        assert!(store.reads() as u64 <= 2 * chunks as u64 + 20, "{} requests", store.reads());
    }
}

#[tokio::test(start_paused = true)]
async fn a_fast_reader_does_not_evict_what_was_read_ahead_for_a_slow_one() {
    let store = Store::new(1);
    let (slow, fast) = (
        Tiered::filled(&store, 0, 1, 48, LARGE).await,
        Tiered::filled(&store, 1, 1, 128, LARGE).await,
    );
    let reader = TierReader::new(store.clone(), 6 * MIB, 100);
    for from in (0..48).step_by(4) {
        assert_eq!(slow.read_with(&reader, request(from, 270_000)).await.unwrap().len(), 4);
        if from % 16 == 8 {
            fast.consume(&reader, MIB as u32).await;
        }
    }
    let (key, state) = (slow.key(&slow.manifest.chunks[0]), store.state.lock());
    let downloaded: u64 = state.reads.iter().filter(|it| it.0 == key).map(|it| it.1).sum();
    assert!(downloaded < slow.manifest.bytes() + 1_000, "{downloaded}");
}
