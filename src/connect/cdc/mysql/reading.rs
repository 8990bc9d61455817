//! MySQL's part of [`Capture`].

use std::{collections::BTreeMap, sync::Arc};

use futures::future::BoxFuture;
use ottla_connect_api::{
    Capture, CaptureState, CapturedTable, Config, Environment, Error, RawConfig, Reading, Record,
    Report, Result, SourceOffset, SourceOffsets,
};
use ottla_connect_database::mysql::quote_table;
use parking_lot::Mutex;
use tokio::time::Instant;

use super::{
    MySqlConnector,
    catalog::{self, Captured},
    envelope::Emitter,
    position::{Coordinates, Point, Position},
    server::{self, Facts},
    settings::{Locking, Settings},
    snapshot::Snapshot,
    table::Table,
    task::{SELECTION_FIELD, State},
    types::Catalog,
};
use crate::{
    names,
    pins::{PinSource, WHOLE},
    reading::{BATCH_TIMEOUT, NO_KEY, partition},
    repair,
    signal::{Job, Queue},
};

impl Capture for MySqlConnector {
    fn tables<'a>(
        &self,
        config: &'a Config,
        environment: &'a Environment,
    ) -> BoxFuture<'a, Result<Vec<CapturedTable>>> {
        Box::pin(tables(config, self.is_mariadb, environment))
    }

    fn is_snapshot_complete(&self, config: &Config, offsets: &SourceOffsets) -> Result<bool> {
        Ok(position(&Settings::new(config, self.is_mariadb)?, offsets)?.is_some())
    }

    fn backlog<'a>(
        &self,
        config: &'a Config,
        environment: &'a Environment,
        offsets: &'a SourceOffsets,
    ) -> BoxFuture<'a, Result<Option<u64>>> {
        Box::pin(backlog(config, self.is_mariadb, environment, offsets))
    }

    fn read<'a>(
        &self,
        config: &'a Config,
        environment: &'a Environment,
        state: CaptureState,
        tables: &'a [String],
    ) -> BoxFuture<'a, Result<Box<dyn Reading>>> {
        let CaptureState { connector, offsets, pins } = state;
        let pins = PinSource { connector, store: Arc::new(Mutex::new(pins)) };
        let is_mariadb = self.is_mariadb;
        Box::pin(async move { open(config, is_mariadb, environment, &offsets, pins, tables).await })
    }

    fn forgotten_holds(
        &self,
        config: &RawConfig,
        offset: &SourceOffset,
        next: Option<&SourceOffset>,
    ) -> Vec<String> {
        repair::forgotten_holds(config, offset, next)
    }
}

async fn tables(
    config: &Config,
    is_mariadb: bool,
    environment: &Environment,
) -> Result<Vec<CapturedTable>> {
    let emitter = Emitter::new(Settings::new(config, is_mariadb)?.into(), Report::default());
    let settings = &emitter.settings;
    let client = &mut server::connect(settings, &environment.sandbox).await?;
    let sql = "SELECT TABLE_SCHEMA, TABLE_NAME, TABLE_ROWS FROM information_schema.TABLES";
    let mut estimates = BTreeMap::new();
    for row in client.query(sql).await? {
        estimates.insert(format!("{}.{}", row.string(0), row.string(1)), row.parse::<u64>(2));
    }
    let (mut tables, mut definitions) = (Vec::new(), Catalog::default());
    for captured in catalog::captured(client, settings).await? {
        let ((database, table), name) = (captured.parts(), captured.name.id());
        let Some(definition) = definitions.table(client, database, table).await? else { continue };
        let columns = Vec::from_iter(definition.columns.iter().map(|it| it.name.to_string()));
        let custom = names::custom_key(settings, &name, columns.iter());
        let key = custom.as_ref().unwrap_or(&definition.key).iter();
        let key = Vec::from_iter(key.map(|index| columns[*index].clone()));
        let field = |column: &String| {
            let is_hidden = settings.exposure(&format!("{name}.{column}")) < WHOLE;
            (settings.field_names.field(column), is_hidden)
        };
        let fields = columns.iter().map(field).collect();
        let obstacle = match Table::new(captured.name.clone(), definition, &emitter) {
            Err(error) => Some(format!("cannot be captured: {error}")),
            Ok(table) if custom.is_none() && !table.has_unique_key => Some(NO_KEY.to_owned()),
            Ok(table) => table.mask_obstacle,
        };
        let topic = names::table_topic(settings, database, table);
        let rows = estimates.get(&name).copied().flatten().unwrap_or(0);
        let warning = None;
        tables.push(CapturedTable { name, topic, key, rows, obstacle, warning, fields });
    }
    Ok(tables)
}

