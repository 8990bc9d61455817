//! The windowed join of two streams.
//!
//! Each side stores its rows in segments of time, so that a lookup scans at most two ranges and
//! expiry needs no index. With a grace period, an outer side also stores its unmatched rows by time,
//! until a match removes them or their window closes.

use std::collections::VecDeque;

use super::{
    join::{Matcher, Shape, Side, null_join_key},
    pipeline::{Context, is_null_key},
    state::{self, Counters, DEFAULT_LIFETIME_MS, NO_TIME, Pages, Prefix, Space, prefix_end},
    timeline::Timeline,
};
use crate::{
    encoding::{self, Reader},
    model::{Direction, Entry, Event, Headers, Result, Store, plan::Join},
};

/// Expired rows stay until their whole segment expires, which adds this fraction to the state.
const SEGMENTS_PER_RETENTION: i64 = 8;

// The counters. The first two are the stream times of the left and the right side.
/// It includes records with null keys.
const STREAM_TIME: usize = 2;
/// The time whose window must close before unmatched rows are checked again.
const CHECKPOINT: usize = 3;
/// It distinguishes rows with the same key and timestamp.
const SEQUENCE: usize = 4;

pub(super) struct StreamJoin {
    shape: Shape,
    /// For each side, how much later than its rows their matches may be.
    reach_ms: [i64; 2],
    grace_ms: i64,
    holds_unmatched: bool,
    retention_ms: i64,
    segment_ms: i64,
    counters: Counters<5>,
    rows: [Timeline; 2],
    unmatched: [Timeline; 2],
    /// The headers of the unmatched rows that have some.
    unmatched_headers: [Prefix; 2],
    /// If not, there are no headers to look up.
    may_hold_headers: bool,
    /// The encoded key and window of the current event.
    event_key: Vec<u8>,
}

impl StreamJoin {
    pub(super) fn new(join: &Join, before_ms: i64, after_ms: i64, grace_ms: Option<i64>) -> Self {
        let size_ms = before_ms.saturating_add(after_ms);
        let holds_unmatched = grace_ms.is_some();
        let grace_ms = grace_ms.unwrap_or(DEFAULT_LIFETIME_MS.saturating_sub(size_ms).max(0));
        let retention_ms = size_ms.saturating_add(grace_ms);
        let timeline = |space| Timeline::new(Prefix::new(join.state, space));
        Self {
            shape: Shape::of(join),
            reach_ms: [after_ms, before_ms],
            grace_ms,
            holds_unmatched,
            retention_ms,
            segment_ms: size_ms.max(retention_ms / SEGMENTS_PER_RETENTION).max(1),
            counters: Counters::new(join.state, [NO_TIME, NO_TIME, NO_TIME, i64::MAX, 0]),
            rows: [Space::Rows, Space::RightRows].map(timeline),
            unmatched: [Space::Unmatched, Space::RightUnmatched].map(timeline),
            unmatched_headers: [Space::UnmatchedHeaders, Space::RightUnmatchedHeaders]
                .map(|space| Prefix::new(join.state, space)),
            may_hold_headers: false,
            event_key: Vec::new(),
        }
    }

    fn load(&mut self, store: &mut dyn Store) -> Result<()> {
        if self.counters.load(store)? && self.holds_unmatched {
            let ([left, right], mut from) = (self.unmatched_headers, Vec::new());
            left.start(&mut from);
            let first = store.scan(&from[..]..&right.end()[..], Direction::Forward, 1)?;
            self.may_hold_headers = !first.is_empty();
        }
        Ok(())
    }

    /// The earliest timestamp that a side retains.
    const fn retained_from_ms(&self, side: Side) -> i64 {
        self.counters.values[side as usize].saturating_sub(self.retention_ms).saturating_add(1)
    }

    /// The earliest timestamp of a side whose window is open.
    const fn open_from_ms(&self, side: Side) -> i64 {
        let open_ms = self.reach_ms[side as usize].saturating_add(self.grace_ms);
        self.counters.values[STREAM_TIME].saturating_sub(open_ms)
    }

    const fn segment(&self, timestamp_ms: i64) -> i64 {
        timestamp_ms.div_euclid(self.segment_ms)
    }

    /// The start of the keys of the rows that have the current event's key and this timestamp.
    fn row_key(&self, side: Side, segment: i64, timestamp_ms: i64) -> Vec<u8> {
        let mut key = Vec::with_capacity(self.event_key.len() + 32);
        self.rows[side as usize].start_key(segment, &mut key);
        key.extend_from_slice(&self.event_key);
        encoding::write_ordered(timestamp_ms, &mut key);
        key
    }

