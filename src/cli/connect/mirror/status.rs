//! How far a mirror's snapshot is, and how many changes its Iceberg tables lack.

use std::{collections::BTreeSet, time::Duration};

use indicatif::HumanBytes;
use ottla_client::{Client, OffsetSpec, Partition, WireError};
use ottla_core::base::shell_word;
use serde::Serialize;
use serde_json::Value;
use tokio::time::{Instant, sleep};

use super::{
    connector::Action,
    plan::{Plan, Table},
    state::{self, TableState},
};
use crate::{
    common::{
        failure::Failure,
        output::{self, EVERY, Out, cells, printable, printable_lines, warn, warn_text},
    },
    connect::{ConnectError, client::ConnectClient, iceberg::GROUP, report},
};

const POLL: Duration = Duration::from_millis(500);
const RESTART_WAIT: Duration = Duration::from_secs(5);
/// How long after a resync's snapshot the sink may take to resume the paused topic.
const RESUME_WAIT: Duration = Duration::from_secs(30);

/// The counts are of offsets, so they include the markers of the capture's transactions.
#[derive(Default, Serialize)]
struct Progress {
    table: String,
    state: TableState,
    captured: i64,
    committed: i64,
    lag: i64,
    /// What retention has deleted before the sink committed it.
    lost: i64,
    has_topic: bool,
    /// `None` if the catalog did not respond.
    has_iceberg_table: Option<bool>,
}

impl Progress {
    /// What the numbers do not show.
    fn warnings(
        &self,
        copy: &str,
        is_snapshot_complete: bool,
        mirror: &str,
    ) -> impl Iterator<Item = String> {
        let (Self { table, lost, .. }, compare) =
            (self, format!("run 'ottla connect compare {}'", shell_word(mirror)));
        let retention = (*lost > 0).then(|| {
            format!("retention has deleted {lost} offset(s) of {table} that the sink had not committed; pass --resync {}", shell_word(table))
        });
        let absence = match (self.has_topic, self.has_iceberg_table) {
            _ if !is_snapshot_complete || self.lag > 0 || self.state.needs_operator() => None,
            (false, Some(false)) => Some(format!(
                "{table} has had no rows, so {copy} does not exist yet; its first row creates it"
            )),
            (true, Some(false)) => Some(format!(
                "{copy} does not exist, because it was dropped or {table} has had no rows; {compare}"
            )),
            (false, Some(true)) => Some(format!(
                "the topic of {table} does not exist, and the table's next change creates it. If it \
                 was deleted, {copy} lacks the changes that the sink had not committed; {compare}"
            )),
            _ => None,
        };
        retention.into_iter().chain(absence)
    }
}

#[derive(Serialize)]
pub(super) struct Status {
    is_snapshot_complete: bool,
    /// The part of the database's log that the capture has yet to read, if that is known.
    unread_bytes: Option<u64>,
    /// How long the oldest change in the sink has waited for its commit. `None` unless it commits.
    commit_lag_ms: Option<u64>,
    tables: Vec<Progress>,
    connectors: [report::Status; 2],
}

