//! Broker keys of metrics, quotas, policies and waiting requests.

use crate::config::definition::definitions;
use crate::config::validator::Validator::{Any, List};
use crate::config::validator::at_least;

definitions! {
    OTHER:
    "alter.config.policy.class.name": Class = None, Any, Low, ReadOnly,
        "Policy class that validates configuration changes";
    "background.threads": Int = Some("10"), at_least(1), High, ClusterWide,
        "Number of threads for background tasks";
    "client.quota.callback.class": Class = None, Any, Low, ReadOnly,
        "Class that computes client quotas";
    "config.providers": List = Some(""), List { may_be_empty: true }, Low, ClusterWide,
        "Names of config providers, which resolve values from external sources",
        differs "only Kafka's file, directory and environment providers, and only at startup";
    "create.topic.policy.class.name": Class = None, Any, Low, ReadOnly,
        "Policy class that validates topic creation";
    "delete.records.purgatory.purge.interval.requests": Int = Some("1"), Any, Medium, ReadOnly,
        "Purge interval of the DeleteRecords purgatory, in requests";
    "fetch.purgatory.purge.interval.requests": Int = Some("1000"), Any, Medium, ReadOnly,
        "Purge interval of the fetch purgatory, in requests";
    "kafka.metrics.polling.interval.secs": Int = Some("10"), at_least(1), Low, ReadOnly,
        "Polling interval of the server metrics reporters";
    "kafka.metrics.reporters": List = Some(""), List { may_be_empty: true }, Low, ReadOnly,
        "Classes that report server metrics";
    "metric.reporters": List = Some("org.apache.kafka.common.metrics.JmxReporter"),
        List { may_be_empty: true }, Low, ClusterWide,
        "Classes that report metrics";
    "metrics.num.samples": Int = Some("2"), at_least(1), Low, ReadOnly,
        "Number of samples retained to compute a metric";
    "metrics.recording.level": String = Some("INFO"), Any, Low, ReadOnly,
        "Recording level of metrics";
    "metrics.sample.window.ms": Long = Some("30000"), at_least(1), Low, ReadOnly,
        "Duration of each metrics sample";
    "producer.purgatory.purge.interval.requests": Int = Some("1000"), Any, Medium, ReadOnly,
        "Purge interval of the produce purgatory, in requests";
    "quota.window.num": Int = Some("11"), at_least(1), Low, ReadOnly,
        "Number of samples in the window of client quotas",
        differs "a token bucket enforces the quota, and allows a burst of a tenth of the window";
    "quota.window.size.seconds": Int = Some("1"), at_least(1), Low, ReadOnly,
        "Duration of each sample for client quotas";
    "telemetry.max.bytes": Int = Some("1048576"), at_least(1), Low, ReadOnly,
        "Maximum size of a client's metrics push, after decompression";
}
