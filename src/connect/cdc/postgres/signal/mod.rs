//! Follows the rows of `signal.data.collection`, which request snapshots while the task streams.
//!
//! `table` finds a signal's tables, which then wait in the shared [`Queue`].
//! `scan` runs the incremental snapshot of a table, with `reader` for the queries and `window` for
//! the order of rows and changes. The task itself runs a blocking snapshot, like an initial one.

mod reader;
mod scan;
mod table;
#[cfg(test)]
mod tests;
mod window;

use std::{sync::Arc, time::Duration};

use futures::future::BoxFuture;
use ottla_connect_api::{Error, Report, Result, Sandbox, SourceOffset};
use ottla_connect_database::postgres::quote_table;
use tokio::time::{Instant, timeout_at};

use self::scan::{Outcome, Scan};
pub(super) use self::{table::check, window::Visibility};
use super::{
    connection::{Connection, Mode},
    envelope::Emitter,
    pgoutput::RowChange,
    position::{Lsn, Tracker},
    settings::Settings,
    snapshot::Snapshot,
    table::Table,
};
pub(super) use crate::signal::Job;
use crate::signal::{Execute, Queue, Received};

/// The stream gets at least this long between two attempts to read a chunk.
const MIN_STREAM_TIME: Duration = Duration::from_millis(10);

/// Where a change is in the stream.
#[derive(Clone, Copy)]
pub(super) struct Place {
    pub oid: u32,
    pub xid: u32,
    pub lsn: Lsn,
}

/// Checks the part of an offset that describes requested snapshots.
pub(super) fn check_offset(offset: &SourceOffset) -> Result<()> {
    crate::signal::check_offset(offset, quote_table)
}

/// Whether to repeat a snapshot's query.
const fn may_pass(error: &Error) -> bool {
    matches!(error, Error::Retriable(_))
}

/// In each poll, the task calls [`read_chunk`](Self::read_chunk), streams until
/// [`is_due`](Self::is_due), and calls [`finish_batch`](Self::finish_batch) before it builds the
/// offset.
pub(super) struct Signals {
    settings: Arc<Settings>,
    sandbox: Arc<Sandbox>,
    pub queue: Queue,
    /// Changes of the signal table. The first one ends the batch.
    received: Vec<Received>,
    /// For the current table of `queue`.
    scan: Option<Scan>,
    /// A blocking snapshot that waits for open transactions.
    starting: Option<BoxFuture<'static, Result<Snapshot>>>,
}

impl Signals {
    pub(super) fn new(
        settings: Arc<Settings>,
        sandbox: Arc<Sandbox>,
        report: Report,
        offset: Option<&SourceOffset>,
    ) -> Result<Self> {
        let queue = Queue::new(&settings, report, offset, quote_table)?;
        Ok(Self { settings, sandbox, queue, received: Vec::new(), scan: None, starting: None })
    }

    /// Whether the stream must end its batch.
    pub(super) fn is_due(&self, tracker: &Tracker) -> bool {
        !self.received.is_empty() || self.is_chunk_due(tracker)
    }

    /// Whether [`finish_batch`](Self::finish_batch) will look for tables in the publication.
    pub(super) fn has_request(&self) -> bool {
        self.received.iter().any(
            |it| matches!(it, Received::Inserted { kind, .. } if kind.trim() == "execute-snapshot"),
        )
    }

    fn is_chunk_due(&self, tracker: &Tracker) -> bool {
        self.scan
            .as_ref()
            .and_then(Scan::high_watermark)
            .is_some_and(|lsn| !tracker.is_inside_transaction() && tracker.position().resume >= lsn)
    }

    /// Shortens the stream's wait if a chunk is to be read.
    pub(super) fn limit(&self, deadline: Instant) -> Instant {
        match self.scan.as_ref().filter(|scan| scan.high_watermark().is_none()) {
            Some(scan) => deadline.min(scan.next_read.max(Instant::now() + MIN_STREAM_TIME)),
            None => deadline,
        }
    }

