//! Streams changes from the replication slot, and reports the committed position to it.

mod completion;
mod pins;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use futures::FutureExt;
use ottla_connect_api::{Environment, Error, Result};
use ottla_connect_database::postgres::quote_identifier;
use tokio::time::{Instant, sleep};

use super::{
    MAX_BATCH_BYTES,
    arrivals::Seen,
    catalog,
    connection::{Connection, Mode, PIN_SEARCH_PATH},
    deferred::DeferredKeys,
    envelope::{Emitter, Transaction},
    history, lookup,
    names::digest,
    pgoutput::{self, Message, Relation, RowChange, malformed},
    position::{Commit, Lsn, Position, Tracker},
    settings::Settings,
    setup,
    signal::{Place, Signals, Visibility},
    table::{Mismatch, Table},
    types::ColumnType,
};

/// Well within the `wal_sender_timeout` that the connection sets.
const MAX_STATUS_INTERVAL: Duration = Duration::from_secs(10);
/// A server that shuts down requests replies without a pause until its WAL is confirmed.
const MIN_REPLY_INTERVAL: Duration = Duration::from_millis(100);
/// A busy server may respond only after half of `wal_sender_timeout`.
pub(super) const SILENCE_TIMEOUT: Duration = Duration::from_secs(90);
/// The server process of a previous task may still hold the slot.
const START_ATTEMPTS: u32 = 4;
const START_BACKOFF: Duration = Duration::from_millis(250);

pub(super) struct Stream {
    pub tracker: Tracker,
    /// Whether the position should be stored even without records. Set with each periodic status.
    pub is_offset_due: bool,
    connection: Connection,
    /// For catalog queries. It is open only while it is in use.
    side: Option<Connection>,
    settings: Arc<Settings>,
    environment: Environment,
    /// `None` for a table that is not captured.
    tables: BTreeMap<u32, Option<(Relation, Table)>>,
    /// The tables that have had no row since their description. The server also describes a
    /// partition whose rows it sends under the root's name.
    unchecked: BTreeSet<u32>,
    /// The table of the last description, until the next change.
    described: Option<(u32, String)>,
    /// For each table, what the last query of its parents saw, and the transaction that it was for.
    confirmed_parents: BTreeMap<u32, (Visibility, u32)>,
    deferred: DeferredKeys,
    /// The open transaction, until a query has waited for it to be visible.
    unawaited: Option<u32>,
    /// The LSN of the open transaction's Begin message, until its first change.
    unannounced: Option<Lsn>,
    confirmed: Lsn,
    last_status: Instant,
    next_status: Instant,
    /// How long reads have waited since the last input.
    silence: Duration,
}

impl Stream {
    /// Starts after `position`. `confirmed` is the last committed LSN, or zero. `verified` is the
    /// [history](history::identify) that the position belongs to.
    pub(super) async fn open(
        settings: Arc<Settings>,
        environment: Environment,
        position: Position,
        confirmed: Lsn,
        verified: &str,
    ) -> Result<Self> {
        let mut attempts = 1;
        let (connection, publications) = loop {
            let mut connection =
                Connection::open(&settings, &environment.sandbox, Mode::Replication).await?;
            let version = setup::check_server(&mut connection, &settings).await?;
            if history::identify(&mut connection).await? != verified {
                return Err(Error::retriable(format!(
                    "{} has restarted or failed over, so the task starts again to verify its offset",
                    settings.server
                )));
            }
            let publications = catalog::publications(&mut connection, &settings).await?;
            check_slot(&mut connection, &settings, position).await?;
            let command = start_command(&settings, &publications, position.resume, version)?;
            match connection.execute(&command).await {
                Ok(()) => break (connection, publications),
                Err(Error::Retriable(_)) if attempts < START_ATTEMPTS => attempts += 1,
                Err(error) => return Err(in_slot(error, &connection, &settings)),
            }
            sleep(START_BACKOFF).await;
        };
        // The server silently starts at the slot's position if that is later. Now that this
        // connection holds the slot, no other client can advance it after the check.
        let mut side = open_side(&settings, &environment).await?;
        check_slot(&mut side, &settings, position).await?;
        tracing::info!(slot = settings.slot, lsn = %position.resume, "streaming changes");
        Ok(Self {
            tracker: Tracker::new(position.for_publications(digest(&publications))),
            is_offset_due: false,
            connection,
            side: Some(side),
            settings,
            environment,
            tables: BTreeMap::new(),
            unchecked: BTreeSet::new(),
            described: None,
            confirmed_parents: BTreeMap::new(),
            deferred: DeferredKeys::default(),
            unawaited: None,
            unannounced: None,
            confirmed,
            last_status: Instant::now(),
            next_status: Instant::now(),
            silence: Duration::ZERO,
        })
    }

