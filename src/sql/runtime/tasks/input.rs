//! One input of a task: its origin, and the events that wait to be merged with the other inputs.

use std::{collections::VecDeque, sync::Arc};

use parking_lot::Mutex;

use super::{
    early_rows::EarlyRows,
    relay::{Relay, Relayed},
};
use crate::{
    encoding,
    format::Decoder,
    model::{Error, Event, Headers, Removal, RemovedRows, Result, SourceKind, Value, event_size},
    runtime::{
        compute::Worker, fetcher::Reader, placement::Placement, processing_log::Logger,
        statistics::Traffic,
    },
};

/// The size of an input's decoded events at which it decodes no more.
const WAITING_BYTES: usize = 4 << 20;
/// The most events that a [`Lookahead`] covers. With half as many, a task no longer waits for more.
const LOOKAHEAD_EVENTS: usize = 8192;

/// The events of an in-memory shuffle that wait for one task.
#[derive(Default)]
pub(in crate::runtime) struct Mailbox {
    events: VecDeque<Event>,
    bytes: usize,
    /// Whether the upstream stage has input that it has not processed.
    pub(in crate::runtime) is_lagging: bool,
}

impl Mailbox {
    pub(in crate::runtime) const fn bytes(&self) -> usize {
        self.bytes
    }

    pub(in crate::runtime) fn push(&mut self, event: Event) {
        self.bytes += event_size(&event);
        self.events.push_back(event);
    }

    /// Removes up to `limit` events, and stops once they have [`WAITING_BYTES`].
    fn take(&mut self, limit: usize) -> impl Iterator<Item = Event> {
        let before = self.bytes;
        let next = move || {
            let event =
                (before - self.bytes < WAITING_BYTES).then(|| self.events.pop_front())??;
            self.bytes -= event_size(&event);
            Some(event)
        };
        std::iter::from_fn(next).take(limit)
    }
}

pub(in crate::runtime) enum Origin {
    Source(Reader, Box<Decoder>),
    Repartition(Reader),
    Memory(Arc<Mutex<Mailbox>>),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::runtime) enum Head {
    Event {
        timestamp_ms: i64,
        is_table: bool,
    },
    /// It has no event, but has or may have unread records.
    Lagging,
    CaughtUp,
}

impl Head {
    /// The timestamp of a stream's next record.
    pub(in crate::runtime) const fn stream_ms(&self) -> Option<i64> {
        match self {
            Self::Event { timestamp_ms, is_table: false } => Some(*timestamp_ms),
            _ => None,
        }
    }
}

/// Tracks the lowest timestamp of a repartitioned table's decoded events.
///
/// Several tasks write to the table's partition, so a row can follow rows with later timestamps. A
/// stream's record must not be processed before it.
#[derive(Default)]
struct Lookahead {
    /// The timestamps that no later event undercuts, in order.
    lowest_ms: VecDeque<i64>,
    bytes: usize,
    /// The latest timestamp of a stream's record that was processed while the look-ahead was full.
    /// It is forgotten when the input catches up.
    passed_ms: Option<i64>,
    early_rows: EarlyRows,
}

/// An event that waits for its turn.
struct Decoded {
    /// It is -1 in an in-memory shuffle.
    offset: i64,
    headers: Headers,
    event: Event,
}

impl Decoded {
    fn shuffled(event: Event) -> Self {
        Self { offset: -1, headers: Headers::default(), event }
    }

    fn size(&self) -> usize {
        event_size(&self.event) + self.headers.size()
    }
}

/// Holds an input at a [`Removal::UnorderedTruncate`] while its reader looks for a complete repair.
/// The input then continues at that repair's start, which supersedes the records before it.
///
/// A `Begin` alone is not enough: if its repair is abandoned, nothing removes the truncated rows.
struct Truncated {
    offset: i64,
    removed: RemovedRows,
    /// Up to this end of the partition, the search may still find a repair that already exists.
    known_end: Option<i64>,
}

