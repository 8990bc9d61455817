//! Aggregation in session windows.
//!
//! Sessions are stored by key and end, with an index by end for closing and expiry. The cache holds
//! each key's latest session, which is all that a record in order can touch. An earlier record reads
//! and writes the store.

use super::{
    aggregate::{Arguments, Calls, Group, drop_null_keys, grace_ms},
    cache::Cache,
    pipeline::{Batch, Context, Operator},
    state::{self, Counters, NO_TIME, Prefix, Space, prefix_end},
    timeline::Timeline,
};
use crate::{
    encoding::{self, Reader},
    model::{Direction, Event, Result, Store, Window, plan::Aggregation},
};

struct Session {
    window: Window,
    group: Group,
}

/// The cache's entry for a key.
#[derive(Default)]
struct Latest {
    /// `None` if it must be read from the store.
    session: Option<Session>,
    /// The window under which an earlier state of the session is stored.
    stored_as: Option<Window>,
    is_unsaved: bool,
}

/// The stored sessions. Its methods take a key in its encoded form.
struct Stored {
    prefix: Prefix,
    /// The index, with the cursor of expiry.
    ends: Timeline,
    /// A second cursor over the index, for `EMIT FINAL`.
    unclosed: Timeline,
}

impl Stored {
    /// The start of the keys of a key's sessions.
    fn key_prefix(prefix: Prefix, key: &[u8]) -> Vec<u8> {
        let mut bytes = Vec::with_capacity(key.len() + 18);
        prefix.start(&mut bytes);
        bytes.extend_from_slice(key);
        bytes
    }

    fn session_key(prefix: Prefix, key: &[u8], window: Window) -> Vec<u8> {
        let mut bytes = Self::key_prefix(prefix, key);
        encoding::write_ordered(window.end_ms, &mut bytes);
        encoding::write_ordered(window.start_ms, &mut bytes);
        bytes
    }

    fn index_key(&self, key: &[u8], window: Window) -> Vec<u8> {
        let mut bytes = Vec::with_capacity(key.len() + 18);
        self.ends.start_key(window.end_ms, &mut bytes);
        bytes.extend_from_slice(key);
        encoding::write_ordered(window.start_ms, &mut bytes);
        bytes
    }

    fn parse_index_key(bytes: &[u8]) -> Result<(&[u8], Window)> {
        let mut reader = state::read_key(bytes);
        let end_ms = reader.ordered()?;
        let key = reader.take(reader.rest().len().saturating_sub(size_of::<i64>()))?;
        Ok((key, Window { start_ms: reader.ordered()?, end_ms }))
    }

    /// The first or last sessions of a key that end at `from_ms` or later.
    fn find(
        &self,
        key: &[u8],
        from_ms: i64,
        (direction, limit): (Direction, usize),
        calls: &Calls,
        store: &mut dyn Store,
    ) -> Result<Vec<Session>> {
        let mut from = Self::key_prefix(self.prefix, key);
        let (to, prefix_length) = (prefix_end(&from), from.len());
        encoding::write_ordered(from_ms, &mut from);
        let entries = store.scan(&from[..]..&to[..], direction, limit)?;
        let sessions = entries.iter().map(|(key, value)| {
            let mut reader = Reader::new(key.get(prefix_length..).unwrap_or_default());
            let window = Window { end_ms: reader.ordered()?, start_ms: reader.ordered()? };
            Ok(Session { window, group: calls.restore(value)? })
        });
        sessions.collect()
    }

    fn put(&mut self, key: &[u8], session: &mut Session, store: &mut dyn Store) -> Result<()> {
        self.ends.note(session.window.end_ms);
        self.unclosed.note(session.window.end_ms);
        store.put(&self.index_key(key, session.window), state::value(|_| ()))?;
        session.group.save(&Self::session_key(self.prefix, key, session.window), store)
    }

    fn delete(&self, key: &[u8], window: Window, store: &mut dyn Store) -> Result<()> {
        store.delete(&self.index_key(key, window))?;
        store.delete(&Self::session_key(self.prefix, key, window))
    }

    /// Writes a cached session, unless it ends before `needed_from_ms`.
    fn save(
        &mut self,
        key: &[u8],
        latest: &mut Latest,
        needed_from_ms: i64,
        store: &mut dyn Store,
    ) -> Result<()> {
        let (Some(session), true) = (&mut latest.session, latest.is_unsaved) else { return Ok(()) };
        latest.is_unsaved = false;
        if let Some(window) = latest.stored_as.take().filter(|window| *window != session.window) {
            self.delete(key, window, store)?;
        }
        if session.window.end_ms < needed_from_ms {
            return Ok(());
        }
        latest.stored_as = Some(session.window);
        self.put(key, session, store)
    }
}

