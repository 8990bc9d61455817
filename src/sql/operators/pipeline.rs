//! Passes batches through a chain of operators.
//!
//! An operator pushes its results to the next one whenever they fill a chunk, so a record with very
//! many results needs little memory. The chain follows the left side of each join, and a join owns
//! the pipeline of its right side.

use std::mem;

use crate::model::{
    Error, ErrorKind, Event, Headers, Rejected, RejectedAt, Result, SourceKind, Store, Value,
    event_size,
};

const CHUNK_BYTES: usize = 1 << 20;

/// What a result keeps of the task's input event that caused it.
#[derive(Debug, Clone, Default)]
pub(crate) struct Cause {
    /// The event's position in the task's input batch.
    pub(super) sequence: usize,
    pub(crate) headers: Headers,
}

/// Events in order.
pub(crate) type Batch = Vec<(Cause, Event)>;

/// The end of a pipeline.
pub(crate) trait Sink {
    /// Takes the next results, in order. One call to a task may emit any number of chunks, each of
    /// a bounded size. This may block for back-pressure. An error aborts the task's call.
    fn emit(&mut self, batch: Batch) -> Result<()>;

    /// Takes an entry for the processing log.
    fn reject(&mut self, rejected: Rejected);

    /// Counts a record that a window or a join dropped because it was late.
    fn count_late(&mut self);
}

pub(super) trait Operator: Send {
    /// Precedes the chunks of one input batch.
    fn begin(&mut self, _inputs: &mut [Batch], _context: &mut Context<'_>) -> Result<()> {
        Ok(())
    }

    fn process(&mut self, batch: Batch, context: &mut Context<'_>) -> Result<()>;

    /// For a batch whose expressions have too large results to be evaluated together.
    fn process_halves(&mut self, mut batch: Batch, context: &mut Context<'_>) -> Result<()> {
        assert!(batch.len() > 1, "a single row always has results");
        let second = batch.split_off(batch.len() / 2);
        self.process(batch, context)?;
        self.process(second, context)
    }

    /// Follows the chunks of one input batch.
    fn end(&mut self, _context: &mut Context<'_>) -> Result<()> {
        Ok(())
    }

    /// Emits held updates, and writes cached state to the store.
    fn flush(&mut self, _context: &mut Context<'_>) -> Result<()> {
        Ok(())
    }
}

pub(super) struct Pipeline {
    input: usize,
    kind: SourceKind,
    keeps_stream_tombstones: bool,
    operators: Vec<Box<dyn Operator>>,
}

impl Pipeline {
    pub(super) const fn new(input: usize, kind: SourceKind) -> Self {
        Self { input, kind, keeps_stream_tombstones: true, operators: Vec::new() }
    }

    /// A join ignores a stream's records without a value.
    pub(super) const fn without_stream_tombstones(mut self) -> Self {
        self.keeps_stream_tombstones = false;
        self
    }

    /// Reads the input as a stream. A subscription with a null foreign key still needs a response.
    pub(super) const fn keeping_null_keys(mut self) -> Self {
        self.kind = SourceKind::Stream;
        self
    }

    pub(super) fn then(mut self, operator: impl Operator + 'static) -> Self {
        self.operators.push(Box::new(operator));
        self
    }

    /// Takes its events, and those of its joins' right sides, from `inputs`.
    pub(super) fn process(
        &mut self,
        inputs: &mut [Batch],
        store: &mut dyn Store,
        sink: &mut dyn Sink,
    ) -> Result<()> {
        self.for_each(store, sink, |operator, context| operator.begin(inputs, context))?;
        let mut batch = inputs.get_mut(self.input).map(mem::take).unwrap_or_default();
        match self.kind {
            SourceKind::Stream if self.keeps_stream_tombstones => {}
            SourceKind::Stream => batch.retain(|(_, event)| event.row.is_some()),
            SourceKind::Table => batch.retain(|(_, event)| !is_null_key(&event.key)),
        }
        Context::new(store, sink, &mut self.operators).forward(batch)?;
        self.for_each(store, sink, |operator, context| operator.end(context))
    }

