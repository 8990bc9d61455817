//! Validates a produced batch and brings it into the form in which it is stored, like Kafka's
//! `LogValidator`.
//!
//! The header is checked first: length, CRC, size and record count. Then one pass over the records
//! checks their structure, keys and timestamps. A valid batch is stored as it arrived, unless its
//! maximum timestamp or offset deltas need correcting or the topic has another `compression.type`.
//!
//! With [`Rules::strict`] off, the pass is skipped unless another rule needs it.
//!
//! References: KIP-32 (timestamps), KIP-467 (record errors).

#[cfg(test)]
mod tests;

use bytes::Bytes;

use super::{
    ResponseError,
    batch::{
        Batch, BatchBuilder, BatchError, BatchOptions, Batches, NewRecord, Producer, RecordError,
        RecordLimits, RecordSummary, TimestampType,
    },
    compression::{Codec, Compression, CompressionError},
};
use crate::base::{LeaderEpoch, Offset, ProducerId, run_blocking_inline};

/// The most invalid records that a rejection names.
// Differs from Kafka, which names all of them.
pub const MAX_RECORD_ERRORS: usize = 10_000;
/// The largest uncompressed or LZ4 batch that is scanned on an async worker.
const INLINE_SCAN_BYTES: usize = 2 << 20;
/// The largest batch that is rewritten, or decompressed with another codec, on an async worker.
const INLINE_CODEC_BYTES: usize = 64 << 10;
/// The most that an async worker decompresses of one batch.
const INLINE_DECOMPRESSED_BYTES: usize = 256 << 10;
/// The same for LZ4, which decompresses about as fast as an uncompressed batch is checked.
pub const INLINE_LZ4_BYTES: usize = 2 << 20;
/// zstd may be produced from this version of Produce on (KIP-110).
const ZSTD_FROM_VERSION: i16 = 7;
/// The timestamp of a record that has none.
const NO_TIMESTAMP: i64 = -1;

/// What a topic demands of batches.
#[derive(Debug, Clone, Copy)]
pub struct Rules {
    /// `max.message.bytes`: of a whole batch as it is stored.
    pub max_message_bytes: usize,
    /// `message.timestamp.type`.
    pub timestamp_type: TimestampType,
    /// `message.timestamp.before.max.ms`; `i64::MAX` for no bound.
    pub timestamp_before_max_ms: i64,
    /// `message.timestamp.after.max.ms`; `i64::MAX` for no bound.
    pub timestamp_after_max_ms: i64,
    /// Whether `cleanup.policy` has `compact`, so that each record needs a key.
    pub compacted: bool,
    /// `compression.type` and its level; `None` for `producer`.
    pub codec: Option<Codec>,
    /// Check every record of every batch, as Kafka does. If false, the header is trusted unless
    /// another rule needs the records.
    pub strict: bool,
    /// What decoding may cost.
    pub limits: RecordLimits,
}

impl Default for Rules {
    /// Kafka's defaults.
    fn default() -> Self {
        Self {
            max_message_bytes: 1_048_588,
            timestamp_type: TimestampType::CreateTime,
            timestamp_before_max_ms: i64::MAX,
            timestamp_after_max_ms: 3_600_000,
            compacted: false,
            codec: None,
            strict: true,
            limits: RecordLimits::default(),
        }
    }
}

/// A batch that may be appended.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Validated {
    /// The batch, converted where the topic asks for it. Its base offset means nothing yet.
    pub batch: Batch,
    /// The time to stamp it with, where the topic has `LogAppendTime`.
    pub log_append_time_ms: Option<i64>,
}

