//! Checks the server, and creates and inspects the replication slot.
//!
//! The connector drops its slot only if that can deliver no further change.

use ottla_connect_api::{Error, Result};
use ottla_connect_database::postgres::{quote_identifier, quote_literal};

use super::{
    catalog::parse, connection::Connection, pgoutput::malformed, position::Lsn, settings::Settings,
};

const MIN_SERVER_VERSION: u32 = 120_000;

/// Returns the server's version, such as 150004.
pub(super) async fn check_server(connection: &mut Connection, settings: &Settings) -> Result<u32> {
    let sql = "SELECT current_setting('server_version_num'), current_setting('wal_level')";
    let [version, wal_level] = connection.query_one(sql).await?;
    let (server, version) = (&settings.server, parse(&version)?);
    if version < MIN_SERVER_VERSION {
        return Err(Error::fatal(format!("{server} is older than version 12; upgrade it")));
    }
    if settings.streams() && wal_level != "logical" {
        return Err(Error::fatal(format!(
            "{server} has wal_level={wal_level}; set wal_level=logical and restart it"
        )));
    }
    Ok(version)
}

/// The end of the server's WAL.
pub(super) async fn current_lsn(connection: &mut Connection) -> Result<Lsn> {
    let sql = "SELECT CASE WHEN pg_is_in_recovery()
                           THEN greatest(pg_last_wal_receive_lsn(), pg_last_wal_replay_lsn())
                           ELSE pg_current_wal_lsn() END";
    let [lsn] = connection.query_one(sql).await?;
    Lsn::parse(&lsn).ok_or_else(malformed)
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Slot {
    Missing,
    Invalid,
    /// With its confirmed position.
    At(Lsn),
}

impl Slot {
    /// The confirmed position, or `None` if there is no slot. Fails if it is unusable.
    pub(super) fn position(self, settings: &Settings) -> Result<Option<Lsn>> {
        match self {
            Self::Missing => Ok(None),
            Self::At(lsn) => Ok(Some(lsn)),
            Self::Invalid => Err(Error::fatal(format!(
                "the server invalidated the replication slot '{0}', so changes are lost; set \
                 snapshot.mode=when_needed, or reset the connector's offsets and run: SELECT \
                 pg_drop_replication_slot('{0}');",
                settings.slot
            ))),
        }
    }
}

/// Fails if the slot is of another kind or database, or is being created.
pub(super) async fn slot_state(connection: &mut Connection, settings: &Settings) -> Result<Slot> {
    let slot = &settings.slot;
    // Through JSON, because the columns about invalidation depend on the server's version.
    let sql = format!(
        "SELECT plugin = 'pgoutput' AND database = current_database(), confirmed_flush_lsn,
                to_jsonb(s) @> '{{\"wal_status\": \"lost\"}}'
                    OR to_jsonb(s) @> '{{\"conflicting\": true}}'
                    OR to_jsonb(s) ->> 'invalidation_reason' IS NOT NULL
         FROM pg_replication_slots s WHERE slot_name = {}",
        quote_literal(slot)?
    );
    let Some([is_ours, confirmed, is_invalid]) = connection.query(&sql).await?.pop() else {
        return Ok(Slot::Missing);
    };
    if is_ours != "t" {
        return Err(Error::fatal(format!(
            "the replication slot '{slot}' is not a pgoutput slot of the database '{}'; set \
             slot.name to another name",
            settings.server.database
        )));
    }
    if is_invalid == "t" {
        return Ok(Slot::Invalid);
    }
    Lsn::parse(&confirmed).map(Slot::At).ok_or_else(|| {
        Error::retriable(format!(
            "the replication slot '{slot}' is being created, which waits for open transactions"
        ))
    })
}

/// Fails unless the slot delivers every transaction from `resume` on.
pub(super) fn check_continuity(
    settings: &Settings,
    resume: Lsn,
    slot: Option<Lsn>,
    wal_end: Lsn,
) -> Result<()> {
    let advice = if slot.is_some_and(|slot| slot > resume) {
        "; if Debezium with lsn.flush.mode=connector_and_driver has advanced the slot, nothing is \
         lost, so set offset.mismatch.strategy=trust_slot"
    } else {
        ""
    };
    let reason = match slot {
        None => "the slot does not exist".to_owned(),
        Some(slot) if slot > resume => format!("the slot has advanced to {slot}"),
        Some(_) if resume > wal_end => {
            format!("the server's WAL ends at {wal_end}, as after a restore or a failover")
        }
        Some(_) => return Ok(()),
    };
    Err(Error::fatal(format!("{}{advice}", cannot_resume(settings, resume, &reason))))
}

pub(super) fn cannot_resume(settings: &Settings, resume: Lsn, reason: &str) -> String {
    format!(
        "cannot resume the replication slot '{}' at the stored offset {resume}: {reason}, so \
         changes may be lost; reset the connector's offsets, or set snapshot.mode=when_needed",
        settings.slot
    )
}

/// Creates a slot on a replication connection, and returns the LSN at which it starts.
pub(super) async fn create_slot(
    connection: &mut Connection,
    name: &str,
    options: &str,
) -> Result<Lsn> {
    tracing::info!(slot = name, "creating a replication slot, which waits for open transactions");
    let command = format!("CREATE_REPLICATION_SLOT {} {options}", quote_identifier(name)?);
    let [_, lsn, _, _] = connection.query_one(&command).await.map_err(|error| {
        retry_if_transient(error)
            .context(format_args!("cannot create the replication slot '{name}'"))
    })?;
    Lsn::parse(&lsn).ok_or_else(malformed)
}

/// Takes a replication connection.
pub(super) async fn drop_slot(connection: &mut Connection, settings: &Settings) -> Result<()> {
    let command = format!("DROP_REPLICATION_SLOT {}", quote_identifier(&settings.slot)?);
    connection.execute(&command).await
}

/// PostgreSQL 15 occasionally fails with this internal error, whose text is never translated.
pub(super) fn is_transient(error: &Error) -> bool {
    error.to_string().contains("MyProc->xmin already is valid")
}

fn retry_if_transient(error: Error) -> Error {
    if is_transient(&error) { Error::retriable(error.to_string()) } else { error }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_slot_whose_snapshot_could_not_be_built_is_created_again() {
        let text = "cannot build an initial slot snapshot when MyProc->xmin already is valid";
        assert_eq!(retry_if_transient(Error::fatal(text)), Error::retriable(text));
        assert_eq!(retry_if_transient(Error::fatal("other")), Error::fatal("other"));
    }
}
