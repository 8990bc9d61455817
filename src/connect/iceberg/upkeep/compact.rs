//! Chooses the small data files to merge, and commits the result.
//!
//! It merges only this connector's files, and only those of one partition and one schema.

use std::{cmp::Reverse, collections::BTreeMap};

use tokio::sync::Semaphore;

use super::merge::{MAX_INPUT_BYTES, merge};
use crate::{
    api::{Error, Result},
    iceberg::{
        catalog::Table,
        commit::{DataName, Deletes, TableWriter, select_merge},
        spec::{Entry, Literal, ManifestFile},
    },
};

const MIN_FILES: usize = 8;
/// The largest result, unless the table's target size is lower.
const MAX_MERGED_BYTES: i64 = 128 << 20;
/// One round examines this much of the newest manifests.
const MAX_MANIFEST_BYTES: i64 = 8 << 20;
/// The memory for the candidates of a round, and that for the entries of the files that it merges.
const PLAN_BYTES: usize = 24 << 20;
/// One commit replaces about this much, so that a conflict discards little work.
const COMMIT_BYTES: i64 = 512 << 20;

pub(super) async fn run(writer: &TableWriter, merges: &Semaphore) -> Result<()> {
    let table = writer.table();
    let (mut old, mut new, mut bytes) = (Vec::new(), Vec::new(), 0);
    let (mut groups, mut result) =
        (plan(writer, &table, PLAN_BYTES).await?.into_iter().peekable(), Ok(()));
    while let Some((schema_id, group)) = groups.next() {
        let permit = merges.acquire().await;
        match merge(&table, &group, writer.new_file(schema_id)?).await {
            Ok(file) => {
                bytes += file.data.size;
                new.push(file);
                old.extend(group);
            }
            // A damaged file must not keep the other partitions from being merged.
            Err(error @ Error::Fatal(_)) => result = result.and(Err(error)),
            Err(error) => return Err(error),
        }
        drop(permit);
        if bytes >= COMMIT_BYTES || bytes > 0 && groups.peek().is_none() {
            if !writer.replace(&old, &new).await? {
                break;
            }
            (old, new, bytes) = (Vec::new(), Vec::new(), 0);
        }
    }
    result
}

/// A small file. Its entry is far larger, and is only read again if the file is merged.
struct Candidate {
    /// The position of its manifest, and its position there.
    place: (usize, usize),
    size: i64,
    memory: usize,
}

/// Files with the ID of their schema.
type Groups<T> = Vec<(i32, Vec<T>)>;

/// The merges whose entries fit in `memory`. Each group is in the order of its commits.
pub(super) async fn plan(
    writer: &TableWriter,
    table: &Table,
    memory: usize,
) -> Result<Groups<Entry>> {
    let Some(head) = table.metadata.head(writer.branch()) else { return Ok(Vec::new()) };
    let target = table.metadata.property("write.target-file-size-bytes")?;
    let target = MAX_MERGED_BYTES.min(target.unwrap_or(i64::MAX));
    let mut manifests = table.manifests(head).await?;
    manifests.sort_by_key(|manifest| Reverse(manifest.sequence_number));
    let mut partitions = find_candidates(writer, table, &manifests, target, memory).await?;
    partitions.sort_by_key(|(_, files)| Reverse(files.len()));
    let (mut groups, mut chosen, mut free) =
        (Groups::new(), BTreeMap::<_, BTreeMap<_, _>>::new(), memory);
    for (schema_id, mut files) in partitions {
        files.sort_by_key(|file| file.size);
        loop {
            let sizes = files.iter().scan(free, |free, file| {
                *free = free.checked_sub(file.memory)?;
                Some(file.size)
            });
            let count @ 1.. = select_merge(sizes, MIN_FILES, target) else { break };
            for Candidate { place, memory, .. } in files.drain(..count) {
                chosen.entry(place.0).or_default().insert(place.1, groups.len());
                free -= memory;
            }
            groups.push((schema_id, Vec::new()));
        }
    }
    for (manifest, group_of) in chosen {
        let mut position = 0;
        let visit = |entry: Entry| {
            if let Some(group) = group_of.get(&position) {
                groups[*group].1.push(entry);
            }
            position += 1;
            Ok(())
        };
        table.scan(&manifests[manifest], visit).await?;
    }
    for (_, group) in &mut groups {
        group.sort_by_key(|entry| entry.sequence_number);
    }
    Ok(groups)
}

/// The files that may be merged, by partition and schema.
async fn find_candidates(
    writer: &TableWriter,
    table: &Table,
    manifests: &[ManifestFile],
    target: i64,
    memory: usize,
) -> Result<Groups<Candidate>> {
    let (layout, mut budget) = (writer.layout(&table.metadata), MAX_MANIFEST_BYTES);
    let mut examined = Vec::new();
    for (index, manifest) in manifests.iter().enumerate() {
        if budget > 0
            && !manifest.has_deletes
            && table.metadata.partition_type(manifest.spec_id).is_ok()
        {
            budget = budget.saturating_sub(manifest.length);
            examined.push((index, manifest));
        }
    }
    let oldest = examined.iter().map(|(_, manifest)| manifest.min_sequence_number).min();
    let deletes = Deletes::load(table, manifests, oldest).await?;
    let (mut partitions, mut used) = (BTreeMap::<_, Vec<_>>::new(), 0);
    for (index, manifest) in examined {
        let mut position = 0;
        let visit = |entry: Entry| {
            let (place, size) = ((index, position), entry.file.size);
            position += 1;
            if used < memory
                && (1..=MAX_INPUT_BYTES.min(target / 2)).contains(&size)
                && let Some(name) = layout.own_name(&entry.file.path).and_then(DataName::parse)
                && !deletes.may_apply_to(&entry)
            {
                let values = &entry.file.partition;
                let files = partitions
                    .entry((name.schema_id, manifest.spec_id, values.clone()))
                    .or_default();
                if files.is_empty() {
                    used += 256 + values.iter().flatten().map(Literal::heap_bytes).sum::<usize>();
                }
                used += 2 * size_of::<Candidate>();
                files.push(Candidate { place, size, memory: entry.file.memory() });
            }
            Ok(())
        };
        table.scan(manifest, visit).await?;
    }
    Ok(partitions.into_iter().map(|((schema_id, ..), files)| (schema_id, files)).collect())
}
