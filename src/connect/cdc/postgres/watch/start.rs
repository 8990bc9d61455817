//! Prepares the publications when a task starts, and tries the same for a validation.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use tokio::time::Instant;

use super::{
    LIMIT_LOCK_WAITS, Targets, Watch, advice,
    coverage::{self, Fault},
    inventory::Inventory,
    ledger::{Ledger, Observation, State},
    publication, read,
};
use crate::{
    api::{Environment, Error, Problem, Report, Result, SourceOffset, SourceOffsets, Validation},
    cdc::postgres::{
        claim::Claim,
        connection::Connection,
        envelope::Emitter,
        names,
        settings::{PublicationMode, Settings},
        slot,
    },
    postgres::quote_literal,
};

/// Another connector may create or alter the same publication concurrently.
const ATTEMPTS: usize = 3;
/// The advisory lock that a starting task shares until it has its slot.
const START_LOCK: i64 = i64::from_be_bytes(*b"ottlacdc");

/// What a task starts from.
pub(in crate::cdc) struct Start<'a> {
    /// The offset that the task resumes at, and all of the connector's offsets.
    pub offset: Option<&'a SourceOffset>,
    pub offsets: &'a SourceOffsets,
    /// Whether the topics depend on the changes that the slot has now.
    pub is_resuming: bool,
    /// Whether a snapshot of all tables follows.
    pub has_snapshot: bool,
}

impl Start<'_> {
    /// The history of the server on which the offset was written, if that is known.
    pub(in crate::cdc) fn history(&self, settings: &Settings) -> Result<Option<String>> {
        Ok(self.ledger(settings)?.and_then(|ledger| ledger.history))
    }

    fn ledger(&self, settings: &Settings) -> Result<Option<Ledger>> {
        self.offset.map_or(Ok(None), |offset| Ledger::load(&settings.prefix, offset, self.offsets))
    }
}

impl Watch {
    /// Fails if another connector uses the slot.
    pub(in crate::cdc) async fn new(
        settings: Arc<Settings>,
        environment: Environment,
        claim: Claim,
        start: &Start<'_>,
        report: Report,
    ) -> Result<Self> {
        let mark = slot::Mark::new(&settings, &claim);
        let mut connection = slot::open_marked(&settings, &environment.sandbox, &mark).await?;
        slot::check_marks(&mut connection, &settings, &mark).await?;
        // An offset of Debezium or of a former release does not name its slot.
        let (ledger, own) = (start.ledger(&settings)?, names::digest([&settings.slot]));
        if start.offset.is_none() || ledger.and_then(|it| it.slot).is_some_and(|slot| slot != own) {
            claim.check(&mut connection).await?;
        }
        connection.execute(LIMIT_LOCK_WAITS).await?;
        Ok(Self {
            settings,
            environment,
            mark,
            claim: Some(claim),
            connection: Some(connection),
            ledger: Ledger::default(),
            stored: None,
            is_dirty: true,
            names: BTreeMap::new(),
            last_columns: BTreeMap::new(),
            described: Vec::new(),
            passed_over: BTreeSet::new(),
            found_at: BTreeMap::new(),
            wanted: BTreeMap::new(),
            targets: Targets::default(),
            next_check: Instant::now(),
            next_snapshot: Instant::now(),
            report,
            reported: BTreeSet::new(),
        })
    }

    /// Creates or updates the publications. Returns whether it has created them.
    ///
    /// `setup` is the connection that creates the slot next.
    pub(in crate::cdc) async fn prepare(
        &mut self,
        setup: &mut Connection,
        start: Start<'_>,
        emitter: &mut Emitter,
    ) -> Result<bool> {
        let settings = &self.settings.clone();
        setup.execute(&format!("SELECT pg_advisory_lock_shared({START_LOCK})")).await?;
        let mut connection = self.connect().await?;
        let before = read(&mut connection, settings).await?;
        let known = start.ledger(settings)?.or_else(|| {
            let has_history = start.offset.is_some() || before.main.is_some();
            (start.is_resuming && has_history).then(|| first_ledger(&before, settings))
        });
        let is_known = known.is_some();
        if let Some(ledger) = known {
            self.ledger = ledger;
            self.compare(&before, false);
        }

        connection.execute("SET lock_timeout = 0").await?;
        let mut attempts = 1;
        while let Err(error) = apply(&mut connection, settings, Some(setup)).await {
            if attempts == ATTEMPTS {
                return Err(error);
            }
            (attempts, connection) = (attempts + 1, self.connect().await?);
        }
        connection.execute(LIMIT_LOCK_WAITS).await?;

        let inventory = read(&mut connection, settings).await?;
        if !is_known {
            self.ledger = first_ledger(&inventory, settings);
        }
        self.ledger.slot = Some(names::digest([&settings.slot]));
        let problems = self.observe(&mut connection, &inventory, true, emitter).await?;
        for entry in self.ledger.tables.values_mut() {
            if start.has_snapshot && settings.snapshot_tables.accepts(&entry.name) {
                entry.state = match entry.state {
                    State::Unread => State::Uncovered,
                    State::Behind => State::Reading,
                    state => state,
                };
                self.wanted.remove(&entry.target);
            }
        }
        self.show(problems);
        self.connection = Some(connection);
        Ok(before.main.is_none())
    }
}

