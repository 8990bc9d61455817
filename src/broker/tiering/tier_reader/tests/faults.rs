use rand::{RngExt as _, SeedableRng as _, rngs::SmallRng};
use tokio::time::timeout;

use super::*;
use crate::bucket::Faults;

#[tokio::test(start_paused = true)]
async fn a_stale_manifest_is_reloaded_for_newly_evicted_offsets_and_for_a_deleted_object() {
    let store = Store::new(1);
    let (mut tiered, reader) = (Tiered::filled(&store, 0, 2, 5, 10).await, reader(&store));
    assert_eq!(tiered.read(&reader, 4).await.unwrap(), [4]);
    tiered.append(5, 10, &[]).await;
    let page = tiered.fill_page().await;
    tiered.append(5, 10, &[]).await;
    assert_eq!(tiered.read(&reader, 19).await.unwrap(), [19]);

    // The archiver replaces the page, which the reader has not loaded yet.
    let chunks = tiered.manifest.pages.remove(0).decode(&store.bucket.peek(&page).unwrap());
    tiered.manifest.chunks.splice(..0, chunks.unwrap());
    tiered.fill_page().await;
    store.bucket.remove(&page);
    sleep(BACKOFF).await;
    assert_eq!(tiered.read(&reader, 13).await.unwrap(), [13, 14]);
}

