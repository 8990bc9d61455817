//! PostgreSQL's part of [`Capture`].

use std::sync::Arc;

use futures::future::BoxFuture;
use ottla_connect_api::{
    Capture, CaptureState, CapturedTable, Config, Environment, Error, RawConfig, Reading, Record,
    Report, Result, SourceOffset, SourceOffsets,
};
use ottla_connect_database::postgres::{self, classify};
use parking_lot::Mutex;
use tokio::time::Instant;

use super::{
    PostgresConnector,
    catalog::{self, Captured, json_list, parse, with_used_types},
    connection::{Connection, Mode},
    envelope::Emitter,
    names,
    pgoutput::malformed,
    pins,
    position::{Lsn, Position},
    settings::Settings,
    snapshot::Snapshot,
    table::Table,
    watch,
};
use crate::{
    pins::PinSource,
    reading::{BATCH_TIMEOUT, NO_KEY, partition},
    repair,
};

impl Capture for PostgresConnector {
    fn tables<'a>(
        &self,
        config: &'a Config,
        environment: &'a Environment,
    ) -> BoxFuture<'a, Result<Vec<CapturedTable>>> {
        Box::pin(tables(config, environment))
    }

    fn is_snapshot_complete(&self, config: &Config, offsets: &SourceOffsets) -> Result<bool> {
        Ok(position(&Settings::new(config)?, offsets)?.is_some())
    }

    fn backlog<'a>(
        &self,
        config: &'a Config,
        environment: &'a Environment,
        _offsets: &'a SourceOffsets,
    ) -> BoxFuture<'a, Result<Option<u64>>> {
        Box::pin(slot_backlog(config, environment))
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
        Box::pin(async move { open(config, environment, &offsets, pins, tables).await })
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

async fn emitted(connection: &mut Connection, settings: &Settings) -> Result<Vec<Captured>> {
    let mut tables = catalog::without_duplicates(catalog::captured(connection, settings).await?);
    tables.retain(|table| settings.emits(&table.schema, &table.name));
    Ok(tables)
}

/// The columns that store an OID, but whose text is the present name of that object.
async fn reference_columns(connection: &mut Connection, oid: u32) -> Result<Vec<String>> {
    let sql = format!(
        "SELECT json_agg(attname ORDER BY attnum) FROM pg_attribute own
         WHERE attrelid = {oid} AND attnum > 0 AND NOT attisdropped AND EXISTS (
             {} SELECT FROM used JOIN pg_type t ON t.oid = id
             WHERE typnamespace = 'pg_catalog'::regnamespace
               AND (typname LIKE 'reg%' OR typname = 'aclitem'))",
        with_used_types()
    );
    let [names] = connection.query_one(&sql).await?;
    json_list(&names)
}

