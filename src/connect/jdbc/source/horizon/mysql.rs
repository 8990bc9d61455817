//! Waits for the writers before a horizon on MySQL, which does not list a table's writers.
//!
//! A row gets the time at which its statement started. So the statements from before the horizon
//! must end first, and all their rows are then written. Next, their transactions must end. A locking
//! read finds those of a table. It does not reach into a query or a view, which therefore wait for
//! every transaction that has written anything.

use std::time::Duration;

use ottla_connect_api::Error;
use tokio::time::Instant;

use crate::{
    session::{Cause, Fault, Session},
    source::options::Options,
    time::MICROS_PER_SECOND,
};

const TRANSACTIONS: &str = "information_schema.innodb_trx";
/// The server refreshes that list only after 100 ms without a read.
const SHORTEST_PAUSE: Duration = Duration::from_millis(110);
const LONGEST_PAUSE: Duration = Duration::from_secs(5);

pub(super) struct Writers {
    /// The horizon's second, until the statements up to it have ended.
    second: Option<i64>,
    /// The locking read, until it has succeeded.
    probe: Option<String>,
    /// The ID and the session of each transaction, or `None` until they are listed.
    transactions: Option<Vec<(String, String)>>,
    list_at: Instant,
    pause: Duration,
}

impl Writers {
    /// `rows` is a table's `FROM … WHERE …`.
    pub(super) fn new(time: i64, rows: Option<String>, waits_for_all: bool) -> Self {
        Self {
            second: Some(time / MICROS_PER_SECOND),
            // No row matches the added condition, so the server releases each lock immediately.
            probe: rows.map(|rows| format!("SELECT 1 {rows} AND RAND() < 0 LOCK IN SHARE MODE")),
            transactions: (!waits_for_all).then(Vec::new),
            list_at: Instant::now(),
            pause: SHORTEST_PAUSE,
        }
    }

    /// Returns how to end a remaining writer, or `None` if all have ended.
    pub(super) async fn update(&mut self, session: &Session) -> Result<Option<String>, Fault> {
        if let Some(second) = self.second {
            // MariaDB rounds a statement's age down, so its start can appear to be a second later.
            let sql = format!(
                "SELECT id FROM information_schema.processlist
                 WHERE UNIX_TIMESTAMP() - time <= {second} + 1 AND info NOT LIKE 'select%'
                   AND LEFT(info, 4096) REGEXP '(^|[^a-z_])(insert|update|replace|load)[^a-z_]'"
            );
            if let Some(id) = session.number(&sql).await? {
                return Ok(Some(format!("end it, for example with KILL {id}")));
            }
            self.second = None;
        }
        if let Some(probe) = &self.probe {
            match session.execute(probe).await {
                Err(fault) if fault.cause == Cause::LockTimeout => {
                    return Ok(Some(format!("end it; {TRANSACTIONS} lists it")));
                }
                result => self.probe = result.map(|()| None)?,
            }
        }
        if self.transactions.as_ref().is_none_or(|it| !it.is_empty())
            && Instant::now() >= self.list_at
        {
            self.list(session).await?;
        }
        Ok(match self.transactions.as_deref() {
            None => {
                Some(format!("{TRANSACTIONS} is out of date; let other clients read it less often"))
            }
            Some([]) => None,
            Some([(_, id), ..]) if id == "0" => {
                Some("commit it or roll it back; XA RECOVER lists it".into())
            }
            Some([(_, id), ..]) => Some(format!("end it, for example with KILL {id}")),
        })
    }

    /// The list is current if it shows the very statement that reads it.
    async fn list(&mut self, session: &Session) -> Result<(), Fault> {
        let sql = format!(
            "SELECT trx_query LIKE '%{}%', trx_rows_modified > 0, trx_id, trx_mysql_thread_id
             FROM {TRANSACTIONS}",
            rand::random::<u128>()
        );
        session.execute("START TRANSACTION WITH CONSISTENT SNAPSHOT").await?;
        let rows = session.query(&sql).await?;
        session.execute("ROLLBACK").await?;
        if rows.iter().any(|row| row.number(0) == Some(1)) {
            let is_awaited = |id: &str| {
                self.transactions.as_ref().is_none_or(|all| all.iter().any(|it| it.0 == id))
            };
            let open =
                rows.iter().filter(|row| row.number(1) == Some(1) && is_awaited(row.text(2)));
            self.transactions =
                Some(open.map(|row| (row.text(2).into(), row.text(3).into())).collect());
        } else {
            self.pause = LONGEST_PAUSE.min(self.pause * 2);
        }
        self.list_at = Instant::now() + rand::random_range(SHORTEST_PAUSE..=self.pause);
        Ok(())
    }
}

/// Whether polls wait for all transactions, and a warning if they cannot see all statements. Fails
/// if they must wait for transactions that the user cannot see.
pub(in crate::source) async fn check_visibility(
    session: &Session,
    options: &Options,
) -> Result<(bool, Option<String>), Fault> {
    let is_derived = options.query.is_some() || options.relation_kinds.contains(&"v");
    let has_position = options.uses_timestamp || options.uses_incrementing;
    if !(matches!(session, Session::MySql(_)) && has_position) {
        return Ok((false, None));
    }
    match session.execute(&format!("SELECT count(*) FROM {TRANSACTIONS}")).await {
        Err(fault) if fault.cause == Cause::MissingPrivilege => {}
        result => return result.map(|()| (is_derived, None)),
    }
    // The user has stated how late a commit can be.
    if options.uses_timestamp && options.config.number("timestamp.delay.interval.ms") > 0 {
        return Ok((false, None));
    }
    let rows = session.query("SELECT CURRENT_USER()").await?;
    let account = rows.first().and_then(|row| row.text(0).rsplit_once('@')).unwrap_or_default();
    let [user, host] = <[&str; 2]>::from(account).map(|it| it.replace('`', "``"));
    let row =
        if is_derived { "commits after a later one" } else { "a blocked statement writes late" };
    let message = format!(
        "the user cannot see other sessions, so a poll could miss a row that {row}; use a \
         timestamp with timestamp.delay.interval.ms above the longest transaction, or run: GRANT \
         PROCESS ON *.* TO `{user}`@`{host}`"
    );
    if is_derived { Err(Error::fatal(message).into()) } else { Ok((false, Some(message))) }
}
