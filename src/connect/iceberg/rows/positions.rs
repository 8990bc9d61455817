//! Sets of rows of one data file.

use std::{collections::BTreeMap, ops::Range};

const WORD: u64 = u64::BITS as u64;

/// A bitmap without its empty words, so it takes at most half a byte for each row of the file.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Positions(BTreeMap<u64, u64>);

impl Positions {
    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(crate) fn len(&self) -> u64 {
        self.0.values().map(|word| u64::from(word.count_ones())).sum()
    }

    /// An estimate. A B-tree that is filled in order has half-empty nodes.
    pub(crate) fn memory(&self) -> usize {
        self.0.len() * 4 * size_of::<u64>()
    }

    pub(crate) fn contains(&self, position: u64) -> bool {
        self.0.get(&(position / WORD)).is_some_and(|word| word >> (position % WORD) & 1 == 1)
    }

    pub(crate) fn overlaps(&self, rows: &Range<u64>) -> bool {
        let first = bits(self.0.range(rows.start / WORD..)).find(|it| *it >= rows.start);
        first.is_some_and(|it| it < rows.end)
    }

    /// In ascending order.
    pub(crate) fn iter(&self) -> impl Iterator<Item = u64> {
        bits(self.0.iter())
    }

    pub(crate) fn insert(&mut self, position: u64) {
        *self.0.entry(position / WORD).or_default() |= 1 << (position % WORD);
    }

    pub(crate) fn insert_all(&mut self, other: &Self) {
        other.0.iter().for_each(|(index, word)| *self.0.entry(*index).or_default() |= word);
    }

    /// The positions that `dropped` lacks, in a copy of the file without the rows of `dropped`.
    /// `None` if `dropped` has further rows, which that copy cannot restore.
    pub(crate) fn after_dropping<'a>(
        &'a self,
        dropped: &'a Self,
    ) -> Option<impl Iterator<Item = u64>> {
        let is_included =
            |(index, word): (&u64, &u64)| word & !self.0.get(index).unwrap_or(&0) == 0;
        let mut gone = 0;
        let shift = move |position: u64| {
            let is_dropped = dropped.contains(position);
            gone += u64::from(is_dropped);
            (!is_dropped).then(|| position - gone)
        };
        dropped.0.iter().all(is_included).then(|| self.iter().filter_map(shift))
    }
}

fn bits<'a>(words: impl Iterator<Item = (&'a u64, &'a u64)>) -> impl Iterator<Item = u64> {
    words.flat_map(|(index, word)| {
        let rests =
            std::iter::successors(Some(*word), |it| Some(it & (it - 1)).filter(|it| *it != 0));
        rests.map(move |rest| index * WORD + u64::from(rest.trailing_zeros()))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn later_deletes_move_with_their_rows() {
        let of = |all: &[u64]| {
            let mut positions = Positions::default();
            all.iter().for_each(|it| positions.insert(*it));
            positions
        };
        let (dropped, now) = (of(&[0, 63, 200]), of(&[0, 1, 63, 64, 200, 1000]));
        assert_eq!(Vec::from_iter(now.after_dropping(&dropped).unwrap()), [0, 62, 997]);
        assert!(dropped.after_dropping(&now).is_none());
        assert_eq!([1..63, 1..64, 64..200].map(|it| dropped.overlaps(&it)), [false, true, false]);
    }
}
