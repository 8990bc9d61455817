//! Fences a partition's previous writer with a session-level advisory lock, or MySQL's `GET_LOCK`.
//!
//! A task writes only on the session that holds its partitions' locks. A new owner waits for the
//! lock, and terminates the session that keeps it. Once it has the lock, no statement of the
//! previous owner can commit, whether that task is paused or its worker was killed.

use std::time::Duration;

use ottla_client::Partition;
use ottla_connect_api::{Error, Result};
use tokio::time::{Instant, sleep};

use super::{options::Options, table::TableName};
use crate::session::{Cause, Dialect, Fault, Session};

/// How long a previous owner has to release a lock before its session is terminated.
const GRACE: Duration = Duration::from_millis(if cfg!(test) { 100 } else { 2000 });
const TIMEOUT: Duration = Duration::from_secs(60);
const RETRY_INTERVAL: Duration = Duration::from_millis(50);

/// The key of an advisory lock. It must not change between releases.
pub(super) fn key(parts: &[&str]) -> i64 {
    let text = format!("ottla-connect\0{}", parts.join("\0"));
    let digest = ring::digest::digest(&ring::digest::SHA256, text.as_bytes());
    i64::from_be_bytes(digest.as_ref().first_chunk().copied().unwrap_or_default())
}

/// Includes the destination, so that connectors of other clusters with the same name and topic do
/// not fence each other unless they write the same tables.
pub(super) fn partition_key(connector: &str, partition: &Partition, options: &Options) -> i64 {
    let search_path = options.database.search_path();
    let number = partition.partition.to_string();
    key(&[connector, &partition.topic, &number, search_path, &options.table_format])
}

pub(super) async fn acquire(session: &Session, mut keys: Vec<i64>) -> Result<()> {
    let failed = |fault: Fault| fault.error.context("cannot lock the assigned partitions");
    let started = Instant::now();
    loop {
        keys = try_lock(session, &keys).await.map_err(failed)?;
        if keys.is_empty() {
            return Ok(());
        }
        if started.elapsed() > TIMEOUT {
            return Err(Error::retriable(
                "a previous task's session still holds a partition's lock",
            ));
        }
        if started.elapsed() > GRACE {
            // Without the privilege, as after a change of the user, only the session's end helps.
            let result = terminate_holders(session, &keys).await;
            if result.map_err(|error| Error::retriable(failed(error)))? {
                tracing::warn!("terminated the database session of a partition's previous task");
            }
        }
        sleep(RETRY_INTERVAL).await;
    }
}

/// Waits for a lock that tasks take in turns. It fails once the holder has been idle for long, because
/// that task may be stalled, and only the next owner of its partitions can end its session.
pub(super) async fn wait_for(session: &Session, key: i64) -> Result<()> {
    let failed = |fault: Fault| fault.error.context("cannot lock a table's notes");
    let active_holder = match session.dialect() {
        Dialect::Postgres => format!(
            "SELECT 1 FROM pg_locks JOIN pg_stat_activity USING (pid)
             WHERE locktype = 'advisory' AND granted AND objsubid = 1 AND state = 'active'
               AND (classid::int8 << 32 | objid::int8) = ANY({})",
            array(&[key])
        ),
        Dialect::MySql => format!(
            "SELECT 1 FROM information_schema.processlist
             WHERE id = IS_USED_LOCK({}) AND command <> 'Sleep'",
            name(key)
        ),
    };
    let mut active_at = Instant::now();
    while !try_lock(session, &[key]).await.map_err(failed)?.is_empty() {
        if active_at.elapsed() > GRACE
            && session.number(&active_holder).await.map_err(failed)?.is_some()
        {
            active_at = Instant::now();
        }
        if active_at.elapsed() > TIMEOUT {
            return Err(Error::retriable("another task has locked a table's notes, and is idle"));
        }
        sleep(RETRY_INTERVAL).await;
    }
    Ok(())
}

fn array(keys: &[i64]) -> String {
    format!("'{{{}}}'::int8[]", keys.iter().map(i64::to_string).collect::<Vec<_>>().join(","))
}

/// The name of a lock in MySQL.
fn name(key: i64) -> String {
    format!("'ottla-connect {key}'")
}

/// Returns the keys that another session holds.
async fn try_lock(session: &Session, keys: &[i64]) -> Result<Vec<i64>, Fault> {
    if session.dialect() == Dialect::Postgres {
        let sql = format!(
            "SELECT key FROM unnest({}) key WHERE NOT pg_try_advisory_lock(key)",
            array(keys)
        );
        return Ok(session.query(&sql).await?.iter().filter_map(|row| row.number(0)).collect());
    }
    let mut held = Vec::new();
    for key in keys {
        if session.number(&format!("SELECT GET_LOCK({}, 0)", name(*key))).await? != Some(1) {
            held.push(*key);
        }
    }
    Ok(held)
}

/// Returns whether there was one.
async fn terminate_holders(session: &Session, keys: &[i64]) -> Result<bool, Fault> {
    if session.dialect() == Dialect::Postgres {
        let sql = format!(
            "SELECT pg_terminate_backend(pid) FROM (
                SELECT DISTINCT pid FROM pg_locks
                WHERE locktype = 'advisory' AND granted AND objsubid = 1 AND pid <> pg_backend_pid()
                  AND database = (SELECT oid FROM pg_database WHERE datname = current_database())
                  AND (classid::int8 << 32 | objid::int8) = ANY({})) holders",
            array(keys)
        );
        return Ok(!session.query(&sql).await?.is_empty());
    }
    let mut has_terminated = false;
    for key in keys {
        let holder = format!("SELECT IS_USED_LOCK({})", name(*key));
        let Some(holder) = session.number(&holder).await? else { continue };
        match session.execute(&format!("KILL {holder}")).await {
            Err(fault) if fault.cause != Cause::MissingSession => return Err(fault),
            result => has_terminated |= result.is_ok(),
        }
    }
    Ok(has_terminated)
}

async fn unlock(session: &Session, keys: &[i64]) -> Result<(), Fault> {
    if session.dialect() == Dialect::Postgres {
        let sql = format!("SELECT pg_advisory_unlock(key) FROM unnest({}) key", array(keys));
        return session.execute(&sql).await;
    }
    for key in keys {
        session.execute(&format!("DO RELEASE_LOCK({})", name(*key))).await?;
    }
    Ok(())
}

pub(super) async fn release(session: &Session, keys: &[i64]) -> Result<()> {
    unlock(session, keys).await.map_err(|it| it.error.context("cannot release a lock"))
}

/// Makes concurrent tasks take turns at defining a table, until [`end_definition`].
pub(super) async fn begin_definition(session: &Session, table: &TableName) -> Result<(), Fault> {
    if session.dialect() == Dialect::Postgres {
        session.execute("BEGIN").await?;
        return session.execute(&format!("SELECT pg_advisory_xact_lock({})", table.lock)).await;
    }
    let sql = format!("SELECT GET_LOCK({}, {})", name(table.lock), TIMEOUT.as_secs());
    match session.number(&sql).await? {
        Some(1) => Ok(()),
        _ => Err(Error::retriable("another task is still defining it").into()),
    }
}

/// MySQL commits each definition immediately.
pub(super) async fn end_definition(
    session: &Session,
    table: &TableName,
    is_done: bool,
) -> Result<(), Fault> {
    match session.dialect() {
        Dialect::Postgres => session.execute(if is_done { "COMMIT" } else { "ROLLBACK" }).await,
        Dialect::MySql => unlock(session, &[table.lock]).await,
    }
}
