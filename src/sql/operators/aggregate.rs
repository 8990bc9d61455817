//! Aggregation without windows, or in tumbling or hopping windows.
//!
//! Live states stay in a write-back cache. A stored key starts with its window's start, so that
//! closed windows are one range. Pull queries read the table's topic, so a window's state is deleted
//! when it closes, whatever its retention.

use std::{mem, sync::Arc};

use super::{
    cache::Cache,
    pipeline::{Batch, Context, Operator},
    state::{self, Counters, DEFAULT_LIFETIME_MS, NO_TIME, Prefix, Space, Stamped},
    stateless::{null_key, old_rows, rows},
    timeline::Timeline,
};
use crate::{
    encoding,
    model::{
        AggregateArguments, AggregateState, Aggregates, Event, Headers, Result, Row, SourceKind,
        Store, Value, Window, WindowKind, Windowing, headers_size, plan::Aggregation, row_size,
    },
};

/// One row of a batch's evaluated arguments.
pub(super) type Arguments<'a> = (&'a AggregateArguments, usize);

/// The aggregate calls of a query.
pub(super) struct Calls(pub(super) Arc<dyn Aggregates>);

impl Calls {
    /// Evaluates the arguments of the batch's rows. Returns `None` if the batch must be split.
    pub(super) fn arguments(
        &self,
        batch: &Batch,
        context: &mut Context<'_>,
    ) -> Result<Option<AggregateArguments>> {
        context.logging(|errors| self.0.arguments(&rows(batch), errors))
    }

    pub(super) fn restore(&self, stored: &[u8]) -> Result<Group> {
        let Stamped { timestamp_ms, row } = Stamped::decode(stored)?;
        Ok(Group { state: self.0.restore(&row)?, timestamp_ms })
    }

    pub(super) fn create(&self) -> Result<Group> {
        Ok(Group { state: self.0.create()?, timestamp_ms: NO_TIME })
    }
}

/// The state of one key in one window.
pub(super) struct Group {
    pub(super) state: Box<dyn AggregateState>,
    /// The latest timestamp of its rows.
    pub(super) timestamp_ms: i64,
}

impl Group {
    /// The result row. If it cannot be computed, the cause is logged and the row is absent.
    pub(super) fn row(
        &mut self,
        key: &[Value],
        window: Option<Window>,
        context: &mut Context<'_>,
    ) -> Result<Option<Row>> {
        let Some(results) = context.tolerate(self.state.results())? else { return Ok(None) };
        let mut row = Vec::with_capacity(key.len() + results.len() + 3);
        row.extend_from_slice(key);
        row.extend(results);
        row.push(Value::Bigint(self.timestamp_ms));
        if let Some(window) = window {
            row.extend([window.start_ms, window.end_ms].map(Value::Bigint));
        }
        Ok(Some(row))
    }

    pub(super) fn emit(
        &mut self,
        key: Row,
        window: Option<Window>,
        old: Option<Row>,
        context: &mut Context<'_>,
    ) -> Result<()> {
        let row = self.row(&key, window, context)?;
        if row.is_none() && old.is_none() {
            return Ok(());
        }
        context.emit(Event { key, window, row, old, timestamp_ms: self.timestamp_ms })
    }

    pub(super) fn save(&mut self, key: &[u8], store: &mut dyn Store) -> Result<()> {
        store.put(key, Stamped::encode(self.timestamp_ms, &self.state.snapshot()?))
    }
}

/// Drops and logs the events that have a null in their key, as ksqlDB's `GROUP BY` does.
pub(super) fn drop_null_keys(batch: &mut Batch, context: &mut Context<'_>) {
    batch.retain(|(_, event)| {
        let has_null = event.key.iter().any(Value::is_null);
        if has_null && event.row.is_some() {
            context.reject(null_key());
        }
        !has_null
    });
}

/// `length_ms` is the size of a time window, or the gap of a session.
pub(super) fn grace_ms(windowing: &Windowing, length_ms: i64) -> i64 {
    windowing.grace_ms.unwrap_or_else(|| {
        let lifetime_ms = windowing.retention_ms.unwrap_or(i64::MAX).min(DEFAULT_LIFETIME_MS);
        lifetime_ms.saturating_sub(length_ms).max(0)
    })
}

#[derive(Debug, Clone, Copy)]
struct TimeWindows {
    size_ms: i64,
    advance_ms: i64,
    grace_ms: i64,
}

impl TimeWindows {
    fn of(windowing: Windowing) -> Option<Self> {
        let (size_ms, advance_ms) = match windowing.kind {
            WindowKind::Tumbling { size_ms } => (size_ms, size_ms),
            WindowKind::Hopping { size_ms, advance_ms } => (size_ms, advance_ms),
            WindowKind::Session { .. } => return None,
        };
        Some(Self {
            size_ms,
            advance_ms: advance_ms.max(1),
            grace_ms: grace_ms(&windowing, size_ms),
        })
    }

