//! The object store's part in a quorum recovery. Only reads.
//!
//! The recovered metadata can list a survivor in an ISR that it had left. It would then lead without
//! the records that the others have uploaded since, and remove them from the manifest. Each leader
//! therefore compares its log with the bucket first, whatever the command could read of either.

use std::{fs, os::unix::fs::FileExt as _, path::Path, time::Duration};

use ottla_core::{
    base::{TopicId, TopicPartition},
    config::{BrokerLayers, NodeConfig, TopicConfig, TopicLayers},
    protocol::batch::{HEADER_BYTES, Header},
};
use ottla_metadata::{ConfigResource, MetadataImage, TRANSACTION_TOPIC};
use ottla_tiering::backup::{StoredTopic, Survey};

/// A recovery must also be possible while the store is down.
const TIMEOUT: Duration = Duration::from_secs(60);
/// The topic configs that decide which records are deleted.
const DELETING_CONFIGS: [&str; 3] = ["cleanup.policy", "retention.bytes", "retention.ms"];

/// A replica of the survivor that ends before the object store's records do.
#[derive(Debug, Clone, PartialEq, Eq, serde::Serialize)]
pub struct ShorterLog {
    /// The topic's name.
    pub topic: String,
    /// The partition's index.
    pub partition: i32,
    /// The end of the survivor's segment files. Its journal may have a few more records.
    pub end_offset: i64,
    /// The end of the manifest.
    pub stored_end_offset: i64,
}

/// The partitions that the bucket may have records of. None if the nodes have no store to compare with.
///
/// The level of `image` does not matter, because the metadata is migrated before any log opens.
pub(super) fn compared_partitions(
    config: &NodeConfig,
    image: &MetadataImage,
) -> Vec<TopicPartition> {
    let has_store =
        image.remote_store_id().is_some() && !matches!(super::remote::store(config), Ok(None));
    if !has_store {
        return Vec::new();
    }
    let mut partitions = Vec::new();
    for topic in image.topics().filter(|topic| is_stored(config, image, &topic.name)) {
        let indexes = topic.partitions.keys();
        partitions
            .extend(indexes.map(|index| TopicPartition { topic: topic.id, partition: *index }));
    }
    partitions
}

/// Whether the topic is tiered or copied to the bucket, according to the survivor.
fn is_stored(config: &NodeConfig, image: &MetadataImage, name: &str) -> bool {
    let own = image.config_map(&ConfigResource::broker(config.node_id));
    let all = image.config_map(&ConfigResource::all_brokers());
    let topic = image.config_map(&ConfigResource::topic(name));
    let file = image.effective_file(config.node_id, &config.settings);
    let broker = BrokerLayers { broker: &own, cluster_default: &all, file: &file };
    let layers = TopicLayers { topic: &topic, broker };
    let is_copied =
        image.is_always_copied(name) || TopicConfig::resolve(layers).cleanup_policy.compact;
    image.is_tiered(name) || is_copied && name != TRANSACTION_TOPIC
}

/// How the bucket differs from the survivor.
#[derive(Debug, Default)]
pub(super) struct Differences {
    pub(super) shorter_logs: Vec<ShorterLog>,
    pub(super) conflicts: Vec<String>,
}

