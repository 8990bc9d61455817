//! The settings of tiered storage.

use std::fmt;

use crate::config::{
    fields::{FromValue, config_struct, text_enum},
    keys::broker_synonyms,
    layers::{BrokerLayers, TopicLayers},
    value::Value,
};

/// The broker key that names the object store.
pub const REMOTE_URL: &str = "ottla.remote.url";
/// The topic key that turns tiering on.
pub const REMOTE_STORAGE_ENABLE: &str = "remote.storage.enable";

text_enum! {
    /// Where a node gets its credentials for the object store.
    RemoteCredentials {
        Config = "config",
        Environment = "environment",
        Instance = "instance",
        None = "none",
    }
}

/// A password that `Debug` does not show.
#[derive(Clone, PartialEq, Eq)]
pub struct RemoteSecret(String);

impl RemoteSecret {
    #[must_use]
    pub fn expose(&self) -> &str {
        &self.0
    }
}

impl fmt::Debug for RemoteSecret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("[hidden]")
    }
}

impl FromValue for RemoteSecret {
    fn from_value(value: Option<Value>) -> Option<Self> {
        match value? {
            Value::Password(text) => Some(Self(text)),
            _ => None,
        }
    }
}

config_struct! {
    /// The object store of a node. It does not change while the node runs.
    RemoteStoreConfig from BrokerLayers<'_> {
        url: Option<String> = "ottla.remote.url",
        credentials: RemoteCredentials = "ottla.remote.credentials",
        access_key_id: Option<String> = "ottla.remote.access.key.id",
        access_key: Option<RemoteSecret> = "ottla.remote.access.key",
        encryption_key: Option<RemoteSecret> = "ottla.remote.encryption.key",
        cache_bytes: Option<i64> = "ottla.remote.cache.bytes",
        max_pending_reads: i32 = "remote.log.reader.max.pending.tasks",
        task_interval_ms: i64 = "remote.log.manager.task.interval.ms",
    }
}

config_struct! {
    /// The broker's settings for all tiered topics.
    RemoteConfig from BrokerLayers<'_> {
        upload_bytes: i32 = "ottla.remote.upload.bytes",
        upload_interval_ms: i64 = "ottla.remote.upload.interval.ms",
        delete_delay_ms: i64 = "ottla.remote.delete.delay.ms",
        backup_interval_ms: i64 = "ottla.remote.backup.interval.ms",
        max_uploads: i32 = "remote.log.manager.copier.thread.pool.size",
        max_downloads: i32 = "remote.log.reader.threads",
        copy_bytes_per_second: i64 = "remote.log.manager.copy.max.bytes.per.second",
        fetch_bytes_per_second: i64 = "remote.log.manager.fetch.max.bytes.per.second",
        fetch_wait_max_ms: i32 = "remote.fetch.max.wait.ms",
        list_offsets_timeout_ms: i64 = "remote.list.offsets.request.timeout.ms",
    }
}

config_struct! {
    /// A topic's settings for tiered storage, with Kafka's special values.
    RemoteTopicConfig from TopicLayers<'_> {
        is_enabled: bool = "remote.storage.enable",
        is_copy_disabled: bool = "remote.log.copy.disable",
        deletes_on_disable: bool = "remote.log.delete.on.disable",
        /// -2 for `retention.ms`.
        local_retention_ms: i64 = "local.retention.ms",
        /// -2 for `retention.bytes`.
        local_retention_bytes: i64 = "local.retention.bytes",
        /// -1 for the local retention time.
        copy_lag_ms: i64 = "remote.copy.lag.ms",
        /// -1 for the local retention size.
        copy_lag_bytes: i64 = "remote.copy.lag.bytes",
    }
}

