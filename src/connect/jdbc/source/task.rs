//! Reads a task's inputs in turn, each through a cursor in a read-only transaction.
//!
//! Invariant: an offset never covers a row that has not been returned. Rows may share a position,
//! so a position becomes the offset only once a later one, or the end of the result, has been seen.

use std::{sync::Arc, time::Duration};

use futures::{
    StreamExt as _,
    future::BoxFuture,
    stream::{self, BoxStream},
};
use ottla_connect_api::{
    BadRecord, Data, Error, Record, Report, Result, SchemaRef, SourceBatch, SourceOffsets,
    SourcePartition, SourceTask, TaskContext,
};
use tokio::time::{Instant, sleep_until, timeout};

use super::{
    cursor::{Cursor, Row},
    horizon::{self, Horizon},
    options::{Options, TASK_TABLES},
    position::Position,
    query::{Query, failed},
    tables::{Input, Table},
};
use crate::{
    connection::{CATALOG_TIMEOUT, within},
    session::Session,
};

const POLL_TIMEOUT: Duration = Duration::from_millis(500);
/// The limit for one batch. The first may have to wait for the sort of a whole table.
const BATCH_TIMEOUT: Duration = Duration::from_secs(3600);
/// A batch ends with the row that exceeds this size.
const MAX_BATCH_BYTES: usize = 4 << 20;
/// The pause between two checks of the transactions that a scan waits for.
const WRITER_INTERVAL: Duration = Duration::from_millis(200);
/// The pause between two counts of the rows that the mode cannot read.
const COUNT_INTERVAL: Duration = Duration::from_secs(if cfg!(test) { 0 } else { 300 });

pub(super) async fn start(
    context: TaskContext,
    offsets: SourceOffsets,
) -> Result<Box<dyn SourceTask>> {
    let options = Options::new(&context.config).map_err(|problem| Error::Fatal(problem.message))?;
    let inputs = match &options.query {
        Some(query) => vec![Input::Query(query.clone())],
        None => {
            let tables = context.config.raw().get(TASK_TABLES).map_or("", String::as_str);
            let tables: Vec<Table> = serde_json::from_str(tables)
                .map_err(|_| Error::fatal("the task has no tables; restart the connector"))?;
            tables.into_iter().map(Input::Table).collect()
        }
    };
    let client = options.connect(&context.environment.sandbox).await?;
    let initial = within(CATALOG_TIMEOUT, initial_position(&client, &options)).await?;
    let check = async { horizon::check_visibility(&client, &options).await.map_err(failed) };
    let (waits_for_all, warning) = within(CATALOG_TIMEOUT, check).await?;
    if let Some(warning) = warning {
        tracing::warn!(task = %context.id, "{warning}");
    }
    let mut first = SourceBatch::default();
    let mut states = Vec::new();
    for input in inputs {
        let partitions = input.partitions(&options);
        let stored = partitions.iter().find_map(|partition| offsets.get(partition));
        let position = stored.map_or(Ok(initial), Position::from_offset)?;
        let partition = partitions[0].clone();
        // Otherwise a restart would evaluate "now" again, and skip the rows in between.
        if stored.is_none() && options.config.number("timestamp.initial") == -1 {
            first
                .offsets
                .extend(initial.timestamp.map(|_| (partition.clone(), initial.to_offset())));
        }
        let topic = input.topic(&options).into();
        states.push(State {
            input,
            topic,
            partition,
            position,
            schema: None,
            horizon: None,
            waits_for_all,
            due: Instant::now(),
            count_due: Instant::now(),
            unreadable: 0,
        });
    }
    let reader = Reader { client, options, states, scan: None, report: context.report };
    let batches = stream::try_unfold(reader, |mut reader| async move {
        Ok(Some((reader.next_batch().await?, reader)))
    });
    Ok(Box::new(Task(stream::iter([Ok(first)]).chain(batches).fuse().boxed())))
}

async fn initial_position(client: &Session, options: &Options) -> Result<Position> {
    let is_set = options.uses_timestamp && options.config.get("timestamp.initial").is_some();
    let timestamp = match options.config.number("timestamp.initial") {
        _ if !is_set => None,
        // MySQL's current second may still get rows.
        -1 => Some(horizon::now(client).await? - client.dialect().choose(0, 1)),
        millis => Some(millis * 1000),
    };
    Ok(Position { timestamp, incrementing: None })
}

