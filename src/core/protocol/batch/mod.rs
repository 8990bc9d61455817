//! Record batches in format 2, as Kafka has them on the wire and on disk.
//!
//! A [`Batch`] is a parsed header over the bytes as they came; records are decoded only where
//! somebody asks for them ([`Batch::records`]). The CRC-32C covers everything from the attributes
//! on, so a base offset and a leader epoch are set without touching it ([`Header::stamp`]).
//!
//! Invariant: the bytes of a `Batch` are exactly as long as its header says, and its CRC was right
//! when it was parsed. References: KIP-98, KIP-82, KIP-101.

mod builder;
mod contents;
mod crc;
mod decompress;
mod header;
mod marker;
mod records;
mod scan;

use bytes::Bytes;

pub use builder::put_record;
pub use builder::{BatchBuilder, BatchOptions, NewRecord, Producer};
pub use contents::{HeaderSlices, RecordContents};
pub use header::add_sequence;
pub use header::{Attributes, HEADER_BYTES, Header, LENGTH_PREFIX_BYTES, TimestampType};
pub use marker::Marker;
pub use records::{Record, RecordError, RecordHeaders, RecordLimits, Records};
pub use scan::RecordSummary;

use crate::{
    base::{LeaderEpoch, Offset, ProducerEpoch, ProducerId},
    protocol::compression::Compression,
};

/// The only format of batches that Kafka 4 writes.
pub const MAGIC: i8 = 2;

/// Bytes that are not a record batch.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum BatchError {
    /// Fewer bytes than a header, or than the header says.
    #[error("a batch of {expected} bytes is truncated at {actual} bytes")]
    Truncated { expected: usize, actual: usize },
    /// The length field is smaller than a header or larger than 2 GiB.
    #[error("invalid batch length {0}")]
    Length(i32),
    /// A message set from before Kafka 0.11, or no batch at all.
    #[error("batch format {0} is not supported: expected 2")]
    Magic(i8),
    /// The bytes changed on their way.
    #[error("the CRC-32C of a batch is {actual:#010x} but its header says {expected:#010x}")]
    Crc { expected: u32, actual: u32 },
    /// Names a codec that does not exist.
    #[error("unknown compression type {0}")]
    Compression(u8),
    /// The record count and the offsets contradict each other.
    #[error("record count {count} is inconsistent with last offset delta {last_offset_delta}")]
    Count { count: i32, last_offset_delta: i32 },
}

/// One record batch: its header, parsed, over its bytes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Batch {
    header: Header,
    bytes: Bytes,
}

impl Batch {
    /// Takes the first batch off `bytes` and checks its length, format and CRC.
    ///
    /// Accepts what compaction leaves behind: fewer records than offsets, or none.
    ///
    /// # Errors
    /// Where `bytes` does not start with a whole, intact batch; `bytes` is then as it was.
    pub fn split_from(bytes: &mut Bytes) -> Result<Self, BatchError> {
        let header = Header::parse(bytes)?;
        let size = header.size_bytes();
        if bytes.len() < size {
            return Err(BatchError::Truncated { expected: size, actual: bytes.len() });
        }
        header.check_crc(&bytes[..size])?;
        Ok(Self { header, bytes: bytes.split_to(size) })
    }

    /// Like [`Self::split_from`], and also requires one record for each offset.
    pub(super) fn split_produced(bytes: &mut Bytes) -> Result<Self, BatchError> {
        let batch = Self::split_from(bytes)?;
        let Header { count, last_offset_delta, .. } = batch.header;
        if count < 1 || last_offset_delta != count - 1 {
            return Err(BatchError::Count { count, last_offset_delta });
        }
        Ok(batch)
    }

    /// A copy with a changed header and the CRC that matches it. `change` must keep the length and
    /// the codec.
    pub(super) fn with_header(&self, change: impl FnOnce(&mut Header)) -> Self {
        let (mut header, body) = (self.header, &self.bytes[HEADER_BYTES..]);
        change(&mut header);
        header.crc = header.crc_with(body);
        Self { header, bytes: [&header.encode()[..], body].concat().into() }
    }

    /// The parsed header.
    #[must_use]
    pub const fn header(&self) -> &Header {
        &self.header
    }

    /// The whole batch, header included.
    #[must_use]
    pub const fn bytes(&self) -> &Bytes {
        &self.bytes
    }

    /// The records as they are in the batch, compressed or not.
    #[must_use]
    pub fn body(&self) -> Bytes {
        self.bytes.slice(HEADER_BYTES..)
    }

    /// The whole batch's size.
    #[must_use]
    pub fn size_bytes(&self) -> usize {
        self.bytes.len()
    }

    /// The first record's offset; relative to the request before it was stamped.
    #[must_use]
    pub const fn base_offset(&self) -> Offset {
        self.header.base_offset
    }

