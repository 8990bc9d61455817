//! A replica's log in which each batch has one record. It remembers evicted and deleted records, so
//! that the invariants can be checked against them.

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Range,
};

use bytes::Bytes;
use ottla_core::{
    base::{LeaderEpoch, Offset, ProducerId},
    protocol::batch::HEADER_BYTES,
};
use ottla_log::{AbortedTxn, EpochStart};

use crate::tier::{Replica, Span, tests::format::batch};

pub(super) const RECORD_BYTES: u64 = HEADER_BYTES as u64 + 8;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Kind {
    Value { key: u8 },
    Tombstone { key: u8 },
    Transactional { producer: u8 },
    Marker { producer: u8, is_abort: bool },
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Record {
    /// Differs between any two records.
    pub(super) serial: u64,
    pub(super) epoch: i32,
    pub(super) timestamp_ms: i64,
    pub(super) kind: Kind,
}

impl Record {
    pub(super) fn encode(&self, offset: i64) -> Bytes {
        batch(offset, self.epoch, self.timestamp_ms, &self.serial.to_be_bytes())
    }

    fn key(&self) -> Option<u8> {
        match self.kind {
            Kind::Value { key } | Kind::Tombstone { key } => Some(key),
            Kind::Transactional { .. } | Kind::Marker { .. } => None,
        }
    }
}

/// The newest value of each key.
pub(super) fn state_of(records: impl IntoIterator<Item = Record>) -> BTreeMap<u8, u64> {
    let mut state = BTreeMap::new();
    for record in records {
        match record.kind {
            Kind::Value { key } => drop(state.insert(key, record.serial)),
            Kind::Tombstone { key } => drop(state.remove(&key)),
            Kind::Transactional { .. } | Kind::Marker { .. } => {}
        }
    }
    state
}

/// The aborted transactions, and the first offset of each open one.
pub(super) fn transactions(records: &[Record]) -> (Vec<AbortedTxn>, BTreeMap<u8, i64>) {
    let (mut aborted, mut open) = (Vec::new(), BTreeMap::new());
    for (offset, record) in (0..).zip(records) {
        match record.kind {
            Kind::Transactional { producer } => drop(open.entry(producer).or_insert(offset)),
            Kind::Marker { producer, is_abort } => {
                let first = open.remove(&producer).filter(|_| is_abort);
                aborted.extend(first.map(|first| AbortedTxn {
                    producer_id: ProducerId(producer.into()),
                    first_offset: Offset(first),
                    last_offset: Offset(offset),
                    last_stable_offset: Offset::ZERO,
                }));
            }
            Kind::Value { .. } | Kind::Tombstone { .. } => {}
        }
    }
    (aborted, open)
}

pub(super) fn overlapping(
    mut aborted: Vec<AbortedTxn>,
    offsets: &Range<Offset>,
) -> Vec<AbortedTxn> {
    aborted.retain(|txn| txn.first_offset < offsets.end && txn.last_offset >= offsets.start);
    aborted
}

#[derive(Debug, Clone, Default)]
pub(super) struct ModelLog {
    /// Indexed by offset.
    pub(super) records: Vec<Record>,
    pub(super) start: i64,
    pub(super) evicted_below: i64,
    pub(super) high_watermark: i64,
    /// The offsets at which this replica has rolled.
    pub(super) rolls: BTreeSet<i64>,
    /// The offsets that compaction has removed.
    pub(super) compacted: BTreeSet<i64>,
}

impl ModelLog {
    pub(super) fn end(&self) -> i64 {
        self.records.len() as i64
    }

    pub(super) fn local_start(&self) -> i64 {
        self.start.max(self.evicted_below)
    }

    pub(super) fn stable(&self) -> i64 {
        let (_, open) = transactions(&self.records[..self.high_watermark as usize]);
        open.into_values().fold(self.high_watermark, i64::min).max(self.start)
    }

    pub(super) fn present(&self, offsets: Range<i64>) -> impl Iterator<Item = (i64, &Record)> {
        offsets.filter(|at| !self.compacted.contains(at)).map(|at| (at, &self.records[at as usize]))
    }

    /// How many records from the first on it shares with `other`.
    pub(super) fn shared_with(&self, other: &Self) -> i64 {
        self.records.iter().zip(&other.records).take_while(|(a, b)| a == b).count() as i64
    }

    /// Truncates and fetches, as a follower does.
    pub(super) fn follow(&mut self, leader: &Self) {
        let shared = self.shared_with(leader);
        if shared < self.high_watermark {
            // The model ignores the keys that an unclean election loses in a compacted log.
            self.compacted.clear();
        }
        self.compacted.retain(|at| *at < shared);
        self.compacted.extend(leader.compacted.range(shared..));
        self.rolls.retain(|at| *at <= shared);
        self.records.clone_from(&leader.records);
        self.start = self.start.min(shared).max(leader.start);
        self.evicted_below = self.evicted_below.min(shared);
        if shared < leader.local_start() {
            self.evicted_below = leader.local_start();
            self.rolls = BTreeSet::from([self.evicted_below]);
        }
        self.high_watermark = leader.high_watermark.max(self.local_start());
    }

    /// Removes overwritten records, and the tombstones below `floor` without any delay.
    pub(super) fn compact(&mut self, floor: i64) {
        let mut seen = BTreeSet::new();
        for at in (0..self.high_watermark).rev() {
            let record = self.records[at as usize];
            let is_expired = at < floor && matches!(record.kind, Kind::Tombstone { .. });
            if record.key().is_some_and(|key| !seen.insert(key)) || is_expired {
                self.compacted.insert(at);
            }
        }
    }

    /// `leads_in` is the leader's own epoch with its start.
    pub(super) fn snapshot(&self, leads_in: Option<(i32, i64)>, lacks_space: bool) -> Replica {
        let mut epochs: Vec<EpochStart> = Vec::new();
        let written = (0..).zip(&self.records).map(|(at, record)| (record.epoch, at));
        for (epoch, at) in written.skip(self.start as usize).chain(leads_in) {
            if epochs.last().is_none_or(|last| last.epoch.0 < epoch) {
                let start_offset = Offset(at.max(self.start));
                epochs.push(EpochStart { epoch: LeaderEpoch(epoch), start_offset });
            }
        }
        let first = self.rolls.range(..=self.local_start()).next_back().copied().unwrap_or(0);
        let bases: Vec<i64> =
            [first].into_iter().chain(self.rolls.range(first + 1..).copied()).collect();
        let span = |(index, &base): (usize, &i64)| {
            let end = bases.get(index + 1).copied().unwrap_or(self.end());
            let newest_ms = self.present(base..end).map(|it| it.1.timestamp_ms).max().unwrap_or(0);
            (base < end && self.local_start() < end).then(|| Span {
                start: Offset(base),
                end: Offset(end),
                bytes: self.present(base..end).count() as u64 * RECORD_BYTES,
                newest_ms,
                written_ms: newest_ms,
                retention_start_ms: newest_ms,
                is_active: index + 1 == bases.len(),
                is_damaged: false,
            })
        };
        Replica {
            start: Offset(self.start),
            local_start: Offset(self.local_start()),
            stable: Offset(self.stable()),
            high_watermark: Offset(self.high_watermark),
            end: Offset(self.end()),
            epochs,
            segments: bases.iter().enumerate().filter_map(span).collect(),
            mirrored_below: LeaderEpoch::NONE,
            truncated_in: LeaderEpoch::NONE,
            lacks_space,
            surplus_end: Offset::ZERO,
            evicted_newest_ms: self
                .present(0..self.local_start())
                .map(|it| it.1.timestamp_ms)
                .max(),
        }
    }

    pub(super) fn evict(&mut self, below: Offset) {
        self.rolls.insert(below.0);
        self.evicted_below = self.evicted_below.max(below.0);
    }
}
