//! Reads the chunks of one table, each in a short read-only transaction.
//!
//! A chunk is a range of the ordering columns, so rows with equal values are never split between
//! two chunks. Rows with a null in one of those columns belong to the last chunk.

use std::{collections::BTreeSet, sync::Arc};

use ottla_connect_api::{Error, Result, Sandbox};
use ottla_connect_database::postgres::{quote_identifier, quote_literal, quote_table};

use super::window::{Cells, Chunk, Visibility};
use crate::{
    pins::hidden_order,
    postgres::{
        MAX_BATCH_BYTES,
        catalog::{self, Captured, parse},
        connection::{Connection, Mode},
        pgoutput::{self, Cell, malformed},
        position::Lsn,
        settings::Settings,
        snapshot,
        table::{Description, Table},
    },
    signal::{Cursor, Job},
};

/// Chunks start small, because the size of the rows is unknown.
const FIRST_CHUNK_ROWS: usize = 16;
const MAX_KEY_BYTES: usize = 16 << 10;

/// How the rows of a chunk are converted, and where the table continues after them.
pub(super) struct Layout {
    pub table: Table,
    /// For each column, whether the rows have its values.
    pub is_read: Vec<bool>,
    pub is_partitioned: bool,
    /// `None` after the last chunk.
    pub next: Option<Cursor>,
}

pub(super) enum Step {
    /// Transactions that were writing at the start are still open. Has their process IDs.
    Waiting(String),
    /// The chunk was too large, and the next one is smaller.
    Shrunk,
    Read(Chunk, Box<Layout>),
}

pub(super) struct Reader {
    pub captured: Captured,
    connection: Connection,
    settings: Arc<Settings>,
    /// The transactions to wait for, once they are known.
    writers: Option<BTreeSet<String>>,
    limit: usize,
}

impl Reader {
    pub(super) async fn open(
        settings: Arc<Settings>,
        sandbox: &Sandbox,
        job: &Job,
    ) -> Result<Self> {
        // The stream works with the same login, so this may pass.
        let opened = Connection::open(&settings, sandbox, Mode::Sql).await;
        let mut connection = opened.map_err(Error::retriable)?;
        connection.is_read_only = true;
        // The stream waits for each query.
        connection.execute("SET lock_timeout = '1s'").await?;
        let captured = (catalog::captured(&mut connection, &settings).await?.into_iter())
            .find(|table| job.is_for(&table.schema, &table.name) && table.is_published)
            .ok_or_else(|| Error::fatal("the table is no longer captured and published"))?;
        let limit = settings.chunk_rows.min(FIRST_CHUNK_ROWS);
        Ok(Self { captured, connection, settings, writers: None, limit })
    }

    /// After an error, drop the reader.
    pub(super) async fn step(&mut self, job: &Job) -> Result<Step> {
        if let Some(processes) = self.earlier_writers().await? {
            return Ok(Step::Waiting(processes));
        }
        let (visibility, high_watermark) = self.begin().await?;
        let read = self.read(job).await?;
        self.connection.execute(&format!("COMMIT; {}", high_watermark.flush_sql())).await?;
        Ok(read.map_or(Step::Shrunk, |(rows, layout)| {
            Step::Read(Chunk { visibility, high_watermark, rows }, Box::new(layout))
        }))
    }

    /// Such a transaction may have been streamed by an earlier task and not be visible yet, or may
    /// have written before the table was published. It holds its lock until it is visible.
    async fn earlier_writers(&mut self) -> Result<Option<String>> {
        if self.writers.as_ref().is_some_and(BTreeSet::is_empty) {
            return Ok(None);
        }
        let oid = self.captured.oid;
        let sql = format!(
            "SELECT DISTINCT virtualtransaction, coalesce(pid::text, 'prepared') FROM pg_locks
             WHERE granted AND mode IN ('RowExclusiveLock', 'AccessExclusiveLock')
               AND database = (SELECT oid FROM pg_database WHERE datname = current_database())
               AND (relation = {oid} OR relation IN (SELECT relid FROM pg_partition_tree({oid})))"
        );
        let mut open: Vec<[String; 2]> = self.connection.query(&sql).await?;
        open.retain(|[id, _]| self.writers.as_ref().is_none_or(|earlier| earlier.contains(id)));
        self.writers = Some(open.iter().map(|[id, _]| id.clone()).collect());
        let processes: Vec<_> = open.iter().take(10).map(|[_, process]| &**process).collect();
        Ok((!open.is_empty()).then(|| processes.join(", ")))
    }