    /// Whether every transaction that commits before `lsn` is processed, and no other.
    pub(super) fn has_reached(&self, lsn: Lsn) -> bool {
        !self.tracker.is_inside_transaction() && self.tracker.position().resume >= lsn
    }

    /// Adds a batch to the emitter. Stops before a transaction that commits at or after `until`.
    pub(super) async fn read(
        &mut self,
        emitter: &mut Emitter,
        deadline: Instant,
        until: Lsn,
        signals: &mut Signals,
    ) -> Result<()> {
        let result = self.read_messages(emitter, deadline, until, signals).await;
        result.map_err(|error| in_slot(error, &self.connection, &self.settings))
    }

    /// Whether the last read has failed at a change that the slot can never pass.
    pub(super) fn is_undecodable(&self) -> bool {
        lacks_publication(&self.connection, &self.settings)
    }

    async fn read_messages(
        &mut self,
        emitter: &mut Emitter,
        deadline: Instant,
        until: Lsn,
        signals: &mut Signals,
    ) -> Result<()> {
        let was_inside_transaction = self.tracker.is_inside_transaction();
        let mut bytes = 0;
        while emitter.batch_size() < self.settings.max_batch_records
            && bytes < MAX_BATCH_BYTES
            && !self.has_reached(until)
            && !signals.is_due(&self.tracker)
            // A check must decide whether a described table is held before its first row.
            && !(emitter.repairs.is_enabled() && emitter.arrivals.has_seen())
        {
            if let Some(frame) = self.connection.buffered()? {
                if frame.tag != b'd' {
                    return Err(Error::retriable("the server ended the stream"));
                }
                self.handle(pgoutput::decode(&frame.body)?, emitter, until, signals).await?;
                bytes += if emitter.batch_size() == 0 { 0 } else { frame.body.len() };
                // A full batch always ends inside a transaction. Without this, a backlog would
                // never reach a point at which transaction.boundary=connector can commit.
                if was_inside_transaction && !self.tracker.is_inside_transaction() {
                    break;
                }
                continue;
            }
            if !self.fill(deadline, emitter.batch_size() == 0).await? {
                break;
            }
            emitter.now_ms = self.environment.clock.wall_ms();
        }
        Ok(())
    }

    /// Sends a status if one is due, and reads. Returns whether the batch continues.
    async fn fill(&mut self, deadline: Instant, may_wait: bool) -> Result<bool> {
        let now = Instant::now();
        if now >= self.next_status {
            self.send_status().await?;
            self.last_status = now;
            self.next_status = now + self.settings.status_interval.min(MAX_STATUS_INTERVAL);
            self.is_offset_due = true;
            // Transaction IDs wrap around, so the result of a query must not get old.
            self.confirmed_parents.clear();
            if let Some(side) = self.side.take() {
                side.close().await;
            }
            return Ok(false);
        }
        let has_input = if now >= deadline {
            return Ok(false);
        } else if may_wait {
            self.connection.fill(deadline.min(self.next_status)).await?
        } else {
            self.connection.read().now_or_never().transpose()?.is_some()
        };
        self.silence = if has_input { Duration::ZERO } else { self.silence + now.elapsed() };
        if self.silence > SILENCE_TIMEOUT {
            return Err(silence_error());
        }
        Ok(has_input || may_wait)
    }

