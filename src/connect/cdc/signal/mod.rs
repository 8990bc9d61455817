//! The signals in `signal.data.collection`, and the snapshots that they have requested. No I/O.
//!
//! `request` parses a signal, and `progress` keeps its tables in the offset.
//!
//! A signal that cannot be followed never fails the task. It is a problem in the task's status
//! until its row is deleted. The connector writes nothing to the signal table. A snapshot that it
//! has requested itself has no row, so each start of the task tries that again.

mod progress;
mod request;

use std::{fmt::Display, time::Duration};

use ottla_connect_api::{Error, Report, Result, SourceOffset};
use tokio::time::Instant;

pub(super) use self::{
    progress::{Cursor, Job},
    request::{Execute, Kind, TablePattern},
};
use self::{
    progress::{Failure, OFFSET_FIELD, Progress, Quote},
    request::Request,
};
use super::{envelope::Op, settings::Common};

const FAILED: &str = "signal_failed";
const STALLED: &str = "incremental_snapshot_stalled";
/// How long an incremental snapshot may wait before the status says so.
const STALL_TIMEOUT: Duration = Duration::from_secs(30);
/// The delay after an error is this one times the number of errors in a row.
const ERROR_DELAY: Duration = Duration::from_millis(200);
const MAX_ERROR_DELAY: Duration = Duration::from_secs(10);
pub(super) const COLUMNS: [&str; 3] = ["id", "type", "data"];
const MAX_ID_CHARS: usize = 100;

/// A change of the signal table.
pub(super) enum Received {
    Inserted {
        id: String,
        kind: String,
        data: String,
    },
    Updated {
        id: String,
    },
    /// `None` for all rows.
    Deleted {
        id: Option<String>,
    },
}

impl Received {
    /// Takes the values of [`COLUMNS`].
    pub(super) fn new(op: Op, [id, kind, data]: [String; 3]) -> Self {
        let id = id.chars().take(MAX_ID_CHARS).collect();
        match op {
            Op::Read | Op::Create => Self::Inserted { id, kind, data },
            Op::Update => Self::Updated { id },
            Op::Delete => Self::Deleted { id: Some(id) },
            Op::Truncate => Self::Deleted { id: None },
        }
    }
}

/// Checks the part of an offset that describes requested snapshots.
pub(super) fn check_offset(offset: &SourceOffset, quote: Quote) -> Result<()> {
    Progress::from_offset(offset, quote).map(drop)
}

/// Stands for a signal's ID in the snapshots that the connector requests itself.
pub(super) const OWN_SIGNAL: &str = "ottla";

/// The requested snapshots. It shows their failures and stalls in the task's status.
pub(super) struct Queue {
    report: Report,
    progress: Progress,
    /// The stored form of `progress`.
    field: Option<String>,
    is_changed: bool,
    /// When the current table last advanced.
    advanced: Instant,
    /// The current table's errors in a row.
    errors: u32,
}

impl Queue {
    pub(super) fn new(
        settings: &Common,
        report: Report,
        offset: Option<&SourceOffset>,
        quote: Quote,
    ) -> Result<Self> {
        let stored = offset.map(|offset| Progress::from_offset(offset, quote));
        let mut progress = stored.transpose()?.unwrap_or_default();
        if settings.signal_table.is_none() {
            // No signal could clear these any more.
            progress.failures.retain(|it| it.signal == OWN_SIGNAL);
            progress.is_paused = false;
        }
        if !progress.retries.is_empty() {
            progress.failures.retain(|it| it.signal != OWN_SIGNAL);
            progress.blocking.push_back(std::mem::take(&mut progress.retries));
        }
        let mut queue = Self {
            report,
            progress,
            field: None,
            is_changed: false,
            advanced: Instant::now(),
            errors: 0,
        };
        queue.publish();
        queue.is_changed = false;
        Ok(queue)
    }

    /// Whether the offset must be stored even without records.
    pub(super) const fn is_changed(&self) -> bool {
        self.is_changed
    }

    pub(super) fn add_to_offset(&mut self, offset: &mut SourceOffset) {
        offset.extend(self.field.clone().map(|field| (OFFSET_FIELD.to_owned(), field.into())));
        self.is_changed = false;
    }

    /// The table to read a chunk of.
    pub(super) fn current(&self) -> Option<&Job> {
        self.progress.current()
    }

