//! Reads the chunks of an incremental snapshot, and places them in the stream.
//!
//! The stream pauses while a chunk is read, and the query sees every transaction that was streamed.
//! The chunk is then held until the stream reaches the end that the binlog had after the query. A
//! streamed change has the whole row, so it supersedes the held one.
//!
//! Invariants: the records of a row never go back in time, and each row that the query saw is
//! emitted or superseded.

use std::{collections::BTreeMap, time::Duration};

use ottla_connect_api::{Error, Result};
use ottla_connect_database::mysql::{Client, Failure, quote_identifier, quote_table};
use tokio::time::{Instant, sleep};

use super::{
    envelope::{Emitter, Place},
    gaps::Gaps,
    position::Point,
    server::{self, Facts},
    stream::Name,
    table::{Format, Image, Table},
    task::State,
    types::Column,
};
use crate::{
    MAX_BATCH_BYTES,
    envelope::Mark,
    pins::hidden_order,
    signal::{Cursor, Job},
    values::{from_hex, to_hex},
};

const MAX_KEY_BYTES: usize = 16 << 10;
const VISIBILITY_TIMEOUT: Duration = Duration::from_secs(1);

pub(super) struct Chunk {
    /// The stream must reach this point before the rows are emitted.
    pub watermark: Point,
    pub table: Table,
    rows: Vec<Option<Image>>,
    /// The positions of the rows by their identities, from the first change.
    index: Option<BTreeMap<String, usize>>,
    /// `None` after the last chunk.
    next: Option<Cursor>,
}

impl Chunk {
    /// Drops the row that a change supersedes. Returns `false` if the chunk must be read again,
    /// because the change's records do not stand for the row.
    pub(super) fn supersede(&mut self, old: &Image, may_be_skipped: bool) -> bool {
        // Bad rows can share an identity, because their inexact values are null.
        if old.error.is_some() && !(old.has_exact_key && self.table.has_unique_key) {
            return false;
        }
        let is_keyed = self.table.has_unique_key;
        let identity =
            |row: &Image| format!("{:?}", if is_keyed { &row.key.value } else { &row.value });
        let index = self.index.get_or_insert_with(|| {
            let rows = self.rows.iter().enumerate();
            rows.filter_map(|(at, row)| Some((identity(row.as_ref()?), at))).collect()
        });
        let Some(at) = index.get(&identity(old)) else { return true };
        self.rows[*at] = None;
        is_keyed && !may_be_skipped
    }

    /// Emits the rows, and returns the cursor after them.
    pub(super) fn release(self, emitter: &mut Emitter, gaps: &mut Gaps) -> Option<Cursor> {
        gaps.handle_key(&self.table, &mut emitter.output.repairs);
        emitter.place =
            Place::snapshot(Mark::Incremental, self.watermark.at, emitter.output.now_ms);
        self.rows.into_iter().flatten().for_each(|row| emitter.read(&self.table, row));
        self.next
    }

    /// Reads about `limit` rows. Returns `None` if they are too large, and adapts `limit`.
    pub(super) async fn read(
        state: &mut State,
        job: &Job,
        limit: &mut usize,
    ) -> Result<Option<Self>, Failure> {
        let (client, catalog) = state.lookup.open().await?;
        let facts = Facts::read(client).await?;
        await_streamed(client, &facts, &state.tracker.stored.point).await?;
        let from = quote_table(&job.schema, &job.table)?;
        client.execute("SET TRANSACTION ISOLATION LEVEL REPEATABLE READ").await?;
        client.execute("START TRANSACTION READ ONLY").await?;
        // It keeps the table's columns as they are.
        client.execute(&format!("SELECT 1 FROM {from} LIMIT 0")).await?;
        let definition = catalog.table(client, &job.schema, &job.table).await?;
        let definition = (definition.filter(|_| state.settings.emits(&job.schema, &job.table)))
            .ok_or_else(|| Error::fatal("the table is no longer captured"))?;
        let name = Name { database: job.schema.clone(), table: job.table.clone() };
        let mut table = Table::new(name, definition, &state.emitter)?;
        // The line break ends a comment in the filter.
        let from = format!("FROM {from} WHERE ({}\n)", job.filter.as_deref().unwrap_or("TRUE"));
        let order = Order::new(&table, job)?;
        let (range, next) = order.range(client, &from, job, *limit).await?;
        let sql = format!(
            "SELECT {} {from} AND ({range}) ORDER BY {}",
            table.select_list(|_| true),
            order.list("")
        );
        client.start_query(&sql).await?;
        let (mut rows, mut bytes) = (Vec::new(), 0);
        while let Some(row) = client.next_row().await? {
            bytes += row.size();
            if bytes > MAX_BATCH_BYTES && !rows.is_empty() {
                state.lookup.close();
                if *limit == 1 {
                    return Err(Failure::Other(Error::fatal(
                        "the rows with one value, or null, in the ordering columns exceed 4 MiB; \
                         set a unique surrogate-key, or use a blocking snapshot",
                    )));
                }
                *limit = (*limit / 4).max(1);
                return Ok(None);
            }
            rows.push(Some(table.image(&row.values().collect::<Vec<_>>(), Format::Text)?));
        }
        client.execute("COMMIT").await?;
        if bytes < MAX_BATCH_BYTES / 4 {
            *limit = (2 * *limit).min(state.settings.chunk_rows);
        }
        Ok(Some(Self { watermark: facts.end(client).await?, table, rows, index: None, next }))
    }
}

