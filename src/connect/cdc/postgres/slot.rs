//! Ensures that a slot has one connector, and reports a slot that is at risk.
//!
//! PostgreSQL stores no owner for a slot. The REST API rejects a config whose [`identity`] another
//! connector of the cluster has, and a running task shows a [`Mark`] to those of other clusters.
//! Its [`Claim`] remains while it does not run.

use std::time::Duration;

use ottla_connect_api::{Error, RawConfig, Result, Sandbox};
use ottla_connect_database::postgres::quote_literal;
use tokio::time::sleep;

use super::{
    claim::Claim,
    connection::{Connection, Mode},
    names::digest,
    settings::Settings,
};

/// The task of a connector that was just deleted may still be stopping.
const ATTEMPTS: u32 = 20;
const BACKOFF: Duration = Duration::from_millis(250);

/// Names the server and the slot of a config. A slot's name is unique across a server's databases.
pub(super) fn identity(config: &RawConfig) -> Option<String> {
    let value = |key: &str| config.get(key).map(|it| it.trim()).filter(|it| !it.is_empty());
    if value("snapshot.mode").is_some_and(|mode| mode.eq_ignore_ascii_case("initial_only")) {
        return None;
    }
    let host = value("database.hostname")?.to_ascii_lowercase();
    let is_local = ["127.0.0.1", "::1", "[::1]"].contains(&&*host);
    let port = value("database.port").unwrap_or("5432");
    Some(format!(
        "the replication slot '{}' of {}:{}",
        value("slot.name").unwrap_or("debezium"),
        if is_local { "localhost" } else { &host },
        port.parse().map_or_else(|_| port.to_owned(), |number: u16| number.to_string())
    ))
}

/// The `application_name` of a connection that is open while a connector uses a slot.
pub(super) struct Mark {
    /// What the marks of all connectors with this slot start with.
    slot: String,
    whole: String,
}

impl Mark {
    pub(super) fn new(settings: &Settings, claim: &Claim) -> Self {
        let slot =
            format!("{} {:08x} ", settings.server.application_name, digest([&settings.slot]));
        Self { whole: format!("{slot}{:08x}", digest([&claim.cluster, &claim.connector])), slot }
    }
}

pub(super) async fn open_marked(
    settings: &Settings,
    sandbox: &Sandbox,
    mark: &Mark,
) -> Result<Connection> {
    let mut settings = settings.clone();
    settings.server.application_name.clone_from(&mark.whole);
    Connection::open(&settings, sandbox, Mode::Sql).await
}

/// Fails if a task of another connector uses the slot.
pub(super) async fn check_marks(
    connection: &mut Connection,
    settings: &Settings,
    mark: &Mark,
) -> Result<()> {
    let sql = format!(
        "SELECT pid FROM pg_stat_activity
         WHERE starts_with(application_name, {}) AND application_name <> {}",
        quote_literal(&mark.slot)?,
        quote_literal(&mark.whole)?
    );
    await_none(connection, settings, &sql).await
}

/// Fails if another program streams from the slot. A new connector would take it over as soon as
/// that program pauses.
pub(super) async fn check_unused(connection: &mut Connection, settings: &Settings) -> Result<()> {
    let sql = format!(
        "SELECT pid FROM pg_replication_slots JOIN pg_stat_activity ON pid = active_pid
         WHERE slot_name = {} AND application_name <> {}",
        quote_literal(&settings.slot)?,
        quote_literal(&settings.server.application_name)?
    );
    await_none(connection, settings, &sql).await
}

async fn await_none(connection: &mut Connection, settings: &Settings, sql: &str) -> Result<()> {
    let mut attempts = 1;
    while let Some([pid]) = connection.query(sql).await?.pop() {
        if attempts == ATTEMPTS {
            return Err(Error::fatal(format!(
                "another connector or program uses the replication slot '{}', through the server \
                 process {pid}, and sharing a slot loses changes; set slot.name to another name, \
                 or stop the other one and restart this task",
                settings.slot
            )));
        }
        attempts += 1;
        sleep(BACKOFF).await;
    }
    Ok(())
}

/// What threatens the slot, if anything.
pub(super) async fn problem(
    connection: &mut Connection,
    settings: &Settings,
) -> Result<Option<String>> {
    let slot = &settings.slot;
    // Through JSON, because version 12 lacks these columns.
    let sql = format!(
        "SELECT to_jsonb(s) ->> 'wal_status',
                (to_jsonb(s) ->> 'safe_wal_size')::int8 < limit_bytes / 10
         FROM pg_replication_slots s,
              pg_size_bytes(current_setting('max_slot_wal_keep_size', true)) limit_bytes
         WHERE slot_name = {}",
        quote_literal(slot)?
    );
    let lost = |what: &str| {
        format!(
            "the replication slot '{slot}' {what}, so changes are lost; reset the connector's \
             offsets, or set snapshot.mode=when_needed"
        )
    };
    Ok(match connection.query(&sql).await?.pop() {
        None => Some(lost("was dropped")),
        Some([status, _]) if status == "lost" => Some(lost("was invalidated")),
        Some([status, is_near]) if status == "unreserved" || is_near == "t" => Some(format!(
            "the replication slot '{slot}' has used over 90 % of max_slot_wal_keep_size, beyond \
             which the server invalidates it; raise the limit, or run: ALTER SYSTEM SET \
             max_slot_wal_keep_size = -1; SELECT pg_reload_conf();"
        )),
        Some(_) => None,
    })
}
