//! The stored formats: golden bytes, damage, and lookups.

use bytes::Bytes;
use ottla_core::{
    base::{LeaderEpoch, Offset, PartitionIndex, ProducerId, TopicId, TopicPartition},
    protocol::batch::{HEADER_BYTES, Header},
};
use ottla_log::{AbortedTxn, EpochStart};
use proptest::prelude::*;
use uuid::Uuid;

use crate::tier::{
    codec,
    manifest::{Cut, Dropped, Garbage},
    *,
};

const GOLDEN: &str = "../../../tests/release/fixtures/metadata-version-4-tier.txt";

pub(crate) const PLACE: Place = Place {
    id: TopicPartition { topic: TopicId(Uuid::from_u128(7)), partition: PartitionIndex(3) },
    incarnation: 2,
};
const WRITER: Fence = Fence { generation: 1, leader_epoch: LeaderEpoch(5) };

/// A batch with one offset, whose body is not made of records.
pub(crate) fn batch(offset: i64, epoch: i32, timestamp_ms: i64, body: &[u8]) -> Bytes {
    let mut bytes = vec![0; HEADER_BYTES];
    bytes[..8].copy_from_slice(&offset.to_be_bytes());
    bytes[8..12].copy_from_slice(&((HEADER_BYTES - 12 + body.len()) as i32).to_be_bytes());
    bytes[12..16].copy_from_slice(&epoch.to_be_bytes());
    bytes[16] = 2;
    bytes[35..43].copy_from_slice(&timestamp_ms.to_be_bytes());
    bytes[60] = 1;
    bytes.extend(body);
    let crc = codec::checksum(&bytes[21..]);
    bytes[17..21].copy_from_slice(&crc.to_be_bytes());
    bytes.into()
}

fn abort(first: i64, marker: i64) -> AbortedTxn {
    let (first_offset, last_offset) = (Offset(first), Offset(marker));
    AbortedTxn {
        producer_id: ProducerId(9),
        first_offset,
        last_offset,
        last_stable_offset: last_offset,
    }
}

fn epochs(entries: &[(i32, i64)]) -> Vec<EpochStart> {
    let entry = |&(epoch, at)| EpochStart { epoch: LeaderEpoch(epoch), start_offset: Offset(at) };
    entries.iter().map(entry).collect()
}

fn object(random: u64) -> ObjectId {
    ObjectId { writer: WRITER, random }
}

/// The chunk of `start..start + 2`.
fn sealed(start: i64) -> Sealed {
    sealed_with_arrival(start, None)
}

fn sealed_with_arrival(start: i64, arrived_ms: Option<i64>) -> Sealed {
    let mut builder = ChunkBuilder::new(PLACE.id, Offset(start));
    builder.set_arrival(arrived_ms);
    builder.push(batch(start, 4, 1_000 + start, b"one")).unwrap();
    builder.push(batch(start + 1, 5, 900, b"two")).unwrap();
    let producers = Bytes::from_static(b"producers");
    let trailer =
        Trailer { end_offset: Offset(start + 2), aborted: vec![abort(start, 20)], producers };
    builder.finish(object(start as u64), trailer, 5_000).unwrap()
}

/// A chunk of a copy, from offset 6 on.
fn encrypted(bodies: &[&[u8]]) -> Sealed {
    let mut builder = ChunkBuilder::new(PLACE.id, Offset(6));
    (6..).zip(bodies).for_each(|(at, body)| builder.push(batch(at, 5, 900, body)).unwrap());
    builder.encrypt(&Key::derive("copy", "key"));
    let trailer = Trailer { end_offset: builder.end_offset(), ..Trailer::default() };
    builder.finish(object(6), trailer, 5_000).unwrap()
}

