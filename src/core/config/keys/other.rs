//! Broker keys of metrics, quotas, policies and waiting requests.

use crate::config::definition::definitions;

definitions! {
    OTHER:
    "alter.config.policy.class.name": Class = None, Any, Low, ReadOnly,
        "Policy class that validates configuration changes";
    "background.threads": Int = Some("10"), at_least(1), High, ClusterWide,
        "Number of threads for background tasks";
    "client.quota.callback.class": Class = None, Any, Low, ReadOnly,
        "Class that computes client quotas";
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
}
