//! Finds the manifests in the bucket, and fences them.

use std::collections::{BTreeMap, BTreeSet};

use futures::{StreamExt as _, TryStreamExt as _, future::join_all, stream};
use ottla_core::{
    base::{LeaderEpoch, Offset, PartitionIndex, TopicId, TopicPartition},
    config::REMOTE_STORAGE_ENABLE,
};
use ottla_metadata::MetadataImage;

use super::{Error, catalog, format::Manifests, report::PartitionReport, retry, tails};
use crate::{
    bucket::{Bucket, Condition, Entry, Version, Written, put_and_confirm},
    tier::{self, Manifest, Place, TOPICS, Tails, TopicInfo},
};

const CONCURRENT_TOPICS: usize = 8;
pub(super) const CONCURRENT_PARTITIONS: usize = 8;
/// More than a topic can have. It bounds what a wrong name in the bucket makes a restore create.
const PARTITIONS_MAX: i32 = 1_000_000;
/// How many chunks of a partition are listed.
pub(super) const CHUNKS_MAX: usize = 1_000_000;
const LOST_MANIFEST: &str = "ottla topic restore found no object of this partition\n";

/// What the manifests of one incarnation of a topic hold.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct StoredTopic {
    pub incarnation: u64,
    /// From the manifest that was written last. `None` if all are damaged or missing.
    pub info: Option<TopicInfo>,
    pub(crate) written_ms: i64,
    /// The highest of any manifest.
    pub leader_epoch: i32,
    /// The highest generation of any manifest, which a restore may only have fenced.
    fenced_generation: u64,
    /// The highest generation that has uploaded a listed chunk or page.
    uploaded_generation: u64,
    /// Whether a manifest lists records that a restored log leaves in the bucket.
    pub(crate) has_tiered_records: bool,
    /// Whether a manifest is of a log that stays local.
    pub(crate) is_copy: bool,
    /// The [`Manifest::key_id`] of each copy that has records.
    pub(crate) key_ids: BTreeSet<u64>,
    pub partitions: BTreeMap<i32, PartitionReport>,
    /// Where the chunks end of each partition whose manifest is damaged or missing. Only a survey
    /// that fences reads them.
    pub(super) chunk_ends: BTreeMap<i32, i64>,
}

impl StoredTopic {
    pub(super) fn add(&mut self, manifest: Manifest) {
        let partition = manifest.place.id.partition.0;
        let report = PartitionReport {
            partition,
            start_offset: manifest.start_offset.0,
            end_offset: manifest.end_offset.0,
            bytes: manifest.bytes(),
            recovery_point_ms: Some(manifest.recovery_point_ms).filter(|ms| *ms >= 0),
            ..PartitionReport::default()
        };
        self.partitions.insert(partition, report);
        self.leader_epoch = self.leader_epoch.max(manifest.writer.leader_epoch.0);
        self.fenced_generation = self.fenced_generation.max(manifest.writer.generation);
        let pages = manifest.pages.iter().map(|page| page.object);
        let objects = pages.chain(manifest.chunks.iter().map(|chunk| chunk.object));
        self.uploaded_generation =
            objects.map(|it| it.writer.generation).fold(self.uploaded_generation, u64::max);
        self.has_tiered_records |= !manifest.is_copy && !manifest.is_empty();
        self.is_copy |= manifest.is_copy;
        self.key_ids.extend((manifest.is_copy && !manifest.is_empty()).then_some(manifest.key_id));
        let count =
            self.partition_count().max(manifest.topic.partitions.min(PARTITIONS_MAX as u32) as i32);
        if self.info.is_none() || manifest.written_ms > self.written_ms {
            (self.info, self.written_ms) = (Some(manifest.topic), manifest.written_ms);
        }
        if let Some(info) = &mut self.info {
            info.partitions = count as u32;
        }
    }

    /// Adds a partition whose manifest is damaged or missing, and whose log reached `end`.
    fn add_unreadable(&mut self, partition: i32, error: String, end: i64) {
        let report = PartitionReport { partition, error: Some(error), ..Default::default() };
        self.partitions.insert(partition, report);
        self.chunk_ends.insert(partition, end);
    }