#[test]
fn an_encrypted_block_is_verified_without_its_key_and_opens_only_in_its_place() {
    let Sealed { chunk, body, .. } = encrypted(&[&[7; 256 << 10], b"hunter2"]);
    assert!(!body.concat().windows(7).any(|bytes| bytes == b"hunter2"));
    let (footer, key) = (chunk.decode_footer(&body[1]).unwrap(), Key::derive("copy", "key"));
    let (last, bytes) = (&footer.blocks[1..], body[0].slice(footer.blocks[1].position as usize..));
    assert_eq!(last[0].verify(&bytes), Ok(()));
    let expected = batch(7, 5, 900, b"hunter2");
    assert!(footer.decrypt(&key, &footer.blocks, body[0].clone()).unwrap().ends_with(&expected));
    assert_eq!(footer.decrypt(&key, last, bytes.clone()), Ok(expected));
    assert!(footer.decrypt(&Key::derive("copy", "other"), last, bytes.clone()).is_err());
    let id = TopicPartition { partition: PartitionIndex(4), ..footer.id };
    assert!(Footer { id, ..footer.clone() }.decrypt(&key, last, bytes).is_err());
}

/// A manifest with every field set, and its page.
fn sample() -> (Manifest, Bytes) {
    let (page, bytes) = PageRef::encode(object(99), &[sealed(0).chunk, sealed(2).chunk]);
    let dropped = |garbage| Dropped { at_ms: 6_000, garbage };
    let configs = vec![("retention.ms".into(), "-1".into())];
    let mut manifest = Manifest {
        topic: TopicInfo { name: "orders".into(), partitions: 4, replication_factor: 3, configs },
        end_offset: Offset(6),
        stable_offset: Offset(5),
        decided_offset: Offset(21),
        written_ms: 7_000,
        recovery_point_ms: 6_500,
        epochs: epochs(&[(4, 1), (5, 3)]),
        mirrored_below: LeaderEpoch(2),
        truncated_in: LeaderEpoch(1),
        pages: vec![page],
        chunks: vec![sealed(4).chunk],
        cuts: vec![Cut { revision: 1, offset: Offset(8), bytes: 10 }],
        late_aborts: vec![abort(4, 12)],
        dropped: vec![dropped(Garbage::Chunk(object(50))), dropped(Garbage::Page(object(51)))],
        superseded: vec![dropped(Garbage::PageAndChunks(page))],
        verified_offset: Offset(3),
        gaps: vec![(Offset(1), Offset(2))],
        key_id: 88,
        ..Manifest::empty(PLACE, WRITER, Offset(1)).successor(WRITER, 77)
    };
    manifest.add_branch(WRITER);
    (manifest, bytes)
}

#[test]
fn objects_have_the_names_and_bytes_of_the_fixture() {
    let ((manifest, page), chunk) = (sample(), sealed(4));
    let objects = [
        (PLACE.manifest_key(), manifest.encode()),
        (manifest.pages[0].object.page_key(PLACE), page.clone()),
        (chunk.chunk.object.chunk_key(PLACE), chunk.body.concat().into()),
        (object(6).chunk_key(PLACE), encrypted(&[b"one"]).body.concat().into()),
    ];
    let hex = |bytes: &Bytes| bytes.iter().map(|byte| format!("{byte:02x}")).collect::<String>();
    let text: String =
        objects.iter().map(|(key, bytes)| format!("{key} {}\n", hex(bytes))).collect();
    let stored = std::fs::read_to_string(format!("{}/{GOLDEN}", env!("CARGO_MANIFEST_DIR")));
    assert!(stored.is_ok_and(|stored| stored == text), "the format has changed to:\n{text}");

    assert_eq!(Manifest::decode(PLACE, &objects[0].1).unwrap(), manifest);
    assert_eq!(manifest.pages[0].decode(&page).unwrap(), [sealed(0).chunk, sealed(2).chunk]);
    let footer = chunk.chunk.decode_footer(&chunk.body[2]).unwrap();
    assert_eq!(footer.epochs, epochs(&[(4, 4), (5, 5)]));
    assert_eq!(
        (&footer.aborted[..], &footer.producers[..]),
        (&[abort(4, 20)][..], &b"producers"[..])
    );
}

