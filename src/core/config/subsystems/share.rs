//! The settings of share groups and of the share coordinator.

use std::time::Duration;

use crate::config::{
    ValueType,
    definition::definitions,
    fields::{FromValue, config_struct},
    layers::{BrokerLayers, GroupLayers},
    value::Value,
};

config_struct! {
    /// The broker's settings for all share groups.
    ShareConfig from BrokerLayers<'_>:
    "group.share.max.size" as max_size: i32 = Some("200"), Between(1, 1000), Medium, ReadOnly,
        "Maximum number of members in a share group";
    "group.share.max.share.sessions" as max_sessions: i32 =
        Some("2000"), at_least(1), Medium, ReadOnly,
        "Maximum number of share sessions per broker";
    internal "group.share.initialize.retry.interval.ms" as initialize_retry_interval_ms: i32 =
        Some("30000"), at_least(1), Low, ReadOnly,
        "Backoff before retrying the initialization of a share partition's state";
    "errors.deadletterqueue.auto.create.topics.enable" as creates_dead_letter_topics: bool =
        Some("false"), Any, Medium, ClusterWide,
        "Create a share group's dead-letter topic automatically";
    "errors.deadletterqueue.topic.name.prefix" as dead_letter_topic_prefix: String =
        Some("dlq."), Any, Medium, ClusterWide,
        "Prefix that the name of a dead-letter topic must have";
    "ottla.share.dead.letter.timeout.ms" as dead_letter_timeout_ms: i64 =
        Some("-1"), at_least(-1), Medium, ClusterWide,
        "Time for which dead letters must have failed before a share partition with a full backlog \
         skips the oldest, so that delivery continues. With a timeout, a letter that its topic \
         rejects is skipped immediately; -1 never skips them";
}

config_struct! {
    /// The settings in force for one share group.
    ShareGroupConfig from GroupLayers<'_>:
    "share.assignment.interval.ms" as assignment_interval_ms: i32 =
        Some("1000"), at_least(0), Medium, ClusterWide,
        "Minimum interval between assignment updates for this share group";
    "share.heartbeat.interval.ms" as heartbeat_interval_ms: i32 =
        Some("5000"), at_least(1), Medium, ClusterWide,
        "Heartbeat interval given to members of this share group";
    "share.session.timeout.ms" as session_timeout_ms: i32 =
        Some("45000"), at_least(1), Medium, ClusterWide,
        "Time without a heartbeat after which a member of this share group is removed";
    "share.auto.offset.reset" as offset_reset: ShareOffsetReset =
        Some("latest"), OffsetReset, Medium, ClusterWide,
        "Where this share group starts reading";
    "share.isolation.level" as isolation_level: String = Some("read_uncommitted"),
        OneOf(&["read_committed", "read_uncommitted"]), Medium, ClusterWide,
        "Whether this share group reads uncommitted transactional records";
    "share.delivery.count.limit" as delivery_count_limit: i32 =
        Some("5"), at_least(2), Medium, ClusterWide,
        "Maximum number of delivery attempts for a record in this share group";
    "share.partition.max.record.locks" as max_record_locks: i32 =
        Some("2000"), at_least(100), Medium, ClusterWide,
        "Maximum number of record locks per partition for this share group";
    "share.record.lock.duration.ms" as lock_duration_ms: i32 =
        Some("30000"), at_least(1000), Medium, ClusterWide,
        "Duration of a record's acquisition lock in this share group";
    "share.renew.acknowledge.enable" as allows_renewal: bool =
        Some("true"), Any, Medium, ClusterWide,
        "Let members of this share group renew a record's acquisition lock";
    "errors.deadletterqueue.topic.name" as dead_letter_topic: String =
        Some(""), Any, Medium, ClusterWide,
        "Dead-letter topic of this share group; empty for none";
    "errors.deadletterqueue.copy.record.enable" as copies_dead_letters: bool =
        Some("false"), Any, Medium, ClusterWide,
        "Copy the original record to this share group's dead-letter topic";
}

config_struct! {
    /// The `share.coordinator.*` settings.
    ShareCoordinatorConfig from BrokerLayers<'_>:
    "share.coordinator.load.buffer.size" as load_buffer_bytes: i32 =
        Some("5242880"), at_least(1), High, ReadOnly,
        "Batch size in bytes for loading share state";
    "share.coordinator.write.timeout.ms" as write_timeout_ms: i32 =
        Some("5000"), at_least(1), High, ReadOnly,
        "Maximum time a share coordinator write waits for replication";
    "share.coordinator.snapshot.update.records.per.snapshot" as updates_per_snapshot: i32 =
        Some("500"), Between(0, 500), Medium, ReadOnly,
        "Number of share partition updates between snapshots";
    internal "share.coordinator.cold.partition.snapshot.interval.ms"
        as cold_snapshot_interval_ms: i32 = Some("300000"), at_least(1), Low, ReadOnly,
        "Time after which an idle share partition is written as a snapshot";
    internal "share.coordinator.state.topic.prune.interval.ms" as prune_interval_ms: i32 =
        Some("300000"), at_least(1), Low, ReadOnly,
        "Interval between prunings of the share state topic";
    "share.coordinator.state.topic.num.partitions" as topic_partitions: i32 =
        Some("50"), at_least(1), High, ReadOnly,
        "Number of partitions of the share state topic; cannot change after the topic is created";
    "share.coordinator.state.topic.replication.factor" as topic_replication_factor: i16 =
        Some("3"), at_least(1), High, ReadOnly,
        "Replication factor of the share state topic";
    "share.coordinator.state.topic.min.isr" as topic_min_isr: i16 =
        Some("2"), at_least(1), High, ReadOnly,
        "min.insync.replicas of the share state topic";
    "share.coordinator.state.topic.segment.bytes" as topic_segment_bytes: i32 =
        Some("104857600"), at_least(1), High, ReadOnly,
        "Segment size of the share state topic";
}

