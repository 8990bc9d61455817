//! The connector's position in the binlog, and its stored form. No I/O.
//!
//! A position is a point between transactions, plus the processed part of the next one. Debezium
//! describes that part by events and rows, which differ between a primary and its replica. Offsets
//! therefore also count the changes of each table, and those counts decide if they are present.
//! A replica may also commit other transactions first. The counts then wait for their GTID.
//!
//! Invariant: after a restart from any position, each change is new exactly once.

use std::{cmp::Ordering, collections::BTreeMap, fmt, sync::Arc};

use ottla_connect_api::{Error, Result, SourceOffset};
use serde::{Deserialize, Serialize};
use serde_json::Value as Json;

use super::binlog::{Gtid, GtidSet};

const SERVER_FIELD: &str = "ottla_server";
const COUNTS_FIELD: &str = "ottla_transaction";
const OVERTAKEN_FIELD: &str = "ottla_overtaken";

/// A place in one server's binlog.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Coordinates {
    pub file: Arc<str>,
    pub position: u64,
}

impl Coordinates {
    pub(super) fn new(file: &str, position: u64) -> Self {
        Self { file: file.into(), position }
    }

    /// Moves to an event's end, of which its header has only the low 32 bits.
    pub(super) fn advance(&mut self, end: u32) {
        let step = end.wrapping_sub(self.position as u32);
        if end != 0 && step.cast_signed() > 0 {
            self.position = self.position.saturating_add(step.into());
        }
    }
}

impl Ord for Coordinates {
    /// A file's number gets a seventh digit after 999999.
    fn cmp(&self, other: &Self) -> Ordering {
        let key = |it: &Self| it.file.len();
        (key(self), &self.file, self.position).cmp(&(key(other), &other.file, other.position))
    }
}

impl PartialOrd for Coordinates {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl fmt::Display for Coordinates {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:.512}:{}", self.file, self.position)
    }
}

/// A place between transactions.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Point {
    pub at: Coordinates,
    /// The transactions before it, if they are known. They identify the place on any server.
    pub gtids: Option<GtidSet>,
    /// The server that `at` refers to. Debezium does not store it.
    pub server: Option<Arc<str>>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
struct Counts {
    gtid: Option<String>,
    tables: BTreeMap<String, u64>,
}

/// The processed part of a transaction.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
struct Partial {
    /// The events before this one are processed, and so are `row` rows of it.
    event: u64,
    row: u64,
    counts: Option<Counts>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Position {
    pub point: Point,
    partial: Option<Partial>,
    /// The partly processed transactions that others have overtaken. A failover adds at most one.
    overtaken: Vec<Counts>,
    /// Whether a snapshot was started and is not complete.
    pub is_snapshot_pending: bool,
    /// The time in seconds and the server ID of the last transaction, or else of the first point.
    pub origin: Option<(u32, u32)>,
}

impl Position {
    pub(super) fn at(point: Point) -> Self {
        Self { point, ..Self::default() }
    }

    pub(super) fn with_origin(self, origin: Option<(u32, u32)>) -> Self {
        Self { origin, ..self }
    }

    /// The position after the next transaction, which has `gtid` and ends at `end` on `server`.
    pub(super) fn after(&self, gtid: Option<&Gtid>, end: Coordinates, server: Arc<str>) -> Self {
        let mut tracker = Tracker::new(self.clone());
        tracker.begin(gtid);
        tracker.commit(0);
        tracker.pass(&end, &server);
        tracker.stored
    }

    /// Reads an offset of this connector or of Debezium.
    pub(super) fn from_offset(offset: &SourceOffset) -> Result<Self> {
        let invalid =
            |name: &str, form: &str| Error::fatal(format!("the offset's '{name}' must be {form}"));
        let present = |name: &str| offset.get(name).filter(|value| !value.is_null());
        let text = |name| {
            present(name).map(|it| it.as_str().ok_or_else(|| invalid(name, "a string"))).transpose()
        };
        let number = |name| {
            let read = |value: &Json| value.as_u64().or_else(|| value.as_str()?.parse().ok());
            let read = |value| read(value).ok_or_else(|| invalid(name, "a non-negative integer"));
            present(name).map(read).transpose()
        };
        let file = text("file")?.ok_or_else(|| invalid("file", "the name of a binlog file"))?;
        let position = number("pos")?.ok_or_else(|| invalid("pos", "a position in the file"))?;
        let counts = text(COUNTS_FIELD)?.map(serde_json::from_str).transpose();
        let partial = Partial {
            event: number("event")?.unwrap_or_default(),
            row: number("row")?.unwrap_or_default(),
            counts: counts.map_err(|_| invalid(COUNTS_FIELD, "unchanged, or removed"))?,
        };
        let overtaken = serde_json::from_str(text(OVERTAKEN_FIELD)?.unwrap_or("[]"));
        let is = |name, value: Json| offset.get(name) == Some(&value);
        let is_snapshot = [true.into(), "true".into(), "INITIAL".into()]
            .into_iter()
            .any(|value| is("snapshot", value));
        let narrow = |name| Ok::<_, Error>(number(name)?.and_then(|it| it.try_into().ok()));
        Ok(Self {
            point: Point {
                at: Coordinates::new(file, position),
                gtids: text("gtids")?.map(str::parse).transpose()?,
                server: text(SERVER_FIELD)?.map(Arc::from),
            },
            partial: Some(partial).filter(|it| *it != Partial::default()),
            overtaken: overtaken.map_err(|_| invalid(OVERTAKEN_FIELD, "unchanged, or removed"))?,
            is_snapshot_pending: is_snapshot && !is("snapshot_completed", true.into()),
            origin: narrow("ts_sec")?.zip(narrow("server_id")?),
        })
    }