#[test]
fn every_changed_or_missing_byte_is_detected() {
    let ((manifest, page), chunk) = (sample(), sealed(4));
    let block = chunk.chunk.decode_footer(&chunk.body[2]).unwrap().blocks[0];
    let check = |intact: &[u8], accepts: &dyn Fn(&[u8]) -> bool| {
        assert!(accepts(intact));
        for at in 0..intact.len() {
            let mut changed = intact.to_vec();
            changed[at] ^= 0x10;
            assert!(!accepts(&changed) && !accepts(&intact[..at]), "byte {at}");
        }
    };
    check(&manifest.encode(), &|bytes| Manifest::decode(PLACE, bytes).is_ok());
    check(&page, &|bytes| manifest.pages[0].decode(bytes).is_ok());
    check(&chunk.body[2], &|bytes| chunk.chunk.decode_footer(bytes).is_ok());
    check(&chunk.body[..2].concat(), &|bytes| block.verify(bytes).is_ok());
}

#[test]
fn an_intact_object_in_the_wrong_place_is_rejected() {
    let (manifest, _) = sample();
    assert!(Manifest::decode(Place { incarnation: 3, ..PLACE }, &manifest.encode()).is_err());
    assert!(sealed(4).chunk.decode_footer(&sealed(2).body[2]).is_err());
    let (_, other) = PageRef::encode(object(99), &[sealed(0).chunk]);
    assert!(manifest.pages[0].decode(&other).is_err());
}

/// The manifest with some bytes replaced, and a matching checksum.
fn forged(at: usize, with: &[u8]) -> Vec<u8> {
    let mut bytes = sample().0.encode().to_vec();
    bytes.truncate(bytes.len() - 4);
    let at = at % (bytes.len() - with.len());
    bytes[at..at + with.len()].copy_from_slice(with);
    bytes.extend(codec::checksum(&bytes).to_be_bytes());
    bytes
}

#[test]
fn a_newer_version_is_named() {
    assert_eq!(Manifest::decode(PLACE, &forged(4, &[0, 2])), Err(FormatError::Version(2)));
}

proptest! {
    #[test]
    fn decoding_is_bounded(at in 0..2_000_usize, byte in prop_oneof![Just(0xff_u8), Just(0x7f), any::<u8>()]) {
        let bytes = forged(at, &[byte; 4]);
        let allocated = allocation_counter::measure(|| {
            if let Ok(manifest) = Manifest::decode(PLACE, &bytes) {
                assert!(manifest.bytes() < 1 << 62);
            }
        });
        prop_assert!(allocated.bytes_max < 16 * bytes.len() as u64);
    }
}

#[test]
fn blocks_are_the_same_however_the_batches_arrive() {
    let batches: Vec<_> = (0..9).map(|at| batch(at, 1, 100 - at, &[at as u8; 100_000])).collect();
    let build = |per_push| {
        let mut builder = ChunkBuilder::new(PLACE.id, Offset::ZERO);
        batches.chunks(per_push).for_each(|part| builder.push(part.concat().into()).unwrap());
        let trailer = Trailer { end_offset: Offset(9), ..Trailer::default() };
        builder.finish(object(1), trailer, 0).unwrap()
    };
    let Sealed { chunk, body, is_dense } = build(9);
    assert!(is_dense && [1, 2, 4].iter().all(|per_push| build(*per_push).chunk == chunk));
    let footer = chunk.decode_footer(&body[1]).unwrap();
    assert_eq!([0, 2, 3, 8, 9].map(|at| footer.block_at(Offset(at))), [0, 0, 1, 2, 3]);
    for block in &footer.blocks {
        let bytes = &body[0][block.range().start as usize..block.range().end as usize];
        block.verify(bytes).unwrap();
        assert_eq!(Header::parse(bytes).unwrap().max_timestamp_ms, block.max_timestamp_ms);
    }
}

