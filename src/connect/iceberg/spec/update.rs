//! Conditional changes of table metadata, in the form that a REST catalog accepts.

use std::collections::BTreeMap;

use ottla_connect_api::Result;
use serde::Serialize;
use serde_json::{Value as Json, json};

use super::{MAIN, Schema, Snapshot, SnapshotRef, TableMetadata, metadata::NEXT_ROW_ID};

const DEFAULT_PREVIOUS_VERSIONS: usize = 100;

#[derive(Debug, Clone, PartialEq, Serialize)]
#[serde(tag = "type", rename_all_fields = "kebab-case")]
pub(crate) enum Requirement {
    #[serde(rename = "assert-table-uuid")]
    TableUuid { uuid: String },
    /// Without an ID, the branch or tag must not exist.
    #[serde(rename = "assert-ref-snapshot-id")]
    Ref {
        #[serde(rename = "ref")]
        name: String,
        snapshot_id: Option<i64>,
    },
    #[serde(rename = "assert-last-assigned-field-id")]
    LastColumnId { last_assigned_field_id: i32 },
    #[serde(rename = "assert-current-schema-id")]
    CurrentSchemaId { current_schema_id: i32 },
}

#[derive(Debug, Clone, PartialEq, Serialize)]
#[serde(tag = "action", rename_all = "kebab-case", rename_all_fields = "kebab-case")]
pub(crate) enum Update {
    AddSchema {
        schema: Schema,
        last_column_id: i32,
    },
    /// -1 selects the schema that the same change adds.
    SetCurrentSchema {
        schema_id: i32,
    },
    AddSnapshot {
        snapshot: Snapshot,
    },
    SetSnapshotRef {
        ref_name: String,
        #[serde(flatten)]
        target: SnapshotRef,
    },
    RemoveSnapshotRef {
        ref_name: String,
    },
    RemoveSnapshots {
        snapshot_ids: Vec<i64>,
    },
    SetProperties {
        updates: BTreeMap<String, String>,
    },
    RemoveProperties {
        removals: Vec<String>,
    },
}

/// Updates that a catalog applies together, and only if all requirements hold.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub(crate) struct Change {
    pub(crate) requirements: Vec<Requirement>,
    pub(crate) updates: Vec<Update>,
}

impl Change {
    /// A change of this table, and not of another one that has taken its name.
    pub(crate) fn new(table: &TableMetadata) -> Self {
        let uuid = table.table_uuid.clone();
        Self { requirements: vec![Requirement::TableUuid { uuid }], updates: Vec::new() }
    }

    /// Requires that a branch or tag stays where it is in `table`.
    pub(crate) fn require_ref(&mut self, table: &TableMetadata, name: &str) {
        let snapshot_id = table.refs.get(name).map(|it| it.snapshot_id);
        let requirement = Requirement::Ref { name: name.into(), snapshot_id };
        if !self.requirements.contains(&requirement) {
            self.requirements.push(requirement);
        }
    }

    /// Makes `schema` the current one, and gives IDs to its new fields.
    pub(crate) fn of_schema(table: &TableMetadata, mut schema: Schema) -> Self {
        let last_column_id = schema.assign_ids(table.last_column_id);
        schema.id = table.schemas.iter().map(|it| it.id.saturating_add(1)).max().unwrap_or(0);
        let mut change = Self::new(table);
        change.requirements.extend([
            Requirement::CurrentSchemaId { current_schema_id: table.current_schema_id },
            Requirement::LastColumnId { last_assigned_field_id: table.last_column_id },
        ]);
        change.updates = vec![
            Update::AddSchema { schema, last_column_id },
            Update::SetCurrentSchema { schema_id: -1 },
        ];
        change
    }

    /// What a catalog does with the change. `None` is a conflict.
    pub(crate) fn apply(&self, table: &TableMetadata, now_ms: i64) -> Option<TableMetadata> {
        let holds = |requirement: &Requirement| match requirement {
            Requirement::TableUuid { uuid } => *uuid == table.table_uuid,
            Requirement::Ref { name, snapshot_id } => {
                table.refs.get(name).map(|it| it.snapshot_id) == *snapshot_id
            }
            Requirement::LastColumnId { last_assigned_field_id: id } => *id == table.last_column_id,
            Requirement::CurrentSchemaId { current_schema_id: id } => {
                *id == table.current_schema_id
            }
        };
        let mut next = self.requirements.iter().all(holds).then(|| table.clone())?;
        next.last_updated_ms = now_ms.max(table.last_updated_ms);
        self.updates.iter().try_for_each(|update| update.clone().apply(&mut next))?;
        Some(next)
    }
}