/// Fails with the reason why the store cannot be read.
pub(super) async fn differences(
    config: &NodeConfig,
    image: &MetadataImage,
) -> Result<Differences, String> {
    let store = super::remote::store(config).map_err(|error| error.to_string())?;
    let Some(store) = store else {
        let reason = "the cluster has used one, but this configuration has no ottla.remote.url";
        return image
            .remote_store_id()
            .map_or_else(|| Ok(Differences::default()), |_| Err(reason.to_owned()));
    };
    let bucket = store.open().map_err(|error| error.to_string())?;
    let survey = tokio::time::timeout(TIMEOUT, Survey::take(&*bucket, |_| true, None)).await;
    let survey = survey.map_err(|_| format!("reading it took longer than {TIMEOUT:?}"))?;
    let survey = survey.map_err(|error| error.to_string())?;
    let mut found = Differences::default();
    for (id, stored) in survey.topics(image) {
        found.conflicts.extend(conflicts(config, image, id, stored));
        let Some(topic) = image.topic(id) else { continue };
        for (index, partition) in &topic.partitions {
            let is_replica = partition.replicas.contains(&config.node_id);
            let stored = stored.partitions.get(&index.0).filter(|_| is_replica);
            let Some(stored_end_offset) = stored.map(|it| it.end_offset) else { continue };
            let logs = config.data_dirs.iter().map(|it| it.join(format!("{}-{index}", topic.name)));
            let end_offset = logs.filter_map(|log| end_of(&log, stored_end_offset)).max();
            let (partition, end_offset) = (index.0, end_offset.unwrap_or(0));
            if end_offset < stored_end_offset {
                let topic = topic.name.to_string();
                let log = ShorterLog { topic, partition, end_offset, stored_end_offset };
                found.shorter_logs.push(log);
            }
        }
    }
    found.shorter_logs.sort_by(|a, b| a.topic.cmp(&b.topic));
    found.conflicts.sort();
    Ok(found)
}

/// The changes of a topic that the survivor's metadata lacks, and without which a recovery loses
/// records that the bucket has. The comparison by the leaders sees only what that metadata stores.
fn conflicts(
    config: &NodeConfig,
    image: &MetadataImage,
    id: TopicId,
    stored: &StoredTopic,
) -> Vec<String> {
    let has_records = |from: i32| {
        stored
            .partitions
            .range(from..)
            .any(|(_, partition)| partition.end_offset > partition.start_offset)
    };
    if !has_records(0) || image.is_beyond_restore(id, stored.incarnation) {
        return Vec::new();
    }
    let Some(topic) = image.topic(id) else {
        // `ottla topic restore` brings back any other topic.
        let name = stored.info.as_ref().map(|info| &info.name);
        let internal =
            name.filter(|name| image.is_reserved(name) && image.topic_deletion(id).is_none());
        return Vec::from_iter(
            internal.map(|name| format!("{name}: this node does not know the topic")),
        );
    };
    let name = &topic.name;
    let mut found = Vec::new();
    if has_records(topic.next_partition().0) {
        let (here, there) = (topic.partitions.len(), stored.partition_count());
        found.push(format!("{name}: {here} partition(s) here, but {there} in the object store"));
    }
    if !is_stored(config, image, name) {
        found.push(format!("{name}: neither tiered nor compacted here"));
    } else if stored.incarnation != image.remote_incarnation(id) {
        found.push(format!("{name}: its tiering or compaction was turned off and on again"));
    } else if stored.info.is_some() {
        let (here, there) = (image.config_map(&ConfigResource::topic(name)), stored.configs());
        for key in DELETING_CONFIGS.into_iter().filter(|key| here.get(*key) != there.get(*key)) {
            let [here, there] = [&here, &there]
                .map(|configs| configs.get(key).map_or("the default", String::as_str));
            found.push(format!("{name}: {key} is {here} here, but {there} in the object store"));
        }
    }
    found
}

/// The end of the last segment's batches, or an offset that is at least `enough`. Blocks.
fn end_of(log: &Path, enough: i64) -> Option<i64> {
    let segments = fs::read_dir(log).ok()?.flatten().filter_map(|entry| {
        let base: i64 = entry.file_name().to_str()?.strip_suffix(".log")?.parse().ok()?;
        Some((base, entry.path()))
    });
    let (mut end, path) = segments.max()?;
    let (file, mut position, mut bytes) = (fs::File::open(path).ok()?, 0, [0; HEADER_BYTES]);
    while end < enough
        && file.read_exact_at(&mut bytes, position).is_ok()
        && let Ok(header) = Header::parse(&bytes)
    {
        (end, position) = (header.next_offset().0, position + header.size_bytes() as u64);
    }
    Some(end)
}
