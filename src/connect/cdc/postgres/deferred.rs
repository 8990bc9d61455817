//! Follows a deferrable key through a transaction, in which two rows can share a value. No I/O.
//!
//! `SET id = id + 1` gives the key 2 to one row before it takes it from the next. The delete of
//! the second row would remove the first one from the topic and from every copy.

use std::{
    collections::{BTreeMap, BTreeSet},
    hash::{BuildHasher, Hash, Hasher, RandomState},
};

use super::{
    pgoutput::{Cell, RowChange},
    table::{Row, Table},
};

const MAX_KEYS: usize = if cfg!(test) { 64 } else { 400_000 };

/// What remains under the key that a change takes from its row.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Remains {
    Nothing,
    /// A row whose record is the latest with that key.
    LatestRow,
    /// Only the table can tell.
    Unknown,
}

#[derive(Default)]
pub(super) struct DeferredKeys {
    /// The tables whose record key is deferrable.
    tables: BTreeSet<u32>,
    /// For each key that the transaction has given to a row: that row, if nothing else has happened
    /// to the key since. Both are hashes. A collision only causes [`Remains::Unknown`].
    written: BTreeMap<u64, Option<u64>>,
    /// Whether `written` is incomplete.
    is_unreliable: bool,
    hasher: RandomState,
}

impl DeferredKeys {
    pub(super) fn describe(&mut self, oid: u32, is_deferrable: bool) {
        if is_deferrable {
            self.tables.insert(oid);
            // The columns may have changed, and with them the hashes.
            self.written.values_mut().for_each(|row| *row = None);
        } else {
            self.tables.remove(&oid);
        }
    }

    pub(super) fn follows(&self, oid: u32) -> bool {
        self.tables.contains(&oid)
    }

    pub(super) fn begin(&mut self) {
        if !self.written.is_empty() {
            (self.written, self.is_unreliable) = (BTreeMap::new(), false);
        }
    }

    /// Takes every change of the transaction, also those that were emitted before a restart.
    pub(super) fn note(&mut self, oid: u32, table: &Table, change: &RowChange<'_>) -> Remains {
        let (old, new) = match change {
            RowChange::Insert(new) => (None, Some(Row::full(new))),
            RowChange::Update(Some(old), new) if old.is_full => {
                (Some(Row::full(&old.cells)), Some(Row { previous: &old.cells, ..Row::full(new) }))
            }
            RowChange::Delete(old) if old.is_full => (Some(Row::full(&old.cells)), None),
            _ => return Remains::Nothing,
        };
        let hashes = |row: Row<'_>| {
            (self.hash(oid, row, table.key_indexes()), self.hash(oid, row, 0..row.cells.len()))
        };
        let (old, new) = (old.map(hashes), new.map(hashes));
        let mut remains = Remains::Nothing;
        if let Some((key, row)) = old {
            let written = self.written.get_mut(&key).map(Option::take);
            if new.is_some_and(|(new_key, _)| new_key == key) {
                return Remains::Nothing;
            }
            remains = match written {
                Some(Some(other)) if other != row => Remains::LatestRow,
                None if !self.is_unreliable => Remains::Nothing,
                _ => Remains::Unknown,
            };
        }
        if let Some((key, row)) = new {
            if let Some(written) = self.written.get_mut(&key) {
                *written = None;
            } else if self.written.len() < MAX_KEYS {
                self.written.insert(key, Some(row));
            } else {
                self.is_unreliable = true;
            }
        }
        remains
    }

    fn hash(&self, oid: u32, row: Row<'_>, indexes: impl Iterator<Item = usize>) -> u64 {
        let mut hasher = self.hasher.build_hasher();
        oid.hash(&mut hasher);
        for index in indexes {
            if let Cell::Text(text) = row.cell(index) { Some(text) } else { None }
                .hash(&mut hasher);
        }
        hasher.finish()
    }
}

#[cfg(test)]
mod tests {
    use rand::{RngExt, SeedableRng, rngs::StdRng};

