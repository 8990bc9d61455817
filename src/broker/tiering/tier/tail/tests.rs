//! The format and the limits of a batch of tails, and how it is read.

use ottla_core::base::{LeaderEpoch, Offset, PartitionIndex, TopicPartition};

use crate::{
    bucket::{Bucket as _, Condition, SimulatedBucket},
    tier::{
        format_tests::{PLACE, batch},
        *,
    },
};

const GOLDEN: &str = "../../../tests/release/fixtures/metadata-version-5-tails.txt";
const WRITER: Fence = Fence { generation: 1, leader_epoch: LeaderEpoch(5) };

/// A copy with offset 0, and its tail with a batch at each of `offsets`.
fn copy(
    partition: i32,
    offsets: &[i64],
    body: &[u8],
    key: Option<&Key>,
) -> (Manifest, Option<Tail>) {
    let id = TopicPartition { partition: PartitionIndex(partition), ..PLACE.id };
    let seal = |start: i64, offsets: &[i64]| {
        let mut builder = ChunkBuilder::new(id, Offset(start));
        offsets.iter().for_each(|at| builder.push(batch(*at, 5, 900, body)).unwrap());
        key.into_iter().for_each(|key| builder.encrypt(key));
        let trailer = Trailer { end_offset: builder.end_offset(), ..Trailer::default() };
        builder.finish(ObjectId { writer: WRITER, random: start as u64 }, trailer, 5_000).unwrap()
    };
    let empty = Manifest::empty(Place { id, ..PLACE }, WRITER, Offset::ZERO);
    let mut manifest = Manifest { is_copy: true, ..empty };
    manifest.append(seal(0, &[0]).chunk, Offset::ZERO);
    let sealed = seal(1, offsets);
    let tail = Tail::new(&manifest, &sealed, sealed.chunk.end_offset, tail::TAIL_BYTES_MAX);
    (manifest, tail)
}

fn encode(tails: impl IntoIterator<Item = Option<Tail>>) -> bytes::Bytes {
    let mut batcher = Batcher::default();
    tails.into_iter().for_each(|tail| batcher.add(tail.unwrap()));
    batcher.next_write().unwrap()
}

#[test]
fn a_batch_has_the_bytes_of_the_fixture_and_detects_any_change() {
    let key = Key::derive("copy", "key");
    let (clear, encrypted) = (copy(3, &[1, 2], b"one", None), copy(4, &[1], b"two", Some(&key)));
    let bytes = encode([clear.1, encrypted.1]);
    let text = bytes.iter().map(|byte| format!("{byte:02x}")).collect::<String>() + "\n";
    let stored = std::fs::read_to_string(format!("{}/{GOLDEN}", env!("CARGO_MANIFEST_DIR")));
    assert!(stored.is_ok_and(|stored| stored == text), "the format has changed to:\n{text}");

    let tails = Tails::decode(&bytes).unwrap();
    let extended = tails.after(&clear.0).unwrap().extend(&clear.0).unwrap();
    assert_eq!((extended.end_offset, extended.recovery_point_ms), (Offset(3), 5_000));
    assert_eq!(tails.after(&extended), None);
    assert_eq!(
        tails.after(&encrypted.0).unwrap().batches(Some(&key)),
        Ok(batch(1, 5, 900, b"two"))
    );
    for at in 0..bytes.len() {
        let mut changed = bytes.to_vec();
        changed[at] ^= 0x10;
        assert!(Tails::decode(&changed).is_err() && Tails::decode(&bytes[..at]).is_err(), "{at}");
    }
}

#[test]
fn a_tail_is_dense_and_small_and_a_batch_is_bounded() {
    assert_eq!(copy(0, &[1, 3], b"", None).1, None);
    assert_eq!(copy(0, &[1], &[0; 256 << 10], None).1, None);
    let bytes = encode((0..70).map(|partition| copy(partition, &[1], &[0; 255 << 10], None).1));
    assert_eq!(Tails::decode(&bytes).unwrap().places().len(), 64);
}

#[tokio::test]
async fn a_damaged_batch_is_reported_and_the_latest_tail_is_read() {
    let bucket = SimulatedBucket::new(0);
    for (name, offsets) in [("a", &[1, 2][..]), ("b", &[1]), ("c", &[1, 2, 3])] {
        let body = vec![encode([copy(0, offsets, b"", None).1])];
        bucket.put(&format!("{TAILS}/{name}"), body, Condition::Always).await.unwrap();
    }
    bucket.damage("tails/c");
    let (tails, damage) = load_tails(&bucket, |_| true).await.unwrap();
    assert_eq!(tails.after(&copy(0, &[1], b"", None).0).unwrap().chunk.end_offset, Offset(3));
    assert!(matches!(&damage[..], [LoadError::Damaged { key, .. }] if key == "tails/c"));
}

#[tokio::test]
async fn the_last_batch_of_a_writer_is_emptied_until_it_has_a_successor() {
    let (bucket, mut batcher) = (SimulatedBucket::new(0), Batcher::default());
    let keys = ["tails/1-2-a", "tails/1-2-b", "tails/1-3-a"];
    for key in keys {
        let body = vec![encode([copy(0, &[1], b"", None).1])];
        bucket.put(key, body, Condition::Always).await.unwrap();
    }
    for (key, is_emptied) in keys.into_iter().zip([false, true, true]) {
        assert_eq!(retire_batch(&bucket, key, Some("tails/2-2-a")).await.unwrap(), is_emptied);
    }
    assert_eq!(Vec::from_iter(list_batches(&bucket).await.unwrap()), keys[1..]);
    let (tails, damage) = load_tails(&bucket, |_| true).await.unwrap();
    assert!(tails.places().is_empty() && damage.is_empty());

    batcher.handle_own_emptied(keys[1].to_owned());
    assert_eq!(batcher.next_deletion(), None);
    batcher.handle_write("tails/1-2-c".to_owned(), true);
    assert_eq!(batcher.next_deletion().as_deref(), Some(keys[1]));
}
