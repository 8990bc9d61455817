//! Passes the catalog, the snapshots' tables and the binlog's DDL to the pinned columns.

use std::collections::BTreeMap;

use ottla_connect_api::{Layout, PinnedColumn, Result, SourceOffset};
use ottla_connect_database::mysql::Client;

use super::{
    catalog,
    gaps::original_table,
    settings::Settings,
    stream::{Action, Ddl, Effect},
    table::Table,
};
use crate::pins::{self, Observed, PinSource, PinnedTables};

pub(super) async fn open(
    client: &mut Client,
    settings: &Settings,
    source: PinSource,
    offset: Option<&SourceOffset>,
) -> Result<PinnedTables> {
    let mut pinned = PinnedTables::open(source, settings.hides_columns, offset).await?;
    if !settings.hides_columns {
        return Ok(pinned);
    }
    let (all, mut tables) = (columns(client).await?, BTreeMap::new());
    for captured in catalog::captured(client, settings).await? {
        // Only its name reveals the copy of an online schema change that is in progress.
        if original_table(&captured.name.table).is_none() {
            let id = captured.name.id();
            let observed = observe(settings, &id, all.get(&id).into_iter().flatten());
            tables.insert(id, observed);
        }
    }
    pinned.handle_catalog(&tables, settings, &|column| settings.exposure(column), offset)?;
    let ids = Vec::from_iter(column_ids(&all).chain(pinned.column_ids()));
    pins::reject_idle(&idle_patterns(client, settings, &ids).await?)?;
    pinned.store().await?;
    Ok(pinned)
}

pub(super) fn observe<'a>(
    settings: &Settings,
    id: &str,
    names: impl Iterator<Item = &'a String>,
) -> Observed {
    let column =
        |name: &String| PinnedColumn::new(name, 0, settings.exposure(&format!("{id}.{name}")));
    Layout { oid: 0, columns: names.map(column).collect() }.into()
}

/// The patterns that hide none of the `columns`.
pub(super) async fn idle_patterns<'a>(
    client: &mut Client,
    settings: &'a Settings,
    columns: &[String],
) -> Result<Vec<&'a str>> {
    let reviewed = &settings.reviewed_columns;
    let mut idle = pins::idle_patterns(&settings.columns.exclude, columns, reviewed);
    let mut unmasked = columns.to_vec();
    for (patterns, _) in &settings.masks.0 {
        idle.extend(pins::idle_patterns(patterns, &unmasked, reviewed));
        // Only the first mask of a column applies.
        unmasked.retain(|column| patterns.position(column).is_none());
    }
    if idle.is_empty() {
        return Ok(idle);
    }
    for captured in catalog::captured(client, settings).await? {
        let prefix = format!("{}.", captured.name.id()).to_lowercase();
        let is_own = |it: &&str| it.replace(r"\.", ".").to_lowercase().starts_with(&prefix);
        // A user who cannot read the table's definition may lack the privilege to see the column.
        if idle.iter().any(is_own)
            && catalog::create_statement(client, &captured.name).await?.is_none()
        {
            idle.retain(|pattern| !is_own(pattern));
        }
    }
    Ok(idle)
}

/// Precedes a snapshot's rows. The catalog lacks the columns on which the user has no privilege.
pub(super) async fn accept_visible(
    pinned: &mut PinnedTables,
    client: &mut Client,
    table: &Table,
) -> Result<()> {
    let observed = table.observed();
    let is_restricted = pinned.has_part(&table.id, &observed.layout)
        && catalog::create_statement(client, &table.name).await?.is_none();
    if is_restricted { Ok(()) } else { pinned.accept(&table.id, &observed) }
}

pub(super) fn handle_ddl(pinned: &mut PinnedTables, ddl: &Ddl) {
    let changes = match ddl {
        Ddl::Tables(changes) => changes,
        Ddl::Database { name, is_drop } => {
            let prefix = format!("{name}.");
            return pinned.handle_end(|id| *is_drop && id.starts_with(&prefix), "was dropped");
        }
    };
    for (name, action) in changes {
        let id = name.id();
        let statement = match action {
            Action::Column { old: None, new: Some(new) } => {
                pinned.handle_add(&id, new);
                continue;
            }
            Action::Column { old: Some(old), new: Some(new) } => {
                format!("has had its column {old} renamed to {new}")
            }
            Action::Column { old: Some(old), new: None } => format!("has lost its column {old}"),
            Action::RenameFrom(from) if from != name => {
                let from = from.id();
                pinned.handle_end(|other| other == from, &format!("was renamed to {id}"));
                format!("is the former {from}")
            }
            Action::Drop => "was dropped".to_owned(),
            // A partition is exchanged with another table, or converted to or from one.
            Action::Alter(Effect::Rows) => {
                match changes.iter().find(|(other, it)| other != name && it == action) {
                    Some((other, _)) => format!("has exchanged rows with {}", other.id()),
                    None => continue,
                }
            }
            _ => continue,
        };
        pinned.handle_end(|other| other == id, &statement);
    }
}

/// The columns of all visible tables, by `database.table`.
pub(super) async fn columns(client: &mut Client) -> Result<BTreeMap<String, Vec<String>>> {
    let sql = "SELECT TABLE_SCHEMA, TABLE_NAME, COLUMN_NAME FROM information_schema.COLUMNS
               WHERE TABLE_SCHEMA NOT IN ('information_schema', 'performance_schema', 'sys')
               ORDER BY ORDINAL_POSITION";
    client.start_query(sql).await.map_err(|it| it.context("cannot list columns"))?;
    let mut tables = BTreeMap::<_, Vec<_>>::new();
    while let Some(row) = client.next_row().await? {
        let id = format!("{}.{}", row.string(0), row.string(1));
        tables.entry(id).or_default().push(row.string(2));
    }
    Ok(tables)
}

/// Each column as `database.table.column`.
pub(super) fn column_ids(tables: &BTreeMap<String, Vec<String>>) -> impl Iterator<Item = String> {
    tables.iter().flat_map(|(id, names)| names.iter().map(move |name| format!("{id}.{name}")))
}