pub(super) struct Sessions {
    calls: Calls,
    gap_ms: i64,
    /// How long after its end a session accepts records.
    open_ms: i64,
    retention_ms: i64,
    emits_final: bool,
    emits_old: bool,
    latest: Cache<Latest>,
    stored: Stored,
    /// The stream time.
    counters: Counters<1>,
    /// The earliest end, in the cache or in the store, of a session with unsaved changes.
    first_unsaved_end_ms: i64,
    /// The encoded key of the current event.
    key: Vec<u8>,
}

impl Sessions {
    pub(super) fn new(
        aggregation: &Aggregation,
        calls: Calls,
        gap_ms: i64,
        emits_old: bool,
        cache_bytes: usize,
    ) -> Self {
        let windowing = aggregation.window;
        let open_ms = gap_ms.saturating_add(windowing.map_or(0, |w| grace_ms(&w, gap_ms)));
        // Kafka Streams' default retention drops a session in the last millisecond in which it is
        // open. With EMIT FINAL that would lose its result.
        let min_retention_ms = open_ms.saturating_add(aggregation.emits_final.into());
        let ends = Prefix::new(aggregation.state, Space::SessionEnds);
        Self {
            calls,
            gap_ms,
            open_ms,
            retention_ms: windowing.and_then(|w| w.retention_ms).unwrap_or(0).max(min_retention_ms),
            emits_final: aggregation.emits_final,
            emits_old,
            latest: Cache::new(cache_bytes),
            stored: Stored {
                prefix: Prefix::new(aggregation.state, Space::Sessions),
                ends: Timeline::new(ends),
                unclosed: Timeline::new(ends),
            },
            counters: Counters::new(aggregation.state, [NO_TIME]),
            first_unsaved_end_ms: i64::MAX,
            key: Vec::new(),
        }
    }

    /// The earliest end of an open session.
    const fn open_from_ms(&self) -> i64 {
        self.counters.values[0].saturating_sub(self.open_ms)
    }

    /// The earliest end of a session that a record can still merge with.
    const fn retained_from_ms(&self) -> i64 {
        self.counters.values[0].saturating_sub(self.retention_ms).saturating_add(1)
    }

    /// The earliest end of a session that must be stored.
    const fn needed_from_ms(&self) -> i64 {
        if self.emits_final { i64::MIN } else { self.retained_from_ms() }
    }

    fn load(&mut self, store: &mut dyn Store) -> Result<()> {
        if self.counters.load(store)? {
            self.stored.unclosed.seek(self.open_from_ms());
        }
        Ok(())
    }

    fn add(
        &mut self,
        event: &Event,
        arguments: Arguments<'_>,
        context: &mut Context<'_>,
    ) -> Result<()> {
        let timestamp_ms = event.timestamp_ms;
        // A record does not expire the sessions that it merges with.
        let retained_from_ms = self.retained_from_ms();
        let from_ms = timestamp_ms.saturating_sub(self.gap_ms).max(retained_from_ms);
        self.counters.values[0] = self.counters.values[0].max(timestamp_ms);
        self.key.clear();
        encoding::write_key(&event.key, &mut self.key);

        let cached = self.latest.find(&self.key);
        let index = cached.unwrap_or_else(|| self.latest.insert(&self.key, Latest::default()));
        let (open_from_ms, needed_from_ms) = (self.open_from_ms(), self.needed_from_ms());
        let mut latest = std::mem::take(self.latest.value(index));
        if latest.session.is_none() {
            let last = (Direction::Backward, 1);
            latest.session = self
                .stored
                .find(&self.key, retained_from_ms, last, &self.calls, context.store)?
                .pop();
            latest.stored_as = latest.session.as_ref().map(|session| session.window);
        }

        let window = latest.session.as_ref().map(|session| session.window);
        let reached = window.filter(|window| window.end_ms >= from_ms);
        if window.is_some_and(|window| timestamp_ms < window.start_ms) {
            self.stored.save(&self.key, &mut latest, needed_from_ms, context.store)?;
            latest = Latest::default();
            self.add_out_of_order(event, arguments, from_ms, context)?;
        } else if reached.map_or(timestamp_ms, |w| w.end_ms.max(timestamp_ms)) >= open_from_ms {
            if reached.is_none() {
                self.stored.save(&self.key, &mut latest, needed_from_ms, context.store)?;
                latest = Latest::default();
            }
            let session = self.merge(latest.session.take(), event, arguments, context)?;
            let first_end_ms = latest.stored_as.unwrap_or(session.window).end_ms;
            self.first_unsaved_end_ms = self.first_unsaved_end_ms.min(first_end_ms);
            latest.session = Some(session);
            latest.is_unsaved = true;
        } else {
            context.sink.count_late();
        }

        self.latest.update(index, latest.session.as_ref().map_or(0, |s| s.group.state.size()));
        *self.latest.value(index) = latest;
        if self.latest.is_full() {
            self.write_back(context.store)?;
            self.latest.evict();
        }
        Ok(())
    }

