//! Table metadata. Fields that this module does not know are kept.

use std::{
    collections::{BTreeMap, BTreeSet},
    str::FromStr,
};

use ottla_connect_api::{Error, Result};
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value as Json, json};

use super::{ManifestFile, PartitionSpec, Schema, Type, partition::FIRST_FIELD_ID};

/// The branch that readers see by default.
pub(crate) const MAIN: &str = "main";
/// The table property that gives field IDs to the names in files without any.
pub(crate) const NAME_MAPPING: &str = "schema.name-mapping.default";
const FORMAT_VERSION: &str = "format-version";
pub(super) const NEXT_ROW_ID: &str = "next-row-id";

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) struct Snapshot {
    pub(crate) snapshot_id: i64,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) parent_snapshot_id: Option<i64>,
    #[serde(default)]
    pub(crate) sequence_number: i64,
    pub(crate) timestamp_ms: i64,
    /// Empty only in a snapshot from format 1 that lists its manifests itself.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub(crate) manifest_list: String,
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) summary: BTreeMap<String, String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) schema_id: Option<i32>,
    /// From format 3 on: the first of the row IDs that it assigns, and their number.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) first_row_id: Option<i64>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) added_rows: Option<i64>,
    #[serde(flatten)]
    pub(crate) other: Map<String, Json>,
}

impl Snapshot {
    /// Whether its totals show that it has no data file with a row.
    pub(crate) fn is_empty(&self) -> bool {
        self.summary.get("total-records").is_some_and(|count| count == "0")
    }

    /// Gives row IDs from `first` on to each data manifest without any. Existing files get a share
    /// too, because those of an upgraded table have none yet.
    pub(crate) fn assign_row_ids(&mut self, first: i64, manifests: &mut [ManifestFile]) {
        let mut next = first;
        for manifest in
            manifests.iter_mut().filter(|it| !it.has_deletes && it.first_row_id.is_none())
        {
            manifest.first_row_id = Some(next);
            next = next.saturating_add(manifest.added.rows).saturating_add(manifest.existing.rows);
        }
        (self.first_row_id, self.added_rows) = (Some(first), Some(next.saturating_sub(first)));
    }
}

impl Schema {
    /// Whether it was derived from the table's current schema, and its new fields have unused IDs.
    pub(crate) fn follows(&self, table: &TableMetadata) -> bool {
        let known = BTreeSet::from_iter(table.schema().all_fields().map(|field| field.id));
        let is_valid = |id| id == 0 || id > table.last_column_id || known.contains(&id);
        self.id == table.current_schema_id && self.all_fields().all(|field| is_valid(field.id))
    }
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum RefKind {
    #[default]
    Branch,
    Tag,
}

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) struct SnapshotRef {
    pub(crate) snapshot_id: i64,
    #[serde(rename = "type")]
    pub(crate) kind: RefKind,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) min_snapshots_to_keep: Option<usize>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) max_snapshot_age_ms: Option<i64>,
    #[serde(flatten)]
    pub(crate) other: Map<String, Json>,
}

/// The current schema and the default spec always exist.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) struct TableMetadata {
    pub(crate) table_uuid: String,
    pub(crate) location: String,
    pub(crate) last_sequence_number: i64,
    pub(crate) last_updated_ms: i64,
    pub(crate) last_column_id: i32,
    pub(crate) schemas: Vec<Schema>,
    pub(crate) current_schema_id: i32,
    pub(crate) partition_specs: Vec<PartitionSpec>,
    pub(crate) default_spec_id: i32,
    #[serde(default)]
    pub(crate) properties: BTreeMap<String, String>,
    #[serde(default)]
    pub(crate) snapshots: Vec<Snapshot>,
    #[serde(default)]
    pub(crate) refs: BTreeMap<String, SnapshotRef>,
    #[serde(flatten)]
    pub(crate) other: Map<String, Json>,
}

impl TableMetadata {
    /// An empty table. As in Iceberg's library, the property `format-version` selects its format.
    pub(crate) fn new(
        location: &str,
        schema: &Schema,
        spec: &PartitionSpec,
        properties: &BTreeMap<String, String>,
        now_ms: i64,
    ) -> Result<Self> {
        let last_partition_id = spec.fields.iter().map(|field| field.field_id).max();
        let mut properties = properties.clone();
        let has_lineage = properties.remove(FORMAT_VERSION).is_some_and(|it| it.trim() == "3");
        Self::parse(json!({
            FORMAT_VERSION: if has_lineage { 3 } else { 2 }, NEXT_ROW_ID: has_lineage.then_some(0),
            "table-uuid": uuid::Uuid::new_v4().to_string(),
            "location": location, "last-sequence-number": 0, "last-updated-ms": now_ms,
            "last-column-id": schema.highest_id(), "schemas": [schema],
            "current-schema-id": schema.id, "partition-specs": [spec], "default-spec-id": spec.id,
            "last-partition-id": last_partition_id.unwrap_or(FIRST_FIELD_ID - 1),
            "sort-orders": [{"order-id": 0, "fields": []}], "default-sort-order-id": 0,
            "properties": properties, "current-snapshot-id": -1,
        }))
    }

