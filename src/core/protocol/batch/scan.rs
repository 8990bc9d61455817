//! Checks the structure of a batch's records without keeping them.
//!
//! Keys, values and headers are skipped, so memory use does not depend on the number or size of the
//! records. A body that passes also decodes with [`Records`](super::Records) and with Kafka's
//! clients.
//!
//! Records that are entirely in the buffer are read from a slice. The streaming reader handles those
//! that span two buffers, and reports all errors.

use std::io::{BufRead, BufReader};

use super::{Batch, HEADER_BYTES, Header, RecordError, RecordLimits, TimestampType};
use crate::{
    base::varint,
    protocol::{
        compression::{Compression, CompressionError, Reader, check_framing},
        lz4,
    },
};

/// How much is decompressed at a time.
pub(super) const BUFFER_BYTES: usize = 16 << 10;
/// The longest encoding of an `i64`.
pub(super) const MAX_I64_BYTES: usize = 10;

/// The fields of a record that validation and retention need.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RecordSummary {
    /// Its position in the batch, from 0.
    pub index: i32,
    /// Its offset relative to the batch's base offset, as written.
    pub offset_delta: i32,
    /// Its own timestamp, or the batch's with `LogAppendTime`.
    pub timestamp_ms: i64,
    /// Whether its key is not null.
    pub has_key: bool,
    /// Its uncompressed size, without the length prefix.
    pub body_bytes: usize,
}

impl Batch {
    /// Calls `visit` for each record, in order.
    ///
    /// # Errors
    /// If the body does not decompress within `limits`, a record is malformed, or the body has more
    /// or fewer records than the header states.
    pub fn scan(
        &self,
        limits: RecordLimits,
        visit: impl FnMut(RecordSummary),
    ) -> Result<(), RecordError> {
        let header = self.header();
        if header.compression == Compression::None {
            return scan(header, &self.bytes[HEADER_BYTES..], visit);
        }
        let body = self.body();
        check_framing(header.compression, &body)?;
        if header.compression == Compression::Lz4 {
            let mut blocks = lz4::Blocks::new(body, limits.uncompressed_bytes);
            return scan(header, &mut blocks, visit).map(|()| blocks.recycle());
        }
        let reader = Reader::new(header.compression, body, limits.uncompressed_bytes)?;
        scan(header, BufReader::with_capacity(BUFFER_BYTES, reader), visit)
    }
}

fn scan(
    header: &Header,
    source: impl BufRead,
    mut visit: impl FnMut(RecordSummary),
) -> Result<(), RecordError> {
    let mut input = Input { source, left_bytes: 0 };
    let mut index = 0;
    while index < header.count {
        let buffered = input.source.fill_buf().map_err(CompressionError::from_io)?;
        if buffered.is_empty() {
            // Reading again would continue past an empty block, which decoders take for the end.
            return Err(RecordError::Malformed { index });
        }
        let mut rest = Slice(buffered);
        while index < header.count
            && let Some((record, after)) = rest.record(header, index)
        {
            visit(record);
            (rest, index) = (after, index + 1);
        }
        let bytes = buffered.len() - rest.0.len();
        input.source.consume(bytes);
        if index == header.count {
            break;
        }
        match input.record(header, index) {
            Ok(record) => visit(record),
            Err(Stop::Malformed) => return Err(RecordError::Malformed { index }),
            Err(Stop::Compression(error)) => return Err(error.into()),
        }
        index += 1;
    }
    // This also makes the decompressor verify its trailer.
    match input.source.fill_buf().map_err(CompressionError::from_io)?.len() {
        0 => Ok(()),
        bytes => Err(RecordError::Surplus { count: header.count, bytes }),
    }
}

#[inline]
const fn timestamp_ms(header: &Header, delta: i64) -> Option<i64> {
    match header.attributes.timestamp_type() {
        TimestampType::LogAppendTime => Some(header.max_timestamp_ms),
        TimestampType::CreateTime => header.base_timestamp_ms.checked_add(delta),
    }
}

/// Buffered bytes. The methods return `None` if the bytes are malformed or end too early.
#[derive(Clone, Copy)]
pub(super) struct Slice<'a>(pub(super) &'a [u8]);

