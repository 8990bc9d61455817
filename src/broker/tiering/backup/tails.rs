//! Adds the stored tails of copies to their manifests, so that the later steps of a restore see only
//! ordinary chunks.

use futures::{StreamExt as _, TryStreamExt as _, stream};
use ottla_core::base::TopicId;

use super::{
    Error, catalog, retry,
    survey::{CONCURRENT_PARTITIONS, StoredTopic},
};
use crate::{
    bucket::{Bucket, Condition, Written, put_and_confirm},
    tier::{self, LOST_SUFFIX, LoadError, Manifest, Place, TAILS, Tail, Tails},
};

/// Fails if a writer that the newest backup records has no batch.
pub async fn check_tails(bucket: &dyn Bucket) -> Result<(), Error> {
    let writers = catalog::newest_header(bucket).await?.tail_writers;
    // A listing can miss a batch that is being replaced.
    retry(|| async {
        let listing = tier::list_batches(bucket).await?;
        let mut missing = Vec::new();
        for writer in &writers {
            if !listing.iter().any(|key| tier::writer_of(key) == Some(writer.as_str())) {
                missing.push(format!("{TAILS}/{writer}"));
            }
        }
        if missing.is_empty() {
            return Ok(());
        }
        let names = |suffix: &str| {
            Vec::from_iter(missing.iter().map(|prefix| format!("'{prefix}{suffix}'"))).join(" and ")
        };
        Err(Error::Damaged(format!(
            "the bucket lacks {}, with the newest records of compacted and internal topics; copy \
             '{TAILS}/' again, or create {} with any content to restore those topics to an earlier \
             recovery point",
            names("-*"),
            names(LOST_SUFFIX)
        )))
    })
    .await
}

/// Fails if a batch is damaged, because it may have a tail of any topic.
pub(super) async fn load(
    bucket: &dyn Bucket,
    wanted: impl Fn(TopicId) -> bool,
) -> Result<Tails, Error> {
    retry(|| async {
        let (tails, damage) = tier::load_tails(bucket, |place| wanted(place.id.topic)).await?;
        match damage.into_iter().next().map(Error::from) {
            None => Ok(tails),
            Some(Error::Damaged(cause)) => Err(Error::Damaged(format!(
                "{cause}. It has the newest records of compacted and internal topics; put it back, \
                 or move it out of the prefix to restore those to an earlier recovery point"
            ))),
            Some(error) => Err(error),
        }
    })
    .await
}

/// `manifest` with its tail. With a `generation`, that is also written to the bucket.
pub(super) async fn add(
    bucket: &dyn Bucket,
    tails: &Tails,
    manifest: Manifest,
    generation: Option<u64>,
) -> Result<Manifest, Error> {
    match (tails.after(&manifest), generation) {
        (None, _) => Ok(manifest),
        (Some(tail), None) => extend(tail, &manifest),
        (Some(_), Some(generation)) => commit(bucket, tails, manifest.place, generation)
            .await?
            .ok_or_else(|| Error::missing_manifest(manifest.place)),
    }
}

fn extend(tail: &Tail, manifest: &Manifest) -> Result<Manifest, Error> {
    let key = manifest.place.manifest_key();
    Ok(tail.extend(manifest).map_err(|source| LoadError::Damaged { key, source })?)
}

/// Returns the manifest, which no tail continues afterwards.
async fn commit(
    bucket: &dyn Bucket,
    tails: &Tails,
    place: Place,
    generation: u64,
) -> Result<Option<Manifest>, Error> {
    let key = place.manifest_key();
    retry(|| async {
        let Some((manifest, version)) = tier::load_manifest(bucket, place).await? else {
            return Ok(None);
        };
        if manifest.writer.generation > generation {
            return Err(Error::Fenced(key.clone()));
        }
        let Some(tail) = tails.after(&manifest) else { return Ok(Some(manifest)) };
        let (next, chunk) = (extend(tail, &manifest)?, tail.chunk.object.chunk_key(place));
        bucket.put(&chunk, vec![tail.object.clone()], Condition::Always).await?;
        match put_and_confirm(bucket, &key, next.encode(), Condition::Matches(version)).await? {
            Written::Stored(_) => Ok(Some(next)),
            Written::Superseded(_) => Err(Error::Contended(key.clone())),
        }
    })
    .await
}

impl StoredTopic {
    /// Commits the tails of a topic that is about to be restored.
    pub async fn commit_tails(
        &self,
        bucket: &dyn Bucket,
        topic: TopicId,
        generation: u64,
    ) -> Result<(), Error> {
        let tails = load(bucket, |id| id == topic).await?;
        let mut commits = Vec::new();
        for place in tails.places() {
            let report = self.partitions.get(&place.id.partition.0);
            if place.incarnation == self.incarnation && report.is_some_and(|it| it.error.is_none())
            {
                commits.push(commit(bucket, &tails, place, generation));
            }
        }
        let commits = stream::iter(commits).buffer_unordered(CONCURRENT_PARTITIONS);
        commits.try_collect::<Vec<_>>().await.map(drop)
    }
}