impl RemoteTopicConfig {
    /// Describes the first rule that a tiered topic's local retention violates.
    #[must_use]
    pub fn retention_conflict(layers: TopicLayers<'_>) -> Option<String> {
        let config = Self::resolve(layers);
        if !config.is_enabled {
            return None;
        }
        for (unit, local, lag) in [
            ("bytes", config.local_retention_bytes, config.copy_lag_bytes),
            ("ms", config.local_retention_ms, config.copy_lag_ms),
        ] {
            let key = format!("retention.{unit}");
            let total = layers.find(&key).value.and_then(|value| value.as_integer()).unwrap_or(-1);
            let local = if local == -2 { total } else { local };
            if total >= 0 && !(0..=total).contains(&local) {
                return Some(format!(
                    "local.{key} ({local}) must not be unlimited or exceed {key} ({total})."
                ));
            }
            if (0..lag).contains(&local) {
                return Some(format!(
                    "remote.copy.lag.{unit} ({lag}) must not exceed the local retention ({local})."
                ));
            }
            if config.is_copy_disabled && local != total {
                return Some(format!(
                    "With remote.log.copy.disable=true, new records stay local. Set local.{key} \
                     ({local}) to -2 or to {key} ({total})."
                ));
            }
        }
        None
    }
}

/// The keys that the broker resolves by name.
const BY_NAME: &[&str] = &[
    "ottla.remote.evict.disk.percent",
    "ottla.remote.scrub.interval.ms",
    "ottla.remote.scrub.requests.per.second",
    "ottla.remote.verification",
];

/// Whether `name` is part of the store's access key, which a node reads again after a rotation.
pub(in crate::config) fn is_access_key(name: &str) -> bool {
    matches!(name, "ottla.remote.access.key" | "ottla.remote.access.key.id")
}

pub(in crate::config) fn has_effect(name: &str) -> bool {
    let keys = [RemoteStoreConfig::KEYS, RemoteConfig::KEYS, RemoteTopicConfig::KEYS, BY_NAME];
    let mut synonyms = RemoteTopicConfig::KEYS.iter().flat_map(|key| broker_synonyms(key));
    keys.iter().any(|keys| keys.contains(&name)) || synonyms.any(|(synonym, _)| *synonym == name)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    fn conflict(topic: &str, cluster: &str) -> Option<String> {
        let [topic, cluster] = [topic, cluster].map(|text| {
            let pairs = text.split(' ').filter_map(|pair| pair.split_once('='));
            pairs.map(|(key, value)| (key.to_owned(), value.to_owned())).collect::<BTreeMap<_, _>>()
        });
        let broker = BrokerLayers { cluster_default: &cluster, ..BrokerLayers::DEFAULTS };
        RemoteTopicConfig::retention_conflict(TopicLayers { topic: &topic, broker })
    }

    #[test]
    fn a_tiered_topic_must_suit_the_retention_that_it_inherits() {
        for (own, cluster, part) in [
            ("local.retention.ms=9", "log.retention.ms=8", "exceed retention.ms (8)"),
            ("retention.bytes=8", "log.local.retention.bytes=9", "exceed retention.bytes (8)"),
            ("remote.copy.lag.ms=9", "log.local.retention.ms=8", "remote.copy.lag.ms (9)"),
            ("remote.log.copy.disable=true", "log.local.retention.ms=8", "(8) to -2"),
        ] {
            let tiered = format!("remote.storage.enable=true {own}");
            assert_eq!(conflict(&tiered, ""), None);
            assert_eq!(conflict(own, cluster), None);
            assert!(conflict(&tiered, cluster).expect(own).contains(part), "{own}");
        }
    }

    #[test]
    fn the_defaults_resolve_and_secrets_are_not_shown() {
        let file = BTreeMap::from([("ottla.remote.access.key".to_owned(), "hunter2".to_owned())]);
        let broker = BrokerLayers { file: &file, ..BrokerLayers::DEFAULTS };
        let store = RemoteStoreConfig::resolve(broker);
        assert!(!format!("{store:?}").contains("hunter2"));
        assert_eq!(store.access_key.as_ref().map(RemoteSecret::expose), Some("hunter2"));
        assert_eq!(RemoteConfig::resolve(broker).fetch_wait_max_ms, 500);
        assert!(!RemoteTopicConfig::resolve(TopicLayers { topic: &(), broker }).is_enabled);
        assert!(has_effect("log.local.retention.ms"));
    }
}
