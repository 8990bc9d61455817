//! Which data files the delete files of other writers may apply to.
//!
//! Such a file is never merged: its deleted rows would return in the new file.

use std::collections::{BTreeMap, BTreeSet};

use crate::{
    api::Result,
    iceberg::{
        catalog::Table,
        spec::{Content, Entry, ManifestFile, PartitionValues},
    },
};

/// The column of a position delete file that names the data file.
const FILE_PATH_ID: i32 = 2_147_483_546;

#[derive(Default)]
pub(crate) struct Deletes {
    /// The highest sequence number of a data file that is affected in any partition.
    global: Option<i64>,
    partitions: BTreeMap<(i32, PartitionValues), i64>,
    files: BTreeSet<Vec<u8>>,
}

impl Deletes {
    /// Reads what may apply to a file whose sequence number is at least `oldest`.
    pub(crate) async fn load(
        table: &Table,
        manifests: &[ManifestFile],
        oldest: Option<i64>,
    ) -> Result<Self> {
        let mut deletes = Self::default();
        for manifest in manifests {
            if manifest.has_deletes && oldest.is_some_and(|it| manifest.sequence_number >= it) {
                let add = |entry| {
                    deletes.add(entry);
                    Ok(())
                };
                table.scan(manifest, add).await?;
            }
        }
        Ok(deletes)
    }

    fn add(&mut self, Entry { mut file, sequence_number, .. }: Entry) {
        let is_positional = file.content == Content::PositionDeletes;
        let lower = file.lower_bounds.remove(&FILE_PATH_ID);
        let only = lower.filter(|lower| file.upper_bounds.get(&FILE_PATH_ID) == Some(lower));
        let newest = sequence_number.saturating_sub((!is_positional).into());
        match file.referenced_data_file.map(String::into_bytes).or(only) {
            Some(path) if is_positional => _ = self.files.insert(path),
            _ if file.partition.iter().all(Option::is_none) => {
                self.global = self.global.max(Some(newest));
            }
            _ => {
                let highest =
                    self.partitions.entry((file.spec_id, file.partition)).or_insert(newest);
                *highest = newest.max(*highest);
            }
        }
    }

    pub(crate) fn may_apply_to(&self, Entry { file, sequence_number, .. }: &Entry) -> bool {
        let in_partition = self.partitions.get(&(file.spec_id, file.partition.clone())).copied();
        self.global.max(in_partition) >= Some(*sequence_number)
            || self.files.contains(file.path.as_bytes())
    }
}
