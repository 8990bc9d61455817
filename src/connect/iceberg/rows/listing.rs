//! The files of a snapshot, without their statistics.

use std::sync::Arc;

use ottla_connect_api::{Error, Result};

use super::Deletes;
use crate::{
    catalog::Table,
    spec::{Entry, PartitionValues, Snapshot},
};

/// The most data files, and the most delete files, in a listing. Each takes about 400 bytes.
const MAX_FILES: usize = 100_000;

/// What is needed to read a file of a snapshot, or to remove it.
#[derive(Debug, Clone)]
pub(crate) struct Stored {
    pub(crate) path: String,
    /// The location of the manifest that lists it in that snapshot.
    pub(crate) manifest: Arc<str>,
    pub(crate) size: u64,
    pub(crate) rows: u64,
    pub(crate) spec_id: i32,
    pub(crate) partition: PartitionValues,
    pub(crate) sequence_number: i64,
    pub(crate) first_row_id: Option<i64>,
    pub(crate) is_parquet: bool,
}

impl Stored {
    pub(crate) fn new(Entry { file, sequence_number, .. }: Entry, manifest: &Arc<str>) -> Self {
        Self {
            path: file.path,
            manifest: manifest.clone(),
            size: file.size.try_into().unwrap_or(0),
            rows: file.record_count.try_into().unwrap_or(0),
            spec_id: file.spec_id,
            partition: file.partition,
            sequence_number,
            first_row_id: file.first_row_id,
            is_parquet: file.other_format.is_none(),
        }
    }
}

#[derive(Default)]
pub(crate) struct Listing {
    /// The data files that were selected.
    pub(crate) files: Vec<Stored>,
    /// The other data files that a delete file may apply to.
    pub(crate) others: Vec<Stored>,
    pub(crate) deletes: Deletes,
}

impl Listing {
    /// It may omit files whose sequence number is below `oldest`.
    pub(crate) async fn read(
        table: &Table,
        snapshot: Option<&Snapshot>,
        oldest: i64,
        mut select: impl FnMut(&Entry) -> bool + Send,
    ) -> Result<Self> {
        let Some(snapshot) = snapshot else { return Ok(Self::default()) };
        let mut manifests = table.manifests(snapshot).await?;
        manifests.retain(|it| it.has_live_files() && it.sequence_number >= oldest);
        let deletes = Deletes::load(table, &manifests, oldest).await?;
        let (mut files, mut others) = (Vec::new(), Vec::new());
        manifests.retain(|it| !it.has_deletes);
        for manifest in &manifests {
            let path = Arc::from(&*manifest.path);
            let visit = |entry: Entry| {
                let (is_selected, file) = (select(&entry), Stored::new(entry, &path));
                if is_selected {
                    files.push(file);
                } else if !deletes.of(&file).is_empty() {
                    others.push(file);
                }
                check_count(files.len() + others.len())
            };
            table.scan(manifest, visit).await?;
        }
        Ok(Self { files, others, deletes })
    }
}

pub(super) fn check_count(files: usize) -> Result<()> {
    if files > MAX_FILES {
        return Err(Error::fatal(format!(
            "more than {MAX_FILES} files would have to be examined; compact the table with another \
             engine, or partition it more coarsely"
        )));
    }
    Ok(())
}