impl Truncated {
    fn new(offset: i64) -> Self {
        let mut removed = RemovedRows::default();
        removed.apply(Removal::UnorderedTruncate, offset);
        Self { offset, removed, known_end: None }
    }
}

pub(in crate::runtime) struct Input {
    origin: Origin,
    /// A table's record precedes a stream's record with the same timestamp.
    is_table: bool,
    decoded: VecDeque<Decoded>,
    /// It follows the decoded events.
    truncated: Option<Truncated>,
    lookahead: Option<Lookahead>,
    /// A source's records that were processed or rejected, and the bytes that were decoded.
    consumed: Traffic,
}

impl Input {
    /// `is_awaited` is whether the task waits for inputs that lag, to join a stream.
    pub(in crate::runtime) fn new(origin: Origin, is_table: bool, is_awaited: bool) -> Self {
        let looks_ahead = is_table && is_awaited && !matches!(origin, Origin::Source(..));
        let lookahead = looks_ahead.then(Lookahead::default);
        let (decoded, consumed) = (VecDeque::new(), Traffic::default());
        Self { origin, is_table, decoded, truncated: None, lookahead, consumed }
    }

    pub(in crate::runtime) const fn reader(&self) -> Option<&Reader> {
        match &self.origin {
            Origin::Source(reader, _) | Origin::Repartition(reader) => Some(reader),
            Origin::Memory(_) => None,
        }
    }

    /// The offset of the first record that was read but not processed.
    pub(in crate::runtime) fn next_offset(&self) -> Option<i64> {
        let truncate = self.truncated.as_ref().map(|truncated| truncated.offset);
        self.decoded.front().map(|decoded| decoded.offset).or(truncate)
    }

    /// The offset after every record that is known to exist.
    pub(in crate::runtime) fn known_end(&self) -> i64 {
        self.reader().map_or(0, |reader| reader.position() + reader.lag().unwrap_or(0))
    }

    pub(in crate::runtime) fn lag(&self) -> u64 {
        let unread = match &self.truncated {
            Some(truncated) => self.known_end() - truncated.offset,
            None => self.reader().and_then(Reader::lag).unwrap_or(0),
        };
        unread.unsigned_abs() + self.decoded.len() as u64
    }

    pub(in crate::runtime) fn has_undecoded(&self) -> bool {
        match &self.origin {
            Origin::Source(reader, _) | Origin::Repartition(reader) => reader.has_data(),
            Origin::Memory(mailbox) => !mailbox.lock().events.is_empty(),
        }
    }

    /// Whether more records could change its [`head`](Self::head).
    pub(in crate::runtime) fn needs_records(&self) -> bool {
        self.lookahead.as_ref().map_or(self.decoded.is_empty(), |lookahead| {
            self.decoded.len() < LOOKAHEAD_EVENTS / 2 && lookahead.bytes < WAITING_BYTES / 2
        })
    }

    /// How many records to decode to fill a chunk. One read has a bounded size, but the events of
    /// an input that waits for another would add up.
    pub(in crate::runtime) fn wanted(&self, chunk: usize) -> usize {
        let bytes = || match &self.lookahead {
            Some(lookahead) => lookahead.bytes,
            None => self.decoded.iter().map(Decoded::size).sum(),
        };
        let limit = if self.lookahead.is_some() { LOOKAHEAD_EVENTS } else { chunk };
        let missing = limit.saturating_sub(self.decoded.len());
        if missing > 0 && self.has_undecoded() && bytes() < WAITING_BYTES { missing } else { 0 }
    }

    pub(in crate::runtime) fn early_rows(&mut self) -> Option<&mut EarlyRows> {
        self.lookahead.as_mut().map(|lookahead| &mut lookahead.early_rows)
    }

    /// Notes that the task applies its `row` while the stream's next record has the timestamp
    /// `stream_ms`.
    pub(in crate::runtime) fn note_row(
        &mut self,
        row: &Event,
        stream_ms: Option<i64>,
        log: &Logger,
    ) {
        if self.lookahead.as_mut().is_some_and(|it| it.early_rows.apply(row, stream_ms)) {
            log.joined_later_row();
        }
    }

