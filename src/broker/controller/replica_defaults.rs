//! The replication factor and the minimum ISR that a cluster of the current size has by default.

use ottla_core::config::{DEFAULT_REPLICAS, Entry, Source};
use ottla_metadata::{MetadataImage, MinIsr};

use super::{configs::MIN_ISR, is_drained};

pub const DEFAULT_FACTOR: &str = "default.replication.factor";

/// The replicas of a new topic if neither it nor [`DEFAULT_FACTOR`] states them. An offline broker
/// counts, so that an outage does not weaken a topic.
pub fn replication_factor(image: &MetadataImage) -> usize {
    let brokers = image.brokers().filter(|broker| !is_drained(image, broker.id));
    brokers.take(DEFAULT_REPLICAS).count().max(1)
}

/// Puts the minimum that is in force into the description of a topic that has no stated one.
pub fn describe_topic(image: &MetadataImage, name: &str, entries: &mut [Entry]) {
    if image.min_isr(name, 1) == MinIsr::Half
        && let Some(topic) = image.topic_by_name(name)
        && let Some(min_isr) = topic.partitions.values().map(|it| MinIsr::Half.of(it)).min()
    {
        set_default(entries, MIN_ISR, min_isr);
    }
}

/// Puts what a new topic would get into the description of a broker.
pub fn describe_broker(image: &MetadataImage, entries: &mut [Entry]) {
    let stated = (entries.iter())
        .find(|entry| entry.name == DEFAULT_FACTOR && entry.source != Source::Default)
        .and_then(|entry| entry.value.as_deref()?.parse::<usize>().ok());
    let factor = stated.unwrap_or_else(|| replication_factor(image));
    if stated.is_none() {
        set_default(entries, DEFAULT_FACTOR, factor);
    }
    if image.is_min_isr_unset() {
        set_default(entries, MIN_ISR, MinIsr::Half.of_replicas(factor));
    }
}

fn set_default(entries: &mut [Entry], key: &str, value: usize) {
    if let Some(entry) = entries.iter_mut().find(|entry| entry.name == key) {
        entry.value = Some(value.to_string());
        entry.source = Source::Default;
        entry.synonyms.retain(|synonym| synonym.source == Source::Default);
        for synonym in &mut entry.synonyms {
            synonym.value.clone_from(&entry.value);
        }
    }
}
