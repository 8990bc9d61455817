//! The incremental snapshot of one table: connects its [`Reader`] and its [`Window`] to the stream.

use std::{sync::Arc, time::Duration};

use futures::future::BoxFuture;
use ottla_connect_api::{Error, Result, Sandbox};
use tokio::time::{Instant, timeout_at};

use super::{
    reader::{Layout, Reader, Step},
    window::{Cells, Effect, Window},
};
use crate::{
    envelope::Mark,
    postgres::{
        envelope::{Emitter, Transaction},
        pgoutput::{Cell, RowChange},
        position::Lsn,
        settings::Settings,
        table::{Column, Row, Table},
    },
    signal::{Cursor, Job},
};

/// A commit that was streamed is usually visible a moment later.
const READS_IN_A_ROW: usize = 3;
const RETRY_DELAY: Duration = Duration::from_millis(100);

/// What [`Scan::read`] has achieved.
pub(super) enum Outcome {
    /// A query is in flight. The stream must not advance, because no chunk would see its changes.
    Reading,
    Held,
    /// The reason, for the task's status if it lasts.
    Waiting(String),
}

pub(super) struct Scan {
    /// When [`read`](Self::read) is due, if no chunk is held.
    pub next_read: Instant,
    settings: Arc<Settings>,
    sandbox: Arc<Sandbox>,
    /// The table, once the reader has found it.
    oid: Option<u32>,
    /// While a query is in flight, its future has the reader.
    reader: Option<Reader>,
    query: Option<BoxFuture<'static, Result<(Reader, Step)>>>,
    window: Window,
    layout: Option<Box<Layout>>,
    /// An error in converting a row that was emitted ahead of a change.
    error: Option<Error>,
}

impl Scan {
    pub(super) fn new(settings: Arc<Settings>, sandbox: Arc<Sandbox>) -> Self {
        Self {
            next_read: Instant::now(),
            settings,
            sandbox,
            oid: None,
            reader: None,
            query: None,
            window: Window::default(),
            layout: None,
            error: None,
        }
    }

    pub(super) fn high_watermark(&self) -> Option<Lsn> {
        self.window.high_watermark()
    }

    /// Tries to get a chunk for the window. After an error, drop the scan.
    pub(super) async fn read(&mut self, job: &Job, deadline: Instant) -> Result<Outcome> {
        if self.window.has_overflowed() {
            *self = Self::new(self.settings.clone(), self.sandbox.clone());
        }
        let mut reason = "a streamed transaction is not visible yet, as when it waits for a \
                          synchronous standby; check pg_stat_replication"
            .to_owned();
        for _ in 0..READS_IN_A_ROW {
            let mut query = self.query.take().unwrap_or_else(|| self.start_query(job.clone()));
            let Ok(result) = timeout_at(deadline, &mut query).await else {
                self.query = Some(query);
                return Ok(Outcome::Reading);
            };
            let (reader, step) = result?;
            (self.oid, self.reader) = (Some(reader.captured.oid), Some(reader));
            match step {
                Step::Waiting(processes) => {
                    reason = format!(
                        "transactions that wrote to the table before are still open, in the \
                         processes {processes}; end them"
                    );
                    break;
                }
                Step::Shrunk => {}
                Step::Read(chunk, layout) => {
                    self.window.handle_chunk(chunk);
                    self.layout = Some(layout);
                }
            }
            if self.high_watermark().is_some() {
                return Ok(Outcome::Held);
            }
        }
        self.next_read = Instant::now() + RETRY_DELAY;
        Ok(Outcome::Waiting(reason))
    }

