//! Finds out which partitions have a manifest and which nodes have a batch of tails, so that a backup
//! records them and a restore can tell a lost object from one that never existed.
//!
//! Invariants:
//! - A partition stays recorded until its incarnation ends or its topic is purged, even if its objects
//!   disappear.
//! - A new manifest is found within the age that [`Census::update`] receives. A partition's first
//!   upload does not wait, so a restore can only overlook records after the recovery point.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use futures::{StreamExt as _, stream};
use ottla_core::base::TopicId;
use ottla_metadata::MetadataImage;
use tokio::time::Instant;

use super::{Error, catalog, format::Manifests, survey::children};
use crate::{
    bucket::Bucket,
    tier::{self, TOPICS},
};

/// How many topics a round lists before they are due, so that a small cluster lists all in each round.
const EARLY_LISTINGS: usize = 4;
const CONCURRENT_LISTINGS: usize = 8;
/// The first metadata level at which no node deletes the last batch of a writer.
const KEEPS_LAST_BATCHES: i32 = 7;

/// See the module.
#[derive(Debug, Default)]
pub(super) struct Census {
    topics: BTreeMap<TopicId, Known>,
    pub(super) tail_writers: BTreeSet<String>,
    /// Whether it has changed since [`Self::record`].
    pub(super) has_changed: bool,
}

#[derive(Debug, Default)]
struct Known {
    incarnation: u64,
    partitions: BTreeSet<i32>,
    /// When this controller last listed the topic's directory.
    listed_at: Option<Instant>,
}

impl Census {
    /// Continues from the newest readable backup.
    pub(super) async fn inherit(bucket: &dyn Bucket) -> Result<Self, Error> {
        let header = catalog::newest_header(bucket).await?;
        let tail_writers = header.tail_writers.into_iter().collect();
        let recorded = header.manifests.into_iter().map(|it| {
            let (incarnation, partitions) = (it.incarnation, it.partitions.into_iter().collect());
            (it.topic.into(), Known { incarnation, partitions, listed_at: None })
        });
        Ok(Self { topics: recorded.collect(), tail_writers, ..Self::default() })
    }

    /// One round. A topic with partitions that had no manifest is due once its listing is `max_age` old.
    /// The census keeps what it has learned if the round fails or is cancelled.
    pub(super) async fn update(
        &mut self,
        bucket: &dyn Bucket,
        image: &MetadataImage,
        max_age: Duration,
    ) -> Result<(), Error> {
        let now = Instant::now();
        self.topics.retain(|id, known| {
            image.topic(*id).is_none() || known.incarnation == image.remote_incarnation(*id)
        });
        let stored: Vec<TopicId> = children(bucket, TOPICS).await?;
        // `ottla topic restore` needs the record of a former topic.
        self.topics.retain(|id, _| image.topic(*id).is_some() || stored.binary_search(id).is_ok());
        let mut incomplete = Vec::new();
        for topic in image.topics() {
            let known = self.topics.get(&topic.id);
            if stored.binary_search(&topic.id).is_err() {
                self.entry(topic.id, image);
            } else if known.is_none_or(|it| it.partitions.len() < topic.partitions.len()) {
                incomplete.push((known.and_then(|it| it.listed_at), topic.id));
            }
        }
        incomplete.sort_unstable();
        let due =
            incomplete.partition_point(|(listed, _)| listed.is_none_or(|at| now - at >= max_age));
        let mut listings = Vec::new();
        for &(_, id) in incomplete.iter().take(due + EARLY_LISTINGS) {
            let directory = format!("{TOPICS}/{id}/{}", image.remote_incarnation(id));
            listings.push(async move { (id, children::<i32>(bucket, &directory).await) });
        }
        let mut listings = stream::iter(listings).buffer_unordered(CONCURRENT_LISTINGS);
        while let Some((id, found)) = listings.next().await {
            // A leader writes the manifest before any other object of a partition.
            let found = found?;
            let count = image.topic(id).map_or(0, |topic| topic.next_partition().0);
            let known = self.entry(id, image);
            let before = known.partitions.len();
            known.partitions.extend(found.into_iter().filter(|it| (0..count).contains(it)));
            known.listed_at = Some(now);
            let has_grown = known.partitions.len() > before;
            self.has_changed |= has_grown;
        }
        if image.metadata_version() >= KEEPS_LAST_BATCHES {
            let listing = tier::list_batches(bucket).await?;
            for writer in listing.iter().filter_map(|key| tier::writer_of(key)) {
                self.has_changed |= self.tail_writers.insert(writer.to_owned());
            }
        }
        Ok(())
    }

    fn entry(&mut self, id: TopicId, image: &MetadataImage) -> &mut Known {
        self.has_changed |= !self.topics.contains_key(&id);
        let incarnation = image.remote_incarnation(id);
        self.topics.entry(id).or_insert_with(|| Known { incarnation, ..Known::default() })
    }

    /// What a backup records.
    pub(super) fn record(&mut self) -> Vec<Manifests> {
        self.has_changed = false;
        let record = |(id, known): (&TopicId, &Known)| Manifests {
            topic: (*id).into(),
            incarnation: known.incarnation,
            partitions: known.partitions.iter().copied().collect(),
        };
        self.topics.iter().map(record).collect()
    }
}