    /// Notes that the task joins a stream's `record` with this input.
    pub(in crate::runtime) fn note_record(&mut self, record: &Event, log: &Logger) {
        self.pass(record.timestamp_ms);
        if self.lookahead.as_mut().is_some_and(|it| it.early_rows.meets(record)) {
            log.joined_later_row();
        }
    }

    /// Notes that the task processes a stream's record, which the undecoded rows may precede.
    fn pass(&mut self, timestamp_ms: i64) {
        if self.lookahead.is_some()
            && !self.needs_records()
            && self.is_behind()
            && let Some(Lookahead { passed_ms, .. }) = &mut self.lookahead
        {
            *passed_ms = (*passed_ms).max(Some(timestamp_ms));
        }
    }

    /// Whether it has or may have records that it has not decoded.
    fn is_behind(&self) -> bool {
        let is_lagging = match &self.origin {
            Origin::Source(reader, _) | Origin::Repartition(reader) => reader.lag() != Some(0),
            Origin::Memory(mailbox) => mailbox.lock().is_lagging,
        };
        is_lagging || self.truncated.is_some() || self.has_undecoded()
    }

    pub(in crate::runtime) fn head(&self) -> Head {
        // A push query has no gate that would make the task wait for the rows to look at.
        let is_filled_here = self.lookahead.is_some() && matches!(self.origin, Origin::Memory(_));
        if is_filled_here && self.needs_records() && self.is_behind() {
            return Head::Lagging;
        }
        if let Some(Decoded { event, .. }) = self.decoded.front() {
            let lowest_ms = self.lookahead.as_ref().and_then(|it| it.lowest_ms.front().copied());
            let timestamp_ms = lowest_ms.unwrap_or(event.timestamp_ms);
            return Head::Event { timestamp_ms, is_table: self.is_table };
        }
        if self.is_behind() { Head::Lagging } else { Head::CaughtUp }
    }

    /// The next event and its timestamp, if it is a removal.
    pub(in crate::runtime) fn removal(&self) -> Option<(Removal, i64)> {
        let event = &self.decoded.front()?.event;
        Removal::of(event).map(|removal| (removal, event.timestamp_ms))
    }

    /// Fails while the input waits at a `TRUNCATE` for a repair that the partition does not have yet.
    pub(in crate::runtime) fn check_truncate(&mut self) -> Result<()> {
        let (Some(truncated), Origin::Source(reader, decoder)) =
            (&mut self.truncated, &self.origin)
        else {
            return Ok(());
        };
        let position = reader.position();
        truncated.known_end = truncated.known_end.or_else(|| Some(position + reader.lag()?));
        if !self.decoded.is_empty() || truncated.known_end.is_none_or(|end| position < end) {
            return Ok(());
        }
        truncated.removed.check(decoder.source(), reader.partition.partition)
    }

    /// Fails if skipping the next event, which is `removal`, could leave wrong rows.
    pub(in crate::runtime) fn check_skipped(&self, removal: Removal) -> Result<()> {
        let (Origin::Source(reader, decoder), Some(offset)) = (&self.origin, self.next_offset())
        else {
            return Err(Error::fatal(
                "a stage does not store a repartitioned table; report this bug",
            ));
        };
        let (table, from) = (decoder.source(), &reader.partition);
        let event = match removal {
            // The query has stopped at the repair's start, unless it has no earlier row.
            Removal::End(_) => return Ok(()),
            _ if offset == 0 => return Ok(()),
            Removal::Begin(_) => "starts a capture's repair",
            Removal::Truncate | Removal::UnorderedTruncate => "is a TRUNCATE",
        };
        Err(Error::fatal(format!(
            "the record at offset {offset} of {from} {event}, which removes rows of table {}, but the \
             query does not store them by partition; query a copy that CREATE TABLE … AS SELECT has \
             written, or add WHERE TRUE to a push query without a join",
            table.name
        )))
    }