    /// Precedes the records of each new change. `change` is `None` for a `TRUNCATE`.
    pub(super) fn handle_change(
        &mut self,
        at: Place,
        table: &Table,
        change: Option<&RowChange<'_>>,
        emitter: &mut Emitter,
    ) {
        if self.settings.is_signal_table(&table.description.schema, &table.description.name) {
            self.received.push(table::received(table, change));
        }
        if let Some(scan) = &mut self.scan {
            scan.handle_change(at, table, change, emitter);
        }
    }

    /// Reads a chunk if one is due. Returns `None` if none was, or else whether a query is still in
    /// flight, during which the stream must not be read.
    pub(super) async fn read_chunk(&mut self, deadline: Instant) -> Option<bool> {
        let job = self.queue.current()?.clone();
        let scan = self.scan.get_or_insert_with(|| {
            self.queue.begin_scan();
            Scan::new(self.settings.clone(), self.sandbox.clone())
        });
        if scan.high_watermark().is_some() || Instant::now() < scan.next_read {
            return None;
        }
        let (reason, is_reading) = match scan.read(&job, deadline).await {
            Ok(Outcome::Held) => (
                "the changes of the table keep invalidating its chunks; use a blocking snapshot"
                    .to_owned(),
                false,
            ),
            Ok(Outcome::Reading) => (
                "its query is slow, and holds up the stream; index its key and filter".into(),
                true,
            ),
            Ok(Outcome::Waiting(reason)) => (reason, false),
            Err(error) => {
                let Some(delay) = self.queue.handle_error(&error, may_pass(&error)) else {
                    self.scan = None;
                    return Some(false);
                };
                *scan = Scan::new(self.settings.clone(), self.sandbox.clone());
                scan.next_read += delay;
                (error.to_string(), false)
            }
        };
        self.queue.check_stall(&reason);
        Some(is_reading)
    }

    /// Emits a chunk that is due, and follows the signals of the batch.
    pub(super) async fn finish_batch(
        &mut self,
        tracker: &Tracker,
        emitter: &mut Emitter,
    ) -> Result<()> {
        if self.is_chunk_due(tracker)
            && let Some(scan) = &mut self.scan
        {
            let released = scan.release(tracker.position().resume, emitter);
            if !self.queue.advance(released) {
                self.scan = None;
            }
        }
        for received in std::mem::take(&mut self.received) {
            let current = self.queue.current().cloned();
            if let Some((id, request)) = self.queue.receive(received, &tracker.position().resume) {
                let jobs = self.resolve(&id, &request).await;
                self.queue.execute(&id, request.kind, jobs)?;
            }
            if self.queue.current() != current.as_ref() {
                self.end_scan();
            }
        }
        Ok(())
    }

    async fn resolve(&mut self, id: &str, request: &Execute) -> Result<Vec<Job>> {
        let opened = Connection::open(&self.settings, &self.sandbox, Mode::Sql).await;
        let mut connection = opened.map_err(Error::retriable)?;
        let jobs = table::resolve(&mut connection, &self.settings, id, request).await?;
        connection.close().await;
        Ok(jobs)
    }

    /// Starts the next blocking snapshot. Returns `None` if it has failed or is still starting.
    pub(super) async fn start_blocking(&mut self, deadline: Instant) -> Result<Option<Snapshot>> {
        self.end_scan();
        let jobs = self.queue.blocking().unwrap_or_default().to_vec();
        let (settings, sandbox) = (self.settings.clone(), self.sandbox.clone());
        let starting = self.starting.get_or_insert_with(|| {
            Box::pin(async move {
                let opened = Connection::open(&settings, &sandbox, Mode::Replication).await;
                let connection = opened.map_err(Error::retriable)?;
                table::begin_snapshot(connection, settings, jobs).await
            })
        });
        let Ok(result) = timeout_at(deadline, starting).await else { return Ok(None) };
        self.starting = None;
        result.map(Some).or_else(|error| self.end_blocking(Err(error)).map(|()| None))
    }

    /// Ends the current blocking snapshot, unless its error is retriable.
    pub(super) fn end_blocking(&mut self, result: Result<()>) -> Result<()> {
        if result.as_ref().is_err_and(may_pass) {
            return result;
        }
        self.queue.end_blocking(result);
        Ok(())
    }

    /// Discards the chunk in progress. The table continues at its cursor.
    pub(super) fn end_scan(&mut self) {
        self.scan = None;
        self.queue.note_advance();
    }
}
