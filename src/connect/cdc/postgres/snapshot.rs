//! Reads the captured tables in one transaction whose snapshot corresponds to an LSN.

use std::{
    collections::{BTreeMap, VecDeque},
    fmt::Write,
    sync::Arc,
    time::Duration,
};

use ottla_connect_api::{Error, Result};
use ottla_connect_database::postgres::quote_identifier;
use ottla_core::security::random_bytes;
use tokio::time::Instant;

use super::{
    MAX_BATCH_BYTES,
    arrivals::Delivered,
    catalog::{self, Captured, parse},
    connection::{Connection, PIN_SEARCH_PATH, query_timed_out},
    envelope::{Emitter, Transaction},
    failover, names,
    pgoutput::{self, Cell},
    position::Lsn,
    settings::Settings,
    setup,
    signal::Job,
    table::{Row, Table},
};
use crate::envelope::Marks;

const START_ATTEMPTS: usize = 3;

/// How the snapshot gets its LSN.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Anchor {
    /// Creates the connector's slot.
    NewSlot,
    /// Creates and drops a second slot, because the connector's slot is at an earlier LSN.
    TemporarySlot,
    /// Uses the end of the WAL, which is approximate. No stream follows.
    None,
}

/// Tables by OID, each with the partitions to read, or with none to read all of it.
pub(super) type Selection = BTreeMap<u32, Vec<u32>>;

pub(super) struct Snapshot {
    /// The snapshot contains exactly the transactions that commit before this LSN.
    pub lsn: Lsn,
    /// The tables with their filters, if a signal has requested the snapshot.
    pub jobs: Vec<Job>,
    /// Whether it replaces the copies of its one table.
    pub is_repair: bool,
    pub marks: Marks,
    connection: Connection,
    settings: Arc<Settings>,
    transaction_id: i64,
    time_us: i64,
    remaining: VecDeque<Captured>,
    current: Option<Table>,
    /// Whether its rows end with a cell for [`Captured::late_partition_sql`].
    has_partition_check: bool,
    /// `None` for a snapshot of all captured tables.
    selection: Option<Selection>,
    /// The rows of the current table that the stream has emitted.
    delivered: Option<Delivered>,
    /// How long reads have waited since the last input.
    silence: Duration,
}

impl Snapshot {
    /// `connection` is in replication mode, unless the anchor is [`Anchor::None`].
    pub(super) async fn begin(
        connection: Connection,
        settings: Arc<Settings>,
        anchor: Anchor,
    ) -> Result<Self> {
        Self::open(connection, settings, anchor, None).await
    }

    /// Reads some tables while the connector's slot exists. `connection` is in replication mode.
    pub(super) async fn of_tables(
        connection: Connection,
        settings: Arc<Settings>,
        selection: Selection,
    ) -> Result<Self> {
        Self::open(connection, settings, Anchor::TemporarySlot, Some(selection)).await
    }

    /// Reads all rows of the table `id`. `connection` is in replication mode.
    pub(super) async fn for_repair(
        connection: Connection,
        settings: Arc<Settings>,
        oid: u32,
        id: &str,
    ) -> Result<Self> {
        let snapshot = Self::of_tables(connection, settings, [(oid, Vec::new())].into()).await?;
        // An empty snapshot would delete all rows of the copies.
        if snapshot.remaining.front().is_none_or(|table| table.id() != id) {
            return Err(Error::retriable("the table was dropped or renamed"));
        }
        Ok(Self { is_repair: true, ..snapshot })
    }

    /// Reads some tables for a reader that no stream follows.
    pub(super) async fn without_slot(
        connection: Connection,
        settings: Arc<Settings>,
        selection: Selection,
    ) -> Result<Self> {
        Self::open(connection, settings, Anchor::None, Some(selection)).await
    }

    async fn open(
        mut connection: Connection,
        settings: Arc<Settings>,
        anchor: Anchor,
        selection: Option<Selection>,
    ) -> Result<Self> {
        let mut attempts = 1;
        let lsn = loop {
            match start_transaction(&mut connection, &settings, anchor).await {
                Err(error) if setup::is_transient(&error) && attempts < START_ATTEMPTS => {
                    connection.roll_back().await?;
                    attempts += 1;
                }
                result => break result?,
            }
        };
        connection.is_read_only = true;
        // Assigning a transaction ID would block the creation of other slots until the end.
        let sql = "SELECT txid_snapshot_xmax(txid_current_snapshot()),
                          (extract(epoch FROM clock_timestamp()) * 1000000)::int8";
        let [transaction_id, time_us] = connection.query_one(sql).await?;
        let mut tables = catalog::captured(&mut connection, &settings).await?;
        if let Some(selection) = &selection {
            tables.retain(|table| selection.contains_key(&table.oid));
        } else {
            tables.retain(|table| settings.snapshot_tables.accepts(&table.id()));
            tables = catalog::without_duplicates(tables);
        }
        tables.retain(|table| settings.emits(&table.schema, &table.name));
        names::check_topics(&settings, tables.iter().map(|it| (&*it.schema, &*it.name)))?;
        lock(&mut connection, &tables).await?;
        tracing::info!(%lsn, tables = tables.len(), "starting a snapshot");
        Ok(Self {
            lsn,
            jobs: Vec::new(),
            is_repair: false,
            connection,
            settings,
            transaction_id: parse(&transaction_id)?,
            time_us: parse(&time_us)?,
            remaining: tables.into(),
            current: None,
            has_partition_check: false,
            selection,
            delivered: None,
            marks: Marks::new(),
            silence: Duration::ZERO,
        })
    }

