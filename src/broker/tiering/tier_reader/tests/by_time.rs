use rand::{RngExt as _, SeedableRng as _, rngs::SmallRng};

use super::*;

async fn first(tiered: &Tiered, reader: &TierReader, at_ms: i64) -> Result<Option<i64>, Reason> {
    let found = reader.batch_for_timestamp(&tiered.replica, at_ms, tiered.replica.evicted.clone());
    let found = found.await.map_err(|error| error.reason().unwrap())?;
    Ok(found.map(|batch| batch.base_offset().0))
}

async fn newest(
    tiered: &Tiered,
    reader: &TierReader,
    at_least_ms: i64,
) -> Result<Vec<i64>, Reason> {
    let found = reader.newest_batches(&tiered.replica, at_least_ms, Offset(i64::MAX)).await;
    let found = found.map_err(|error| error.reason().unwrap())?;
    Ok(found.iter().map(|batch| batch.base_offset().0).collect())
}

#[tokio::test(start_paused = true)]
async fn lookups_match_a_scan_for_any_order_of_timestamps_and_any_evicted_range() {
    for seed in 0..4 {
        let (store, mut rng) = (Store::new(seed), SmallRng::seed_from_u64(seed));
        let (mut tiered, reader) = (Tiered::new(&store, 0), reader(&store));
        let times: Vec<i64> = (0..60).map(|_| rng.random_range(0..40)).collect();
        for (chunk, start) in times.chunks(10).zip((0..).step_by(10)) {
            let batches = chunk.iter().zip(start..).map(|(ms, at)| batch(at, 0, &[*ms], LARGE));
            tiered.upload(&batches.collect::<Vec<_>>(), start + 10, &[]).await;
            if start == 10 || start == 30 {
                tiered.fill_page().await;
            }
        }
        for _ in 0..40 {
            let start = rng.random_range(0..60);
            let (range, at_ms) = (start..rng.random_range(start + 1..=60), rng.random_range(0..42));
            tiered.replica.evicted = Offset(range.start)..Offset(range.end);
            let find = |at_ms| range.clone().find(|at| times[*at as usize] >= at_ms);
            assert_eq!(first(&tiered, &reader, at_ms).await, Ok(find(at_ms)));
            let max_ms = range.clone().map(|at| times[at as usize]).max().unwrap();
            let expected = Vec::from_iter(find(max_ms.max(at_ms)));
            assert_eq!(newest(&tiered, &reader, at_ms).await, Ok(expected));
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_lookup_downloads_one_block_and_nothing_for_a_recent_time() {
    let store = Store::new(1);
    let (mut tiered, reader) = (Tiered::filled(&store, 0, 3, 12, LARGE).await, reader(&store));
    tiered.fill_page().await;
    assert_eq!((first(&tiered, &reader, 36).await, store.reads()), (Ok(None), 1));
    assert_eq!((newest(&tiered, &reader, 36).await, store.reads()), (Ok(vec![]), 1));
    assert_eq!((first(&tiered, &reader, 22).await, store.reads()), (Ok(Some(22)), 4));
    assert_eq!((newest(&tiered, &reader, 0).await, store.reads()), (Ok(vec![35]), 6));
}

#[tokio::test(start_paused = true)]
async fn the_batch_that_the_log_start_splits_does_not_hide_the_newest_record() {
    let store = Store::new(1);
    let (mut tiered, reader) = (Tiered::new(&store, 0), reader(&store));
    tiered
        .upload(&[batch(0, 0, &[90, 1], 1), batch(2, 0, &[5], 1), batch(3, 0, &[5], 1)], 4, &[])
        .await;
    assert_eq!(newest(&tiered, &reader, 0).await, Ok(vec![0]));
    tiered.replica.evicted.start = Offset(1);
    assert_eq!(newest(&tiered, &reader, 0).await, Ok(vec![0, 2]));
}

#[tokio::test(start_paused = true)]
async fn a_lookup_does_not_pass_over_offsets_that_the_manifest_lacks() {
    let store = Store::new(1);
    let (mut tiered, reader) = (Tiered::filled(&store, 0, 3, 5, 10).await, reader(&store));
    tiered.manifest.chunks.remove(1);
    tiered.commit().await;
    assert_eq!(first(&tiered, &reader, 3).await, Ok(Some(3)));
    assert_eq!(first(&tiered, &reader, 7).await, Err(Reason::Gap));
    assert_eq!(newest(&tiered, &reader, 0).await, Err(Reason::Gap));
}

#[tokio::test(start_paused = true)]
async fn kafka_15859_lookups_wait_for_a_slow_store_without_a_thread() {
    let store = Store::new(1);
    let (tiered, reader) = (Tiered::filled(&store, 0, 2, 5, 10).await, reader(&store));
    assert_eq!(first(&tiered, &reader, 1).await, Ok(Some(1)));
    store.state.lock().latency = Duration::from_secs(20);
    let mut slow = Box::pin(futures::future::join_all((0..50).map(|_| first(&tiered, &reader, 7))));
    assert!(futures::poll!(&mut slow).is_pending());
    assert_eq!(first(&tiered, &reader, 2).now_or_never(), Some(Ok(Some(2))));
    assert_eq!(slow.await, [Ok(Some(7)); 50]);
}