impl Update {
    fn apply(self, table: &mut TableMetadata) -> Option<()> {
        match self {
            Self::AddSchema { mut schema, last_column_id } => {
                schema.id = table.schemas.iter().map(|it| it.id).max()?.checked_add(1)?;
                table.last_column_id = table.last_column_id.max(last_column_id);
                table.schemas.push(schema);
            }
            Self::SetCurrentSchema { schema_id } => {
                let is_selected = |schema: &&Schema| [-1, schema.id].contains(&schema_id);
                table.current_schema_id = table.schemas.iter().rfind(is_selected)?.id;
            }
            Self::AddSnapshot { snapshot } => {
                if snapshot.sequence_number <= table.last_sequence_number {
                    return None;
                }
                if let Some(next) = table.next_row_id() {
                    let first = snapshot.first_row_id.filter(|first| *first >= next)?;
                    let next = first.checked_add(snapshot.added_rows?)?;
                    table.other.insert(NEXT_ROW_ID.into(), next.into());
                }
                table.last_sequence_number = snapshot.sequence_number;
                table.last_updated_ms = table.last_updated_ms.max(snapshot.timestamp_ms);
                table.snapshots.push(snapshot);
            }
            Self::SetSnapshotRef { ref_name, target } => {
                let (id, time) =
                    (target.snapshot_id, table.snapshot(target.snapshot_id)?.timestamp_ms);
                if ref_name == MAIN {
                    table.other.insert("current-snapshot-id".into(), id.into());
                    table
                        .list("snapshot-log")?
                        .push(json!({"snapshot-id": id, "timestamp-ms": time}));
                }
                table.refs.insert(ref_name, target);
            }
            Self::RemoveSnapshotRef { ref_name } => drop(table.refs.remove(&ref_name)),
            Self::RemoveSnapshots { mut snapshot_ids } => {
                snapshot_ids.sort_unstable();
                let is_removed = |id: i64| snapshot_ids.binary_search(&id).is_ok();
                if table.refs.values().any(|it| is_removed(it.snapshot_id)) {
                    return None;
                }
                table.snapshots.retain(|snapshot| !is_removed(snapshot.snapshot_id));
                let is_stale = |entry: &Json| entry["snapshot-id"].as_i64().is_some_and(is_removed);
                // With a gap in the log, time travel would return the wrong snapshot.
                let log = table.list("snapshot-log")?;
                log.drain(..log.iter().rposition(is_stale).map_or(0, |last| last + 1));
                for key in ["statistics", "partition-statistics"] {
                    table.list(key)?.retain(|entry| !is_stale(entry));
                }
            }
            Self::SetProperties { updates } => table.properties.extend(updates),
            Self::RemoveProperties { removals } => {
                table.properties.retain(|key, _| !removals.contains(key));
            }
        }
        Some(())
    }
}

impl TableMetadata {
    /// One of the optional lists that only a catalog changes, such as `metadata-log`.
    pub(crate) fn list(&mut self, key: &str) -> Option<&mut Vec<Json>> {
        self.other.entry(key).or_insert_with(|| json!([])).as_array_mut()
    }

    /// How many earlier metadata files the log keeps.
    pub(crate) fn previous_versions(&self) -> Result<usize> {
        let count = self.property("write.metadata.previous-versions-max")?;
        Ok(count.unwrap_or(DEFAULT_PREVIOUS_VERSIONS).max(1))
    }

    /// Adds the `file` of the version `base` to the log, and returns the files that leave it.
    pub(crate) fn log_version(&mut self, file: &str, base: &Self) -> Result<Vec<String>> {
        let kept = self.previous_versions()?;
        let Some(log) = self.list("metadata-log") else { return Ok(Vec::new()) };
        log.push(json!({"metadata-file": file, "timestamp-ms": base.last_updated_ms}));
        let removed = log.drain(..log.len().saturating_sub(kept));
        Ok(removed.filter_map(|entry| entry["metadata-file"].as_str().map(String::from)).collect())
    }

    pub(crate) fn logs_version(&self, file: &str) -> bool {
        let log = self.other.get("metadata-log").and_then(Json::as_array);
        log.into_iter().flatten().any(|entry| entry["metadata-file"] == file)
    }
}
