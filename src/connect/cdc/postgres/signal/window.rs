//! Decides where the rows of a chunk belong in the stream of changes. No I/O.
//!
//! A chunk has two watermarks. The low one is the set of transactions that its query saw. The high
//! one is an LSN before which all of those have committed. The chunk is held until the stream
//! reaches that LSN. A streamed change that the query did not see is newer than the held row, so the
//! row is dropped, or emitted ahead of the change if the change lacks some of its values.
//!
//! An LSN cannot be the low watermark: PostgreSQL streams a commit before queries see it, and while
//! a synchronous standby is awaited, the difference is unbounded.
//!
//! Invariants: the records of a row never go back in time, and each row that the query saw is
//! emitted or superseded by a complete change. They hold if the caller reports every change of the
//! table, and reads no chunk until the transactions that were writing to it at the window's creation
//! have ended.
//!
//! Reference: Andreakis and Papapanagiotou, "DBLog: A Watermark Based Change-Data-Capture Framework".

use std::collections::{BTreeMap, BTreeSet};

use crate::postgres::position::Lsn;

/// The most transactions to remember between two chunks.
const MAX_STREAMED: usize = 100_000;

/// A row's values as text.
pub(super) type Cells = Vec<Option<String>>;

/// The transactions that a query saw, by the low 32 bits of their IDs, as the stream has them.
#[derive(Debug)]
pub(in crate::postgres) struct Visibility {
    /// Every earlier transaction had ended.
    pub xmin: u32,
    /// Neither this one nor a later one had.
    pub xmax: u32,
    /// Those in between that had not. A standby does not list them.
    pub running: Option<BTreeSet<u32>>,
}

impl Visibility {
    /// Parses the result of `txid_current_snapshot`.
    pub(in crate::postgres) fn parse(snapshot: &str, is_standby: bool) -> Option<Self> {
        let xid = |text: &str| text.parse::<u64>().ok().map(|wide| wide as u32);
        let [xmin, xmax, running] = snapshot.split(':').collect::<Vec<_>>()[..] else {
            return None;
        };
        let running = running.split_terminator(',').map(xid).collect::<Option<_>>()?;
        Some(Self { xmin: xid(xmin)?, xmax: xid(xmax)?, running: (!is_standby).then_some(running) })
    }

    /// `None` if it is unknown.
    pub(in crate::postgres) fn sees(&self, xid: u32) -> Option<bool> {
        let precedes = |other: u32| xid.wrapping_sub(other).cast_signed() < 0;
        if precedes(self.xmin) || !precedes(self.xmax) {
            return Some(precedes(self.xmin));
        }
        self.running.as_ref().map(|running| !running.contains(&xid))
    }
}

pub(super) struct Chunk {
    pub visibility: Visibility,
    pub high_watermark: Lsn,
    pub rows: Vec<Cells>,
}

/// What a streamed change does to the rows that existed before it.
pub(super) enum Effect {
    /// An insert.
    None,
    /// An update or a delete of one row that had `values` in these `columns` of the chunk.
    Row {
        columns: Vec<usize>,
        values: Cells,
        /// Whether the change's records leave a consumer with all that it needs of the row.
        is_complete: bool,
    },
    /// It may have changed any row, as a `TRUNCATE` does.
    Unknown,
}

struct Held {
    visibility: Visibility,
    high_watermark: Lsn,
    rows: Vec<Option<Cells>>,
    /// The columns that the last change was matched by.
    columns: Vec<usize>,
    /// The positions of the remaining rows, by their values in those columns.
    index: BTreeMap<Cells, Vec<usize>>,
}

impl Held {
    fn take(&mut self, columns: Vec<usize>, values: &Cells) -> Option<Cells> {
        if self.columns != columns {
            self.index.clear();
            for (position, row) in self.rows.iter().enumerate() {
                let Some(row) = row else { continue };
                let values = columns.iter().map(|column| row[*column].clone()).collect();
                self.index.entry(values).or_default().push(position);
            }
            self.columns = columns;
        }
        self.rows[self.index.get_mut(values)?.pop()?].take()
    }
}

/// Follows one table. Methods: getters, `handle_*` inputs, and `poll_rows`.
#[derive(Default)]
pub(super) struct Window {
    /// The transactions that have changed the table in the stream, and that no query has seen.
    streamed: BTreeSet<u32>,
    held: Option<Held>,
}

impl Window {
    /// The LSN that the held chunk waits for. Without one, the caller reads a chunk.
    pub(super) fn high_watermark(&self) -> Option<Lsn> {
        self.held.as_ref().map(|held| held.high_watermark)
    }

    /// Whether the window has stopped following the table. The caller must then create another.
    pub(super) fn has_overflowed(&self) -> bool {
        self.streamed.len() >= MAX_STREAMED
    }

    /// Holds a chunk, unless it is older than a change that was already emitted.
    pub(super) fn handle_chunk(&mut self, chunk: Chunk) {
        let Chunk { visibility, high_watermark, rows } = chunk;
        if self.has_overflowed() {
            return;
        }
        // A standby streams only what it has replayed, so its queries see all of that.
        self.streamed.retain(|xid| visibility.sees(*xid) == Some(false));
        self.held = self.streamed.is_empty().then(|| Held {
            visibility,
            high_watermark,
            rows: rows.into_iter().map(Some).collect(),
            columns: Vec::new(),
            index: BTreeMap::new(),
        });
    }

    /// Returns a row that must be emitted ahead of the change. May discard the chunk.
    pub(super) fn handle_change(
        &mut self,
        xid: u32,
        effect: impl FnOnce() -> Effect,
    ) -> Option<Cells> {
        let is_seen = self.held.as_ref().and_then(|held| held.visibility.sees(xid));
        if is_seen == Some(true) {
            return None;
        }
        if !self.has_overflowed() {
            self.streamed.insert(xid);
        }
        let held = self.held.as_mut()?;
        match effect() {
            Effect::None => return None,
            Effect::Row { columns, values, is_complete } if !columns.is_empty() => {
                let row = held.take(columns, &values).filter(|_| !is_complete)?;
                if is_seen == Some(false) {
                    return Some(row);
                }
            }
            Effect::Row { .. } | Effect::Unknown => {}
        }
        self.held = None;
        None
    }

    /// Releases the chunk if the stream is between transactions at `reached`, and far enough.
    pub(super) fn poll_rows(&mut self, reached: Lsn) -> Option<Vec<Cells>> {
        let held = self.held.take_if(|held| reached >= held.high_watermark)?;
        Some(held.rows.into_iter().flatten().collect())
    }
}