    /// Adds a batch of rows to the emitter. Returns whether the snapshot is complete.
    pub(super) async fn read(&mut self, emitter: &mut Emitter, deadline: Instant) -> Result<bool> {
        emitter.transaction = Transaction::snapshot(self.transaction_id, self.time_us);
        (emitter.is_replay, emitter.table_oid) = (false, None);
        self.marks.begin_batch(&mut emitter.records);
        let is_complete = self.read_rows(emitter, deadline).await.map_err(|error| {
            let table = self.current.as_ref().map_or("a table", |table| &table.id);
            error.context(format_args!("cannot snapshot {table}"))
        })?;
        self.marks.end_batch(&mut emitter.records, is_complete);
        Ok(is_complete)
    }

    async fn read_rows(&mut self, emitter: &mut Emitter, deadline: Instant) -> Result<bool> {
        let mut bytes = 0;
        while emitter.batch_size() <= self.settings.max_batch_records && bytes < MAX_BATCH_BYTES {
            let Some(table) = &mut self.current else {
                let Some(next) = self.remaining.pop_front() else { return Ok(true) };
                self.select(&next, emitter).await?;
                if Instant::now() >= deadline {
                    break;
                }
                continue;
            };
            let Some(frame) = self.connection.buffered()? else {
                let start = Instant::now();
                if start >= deadline {
                    break;
                }
                let has_input = self.connection.fill(deadline).await?;
                self.silence =
                    if has_input { Duration::ZERO } else { self.silence + start.elapsed() };
                if self.silence > self.settings.query_timeout {
                    return Err(query_timed_out());
                }
                continue;
            };
            match frame.tag {
                b'D' => {
                    bytes += frame.body.len();
                    let mut cells = pgoutput::data_row(&frame.body)?;
                    if self.has_partition_check && cells.pop() != Some(Cell::Text("f")) {
                        return Err(catalog::late_partition());
                    }
                    if self.delivered.as_mut().is_some_and(|delivered| delivered.take(&cells)) {
                        continue;
                    }
                    let start = emitter.records.len();
                    while let Err(mismatch) = emitter.read(table, self.lsn, Row::full(&cells)) {
                        table.relax(mismatch, &self.settings)?;
                    }
                    self.marks.row(&mut emitter.records[start..]);
                }
                b'Z' => {
                    if let Some(delivered) = self.delivered.take() {
                        emit_deletes(&delivered, table, self.lsn, &self.settings, emitter)?;
                    }
                    self.current = None;
                    self.marks.end_table(&mut emitter.records);
                }
                _ => {}
            }
        }
        Ok(false)
    }

    async fn select(&mut self, captured: &Captured, emitter: &mut Emitter) -> Result<()> {
        let id = captured.id();
        if emitter.repairs.drops(&id, None) {
            return Ok(());
        }
        let description = catalog::describe(&mut self.connection, &self.settings, captured).await?;
        let accepted = Table::new(description, &self.settings).and_then(|table| {
            emitter.pins.accept(&id, &table.description.family.observed).map(|()| table)
        });
        let table = match accepted {
            Ok(table) => table,
            Err(error) => return emitter.repairs.handle_failure(&id, error),
        };
        // The user needs no privilege on an excluded column.
        let column = |(index, name): (usize, &String)| {
            if table.uses(index) { quote_identifier(name) } else { Ok("NULL".to_owned()) }
        };
        let names = table.description.columns.iter().map(|column| &column.attribute.name);
        let mut columns = names.enumerate().map(column).collect::<Result<Vec<_>>>()?;
        // No lock of a reader blocks ATTACH, so only the query itself can check for it in time.
        let check = captured.late_partition_sql(&self.settings);
        self.has_partition_check = check.is_some();
        columns.extend(check);
        let (job, all) = (
            self.jobs.iter().find(|job| job.is_for(&captured.schema, &captured.name)),
            captured.sql()?,
        );
        let mut sql = format!("SELECT {} FROM {all}", columns.join(", "));
        if let Some(source) = job.and_then(|job| job.filtered(&all)) {
            let select = format!("SELECT {} FROM {source}", columns.join(", "));
            sql = format!("SET LOCAL search_path TO DEFAULT; {select}; {PIN_SEARCH_PATH}");
        }
        let partitions = self.selection.as_ref().and_then(|all| all.get(&captured.oid));
        let partitions: Vec<_> = partitions.into_iter().flatten().map(u32::to_string).collect();
        if !partitions.is_empty() {
            let filter = catalog::partition_filter(&mut self.connection, captured.oid, &partitions);
            let _ = write!(sql, " WHERE {}", filter.await?);
        }
        if job.is_none()
            && let Some(log) = emitter.arrivals.take_log(captured.oid).filter(|_| !self.is_repair)
        {
            self.delivered = Delivered::new(log, &table).filter(|_| partitions.is_empty());
            if self.delivered.is_none() {
                let reason = "the table was altered before the publication covered it";
                emitter.arrivals.add_gap(&table, reason);
            }
        }
        table.report_problems(&emitter.report);
        self.current = Some(table);
        self.connection.send_query(&sql).await
    }

