//! The names of this connector's files, and data files that are not committed yet.
//!
//! All are in directories whose name depends on the table's UUID, the connector and the branch, so
//! upkeep finds no other writer's files there.

use std::{collections::BTreeSet, sync::Arc};

use ottla_connect_api::{Error, Result};
use parking_lot::Mutex;
use ring::digest::{SHA256, digest};

use crate::{
    catalog::{Storage, Upload},
    spec::{DataFile, Snapshot, TableMetadata},
};

const PART_BYTES: usize = 8 << 20;

pub(crate) struct Layout {
    /// The last part of both directories.
    name: String,
    pub(crate) data: String,
    pub(crate) metadata: String,
}

impl Layout {
    pub(super) fn new(table: &TableMetadata, scope: &str) -> Self {
        let hash = digest(&SHA256, format!("{}/{scope}", table.table_uuid).as_bytes());
        let hash = hash.as_ref()[..8].iter().fold(0, |hash, byte| hash << 8 | u64::from(*byte));
        let name = format!("ottla-{hash:016x}");
        let directory = |kind: &str| {
            let default = format!("{}/{kind}", table.location.trim_end_matches('/'));
            let parent = table.properties.get(&format!("write.{kind}.path")).unwrap_or(&default);
            format!("{}/{name}", parent.trim_end_matches('/'))
        };
        Self { data: directory("data"), metadata: directory("metadata"), name }
    }

    /// The name of one of this connector's files, however its location is spelled.
    pub(crate) fn own_name<'a>(&self, location: &'a str) -> Option<&'a str> {
        let (directory, name) = location.rsplit_once('/')?;
        directory.trim_end_matches('/').ends_with(&self.name).then_some(name)
    }

    /// The location of a manifest, or with the index 0 of the manifest list.
    pub(super) fn metadata_file(&self, snapshot: &Snapshot, index: usize) -> String {
        let Snapshot { sequence_number, snapshot_id, .. } = snapshot;
        let kind = if index == 0 { "snap".into() } else { format!("m{index}") };
        format!("{}/{kind}-{sequence_number}-{snapshot_id}.avro", self.metadata)
    }

    /// The sequence number of the attempt that wrote a manifest or a manifest list.
    pub(crate) fn sequence_number(name: &str) -> Option<i64> {
        let (kind, rest) = name.strip_suffix(".avro")?.split_once('-')?;
        let (number, snapshot_id) = rest.split_once('-')?;
        let is_manifest = kind.strip_prefix('m').is_some_and(|index| index.parse::<u32>().is_ok());
        snapshot_id.parse::<i64>().ok().filter(|_| is_manifest || kind == "snap")?;
        number.parse().ok()
    }
}

/// What the name of a data file or a delete file states.
pub(crate) struct DataName<'a> {
    pub(crate) writer: &'a str,
    pub(crate) number: u64,
    /// `None` for a delete file. Release 0.4.0 cannot parse its name, and so never deletes it.
    pub(crate) schema_id: Option<i32>,
}

impl<'a> DataName<'a> {
    pub(crate) fn parse(name: &'a str) -> Option<Self> {
        let (writer, rest) = name.strip_suffix(".parquet")?.split_once('-')?;
        let (number, schema_id) = match rest.split_once('-')? {
            (number, "deletes") => (number, None),
            (number, schema) => (number, Some(schema.strip_prefix('s')?.parse().ok()?)),
        };
        u64::from_str_radix(writer, 16).ok().filter(|_| writer.len() == 16)?;
        Some(Self { writer, number: number.parse().ok()?, schema_id })
    }
}

/// The numbers of one writer's data files.
#[derive(Default)]
pub(super) struct Numbers {
    next: u64,
    open: BTreeSet<u64>,
}

impl Numbers {
    /// The lowest number that may still be committed, and the next one.
    pub(super) fn range(&self) -> (u64, u64) {
        (self.open.first().copied().unwrap_or(self.next), self.next)
    }
}

