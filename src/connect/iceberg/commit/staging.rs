//! The changes of a table's metadata that stage a repair's rows and schema, and publish them.

use std::{collections::BTreeSet, sync::Arc};

use ottla_connect_api::Result;

use super::{Edit, Repair};
use crate::{
    catalog::Table,
    spec::{Change, Entry, Schema, SnapshotRef, TableMetadata, Update},
};

/// Enough for upkeep to choose its task.
const STAGING_SNAPSHOTS: usize = 32;

pub(super) fn branch_name(scope: &str) -> String {
    format!("ottla-repair-{scope}")
}

/// The settings of a new staging branch. It never expires, and nothing reads its history.
pub(super) fn new_branch() -> SnapshotRef {
    SnapshotRef {
        min_snapshots_to_keep: Some(STAGING_SNAPSHOTS),
        max_snapshot_age_ms: Some(1),
        other: [("max-ref-age-ms".to_owned(), i64::MAX.into())].into_iter().collect(),
        ..SnapshotRef::default()
    }
}

/// The table as the connector writes it. During a repair, its current schema is that of the staged
/// rows, which readers do not see yet.
pub(super) fn view(mut table: Table, repair: Option<&Repair>) -> Table {
    let staged = repair.and_then(|repair| repair.staging.as_ref()?.schema_id);
    if let Some(id) = staged.filter(|id| table.metadata.schemas.iter().any(|it| it.id == *id)) {
        Arc::make_mut(&mut table.metadata).current_schema_id = id;
    }
    table
}

/// Adds a schema without making it current. Returns its ID, which a catalog reuses for an equal one.
pub(super) fn add_schema(table: &TableMetadata, schema: &Schema, change: &mut Change) -> i32 {
    let Change { requirements, mut updates } = Change::of_schema(table, schema.clone());
    updates.truncate(1);
    let Some(Update::AddSchema { schema, .. }) = updates.first() else {
        unreachable!("a change of the schema starts by adding it")
    };
    let is_equal = |other: &&Schema| {
        other.fields == schema.fields
            && BTreeSet::from_iter(&other.identifier_field_ids)
                == BTreeSet::from_iter(&schema.identifier_field_ids)
    };
    if let Some(equal) = table.schemas.iter().find(is_equal) {
        return equal.id;
    }
    let id = schema.id;
    change.requirements.extend(requirements);
    change.updates.extend(updates);
    id
}

/// Replaces all files with those of the staging branch. They get one sequence number, at which each
/// position delete still applies to its data file.
pub(super) async fn publication(table: &Table, branch: &str) -> Result<Edit> {
    let mut edit = Edit::default();
    edit.removes_all = true;
    let Some(head) = table.metadata.head(branch) else { return Ok(edit) };
    for manifest in table.manifests(head).await? {
        let add = |entry: Entry| {
            edit.added.push(entry.file);
            Ok(())
        };
        table.scan(&manifest, add).await?;
    }
    Ok(edit)
}

/// Removes the staging branch, and its snapshots that no tag or other branch has.
pub(super) fn remove_branch(table: &TableMetadata, branch: &str, change: &mut Change) {
    if !table.refs.contains_key(branch) {
        return;
    }
    let others = table.refs.keys().filter(|name| *name != branch);
    let kept = others.flat_map(|name| table.ancestors(name)).map(|it| it.snapshot_id);
    let kept = BTreeSet::from_iter(kept);
    let own = table.ancestors(branch).map(|it| it.snapshot_id).filter(|id| !kept.contains(id));
    let snapshot_ids = Vec::from_iter(own);
    change.updates.push(Update::RemoveSnapshotRef { ref_name: branch.into() });
    if !snapshot_ids.is_empty() {
        change.updates.push(Update::RemoveSnapshots { snapshot_ids });
    }
}