    pub(super) fn to_offset(&self) -> SourceOffset {
        let mut offset = SourceOffset::new();
        let mut set = |name: &str, value: Option<Json>| {
            offset.extend(value.map(|value| (name.to_owned(), value)));
        };
        let Point { at, gtids, server } = &self.point;
        set("file", Some((*at.file).into()));
        set("pos", Some(at.position.into()));
        set("gtids", gtids.as_ref().map(|gtids| gtids.to_string().into()));
        set(SERVER_FIELD, server.as_deref().map(Json::from));
        set("ts_sec", self.origin.map(|(seconds, _)| seconds.into()));
        set("server_id", self.origin.map(|(_, server)| server.into()));
        set("snapshot", self.is_snapshot_pending.then(|| "INITIAL".into()));
        if let Some(Partial { event, row, counts }) = &self.partial {
            set("event", Some((*event).into()));
            set("row", Some((*row).into()));
            let counts = counts.as_ref().and_then(|counts| serde_json::to_string(counts).ok());
            set(COUNTS_FIELD, counts.map(Json::from));
        }
        if !self.overtaken.is_empty() {
            set(OVERTAKEN_FIELD, serde_json::to_string(&self.overtaken).ok().map(Json::from));
        }
        offset
    }
}

struct Open {
    gtid: Option<Gtid>,
    /// What an earlier task has processed of it.
    replayed: Option<Partial>,
    seen: BTreeMap<Arc<str>, u64>,
    /// The event and the row after the last new change.
    next: Option<(u64, u64)>,
}

/// Follows the transactions that are emitted, and identifies the changes that are replayed.
pub(super) struct Tracker {
    pub stored: Position,
    open: Option<Open>,
}

impl Tracker {
    pub(super) const fn new(stored: Position) -> Self {
        Self { stored, open: None }
    }

    pub(super) const fn is_inside_transaction(&self) -> bool {
        self.open.is_some()
    }

    pub(super) fn position(&self) -> Position {
        let Some(Open { gtid, replayed, seen, next }) = &self.open else {
            return self.stored.clone();
        };
        let partial = next.map(|(event, row)| {
            let earlier = replayed.as_ref().and_then(|it| it.counts.clone());
            let mut tables = earlier.unwrap_or_default().tables;
            for (table, count) in seen {
                let stored = tables.entry(table.to_string()).or_default();
                *stored = (*count).max(*stored);
            }
            let gtid = gtid.as_ref().map(Gtid::to_string);
            Partial { event, row, counts: Some(Counts { gtid, tables }) }
        });
        Position { partial: partial.or_else(|| replayed.clone()), ..self.stored.clone() }
    }

    /// Notes that nothing before `at` on `server` remains to be processed.
    pub(super) fn pass(&mut self, at: &Coordinates, server: &Arc<str>) {
        self.stored.point.at.clone_from(at);
        self.stored.point.server = Some(server.clone());
    }

    /// Returns whether the transaction's BEGIN record is new.
    pub(super) fn begin(&mut self, gtid: Option<&Gtid>) -> bool {
        let Position { partial, overtaken, .. } = &mut self.stored;
        let name = || gtid.map(Gtid::to_string);
        let is_other = |it: &Counts| it.gtid.is_some() && gtid.is_some() && it.gtid != name();
        let other = partial.take_if(|it| it.counts.as_ref().is_some_and(is_other));
        overtaken.extend(other.and_then(|it| it.counts));
        let replayed = partial.take().or_else(|| {
            let at = overtaken.iter().position(|it| it.gtid == name())?;
            Some(Partial { counts: Some(overtaken.remove(at)), ..Partial::default() })
        });
        let next = replayed.is_none().then_some((1, 0));
        self.open = Some(Open { gtid: gtid.cloned(), replayed, seen: BTreeMap::new(), next });
        next.is_some()
    }

