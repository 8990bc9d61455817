//! The settings of tiered storage.

use std::fmt;

use crate::config::{
    ValueType,
    definition::definitions,
    fields::{FromValue, config_struct, text_enum},
    layers::{BrokerLayers, TopicLayers},
    value::Value,
};

/// The broker key that names the object store.
pub const REMOTE_URL: &str = RemoteStoreConfig::NAMES.url;
/// The topic key that turns tiering on.
pub const REMOTE_STORAGE_ENABLE: &str = RemoteTopicConfig::NAMES.is_enabled;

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
    const TYPE: ValueType = ValueType::Password;

    fn from_value(value: Option<Value>) -> Option<Self> {
        match value? {
            Value::Password(text) => Some(Self(text)),
            _ => None,
        }
    }
}

config_struct! {
    /// The object store of a node. It does not change while the node runs.
    RemoteStoreConfig from BrokerLayers<'_>:
    "ottla.remote.url" as url: Option<String> = None, Any, High, ReadOnly,
        "Object store for tiered storage, equal on all nodes: s3://BUCKET/PREFIX, \
         az://ACCOUNT/CONTAINER/PREFIX, gs://BUCKET/PREFIX or file:///DIRECTORY";
    "ottla.remote.credentials" as credentials: RemoteCredentials =
        Some("config"), OneOf(RemoteCredentials::TEXTS), Medium, ReadOnly,
        "Source of the credentials for the object store: config for ottla.remote.access.key, \
         environment for the provider's variables, instance for the cloud's metadata service, or \
         none for unsigned requests";
    "ottla.remote.access.key.id" as access_key_id: Option<String> = None, Any, High, ReadOnly,
        "Access key ID for an S3 store";
    "ottla.remote.access.key" as access_key: Option<RemoteSecret> = None, Any, High, ReadOnly,
        "Secret for the object store: S3's secret access key, Azure's account key, or the JSON key \
         of a Google service account";
    "ottla.remote.encryption.key" as encryption_key: Option<RemoteSecret> =
        None, Any, High, ReadOnly,
        "Random text, equal on all nodes, that encrypts the cluster's metadata and compacted \
         topics in the object store; ottla.remote.url requires it, and a restore needs it. List \
         the new and the old one during a rotation";
    "ottla.remote.cache.bytes" as cache_bytes: Option<i64> =
        None, at_least(1_048_576), Low, ReadOnly,
        "Memory for records and indexes read from the object store; defaults to a share of \
         ottla.memory.limit.bytes";
    "remote.log.reader.max.pending.tasks" as max_pending_reads: i32 =
        Some("100"), at_least(1), Medium, ReadOnly,
        "Maximum number of queued reads from remote storage";
    "remote.log.manager.task.interval.ms" as task_interval_ms: i64 =
        Some("30000"), at_least(1), Low, ReadOnly,
        "Maximum time between checks of a tiered partition's uploads and retention";
}