    fn unmatched_key(&self, side: Side, timestamp_ms: i64, sequence: i64) -> Vec<u8> {
        let mut key = Vec::with_capacity(self.event_key.len() + 32);
        self.unmatched[side as usize].start_key(timestamp_ms, &mut key);
        key.extend_from_slice(&self.event_key);
        encoding::write_ordered(sequence, &mut key);
        key
    }

    fn headers_key(&self, side: Side, unmatched_key: &[u8]) -> Vec<u8> {
        let mut key = Vec::with_capacity(unmatched_key.len());
        self.unmatched_headers[side as usize].start(&mut key);
        key.extend_from_slice(state::read_key(unmatched_key).rest());
        key
    }

    /// Deletes an unmatched row, and returns its headers.
    fn release(&self, side: Side, key: &[u8], store: &mut dyn Store) -> Result<Headers> {
        store.delete(key)?;
        if !self.may_hold_headers {
            return Ok(Headers::default());
        }
        let key = self.headers_key(side, key);
        let Some(headers) = store.get(&key)? else { return Ok(Headers::default()) };
        store.delete(&key)?;
        encoding::decode_headers(&headers)
    }

    /// Emits the event's matches, and returns whether there was one.
    fn emit_matches(&self, side: Side, event: &Event, context: &mut Context<'_>) -> Result<bool> {
        let other = side.other();
        let from_ms = event.timestamp_ms.saturating_sub(self.reach_ms[other as usize]);
        let from_ms = from_ms.max(self.retained_from_ms(other));
        let to_ms = event.timestamp_ms.saturating_add(self.reach_ms[side as usize]);
        let to_ms = to_ms.min(self.counters.values[other as usize]);
        if from_ms > to_ms {
            return Ok(false);
        }
        let mut has_match = false;
        for segment in self.segment(from_ms)..=self.segment(to_ms) {
            let to = prefix_end(&self.row_key(other, segment, to_ms));
            let mut pages = Pages::new(self.row_key(other, segment, from_ms), to);
            while let Some(page) = pages.next(context.store)? {
                for entry in &page {
                    has_match = true;
                    self.emit_match(side, event, entry, context)?;
                }
            }
        }
        Ok(has_match)
    }

    fn emit_match(
        &self,
        side: Side,
        event: &Event,
        (key, value): &Entry,
        context: &mut Context<'_>,
    ) -> Result<()> {
        let mut key = state::read_key(key);
        key.take(size_of::<i64>() + self.event_key.len())?;
        let (timestamp_ms, sequence) = (key.ordered()?, key.ordered()?);
        let mut value = Reader::versioned(value)?;
        let was_held = value.byte()? != 0;
        if was_held {
            let key = self.unmatched_key(side.other(), timestamp_ms, sequence);
            if context.store.get(&key)?.is_some() {
                self.release(side.other(), &key, context.store)?;
            }
        }
        context.emit(Event {
            key: event.key.clone(),
            window: event.window,
            row: self.shape.join(side, event.row.clone(), Some(value.row()?)),
            old: None,
            timestamp_ms: event.timestamp_ms.max(timestamp_ms),
        })
    }

    fn store(
        &mut self,
        side: Side,
        event: &Event,
        is_held: bool,
        context: &mut Context<'_>,
    ) -> Result<()> {
        let (timestamp_ms, store, headers) =
            (event.timestamp_ms, &mut *context.store, &context.cause.headers);
        let counters = &mut self.counters.values;
        counters[side as usize] = counters[side as usize].max(timestamp_ms);
        counters[SEQUENCE] += 1;
        let sequence = counters[SEQUENCE];
        if is_held {
            counters[CHECKPOINT] = counters[CHECKPOINT].min(timestamp_ms);
            let key = self.unmatched_key(side, timestamp_ms, sequence);
            store.put(&key, encoding::encode_event(event).into())?;
            if !headers.is_empty() {
                let mut value = Vec::new();
                encoding::write_headers(headers, &mut value);
                store.put(&self.headers_key(side, &key), value.into_boxed_slice().into())?;
                self.may_hold_headers = true;
            }
            self.unmatched[side as usize].note(timestamp_ms);
        }
        if timestamp_ms < self.retained_from_ms(side) {
            return Ok(());
        }
        let segment = self.segment(timestamp_ms);
        let mut key = self.row_key(side, segment, timestamp_ms);
        encoding::write_ordered(sequence, &mut key);
        self.rows[side as usize].note(segment);
        let value = state::value(|out| {
            out.push(is_held.into());
            encoding::write_row(event.row.as_deref().unwrap_or_default(), out);
        });
        store.put(&key, value)
    }

    fn emit_unmatched(&self, side: Side, event: Event, context: &mut Context<'_>) -> Result<()> {
        context.emit(Event { row: self.shape.join(side, event.row, None), ..event })
    }

