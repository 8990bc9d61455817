//! Validates produced batches by their topic's settings, without stalling the async workers.

use std::{
    error::Error as _,
    num::NonZeroUsize,
    sync::{Arc, Weak},
    thread,
};

use arc_swap::ArcSwapOption;
use bytes::Bytes;
use ottla_core::{
    base::{Offset, run_blocking_inline},
    config::{self, CompressionType, ProduceConfig, TopicConfig, TopicLayers},
    protocol::{
        ResponseError,
        batch::{Batch, Header, RecordLimits, TimestampType},
        compression::{Codec, Compression},
        validate::{
            self, DecompressedCopy, INLINE_LZ4_BYTES, MAX_RECORD_ERRORS, Rejected, Rules,
            Validation,
        },
    },
};
use ottla_metadata::{ConfigResource, MetadataImage, Overrides};
use tokio::{
    sync::{Semaphore, SemaphorePermit},
    task::yield_now,
};

use crate::{Context, pipeline::error::WireError};

/// How many bytes of one request are validated before the worker's other tasks get a turn.
const YIELD_BYTES: usize = 4 << 20;
/// What starting a decompressor counts towards [`YIELD_BYTES`].
const DECOMPRESSOR_BYTES: usize = 16 << 10;
/// The largest batch that stays decompressed for schema validation.
const COPY_BYTES: usize = 4 << 20;

/// Limits the memory and the threads that validation uses on a node.
#[derive(Debug)]
pub(crate) struct ValidationSlots {
    /// One per core. Each takes a thread, and memory up to the decompression limit.
    expensive: Semaphore,
    /// Two per core, each for [`COPY_BYTES`]. A batch that gets none is decompressed again.
    copies: Semaphore,
}

impl ValidationSlots {
    /// Yields even if a slot is free. That ends the request's batch of wake-ups (`handoff`), for which
    /// other producers of its earlier partitions would wait too.
    async fn acquire_expensive(&self) -> Option<SemaphorePermit<'_>> {
        yield_now().await;
        self.expensive.acquire().await.ok()
    }
}

impl Default for ValidationSlots {
    fn default() -> Self {
        let cores = thread::available_parallelism().map_or(1, NonZeroUsize::get);
        Self { expensive: Semaphore::new(cores.max(2)), copies: Semaphore::new(2 * cores) }
    }
}

/// The uncompressed form of one batch, kept between its record validation and its schema validation.
#[derive(Debug, Default)]
pub(crate) struct SchemaCopy<'a> {
    copy: DecompressedCopy,
    _slot: Option<SemaphorePermit<'a>>,
}

impl<'a> SchemaCopy<'a> {
    pub(crate) fn reserve(context: &'a Context) -> Self {
        let slot = context.validation_slots.copies.try_acquire();
        let reserved = |slot| Self { copy: DecompressedCopy::up_to(COPY_BYTES), _slot: Some(slot) };
        slot.map(reserved).unwrap_or_default()
    }

    pub(crate) const fn batch(&self) -> Option<&Batch> {
        self.copy.batch()
    }
}

/// The [`ProduceConfig`] of topics that override none of its keys, and the image that it is from.
#[derive(Debug, Default)]
pub(crate) struct DefaultProduceConfig(ArcSwapOption<(Weak<MetadataImage>, ProduceConfig)>);

/// Why a batch was not written, with the records that caused it (KIP-467).
#[derive(Debug)]
pub(crate) struct ProduceError {
    pub(crate) error: WireError,
    pub(crate) records: Vec<RecordError>,
}

/// Why a record was rejected.
#[derive(Debug)]
pub(crate) struct RecordError {
    /// The record's position in its batch.
    pub(crate) index: i32,
    pub(crate) reason: String,
}

impl From<WireError> for ProduceError {
    fn from(error: WireError) -> Self {
        Self { error, records: Vec::new() }
    }
}

/// Validates the batches of one Produce request.
pub(crate) struct Validator<'a> {
    context: &'a Context,
    version: i16,
    now_ms: i64,
    bytes_since_yield: usize,
    /// How many more invalid records the response may name.
    record_errors_left: usize,
}

impl<'a> Validator<'a> {
    pub(crate) fn new(context: &'a Context, version: i16) -> Self {
        let (now_ms, record_errors_left) = (context.clock.wall_ms(), MAX_RECORD_ERRORS);
        Self { context, version, now_ms, bytes_since_yield: 0, record_errors_left }
    }

    /// The settings that `TopicConfig` does not have, for a topic with these overrides.
    pub(crate) fn produce_config(
        &self,
        image: &Arc<MetadataImage>,
        topic: Option<&Overrides>,
    ) -> ProduceConfig {
        let context = self.context;
        let resolve = || {
            let own = image.config(&ConfigResource::broker(context.node_id()));
            let cluster_default = image.config(&ConfigResource::all_brokers());
            let broker = context.node.layers(&own, &cluster_default);
            ProduceConfig::resolve(TopicLayers { topic: &topic, broker })
        };
        if topic.is_some_and(|own| ProduceConfig::KEYS.iter().any(|key| own.get(key).is_some())) {
            return resolve();
        }
        let cache = &context.default_produce_config.0;
        if let Some((source, config)) = cache.load().as_deref()
            && source.as_ptr() == Arc::as_ptr(image)
        {
            return config.clone();
        }
        let config = resolve();
        cache.store(Some(Arc::new((Arc::downgrade(image), config.clone()))));
        config
    }

