//! Runs a [`Window`] against a model of PostgreSQL, with concurrent writers and crashes.
//!
//! As in PostgreSQL, a transaction commits in the WAL first, and becomes visible and releases its
//! row locks later. An update may omit the row's large value.

use std::collections::{BTreeMap, BTreeSet};

use rand::{RngExt, SeedableRng, rngs::StdRng};

use crate::postgres::position::Lsn;
use crate::postgres::signal::window::{Cells, Chunk, Effect, Visibility, Window};

const KEYS: u64 = 12;
const BUSY_STEPS: usize = 300;
/// Transaction IDs wrap around during a run.
const FIRST_XID: u32 = u32::MAX - 20;

#[derive(Debug, Clone, Copy, PartialEq)]
enum Bug {
    None,
    NoWaitForWriters,
    ForgetsStreamed,
    NoHighWatermark,
    NoDeduplication,
    DropsRowForPartialUpdate,
    StoresCursorEarly,
}

/// A row's version, and the version that last wrote its large value.
type Row = (u64, u64);

#[derive(Clone, Copy)]
struct Change {
    key: u64,
    version: u64,
    is_insert: bool,
    /// `None` for a delete.
    row: Option<Row>,
}

#[derive(Clone)]
struct Transaction {
    /// Counts from [`FIRST_XID`].
    number: u32,
    changes: Vec<Change>,
    is_in_wal: bool,
}

#[derive(Default)]
struct Database {
    is_standby: bool,
    rows: BTreeMap<u64, Row>,
    running: Vec<Transaction>,
    wal: Vec<Transaction>,
    started: u32,
    /// One more than the highest number of a visible transaction.
    ended: u32,
    version: u64,
}

impl Database {
    fn begin(&mut self, rng: &mut StdRng) {
        let mut changes: Vec<Change> = Vec::new();
        for _ in 0..rng.random_range(1..4) {
            let key = rng.random_range(0..KEYS);
            if self.running.iter().flat_map(|it| &it.changes).any(|it| it.key == key) {
                continue;
            }
            let own = changes.iter().rfind(|it| it.key == key);
            let old = own.map_or(self.rows.get(&key).copied(), |it| it.row);
            self.version += 1;
            let version = self.version;
            let row = match (old, rng.random_range(0..6)) {
                (Some(_), 0) => None,
                (Some((_, large)), 2..) => Some((version, large)),
                _ => Some((version, version)),
            };
            changes.push(Change { key, version, is_insert: old.is_none(), row });
        }
        self.running.push(Transaction { number: self.started, changes, is_in_wal: false });
        self.started += 1;
    }

    /// Takes a running transaction one step further. A standby takes both steps together.
    fn advance(&mut self, index: usize) {
        if !std::mem::replace(&mut self.running[index].is_in_wal, true) {
            self.wal.push(self.running[index].clone());
            if !self.is_standby {
                return;
            }
        }
        let transaction = self.running.remove(index);
        self.ended = self.ended.max(transaction.number + 1);
        for Change { key, row, .. } in transaction.changes {
            self.rows.remove(&key);
            self.rows.extend(row.map(|row| (key, row)));
        }
    }

    fn writers(&self) -> BTreeSet<u32> {
        self.running.iter().map(|it| it.number).collect()
    }

    fn read(&self, keys: std::ops::Range<u64>) -> Chunk {
        let xid = |number| FIRST_XID.wrapping_add(number);
        let running = || self.writers().into_iter().filter(|number| *number < self.ended);
        let cells = |(key, row): (&u64, &Row)| [*key, row.0, row.1].map(|it| Some(it.to_string()));
        Chunk {
            visibility: Visibility {
                xmin: xid(running().next().unwrap_or(self.ended)),
                xmax: xid(self.ended),
                running: (!self.is_standby).then(|| running().map(xid).collect()),
            },
            high_watermark: Lsn(self.wal.len() as u64),
            rows: self.rows.range(keys).map(|row| cells(row).into()).collect(),
        }
    }
}

/// What a consumer of the topic knows.
#[derive(Default)]
struct Replica {
    rows: BTreeMap<u64, Row>,
    versions: BTreeMap<u64, u64>,
    has_gone_back: bool,
}

impl Replica {
    fn apply(&mut self, key: u64, version: u64, row: Option<Row>) {
        self.has_gone_back |= self.versions.insert(key, version) > Some(version);
        self.rows.remove(&key);
        self.rows.extend(row.map(|row| (key, row)));
    }