    pub fn partition_count(&self) -> i32 {
        let listed = self.partitions.last_key_value().map_or(0, |(last, _)| last + 1);
        listed.max(self.info.as_ref().map_or(0, |info| info.partitions as i32))
    }

    /// Fails if a copy needs a key that is not `listed`.
    pub fn check_keys(&self, id: TopicId, name: &str, listed: &[u64]) -> Result<(), Error> {
        if self.key_ids.iter().all(|key| *key == 0 || listed.contains(key)) {
            return Ok(());
        }
        Err(Error::UnlistedKey { topic: name.to_owned(), directory: format!("{TOPICS}/{id}") })
    }

    /// Leaves an unreadable manifest in each lost partition. The installer then waits for the real one,
    /// instead of taking the partition for one that never had records.
    pub async fn mark_lost(&self, bucket: &dyn Bucket, topic: TopicId) -> Result<(), Error> {
        for report in self.partitions.values().filter(|report| report.error.is_some()) {
            let id = TopicPartition { topic, partition: PartitionIndex(report.partition) };
            let place = Place { id, incarnation: self.incarnation };
            let (directory, key) = (place.to_string(), place.manifest_key());
            if retry(|| bucket.list(&directory, 1)).await?.is_empty() {
                retry(|| put_and_confirm(bucket, &key, LOST_MANIFEST.into(), Condition::Absent))
                    .await?;
            }
        }
        Ok(())
    }

    /// The configs of the manifests, with which the topic serves the records that they list.
    pub fn configs(&self) -> BTreeMap<String, String> {
        self.serving(self.info.iter().flat_map(|info| info.configs.iter().cloned()).collect())
    }

    pub(super) fn serving(
        &self,
        mut configs: BTreeMap<String, String>,
    ) -> BTreeMap<String, String> {
        if self.has_tiered_records && !is_on(&configs, REMOTE_STORAGE_ENABLE) {
            configs.insert(REMOTE_STORAGE_ENABLE.to_owned(), "true".to_owned());
        }
        configs
    }
}

pub(super) fn is_on(configs: &BTreeMap<String, String>, key: &str) -> bool {
    configs.get(key).is_some_and(|value| value.trim().eq_ignore_ascii_case("true"))
}

/// The topics that have objects.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Survey {
    /// The incarnations of each, in order; at least one.
    topics: BTreeMap<TopicId, Vec<StoredTopic>>,
}

impl Survey {
    /// Each topic with its incarnation that was written last, preferring those that `image` has not
    /// ended. That need not be the highest, because a quorum recovery can forget one.
    pub fn topics(&self, image: &MetadataImage) -> Vec<(TopicId, &StoredTopic)> {
        let topics = self.topics.iter().filter_map(|(id, incarnations)| {
            let current = image.remote_incarnation(*id);
            let rank =
                |it: &&StoredTopic| (it.incarnation >= current, it.written_ms, it.incarnation);
            Some((*id, incarnations.iter().max_by_key(rank)?))
        });
        topics.collect()
    }

    /// The topic's incarnations other than `chosen` that no recorded deletion covers.
    pub(super) fn others(&self, image: &MetadataImage, topic: TopicId, chosen: u64) -> Vec<u64> {
        let all = self.topics.get(&topic).into_iter().flatten().map(|it| it.incarnation);
        all.filter(|it| *it != chosen && !image.is_beyond_restore(topic, *it)).collect()
    }

    /// The highest generation of any manifest, and the highest that has uploaded records.
    pub(super) fn generations(&self) -> (u64, u64) {
        self.topics.values().flatten().fold((0, 0), |(fenced, uploaded), it| {
            (fenced.max(it.fenced_generation), uploaded.max(it.uploaded_generation))
        })
    }

    /// When the newest manifest was written, or 0.
    pub(super) fn written_ms(&self) -> i64 {
        self.topics.values().flatten().map(|it| it.written_ms).max().unwrap_or(0)
    }

