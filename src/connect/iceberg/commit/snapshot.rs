//! Writes the manifests and the manifest list of one attempt to commit.
//!
//! It rewrites the manifests that lose a file, and merges small ones of the same kinds on the way.
//! All others are carried over as they are.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use ottla_connect_api::{Error, Result};

use super::{Layout, staging};
use crate::{
    catalog::Table,
    rows::Stored,
    spec::{
        Change, Content, DataFile, Entry, MAIN, ManifestFile, ManifestWriter, RefKind, Snapshot,
        SnapshotRef, Update, write_manifest_list,
    },
};

/// The entry of a snapshot's summary that names its writer.
pub(crate) const WRITER_KEY: &str = "ottla.writer";
const MIN_MERGED_MANIFESTS: usize = 3;
const MANIFEST_BYTES: i64 = 2 << 20;
/// A new manifest takes no further input once it has copied this much.
const MAX_COPIED_BYTES: i64 = 8 << 20;
const TOTALS: [&str; 6] =
    ["data-files", "records", "files-size", "delete-files", "position-deletes", "equality-deletes"];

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

/// How a snapshot's files differ from its parent's.
#[derive(Default)]
pub(crate) struct Edit {
    pub(crate) added: Vec<DataFile>,
    /// Paths, by the manifest that lists them.
    removed: BTreeMap<Arc<str>, BTreeSet<String>>,
    pub(crate) removes_all: bool,
    /// Whether the table's rows stay the same.
    pub(crate) keeps_rows: bool,
}

impl Edit {
    pub(crate) fn adding<'a, I: IntoIterator<Item = &'a DataFile>>(files: I) -> Self {
        Self { added: files.into_iter().cloned().collect(), ..Self::default() }
    }

    /// `file` must come from a listing of the parent.
    pub(crate) fn remove(&mut self, file: &Stored) {
        self.removed.entry(file.manifest.clone()).or_default().insert(file.path.clone());
    }

    fn changes(&self, manifest: &ManifestFile) -> bool {
        self.removes_all || self.removed.contains_key(&*manifest.path)
    }
}

/// Whether a manifest lists delete files, and its partition spec.
type Kind = (bool, i32);

fn kind_of(file: &DataFile) -> Kind {
    (file.content != Content::Data, file.spec_id)
}

/// What a snapshot adds or removes, by the names of its summary.
#[derive(Default)]
struct Counts(BTreeMap<&'static str, i64>);

impl Counts {
    fn add(&mut self, file: &DataFile) {
        let counts: &[_] = match file.content {
            Content::Data => &[("data-files", 1), ("records", file.record_count)],
            Content::PositionDeletes => &[
                ("delete-files", 1),
                ("position-delete-files", 1),
                ("position-deletes", file.record_count),
            ],
            Content::EqualityDeletes => &[
                ("delete-files", 1),
                ("equality-delete-files", 1),
                ("equality-deletes", file.record_count),
            ],
        };
        for (name, count) in counts.iter().copied().chain([("files-size", file.size)]) {
            let sum = self.0.entry(name).or_default();
            *sum = sum.saturating_add(count);
        }
    }

    fn of(&self, name: &str) -> i64 {
        self.0.get(name).copied().unwrap_or(0)
    }
}

pub(super) struct Draft<'a> {
    pub(super) table: &'a Table,
    pub(super) layout: Layout,
    pub(super) branch: &'a str,
    /// Whether that is a repair's staging branch, which starts empty.
    pub(super) is_staging: bool,
    pub(super) edit: Edit,
}