/// Why a batch may not be appended.
#[derive(Debug, thiserror::Error)]
pub enum Rejected {
    /// There is no batch.
    #[error("a produce request must have a record batch for each partition")]
    Empty,
    /// There is more than one batch.
    #[error("a produce request must have only one record batch for each partition")]
    Many,
    /// The batch is damaged or contradicts itself.
    #[error("{0}")]
    Batch(#[from] BatchError),
    /// The batch is larger than the topic allows.
    #[error("a batch of {bytes} bytes exceeds the maximum of {limit} of this topic")]
    TooLarge { bytes: usize, limit: usize },
    /// Only brokers write control records.
    #[error("clients may not write control records")]
    Control,
    /// An idempotent producer must count.
    #[error("sequence number {sequence} of producer {producer_id} is invalid")]
    Sequence { producer_id: ProducerId, sequence: i32 },
    /// The client speaks a version in which zstd did not exist.
    #[error("produce requests before version 7 may not use zstd")]
    Zstd,
    /// Only brokers set this timestamp type.
    #[error("producers may not set the timestamp type LogAppendTime")]
    LogAppendTime,
    /// The batch says that its newest record is outside of the topic's bounds.
    #[error("timestamp {timestamp_ms} is more than {limit_ms} ms ahead of the broker's clock")]
    Timestamp { timestamp_ms: i64, limit_ms: i64 },
    /// Records break the topic's rules.
    #[error("the batch was rejected for {count} invalid record(s){}", first_fault(records))]
    Records { records: Vec<InvalidRecord>, count: usize },
    /// The body does not decode.
    #[error("the batch body does not match its header: {0}")]
    Decode(#[from] RecordError),
    /// The batch could not be converted.
    #[error("cannot convert the batch")]
    Convert(#[from] CompressionError),
}

fn first_fault(records: &[InvalidRecord]) -> String {
    let describe = |first: &InvalidRecord| format!("; record {}: {}", first.index, first.reason);
    records.first().map(describe).unwrap_or_default()
}

/// A record that breaks its topic's rules.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct InvalidRecord {
    /// Its number within the batch.
    pub index: i32,
    /// What is wrong.
    pub reason: RecordFault,
}

/// What is wrong with a record.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum RecordFault {
    /// A compacted topic has no place for it.
    #[error("a compacted topic cannot accept a record without a key")]
    NoKey,
    /// Outside of the topic's bounds.
    #[error(
        "timestamp {0} is outside the range that message.timestamp.before.max.ms and \
         message.timestamp.after.max.ms allow"
    )]
    Timestamp(i64),
}

impl Rejected {
    /// The error code for the partition.
    #[must_use]
    pub fn code(&self) -> ResponseError {
        match self {
            Self::Batch(BatchError::Crc { .. } | BatchError::Length(_)) => {
                ResponseError::CorruptMessage
            }
            Self::Batch(BatchError::Compression(_)) | Self::Zstd => {
                ResponseError::UnsupportedCompressionType
            }
            Self::TooLarge { .. }
            | Self::Decode(RecordError::Compression(CompressionError::TooLarge { .. }))
            | Self::Convert(CompressionError::TooLarge { .. }) => ResponseError::MessageTooLarge,
            Self::LogAppendTime | Self::Timestamp { .. } => ResponseError::InvalidTimestamp,
            Self::Records { records, .. } => {
                let timestamp =
                    |record: &InvalidRecord| matches!(record.reason, RecordFault::Timestamp(_));
                if records.iter().any(timestamp) {
                    ResponseError::InvalidTimestamp
                } else {
                    ResponseError::InvalidRecord
                }
            }
            Self::Empty
            | Self::Many
            | Self::Batch(
                BatchError::Magic(_) | BatchError::Count { .. } | BatchError::Truncated { .. },
            )
            | Self::Control
            | Self::Sequence { .. }
            | Self::Decode(_)
            | Self::Convert(_) => ResponseError::InvalidRecord,
        }
    }

    /// The records to name in the response.
    #[must_use]
    pub fn records(&self) -> &[InvalidRecord] {
        match self {
            Self::Records { records, .. } => records,
            _ => &[],
        }
    }
}