/// The stream keeps a slow query running across polls that time out.
struct Task(BoxStream<'static, Result<SourceBatch>>);

impl SourceTask for Task {
    fn poll(&mut self) -> BoxFuture<'_, Result<SourceBatch>> {
        Box::pin(async {
            match timeout(POLL_TIMEOUT, self.0.next()).await {
                Ok(Some(batch)) => batch,
                Ok(None) => Err(Error::retriable("the task was polled after a failure")),
                Err(_) => Ok(SourceBatch::default()),
            }
        })
    }
}

struct State {
    input: Input,
    topic: Arc<str>,
    partition: SourcePartition,
    position: Position,
    /// Kept between scans, because converters cache by a schema's address.
    schema: Option<SchemaRef>,
    /// The end of the next scan, while it waits for writers.
    horizon: Option<Horizon>,
    /// Whether those are all of MySQL's transactions.
    waits_for_all: bool,
    due: Instant,
    count_due: Instant,
    /// The last count of the rows that the mode cannot read.
    unreadable: u64,
}

impl State {
    fn describe(&self, position: Position) -> String {
        match serde_json::Value::from(position.to_offset()) {
            _ if position == Position::default() => format!("a row of {}", self.input),
            offset => format!("the row of {} at {offset}", self.input),
        }
    }

    fn set_problem(&self, report: &Report, kind: &str, problem: Option<impl AsRef<str>>) {
        let key = format!("{kind} {}", self.input);
        match problem {
            Some(text) => report.set_problem(&key, format!("{}: {}", self.input, text.as_ref())),
            None => report.clear_problem(&key),
        }
    }

    /// Reports the rows that the query does not return.
    async fn check_coverage(
        &mut self,
        client: &Session,
        query: &Query,
        options: &Options,
        report: &Report,
    ) -> Result<()> {
        let hidden = "row-level security may hide rows; give the user BYPASSRLS, or read the \
                      visible rows with the query setting";
        self.set_problem(report, "policy", query.has_policies.then_some(hidden));
        if Instant::now() < self.count_due {
            return Ok(());
        }
        self.set_problem(report, "zone", query.check_zone(client, options).await?);
        let count = query.count_unreadable(client).await?;
        report.add_skipped("no_position", count.saturating_sub(self.unreadable));
        (self.unreadable, self.count_due) = (count, Instant::now() + COUNT_INTERVAL);
        let message = format!(
            "the mode's columns are null or {} in {count} of its rows, which are never \
             read; give them values, or leave them out in a query",
            client.dialect().choose("infinite", "zero dates")
        );
        self.set_problem(report, "unreadable", (count > 0).then_some(message));
        Ok(())
    }

    /// Notes the horizon of the next scan. Returns false if there is nothing to read.
    async fn find_horizon(
        &mut self,
        client: &Session,
        query: &Query,
        options: &Options,
        report: &Report,
    ) -> Result<bool> {
        let offset = self.position.incrementing;
        self.horizon = query.horizon(client, self.position, self.waits_for_all).await?;
        if options.uses_timestamp || !options.uses_incrementing {
            return Ok(true);
        }
        let highest = self.horizon.as_ref().and_then(|horizon| horizon.incrementing);
        let behind = highest.zip(offset).filter(|(highest, offset)| highest < offset);
        let problem = behind.map(|(highest, offset)| {
            format!(
                "its highest number is {highest}, but only rows above {offset} are read; if the \
                 sequence was restarted, alter the connector's offsets"
            )
        });
        self.set_problem(report, "behind", problem);
        self.horizon.take_if(|_| highest <= offset);
        Ok(highest > offset)
    }
}

struct Reader {
    client: Session,
    options: Options,
    states: Vec<State>,
    /// The scan in progress, with the index of its state.
    scan: Option<(usize, Scan)>,
    report: Report,
}

impl Reader {
    async fn next_batch(&mut self) -> Result<SourceBatch> {
        let (index, scan) = match self.scan.take() {
            Some((index, scan)) => (index, Some(scan)),
            None => {
                let next = self.states.iter().enumerate().min_by_key(|(_, state)| state.due);
                let (index, state) = next.ok_or_else(|| Error::fatal("the task has no tables"))?;
                sleep_until(state.due).await;
                (index, None)
            }
        };
        let result = within(BATCH_TIMEOUT, self.read(index, scan)).await;
        let input = &self.states[index].input;
        result.map_err(|error| error.context(format_args!("cannot read {input}")))
    }