    fn add_out_of_order(
        &mut self,
        event: &Event,
        arguments: Arguments<'_>,
        from_ms: i64,
        context: &mut Context<'_>,
    ) -> Result<()> {
        // Sessions are more than a gap apart, so a record reaches at most two.
        let first_two = (Direction::Forward, 2);
        let mut reached =
            self.stored.find(&self.key, from_ms, first_two, &self.calls, context.store)?;
        let to_ms = event.timestamp_ms.saturating_add(self.gap_ms);
        reached.retain(|session| session.window.start_ms <= to_ms);
        let end_ms = reached.last().map_or(i64::MIN, |session| session.window.end_ms);
        if end_ms.max(event.timestamp_ms) < self.open_from_ms() {
            context.sink.count_late();
            return Ok(());
        }
        for session in &reached {
            self.stored.delete(&self.key, session.window, context.store)?;
        }
        let mut session = self.merge(reached, event, arguments, context)?;
        if session.window.end_ms < self.needed_from_ms() {
            return Ok(());
        }
        self.stored.put(&self.key, &mut session, context.store)
    }

    /// Merges a record with the sessions that it reaches, and emits the changes.
    fn merge(
        &self,
        reached: impl IntoIterator<Item = Session>,
        event: &Event,
        (arguments, row): Arguments<'_>,
        context: &mut Context<'_>,
    ) -> Result<Session> {
        let instant = Window { start_ms: event.timestamp_ms, end_ms: event.timestamp_ms };
        let mut window = instant;
        let mut merged: Option<Group> = None;
        let mut replaced = None;
        for Session { window: old_window, mut group } in reached {
            window.start_ms = window.start_ms.min(old_window.start_ms);
            window.end_ms = window.end_ms.max(old_window.end_ms);
            if !self.emits_final {
                let (key, window) = (&event.key, Some(old_window));
                let old = if self.emits_old { group.row(key, window, context)? } else { None };
                // Kafka Streams deletes any other session first, even if its window is unchanged.
                if old_window == instant {
                    replaced = old;
                } else {
                    let timestamp_ms = old_window.end_ms;
                    context.emit(Event {
                        key: key.clone(),
                        window,
                        row: None,
                        old,
                        timestamp_ms,
                    })?;
                }
            }
            match &mut merged {
                Some(merged) => {
                    _ = context.tolerate(merged.state.merge(&group.state.snapshot()?))?;
                }
                None => merged = Some(group),
            }
        }
        let mut group = merged.map_or_else(|| self.calls.create(), Ok)?;
        context.tolerate(group.state.add(arguments, row))?;
        group.timestamp_ms = window.end_ms;
        if !self.emits_final {
            group.emit(event.key.clone(), Some(window), replaced, context)?;
        }
        Ok(Session { window, group })
    }

    fn write_back(&mut self, store: &mut dyn Store) -> Result<()> {
        let needed_from_ms = self.needed_from_ms();
        self.first_unsaved_end_ms = i64::MAX;
        self.latest.write_back(|key, latest| self.stored.save(key, latest, needed_from_ms, store))
    }

    /// Emits the sessions that have closed, ordered by end and key. They stay until they expire.
    fn emit_closed(&mut self, context: &mut Context<'_>) -> Result<()> {
        let open_from_ms = self.open_from_ms();
        if self.first_unsaved_end_ms < open_from_ms {
            self.write_back(context.store)?;
        }
        while let Some(page) = self.stored.unclosed.next_before(open_from_ms, context.store)? {
            for (index_key, _) in page {
                let (key, window) = Stored::parse_index_key(&index_key)?;
                let session_key = Stored::session_key(self.stored.prefix, key, window);
                let Some(value) = context.store.get(&session_key)? else { continue };
                let key = Reader::new(key).row()?;
                self.calls.restore(&value)?.emit(key, Some(window), None, context)?;
            }
        }
        Ok(())
    }
}

impl Operator for Sessions {
    fn process(&mut self, mut batch: Batch, context: &mut Context<'_>) -> Result<()> {
        self.load(context.store)?;
        batch.retain(|(_, event)| event.row.is_some());
        drop_null_keys(&mut batch, context);
        let Some(arguments) = self.calls.arguments(&batch, context)? else {
            return self.process_halves(batch, context);
        };
        for (row, (cause, event)) in batch.iter().enumerate() {
            context.cause = cause.clone();
            self.add(event, (&arguments, row), context)?;
            if self.emits_final {
                self.emit_closed(context)?;
            }
        }
        Ok(())
    }

    fn end(&mut self, context: &mut Context<'_>) -> Result<()> {
        self.load(context.store)?;
        let (prefix, bound_ms) = (self.stored.prefix, self.retained_from_ms());
        self.stored.ends.expire(bound_ms, context.store, |index_key, store| {
            let (key, window) = Stored::parse_index_key(index_key)?;
            store.delete(&Stored::session_key(prefix, key, window))?;
            store.delete(index_key)
        })
    }

    fn flush(&mut self, context: &mut Context<'_>) -> Result<()> {
        self.write_back(context.store)?;
        self.end(context)?;
        self.counters.flush(context.store)
    }
}
