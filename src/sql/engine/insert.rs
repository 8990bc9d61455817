//! `INSERT VALUES` and insert streams, which write rows with the user's own producer.

use std::{sync::Arc, time::Duration};

use futures::{FutureExt as _, future::BoxFuture};
use ottla_client::{Producer, Receipt, Record, retrying};
use ottla_core::security::Operation;
use tokio::time::Instant;

use super::{
    Session, Shared,
    access::{Access, Needs},
    client_error,
    state::State,
    topic_notes,
    transient::Slot,
    with::identifier,
};
use crate::{
    expression,
    format::Encoder,
    model::{
        Column, Error, Event, Position, Result, Row, Semantics, Source, SourceKind, SqlType, Value,
        ast::{Expr, Name},
        value_size,
    },
    syntax,
};

/// The records of one `INSERT VALUES`, which stay in memory until all its rows are validated. It
/// also limits the values of one row before they are encoded.
const VALUES_BYTES: usize = 16 << 20;
const TIME_SLICE: Duration = Duration::from_millis(10);

/// Writes rows to one stream or table.
pub(crate) struct Inserter {
    source: Arc<Source>,
    columns: Vec<Column>,
    encoder: Encoder,
    producer: Arc<Producer>,
    access: Arc<Access>,
    shared: Arc<Shared>,
    /// An insert stream counts as a push query.
    _slot: Option<Slot>,
}

/// A row that was handed to the producer.
pub(crate) struct Pending {
    receipt: Receipt,
    source: Arc<Source>,
    access: Arc<Access>,
    /// Keeps the producer running after the [`Inserter`] is dropped.
    _producer: Arc<Producer>,
}

impl Session {
    /// Opens an insert stream. `target` is an identifier, with or without quotes. The future
    /// completes when the stream must end, because of a revoked right or a shutdown.
    pub(crate) async fn insert_stream(
        &self,
        target: &str,
    ) -> Result<(Inserter, BoxFuture<'static, Error>)> {
        let slot = self.shared.transients.admit(super::QueryKind::Push)?;
        let state = self.shared.commands.recent().await;
        let name = Name { text: identifier(target), position: Position { line: 1, column: 1 } };
        let inserter = self.inserter(&state, &name).await;
        let inserter = inserter.map_err(|error| Error { position: None, ..error })?;
        let needs = Needs { reads: Vec::new(), writes: Some(inserter.source.topic.clone()) };
        let (grant, stopped) = (self.access.grant(needs).await?, self.shared.transients.stopped());
        let ended = async move {
            tokio::select! {
                error = grant.lost() => error,
                error = stopped => error,
            }
        };
        Ok((Inserter { _slot: Some(slot), ..inserter }, ended.boxed()))
    }

    /// Writes no row unless all of them are valid.
    pub(super) async fn insert_values(
        &self,
        state: &State,
        target: &Name,
        names: &[Name],
        rows: &[Vec<Expr>],
    ) -> Result<()> {
        let mut inserter = self.inserter(state, target).await?;
        let places = places(&inserter.source, &inserter.columns, names)?;
        let omitted = (0..inserter.columns.len()).filter(|place| !places.contains(place));
        inserter.encoder.omit(omitted.collect());
        let (mut records, mut bytes) = (Vec::new(), 0);
        let (mut slice, semantics) = (Instant::now(), self.properties().semantics());
        for expressions in rows {
            // Encoding rarely waits, and other statements may need this thread.
            if slice.elapsed() >= TIME_SLICE {
                tokio::task::yield_now().await;
                slice = Instant::now();
            }
            let position = expressions.first().and_then(syntax::position);
            let row = evaluate(&inserter.columns, &places, expressions, semantics);
            let record = match row {
                Ok(row) => inserter.encode(row).await,
                Err(error) => Err(error),
            };
            let record = record.map_err(|error| error.at(position))?;
            bytes += record.key.iter().chain(&record.value).map(|part| part.len()).sum::<usize>();
            if bytes > VALUES_BYTES {
                let message =
                    format!("the rows take more than {VALUES_BYTES} bytes; split the statement");
                return Err(Error::statement(message).at(position));
            }
            records.push(record);
        }
        let mut pending = Vec::new();
        for record in records {
            pending.push(inserter.produce(record).await?);
        }
        for row in pending {
            row.written().await?;
        }
        Ok(())
    }

    /// The source with this name, if the user may write to it.
    pub(super) async fn writable_source<'a>(
        &self,
        state: &'a State,
        name: &Name,
    ) -> Result<&'a Arc<Source>> {
        let source = state.source(name)?;
        self.access.require(Operation::Write, &source.topic).await?;
        self.check_not_internal(&source.topic)?;
        if source.is_read_only {
            let message = format!(
                "cannot insert into {}, which is a read-only SOURCE; declare it without SOURCE",
                source.name
            );
            return Err(Error::statement(message).at(name.position));
        }
        Ok(source)
    }

    async fn inserter(&self, state: &State, name: &Name) -> Result<Inserter> {
        let mut source = Arc::clone(self.writable_source(state, name).await?);
        if self.properties().semantics().matches_ksqldb {
            Arc::make_mut(&mut source).set_lossy();
        }
        if source.window.is_some() {
            let message =
                format!("cannot insert values into {}, whose keys have windows", name.text);
            return Err(Error::statement(message).at(name.position));
        }
        // The producer partitions by the client's metadata, which may predate new partitions.
        let (client, topic) = (&self.access.client, source.topic.as_str());
        retrying!(client, client.deadline(), client.refresh(&[topic], false))
            .map_err(|error| client_error(&error).context("cannot describe topics"))?;
        let view = client.view();
        let Some(view) = view.topic(topic).filter(|_| !view.errors.contains_key(topic)) else {
            return Err(Error::statement(format!(
                "topic '{topic}' of {} does not exist; create it again",
                source.name
            )));
        };
        let mut columns = [&source.keys[..], &source.values].concat();
        columns.push(Column::new("ROWTIME", SqlType::Bigint));
        Ok(Inserter {
            encoder: Encoder::new(Arc::clone(&source), &self.registry())?,
            producer: self.access.producer(topic, view.id),
            access: Arc::clone(&self.access),
            shared: Arc::clone(&self.shared),
            _slot: None,
            columns,
            source,
        })
    }
}

