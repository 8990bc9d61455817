//! Connects to the server, checks its settings, and reads its place in the binlog.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use ottla_connect_api::{Error, Result, Sandbox};
use ottla_connect_database::mysql::{self, Client, Failure, quote_literal};
use tokio::time::{Instant, sleep};

use super::{
    binlog::GtidSet,
    position::{Coordinates, Point},
    settings::Settings,
    stamp::Stamp,
    types,
};

/// The server must not close a session while the cluster is slow to accept records.
const SESSION_TIMEOUT_S: u32 = 86_400;
const VISIBILITY_POLL: Duration = Duration::from_millis(5);

/// Each variable with the value that the stream needs.
const REQUIRED: [(&str, &str); 4] = [
    ("binlog_format", "ROW"),
    ("binlog_row_image", "FULL"),
    ("binlog_row_metadata", "FULL"),
    ("binlog_row_value_options", ""),
];

pub(super) async fn connect(settings: &Settings, sandbox: &Sandbox) -> Result<Client> {
    let mut client = mysql::connect(&settings.server, sandbox).await?;
    for sql in &settings.initial_statements {
        client.execute(sql).await.map_err(|it| it.context("database.initial.statements failed"))?;
    }
    client.execute(types::SESSION).await?;
    let lock_s = settings.wait_timeout().as_secs();
    let sql = format!(
        "SET SESSION net_write_timeout = {SESSION_TIMEOUT_S}, wait_timeout = {SESSION_TIMEOUT_S},
             lock_wait_timeout = {lock_s}, sql_select_limit = 18446744073709551615, {} = 0",
        if client.server().is_mariadb() { "max_statement_time" } else { "max_execution_time" }
    );
    client.execute(&sql).await?;
    Ok(client)
}

/// Why the stream cannot continue at its position.
pub(super) struct Discontinuity {
    pub reason: String,
    /// Whether only a part of the binlog is lost, as opposed to a restored or another server.
    pub is_same_history: bool,
}

/// What the connector needs to know of the server that it is connected to.
#[derive(Debug, Clone)]
pub(super) struct Facts {
    pub is_mariadb: bool,
    /// Tells whether a file and a position refer to this server.
    pub identity: Arc<str>,
    variables: BTreeMap<String, String>,
}