config_struct! {
    /// The broker's settings for all tiered topics.
    RemoteConfig from BrokerLayers<'_>:
    "ottla.remote.upload.bytes" as upload_bytes: i32 =
        Some("67108864"), Between(1_024, 1_073_741_824), Medium, ClusterWide,
        "Bytes of committed records at which a tiered partition uploads an object";
    "ottla.remote.upload.interval.ms" as upload_interval_ms: i64 =
        Some("600000"), at_least(100), Medium, ClusterWide,
        "Time after which a tiered partition uploads committed records that do not fill an object";
    "ottla.remote.delete.delay.ms" as delete_delay_ms: i64 =
        Some("3600000"), at_least(0), Low, ClusterWide,
        "Time between dropping an object from its manifest and deleting it";
    "ottla.remote.backup.interval.ms" as backup_interval_ms: i64 =
        Some("60000"), at_least(100), Medium, ClusterWide,
        "Maximum time before changed metadata, group offsets and service state are uploaded for a \
         restore";
    "remote.log.manager.copier.thread.pool.size" as max_uploads: i32 =
        Some("10"), at_least(1), Medium, ClusterWide,
        "Maximum number of concurrent uploads to remote storage";
    "remote.log.reader.threads" as max_downloads: i32 =
        Some("10"), at_least(1), Medium, ClusterWide,
        "Maximum number of concurrent downloads from remote storage";
    "remote.log.manager.copy.max.bytes.per.second" as copy_bytes_per_second: i64 =
        Some("9223372036854775807"), at_least(1), Medium, ClusterWide,
        "Rate limit for copying to remote storage, in bytes per second";
    "remote.log.manager.fetch.max.bytes.per.second" as fetch_bytes_per_second: i64 =
        Some("9223372036854775807"), at_least(1), Medium, ClusterWide,
        "Rate limit for fetching from remote storage, in bytes per second";
    "remote.fetch.max.wait.ms" as fetch_wait_max_ms: i32 =
        Some("500"), at_least(1), Medium, ClusterWide,
        "Maximum time a fetch waits for remote storage";
    "remote.list.offsets.request.timeout.ms" as list_offsets_timeout_ms: i64 =
        Some("30000"), at_least(1), Medium, ClusterWide,
        "Maximum time a ListOffsets request waits for remote storage";
}

config_struct! {
    /// A topic's settings for tiered storage, with Kafka's special values.
    RemoteTopicConfig from TopicLayers<'_>:
    "remote.storage.enable" as is_enabled: bool = Some("false"), Any, Medium, ClusterWide,
        "Keep old segments in remote storage";
    "remote.log.copy.disable" as is_copy_disabled: bool = Some("false"), Any, Medium, ClusterWide,
        "Stop copying segments to remote storage; existing remote segments still expire";
    "remote.log.delete.on.disable" as deletes_on_disable: bool =
        Some("false"), Any, Medium, ClusterWide,
        "Delete remote segments when remote storage is disabled";
    "local.retention.ms" as local_retention_ms: i64 = Some("-2"), at_least(-2), Medium, ClusterWide,
        "Local retention time of a log with remote storage; -2 uses retention.ms";
    "local.retention.bytes" as local_retention_bytes: i64 =
        Some("-2"), at_least(-2), Medium, ClusterWide,
        "Local retention size of a log with remote storage; -2 uses retention.bytes";
    "remote.copy.lag.ms" as copy_lag_ms: i64 = Some("0"), at_least(-1), Medium, ClusterWide,
        "Age at which a segment may be copied to remote storage; -1 uses local.retention.ms";
    "remote.copy.lag.bytes" as copy_lag_bytes: i64 = Some("-1"), at_least(-1), Medium, ClusterWide,
        "Bytes of newer records after which a segment may be copied to remote storage; -1 uses \
         local.retention.bytes";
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

definitions! {
    /// The keys that the broker resolves by name.
    DEFINITIONS:
    "ottla.remote.evict.disk.percent": Int = Some("75"), Between(1, 100), Medium, ClusterWide,
        "Usage of a log directory's volume above which tiered topics evict their oldest verified \
         segments, whatever their local retention; the rest is free for an outage of the store";
    "ottla.remote.scrub.interval.ms": Long = Some("604800000"), at_least(100), Low, ClusterWide,
        "Time between two checks of each object whose records are evicted";
    "ottla.remote.scrub.requests.per.second": Int = Some("10"), at_least(0), Low, ClusterWide,
        "Rate limit of a node's checks of objects whose records are evicted; 0 turns them off";
    "ottla.remote.verification": String = Some("checksum"), OneOf(&["checksum", "download"]),
        Low, ClusterWide,
        "How a node verifies an object before it evicts the records: checksum compares the size \
         and the checksum that the store reports, and downloads the object if the store verifies \
         none; download always reads it back";
}

/// Whether `name` is part of the store's access key, which a node reads again after a rotation.
pub(in crate::config) fn is_access_key(name: &str) -> bool {
    [RemoteStoreConfig::NAMES.access_key, RemoteStoreConfig::NAMES.access_key_id].contains(&name)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;
    use crate::config::keys::has_effect;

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
