//! Groups the events of a dump into transactions. No I/O.
//!
//! The binlog can contain rows that were rolled back, and an XA transaction's rows precede its
//! outcome. Nothing is therefore emitted before its transaction has ended. A transaction that
//! exceeds the budget keeps only its outcome, and the stream reads it a second time.

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    ops::Range,
    sync::Arc,
};

use ottla_connect_api::{Error, Result, Value};

use super::{
    cascades::Parents,
    statement::{self, Ddl, Name, Statement},
};
use crate::mysql::{
    binlog::{Body, Event, Gtid, Header, Query, Rows, TableMap},
    position::Coordinates,
    settings::Settings,
};

const MAX_CACHED_MAPS: usize = 10_000;

pub(super) enum Change {
    /// `query` is the statement, if the config requests it.
    Rows {
        id: Arc<str>,
        map: Arc<TableMap>,
        rows: Rows,
        query: Value,
    },
    Ddl(Box<Ddl>, String),
}

pub(super) struct Item {
    /// Debezium's `event`, which counts from `BEGIN`.
    pub index: u64,
    pub header: Header,
    pub position: u64,
    pub change: Change,
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) enum Ending {
    #[default]
    Commit,
    /// Each with the XID in lower case.
    Prepare(String),
    XaCommit(String),
    XaRollback(String),
}

#[derive(Default)]
pub(super) struct Transaction {
    pub start: Coordinates,
    /// The position of `BEGIN`. A statement that commits on its own has none.
    pub begin: Option<u64>,
    pub end: u64,
    pub gtid: Option<Gtid>,
    pub commit_us: Option<i64>,
    /// Of the last event.
    pub header: Header,
    pub thread: Option<u32>,
    pub ending: Ending,
    /// The changes of captured tables, unless they exceeded the budget.
    pub items: Option<VecDeque<Item>>,
    pub bytes: usize,
    /// The index of the last event.
    pub events: u64,
    /// Sorted ranges of indexes.
    pub rolled_back: Vec<Range<u64>>,
    /// Describes the first change in statement format whose target is captured or unclear.
    pub statement: Option<String>,
    /// Whether such a change creates a table or sends a signal, which no repair makes up for.
    pub is_irreparable: bool,
    /// The targets of the other changes in statement format.
    pub uncaptured: BTreeSet<Name>,
    /// The tables of an exact copy that a foreign key's action may have changed.
    pub cascaded: BTreeSet<Arc<str>>,
}

impl Transaction {
    pub(super) fn is_rolled_back(&self, index: u64) -> bool {
        let at = self.rolled_back.partition_point(|range| range.end <= index);
        self.rolled_back.get(at).is_some_and(|range| range.contains(&index))
    }

    fn roll_back(&mut self, since: u64) {
        while self.rolled_back.pop_if(|range| range.start >= since).is_some() {}
        self.rolled_back.push(since..self.events);
    }
}

pub(super) struct Assembler {
    /// The end of the last event, on the connected server.
    pub cursor: Coordinates,
    pub open: Option<Transaction>,
    pub parents: Arc<Parents>,
    settings: Arc<Settings>,
    folds_case: bool,
    budget: usize,
    /// By table number, with the ID of a captured table.
    maps: BTreeMap<u64, (Arc<TableMap>, Option<Arc<str>>)>,
    savepoints: BTreeMap<String, u64>,
    query: Value,
}

impl Assembler {
    /// `budget` is the most bytes of a transaction whose items are kept.
    pub(super) fn new(settings: Arc<Settings>, folds_case: bool, budget: usize) -> Self {
        let (cursor, parents, maps, savepoints, query) = Default::default();
        Self { cursor, open: None, parents, settings, folds_case, budget, maps, savepoints, query }
    }

    /// The collation from which the next event's SQL must be decoded, if any.
    ///
    /// The server itself writes the statements in a row-format transaction, in UTF-8.
    pub(super) fn client_collation(&self, query: &Query) -> Option<u64> {
        let is_generated = self.open.as_ref().is_some_and(|it| it.begin.is_some());
        query.collation.filter(|_| !is_generated && !query.sql.is_ascii()).map(u64::from)
    }

    /// Returns the transaction that the event ends.
    pub(super) fn push(&mut self, Event { header, body }: Event) -> Result<Option<Transaction>> {
        match body {
            Body::Rotate { file, position } => self.cursor = Coordinates::new(&file, position),
            Body::Heartbeat { file, position } => {
                self.cursor = self.cursor.clone().max(Coordinates::new(&file, position));
            }
            Body::Housekeeping | Body::PreviousGtids(_) => self.cursor.advance(header.end),
            body => {
                self.cursor.advance(header.end);
                let ending = self.add(header, body)?;
                let end = self.cursor.position;
                return Ok(ending
                    .and_then(|it| Some(Transaction { ending: it, end, ..self.open.take()? })));
            }
        }
        Ok(None)
    }