#[tokio::test(start_paused = true)]
async fn a_damaged_or_missing_object_fails_its_reads_until_it_is_restored() {
    let store = Store::new(1);
    let mut tiered = Tiered::new(&store, 0);
    let chunk = tiered.append(5, 10, &[]).await;
    let keys = [tiered.key(&chunk), tiered.fill_page().await, tiered.manifest.place.manifest_key()];
    for key in &keys {
        let intact = store.bucket.peek(key).unwrap();
        let flipped = |at: usize| {
            let mut bytes = intact.to_vec();
            bytes[at] ^= 1;
            Some(Bytes::from(bytes))
        };
        // Bytes 7 and 15 of a chunk are an offset and an epoch, which the batch's CRC does not cover.
        let half = intact.slice(..intact.len() / 2);
        for body in [flipped(7), flipped(15), flipped(intact.len() - 9), Some(half), None] {
            let reader = reader(&store);
            let expected = match body {
                Some(body) => {
                    store.bucket.put(key, vec![body], Condition::Always).await.unwrap();
                    Reason::Damaged
                }
                None => {
                    store.bucket.remove(key);
                    if key.ends_with("manifest") { Reason::Gap } else { Reason::Missing }
                }
            };
            assert_eq!(tiered.read(&reader, 0).await, Err(expected), "{key}");
            let reads = store.reads();
            assert_eq!((tiered.read(&reader, 0).await, store.reads()), (Err(expected), reads));
            store.bucket.put(key, vec![intact.clone()], Condition::Always).await.unwrap();
            sleep(BACKOFF).await;
            assert_eq!(tiered.read(&reader, 0).await.unwrap(), [0, 1, 2, 3, 4]);
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_damaged_block_hides_neither_the_blocks_before_it_nor_those_after_it() {
    let store = Store::new(1);
    let (tiered, reader) = (Tiered::filled(&store, 0, 1, 12, LARGE).await, reader(&store));
    let key = tiered.key(&tiered.manifest.chunks[0]);
    let mut bytes = store.bucket.peek(&key).unwrap().to_vec();
    bytes[6 * LARGE] ^= 1;
    store.bucket.put(&key, vec![bytes.into()], Condition::Always).await.unwrap();
    assert_eq!(tiered.read(&reader, 0).await.unwrap(), [0, 1, 2, 3]);
    assert_eq!(tiered.read(&reader, 4).await, Err(Reason::Damaged));
    assert_eq!(tiered.read(&reader, 8).await.unwrap(), [8, 9, 10, 11]);
}

#[tokio::test(start_paused = true)]
async fn a_gap_in_the_manifest_is_an_error_and_not_a_skip() {
    let store = Store::new(1);
    let (mut tiered, reader) = (Tiered::filled(&store, 0, 4, 5, 10).await, reader(&store));
    tiered.manifest.chunks.remove(2);
    tiered.manifest.chunks.remove(0);
    tiered.manifest.start_offset = Offset(5);
    tiered.fill_page().await;
    tiered.replica.evicted.end = Offset(25);
    for from in [0, 4, 10, 14, 20] {
        assert_eq!(tiered.read(&reader, from).await, Err(Reason::Gap), "{from}");
    }
    assert_eq!(tiered.read(&reader, 8).await.unwrap(), [8, 9]);
}

#[tokio::test(start_paused = true)]
async fn records_that_an_unclean_election_replaced_are_not_served() {
    let store = Store::new(1);
    let (mut tiered, reader) = (Tiered::filled(&store, 0, 1, 6, 10).await, reader(&store));
    assert_eq!(tiered.read(&reader, 0).await.unwrap().len(), 6);
    let elected = EpochStart { epoch: LeaderEpoch(1), start_offset: Offset(3) };
    tiered.replica.epochs.push(elected);
    assert_eq!(tiered.read(&reader, 0).await.unwrap(), [0, 1, 2]);
    assert_eq!(tiered.read(&reader, 3).await, Err(Reason::Diverged));
    assert_eq!(tiered.read_with(&reader, committed(0)).await.unwrap(), [0, 1, 2]);
    let by_time = reader.batch_for_timestamp(&tiered.replica, 4, Offset(0)..Offset(6)).await;
    assert!(matches!(by_time, Err(ReadError::Diverged(Offset(3)))));

    // A manifest with the right epochs does not make a chunk with the wrong ones valid.
    tiered.manifest.epochs.push(elected);
    tiered.commit().await;
    sleep(BACKOFF).await;
    assert_eq!(tiered.read(&reader, 3).await, Err(Reason::Diverged));
    assert_eq!(tiered.read_with(&reader, committed(1)).await.unwrap(), [1, 2]);

    (tiered.manifest.chunks[0].end_offset, tiered.manifest.end_offset) = (Offset(3), Offset(3));
    tiered.upload(&[batch(3, 1, &[7, 7, 7], 10)], 6, &[]).await;
    sleep(BACKOFF).await;
    assert_eq!(tiered.read(&reader, 4).await.unwrap(), [3]);
    assert_eq!(tiered.read(&reader, 2).await.unwrap(), [2]);
}

#[tokio::test(start_paused = true)]
async fn an_outage_costs_one_request_a_second_and_spares_cached_records() {
    let store = Store::new(1);
    let (tiered, reader) = (Tiered::filled(&store, 0, 2, 5, 10).await, reader(&store));
    tiered.read(&reader, 0).await.unwrap();
    store.bucket.set_down(true);
    let before = store.reads();
    for _ in 0..100 {
        assert_eq!(tiered.read(&reader, 8).await, Err(Reason::Unavailable));
        sleep(Duration::from_millis(25)).await;
    }
    assert!(store.reads() - before <= 3);
    assert_eq!(tiered.read(&reader, 4).await.unwrap(), [4]);
    store.bucket.set_down(false);
    sleep(BACKOFF).await;
    assert_eq!(tiered.read(&reader, 8).await.unwrap(), [8, 9]);
}

/// Consumers with short timeouts share a small cache and few permits over an unreliable store.
#[tokio::test(start_paused = true)]
async fn consumers_receive_every_record_once_despite_faults() {
    for seed in 0..5 {
        let store = Store::new(seed);
        let mut partitions = Vec::new();
        for index in 0..2 {
            let mut tiered = Tiered::filled(&store, index, 3, 6, LARGE).await;
            tiered.fill_page().await;
            tiered.append(30, 100, &[]).await;
            partitions.push(tiered);
        }
        let latency = Duration::from_millis(300);
        let faults = Faults { latency, failures: 0.2, damaged_reads: 0.2, ..Faults::default() };
        store.bucket.set_faults(faults);
        let reader = &TierReader::new(store.clone(), MIB, 3);
        let consumers = partitions.iter().cycle().zip(0..4).map(|(tiered, number)| async move {
            let (mut rng, mut next) = (SmallRng::seed_from_u64(4 * seed + number), 0);
            while next < tiered.replica.evicted.end.0 {
                let read = tiered.read_with(reader, request(next, rng.random_range(1..400_000)));
                let wait = Duration::from_millis(rng.random_range(0..500));
                if let Ok(Ok(found)) = timeout(wait, read).await {
                    assert_eq!(found, Vec::from_iter(next..next + found.len().max(1) as i64));
                    next += found.len() as i64;
                }
                assert!(reader.shared.cache.bytes() < MIB + MIB / 2, "seed {seed}");
                sleep(Duration::from_millis(20)).await;
            }
        });
        let all = timeout(Duration::from_secs(600), futures::future::join_all(consumers)).await;
        assert!(all.is_ok(), "seed {seed} made no progress");
    }
}

#[tokio::test(start_paused = true)]
async fn a_loss_is_reported_at_its_own_offset_after_a_compacted_gap() {
    let store = Store::new(1);
    let mut tiered = Tiered::new(&store, 0);
    tiered.upload(&[batch(0, 0, &[0], 1)], 5, &[]).await;
    let lost = tiered.append(2, 1, &[]).await;
    store.bucket.delete(&tiered.key(&lost)).await.unwrap();
    assert_eq!(tiered.read(&reader(&store), 1).await, Err(Reason::Missing));
    assert_eq!(store.state.lock().losses, [Offset(5)]);
}
