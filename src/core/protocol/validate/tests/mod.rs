//! Which batches are accepted, corrected and rejected.

use proptest::prelude::*;

use super::*;
use crate::protocol::batch::{HEADER_BYTES, Header, LENGTH_PREFIX_BYTES, put_record};

const NOW_MS: i64 = 1_800_000_000_000;

fn batch(compression: Compression, key: Option<&[u8]>, timestamp_ms: i64) -> Batch {
    let options = BatchOptions { codec: compression.into(), ..Default::default() };
    let mut builder = BatchBuilder::new(options);
    for _ in 0..3 {
        let value = Some(&[b'v'; 100][..]);
        builder.push(&NewRecord { timestamp_ms, key, value, headers: &[] });
    }
    builder.build().unwrap()
}

fn run(batch: &Batch, rules: &Rules) -> Result<Validated, ResponseError> {
    validate(Some(batch.bytes().clone()), 13, rules, NOW_MS).map_err(|error| error.code())
}

#[test]
fn a_valid_batch_is_stored_unchanged() {
    for compression in Compression::ALL {
        let batch = batch(compression, None, NOW_MS);
        assert_eq!(run(&batch, &Rules::default()).unwrap().batch, batch);
        assert_eq!(run(&batch, &Rules { strict: false, ..Rules::default() }).unwrap().batch, batch);
    }
}

#[test]
fn there_is_exactly_one_batch() {
    let one = batch(Compression::None, None, NOW_MS);
    let two = [&one.bytes()[..], one.bytes()].concat();
    for records in [None, Some(Bytes::new()), Some(two.into())] {
        let error = validate(records, 13, &Rules::default(), NOW_MS).unwrap_err();
        assert_eq!(error.code(), ResponseError::InvalidRecord);
    }
}

#[test]
fn a_record_without_a_key_is_refused_on_a_compacted_topic_only() {
    let rules = Rules { compacted: true, ..Rules::default() };
    for compression in Compression::ALL {
        let keyless = batch(compression, None, NOW_MS);
        let error = validate(Some(keyless.bytes().clone()), 13, &rules, NOW_MS).unwrap_err();
        assert_eq!(error.code(), ResponseError::InvalidRecord);
        let indexes: Vec<_> = error.records().iter().map(|record| record.index).collect();
        assert_eq!(indexes, [0, 1, 2]);
        assert!(run(&batch(compression, Some(b"k"), NOW_MS), &rules).is_ok());
    }
}

#[test]
fn a_topic_with_its_own_compression_type_gets_batches_in_it() {
    for from in Compression::ALL {
        for to in Compression::ALL {
            let rules = Rules { codec: Some(to.into()), ..Rules::default() };
            let before = batch(from, Some(b"k"), NOW_MS);
            let after = run(&before, &rules).unwrap().batch;
            assert_eq!(after.compression(), to);
            let records = |batch: &Batch| -> Vec<_> {
                let records = batch.records(RecordLimits::default()).unwrap();
                records.map(|record| record.unwrap().value).collect()
            };
            assert_eq!(records(&after), records(&before));
        }
    }
}

#[test]
fn timestamps_outside_of_the_bounds_are_refused() {
    let rules = Rules { timestamp_before_max_ms: 1000, ..Rules::default() };
    for (timestamp_ms, accepted) in [
        (NOW_MS + 3_600_000, true),
        (NOW_MS + 3_600_001, false),
        (NOW_MS - 1000, true),
        (NOW_MS - 1001, false),
        (-1, true),
    ] {
        let result = run(&batch(Compression::None, None, timestamp_ms), &rules);
        let expected = if accepted { Ok(()) } else { Err(ResponseError::InvalidTimestamp) };
        assert_eq!(result.map(drop), expected, "{timestamp_ms}");
    }
    let rules = Rules { timestamp_type: TimestampType::LogAppendTime, ..rules };
    let validated = run(&batch(Compression::None, None, 5), &rules).unwrap();
    assert_eq!(validated.log_append_time_ms, Some(NOW_MS));
}

#[test]
fn a_missing_maximum_timestamp_is_found_in_the_records() {
    let batch = batch(Compression::Zstd, None, NOW_MS);
    let without = batch.with_header(|header| header.max_timestamp_ms = -1);
    assert_eq!(run(&without, &trusting()).unwrap().batch, batch);
}