impl Status {
    async fn read(plan: &Plan, workers: &ConnectClient, client: &Client) -> Result<Self, Failure> {
        let (capture, sink) = (&plan.capture.name, &plan.sink.name);
        let connectors: [report::Status; 2] = [
            workers.get(&capture.path("/status")).await?,
            workers.get(&sink.path("/status")).await?,
        ];
        // Before the topics, which then have every row of a complete snapshot.
        let snapshot: Value = workers.get(&capture.path("/snapshot")).await?;
        let repairs = state::of_capture(&workers.get(&capture.path("/offsets")).await?);
        let metrics: Value = workers.get(&sink.path("/metrics")).await?;
        let tasks = metrics["tasks"].as_array().into_iter().flatten();
        let commit_lag_ms = tasks.filter_map(|task| task["commits"]["lag_ms"].as_u64()).max();
        let commit_lag_ms =
            commit_lag_ms.filter(|_| connectors[1].states().all(report::State::is_working));
        let group = plan.sink.config.get(GROUP).cloned();
        let group = group.unwrap_or_else(|| format!("connect-{}", sink.as_str()));
        let committed = client.committed(&group, None).await?;
        let is_assigned = client.describe_group(&group).await.is_ok_and(|it| it.state == "Stable");

        let topics = Vec::from_iter(plan.tables.iter().map(|table| &*table.topic));
        client.refresh(&topics, false).await?;
        let (view, mut partitions) = (client.view(), Vec::new());
        for topic in topics {
            // A table without rows has no topic yet.
            if view.errors.get(topic) == Some(&WireError::TopicAuthorizationFailed) {
                client.topic(topic).await?;
            }
            let count = view.topic(topic).map_or(0, |it| it.partitions.len() as i32);
            partitions.extend((0..count).map(|index| Partition::new(topic, index)));
        }
        let specs = |spec| Vec::from_iter(partitions.iter().map(|it| (it.clone(), spec)));
        let starts = client.list_offsets(&specs(OffsetSpec::Earliest)).await?;
        let ends = client.list_stable_offsets(&specs(OffsetSpec::Latest)).await?;
        let mut tables = Vec::new();
        for table in &plan.tables {
            let mut traces = connectors[1].states().filter_map(|it| it.trace.as_deref());
            let paused =
                traces.any(|it| state::is_paused(it, &table.topic)).then_some(TableState::Paused);
            let state = repairs.get(&table.table).copied().or(paused).unwrap_or_default();
            let mut sum = Progress { table: table.table.clone(), state, ..Progress::default() };
            let at = |number| Partition::new(&*table.topic, number);
            for (partition, end) in ends.range(at(0)..=at(i32::MAX)) {
                let start = starts.get(partition).copied().flatten().unwrap_or(0);
                let next = committed.get(partition).map_or(0, |it| it.offset);
                sum.has_topic = true;
                sum.captured += end.unwrap_or(0);
                sum.committed += next;
                sum.lag += (end.unwrap_or(0) - next).max(0);
                sum.lost += (start - next).max(0);
            }
            tables.push(sum);
        }
        // A sink without partitions has no pending change either.
        let is_behind = tables.iter().any(|table| table.lag > 0);
        let commit_lag_ms = commit_lag_ms.filter(|millis| *millis > 0 || !is_behind || is_assigned);
        let is_snapshot_complete = snapshot["complete"] == true;
        Ok(Self { is_snapshot_complete, unread_bytes: None, commit_lag_ms, tables, connectors })
    }

    /// Adds what only the database and the catalog know. The rest is of use without it.
    async fn complete(&mut self, plan: &Plan, workers: &ConnectClient) {
        match workers.get::<Value>(&plan.capture.name.path("/backlog")).await {
            Ok(backlog) => self.unread_bytes = backlog["bytes"].as_u64(),
            Err(error) => warn(&format!("cannot read the capture's lag: {error}")),
        }
        match plan.sink.tables(workers).await {
            Ok(found) => {
                for (it, table) in self.tables.iter_mut().zip(&plan.tables) {
                    let copy = found.iter().find(|copy| copy.name == table.iceberg_table);
                    it.has_iceberg_table = copy.map(|copy| copy.exists);
                }
            }
            Err(error) => warn(&format!("cannot list the Iceberg tables: {error}")),
        }
    }