    /// Emits the unmatched rows whose windows have closed: by time, and the right side first.
    fn close_windows(&mut self, context: &mut Context<'_>) -> Result<()> {
        let mut closed: [VecDeque<Entry>; 2] = Default::default();
        let mut last_closed_ms = None;
        loop {
            let mut next: Option<(i64, Side)> = None;
            for side in [Side::Right, Side::Left] {
                let (queue, bound_ms) = (&mut closed[side as usize], self.open_from_ms(side));
                if queue.is_empty() {
                    let page =
                        self.unmatched[side as usize].next_before(bound_ms, context.store)?;
                    *queue = page.unwrap_or_default().into();
                }
                if let Some((key, _)) = queue.front() {
                    let time_ms = Timeline::time_of(key)?;
                    if next.is_none_or(|(next_ms, _)| time_ms < next_ms) {
                        next = Some((time_ms, side));
                    }
                }
            }
            let Some((time_ms, side)) = next else { break };
            if let Some((key, value)) = closed[side as usize].pop_front() {
                let headers = self.release(side, &key, context.store)?;
                let event = encoding::decode_event(&value)?;
                context
                    .with_headers(headers, |context| self.emit_unmatched(side, event, context))?;
            }
            last_closed_ms = Some(time_ms);
        }
        let last_open_ms = self.last_inspected_ms(context.store)?;
        self.counters.values[CHECKPOINT] = last_closed_ms.max(last_open_ms).unwrap_or(i64::MAX);
        Ok(())
    }

    /// The time of the last open row that Kafka Streams would inspect when it closes windows.
    ///
    /// Kafka Streams iterates over both sides until one row after it has seen an open window on each,
    /// and then waits for that row's window to close. This delays the rows before it, which a late
    /// record can then still match. The results are the same only if the delay is.
    fn last_inspected_ms(&self, store: &mut dyn Store) -> Result<Option<i64>> {
        let mut times = |side: Side, from_ms, direction, limit| {
            if !self.shape.is_outer(side) {
                return Ok(Vec::new());
            }
            self.unmatched[side as usize].times(from_ms, direction, limit, store)
        };
        let left = times(Side::Left, i64::MIN, Direction::Forward, 2)?;
        let right = times(Side::Right, i64::MIN, Direction::Forward, 2)?;
        let (later, other_side, other_from_ms) = match (left.first(), right.first()) {
            (None, None) => return Ok(None),
            (Some(_), None) => {
                return Ok(times(Side::Left, i64::MIN, Direction::Backward, 1)?.pop());
            }
            (None, Some(_)) => {
                return Ok(times(Side::Right, i64::MIN, Direction::Backward, 1)?.pop());
            }
            (Some(left_ms), Some(right_ms)) if left_ms >= right_ms => {
                (&left, Side::Right, left_ms.saturating_add(1))
            }
            (Some(_), Some(right_ms)) => (&right, Side::Left, *right_ms),
        };
        let other = times(other_side, other_from_ms, Direction::Forward, 1)?;
        Ok(later.get(1).into_iter().chain(&other).min().or(later.first()).copied())
    }
}

impl Matcher for StreamJoin {
    fn process(&mut self, side: Side, event: Event, context: &mut Context<'_>) -> Result<()> {
        self.load(context.store)?;
        let stream_time_ms = self.counters.values[STREAM_TIME].max(event.timestamp_ms);
        self.counters.values[STREAM_TIME] = stream_time_ms;
        let is_outer = self.shape.is_outer(side);
        if is_null_key(&event.key) {
            if is_outer {
                return self.emit_unmatched(side, event, context);
            }
            context.reject(null_join_key());
            return Ok(());
        }
        if event.timestamp_ms == stream_time_ms
            && self.counters.values[CHECKPOINT] < self.open_from_ms(side)
        {
            self.close_windows(context)?;
        }

        self.event_key.clear();
        state::write_identity(&event, &mut self.event_key);
        let is_unmatched = !self.emit_matches(side, &event, context)? && is_outer;
        // As in Kafka Streams, the grace period does not delay a row that arrives after its window.
        let is_held = is_unmatched
            && self.holds_unmatched
            && event.timestamp_ms.saturating_add(self.reach_ms[side as usize]) >= stream_time_ms;
        if event.timestamp_ms < self.retained_from_ms(side) {
            context.sink.count_late();
        }
        self.store(side, &event, is_held, context)?;
        if is_unmatched && !is_held { self.emit_unmatched(side, event, context) } else { Ok(()) }
    }

    fn end(&mut self, store: &mut dyn Store) -> Result<()> {
        self.load(store)?;
        for side in [Side::Left, Side::Right] {
            let segment = self.segment(self.retained_from_ms(side));
            self.rows[side as usize].expire(segment, store, |key, store| store.delete(key))?;
        }
        Ok(())
    }

    fn flush(&mut self, store: &mut dyn Store) -> Result<()> {
        self.counters.flush(store)
    }
}
