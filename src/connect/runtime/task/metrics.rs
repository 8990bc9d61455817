//! The counters of tasks, for Prometheus and for the REST API.

use std::{
    collections::{BTreeMap, VecDeque},
    time::Duration,
};

use metrics::{Counter, Gauge, counter, gauge};
use ottla_connect_api::{Commits, TaskId};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

/// The number of seconds over which the rate is averaged.
const WINDOW_SECONDS: u64 = 10;
/// The shortest time between two log lines about the records of one reason.
const LOG_INTERVAL: Duration = Duration::from_secs(60);

/// A snapshot of one task's counters, as the REST API returns it.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct TaskMetrics {
    pub task: u32,
    /// Records that a source produced or a sink accepted, including repeats after a restart.
    pub records: u64,
    /// The size of their serialized keys and values.
    pub bytes: u64,
    /// Failed records and failed runs of the task.
    pub errors: u64,
    /// Records that `errors.tolerance=all` skipped.
    pub skipped: u64,
    pub records_per_second: f64,
    /// The number of current problems.
    pub(crate) problems: usize,
    /// The number of a sink's topics that have failed, if there are any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) paused_topics: Option<usize>,
    pub(crate) skipped_by_reason: BTreeMap<String, u64>,
    /// Only for a sink whose rows become visible in commits.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) commits: Option<CommitMetrics>,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct CommitMetrics {
    count: u64,
    rows: u64,
    pending_rows: u64,
    /// How long the oldest pending row has waited.
    lag_ms: u64,
}

/// The skipped records of one reason.
#[derive(Debug)]
struct Tally {
    counter: Counter,
    total: u64,
    logged: u64,
    logged_at: Option<Instant>,
}

impl Tally {
    /// The number of records that the log lacks, if a line is due.
    fn take_due(&mut self, now: Instant) -> Option<u64> {
        if self.total == self.logged || self.logged_at.is_some_and(|at| now - at < LOG_INTERVAL) {
            return None;
        }
        self.logged_at = Some(now);
        Some(self.total - std::mem::replace(&mut self.logged, self.total))
    }
}

#[derive(Debug, Default)]
struct Totals {
    reasons: BTreeMap<&'static str, Tally>,
    /// Without the rate and the counts by reason.
    snapshot: TaskMetrics,
    /// The records of each recent second since the start.
    seconds: VecDeque<(u64, u64)>,
}

#[derive(Debug)]
pub(super) struct Counters {
    id: TaskId,
    started: Instant,
    totals: Mutex<Totals>,
    records: Counter,
    bytes: Counter,
    errors: Counter,
    skipped: Counter,
    problems: Gauge,
    pub(super) dead_letters: Counter,
    pub(super) retries: Counter,
}

impl Counters {
    pub(super) fn new(id: &TaskId) -> Self {
        let labels = [("connector", id.connector.clone()), ("task", id.task.to_string())];
        let snapshot = TaskMetrics { task: id.task, ..TaskMetrics::default() };
        Self {
            id: id.clone(),
            started: Instant::now(),
            totals: Mutex::new(Totals { snapshot, ..Totals::default() }),
            records: counter!("ottla_connect_records_total", &labels),
            bytes: counter!("ottla_connect_bytes_total", &labels),
            errors: counter!("ottla_connect_errors_total", &labels),
            skipped: counter!("ottla_connect_skipped_records_total", &labels),
            problems: gauge!("ottla_connect_task_problems", &labels),
            dead_letters: counter!("ottla_connect_dead_letter_records_total", &labels),
            retries: counter!("ottla_connect_retries_total", &labels),
        }
    }

    pub(super) fn add_records(&self, records: usize, bytes: usize) {
        let (records, bytes) = (records as u64, bytes as u64);
        self.records.increment(records);
        self.bytes.increment(bytes);
        let now = self.started.elapsed().as_secs();
        let mut totals = self.totals.lock();
        totals.snapshot.records += records;
        totals.snapshot.bytes += bytes;
        match totals.seconds.back_mut() {
            Some((second, count)) if *second == now => *count += records,
            _ => {
                totals.seconds.retain(|(second, _)| second + WINDOW_SECONDS >= now);
                totals.seconds.push_back((now, records));
            }
        }
    }

    pub(super) fn add_error(&self) {
        self.errors.increment(1);
        self.totals.lock().snapshot.errors += 1;
    }

    pub(super) fn add_skipped(&self) {
        self.add_error();
        self.skipped.increment(1);
        self.totals.lock().snapshot.skipped += 1;
    }

    /// Also logs the records that earlier calls could not, so `count` may be zero.
    pub(super) fn add_by_reason(&self, reason: &'static str, count: u64) {
        let (task, mut totals) = (&self.id, self.totals.lock());
        let tally = totals.reasons.entry(reason).or_insert_with(|| {
            let labels = [
                ("connector", task.connector.clone()),
                ("task", task.task.to_string()),
                ("reason", reason.to_owned()),
            ];
            let counter = counter!("ottla_connect_skipped_by_reason_total", &labels);
            Tally { counter, total: 0, logged: 0, logged_at: None }
        });
        tally.counter.increment(count);
        tally.total = tally.total.saturating_add(count);
        if let Some(count) = tally.take_due(Instant::now()) {
            tracing::info!(%task, reason, count, "skipped records");
        }
    }

