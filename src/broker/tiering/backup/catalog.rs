//! The objects under `backups/` and `restores/`.
//!
//! A backup is named by its generation and metadata index, and the highest name is the newest. A
//! fenced cluster's late backup therefore neither replaces nor outranks one of its successor.

use std::{collections::BTreeMap, ops::RangeInclusive};

use ottla_core::base::{Offset, TopicId, TopicPartition};
use ottla_metadata::records::Uuid;

use super::{
    Error,
    format::{Backup, Header, Keys, frame, open_header, unframe},
    retry,
};
use crate::{
    bucket::{Bucket, BucketError, Condition},
    tier::Key,
};

const BACKUPS: &str = "backups";
const RESTORES: &str = "restores";
pub(super) const KEPT_BACKUPS: usize = 5;
const LISTED_MAX: usize = 100_000;
const ENDS_MAGIC: [u8; 4] = *b"OTRE";

pub(super) fn backup_key(header: &Header) -> String {
    format!("{BACKUPS}/{}-{}", header.generation, header.index)
}

/// The names in `directory` that are `N` numbers joined by dashes, highest first.
async fn list<const N: usize>(
    bucket: &dyn Bucket,
    directory: &str,
) -> Result<Vec<([u64; N], String)>, BucketError> {
    let parse = |key: &str| {
        let name = key.strip_prefix(directory)?.strip_prefix('/')?;
        let numbers: Option<Vec<u64>> = name.split('-').map(|it| it.parse().ok()).collect();
        Some((numbers?.try_into().ok()?, name.to_owned()))
    };
    let entries = bucket.list(directory, LISTED_MAX).await?;
    let mut names: Vec<([u64; N], _)> = entries.iter().filter_map(|it| parse(&it.key)).collect();
    names.sort_unstable_by(|a, b| b.cmp(a));
    Ok(names)
}

/// The names of the backups, newest first.
pub(super) async fn backup_names(bucket: &dyn Bucket) -> Result<Vec<String>, Error> {
    Ok(retry(|| list::<2>(bucket, BACKUPS)).await?.into_iter().map(|(_, name)| name).collect())
}

/// The generation of the newest backup, or 0.
pub(super) async fn newest_generation(bucket: &dyn Bucket) -> Result<u64, Error> {
    let names = retry(|| list::<2>(bucket, BACKUPS)).await?;
    Ok(names.first().map_or(0, |([generation, _], _)| *generation))
}

/// The header of the newest readable backup, or the default. Fails only if a retry may help.
pub(super) async fn newest_header(bucket: &dyn Bucket) -> Result<Header, Error> {
    let names = backup_names(bucket).await;
    for name in names.or_else(|it| if it.is_temporary() { Err(it) } else { Ok(Vec::new()) })? {
        let key = format!("{BACKUPS}/{name}");
        match retry(|| async { open_header(&key, &bucket.get(&key, None).await?.bytes) }).await {
            Err(error) if !error.is_temporary() => {}
            header => return header,
        }
    }
    Ok(Header::default())
}

/// Deletes the [`Ends`] of these generations.
pub(super) async fn delete_ends(
    bucket: &dyn Bucket,
    generations: RangeInclusive<u64>,
) -> Result<(), Error> {
    for ([generation], name) in list::<1>(bucket, RESTORES).await? {
        if generations.contains(&generation) {
            bucket.delete(&format!("{RESTORES}/{name}")).await?;
        }
    }
    Ok(())
}

/// Deletes the oldest backups up to the one with `header`.
pub(super) async fn prune(bucket: &dyn Bucket, header: &Header) -> Result<(), BucketError> {
    let mut names = list(bucket, BACKUPS).await?;
    names.retain(|(numbers, _)| *numbers <= [header.generation, header.index]);
    for (_, name) in names.iter().skip(KEPT_BACKUPS) {
        bucket.delete(&format!("{BACKUPS}/{name}")).await?;
    }
    Ok(())
}

/// The backup that a restore uses.
#[derive(Debug, Default)]
pub struct Chosen {
    /// With its name. `None` if the bucket has no backup.
    pub backup: Option<(String, Backup)>,
    /// The names of all backups, newest first.
    pub(crate) available: Vec<String>,
    /// Why newer backups were passed over.
    pub(crate) damage: Vec<String>,
    /// The IDs of the keys that can decrypt a copy, in the order of the setting.
    pub(crate) key_ids: Vec<u64>,
}

/// Reads the backup named `wanted`, or else the newest intact one. A wrong key is no reason to fall
/// back to an older one.
pub async fn load_backup(
    bucket: &dyn Bucket,
    keys: &Keys,
    wanted: Option<&str>,
) -> Result<Chosen, Error> {
    let available = backup_names(bucket).await?;
    let mut damage = Vec::new();
    let key_ids = keys.for_copies().iter().map(Key::id).collect();
    for name in available.iter().filter(|name| wanted.is_none_or(|wanted| wanted == *name)) {
        let key = format!("{BACKUPS}/{name}");
        let read = || async { keys.open(&key, &bucket.get(&key, None).await?.bytes) };
        match retry(read).await {
            Ok(backup) => {
                let backup = Some((name.clone(), backup));
                return Ok(Chosen { backup, available, damage, key_ids });
            }
            Err(Error::Damaged(reason)) => damage.push(reason),
            Err(error) => return Err(error),
        }
    }
    match wanted {
        _ if !damage.is_empty() => Err(Error::Damaged(format!(
            "no usable metadata backup: {}. To restore only the topics that have manifests, move \
             the objects in '{BACKUPS}/' away",
            damage.join("; ")
        ))),
        Some(name) => Err(Error::UnknownBackup(name.to_owned())),
        None => Ok(Chosen { key_ids, ..Chosen::default() }),
    }
}

