//! Checks the table of each streamed row against its pinned columns.

use ottla_connect_api::{PinnedPartition, Result};

use super::Stream;
use crate::postgres::{envelope::Emitter, pins};

impl Stream {
    /// Precedes each row. Withholds the table, or else fails, if its rows could reveal a hidden column.
    pub(super) async fn check_columns(&mut self, oid: u32, emitter: &mut Emitter) -> Result<()> {
        let described = self.described.take();
        if !self.settings.hides_columns || self.is_withheld(oid, emitter) {
            return Ok(());
        }
        if let Some(Some((relation, table))) = self.tables.get(&oid)
            && !table.description.family.parents.is_empty()
            && !self.has_confirmed_parents(oid)
        {
            let relation = relation.clone();
            if !Box::pin(self.confirm_parents(oid)).await? {
                Box::pin(self.load(relation, emitter)).await?;
                self.described = None;
            }
        }
        let Some(table) = self.unchecked.remove(&oid).then(|| self.table(oid)).flatten() else {
            return Ok(());
        };
        let mut observed = table.description.family.observed.clone();
        // The row's partition is described after its root. The catalog may no longer have it there.
        if let Some((partition, name)) = described.filter(|(other, _)| *other != oid)
            && observed.partitions.keys().all(|it| it.oid != partition)
        {
            observed.partitions.insert(PinnedPartition { name, oid: partition, link: 0 }, false);
        }
        let Err(error) = emitter.pins.accept(&table.id, &observed) else { return Ok(()) };
        emitter.repairs.handle_failure(&table.id, error)?;
        // No later row may pass unchecked, even if the table is no longer withheld.
        self.unchecked.insert(oid);
        Ok(())
    }

    fn has_confirmed_parents(&self, oid: u32) -> bool {
        let confirmed = self.confirmed_parents.get(&oid).zip(self.tracker.xid());
        confirmed.is_some_and(|((seen, own), xid)| *own == xid || seen.sees(xid) == Some(true))
    }

    /// Whether the table's parents still have their names, and so their exclusions. The server does
    /// not describe a table again after its parent's DDL. One query covers a whole backlog.
    async fn confirm_parents(&mut self, oid: u32) -> Result<bool> {
        let Some((table, xid)) = self.table(oid).zip(self.tracker.xid()) else { return Ok(true) };
        let parents = table.description.family.parents.clone();
        let (mut visibility, mut places) = pins::places(self.side().await?, parents.keys()).await?;
        if visibility.sees(xid) != Some(true) {
            self.await_visible().await?;
            (visibility, places) = pins::places(self.side().await?, parents.keys()).await?;
        }
        self.confirmed_parents.insert(oid, (visibility, xid));
        Ok(places == parents)
    }
}