    fn apply_read(&mut self, cells: Cells) {
        let [key, version, large] =
            [0, 1, 2].map(|at| cells[at].as_ref().unwrap().parse().unwrap());
        self.apply(key, version, Some((version, large)));
    }

    fn apply_change(&mut self, change: &Change) {
        let known = self.rows.get(&change.key).map_or(u64::MAX, |row| row.1);
        let row = change
            .row
            .map(|(version, large)| (version, if large == version { large } else { known }));
        self.apply(change.key, change.version, row);
    }
}

fn effect(change: &Change, bug: Bug) -> Effect {
    if change.is_insert || bug == Bug::NoDeduplication {
        return Effect::None;
    }
    let is_complete = change.row.is_none_or(|(version, large)| version == large);
    Effect::Row {
        columns: vec![0],
        values: vec![Some(change.key.to_string())],
        is_complete: is_complete || bug == Bug::DropsRowForPartialUpdate,
    }
}

/// Returns whether the replica ends equal to the table, without a row ever going back in time.
fn simulate(seed: u64, bug: Bug) -> bool {
    let rng = &mut StdRng::seed_from_u64(seed);
    let rows = (0..KEYS).map(|key| (key, (0, 0))).collect();
    let mut database = Database { is_standby: seed % 4 == 3, rows, ..Database::default() };
    let mut replica = Replica::default();
    // The offset, which is stored with the records.
    let (mut streamed, mut cursor) = (0, 0);
    let (mut window, mut writers, mut end) = (Window::default(), BTreeSet::new(), 0);
    for step in 0..100 * BUSY_STEPS {
        let is_busy = step < BUSY_STEPS;
        if !is_busy
            && cursor >= KEYS
            && database.running.is_empty()
            && streamed == database.wal.len()
        {
            return !replica.has_gone_back && replica.rows == database.rows;
        }
        match rng.random_range(0..20) {
            0..3 if is_busy && database.running.len() < 4 => database.begin(rng),
            3..9 if !database.running.is_empty() => {
                database.advance(rng.random_range(0..database.running.len()));
            }
            9..14 if streamed < database.wal.len() => {
                let Transaction { number, changes, .. } = &database.wal[streamed];
                let xid = FIRST_XID.wrapping_add(*number);
                for change in changes {
                    let is_opaque = rng.random_bool(0.05);
                    let effect = || if is_opaque { Effect::Unknown } else { effect(change, bug) };
                    if let Some(row) = window.handle_change(xid, effect) {
                        replica.apply_read(row);
                    }
                    replica.apply_change(change);
                }
                streamed += 1;
            }
            14..17 if cursor < KEYS && window.high_watermark().is_none() => {
                if bug == Bug::ForgetsStreamed {
                    window = Window::default();
                }
                if bug == Bug::NoWaitForWriters || database.writers().is_disjoint(&writers) {
                    end = cursor + rng.random_range(1..3);
                    window.handle_chunk(database.read(cursor..end));
                    cursor = if bug == Bug::StoresCursorEarly { end } else { cursor };
                }
            }
            17..19 => {
                let reached = if bug == Bug::NoHighWatermark { u64::MAX } else { streamed as u64 };
                if let Some(rows) = window.poll_rows(Lsn(reached)) {
                    rows.into_iter().for_each(|row| replica.apply_read(row));
                    cursor = end;
                }
            }
            19 if is_busy => (window, writers) = (Window::default(), database.writers()),
            _ => {}
        }
    }
    false
}

#[test]
fn the_copy_ends_equal_and_no_row_goes_back_in_time() {
    for seed in 0..1000 {
        assert!(simulate(seed, Bug::None), "seed {seed}");
    }
}

#[test]
fn the_simulation_finds_planted_bugs() {
    for bug in [
        Bug::NoWaitForWriters,
        Bug::ForgetsStreamed,
        Bug::NoHighWatermark,
        Bug::NoDeduplication,
        Bug::DropsRowForPartialUpdate,
        Bug::StoresCursorEarly,
    ] {
        assert!((0..1000).any(|seed| !simulate(seed, bug)), "{bug:?}");
    }
}

#[test]
fn a_window_that_has_missed_a_transaction_holds_no_chunk() {
    let mut window = Window::default();
    for xid in (0..=200_000).map(|age| FIRST_XID - 1 - age) {
        window.handle_change(xid, || Effect::None);
    }
    window.handle_chunk(Database::default().read(0..1));
    assert!(window.has_overflowed() && window.high_watermark().is_none());
}
