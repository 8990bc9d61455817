//! Applies the Snapshot Retention Policy of Iceberg's specification to a table that requests it.
//!
//! A change cannot require that no branch or tag was added, and a REST catalog drops one whose
//! snapshot is removed. An expiry therefore reads the versions that it raced with, and restores them.

use std::collections::BTreeSet;

use ottla_connect_api::{Error, Result};
use parking_lot::Mutex;

use crate::{
    commit::TableWriter,
    spec::{Change, MAIN, RefKind, Snapshot, SnapshotRef, TableMetadata, Update},
};

/// Every table that the sink creates has this property.
const MAX_SNAPSHOTS: &str = "ottla.history.max-snapshots";
const MAX_AGE: &str = "history.expire.max-snapshot-age-ms";
const MIN_SNAPSHOTS: &str = "history.expire.min-snapshots-to-keep";
const DEFAULT_MAX_AGE_MS: i64 = 5 * 24 * 3_600_000;
/// Every commit loads all snapshots, and five days of frequent commits exceed the limit on metadata.
const TOO_MANY_SNAPSHOTS: usize = 10_000;
/// The most that one commit removes, because a catalog may process them one by one.
const MAX_EXPIRED: usize = 1_000;

/// Whether the table limits its snapshots. Another writer's table may rely on its whole history.
pub(super) fn is_requested(table: &TableMetadata) -> bool {
    [MAX_SNAPSHOTS, MAX_AGE, MIN_SNAPSHOTS].iter().any(|key| table.properties.contains_key(*key))
}

/// Expires tags and branches, and then snapshots if at least `min_count` are due.
pub(super) async fn run(writer: &TableWriter, min_count: usize) -> Result<()> {
    let remove_refs = |table: &TableMetadata| expire_refs(table, writer.branch(), writer.now_ms());
    if remove_refs(&writer.metadata())?.is_some() {
        writer.change(remove_refs).await?;
    }
    let due = |table: &TableMetadata| {
        let snapshot_ids = expired(table, writer.branch(), writer.now_ms())?;
        Ok::<_, Error>(Some(snapshot_ids).filter(|it| it.len() >= min_count))
    };
    if due(&writer.metadata())?.is_none() {
        return check_count(&writer.metadata());
    }
    // The first attempt's metadata, and the snapshots of all attempts.
    let sent = Mutex::new((None, BTreeSet::<i64>::new()));
    let plan = |table: &TableMetadata| {
        let Some(snapshot_ids) = due(table)? else { return Ok(None) };
        let (base, removed) = &mut *sent.lock();
        base.get_or_insert_with(|| table.clone());
        removed.extend(&snapshot_ids);
        let mut change = Change::new(table);
        // A rollback could otherwise move a branch to a snapshot that this change removes.
        table.refs.keys().for_each(|name| change.require_ref(table, name));
        change.updates.push(Update::RemoveSnapshots { snapshot_ids });
        Ok(Some(change))
    };
    let changed = writer.change(plan).await;
    let (Some(base), removed) = sent.into_inner() else { return changed };
    let restored = restore_refs(writer, &base, &removed).await;
    changed.and(restored).map_err(|it| {
        it.context("cannot finish an expiry, so check any tag or branch that was just created")
    })
}

fn check_count(table: &TableMetadata) -> Result<()> {
    if table.snapshots.len() <= TOO_MANY_SNAPSHOTS {
        return Ok(());
    }
    Err(Error::fatal(format!(
        "it retains more than {TOO_MANY_SNAPSHOTS} snapshots, which slows commits and eventually \
         stops them; set or lower history.expire.max-snapshot-age-ms, or commit less often"
    )))
}

/// Restores the branches and tags that were created after `base`, and dropped with `removed`.
async fn restore_refs(
    writer: &TableWriter,
    base: &TableMetadata,
    removed: &BTreeSet<i64>,
) -> Result<()> {
    let table = writer.table();
    let mut later = table.metadata.clone();
    for path in table.metadata.versions_since(base) {
        let earlier = table.earlier_metadata(path).await?;
        for (name, target) in &earlier.refs {
            let id = target.snapshot_id;
            if removed.contains(&id)
                && later.snapshot(id).is_none()
                && let Some(old) = earlier.snapshot(id)
            {
                let restored = writer.change(|table| Ok(restore(writer, table, name, target, old)));
                restored.await.map_err(|it| it.context(format!("cannot restore '{name}'")))?;
                tracing::info!(table = %table.name(), name, "restored a new tag or branch");
            }
        }
        if removed.iter().all(|id| earlier.snapshot(*id).is_some()) {
            break;
        }
        later = earlier.into();
    }
    Ok(())
}