#[expect(clippy::inline_always, reason = "a call costs more than reading a field")]
impl Slice<'_> {
    /// The first record, and the bytes after it.
    #[inline(always)]
    fn record(mut self, header: &Header, index: i32) -> Option<(RecordSummary, Self)> {
        let body_bytes = self.length()?;
        let (body, after) = self.0.split_at_checked(body_bytes)?;
        let mut body = Self(body);
        body.skip(1)?;
        let timestamp_ms = timestamp_ms(header, body.varint(MAX_I64_BYTES)?)?;
        let offset_delta = body.varint_i32()?;
        let has_key = body.skip_nullable()?;
        body.skip_nullable()?;
        for _ in 0..body.length()? {
            let key_bytes = body.length()?;
            body.skip(key_bytes)?;
            body.skip_nullable()?;
        }
        let record = RecordSummary { index, offset_delta, timestamp_ms, has_key, body_bytes };
        body.0.is_empty().then_some((record, Self(after)))
    }

    #[inline(always)]
    pub(super) fn skip(&mut self, bytes: usize) -> Option<()> {
        self.0 = self.0.get(bytes..)?;
        Some(())
    }

    #[inline(always)]
    fn skip_nullable(&mut self) -> Option<bool> {
        match self.varint_i32()? {
            -1 => Some(false),
            length => self.skip(usize::try_from(length).ok()?).map(|()| true),
        }
    }

    #[inline(always)]
    fn length(&mut self) -> Option<usize> {
        usize::try_from(self.varint_i32()?).ok()
    }

    #[inline(always)]
    pub(super) fn varint_i32(&mut self) -> Option<i32> {
        i32::try_from(self.varint(varint::MAX_32_BYTES)?).ok()
    }

    #[inline(always)]
    pub(super) fn varint(&mut self, max_bytes: usize) -> Option<i64> {
        let (value, bytes) = match *self.0 {
            [low @ ..0x80, ..] => (varint::unzigzag(u64::from(low)), 1),
            [low, high @ ..0x80, ..] => {
                (varint::unzigzag(u64::from(low & 0x7f) | (u64::from(high) << 7)), 2)
            }
            _ => varint::peek_long(self.0).filter(|(_, bytes)| *bytes <= max_bytes)?,
        };
        self.skip(bytes).map(|()| value)
    }
}

/// Why a record could not be read.
enum Stop {
    Malformed,
    Compression(CompressionError),
}

/// The decompressed body.
struct Input<R> {
    source: R,
    /// The unread length of the current record.
    left_bytes: usize,
}

impl<R: BufRead> Input<R> {
    fn record(&mut self, header: &Header, index: i32) -> Result<RecordSummary, Stop> {
        self.left_bytes = varint::MAX_32_BYTES;
        let body_bytes = self.length()?;
        self.left_bytes = body_bytes;
        self.skip(1)?; // Attributes, which are unused.
        let timestamp_delta = self.varint(MAX_I64_BYTES)?;
        let offset_delta = self.varint_i32()?;
        let has_key = self.skip_nullable()?;
        self.skip_nullable()?;
        // Each header takes at least two bytes, so the record's length bounds this loop.
        for _ in 0..self.length()? {
            let key_bytes = self.length()?;
            self.skip(key_bytes)?;
            self.skip_nullable()?;
        }
        if self.left_bytes > 0 {
            return Err(Stop::Malformed);
        }
        let timestamp_ms = timestamp_ms(header, timestamp_delta).ok_or(Stop::Malformed)?;
        Ok(RecordSummary { index, offset_delta, timestamp_ms, has_key, body_bytes })
    }

    /// The buffered bytes; at least one.
    fn buffered(&mut self) -> Result<&[u8], Stop> {
        match self.source.fill_buf() {
            Ok([]) => Err(Stop::Malformed),
            Ok(bytes) => Ok(bytes),
            Err(error) => Err(Stop::Compression(CompressionError::from_io(error))),
        }
    }

    fn skip(&mut self, mut bytes: usize) -> Result<(), Stop> {
        self.left_bytes = self.left_bytes.checked_sub(bytes).ok_or(Stop::Malformed)?;
        while bytes > 0 {
            let step = self.buffered()?.len().min(bytes);
            self.source.consume(step);
            bytes -= step;
        }
        Ok(())
    }