    /// The first Iceberg table that a query can read.
    pub(super) fn example<'a>(&self, plan: &'a Plan) -> &'a str {
        let index = self.tables.iter().position(|it| it.has_iceberg_table == Some(true));
        plan.tables.get(index.unwrap_or(0)).map_or("", |table| &table.iceberg_table)
    }

    pub(super) fn failure(&self) -> Option<ConnectError> {
        self.connectors.iter().find_map(|connector| {
            let failed = connector.states().find(|it| it.state == "FAILED")?;
            let (name, trace) = (printable(&connector.name), failed.trace.clone());
            Some(ConnectError::MirrorFailed { name, trace: trace.unwrap_or_default() })
        })
    }

    /// A resynced table is halted until its repair arrives, so it counts only if the command `has_waited`.
    pub(super) fn halted_tables(&self, plan: &Plan, has_waited: bool) -> Option<ConnectError> {
        let planned = self.tables.iter().zip(&plan.tables);
        let others = planned.filter(|(_, table)| has_waited || !table.is_resynced);
        let halted = others.map(|(it, _)| it).filter(|it| it.state.needs_operator());
        let names = Vec::from_iter(halted.map(|it| format!("{} ({})", it.table, it.state.name())));
        (!names.is_empty()).then(|| ConnectError::HaltedTables(printable(&names.join(", "))))
    }

    /// Whether every failure is that of a sink whose topic a resync of the plan may resume.
    fn awaits_resync(&self, plan: &Plan) -> bool {
        let is_resynced = |trace: &str| {
            plan.tables.iter().any(|it| it.is_resynced && state::is_paused(trace, &it.topic))
        };
        let states = self.connectors.iter().flat_map(report::Status::states);
        states
            .filter(|it| it.state == "FAILED")
            .all(|it| it.trace.as_deref().is_some_and(is_resynced))
    }

    /// The errors that tasks retry after, and their problems.
    fn warnings(&self) -> impl Iterator<Item = String> {
        self.connectors.iter().flat_map(|connector| {
            let traces = connector.states().filter(|it| it.state != "FAILED");
            traces.filter_map(|it| it.trace.as_deref()).map(|trace| {
                format!("connector {}: {}", printable(&connector.name), printable_lines(trace))
            })
        })
    }

    pub(super) fn print(&self, plan: &Plan, out: &mut Out) -> Result<(), Failure> {
        if out.is_json() {
            return Ok(());
        }
        let [capture, sink] = self.connectors.each_ref().map(|connector| {
            let other = connector.states().find(|it| it.state != "RUNNING");
            printable(other.map_or("RUNNING", |it| &it.state))
        });
        let snapshot = if self.is_snapshot_complete { "complete" } else { "in progress" };
        let unread = self.unread_bytes.map_or_else(
            || "unknown".to_owned(),
            |bytes| format!("{} of the database's log, including other tables", HumanBytes(bytes)),
        );
        let commit_lag = self.commit_lag_ms.map_or_else(
            || "unknown, because the sink does not commit".to_owned(),
            |millis| format!("{:.1} s", millis as f64 / 1000.0),
        );
        out.text(&format!(
            "Capture:    {capture}\nSink:       {sink}\nSnapshot:   {snapshot}\nUnread:     {unread}\n\
             Commit lag: {commit_lag}\n"
        ))?;
        let rows = Vec::from_iter(self.tables.iter().zip(&plan.tables));
        out.rows(
            &rows,
            &["table", "iceberg-table", "captured", "committed", "lag", "state"],
            |(it, table)| {
                let names = cells([&*it.table, &table.iceberg_table]).into_iter();
                let counts = [it.captured, it.committed, it.lag].map(|it| it.to_string());
                names.chain(counts).chain([it.state.name().to_owned()]).collect()
            },
        )?;
        out.legend("The numbers count each topic's offsets, which include transaction markers.")
    }
}