    use super::*;
    use crate::postgres::{
        pgoutput::{Attribute, OldRow},
        settings,
        table::{Column, Description},
    };

    type Pair = [&'static str; 2];

    fn table() -> Table {
        let column = |name: &str| Column {
            attribute: Attribute {
                name: name.into(),
                type_oid: 0,
                modifier: -1,
                is_identity: true,
            },
            is_optional: true,
            default: None,
        };
        let (schema, name, types, family) = Default::default();
        let (columns, key) = (vec![column("k"), column("v")], vec!["k".into()]);
        let description = Description {
            schema,
            name,
            columns,
            key,
            is_key_nullable: false,
            is_partitioned: false,
            types,
            family,
        };
        Table::new(description, &settings::for_tests()).unwrap()
    }

    /// Changes rows at random until their keys are unique again. Returns the old and new rows.
    fn transaction(rng: &mut StdRng, rows: &mut Vec<Pair>) -> Vec<[Option<Pair>; 2]> {
        let mut changes = Vec::new();
        while changes.len() < 4
            || rows.iter().map(|row| row[0]).collect::<BTreeSet<_>>().len() < rows.len()
        {
            let is_insert = rows.is_empty() || (rows.len() < 3 && rng.random_bool(0.4));
            let old = (!is_insert).then(|| rows.swap_remove(rng.random_range(0..rows.len())));
            let row =
                [["1", "2", "3", "4"][rng.random_range(0..4)], ["a", "b"][rng.random_range(0..2)]];
            let new = (is_insert || rng.random_bool(0.8)).then_some(row);
            rows.extend(new);
            changes.push([old, new]);
        }
        changes
    }

    /// Returns whether a copy ends equal to the table. `obey` can plant a bug.
    fn simulate(seed: u64, table: &Table, obey: fn(Remains) -> Remains) -> bool {
        let (rng, mut rows) = (&mut StdRng::seed_from_u64(seed), Vec::new());
        let history: Vec<_> = (0..4).map(|_| (transaction(rng, &mut rows), rows.clone())).collect();
        let (mut keys, mut copy) = (DeferredKeys::default(), BTreeMap::new());
        for (index, (changes, _)) in history.iter().enumerate() {
            keys.begin();
            for [old, new] in changes {
                let cells = |row: &Pair| row.map(Cell::Text).to_vec();
                let before = old.as_ref().map(|old| OldRow { cells: cells(old), is_full: true });
                let change = match (before, new) {
                    (None, Some(new)) => RowChange::Insert(cells(new)),
                    (before, Some(new)) => RowChange::Update(before, cells(new)),
                    (before, None) => RowChange::Delete(before.unwrap()),
                };
                let remains = obey(keys.note(1, table, &change));
                if let Some([key, _]) = old.filter(|_| remains != Remains::LatestRow) {
                    copy.remove(key);
                    // A lookup sees the table after this or any later transaction.
                    let (_, now) = &history[rng.random_range(index..history.len())];
                    let found =
                        now.iter().filter(|row| remains == Remains::Unknown && row[0] == key);
                    copy.extend(found.map(|[key, value]| (*key, *value)));
                }
                copy.extend(new.map(|[key, value]| (key, value)));
            }
        }
        copy == rows.iter().map(|[key, value]| (*key, *value)).collect()
    }

    #[test]
    fn a_copy_equals_its_table_and_the_simulation_finds_planted_bugs() {
        let table = &table();
        for seed in 0..1000 {
            assert!(simulate(seed, table, |remains| remains), "seed {seed}");
        }
        let bugs: [fn(Remains) -> Remains; 3] = [
            |_| Remains::Nothing,
            |it| if it == Remains::Unknown { Remains::Nothing } else { it },
            |it| if it == Remains::Unknown { Remains::LatestRow } else { it },
        ];
        assert!(bugs.into_iter().all(|bug| (0..1000).any(|seed| !simulate(seed, table, bug))));
    }
}