    async fn handle(
        &mut self,
        message: Message<'_>,
        emitter: &mut Emitter,
        until: Lsn,
        signals: &mut Signals,
    ) -> Result<()> {
        match message {
            Message::Keepalive { wal_end, wants_reply } => {
                self.tracker.advance(wal_end);
                if wants_reply {
                    self.next_status = self.next_status.min(self.last_status + MIN_REPLY_INTERVAL);
                }
            }
            Message::Begin { commit_lsn, .. } if commit_lsn >= until => self.tracker.advance(until),
            Message::Begin { lsn, commit_lsn, time_us, xid } => {
                self.tracker.begin(Commit { lsn: commit_lsn, xid, time_us });
                emitter.transaction = Transaction::streamed(xid, time_us);
                self.unannounced = Some(lsn);
                self.unawaited = Some(xid);
                self.deferred.begin();
            }
            Message::Origin { name, lsn } => emitter.transaction.origin = Some((name.into(), lsn)),
            Message::Commit { end_lsn } => {
                // Before version 15, PostgreSQL also sends transactions without changes.
                if self.tracker.commit(end_lsn) && self.unannounced.is_none() {
                    emitter.end(end_lsn);
                }
                emitter.last_commit = Some(end_lsn);
            }
            Message::Relation(relation) => self.load(relation, emitter).await?,
            Message::Type => {}
            // The LSN is the end of the message's WAL record.
            Message::Logical { lsn, is_transactional: false, prefix, content } => {
                if !self.tracker.is_inside_transaction() && !self.has_reached(lsn) {
                    self.tracker.advance(lsn);
                    emitter.transaction = Transaction::none(emitter.now_ms);
                    emitter.message(lsn, prefix, content);
                    emitter.last_commit = Some(lsn);
                }
            }
            Message::Logical { lsn, prefix, content, .. } => {
                let (start, is_new) = self.start_change(lsn, emitter)?;
                emitter.message(lsn, prefix, content);
                if !is_new {
                    emitter.records.truncate(start);
                }
            }
            Message::Row { lsn, table, change } => {
                emitter.table_oid = Some(table);
                self.note_partition(table, emitter).await?;
                self.check_columns(table, emitter).await?;
                let (start, is_new) = self.start_change(lsn, emitter)?;
                if is_new {
                    self.announce(table, lsn, Some(&change), emitter, signals);
                }
                let remains = self.follow_key(table, &change);
                if is_new {
                    self.note_lost_key(table, &change, emitter);
                }
                if self.is_withheld(table, emitter) {
                    // A repair covers the change.
                } else if is_new && !emitter.arrivals.admit(table, &change) {
                    emitter.count_skipped("left_to_snapshot");
                // A replayed change still counts in the transaction's metadata.
                } else if is_new || self.settings.transaction_topic.is_some() {
                    if self.needs_completion(table, &change, remains) {
                        Box::pin(self.emit_corrected(table, lsn, &change, remains, emitter))
                            .await?;
                    } else {
                        self.emit_row(table, lsn, &change, emitter).await?;
                    }
                }
                if !is_new {
                    emitter.records.truncate(start);
                }
            }
            Message::Truncate { lsn, tables } => {
                self.described = None;
                let (start, is_new) = self.start_change(lsn, emitter)?;
                for oid in tables {
                    emitter.table_oid = Some(oid);
                    if is_new {
                        self.announce(oid, lsn, None, emitter, signals);
                    }
                    if let Some((_, table)) = self.tables.get(&oid).ok_or_else(malformed)? {
                        emitter.truncate(table, lsn);
                        if is_new && !self.settings.skips("t") {
                            emitter.arrivals.truncate(oid);
                        }
                    }
                }
                if !is_new {
                    emitter.records.truncate(start);
                }
            }
        }
        Ok(())
    }

    /// Precedes a change of `root`. The server describes a partition between its root and its first
    /// change, which is the only trace of one that is gone before any check.
    async fn note_partition(&mut self, root: u32, emitter: &mut Emitter) -> Result<()> {
        let described = self.described.as_ref().map(|(oid, _)| *oid);
        if let Some(partition) = described.filter(|oid| *oid != root)
            && self.table(root).is_some_and(|table| table.is_emitted)
            && !self.is_withheld(root, emitter)
        {
            if !emitter.arrivals.is_settled(partition) {
                // The row's own transaction may have created it.
                Box::pin(self.await_visible()).await?;
            }
            emitter.arrivals.partitions.insert((root, partition));
        }
        Ok(())
    }

    fn is_withheld(&self, oid: u32, emitter: &Emitter) -> bool {
        emitter.repairs.is_enabled()
            && self.table(oid).is_some_and(|table| emitter.repairs.drops(&table.id, Some(oid)))
    }

    /// Shows a new change to `signals` before it is emitted. `change` is `None` for a `TRUNCATE`.
    fn announce(
        &self,
        oid: u32,
        lsn: Lsn,
        change: Option<&RowChange<'_>>,
        emitter: &mut Emitter,
        signals: &mut Signals,
    ) {
        if let (Some(Some((_, table))), Some(xid)) = (self.tables.get(&oid), self.tracker.xid()) {
            signals.handle_change(Place { oid, xid, lsn }, table, change, emitter);
        }
    }

