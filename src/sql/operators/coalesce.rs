//! Holds a table's updates, and emits only the last one of each key.

use std::mem;

use super::{
    cache::Cache,
    pipeline::{Batch, Context, Operator},
    state::write_identity,
};
use crate::model::{Event, Headers, Result, event_size};

/// Its input must have `Event::old`.
pub(super) struct Coalesce {
    updates: Cache<(Headers, Event)>,
    emits_old: bool,
    key: Vec<u8>,
}

impl Coalesce {
    pub(super) fn new(cache_bytes: usize, emits_old: bool) -> Self {
        Self { updates: Cache::new(cache_bytes), emits_old, key: Vec::new() }
    }
}

impl Operator for Coalesce {
    fn process(&mut self, batch: Batch, context: &mut Context<'_>) -> Result<()> {
        for (cause, mut event) in batch {
            self.key.clear();
            write_identity(&event, &mut self.key);
            let index = if let Some(index) = self.updates.find(&self.key) {
                event.old = self.updates.value(index).1.old.take();
                index
            } else {
                self.updates.insert(&self.key, Default::default())
            };
            self.updates.update(index, event_size(&event) + cause.headers.size());
            *self.updates.value(index) = (cause.headers, event);
            if self.updates.is_full() {
                self.flush(context)?;
            }
        }
        Ok(())
    }

    fn flush(&mut self, context: &mut Context<'_>) -> Result<()> {
        self.updates.write_back(|_, update| {
            let (headers, mut event) = mem::take(update);
            // A row that was created and deleted in the cache was never emitted.
            if event.row.is_none() && event.old.is_none() {
                return Ok(());
            }
            event.old.take_if(|_| !self.emits_old);
            context.with_headers(headers, |context| context.emit(event))
        })?;
        self.updates.clear();
        Ok(())
    }
}