    async fn read(&mut self, index: usize, scan: Option<Scan>) -> Result<SourceBatch> {
        let (client, state) = (&self.client, &mut self.states[index]);
        let scan = match scan {
            Some(scan) => Some(scan),
            None => Scan::open(client, state, &self.options, &self.report).await?,
        };
        let Some(mut scan) = scan else {
            let longest = if state.horizon.is_some() { WRITER_INTERVAL } else { Duration::MAX };
            state.due = Instant::now() + self.options.poll_interval.min(longest);
            return Ok(SourceBatch::default());
        };
        let max_rows = self.options.config.count("batch.max.rows");
        let (mut batch, mut bytes, before) = (SourceBatch::default(), 0, state.position);
        let mut previous = None;
        let is_complete = loop {
            let row = match scan.lookahead.take() {
                Some(row) => Some(row),
                None => scan.cursor.next_row(client).await.map_err(failed)?,
            };
            let Some(row) = row else {
                state.position = previous.unwrap_or(state.position);
                break true;
            };
            let cells = row.values();
            let (value, position) = scan.query.decode(&cells, &self.options)?;
            if let Some(previous) = previous.filter(|previous| *previous != position) {
                state.position = previous;
            }
            if batch.records.len() + batch.bad_records.len() >= max_rows || bytes >= MAX_BATCH_BYTES
            {
                scan.lookahead = Some(row);
                break false;
            }
            previous = Some(position);
            let value = match value {
                Ok(value) => value,
                Err(error) => {
                    batch
                        .bad_records
                        .push(BadRecord { description: state.describe(position), error });
                    continue;
                }
            };
            bytes += cells.iter().flatten().map(|cell| cell.len()).sum::<usize>();
            bytes += cells.len() * size_of_val(&value);
            let value = Data::new(scan.query.schema.clone(), value);
            batch.records.push(Record { topic: state.topic.clone(), value, ..Record::default() });
        };
        if state.position != before && state.position != Position::default() {
            batch.offsets.insert(state.partition.clone(), state.position.to_offset());
        }
        if is_complete {
            // A rollback also reverts any setting that a query has changed.
            client.execute("ROLLBACK").await.map_err(failed)?;
            state.due = Instant::now() + self.options.poll_interval;
        } else {
            self.scan = Some((index, scan));
        }
        Ok(batch)
    }
}

/// An open cursor.
struct Scan {
    query: Query,
    cursor: Cursor,
    /// The first row of the next batch.
    lookahead: Option<Row>,
}

impl Scan {
    /// Returns `None` if no row can be read yet.
    async fn open(
        client: &Session,
        state: &mut State,
        options: &Options,
        report: &Report,
    ) -> Result<Option<Self>> {
        let is_waiting = |state: &State| state.horizon.as_ref().is_some_and(|it| !it.is_reached());
        if let Some(horizon) = &mut state.horizon {
            let problem = horizon.update(client).await?;
            state.set_problem(report, "writer", problem);
            if is_waiting(state) {
                return Ok(None);
            }
        }
        // The cursor needs a snapshot that is newer than the horizon.
        let begin = client.dialect().choose(
            "BEGIN ISOLATION LEVEL READ COMMITTED READ ONLY",
            "START TRANSACTION READ ONLY",
        );
        client.execute(begin).await.map_err(failed)?;
        let mut query = Query::new(client, &state.input, options).await?;
        match &state.schema {
            Some(schema) if *schema == query.schema => query.schema = schema.clone(),
            _ => state.schema = Some(query.schema.clone()),
        }
        state.check_coverage(client, &query, options, report).await?;
        let has_rows =
            state.horizon.is_some() || state.find_horizon(client, &query, options, report).await?;
        if !has_rows || is_waiting(state) {
            client.execute("ROLLBACK").await.map_err(failed)?;
            return Ok(None);
        }
        let cursor = query.open(client, state.position, state.horizon.take().as_ref()).await?;
        Ok(Some(Self { query, cursor, lookahead: None }))
    }
}
