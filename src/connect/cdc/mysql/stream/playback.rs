//! Emits the changes of one committed transaction, over as many batches as they need.

use std::{collections::BTreeMap, sync::Arc};

use ottla_connect_api::{Error, Result, Value};
use ottla_connect_database::mysql::quote_table;

use super::{
    assembler::{Assembler, Change, Item, Transaction},
    cascades,
    dump::{Dump, Start},
    statement::{Action, Ddl, Effect, Name},
};
use crate::{
    envelope::{Counts, Op},
    mysql::{
        binlog::{Gtid, GtidSet, Header, RowsKind, TableMap},
        catalog::{is_sequence, is_view_or_has_trigger, missing_grant},
        envelope::Place,
        gaps::is_online_copy,
        pins,
        position::Coordinates,
        repairs,
        schema_changes::SchemaChange,
        server::Facts,
        table::{Format, Table},
        task::{Obstacle, State},
    },
    repair::NO_KEY,
    signal::Received,
};

/// The captured tables as their last rows described them.
pub(super) type Tables = BTreeMap<Arc<str>, (Arc<TableMap>, Table)>;

pub(super) struct Playback {
    /// Has the changes. In an XA transaction, it precedes the commit.
    content: Transaction,
    /// Of the commit.
    gtid: Option<Gtid>,
    end: Coordinates,
    header: Header,
    events: u64,
    commit_us: Option<i64>,
    /// Whether `gtid.source.includes` or `gtid.source.excludes` leaves out its rows.
    is_foreign: bool,
    /// The second reading of a transaction that exceeded the buffer.
    reread: Option<Box<(Dump, Assembler)>>,
    /// An item in progress, with its next row and that row's place in the event.
    current: Option<(Item, u64, usize)>,
}

impl Playback {
    /// `prepared` has the changes if `commit` is an `XA COMMIT`.
    pub(super) async fn begin(
        commit: Transaction,
        prepared: Option<Transaction>,
        facts: &Facts,
        state: &mut State,
    ) -> Result<Self> {
        let Transaction { header, events, commit_us, .. } = commit;
        let (gtid, end) =
            (commit.gtid.clone(), Coordinates { position: commit.end, ..commit.start.clone() });
        let mut content = prepared.unwrap_or(commit);
        let sources = &state.settings.gtid_sources;
        let is_foreign = state.settings.filters_rows_by_source
            && !(sources.include.is_empty() && sources.exclude.is_empty())
            && gtid.as_ref().is_some_and(|gtid| {
                let mut set = GtidSet::default();
                set.add(gtid);
                set.retain_sources(|source| sources.accepts(source));
                set.is_empty()
            });
        if !is_foreign
            && let Some(statement) = missed_statement(&mut content, state).await?
            && (content.is_irreparable
                || !Box::pin(repairs::handle_statement(state, &statement)).await?)
        {
            let next = state.tracker.stored.after(gtid.as_ref(), end, facts.identity.clone());
            state.obstacle = Some(Obstacle::Statement(next.into()));
            return Err(Error::fatal(format!(
                "the transaction at {} has {statement} in statement format, without its rows; set \
                 binlog_format=ROW for all sessions, and reset the connector's offsets for a new \
                 snapshot",
                content.start
            )));
        }
        for table in content.cascaded.iter().filter(|_| !is_foreign) {
            let reason = "a foreign key may have passed on the delete or update of a parent row";
            state.gaps.handle_gap(table, Effect::Rows, reason, &mut state.emitter.output.repairs);
        }
        let mut reread = None;
        if content.items.is_none() {
            let dump = Dump::open(
                &state.settings,
                &state.environment.sandbox,
                facts,
                Start::Once(&content.start),
            );
            let assembler = Assembler::new(state.settings.clone(), facts.folds_case(), usize::MAX);
            reread = Some(Box::new((Box::pin(dump).await?, assembler)));
        }
        let playback = Self {
            content,
            gtid,
            end,
            header,
            events,
            commit_us,
            is_foreign,
            reread,
            current: None,
        };
        playback.announce(state);
        Ok(playback)
    }

