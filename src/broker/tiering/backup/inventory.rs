//! Compares a topic's manifests with listings of their chunks, so that a dry run shows what the
//! bucket has lost. It downloads no records, so it does not find changed bytes.

use std::collections::{BTreeMap, BTreeSet};

use futures::{StreamExt as _, TryStreamExt as _, stream};
use ottla_core::base::{Offset, PartitionIndex, TopicId, TopicPartition};

use super::{
    Error, retry,
    survey::{CHUNKS_MAX, CONCURRENT_PARTITIONS, StoredTopic, read_ends},
};
use crate::{
    bucket::{Bucket, Entry},
    tier::{self, Garbage, Manifest, ObjectId, Part, Place},
};

/// How many of a partition's unlisted chunks are read to find their end.
const UNLISTED_MAX: usize = 1_000;

/// The listed offsets whose object is missing or has the wrong size, and the first such object.
#[derive(Debug, Default, PartialEq, Eq)]
struct Missing {
    offsets: i64,
    key: Option<String>,
    /// The keys of the chunks that reach beyond the manifest's end, or are beside an empty one.
    unlisted: BTreeSet<String>,
}

impl StoredTopic {
    /// Adds the missing and the unlisted objects to each partition's report.
    pub async fn find_missing(&mut self, bucket: &dyn Bucket, topic: TopicId) -> Result<(), Error> {
        let incarnation = self.incarnation;
        let mut checks = Vec::new();
        for report in self.partitions.values_mut().filter(|it| it.error.is_none()) {
            let id = TopicPartition { topic, partition: PartitionIndex(report.partition) };
            checks.push(async move {
                let place = Place { id, incarnation };
                let mut missing = check(bucket, place).await?;
                // A running cluster may have deleted the objects of the manifest that was read, or
                // committed an upload since.
                if missing != Missing::default() {
                    let first = std::mem::replace(&mut missing, check(bucket, place).await?);
                    missing.unlisted.retain(|key| first.unlisted.contains(key));
                }
                (report.missing_offsets, report.missing_object) = (missing.offsets, missing.key);
                report.unlisted_chunks = missing.unlisted.len();
                Ok::<_, Error>(())
            });
        }
        stream::iter(checks).buffer_unordered(CONCURRENT_PARTITIONS).try_collect().await
    }
}

async fn check(bucket: &dyn Bucket, place: Place) -> Result<Missing, Error> {
    let mut missing = Missing::default();
    let Some((manifest, _)) = retry(|| tier::load_manifest(bucket, place)).await? else {
        return Ok(missing);
    };
    let directory = format!("{place}/chunks");
    let listed = retry(|| bucket.list(&directory, CHUNKS_MAX)).await?;
    if manifest.is_empty() && manifest.dropped.is_empty() {
        missing.unlisted = listed.into_iter().map(|entry| entry.key).collect();
        return Ok(missing);
    }
    let is_complete = listed.len() < CHUNKS_MAX;
    let mut sizes: BTreeMap<_, _> =
        listed.into_iter().map(|entry| (entry.key, entry.size)).collect();
    for part in manifest.parts() {
        let chunks = match part {
            Part::Chunk(chunk) => vec![*chunk],
            Part::Page(page) => match retry(|| tier::load_page(bucket, place, page)).await {
                Err(Error::Damaged(_)) => {
                    missing.add(&manifest, page.offsets(), page.object.page_key(place));
                    continue;
                }
                chunks => chunks?,
            },
        };
        for chunk in chunks {
            let key = chunk.object.chunk_key(place);
            if sizes.remove(&key).map_or(is_complete, |size| size != chunk.object_bytes()) {
                missing.add(&manifest, chunk.offsets(), key);
            }
        }
    }
    for removed in manifest.dropped.iter().chain(&manifest.superseded) {
        for object in chunks_in(bucket, place, removed.garbage).await? {
            sizes.remove(&object.chunk_key(place));
        }
    }
    let unlisted = sizes.into_iter().take(UNLISTED_MAX).map(|(key, size)| Entry { key, size });
    let ends = read_ends(bucket, &Vec::from_iter(unlisted)).await?;
    missing
        .unlisted
        .extend(ends.into_iter().filter(|it| it.1 > manifest.end_offset).map(|it| it.0));
    Ok(missing)
}

/// The chunks that a manifest has removed on purpose with `garbage`.
async fn chunks_in(
    bucket: &dyn Bucket,
    place: Place,
    garbage: Garbage,
) -> Result<Vec<ObjectId>, Error> {
    match garbage {
        Garbage::Chunk(object) => Ok(vec![object]),
        Garbage::Page(_) => Ok(Vec::new()),
        Garbage::PageAndChunks(page) => match retry(|| tier::load_page(bucket, place, &page)).await
        {
            Err(Error::Damaged(_)) => Ok(Vec::new()),
            chunks => Ok(chunks?.iter().map(|chunk| chunk.object).collect()),
        },
    }
}

impl Missing {
    fn add(&mut self, manifest: &Manifest, offsets: std::ops::Range<Offset>, key: String) {
        let count = offsets.end.since(offsets.start.max(manifest.start_offset));
        if count > 0 {
            self.offsets += count;
            self.key.get_or_insert(key);
        }
    }
}