/// Waits until queries see the transactions before `streamed`.
async fn await_streamed(client: &mut Client, facts: &Facts, streamed: &Point) -> Result<()> {
    if !facts.is_mariadb && (!facts.has_gtids() || streamed.gtids.is_none()) {
        return server::await_commits(client, VISIBILITY_TIMEOUT).await;
    }
    let deadline = Instant::now() + VISIBILITY_TIMEOUT;
    loop {
        let is_visible = if facts.is_mariadb {
            let visible = facts.visible(client).await?;
            visible.server == streamed.server && visible.at >= streamed.at
        } else {
            let executed = facts.end(client).await?.gtids.unwrap_or_default();
            streamed.gtids.as_ref().is_some_and(|it| it.is_subset(&executed))
        };
        if is_visible {
            return Ok(());
        } else if Instant::now() > deadline {
            return Err(server::uncommitted());
        }
        sleep(Duration::from_millis(5)).await;
    }
}

/// The columns that order a table, each with its quoted name. A chunk is a range of their values,
/// and rows with a null in one of them belong to the last chunk.
struct Order(Vec<(Column, String)>);

impl Order {
    fn new(table: &Table, job: &Job) -> Result<Self> {
        let all = &table.definition.columns;
        let columns: Vec<_> =
            match job.surrogate_key.as_deref().map(|it| it.trim_matches(['`', '"'])) {
                Some(name) => all.iter().filter(|it| it.name.eq_ignore_ascii_case(name)).collect(),
                None => table.definition.unique.iter().map(|index| &all[*index]).collect(),
            };
        if columns.is_empty() {
            return Err(Error::fatal(
                "the table has no primary key, or no column with the name in surrogate-key; set \
                 that to a column, or use a blocking snapshot",
            ));
        }
        if let Some(column) = columns.iter().find(|it| !table.publishes(&it.name)) {
            return Err(hidden_order(&format!("{}.{}", table.id, column.name)));
        }
        let quoted = |column: &Column| Ok((column.clone(), quote_identifier(&column.name)?));
        columns.into_iter().map(quoted).collect::<Result<_>>().map(Self)
    }

    fn list(&self, suffix: &str) -> String {
        self.0.iter().map(|(_, name)| format!("{name}{suffix}")).collect::<Vec<_>>().join(", ")
    }

    /// The rows after a key, which has the text of its values in hexadecimal, or those up to it.
    /// The servers use no index for a comparison of whole rows.
    fn bound(&self, key: &[String], is_after: bool) -> String {
        let (operator, equal) = if is_after { (">", "FALSE") } else { ("<", "TRUE") };
        self.0.iter().zip(key).rev().fold(equal.to_owned(), |rest, ((column, name), value)| {
            let value = column.literal(&from_hex(value).unwrap_or_default());
            format!("({name} {operator} {value} OR {name} = {value} AND {rest})")
        })
    }

    /// Returns the condition for the rows of the next chunk, and the cursor after them.
    async fn range(
        &self,
        client: &mut Client,
        from: &str,
        job: &Job,
        limit: usize,
    ) -> Result<(String, Option<Cursor>), Failure> {
        let order = self.list("");
        let nulls = self.0.iter().filter(|(column, _)| column.is_optional);
        let has_null =
            nulls.fold("FALSE".to_owned(), |sql, (_, name)| format!("{sql} OR {name} IS NULL"));
        let fits = |it: &&Cursor| {
            it.order == order && [&it.last, &it.max].iter().all(|it| it.len() == self.0.len())
        };
        let cursor = job.cursor.as_ref().filter(fits);
        let after = cursor.map_or("TRUE".to_owned(), |it| self.bound(&it.last, true));
        let start = format!("NOT ({has_null}) AND {after}");
        let max = match cursor {
            Some(cursor) => Some(cursor.max.clone()),
            None => {
                self.key(
                    client,
                    &format!("{from} AND {start} ORDER BY {} LIMIT 1", self.list(" DESC")),
                )
                .await?
            }
        };
        let Some(max) = max else { return Ok((has_null, None)) };
        let rest = format!("{start} AND {}", self.bound(&max, false));
        let sql = format!("{from} AND {rest} ORDER BY {order} LIMIT {}, 1", limit - 1);
        match self.key(client, &sql).await? {
            None => Ok((format!("{rest} OR {has_null}"), None)),
            Some(last) if cursor.is_some_and(|it| it.last == last) => {
                Err(Error::fatal("the table's order does not advance; set a surrogate-key").into())
            }
            Some(last) => Ok((
                format!("{start} AND {}", self.bound(&last, false)),
                Some(Cursor { order, last, max }),
            )),
        }
    }

    async fn key(&self, client: &mut Client, from: &str) -> Result<Option<Vec<String>>, Failure> {
        let list: Vec<_> = self.0.iter().map(|(column, _)| column.select()).collect();
        let row = client.query(&format!("SELECT {} {from}", list.join(", "))).await?.pop();
        if row.as_ref().is_some_and(|row| row.size() > MAX_KEY_BYTES) {
            return Err(Error::fatal("a key exceeds 16 KiB; set a shorter surrogate-key").into());
        }
        Ok(row.map(|row| row.values().map(|it| to_hex(it.unwrap_or_default())).collect()))
    }
}
