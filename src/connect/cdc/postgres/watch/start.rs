//! Prepares the publications when a task starts, and tries the same for a validation.

use ottla_connect_api::{Error, Problem, Result, Sandbox, SourceOffset, SourceOffsets, Validation};
use ottla_connect_database::postgres::quote_literal;

use super::{
    LIMIT_LOCK_WAITS, advice,
    coverage::{self, Fault},
    inventory::Inventory,
    ledger::{Ledger, Observation},
    publication,
};
use crate::postgres::{
    claim::Claim,
    connection::Connection,
    names,
    settings::{PublicationMode, Settings},
    slot,
};

/// Another connector may create or alter the same publication concurrently.
const ATTEMPTS: usize = 3;
/// The advisory lock that a starting task shares until it has its slot.
pub(super) const START_LOCK: i64 = i64::from_be_bytes(*b"ottlacdc");

/// What a task starts from.
pub(crate) struct Start<'a> {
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
    pub(crate) fn history(&self, settings: &Settings) -> Result<Option<String>> {
        Ok(self.ledger(settings)?.and_then(|ledger| ledger.history))
    }

    pub(super) fn ledger(&self, settings: &Settings) -> Result<Option<Ledger>> {
        self.offset.map_or(Ok(None), |offset| Ledger::load(&settings.prefix, offset, self.offsets))
    }
}

/// Opens the connection that has the slot's mark. Fails if another connector uses the slot.
pub(super) async fn occupy_slot(
    settings: &Settings,
    sandbox: &Sandbox,
    mark: &slot::Mark,
    claim: &Claim,
    start: &Start<'_>,
) -> Result<Connection> {
    let mut connection = slot::open_marked(settings, sandbox, mark).await?;
    slot::check_marks(&mut connection, settings, mark).await?;
    // An offset of Debezium or of a former release does not name its slot.
    let (ledger, own) = (start.ledger(settings)?, names::digest([&settings.slot]));
    if start.offset.is_none() || ledger.and_then(|it| it.slot).is_some_and(|slot| slot != own) {
        claim.check(&mut connection).await?;
    }
    connection.execute(LIMIT_LOCK_WAITS).await?;
    Ok(connection)
}

/// Makes the publications match the config. `connection` has `mark`, and is replaced after an error.
pub(super) async fn publish(
    connection: &mut Connection,
    setup: &mut Connection,
    settings: &Settings,
    sandbox: &Sandbox,
    mark: &slot::Mark,
) -> Result<()> {
    connection.execute("SET lock_timeout = 0").await?;
    let mut attempts = 1;
    while let Err(error) = apply(connection, settings, Some(setup)).await {
        if attempts == ATTEMPTS {
            return Err(error);
        }
        (attempts, *connection) = (attempts + 1, slot::open_marked(settings, sandbox, mark).await?);
        connection.execute(LIMIT_LOCK_WAITS).await?;
    }
    connection.execute(LIMIT_LOCK_WAITS).await
}

pub(super) fn first_ledger(inventory: &Inventory, settings: &Settings) -> Ledger {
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
pub(crate) async fn review(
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