    /// Returns the index of the change's first record, and whether the change is new.
    ///
    /// The BEGIN record belongs to the first change, so that no offset lies between them.
    fn start_change(&mut self, lsn: Lsn, emitter: &mut Emitter) -> Result<(usize, bool)> {
        if !self.tracker.is_inside_transaction() {
            return Err(malformed());
        }
        let start = emitter.records.len();
        if let Some(begin) = self.unannounced.take() {
            // A Begin message that an Origin message follows has no LSN.
            emitter.begin(if begin == Lsn(0) { lsn } else { begin });
        }
        emitter.is_replay = !self.tracker.change(lsn);
        Ok((start, !emitter.is_replay))
    }

    async fn emit_row(
        &mut self,
        oid: u32,
        lsn: Lsn,
        change: &RowChange<'_>,
        emitter: &mut Emitter,
    ) -> Result<()> {
        let mut has_reloaded = false;
        // Each round reloads once, or makes the schema accept one more label or kind of value.
        while let Some((relation, table)) = self.tables.get_mut(&oid).ok_or_else(malformed)? {
            match emitter.change(table, lsn, change) {
                Ok(()) => break,
                Err(Mismatch::Label(..)) if !has_reloaded => {
                    has_reloaded = true;
                    let relation = relation.clone();
                    self.load(relation, emitter).await?;
                    self.check_columns(oid, emitter).await?;
                }
                Err(mismatch) => {
                    if matches!(mismatch, Mismatch::Label(..)) && table.is_emitted {
                        // A check misses a label that was added and renamed since the last one.
                        emitter.arrivals.add_gap(table, "an enum has renamed a label");
                    }
                    if let Err(error) = table.relax(mismatch, &self.settings) {
                        return emitter.repairs.handle_failure(&table.id, error);
                    }
                }
            }
        }
        Ok(())
    }

    async fn load(&mut self, relation: Relation, emitter: &mut Emitter) -> Result<()> {
        let is_captured = self.settings.captures(&relation.schema, &relation.name);
        let (oid, name) = (relation.oid, format!("{}.{}", relation.schema, relation.name));
        self.described = Some((oid, name.clone()));
        let former = self.tables.get(&oid).and_then(Option::as_ref);
        emitter.arrivals.see(Seen {
            oid,
            name: name.clone(),
            is_captured,
            columns: (relation.attributes.iter())
                .map(|it| (it.name.clone(), ColumnType::new(it.type_oid, it.modifier)))
                .collect(),
            is_altered: former.is_some_and(|(it, _)| it.attributes != relation.attributes),
            commit: self.tracker.position().resume,
        });
        if !is_captured {
            self.tables.insert(relation.oid, None);
            return Ok(());
        }
        if self.settings.hides_columns {
            // The row's own transaction may have attached its partition.
            Box::pin(self.await_visible()).await?;
        }
        let (settings, side) = (self.settings.clone(), self.side().await?);
        let described = catalog::describe_relation(side, &settings, &relation).await;
        let description = described.map_err(|error| {
            error.context(format_args!("cannot describe {}.{}", relation.schema, relation.name))
        })?;
        // VACUUM and ANALYZE also cause the message. Keeping the schemas keeps converters' caches.
        let mut table = match self.tables.remove(&oid).flatten() {
            Some((_, table)) if table.description == description => table,
            _ => match Table::new(description, &self.settings) {
                Ok(table) => table,
                Err(error) => {
                    // A repair opens a new stream, which describes the table again.
                    self.tables.insert(oid, None);
                    return emitter.repairs.handle_failure(&name, error);
                }
            },
        };
        if let Some(xid) = self.tracker.xid() {
            table.forget_labels_after(xid);
        }
        if table.is_emitted && settings.hides_columns {
            self.unchecked.insert(oid);
        }
        // Under a deferrable key, only a full identity has the old rows that tell two rows apart.
        let is_deferrable = !relation.has_default_identity
            && catalog::is_deferrable(self.side().await?, oid, &table.key_names().collect())
                .await?;
        self.deferred.describe(oid, is_deferrable);
        table.report_problems(&emitter.report);
        emitter.arrivals.describe(oid, &table);
        self.tables.insert(oid, Some((relation, table)));
        Ok(())
    }