fn first_ledger(inventory: &Inventory, settings: &Settings) -> Ledger {
    let sources = &coverage::sources(inventory, settings);
    Ledger::new(&Observation::new(inventory, sources, settings))
}

/// Makes the publications match the config. Without `setup`, it leaves out what depends on the
/// other readers.
async fn apply(
    connection: &mut Connection,
    settings: &Settings,
    setup: Option<&mut Connection>,
) -> Result<()> {
    let mut inventory = Inventory::read(connection, settings).await?;
    let is_filtered = settings.publication_mode == PublicationMode::Filtered;
    let is_listed = inventory.main.is_none() || publication::is_managed(&inventory, settings);
    let is_empty = !inventory.relations.values().any(|table| table.is_captured && table.is_logged);
    if is_filtered && is_listed && is_empty {
        return Err(Error::fatal(format!(
            "no table matches the include lists, so the publication '{}' would be empty; correct \
             table.include.list",
            settings.publication
        )));
    }
    let failed = |error: Error| {
        error.context(format_args!(
            "cannot create or update the publication '{}', which needs a superuser for \
             publication.autocreate.mode=all_tables, and the tables' owner for filtered",
            settings.publication
        ))
    };
    if let Some(sql) = publication::create(&inventory, settings)? {
        connection.execute(&sql).await.map_err(failed)?;
        inventory = Inventory::read(connection, settings).await?;
    }
    let statements = publication::tidy(&inventory, settings)?;
    if let Some(setup) = setup.filter(|_| !statements.is_empty()) {
        // A physical slot may serve a standby, whose logical slots this server does not list.
        let sql = format!(
            "SELECT pg_try_advisory_lock({START_LOCK}), NOT EXISTS (
                 SELECT FROM pg_replication_slots
                 WHERE slot_name <> {} AND coalesce(database = current_database(), true))",
            quote_literal(&settings.slot)?
        );
        let [is_locked, is_alone] = setup.query_one(&sql).await?;
        let mut result = Ok(());
        if is_locked == "t" {
            if is_alone == "t" {
                result = connection.execute(&statements.join(";")).await.map_err(failed);
            }
            setup.execute(&format!("SELECT pg_advisory_unlock({START_LOCK})")).await?;
        }
        result?;
        inventory = Inventory::read(connection, settings).await?;
    }
    for sql in publication::update(&inventory, settings)? {
        connection.execute(&sql).await.map_err(failed)?;
    }
    Ok(())
}

/// Tries what a task would do, in a transaction that closing the connection rolls back. Managed
/// services grant the right to publish in their own ways, so only a trial is reliable.
///
/// A table that would get no changes is an error for a connector without a slot. Everything else
/// is a warning, so that the config of a running connector can always change.
pub(in crate::cdc) async fn review(
    connection: &mut Connection,
    settings: &Settings,
    has_slot: bool,
    found: &mut Validation,
) -> Result<(), Problem> {
    let at = |key: &'static str| move |error: Error| Problem::new(key, error);
    let at_host = at("database.hostname");
    let inventory = Inventory::read(connection, settings).await.map_err(at_host)?;
    let is_trial =
        publication::create(&inventory, settings).map_err(at("publication.name"))?.is_some();
    connection.execute("BEGIN; SET LOCAL lock_timeout = '2s'").await.map_err(at_host)?;
    match apply(connection, settings, None).await {
        Ok(()) => {}
        Err(Error::Retriable(_)) => return Ok(()),
        Err(error) => return Err(at("publication.autocreate.mode")(error)),
    }
    let mut inventory = Inventory::read(connection, settings).await.map_err(at_host)?;
    inventory.main.iter_mut().for_each(|main| main.is_trial = is_trial);
    let sources = coverage::sources(&inventory, settings);
    let targets = sources.iter().map(|source| (&*source.target.schema, &*source.target.name));
    names::check_topics(settings, targets.clone()).map_err(at("table.include.list"))?;
    let collision = names::collision(settings, targets);
    found.warnings.extend(collision.map(|message| Problem::new("table.include.list", message)));

    let is_filled_later = settings.publication_mode == PublicationMode::NoTables;
    let is_silent = !sources.is_empty() && sources.iter().all(|source| source.entries.is_empty());
    if is_silent && !is_filled_later {
        let message = format!(
            "the publication '{}' contains no captured table; add the tables to it",
            settings.publication
        );
        found.errors.push(Problem::new("publication.name", message));
    }
    // Without an include list, the publication is the user's choice of tables.
    let names_tables = !settings.tables.include.is_empty() && !is_filled_later;
    for (key, message) in advice::problems(&inventory, &sources, settings) {
        let is_fatal = [Fault::PartitionName.key(), Fault::RootName.key()].contains(&&*key)
            || (key == Fault::Unpublished.key() && names_tables);
        let list = if is_fatal && !has_slot { &mut found.errors } else { &mut found.warnings };
        list.push(Problem::new("publication.name", message));
    }
    Ok(())
}