    /// The last record's offset, also where compaction removed that record.
    #[must_use]
    pub const fn last_offset(&self) -> Offset {
        self.header.last_offset()
    }

    /// How many records there are.
    #[must_use]
    pub const fn count(&self) -> i32 {
        self.header.count
    }

    /// The largest timestamp of its records, or the time it was appended.
    #[must_use]
    pub const fn max_timestamp_ms(&self) -> i64 {
        self.header.max_timestamp_ms
    }

    /// What `max_timestamp_ms` means.
    #[must_use]
    pub const fn timestamp_type(&self) -> TimestampType {
        self.header.attributes.timestamp_type()
    }

    /// The codec of its body.
    #[must_use]
    pub const fn compression(&self) -> Compression {
        self.header.compression
    }

    /// Who wrote it, or `NONE`.
    #[must_use]
    pub const fn producer_id(&self) -> ProducerId {
        self.header.producer_id
    }

    /// The epoch of who wrote it, or `NONE`.
    #[must_use]
    pub const fn producer_epoch(&self) -> ProducerEpoch {
        self.header.producer_epoch
    }

    /// The first record's sequence number, or -1.
    #[must_use]
    pub const fn base_sequence(&self) -> i32 {
        self.header.base_sequence
    }

    /// The epoch of the leader that appended it.
    #[must_use]
    pub const fn leader_epoch(&self) -> LeaderEpoch {
        self.header.leader_epoch
    }

    /// Whether it is part of a transaction.
    #[must_use]
    pub const fn is_transactional(&self) -> bool {
        self.header.is_transactional()
    }

    /// Whether it holds a control record, such as a transaction marker.
    #[must_use]
    pub const fn is_control(&self) -> bool {
        self.header.is_control()
    }

    /// Decodes the records one by one, decompressing as far as they are asked for.
    ///
    /// # Errors
    /// Where the decompressor does not start.
    pub fn records(&self, limits: RecordLimits) -> Result<Records, RecordError> {
        Records::new(self.header, self.body(), limits)
    }
}

/// Splits what a client or a leader sent into batches.
#[derive(Debug)]
pub struct Batches;

impl Batches {
    /// The batches of a produce request: whole, intact, and with as many records as offsets.
    ///
    /// # Errors
    /// At the first batch that is not.
    pub fn parse(mut bytes: Bytes) -> Result<Vec<Batch>, BatchError> {
        let mut batches = Vec::new();
        while !bytes.is_empty() {
            batches.push(Batch::split_produced(&mut bytes)?);
        }
        Ok(batches)
    }