impl Inserter {
    /// The layout of a row: the key columns, the value columns and `ROWTIME`.
    #[must_use]
    pub(crate) fn columns(&self) -> &[Column] {
        &self.columns
    }

    /// Hands a row to the producer, and waits while its buffer is full. Rows keep their order.
    pub(crate) async fn send(&mut self, row: Row) -> Result<Pending> {
        let record = self.encode(row).await?;
        self.produce(record).await
    }

    async fn encode(&mut self, mut row: Row) -> Result<Record> {
        let timestamp_ms = match row.pop() {
            Some(Value::Bigint(ms)) if ms < 0 => {
                return Err(Error::statement("ROWTIME cannot be negative"));
            }
            Some(Value::Bigint(ms)) => ms,
            _ => self.shared.options.clock.wall_ms(),
        };
        let values = row.split_off(self.source.keys.len().min(row.len()));
        let null_key = self.source.keys.iter().zip(&row).find(|(_, value)| value.is_null());
        if let (SourceKind::Table, Some((column, _))) = (self.source.kind, null_key) {
            let (column, table) = (&column.name, &self.source.name);
            let message = format!("the primary key {column} of table {table} needs a value");
            return Err(Error::statement(message));
        }
        let event = Event { key: row, row: Some(values), timestamp_ms, ..Event::default() };
        let mut records = Vec::new();
        self.encoder.encode(&[event], &mut records).await?;
        let record = records.pop().ok_or_else(|| Error::fatal("the row was not encoded"))?;
        record.map_err(|rejected| Error::statement(rejected.error.message))
    }

    async fn produce(&mut self, record: Record) -> Result<Pending> {
        // An insert stream can be older than the query that writes its topic.
        let noted = topic_notes::share(&self.shared, &self.source.topic).await;
        noted.map_err(|error| error.context(action(&self.source)))?;
        let sent = self.producer.send(&self.source.topic, None, record).await;
        Ok(Pending {
            receipt: sent.map_err(|error| client_error(&error).context(action(&self.source)))?,
            source: Arc::clone(&self.source),
            access: Arc::clone(&self.access),
            _producer: Arc::clone(&self.producer),
        })
    }
}

impl Pending {
    /// Returns when all in-sync replicas have the row.
    pub(crate) async fn written(mut self) -> Result<()> {
        let Err(failure) = self.receipt.outcome().await else { return Ok(()) };
        self.access.discard_producer();
        let mut error = client_error(&failure.error).context(action(&self.source));
        if failure.maybe_written {
            error.message.push_str("; the row may have been written");
        }
        Err(error)
    }
}

fn action(source: &Source) -> String {
    format!("cannot insert into {}", source.name)
}

/// The position in `columns` of each listed name. Without a list, it is every key and value column.
fn places(source: &Source, columns: &[Column], names: &[Name]) -> Result<Vec<usize>> {
    if names.is_empty() {
        return Ok((0..columns.len() - 1).collect());
    }
    let mut places = Vec::new();
    for Name { text, position } in names {
        let cause = match columns.iter().position(|column| column.name == *text) {
            Some(place) if places.contains(&place) => "is listed twice".to_owned(),
            Some(place) => {
                places.push(place);
                continue;
            }
            None if source.row_columns().iter().any(|it| it.name == *text) => "is read-only".into(),
            None => format!("does not exist in {0}; DESCRIBE {0} lists its columns", source.name),
        };
        return Err(Error::statement(format!("column {text} {cause}")).at(*position));
    }
    Ok(places)
}

fn evaluate(
    columns: &[Column],
    places: &[usize],
    expressions: &[Expr],
    semantics: Semantics,
) -> Result<Row> {
    if places.len() != expressions.len() {
        let names = Vec::from_iter(places.iter().map(|place| columns[*place].name.as_str()));
        return Err(Error::statement(format!(
            "expected {} values, for {}, but found {}",
            places.len(),
            names.join(", "),
            expressions.len()
        )));
    }
    let (mut row, mut bytes) = (vec![Value::Null; columns.len()], 0);
    for (place, expression) in places.iter().zip(expressions) {
        let Column { name, sql_type } = &columns[*place];
        row[*place] = expression::constant(semantics, expression, sql_type).map_err(|error| {
            error.context(format!("invalid value for {name}")).at(syntax::position(expression))
        })?;
        bytes += value_size(&row[*place]);
        if bytes > VALUES_BYTES {
            let message =
                format!("the row takes more than {VALUES_BYTES} bytes; insert smaller values");
            return Err(Error::statement(message).at(syntax::position(expression)));
        }
    }
    Ok(row)
}