async fn tables(config: &Config, environment: &Environment) -> Result<Vec<CapturedTable>> {
    let settings = &Settings::new(config)?;
    let mut connection = Connection::open(settings, &environment.sandbox, Mode::Sql).await?;
    let mut tables = Vec::new();
    let emitted = emitted(&mut connection, settings).await?;
    let oids = Vec::from_iter(emitted.iter().map(|table| table.oid.to_string())).join(",");
    for captured in emitted {
        // A query of a parent includes the rows of its inheritance children, but its topic does not.
        let sql = format!(
            "SELECT coalesce(sum(greatest(reltuples, 0)), 0)::int8, bool_or(relpersistence <> 'p'),
                    bool_or(relreplident <> 'f' AND NOT EXISTS (
                        SELECT FROM pg_index WHERE indrelid = c.oid AND indisvalid AND indimmediate
                           AND CASE relreplident WHEN 'd' THEN indisprimary
                                                 WHEN 'i' THEN indisreplident END)),
                    bool_or(relreplident = 'i' AND EXISTS (
                        SELECT FROM pg_index k JOIN pg_index r USING (indrelid)
                        WHERE indrelid = c.oid AND k.indisprimary AND r.indisreplident
                          AND NOT (k.indkey::int2[])[:k.indnkeyatts - 1]
                                  <@ (r.indkey::int2[])[:r.indnkeyatts - 1])),
                    (SELECT min(n.nspname || '.' || child.relname) FROM pg_inherits
                     JOIN pg_class child ON child.oid = inhrelid AND NOT child.relispartition
                     JOIN pg_namespace n ON n.oid = child.relnamespace
                     WHERE inhparent = {0} AND inhrelid <> ALL ('{{{oids}}}'::oid[]))
             FROM pg_class c WHERE relkind = 'r'
              AND (c.oid = {0} OR c.oid IN (SELECT relid FROM pg_partition_tree({0})))",
            captured.oid
        );
        let [rows, is_unlogged, lacks_identity, identity_lacks_key, child] =
            connection.query_one(&sql).await?;
        let description = catalog::describe(&mut connection, settings, &captured).await?;
        let names = || description.columns.iter().map(|column| &*column.attribute.name);
        let field =
            |name| (settings.field_names.field(name), !description.includes(name, settings));
        let fields = names().map(field).collect();
        let mut references = reference_columns(&mut connection, captured.oid).await?;
        references
            .retain(|name| description.includes(name, settings) || description.key.contains(name));
        let stale = (!references.is_empty()).then(|| {
            let advice = match references.iter().any(|name| description.key.contains(name)) {
                true => "remove the table, and add it again with a new Iceberg table",
                false => "request a snapshot of the table, as docs/connect/signals.md describes",
            };
            format!(
                "has columns that refer to database objects, as regclass does: {}. The WAL has no \
                 change of a row when its object is renamed or dropped, so the copy keeps the old \
                 name. After such a change, {advice}",
                references.join(", ")
            )
        });
        let all = description.family.observed.layout.columns.iter().map(|it| &*it.name);
        let is_omitted =
            |name: &&str| names().all(|it| it != *name) && description.includes(name, settings);
        let omitted = Vec::from_iter(all.filter(is_omitted)).join(", ");
        let omitted = (!omitted.is_empty()).then(|| {
            format!(
                "is copied without {omitted}, because PostgreSQL streams no such generated column"
            )
        });
        let warning = omitted.into_iter().chain(stale).reduce(|a, b| format!("{a}. It also {b}"));
        let has_own_key = names::custom_key(settings, &captured.id(), names()).is_none();
        let is_nullable = description.is_key_nullable && has_own_key;
        let table = Table::new(description, settings);
        let key = Vec::from_iter(table.iter().flat_map(Table::key_names).map(str::to_owned));
        let obstacle = match table {
            Err(error) => Some(format!("cannot be captured: {error}")),
            Ok(_) if key.is_empty() || is_nullable => Some(NO_KEY.to_owned()),
            Ok(_) if is_unlogged == "t" => Some(
                "is unlogged, so the WAL lacks its changes; run ALTER TABLE … SET LOGGED".into(),
            ),
            Ok(_) if !child.is_empty() => Some(format!(
                "has the inheritance child {child}, whose rows its copy would lack; mirror that \
                 table too, which gets a copy of its own"
            )),
            Ok(_) if identity_lacks_key == "t" && has_own_key => Some(
                "has a replica identity without its primary key, so a delete would name no row; \
                 run ALTER TABLE … REPLICA IDENTITY DEFAULT"
                    .to_owned(),
            ),
            Ok(_) => (lacks_identity == "t").then(|| {
                "has no replica identity, so only its inserts are captured; add a primary key that \
                 is not deferrable, or run ALTER TABLE … REPLICA IDENTITY FULL"
                    .to_owned()
            }),
        };
        let topic = names::table_topic(settings, &captured.schema, &captured.name);
        let (name, rows) = (captured.id(), parse(&rows)?);
        tables.push(CapturedTable { name, topic, key, rows, obstacle, warning, fields });
    }
    connection.close().await;
    Ok(tables)
}