    /// The whole batches at the start of `bytes`, as a log or a fetch response holds them: what
    /// compaction left is accepted, and a last batch that was cut is left out.
    ///
    /// # Errors
    /// At the first whole batch that is damaged.
    pub fn parse_stored(mut bytes: Bytes) -> Result<Vec<Batch>, BatchError> {
        let mut batches = Vec::new();
        while !bytes.is_empty() {
            match Batch::split_from(&mut bytes) {
                Ok(batch) => batches.push(batch),
                Err(BatchError::Truncated { .. }) => break,
                Err(error) => return Err(error),
            }
        }
        Ok(batches)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::protocol::compression::CompressionError;

    type Row = (i64, Option<Vec<u8>>, Option<Vec<u8>>, Vec<(Vec<u8>, Option<Vec<u8>>)>);

    fn rows() -> impl Strategy<Value = Vec<Row>> {
        let bytes = || prop::collection::vec(any::<u8>(), 0..200);
        let header = (bytes(), prop::option::of(bytes()));
        let headers = prop::collection::vec(header, 0..3);
        let row = (0..i64::MAX / 2, prop::option::of(bytes()), prop::option::of(bytes()), headers);
        prop::collection::vec(row, 1..40)
    }

    fn build(rows: &[Row], compression: Compression) -> Batch {
        let mut builder =
            BatchBuilder::new(BatchOptions { codec: compression.into(), ..Default::default() });
        for (timestamp_ms, key, value, headers) in rows {
            let headers: Vec<_> =
                headers.iter().map(|(key, value)| (key.as_slice(), value.as_deref())).collect();
            builder.push(&NewRecord {
                timestamp_ms: *timestamp_ms,
                key: key.as_deref(),
                value: value.as_deref(),
                headers: &headers,
            });
        }
        builder.build().unwrap()
    }

    fn read(batch: &Batch) -> Vec<Row> {
        let own = |bytes: Option<Bytes>| bytes.map(|bytes| bytes.to_vec());
        batch
            .records(RecordLimits::default())
            .unwrap()
            .map(|record| {
                let record = record.unwrap();
                let headers = record.headers.iter().map(|(key, value)| (key.to_vec(), own(value)));
                (record.timestamp_ms, own(record.key), own(record.value), headers.collect())
            })
            .collect()
    }

    fn compression() -> impl Strategy<Value = Compression> {
        prop::sample::select(&Compression::ALL[..])
    }

    proptest! {
        #[test]
        fn records_come_out_of_a_batch_as_they_went_in(rows in rows(), compression in compression()) {
            let batch = build(&rows, compression);
            let parsed = Batches::parse(batch.bytes().clone()).unwrap();
            prop_assert_eq!(&parsed, &[batch]);
            prop_assert_eq!(parsed[0].max_timestamp_ms(), rows.iter().map(|row| row.0).max().unwrap());
            prop_assert_eq!(read(&parsed[0]), rows);
        }

        #[test]
        fn a_stamped_batch_is_intact_and_in_its_place(
            rows in rows(),
            compression in compression(),
            now in prop::option::of(0..i64::MAX),
        ) {
            let batch = build(&rows, compression);
            let (mut header, mut fixed) = (*batch.header(), batch.header().encode());
            header.stamp(&mut fixed, batch.body().len(), Offset(77), LeaderEpoch(5), now);
            let parsed = Batches::parse([&fixed[..], &batch.body()].concat().into()).unwrap();
            prop_assert_eq!(parsed[0].header(), &header);
            prop_assert_eq!(parsed[0].base_offset(), Offset(77));
            prop_assert_eq!(parsed[0].last_offset(), Offset(76 + rows.len() as i64));
            prop_assert_eq!(parsed[0].leader_epoch(), LeaderEpoch(5));
            if let Some(now) = now {
                prop_assert_eq!(parsed[0].max_timestamp_ms(), now);
                prop_assert!(read(&parsed[0]).iter().all(|row| row.0 == now));
            } else {
                prop_assert_eq!(read(&parsed[0]), rows);
            }
        }

        /// Everything that the CRC covers, and the length, is noticed; offset and epoch are not
        /// covered.
        #[test]
        fn a_flipped_bit_is_noticed(rows in rows(), at in any::<prop::sample::Index>(), bit in 0..8_u8) {
            let mut bytes = build(&rows, Compression::None).bytes().to_vec();
            let covered: Vec<_> = (8..12).chain(16..bytes.len()).collect();
            bytes[*at.get(&covered)] ^= 1_u8 << bit;
            prop_assert!(Batches::parse(bytes.into()).is_err());
        }

        #[test]
        fn arbitrary_bodies_are_refused_or_read_within_their_limit(
            body in prop::collection::vec(any::<u8>(), 0..300),
            compression in compression(),
            count in 1..1000_i32,
        ) {
            let mut header = *build(&[(0, None, None, vec![])], compression).header();
            header.count = count;
            let limits = RecordLimits { uncompressed_bytes: 10_000 };
            if let Ok(records) = Records::new(header, body.into(), limits) {
                let read: usize = records.flatten().map(|record| record.size_bytes).sum();
                prop_assert!(read <= 10_000);
            }
        }
    }

    #[test]
    fn a_count_that_contradicts_the_offsets_is_refused() {
        for (count, last_offset_delta) in [(0, -1), (0, 0), (2, 0), (1, 1), (-1, -2), (i32::MAX, 0)]
        {
            let batch = build(&[(0, None, None, vec![])], Compression::None);
            let mut header = *batch.header();
            (header.count, header.last_offset_delta) = (count, last_offset_delta);
            header.crc = header.crc_with(&batch.body());
            let bytes = [&header.encode()[..], &batch.body()].concat();
            let refused = Batches::parse(bytes.into());
            assert_eq!(refused, Err(BatchError::Count { count, last_offset_delta }));
        }
    }

    #[test]
    fn a_decompression_bomb_stops_at_the_limit() {
        let value = vec![0; 64 << 20];
        for compression in
            [Compression::Gzip, Compression::Snappy, Compression::Lz4, Compression::Zstd]
        {
            let batch = build(&[(0, None, Some(value.clone()), vec![])], compression);
            let limits = RecordLimits { uncompressed_bytes: 1 << 20 };
            let record = batch.records(limits).unwrap().next().unwrap();
            assert!(
                matches!(record, Err(RecordError::Compression(CompressionError::TooLarge { .. }))),
                "{compression}"
            );
        }
    }

    #[test]
    fn a_cut_batch_at_the_end_is_left_out_of_what_was_stored() {
        let batch = build(&[(0, None, None, vec![])], Compression::None);
        let mut bytes = batch.bytes().to_vec();
        bytes.extend_from_slice(&batch.bytes()[..40]);
        assert_eq!(Batches::parse_stored(bytes.clone().into()).unwrap(), [batch]);
        assert!(matches!(Batches::parse(bytes.into()), Err(BatchError::Truncated { .. })));
    }
}
