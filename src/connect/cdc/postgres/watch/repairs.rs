//! Tells the repairs of an exact copy what the checks have found, and opens their snapshots.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use ottla_connect_api::{Environment, Error, Result};

use super::{
    advice,
    coverage::Source,
    inventory::Relation,
    ledger::{Ledger, Observation, State},
    open_for_snapshot,
};
use crate::{
    postgres::{arrivals::Seen, names, position::Lsn, settings::Settings, snapshot::Snapshot},
    repair::{NO_KEY, Repairs, SHARED_TOPIC},
};

/// A stored format, because it identifies the need of a new table.
const NULLABLE_KEY: &str = "several rows can have NULL in the table's key; make its columns NOT NULL, \
    add a primary key, or set message.key.columns";

/// A table that has a topic, as the last check found it.
struct Target {
    oid: u32,
    topic: String,
    has_key: bool,
    /// Why a snapshot would fail, or would be followed by another gap.
    obstacle: Option<String>,
}

impl Target {
    fn new(table: &Relation, settings: &Settings) -> Self {
        let is_unreadable = !table.is_readable || table.has_row_security;
        Self {
            oid: table.oid,
            topic: names::table_topic(settings, &table.schema, &table.name),
            has_key: !table.key.is_empty(),
            obstacle: is_unreadable.then(|| advice::unreadable(&[table], settings)),
        }
    }
}

#[derive(Default)]
pub(super) struct Targets {
    tables: BTreeMap<String, Target>,
    /// The end of the WAL when a check first missed a table that is held or awaits a repair.
    gone_at: BTreeMap<String, Lsn>,
    /// The OIDs of the tables whose topic belongs to another one.
    without_topic: BTreeSet<u32>,
}

impl Targets {
    /// Whether the stream has described a table under the present or former name of another one.
    pub(super) fn has_foreign_name(&self, table: &Seen, ledger: &Ledger) -> bool {
        let present = self.tables.get(&table.name).map(|target| target.oid);
        present.or_else(|| ledger.former_oid(&table.name)).is_some_and(|oid| oid != table.oid)
    }

    /// Follows the check after a description. The table may have left the name again by then.
    pub(super) fn note_foreign_name(&self, table: &Seen, ledger: &mut Ledger, repairs: &Repairs) {
        if !repairs.is_enabled() || !table.is_captured || !self.has_foreign_name(table, ledger) {
            return;
        }
        match ledger.former_oid(&table.name) {
            Some(oid) => ledger.add_replacement(&table.name, oid),
            None if repairs.is_pending(&table.name) && !repairs.spools(&table.name) => {}
            None => ledger.add_gap(&table.name, "another table had its name for a time"),
        }
    }