/// Where each partition's log ended when the cluster was restored. The manifests cannot tell that
/// later, because the partitions continue while the group offsets are still being restored.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Ends(pub(super) BTreeMap<TopicId, Vec<i64>>);

#[derive(Clone, PartialEq, prost::Message)]
struct EndsMessage {
    #[prost(message, repeated, tag = "1")]
    topics: Vec<TopicEnds>,
}

#[derive(Clone, PartialEq, prost::Message)]
struct TopicEnds {
    #[prost(message, required, tag = "1")]
    id: Uuid,
    #[prost(int64, repeated, tag = "2")]
    ends: Vec<i64>,
}

impl Ends {
    /// `None` for a partition that was not restored.
    pub(super) fn of(&self, at: TopicPartition) -> Option<Offset> {
        self.0.get(&at.topic)?.get(usize::try_from(at.partition.0).ok()?).copied().map(Offset)
    }

    pub async fn store(&self, bucket: &dyn Bucket, generation: u64) -> Result<(), Error> {
        let topics =
            self.0.iter().map(|(id, ends)| TopicEnds { id: (*id).into(), ends: ends.clone() });
        let bytes = frame(ENDS_MAGIC, &EndsMessage { topics: topics.collect() });
        let key = format!("{RESTORES}/{generation}");
        retry(|| bucket.put(&key, vec![bytes.clone()], Condition::Always)).await.map(drop)
    }

    /// Those of the restore that led to `generation`, or `None` if the bucket has none.
    ///
    /// They are lowered to those of earlier restores after generation `since`. State that was uploaded
    /// in that generation lacks their corrections, although new records may have reused the offsets.
    async fn load(bucket: &dyn Bucket, generation: u64, since: u64) -> Result<Option<Self>, Error> {
        let names = list::<1>(bucket, RESTORES).await?;
        let mut names = names.into_iter().filter(|([number], _)| *number <= generation);
        let Some((_, latest)) = names.next() else { return Ok(None) };
        let earlier: Vec<_> = names.filter(|([number], _)| *number > since).collect();
        let mut ends = Self::read(bucket, &latest).await?;
        for (_, name) in earlier {
            for (topic, earlier) in Self::read(bucket, &name).await?.0 {
                let ends = ends.0.get_mut(&topic).into_iter().flatten();
                ends.zip(earlier).for_each(|(end, earlier)| *end = earlier.min(*end));
            }
        }
        Ok(Some(ends))
    }

    async fn read(bucket: &dyn Bucket, name: &str) -> Result<Self, Error> {
        let key = format!("{RESTORES}/{name}");
        let message: EndsMessage = unframe(ENDS_MAGIC, &key, &bucket.get(&key, None).await?.bytes)?;
        Ok(Self(message.topics.into_iter().map(|topic| (topic.id.into(), topic.ends)).collect()))
    }

    /// [`Self::load`] for group state, which cannot be installed without them.
    pub(super) async fn require(
        bucket: &dyn Bucket,
        generation: u64,
        since: u64,
    ) -> Result<Self, Error> {
        let load = || async {
            // Otherwise an earlier restore's object would stand in for a missing one.
            Self::read(bucket, &generation.to_string()).await?;
            Self::load(bucket, generation, since).await
        };
        let cause = match retry(load).await {
            Ok(Some(ends)) => return Ok(ends),
            Ok(None) => format!("the restore's object in '{RESTORES}/' is missing"),
            Err(Error::Damaged(cause)) => cause,
            Err(error) => return Err(error),
        };
        Err(Error::NoEnds(cause))
    }
}

/// The [`Ends`] of the latest restore, which a node reads once for all its partitions.
#[derive(Debug, Default)]
pub struct LatestEnds(tokio::sync::Mutex<Option<(u64, Ends)>>);

impl LatestEnds {
    /// The offset to which the groups of a partition are lowered, or 0 if there is none.
    pub(super) async fn of(
        &self,
        bucket: &dyn Bucket,
        generation: u64,
        at: TopicPartition,
    ) -> Result<Offset, Error> {
        let mut cached = self.0.lock().await;
        if cached.as_ref().is_none_or(|(known, _)| *known != generation) {
            let ends = match retry(|| Ends::load(bucket, generation, generation)).await {
                // The coordinators' partitions report this.
                Err(Error::Damaged(_)) => None,
                ends => ends?,
            };
            *cached = Some((generation, ends.unwrap_or_default()));
        }
        Ok(cached.as_ref().and_then(|(_, ends)| ends.of(at)).unwrap_or(Offset::ZERO))
    }
}