#[test]
fn the_size_limit_is_of_the_stored_batch() {
    let compressed = batch(Compression::Zstd, None, NOW_MS);
    let limit = compressed.size_bytes();
    let rules = |limit, codec| Rules { max_message_bytes: limit, codec, ..Rules::default() };
    assert!(run(&compressed, &rules(limit, None)).is_ok());
    let refused = Err(ResponseError::MessageTooLarge);
    assert_eq!(run(&compressed, &rules(limit - 1, None)), refused);
    let plain = Some(Codec::from(Compression::None));
    assert_eq!(run(&compressed, &rules(limit, plain)), refused);
}

fn trusting() -> Rules {
    Rules { strict: false, ..Rules::default() }
}

fn build(compression: Compression, records: &[NewRecord<'_>]) -> Batch {
    let options = BatchOptions { codec: compression.into(), ..Default::default() };
    let mut builder = BatchBuilder::new(options);
    records.iter().for_each(|record| builder.push(record));
    builder.build().unwrap()
}

fn at(timestamp_ms: i64) -> NewRecord<'static> {
    NewRecord { timestamp_ms, key: Some(b"k"), value: Some(b"v"), headers: &[(b"h", None)] }
}

/// A batch with a valid CRC, whatever `body` is.
fn with_body(batch: &Batch, body: &[u8]) -> Batch {
    let batch_length = (HEADER_BYTES - LENGTH_PREFIX_BYTES + body.len()) as i32;
    let mut header = Header { batch_length, ..*batch.header() };
    header.crc = header.crc_with(body);
    Batch::split_from(&mut [&header.encode()[..], body].concat().into()).unwrap()
}

fn with_records(batch: &Batch, records: &[u8]) -> Batch {
    let compressed = Codec::from(batch.compression()).compress(records).unwrap();
    with_body(batch, compressed.as_deref().unwrap_or(records))
}

#[test]
fn a_wrong_maximum_timestamp_is_corrected() {
    let hour_ms = 3_600_000;
    for compression in Compression::ALL {
        let times = [NOW_MS - 2 * hour_ms, NOW_MS, NOW_MS - 2 * hour_ms + 1_000];
        let right = build(compression, &times.map(at));
        for claimed_ms in [times[2], NOW_MS + 1, NOW_MS + 9 * hour_ms, -1, i64::MIN] {
            let wrong = right.with_header(|header| header.max_timestamp_ms = claimed_ms);
            assert_eq!(run(&wrong, &Rules::default()).unwrap().batch, right, "{claimed_ms}");
        }
    }
}

#[test]
fn the_header_cannot_hide_a_timestamp_in_the_future() {
    for compression in Compression::ALL {
        let future_ms = NOW_MS + 3_600_001;
        let honest = build(compression, &[NOW_MS, future_ms, NOW_MS].map(at));
        let batch = honest.with_header(|header| header.max_timestamp_ms = NOW_MS);
        let error = validate(Some(batch.bytes().clone()), 13, &Rules::default(), NOW_MS);
        let error = error.unwrap_err();
        assert_eq!(error.code(), ResponseError::InvalidTimestamp);
        let reason = RecordFault::Timestamp(future_ms);
        assert_eq!(error.records(), [InvalidRecord { index: 1, reason }]);
        assert!(run(&batch, &trusting()).is_ok());
        assert_eq!(run(&honest, &trusting()), Err(ResponseError::InvalidTimestamp));
    }
}

#[test]
fn the_topic_decides_the_timestamp_type() {
    let batch = build(Compression::Gzip, &[at(NOW_MS - 5), at(NOW_MS - 9)]);
    let claiming = batch.with_header(|header| {
        header.attributes = header.attributes.with_timestamp_type(TimestampType::LogAppendTime);
        header.max_timestamp_ms = NOW_MS;
    });
    for rules in [Rules::default(), trusting()] {
        assert_eq!(run(&claiming, &rules).unwrap().batch, batch);
        let rules = Rules { timestamp_type: TimestampType::LogAppendTime, ..rules };
        assert_eq!(run(&claiming, &rules), Err(ResponseError::InvalidTimestamp));
    }
}

