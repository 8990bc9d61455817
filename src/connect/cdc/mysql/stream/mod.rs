//! Streams the binlog: `dump` reads events, `assembler` groups them, and `playback` emits each
//! transaction once its outcome is known.

mod assembler;
mod cascades;
mod dump;
mod playback;
mod statement;
mod tokens;

use std::collections::BTreeMap;

use futures::FutureExt;
use ottla_connect_api::{Error, Result};
use tokio::time::{Instant, timeout_at};

use self::{
    assembler::{Assembler, Ending, Transaction},
    playback::{Playback, Tables},
};
pub(super) use self::{
    cascades::Cascades,
    dump::{Dump, Start},
    statement::{Action, Ddl, Effect, Name},
};
use super::{
    binlog::{Body, Event, GtidSet},
    position::{Coordinates, Point},
    server::{self, Facts},
    task::State,
};
use crate::MAX_BATCH_BYTES;

/// The most bytes of one transaction in memory, and of all prepared XA transactions.
const BUFFER_BYTES: usize = 16 << 20;
/// Even a small event keeps a whole receive buffer alive.
const MIN_PREPARED_BYTES: usize = 256 << 10;
const MAX_PREPARED: usize = 10_000;

pub(super) struct Stream {
    facts: Facts,
    dump: Dump,
    assembler: Assembler,
    playback: Option<Playback>,
    tables: Tables,
    /// The XA transactions that await their outcome, by XID.
    prepared: BTreeMap<String, Transaction>,
    is_by_gtid: bool,
    /// If the position has no GTIDs: a later point with them, to which it adds those that it
    /// passes.
    known: Option<Point>,
    /// The stream has processed everything before this place.
    reached: Coordinates,
}

impl Stream {
    /// Starts after the tracker's position.
    pub(super) async fn open(state: &mut State) -> Result<Self> {
        let (settings, point) = (state.settings.clone(), state.tracker.stored.point.clone());
        let client = state.lookup.client().await?;
        let facts = Facts::read(client).await?;
        let gtids = match facts.usable_gtids(&settings, &point) {
            Some(gtids) => {
                // The server rejects a set without its purged transactions, even of other sources.
                let files = server::files(client).await?;
                let mut all: GtidSet = facts.purged(client, &files).await?;
                all.retain_sources(|source| !settings.gtid_sources.accepts(source));
                all.union(gtids);
                Some(all)
            }
            None => facts.check_identity(point.server.as_ref()).map(|()| None)?,
        };
        let mut known = None;
        if gtids.is_none() && point.gtids.is_none() && facts.has_gtids() {
            let end = facts.end(client).await?;
            known = Some(facts.complete(client, end).await?);
        }
        let start = gtids.as_ref().map_or(Start::At(&point.at), Start::After);
        let dump = Dump::open(&settings, &state.environment.sandbox, &facts, start).await?;
        let (prefix, is_by_gtid) = (&settings.prefix, gtids.is_some());
        tracing::info!(%prefix, at = %point.at, is_by_gtid, "streaming changes");
        Ok(Self {
            assembler: Assembler::new(settings, facts.folds_case(), BUFFER_BYTES),
            facts,
            dump,
            playback: None,
            tables: Tables::default(),
            prepared: BTreeMap::new(),
            is_by_gtid,
            known,
            reached: if gtids.is_some() { Coordinates::default() } else { point.at },
        })
    }

    /// Whether every transaction before `at` is processed, and none is in progress.
    pub(super) fn has_reached(&self, at: &Coordinates) -> bool {
        self.playback.is_none() && self.reached >= *at
    }

    /// Fails if a connection has gone to another server than the stream's.
    pub(super) fn check_server(&self, point: &Point) -> Result<()> {
        self.facts.check_identity(point.server.as_ref())
    }

    /// Adds a batch to the emitter. It processes no transaction after `until`, and is unusable once
    /// it has reached that.
    pub(super) async fn read(
        &mut self,
        state: &mut State,
        deadline: Instant,
        until: Option<&Coordinates>,
    ) -> Result<()> {
        let (mut bytes, was_inside_transaction) = (0, self.playback.is_some());
        self.adopt_gtids(state);
        self.assembler.parents.clone_from(&state.cascades.parents);
        while !state.is_batch_full() && bytes < MAX_BATCH_BYTES {
            if let Some(playback) = &mut self.playback {
                if let Some(size) = playback.step(state, &mut self.tables).await? {
                    bytes += size;
                    continue;
                }
                self.finish(state);
                // Otherwise transaction.boundary=connector might never get to commit a backlog.
                if was_inside_transaction {
                    break;
                }
            }
            if until.into_iter().chain(state.signals.watermark()).any(|at| self.has_reached(at)) {
                break;
            }
            let Some(mut event) = self.next_event(state, deadline).await? else { break };
            if let Body::Query(query) = &mut event.body
                && let Some(collation) = self.assembler.client_collation(query)
            {
                let (client, catalog) = Box::pin(state.lookup.open()).await?;
                query.sql = Box::pin(catalog.decode(client, collation, &query.sql)).await?.into();
            }
            let is_heartbeat = matches!(event.body, Body::Heartbeat { .. });
            if let Some(transaction) = self.assembler.push(event)? {
                if until.is_some_and(|until| self.assembler.cursor > *until) {
                    self.reached = self.assembler.cursor.clone();
                } else {
                    self.begin(transaction, state).await?;
                }
            } else if self.assembler.open.is_none() {
                self.reached.clone_from(&self.assembler.cursor);
                // A dump by GTIDs starts at the beginning of a file, and skips what was processed.
                if is_heartbeat || !self.is_by_gtid {
                    state.tracker.pass(&self.reached, &self.facts.identity);
                    self.adopt_gtids(state);
                }
            }
        }
        Ok(())
    }