/// Validates the records that a Produce request of `version` carries for one partition. Expensive
/// work runs after the calling thread's other tasks have moved to another worker.
///
/// # Errors
/// See [`Rejected`], which knows its error code.
pub fn validate(
    records: Option<Bytes>,
    version: i16,
    rules: &Rules,
    now_ms: i64,
) -> Result<Validated, Rejected> {
    let copy = &mut DecompressedCopy::default();
    match start(records, version, rules, now_ms, copy)? {
        Validation::Done { validated, .. } => Ok(validated),
        Validation::Expensive(rest) => rest.finish(copy),
    }
}

/// The result of [`start`].
#[derive(Debug)]
pub enum Validation {
    /// The batch is valid.
    Done {
        /// The batch to append.
        validated: Validated,
        /// The uncompressed size of the records that were checked.
        scanned_bytes: usize,
    },
    /// The header is valid, and the records are too much work for an async worker.
    Expensive(RecordCheck),
}

/// Receives the uncompressed form of a compressed batch whose records were checked, so that a later
/// check need not decompress them again. The default receives nothing.
#[derive(Debug, Default)]
pub struct DecompressedCopy {
    limit_bytes: usize,
    batch: Option<Batch>,
}

impl DecompressedCopy {
    /// Receives a batch whose records have at most `limit_bytes`.
    #[must_use]
    pub const fn up_to(limit_bytes: usize) -> Self {
        Self { limit_bytes, batch: None }
    }

    /// The records as the producer sent them, before any correction.
    #[must_use]
    pub const fn batch(&self) -> Option<&Batch> {
        self.batch.as_ref()
    }

    /// Returns the form of `batch` that is cheapest to read.
    fn fill<'a>(
        &'a mut self,
        batch: &'a Batch,
        limits: RecordLimits,
    ) -> Result<&'a Batch, RecordError> {
        if self.batch.is_none() && self.limit_bytes > 0 && batch.compression() != Compression::None
        {
            let uncompressed_bytes = self.limit_bytes.min(limits.uncompressed_bytes);
            match batch.decompressed(RecordLimits { uncompressed_bytes }) {
                Err(RecordError::Compression(CompressionError::TooLarge { .. }))
                    if self.limit_bytes < limits.uncompressed_bytes => {}
                copy => self.batch = Some(copy?),
            }
        }
        Ok(self.batch.as_ref().unwrap_or(batch))
    }
}

/// The part of [`validate`] that is cheap enough for an async worker. A caller that limits how many
/// expensive validations run concurrently uses this function. It fills `copy`.
///
/// # Errors
/// As [`validate`].
pub fn start(
    records: Option<Bytes>,
    version: i16,
    rules: &Rules,
    now_ms: i64,
    copy: &mut DecompressedCopy,
) -> Result<Validation, Rejected> {
    let mut records = records.filter(|records| !records.is_empty()).ok_or(Rejected::Empty)?;
    let mut batch = Batch::split_produced(&mut records)?;
    if !records.is_empty() {
        Batches::parse(records)?;
        return Err(Rejected::Many);
    }
    check_header(&batch, version, rules)?;
    let claims_append_time = batch.timestamp_type() == TimestampType::LogAppendTime;
    if claims_append_time {
        // The topic decides the timestamp type, as in Kafka.
        batch = batch.with_header(|header| {
            header.attributes = header.attributes.with_timestamp_type(TimestampType::CreateTime);
        });
    }
    let check = RecordCheck { batch, rules: *rules, now_ms };
    if !claims_append_time && !check.is_required() {
        return Ok(Validation::Done { validated: check.trust_header()?, scanned_bytes: 0 });
    }
    check.try_inline(copy)
}

fn check_header(batch: &Batch, version: i16, rules: &Rules) -> Result<(), Rejected> {
    check_size(batch, rules)?;
    if batch.is_control() {
        return Err(Rejected::Control);
    }
    if batch.producer_id() > ProducerId::NONE && batch.base_sequence() < 0 {
        let (producer_id, sequence) = (batch.producer_id(), batch.base_sequence());
        return Err(Rejected::Sequence { producer_id, sequence });
    }
    if batch.compression() == Compression::Zstd && version < ZSTD_FROM_VERSION {
        return Err(Rejected::Zstd);
    }
    if batch.timestamp_type() == TimestampType::LogAppendTime
        && rules.timestamp_type == TimestampType::LogAppendTime
    {
        return Err(Rejected::LogAppendTime);
    }
    Ok(())
}

