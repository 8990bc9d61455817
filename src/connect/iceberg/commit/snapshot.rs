//! Writes the manifests and the manifest list of one attempt to commit.
//!
//! Small data manifests are merged on the way. All others, and every delete manifest, are carried
//! over as they are.

use std::collections::{BTreeMap, BTreeSet};

use super::{Deletes, Layout, Planted, PlantedBug};
use crate::{
    api::{Error, Result},
    iceberg::{
        catalog::Table,
        spec::{
            Change, DataFile, Entry, MAIN, ManifestFile, ManifestWriter, RefKind, Snapshot,
            SnapshotRef, Update, write_manifest_list,
        },
    },
};

/// The entry of a snapshot's summary that names its writer.
pub(crate) const WRITER_KEY: &str = "ottla.writer";
const MIN_MERGED_MANIFESTS: usize = 3;
const MANIFEST_BYTES: i64 = 2 << 20;

/// Given ascending sizes, returns how many of the smallest files to merge into one.
///
/// The result is at least twice as large as each input, so a row is rewritten only a logarithmic
/// number of times, and only a logarithmic number of small files remains.
pub(crate) fn select_merge(
    sizes: impl Iterator<Item = i64>,
    min_count: usize,
    limit: i64,
) -> usize {
    let (mut sum, mut selected) = (0_i64, 0);
    for (size, count) in sizes.zip(1..) {
        let is_balanced = size <= sum;
        sum = sum.saturating_add(size);
        if sum > limit {
            // What fills half of the limit is not merged again, however few files it has.
            return if selected == 0 && count > 2 && size <= limit / 2 {
                count - 1
            } else {
                selected
            };
        }
        if is_balanced && count >= min_count {
            selected = count;
        }
    }
    selected
}

pub(super) struct Draft<'a> {
    pub(super) table: &'a Table,
    pub(super) layout: Layout,
    pub(super) branch: &'a str,
    pub(super) added: Vec<&'a DataFile>,
    /// Files whose rows are in `added`.
    pub(super) replaced: &'a [Entry],
    pub(super) planted: Planted,
}