    /// It waits only while the batch is empty.
    async fn next_event(&mut self, state: &mut State, deadline: Instant) -> Result<Option<Event>> {
        if let Some(event) = self.dump.buffered()? {
            return Ok(Some(event));
        }
        let event = if Instant::now() >= deadline {
            None
        } else if state.emitter.output.batch_size() == 0 {
            timeout_at(deadline, self.dump.next()).await.ok()
        } else {
            self.dump.next().now_or_never()
        };
        state.emitter.output.now_ms = state.environment.clock.wall_ms();
        event.transpose()
    }

    async fn begin(&mut self, mut transaction: Transaction, state: &mut State) -> Result<()> {
        let content = match transaction.ending.clone() {
            Ending::Commit => None,
            Ending::Prepare(xid) => {
                let Transaction { start, end, gtid, header, .. } = &transaction;
                let (start, end, gtid, header) = (start.clone(), *end, gtid.clone(), *header);
                let empty = Transaction {
                    start,
                    end,
                    gtid,
                    header,
                    items: Some([].into()),
                    ..Transaction::default()
                };
                self.hold(xid, std::mem::replace(&mut transaction, empty));
                None
            }
            Ending::XaRollback(xid) => self.prepared.remove(&xid).and(None),
            Ending::XaCommit(xid) => {
                if !self.prepared.contains_key(&xid) {
                    Box::pin(self.search(&xid, &transaction.start, state)).await?;
                }
                self.prepared.remove(&xid)
            }
        };
        self.playback = Some(Playback::begin(transaction, content, &self.facts, state).await?);
        Ok(())
    }

    fn hold(&mut self, xid: String, mut transaction: Transaction) {
        let size = |it: &Transaction| match &it.items {
            Some(items) if !items.is_empty() => it.bytes.max(MIN_PREPARED_BYTES),
            _ => 0,
        };
        if size(&transaction) + self.prepared.values().map(size).sum::<usize>() > BUFFER_BYTES {
            transaction.items = None;
        }
        // A forgotten one is searched for.
        if self.prepared.len() >= MAX_PREPARED {
            self.prepared.pop_first();
        }
        self.prepared.insert(xid, transaction);
    }

    /// Finds an XA transaction that was prepared before the stream's start, from the newest file.
    async fn search(&mut self, xid: &str, commit: &Coordinates, state: &mut State) -> Result<()> {
        let files = server::files(state.lookup.client().await?).await?;
        let ends = files.into_iter().filter(|end| end < commit).chain([commit.clone()]);
        for end in ends.rev() {
            let start = Coordinates { position: 4, ..end.clone() };
            let mut dump = Dump::open(
                &state.settings,
                &state.environment.sandbox,
                &self.facts,
                Start::Once(&start),
            )
            .await?;
            let mut assembler = Assembler::new(state.settings.clone(), self.facts.folds_case(), 0);
            assembler.parents.clone_from(&state.cascades.parents);
            let mut open = BTreeMap::new();
            while assembler.cursor < end {
                let Some(transaction) = assembler.push(dump.next().await?)? else { continue };
                match transaction.ending.clone() {
                    Ending::Prepare(xid) => open.insert(xid, transaction),
                    Ending::XaCommit(xid) | Ending::XaRollback(xid) => open.remove(&xid),
                    Ending::Commit => None,
                };
            }
            let wanted = open.remove_entry(xid);
            open.retain(|xid, _| !self.prepared.contains_key(xid));
            open.into_iter().chain(wanted).for_each(|(xid, it)| self.hold(xid, it));
            if self.prepared.contains_key(xid) {
                return Ok(());
            }
        }
        Err(Error::fatal(format!(
            "the XA transaction {xid} commits at {commit}, but the server has purged the binlog \
             with its rows; reset the connector's offsets for a new snapshot"
        )))
    }

    fn finish(&mut self, state: &mut State) {
        let Some(playback) = self.playback.take() else { return };
        if let (Some(Point { gtids: Some(gtids), .. }), Some(gtid)) =
            (&mut self.known, playback.gtid())
        {
            gtids.add(gtid);
        }
        self.reached = playback.finish(state);
        state.tracker.pass(&self.reached, &self.facts.identity);
        self.adopt_gtids(state);
    }

    /// Gives GTIDs to a position without them, so that it survives a failover.
    fn adopt_gtids(&mut self, state: &mut State) {
        if self.playback.is_none()
            && let Some(known) = self.known.take_if(|known| self.reached >= known.at)
        {
            state.tracker.stored.point.gtids = known.gtids;
        }
    }
}