    fn announce(&self, state: &mut State) {
        let is_new = state.tracker.begin(self.gtid.as_ref());
        let (emitter, at) = (&mut state.emitter, self.content.start.clone());
        let gtid =
            self.gtid.as_ref().map_or(Value::Null, |it| Value::String(it.to_string().into()));
        if let Some(begin) = self.content.begin.filter(|_| emitter.output.has_transactions()) {
            let place = || Value::from(&*format!("file={},pos={begin}", at.file));
            let id = if gtid.is_null() { place() } else { gtid.clone() };
            if is_new {
                emitter.output.begin(id.clone(), self.time_us(&self.header));
            }
            emitter.transaction = Some((id, Counts::default()));
        }
        emitter.place = Place { gtid, at, thread: self.content.thread, ..Place::default() };
    }

    pub(super) const fn gtid(&self) -> Option<&Gtid> {
        self.gtid.as_ref()
    }

    fn time_us(&self, header: &Header) -> i64 {
        self.commit_us.unwrap_or(i64::from(header.timestamp) * 1_000_000)
    }

    /// Returns the place after the transaction.
    pub(super) fn finish(self, state: &mut State) -> Coordinates {
        let is_new = state.tracker.commit(self.events);
        state.tracker.stored.origin = Some((self.header.timestamp, self.header.server_id));
        if let Some((id, mut counts)) = state.emitter.transaction.take().filter(|_| is_new) {
            state.emitter.output.end(id, self.time_us(&self.header), &mut counts);
        }
        state.emitter.output.is_replay = false;
        self.end
    }

    /// Emits an item, or as much of it as fits in the batch. Returns the bytes that it has read, or
    /// `None` after the last item.
    pub(super) async fn step(
        &mut self,
        state: &mut State,
        tables: &mut Tables,
    ) -> Result<Option<usize>> {
        let (item, row, position) = match self.current.take() {
            Some(current) => current,
            None => match self.next_item().await? {
                Some(item) => (item, 0, 0),
                None => return Ok(None),
            },
        };
        let (place, repairs) = (&mut state.emitter.place, &state.emitter.output.repairs);
        (place.time_us, place.server_id) = (self.time_us(&item.header), item.header.server_id);
        (place.at.position, place.row) = (item.position, row);
        match &item.change {
            Change::Ddl(ddl, sql) => {
                // Debezium has only milliseconds for a statement.
                place.time_us -= place.time_us % 1000;
                Box::pin(emit_ddl(ddl, sql, item.index, state, tables)).await?;
                Ok(Some(sql.len()))
            }
            Change::Rows { .. } if self.content.is_rolled_back(item.index) => Ok(Some(0)),
            // A repair covers these rows. The signal table's rows must still be followed.
            Change::Rows { id, map, .. }
                if repairs.drops(id, None)
                    && !state.settings.is_signal_table(&map.database, &map.table) =>
            {
                Ok(Some(0))
            }
            Change::Rows { id, map, query, .. } => {
                place.query = query.clone();
                if !tables.get(id).is_some_and(|(known, _)| Arc::ptr_eq(known, map) || known == map)
                {
                    match Box::pin(load(map, &self.content.start, tables.remove(id), state)).await {
                        Ok(table) => tables.insert(id.clone(), (map.clone(), table)),
                        Err(error) => return withhold(id, error, state),
                    };
                }
                let (known, table) = tables.get_mut(id).expect("the table was loaded");
                known.clone_from(map);
                let (end, has_more) = match self.emit_rows(&item, table, position, state) {
                    Ok(progress) => progress,
                    Err(error) => {
                        let place =
                            format!("cannot read the rows of {id} at {}", state.emitter.place.at);
                        return withhold(id, error.context(place), state);
                    }
                };
                self.current = has_more.then_some((item, state.emitter.place.row, end));
                Ok(Some(end.saturating_sub(position)))
            }
        }
    }

