//! Reads the captured tables in one transaction whose view corresponds to a point in the binlog.
//!
//! MariaDB reports that point. MySQL does not, so writes are blocked while the transaction starts.

use std::{collections::VecDeque, sync::Arc, time::Duration};

use ottla_connect_api::{Error, Result, Sandbox};
use ottla_connect_database::mysql::Client;
use tokio::time::{Instant, sleep, timeout_at};

use super::{
    catalog::{self, Captured},
    envelope::Place,
    pins,
    position::Point,
    schema_changes::SchemaChange,
    server::{self, Facts},
    settings::{Locking, Settings},
    stream::Name,
    table::{Format, Table},
    task::State,
};
use crate::{
    MAX_BATCH_BYTES,
    envelope::{Mark, Marks},
    names,
    repair::{NO_KEY, SHARED_TOPIC},
    signal::{Job, OWN_SIGNAL},
};

pub(super) struct Snapshot {
    /// The snapshot contains the transactions before this point. With locks, it contains no others.
    pub point: Point,
    /// The tables with their filters, unless this is a snapshot of all captured tables.
    pub jobs: Vec<Job>,
    /// Whether it replaces the copies of its one table.
    pub is_repair: bool,
    pub marks: Marks,
    /// The tables that were read without a filter.
    pub complete: Vec<Arc<str>>,
    client: Client,
    /// The session that blocks writes, with `snapshot.locking.mode=extended`.
    _lock: Option<Client>,
    schema_changes: VecDeque<SchemaChange>,
    remaining: VecDeque<Captured>,
    current: Option<Table>,
}

impl Snapshot {
    /// Runs as a task of its own, so that a pause between polls cannot prolong the lock.
    pub(super) async fn begin(state: &State, jobs: Vec<Job>) -> Result<Self> {
        let mut task = tokio::task::JoinSet::new();
        let (settings, sandbox) = (state.settings.clone(), state.environment.sandbox.clone());
        let repairs = &state.emitter.output.repairs;
        let is_idle = |id: &&String| {
            repairs.has_reason(id, SHARED_TOPIC) && jobs.iter().all(|job| job.id() != **id)
        };
        let without_topic = repairs.pending().filter(is_idle).cloned().collect();
        task.spawn(Self::open(settings, sandbox, jobs, without_topic));
        let result =
            task.join_next().await.expect("a task was spawned").map_err(Error::retriable)?;
        result.map_err(|error| error.context("cannot start the snapshot"))
    }

    /// Reads all rows of a table. The stream is between transactions.
    pub(super) async fn for_repair(state: &State, name: Name) -> Result<Self> {
        // Unlike OWN_SIGNAL, any other ID fails if the table is gone. An empty snapshot would delete
        // all rows of the copies.
        let job = Job { schema: name.database, table: name.table, ..Job::default() };
        let snapshot = Self::begin(state, vec![job]).await?;
        // MariaDB sends a transaction to the stream before a snapshot sees it.
        if let (Some(streamed), Some(seen)) =
            (&state.tracker.stored.point.gtids, &snapshot.point.gtids)
        {
            let mut unseen = streamed.subtract(seen);
            unseen.retain_sources(|source| state.settings.gtid_sources.accepts(source));
            if !unseen.is_empty() {
                return Err(server::uncommitted());
            }
        }
        Ok(Self { is_repair: true, ..snapshot })
    }

