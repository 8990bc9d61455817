//! Encodes a persistent task's results for the sink or for a repartition topic.

use std::sync::Arc;

use ottla_client::{Client, Record, Resource, WireError};
use ottla_core::base::Clock;

use super::{relay::Relay, shuffle::Partitioner, task::Destination};
use crate::{
    encoding,
    format::Encoder,
    model::{Error, Rejected, RejectedAt, Result, headers_size},
    operators::Batch,
    runtime::{
        compute::Worker,
        errors::During as _,
        metadata::Topic,
        processing_log::Logger,
        provision::INTERNAL_BATCH_BYTES,
        statistics::Traffic,
        writer::{Outbox, RECORD_OVERHEAD_BYTES},
    },
};

/// What the sink's topic accepts. The broker would fail the whole transaction for one other record,
/// again after every restart.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::runtime) struct SinkLimits {
    pub(in crate::runtime) max_batch_bytes: usize,
    pub(super) is_compacted: bool,
    before_max_ms: i64,
    after_max_ms: i64,
}

impl SinkLimits {
    /// Assumes Kafka's defaults if the server may not describe the topic's configs.
    pub(in crate::runtime) async fn describe(server: &Client, topic: &str) -> Result<Self> {
        let configs = match server
            .describe_configs(&Resource::Topic(topic.to_owned()), None, false)
            .await
        {
            Err(error) if error.wire() == Some(WireError::TopicAuthorizationFailed) => Vec::new(),
            configs => configs.during("describe the configs of the query's sink")?,
        };
        let text = |name| configs.iter().find(|entry| entry.name == name)?.value.as_deref();
        let number =
            |name, default: i64| text(name).and_then(|it| it.parse().ok()).unwrap_or(default);
        let is_checked = text("message.timestamp.type") != Some("LogAppendTime");
        let drift = |name, default| if is_checked { number(name, default) } else { i64::MAX };
        Ok(Self {
            max_batch_bytes: usize::try_from(number("max.message.bytes", 1_048_588)).unwrap_or(0),
            is_compacted: text("cleanup.policy").is_some_and(|policy| policy.contains("compact")),
            before_max_ms: drift("message.timestamp.before.max.ms", i64::MAX),
            after_max_ms: drift("message.timestamp.after.max.ms", 3_600_000),
        })
    }

    pub(super) fn violation(&self, record: &Record, now_ms: i64) -> Option<&'static str> {
        let bytes: usize = record.key.iter().chain(&record.value).map(|part| part.len()).sum();
        if RECORD_OVERHEAD_BYTES + bytes + headers_size(&record.headers) > self.max_batch_bytes {
            Some("it exceeds the topic's max.message.bytes")
        } else if self.is_compacted && record.key.is_none() {
            Some("its key is null and the topic is compacted")
        } else if record.timestamp_ms.saturating_sub(now_ms) > self.after_max_ms {
            Some("its timestamp exceeds the topic's message.timestamp.after.max.ms")
        } else if now_ms.saturating_sub(record.timestamp_ms) > self.before_max_ms {
            Some("its timestamp exceeds the topic's message.timestamp.before.max.ms")
        } else {
            None
        }
    }
}

pub(in crate::runtime) enum Route {
    Sink {
        encoder: Box<Encoder>,
        limits: SinkLimits,
        /// Where records without a key go.
        default_partition: i32,
    },
    Repartition(Partitioner),
}

pub(in crate::runtime) struct TopicOutput {
    pub(in crate::runtime) route: Route,
    pub(in crate::runtime) topic: Topic,
    pub(in crate::runtime) outbox: Arc<Outbox>,
    pub(in crate::runtime) clock: Arc<dyn Clock>,
    /// Learns of each result that the sink does not receive.
    pub(in crate::runtime) relay: Option<Relay>,
    /// The records written to the sink. The owner resets it.
    pub(in crate::runtime) produced: Traffic,
}

impl Destination for TopicOutput {
    fn send(&mut self, events: Batch, log: &Logger, worker: &mut Worker) -> Result<()> {
        let (topic, now_ms) = (&self.topic, self.clock.wall_ms());
        let reject = |cause: &str| {
            let error =
                Error::data(format_args!("cannot write a record to topic {}: {cause}", topic.name));
            log.reject(&Rejected { at: RejectedAt::Production, error, origin: None });
        };
        match &mut self.route {
            Route::Sink { encoder, limits, default_partition } => {
                let mut encoded = Vec::with_capacity(events.len());
                worker.wait(encoder.encode_with_headers(
                    &events,
                    |(cause, event)| (event, Some(&cause.headers)),
                    &mut encoded,
                ))?;
                let mut records = Vec::with_capacity(encoded.len());
                for (index, record) in encoded.iter().enumerate() {
                    match record.as_ref().map(|record| (record, limits.violation(record, now_ms))) {
                        Err(rejected) => log.reject(rejected),
                        Ok((_, Some(cause))) => reject(cause),
                        Ok((record, None)) => {
                            records.push((
                                encoder
                                    .partition_at(index, record, topic.partitions)
                                    .unwrap_or(*default_partition),
                                record.key.as_deref(),
                                record.value.as_deref(),
                                record.timestamp_ms,
                                &record.headers[..],
                            ));
                            continue;
                        }
                    }
                    if let Some(relay) = &self.relay {
                        relay.handle_rejected(&events[index].0.headers, log, worker)?;
                    }
                }
                let parts = records.iter().flat_map(|(_, key, value, ..)| key.iter().chain(value));
                self.produced.bytes += parts.map(|part| part.len() as u64).sum::<u64>();
                self.produced.records += records.len() as u64;
                worker.wait(self.outbox.append(topic, limits.max_batch_bytes, records.into_iter()))
            }
            Route::Repartition(partitioner) => {
                let (mut bytes, mut values) = (Vec::new(), Vec::with_capacity(events.len()));
                for (cause, event) in &events {
                    let Some(partition) = partitioner.partition(event, log, worker)? else {
                        continue;
                    };
                    let start = bytes.len();
                    encoding::write_headers(&cause.headers, &mut bytes);
                    let middle = bytes.len();
                    encoding::write_event(event, &mut bytes);
                    if RECORD_OVERHEAD_BYTES + bytes.len() - start > INTERNAL_BATCH_BYTES {
                        reject("it exceeds the topic's max.message.bytes");
                    } else {
                        values.push((partition, start..middle, middle..bytes.len()));
                    }
                }
                // The value has the event's key and timestamp, which a broker might not accept.
                let records = values.into_iter().map(|(to, headers, event)| {
                    let key = Some(&bytes[headers]).filter(|headers| !headers.is_empty());
                    (to, key, Some(&bytes[event]), now_ms, &[][..])
                });
                worker.wait(self.outbox.append(topic, INTERNAL_BATCH_BYTES, records))
            }
        }
    }
}