    /// Skips a length-prefixed field. Returns false if it is null.
    fn skip_nullable(&mut self) -> Result<bool, Stop> {
        match self.varint_i32()? {
            -1 => Ok(false),
            length => {
                self.skip(usize::try_from(length).map_err(|_| Stop::Malformed)?)?;
                Ok(true)
            }
        }
    }

    fn length(&mut self) -> Result<usize, Stop> {
        usize::try_from(self.varint_i32()?).map_err(|_| Stop::Malformed)
    }

    fn varint_i32(&mut self) -> Result<i32, Stop> {
        i32::try_from(self.varint(varint::MAX_32_BYTES)?).map_err(|_| Stop::Malformed)
    }

    /// Reads byte by byte, because a varint can span two buffers.
    fn varint(&mut self, max_bytes: usize) -> Result<i64, Stop> {
        let decoded = varint::decode(max_bytes.min(self.left_bytes), || {
            let byte = self.buffered()?[0];
            self.source.consume(1);
            Ok::<_, Stop>(byte)
        })?;
        let (number, length) = decoded.ok_or(Stop::Malformed)?;
        self.left_bytes -= length;
        Ok(varint::unzigzag(number))
    }
}

#[cfg(test)]
mod tests {
    use proptest::{prelude::*, sample::Index};

    use super::*;
    use crate::protocol::batch::{BatchBuilder, BatchOptions, NewRecord};

    fn batch(compression: Compression, sizes: &[usize]) -> Batch {
        let options = BatchOptions { codec: compression.into(), ..BatchOptions::default() };
        let mut builder = BatchBuilder::new(options);
        for (shift, size) in (0..60).cycle().zip(sizes) {
            let value = vec![0x81; *size];
            builder.push(&NewRecord {
                timestamp_ms: 1 << shift,
                key: (size % 2 == 0).then_some(b"key"),
                value: Some(&value),
                headers: &[(&b"name"[..], None)][..usize::from(size % 3 == 0)],
            });
        }
        builder.build().unwrap()
    }

    fn summaries(batch: &Batch) -> Result<Vec<RecordSummary>, RecordError> {
        let mut records = Vec::new();
        batch.scan(RecordLimits::default(), |record| records.push(record)).map(|()| records)
    }

    #[test]
    fn an_lz4_batch_does_not_affect_the_next_one() {
        // Records span blocks of 64 KiB.
        let sizes = [100, 70_000, 3, 65_400, 100, 100];
        let expected = summaries(&batch(Compression::None, &sizes)).unwrap();
        let valid = batch(Compression::Lz4, &sizes);
        let surplus = valid.with_header(|header| header.count = 1);
        let mut bytes = valid.bytes().to_vec();
        bytes.splice(bytes.len() - 4..bytes.len() - 4, [0, 0, 0, 0x80]);
        let ends_with_empty_block = Batch { header: *valid.header(), bytes: bytes.into() };
        for _ in 0..2 {
            assert_eq!(summaries(&valid).unwrap(), expected);
            assert!(matches!(summaries(&surplus), Err(RecordError::Surplus { .. })));
            assert_eq!(summaries(&valid).unwrap(), expected);
            assert_eq!(summaries(&ends_with_empty_block).unwrap(), expected);
        }
    }

    proptest! {
        #[test]
        fn slices_and_streams_give_the_same_result(
            sizes in prop::collection::vec(prop_oneof![0..8_usize, 0..200_usize], 1..8),
            damage in prop::collection::vec(any::<(Index, u8)>(), 0..3),
            buffer_bytes in 2..300_usize,
        ) {
            let batch = batch(Compression::None, &sizes);
            let mut body = batch.body().to_vec();
            for (at, byte) in damage {
                *at.get_mut(&mut body) = byte;
            }
            let run = |buffer_bytes| {
                let (source, mut records) = (BufReader::with_capacity(buffer_bytes, &*body), vec![]);
                let result = scan(batch.header(), source, |record| records.push(record));
                (records, result.map_err(|error| std::mem::discriminant(&error)))
            };
            // No record fits into one byte.
            prop_assert_eq!(run(1), run(buffer_bytes));
            prop_assert_eq!(run(1), run(body.len()));
        }
    }
}