#[test]
fn a_body_that_contradicts_its_header_is_rejected() {
    let plain = build(Compression::None, &[at(NOW_MS); 2]).body();
    for compression in Compression::ALL {
        let batch = build(compression, &[at(NOW_MS); 2]);
        let count = |count| {
            batch.with_header(|header| {
                (header.count, header.last_offset_delta) = (count, count - 1);
            })
        };
        let body = batch.body();
        let mut invalid = vec![
            ("too few records", count(3)),
            ("far too few records", count(i32::MAX)),
            ("too many records", count(1)),
            ("no body", with_body(&batch, &[])),
            ("another format", with_body(&batch, b"this is not a compressed stream")),
            ("bytes after the records", with_records(&batch, &[&plain[..], &[0]].concat())),
            ("bytes after the stream", with_body(&batch, &[&body[..], b"trailing"].concat())),
            ("two streams", with_body(&batch, &[&body[..], &body[..]].concat())),
        ];
        invalid.extend((1..body.len()).map(|len| ("truncated", with_body(&batch, &body[..len]))));
        for (what, batch) in invalid {
            let rejected = Err(ResponseError::InvalidRecord);
            assert_eq!(run(&batch, &Rules::default()), rejected, "{compression}: {what}");
            assert_eq!(run(&batch, &trusting()).unwrap().batch, batch, "{compression}: {what}");
        }
    }
}

#[test]
fn lz4_frames_are_accepted_with_any_options_but_linked_blocks() {
    use std::io::Write as _;

    use lz4_flex::frame::{BlockMode, BlockSize, FrameEncoder, FrameInfo};
    let value = vec![7; 100_000];
    let records = [NewRecord { value: Some(&value), ..at(NOW_MS) }];
    let (batch, plain) = (build(Compression::Lz4, &records), build(Compression::None, &records));
    let plain = plain.body();
    let framed = |info: FrameInfo| {
        let mut encoder = FrameEncoder::with_frame_info(info, Vec::new());
        encoder.write_all(&plain).unwrap();
        run(&with_body(&batch, &encoder.finish().unwrap()), &Rules::default()).map(drop)
    };
    let info = || FrameInfo::new().block_size(BlockSize::Max64KB);
    assert_eq!(framed(info().block_checksums(true).content_checksum(true)), Ok(()));
    assert_eq!(framed(info().content_size(Some(plain.len() as u64))), Ok(()));
    assert_eq!(framed(info().block_mode(BlockMode::Linked)), Err(ResponseError::InvalidRecord));
}

#[test]
fn offset_deltas_are_renumbered() {
    let mut records = Vec::new();
    for offset_delta in [5, 5, -1] {
        put_record(&mut records, &at(NOW_MS), 0, offset_delta);
    }
    for compression in Compression::ALL {
        let right = build(compression, &[at(NOW_MS); 3]);
        let stored = run(&with_records(&right, &records), &Rules::default()).unwrap().batch;
        assert_eq!(stored.body(), right.body());
        assert_eq!(stored.last_offset(), Offset(2));
    }
}

#[test]
fn only_small_work_is_done_inline_and_the_decompression_limit_holds() {
    let is_inline = |batch: &Batch| {
        let copy = &mut DecompressedCopy::default();
        let started = start(Some(batch.bytes().clone()), 13, &Rules::default(), NOW_MS, copy);
        matches!(started.unwrap(), Validation::Done { .. })
    };
    let value = vec![0; INLINE_LZ4_BYTES];
    assert!(!is_inline(&build(
        Compression::Lz4,
        &[NewRecord { value: Some(&value), ..at(NOW_MS) }]
    )));
    let value = vec![0; 2 * INLINE_DECOMPRESSED_BYTES];
    for compression in Compression::ALL {
        assert!(is_inline(&batch(compression, None, NOW_MS)));
        let large = build(compression, &[NewRecord { value: Some(&value), ..at(NOW_MS) }]);
        let is_fast = matches!(compression, Compression::None | Compression::Lz4);
        assert_eq!(is_inline(&large), is_fast, "{compression}");
        assert_eq!(run(&large, &Rules::default()).unwrap().batch, large);
        if compression != Compression::None {
            let limits = RecordLimits { uncompressed_bytes: value.len() };
            let result = run(&large, &Rules { limits, ..Rules::default() });
            assert_eq!(result, Err(ResponseError::MessageTooLarge), "{compression}");
        }
    }
}