    fn add(&mut self, header: Header, body: Body) -> Result<Option<Ending>> {
        let position = self.cursor.position.saturating_sub(header.size.into());
        // A transaction that a crash has left without its end was rolled back.
        if self.open.is_none() || matches!(body, Body::Gtid(_)) {
            let start = Coordinates { position, ..self.cursor.clone() };
            self.open =
                Some(Transaction { start, items: Some(VecDeque::new()), ..Transaction::default() });
            self.savepoints.clear();
            self.query = Value::Null;
            if self.maps.len() > MAX_CACHED_MAPS {
                self.maps.clear();
            }
        }
        let open = self.open.get_or_insert_default();
        open.header = header;
        open.events += u64::from(open.begin.is_some());
        open.bytes = open.bytes.saturating_add(header.size as usize + size_of::<Item>());
        if open.bytes > self.budget && open.items.as_ref().is_some_and(|it| !it.is_empty()) {
            open.items = None;
        }
        let change = match body {
            Body::Gtid(event) => {
                open.commit_us = event.commit_us.filter(|_| event.gtid.is_some());
                (open.gtid, open.begin) = (event.gtid, event.begins.then_some(position));
                None
            }
            Body::Query(query) => return Ok(self.query(header, position, &query)),
            Body::Xid(_) | Body::XaPrepare { is_one_phase: true, .. } => {
                return Ok(Some(Ending::Commit));
            }
            Body::XaPrepare { xid, .. } => {
                return Ok(Some(Ending::Prepare(xid.to_string().to_ascii_lowercase())));
            }
            Body::RowsQuery(sql) if self.settings.includes_query => {
                self.query = Value::from(&*statement::text(&sql));
                None
            }
            Body::TableMap(map) => {
                if !self.maps.get(&map.id).is_some_and(|(known, _)| Arc::ptr_eq(known, &map)) {
                    let id = (self.settings.captures(&map.database, &map.table))
                        .then(|| format!("{}.{}", map.database, map.table).into());
                    self.maps.insert(map.id, (map, id));
                }
                None
            }
            Body::Rows(rows) if !rows.is_empty() => {
                let known = self.maps.get(&rows.table_id).filter(|_| open.begin.is_some());
                let (map, id) = known.ok_or_else(|| inside_transaction(&open.start))?;
                self.parents.follow(map, &rows, &mut open.cascaded);
                let query = self.query.clone();
                id.clone().map(|id| Change::Rows { id, map: map.clone(), rows, query })
            }
            Body::LoadData => {
                open.statement.get_or_insert_with(|| "LOAD DATA".to_owned());
                None
            }
            _ => None,
        };
        if let (Some(items), Some(change)) = (&mut open.items, change) {
            items.push_back(Item { index: open.events, header, position, change });
        }
        Ok(None)
    }

    fn query(&mut self, header: Header, position: u64, query: &Query) -> Option<Ending> {
        let open = self.open.as_mut()?;
        match statement::classify(query, self.folds_case) {
            Statement::Begin => {
                open.begin.get_or_insert(position);
                open.thread = Some(query.thread);
            }
            Statement::Commit => return Some(Ending::Commit),
            Statement::Rollback => {
                open.roll_back(0);
                return Some(Ending::Commit);
            }
            Statement::XaCommit(xid) => return Some(Ending::XaCommit(xid)),
            Statement::XaRollback(xid) => return Some(Ending::XaRollback(xid)),
            Statement::Savepoint(name) => drop(self.savepoints.insert(name, open.events)),
            // The server omits a savepoint that precedes the transaction's first change.
            Statement::RollbackTo(name) => {
                open.roll_back(self.savepoints.get(&name).copied().unwrap_or_default());
            }
            Statement::Data(_, Some(name)) | Statement::CreateFilled(name)
                if !self.settings.captures(&name.database, &name.table) =>
            {
                open.cascaded.extend(self.parents.children(&name).cloned());
                open.uncaptured.insert(name);
            }
            Statement::Data(verb, name) => {
                let is_signal = |it: &Name| self.settings.is_signal_table(&it.database, &it.table);
                open.is_irreparable |= name.as_ref().is_some_and(is_signal);
                let target = name.map(|name| format!(" on {}", name.id())).unwrap_or_default();
                open.statement.get_or_insert_with(|| format!("the statement {verb}{target}"));
            }
            Statement::CreateFilled(name) => {
                open.is_irreparable = true;
                open.statement
                    .get_or_insert_with(|| format!("CREATE TABLE {} … SELECT", name.id()));
            }
            Statement::Ddl(ddl) => {
                let change = Change::Ddl(ddl.into(), statement::text(&query.sql).trim().to_owned());
                let item = Item { index: open.events, header, position, change };
                if let Some(items) = &mut open.items {
                    items.push_back(item);
                }
            }
            Statement::Other => {}
        }
        open.begin.is_none().then_some(Ending::Commit)
    }
}

fn inside_transaction(start: &Coordinates) -> Error {
    Error::fatal(format!(
        "the rows at {start} lack the start of their transaction; set the offset's 'pos' to the \
         position of a transaction's first event, as SHOW BINLOG EVENTS lists it"
    ))
}
