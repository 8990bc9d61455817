//! Follows the rows of `signal.data.collection`, and schedules the chunks of incremental snapshots.

use ottla_connect_api::{Error, Result};
use tokio::time::Instant;

use super::{
    catalog::{self, Captured},
    incremental::Chunk,
    pins,
    position::Coordinates,
    settings::Settings,
    stream::{Action, Ddl, Name, Stream},
    table::{Image, Table},
    task::State,
};
use crate::signal::{Job, Kind, OWN_SIGNAL, Queue, Received};

/// Chunks start small, because the size of the rows is unknown.
const FIRST_CHUNK_ROWS: usize = 16;
/// The server's error for a write in a read-only transaction.
const READ_ONLY_TRANSACTION: u16 = 1792;

pub(super) struct Signals {
    pub queue: Queue,
    /// Changes of the signal table. The first one ends the batch.
    pub received: Vec<Received>,
    chunk: Option<Chunk>,
    /// The rows of the next chunk. `None` before a table's first.
    limit: Option<usize>,
    next_read: Instant,
    /// Whether a change may have no record that replaces the row.
    may_skip: bool,
}

impl Signals {
    pub(super) fn new(queue: Queue, settings: &Settings) -> Self {
        let may_skip = settings.skips_unchanged || settings.skips("u") || settings.skips("c");
        Self {
            queue,
            received: Vec::new(),
            chunk: None,
            limit: None,
            next_read: Instant::now(),
            may_skip,
        }
    }

    /// Where the stream must end its batch.
    pub(super) fn watermark(&self) -> Option<&Coordinates> {
        self.chunk.as_ref().map(|chunk| &chunk.watermark.at)
    }

    /// Shortens the stream's wait if a chunk is to be read.
    pub(super) fn limit(&self, deadline: Instant) -> Instant {
        let is_waiting = self.chunk.is_none() && self.queue.current().is_some();
        if is_waiting { deadline.min(self.next_read) } else { deadline }
    }

    /// Precedes the records of each new change. `old` is `None` for an insert.
    pub(super) fn handle_change(&mut self, table: &Table, old: Option<&Image>) {
        if let Some(old) = old {
            self.chunk.take_if(|it| it.table.id == table.id && !it.supersede(old, self.may_skip));
        }
    }

    pub(super) fn handle_ddl(&mut self, ddl: &Ddl) {
        self.chunk.take_if(|Chunk { table, .. }| match ddl {
            Ddl::Database { name, .. } => *name == table.name.database,
            Ddl::Tables(changes) => changes.iter().any(|(name, action)| {
                *name == table.name
                    || matches!(action, Action::RenameFrom(from) if *from == table.name)
            }),
        });
    }

    /// Queues a blocking snapshot of those tables that have none waiting.
    pub(super) fn request_snapshot(&mut self, mut tables: Vec<Name>) {
        tables.retain(|it| !self.queue.has_blocking(&it.database, &it.table));
        let job = |Name { database, table }| Job {
            signal: OWN_SIGNAL.to_owned(),
            schema: database,
            table,
            ..Job::default()
        };
        if !tables.is_empty() {
            self.queue.add(OWN_SIGNAL, Kind::Blocking, Ok(tables.into_iter().map(job).collect()));
        }
    }

    /// Discards the chunk in progress. The table continues at its cursor.
    pub(super) fn end_scan(&mut self) {
        (self.chunk, self.limit) = (None, None);
        self.queue.note_advance();
    }
}

/// Reads a chunk if one is due. The stream is between transactions.
pub(super) async fn read_chunk(state: &mut State, stream: &Stream) -> Result<()> {
    let signals = &mut state.signals;
    let is_due = signals.chunk.is_none() && Instant::now() >= signals.next_read;
    let Some(job) = signals.queue.current().filter(|_| is_due).cloned() else { return Ok(()) };
    let mut limit = signals.limit.unwrap_or_else(|| {
        signals.queue.begin_scan();
        FIRST_CHUNK_ROWS.min(state.settings.chunk_rows)
    });
    let result = Box::pin(Chunk::read(state, &job, &mut limit)).await;
    let signals = &mut state.signals;
    signals.limit = Some(limit);
    match result {
        Ok(chunk) => {
            chunk.iter().try_for_each(|chunk| stream.check_server(&chunk.watermark))?;
            signals.chunk = chunk;
            signals
                .queue
                .check_stall("changes keep invalidating its chunks; use a blocking snapshot");
        }
        Err(failure) => {
            state.lookup.close();
            // A filter that writes fails as a statement on a read-only server does.
            let is_write = failure.code() == Some(READ_ONLY_TRANSACTION);
            let error = Error::from(failure);
            let may_pass = matches!(error, Error::Retriable(_)) && !is_write;
            match signals.queue.handle_error(&error, may_pass) {
                Some(delay) => signals.next_read = Instant::now() + delay,
                None => signals.end_scan(),
            }
            signals.queue.check_stall(&error.to_string());
        }
    }
    Ok(())
}

/// Emits a chunk that is due, and follows the signals of the batch.
pub(super) async fn finish_batch(state: &mut State, stream: &Stream) -> Result<()> {
    let State { signals, emitter, gaps, pins, lookup, settings, tracker, .. } = state;
    if let Some(chunk) = signals.chunk.take_if(|it| stream.has_reached(&it.watermark.at)) {
        // Only now have the pins followed the DDL that precedes the chunk.
        let accepted = pins::accept_visible(pins, lookup.client().await?, &chunk.table).await;
        if let Err(error @ Error::Retriable(_)) = accepted {
            return Err(error);
        }
        if !signals.queue.advance(accepted.map(|()| chunk.release(emitter, gaps))) {
            signals.end_scan();
        }
    }
    for received in std::mem::take(&mut signals.received) {
        let current = signals.queue.current().cloned();
        let request = signals.queue.receive(received, &tracker.stored.point.at);
        if let Some((id, request)) = request {
            let tables = catalog::captured(lookup.client().await?, settings).await?;
            let jobs = request
                .jobs(&id, tables, Captured::parts, |it, table| it.matches(&table.name.id()));
            signals.queue.add(
                &id,
                request.kind,
                jobs.map(|all| all.into_iter().map(|(_, job)| job).collect()),
            );
        }
        if signals.queue.current() != current.as_ref() {
            signals.end_scan();
        }
    }
    Ok(())
}