/// The connector's position, unless a snapshot is due.
fn position(settings: &Settings, offsets: &SourceOffsets) -> Result<Option<Position>> {
    let Some(offset) = offsets.get(&partition(&settings.prefix)) else { return Ok(None) };
    let is_behind = offset.get(SELECTION_FIELD).is_some_and(|it| *it != settings.selection)
        || repair::is_behind(settings, offset)?
        || Queue::new(settings, Report::default(), Some(offset), quote_table)?.blocking().is_some();
    Ok(Some(Position::from_offset(offset)?).filter(|it| !it.is_snapshot_pending && !is_behind))
}

async fn backlog(
    config: &Config,
    is_mariadb: bool,
    environment: &Environment,
    offsets: &SourceOffsets,
) -> Result<Option<u64>> {
    let settings = &Settings::new(config, is_mariadb)?;
    let Some(offset) = offsets.get(&partition(&settings.prefix)) else { return Ok(None) };
    let Point { at, server, .. } = Position::from_offset(offset)?.point;
    let client = &mut server::connect(settings, &environment.sandbox).await?;
    let (identity, ends) = (Facts::read(client).await?.identity, server::files(client).await?);
    let first = ends.iter().position(|end| end.file == at.file);
    let first = first.filter(|_| server.is_none_or(|it| it == identity));
    let total = first.map(|first| ends[first..].iter().map(|end| end.position).sum::<u64>());
    Ok(total.map(|total| total.saturating_sub(at.position)))
}

struct Rows {
    state: State,
    snapshot: Snapshot,
    /// The binlog has every transaction that the snapshot sees before this place.
    end: Option<Coordinates>,
}

async fn open(
    config: &Config,
    is_mariadb: bool,
    environment: &Environment,
    offsets: &SourceOffsets,
    pins: PinSource,
    names: &[String],
) -> Result<Box<dyn Reading>> {
    let mut settings = Settings::new(config, is_mariadb)?;
    // No stream continues from the snapshot, so its exact place in the binlog does not matter.
    (settings.locking, settings.emits_ddl) = (Locking::None, false);
    let offset = offsets.get(&partition(&settings.prefix));
    let mut state =
        State::open(Arc::new(settings), environment.clone(), offset, Report::default(), pins)
            .await?;
    state.pins.handle_skip();
    // The task shows the problems that `open` has found.
    state.emitter.output.report = Report::default();
    let tables = catalog::captured(state.lookup.client().await?, &state.settings).await?;
    let job = |it: &Captured| {
        let (schema, table) = (it.name.database.clone(), it.name.table.clone());
        names.contains(&it.name.id()).then(|| Job { schema, table, ..Job::default() })
    };
    let jobs = Vec::from_iter(tables.iter().filter_map(job));
    if jobs.len() != names.len() {
        return Err(Error::fatal("the table is no longer captured"));
    }
    if names.iter().any(|name| state.settings.selects.contains_key(name)) {
        let note = "the source's rows are those of snapshot.select.statement.overrides";
        state.emitter.output.report.set_problem("select", note);
    }
    let (snapshot, mut end) = (Snapshot::begin(&state, jobs).await?, None);
    if state.settings.streams() {
        let client = state.lookup.client().await?;
        end = Some(Facts::read(client).await?.end(client).await?.at);
    }
    Ok(Box::new(Rows { state, snapshot, end }))
}

impl Reading for Rows {
    fn is_captured(&self, offsets: &SourceOffsets) -> Result<bool> {
        let position = position(&self.state.settings, offsets)?;
        Ok(position.is_some_and(|it| self.end.as_ref().is_none_or(|end| it.point.at >= *end)))
    }

    fn next(&mut self) -> BoxFuture<'_, Result<(Vec<Record>, bool)>> {
        Box::pin(async {
            let deadline = Instant::now() + BATCH_TIMEOUT;
            let is_last = self.snapshot.read(&mut self.state, deadline).await?;
            Ok((self.state.emitter.output.take_exact_records()?, is_last))
        })
    }

    fn report(&self) -> &Report {
        &self.state.emitter.output.report
    }
}