    /// Starts the transaction, and returns its watermarks.
    async fn begin(&mut self) -> Result<(Visibility, Lsn)> {
        let Captured { oid, schema, name, .. } = &self.captured;
        // The insert position also covers commits that are visible before they are flushed.
        let sql = "BEGIN READ ONLY ISOLATION LEVEL REPEATABLE READ;
             SELECT txid_current_snapshot(), pg_is_in_recovery(), current_setting('wal_block_size'),
                    CASE WHEN pg_is_in_recovery() THEN pg_last_wal_replay_lsn()
                         ELSE pg_current_wal_insert_lsn() END";
        let same = format!(
            "SELECT {}::regclass::oid = {oid}",
            quote_literal(&quote_table(schema, name)?)?
        );
        let [snapshot, is_standby, page_bytes, lsn] = self.connection.query_one(sql).await?;
        snapshot::lock(&mut self.connection, std::slice::from_ref(&self.captured)).await?;
        if self.connection.query_one(&same).await? != ["t"] {
            return Err(Error::retriable("another table has taken its name"));
        }
        let visibility = Visibility::parse(&snapshot, is_standby == "t").ok_or_else(malformed)?;
        let lsn = Lsn::parse(&lsn).ok_or_else(malformed)?;
        let high_watermark = lsn.reachable(parse(&page_bytes)?).ok_or_else(malformed)?;
        Ok((visibility, high_watermark))
    }

    /// Returns `None` if the chunk is too large.
    async fn read(&mut self, job: &Job) -> Result<Option<(Vec<Cells>, Layout)>> {
        let description =
            catalog::describe(&mut self.connection, &self.settings, &self.captured).await?;
        self.set_search_path(&description, job).await?;
        let table = Table::new(description, &self.settings)?;
        let order = Order::new(&table, &self.settings, self.captured.oid, job)?;
        let filter = job.filter.as_deref().unwrap_or("true");
        let from = format!("FROM {} WHERE ({filter}\n)", self.captured.sql()?);
        let (range, next) = self.range(&order, &from, job).await?;

        let Description { columns, key, .. } = &table.description;
        let (mut is_read, mut list) = (Vec::new(), Vec::new());
        for (index, column) in columns.iter().enumerate() {
            // The user needs no privilege on an excluded column.
            let name = &column.attribute.name;
            is_read.push(table.uses(index) || key.contains(name));
            list.push(if is_read[index] { quote_identifier(name)? } else { "NULL".to_owned() });
        }
        let sql =
            format!("SELECT {} {from} AND ({range}) ORDER BY {}", list.join(", "), order.list(""));
        let (rows, bytes) = self.rows(&sql).await?;
        if let Some(check) = self.captured.late_partition_sql(&self.settings)
            && self.connection.query_one(&format!("SELECT {check}")).await? != ["f"]
        {
            return Err(catalog::late_partition());
        }
        if bytes > MAX_BATCH_BYTES && rows.is_empty() {
            if self.limit == 1 {
                return Err(Error::fatal(
                    "more than 4 MiB of rows have the same value, or null, in the columns that \
                     order the table; set a surrogate-key that is unique, or use a blocking snapshot",
                ));
            }
            self.limit = (self.limit / 4).max(1);
            return Ok(None);
        }
        if bytes < MAX_BATCH_BYTES / 4 {
            self.limit = (2 * self.limit).min(self.settings.chunk_rows);
        }
        let is_partitioned = self.captured.is_partitioned;
        Ok(Some((rows, Layout { table, is_read, is_partitioned, next })))
    }