    /// Returns the batch to append for one partition.
    pub(crate) async fn validate(
        &mut self,
        records: Option<Bytes>,
        config: &TopicConfig,
        produce_config: &ProduceConfig,
        SchemaCopy { copy, .. }: &mut SchemaCopy<'_>,
    ) -> Result<Batch, ProduceError> {
        let bytes = records.as_deref().unwrap_or_default();
        let header = Header::parse(bytes).ok();
        if self.bytes_since_yield >= YIELD_BYTES {
            self.bytes_since_yield = 0;
            yield_now().await;
        }
        let is_compressed = header.is_some_and(|header| header.compression != Compression::None);
        self.bytes_since_yield += bytes.len() + usize::from(is_compressed) * DECOMPRESSOR_BYTES;

        let rules =
            Rules { strict: produce_config.ottla_record_validation_enable, ..rules(config) };
        let started = validate::start(records, self.version, &rules, self.now_ms, copy);
        if is_compressed {
            self.bytes_since_yield += match &started {
                Ok(Validation::Done { scanned_bytes, .. }) => *scanned_bytes,
                _ => INLINE_LZ4_BYTES,
            };
        }
        let validated = match started {
            Ok(Validation::Done { validated, .. }) => Ok(validated),
            Ok(Validation::Expensive(rest)) => {
                let _slot = self.context.validation_slots.acquire_expensive().await;
                rest.finish(copy)
            }
            Err(rejected) => Err(rejected),
        };
        let batch = validated.map_err(|rejected| self.reject(&rejected))?.batch;
        if let Some(Header { base_offset, .. }) = header
            && base_offset != Offset::ZERO
        {
            let message = format!("a produced batch must have base offset 0, not {base_offset}");
            return Err(WireError::new(ResponseError::InvalidRecord, message).into());
        }
        if batch.is_transactional() && !batch.header().has_producer() {
            // Differs from Kafka, which appends it outside of any transaction.
            let message = "a transactional batch needs a producer id: send InitProducerId first";
            return Err(WireError::new(ResponseError::InvalidRecord, message).into());
        }
        let limit = usize::try_from(produce_config.max_decompressed_message_bytes).unwrap_or(0);
        // By default the limit for a whole batch is the lower one, and no second pass is needed.
        if is_compressed && limit < rules.limits.uncompressed_bytes {
            self.check_record_sizes(&batch, rules.limits, limit).await?;
        }
        Ok(batch)
    }

    /// Applies `max.decompressed.message.bytes`.
    async fn check_record_sizes(
        &mut self,
        batch: &Batch,
        limits: RecordLimits,
        max_bytes: usize,
    ) -> Result<(), ProduceError> {
        let _slot = self.context.validation_slots.acquire_expensive().await;
        let mut largest = 0;
        run_blocking_inline(|| {
            batch.scan(limits, |record| largest = record.body_bytes.max(largest))
        })
        .map_err(|error| self.reject(&error.into()))?;
        if largest > max_bytes {
            let message = format!(
                "a record of {largest} bytes exceeds this topic's max.decompressed.message.bytes of \
                 {max_bytes}"
            );
            return Err(WireError::new(ResponseError::InvalidRecord, message).into());
        }
        Ok(())
    }

    fn reject(&mut self, rejected: &Rejected) -> ProduceError {
        let records = rejected.records().iter().take(self.record_errors_left);
        let records =
            records.map(|one| RecordError { index: one.index, reason: one.reason.to_string() });
        let error = WireError::new(rejected.code(), message(rejected));
        self.limit_record_errors(ProduceError { error, records: records.collect() })
    }

    /// Bounds the number of records that one response names.
    pub(crate) fn limit_record_errors(&mut self, mut error: ProduceError) -> ProduceError {
        error.records.truncate(self.record_errors_left);
        self.record_errors_left -= error.records.len();
        error
    }
}

/// The error, followed by the causes that its own text leaves out.
fn message(rejected: &Rejected) -> String {
    let mut message = rejected.to_string();
    let causes = std::iter::successors(rejected.source(), |&error| error.source());
    for cause in causes.map(ToString::to_string) {
        if !message.contains(&cause) {
            message = format!("{message}: {cause}");
        }
    }
    message
}

fn rules(config: &TopicConfig) -> Rules {
    Rules {
        max_message_bytes: usize::try_from(config.max_message_bytes).unwrap_or(0),
        timestamp_type: match config.message_timestamp_type {
            config::TimestampType::CreateTime => TimestampType::CreateTime,
            config::TimestampType::LogAppendTime => TimestampType::LogAppendTime,
        },
        timestamp_before_max_ms: config.message_timestamp_before_max_ms,
        timestamp_after_max_ms: config.message_timestamp_after_max_ms,
        compacted: config.cleanup_policy.compact,
        codec: codec(config),
        ..Rules::default()
    }
}

/// What stored batches are compressed with; `None` where the producer decides.
fn codec(config: &TopicConfig) -> Option<Codec> {
    let (compression, level) = match config.compression_type {
        CompressionType::Producer => return None,
        CompressionType::Uncompressed => (Compression::None, None),
        CompressionType::Gzip => {
            let level = config.compression_gzip_level;
            (Compression::Gzip, (level >= 0).then_some(level))
        }
        CompressionType::Snappy => (Compression::Snappy, None),
        CompressionType::Lz4 => (Compression::Lz4, Some(config.compression_lz4_level)),
        CompressionType::Zstd => (Compression::Zstd, Some(config.compression_zstd_level)),
    };
    Some(Codec { compression, level })
}