    /// Holds each new table whose topic belongs to another one. Otherwise a repair would
    /// replace the other table's copies as soon as that is dropped. Fails if older tables share a topic.
    pub(super) fn check_topics(
        &mut self,
        sources: &[Source<'_>],
        newest: u32,
        settings: &Settings,
        repairs: &mut Repairs,
    ) -> Result<()> {
        // The first table of a topic owns it.
        let rank = |table: &Relation| (repairs.has_reason(&table.id(), SHARED_TOPIC), table.oid);
        let ranked = BTreeMap::from_iter(sources.iter().map(|it| (rank(it.target), it.target)));
        let (mut topics, mut held) = (BTreeSet::new(), BTreeSet::new());
        for ((is_known, oid), table) in ranked {
            let is_shared =
                !topics.insert(names::table_topic(settings, &table.schema, &table.name));
            if is_shared
                && (is_known
                    || oid > newest && repairs.handle_replacement(&table.id(), SHARED_TOPIC, None))
            {
                held.insert(oid);
            }
        }
        let targets = sources.iter().map(|it| it.target).filter(|it| !held.contains(&it.oid));
        names::check_topics(settings, targets.map(|it| (&*it.schema, &*it.name)))?;
        self.without_topic = held;
        Ok(())
    }

    /// Follows each check. A table is new if its OID is above `newest`. The stream is at `streamed`,
    /// and the WAL ends at `now`.
    pub(super) fn plan_repairs(
        &mut self,
        seen: &Observation<'_>,
        newest: u32,
        (streamed, now): (Lsn, Lsn),
        ledger: &mut Ledger,
        settings: &Settings,
        repairs: &mut Repairs,
    ) {
        let mut targets = BTreeMap::new();
        for source @ Source { leaf, target, .. } in seen.sources {
            let (id, is_key_nullable) = (target.id(), !target.nullable_key.is_empty());
            let fault = target.key.is_empty().then_some(NO_KEY);
            if let Some(fault) = fault.or(is_key_nullable.then_some(NULLABLE_KEY))
                && target.oid > newest
                && !repairs.is_pending(&id)
            {
                // If the config allows no repair, the table streams as in any other capture.
                let _ = repairs.handle_failure(&id, Error::fatal(fault));
            }
            // The repair takes the place of a snapshot without markers.
            if let Some(entry) = ledger.tables.get_mut(&leaf.oid)
                && entry.state == State::Behind
                && repairs.is_pending(&id)
                && repairs.handle_catalog_gap(&id, "the publication did not cover all of its rows")
            {
                (entry.state, entry.is_new) = (State::Streaming, false);
            }
            let lacks_key = is_key_nullable
                && [NO_KEY, NULLABLE_KEY].iter().any(|reason| repairs.has_reason(&id, reason));
            let known = targets.entry(id).or_insert_with(|| Target::new(target, settings));
            if self.without_topic.contains(&target.oid) {
                known.obstacle = Some(SHARED_TOPIC.to_owned());
            } else if lacks_key {
                known.obstacle = Some(NULLABLE_KEY.to_owned());
            } else if !source.is_covered() || leaf.is_key_outside_identity {
                let cause = "the stream lacks changes or their keys, as another problem describes";
                known.obstacle = Some(cause.to_owned());
            }
        }
        // A table that has lost its last partition is empty, not gone. One that has taken the name of
        // another must not empty that one's copy.
        for table in
            seen.inventory.relations.values().filter(|it| it.is_partitioned && it.is_captured)
        {
            let id = table.id();
            if repairs.is_pending(&id)
                && seen.inventory.leaves(table).is_empty()
                && ledger.former_oid(&id).is_none()
            {
                targets.insert(id, Target::new(table, settings));
            }
        }
        let gone = repairs.pending().filter(|table| !targets.contains_key(*table));
        let gone = gone.map(|table| (table.clone(), *self.gone_at.get(table).unwrap_or(&now)));
        self.gone_at = gone.collect();
        // Until the stream has passed the drop, it may still have rows that must be withheld.
        for (table, _) in self.gone_at.iter().filter(|(_, lsn)| **lsn <= streamed) {
            if repairs.handle_drop(table) {
                ledger.reserve_name(table);
            }
        }
        let emptied = seen.inventory.relations.values().filter(|table| {
            let is_root = || seen.inventory.chain(table).len() == 1;
            table.is_partitioned
                && table.is_captured
                && is_root()
                && seen.inventory.leaves(table).is_empty()
        });
        repairs.handle_tables(targets.keys().cloned().chain(emptied.map(Relation::id)));
        self.tables = targets;
    }

    /// Opens the snapshot of a repair that is due, if there is one.
    pub(super) async fn begin_repair(
        &self,
        settings: &Arc<Settings>,
        environment: &Environment,
        repairs: &mut Repairs,
    ) -> Option<Snapshot> {
        for table in repairs.due() {
            let Some(target) = self.tables.get(&table) else { continue };
            if !target.has_key {
                repairs.refuse(&table, NO_KEY);
            } else if let Some(obstacle) = &target.obstacle {
                repairs.obstruct(&table, obstacle);
            } else if repairs.open(&table, &target.topic) {
                let open = async {
                    let connection = open_for_snapshot(settings, environment).await?;
                    Snapshot::for_repair(connection, settings.clone(), target.oid, &table).await
                };
                let failed = |error: Error| {
                    repairs.fail(&error.context(
                        "a snapshot needs a free replication slot, and waits for open transactions",
                    ));
                };
                return open.await.map_err(failed).ok();
            }
        }
        None
    }
}