    fn start_query(&mut self, job: Job) -> BoxFuture<'static, Result<(Reader, Step)>> {
        let (reader, settings, sandbox) =
            (self.reader.take(), self.settings.clone(), self.sandbox.clone());
        Box::pin(async move {
            let mut reader = match reader {
                Some(reader) => reader,
                None => Reader::open(settings, &sandbox, &job).await?,
            };
            let step = reader.step(&job).await?;
            Ok((reader, step))
        })
    }

    /// Precedes the records of a streamed change. `change` is `None` for a `TRUNCATE`.
    pub(super) fn handle_change(
        &mut self,
        at: super::Place,
        table: &Table,
        change: Option<&RowChange<'_>>,
        emitter: &mut Emitter,
    ) {
        if self.oid != Some(at.oid) {
            return;
        }
        let effect = || {
            let known = self.layout.as_deref().zip(change);
            let effect = known.and_then(|(layout, it)| effect(layout, table, it, &self.settings));
            effect.unwrap_or(Effect::Unknown)
        };
        if let Some(row) = self.window.handle_change(at.xid, effect)
            && let Err(error) = self.emit(&[row], at.lsn, emitter)
        {
            self.error = Some(error);
        }
    }

    /// Emits the held chunk, whose high watermark the stream has reached. Returns the cursor after
    /// it, or `None` if the table is complete.
    pub(super) fn release(&mut self, lsn: Lsn, emitter: &mut Emitter) -> Result<Option<Cursor>> {
        let rows = self.window.poll_rows(lsn).expect("the caller has checked the watermark");
        self.error.take().map_or(Ok(()), Err)?;
        self.emit(&rows, lsn, emitter)?;
        Ok(self.layout.take().and_then(|layout| layout.next))
    }

    fn emit(&mut self, rows: &[Cells], lsn: Lsn, emitter: &mut Emitter) -> Result<()> {
        let table = &mut self.layout.as_mut().expect("a held chunk has a layout").table;
        // The chunk may be ahead of the stream, so the pin must not advance.
        emitter.pins.check(&table.id, &table.description.family.observed)?;
        let none = Transaction::none(emitter.now_ms);
        let streamed = std::mem::replace(&mut emitter.transaction, none);
        emitter.is_replay = false;
        table.report_problems(&emitter.report);
        let result = rows.iter().try_for_each(|row| {
            let cells: Vec<_> =
                row.iter().map(|it| it.as_deref().map_or(Cell::Null, Cell::Text)).collect();
            let start = emitter.records.len();
            while let Err(mismatch) = emitter.read(table, lsn, Row::full(&cells)) {
                table.relax(mismatch, &self.settings)?;
            }
            emitter.records[start..].iter_mut().for_each(|record| Mark::Incremental.apply(record));
            Ok(())
        });
        emitter.transaction = streamed;
        result
    }
}

/// Relates a change of `streamed` to the columns of a chunk. `None` if they cannot identify its row.
fn effect(
    layout: &Layout,
    streamed: &Table,
    change: &RowChange<'_>,
    settings: &Settings,
) -> Option<Effect> {
    let (old, new) = match change {
        RowChange::Insert(_) => return Some(Effect::None),
        RowChange::Update(old, new) => (old.as_ref(), Some(new)),
        RowChange::Delete(old) => (Some(old), None),
    };
    let (cells, is_full) =
        old.map(|old| (&old.cells, old.is_full)).or(new.map(|new| (new, false)))?;
    let (chunk, stream) = (&layout.table.description, &streamed.description);
    let position = |all: &[Column], column: &Column| {
        let id = |it: &Column| (it.attribute.type_oid, it.attribute.modifier);
        all.iter().position(|it| it.attribute.name == column.attribute.name && id(it) == id(column))
    };
    let is_key = |column: &Column| chunk.key.contains(&column.attribute.name);
    let identity = || stream.columns.iter().enumerate().filter(|(_, it)| it.attribute.is_identity);
    let known_key = identity().filter(|(_, it)| is_key(it) && !it.is_optional).count();
    // A whole row also tells apart the duplicates that a deferred key allows. A partition, however,
    // may log fewer columns than its root announces.
    let is_by_key =
        known_key == chunk.key.len() && known_key > 0 && (layout.is_partitioned || !is_full);

    let (mut columns, mut values) = (Vec::new(), Vec::new());
    for (index, column) in identity().filter(|(_, it)| !is_by_key || is_key(it)) {
        let own = position(&chunk.columns, column)?;
        match cells.get(index)? {
            _ if !layout.is_read[own] && is_full => continue,
            _ if !layout.is_read[own] => return None,
            Cell::Text(text) => values.push(Some((*text).to_owned())),
            Cell::Null => values.push(None),
            Cell::Unchanged => return None,
        }
        columns.push(own);
    }
    let has_all_values = |new: &Vec<Cell<'_>>| {
        let mut used =
            chunk.columns.iter().enumerate().filter(|(index, _)| layout.table.uses(*index));
        let may_be_skipped = settings.skips("u") || settings.skips("c") || settings.skips_unchanged;
        !may_be_skipped
            && !new.contains(&Cell::Unchanged)
            && used.all(|(_, column)| position(&stream.columns, column).is_some())
    };
    // Without a key, a consumer needs the row in order to apply the change.
    let is_complete = !chunk.key.is_empty() && new.is_none_or(has_all_values);
    Some(Effect::Row { columns, values, is_complete })
}
