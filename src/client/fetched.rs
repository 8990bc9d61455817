//! What a fetch brings: batches as they lie in the log, and the records in them.

use bytes::{Buf, Bytes};
use kafka_protocol::messages::fetch_response::PartitionData;

use super::{
    offsets::Partition,
    records::{HEADER_BYTES, Header},
};
use crate::protocol::batch::{self, RecordError, RecordLimits, Records};

/// A batch that cannot be read.
#[derive(Debug, thiserror::Error)]
pub enum BatchError {
    /// Its header or its checksum is wrong.
    #[error("batch at offset {offset}: {source}")]
    Batch {
        /// Where.
        offset: i64,
        /// What is wrong.
        source: batch::BatchError,
    },
    /// Its records are not what the header says.
    #[error("batch at offset {offset}: {source}")]
    Record {
        /// Where.
        offset: i64,
        /// What is wrong.
        source: RecordError,
    },
    /// A name of a record's header is not text.
    #[error("batch at offset {offset} has a record header whose name is not UTF-8")]
    HeaderName {
        /// Where.
        offset: i64,
    },
}

/// Batches of one partition; none where only a setback is told
/// ([`ConsumerConfig::tells_setbacks`](super::ConsumerConfig::tells_setbacks)).
#[derive(Debug, Clone)]
pub struct Fetched {
    /// The partition.
    pub partition: Partition,
    /// Batches, one after another; the last may be cut off.
    pub bytes: Bytes,
    /// The offset that was asked for: records before it are not meant.
    pub from: i64,
    /// Behind the newest record that consumers may see.
    pub high_watermark: i64,
    /// The broker that answered.
    pub by: i32,
    /// The leader epoch in which it was asked.
    pub leader_epoch: i32,
    /// Aborted transactions in these batches: the producer and its first offset.
    pub aborted: Vec<(i64, i64)>,
}

/// A record that was read.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ConsumedRecord {
    /// Its offset.
    pub offset: i64,
    /// Milliseconds since the Unix epoch.
    pub timestamp_ms: i64,
    /// The key.
    pub key: Option<Bytes>,
    /// The value.
    pub value: Option<Bytes>,
    /// The headers.
    pub headers: Vec<Header>,
}

/// A batch as it lies in the log.
#[derive(Debug, Clone)]
pub struct RawBatch {
    /// The offset of its first record.
    pub base_offset: i64,
    /// The offset of its last record, which compaction may have removed.
    pub last_offset: i64,
    /// How many records it holds.
    pub count: i32,
    /// The whole of it.
    pub bytes: Bytes,
}

/// The whole batches in `bytes`.
pub fn batches(mut bytes: Bytes) -> impl Iterator<Item = RawBatch> {
    std::iter::from_fn(move || {
        let header = bytes.get(..HEADER_BYTES)?;
        let size = usize::try_from((&header[8..]).get_i32()).ok()?.checked_add(12)?;
        if size < HEADER_BYTES || size > bytes.len() {
            return None;
        }
        let base_offset = (&header[..]).get_i64();
        let last_offset = base_offset + i64::from((&header[23..]).get_i32());
        let count = (&header[57..]).get_i32();
        Some(RawBatch { base_offset, last_offset, count, bytes: bytes.split_to(size) })
    })
}

impl Fetched {
    /// One partition of the response that broker `by` gave to a fetch at `from` in `leader_epoch`.
    /// With `read_committed`, the records of aborted transactions are hidden.
    #[must_use]
    pub fn from_response(
        partition: Partition,
        from: i64,
        (by, leader_epoch): (i32, i32),
        read_committed: bool,
        data: PartitionData,
    ) -> Self {
        let aborted = data.aborted_transactions.iter().flatten().filter(|_| read_committed);
        let aborted = aborted.map(|it| (it.producer_id.0, it.first_offset)).collect();
        let (bytes, high_watermark) = (data.records.unwrap_or_default(), data.high_watermark);
        Self { partition, bytes, from, high_watermark, by, leader_epoch, aborted }
    }

    /// The batches that end at or after [`Fetched::from`].
    pub fn batches(&self) -> impl Iterator<Item = RawBatch> {
        let from = self.from;
        batches(self.bytes.clone()).filter(move |batch| batch.last_offset >= from)
    }