    /// The tables of the blocking snapshot that is next, or in progress.
    pub(super) fn blocking(&self) -> Option<&[Job]> {
        self.progress.blocking.front().map(Vec::as_slice)
    }

    /// Follows a change of the signal table at `position`. Returns a request for a snapshot with
    /// its signal's ID. The caller finds its tables, and passes them to [`execute`](Self::execute).
    pub(super) fn receive(
        &mut self,
        received: Received,
        position: &dyn Display,
    ) -> Option<(String, Execute)> {
        match received {
            Received::Inserted { id, kind, data } => match self.follow(&id, &kind, &data, position)
            {
                Ok(Some(request)) => return Some((id, request)),
                Ok(None) => {}
                Err(error) => self.fail(&id, &error.to_string()),
            },
            Received::Updated { id } => self.fail(&id, "its row was updated, not inserted"),
            Received::Deleted { id } => {
                self.progress.failures.retain(|Failure { signal, .. }| {
                    id.as_ref().map_or(signal == OWN_SIGNAL, |id| id != signal)
                });
            }
        }
        self.publish();
        None
    }

    fn follow(
        &mut self,
        id: &str,
        kind: &str,
        data: &str,
        position: &dyn Display,
    ) -> Result<Option<Execute>> {
        match Request::parse(kind, data).map_err(Error::Fatal)? {
            Request::Execute(request) => return Ok(Some(request)),
            Request::Stop(kind, tables) => {
                let has_others = match kind {
                    Kind::Incremental => !self.progress.incremental.is_empty(),
                    Kind::Blocking => !self.progress.blocking.is_empty(),
                };
                if self.progress.stop(kind, &tables) == 0 && has_others {
                    return Err(Error::fatal("it matches none of the tables that are in progress"));
                }
            }
            Request::Pause if self.progress.incremental.is_empty() => {
                return Err(Error::fatal("no incremental snapshot is in progress"));
            }
            Request::Pause => self.progress.is_paused = true,
            Request::Resume => self.progress.is_paused = false,
            Request::Log(message) => {
                let text = message.replacen("{}", &position.to_string(), 1);
                tracing::info!(signal = id, text, "received a log signal");
            }
            Request::Watermark => return Ok(None),
        }
        tracing::info!(signal = id, kind, "followed a signal");
        Ok(None)
    }

    /// Queues a signal's tables. Returns a retriable error, after which the task restarts and
    /// receives the signal again.
    pub(super) fn execute(&mut self, id: &str, kind: Kind, jobs: Result<Vec<Job>>) -> Result<()> {
        if let Err(error @ Error::Retriable(_)) = jobs {
            return Err(error);
        }
        self.add(id, kind, jobs);
        Ok(())
    }

    /// Queues a signal's tables, or reports why there are none.
    pub(super) fn add(&mut self, id: &str, kind: Kind, jobs: Result<Vec<Job>>) {
        // No row can be deleted for the connector's own snapshot, so a new one replaces its failure.
        for table in jobs.iter().flatten().map(Job::id) {
            let is_named = |word: &str| {
                word.strip_prefix(&table)
                    .is_some_and(|rest| rest.is_empty() || rest.starts_with('.'))
            };
            let Progress { failures, retries, .. } = &mut self.progress;
            let was_retry = retries.extract_if(.., |job| job.id() == table).count() > 0;
            if retries.is_empty() {
                failures.retain(|Failure { signal, reason }| {
                    signal != OWN_SIGNAL
                        || !(was_retry || reason.split([' ', ',', ':']).any(is_named))
                });
            }
        }
        match jobs.and_then(|jobs| self.progress.add(kind, jobs).map_err(Error::Fatal)) {
            Ok(()) => tracing::info!(signal = id, kind = "execute-snapshot", "followed a signal"),
            Err(error) => self.fail(id, &error.to_string()),
        }
        self.publish();
    }

    /// Whether a blocking snapshot of the whole table is waiting or in progress.
    pub(super) fn has_blocking(&self, schema: &str, table: &str) -> bool {
        let mut jobs = self.progress.blocking.iter().flatten();
        jobs.any(|job| job.is_for(schema, table) && job.filter.is_none())
    }

    pub(super) fn end_blocking(&mut self, result: Result<()>) {
        let jobs = self.progress.blocking.pop_front().unwrap_or_default();
        let signal = jobs.first().map_or("", |job| &job.signal);
        match result {
            Ok(()) => tracing::info!(signal, "the blocking snapshot is complete"),
            Err(error) => {
                self.fail(signal, &format!("its snapshot is incomplete: {error}"));
                self.progress.retries.extend(jobs.into_iter().filter(|it| it.signal == OWN_SIGNAL));
            }
        }
        self.publish();
    }