    async fn next_item(&mut self) -> Result<Option<Item>> {
        while let Some((dump, assembler)) = self.reread.as_deref_mut() {
            if let Some(item) =
                assembler.open.as_mut().and_then(|it| it.items.as_mut()?.pop_front())
            {
                return Ok(Some(item));
            }
            if let Some(again) = assembler.push(dump.next().await?)? {
                if (&again.gtid, again.end) != (&self.content.gtid, self.content.end) {
                    return Err(Error::retriable("the binlog changed between two readings"));
                }
                (self.content.items, self.reread) = (again.items, None);
            }
        }
        Ok(self.content.items.as_mut().and_then(|items| items.pop_front()))
    }

    /// Returns the place in the event after the last emitted row, and whether more may follow.
    fn emit_rows(
        &self,
        item: &Item,
        table: &mut Table,
        position: usize,
        state: &mut State,
    ) -> Result<(usize, bool)> {
        let Change::Rows { id, map, rows, .. } = &item.change else { return Ok((0, false)) };
        let mut reader =
            if position == 0 { rows.reader(map)? } else { rows.reader_at(map, position)? };
        let (mut first, mut second) = (Vec::new(), Vec::new());
        while reader.next(&mut first)? {
            if rows.kind == RowsKind::Update && !reader.next(&mut second)? {
                return Err(Error::fatal(
                    "an update lacks its new row; check the binlog with mysqlbinlog",
                ));
            }
            let image = Some(table.image(&first, Format::Binlog)?);
            let (op, old, new) = match rows.kind {
                RowsKind::Insert => (Op::Create, None, image),
                RowsKind::Update => {
                    (Op::Update, image, Some(table.image(&second, Format::Binlog)?))
                }
                RowsKind::Delete => (Op::Delete, image, None),
            };
            if let Some(old) = old.as_ref().filter(|old| old.error.is_some() && old.has_exact_key)
                && new.as_ref().is_none_or(|new| new.key.value != old.key.value)
            {
                table.allow_nulls(old)?;
            }
            let State { tracker, emitter, signals, .. } = &mut *state;
            let (start, is_new) =
                (emitter.output.records.len(), tracker.change(id, item.index, emitter.place.row));
            emitter.output.is_replay = !is_new;
            if self.is_foreign {
                emitter.output.count_skipped("gtid_source");
            } else {
                if is_new {
                    signals.handle_change(table, old.as_ref());
                    signals.received.extend(table.signal(&first).map(|it| Received::new(op, it)));
                }
                // A replayed change still counts in the transaction's metadata.
                emitter.change(table, old, new);
            }
            if !is_new {
                emitter.output.records.truncate(start);
            }
            emitter.place.row += 1;
            if state.is_batch_full() {
                return Ok((reader.position(), true));
            }
        }
        Ok((reader.position(), false))
    }
}

/// Passes an event that cannot be published, if a repair of its table takes its place.
fn withhold(id: &str, error: Error, state: &mut State) -> Result<Option<usize>> {
    state.emitter.output.repairs.handle_failure(id, error)?;
    state.obstacle = None;
    Ok(Some(0))
}

/// Describes a change in statement format that is likely to have changed a captured table, and
/// reports the others.
async fn missed_statement(content: &mut Transaction, state: &mut State) -> Result<Option<String>> {
    if content.statement.is_some() {
        return Ok(content.statement.take());
    }
    for name in &content.uncaptured {
        if Box::pin(is_view_or_has_trigger(Box::pin(state.lookup.client()).await?, name)).await? {
            return Ok(Some(format!(
                "a statement on {}, a view or a table with triggers,",
                name.id()
            )));
        }
        state.emitter.output.count_skipped("uncaptured_statement");
        // Managed servers write their heartbeats to this database, which cannot have triggers.
        if name.database != "mysql" {
            // The catalog cannot rule this out: it hides triggers from a user without TRIGGER, and
            // lacks those that were dropped since.
            let id = name.id();
            let message = format!(
                "the binlog has a statement on the uncaptured table {id} without its rows, so the \
                 records lack any change that it made through a trigger or a stored function; if it \
                 uses neither, as with pt-table-checksum, dismiss this; otherwise compare or rebuild \
                 the copies, and set binlog_format=ROW for all sessions"
            );
            state.emitter.output.report.set_past_problem(&format!("statement.{id}"), message);
        }
    }
    Ok(None)
}