/// A catalog accepts only new sequence numbers, so the files of `old` get a new snapshot.
fn restore(
    writer: &TableWriter,
    table: &TableMetadata,
    name: &str,
    target: &SnapshotRef,
    old: &Snapshot,
) -> Option<Change> {
    let mut snapshot = Snapshot {
        snapshot_id: writer.new_snapshot_id(),
        parent_snapshot_id: Some(old.snapshot_id),
        sequence_number: table.last_sequence_number.saturating_add(1),
        timestamp_ms: writer.now_ms().max(table.last_updated_ms),
        ..old.clone()
    };
    if let Some(first) = table.next_row_id() {
        snapshot.assign_row_ids(first, &mut []);
    }
    snapshot.summary.retain(|key, _| key.starts_with("total-"));
    snapshot.summary.insert("operation".into(), "append".into());
    let target = SnapshotRef { snapshot_id: snapshot.snapshot_id, ..target.clone() };
    let mut change = Change::new(table);
    change.require_ref(table, name);
    change.updates = vec![
        Update::AddSnapshot { snapshot },
        Update::SetSnapshotRef { ref_name: name.into(), target },
    ];
    (!table.refs.contains_key(name)).then_some(change)
}

/// Removes the tags and branches whose snapshot is older than their `max-ref-age-ms`. The writer's own
/// branch stays, because the ledger describes its rows.
fn expire_refs(table: &TableMetadata, own_branch: &str, now_ms: i64) -> Result<Option<Change>> {
    let default_age: Option<i64> = table.property("history.expire.max-ref-age-ms")?;
    let mut change = Change::new(table);
    for (name, target) in table.refs.iter().filter(|it| it.0 != MAIN && it.0 != own_branch) {
        let age = target.other.get("max-ref-age-ms").and_then(|it| it.as_i64()).or(default_age);
        let head = table.head(name).zip(age);
        if head.is_some_and(|(head, age)| head.timestamp_ms < now_ms.saturating_sub(age)) {
            change.require_ref(table, name);
            change.updates.push(Update::RemoveSnapshotRef { ref_name: name.clone() });
        }
    }
    let may_expire = default_age.is_some() || is_requested(table);
    Ok((may_expire && !change.updates.is_empty()).then_some(change))
}