impl Facts {
    pub(super) async fn read(client: &mut Client) -> Result<Self> {
        let sql = "SHOW GLOBAL VARIABLES WHERE Variable_name IN ('log_bin', 'binlog_format',
            'binlog_row_image', 'binlog_row_metadata', 'binlog_row_value_options',
            'binlog_checksum', 'binlog_rows_query_log_events', 'binlog_annotate_row_events',
            'gtid_mode', 'server_id', 'server_uuid', 'log_slave_updates', 'log_replica_updates',
            'lower_case_table_names', 'gtid_domain_id')";
        let rows = client.query(sql).await?;
        let variables: BTreeMap<_, _> =
            rows.iter().map(|it| (it.string(0), it.string(1))).collect();
        let identity = variables.get("server_uuid").or_else(|| variables.get("server_id"));
        let identity = identity.map_or("", String::as_str).into();
        Ok(Self { is_mariadb: client.server().is_mariadb(), identity, variables })
    }

    /// Fails if a setting is in the stream's way.
    pub(super) async fn check(client: &mut Client) -> Result<Self> {
        let facts = Self::read(client).await?;
        let blockers = facts.blockers(client).await;
        if blockers.is_empty() { Ok(facts) } else { Err(Error::fatal(blockers.join("\n"))) }
    }

    pub(super) fn get(&self, variable: &str) -> &str {
        self.variables.get(variable).map_or("", String::as_str)
    }

    /// Fails if another connection has reached another server.
    pub(super) fn check_identity(&self, other: Option<&Arc<str>>) -> Result<()> {
        if other.is_some_and(|other| *other != self.identity) {
            return Err(Error::retriable("database.hostname now leads to another server"));
        }
        Ok(())
    }

    pub(super) fn has_gtids(&self) -> bool {
        self.is_mariadb || self.get("gtid_mode") == "ON"
    }

    pub(super) fn folds_case(&self) -> bool {
        self.get("lower_case_table_names") == "1"
    }

    /// The statement that sets a variable.
    pub(super) fn fix(&self, variable: &str, value: &str) -> String {
        let own = if self.is_mariadb {
            "add it to the option file, and run: SET GLOBAL"
        } else {
            "run: SET PERSIST"
        };
        format!(
            "on a managed server, set it in the parameter group or the flags; otherwise {own} \
             {variable} = '{value}';"
        )
    }

    /// Each setting that keeps the binlog from having all that the stream needs, with its fix.
    pub(super) async fn blockers(&self, client: &mut Client) -> Vec<String> {
        let mut found = Vec::new();
        if self.get("log_bin") != "ON" {
            found.push(
                "the server has no binlog; add log_bin to its option file, and restart it".into(),
            );
        }
        if !self.variables.contains_key("binlog_row_metadata") {
            found.push(
                "the server lacks binlog_row_metadata; upgrade to MySQL 8 or MariaDB 10.5".into(),
            );
        }
        for (name, needed) in REQUIRED {
            if let Some(value) = self.variables.get(name).filter(|value| *value != needed) {
                let fix = self.fix(name, needed);
                found.push(format!("{name} is '{value}', and must be '{needed}'; {fix}"));
            }
        }
        let mut names = ["log_replica_updates", "log_slave_updates"].into_iter();
        if let Some(name) = names.find(|name| self.get(name) == "OFF")
            && client.query("SHOW REPLICA STATUS").await.is_ok_and(|rows| !rows.is_empty())
        {
            found.push(format!(
                "the server is a replica that does not log what it replicates; add {name}=ON to \
                 its option file, and restart it"
            ));
        }
        found
    }

    /// The end of the binlog. MariaDB's GTIDs need [`Self::complete`].
    pub(super) async fn end(&self, client: &mut Client) -> Result<Point> {
        let status = status(client).await?;
        let Some(row) = status.first() else { return Ok(Point::default()) };
        let has_gtids = self.has_gtids() && !self.is_mariadb;
        let gtids = has_gtids.then(|| row.string(4).replace("\\n", "").parse()).transpose()?;
        let at = Coordinates::new(&row.string(0), row.parse(1).unwrap_or_default());
        Ok(Point { at, gtids, server: Some(self.identity.clone()) })
    }

    /// Adds MariaDB's GTIDs to a point. The server reads the file up to it.
    pub(super) async fn complete(&self, client: &mut Client, mut point: Point) -> Result<Point> {
        if self.is_mariadb && !point.at.file.is_empty() {
            let Coordinates { file, position } = &point.at;
            let sql = format!("SELECT BINLOG_GTID_POS({}, {position})", quote_literal(file));
            point.gtids = client.query_value(&sql).await?.as_deref().map(str::parse).transpose()?;
        }
        Ok(point)
    }

    /// In MariaDB, the point up to which the session sees transactions, without its GTIDs.
    pub(super) async fn visible(&self, client: &mut Client) -> Result<Point> {
        let rows = client.query("SHOW SESSION STATUS LIKE 'binlog\\_snapshot\\_%'").await?;
        let value = |end| rows.iter().find(|it| it.string(0).ends_with(end)).map(|it| it.string(1));
        let position = value("position").and_then(|it| it.parse().ok()).unwrap_or_default();
        let at = Coordinates::new(&value("file").unwrap_or_default(), position);
        Ok(Point { at, gtids: None, server: Some(self.identity.clone()) })
    }

    /// Why the binlog cannot continue at `point`, if it cannot. A server that may still catch up is a
    /// retriable error.
    pub(super) async fn discontinuity(
        &self,
        client: &mut Client,
        settings: &Settings,
        sandbox: &Sandbox,
        point: &Point,
        stamp: &Stamp,
    ) -> Result<Option<Discontinuity>> {
        let replaced = |reason| Some(Discontinuity { reason, is_same_history: false });
        let is_same_history = point.server.as_ref() == Some(&self.identity);
        let purged_by = |reason| Some(Discontinuity { reason, is_same_history });
        let files = files(client).await?;
        if let Some(reset) = stamp.reset(settings, sandbox, self, &files).await? {
            return Ok(replaced(reset));
        }
        let Some(gtids) = self.usable_gtids(settings, point) else {
            let Point { at, server, .. } = point;
            let size = files.iter().find(|it| it.file == at.file).map(|it| it.position);
            return Ok(if server.as_ref().is_some_and(|it| *it != self.identity) {
                replaced(format!(
                    "{at} is a position on another server, and the offset has no usable GTIDs"
                ))
            } else if size.is_none() {
                purged_by(format!("the server no longer has the binlog of {at}"))
            } else if size < Some(at.position) {
                replaced(format!("the binlog ends before {at}"))
            } else {
                None
            });
        };
        let variable = if self.is_mariadb { "gtid_binlog_pos" } else { "gtid_executed" };
        let mut missing = gtids.subtract(&gtid_variable(client, variable).await?);
        missing.retain_sources(|source| settings.gtid_sources.accepts(source));
        if !missing.is_empty() {
            return Err(Error::retriable(format!(
                "the server lacks the transactions {:.1000}, which the connector has read; wait \
                 until this replica catches up, or, if they are lost, reset the offsets",
                missing.to_string()
            )));
        }
        let mut purged = self.purged(client, &files).await?.subtract(gtids);
        purged.retain_sources(|source| settings.gtid_sources.accepts(source));
        let reason = format!(
            "the server has purged the binlog of the transactions {:.1000}",
            purged.to_string()
        );
        Ok(purged_by(reason).filter(|_| !purged.is_empty()))
    }

    /// The transactions before the oldest of `files`.
    pub(super) async fn purged(
        &self,
        client: &mut Client,
        files: &[Coordinates],
    ) -> Result<GtidSet> {
        if !self.is_mariadb {
            return gtid_variable(client, "gtid_purged").await;
        }
        let at = Coordinates { position: 4, ..files.first().cloned().unwrap_or_default() };
        Ok(self.complete(client, Point { at, ..Point::default() }).await?.gtids.unwrap_or_default())
    }

    /// The GTIDs by which the stream resumes at `point`, unless it resumes by file.
    pub(super) fn usable_gtids<'a>(
        &self,
        settings: &Settings,
        point: &'a Point,
    ) -> Option<&'a GtidSet> {
        let is_other = point.server.as_ref().is_some_and(|it| *it != self.identity);
        let gtids = point.gtids.as_ref().filter(|it| !it.is_empty() || is_other);
        gtids.filter(|_| self.has_gtids() && !settings.resumes_by_file)
    }
}