    pub(in crate::runtime) fn pop(&mut self) -> Option<(Headers, Event)> {
        let decoded = self.decoded.pop_front()?;
        if let Some(lookahead) = &mut self.lookahead {
            lookahead.bytes -= decoded.size();
            if lookahead.lowest_ms.front() == Some(&decoded.event.timestamp_ms) {
                lookahead.lowest_ms.pop_front();
            }
        }
        self.consumed.records += 1;
        Some((decoded.headers, decoded.event))
    }

    /// A source's topic, and what was consumed since the last call.
    pub(in crate::runtime) fn take_consumed(&mut self) -> Option<(Arc<str>, Traffic)> {
        let Origin::Source(reader, _) = &self.origin else { return None };
        Some((Arc::clone(&reader.partition.topic), std::mem::take(&mut self.consumed)))
    }

    pub(in crate::runtime) fn decode(
        &mut self,
        limit: usize,
        relay: Option<&Relay>,
        mut placement: Option<&mut Placement>,
        log: &Logger,
        worker: &mut Worker,
    ) -> Result<()> {
        let before = self.decoded.len();
        match &mut self.origin {
            Origin::Source(reader, decoder) => {
                let (from, deleted) = (reader.partition.clone(), reader.take_deleted());
                deleted.into_iter().for_each(|offsets| log.deleted(&from, offsets));
                let partitions = reader.topic_partitions;
                let relay = relay.filter(|_| !self.is_table && !decoder.source().is_lossy());
                // Only a table's records include the markers.
                let kind = if relay.is_some() { SourceKind::Table } else { decoder.kind() };
                let (records, renamed) = reader.read_noting_renamed(limit, kind)?;
                let mut events = Vec::with_capacity(records.len());
                worker.wait(decoder.decode(from.partition, records, renamed, &mut events))?;
                for (record, event) in records.iter().zip(events) {
                    if let Some(Truncated { removed, .. }) = &mut self.truncated {
                        let removal = worker.wait(decoder.removal(record, partitions))?;
                        if removal.is_some_and(|it| removed.apply(it, record.offset)) {
                            break;
                        }
                        continue;
                    }
                    let bytes = record.key.iter().chain(&record.value).map(|it| it.len() as u64);
                    self.consumed.bytes += bytes.sum::<u64>();
                    let relayed = match relay.filter(|_| record.key.is_none()) {
                        Some(relay) => {
                            relay.handle((record, event.is_err()), decoder, log, worker)?
                        }
                        None => Relayed::Process,
                    };
                    let event = match (relayed, event) {
                        (Relayed::Skip, _) => continue,
                        (Relayed::PassOn(marker), _) => marker.to_event(record.timestamp_ms),
                        (_, Ok(event)) => event,
                        (_, Err(rejected)) => {
                            let Some(removal) = worker.wait(decoder.removal(record, partitions))?
                            else {
                                log.reject(&rejected);
                                self.consumed.records += 1;
                                continue;
                            };
                            if removal == Removal::UnorderedTruncate {
                                self.truncated = Some(Truncated::new(record.offset));
                                continue;
                            }
                            removal.to_event(record.timestamp_ms)
                        }
                    };
                    if let (Some(placement), Some(key)) = (&mut placement, &record.key)
                        && !event.key.iter().all(Value::is_null)
                        && !placement.expects(from.partition, (key, &event), log, worker)?
                    {
                        log.misplaced(&from, record.offset);
                    }
                    let headers = relayed.headers(decoder.headers(record));
                    self.decoded.push_back(Decoded { offset: record.offset, headers, event });
                }
                if let Some(repaired) = self.truncated.take_if(|it| it.removed.contains(it.offset))
                {
                    reader.rewind(repaired.removed.end_offset());
                }
            }
            Origin::Repartition(reader) => {
                for record in reader.read(limit)? {
                    let event =
                        encoding::decode_event(record.value.as_deref().unwrap_or_default())?;
                    let headers =
                        encoding::decode_headers(record.key.as_deref().unwrap_or_default())?;
                    self.decoded.push_back(Decoded { offset: record.offset, headers, event });
                }
            }
            Origin::Memory(mailbox) => {
                self.decoded.extend(mailbox.lock().take(limit).map(Decoded::shuffled));
            }
        }
        match self.look_ahead(before) {
            0 => {}
            rows => log.overtaken(rows),
        }
        Ok(())
    }

