//! Publishes a persistent query's status, to the engine and as metrics.

use metrics::{Counter, Gauge, counter, gauge};
use tokio::sync::watch;

use super::{Failure, QueryState, QueryStatus, TaskId};

const KEPT_FAILURES: usize = 10;
const STATES: [(QueryState, &str); 5] = [
    (QueryState::Rebalancing, "rebalancing"),
    (QueryState::Restoring, "restoring"),
    (QueryState::Running, "running"),
    (QueryState::Paused, "paused"),
    (QueryState::Error, "error"),
];

pub(super) struct Reporter {
    status: watch::Sender<QueryStatus>,
    states: [Gauge; STATES.len()],
    tasks: Gauge,
    lag: Gauge,
    consumed: Counter,
    produced: Counter,
    restored: Counter,
    commits: Counter,
    restarts: Counter,
}

impl Reporter {
    pub(super) fn new(query: &str) -> (Self, watch::Receiver<QueryStatus>) {
        let (status, receiver) = watch::channel(QueryStatus::default());
        let labels = [("query", query.to_owned())];
        let state = |(_, name)| gauge!("ottla_sql_query_state", "query" => query.to_owned(), "state" => name);
        let reporter = Self {
            status,
            states: STATES.map(state),
            tasks: gauge!("ottla_sql_query_tasks", &labels),
            lag: gauge!("ottla_sql_query_lag_records", &labels),
            consumed: counter!("ottla_sql_records_consumed_total", &labels),
            produced: counter!("ottla_sql_records_produced_total", &labels),
            restored: counter!("ottla_sql_records_restored_total", &labels),
            commits: counter!("ottla_sql_commits_total", &labels),
            restarts: counter!("ottla_sql_query_restarts_total", &labels),
        };
        reporter.set_state(QueryState::default());
        (reporter, receiver)
    }

    /// A failed query stays in that state while it restarts, until it runs again.
    pub(super) fn set_state(&self, state: QueryState) {
        let is_starting = matches!(state, QueryState::Rebalancing | QueryState::Restoring);
        if is_starting && self.status.borrow().state == QueryState::Error {
            return;
        }
        self.status.send_modify(|status| status.state = state);
        for (gauge, (candidate, _)) in self.states.iter().zip(STATES) {
            gauge.set(u8::from(candidate == state));
        }
    }

    pub(super) fn set_tasks(&self, tasks: &[TaskId]) {
        self.tasks.set(tasks.len() as f64);
        self.status.send_modify(|status| status.tasks = tasks.to_vec());
    }

    pub(super) fn set_lag(&self, lag: u64) {
        self.lag.set(lag as f64);
        self.status.send_modify(|status| status.lag = lag);
    }

    pub(super) fn restored(&self, records: u64) {
        self.restored.increment(records);
        self.status.send_modify(|status| status.counters.restored += records);
    }

    pub(super) fn committed(&self, consumed: u64, produced: u64, now_ms: i64) {
        self.consumed.increment(consumed);
        self.produced.increment(produced);
        self.commits.increment(1);
        self.status.send_modify(|QueryStatus { counters, .. }| {
            counters.consumed += consumed;
            counters.produced += produced;
            counters.commits += 1;
            if consumed + produced > 0 {
                counters.last_progress_ms = Some(now_ms);
            }
        });
    }

    pub(super) fn commits(&self) -> u64 {
        self.status.borrow().counters.commits
    }

    pub(super) fn failed(&self, failure: Failure) {
        self.restarts.increment(1);
        self.status.send_modify(|status| status.counters.restarts += 1);
        self.set_tasks(&[]);
        self.set_error(failure);
    }

    pub(super) fn set_error(&self, failure: Failure) {
        self.status.send_modify(|status| {
            status.failures.retain(|earlier| earlier.error != failure.error);
            status.failures.drain(..(status.failures.len() + 1).saturating_sub(KEPT_FAILURES));
            status.failures.push(failure);
        });
        self.set_state(QueryState::Error);
    }
}

impl Drop for Reporter {
    fn drop(&mut self) {
        self.states.iter().chain([&self.tasks, &self.lag]).for_each(|gauge| gauge.set(0));
    }
}

/// Adds one to a gauge while it exists.
pub(super) struct Counted(Gauge);

impl Counted {
    pub(super) fn new(gauge: Gauge) -> Self {
        gauge.increment(1);
        Self(gauge)
    }
}

impl Drop for Counted {
    fn drop(&mut self) {
        self.0.decrement(1);
    }
}