    /// The records, without those of aborted transactions and without control records.
    ///
    /// # Errors
    /// The first batch that cannot be read.
    pub fn records(&self) -> Result<Vec<ConsumedRecord>, BatchError> {
        let mut records = Vec::new();
        for batch in self.visible_batches()? {
            batch.read(&mut records)?;
        }
        records.retain(|record| record.offset >= self.from);
        Ok(records)
    }

    /// Like [`Fetched::records`], but header names are bytes and need not be UTF-8.
    ///
    /// # Errors
    /// The first batch that cannot be read.
    pub fn raw_records(&self) -> Result<Vec<batch::Record>, BatchError> {
        let mut records = Vec::new();
        for batch in self.visible_batches()? {
            records.append(&mut batch.raw_records()?);
        }
        records.retain(|record| record.offset.0 >= self.from);
        Ok(records)
    }

    /// The verified batches, without control batches and those of aborted transactions.
    ///
    /// # Errors
    /// The first batch whose header or checksum is invalid.
    pub fn visible_batches(&self) -> Result<Vec<RawBatch>, BatchError> {
        let mut visible = Vec::new();
        let mut aborted = self.aborted.clone();
        aborted.sort_unstable_by_key(|(_, first_offset)| *first_offset);
        let mut pending = aborted.into_iter().peekable();
        let mut open: Vec<i64> = Vec::new();
        for batch in self.batches() {
            let header = batch.verify()?;
            let producer_id = header.producer_id.0;
            while let Some((producer, _)) =
                pending.next_if(|(_, first_offset)| *first_offset <= batch.last_offset)
            {
                open.push(producer);
            }
            if header.is_control() {
                open.retain(|producer| *producer != producer_id);
            } else if !(header.is_transactional() && open.contains(&producer_id)) {
                visible.push(batch);
            }
        }
        Ok(visible)
    }
}

impl RawBatch {
    /// Its header, its checksum unchecked.
    ///
    /// # Errors
    /// Where it has none of format 2.
    pub fn header(&self) -> Result<batch::Header, BatchError> {
        batch::Header::parse(&self.bytes).map_err(|source| self.invalid(source))
    }

    const fn invalid(&self, source: batch::BatchError) -> BatchError {
        BatchError::Batch { offset: self.base_offset, source }
    }

    /// Checks format and checksum.
    ///
    /// # Errors
    /// Where either is wrong.
    pub fn verify(&self) -> Result<batch::Header, BatchError> {
        let header = self.header()?;
        header.check_crc(&self.bytes).map_err(|source| self.invalid(source))?;
        Ok(header)
    }

    /// The records, with header names as bytes.
    ///
    /// # Errors
    /// If they cannot be decoded.
    pub fn raw_records(&self) -> Result<Vec<batch::Record>, BatchError> {
        let body = self.bytes.slice(HEADER_BYTES..);
        Records::new(self.header()?, body, RecordLimits::default())
            .and_then(Iterator::collect)
            .map_err(|source| BatchError::Record { offset: self.base_offset, source })
    }

