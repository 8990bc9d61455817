//! The connector's position in the WAL, and its stored form. No I/O.
//!
//! PostgreSQL sends whole transactions in commit order, starting with the first one that commits at
//! or after the requested LSN. Within a transaction, the LSNs of changes never decrease, but
//! several changes may share one. A position is therefore an LSN between transactions, plus the
//! last processed change of the next transaction.
//!
//! Invariants: a position never moves back, and the slot is never confirmed past the `resume` LSN
//! of a committed position.

use std::fmt;

use ottla_connect_api::{Error, Result, SourceOffset};
use serde_json::Value as Json;

/// The longer of the two headers of a WAL page.
const PAGE_HEADER_BYTES: u64 = 40;
const LAST_COMMIT: &str = "ottla_last_commit";

/// A WAL location.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Lsn(pub u64);

impl Lsn {
    /// Parses PostgreSQL's notation, such as `16/B374D848`.
    pub(super) fn parse(text: &str) -> Option<Self> {
        let (high, low) = text.split_once('/')?;
        let half = |text| u32::from_str_radix(text, 16).ok().map(u64::from);
        Some(Self(half(high)? << 32 | half(low)?))
    }

    /// For the WAL's insert position, the LSN that a stream reaches. On a new page, the position is
    /// past the header, where no record ends. No whole record fits before it either.
    pub(super) fn reachable(self, page_bytes: u64) -> Option<Self> {
        let offset = self.0.checked_rem(page_bytes)?;
        Some(if offset <= PAGE_HEADER_BYTES { Self(self.0 - offset) } else { self })
    }

    /// A stream has only flushed WAL. This statement's commit makes an idle server flush up to here.
    pub(super) fn flush_sql(self) -> String {
        format!(
            "SELECT CASE WHEN pg_is_in_recovery() THEN 0
                         WHEN pg_current_wal_flush_lsn() < '{self}' THEN txid_current() END"
        )
    }

    /// The number in Debezium's records and offsets.
    pub(super) const fn signed(self) -> i64 {
        self.0.cast_signed()
    }
}

impl fmt::Display for Lsn {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:X}/{:X}", self.0 >> 32, self.0 & 0xFFFF_FFFF)
    }
}

/// A change within a transaction.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Change {
    xid: u32,
    lsn: Lsn,
    /// Counts the changes at `lsn`, from 1.
    ordinal: u64,
}

/// Identifies a transaction. A restored server assigns LSNs and IDs again, but not the times.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Commit {
    /// The start of its commit record.
    pub lsn: Lsn,
    pub xid: u32,
    pub time_us: i64,
}

/// The end of what the task has read: from `since` up to the position, the stream has only `commit`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct LastCommit {
    /// A digest of the publications' names. With others, a stream has other transactions.
    pub publications: u32,
    pub since: Lsn,
    /// It is at `since`, and may be incomplete. `None` before the first transaction.
    pub commit: Option<Commit>,
}

impl LastCommit {
    /// The stored form starts with `resume`, so that it does not apply to an offset that was edited.
    fn to_text(self, resume: Lsn) -> String {
        let commit = self.commit.map(|it| format!(" {} {}", it.xid, it.time_us));
        format!("{resume} {} {}{}", self.publications, self.since, commit.unwrap_or_default())
    }