/// `former` keeps its schemas if nothing has changed, which keeps the converters' caches valid.
async fn load(
    map: &TableMap,
    at: &Coordinates,
    former: Option<(Arc<TableMap>, Table)>,
    state: &mut State,
) -> Result<Table> {
    let name = Name { database: map.database.clone(), table: map.table.clone() };
    if !map.has_names {
        let reason = format!(
            "the rows of {} at {at} were logged without binlog_row_metadata=FULL",
            name.id()
        );
        state.obstacle = Some(Obstacle::Unreadable(reason.clone()));
        if state.emitter.output.repairs.covers(&name.id()) {
            return Err(Error::fatal(reason));
        }
        return Err(Error::fatal(format!(
            "{reason}, so their columns are unknown; set it, and let the connector that wrote the \
             offset run until it has passed that moment; for a new snapshot instead, set \
             snapshot.mode=when_needed or reset the offsets"
        )));
    }
    let (client, catalog) = state.lookup.open().await?;
    let described = catalog.mapped(client, map).await;
    let definition =
        described.map_err(|error| error.context(format_args!("cannot describe {}", name.id())))?;
    let table = match former {
        Some((_, table)) if table.name == name && table.definition == definition => table,
        _ => {
            let mut table = Table::new(name, definition, &state.emitter)?;
            table.is_emitted &= !is_sequence(client, &table).await?;
            check_visible(&table, state).await?;
            table
        }
    };
    if table.is_emitted {
        state.pins.accept(&table.id, &table.observed())?;
        state.claim_topic(&table.name)?;
        let repairs = &mut state.emitter.output.repairs;
        if state.gaps.created.remove(&*table.id) && !table.has_key() {
            return Err(Error::fatal(NO_KEY));
        }
        state.gaps.handle_rows(&table, &state.settings, repairs);
    }
    Ok(table)
}

/// The catalog hides the tables and columns on which the user has no privilege, so a snapshot omits
/// them. Only the binlog reveals them.
async fn check_visible(table: &Table, state: &mut State) -> Result<()> {
    let Table { id, name, definition, .. } = table;
    if !table.is_emitted || !state.settings.snapshots(id) {
        return Ok(());
    }
    let (client, catalog) = state.lookup.open().await?;
    let visible = catalog.table(client, &name.database, &name.table).await?;
    if visible.is_none_or(|it| it.columns.len() < definition.columns.len())
        && let Some(grant) = missing_grant(client, table).await?
    {
        state.gaps.add(&format!("{id}.*"), &format!("no snapshot has all of {id} ({grant})"));
        state.emitter.output.repairs.handle_loss(id);
        state.gaps.roster.add(id);
    }
    Ok(())
}

/// Withholds a new table without a key from an exact copy. A restart before its first row would
/// forget that it is new, so the catalog decides first.
async fn check_created(name: &Name, state: &mut State) -> Result<()> {
    let id = name.id();
    if !state.settings.emits(&name.database, &name.table)
        || !state.emitter.output.repairs.covers(&id)
    {
        return Ok(());
    }
    let (client, catalog) = state.lookup.open().await?;
    let definition = catalog.table(client, &name.database, &name.table).await?;
    let table = definition.and_then(|it| Table::new(name.clone(), it, &state.emitter).ok());
    if table.is_some_and(|table| !table.has_key()) {
        return state.emitter.output.repairs.handle_failure(&id, Error::fatal(NO_KEY));
    }
    state.gaps.created.insert(id);
    Ok(())
}

