//! Remembers the changes of a new table until its snapshot, which completes them. No I/O.
//!
//! Until the connector has added a new table to the publication, only its inserts arrive. The
//! snapshot then omits the rows that the topic has, and deletes those that no longer exist.
//!
//! Invariant: a log has every emitted change of its table. Once the logs are full, a table's
//! changes are left to its snapshot, or else its log is dropped and the ledger records a gap.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use super::{
    pgoutput::{Attribute, Cell, OldRow, RowChange},
    position::Lsn,
    table::Table,
    types::ColumnType,
};

const MAX_LOG_BYTES: usize = if cfg!(test) { 64 << 10 } else { 8 << 20 };

/// A [`Cell`] that owns its text.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
enum Kept {
    Null,
    Unknown,
    Text(Box<str>),
}

impl Kept {
    fn new(cell: &Cell<'_>) -> Self {
        match cell {
            Cell::Null => Self::Null,
            Cell::Unchanged => Self::Unknown,
            Cell::Text(text) => Self::Text((*text).into()),
        }
    }

    fn cell(&self) -> Cell<'_> {
        match self {
            Self::Null => Cell::Null,
            Self::Unknown => Cell::Unchanged,
            Self::Text(text) => Cell::Text(text),
        }
    }
}

/// A table's columns and key when a change was emitted.
#[derive(Debug, Default)]
struct Shape {
    columns: Vec<Attribute>,
    key: Vec<String>,
}

struct Change {
    shape: Arc<Shape>,
    old: Option<Vec<Kept>>,
    new: Option<Vec<Kept>>,
}

#[derive(Default)]
pub(super) struct Log {
    shape: Arc<Shape>,
    changes: Vec<Change>,
    bytes: usize,
    is_full: bool,
}

/// A table that the stream has described.
pub(super) struct Seen {
    pub oid: u32,
    pub name: String,
    pub is_captured: bool,
    /// The name and the type of each column.
    pub columns: Vec<(String, ColumnType)>,
    /// Whether its columns differ from those that the stream has described before.
    pub is_altered: bool,
    /// A position before the commit of the change that follows.
    pub commit: Lsn,
}

/// What the stream and the snapshot have found since the last check.
#[derive(Default)]
pub(super) struct Arrivals {
    /// The tables that the last check has found, and that need no log.
    settled: BTreeSet<u32>,
    logs: BTreeMap<u32, Log>,
    seen: Vec<Seen>,
    gaps: Vec<(Arc<str>, &'static str)>,
    /// The OIDs of each table and its partition whose change was published via that table.
    pub partitions: BTreeSet<(u32, u32)>,
    /// Every transaction that commits before this LSN is streamed.
    pub streamed: Lsn,
}

impl Arrivals {
    pub(super) fn see(&mut self, seen: Seen) {
        self.seen.push(seen);
    }

    /// Starts or continues the log of a table that needs one.
    pub(super) fn describe(&mut self, oid: u32, table: &Table) {
        if !self.settled.contains(&oid) {
            let columns = table.description.columns.iter().map(|it| it.attribute.clone()).collect();
            let key = table.key_names().map(str::to_owned).collect();
            self.logs.entry(oid).or_default().shape = Arc::new(Shape { columns, key });
        }
    }

    /// Returns whether to emit a change.
    pub(super) fn admit(&mut self, oid: u32, change: &RowChange<'_>) -> bool {
        let Some(log) = self.logs.get_mut(&oid) else { return true };
        if log.is_full {
            return false;
        }
        let (old, new) = match change {
            RowChange::Insert(new) => (None, Some(new)),
            RowChange::Update(old, new) => (old.as_ref(), Some(new)),
            RowChange::Delete(old) => (Some(old), None),
        };
        let keep_old = |old: &OldRow<'_>| {
            let is_absent = |cell: &Cell<'_>| !old.is_full && *cell == Cell::Null;
            old.cells
                .iter()
                .map(|it| if is_absent(it) { Kept::Unknown } else { Kept::new(it) })
                .collect()
        };
        let mut old: Option<Vec<_>> = old.map(keep_old);
        let mut new: Option<Vec<_>> = new.map(|cells| cells.iter().map(Kept::new).collect());
        for (new, old) in new.iter_mut().flatten().zip(old.iter().flatten()) {
            if *new == Kept::Unknown {
                new.clone_from(old);
            }
        }
        if matches!(change, RowChange::Update(None, _)) {
            old.clone_from(&new);
        }
        let size = |kept: &Kept| if let Kept::Text(text) = kept { text.len() + 48 } else { 24 };
        log.bytes +=
            size_of::<Change>() + old.iter().chain(&new).flatten().map(size).sum::<usize>();
        log.changes.push(Change { shape: log.shape.clone(), old, new });
        true
    }

    /// Notes that a truncate was emitted.
    pub(super) fn truncate(&mut self, oid: u32) {
        self.logs.entry(oid).and_modify(|log| (log.changes, log.bytes) = (Vec::new(), 0));
    }

    /// Records that changes of a table are missing or incomplete.
    pub(super) fn add_gap(&mut self, table: &Table, reason: &'static str) {
        self.gaps.push((table.id.clone(), reason));
    }

    pub(super) const fn has_seen(&self) -> bool {
        !self.seen.is_empty()
    }