impl Draft<'_> {
    /// Completes `snapshot`, which has its ID and time, and returns the change that adds it.
    pub(super) async fn write(&self, mut snapshot: Snapshot) -> Result<Change> {
        let metadata = &*self.table.metadata;
        let new = || if self.is_staging { staging::new_branch() } else { SnapshotRef::default() };
        let target = metadata.refs.get(self.branch).cloned().unwrap_or_else(new);
        if target.kind != RefKind::Branch {
            let (branch, table) = (self.branch, self.table.name());
            return Err(Error::fatal(format!(
                "'{branch}' is a tag of {table}; commit to a branch"
            )));
        }
        let parent =
            if self.is_staging { metadata.head(self.branch) } else { metadata.parent(self.branch) };
        snapshot.parent_snapshot_id = parent.map(|parent| parent.snapshot_id);
        snapshot.sequence_number = metadata.last_sequence_number.saturating_add(1);
        // Readers reject a history whose times go back, as they do with skewed clocks.
        snapshot.timestamp_ms =
            snapshot.timestamp_ms.max(metadata.last_updated_ms.saturating_add(1));
        snapshot.schema_id = Some(metadata.current_schema_id);
        snapshot.manifest_list = self.layout.metadata_file(&snapshot, 0);

        let inherited = match parent {
            Some(parent) => self.table.manifests(parent).await?,
            None => Vec::new(),
        };
        let (mut manifests, removed) = self.write_manifests(&snapshot, inherited).await?;
        snapshot.summary.extend(self.summary(parent, &removed));
        if let Some(first) = metadata.next_row_id() {
            snapshot.assign_row_ids(first, &mut manifests);
        }
        let list = write_manifest_list(&snapshot, &manifests)?;
        self.table.storage.write(&snapshot.manifest_list, list.into()).await?;

        let mut change = Change::new(metadata);
        change.require_ref(metadata, self.branch);
        if self.branch != MAIN && !metadata.refs.contains_key(self.branch) {
            change.require_ref(metadata, MAIN);
        }
        // Java's catalogs do not check the sequence number of a snapshot without a parent.
        if self.is_staging && parent.is_none() {
            metadata.refs.keys().for_each(|name| change.require_ref(metadata, name));
        }
        let target = SnapshotRef { snapshot_id: snapshot.snapshot_id, ..target };
        change.updates = vec![
            Update::AddSnapshot { snapshot },
            Update::SetSnapshotRef { ref_name: self.branch.into(), target },
        ];
        Ok(change)
    }

    /// Returns all manifests of the snapshot, and what they no longer have.
    async fn write_manifests(
        &self,
        snapshot: &Snapshot,
        mut kept: Vec<ManifestFile>,
    ) -> Result<(Vec<ManifestFile>, Counts)> {
        kept.retain(ManifestFile::has_live_files);
        let mut kinds = BTreeSet::from_iter(self.edit.added.iter().map(kind_of));
        kinds.extend(
            kept.iter().filter(|it| self.edit.changes(it)).map(|it| (it.has_deletes, it.spec_id)),
        );
        let (mut manifests, mut removed) = (Vec::new(), Counts::default());
        for kind in kinds {
            let start = || ManifestWriter::new(&self.table.metadata, snapshot, kind.1, kind.0);
            let (mut writer, mut copied) = (start()?, 0_i64);
            self.edit
                .added
                .iter()
                .filter(|it| kind_of(it) == kind)
                .try_for_each(|it| writer.add(it))?;
            for input in self.take_inputs(&mut kept, kind)? {
                if copied >= MAX_COPIED_BYTES {
                    let full = std::mem::replace(&mut writer, start()?);
                    manifests.push(self.store(snapshot, full, manifests.len() + 1).await?);
                    copied = 0;
                }
                copied = copied.saturating_add(input.length);
                let paths = self.edit.removed.get(&*input.path);
                let copy = |entry: Entry| {
                    if self.edit.removes_all
                        || paths.is_some_and(|it| it.contains(&entry.file.path))
                    {
                        removed.add(&entry.file);
                        return writer.remove(&entry);
                    }
                    writer.keep(&entry)
                };
                self.table.scan(&input, copy).await?;
            }
            manifests.push(self.store(snapshot, writer, manifests.len() + 1).await?);
        }
        manifests.extend(kept);
        Ok((manifests, removed))
    }

    /// Takes the manifests of one kind that lose a file, and the small ones that are due for a merge.
    fn take_inputs(
        &self,
        manifests: &mut Vec<ManifestFile>,
        kind: Kind,
    ) -> Result<Vec<ManifestFile>> {
        let is_enabled =
            self.table.metadata.property("commit.manifest-merge.enabled")? != Some(false);
        let has_kind = |it: &ManifestFile| (it.has_deletes, it.spec_id) == kind;
        let mut small = Vec::from_iter(manifests.iter().filter(|it| {
            is_enabled && has_kind(it) && it.key_metadata.is_none() && !self.edit.changes(it)
        }));
        small.sort_by_key(|manifest| manifest.length);
        let sizes = small.iter().map(|manifest| manifest.length);
        small.truncate(select_merge(sizes, MIN_MERGED_MANIFESTS, MANIFEST_BYTES));
        let small = BTreeSet::from_iter(small.into_iter().map(|manifest| manifest.path.clone()));
        let is_input = |it: &mut ManifestFile| {
            has_kind(it) && (self.edit.changes(it) || small.contains(&it.path))
        };
        Ok(manifests.extract_if(.., is_input).collect())
    }

    async fn store(
        &self,
        snapshot: &Snapshot,
        writer: ManifestWriter,
        index: usize,
    ) -> Result<ManifestFile> {
        let (manifest, bytes) = writer.finish(self.layout.metadata_file(snapshot, index))?;
        self.table.storage.write(&manifest.path, bytes.into()).await?;
        Ok(manifest)
    }

    fn summary(&self, parent: Option<&Snapshot>, removed: &Counts) -> BTreeMap<String, String> {
        let mut added = Counts::default();
        self.edit.added.iter().for_each(|file| added.add(file));
        let operation = match (added.of("data-files"), added.of("delete-files")) {
            _ if self.edit.keeps_rows => "replace",
            (_, 0) if removed.0.is_empty() => "append",
            (0, _) => "delete",
            _ => "overwrite",
        };
        let mut summary = BTreeMap::from([("operation".into(), operation.into())]);
        for (name, count) in &added.0 {
            summary.insert(format!("added-{name}"), count.to_string());
        }
        for (name, count) in &removed.0 {
            let verb = if ["data-files", "records"].contains(name) { "deleted" } else { "removed" };
            summary.insert(format!("{verb}-{name}"), count.to_string());
        }
        // Readers count rows by the totals, so one that the parent lacks stays unknown.
        for name in TOTALS {
            let key = format!("total-{name}");
            let left = match parent.filter(|_| !self.edit.removes_all) {
                Some(parent) => (parent.summary.get(&key).and_then(|it| it.parse::<i64>().ok()))
                    .and_then(|before| before.checked_sub(removed.of(name))),
                None => Some(0),
            };
            let total = left.filter(|it| *it >= 0).and_then(|it| it.checked_add(added.of(name)));
            summary.extend(total.map(|total| (key, total.to_string())));
        }
        summary
    }
}
