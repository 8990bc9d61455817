//! Manifests: the files of one partition spec, each with the snapshot that added or removed it.

use ottla_connect_api::Result;
use ottla_connect_file::avro_file::{Codec, FileWriter};
use ottla_data::converter::avro::write_long;
use serde_json::json;

use super::{
    DataFile, Literal, ManifestFile, Snapshot, TableMetadata, Type,
    avro::{invalid_field, optional, read_file, record, required, write_optional},
    manifest_list::FieldSummary,
};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Status {
    Existing,
    Added,
    Deleted,
}

/// An entry with the values that it inherits from the manifest list.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct Entry {
    pub(crate) status: Status,
    pub(crate) snapshot_id: i64,
    /// Decides which delete files apply to the file.
    pub(crate) sequence_number: i64,
    /// Early writers of format 2 did not record it.
    pub(crate) file_sequence_number: Option<i64>,
    pub(crate) file: DataFile,
}

/// Passes each file that is part of the table to `visit`, without holding all of them in memory.
pub(crate) fn read_manifest(
    bytes: &[u8],
    manifest: &ManifestFile,
    table: &TableMetadata,
    mut visit: impl FnMut(Entry) -> Result<()>,
) -> Result<()> {
    // Without the partition's type, as with an unknown transform, the rest is still of use.
    let types = table.partition_type(manifest.spec_id).unwrap_or_default();
    let mut next_row_id = manifest.first_row_id;
    let read = read_file(bytes, |mut entry| {
        let status = match entry.required::<i32>(0)? {
            0 => Status::Existing,
            1 => Status::Added,
            2 => return Ok(()),
            _ => return Err(invalid_field(0)),
        };
        // A manifest from format 1 has the sequence number 0, and so have all of its files.
        let inherits = status == Status::Added || manifest.sequence_number == 0;
        let inherited = inherits.then_some(manifest.sequence_number);
        let mut file = DataFile::read(entry.required(2)?, manifest.spec_id, &types)?;
        if file.first_row_id.is_none() {
            file.first_row_id = next_row_id;
            next_row_id = next_row_id.map(|id| id.saturating_add(file.record_count));
        }
        visit(Entry {
            status,
            snapshot_id: entry.optional(1)?.unwrap_or(manifest.added_snapshot_id),
            sequence_number: entry.optional(3)?.or(inherited).ok_or_else(|| invalid_field(3))?,
            file_sequence_number: entry.optional(4)?.or(inherited),
            file,
        })
    });
    read.map_err(|error| error.context(format!("cannot read the manifest '{}'", manifest.path)))
}

pub(crate) struct ManifestWriter {
    file: FileWriter,
    types: Vec<(i32, Type)>,
    ranges: Vec<Option<(Literal, Literal)>>,
    manifest: ManifestFile,
    has_lineage: bool,
}

impl ManifestWriter {
    /// Starts a manifest that `snapshot` adds.
    pub(crate) fn new(
        table: &TableMetadata,
        snapshot: &Snapshot,
        spec_id: i32,
        has_deletes: bool,
    ) -> Result<Self> {
        let (spec, types) = (table.spec_by_id(spec_id)?, table.partition_type(spec_id)?);
        let has_lineage = table.next_row_id().is_some();
        let fields = vec![
            required(0, "status", "int"),
            optional(1, "snapshot_id", "long"),
            optional(3, "sequence_number", "long"),
            optional(4, "file_sequence_number", "long"),
            required(2, "data_file", DataFile::avro_schema(spec, &types, has_lineage)),
        ];
        let schema = table.schema_of(spec);
        let metadata = [
            ("schema", json!(schema).to_string()),
            ("schema-id", schema.id.to_string()),
            ("partition-spec", json!(spec.fields).to_string()),
            ("partition-spec-id", spec_id.to_string()),
            ("format-version", table.format_version().to_string()),
            ("content", if has_deletes { "deletes" } else { "data" }.into()),
        ];
        let summary = FieldSummary { contains_nan: Some(false), ..FieldSummary::default() };
        let manifest = ManifestFile {
            spec_id,
            has_deletes,
            sequence_number: snapshot.sequence_number,
            min_sequence_number: snapshot.sequence_number,
            added_snapshot_id: snapshot.snapshot_id,
            partitions: Some(vec![summary; types.len()]),
            ..ManifestFile::default()
        };
        let schema = record("manifest_entry", fields).to_string();
        let file = FileWriter::new(&schema, Codec::Deflate, &metadata)?;
        Ok(Self { file, ranges: vec![None; types.len()], types, manifest, has_lineage })
    }

    /// Records a file that this manifest's snapshot adds.
    pub(crate) fn add(&mut self, file: &DataFile) -> Result<()> {
        self.write(Status::Added, self.manifest.added_snapshot_id, [None, None], file)
    }

    /// Records a file of an earlier snapshot that stays in the table.
    pub(crate) fn keep(&mut self, entry: &Entry) -> Result<()> {
        let lowest = &mut self.manifest.min_sequence_number;
        *lowest = entry.sequence_number.min(*lowest);
        let numbers = [Some(entry.sequence_number), entry.file_sequence_number];
        self.write(Status::Existing, entry.snapshot_id, numbers, &entry.file)
    }

    /// Records a file that this manifest's snapshot removes.
    pub(crate) fn remove(&mut self, entry: &Entry) -> Result<()> {
        let numbers = [Some(entry.sequence_number), entry.file_sequence_number];
        self.write(Status::Deleted, self.manifest.added_snapshot_id, numbers, &entry.file)
    }

    fn write(
        &mut self,
        status: Status,
        snapshot_id: i64,
        [sequence_number, file_sequence_number]: [Option<i64>; 2],
        file: &DataFile,
    ) -> Result<()> {
        write_long(&mut self.file.block, status as i64);
        for number in [Some(snapshot_id), sequence_number, file_sequence_number] {
            write_optional(&mut self.file.block, number, write_long);
        }
        file.write(&mut self.file.block, &self.types, self.has_lineage)?;
        let counts = match status {
            Status::Added => &mut self.manifest.added,
            Status::Existing => &mut self.manifest.existing,
            Status::Deleted => &mut self.manifest.deleted,
        };
        counts.files += 1;
        counts.rows = counts.rows.saturating_add(file.record_count);
        let summaries = self.manifest.partitions.iter_mut().flatten();
        for ((summary, range), value) in summaries.zip(&mut self.ranges).zip(&file.partition) {
            match (value, range) {
                (None, _) => summary.contains_null = true,
                (Some(value), _) if value.is_nan() => summary.contains_nan = Some(true),
                (Some(value), Some((lower, _))) if value < lower => *lower = value.clone(),
                (Some(value), Some((_, upper))) if value > upper => *upper = value.clone(),
                (Some(value), range) => {
                    _ = range.get_or_insert_with(|| (value.clone(), value.clone()));
                }
            }
        }
        self.file.end_record()
    }

    /// Returns the manifest's entry in a manifest list, and its contents.
    pub(crate) fn finish(mut self, path: String) -> Result<(ManifestFile, Vec<u8>)> {
        let summaries = self.manifest.partitions.iter_mut().flatten();
        for ((summary, range), (_, kind)) in summaries.zip(self.ranges).zip(&self.types) {
            let bytes = |value: Literal| value.widen(kind).to_bytes();
            (summary.lower, summary.upper) =
                range.map(|(lower, upper)| (bytes(lower), bytes(upper))).unzip();
        }
        let bytes = self.file.finish()?;
        Ok((ManifestFile { path, length: bytes.len() as i64, ..self.manifest }, bytes))
    }
}