    /// Notes a change of `table`, and returns whether it is new.
    pub(super) fn change(&mut self, table: &Arc<str>, event: u64, row: u64) -> bool {
        let open = self.open.as_mut().expect("a change is inside a transaction");
        let count = open.seen.entry(table.clone()).or_default();
        *count += 1;
        let is_new = match &open.replayed {
            None => true,
            Some(Partial { counts: Some(counts), .. }) => {
                counts.tables.get(&**table).is_none_or(|stored| *count > *stored)
            }
            Some(partial) => (event, row) >= (partial.event, partial.row),
        };
        if is_new {
            open.next = Some((event, row + 1));
        }
        is_new
    }

    /// `event` is the index of the commit. Returns whether the transaction's END record is new.
    pub(super) fn commit(&mut self, event: u64) -> bool {
        let open = self.open.take().expect("a commit ends a transaction");
        match (&mut self.stored.point.gtids, &open.gtid) {
            (Some(gtids), Some(gtid)) => gtids.add(gtid),
            // The set would not tell whether a transaction without a GTID is processed.
            (gtids, _) => *gtids = None,
        }
        open.replayed.is_none_or(|it| it.counts.is_some() || it.event < event)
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
    fn debeziums_offset_resumes_inside_its_event() {
        let offset = json!({"file": "b.000003", "pos": 154, "event": 2, "row": 1,
            "ts_sec": 9, "server_id": 1});
        let mut tracker = Tracker::new(read(&offset).unwrap());
        assert!(!tracker.begin(None) && !tracker.change(&"t".into(), 2, 0));
        assert_eq!(json!(tracker.position().to_offset()), offset);
        assert!(tracker.change(&"t".into(), 2, 1));
        let stored = tracker.position().to_offset();
        assert_eq!(stored[COUNTS_FIELD], r#"{"gtid":null,"tables":{"t":2}}"#);
        assert!(
            read(&json!({"file": "b", "pos": 4, "snapshot": true})).unwrap().is_snapshot_pending
        );
        for invalid in [
            json!({"pos": 4}),
            json!({"file": "b", "pos": -1}),
            json!({"file": "b", "pos": 4, "gtids": "x"}),
        ] {
            assert!(read(&invalid).is_err(), "{invalid}");
        }
    }

    /// The fixture of the stored format. Later releases must read it.
    #[test]
    fn a_stored_offset_keeps_all_of_its_fields() {
        let offset = json!({"file": "b.000003", "pos": 154, "gtids": "0-1-7", "event": 2, "row": 1,
            "ts_sec": 9, "server_id": 1, "snapshot": "INITIAL", "ottla_server": "1",
            "ottla_transaction": r#"{"gtid":"0-1-8","tables":{"d.t":1}}"#,
            "ottla_overtaken": r#"[{"gtid":"1-1-1","tables":{"d.u":5}}]"#});
        assert_eq!(json!(read(&offset).unwrap().to_offset()), offset);
    }

    #[test]
    fn coordinates_pass_4_gib_and_a_million_files() {
        let mut at = Coordinates::new("b.999999", u64::from(u32::MAX) - 9);
        at.advance(10);
        at.advance(0);
        assert_eq!(at.position, (1 << 32) + 10);
        assert!(at < Coordinates::new("b.1000000", 4));
    }

    /// Each restart is on a server that splits the rows into other events, and has committed the
    /// transactions in another order.
    #[test]
    fn each_change_is_new_once_across_crashes_and_failovers() {
        for seed in 0..200 {
            let mut rng = StdRng::seed_from_u64(seed);
            let mut change = |number| (number, Arc::from(["a", "b"][rng.random_range(0..2)]));
            let log: Vec<Vec<(u64, Arc<str>)>> =
                (0..5).map(|it| (it * 7..it * 7 + 7).map(&mut change).collect()).collect();
            let mut offset = json!({"file": "b", "pos": 4, "gtids": "0-1-0"});
            let mut emitted = Vec::new();
            'task: loop {
                let (mut tracker, width) =
                    (Tracker::new(read(&offset).unwrap()), rng.random_range(1..5));
                let first = rng.random_range(0..5);
                for (changes, domain) in log.iter().zip(1..).cycle().skip(first).take(5) {
                    let gtid = Gtid::MariaDb { domain, server: 1, sequence: 1 };
                    if tracker.stored.point.gtids.as_ref().unwrap().contains(&gtid) {
                        continue;
                    }
                    tracker.begin(Some(&gtid));
                    for ((number, table), at) in changes.iter().zip(0..) {
                        emitted.extend(
                            tracker.change(table, 2 + at / width, at % width).then_some(*number),
                        );
                        offset = json!(tracker.position().to_offset());
                        if rng.random_range(0..5) == 0 {
                            continue 'task;
                        }
                    }
                    assert!(tracker.commit(10));
                    offset = json!(tracker.position().to_offset());
                }
                break;
            }
            emitted.sort_by_key(|number| number / 7);
            assert_eq!(emitted, (0..35).collect::<Vec<_>>(), "seed {seed}");
            assert_eq!(offset.as_object().unwrap().len(), 3, "seed {seed}: {offset}");
        }
    }
}
