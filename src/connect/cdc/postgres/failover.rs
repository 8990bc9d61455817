//! `slot.failover`, with which standbys can keep a copy of the slot for after their promotion.
//!
//! Differs from Debezium, which creates an ordinary slot if the server cannot do that, and leaves an
//! existing slot as it is.

use ottla_connect_api::{Error, Result};
use ottla_connect_database::postgres::{quote_identifier, quote_literal};

use super::{catalog::parse, connection::Connection, settings::Settings};

const MIN_SERVER_VERSION: u32 = 170_000;

/// Fails if the config requests a failover slot, and the server cannot have one.
pub(super) async fn check(connection: &mut Connection, settings: &Settings) -> Result<()> {
    if !settings.is_failover_slot {
        return Ok(());
    }
    let sql = "SELECT current_setting('server_version_num'), pg_is_in_recovery()";
    let ([version, is_standby], server) = (connection.query_one(sql).await?, &settings.server);
    let (version, remove) = (parse::<u32>(&version)?, "or remove slot.failover");
    if version < MIN_SERVER_VERSION {
        return Err(Error::fatal(format!(
            "a failover slot needs PostgreSQL 17, but {server} has version {}; upgrade it, {remove}",
            version / 10_000
        )));
    }
    if is_standby == "t" {
        return Err(Error::fatal(format!(
            "{server} is a standby, which cannot have a failover slot; use the primary, {remove}"
        )));
    }
    Ok(())
}

/// Makes an existing slot a failover slot, if the config says so. It never does the reverse.
pub(super) async fn prepare(connection: &mut Connection, settings: &Settings) -> Result<()> {
    check(connection, settings).await?;
    let slot = &settings.slot;
    let sql = format!(
        "SELECT 1 FROM pg_replication_slots WHERE slot_name = {} AND NOT failover",
        quote_literal(slot)?
    );
    if !settings.is_failover_slot || connection.query::<1>(&sql).await?.is_empty() {
        return Ok(());
    }
    let command = format!("ALTER_REPLICATION_SLOT {} (FAILOVER true)", quote_identifier(slot)?);
    let result = connection.execute(&command).await;
    result.map_err(|error| error.context(format_args!("cannot make '{slot}' a failover slot")))
}

/// The options that create the connector's slot. Older servers have only the first syntax.
pub(super) const fn slot_options(settings: &Settings, uses_snapshot: bool) -> &'static str {
    match (settings.is_failover_slot, uses_snapshot) {
        (false, true) => "LOGICAL pgoutput USE_SNAPSHOT",
        (false, false) => "LOGICAL pgoutput NOEXPORT_SNAPSHOT",
        (true, true) => "LOGICAL pgoutput (SNAPSHOT 'use', FAILOVER true)",
        (true, false) => "LOGICAL pgoutput (SNAPSHOT 'nothing', FAILOVER true)",
    }
}
