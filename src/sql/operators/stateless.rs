//! The operators that only evaluate expressions.

use std::sync::Arc;

use super::pipeline::{Batch, Context, Operator};
use crate::encoding::encode_key;
use crate::model::{Error, Event, Projection, Result, Row, SourceKind, TableFunctions, Value};

pub(super) fn rows(batch: &Batch) -> Vec<&Row> {
    batch.iter().filter_map(|(_, event)| event.row.as_ref()).collect()
}

pub(super) fn old_rows(batch: &Batch) -> Vec<&Row> {
    batch.iter().filter_map(|(_, event)| event.old.as_ref()).collect()
}

/// A projection's results for the rows and old rows of a batch.
pub(super) struct Evaluated {
    new: std::vec::IntoIter<Row>,
    old: std::vec::IntoIter<Row>,
}

impl Evaluated {
    /// Returns `None` if the batch must be split.
    pub(super) fn new(
        projection: &dyn Projection,
        batch: &Batch,
        context: &mut Context<'_>,
    ) -> Option<Self> {
        let evaluate = |rows: Vec<&Row>, errors: &mut Vec<Error>| {
            if rows.is_empty() { Some(Vec::new()) } else { projection.evaluate(&rows, errors) }
        };
        // An old row's errors were logged when it was new.
        let old = evaluate(old_rows(batch), &mut Vec::new())?;
        let new = context.logging(|errors| evaluate(rows(batch), errors))?;
        Some(Self { new: new.into_iter(), old: old.into_iter() })
    }

    /// Returns the results for the `row` and `old` of the batch's next event.
    pub(super) fn next(&mut self, event: &Event) -> (Option<Row>, Option<Row>) {
        (
            event.row.as_ref().and_then(|_| self.new.next()),
            event.old.as_ref().and_then(|_| self.old.next()),
        )
    }
}

pub(super) struct Filter {
    pub(super) kind: SourceKind,
    pub(super) predicate: Arc<dyn Projection>,
}

impl Operator for Filter {
    fn process(&mut self, mut batch: Batch, context: &mut Context<'_>) -> Result<()> {
        let passes =
            |result: Option<Row>| matches!(result.as_deref(), Some([Value::Boolean(true)]));
        let Some(mut results) = Evaluated::new(&*self.predicate, &batch, context) else {
            return self.process_halves(batch, context);
        };
        batch.retain_mut(|(_, event)| {
            let (new, old) = results.next(event);
            if !passes(new) {
                event.row = None;
            }
            if !passes(old) {
                event.old = None;
            }
            event.row.is_some() || (self.kind == SourceKind::Table && event.old.is_some())
        });
        context.forward(batch)
    }
}

pub(super) struct Project(pub(super) Arc<dyn Projection>);

impl Operator for Project {
    fn process(&mut self, mut batch: Batch, context: &mut Context<'_>) -> Result<()> {
        let Some(mut results) = Evaluated::new(&*self.0, &batch, context) else {
            return self.process_halves(batch, context);
        };
        for (_, event) in &mut batch {
            (event.row, event.old) = results.next(event);
        }
        context.forward(batch)
    }
}

pub(super) struct Explode(pub(super) Arc<dyn TableFunctions>);

impl Operator for Explode {
    fn process(&mut self, batch: Batch, context: &mut Context<'_>) -> Result<()> {
        let Some(results) = context.logging(|errors| self.0.evaluate(&rows(&batch), errors)) else {
            return self.process_halves(batch, context);
        };
        let mut results = results.into_iter();
        for (cause, Event { key, window, row, timestamp_ms, .. }) in batch {
            let Some(row) = row else { continue };
            context.cause = cause;
            for result in results.next().unwrap_or_default() {
                let row = Some(row.iter().cloned().chain(result).collect());
                context.emit(Event { key: key.clone(), window, row, old: None, timestamp_ms })?;
            }
        }
        Ok(())
    }
}

/// Keeps the window of a windowed key.
pub(super) struct Rekey {
    pub(super) kind: SourceKind,
    pub(super) key: Arc<dyn Projection>,
    pub(super) drops_null_keys: bool,
}

impl Rekey {
    /// The new keys of a stream's tombstones, if they are kept. `None` if the batch must be split.
    fn tombstone_keys(&self, batch: &Batch, errors: &mut Vec<Error>) -> Option<Vec<Row>> {
        let Some(projection) = self.key.for_tombstones() else { return Some(Vec::new()) };
        let tombstones = batch.iter().filter(|(_, event)| event.row.is_none());
        let keys = Vec::from_iter(tombstones.map(|(_, event)| &event.key));
        if keys.is_empty() { Some(Vec::new()) } else { projection.evaluate(&keys, errors) }
    }
}

impl Operator for Rekey {
    fn process(&mut self, batch: Batch, context: &mut Context<'_>) -> Result<()> {
        let mut errors = Vec::new();
        let Some(tombstone_keys) = self.tombstone_keys(&batch, &mut errors) else {
            return self.process_halves(batch, context);
        };
        let Some(mut keys) = Evaluated::new(&*self.key, &batch, context) else {
            return self.process_halves(batch, context);
        };
        errors.into_iter().for_each(|error| context.reject(error));
        let mut tombstone_keys = tombstone_keys.into_iter();
        let is_dropped = |key: &mut Row| self.drops_null_keys && key.iter().any(Value::is_null);
        let mut rekeyed = Vec::with_capacity(batch.len());
        for (cause, mut event) in batch {
            let (mut new_key, mut old_key) = keys.next(&event);
            if event.row.is_none() {
                new_key = tombstone_keys.next();
            }
            if new_key.take_if(is_dropped).is_some() {
                context.reject(null_key());
            }
            old_key.take_if(is_dropped);
            if !is_same_key(old_key.as_ref(), new_key.as_ref()) {
                let old = event.old.take();
                if let (Some(key), SourceKind::Table) = (old_key, self.kind) {
                    let Event { window, timestamp_ms, .. } = event;
                    rekeyed
                        .push((cause.clone(), Event { key, window, row: None, old, timestamp_ms }));
                }
            }
            if let Some(key) = new_key {
                rekeyed.push((cause, Event { key, ..event }));
            }
        }
        context.forward(rekeyed)
    }
}

/// Compares keys as a store does, for which NaN equals NaN and -0.0 differs from 0.0.
pub(super) fn is_same_key(one: Option<&Row>, other: Option<&Row>) -> bool {
    one.zip(other).is_some_and(|(one, other)| encode_key(one) == encode_key(other))
}

pub(super) fn null_key() -> Error {
    Error::data(
        "skipped a row because its grouping or join key is null; \
         filter such rows, or replace the null with COALESCE",
    )
}