definitions! {
    TOPIC_DEFINITIONS:
    "errors.deadletterqueue.group.enable" as DEAD_LETTER_TOPIC_ENABLE: Boolean =
        Some("false"), Any, Medium, ClusterWide,
        "Let share groups use this topic as a dead-letter queue";
}

/// Where a share group starts in a partition for which it has no state.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ShareOffsetReset {
    Earliest,
    Latest,
    /// At the first record that is at most this old.
    ByDuration(Duration),
}

impl ShareOffsetReset {
    /// Parses `earliest`, `latest`, or `by_duration:` and an ISO 8601 duration in days or less.
    pub(in crate::config) fn parse(text: &str) -> Option<Self> {
        let Some(duration) = text.strip_prefix("by_duration:") else {
            return match text {
                "earliest" => Some(Self::Earliest),
                "latest" => Some(Self::Latest),
                _ => None,
            };
        };
        let rest = duration.strip_prefix(['P', 'p']).filter(|rest| !rest.is_empty())?;
        let (days, time) = match rest.split_once(['T', 't']) {
            Some((_, "")) => return None,
            parts => parts.unwrap_or((rest, "")),
        };
        let seconds = seconds(days, &[('D', 86_400.0)])?
            + seconds(time, &[('H', 3_600.0), ('M', 60.0), ('S', 1.0)])?;
        Some(Self::ByDuration(Duration::try_from_secs_f64(seconds).unwrap_or(Duration::MAX)))
    }
}

impl FromValue for ShareOffsetReset {
    const TYPE: ValueType = ValueType::String;

    fn from_value(value: Option<Value>) -> Option<Self> {
        Self::parse(value?.as_text()?)
    }
}

/// The sum of a run of numbers, each followed by one of the units, in their order.
fn seconds(mut text: &str, units: &[(char, f64)]) -> Option<f64> {
    let mut sum = 0.0;
    for (unit, factor) in units {
        if let Some((number, rest)) = text.split_once([*unit, unit.to_ascii_lowercase()]) {
            let is_plain = number.bytes().all(|byte| byte.is_ascii_digit() || byte == b'.');
            sum += factor * number.parse::<f64>().ok().filter(|_| is_plain)?;
            text = rest;
        }
    }
    text.is_empty().then_some(sum)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;
    use crate::config::keys::has_effect;

    fn resolve(group: &[(&str, &str)], file: &[(&str, &str)]) -> ShareGroupConfig {
        let [group, file] = [group, file].map(|pairs| -> BTreeMap<String, String> {
            pairs.iter().map(|(key, value)| ((*key).into(), (*value).into())).collect()
        });
        let broker = BrokerLayers { file: &file, ..BrokerLayers::DEFAULTS };
        ShareGroupConfig::resolve(GroupLayers::new(&group, broker))
    }

    #[test]
    fn a_groups_value_overrides_the_brokers_within_the_brokers_limits() {
        let (limit, default) = ("share.delivery.count.limit", "group.share.delivery.count.limit");
        assert_eq!(resolve(&[], &[]).delivery_count_limit, 5);
        assert_eq!(resolve(&[], &[(default, "3")]).delivery_count_limit, 3);
        assert_eq!(resolve(&[(limit, "7")], &[(default, "3")]).delivery_count_limit, 7);
        let max = ("group.share.max.delivery.count.limit", "6");
        assert_eq!(resolve(&[(limit, "7")], &[max]).delivery_count_limit, 6);
        assert!(has_effect(max.0) && has_effect(default) && !has_effect("group.share.assignors"));
    }

    #[test]
    fn the_offset_reset_takes_a_duration() {
        let reset = |text| resolve(&[("share.auto.offset.reset", text)], &[]).offset_reset;
        assert_eq!(reset("earliest"), ShareOffsetReset::Earliest);
        let duration = Duration::from_millis(93_784_500);
        assert_eq!(reset("by_duration:P1dT2H3m4.5S"), ShareOffsetReset::ByDuration(duration));
        for text in ["P", "PT", "P1H", "PT1S1H", "PT1.2.3S", "PT-1S", "PT1e3S", "P1"] {
            assert_eq!(ShareOffsetReset::parse(&format!("by_duration:{text}")), None, "{text}");
        }
    }
}