    const fn window(self, start_ms: i64) -> Window {
        Window { start_ms, end_ms: start_ms.saturating_add(self.size_ms) }
    }

    /// The smallest start of a window that is open at this stream time.
    const fn open_from_ms(self, stream_time_ms: i64) -> i64 {
        stream_time_ms.saturating_sub(self.grace_ms).saturating_sub(self.size_ms).saturating_add(1)
    }

    /// The windows that contain a timestamp, in order. As in Kafka Streams, none starts before 0.
    fn containing(self, timestamp_ms: i64) -> impl Iterator<Item = Window> {
        let earliest_ms =
            timestamp_ms.saturating_sub(self.size_ms).saturating_add(self.advance_ms).max(0);
        let first_ms = earliest_ms - earliest_ms % self.advance_ms;
        std::iter::successors(Some(first_ms), move |start_ms| start_ms.checked_add(self.advance_ms))
            .take_while(move |start_ms| *start_ms <= timestamp_ms)
            .map(move |start_ms| self.window(start_ms))
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Emits {
    EveryUpdate,
    OnWriteBack,
    OnClose,
}

struct Cached {
    group: Group,
    /// The last emitted row, while an update is held and results need `Event::old`.
    old: Option<Row>,
    /// Those of the last record, while an update is held.
    headers: Headers,
}

/// An event's effect on its groups.
#[derive(Clone, Copy)]
struct Change<'a> {
    added: Option<Arguments<'a>>,
    retracted: Option<Arguments<'a>>,
}

pub(super) struct Aggregate {
    calls: Calls,
    retracts: bool,
    windows: Option<TimeWindows>,
    emits: Emits,
    emits_old: bool,
    groups: Cache<Cached>,
    /// The stored groups. A group without a window has the start 0.
    stored: Timeline,
    /// The stream time, if there are windows.
    counters: Counters<1>,
    /// No stored window starts later, so a later group needs no lookup.
    last_stored_start_ms: i64,
    first_dirty_start_ms: i64,
    key: Vec<u8>,
}

impl Aggregate {
    pub(super) fn new(
        aggregation: &Aggregation,
        calls: Calls,
        coalesces: bool,
        cache_bytes: usize,
    ) -> Self {
        let windows = aggregation.window.and_then(TimeWindows::of);
        let emits = match (aggregation.emits_final && windows.is_some(), coalesces) {
            (true, _) => Emits::OnClose,
            (false, true) => Emits::OnWriteBack,
            (false, false) => Emits::EveryUpdate,
        };
        Self {
            calls,
            retracts: aggregation.input_kind == SourceKind::Table,
            windows,
            emits,
            emits_old: aggregation.emits_old && emits != Emits::OnClose,
            groups: Cache::new(cache_bytes),
            stored: Timeline::new(Prefix::new(aggregation.state, Space::Groups)),
            counters: Counters::new(aggregation.state, [NO_TIME]),
            last_stored_start_ms: i64::MAX,
            first_dirty_start_ms: i64::MAX,
            key: Vec::new(),
        }
    }

    fn load(&mut self, store: &mut dyn Store) -> Result<()> {
        if self.windows.is_some() && self.counters.load(store)? {
            [self.last_stored_start_ms] = self.counters.values;
        }
        Ok(())
    }

    fn open_from_ms(&self) -> i64 {
        self.windows.map_or(i64::MIN, |windows| windows.open_from_ms(self.counters.values[0]))
    }

    /// Returns the cached group with the current key, and whether it is new.
    fn find(&mut self, start_ms: i64, store: &mut dyn Store) -> Result<(usize, bool)> {
        if let Some(index) = self.groups.find(&self.key) {
            return Ok((index, false));
        }
        let stored =
            if start_ms > self.last_stored_start_ms { None } else { store.get(&self.key)? };
        let group =
            stored.as_ref().map_or_else(|| self.calls.create(), |s| self.calls.restore(s))?;
        let cached = Cached { group, old: None, headers: Headers::default() };
        Ok((self.groups.insert(&self.key, cached), stored.is_none()))
    }

