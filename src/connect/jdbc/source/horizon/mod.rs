//! Limits a scan to the rows that no running transaction can precede.
//!
//! A transaction can commit after a row with a higher number or a later timestamp. So a scan first
//! notes the time and the highest number, and the transactions that are writing to its tables. It
//! reads up to that horizon once they have ended.

mod mysql;

use std::time::Duration;

use ottla_connect_api::{Error, Result};
use tokio::time::Instant;
use tokio_postgres::types::Type;

pub(super) use self::mysql::check_visibility;
use super::query::failed;
use crate::session::Session;

/// How long a writer may delay a scan before the status names it.
const PROBLEM_AFTER: Duration = Duration::from_secs(if cfg!(test) { 0 } else { 60 });

pub(super) struct Horizon {
    /// The database's clock, in microseconds since the epoch.
    pub(super) time: i64,
    /// The highest number, in `incrementing` mode.
    pub(super) incrementing: Option<i64>,
    /// Virtual transaction IDs.
    writers: Vec<String>,
    /// MySQL's writers, until they have ended.
    mysql: Option<mysql::Writers>,
    since: Instant,
}

/// The database's clock, in microseconds since the epoch. MySQL's `NOW()` drops the fraction of a
/// second, so a row can still get the start of the current one.
pub(super) async fn now(session: &Session) -> Result<i64> {
    let sql = session.dialect().choose(
        "SELECT (extract(epoch FROM now()) * 1000000)::int8",
        "SELECT UNIX_TIMESTAMP() * 1000000",
    );
    session.number(sql).await.map_err(failed)?.ok_or_else(|| Error::fatal("the server has no time"))
}

impl Horizon {
    /// The current transaction has locked the tables to read, and then found `incrementing`.
    pub(super) async fn new(session: &Session, incrementing: Option<i64>) -> Result<Self> {
        // A writer locks its table before it evaluates a default or runs a trigger.
        const SQL: &str = "
            WITH locks AS MATERIALIZED (SELECT * FROM pg_locks WHERE locktype = 'relation')
            SELECT ARRAY(
                SELECT DISTINCT writer.virtualtransaction
                FROM locks own JOIN locks writer USING (database, relation)
                JOIN pg_class c ON c.oid = relation
                WHERE own.pid = pg_backend_pid() AND writer.mode = 'RowExclusiveLock'
                  AND relkind IN ('r', 'p') AND relnamespace <> 'pg_catalog'::regnamespace)";
        let (time, mut writers) = (now(session).await?, Vec::new());
        if let Session::Postgres(client) = session {
            let row = client.query_typed_one(SQL, &[]).await;
            writers = row.and_then(|row| row.try_get(0)).map_err(failed)?;
        }
        Ok(Self { time, incrementing, writers, mysql: None, since: Instant::now() })
    }

    /// Waits for MySQL's writers of a table's rows `FROM … WHERE …`, or for all of them.
    pub(super) fn wait_for(&mut self, rows: Option<String>, waits_for_all: bool) {
        self.mysql = Some(mysql::Writers::new(self.time, rows, waits_for_all));
    }

    pub(super) fn is_reached(&self) -> bool {
        self.writers.is_empty() && self.mysql.is_none()
    }

    /// Forgets the writers that have ended. Returns a problem if one has been running for long.
    pub(super) async fn update(&mut self, session: &Session) -> Result<Option<String>> {
        const SQL: &str = "
            SELECT DISTINCT virtualtransaction, pid FROM pg_locks
            WHERE virtualtransaction = ANY($1) ORDER BY pid";
        let problem = |advice| format!("an open transaction may still add earlier rows; {advice}");
        let Session::Postgres(client) = session else {
            let Some(writers) = &mut self.mysql else { return Ok(None) };
            let advice = writers.update(session).await.map_err(failed)?;
            self.mysql.take_if(|_| advice.is_none());
            return Ok(advice.filter(|_| self.since.elapsed() >= PROBLEM_AFTER).map(problem));
        };
        let rows = client.query_typed(SQL, &[(&self.writers, Type::TEXT_ARRAY)]).await;
        let rows = rows.map_err(failed)?;
        let writers = rows.iter().map(|row| row.try_get(0));
        self.writers = writers.collect::<Result<_, _>>().map_err(failed)?;
        let Some(row) = rows.first().filter(|_| self.since.elapsed() >= PROBLEM_AFTER) else {
            return Ok(None);
        };
        let advice = match row.try_get::<_, Option<i32>>(1).map_err(failed)? {
            Some(pid) => format!("end it, for example with SELECT pg_terminate_backend({pid})"),
            None => "commit it or roll it back; pg_prepared_xacts lists it".to_owned(),
        };
        Ok(Some(problem(advice)))
    }
}