    async fn open(
        settings: Arc<Settings>,
        sandbox: Arc<Sandbox>,
        jobs: Vec<Job>,
        without_topic: Vec<String>,
    ) -> Result<Self> {
        let mut client = server::connect(&settings, &sandbox).await?;
        let facts = Facts::read(&mut client).await?;
        let selects = |table: &Captured| match &jobs[..] {
            [] => settings.snapshots(&table.name.id()),
            jobs => jobs.iter().any(|job| job.is_for(&table.name.database, &table.name.table)),
        };
        let all = catalog::captured(&mut client, &settings).await?;
        let owners = all.iter().filter(|it| !without_topic.contains(&it.name.id()));
        names::check_topics(&settings, owners.map(Captured::parts))?;
        let tables: Vec<_> = all.iter().filter(|it| selects(it)).cloned().collect();
        let is_gone = |job: &&Job| !tables.iter().any(|it| job.is_for(it.parts().0, it.parts().1));
        if let Some(job) = jobs.iter().filter(|job| job.signal != OWN_SIGNAL).find(is_gone) {
            return Err(Error::fatal(format!("{} is no longer captured", job.id())));
        }
        let mut locker = None;
        if settings.locks(facts.is_mariadb) && !tables.is_empty() {
            locker = Some(lock(&settings, &sandbox, &tables, jobs.is_empty()).await?);
        }
        let point = start_transaction(&mut client, &facts, &settings, locker.is_some()).await?;
        // The transaction keeps a lock on each table that it has read, which blocks DDL.
        for table in &tables {
            let read = client.execute(&format!("SELECT 1 FROM {} LIMIT 0", table.sql()?)).await;
            read.map_err(server::retry_if_dropped)?;
        }
        let locker = locker.filter(|_| settings.locking == Locking::Extended);
        let now = catalog::captured(&mut client, &settings).await?;
        if !now.iter().filter(|it| selects(it)).eq(&tables) {
            return Err(Error::retriable("a captured table was created or renamed meanwhile"));
        }
        let point = facts.complete(&mut client, point).await?;
        let mut schema_changes = Vec::new();
        if settings.emits_ddl {
            let described = if jobs.is_empty() { &now } else { &tables };
            let names: Vec<_> = described.iter().map(|it| &it.name).collect();
            schema_changes = SchemaChange::snapshot(&mut client, &names, jobs.is_empty()).await?;
        }
        tracing::info!(prefix = %settings.prefix, at = %point.at, tables = tables.len(), "starting a snapshot");
        Ok(Self {
            point,
            jobs,
            is_repair: false,
            complete: Vec::new(),
            client,
            _lock: locker,
            schema_changes: schema_changes.into(),
            remaining: tables.into(),
            current: None,
            marks: Marks::new(),
        })
    }

    /// Adds a batch to the emitter. Returns whether the snapshot is complete.
    pub(super) async fn read(&mut self, state: &mut State, deadline: Instant) -> Result<bool> {
        let emitter = &mut state.emitter;
        emitter.place = Place::snapshot(Mark::Middle, self.point.at.clone(), emitter.output.now_ms);
        self.marks.begin_batch(&mut emitter.output.records);
        let is_complete = self.read_rows(state, deadline).await.map_err(|error| {
            let table = self.current.as_ref().map_or("a table", |table| &table.id);
            error.context(format_args!("cannot snapshot {table}"))
        })?;
        self.marks.end_batch(&mut state.emitter.output.records, is_complete);
        Ok(is_complete)
    }

    async fn read_rows(&mut self, state: &mut State, deadline: Instant) -> Result<bool> {
        let mut bytes = 0;
        while state.emitter.output.batch_size() <= state.settings.max_batch_records
            && bytes < MAX_BATCH_BYTES
        {
            if let Some(change) = self.schema_changes.pop_front() {
                state.schema_topic.emit(&mut state.emitter, change);
                continue;
            }
            let Some(table) = &mut self.current else {
                let Some(next) = self.remaining.pop_front() else { return Ok(true) };
                self.select(&next, state).await?;
                continue;
            };
            let Ok(row) = timeout_at(deadline, self.client.next_row()).await else { break };
            if let Some(row) = row? {
                bytes += row.size();
                let mut cells = Vec::with_capacity(table.definition.columns.len());
                cells.extend(row.values());
                let image = table.image(&cells, Format::Text)?;
                state.gaps.handle_key(table, &mut state.emitter.output.repairs);
                let start = state.emitter.output.records.len();
                state.emitter.read(table, image);
                self.marks.row(&mut state.emitter.output.records[start..]);
            } else {
                self.current = None;
                self.marks.end_table(&mut state.emitter.output.records);
            }
        }
        Ok(false)
    }