    /// Adds the partitions that had a manifest at the backup, and have no objects now.
    pub(super) fn add_lost(&mut self, recorded: &Manifests) {
        let (topic, incarnation) = (recorded.topic.into(), recorded.incarnation);
        for &partition in &recorded.partitions {
            let all = self.topics.entry(topic).or_default();
            // Its tiering was turned off after the backup, which deletes the objects.
            if all.iter().any(|it| it.incarnation > incarnation) {
                return;
            }
            if all.iter().all(|it| it.incarnation != incarnation) {
                all.push(StoredTopic { incarnation, ..StoredTopic::default() });
            }
            if let Some(stored) = all.last_mut()
                && !stored.partitions.contains_key(&partition)
            {
                let id = TopicPartition { topic, partition: PartitionIndex(partition) };
                let error = Error::missing_manifest(Place { id, incarnation }).to_string();
                // Its end is unknown. Any end above 0 makes the installer wait for the manifest.
                stored.add_unreadable(partition, error, 1);
            }
        }
    }

    /// [`Self::add_lost`] for the surveyed topics, by the newest backup.
    pub async fn find_lost(&mut self, bucket: &dyn Bucket) -> Result<(), Error> {
        for recorded in catalog::newest_header(bucket).await?.manifests {
            let mut incarnations = self.topics.get(&recorded.topic.into()).into_iter().flatten();
            if incarnations.any(|stored| stored.incarnation == recorded.incarnation) {
                self.add_lost(&recorded);
            }
        }
        Ok(())
    }

    /// [`StoredTopic::find_missing`] for every topic.
    pub async fn find_missing(&mut self, bucket: &dyn Bucket) -> Result<(), Error> {
        let mut checks = Vec::new();
        for (id, incarnations) in &mut self.topics {
            checks.extend(incarnations.iter_mut().map(|stored| stored.find_missing(bucket, *id)));
        }
        stream::iter(checks).buffer_unordered(CONCURRENT_TOPICS).try_collect().await
    }

    /// Reads the manifests and tails of the topics that are `wanted`. With a `generation`, also fences the
    /// writers of earlier ones, so that the result is final.
    pub async fn take(
        bucket: &dyn Bucket,
        wanted: impl Fn(TopicId) -> bool,
        generation: Option<u64>,
    ) -> Result<Self, Error> {
        let tails = tails::load(bucket, &wanted).await?;
        let mut ids: Vec<TopicId> = children(bucket, TOPICS).await?;
        ids.retain(|id| wanted(*id));
        let reads: Vec<_> =
            ids.into_iter().map(|id| read_topic(bucket, &tails, id, generation)).collect();
        let reads = stream::iter(reads).buffer_unordered(CONCURRENT_TOPICS);
        let topics: Vec<_> = reads.try_collect().await?;
        Ok(Self { topics: topics.into_iter().filter(|(_, it)| !it.is_empty()).collect() })
    }
}

/// The directories in `directory` whose names are a `T`, in order.
pub(super) async fn children<T: std::str::FromStr + Ord>(
    bucket: &dyn Bucket,
    directory: &str,
) -> Result<Vec<T>, Error> {
    let names = retry(|| bucket.directories(directory)).await?;
    let mut children: Vec<T> = names.iter().filter_map(|name| name.parse().ok()).collect();
    children.sort_unstable();
    Ok(children)
}

