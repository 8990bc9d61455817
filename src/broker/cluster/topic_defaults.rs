//! The size of a topic that a broker creates on its own behalf.
//!
//! `num.partitions` and `default.replication.factor` apply if the broker's configuration sets them.
//! Otherwise the request keeps -1, and the controller uses its own values. Both keys are read-only,
//! so there is no dynamic value.
//!
//! Differs from Kafka, which has this rule only for auto-creation (KAFKA-19655). It leaves dead-letter
//! topics and the internal topics of Streams to the controller, whose file may give them one replica.

use kafka_protocol::messages::create_topics_request::CreatableTopic;
use ottla_core::config::{NodeConfig, Source};

/// Replaces each count of `topic` that is -1 with the value that `node` sets, if any.
pub fn with_broker_defaults(mut topic: CreatableTopic, node: &NodeConfig) -> CreatableTopic {
    let explicit = |key: &str| {
        let found = node.layers(&(), &()).find(key);
        found.value.filter(|_| found.source != Source::Default)?.as_integer()
    };
    // The controller rejects a count that is too large, so saturating hides no error.
    if topic.num_partitions == -1
        && let Some(partitions) = explicit("num.partitions")
    {
        topic.num_partitions = i32::try_from(partitions).unwrap_or(i32::MAX);
    }
    if topic.replication_factor == -1
        && let Some(replicas) = explicit("default.replication.factor")
    {
        topic.replication_factor = i16::try_from(replicas).unwrap_or(i16::MAX);
    }
    topic
}