/// The [`origin`](super::position::Position::origin) of a point that is about to be read.
pub(super) async fn origin(client: &mut Client) -> Result<Option<(u32, u32)>> {
    let rows = client.query("SELECT UNIX_TIMESTAMP(), @@server_id").await?;
    Ok(rows.first().and_then(|row| row.parse(0).zip(row.parse(1))))
}

pub(super) fn cannot_resume(reason: &str) -> Error {
    Error::fatal(format!(
        "cannot resume, because {reason}; for a new snapshot, which delivers no missed deletes, \
         set snapshot.mode=when_needed or reset the connector's offsets"
    ))
}

/// A table can disappear after it was listed.
pub(super) fn retry_if_dropped(failure: Failure) -> Error {
    if matches!(failure.code(), Some(1049 | 1146)) {
        Error::retriable(failure)
    } else {
        failure.into()
    }
}

async fn gtid_variable(client: &mut Client, name: &str) -> Result<GtidSet> {
    client.query_value(&format!("SELECT @@GLOBAL.{name}")).await?.unwrap_or_default().parse()
}

/// Adds the statement that grants `privilege` to the error of a denied command.
pub(super) async fn denied(client: &mut Client, failure: Failure, privilege: &str) -> Error {
    if !matches!(failure.code(), Some(1045 | 1227)) {
        return failure.into();
    }
    Error::fatal(grant(client, privilege, "*.*").await)
}