    pub(super) async fn close(self) {
        self.connection.close().await;
    }
}

/// Returns the LSN that the transaction's snapshot corresponds to.
async fn start_transaction(
    connection: &mut Connection,
    settings: &Settings,
    anchor: Anchor,
) -> Result<Lsn> {
    let wal_end = setup::current_lsn(connection).await?;
    connection.execute("BEGIN READ ONLY ISOLATION LEVEL REPEATABLE READ").await?;
    match anchor {
        Anchor::NewSlot => {
            let options = failover::slot_options(settings, true);
            setup::create_slot(connection, &settings.slot, options).await
        }
        Anchor::TemporarySlot => {
            let name = format!("ottla_snapshot_{:016x}", u64::from_be_bytes(random_bytes()));
            let options = "TEMPORARY LOGICAL pgoutput USE_SNAPSHOT";
            let lsn = setup::create_slot(connection, &name, options).await?;
            connection.execute(&format!("DROP_REPLICATION_SLOT {name}")).await?;
            Ok(lsn)
        }
        Anchor::None => Ok(wal_end),
    }
}

/// Deletes the rows that the stream has emitted and the snapshot has not found.
fn emit_deletes(
    delivered: &Delivered,
    table: &mut Table,
    lsn: Lsn,
    settings: &Settings,
    emitter: &mut Emitter,
) -> Result<()> {
    table.is_key_in_identity = true;
    for delete in delivered.deletes(table) {
        while let Err(mismatch) = emitter.change(table, lsn, &delete) {
            table.relax(mismatch, settings)?;
            table.is_key_in_identity = true;
        }
    }
    Ok(())
}

/// Blocks `TRUNCATE` and table rewrites, after which an older snapshot would see no rows, and
/// renames, after which the names in its catalog would select other values, perhaps hidden ones.
/// That includes a rename in a partition while it is detached.
pub(super) async fn lock(connection: &mut Connection, tables: &[Captured]) -> Result<()> {
    let mut sql = String::new();
    for table in tables {
        // Unlike LOCK TABLE, this needs no more than a privilege on one column.
        let _ = write!(sql, "SELECT FROM {} LIMIT 0;", table.sql()?);
    }
    connection.execute(&sql).await.map_err(|error| error.context("cannot start the snapshot"))?;
    // The functions read the present catalog, and the tables show it as of the snapshot.
    let sql = format!(
        "SELECT relname FROM pg_class c JOIN pg_locks ON relation = c.oid
         WHERE pid = pg_backend_pid() AND relkind = 'r' AND relfilenode <> 0
           AND relfilenode <> pg_relation_filenode(c.oid)
         UNION ALL
         SELECT relname FROM pg_attribute a JOIN pg_class c ON c.oid = attrelid
         JOIN pg_namespace n ON n.oid = relnamespace
         WHERE attrelid = ANY ('{{{0}}}'::oid[] || ARRAY(
                   SELECT relation FROM pg_locks JOIN pg_class p ON p.oid = relation
                   WHERE pid = pg_backend_pid() AND p.relispartition AND p.relkind = 'r'))
           AND attnum > 0 AND NOT attisdropped AND (a.xmax::text <> '0' OR attrelid = ANY ('{{{0}}}'))
           AND ARRAY[nspname, relname, attname]::text[] IS DISTINCT FROM
               (pg_identify_object_as_address('pg_class'::regclass, attrelid, attnum)).object_names
         LIMIT 1",
        Vec::from_iter(tables.iter().map(|table| table.oid.to_string())).join(",")
    );
    match connection.query(&sql).await?.pop() {
        Some([name]) => Err(Error::retriable(format!(
            "the table '{name}' was altered, truncated or rewritten while the snapshot started"
        ))),
        None => Ok(()),
    }
}