/// The connector's position, unless a snapshot is due.
fn position(settings: &Settings, offsets: &SourceOffsets) -> Result<Option<Position>> {
    let Some(offset) = offsets.get(&partition(&settings.prefix)) else { return Ok(None) };
    let is_behind =
        watch::is_behind(settings, offset, offsets)? || repair::is_behind(settings, offset)?;
    Ok(Some(Position::from_offset(offset)?).filter(|it| !it.is_snapshot_pending && !is_behind))
}

/// A connector confirms its slot up to its committed offset.
async fn slot_backlog(config: &Config, environment: &Environment) -> Result<Option<u64>> {
    let settings = postgres::Settings::of_capture(config)?;
    let client = postgres::connect(&settings, &environment.sandbox).await?;
    let sql = "SELECT pg_catalog.pg_wal_lsn_diff(
                   CASE WHEN pg_catalog.pg_is_in_recovery() THEN pg_catalog.pg_last_wal_replay_lsn()
                        ELSE pg_catalog.pg_current_wal_lsn() END, confirmed_flush_lsn)::int8
               FROM pg_catalog.pg_replication_slots WHERE slot_name = $1";
    let slot = config.text("slot.name");
    let row = client.query_opt(sql, &[&slot]).await.map_err(|error| classify(&error))?;
    Ok(row.and_then(|it| it.get::<_, Option<i64>>(0)).map(|bytes| bytes.max(0).unsigned_abs()))
}

struct Rows {
    settings: Arc<Settings>,
    snapshot: Snapshot,
    emitter: Emitter,
    /// Every transaction that the snapshot sees has committed before this LSN.
    end: Lsn,
}

async fn open(
    config: &Config,
    environment: &Environment,
    offsets: &SourceOffsets,
    pins: PinSource,
    names: &[String],
) -> Result<Box<dyn Reading>> {
    let settings = Arc::new(Settings::new(config)?);
    let mut emitter = Emitter::new(settings.clone(), Report::default());
    let offset = offsets.get(&partition(&settings.prefix));
    emitter.pins = pins::open(&settings, &environment.sandbox, pins, offset).await?;
    emitter.pins.handle_skip();
    let mut lookup = Connection::open(&settings, &environment.sandbox, Mode::Sql).await?;
    let mut tables = emitted(&mut lookup, &settings).await?;
    tables.retain(|table| names.contains(&table.id()));
    if tables.len() != names.len() {
        return Err(Error::fatal("the table is no longer captured"));
    }
    let connection = Connection::open(&settings, &environment.sandbox, Mode::Sql).await?;
    let selection = tables.iter().map(|table| (table.oid, Vec::new())).collect();
    let snapshot = Snapshot::without_slot(connection, settings.clone(), selection).await?;

    // The insert position also covers commits that are visible before they are flushed.
    let sql = "SELECT current_setting('wal_block_size'),
                      CASE WHEN pg_is_in_recovery() THEN pg_last_wal_replay_lsn()
                           ELSE pg_current_wal_insert_lsn() END";
    let [page_bytes, lsn] = lookup.query_one(sql).await?;
    let end = Lsn::parse(&lsn).and_then(|lsn| lsn.reachable(page_bytes.parse().ok()?));
    let end = end.ok_or_else(malformed)?;
    lookup.execute(&end.flush_sql()).await?;
    lookup.close().await;
    Ok(Box::new(Rows { settings, snapshot, emitter, end }))
}

impl Reading for Rows {
    fn is_captured(&self, offsets: &SourceOffsets) -> Result<bool> {
        let position = position(&self.settings, offsets)?;
        Ok(position.is_some_and(|it| it.resume >= self.end || !self.settings.streams()))
    }

    fn next(&mut self) -> BoxFuture<'_, Result<(Vec<Record>, bool)>> {
        Box::pin(async {
            let deadline = Instant::now() + BATCH_TIMEOUT;
            let is_last = self.snapshot.read(&mut self.emitter, deadline).await?;
            Ok((self.emitter.take_exact_records()?, is_last))
        })
    }

    fn report(&self) -> &Report {
        &self.emitter.report
    }
}