async fn read_topic(
    bucket: &dyn Bucket,
    tails: &Tails,
    topic: TopicId,
    generation: Option<u64>,
) -> Result<(TopicId, Vec<StoredTopic>), Error> {
    let incarnations: Vec<u64> = children(bucket, &format!("{TOPICS}/{topic}")).await?;
    let mut found = Vec::new();
    for incarnation in incarnations {
        let mut indexes: Vec<i32> =
            children(bucket, &format!("{TOPICS}/{topic}/{incarnation}")).await?;
        indexes.retain(|index| (0..PARTITIONS_MAX).contains(index));
        let read = |index| async move {
            let id = TopicPartition { topic, partition: PartitionIndex(index) };
            let place = Place { id, incarnation };
            let manifest = match generation {
                Some(generation) => fence(bucket, place, generation, None).await,
                None => retry(|| load(bucket, place)).await.map(|it| Some(it?.0)),
            };
            let manifest = match manifest {
                Ok(Some(it)) => tails::add(bucket, tails, it, generation).await.map(Some),
                other => other,
            };
            let chunk_end = match &manifest {
                Err(Error::Damaged(_)) if generation.is_some() => chunk_end(bucket, place).await,
                _ => Ok(0),
            };
            (index, manifest, chunk_end)
        };
        let reads: Vec<_> = indexes.into_iter().map(read).collect();
        let mut reads = stream::iter(reads).buffered(CONCURRENT_PARTITIONS);
        let mut stored = StoredTopic { incarnation, ..StoredTopic::default() };
        while let Some((partition, manifest, chunk_end)) = reads.next().await {
            match manifest {
                Ok(Some(manifest)) => stored.add(manifest),
                Ok(None) => {}
                Err(Error::Damaged(error)) => stored.add_unreadable(partition, error, chunk_end?),
                Err(error) => return Err(error),
            }
        }
        if !stored.partitions.is_empty() {
            found.push(stored);
        }
    }
    Ok((topic, found))
}

/// `None` if the partition has no objects. A leader writes the manifest before any other.
pub(super) async fn load(
    bucket: &dyn Bucket,
    place: Place,
) -> Result<Option<(Manifest, Version)>, Error> {
    let loaded = tier::load_manifest(bucket, place).await?;
    if loaded.is_none() && !bucket.list(&place.to_string(), 1).await?.is_empty() {
        return Err(Error::missing_manifest(place));
    }
    Ok(loaded)
}

/// The highest end offset of the partition's readable chunks, or 0.
async fn chunk_end(bucket: &dyn Bucket, place: Place) -> Result<i64, Error> {
    let directory = format!("{place}/chunks");
    let chunks = retry(|| bucket.list(&directory, CHUNKS_MAX)).await?;
    Ok(read_ends(bucket, &chunks).await?.iter().map(|(_, end)| end.0).max().unwrap_or(0))
}

/// The key and the end offset of each of these chunks that is readable.
pub(super) async fn read_ends(
    bucket: &dyn Bucket,
    chunks: &[Entry],
) -> Result<Vec<(String, Offset)>, Error> {
    let mut ends = Vec::new();
    for chunks in chunks.chunks(CONCURRENT_PARTITIONS) {
        let reads: Vec<_> =
            chunks.iter().map(|chunk| retry(move || tier::load_end(bucket, chunk))).collect();
        for (read, chunk) in join_all(reads).await.into_iter().zip(chunks) {
            match read {
                Ok(end) => ends.push((chunk.key.clone(), end)),
                Err(Error::Damaged(_)) => {}
                Err(error) => return Err(error),
            }
        }
    }
    Ok(ends)
}

/// Makes the manifest at `place` final for a log that will end where it ends, and returns it. No
/// write that is in flight can succeed afterwards.
///
/// Fails with [`Error::Interrupted`] if this generation has written it in `restoring` or a later
/// epoch, because the partition then has a leader already.
pub(super) async fn fence(
    bucket: &dyn Bucket,
    place: Place,
    generation: u64,
    restoring: Option<LeaderEpoch>,
) -> Result<Option<Manifest>, Error> {
    let key = place.manifest_key();
    retry(|| async {
        let Some((manifest, version)) = load(bucket, place).await? else {
            return Ok(None);
        };
        let writer = manifest.writer;
        if writer.generation > generation {
            return Err(Error::Fenced(key.clone()));
        }
        if writer.generation == generation && restoring.is_some_and(|it| writer.leader_epoch >= it)
        {
            return Err(Error::Interrupted);
        }
        // Two restores that draw the same number also write the same manifest.
        let fenced = manifest.restored(generation, generation ^ manifest.revision.rotate_left(32));
        match put_and_confirm(bucket, &key, fenced.encode(), Condition::Matches(version)).await? {
            Written::Stored(_) => Ok(Some(fenced)),
            Written::Superseded(_) => Err(Error::Contended(key.clone())),
        }
    })
    .await
}