    async fn select(&mut self, captured: &Captured, state: &mut State) -> Result<()> {
        let (database, name) = captured.parts();
        let id = captured.name.id();
        if state.emitter.output.repairs.drops(&id, None) {
            return Ok(());
        }
        let definition = state.lookup.catalog.table(&mut self.client, database, name).await?;
        let definition = definition.ok_or_else(|| Error::retriable("the table has disappeared"))?;
        let accepted = async {
            let table = Table::new(captured.name.clone(), definition, &state.emitter)?;
            pins::accept_visible(&mut state.pins, &mut self.client, &table).await?;
            Ok(table)
        };
        let table = match accepted.await {
            Ok(table) if self.is_repair && !table.has_key() => return Err(Error::fatal(NO_KEY)),
            Ok(table) => self.current.insert(table),
            Err(error) => return state.emitter.output.repairs.handle_failure(&id, error),
        };
        state.gaps.roster.add(&id);
        if self.is_repair {
            // The copies lose their records with another key.
            state.gaps.roster.replace_key(table.key_form);
            state.gaps.roster.set_filled(&id, true);
        }
        let (all, job) = (captured.sql()?, self.jobs.iter().find(|job| job.is_for(database, name)));
        let filtered = job.and_then(|job| job.filtered(&all));
        if filtered.is_none() {
            self.complete.push(table.id.clone());
        }
        let custom =
            state.settings.selects.get(&*table.id).map(|sql| format!("({sql}\n) AS filtered"));
        let from = filtered.or(custom).unwrap_or(all);
        // A user's query may leave out columns, which are then null.
        let mut available = None;
        if from.starts_with('(') {
            available =
                Some(self.client.start_query(&format!("SELECT * FROM {from} LIMIT 0")).await?);
        }
        let list = table.select_list(|name| {
            let is_named = |it: &ottla_connect_database::mysql::Column| {
                it.name_str().eq_ignore_ascii_case(name)
            };
            available.as_ref().is_none_or(|columns| columns.iter().any(is_named))
        });
        self.client.start_query(&format!("SELECT {list} FROM {from}")).await?;
        Ok(())
    }
}

/// Returns a session that blocks writes to the tables until it is dropped.
/// `is_whole` is whether they are all tables of a first snapshot.
async fn lock(
    settings: &Settings,
    sandbox: &Sandbox,
    tables: &[Captured],
    is_whole: bool,
) -> Result<Client> {
    const GLOBAL_LOCK: &str = "FLUSH TABLES WITH READ LOCK";
    let mut client = server::connect(settings, sandbox).await?;
    let wait_s = settings.lock_timeout.as_secs().max(1);
    client.execute(&format!("SET SESSION lock_wait_timeout = {wait_s}")).await?;
    let is_denied = |code| matches!(code, Some(1044 | 1045 | 1142 | 1227));
    let list = tables.iter().map(|it| Ok(it.sql()? + " READ")).collect::<Result<Vec<_>>>()?;
    let of_tables = format!("LOCK TABLES {}", list.join(", "));
    // A repair starts at a time that no operator has chosen, so it must not wait for the statements
    // on other tables. Managed servers do not allow the global lock.
    let (first, second) = match settings.locking {
        Locking::Global => (GLOBAL_LOCK, None),
        _ if is_whole => (GLOBAL_LOCK, Some(&*of_tables)),
        _ => (&*of_tables, Some(GLOBAL_LOCK)),
    };
    let mut result = client.execute(first).await;
    if let Some(second) = second.filter(|_| result.as_ref().is_err_and(|it| is_denied(it.code()))) {
        result = client.execute(second).await;
    }
    match result {
        Ok(_) => Ok(client),
        Err(failure) if is_denied(failure.code()) => {
            Err(Error::fatal(lock_advice(&mut client).await))
        }
        Err(failure) if failure.code() == Some(1146) => Err(Error::retriable(failure)),
        Err(failure) => {
            // Writes queue behind a waiting lock, so attempts may take only a tenth of the time.
            if failure.code() == Some(1205) {
                drop(client);
                sleep(Duration::from_secs(9 * wait_s)).await;
            }
            Err(failure.context(
                "cannot block writes; end long statements, raise snapshot.lock.timeout.ms, or set \
                 snapshot.locking.mode=none",
            ))
        }
    }
}

pub(super) async fn lock_advice(client: &mut Client) -> String {
    let grant = server::grant(client, "RELOAD, LOCK TABLES", "*.*").await;
    format!("a snapshot briefly blocks writes, unless snapshot.locking.mode=none, but {grant}")
}

/// Returns a point whose transactions the session sees.
async fn start_transaction(
    client: &mut Client,
    facts: &Facts,
    settings: &Settings,
    is_locked: bool,
) -> Result<Point> {
    const START: &str = "START TRANSACTION READ ONLY, WITH CONSISTENT SNAPSHOT";
    client.execute("SET SESSION TRANSACTION ISOLATION LEVEL REPEATABLE READ").await?;
    if facts.is_mariadb {
        client.execute(START).await?;
        return facts.visible(client).await;
    }
    let point = match facts.end(client).await {
        Err(Error::Fatal(_)) if !settings.streams() => Point::default(),
        point => point?,
    };
    if !is_locked {
        server::await_commits(client, settings.wait_timeout()).await?;
    }
    client.execute(START).await?;
    Ok(point)
}
