//! The signal table, and the captured tables that a signal in it refers to.

use std::sync::Arc;

use ottla_connect_api::{Error, Result};

use crate::{
    envelope::Op,
    postgres::{
        catalog::{self, Captured},
        connection::Connection,
        pgoutput::{Cell, RowChange},
        settings::Settings,
        snapshot::{Selection, Snapshot},
        table::Table,
    },
    signal::{COLUMNS, Execute, Job, Received, TablePattern},
};

/// `change` is `None` for a `TRUNCATE`.
pub(super) fn received(table: &Table, change: Option<&RowChange<'_>>) -> Received {
    let read = |cells: &[Cell<'_>]| {
        let columns = &table.description.columns;
        COLUMNS.map(|name| {
            let index = columns.iter().position(|column| column.attribute.name == name);
            match index.and_then(|index| cells.get(index)) {
                Some(Cell::Text(text)) => (*text).to_owned(),
                _ => String::new(),
            }
        })
    };
    match change {
        Some(RowChange::Insert(cells)) => Received::new(Op::Create, read(cells)),
        Some(RowChange::Update(_, cells)) => Received::new(Op::Update, read(cells)),
        Some(RowChange::Delete(old)) => Received::new(Op::Delete, read(&old.cells)),
        None => Received::Deleted { id: None },
    }
}

/// Fails if the config names a signal table that cannot deliver signals.
pub(crate) async fn check(connection: &mut Connection, settings: &Settings) -> Result<()> {
    let Some(name) = &settings.signal_table else { return Ok(()) };
    if !settings.streams() {
        return Err(Error::fatal("snapshot.mode=initial_only reads no signals; remove one key"));
    }
    let tables = catalog::captured(connection, settings).await?;
    let problem = match tables.iter().find(|it| settings.is_signal_table(&it.schema, &it.name)) {
        Some(table) if table.is_partitioned => "is partitioned",
        Some(table) => {
            let columns = catalog::describe(connection, settings, table).await?.columns;
            if COLUMNS.iter().all(|name| columns.iter().any(|it| it.attribute.name == *name)) {
                return Ok(());
            }
            "lacks one of the columns id, type and data"
        }
        None => "does not exist",
    };
    Err(Error::fatal(format!(
        "the signal table {name} {problem}; signal.data.collection must be the schema.table of a \
         table like: CREATE TABLE {name} (id text PRIMARY KEY, type text NOT NULL, data text)"
    )))
}

/// The tables of a requested snapshot. An error that is not retriable rejects the signal.
pub(super) async fn resolve(
    connection: &mut Connection,
    settings: &Settings,
    signal: &str,
    request: &Execute,
) -> Result<Vec<Job>> {
    let jobs = select(catalog::captured(connection, settings).await?, settings, signal, request)?;
    if let Some((table, _)) = jobs.iter().find(|(table, _)| !table.is_published) {
        return Err(Error::fatal(format!(
            "the changes of {} would not follow its snapshot; add it to the publication '{}'",
            table.id(),
            settings.publication
        )));
    }
    Ok(jobs.into_iter().map(|(_, job)| job).collect())
}

/// Starts a blocking snapshot. `connection` is in replication mode.
pub(super) async fn begin_snapshot(
    mut connection: Connection,
    settings: Arc<Settings>,
    jobs: Vec<Job>,
) -> Result<Snapshot> {
    let (tables, mut selection) =
        (catalog::captured(&mut connection, &settings).await?, Selection::new());
    for job in &jobs {
        let gone = || Error::fatal(format!("{} is no longer captured", job.id()));
        selection.insert(
            tables.iter().find(|it| job.is_for(&it.schema, &it.name)).ok_or_else(gone)?.oid,
            Vec::new(),
        );
    }
    let mut snapshot = Snapshot::of_tables(connection, settings, selection).await?;
    snapshot.jobs = jobs;
    Ok(snapshot)
}

fn select(
    mut all: Vec<Captured>,
    settings: &Settings,
    signal: &str,
    request: &Execute,
) -> Result<Vec<(Captured, Job)>> {
    all.retain(|table| settings.emits(&table.schema, &table.name));
    // The name of a partitioned table stands for those of its partitions that have topics.
    let matches = |pattern: &TablePattern, table: &Captured| {
        let ancestor = |oid: &u32| all.iter().find(|other| other.oid == *oid);
        let mut names = table.ancestors.iter().filter_map(ancestor).chain([table]);
        names.any(|table| pattern.matches(&table.id()))
    };
    let tables = catalog::without_duplicates(all.clone());
    request.jobs(signal, tables, |table| (&table.schema, &table.name), matches)
}