/// The oldest snapshots that nothing retains.
fn expired(table: &TableMetadata, own_branch: &str, now_ms: i64) -> Result<Vec<i64>> {
    if !is_requested(table) {
        return Ok(Vec::new());
    }
    let max_age: Option<i64> = table.property(MAX_AGE)?;
    let min_count: Option<usize> = table.property(MIN_SNAPSHOTS)?;
    let max_count = table.property(MAX_SNAPSHOTS)?.unwrap_or(usize::MAX);
    let oldest = |age: Option<i64>| now_ms.saturating_sub(age.unwrap_or(DEFAULT_MAX_AGE_MS));
    let (mut retained, mut in_branches) = (BTreeSet::new(), BTreeSet::new());
    for (name, target) in &table.refs {
        retained.insert(target.snapshot_id);
        if target.kind == RefKind::Tag {
            continue;
        }
        let age = target.max_snapshot_age_ms.or(max_age);
        // An age that the user has chosen overrides the limit on the count.
        let limit = if name == own_branch && age.is_none() { max_count } else { usize::MAX };
        let min_count = target.min_snapshots_to_keep.or(min_count).unwrap_or(1);
        let kept = table.ancestors(name).enumerate().take_while(|(index, snapshot)| {
            *index < min_count || *index < limit && snapshot.timestamp_ms >= oldest(age)
        });
        retained.extend(kept.map(|(_, snapshot)| snapshot.snapshot_id));
        in_branches.extend(table.ancestors(name).map(|snapshot| snapshot.snapshot_id));
    }
    // A snapshot outside all branches may be staged for an audit, so only its age counts.
    let mut expired = Vec::from_iter(table.snapshots.iter().filter(|it| {
        let is_due = in_branches.contains(&it.snapshot_id) || it.timestamp_ms < oldest(max_age);
        is_due && !retained.contains(&it.snapshot_id)
    }));
    expired.sort_by_key(|snapshot| snapshot.sequence_number);
    Ok(expired.iter().take(MAX_EXPIRED).map(|snapshot| snapshot.snapshot_id).collect())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::spec::{PartitionSpec, Schema};

    #[test]
    fn a_long_history_is_limited_on_request_and_reported_otherwise() {
        let (schema, spec) = (Schema::new(Vec::new()), PartitionSpec::default());
        let mut table = TableMetadata::new("/t", &schema, &spec, &[].into(), 0).unwrap();
        table.snapshots.extend((0..=TOO_MANY_SNAPSHOTS as i64).map(|id| Snapshot {
            snapshot_id: id,
            parent_snapshot_id: Some(id + 1),
            ..Snapshot::default()
        }));
        table.refs.insert(MAIN.into(), SnapshotRef::default());
        assert_eq!(expired(&table, MAIN, 0), Ok(Vec::new()));
        table.properties.insert("ottla.history.max-snapshots".into(), "2000".into());
        assert_eq!(expired(&table, MAIN, 0).unwrap()[0], 2000);
        table.properties.insert("history.expire.max-snapshot-age-ms".into(), "5".into());
        assert_eq!(expired(&table, MAIN, 0), Ok(Vec::new()));
        assert!(check_count(&table).is_err());
    }

    #[test]
    fn tags_branches_and_staged_snapshots_are_retained() {
        let properties = [("ottla.history.max-snapshots".into(), "2".into())].into();
        let (schema, spec) = (Schema::new(Vec::new()), PartitionSpec::default());
        let mut table = TableMetadata::new("/t", &schema, &spec, &properties, 0).unwrap();
        // Snapshot 8 is staged, and 9 is on a branch from 1.
        for (id, parent) in (1..=7).map(|id| (id, id - 1)).chain([(8, 7), (9, 1)]) {
            let snapshot = Snapshot { snapshot_id: id, timestamp_ms: id, ..Snapshot::default() };
            table.snapshots.push(Snapshot { parent_snapshot_id: Some(parent), ..snapshot });
        }
        for (name, snapshot_id, kind) in
            [(MAIN, 7, RefKind::Branch), ("audit", 9, RefKind::Branch), ("v1", 3, RefKind::Tag)]
        {
            table
                .refs
                .insert(name.into(), SnapshotRef { snapshot_id, kind, ..SnapshotRef::default() });
        }
        assert_eq!(expired(&table, MAIN, 10), Ok(vec![2, 4, 5]));
        assert_eq!(expired(&table, MAIN, 10 + DEFAULT_MAX_AGE_MS), Ok(vec![1, 2, 4, 5, 6, 8]));
        table.properties.insert("history.expire.max-snapshot-age-ms".into(), "5".into());
        assert_eq!(expired(&table, MAIN, 10), Ok(vec![1, 2, 4]));
        table.refs.get_mut(MAIN).unwrap().min_snapshots_to_keep = Some(6);
        assert_eq!(expired(&table, MAIN, 10), Ok(vec![1]));

        let remaining = |table: &TableMetadata, own_branch| {
            let change = expire_refs(table, own_branch, 10).unwrap().unwrap_or(Change::new(table));
            Vec::from_iter(change.apply(table, 0).unwrap().refs.into_keys()).join(" ")
        };
        assert_eq!(remaining(&table, MAIN), "audit main v1");
        table.properties.insert("history.expire.max-ref-age-ms".into(), "0".into());
        assert_eq!([remaining(&table, MAIN), remaining(&table, "audit")], ["main", "audit main"]);
        for (age, names) in [(7, "main v1"), (6, "main")] {
            table.refs.get_mut("v1").unwrap().other.insert("max-ref-age-ms".into(), age.into());
            assert_eq!(remaining(&table, MAIN), names);
        }

        // Another writer has created the table.
        table.properties.clear();
        assert_eq!(remaining(&table, MAIN), "audit main v1");
        assert_eq!(expired(&table, MAIN, 10 + DEFAULT_MAX_AGE_MS), Ok(Vec::new()));
        table.properties.insert("history.expire.max-ref-age-ms".into(), "0".into());
        assert_eq!(remaining(&table, MAIN), "main");
        assert_eq!(expired(&table, MAIN, 10 + DEFAULT_MAX_AGE_MS), Ok(Vec::new()));
    }
}