pub(super) async fn grant(client: &mut Client, privilege: &str, object: &str) -> String {
    let account = client.query_value("SELECT CURRENT_USER()").await.ok().flatten();
    let (user, host) =
        account.as_deref().and_then(|it| it.rsplit_once('@')).unwrap_or(("user", "%"));
    format!("the user lacks {privilege}; run: GRANT {privilege} ON {object} TO '{user}'@'{host}';")
}

async fn monitor(client: &mut Client, sql: &str) -> Result<Vec<mysql::Row>> {
    match client.query(sql).await {
        Ok(rows) => Ok(rows),
        Err(failure) => Err(denied(client, failure, "REPLICATION CLIENT").await),
    }
}

/// Has the file, the position, the included and the excluded databases, and MySQL's GTIDs.
pub(super) async fn status(client: &mut Client) -> Result<Vec<mysql::Row>> {
    let is_renamed = !client.server().is_mariadb() && client.server().version >= (8, 2, 0);
    monitor(client, if is_renamed { "SHOW BINARY LOG STATUS" } else { "SHOW MASTER STATUS" }).await
}

/// The end of each binlog file, from the oldest.
pub(super) async fn files(client: &mut Client) -> Result<Vec<Coordinates>> {
    let rows = monitor(client, "SHOW BINARY LOGS").await?;
    Ok(rows.iter().map(|it| Coordinates::new(&it.string(0), it.parse(1).unwrap_or(0))).collect())
}

/// Whether the Performance Schema shows all sessions to this one.
pub(super) async fn sees_threads(client: &mut Client) -> bool {
    let found = client.query_value("SELECT 1 FROM performance_schema.threads LIMIT 1").await;
    matches!(found, Ok(Some(_)))
}

/// Waits for the commits in progress. MySQL logs a transaction before queries see it.
pub(super) async fn await_commits(client: &mut Client, timeout: Duration) -> Result<()> {
    // The first needs SELECT, and the second PROCESS. The server's own threads keep their last
    // state while they are idle.
    const QUERIES: [&str; 2] = [
        "SELECT CONCAT_WS(' ', t.THREAD_ID, EVENT_ID) FROM performance_schema.threads t
         LEFT JOIN performance_schema.events_statements_current USING (THREAD_ID)
         WHERE PROCESSLIST_STATE RLIKE 'handler commit|semi-sync ACK'
           AND PROCESSLIST_ID IS NOT NULL AND PROCESSLIST_COMMAND NOT IN ('Daemon', 'Sleep')",
        "SELECT ID FROM information_schema.PROCESSLIST
         WHERE STATE RLIKE 'handler commit|semi-sync ACK' AND COMMAND NOT IN ('Daemon', 'Sleep')",
    ];
    let (deadline, mut earlier) = (Instant::now() + timeout, None::<Vec<String>>);
    let sql = QUERIES[usize::from(!sees_threads(client).await)];
    loop {
        let mut now: Vec<_> = client.query(sql).await?.iter().map(|row| row.string(0)).collect();
        now.retain(|it| earlier.as_ref().is_none_or(|earlier| earlier.contains(it)));
        if now.is_empty() {
            return Ok(());
        } else if Instant::now() > deadline {
            return Err(uncommitted());
        }
        earlier = Some(now);
        sleep(VISIBILITY_POLL).await;
    }
}

pub(super) fn uncommitted() -> Error {
    Error::retriable(
        "a logged transaction is not visible yet, as when it waits for a semisynchronous replica; \
         check SHOW PROCESSLIST",
    )
}