    pub(super) fn begin_scan(&mut self) {
        self.advanced = Instant::now();
    }

    /// Takes the cursor after an emitted chunk, which is `None` after the last one. Returns whether
    /// the table continues.
    pub(super) fn advance(&mut self, released: Result<Option<Cursor>>) -> bool {
        let Ok(cursor) = released.inspect_err(|error| self.abandon_table(error)) else {
            return false;
        };
        let continues = cursor.is_some();
        if let Some(job) = self.current().filter(|_| !continues) {
            tracing::info!(table = job.id(), "the incremental snapshot is complete");
        }
        self.progress.advance(cursor);
        self.note_advance();
        self.publish();
        continues
    }

    /// Returns when to read a chunk again after an error, or `None` if its table is abandoned.
    pub(super) fn handle_error(&mut self, error: &Error, may_pass: bool) -> Option<Duration> {
        // A concurrent ALTER TABLE can cause any error once.
        if !may_pass && self.errors > 0 {
            self.abandon_table(error);
            return None;
        }
        tracing::warn!(table = self.current().map(Job::id), %error, "retrying a chunk of a snapshot");
        self.errors = self.errors.saturating_add(1);
        Some(ERROR_DELAY.saturating_mul(self.errors).min(MAX_ERROR_DELAY))
    }

    /// Shows `reason` if the current table has not advanced for long.
    pub(super) fn check_stall(&self, reason: &str) {
        if let Some(job) = self.current().filter(|_| self.advanced.elapsed() > STALL_TIMEOUT) {
            let message = format!("the incremental snapshot of {} is stalled: {reason}", job.id());
            self.report.set_problem(STALLED, message);
        }
    }

    fn abandon_table(&mut self, error: &Error) {
        if let Some(job) = self.progress.incremental.pop_front() {
            self.fail(&job.signal, &format!("the snapshot of {} is incomplete: {error}", job.id()));
        }
        self.note_advance();
        self.publish();
    }

    pub(super) fn note_advance(&mut self) {
        (self.advanced, self.errors) = (Instant::now(), 0);
        self.report.clear_problem(STALLED);
    }

    fn fail(&mut self, signal: &str, reason: &str) {
        tracing::warn!(signal, reason, "cannot follow a signal");
        self.report.add_skipped("signal", 1);
        self.progress.fail(signal, reason);
    }

    /// Shows a change of `progress` in the next offset and in the status.
    fn publish(&mut self) {
        (self.field, self.is_changed) = (self.progress.to_field(), true);
        let describe = |Failure { signal, reason }: &Failure| {
            if signal == OWN_SIGNAL {
                let retry = match self.progress.retries.is_empty() {
                    true => "request the table's snapshot with a signal",
                    false => "restart the task, which takes the snapshot again",
                };
                return format!(
                    "A snapshot that the connector requested has failed: {reason}. Correct that, and \
                     {retry}. "
                );
            }
            format!("The signal '{signal}' was not followed: {reason}. ")
        };
        let list: String = self.progress.failures.iter().rev().map(describe).collect();
        if list.is_empty() {
            self.report.clear_problem(FAILED);
        } else {
            let advice = "Insert a corrected signal, and delete the old row to clear this problem.";
            let has_row = self.progress.failures.iter().any(|failure| failure.signal != OWN_SIGNAL);
            let text = if has_row { list + advice } else { list.trim_end().to_owned() };
            self.report.set_problem(FAILED, text);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_new_snapshot_clears_the_failure_of_one_that_had_no_signal() {
        let mut queue = Queue {
            report: Report::default(),
            progress: Progress::default(),
            field: None,
            is_changed: false,
            advanced: Instant::now(),
            errors: 0,
        };
        queue.add(OWN_SIGNAL, Kind::Blocking, Err(Error::fatal("d.tt is new to the task")));
        for (table, remains) in [("t", true), ("tt", false)] {
            assert!(!queue.report.problems()[FAILED].contains("row"));
            let job = Job { schema: "d".into(), table: table.into(), ..Job::default() };
            queue.add("s", Kind::Incremental, Ok(vec![job]));
            assert_eq!(queue.report.problems().contains_key(FAILED), remains);
        }
    }
}
