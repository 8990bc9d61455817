//! Keeps a database transaction open across batches and `put`s, while its source transaction has
//! [actions] to verify and cannot be [held]. Each batch is then a savepoint.
//!
//! Invariant: no offset is committed beyond the first record of the open transaction.

use std::collections::BTreeSet;

use ottla_connect_api::{Error, Origin, Result, SinkOffsets};
use tokio::time::Instant;

use super::{
    actions::{self, Effects},
    held, integrity,
};
use crate::{
    connection::{not_data, within},
    session::{Dialect, Fault, Session},
    sink::{options::Options, table::Catalog, writer::TIMEOUT},
};

#[derive(Default)]
pub(in crate::sink) struct Uncommitted {
    /// They outlast the commit, because a source transaction can continue after a timeout.
    effects: Effects,
    /// The first offset of each partition. Empty if no transaction is open.
    starts: SinkOffsets,
    /// The tables that were written with suspended foreign keys, and are verified at the commit.
    unchecked: BTreeSet<String>,
    last_write: Option<Instant>,
    is_discarded: bool,
}

impl Uncommitted {
    pub(in crate::sink) const fn effects(&self) -> &Effects {
        &self.effects
    }

    pub(in crate::sink) const fn starts(&self) -> &SinkOffsets {
        &self.starts
    }

    pub(in crate::sink) fn is_open(&self) -> bool {
        !self.starts.is_empty()
    }

    pub(in crate::sink) fn has_unchecked_tables(&self) -> bool {
        !self.unchecked.is_empty()
    }

    /// The source transaction whose rows are uncommitted.
    pub(in crate::sink) fn transaction(&self) -> Option<i64> {
        self.effects.transaction.filter(|_| self.is_open())
    }

    /// Whether the source transaction counts as ended, because no record has arrived.
    pub(in crate::sink) fn is_overdue(&self) -> bool {
        self.is_open() && self.last_write.is_some_and(|time| time.elapsed() >= held::TIMEOUT)
    }

    /// Whether the rows are rolled back, and their records must be read again.
    pub(in crate::sink) const fn is_discarded(&self) -> bool {
        self.is_discarded
    }

    /// Starts a batch.
    pub(in crate::sink) fn begin_sql(&self) -> &'static str {
        if self.is_open() { "SAVEPOINT batch" } else { "BEGIN" }
    }

    /// Undoes a batch.
    pub(in crate::sink) fn rollback_sql(&self) -> &'static str {
        if self.is_open() { "ROLLBACK TO SAVEPOINT batch" } else { "ROLLBACK" }
    }

    /// Ends a batch with the transaction open. A failure rejects only that batch.
    pub(in crate::sink) async fn keep(
        &mut self,
        client: &Session,
        effects: Effects,
        origins: impl Iterator<Item = &Origin>,
        unchecked: BTreeSet<String>,
    ) -> Result<(), Fault> {
        if client.dialect() == Dialect::Postgres {
            client.execute("SET CONSTRAINTS ALL IMMEDIATE; SET CONSTRAINTS ALL DEFERRED").await?;
        }
        if self.is_open() {
            client.execute("RELEASE SAVEPOINT batch").await?;
        }
        for Origin { partition, offset } in origins {
            self.starts.entry(partition.clone()).or_insert(*offset);
        }
        self.unchecked.extend(unchecked);
        (self.effects, self.last_write) = (effects, Some(Instant::now()));
        Ok(())
    }

    /// Follows a batch that has committed on its own.
    pub(in crate::sink) fn set_committed(&mut self, mut effects: Effects) {
        effects.set_committed();
        *self = Self { effects, ..Self::default() };
    }

    /// Commits the open transaction, if any. After an error, the caller must [roll back](Self::roll_back).
    pub(in crate::sink) async fn commit(
        &mut self,
        client: &Session,
        catalog: &Catalog,
        options: &Options,
    ) -> Result<()> {
        if !self.is_open() {
            return Ok(());
        }
        if self.is_discarded {
            return Err(Error::fatal("its source transaction was rolled back"));
        }
        let mut effects = self.effects.clone();
        let advise = |fault: Fault| integrity::suggest_for_action(&fault.error, false, options);
        effects.finish().map_err(advise)?;
        let tables = Vec::from_iter(self.unchecked.iter().cloned());
        if !tables.is_empty()
            && !within(TIMEOUT, integrity::holds(client, catalog, &tables, true)).await?
        {
            return Err(advise(actions::without_events(&format!(
                "a child of table {}",
                tables.join(" or ")
            ))));
        }
        // PostgreSQL reports no error for the COMMIT of an aborted transaction.
        let sql = client.dialect().choose("SELECT; COMMIT", "COMMIT");
        within(TIMEOUT, async { Ok(client.execute(sql).await?) }).await.map_err(not_data)?;
        self.set_committed(effects);
        Ok(())
    }

    /// Rolls back, but keeps the offsets from being committed.
    pub(in crate::sink) async fn discard(&mut self, client: &Session) -> Result<()> {
        if self.is_open() && !std::mem::replace(&mut self.is_discarded, true) {
            within(TIMEOUT, async { Ok(client.execute("ROLLBACK").await?) }).await?;
        }
        Ok(())
    }

    /// Returns the offsets to read again from.
    pub(in crate::sink) async fn roll_back(&mut self, client: &Session) -> Result<SinkOffsets> {
        self.discard(client).await?;
        Ok(std::mem::take(self).starts)
    }

    /// Lowers `consumed` to the first uncommitted record of each partition.
    pub(in crate::sink) fn durable(&self, mut consumed: SinkOffsets) -> SinkOffsets {
        for (partition, offset) in &mut consumed {
            *offset = self.starts.get(partition).map_or(*offset, |start| *start.min(offset));
        }
        consumed
    }
}
