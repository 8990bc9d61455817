//! Manifest lists: the manifests of one snapshot.

use ottla_connect_api::Result;
use ottla_connect_file::avro_file::{Codec, FileWriter};
use ottla_data::converter::avro::{write_bytes, write_long};

use super::{
    Snapshot,
    avro::{Datum, list, optional, read_file, record, required, write_list, write_optional},
};

/// The range of one partition field in a manifest.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct FieldSummary {
    pub(crate) contains_null: bool,
    pub(crate) contains_nan: Option<bool>,
    pub(crate) lower: Option<Vec<u8>>,
    pub(crate) upper: Option<Vec<u8>>,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Counts {
    pub(crate) files: i64,
    pub(crate) rows: i64,
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct ManifestFile {
    pub(crate) path: String,
    pub(crate) length: i64,
    pub(crate) spec_id: i32,
    /// Whether it lists delete files in place of data files.
    pub(crate) has_deletes: bool,
    pub(crate) sequence_number: i64,
    pub(crate) min_sequence_number: i64,
    pub(crate) added_snapshot_id: i64,
    pub(crate) added: Counts,
    pub(crate) existing: Counts,
    pub(crate) deleted: Counts,
    pub(crate) partitions: Option<Vec<FieldSummary>>,
    pub(crate) key_metadata: Option<Vec<u8>>,
    /// From format 3 on: the first row ID that its files inherit.
    pub(crate) first_row_id: Option<i64>,
}

impl ManifestFile {
    pub(crate) fn has_live_files(&self) -> bool {
        self.added.files != 0 || self.existing.files != 0
    }

    fn read(mut record: Datum<'_>) -> Result<Self> {
        let summaries = record.list(507)?.into_iter().map(|mut summary: Datum<'_>| {
            Ok(FieldSummary {
                contains_null: summary.required::<i64>(509)? != 0,
                contains_nan: summary.optional::<i64>(518)?.map(|flag| flag != 0),
                lower: summary.optional(510)?,
                upper: summary.optional(511)?,
            })
        });
        let summaries: Vec<_> = summaries.collect::<Result<_>>()?;
        Ok(Self {
            path: record.required(500)?,
            length: record.required(501)?,
            spec_id: record.required(502)?,
            has_deletes: record.optional::<i32>(517)?.is_some_and(|content| content != 0),
            sequence_number: record.optional(515)?.unwrap_or(0),
            min_sequence_number: record.optional(516)?.unwrap_or(0),
            added_snapshot_id: record.required(503)?,
            added: Counts { files: record.required(504)?, rows: record.required(512)? },
            existing: Counts { files: record.required(505)?, rows: record.required(513)? },
            deleted: Counts { files: record.required(506)?, rows: record.required(514)? },
            partitions: Some(summaries).filter(|summaries| !summaries.is_empty()),
            key_metadata: record.optional(519)?,
            first_row_id: record.optional(520)?,
        })
    }

    fn write(&self, out: &mut Vec<u8>) {
        write_bytes(out, self.path.as_bytes());
        let counts = [self.added, self.existing, self.deleted];
        let numbers = [
            self.length,
            self.spec_id.into(),
            self.has_deletes.into(),
            self.sequence_number,
            self.min_sequence_number,
            self.added_snapshot_id,
        ];
        (numbers.into_iter().chain(counts.map(|it| it.files)).chain(counts.map(|it| it.rows)))
            .for_each(|number| write_long(out, number));
        write_optional(out, self.partitions.as_ref(), |out, summaries| {
            write_list(out, summaries.iter(), |out, summary| {
                out.push(summary.contains_null.into());
                write_optional(out, summary.contains_nan.map(u8::from), Vec::push);
                write_optional(out, summary.lower.as_deref(), write_bytes);
                write_optional(out, summary.upper.as_deref(), write_bytes);
            });
        });
        write_optional(out, self.key_metadata.as_deref(), write_bytes);
    }
}

pub(crate) fn read_manifest_list(bytes: &[u8]) -> Result<Vec<ManifestFile>> {
    let mut manifests = Vec::new();
    read_file(bytes, |record| ManifestFile::read(record).map(|it| manifests.push(it)))?;
    Ok(manifests)
}

pub(crate) fn write_manifest_list(
    snapshot: &Snapshot,
    manifests: &[ManifestFile],
) -> Result<Vec<u8>> {
    let summary = vec![
        required(509, "contains_null", "boolean"),
        optional(518, "contains_nan", "boolean"),
        optional(510, "lower_bound", "bytes"),
        optional(511, "upper_bound", "bytes"),
    ];
    let mut fields = vec![
        required(500, "manifest_path", "string"),
        required(501, "manifest_length", "long"),
        required(502, "partition_spec_id", "int"),
        required(517, "content", "int"),
        required(515, "sequence_number", "long"),
        required(516, "min_sequence_number", "long"),
        required(503, "added_snapshot_id", "long"),
        required(504, "added_files_count", "int"),
        required(505, "existing_files_count", "int"),
        required(506, "deleted_files_count", "int"),
        required(512, "added_rows_count", "long"),
        required(513, "existing_rows_count", "long"),
        required(514, "deleted_rows_count", "long"),
        optional(507, "partitions", list(508, record("r508", summary))),
        optional(519, "key_metadata", "bytes"),
    ];
    let parent = snapshot.parent_snapshot_id.map_or_else(|| "null".into(), |id| id.to_string());
    let mut metadata = vec![
        ("snapshot-id", snapshot.snapshot_id.to_string()),
        ("parent-snapshot-id", parent),
        ("sequence-number", snapshot.sequence_number.to_string()),
        ("format-version", if snapshot.first_row_id.is_some() { "3" } else { "2" }.into()),
    ];
    if let Some(first) = snapshot.first_row_id {
        fields.push(optional(520, "first_row_id", "long"));
        metadata.push(("first-row-id", first.to_string()));
    }
    let schema = record("manifest_file", fields).to_string();
    let mut file = FileWriter::new(&schema, Codec::Deflate, &metadata)?;
    for manifest in manifests {
        manifest.write(&mut file.block);
        if snapshot.first_row_id.is_some() {
            write_optional(&mut file.block, manifest.first_row_id, write_long);
        }
        file.end_record()?;
    }
    file.finish()
}