    pub(super) fn set_problems(&self, count: usize) {
        // A difference, because the task's next incarnation on this worker shares the gauge.
        let before = std::mem::replace(&mut self.totals.lock().snapshot.problems, count);
        self.problems.increment(count as f64 - before as f64);
    }

    pub(super) fn set_paused_topics(&self, count: usize) {
        let current = (count > 0).then_some(count);
        let before = std::mem::replace(&mut self.totals.lock().snapshot.paused_topics, current);
        if before != current {
            let labels =
                [("connector", self.id.connector.clone()), ("task", self.id.task.to_string())];
            let change = count as f64 - before.unwrap_or(0) as f64;
            gauge!("ottla_connect_paused_topics", &labels).increment(change);
        }
    }

    /// Adds what a run has committed between two readings, and shows what it has pending.
    pub(super) fn add_commits(&self, before: Commits, now: Commits) {
        let labels = [("connector", self.id.connector.clone()), ("task", self.id.task.to_string())];
        let (count, rows) = (now.count - before.count, now.rows - before.rows);
        let lag = now.pending_since.map_or(Duration::ZERO, |since| since.elapsed());
        counter!("ottla_connect_commits_total", &labels).increment(count);
        counter!("ottla_connect_committed_rows_total", &labels).increment(rows);
        gauge!("ottla_connect_pending_rows", &labels).set(now.pending_rows as f64);
        gauge!("ottla_connect_commit_lag_seconds", &labels).set(lag.as_secs_f64());
        let commits = &mut self.totals.lock().snapshot.commits;
        let total = commits.unwrap_or_default();
        *commits = Some(CommitMetrics {
            count: total.count + count,
            rows: total.rows + rows,
            pending_rows: now.pending_rows,
            lag_ms: lag.as_millis() as u64,
        });
    }

    /// A run that ends discards its pending rows.
    pub(super) fn clear_pending_rows(&self) {
        if self.totals.lock().snapshot.commits.is_some() {
            self.add_commits(Commits::default(), Commits::default());
        }
    }

    pub(super) fn snapshot(&self) -> TaskMetrics {
        let elapsed = self.started.elapsed();
        let first = elapsed.as_secs().saturating_sub(WINDOW_SECONDS);
        let totals = self.totals.lock();
        let recent = totals.seconds.iter().filter(|(second, _)| *second >= first);
        let records: u64 = recent.map(|(_, count)| count).sum();
        let seconds = (elapsed.as_secs_f64() - first as f64).max(1.0);
        let mut metrics = totals.snapshot.clone();
        metrics.records_per_second = records as f64 / seconds;
        for (reason, tally) in &totals.reasons {
            metrics.skipped_by_reason.insert((*reason).to_owned(), tally.total);
        }
        metrics
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_reason_is_logged_immediately_and_then_once_a_minute() {
        let mut tally = Tally { counter: Counter::noop(), total: 0, logged: 0, logged_at: None };
        let start = Instant::now();
        let lines =
            [(0, 2), (1, 3), (59, 1), (60, 0), (200, 0), (201, 1)].map(|(second, count)| {
                tally.total += count;
                tally.take_due(start + Duration::from_secs(second))
            });
        assert_eq!(lines, [Some(2), None, None, Some(4), None, Some(1)]);
    }

    #[tokio::test(start_paused = true)]
    async fn the_commit_lag_grows_until_the_run_ends_and_totals_outlast_it() {
        let counters = Counters::new(&TaskId { connector: "c".into(), task: 0 });
        counters.clear_pending_rows();
        assert_eq!(counters.snapshot().commits, None);
        let pending_since = Some(Instant::now());
        let run = Commits { count: 1, rows: 5, pending_rows: 2, pending_since };
        counters.add_commits(Commits::default(), run);
        tokio::time::advance(Duration::from_secs(3)).await;
        counters.add_commits(run, run);
        let expected = CommitMetrics { count: 1, rows: 5, pending_rows: 2, lag_ms: 3000 };
        assert_eq!(counters.snapshot().commits, Some(expected));
        counters.clear_pending_rows();
        let expected = CommitMetrics { pending_rows: 0, lag_ms: 0, ..expected };
        assert_eq!(counters.snapshot().commits, Some(expected));
    }

    #[tokio::test(start_paused = true)]
    async fn the_rate_covers_the_last_ten_seconds() {
        let counters = Counters::new(&TaskId { connector: "c".into(), task: 3 });
        for _ in 0..30 {
            counters.add_records(100, 700);
            tokio::time::advance(Duration::from_secs(1)).await;
        }
        let snapshot = counters.snapshot();
        assert_eq!((snapshot.task, snapshot.records, snapshot.bytes), (3, 3000, 21_000));
        assert_eq!(snapshot.records_per_second, 100.0);
        tokio::time::advance(Duration::from_secs(11)).await;
        assert_eq!(counters.snapshot().records_per_second, 0.0);
    }
}
