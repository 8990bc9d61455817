//! Finds out which partitions have a manifest and which nodes have a batch of tails, so that a backup
//! records them and a restore can tell a lost object from one that never existed.
//!
//! Invariants:
//! - A partition stays recorded until its incarnation ends or its topic is purged, even if its objects
//!   disappear.
//! - Apart from one listing for each new topic, a round sends a fixed number of requests.

use std::collections::{BTreeMap, BTreeSet};

use futures::{StreamExt as _, stream};
use ottla_core::base::TopicId;

use super::{Error, catalog, format::Manifests, survey::children};
use crate::{
    control::metadata::MetadataImage,
    tiering::{
        bucket::Bucket,
        tier::{self, TOPICS},
    },
};

/// How many topics a round lists for the first time.
const NEW_TOPICS_MAX: usize = 100;
/// How many topics a round lists again, because some of their partitions had no manifest.
const KNOWN_TOPICS_MAX: usize = 4;
const CONCURRENT_LISTINGS: usize = 8;
/// The first metadata level at which no node deletes the last batch of a writer.
const KEEPS_LAST_BATCHES: i32 = 7;

/// See the module.
#[derive(Debug, Default)]
pub(super) struct Census {
    topics: BTreeMap<TopicId, Known>,
    pub(super) tail_writers: BTreeSet<String>,
    round: u64,
    /// Whether it has changed since [`Self::record`].
    pub(super) has_changed: bool,
}

#[derive(Debug, Default)]
struct Known {
    incarnation: u64,
    partitions: BTreeSet<i32>,
    /// The round that listed the topic's directory last, or 0.
    listed_in: u64,
}

impl Census {
    /// Continues from the newest readable backup.
    pub(super) async fn inherit(bucket: &dyn Bucket) -> Result<Self, Error> {
        let header = catalog::newest_header(bucket).await?;
        let tail_writers = header.tail_writers.into_iter().collect();
        let recorded = header.manifests.into_iter().map(|it| {
            let (incarnation, partitions) = (it.incarnation, it.partitions.into_iter().collect());
            (it.topic.into(), Known { incarnation, partitions, listed_in: 0 })
        });
        Ok(Self { topics: recorded.collect(), tail_writers, ..Self::default() })
    }

    /// One round. It keeps what it has learned if it fails or is cancelled.
    pub(super) async fn update(
        &mut self,
        bucket: &dyn Bucket,
        image: &MetadataImage,
    ) -> Result<(), Error> {
        self.round += 1;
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
                incomplete.push((known.map_or(0, |it| it.listed_in), topic.id));
            }
        }
        incomplete.sort_unstable();
        let (new, known) = incomplete.split_at(incomplete.partition_point(|it| it.0 == 0));
        let mut listings = Vec::new();
        for &(_, id) in new.iter().take(NEW_TOPICS_MAX).chain(known.iter().take(KNOWN_TOPICS_MAX)) {
            let directory = format!("{TOPICS}/{id}/{}", image.remote_incarnation(id));
            listings.push(async move { (id, children::<i32>(bucket, &directory).await) });
        }
        let mut listings = stream::iter(listings).buffer_unordered(CONCURRENT_LISTINGS);
        while let Some((id, found)) = listings.next().await {
            // A leader writes the manifest before any other object of a partition.
            let (found, round) = (found?, self.round);
            let count = image.topic(id).map_or(0, |topic| topic.next_partition().0);
            let known = self.entry(id, image);
            let before = known.partitions.len();
            known.partitions.extend(found.into_iter().filter(|it| (0..count).contains(it)));
            known.listed_in = round;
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
