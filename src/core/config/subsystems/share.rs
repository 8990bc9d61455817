//! The settings of share groups and of the share coordinator.

use std::time::Duration;

use crate::config::{
    checks::group_rules,
    fields::{FromValue, config_struct},
    layers::{BrokerLayers, GroupLayers},
    value::Value,
};

config_struct! {
    /// The broker's settings for all share groups.
    ShareConfig from BrokerLayers<'_> {
        max_size: i32 = "group.share.max.size",
        max_sessions: i32 = "group.share.max.share.sessions",
        initialize_retry_interval_ms: i32 = "group.share.initialize.retry.interval.ms",
        creates_dead_letter_topics: bool = "errors.deadletterqueue.auto.create.topics.enable",
        dead_letter_topic_prefix: String = "errors.deadletterqueue.topic.name.prefix",
        dead_letter_timeout_ms: i64 = "ottla.share.dead.letter.timeout.ms",
    }
}

config_struct! {
    /// The settings in force for one share group.
    ShareGroupConfig from GroupLayers<'_> {
        assignment_interval_ms: i32 = "share.assignment.interval.ms",
        heartbeat_interval_ms: i32 = "share.heartbeat.interval.ms",
        session_timeout_ms: i32 = "share.session.timeout.ms",
        offset_reset: ShareOffsetReset = "share.auto.offset.reset",
        isolation_level: String = "share.isolation.level",
        delivery_count_limit: i32 = "share.delivery.count.limit",
        max_record_locks: i32 = "share.partition.max.record.locks",
        lock_duration_ms: i32 = "share.record.lock.duration.ms",
        allows_renewal: bool = "share.renew.acknowledge.enable",
        /// Empty if the group has none.
        dead_letter_topic: String = "errors.deadletterqueue.topic.name",
        copies_dead_letters: bool = "errors.deadletterqueue.copy.record.enable",
    }
}

config_struct! {
    /// The `share.coordinator.*` settings.
    ShareCoordinatorConfig from BrokerLayers<'_> {
        load_buffer_bytes: i32 = "share.coordinator.load.buffer.size",
        write_timeout_ms: i32 = "share.coordinator.write.timeout.ms",
        updates_per_snapshot: i32 = "share.coordinator.snapshot.update.records.per.snapshot",
        cold_snapshot_interval_ms: i32 = "share.coordinator.cold.partition.snapshot.interval.ms",
        prune_interval_ms: i32 = "share.coordinator.state.topic.prune.interval.ms",
        topic_partitions: i32 = "share.coordinator.state.topic.num.partitions",
        topic_replication_factor: i16 = "share.coordinator.state.topic.replication.factor",
        topic_min_isr: i16 = "share.coordinator.state.topic.min.isr",
        topic_segment_bytes: i32 = "share.coordinator.state.topic.segment.bytes",
    }
}

/// The topic key that lets share groups write dead letters to a topic.
pub const DEAD_LETTER_TOPIC_ENABLE: &str = "errors.deadletterqueue.group.enable";

pub(in crate::config) fn has_effect(name: &str) -> bool {
    let keys = [ShareConfig::KEYS, ShareGroupConfig::KEYS, ShareCoordinatorConfig::KEYS];
    keys.iter().any(|keys| keys.contains(&name))
        || name == DEAD_LETTER_TOPIC_ENABLE
        || group_rules::is_default_or_limit(name, ShareGroupConfig::KEYS)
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