fn check_size(batch: &Batch, rules: &Rules) -> Result<(), Rejected> {
    let (bytes, limit) = (batch.size_bytes(), rules.max_message_bytes);
    if bytes > limit { Err(Rejected::TooLarge { bytes, limit }) } else { Ok(()) }
}

/// A batch with a valid header whose records are not checked yet.
#[derive(Debug)]
pub struct RecordCheck {
    batch: Batch,
    rules: Rules,
    now_ms: i64,
}

/// What a batch with valid records needs before it is stored.
enum Correction {
    None,
    MaxTimestamp(i64),
    /// Encode the records again, with this codec.
    Rewrite(Codec),
}

impl RecordCheck {
    /// Completes the validation, after moving the calling thread's other tasks to another worker.
    /// `copy` is the one that was passed to [`start`].
    ///
    /// # Errors
    /// As [`validate`].
    pub fn finish(self, copy: &mut DecompressedCopy) -> Result<Validated, Rejected> {
        run_blocking_inline(|| {
            let (correction, _) = self.scan(self.rules.limits, copy)?;
            self.apply(correction)
        })
    }

    fn is_required(&self) -> bool {
        let (header, rules) = (self.batch.header(), &self.rules);
        rules.strict
            || rules.compacted
            || self.target_codec().is_some()
            || rules.timestamp_before_max_ms != i64::MAX
            || header.max_timestamp_ms < header.base_timestamp_ms.max(0)
    }

    /// The topic's codec, if the batch has another one.
    fn target_codec(&self) -> Option<Codec> {
        self.rules.codec.filter(|codec| codec.compression != self.batch.compression())
    }

    fn trust_header(self) -> Result<Validated, Rejected> {
        let timestamp_ms = self.batch.max_timestamp_ms();
        if !self.allows(timestamp_ms) {
            let limit_ms = self.rules.timestamp_after_max_ms;
            return Err(Rejected::Timestamp { timestamp_ms, limit_ms });
        }
        self.apply(Correction::None)
    }

    /// Completes the validation if that is cheap.
    fn try_inline(self, copy: &mut DecompressedCopy) -> Result<Validation, Rejected> {
        let compression = self.batch.compression();
        let (max_bytes, max_decompressed_bytes) = match compression {
            Compression::None | Compression::Lz4 => (INLINE_SCAN_BYTES, INLINE_LZ4_BYTES),
            _ => (INLINE_CODEC_BYTES, INLINE_DECOMPRESSED_BYTES),
        };
        let bytes = self.batch.size_bytes();
        let may_rewrite = bytes <= INLINE_CODEC_BYTES && compression == Compression::None;
        if bytes > max_bytes || !may_rewrite && self.target_codec().is_some() {
            return Ok(Validation::Expensive(self));
        }
        // Only decompressing a batch shows how large it is.
        let limit = self.rules.limits.uncompressed_bytes.min(max_decompressed_bytes);
        match self.scan(RecordLimits { uncompressed_bytes: limit }, copy) {
            Err(Rejected::Decode(RecordError::Compression(CompressionError::TooLarge {
                ..
            }))) => Ok(Validation::Expensive(self)),
            Ok((Correction::Rewrite(_), _)) if !may_rewrite => Ok(Validation::Expensive(self)),
            Ok((correction, scanned_bytes)) => {
                Ok(Validation::Done { validated: self.apply(correction)?, scanned_bytes })
            }
            Err(rejected) => Err(rejected),
        }
    }