    fn parse(text: &str, resume: Lsn) -> Option<Self> {
        let mut words = text.split(' ');
        Lsn::parse(words.next()?).filter(|lsn| *lsn == resume)?;
        let (publications, since) = (words.next()?.parse().ok()?, Lsn::parse(words.next()?)?);
        let commit = match words.next() {
            Some(xid) => Some(Commit {
                lsn: since,
                xid: xid.parse().ok()?,
                time_us: words.next()?.parse().ok()?,
            }),
            None => None,
        };
        Some(Self { publications, since, commit })
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Position {
    /// Every transaction that commits before this LSN is processed.
    pub resume: Lsn,
    /// The last processed change of a transaction that is not complete.
    partial: Option<Change>,
    /// Whether a snapshot was started and is not complete.
    pub is_snapshot_pending: bool,
    /// `None` until this release has opened a stream.
    pub last_commit: Option<LastCommit>,
}

impl Position {
    pub(super) const fn at(resume: Lsn) -> Self {
        Self { resume, partial: None, is_snapshot_pending: false, last_commit: None }
    }

    /// The position for a stream of the publications with this digest.
    pub(super) fn for_publications(self, publications: u32) -> Self {
        let known = self.last_commit.filter(|last| last.publications == publications);
        let first = LastCommit { publications, since: self.resume, commit: None };
        Self { last_commit: Some(known.unwrap_or(first)), ..self }
    }

    /// Reads an offset of this connector or of Debezium.
    pub(super) fn from_offset(offset: &SourceOffset) -> Result<Self> {
        let number = |name: &str| match offset.get(name) {
            None | Some(Json::Null) => Ok(None),
            Some(value) => value.as_u64().map(Some).ok_or_else(|| {
                Error::fatal(format!("the offset's '{name}' must be a non-negative integer"))
            }),
        };
        let is_true = |name: &str| offset.get(name) == Some(&Json::Bool(true));
        let lsn = number("lsn")?.or(number("lsn_proc")?);
        let resume = number("lsn_commit")?.or(lsn).ok_or_else(|| {
            Error::fatal("the offset has no 'lsn'; set it to a WAL location, as an integer")
        })?;
        let is_snapshot =
            is_true("snapshot") || offset.get("snapshot").is_some_and(|kind| kind == "INITIAL");
        let ordinal = match offset.get("messageType").and_then(Json::as_str) {
            Some("COMMIT" | "BEGIN") => None,
            // Older releases of Debezium do not count the changes at an LSN.
            Some(_) => Some(number("lsn_events_processed")?.unwrap_or(1)),
            None => number("lsn_events_processed")?,
        };
        let xid = number("txId")?.and_then(|xid| u32::try_from(xid).ok());
        let partial = match (xid, lsn, ordinal) {
            (Some(xid), Some(lsn), Some(ordinal)) => Some(Change { xid, lsn: Lsn(lsn), ordinal }),
            _ => None,
        };
        let is_complete = is_true("snapshot_completed") || is_true("last_snapshot_record");
        let (resume, is_snapshot_pending) = (Lsn(resume), is_snapshot && !is_complete);
        let last_commit =
            offset.get(LAST_COMMIT).and_then(|text| LastCommit::parse(text.as_str()?, resume));
        Ok(Self { resume, partial, is_snapshot_pending, last_commit })
    }

    pub(super) fn to_offset(self) -> SourceOffset {
        let mut offset = SourceOffset::new();
        let mut set = |name: &str, value: Json| offset.insert(name.to_owned(), value);
        let lsn = self.partial.map_or(self.resume, |change| change.lsn);
        set("lsn", lsn.0.into());
        set("lsn_proc", lsn.0.into());
        set("lsn_commit", self.resume.0.into());
        if let Some(change) = self.partial {
            set("txId", change.xid.into());
            set("lsn_events_processed", change.ordinal.into());
        }
        if let Some(last) = self.last_commit {
            set(LAST_COMMIT, last.to_text(self.resume).into());
        }
        if self.is_snapshot_pending {
            set("snapshot", "INITIAL".into());
            set("snapshot_completed", false.into());
        }
        offset
    }
}

/// Follows the messages of one replication stream, and identifies the changes that are replayed.
#[derive(Debug)]
pub(super) struct Tracker {
    position: Position,
    transaction: Option<Open>,
}

#[derive(Debug)]
struct Open {
    last: Change,
    is_replayed: bool,
}

impl Tracker {
    pub(super) const fn new(position: Position) -> Self {
        Self { position, transaction: None }
    }

    pub(super) const fn position(&self) -> Position {
        self.position
    }

    pub(super) const fn is_inside_transaction(&self) -> bool {
        self.transaction.is_some()
    }

    /// The ID of the open transaction.
    pub(super) fn xid(&self) -> Option<u32> {
        self.transaction.as_ref().map(|open| open.last.xid)
    }

    pub(super) fn begin(&mut self, commit: Commit) {
        let last = Change { xid: commit.xid, lsn: Lsn(0), ordinal: 0 };
        let is_replayed = commit.lsn < self.position.resume;
        if let Some(known) = self.position.last_commit.as_mut().filter(|_| !is_replayed) {
            (known.since, known.commit) = (commit.lsn, Some(commit));
        }
        self.transaction = Some(Open { last, is_replayed });
    }

    /// Returns whether the change is new.
    pub(super) fn change(&mut self, lsn: Lsn) -> bool {
        let Some(Open { last, is_replayed }) = &mut self.transaction else { return false };
        last.ordinal = if last.lsn == lsn { last.ordinal + 1 } else { 1 };
        last.lsn = lsn;
        let covers =
            |done: Change| done.xid == last.xid && (lsn, last.ordinal) <= (done.lsn, done.ordinal);
        if *is_replayed || self.position.partial.is_some_and(covers) {
            return false;
        }
        self.position.partial = Some(*last);
        true
    }

    /// Returns whether the commit is new. `end_lsn` is the end of the commit record.
    pub(super) fn commit(&mut self, end_lsn: Lsn) -> bool {
        let is_new = self.transaction.take().is_some_and(|open| !open.is_replayed);
        if is_new {
            self.position.resume = self.position.resume.max(end_lsn);
            self.position.partial = None;
        }
        is_new
    }

    /// Notes that the server has sent every transaction that commits before `lsn`.
    pub(super) fn advance(&mut self, lsn: Lsn) {
        if self.transaction.is_none() {
            self.position.resume = self.position.resume.max(lsn);
        }
    }
}

#[cfg(test)]
mod tests {
    use rand::{RngExt, SeedableRng, rngs::StdRng};
    use serde_json::json;

    use super::*;

    fn read(offset: &Json) -> Result<Position> {
        Position::from_offset(offset.as_object().unwrap())
    }

    #[test]
    fn reads_debeziums_offsets() {
        let streaming = json!({"lsn_proc": 120, "messageType": "INSERT", "lsn_commit": 100,
            "lsn": 120, "txId": 7, "ts_usec": 1, "lsn_events_processed": 2});
        let mut tracker = Tracker::new(read(&streaming).unwrap());
        assert_eq!(tracker.position().resume, Lsn(100));
        tracker.begin(Commit { lsn: Lsn(200), xid: 7, time_us: 1 });
        let new = [90, 120, 120, 120, 130].map(|lsn| tracker.change(Lsn(lsn)));
        assert_eq!(new, [false, false, false, true, true]);

        let snapshot = |last| {
            json!({"lsn": 50, "txId": 7, "snapshot": "INITIAL", "last_snapshot_record": last,
                "snapshot_completed": last})
        };
        assert!(read(&snapshot(false)).unwrap().is_snapshot_pending);
        assert_eq!(read(&snapshot(true)), Ok(Position::at(Lsn(50))));
        let begin = json!({"lsn": 120, "lsn_commit": 100, "txId": 7, "messageType": "BEGIN"});
        assert_eq!(read(&begin), Ok(Position::at(Lsn(100))));
        assert!(read(&json!({"txId": 7})).is_err());
        assert!(read(&json!({"lsn": "0/1"})).is_err());
    }

    #[test]
    fn the_last_commit_applies_only_to_its_own_position_and_publications() {
        let offset = |lsn| json!({"lsn": lsn, LAST_COMMIT: "0/64 9 0/50 7 1"});
        let commit = Some(Commit { lsn: Lsn(80), xid: 7, time_us: 1 });
        let position = read(&offset(100)).unwrap();
        let expected = LastCommit { publications: 9, since: Lsn(80), commit };
        assert_eq!(position.for_publications(9).last_commit, Some(expected));
        let expected = LastCommit { publications: 8, since: Lsn(100), commit: None };
        assert_eq!(position.for_publications(8).last_commit, Some(expected));
        assert_eq!(read(&offset(200)), Ok(Position::at(Lsn(200))));
    }

    #[test]
    fn lsn_notation_round_trips() {
        assert_eq!(Lsn::parse("16/B374D848").unwrap().to_string(), "16/B374D848");
        assert_eq!(Lsn::parse("16"), None);
    }

    #[derive(Clone, Copy)]
    enum Event {
        Begin(u32, Lsn),
        Change(Lsn, usize),
        Commit(Lsn),
        Keepalive(Lsn),
    }

    /// Each transaction's commit LSN with its events. Transactions interleave in the WAL.
    fn history(rng: &mut StdRng) -> (Vec<(Lsn, Vec<Event>)>, usize) {
        let (mut lsn, mut count, mut committed) = (10, 0, Vec::new());
        let mut open: [Vec<Lsn>; 3] = Default::default();
        for xid in 0..80 {
            let changes = &mut open[rng.random_range(0..3)];
            let start = Lsn(lsn);
            lsn += rng.random_range(1..4);
            if rng.random_bool(0.65) {
                changes.extend(std::iter::repeat_n(start, rng.random_range(0..4)));
            } else if !changes.is_empty() {
                let mut events = vec![Event::Begin(xid, start)];
                for lsn in changes.drain(..) {
                    events.push(Event::Change(lsn, count));
                    count += 1;
                }
                events.push(Event::Commit(Lsn(lsn)));
                committed.push((start, events));
            }
        }
        (committed, count)
    }

    #[derive(Clone, Copy, PartialEq)]
    enum Bug {
        None,
        ConfirmsUncommitted,
        IgnoresSharedLsn,
        ResumesAtChange,
    }

    /// Returns whether the topic ends with each change exactly once, in order.
    fn simulate(seed: u64, bug: Bug) -> bool {
        let rng = &mut StdRng::seed_from_u64(seed);
        let (history, count) = history(rng);
        let (mut topic, mut stored) = (Vec::new(), Position::at(Lsn(1)).to_offset());
        let mut confirmations = vec![Lsn(1)];
        'restart: loop {
            if rng.random_bool(0.3) {
                // A database crash restores the slot from its last checkpoint.
                confirmations.truncate(rng.random_range(1..=confirmations.len()));
            }
            let mut position = Position::from_offset(&stored).unwrap();
            match (&mut position.partial, bug) {
                (Some(change), Bug::IgnoresSharedLsn) => change.ordinal = u64::MAX,
                (Some(change), Bug::ResumesAtChange) => position = Position::at(change.lsn),
                _ => {}
            }
            let slot = *confirmations.last().unwrap();
            let start = if rng.random_bool(0.5) { slot } else { slot.max(position.resume) };
            let mut events = Vec::new();
            for (commit_lsn, transaction) in &history {
                let keepalive =
                    |rng: &mut StdRng| Event::Keepalive(Lsn(commit_lsn.0 - rng.random_range(0..8)));
                events.push(keepalive(rng));
                for event in transaction.iter().filter(|_| *commit_lsn >= start) {
                    events.extend(rng.random_bool(0.1).then(|| keepalive(rng)));
                    events.push(*event);
                }
            }
            let (mut tracker, mut batch) = (Tracker::new(position.for_publications(1)), Vec::new());
            for event in events {
                match event {
                    Event::Begin(xid, lsn) => tracker.begin(Commit { lsn, xid, time_us: 1 }),
                    Event::Change(lsn, id) => batch.extend(tracker.change(lsn).then_some(id)),
                    Event::Commit(lsn) => drop(tracker.commit(lsn)),
                    Event::Keepalive(lsn) => tracker.advance(lsn),
                }
                if rng.random_bool(0.2) {
                    topic.append(&mut batch);
                    stored = tracker.position().to_offset();
                    assert_eq!(Position::from_offset(&stored), Ok(tracker.position()));
                    confirmations.extend(rng.random_bool(0.5).then(|| tracker.position().resume));
                } else if bug == Bug::ConfirmsUncommitted {
                    confirmations.push(tracker.position().resume);
                }
                if topic.len() > count {
                    return false;
                }
                if rng.random_bool(0.02) {
                    continue 'restart;
                }
            }
            return topic.into_iter().chain(batch).eq(0..count);
        }
    }

    #[test]
    fn each_change_is_delivered_once_across_crashes_and_replays() {
        for seed in 0..300 {
            assert!(simulate(seed, Bug::None), "seed {seed}");
        }
    }

    #[test]
    fn the_simulation_finds_planted_bugs() {
        for bug in [Bug::ConfirmsUncommitted, Bug::IgnoresSharedLsn, Bug::ResumesAtChange] {
            assert!((0..300).any(|seed| !simulate(seed, bug)));
        }
    }
}