/// Returns the status. If a snapshot is due and `waits` is set, it first reports the progress until
/// the snapshot is in Iceberg, or until a connector fails, is paused or is stopped. It does not
/// wait for a paused topic, unless a resync is about to resume it.
pub(super) async fn follow(
    plan: &Plan,
    workers: &ConnectClient,
    client: &Client,
    waits: bool,
) -> Result<Status, Failure> {
    let estimate: u64 = plan.tables.iter().map(|table| table.estimated_rows).sum();
    let bar = output::progress(None, "snapshot");
    let (mut shown, started, mut reported_at) = (BTreeSet::new(), Instant::now(), Instant::now());
    let mut is_due = plan.tables.iter().any(|table| table.is_new || table.is_resynced);
    // When the snapshot was complete, and the end of each topic at that time.
    let mut ends: Option<(Instant, Vec<i64>)> = None;
    loop {
        let mut status = Status::read(plan, workers, client).await?;
        for warning in status.warnings().filter(|it| shown.insert(it.clone())) {
            bar.suspend(|| warn_text(&warning));
        }
        let Status { is_snapshot_complete, tables, connectors, .. } = &status;
        is_due |= !is_snapshot_complete || tables.iter().any(|it| it.committed == 0 && it.lag > 0);
        let planned = || tables.iter().zip(&plan.tables);
        let is_repairing =
            planned().any(|(it, table)| table.is_resynced && it.state == TableState::Repairing);
        if *is_snapshot_complete && !is_repairing && ends.is_none() {
            ends = Some((Instant::now(), tables.iter().map(|it| it.captured).collect()));
        }
        let may_resume = ends.as_ref().is_none_or(|(since, _)| since.elapsed() < RESUME_WAIT);
        let left = ends.as_ref().map(|(_, ends)| -> i64 {
            let left = |((it, table), end): ((&Progress, &Table), &i64)| match it.state {
                TableState::Streaming | TableState::Repairing => {
                    // A deleted topic has no lag, and never reaches its end.
                    (end - it.committed).clamp(0, it.lag)
                }
                TableState::Paused if table.is_resynced && may_resume => it.lag,
                TableState::Paused | TableState::Held => 0,
            };
            planned().zip(ends).map(left).sum()
        });
        let is_halted = |(it, planned): (&report::Status, bool)| {
            // A new capture is created as stopped, and its status follows the resume.
            !planned && ["PAUSED", "STOPPED"].contains(&&*it.connector.state)
        };
        let is_created = [&plan.capture, &plan.sink].map(|it| it.existing.is_none());
        // The status of an updated connector may still have its former failure.
        let is_restarting = started.elapsed() < RESTART_WAIT
            && [&plan.capture, &plan.sink].iter().any(|it| it.action() == Action::Update);
        if is_restarting && status.failure().is_some() {
            sleep(POLL).await;
            continue;
        }
        let has_failed = status.failure().is_some() && !(may_resume && status.awaits_resync(plan));
        let is_over = has_failed || connectors.iter().zip(is_created).any(is_halted);
        if !waits || !is_due || is_over || left == Some(0) {
            bar.finish_and_clear();
            let is_capture_halted = is_halted((&connectors[0], is_created[0]));
            status.complete(plan, workers).await;
            if is_capture_halted {
                warn(&format!(
                    "the capture is not running, so changes wait in the database; run 'ottla \
                     connect resume {}'",
                    shell_word(plan.capture.name.as_str())
                ));
            }
            for (it, table) in status.tables.iter().zip(&plan.tables) {
                it.warnings(&table.iceberg_table, status.is_snapshot_complete, &plan.name)
                    .for_each(|it| warn(&it));
            }
            return Ok(status);
        }
        let captured: i64 = tables.iter().map(|it| it.captured).sum();
        let (line, count) = match left {
            Some(left) => {
                ("snapshot read; records that wait for the next commit:".to_owned(), left)
            }
            None if estimate == 0 => ("snapshot in progress; records:".to_owned(), captured),
            None => (format!("snapshot of about {estimate} rows in progress; records:"), captured),
        };
        if bar.is_hidden() && reported_at.elapsed() >= EVERY {
            reported_at = Instant::now();
            output::tell(&bar, &format!("{line} {count}"))?;
        }
        bar.set_message(line);
        bar.set_position(count.unsigned_abs());
        sleep(POLL).await;
    }
}
