//! Opens the snapshots that repair an exact copy, and classifies its tables after a gap in the binlog.

use ottla_connect_api::{Error, Result};

use super::{
    catalog,
    server::{Discontinuity, Facts},
    snapshot::Snapshot,
    stream::Effect,
    table::Table,
    task::State,
};
use crate::repair::NO_KEY;

/// Opens the snapshot of a repair that is due, if there is one. The stream is between transactions.
pub(super) async fn begin(state: &mut State) -> Result<Option<Snapshot>> {
    let Some(id) = state.emitter.output.repairs.due().into_iter().next() else { return Ok(None) };
    let (client, catalog) = state.lookup.open().await?;
    let tables = catalog::captured(client, &state.settings).await?;
    let name = tables.into_iter().map(|table| table.name).find(|name| name.id() == id);
    let mut definition = None;
    if let Some(name) = &name {
        definition = catalog.table(client, &name.database, &name.table).await?;
    }
    let missing = || Error::fatal("the table is gone, or the user cannot see it");
    let table = (name.zip(definition).ok_or_else(missing))
        .and_then(|(name, definition)| Table::new(name, definition, &state.emitter));
    let repairs = &mut state.emitter.output.repairs;
    if !repairs.open(&id, table.as_ref().map_or("", |table| &table.topic)) {
        return Ok(None);
    }
    let opened = match table {
        Ok(table) if !table.has_key() => {
            repairs.refuse(&id, NO_KEY);
            return Ok(None);
        }
        Ok(table) => Snapshot::for_repair(state, table.name).await,
        Err(error) => Err(error),
    };
    Ok(opened.inspect_err(|error| state.emitter.output.repairs.fail(error)).ok())
}

/// Repairs or holds each table of an exact copy whose stream skips a part of the binlog.
pub(super) async fn handle_discontinuity(state: &mut State, found: &Discontinuity) -> Result<()> {
    let State { lookup, settings, tracker, gaps, emitter, .. } = state;
    let client = lookup.client().await?;
    // Without the offset's time, any table may be newer.
    let time_s = tracker.stored.origin.map_or(0, |(time_s, _)| time_s);
    let rebuilt = catalog::created_after(client, time_s).await?;
    let (repairs, reason) = (&mut emitter.output.repairs, &found.reason);
    for id in catalog::captured(client, settings).await?.iter().map(|table| table.name.id()) {
        // The skipped part may have dropped a table, and created it again.
        let is_known = gaps.roster.contains(&id) != Some(false);
        let is_rebuilt = gaps.roster.set_dropped(&id, false) || is_known && rebuilt.contains(&id);
        if found.is_same_history && !is_rebuilt {
            gaps.handle_gap(&id, Effect::Rows, reason, repairs);
        } else {
            let reason = format!("{reason}, and the table may be a restored or another one");
            gaps.handle_gap(&id, Effect::Files, &reason, repairs);
        }
        gaps.roster.add(&id);
    }
    Ok(())
}

/// Repairs every table after a change in statement format, whose triggers and functions the user may
/// not see. Returns false if a table can get no repair.
pub(super) async fn handle_statement(state: &mut State, statement: &str) -> Result<bool> {
    let State { lookup, settings, gaps, emitter, .. } = state;
    if !settings.repairs() {
        return Ok(false);
    }
    let (client, repairs) = (lookup.client().await?, &mut emitter.output.repairs);
    // With that format as the server's default, the repairs would never end.
    Facts::check(client).await?;
    let tables = catalog::captured(client, settings).await?;
    let ids = Vec::from_iter(tables.iter().map(|table| table.name.id()));
    if !ids.iter().all(|id| repairs.covers(id)) {
        return Ok(false);
    }
    let reason = format!("the binlog has {statement} without its rows");
    // A table that the catalog lacks keeps its need if it is renamed.
    for id in gaps.roster.filled().iter().chain(&gaps.created).chain(&ids) {
        gaps.handle_gap(id, Effect::Rows, &reason, repairs);
    }
    Ok(true)
}