    /// Fails if this connector cannot write to the table.
    pub(crate) fn parse(mut json: Json) -> Result<Self> {
        let advice = match json[FORMAT_VERSION].as_i64() {
            Some(2 | 3) => None,
            Some(1) => Some("set its property format-version to 2"),
            _ => Some("write to another table"),
        };
        if let Some(advice) = advice {
            let version = json[FORMAT_VERSION].as_i64().unwrap_or(0);
            return Err(Error::fatal(format!(
                "the table has format version {version}, and only versions 2 and 3 are supported; \
                 {advice}"
            )));
        }
        json.as_object_mut().into_iter().for_each(|it| it.retain(|_, value| !value.is_null()));
        let invalid = |why: String| Error::fatal(format!("the table's metadata is invalid: {why}"));
        let mut table: Self = serde_json::from_value(json).map_err(|it| match it.to_string() {
            why if why.contains(super::types::UNSUPPORTED) => {
                Error::fatal(format!("in a schema of the table, {why}; write to another table"))
            }
            why => invalid(why),
        })?;
        let current = table.other.get("current-snapshot-id").and_then(Json::as_i64);
        if let Some(snapshot_id) = current.filter(|id| *id != -1) {
            let main = SnapshotRef { snapshot_id, ..SnapshotRef::default() };
            table.refs.entry(MAIN.into()).or_insert(main);
        }
        if !table.schemas.iter().any(|schema| schema.id == table.current_schema_id)
            || table.refs.values().any(|it| table.snapshot(it.snapshot_id).is_none())
        {
            return Err(invalid("it lacks the current schema or a referenced snapshot".into()));
        }
        if table.format_version() > 2 && table.next_row_id().is_none() {
            return Err(invalid(format!("it lacks {NEXT_ROW_ID}")));
        }
        if table.properties.contains_key("encryption.key-id") {
            return Err(Error::fatal("encrypted tables are not supported; write to another table"));
        }
        table.partition_type(table.default_spec_id)?;
        Ok(table)
    }

    pub(crate) fn format_version(&self) -> i64 {
        self.other.get(FORMAT_VERSION).and_then(Json::as_i64).unwrap_or(2)
    }

    /// `None` before format 3, which adds row lineage.
    pub(crate) fn next_row_id(&self) -> Option<i64> {
        self.other.get(NEXT_ROW_ID).filter(|_| self.format_version() > 2)?.as_i64()
    }

    pub(crate) fn schema(&self) -> &Schema {
        let found = self.schemas.iter().find(|schema| schema.id == self.current_schema_id);
        found.expect("parse and apply check that the current schema exists")
    }

    /// The spec for new files.
    pub(crate) fn spec(&self) -> &PartitionSpec {
        self.spec_by_id(self.default_spec_id).expect("parse checks that the default spec exists")
    }

    pub(crate) fn spec_by_id(&self, id: i32) -> Result<&PartitionSpec> {
        let found = self.partition_specs.iter().find(|spec| spec.id == id);
        found.ok_or_else(|| Error::fatal(format!("the table has no partition spec {id}")))
    }

    /// The newest schema that has all source columns of a spec.
    pub(super) fn schema_of(&self, spec: &PartitionSpec) -> &Schema {
        let has_sources = |schema: &&Schema| {
            spec.fields.iter().all(|field| schema.field(field.source_id).is_some())
        };
        let mut schemas = std::iter::once(self.schema()).chain(self.schemas.iter().rev());
        schemas.find(has_sources).unwrap_or_else(|| self.schema())
    }

    /// The ID and the type of each value in a partition of this spec.
    pub(crate) fn partition_type(&self, spec_id: i32) -> Result<Vec<(i32, Type)>> {
        let types = self.spec_by_id(spec_id)?.fields.iter().map(|field| {
            let mut schemas = std::iter::once(self.schema()).chain(self.schemas.iter().rev());
            let source = schemas.find_map(|schema| schema.field(field.source_id));
            let kind = source.and_then(|source| field.transform.result_type(&source.kind));
            kind.map(|kind| (field.field_id, kind)).ok_or_else(|| {
                Error::fatal(format!(
                    "the partition field '{}' has no source column that the transform {} applies \
                     to; change the table's partition spec",
                    field.name, field.transform
                ))
            })
        });
        types.collect()
    }

    pub(crate) fn snapshot(&self, id: i64) -> Option<&Snapshot> {
        self.snapshots.iter().rev().find(|snapshot| snapshot.snapshot_id == id)
    }

    /// The snapshot that a branch or tag names.
    pub(crate) fn head(&self, name: &str) -> Option<&Snapshot> {
        self.snapshot(self.refs.get(name)?.snapshot_id)
    }

    /// The snapshot that a commit to a branch follows. A new branch starts from the main one.
    pub(crate) fn parent(&self, branch: &str) -> Option<&Snapshot> {
        self.head(branch).or_else(|| self.head(MAIN))
    }

    /// A branch's or tag's snapshot and its unexpired ancestors, newest first.
    pub(crate) fn ancestors(&self, name: &str) -> impl Iterator<Item = &Snapshot> {
        let by_id = BTreeMap::from_iter(self.snapshots.iter().map(|it| (it.snapshot_id, it)));
        let parent = move |child: &&Snapshot| by_id.get(&child.parent_snapshot_id?).copied();
        std::iter::successors(self.head(name), parent).take(self.snapshots.len())
    }

    /// The files of the versions between `base` and this one, newest first.
    pub(crate) fn versions_since(&self, base: &Self) -> Vec<&str> {
        let mut log = Vec::from_iter(self.log().iter().filter(|it| !base.log().contains(it)));
        if log.first().is_some_and(|it| it["timestamp-ms"] == base.last_updated_ms) {
            log.remove(0);
        }
        log.into_iter().rev().filter_map(|it| it["metadata-file"].as_str()).collect()
    }

    fn log(&self) -> &[Json] {
        self.other.get("metadata-log").and_then(Json::as_array).map_or(&[], Vec::as_slice)
    }

    /// A property's value, if it is set.
    pub(crate) fn property<T: FromStr>(&self, key: &str) -> Result<Option<T>> {
        let invalid = |_| Error::fatal(format!("the table property {key} is invalid; correct it"));
        let parse = |value: &String| value.trim().to_ascii_lowercase().parse().map_err(invalid);
        self.properties.get(key).map(parse).transpose()
    }
}