    pub(super) fn take_seen(&mut self) -> Vec<Seen> {
        std::mem::take(&mut self.seen)
    }

    pub(super) fn take_gaps(&mut self) -> Vec<(Arc<str>, &'static str)> {
        std::mem::take(&mut self.gaps)
    }

    pub(super) fn take_log(&mut self, oid: u32) -> Option<Log> {
        self.settled.insert(oid);
        self.logs.remove(&oid).filter(|log| !log.changes.is_empty())
    }

    pub(super) fn is_settled(&self, oid: u32) -> bool {
        self.settled.contains(&oid)
    }

    pub(super) fn has_logs(&self) -> bool {
        !self.logs.is_empty()
    }

    pub(super) fn has_log(&self, oid: u32) -> bool {
        self.logs.get(&oid).is_some_and(|log| !log.changes.is_empty())
    }

    /// Keeps only the logs of the tables that await their first snapshot.
    pub(super) fn settle(&mut self, settled: BTreeSet<u32>, awaited: &BTreeSet<u32>) {
        self.logs.retain(|oid, _| awaited.contains(oid));
        self.settled = settled;
    }

    /// Stops the logs from growing once they are full. Returns the tables whose logs it drops.
    pub(super) fn limit(&mut self, has_snapshot: impl Fn(u32) -> bool) -> BTreeSet<u32> {
        let total: usize = self.logs.values().map(|log| log.bytes).sum();
        let (mut lost, mut kept) = (BTreeSet::new(), 0);
        for (oid, log) in self.logs.iter_mut().filter(|_| total > MAX_LOG_BYTES) {
            if log.bytes == 0 {
                continue;
            }
            // Each further table adds up to one batch.
            if has_snapshot(*oid) && kept < 2 * MAX_LOG_BYTES {
                (log.is_full, kept) = (true, kept + log.bytes);
            } else {
                lost.insert(*oid);
            }
        }
        self.logs.retain(|oid, _| !lost.contains(oid));
        lost
    }
}

/// The rows that a topic has received from a log, in the columns of the table's snapshot.
pub(super) struct Delivered {
    /// The indexes of the key's columns, or without a key of all captured ones.
    key: Vec<usize>,
    captured: Vec<usize>,
    /// By key. Only a table without a key has a row more than once.
    rows: BTreeMap<Vec<Kept>, (Vec<Kept>, usize)>,
}

impl Delivered {
    /// `None` if the changes do not have the columns that identify the table's rows now.
    pub(super) fn new(log: Log, table: &Table) -> Option<Self> {
        let columns = &table.description.columns;
        let captured: Vec<_> = (0..columns.len()).filter(|index| table.uses(*index)).collect();
        let has_key = table.key_names().next().is_some();
        let key = if has_key { table.key_indexes().collect() } else { captured.clone() };
        let mut rows = BTreeMap::<_, (_, usize)>::new();
        for Change { shape, old, new } in log.changes {
            let align = |row: &[Kept]| {
                let value = |now: &Attribute| {
                    let is_same = |then: &Attribute| {
                        (&then.name, then.type_oid, then.modifier)
                            == (&now.name, now.type_oid, now.modifier)
                    };
                    let found = shape.columns.iter().position(is_same).and_then(|at| row.get(at));
                    found.cloned().unwrap_or(Kept::Unknown)
                };
                let row: Vec<_> = columns.iter().map(|column| value(&column.attribute)).collect();
                let key: Vec<_> = key.iter().map(|index| row[*index].clone()).collect();
                (!key.contains(&Kept::Unknown)).then_some((key, row))
            };
            if let Some(old) = old {
                let (key, _) = align(&old)?;
                rows.entry(key).and_modify(|(_, count)| *count = count.saturating_sub(1));
            }
            if let Some(new) = new {
                let (key, mut row) = align(&new)?;
                // The topic lacks the row under its present key.
                if !shape.key.iter().eq(table.key_names()) {
                    row.fill(Kept::Unknown);
                }
                let others = rows.get(&key).filter(|_| !has_key).map_or(0, |(_, count)| *count);
                rows.insert(key, (row, others + 1));
            }
        }
        rows.retain(|_, (_, count)| *count > 0);
        Some(Self { key, captured, rows })
    }

    /// Takes a row of the snapshot, and returns whether the topic has it with these values.
    pub(super) fn take(&mut self, cells: &[Cell<'_>]) -> bool {
        let key: Vec<_> = self.key.iter().filter_map(|at| cells.get(*at)).map(Kept::new).collect();
        let Some((row, count @ 1..)) = self.rows.get_mut(&key) else { return false };
        *count -= 1;
        self.captured.iter().all(|at| cells.get(*at) == Some(&row[*at].cell()))
    }

    /// The deletes of the rows that the snapshot did not have, with only their keys' columns.
    pub(super) fn deletes<'a>(
        &'a self,
        table: &Table,
    ) -> impl Iterator<Item = RowChange<'a>> + use<'a> {
        let width = table.description.columns.len();
        let keys = self.rows.iter().flat_map(|(key, (_, count))| std::iter::repeat_n(key, *count));
        let is_full = table.key_names().next().is_none();
        keys.map(move |key| {
            let mut cells = vec![Cell::Null; width];
            for (index, value) in self.key.iter().zip(key) {
                cells[*index] = value.cell();
            }
            RowChange::Delete(OldRow { cells, is_full })
        })
    }
}