    /// Waits until queries see the open transaction.
    async fn await_visible(&mut self) -> Result<()> {
        match self.unawaited.take() {
            Some(xid) => lookup::await_visible(self.side().await?, xid).await,
            None => Ok(()),
        }
    }

    async fn side(&mut self) -> Result<&mut Connection> {
        let connection = match self.side.take() {
            Some(connection) => connection,
            None => open_side(&self.settings, &self.environment).await?,
        };
        Ok(self.side.insert(connection))
    }

    /// Runs the user's statement with the user's settings for names and row security.
    pub(super) async fn run_heartbeat_query(&mut self, sql: &str) -> Result<()> {
        let sql =
            format!("RESET search_path; SET LOCAL row_security = on; {sql}\n; {PIN_SEARCH_PATH}");
        let result = self.side().await?.execute(&sql).await;
        result.map_err(|error| error.context("heartbeat.action.query failed"))
    }

    /// Lets the server remove the WAL before a committed LSN.
    pub(super) async fn confirm(&mut self, lsn: Lsn) -> Result<()> {
        self.confirmed = self.confirmed.max(lsn);
        self.send_status().await.map_err(|error| in_slot(error, &self.connection, &self.settings))
    }

    async fn send_status(&mut self) -> Result<()> {
        let (received, now_ms) = (self.tracker.position().resume, self.environment.clock.wall_ms());
        let wants_reply = !self.silence.is_zero();
        self.connection.send_status(received, self.confirmed, now_ms, wants_reply).await
    }

    pub(super) async fn close(self) {
        if let Some(side) = self.side {
            side.close().await;
        }
        self.connection.close().await;
    }
}

/// Opens the connection for the stream's own queries.
///
/// Such a query can queue behind DDL that waits for the task's open snapshot, which is not read
/// meanwhile. The server cannot see that cycle, and it blocks every user of the table. The timeout
/// restarts the task, which ends the snapshot.
async fn open_side(settings: &Settings, environment: &Environment) -> Result<Connection> {
    let mut side = Connection::open(settings, &environment.sandbox, Mode::Sql).await?;
    side.execute("SET lock_timeout = '2s'").await?;
    Ok(side)
}

/// Fails unless the slot delivers every change after `position`.
async fn check_slot(
    connection: &mut Connection,
    settings: &Settings,
    position: Position,
) -> Result<()> {
    let slot = setup::slot_state(connection, settings).await?.position(settings);
    let wal_end = setup::current_lsn(connection).await?;
    match slot.and_then(|slot| setup::check_continuity(settings, position.resume, slot, wal_end)) {
        // The next start takes the snapshot.
        Err(Error::Fatal(message)) if settings.replaces_slot() => Err(Error::Retriable(message)),
        result => result,
    }
}

pub(super) fn silence_error() -> Error {
    Error::retriable(format!(
        "the server has not responded for {} s; check the network and the server",
        SILENCE_TIMEOUT.as_secs()
    ))
}

pub(super) fn start_command(
    settings: &Settings,
    publications: &[String],
    lsn: Lsn,
    server_version: u32,
) -> Result<String> {
    let messages = if server_version >= 140_000 { ", messages 'true'" } else { "" };
    // In the grammar of replication commands, a backslash in a string is an ordinary character.
    let quoted = publications.iter().map(|name| quote_identifier(name));
    let publication = quoted.collect::<Result<Vec<_>>>()?.join(",").replace('\'', "''");
    Ok(format!(
        "START_REPLICATION SLOT {} LOGICAL {lsn} (proto_version '1', publication_names \
         '{publication}'{messages})",
        quote_identifier(&settings.slot)?
    ))
}

/// Before version 18, decoding fails at a change that is older than the publication.
pub(super) fn lacks_publication(connection: &Connection, settings: &Settings) -> bool {
    (connection.last_error.as_ref())
        .is_some_and(|(code, message)| code == "42704" && message.contains(&settings.publication))
}

pub(super) fn in_slot(error: Error, connection: &Connection, settings: &Settings) -> Error {
    let slot = &settings.slot;
    let error = match error {
        Error::Fatal(text) if lacks_publication(connection, settings) => Error::fatal(format!(
            "{text}; the slot has changes from a time without this publication, and creating \
             it now does not help; if publication.name was changed, restore it; otherwise stop \
             the connector, reset its offsets for a new snapshot, and run: SELECT \
             pg_drop_replication_slot('{slot}');"
        )),
        error => error,
    };
    error.context(format_args!("cannot stream from the replication slot '{slot}'"))
}