    fn update(
        &mut self,
        event: &Event,
        window: Option<Window>,
        change: Change<'_>,
        context: &mut Context<'_>,
    ) -> Result<()> {
        let start_ms = window.map_or(0, |window| window.start_ms);
        self.stored.start_key(start_ms, &mut self.key);
        encoding::write_key(&event.key, &mut self.key);
        let (index, is_new) = self.find(start_ms, context.store)?;
        let is_held = self.emits == Emits::OnWriteBack && self.groups.is_dirty(index);
        let Cached { group, old, headers } = self.groups.value(index);
        if is_new {
            group.timestamp_ms = event.timestamp_ms;
        }
        // Without a cache, Kafka Streams reports the empty aggregate as the old row of a stream's
        // new group. So HAVING emits a tombstone if that passes and the first result does not.
        let has_old = !is_new || (!self.retracts && self.emits == Emits::EveryUpdate);
        if self.emits_old && has_old && !is_held {
            *old = group.row(&event.key, window, context)?;
        }
        if let (Some((arguments, row)), false) = (change.retracted, is_new) {
            context.tolerate(group.state.retract(arguments, row))?;
        }
        if let Some((arguments, row)) = change.added {
            context.tolerate(group.state.add(arguments, row))?;
        }
        group.timestamp_ms = group.timestamp_ms.max(event.timestamp_ms);
        match self.emits {
            Emits::EveryUpdate => group.emit(event.key.clone(), window, old.take(), context)?,
            Emits::OnWriteBack => headers.clone_from(&context.cause.headers),
            Emits::OnClose => {}
        }
        let size = group.state.size() + old.as_deref().map_or(0, row_size) + headers_size(headers);
        self.groups.update(index, size);
        self.first_dirty_start_ms = self.first_dirty_start_ms.min(start_ms);
        if self.groups.is_full() {
            self.write_back(context)?;
            self.groups.evict();
        }
        Ok(())
    }

    fn write_back(&mut self, context: &mut Context<'_>) -> Result<()> {
        let open_from_ms = self.open_from_ms();
        self.first_dirty_start_ms = i64::MAX;
        self.groups.write_back(|key, Cached { group, old, headers }| {
            let mut reader = state::read_key(key);
            let start_ms = reader.ordered()?;
            if self.emits == Emits::OnWriteBack {
                let window = self.windows.map(|windows| windows.window(start_ms));
                let (key, old) = (reader.row()?, old.take());
                context.with_headers(mem::take(headers), |it| group.emit(key, window, old, it))?;
            }
            if start_ms < open_from_ms && self.emits != Emits::OnClose {
                return Ok(());
            }
            self.stored.note(start_ms);
            self.last_stored_start_ms = self.last_stored_start_ms.max(start_ms);
            group.save(key, context.store)
        })
    }

    /// Emits and deletes the groups of closed windows, ordered by window and key.
    fn emit_closed(&mut self, windows: TimeWindows, context: &mut Context<'_>) -> Result<()> {
        let open_from_ms = self.open_from_ms();
        if self.first_dirty_start_ms < open_from_ms {
            self.write_back(context)?;
        }
        while let Some(page) = self.stored.next_before(open_from_ms, context.store)? {
            for (key, value) in page {
                let mut reader = state::read_key(&key);
                let window = windows.window(reader.ordered()?);
                self.calls.restore(&value)?.emit(reader.row()?, Some(window), None, context)?;
                context.store.delete(&key)?;
            }
        }
        Ok(())
    }
}

impl Operator for Aggregate {
    fn process(&mut self, mut batch: Batch, context: &mut Context<'_>) -> Result<()> {
        self.load(context.store)?;
        drop_null_keys(&mut batch, context);
        // An old row's errors were logged when it was new.
        let retracted = if self.retracts { old_rows(&batch) } else { Vec::new() };
        let Some(old) = self.calls.0.arguments(&retracted, &mut Vec::new())? else {
            return self.process_halves(batch, context);
        };
        let Some(new) = self.calls.arguments(&batch, context)? else {
            return self.process_halves(batch, context);
        };
        let (mut new_rows, mut old_rows) = (0.., 0..);
        for (cause, event) in &batch {
            context.cause = cause.clone();
            let change = Change {
                added: event.row.as_ref().and_then(|_| Some((&new, new_rows.next()?))),
                retracted: event
                    .old
                    .as_ref()
                    .filter(|_| self.retracts)
                    .and_then(|_| Some((&old, old_rows.next()?))),
            };
            if change.added.is_none() && change.retracted.is_none() {
                continue;
            }
            let Some(windows) = self.windows else {
                self.update(event, None, change, context)?;
                continue;
            };
            self.counters.values[0] = self.counters.values[0].max(event.timestamp_ms);
            let open_from_ms = self.open_from_ms();
            let mut is_late = false;
            for window in windows.containing(event.timestamp_ms) {
                if window.start_ms >= open_from_ms {
                    self.update(event, Some(window), change, context)?;
                } else {
                    is_late = true;
                }
            }
            if is_late {
                context.sink.count_late();
            }
            if self.emits == Emits::OnClose {
                self.emit_closed(windows, context)?;
            }
        }
        Ok(())
    }

    fn end(&mut self, context: &mut Context<'_>) -> Result<()> {
        if self.emits == Emits::OnClose {
            return Ok(());
        }
        self.load(context.store)?;
        self.stored.expire(self.open_from_ms(), context.store, |key, store| store.delete(key))
    }

    fn flush(&mut self, context: &mut Context<'_>) -> Result<()> {
        self.write_back(context)?;
        self.end(context)?;
        self.counters.flush(context.store)
    }
}