    pub(super) fn flush(&mut self, store: &mut dyn Store, sink: &mut dyn Sink) -> Result<()> {
        self.for_each(store, sink, |operator, context| operator.flush(context))
    }

    fn for_each(
        &mut self,
        store: &mut dyn Store,
        sink: &mut dyn Sink,
        mut call: impl FnMut(&mut dyn Operator, &mut Context<'_>) -> Result<()>,
    ) -> Result<()> {
        let mut operators = &mut self.operators[..];
        while let Some((operator, downstream)) = operators.split_first_mut() {
            let mut context = Context::new(store, sink, downstream);
            call(operator.as_mut(), &mut context)?;
            context.forward_chunk()?;
            operators = downstream;
        }
        Ok(())
    }
}

/// An operator's access to the store, the processing log and the operators after it.
pub(super) struct Context<'a> {
    pub(super) store: &'a mut dyn Store,
    pub(super) sink: &'a mut dyn Sink,
    /// What [`emit`](Self::emit) assigns.
    pub(super) cause: Cause,
    downstream: &'a mut [Box<dyn Operator>],
    chunk: Batch,
    chunk_bytes: usize,
}

impl<'a> Context<'a> {
    fn new(
        store: &'a mut dyn Store,
        sink: &'a mut dyn Sink,
        downstream: &'a mut [Box<dyn Operator>],
    ) -> Self {
        Self { store, sink, cause: Cause::default(), downstream, chunk: Vec::new(), chunk_bytes: 0 }
    }

    pub(super) fn emit(&mut self, event: Event) -> Result<()> {
        self.chunk_bytes += event_size(&event) + self.cause.headers.size();
        self.chunk.push((self.cause.clone(), event));
        if self.chunk_bytes < CHUNK_BYTES { Ok(()) } else { self.forward_chunk() }
    }

    /// Runs `emit` for a result that was held back, and so has an earlier record's headers.
    pub(super) fn with_headers<T>(
        &mut self,
        headers: Headers,
        emit: impl FnOnce(&mut Self) -> T,
    ) -> T {
        let current = mem::replace(&mut self.cause.headers, headers);
        let result = emit(self);
        self.cause.headers = current;
        result
    }

    /// Passes on a whole batch. An operator uses either this or [`emit`](Self::emit).
    pub(super) fn forward(&mut self, batch: Batch) -> Result<()> {
        if batch.is_empty() {
            return Ok(());
        }
        let Some((next, downstream)) = self.downstream.split_first_mut() else {
            return self.sink.emit(batch);
        };
        let mut context = Context::new(self.store, self.sink, downstream);
        next.process(batch, &mut context)?;
        context.forward_chunk()
    }

    pub(super) fn reject(&mut self, error: Error) {
        self.sink.reject(Rejected { at: RejectedAt::Processing, error, origin: None });
    }

    /// Runs `evaluate`, and logs the errors that it collects.
    pub(super) fn logging<T>(&mut self, evaluate: impl FnOnce(&mut Vec<Error>) -> T) -> T {
        let mut errors = Vec::new();
        let result = evaluate(&mut errors);
        errors.into_iter().for_each(|error| self.reject(error));
        result
    }

    /// Logs a `Data` error, and propagates any other.
    pub(super) fn tolerate<T>(&mut self, result: Result<T>) -> Result<Option<T>> {
        match result {
            Err(error) if error.kind == ErrorKind::Data => {
                self.reject(error);
                Ok(None)
            }
            result => result.map(Some),
        }
    }

    fn forward_chunk(&mut self) -> Result<()> {
        self.chunk_bytes = 0;
        let chunk = mem::take(&mut self.chunk);
        self.forward(chunk)
    }
}

pub(super) fn is_null_key(key: &[Value]) -> bool {
    !key.is_empty() && key.iter().all(Value::is_null)
}
