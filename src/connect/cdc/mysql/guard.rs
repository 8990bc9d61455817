//! Passes the catalog, the snapshots' tables and the binlog's DDL to the guard of hidden columns.

use std::{collections::BTreeMap, sync::Arc};

use super::{
    catalog,
    gaps::original_table,
    settings::{Origin, Settings},
    stream::{Action, Ddl, Effect, Name, has_word},
    table::Table,
    task::State,
};
use crate::{
    api::{Report, Result, SourceOffset},
    cdc::hidden::{self, Guard, Layout},
    mysql::Client,
};

pub(super) async fn open(
    client: &mut Client,
    settings: &Arc<Settings>,
    offset: Option<&SourceOffset>,
    report: &Report,
) -> Result<Guard> {
    let own = settings.clone();
    let mut guard =
        Guard::open(settings, Box::new(move |column: &str| own.exposure(column)), offset)?;
    if !guard.is_blank() {
        return Ok(guard);
    }
    let has_backlog = offset.is_some() || settings.origin == Origin::Earliest;
    let mut columns = Vec::new();
    for (id, layout) in layouts(client, settings).await? {
        columns.extend(layout.column_ids(&id));
        // Only its name reveals the copy of an online schema change that is in progress.
        if id.rsplit('.').next().and_then(original_table).is_none() {
            guard.trust(id, layout, has_backlog);
        }
    }
    let mut patterns = Vec::from_iter(settings.masks.0.iter().map(|(patterns, _)| patterns));
    patterns.push(&settings.columns.exclude);
    let mut missing = Vec::new();
    for column in guard.report_unmatched(&patterns, &columns, &[], report) {
        let mut parts = column.split('.').map(str::to_owned);
        let [database, table] = [(); 2].map(|()| parts.next().unwrap_or_default());
        // A connector that has run with this config must also run after an upgrade. A user who
        // cannot read the table's definition may merely lack the privilege to see the column.
        if offset.is_none()
            && catalog::create_statement(client, &Name { database, table }).await?.is_some()
        {
            missing.push(column);
        }
    }
    hidden::reject_missing(missing).map(|()| guard)
}

/// Precedes the rows of a snapshot that replaces a part of the binlog.
pub(super) async fn handle_skip(state: &mut State) -> Result<()> {
    if state.settings.reviewed_columns.is_none() {
        return Ok(());
    }
    let tables = layouts(state.lookup.client().await?, &state.settings).await?;
    state.guard.handle_skip(&tables)
}

/// Precedes a snapshot's rows. The catalog lacks the columns on which the user has no privilege.
pub(super) fn accept_visible(guard: &mut Guard, table: &Table) -> Result<()> {
    let layout = table.layout();
    if guard.has_accepted(&table.id, &layout) { Ok(()) } else { guard.accept(&table.id, &layout) }
}

pub(super) fn handle_ddl(guard: &mut Guard, settings: &Settings, ddl: &Ddl, sql: &str) {
    let emits = |name: &Name| settings.emits(&name.database, &name.table);
    let changes = match ddl {
        Ddl::Tables(changes) => changes,
        Ddl::Database { name, is_drop } => {
            let prefix = format!("{name}.");
            return guard.handle_drop(|id| *is_drop && id.starts_with(&prefix));
        }
    };
    for (name, action) in changes {
        let id = name.id();
        match action {
            Action::Create if emits(name) => {
                // The server logs CREATE TABLE IF NOT EXISTS even if it had no effect.
                let may_exist = has_word(sql, &["EXISTS"]);
                guard.handle_drop(|other| other == id && !may_exist);
                guard.handle_create(&id);
            }
            Action::Alter(effect) => {
                let own = changes.iter().filter(|(table, _)| table == name);
                let columns = Vec::from_iter(own.filter_map(|(_, action)| match action {
                    Action::Column { old, new } => Some((old.as_deref(), new.as_deref())),
                    _ => None,
                }));
                guard.handle_alter(&id, emits(name), &columns, has_word(sql, &["FIRST", "AFTER"]));
                // A partition is exchanged with another table, or converted to or from one.
                let others = changes.iter().filter(|(other, it)| other != name && it == action);
                for (other, _) in others.filter(|_| *effect == Effect::Rows) {
                    guard.handle_move(&other.id(), emits(other), &id);
                }
            }
            Action::Column { old: Some(old), new: Some(new) } => {
                // The same statement may have renamed the table in an earlier clause.
                let targets = changes.iter().filter(|(_, it)| matches!(it, Action::RenameFrom(_)));
                targets.for_each(|(to, _)| guard.handle_rename(&to.id(), false, old, new));
            }
            Action::RenameFrom(from) if from != name => {
                let from_id = from.id();
                guard.handle_move(&from_id, emits(from), &id);
                guard.handle_drop(|other| other == from_id);
            }
            Action::Drop => guard.handle_drop(|other| other == id),
            _ => {}
        }
    }
}

/// The columns of the captured tables, by `database.table`.
pub(super) async fn layouts(
    client: &mut Client,
    settings: &Settings,
) -> Result<BTreeMap<String, Layout>> {
    let mut tables = BTreeMap::from_iter(
        (catalog::captured(client, settings).await?.iter())
            .map(|it| (it.name.id(), Layout::default())),
    );
    let sql = "SELECT TABLE_SCHEMA, TABLE_NAME, COLUMN_NAME FROM information_schema.COLUMNS
               ORDER BY ORDINAL_POSITION";
    client.start_query(sql).await.map_err(|it| it.context("cannot list columns"))?;
    while let Some(row) = client.next_row().await? {
        if let Some(layout) = tables.get_mut(&format!("{}.{}", row.string(0), row.string(1))) {
            layout.columns.push((row.string(2), 0));
        }
    }
    Ok(tables)
}