    /// Appends the records to `records`.
    ///
    /// # Errors
    /// Where they cannot be read.
    pub fn read(&self, records: &mut Vec<ConsumedRecord>) -> Result<(), BatchError> {
        let offset = self.base_offset;
        for record in self.raw_records()? {
            let mut headers = Vec::with_capacity(record.headers.len());
            for (name, value) in record.headers.iter() {
                let name = std::str::from_utf8(&name);
                let name = name.map_err(|_| BatchError::HeaderName { offset })?.into();
                headers.push(Header { name, value });
            }
            records.push(ConsumedRecord {
                offset: record.offset.0,
                timestamp_ms: record.timestamp_ms,
                key: record.key,
                value: record.value,
                headers,
            });
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use bytes::{BufMut, BytesMut};
    use proptest::prelude::*;

    use super::*;
    use crate::{
        Compression,
        records::{Body, Record, Writer},
    };

    fn record() -> impl Strategy<Value = Record> {
        let field = || prop::option::of(prop::collection::vec(any::<u8>(), 0..50));
        let headers = prop::collection::vec(("[a-z]{0,5}", field()), 0..3);
        (field(), field(), headers, 0i64..1 << 40).prop_map(|(key, value, headers, timestamp)| {
            let headers = headers
                .into_iter()
                .map(|(name, value)| Header { name: name.into(), value: value.map(Bytes::from) });
            Record {
                key: key.map(Bytes::from),
                value: value.map(Bytes::from),
                headers: headers.collect(),
                timestamp_ms: timestamp,
            }
        })
    }

    fn fetched(records: &[Record], codec: Compression) -> Fetched {
        let body = Body::encode(records, codec, None).unwrap();
        let mut bytes = BytesMut::new();
        bytes.put_slice(&body.header(Writer::default(), false));
        bytes.put_slice(&body.bytes);
        let partition = Partition::new("t", 0);
        let bytes = bytes.freeze();
        Fetched {
            partition,
            bytes,
            from: 0,
            high_watermark: 0,
            by: 0,
            leader_epoch: 0,
            aborted: Vec::new(),
        }
    }

    #[test]
    fn aborted_and_control_batches_are_skipped() {
        use crate::{
            base::{ProducerEpoch, ProducerId},
            protocol::batch::Marker,
        };
        let data = |id, transactional| {
            let body = Body::encode(&[Record::default()], Compression::None, None).unwrap();
            let writer = Writer { id: ProducerId(id), epoch: ProducerEpoch(0), base_sequence: 0 };
            [&body.header(writer, transactional)[..], &body.bytes].concat()
        };
        let marker = |id, committed| {
            let marker = Marker {
                producer_id: ProducerId(id),
                producer_epoch: ProducerEpoch(0),
                committed,
                coordinator_epoch: 0,
                transaction_version: 1,
            };
            marker.batch(0).to_vec()
        };
        let log = [
            data(1, true),
            data(2, true),
            data(3, false),
            data(1, true),
            marker(1, false),
            marker(2, true),
            data(1, true),
            marker(1, true),
            data(1, true),
            marker(1, false),
        ];
        let mut bytes = BytesMut::new();
        for (offset, batch) in (0..).zip(log) {
            bytes.put_i64(offset);
            bytes.put_slice(&batch[8..]);
        }
        let template = fetched(&[Record::default()], Compression::None);
        let offsets = |from, aborted: &[(i64, i64)]| -> Vec<i64> {
            let (bytes, aborted) = (bytes.clone().freeze(), aborted.to_vec());
            let records = Fetched { bytes, from, aborted, ..template.clone() }.records().unwrap();
            records.iter().map(|record| record.offset).collect()
        };
        assert_eq!(offsets(0, &[(1, 8), (1, 0)]), [1, 2, 6]);
        assert_eq!(offsets(3, &[(1, 0), (1, 8)]), [6], "starting inside an aborted transaction");
        assert_eq!(offsets(0, &[]), [0, 1, 2, 3, 6, 8], "read_uncommitted");
    }

    /// One fetch may bring ten thousand of them.
    #[test]
    fn the_records_of_a_small_batch_hold_little_memory() {
        for codec in Compression::ALL {
            let written = [Record { value: Some("small".into()), ..Record::default() }];
            let value = fetched(&written, codec).records().unwrap().remove(0).value.unwrap();
            let held_bytes = value.try_into_mut().expect("the rest is dropped").capacity();
            assert!(held_bytes < 1_024, "{codec:?}: {held_bytes}");
        }
    }

    proptest! {
        #[test]
        fn records_read_back_as_they_were_written(
            records in prop::collection::vec(record(), 1..20),
            codec in prop::sample::select(&Compression::ALL[..]),
        ) {
            let read = fetched(&records, codec).records().unwrap();
            prop_assert_eq!(read.len(), records.len());
            for (n, (read, written)) in (0i64..).zip(read.iter().zip(&records)) {
                prop_assert_eq!(read.offset, n);
                prop_assert_eq!(read.timestamp_ms, written.timestamp_ms);
                prop_assert_eq!((&read.key, &read.value), (&written.key, &written.value));
                prop_assert_eq!(&read.headers, &written.headers);
            }
        }

        #[test]
        fn a_flipped_bit_is_noticed(
            records in prop::collection::vec(record(), 1..5), at in any::<prop::sample::Index>(),
        ) {
            let mut fetched = fetched(&records, Compression::None);
            let mut bytes = fetched.bytes.to_vec();
            let at = 16 + at.index(bytes.len() - 16);
            bytes[at] ^= 4;
            fetched.bytes = bytes.into();
            prop_assert!(fetched.records().is_err());
        }
    }
}