    /// Adds the decoded events from index `from` on. Returns how many of them should have preceded a
    /// stream's record that is already processed.
    fn look_ahead(&mut self, from: usize) -> u64 {
        let is_caught_up = self.lookahead.is_some() && !self.is_behind();
        let Some(Lookahead { lowest_ms, bytes, passed_ms, .. }) = &mut self.lookahead else {
            return 0;
        };
        let mut overtaken = 0;
        for decoded @ Decoded { event, .. } in self.decoded.range(from..) {
            *bytes += decoded.size();
            lowest_ms.truncate(lowest_ms.partition_point(|ms| *ms <= event.timestamp_ms));
            lowest_ms.push_back(event.timestamp_ms);
            overtaken += u64::from(Some(event.timestamp_ms) <= *passed_ms);
        }
        passed_ms.take_if(|_| is_caught_up);
        overtaken
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_waiting_input_is_bounded_by_bytes() {
        let row = Some(vec!["x".repeat(WAITING_BYTES / 4).as_str().into()]);
        let event = Event { row, ..Event::default() };
        for (is_table, limit) in [(false, 1024), (true, LOOKAHEAD_EVENTS)] {
            let mailbox = Arc::new(Mutex::new(Mailbox::default()));
            (0..100).for_each(|_| mailbox.lock().push(event.clone()));
            let mut input = Input::new(Origin::Memory(Arc::clone(&mailbox)), is_table, true);
            for _ in 0..10 {
                let (limit, before) = (input.wanted(1024), input.decoded.len());
                input.decoded.extend(mailbox.lock().take(limit).map(Decoded::shuffled));
                input.look_ahead(before);
            }
            assert_eq!((input.decoded.len(), input.needs_records()), (4, false));
            assert_eq!(mailbox.lock().bytes(), 96 * event_size(&event));
            input.pop();
            assert_eq!(input.wanted(1024), limit - 3);
        }
    }

    #[test]
    fn the_rows_that_a_stream_overtakes_are_counted() {
        let mailbox = Arc::new(Mutex::new(Mailbox::default()));
        let mut input = Input::new(Origin::Memory(Arc::clone(&mailbox)), true, true);
        let send = |timestamp_ms| mailbox.lock().push(Event { timestamp_ms, ..Event::default() });
        let decode = |input: &mut Input| {
            let (limit, before) = (input.wanted(1024), input.decoded.len());
            input.decoded.extend(mailbox.lock().take(limit).map(Decoded::shuffled));
            input.look_ahead(before)
        };
        send(100);
        mailbox.lock().is_lagging = true;
        assert_eq!((decode(&mut input), input.head()), (0, Head::Lagging));
        mailbox.lock().is_lagging = false;

        std::iter::repeat_n(100, LOOKAHEAD_EVENTS).chain([49, 50, 51]).for_each(send);
        assert_eq!(decode(&mut input), 0);
        assert_eq!(input.head(), Head::Event { timestamp_ms: 100, is_table: true });
        input.pass(50);
        while input.pop().is_some() {}
        assert_eq!(decode(&mut input), 2);

        // This row did not exist when the stream's records were processed.
        input.pass(50);
        send(1);
        assert_eq!(decode(&mut input), 0);
    }

    #[test]
    fn a_repartitioned_table_has_the_lowest_timestamp_of_its_events() {
        let mut input = Input::new(Origin::Memory(Arc::default()), true, true);
        let event = |timestamp_ms| Decoded::shuffled(Event { timestamp_ms, ..Event::default() });
        input.decoded.extend([5, 2, 7, 2, 9, 8].map(event));
        input.look_ahead(0);
        for timestamp_ms in [2, 2, 2, 2, 8, 8] {
            assert_eq!(input.head(), Head::Event { timestamp_ms, is_table: true });
            input.pop();
        }
        assert_eq!(input.head(), Head::CaughtUp);
    }
}
