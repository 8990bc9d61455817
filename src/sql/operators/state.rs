//! The building blocks of stored state.
//!
//! A key starts with its operator's `StateId` and one byte that names a key space. A value starts
//! with the encoding's version. `src/sql/README.md` lists the layouts.

use bytes::Bytes;

use crate::{
    encoding::{self, Reader},
    model::{Direction, Entry, Event, Result, Row, Store, Value, plan::StateId},
};

/// The entries that one scan reads.
pub(super) const PAGE: usize = 128;
/// The stream time before the first record.
pub(super) const NO_TIME: i64 = i64::MIN;
/// Without `GRACE PERIOD`, a window accepts records for this long after its start.
pub(super) const DEFAULT_LIFETIME_MS: i64 = 24 * 60 * 60 * 1000;

/// The key spaces of an operator. The numbers are stored.
#[derive(Debug, Clone, Copy)]
pub(super) enum Space {
    Counters = 0,
    Rows = 1,
    RightRows = 2,
    Unmatched = 3,
    RightUnmatched = 4,
    Groups = 5,
    Sessions = 6,
    SessionEnds = 7,
    Subscriptions = 8,
    Responses = 9,
    UnmatchedHeaders = 10,
    RightUnmatchedHeaders = 11,
}

#[derive(Debug, Clone, Copy)]
pub(super) struct Prefix([u8; 2]);

impl Prefix {
    pub(super) const fn new(state: StateId, space: Space) -> Self {
        Self([state, space as u8])
    }

    /// Replaces the contents of `key` with the prefix.
    pub(super) fn start(self, key: &mut Vec<u8>) {
        key.clear();
        key.extend_from_slice(&self.0);
    }

    /// The first key after the key space.
    pub(super) const fn end(self) -> [u8; 2] {
        [self.0[0], self.0[1] + 1]
    }
}

/// Reads what follows a key's prefix.
pub(super) fn read_key(key: &[u8]) -> Reader<'_> {
    Reader::new(key.get(size_of::<Prefix>()..).unwrap_or_default())
}

/// Builds a value with its version.
pub(super) fn value(write: impl FnOnce(&mut Vec<u8>)) -> Bytes {
    let mut out = Vec::with_capacity(128);
    out.push(encoding::VERSION);
    write(&mut out);
    // The store holds the value until the next commit, so it must not keep spare capacity.
    Bytes::copy_from_slice(&out)
}

/// A table's row or an aggregate's snapshot, with its timestamp.
#[derive(Debug, Clone)]
pub(super) struct Stamped {
    pub(super) timestamp_ms: i64,
    pub(super) row: Row,
}

impl Stamped {
    pub(super) fn encode(timestamp_ms: i64, row: &[Value]) -> Bytes {
        value(|out| {
            encoding::write_signed(timestamp_ms, out);
            encoding::write_row(row, out);
        })
    }

    /// Ignores the mark that a [`Sweep`](super::Sweep) may have appended.
    pub(super) fn decode(value: &[u8]) -> Result<Self> {
        let mut reader = Reader::versioned(value)?;
        Ok(Self { timestamp_ms: reader.signed()?, row: reader.row()? })
    }

    pub(super) fn get(key: &[u8], store: &mut dyn Store) -> Result<Option<Self>> {
        store.get(key)?.map(|value| Self::decode(&value)).transpose()
    }
}

/// Appends what identifies an event's row: its key and its window.
pub(super) fn write_identity(event: &Event, out: &mut Vec<u8>) {
    encoding::write_key(&event.key, out);
    if let Some(window) = event.window {
        encoding::write_ordered(window.start_ms, out);
        encoding::write_ordered(window.end_ms, out);
    }
}

/// An operator's stream times and sequence numbers. They are written once per commit.
pub(super) struct Counters<const N: usize> {
    pub(super) values: [i64; N],
    key: Prefix,
    /// `None` until they are loaded.
    stored: Option<[i64; N]>,
}

impl<const N: usize> Counters<N> {
    pub(super) const fn new(state: StateId, values: [i64; N]) -> Self {
        Self { values, key: Prefix::new(state, Space::Counters), stored: None }
    }

    /// Reads the stored values on the first call, and returns whether this was the first.
    pub(super) fn load(&mut self, store: &mut dyn Store) -> Result<bool> {
        if self.stored.is_some() {
            return Ok(false);
        }
        if let Some(value) = store.get(&self.key.0)? {
            let mut reader = Reader::versioned(&value)?;
            for counter in &mut self.values {
                *counter = reader.signed()?;
            }
        }
        self.stored = Some(self.values);
        Ok(true)
    }

    pub(super) fn flush(&mut self, store: &mut dyn Store) -> Result<()> {
        if self.stored.is_none_or(|stored| stored == self.values) {
            return Ok(());
        }
        self.stored = Some(self.values);
        let values = self.values.iter();
        store.put(&self.key.0, value(|out| values.for_each(|n| encoding::write_signed(*n, out))))
    }
}

/// Reads a range of any size in pages.
pub(super) struct Pages {
    from: Vec<u8>,
    to: Vec<u8>,
    is_done: bool,
}

impl Pages {
    pub(super) const fn new(from: Vec<u8>, to: Vec<u8>) -> Self {
        Self { from, to, is_done: false }
    }

    /// Reads a whole key space.
    pub(super) fn of(prefix: Prefix) -> Self {
        Self::new(prefix.0.to_vec(), prefix.end().to_vec())
    }

    pub(super) fn next(&mut self, store: &mut dyn Store) -> Result<Option<Vec<Entry>>> {
        if self.is_done {
            return Ok(None);
        }
        let page = store.scan(&self.from[..]..&self.to[..], Direction::Forward, PAGE)?;
        match page.get(PAGE - 1) {
            Some((last, _)) => self.from = successor(last),
            None => self.is_done = true,
        }
        Ok(Some(page))
    }
}

/// The smallest key that is greater than `key`.
pub(super) fn successor(key: &[u8]) -> Vec<u8> {
    [key, &[0]].concat()
}

/// The smallest key that is greater than every key with this prefix, which includes a key space.
pub(super) fn prefix_end(prefix: &[u8]) -> Vec<u8> {
    let mut end = prefix.to_vec();
    while end.pop_if(|byte| *byte == u8::MAX).is_some() {}
    if let Some(last) = end.last_mut() {
        *last += 1;
    }
    end
}