    /// Makes the operators of an extension's types visible. Otherwise `>` would compare a `citext`
    /// as text, unlike `ORDER BY`, and rows would be skipped. A filter also gets the user's path.
    async fn set_search_path(&mut self, description: &Description, job: &Job) -> Result<()> {
        let types: Vec<_> = description.types.by_oid.keys().map(u32::to_string).collect();
        let sql = format!(
            "SELECT set_config('search_path', concat_ws(', ', 'pg_catalog',
                 (SELECT string_agg(DISTINCT opcnamespace::regnamespace::text, ', ') FROM pg_opclass
                  WHERE opcdefault AND opcintype = ANY ('{{{}}}'::oid[])),
                 (SELECT nullif(reset_val, '') FROM pg_settings WHERE name = 'search_path' AND {}),
                 'pg_temp'), true)",
            types.join(","),
            job.filter.is_some()
        );
        self.connection.execute(&sql).await
    }

    /// Returns the condition for the rows of the next chunk, and the cursor after them.
    async fn range(
        &mut self,
        order: &Order,
        from: &str,
        job: &Job,
    ) -> Result<(String, Option<Cursor>)> {
        let (list, has_null) = (order.list(""), order.has_null());
        let width = order.columns.len();
        let cursor = job.cursor.as_ref().filter(|cursor| {
            cursor.order == order.id && cursor.last.len() == width && cursor.max.len() == width
        });
        let mut start = format!("NOT ({has_null})");
        let max = if let Some(cursor) = cursor {
            start += &format!(" AND {}", order.compare(">", &cursor.last)?);
            Some(cursor.max.clone())
        } else {
            let descending = order.list(" DESC");
            self.key(&format!("SELECT {list} {from} AND {start} ORDER BY {descending}")).await?
        };
        let Some(max) = max else { return Ok((has_null, None)) };
        let rest = format!("{start} AND {}", order.compare("<=", &max)?);
        let skipped = self.limit - 1;
        let sql = format!("SELECT {list} {from} AND {rest} ORDER BY {list} OFFSET {skipped}");
        let Some(last) = self.key(&sql).await? else {
            return Ok((format!("{rest} OR {has_null}"), None));
        };
        if cursor.is_some_and(|cursor| cursor.last == last) {
            return Err(Error::fatal("the table's order does not advance; set a surrogate-key"));
        }
        let range = format!("{start} AND {}", order.compare("<=", &last)?);
        Ok((range, Some(Cursor { order: order.id.clone(), last, max })))
    }

    /// The first row of a query for the ordering columns.
    async fn key(&mut self, sql: &str) -> Result<Option<Vec<String>>> {
        let (mut rows, bytes) = self.rows(&format!("{sql} LIMIT 1")).await?;
        if bytes > MAX_KEY_BYTES {
            return Err(Error::fatal("a key exceeds 16 KiB; set a shorter surrogate-key"));
        }
        Ok(rows.pop().map(|row| row.into_iter().flatten().collect()))
    }

    /// Returns the rows and their size. There are none if several rows exceed the size of a batch.
    async fn rows(&mut self, sql: &str) -> Result<(Vec<Cells>, usize)> {
        let (mut rows, mut bytes) = (Vec::new(), 0);
        let collect = |body: &[u8]| {
            let is_first = bytes == 0;
            bytes += body.len();
            if is_first || bytes <= MAX_BATCH_BYTES {
                let text =
                    |cell| if let Cell::Text(text) = cell { Some(text.into()) } else { None };
                rows.push(pgoutput::data_row(body)?.into_iter().map(text).collect());
            } else {
                rows.clear();
            }
            Ok(())
        };
        self.connection.run(sql, collect).await?;
        Ok((rows, bytes))
    }
}

/// The columns that order a table.
struct Order {
    /// See [`Cursor::order`].
    id: String,
    /// Each quoted name, with whether the column may be null.
    columns: Vec<(String, bool)>,
}

impl Order {
    fn new(table: &Table, settings: &Settings, oid: u32, job: &Job) -> Result<Self> {
        let description = &table.description;
        let names = job.surrogate_key.as_ref().map_or(&description.key[..], std::slice::from_ref);
        if names.is_empty() {
            return Err(Error::fatal(
                "the table has no primary key; set a surrogate-key, or use a blocking snapshot",
            ));
        }
        let mut order = Self { id: oid.to_string(), columns: Vec::new() };
        for name in names {
            let find = |name: &str| description.columns.iter().find(|it| it.attribute.name == name);
            let column = find(name).or_else(|| find(name.trim_matches('"'))).ok_or_else(|| {
                Error::fatal(format!(
                    "the table has no column '{name:.100}'; correct surrogate-key"
                ))
            })?;
            let attribute = &column.attribute;
            let id = format!("{}.{}", table.id, attribute.name);
            if !description.includes(&attribute.name, settings) {
                return Err(hidden_order(&id));
            }
            order.id += &format!(" {}:{}", attribute.name, attribute.type_oid);
            order.columns.push((quote_identifier(&attribute.name)?, column.is_optional));
        }
        Ok(order)
    }

    fn list(&self, suffix: &str) -> String {
        let names: Vec<_> =
            self.columns.iter().map(|(name, _)| format!("{name}{suffix}")).collect();
        names.join(", ")
    }

    fn has_null(&self) -> String {
        let optional = self.columns.iter().filter(|(_, is_optional)| *is_optional);
        optional.fold("false".to_owned(), |sql, (name, _)| format!("{sql} OR {name} IS NULL"))
    }

    /// Each `CASE` has its column's base type, and the planner removes it. A bare literal would get
    /// the operator's type, such as `oid` for a `regclass`, and a domain over an enum has no operator.
    fn compare(&self, operator: &str, key: &[String]) -> Result<String> {
        let (mut columns, mut literals) = (Vec::new(), Vec::new());
        for ((name, _), text) in self.columns.iter().zip(key) {
            columns.push(format!("CASE WHEN true THEN {name} END"));
            literals.push(format!("CASE WHEN false THEN {name} ELSE {} END", quote_literal(text)?));
        }
        Ok(format!("({}) {operator} ({})", columns.join(", "), literals.join(", ")))
    }
}