impl Draft<'_> {
    /// Completes `snapshot`, which has its ID and time, and returns the change that adds it.
    /// `None` if another writer has changed the replaced files.
    pub(super) async fn write(&self, mut snapshot: Snapshot) -> Result<Option<Change>> {
        let metadata = &*self.table.metadata;
        let target = metadata.refs.get(self.branch).cloned().unwrap_or_default();
        if target.kind != RefKind::Branch {
            let (branch, table) = (self.branch, self.table.name());
            return Err(Error::fatal(format!(
                "'{branch}' is a tag of {table}; commit to a branch"
            )));
        }
        // A new branch starts from the main one.
        let base = if metadata.refs.contains_key(self.branch) { self.branch } else { MAIN };
        let parent = metadata.head(base);
        snapshot.parent_snapshot_id = parent.map(|parent| parent.snapshot_id);
        snapshot.sequence_number = metadata.last_sequence_number.saturating_add(1);
        // Readers reject a history whose times go back, as they do with skewed clocks.
        snapshot.timestamp_ms =
            snapshot.timestamp_ms.max(metadata.last_updated_ms.saturating_add(1));
        snapshot.schema_id = Some(metadata.current_schema_id);
        snapshot.manifest_list = self.layout.metadata_file(&snapshot, 0);
        snapshot.summary.extend(self.summary(parent));

        let mut kept = match parent {
            Some(parent) => self.table.manifests(parent).await?,
            None => Vec::new(),
        };
        kept.retain(ManifestFile::has_live_files);
        let Some(mut rewritten) = self.find_replaced(&kept).await? else { return Ok(None) };
        let mut manifests = Vec::new();
        for spec_id in BTreeSet::from_iter(self.added.iter().map(|file| file.spec_id)) {
            rewritten.extend(self.find_small(&kept, spec_id, &rewritten)?);
            let is_input =
                |it: &mut ManifestFile| it.spec_id == spec_id && rewritten.contains(&it.path);
            let inputs = Vec::from_iter(kept.extract_if(.., is_input));
            let path = self.layout.metadata_file(&snapshot, manifests.len() + 1);
            manifests.push(self.write_manifest(&snapshot, spec_id, &inputs, path).await?);
        }
        manifests.extend(kept);
        let list = write_manifest_list(&snapshot, &manifests)?;
        self.table.storage.write(&snapshot.manifest_list, list.into()).await?;

        let mut change = Change::new(metadata);
        BTreeSet::from([base, self.branch]).iter().for_each(|it| change.require_ref(metadata, it));
        let target = SnapshotRef { snapshot_id: snapshot.snapshot_id, ..target };
        change.updates = vec![
            Update::AddSnapshot { snapshot },
            Update::SetSnapshotRef { ref_name: self.branch.into(), target },
        ];
        Ok(Some(change))
    }

    /// The paths of the manifests that list the replaced files, if all of them are unchanged.
    async fn find_replaced(&self, manifests: &[ManifestFile]) -> Result<Option<BTreeSet<String>>> {
        let mut missing = BTreeSet::from_iter(self.replaced.iter().map(|it| it.file.path.as_str()));
        let oldest = self.replaced.iter().map(|entry| entry.sequence_number).min();
        let deletes = Deletes::load(self.table, manifests, oldest).await?;
        let (mut found, mut is_intact) = (BTreeSet::new(), true);
        for manifest in manifests {
            let numbers = manifest.min_sequence_number..=manifest.sequence_number;
            let may_list = |it: &Entry| {
                it.file.spec_id == manifest.spec_id && numbers.contains(&it.sequence_number)
            };
            if !missing.is_empty() && !manifest.has_deletes && self.replaced.iter().any(may_list) {
                let visit = |entry: Entry| {
                    if missing.remove(entry.file.path.as_str()) {
                        found.insert(manifest.path.clone());
                        is_intact &= !deletes.may_apply_to(&entry);
                    }
                    Ok(())
                };
                self.table.scan(manifest, visit).await?;
            }
        }
        let is_valid = is_intact && missing.is_empty();
        Ok((is_valid || self.planted.is(PlantedBug::IgnoreOtherWriters)).then_some(found))
    }

    fn find_small(
        &self,
        manifests: &[ManifestFile],
        spec_id: i32,
        taken: &BTreeSet<String>,
    ) -> Result<Vec<String>> {
        let is_enabled =
            self.table.metadata.property("commit.manifest-merge.enabled")? != Some(false);
        let mut small = Vec::from_iter(manifests.iter().filter(|it| {
            let is_plain = !it.has_deletes && it.key_metadata.is_none();
            is_enabled && is_plain && it.spec_id == spec_id && !taken.contains(&it.path)
        }));
        small.sort_by_key(|manifest| manifest.length);
        let sizes = small.iter().map(|manifest| manifest.length);
        small.truncate(select_merge(sizes, MIN_MERGED_MANIFESTS, MANIFEST_BYTES));
        Ok(small.into_iter().map(|manifest| manifest.path.clone()).collect())
    }

    async fn write_manifest(
        &self,
        snapshot: &Snapshot,
        spec_id: i32,
        inputs: &[ManifestFile],
        path: String,
    ) -> Result<ManifestFile> {
        let mut writer = ManifestWriter::new(&self.table.metadata, snapshot, spec_id, false)?;
        self.added.iter().filter(|it| it.spec_id == spec_id).try_for_each(|it| writer.add(it))?;
        let replaced = BTreeSet::from_iter(self.replaced.iter().map(|entry| &entry.file.path));
        for input in inputs {
            let copy = |entry: Entry| match replaced.contains(&entry.file.path) {
                true => writer.remove(&entry),
                false => writer.keep(&entry),
            };
            self.table.scan(input, copy).await?;
        }
        let (manifest, bytes) = writer.finish(path)?;
        self.table.storage.write(&manifest.path, bytes.into()).await?;
        Ok(manifest)
    }

    fn summary(&self, parent: Option<&Snapshot>) -> BTreeMap<String, String> {
        let operation = if self.replaced.is_empty() { "append" } else { "replace" };
        let mut summary = BTreeMap::from([("operation".into(), operation.into())]);
        let add = |[files, rows, bytes]: [i64; 3], file: &DataFile| {
            [files + 1, rows.saturating_add(file.record_count), bytes.saturating_add(file.size)]
        };
        let added = self.added.iter().copied().fold([0; 3], add);
        let removed = self.replaced.iter().map(|entry| &entry.file).fold([0; 3], add);
        for (name, verb, added, removed) in [
            ("data-files", "deleted", added[0], removed[0]),
            ("records", "deleted", added[1], removed[1]),
            ("files-size", "removed", added[2], removed[2]),
            ("delete-files", "removed", 0, 0),
            ("position-deletes", "removed", 0, 0),
            ("equality-deletes", "removed", 0, 0),
        ] {
            let key = format!("total-{name}");
            let before = parent.map_or(Some(0), |it| it.summary.get(&key)?.parse::<i64>().ok());
            let total = before.and_then(|before| before.checked_add(added - removed));
            summary.extend(total.map(|total| (key, total.to_string())));
            for (verb, count) in
                [("added", added), (verb, removed)].into_iter().filter(|it| it.1 > 0)
            {
                summary.insert(format!("{verb}-{name}"), count.to_string());
            }
        }
        summary
    }
}
