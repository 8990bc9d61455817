//! Emits the changes whose plain records would leave a copy wrong: those under a deferrable key
//! that another row has too, and updates whose unchanged TOAST values no placeholder can stand for.

use ottla_connect_api::{Error, Result};

use super::Stream;
use crate::postgres::{
    catalog,
    deferred::Remains,
    envelope::Emitter,
    lookup::{self, Found},
    pgoutput::{Cell, OldRow, RowChange, malformed},
    position::Lsn,
    table::{Row, Table},
};

/// An update's old row, if the WAL has it, and its new row.
fn rows<'a>(old: Option<&'a OldRow<'a>>, new: &'a [Cell<'a>]) -> (Option<Row<'a>>, Row<'a>) {
    let old = old.map(|old| Row { is_key_only: !old.is_full, ..Row::full(&old.cells) });
    (old, Row { previous: old.map_or(&[], |old| old.cells), ..Row::full(new) })
}

impl Stream {
    /// An exact copy stays wrong after the table has got a better replica identity.
    pub(super) fn note_lost_key(&self, oid: u32, change: &RowChange<'_>, emitter: &mut Emitter) {
        if self.settings.is_exact_copy
            && !matches!(change, RowChange::Insert(_))
            && let Some(table) =
                self.table(oid).filter(|it| it.is_emitted && !it.is_key_in_identity)
        {
            let reason = "a row changed while the replica identity lacked a column of the key";
            emitter.arrivals.add_gap(table, reason);
        }
    }

    pub(super) fn table(&self, oid: u32) -> Option<&Table> {
        self.tables.get(&oid)?.as_ref().map(|(_, table)| table)
    }

    pub(super) fn follow_key(&mut self, oid: u32, change: &RowChange<'_>) -> Remains {
        if self.deferred.follows(oid)
            && let Some(Some((_, table))) = self.tables.get(&oid)
        {
            return self.deferred.note(oid, table, change);
        }
        Remains::Nothing
    }

    pub(super) fn needs_completion(
        &self,
        oid: u32,
        change: &RowChange<'_>,
        remains: Remains,
    ) -> bool {
        match change {
            _ if remains != Remains::Nothing => true,
            RowChange::Update(old, new) if new.iter().any(|it| matches!(it, Cell::Unchanged)) => {
                let (old, new) = rows(old.as_ref(), new);
                self.table(oid).is_some_and(|table| table.needs_values(old, new))
            }
            _ => false,
        }
    }

    pub(super) async fn emit_corrected(
        &mut self,
        oid: u32,
        lsn: Lsn,
        change: &RowChange<'_>,
        remains: Remains,
        emitter: &mut Emitter,
    ) -> Result<()> {
        let (old, new) = match change {
            RowChange::Update(old, new) if remains == Remains::Nothing => {
                return self.emit_completed(oid, lsn, old.as_ref(), new, emitter).await;
            }
            RowChange::Update(Some(old), new) => (old, Some(rows(Some(old), new).1)),
            RowChange::Delete(old) => (old, None),
            _ => return Err(malformed()),
        };
        if remains == Remains::LatestRow {
            emitter.count_skipped("key_in_use");
        } else if let Some(other) = self.find(oid, Row::full(&old.cells), emitter).await? {
            self.emit_row(oid, lsn, &RowChange::Update(None, other.cells()), emitter).await?;
        } else {
            return self.emit_row(oid, lsn, change, emitter).await;
        }
        let Some(new) = new else { return Ok(()) };
        let cells = (0..new.cells.len()).map(|index| new.cell(index)).collect();
        self.emit_row(oid, lsn, &RowChange::Insert(cells), emitter).await
    }

    /// Emits an update with its unchanged values from the table. If the row is gone, a later change
    /// deletes or moves it.
    async fn emit_completed(
        &mut self,
        oid: u32,
        lsn: Lsn,
        old: Option<&OldRow<'_>>,
        new: &[Cell<'_>],
        emitter: &mut Emitter,
    ) -> Result<()> {
        let (_, row) = rows(old, new);
        let found = self.find(oid, row, emitter).await?;
        let current = found.as_ref().map(Found::cells).unwrap_or_default();
        let cell = |index: usize| match row.cell(index) {
            Cell::Unchanged => current.get(index).copied().unwrap_or(Cell::Unchanged),
            known => known,
        };
        let old = old.map(|old| OldRow { cells: old.cells.clone(), is_full: old.is_full });
        let change = RowChange::Update(old, (0..new.len()).map(cell).collect());
        self.emit_row(oid, lsn, &change, emitter).await
    }

    /// Reads the row with the key of `row`. If the table cannot be read, that is a gap.
    async fn find(
        &mut self,
        oid: u32,
        row: Row<'_>,
        emitter: &mut Emitter,
    ) -> Result<Option<Found>> {
        self.await_visible().await?;
        self.side().await?;
        let (mut side, table) = self.side.take().zip(self.table(oid)).ok_or_else(malformed)?;
        match lookup::find(&mut side, oid, table, row).await {
            Ok(found) => {
                if found.is_some() && table.is_emitted && self.settings.hides_columns {
                    // The query has used the change's names, which may have hidden values by now.
                    let (_, present) =
                        catalog::present(&mut side, &self.settings, oid, &table.id).await?;
                    let checked = emitter.pins.check(&table.id, &present.observed);
                    checked.or_else(|error| emitter.repairs.handle_failure(&table.id, error))?;
                }
                self.side = Some(side);
                Ok(found)
            }
            Err(error @ Error::Retriable(_)) => Err(error),
            Err(error) => {
                tracing::warn!(table = &*table.id, %error, "cannot read a row that a change needs");
                let reason = "a change needed values from the table, which could not be read (the \
                              log has the error)";
                emitter.arrivals.add_gap(table, reason);
                Ok(None)
            }
        }
    }
}