#[test]
fn a_builder_rejects_overlapping_and_partial_batches_and_reports_gaps() {
    let after_first = |next: Bytes| {
        let mut builder = ChunkBuilder::new(PLACE.id, Offset::ZERO);
        builder.push(batch(0, 1, 0, b"")).unwrap();
        builder.push(next)?;
        let trailer = Trailer { end_offset: builder.end_offset(), ..Trailer::default() };
        builder.finish(object(1), trailer, 0).map(|sealed| sealed.is_dense)
    };
    assert_eq!(after_first(batch(1, 1, 0, b"x")), Ok(true));
    assert_eq!(after_first(batch(2, 1, 0, b"x")), Ok(false));
    assert!(after_first(batch(0, 1, 0, b"x")).is_err());
    assert!(after_first(batch(1, 1, 0, b"x").slice(..HEADER_BYTES)).is_err());
}

#[test]
fn lookups_need_only_the_head() {
    let (manifest, _) = sample();
    let (page, chunk) = (Part::Page(&manifest.pages[0]), Part::Chunk(&manifest.chunks[0]));
    let found = [0, 1, 3, 4, 6].map(|at| manifest.find(Offset(at)));
    assert_eq!(found, [None, Some(page), Some(page), Some(chunk), None]);
    assert_eq!(manifest.parts().map(Part::max_timestamp_ms).collect::<Vec<_>>(), [1_002, 1_004]);
    assert_eq!((manifest.bytes(), manifest.chunk_count()), (6 * 64, 3));
}

#[test]
fn a_truncation_replaces_the_outcomes_of_open_transactions() {
    let ((manifest, _), Sealed { chunk, body, .. }) = (sample(), sealed(4));
    let footer = chunk.decode_footer(&body[2]).unwrap();
    assert_eq!(manifest.aborted(&chunk, &footer, chunk.offsets()), [abort(4, 12)]);
    let later = Chunk { revision: 2, ..chunk };
    assert_eq!(manifest.aborted(&later, &footer, chunk.offsets()), [abort(4, 20)]);
}

#[test]
fn divergence_is_the_first_offset_with_another_epoch() {
    let (manifest, _) = sample();
    let at =
        |log: &[(i32, i64)], end| manifest.diverges_at(&epochs(log), Offset(end)).map(|it| it.0);
    assert_eq!(at(&[(3, 0), (4, 1), (5, 3), (6, 21)], 30), None);
    assert_eq!(at(&[(5, 10)], 21), None);
    assert_eq!(at(&[(4, 1), (5, 3)], 20), Some(20));
    assert_eq!(at(&[(4, 1), (5, 3), (6, 7)], 30), Some(7));
    assert_eq!(at(&[(4, 1), (6, 9)], 30), Some(3));
    let restored = manifest.restored(2, 0);
    assert_eq!(restored.diverges_at(&epochs(&[(4, 1), (5, 3), (9, 6)]), Offset(6)), None);
}

#[test]
fn a_lost_offset_is_written_and_read_in_the_format_of_level_5() {
    const FIXTURE: &str = "../../../tests/release/fixtures/metadata-version-5-lost-object.txt";
    let mut manifest = sample().0;
    manifest.lost.0 = Some(Offset(2));
    let digits: String = manifest.encode().iter().map(|byte| format!("{byte:02x}")).collect();
    assert_eq!(digits, std::fs::read_to_string(FIXTURE).unwrap().trim());
    assert_eq!(Manifest::decode(PLACE, &manifest.encode()).unwrap(), manifest);
}

#[test]
fn a_chunks_arrival_is_written_and_read_in_the_format_of_level_7() {
    const FIXTURE: &str = "../../../tests/release/fixtures/metadata-version-7-chunk-footer.txt";
    let Sealed { chunk, body, .. } = sealed_with_arrival(4, Some(3_000));
    let footer = &body[body.len() - 2];
    let digits: String = footer.iter().map(|byte| format!("{byte:02x}")).collect();
    assert_eq!(digits, std::fs::read_to_string(FIXTURE).unwrap().trim());
    let (rebuilt, _) = Chunk::describe(chunk.object, chunk.object_bytes(), footer, 9_000).unwrap();
    assert_eq!((chunk.newest_ms, rebuilt.newest_ms), (3_000, 3_000));
    assert_eq!(sealed_with_arrival(4, Some(1_000)).chunk.newest_ms, 1_004, "a later timestamp");
}
