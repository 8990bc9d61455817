//! Finds the keys whose rows differ between two streams of rows in any order. No I/O.
//!
//! Each key belongs to a bucket, whose sum gains the hashes of the source's rows and loses those of
//! the table's. The sides are equal if every sum ends at zero. The tally also follows the keys of
//! as many buckets as fit its memory, and a second pass can choose just the buckets that differ.

use std::{
    cmp::Ordering,
    hash::{BuildHasher as _, Hash, RandomState},
};

use ottla_core::base::HashMap;

const BUCKETS: usize = 1 << 18;
/// The memory for the keys that are followed.
pub(super) const KEY_BYTES: usize = 32 << 20;
/// What an entry takes besides its key and its columns, in a map that has just grown.
const ENTRY_BYTES: usize = 160;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Side {
    Source,
    Table,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, serde::Serialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum Kind {
    Missing,
    /// The source lacks the key, or the table has it twice.
    Extra,
    Different,
}

struct Entry {
    bucket: usize,
    /// By [`Side`].
    rows: [u32; 2],
    /// For each column, a sum like a bucket's.
    columns: Box<[u64]>,
}

/// The buckets whose keys a pass follows, and the hash function that assigns them.
pub(super) struct Focus {
    hasher: RandomState,
    is_chosen: Vec<bool>,
}

impl Focus {
    pub(super) fn all() -> Self {
        Self { hasher: RandomState::new(), is_chosen: vec![true; BUCKETS] }
    }
}

pub(super) struct Tally {
    focus: Focus,
    /// No bucket from this one on is followed.
    limit: usize,
    sums: Vec<u64>,
    entries: HashMap<Box<[u8]>, Entry>,
    free_bytes: isize,
    /// The source's rows.
    pub(super) compared: u64,
}

fn size(key: &[u8], columns: &[u64]) -> isize {
    (ENTRY_BYTES + key.len() + size_of_val(columns)).cast_signed()
}

impl Tally {
    pub(super) fn new(focus: Focus, key_bytes: usize) -> Self {
        let (entries, compared) = Default::default();
        let (sums, free_bytes) = (vec![0; BUCKETS], key_bytes.cast_signed());
        Self { focus, limit: BUCKETS, sums, entries, free_bytes, compared }
    }

    /// SipHash with a random key, so that no data can be chosen to collide.
    pub(super) fn hash(&self, value: impl Hash) -> u64 {
        self.focus.hasher.hash_one(value)
    }

    /// `columns` has a hash of each column's value.
    pub(super) fn add(&mut self, side: Side, key: &[u8], columns: &[u64]) {
        let signed = |it: u64| if side == Side::Source { it } else { it.wrapping_neg() };
        let (bucket, row) = (self.hash(key) as usize % BUCKETS, self.hash((key, columns)));
        self.sums[bucket] = self.sums[bucket].wrapping_add(signed(row));
        self.compared += u64::from(side == Side::Source);
        if !self.is_followed(bucket) {
            return;
        }
        let entry = self.entries.entry(key.into()).or_insert_with(|| {
            self.free_bytes -= size(key, columns);
            Entry { bucket, rows: [0, 0], columns: vec![0; columns.len()].into() }
        });
        entry.rows[side as usize] = entry.rows[side as usize].saturating_add(1);
        for (sum, column) in entry.columns.iter_mut().zip(columns) {
            *sum = sum.wrapping_add(signed(*column));
        }
        if entry.rows == [1, 1] && entry.columns.iter().all(|sum| *sum == 0) {
            self.entries.remove(key);
            self.free_bytes += size(key, columns);
        }
        while self.free_bytes < 0 && self.limit > 0 {
            self.limit /= 2;
            let dropped = self.entries.extract_if(|_, entry| entry.bucket >= self.limit);
            self.free_bytes += dropped.map(|(key, it)| size(&key, &it.columns)).sum::<isize>();
        }
    }

    fn is_followed(&self, bucket: usize) -> bool {
        bucket < self.limit && self.focus.is_chosen[bucket]
    }

    pub(super) fn is_equal(&self) -> bool {
        self.sums.iter().all(|sum| *sum == 0)
    }

    /// Whether [`Self::differences`] has every key that differs.
    pub(super) fn is_complete(&self) -> bool {
        self.sums.iter().enumerate().all(|(bucket, sum)| *sum == 0 || self.is_followed(bucket))
    }

    /// Each key with how it differs, and for a different row the positions of those columns.
    pub(super) fn differences(&self) -> impl Iterator<Item = (Kind, &[u8], Vec<usize>)> {
        let differing = self.entries.iter().filter(|(_, entry)| self.sums[entry.bucket] != 0);
        differing.map(|(key, Entry { rows: [source, table], columns, .. })| {
            let kind = match source.cmp(table) {
                Ordering::Greater => Kind::Missing,
                Ordering::Less => Kind::Extra,
                Ordering::Equal => Kind::Different,
            };
            let differs = |at: &usize| kind == Kind::Different && columns[*at] != 0;
            (kind, &**key, (0..columns.len()).filter(differs).collect())
        })
    }

    /// The buckets that differ, for another pass.
    pub(super) fn into_focus(self) -> Focus {
        Focus { is_chosen: self.sums.iter().map(|sum| *sum != 0).collect(), ..self.focus }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ROWS: u64 = 5000;

    /// The table lacks key 1, has key 2 twice, has another value for key 3, and has key 9000.
    fn pass(focus: Focus, key_bytes: usize) -> Tally {
        let mut tally = Tally::new(focus, key_bytes);
        (0..ROWS).for_each(|key| tally.add(Side::Source, &key.to_be_bytes(), &[key, 7]));
        for key in (0..ROWS).rev().filter(|key| *key != 1).chain([2, 9000]) {
            tally.add(Side::Table, &key.to_be_bytes(), &[key, if key == 3 { 8 } else { 7 }]);
            assert!(tally.free_bytes >= 0);
        }
        tally
    }

    fn found(tally: &Tally) -> Vec<(Kind, u64, Vec<usize>)> {
        let number = |key: &[u8]| u64::from_be_bytes(key.try_into().unwrap());
        let mut all = Vec::from_iter(tally.differences().map(|it| (it.0, number(it.1), it.2)));
        all.sort();
        all
    }

    #[test]
    fn a_second_pass_lists_every_difference_of_a_table_that_exceeds_the_memory() {
        let expected = [
            (Kind::Missing, 1, vec![]),
            (Kind::Extra, 2, vec![]),
            (Kind::Extra, 9000, vec![]),
            (Kind::Different, 3, vec![1]),
        ];
        let roomy = pass(Focus::all(), KEY_BYTES);
        assert_eq!((roomy.is_complete(), found(&roomy)), (true, expected.to_vec()));
        let first = pass(Focus::all(), 4000);
        assert!(!first.is_equal() && !first.is_complete());
        let second = pass(first.into_focus(), 4000);
        assert_eq!((second.is_complete(), found(&second)), (true, expected.to_vec()));
    }

    #[test]
    fn values_that_two_rows_or_two_columns_have_exchanged_differ() {
        for table in [[[3, 4], [1, 2]], [[2, 1], [3, 4]]] {
            let mut tally = Tally::new(Focus::all(), 0);
            for (side, rows) in [(Side::Source, [[1, 2], [3, 4]]), (Side::Table, table)] {
                tally.add(side, b"a", &rows[0]);
                tally.add(side, b"b", &rows[1]);
            }
            assert!(!tally.is_equal());
        }
    }
}
