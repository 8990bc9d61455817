//! Chooses the data files to merge, and commits the result.
//!
//! A merge has files of one partition. For appends, they are small files of this connector with one
//! schema. A mirror also merges other writers' files, and those with many deleted rows.

use std::{cmp::Reverse, collections::BTreeMap, sync::Arc};

use ottla_connect_api::{Error, Result};
use tokio::sync::Semaphore;

use super::{Policy, merge::Merges};
use crate::{
    catalog::Table,
    commit::{DataName, TableWriter, is_copy_on_write, select_merge},
    rows::{DeleteFile, Deletes, Stored},
    spec::{Entry, Literal, ManifestFile, TableMetadata},
};

const MIN_FILES: usize = 8;
/// The largest file that counts as small.
const MAX_INPUT_BYTES: i64 = 32 << 20;
/// The largest result, unless the table's target size is lower.
const MAX_MERGED_BYTES: i64 = 128 << 20;
/// For appends, one round examines this much of the newest manifests.
const MAX_MANIFEST_BYTES: i64 = 8 << 20;
/// The memory for the candidates of a round, that for the entries of the files that it merges, and
/// that for the deleted rows of one commit.
const PLAN_BYTES: usize = 24 << 20;
/// One commit replaces about this much, so that a conflict discards little work.
const COMMIT_BYTES: i64 = 512 << 20;
/// A mirror rewrites a file once this share of its rows is deleted. Readers spend longer on a
/// deleted row than on a live one, so even this share slows a scan noticeably.
const DEFAULT_DELETED_PERCENT: u64 = 10;

impl Policy {
    /// Whether a merge may take a file with these delete files, and remove them with it. A mirror's
    /// next commit splits those that cover several files.
    pub(super) fn may_merge(&self, table: &TableMetadata, delete_files: &[&DeleteFile]) -> bool {
        let applies_deletes = self.is_mirror && table.format_version() == 2;
        delete_files.iter().all(|it| applies_deletes && it.is_dedicated())
    }
}

pub(super) async fn run(writer: &TableWriter, policy: &Policy, permits: &Semaphore) -> Result<()> {
    if !policy.is_mirror || !is_copy_on_write(&writer.metadata())? {
        return merge_all(writer, policy, permits).await;
    }
    // The table's commits wait for this turn, so it must not wait for the merges of other tables.
    let _permit = permits.acquire().await;
    let _turn = writer.turn_to_rewrite().await;
    merge_all(writer, policy, &Semaphore::new(1)).await
}

async fn merge_all(writer: &TableWriter, policy: &Policy, permits: &Semaphore) -> Result<()> {
    let table = writer.table();
    let (groups, deletes) = plan(writer, policy, &table, PLAN_BYTES).await?;
    let (mut merges, mut result) = (Merges::new(writer, policy), Ok(()));
    let mut groups = groups.into_iter().peekable();
    while let Some((schema_id, group)) = groups.next() {
        let permit = permits.acquire().await;
        match merges.add(&table, &deletes, schema_id, group).await {
            // A damaged file must not keep the other partitions from being merged.
            Err(error @ Error::Fatal(_)) => result = result.and(Err(error)),
            added => added?,
        }
        drop(permit);
        let (bytes, memory) = merges.sizes();
        let is_due = bytes >= COMMIT_BYTES || memory >= PLAN_BYTES || groups.peek().is_none();
        if is_due && !merges.is_empty() {
            let full = std::mem::replace(&mut merges, Merges::new(writer, policy));
            if !full.commit().await? {
                break;
            }
        }
    }
    result
}

/// A file that may be merged. Its entry is far larger, and is only read again if it is.
struct Candidate {
    /// The position of its manifest, and its position there.
    place: (usize, usize),
    /// Without its deleted rows.
    size: i64,
    memory: usize,
    /// Whether it has so many deleted rows that it is rewritten even alone.
    is_due: bool,
}

/// Files with the ID of their schema.
type Groups<T> = Vec<(i32, Vec<T>)>;

/// The merges whose entries fit in `memory`. Each group is in the order of its commits.
pub(super) async fn plan(
    writer: &TableWriter,
    policy: &Policy,
    table: &Table,
    memory: usize,
) -> Result<(Groups<Stored>, Deletes)> {
    let Some(head) = writer.head(&table.metadata)? else { return Ok(Default::default()) };
    let target = table.metadata.property("write.target-file-size-bytes")?;
    let target = MAX_MERGED_BYTES.min(target.unwrap_or(i64::MAX));
    let mut manifests = table.manifests(head).await?;
    manifests.sort_by_key(|manifest| Reverse(manifest.sequence_number));
    let (partitions, deletes) =
        find_candidates(writer, policy, table, &manifests, target, memory).await?;
    let (mut groups, mut chosen) = (Groups::new(), BTreeMap::<_, BTreeMap<_, _>>::new());
    for (schema_id, files) in select(partitions, target, memory) {
        for Candidate { place, .. } in files {
            chosen.entry(place.0).or_default().insert(place.1, groups.len());
        }
        groups.push((schema_id, Vec::new()));
    }
    for (manifest, group_of) in chosen {
        let (path, mut position) = (Arc::from(&*manifests[manifest].path), 0);
        let visit = |entry: Entry| {
            if let Some(group) = group_of.get(&position) {
                groups[*group].1.push(Stored::new(entry, &path));
            }
            position += 1;
            Ok(())
        };
        table.scan(&manifests[manifest], visit).await?;
    }
    for (_, group) in &mut groups {
        group.sort_by_key(|file| file.sequence_number);
    }
    Ok((groups, deletes))
}

