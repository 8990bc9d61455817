//! Stored tables, and the joins that look rows up in them by key.

use super::{
    cache::Cache,
    join::{Matcher, Shape, Side, null_join_key},
    pipeline::{Batch, Context, Operator, is_null_key},
    state::{Prefix, Space, Stamped, write_identity},
};
use crate::model::{
    Event, Result, Row, Store,
    plan::{Join, StateId},
    row_size,
};

/// The latest row of each key.
pub(super) struct Table {
    prefix: Prefix,
    key: Vec<u8>,
}

impl Table {
    pub(super) const fn new(state: StateId, space: Space) -> Self {
        Self { prefix: Prefix::new(state, space), key: Vec::new() }
    }

    /// Returns the row with the event's key.
    pub(super) fn get(&mut self, event: &Event, store: &mut dyn Store) -> Result<Option<Stamped>> {
        Stamped::get(self.key(event), store)
    }

    pub(super) fn apply(&mut self, change: &Event, store: &mut dyn Store) -> Result<()> {
        match &change.row {
            Some(row) => store.put(self.key(change), Stamped::encode(change.timestamp_ms, row)),
            None => store.delete(self.key(change)),
        }
    }

    /// Applies a change, and returns the row that it replaces.
    fn replace(&mut self, change: &Event, store: &mut dyn Store) -> Result<Option<Row>> {
        let old = self.get(change, store)?;
        if old.is_some() || change.row.is_some() {
            self.apply(change, store)?;
        }
        Ok(old.map(|old| old.row))
    }

    fn key(&mut self, event: &Event) -> &[u8] {
        self.prefix.start(&mut self.key);
        write_identity(event, &mut self.key);
        &self.key
    }
}

pub(super) struct Materialize(Table);

impl Materialize {
    pub(super) const fn new(state: StateId) -> Self {
        Self(Table::new(state, Space::Rows))
    }
}

impl Operator for Materialize {
    fn process(&mut self, batch: Batch, context: &mut Context<'_>) -> Result<()> {
        for (cause, mut event) in batch {
            event.old = self.0.replace(&event, context.store)?;
            if event.row.is_some() || event.old.is_some() {
                context.cause = cause;
                context.emit(event)?;
            }
        }
        Ok(())
    }
}

pub(super) struct StreamTableJoin {
    shape: Shape,
    table: Table,
    /// Decoded rows, and keys without a row. The store is always current.
    lookups: Cache<Option<Row>>,
}

impl StreamTableJoin {
    pub(super) fn new(join: &Join, cache_bytes: usize) -> Self {
        Self {
            shape: Shape::of(join),
            table: Table::new(join.state, Space::RightRows),
            lookups: Cache::new(cache_bytes),
        }
    }

    fn look_up(&mut self, event: &Event, store: &mut dyn Store) -> Result<Option<Row>> {
        let key = self.table.key(event);
        if let Some(index) = self.lookups.find(key) {
            self.lookups.touch(index);
            return Ok(self.lookups.value(index).clone());
        }
        let row = Stamped::get(key, store)?.map(|stored| stored.row);
        let index = self.lookups.insert(key, None);
        self.cache(index, row.clone());
        Ok(row)
    }

    fn cache(&mut self, index: usize, row: Option<Row>) {
        self.lookups.resize(index, row.as_deref().map_or(0, row_size));
        *self.lookups.value(index) = row;
        if self.lookups.is_full() {
            self.lookups.evict();
        }
    }
}

impl Matcher for StreamTableJoin {
    fn process(&mut self, side: Side, mut event: Event, context: &mut Context<'_>) -> Result<()> {
        if side == Side::Right {
            self.table.apply(&event, context.store)?;
            if let Some(index) = self.lookups.find(self.table.key(&event)) {
                self.cache(index, event.row);
            }
            return Ok(());
        }
        let is_null = is_null_key(&event.key);
        if is_null && !self.shape.is_outer(side) {
            context.reject(null_join_key());
        }
        let right = if is_null { None } else { self.look_up(&event, context.store)? };
        event.row = self.shape.join(side, event.row, right);
        if event.row.is_some() { context.emit(event) } else { Ok(()) }
    }
}

pub(super) struct TableJoin {
    shape: Shape,
    tables: [Table; 2],
}

impl TableJoin {
    pub(super) fn new(join: &Join) -> Self {
        let tables = [Space::Rows, Space::RightRows].map(|s| Table::new(join.state, s));
        Self { shape: Shape::of(join), tables }
    }
}

impl Matcher for TableJoin {
    fn process(&mut self, side: Side, mut event: Event, context: &mut Context<'_>) -> Result<()> {
        let old = self.tables[side as usize].replace(&event, context.store)?;
        let other = match self.tables[side.other() as usize].get(&event, context.store)? {
            Some(other) => {
                event.timestamp_ms = event.timestamp_ms.max(other.timestamp_ms);
                Some(other.row)
            }
            None if self.shape.is_outer(side) && (old.is_some() || event.row.is_some()) => None,
            None => return Ok(()),
        };
        event.old = self.shape.join(side, old, other.clone());
        event.row = self.shape.join(side, event.row, other);
        context.emit(event)
    }
}