/// Keeps the writer's floor at or below a file's number, which protects the file from upkeep.
struct Lease {
    number: u64,
    numbers: Arc<Mutex<Numbers>>,
}

impl Drop for Lease {
    fn drop(&mut self) {
        self.numbers.lock().open.remove(&self.number);
    }
}

/// A data file that is being written. If it is dropped, upkeep removes it.
pub(crate) struct NewFile {
    storage: Arc<dyn Storage>,
    location: String,
    lease: Lease,
    schema_id: Option<i32>,
    buffer: Vec<u8>,
    /// The mutex only makes the type `Sync`.
    upload: Option<Mutex<Box<dyn Upload>>>,
    size: i64,
    /// Whether a write has failed or was cancelled.
    has_gap: bool,
}

impl NewFile {
    pub(super) fn new(
        storage: Arc<dyn Storage>,
        layout: &Layout,
        writer: &str,
        numbers: &Arc<Mutex<Numbers>>,
        schema_id: Option<i32>,
    ) -> Self {
        let mut state = numbers.lock();
        let number = state.next;
        state.next += 1;
        state.open.insert(number);
        let content = schema_id.map_or_else(|| "deletes".into(), |id| format!("s{id}"));
        let location = format!("{}/{writer}-{number:06}-{content}.parquet", layout.data);
        let lease = Lease { number, numbers: numbers.clone() };
        Self {
            storage,
            location,
            lease,
            schema_id,
            buffer: Vec::new(),
            upload: None,
            size: 0,
            has_gap: false,
        }
    }

    /// The memory that it holds.
    pub(crate) fn buffered(&self) -> usize {
        self.buffer.capacity()
    }

    pub(crate) async fn write(&mut self, mut bytes: &[u8]) -> Result<()> {
        let had_gap = std::mem::replace(&mut self.has_gap, true);
        self.size += bytes.len() as i64;
        while self.buffer.len() + bytes.len() > PART_BYTES {
            let (head, rest) = bytes.split_at(PART_BYTES - self.buffer.len());
            self.buffer.reserve_exact(head.len());
            self.buffer.extend_from_slice(head);
            bytes = rest;
            let upload = match &mut self.upload {
                Some(upload) => upload,
                None => self.upload.insert(self.storage.upload(&self.location).await?.into()),
            };
            upload.get_mut().append(std::mem::take(&mut self.buffer).into()).await?;
        }
        self.buffer.extend_from_slice(bytes);
        self.has_gap = had_gap;
        Ok(())
    }

    /// Makes the file durable, and adds its path and size to `data`.
    pub(crate) async fn finish(self, data: DataFile) -> Result<WrittenFile> {
        match self.upload.map(Mutex::into_inner) {
            _ if self.has_gap => {
                return Err(Error::retriable(format!("a part of '{}' is missing", self.location)));
            }
            Some(mut upload) => {
                upload.append(self.buffer.into()).await?;
                upload.complete().await?;
            }
            None => self.storage.write(&self.location, self.buffer.into()).await?,
        }
        let data = DataFile { path: self.location, size: self.size, ..data };
        Ok(WrittenFile { data, lease: self.lease, schema_id: self.schema_id })
    }
}

/// A durable data file that is not in the table yet. If it is dropped, upkeep removes it.
pub(crate) struct WrittenFile {
    pub(crate) data: DataFile,
    lease: Lease,
    pub(super) schema_id: Option<i32>,
}

impl WrittenFile {
    pub(super) fn number(&self) -> u64 {
        self.lease.number
    }
}

/// Whether the table still has every column of these schemas, and requires no further value. A column
/// that replaces a dropped one has another ID, and would be null in their rows.
pub(super) fn has_columns_of(table: &TableMetadata, schema_ids: impl Iterator<Item = i32>) -> bool {
    let mut written = BTreeSet::from_iter(schema_ids);
    written.remove(&table.current_schema_id);
    written
        .into_iter()
        .all(|id| table.schemas.iter().any(|it| it.id == id && table.schema().holds_rows_of(it)))
}
