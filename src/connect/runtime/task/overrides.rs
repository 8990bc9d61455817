//! The settings of a task's producer and consumer, from `producer.override.*` and
//! `consumer.override.*`.

use std::time::Duration;

use ottla_client::{Compression, ConsumerConfig, GroupConfig, OffsetSpec, ProducerConfig};
use ottla_connect_api::{RawConfig, Result, with_prefix};

use super::keys::{self, CONSUMER, PRODUCER};

pub(super) struct ProducerSettings {
    pub(super) producer: ProducerConfig,
    pub(super) transaction_timeout: Option<Duration>,
}

impl ProducerSettings {
    pub(super) fn new(config: &RawConfig) -> Result<Self> {
        let config = keys::producer_definition().parse(with_prefix(config, PRODUCER))?;
        let codec = config.choice("compression.type");
        let request_bytes = config.count("max.request.size");
        let producer = ProducerConfig {
            compression: Compression::ALL
                .into_iter()
                .find(|it| it.name() == codec)
                .unwrap_or_default(),
            linger: config.millis("linger.ms"),
            batch_bytes: config.count("batch.size").min(request_bytes),
            request_bytes,
            delivery_timeout: config.millis("delivery.timeout.ms") + config.millis("linger.ms"),
            buffer_bytes: config.count("buffer.memory").max(request_bytes),
            ..ProducerConfig::default()
        };
        let timeout = Some(config.millis("transaction.timeout.ms"));
        Ok(Self { producer, transaction_timeout: timeout.filter(|it| !it.is_zero()) })
    }
}

pub(super) struct ConsumerSettings {
    pub(super) consumer: ConsumerConfig,
    pub(super) group: GroupConfig,
    /// Whether the config sets `auto.offset.reset`, and so asks to continue after expired offsets.
    pub(super) skips_gaps: bool,
    pub(super) max_poll_records: usize,
    pub(super) metadata_max_age: Duration,
}

impl ConsumerSettings {
    pub(super) fn new(connector: &str, config: &RawConfig) -> Result<Self> {
        let config = keys::consumer_definition().parse(with_prefix(config, CONSUMER))?;
        let int = |name| i32::try_from(config.number(name)).unwrap_or(i32::MAX);
        let consumer = ConsumerConfig {
            max_wait: config.millis("fetch.max.wait.ms"),
            min_bytes: int("fetch.min.bytes"),
            max_bytes: int("fetch.max.bytes"),
            partition_max_bytes: int("max.partition.fetch.bytes"),
            // Differs from Kafka: with read_uncommitted, a sink would store aborted records.
            read_committed: config.choice("isolation.level") == "read_committed",
            tells_setbacks: false,
            reset: match config.choice("auto.offset.reset") {
                "earliest" => Some(OffsetSpec::Earliest),
                "latest" => Some(OffsetSpec::Latest),
                _ => None,
            },
        };
        let name =
            config.get("group.id").map_or_else(|| format!("connect-{connector}"), Into::into);
        let group = GroupConfig {
            session_timeout: config.millis("session.timeout.ms"),
            rebalance_timeout: config.millis("max.poll.interval.ms"),
            heartbeat_interval: config.millis("heartbeat.interval.ms"),
            auto_commit: None,
            ..GroupConfig::new(name)
        };
        Ok(Self {
            consumer,
            group,
            skips_gaps: config.raw().contains_key("auto.offset.reset"),
            max_poll_records: config.count("max.poll.records"),
            metadata_max_age: config.millis("metadata.max.age.ms"),
        })
    }
}