/// Holds a table that had rows, if an empty one has replaced it under the names of an online schema
/// change. Only those names suggest that it is the same table, and its repair would empty the copies.
async fn check_swapped(name: &Name, state: &mut State) -> Result<()> {
    const NO_SUCH_TABLE: u16 = 1146;
    let (id, repairs) = (name.id(), &mut state.emitter.output.repairs);
    if !repairs.covers(&id) || !state.gaps.roster.has_records(&id) {
        return Ok(());
    }
    let sql = format!("SELECT 1 FROM {} LIMIT 1", quote_table(&name.database, &name.table)?);
    let is_empty = match state.lookup.client().await?.query(&sql).await {
        Ok(rows) => rows.is_empty(),
        // A later statement in the binlog has dropped or renamed it.
        Err(failure) if failure.code() == Some(NO_SUCH_TABLE) => false,
        Err(failure) => return Err(failure.context(format!("cannot read {id}"))),
    };
    if is_empty {
        let reason = format!("an empty table has taken the name {id}");
        state.gaps.handle_gap(&id, Effect::Files, &reason, repairs);
    }
    Ok(())
}

async fn emit_ddl(
    ddl: &Ddl,
    sql: &str,
    event: u64,
    state: &mut State,
    tables: &mut Tables,
) -> Result<()> {
    let changes = if let Ddl::Tables(changes) = ddl { &changes[..] } else { &[] };
    Box::pin(cascades::check_ddl(changes, sql, state)).await?;
    let mut records = Vec::new();
    if state.settings.emits_ddl {
        let (client, catalog) = state.lookup.open().await?;
        records = SchemaChange::streamed(client, catalog, &state.emitter, ddl, sql).await?;
    }
    let mut truncated = None;
    for (name, action) in changes {
        let former = tables.remove(&*name.id());
        if let Action::RenameFrom(from) = action {
            tables.remove(&*from.id());
        }
        if *action == Action::Truncate
            && state.settings.captures(&name.database, &name.table)
            && !state.emitter.output.repairs.drops(&name.id(), None)
        {
            let (client, catalog) = state.lookup.open().await?;
            // The record needs only the envelope, which a dropped table has without columns.
            truncated = Some(match former {
                Some((_, table)) => table,
                None => {
                    let found = catalog.table(client, &name.database, &name.table).await?;
                    Table::new(name.clone(), found.unwrap_or_default(), &state.emitter)?
                }
            });
        }
    }
    if matches!(ddl, Ddl::Database { is_drop: true, .. }) {
        tables.clear();
    }
    if !state.tracker.change(&"".into(), event, 0) {
        return Ok(());
    }
    state.emitter.output.is_replay = false;
    state.signals.handle_ddl(ddl);
    pins::handle_ddl(&mut state.pins, ddl);
    if let Some(table) = truncated {
        if state.settings.is_signal_table(&table.name.database, &table.name.table) {
            state.signals.received.push(Received::Deleted { id: None });
        }
        state.emitter.change(&table, None, None);
    }
    for record in records {
        state.schema_topic.emit(&mut state.emitter, record);
    }
    for (name, _) in changes.iter().filter(|(name, action)| is_online_copy(name, action)) {
        check_swapped(name, state).await?;
    }
    let appears = |action: &Action| matches!(action, Action::Create | Action::RenameFrom(_));
    for (name, _) in changes.iter().filter(|(_, action)| appears(action)) {
        state.hold_if_topic_is_taken(name).await?;
    }
    state.gaps.handle_ddl(ddl, &state.settings, &mut state.emitter.output.repairs);
    for (name, _) in changes.iter().filter(|(_, action)| *action == Action::Create) {
        check_created(name, state).await?;
    }
    let has_parent = state.cascades.handle_ddl(changes, sql, &mut state.emitter.output.repairs);
    state.is_catalog_stale |= has_parent
        || changes.is_empty()
        || changes.iter().any(|(name, action)| {
            matches!(action, Action::RenameFrom(_))
                || state.settings.emits(&name.database, &name.table)
        });
    Ok(())
}
