//! Which delete files may apply to a data file, and which of its rows they delete.
//!
//! The rules are those of the specification's Scan Planning.

use std::{collections::BTreeMap, sync::Arc};

use ottla_connect_api::{Error, Result};
use ottla_core::base::run_blocking_inline;

use super::{
    Leaf, Positions, Reader, Stored,
    cells::{array, cells},
    listing::check_count,
};
use crate::{
    catalog::Table,
    spec::{Content, Entry, Field, Literal, ManifestFile, PartitionValues, Schema, Type},
};

/// The column of a position delete file that names the data file.
pub(crate) const FILE_PATH_ID: i32 = 2_147_483_546;
const POSITION_ID: i32 = 2_147_483_545;

/// The schema of a position delete file.
pub(super) fn schema() -> Schema {
    Schema::new(vec![
        Field::new(FILE_PATH_ID, "file_path", true, Type::String),
        Field::new(POSITION_ID, "pos", true, Type::Long),
    ])
}

enum Scope {
    /// Positions in one data file.
    Dedicated,
    /// Positions in any data files of its partition, within these bounds of their paths.
    Shared(Option<Vec<u8>>, Option<Vec<u8>>),
    Equality,
}

pub(crate) struct DeleteFile {
    pub(crate) file: Stored,
    scope: Scope,
}

impl DeleteFile {
    /// Whether it has only positions, and only those of one data file.
    pub(crate) fn is_dedicated(&self) -> bool {
        matches!(self.scope, Scope::Dedicated)
    }

    fn may_apply_to(&self, data: &Stored) -> bool {
        let path = data.path.as_bytes();
        match &self.scope {
            Scope::Equality => data.sequence_number < self.file.sequence_number,
            Scope::Shared(Some(lower), _) if path < &lower[..] => false,
            Scope::Shared(_, Some(upper)) if path > &upper[..] => false,
            _ => data.sequence_number <= self.file.sequence_number,
        }
    }
}

/// The delete files of a snapshot. The indexes have positions in `files`.
#[derive(Default)]
pub(crate) struct Deletes {
    files: Vec<DeleteFile>,
    by_path: BTreeMap<Vec<u8>, Vec<usize>>,
    by_partition: BTreeMap<(i32, PartitionValues), Vec<usize>>,
    /// Those without a partition.
    global: Vec<usize>,
}

impl Deletes {
    /// Reads what may apply to a file whose sequence number is at least `oldest`.
    pub(crate) async fn load(
        table: &Table,
        manifests: &[ManifestFile],
        oldest: i64,
    ) -> Result<Self> {
        let mut deletes = Self::default();
        for manifest in manifests {
            if manifest.has_deletes && manifest.sequence_number >= oldest {
                let path = Arc::from(&*manifest.path);
                table.scan(manifest, |entry| deletes.add(entry, &path)).await?;
            }
        }
        Ok(deletes)
    }

    fn add(&mut self, mut entry: Entry, manifest: &Arc<str>) -> Result<()> {
        let file = &mut entry.file;
        let lower = file.lower_bounds.remove(&FILE_PATH_ID);
        let upper = file.upper_bounds.remove(&FILE_PATH_ID);
        let only = file.referenced_data_file.take().map(String::into_bytes);
        let only = only.or_else(|| lower.clone().filter(|_| lower == upper));
        let (scope, only) = match (file.content, only) {
            (Content::PositionDeletes, None) => (Scope::Shared(lower, upper), None),
            (Content::PositionDeletes, only) => (Scope::Dedicated, only),
            _ => (Scope::Equality, None),
        };
        let index = match only {
            Some(path) => self.by_path.entry(path).or_default(),
            None if file.partition.iter().all(Option::is_none) => &mut self.global,
            None => self.by_partition.entry((file.spec_id, file.partition.clone())).or_default(),
        };
        index.push(self.files.len());
        self.files.push(DeleteFile { file: Stored::new(entry, manifest), scope });
        check_count(self.files.len())
    }

    pub(crate) fn all(&self) -> &[DeleteFile] {
        &self.files
    }

    /// Those that may apply to a data file.
    pub(crate) fn of(&self, data: &Stored) -> Vec<&DeleteFile> {
        if self.files.is_empty() {
            return Vec::new();
        }
        let in_partition = self.by_partition.get(&(data.spec_id, data.partition.clone()));
        let indexes = [self.by_path.get(data.path.as_bytes()), in_partition, Some(&self.global)];
        let files = indexes.into_iter().flatten().flatten().map(|index| &self.files[*index]);
        files.filter(|it| it.may_apply_to(data)).collect()
    }

    /// Fails if an equality delete may apply to a data file.
    pub(crate) fn check(&self, data: &Stored) -> Result<()> {
        if self.of(data).iter().any(|it| matches!(it.scope, Scope::Equality)) {
            return Err(Error::fatal(
                "it has equality deletes, which a mirror cannot apply; compact all of its files once \
                 with another engine, as with Spark's rewrite_data_files and the option rewrite-all, \
                 or mirror to a new table",
            ));
        }
        Ok(())
    }

    /// The deleted rows of a data file.
    pub(crate) async fn positions(&self, table: &Table, data: &Stored) -> Result<Positions> {
        self.check(data)?;
        let (leaves, none) = (Leaf::all(&schema())?, Positions::default());
        let (path, mut deleted) = (Literal::String(data.path.clone()), Positions::default());
        for delete in self.of(data) {
            let is_shared = !delete.is_dedicated();
            let numbers: &[usize] = if is_shared { &[0, 1] } else { &[1] };
            let mut reader = Reader::open(table, &delete.file, &leaves, numbers).await?;
            reader.retain_groups(|_, bounds| match &bounds[0] {
                Some([lower, upper]) if is_shared => (lower..=upper).contains(&&path),
                _ => true,
            });
            while let Some(rows) = reader.next(&none).await? {
                run_blocking_inline(|| {
                    for (_, row) in rows.iter() {
                        let value = |leaf| cells(&leaves, row).find(|it| it.leaf == leaf)?.value;
                        let position = value(1).map(|it| u64::from_le_bytes(array(it)));
                        if let Some(position) = position.filter(|it| *it < data.rows)
                            && (!is_shared || value(0) == Some(data.path.as_bytes()))
                        {
                            deleted.insert(position);
                        }
                    }
                });
            }
        }
        Ok(deleted)
    }
}