/// Divides each partition's candidates into merges, as long as their entries fit in `free`.
fn select(mut partitions: Groups<Candidate>, target: i64, mut free: usize) -> Groups<Candidate> {
    partitions.sort_by_key(|(_, files)| Reverse(files.len()));
    let mut groups = Groups::new();
    for (schema_id, files) in partitions {
        let (due, mut small): (Vec<_>, Vec<_>) = files.into_iter().partition(|it| it.is_due);
        small.sort_by_key(|file| file.size);
        for (mut files, is_due) in [(due, true), (small, false)] {
            loop {
                let sizes = files.iter().scan(free, |free, file| {
                    *free = free.checked_sub(file.memory)?;
                    Some(file.size)
                });
                let count = match is_due {
                    true => count_fitting(sizes, target),
                    false => select_merge(sizes, MIN_FILES, target),
                };
                if count == 0 {
                    break;
                }
                let group = Vec::from_iter(files.drain(..count));
                free -= group.iter().map(|file| file.memory).sum::<usize>();
                groups.push((schema_id, group));
            }
        }
    }
    groups
}

/// How many files fit in one of `limit` bytes. The first always does.
fn count_fitting(sizes: impl Iterator<Item = i64>, limit: i64) -> usize {
    let sums = sizes.scan(0_i64, |sum, size| {
        *sum = sum.saturating_add(size);
        Some(*sum)
    });
    sums.enumerate().take_while(|(index, sum)| *index == 0 || *sum <= limit).count()
}

/// The files that may be merged, by partition and schema.
async fn find_candidates(
    writer: &TableWriter,
    policy: &Policy,
    table: &Table,
    manifests: &[ManifestFile],
    target: i64,
    memory: usize,
) -> Result<(Groups<Candidate>, Deletes)> {
    let (layout, metadata) = (writer.layout(&table.metadata), &*table.metadata);
    // Each commit of a mirror reads all manifests anyway.
    let mut budget = if policy.is_mirror { i64::MAX } else { MAX_MANIFEST_BYTES };
    let mut examined = Vec::new();
    for (index, manifest) in manifests.iter().enumerate() {
        if budget > 0 && !manifest.has_deletes && metadata.partition_type(manifest.spec_id).is_ok()
        {
            budget = budget.saturating_sub(manifest.length);
            examined.push((index, manifest));
        }
    }
    let oldest = examined.iter().map(|(_, manifest)| manifest.min_sequence_number).min();
    let deletes = Deletes::load(table, manifests, oldest.unwrap_or(i64::MAX)).await?;
    let percent = metadata.property("ottla.upkeep.deleted-percent")?;
    let percent = percent.unwrap_or(DEFAULT_DELETED_PERCENT);
    let (mut partitions, mut used) = (BTreeMap::<_, Vec<_>>::new(), 0);
    for (index, manifest) in examined {
        let (path, mut position) = (Arc::from(&*manifest.path), 0);
        let visit = |entry: Entry| {
            let (place, entry_memory) = ((index, position), entry.file.memory());
            position += 1;
            let file = Stored::new(entry, &path);
            let schema_id = match policy.is_mirror {
                true => file.is_parquet.then_some(metadata.current_schema_id),
                false => layout.own_name(&file.path).and_then(|it| DataName::parse(it)?.schema_id),
            };
            let delete_files = deletes.of(&file);
            let deleted =
                delete_files.iter().fold(0_u64, |sum, it| sum.saturating_add(it.file.rows));
            let share = deleted.min(file.rows) as f64 / file.rows.max(1) as f64;
            let size = (file.size as f64 * (1.0 - share)) as i64;
            let is_due = deleted > 0 && share * 100.0 >= percent as f64;
            if let Some(schema_id) = schema_id
                && used < memory
                && (is_due || (1..=MAX_INPUT_BYTES.min(target / 2)).contains(&size))
                && policy.may_merge(metadata, &delete_files)
            {
                let heap = file.partition.iter().flatten().map(Literal::heap_bytes).sum::<usize>();
                let files =
                    partitions.entry((schema_id, file.spec_id, file.partition)).or_default();
                used += 2 * size_of::<Candidate>() + if files.is_empty() { 256 + heap } else { 0 };
                files.push(Candidate { place, size, memory: entry_memory, is_due });
            }
            Ok(())
        };
        table.scan(manifest, visit).await?;
    }
    let partitions = partitions.into_iter().map(|((schema_id, ..), files)| (schema_id, files));
    Ok((partitions.collect(), deletes))
}