    /// Also returns the uncompressed size of the records.
    fn scan(
        &self,
        limits: RecordLimits,
        copy: &mut DecompressedCopy,
    ) -> Result<(Correction, usize), Rejected> {
        let (mut max_timestamp_ms, mut has_consecutive_offsets) = (NO_TIMESTAMP, true);
        let (mut records, mut count, mut scanned_bytes) = (Vec::new(), 0, 0);
        copy.fill(&self.batch, limits)?.scan(limits, |record| {
            scanned_bytes += record.body_bytes;
            max_timestamp_ms = max_timestamp_ms.max(record.timestamp_ms);
            has_consecutive_offsets &= record.offset_delta == record.index;
            if let Some(reason) = self.fault(record) {
                count += 1;
                if records.len() < MAX_RECORD_ERRORS {
                    records.push(InvalidRecord { index: record.index, reason });
                }
            }
        })?;
        if count > 0 {
            return Err(Rejected::Records { records, count });
        }
        let correction = if let Some(codec) = self.target_codec() {
            Correction::Rewrite(codec)
        } else if !has_consecutive_offsets {
            // Differs from Kafka, which fails on such a batch if it is compressed.
            Correction::Rewrite(self.batch.compression().into())
        } else if max_timestamp_ms != self.batch.max_timestamp_ms() {
            Correction::MaxTimestamp(max_timestamp_ms)
        } else {
            Correction::None
        };
        Ok((correction, scanned_bytes))
    }

    #[inline]
    fn fault(&self, record: RecordSummary) -> Option<RecordFault> {
        if self.rules.compacted && !record.has_key {
            return Some(RecordFault::NoKey);
        }
        (!self.allows(record.timestamp_ms)).then_some(RecordFault::Timestamp(record.timestamp_ms))
    }

    #[inline]
    fn allows(&self, timestamp_ms: i64) -> bool {
        let Self { rules, now_ms, .. } = self;
        rules.timestamp_type == TimestampType::LogAppendTime
            || timestamp_ms == NO_TIMESTAMP
            || now_ms.saturating_sub(timestamp_ms) <= rules.timestamp_before_max_ms
                && timestamp_ms.saturating_sub(*now_ms) <= rules.timestamp_after_max_ms
    }

    fn apply(self, correction: Correction) -> Result<Validated, Rejected> {
        let batch = match correction {
            Correction::None => self.batch,
            Correction::MaxTimestamp(max_timestamp_ms) => {
                self.batch.with_header(|header| header.max_timestamp_ms = max_timestamp_ms)
            }
            Correction::Rewrite(codec) => self.rewrite(codec)?,
        };
        check_size(&batch, &self.rules)?;
        let is_stamped = self.rules.timestamp_type == TimestampType::LogAppendTime;
        Ok(Validated { batch, log_append_time_ms: is_stamped.then_some(self.now_ms) })
    }

    fn rewrite(&self, codec: Codec) -> Result<Batch, Rejected> {
        let header = self.batch.header();
        let mut builder = BatchBuilder::new(BatchOptions {
            base_offset: Offset::ZERO,
            codec,
            producer: Producer {
                id: header.producer_id,
                epoch: header.producer_epoch,
                base_sequence: header.base_sequence,
            },
            attributes: header.attributes,
            leader_epoch: LeaderEpoch::NONE,
        });
        let mut first_timestamp_ms = None;
        for (index, record) in (0..).zip(self.batch.records(self.rules.limits)?) {
            let record = record?;
            // The builder encodes each timestamp as a delta from the first one.
            let first_ms = *first_timestamp_ms.get_or_insert(record.timestamp_ms);
            record.timestamp_ms.checked_sub(first_ms).ok_or(RecordError::Malformed { index })?;
            let headers: Vec<_> = record.headers.iter().collect();
            let headers: Vec<_> =
                headers.iter().map(|(key, value)| (key.as_ref(), value.as_deref())).collect();
            builder.push(&NewRecord {
                timestamp_ms: record.timestamp_ms,
                key: record.key.as_deref(),
                value: record.value.as_deref(),
                headers: &headers,
            });
        }
        Ok(builder.build()?)
    }
}
