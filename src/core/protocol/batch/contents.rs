//! Visits the keys and values of a batch. Only a record that spans two buffers is copied.

use std::io::{self, BufRead, BufReader, Read};

use super::{
    Batch, HEADER_BYTES, RecordError, RecordLimits,
    scan::{BUFFER_BYTES, MAX_I64_BYTES, Slice},
};
use crate::{
    base::varint,
    protocol::{
        compression::{Compression, CompressionError, Reader, check_framing},
        lz4,
    },
};

/// The key and the value of one record.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RecordContents<'a> {
    /// The record's position in the batch, from 0.
    pub index: i32,
    pub key: Option<&'a [u8]>,
    pub value: Option<&'a [u8]>,
}

/// The names and values of one record's headers. They are parsed on demand, up to a malformed one.
#[derive(Debug, Clone)]
pub struct HeaderSlices<'a> {
    /// `None` before the count is read.
    left: Option<i32>,
    rest: &'a [u8],
}

impl<'a> Iterator for HeaderSlices<'a> {
    type Item = (&'a [u8], Option<&'a [u8]>);

    #[inline]
    fn next(&mut self) -> Option<Self::Item> {
        let mut rest = Slice(self.rest);
        let left = self.left.or_else(|| rest.varint_i32()).filter(|left| *left > 0)?;
        let header = (field(&mut rest)??, field(&mut rest)?);
        *self = Self { left: Some(left - 1), rest: rest.0 };
        Some(header)
    }
}

impl Batch {
    /// Calls `visit` for each record and its headers, in order. Unlike [`Self::scan`], it does not
    /// check every field.
    ///
    /// # Errors
    /// If the body does not decompress within `limits`, or a record is malformed.
    pub fn visit_contents(
        &self,
        limits: RecordLimits,
        visit: impl FnMut(RecordContents<'_>, HeaderSlices<'_>),
    ) -> Result<(), RecordError> {
        let (count, limit) = (self.count(), limits.uncompressed_bytes);
        match self.compression() {
            Compression::None => visit_all(count, &self.bytes[HEADER_BYTES..], visit),
            Compression::Lz4 => {
                let body = self.body();
                check_framing(Compression::Lz4, &body)?;
                let mut blocks = lz4::Blocks::new(body, limit);
                visit_all(count, &mut blocks, visit).map(|()| blocks.recycle())
            }
            compression => {
                let reader = Reader::new(compression, self.body(), limit)?;
                visit_all(count, BufReader::with_capacity(BUFFER_BYTES, reader), visit)
            }
        }
    }
}

fn visit_all(
    count: i32,
    mut source: impl BufRead,
    mut visit: impl FnMut(RecordContents<'_>, HeaderSlices<'_>),
) -> Result<(), RecordError> {
    let (mut index, mut spanning) = (0, Vec::new());
    while index < count {
        let buffered = source.fill_buf().map_err(CompressionError::from_io)?;
        let (mut rest, mut used) = (Slice(buffered), 0);
        while index < count
            && let Some((record, headers)) = next(&mut rest, index)
        {
            visit(record, headers);
            (index, used) = (index + 1, buffered.len() - rest.0.len());
        }
        source.consume(used);
        if index < count {
            copy_record(&mut source, &mut spanning).map_err(CompressionError::from_io)?;
            let (record, headers) =
                next(&mut Slice(&spanning), index).ok_or(RecordError::Malformed { index })?;
            visit(record, headers);
            index += 1;
        }
    }
    // This also lets the decoder reach the end of its frame.
    match source.fill_buf().map_err(CompressionError::from_io)?.len() {
        0 => Ok(()),
        bytes => Err(RecordError::Surplus { count, bytes }),
    }
}

/// Copies a record that spans buffers, with its length prefix. A malformed one is copied in part.
fn copy_record(source: &mut impl Read, copy: &mut Vec<u8>) -> io::Result<()> {
    copy.clear();
    for _ in 0..varint::MAX_32_BYTES {
        source.by_ref().take(1).read_to_end(copy)?;
        if let Some((length, _)) = varint::peek_long(copy) {
            return source.take(u64::try_from(length).unwrap_or(0)).read_to_end(copy).map(drop);
        }
    }
    Ok(())
}

#[inline]
fn next<'a>(rest: &mut Slice<'a>, index: i32) -> Option<(RecordContents<'a>, HeaderSlices<'a>)> {
    let mut body = Slice(field(rest)??);
    body.skip(1)?; // Attributes.
    body.varint(MAX_I64_BYTES)?; // Timestamp delta.
    body.varint_i32()?; // Offset delta.
    let record = RecordContents { index, key: field(&mut body)?, value: field(&mut body)? };
    Some((record, HeaderSlices { left: None, rest: body.0 }))
}

/// A length-prefixed field. The outer `None` means malformed, and the inner one null.
#[inline]
fn field<'a>(from: &mut Slice<'a>) -> Option<Option<&'a [u8]>> {
    let length = from.varint_i32()?;
    if length == -1 {
        return Some(None);
    }
    let (field, rest) = from.0.split_at_checked(usize::try_from(length).ok()?)?;
    from.0 = rest;
    Some(Some(field))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::protocol::batch::{BatchBuilder, BatchOptions, NewRecord};

    type Field = Option<Vec<u8>>;

    #[test]
    fn records_may_span_buffers_and_a_truncated_body_is_malformed() {
        let sizes = [0, 1, 200, 70_000, 3];
        let mut builder = BatchBuilder::new(BatchOptions::default());
        for size in sizes {
            builder.push(&NewRecord { value: Some(&vec![0x81; size]), ..NewRecord::default() });
        }
        let body = builder.build().unwrap().body();
        let visited = |body: &[u8], buffer_bytes| {
            let (source, mut sizes) = (BufReader::with_capacity(buffer_bytes, body), Vec::new());
            visit_all(5, source, |record, _| sizes.push(record.value.unwrap().len()))
                .map(|()| sizes)
        };
        for buffer_bytes in [1, 2, 7, 16, 300, 1 << 20] {
            assert_eq!(visited(&body, buffer_bytes).unwrap(), sizes);
            let truncated = visited(&body[..body.len() - 1], buffer_bytes);
            assert!(matches!(truncated, Err(RecordError::Malformed { index: 4 })));
        }
    }

    proptest! {
        #[test]
        fn every_key_and_value_is_visited(records in prop::collection::vec(any::<(Field, Field)>(), 1..8)) {
            for compression in [Compression::None, Compression::Lz4, Compression::Gzip] {
                let options = BatchOptions { codec: compression.into(), ..BatchOptions::default() };
                let mut builder = BatchBuilder::new(options);
                for (key, value) in &records {
                    let (key, value) = (key.as_deref(), value.as_deref());
                    builder.push(&NewRecord { timestamp_ms: 1, key, value, headers: &[(&b"name"[..], None)] });
                }
                let mut visited = Vec::new();
                let visit = |record: RecordContents<'_>, _: HeaderSlices<'_>| {
                    assert_eq!(record.index as usize, visited.len());
                    visited.push((record.key.map(Vec::from), record.value.map(Vec::from)));
                };
                builder.build().unwrap().visit_contents(RecordLimits::default(), visit).unwrap();
                prop_assert_eq!(&visited, &records);
            }
        }
    }
}