fn run_with_copy(
    batch: &Batch,
    limit_bytes: usize,
) -> Result<(Batch, Option<Batch>), ResponseError> {
    let (records, mut copy) = (Some(batch.bytes().clone()), DecompressedCopy::up_to(limit_bytes));
    let validated = match start(records, 13, &Rules::default(), NOW_MS, &mut copy) {
        Ok(Validation::Done { validated, .. }) => Ok(validated),
        Ok(Validation::Expensive(rest)) => rest.finish(&mut copy),
        Err(rejected) => Err(rejected),
    };
    Ok((validated.map_err(|error| error.code())?.batch, copy.batch().cloned()))
}

#[test]
fn a_compressed_batch_within_the_limit_leaves_an_uncompressed_copy() {
    let limit_bytes = 2 * INLINE_LZ4_BYTES;
    for value_bytes in [1, 100_000, 2 * INLINE_DECOMPRESSED_BYTES, INLINE_LZ4_BYTES, limit_bytes] {
        let value = vec![7; value_bytes];
        let records = [at(NOW_MS), NewRecord { value: Some(&value), ..at(NOW_MS) }];
        let expected = (value_bytes < limit_bytes).then(|| build(Compression::None, &records));
        for compression in Compression::ALL.into_iter().filter(|it| *it != Compression::None) {
            let sent = build(compression, &records);
            let (stored, copy) = run_with_copy(&sent, limit_bytes).unwrap();
            assert!(stored == sent && copy == expected, "{compression}, {value_bytes} bytes");
        }
    }
}

proptest! {
    #[test]
    fn a_copy_does_not_change_whether_a_batch_is_valid(
        compression in prop::sample::select(&Compression::ALL[..]),
        damage in prop::collection::vec(any::<(prop::sample::Index, u8)>(), 0..3),
        surplus in prop::collection::vec(any::<u8>(), 0..2),
    ) {
        let valid = batch(compression, Some(b"k"), NOW_MS);
        let mut body = [&valid.body()[..], &surplus].concat();
        for (at, byte) in damage {
            *at.get_mut(&mut body) = byte;
        }
        let sent = with_body(&valid, &body);
        let stored = run_with_copy(&sent, 1 << 20).ok().map(|(stored, _)| stored);
        prop_assert_eq!(stored, run(&sent, &Rules::default()).ok().map(|it| it.batch));
    }
}

#[test]
fn the_number_of_record_errors_is_bounded() {
    let keyless = NewRecord { timestamp_ms: NOW_MS, ..NewRecord::default() };
    let batch = build(Compression::None, &vec![keyless; MAX_RECORD_ERRORS + 1]);
    let rules = Rules { compacted: true, ..Rules::default() };
    let error = validate(Some(batch.bytes().clone()), 13, &rules, NOW_MS).unwrap_err();
    assert_eq!(error.records().len(), MAX_RECORD_ERRORS);
    assert!(error.to_string().contains("10001 invalid record(s); record 0:"), "{error}");
}

proptest! {
    /// The scanner and the decoder are separate parsers, and consumers rely on the second.
    #[test]
    fn an_accepted_batch_decodes_and_matches_its_header(
        compression in prop::sample::select(&Compression::ALL[..]),
        sizes in prop::collection::vec(0..9_000_usize, 1..5),
        mutations in prop::collection::vec((0..40_usize, any::<u8>()), 0..3),
    ) {
        let value = vec![0; 9_000];
        let record = |size: &usize| NewRecord { value: Some(&value[..*size]), ..at(NOW_MS) };
        let records: Vec<_> = std::iter::once(at(NOW_MS)).chain(sizes.iter().map(record)).collect();
        let mut plain = build(Compression::None, &records).body().to_vec();
        for (position, byte) in &mutations {
            let position = position % plain.len();
            plain[position] = *byte;
        }
        let batch = with_records(&build(compression, &records), &plain);
        let result = run(&batch, &Rules::default());
        prop_assert!(result.is_ok() || !mutations.is_empty());
        if let Ok(Validated { batch, .. }) = result {
            let decoded = batch.records(RecordLimits::default()).unwrap();
            let decoded: Vec<_> = decoded.map(Result::unwrap).collect();
            prop_assert!(decoded.iter().map(|record| record.offset_delta).eq(0..batch.count()));
            let max_ms = decoded.iter().map(|record| record.timestamp_ms).max();
            prop_assert_eq!(max_ms, Some(batch.max_timestamp_ms()));
        }
    }
}
