//! Detects a table that has lost its rows although the catalog shows no new table.
//!
//! `TRUNCATE` leaves no trace in MySQL's catalog, and `DELETE` none in any. MySQL also has no identity that
//! tells a new table from a rebuilt one. So a note has the primary key of one row, the *witness*. That is the
//! highest key, which an old dump most likely lacks. Without a usable key, any row is the witness.
//!
//! Invariant: a transaction of the sink that removes the witness notes another, or that no row is left.
//! Each that removes rows locks the note before it looks, so the last one to commit sees all deletes.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use ottla_client::Partition;
use ottla_connect_api::{Error, Result};
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use super::{
    options::Options,
    progress::{Note, Progress},
    table::{Column, Table, TableName},
};
use crate::session::{Cause, Dialect, Fault, Session};

/// The start of a note's name and of its text. Both are a stored format.
const PREFIX: &str = "row:";
/// How often a table on MySQL gets its highest key as a new witness. On PostgreSQL, any row serves.
const RENEWAL: Duration = Duration::from_secs(if cfg!(test) { 0 } else { 10 });

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct Witness {
    /// The [`label`] and the text of each key column, or none if any row serves, because the table
    /// has no key or that text does not find the row. `None` if the table is empty.
    key: Option<Vec<(String, String)>>,
    /// Grows with each change of the note.
    version: u64,
    /// The table's. It is the note's number.
    #[serde(skip)]
    identity: i64,
}

/// What a table's note shows.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Verdict {
    /// It has no note, or cannot be checked.
    Unknown,
    /// A user may have deleted the witness, but not every row.
    Intact,
    Emptied,
    /// Its identity has changed, and it lacks the witness.
    Replaced,
}

/// One task's view of the notes. Tables are named by their IDs.
#[derive(Default)]
pub(super) struct Witnesses {
    /// What this task has noted last, and when. It only saves queries, so it may be outdated.
    last: BTreeMap<i64, (Witness, Instant)>,
    /// The tables whose keys the user may not read.
    unreadable: BTreeSet<i64>,
}

impl Witnesses {
    /// Runs outside a transaction.
    pub(super) async fn verify(
        &mut self,
        client: &Session,
        progress: &Progress,
        table: &Table,
        options: &Options,
    ) -> Result<Verdict> {
        if !self.covers(table, progress, options) {
            return Ok(Verdict::Unknown);
        }
        let verdict = verify(client, progress, table, options).await;
        verdict.or_else(|fault| self.give_up(table, fault).map(|_| Verdict::Unknown))
    }

    /// Precedes a transaction's writes, and keeps `table` from being truncated until the commit. Returns
    /// false if the transaction must be rolled back, and the table verified.
    pub(super) async fn admit(
        &mut self,
        client: &Session,
        progress: &Progress,
        table: &Table,
        options: &Options,
    ) -> Result<bool> {
        if !self.covers(table, progress, options) {
            return Ok(true);
        }
        let admit = async {
            if let Some((last, _)) = self.last.get(&table.id)
                && last.is_in(client, table).await? == Some(true)
            {
                return Ok(true);
            }
            self.last.remove(&table.id);
            let verdict = verify(client, progress, table, options).await?;
            Ok(matches!(verdict, Verdict::Unknown | Verdict::Intact))
        };
        admit.await.or_else(|fault| self.survives(client, table, fault))
    }

    /// Follows a transaction's writes, in the order of the tables' IDs. Returns false if the transaction
    /// must be rolled back.
    pub(super) async fn update(
        &mut self,
        client: &Session,
        progress: &Progress,
        (table, partition): (&Table, &Partition),
        removes_rows: bool,
        options: &Options,
    ) -> Result<bool> {
        let is_recent = self.last.get(&table.id).is_some_and(|(last, time)| {
            last.identity == table.identity
                && (client.dialect() == Dialect::Postgres || time.elapsed() < RENEWAL)
        });
        if is_recent && !removes_rows || !self.covers(table, progress, options) {
            return Ok(true);
        }
        match renew(client, progress, (table, partition), is_recent).await {
            Ok(new) => {
                self.last.extend(new.map(|witness| (table.id, (witness, Instant::now()))));
                Ok(true)
            }
            Err(fault) => self.survives(client, table, fault),
        }
    }

    fn covers(&self, table: &Table, progress: &Progress, options: &Options) -> bool {
        progress.is_usable()
            && needs_witness(table, options)
            && !self.unreadable.contains(&table.id)
    }

    /// Whether the transaction can continue after `fault`.
    fn survives(&mut self, client: &Session, table: &Table, fault: Fault) -> Result<bool> {
        Ok(self.give_up(table, fault)? && client.dialect() == Dialect::MySql)
    }

    /// Stops checking `table`, unless `fault` only shows that its definition has changed.
    fn give_up(&mut self, table: &Table, Fault { error, cause }: Fault) -> Result<bool> {
        if matches!(cause, Cause::MissingTable | Cause::MissingColumn) {
            return Ok(false);
        }
        if matches!(error, Error::Retriable(_)) {
            return Err(error);
        }
        tracing::warn!(table = %table.name, %error, "cannot check whether a table loses its rows");
        self.unreadable.insert(table.id);
        Ok(true)
    }
}

/// Notes, in the current transaction, that `table` has all of its rows.
pub(super) async fn replace(
    client: &Session,
    progress: &Progress,
    (table, partition): (&Table, &Partition),
    options: &Options,
) -> Result<()> {
    if !needs_witness(table, options) {
        return forget(client, progress, &table.name).await;
    }
    Ok(renew(client, progress, (table, partition), false).await.map(drop)?)
}

/// Accepts the rows that a table has now. The next transaction notes one.
pub(super) async fn forget(client: &Session, progress: &Progress, name: &TableName) -> Result<()> {
    progress.remove_note(client, &note_name(name)).await
}

/// A table that is no copy may be emptied on purpose, and PostgreSQL's identity shows a new one.
fn needs_witness(table: &Table, options: &Options) -> bool {
    let is_wanted =
        options.replaces_rows() || options.creates_tables && options.dialect() == Dialect::MySql;
    // These lose or hide rows without a write of the sink to this table.
    let found = &table.dependencies;
    is_wanted && !(found.is_view || found.has_policies || found.is_deleted_by_cascade)
}

async fn verify(
    client: &Session,
    progress: &Progress,
    table: &Table,
    options: &Options,
) -> Result<Verdict, Fault> {
    let name = note_name(&table.name);
    let noted = Witness::parse(progress.note(client, &name).await?);
    // It also runs without a note, to find a missing privilege outside a transaction.
    let is_empty = highest_key(client, table).await?.is_none();
    let Some(noted) = noted else { return Ok(Verdict::Unknown) };
    let verdict = if noted.key.is_none() {
        Verdict::Intact
    } else if noted.identity != table.identity
        && (is_empty || noted.is_in(client, table).await? == Some(false))
    {
        Verdict::Replaced
    } else if is_empty && options.replaces_rows() {
        Verdict::Emptied
    } else {
        Verdict::Intact
    };
    // Another task may have removed the witness meanwhile.
    let is_lost = verdict != Verdict::Intact
        && Witness::parse(progress.note(client, &name).await?) == Some(noted);
    Ok(if is_lost { verdict } else { Verdict::Intact })
}

/// Notes the highest key. With `may_keep`, it returns `None` instead if the witness still exists.
async fn renew(
    client: &Session,
    progress: &Progress,
    (table, partition): (&Table, &Partition),
    may_keep: bool,
) -> Result<Option<Witness>, Fault> {
    let name = note_name(&table.name);
    let stored = progress.lock_note(client, &name).await?;
    if stored.is_none() {
        // Only a row can be locked.
        progress.store_notes(client, &[Note::new(partition, name.clone())]).await?;
    }
    let old = Witness::parse(stored);
    if let Some(old) = old.as_ref().filter(|_| may_keep)
        && old.is_in(client, table).await? == Some(true)
    {
        return Ok(None);
    }
    let (key, version) =
        (highest_key(client, table).await?, old.as_ref().map_or(0, |it| it.version));
    let mut new = Witness { key, version, identity: table.identity };
    // The text of a float may not equal it.
    if old.as_ref() != Some(&new) && new.is_in(client, table).await? == Some(false) {
        new.key = Some(Vec::new());
    }
    if old.as_ref() != Some(&new) {
        new.version += 1;
        let text = format!("{PREFIX}{}", serde_json::json!(new));
        let note = Note { text, number: new.identity, ..Note::new(partition, name) };
        progress.store_notes(client, &[note]).await?;
    }
    Ok(Some(new))
}

impl Witness {
    fn parse(note: Option<(String, i64)>) -> Option<Self> {
        let (text, identity) = note?;
        Some(Self { identity, ..serde_json::from_str(text.strip_prefix(PREFIX)?).ok()? })
    }

    /// `None` if it notes an empty table, or another key than the table has.
    async fn is_in(&self, client: &Session, table: &Table) -> Result<Option<bool>, Fault> {
        let Some(key) = &self.key else { return Ok(None) };
        if key.is_empty() {
            return has_rows(client, &table.target()).await.map(Some);
        }
        let dialect = client.dialect();
        let labels = key_columns(table).map(|column| label(column, dialect));
        if !labels.eq(key.iter().map(|(label, _)| label.as_str())) {
            return Ok(None);
        }
        let mut conditions = Vec::new();
        for (column, (_, text)) in key_columns(table).zip(key) {
            let (name, text) = (&column.sql, dialect.literal(text)?);
            conditions.push(match is_hexadecimal(column, dialect) {
                true => format!("{name} = UNHEX({text})"),
                false => format!("{name} = {text}"),
            });
        }
        let sql = format!("SELECT 1 FROM {} WHERE {}", table.target(), conditions.join(" AND "));
        Ok(Some(client.number(&sql).await?.is_some()))
    }
}

pub(super) async fn has_rows(client: &Session, table: &str) -> Result<bool, Fault> {
    Ok(client.number(&format!("SELECT 1 FROM {table} LIMIT 1")).await?.is_some())
}

async fn highest_key(
    client: &Session,
    table: &Table,
) -> Result<Option<Vec<(String, String)>>, Fault> {
    if table.dependencies.primary_key.is_empty() {
        return Ok(has_rows(client, &table.target()).await?.then(Vec::new));
    }
    let dialect = client.dialect();
    let select = |column: &Column| match is_hexadecimal(column, dialect) {
        true => format!("HEX({})", column.sql),
        false => column.sql.clone(),
    };
    let selected = Vec::from_iter(key_columns(table).map(select)).join(", ");
    let order = Vec::from_iter(key_columns(table).map(|it| format!("{} DESC", it.sql))).join(", ");
    let sql = format!("SELECT {selected} FROM {} ORDER BY {order} LIMIT 1", table.target());
    let Some(row) = client.query(&sql).await?.pop() else { return Ok(None) };
    let part = |(index, column)| (label(column, dialect), row.text(index).to_owned());
    Ok(Some(key_columns(table).enumerate().map(part).collect()))
}

fn key_columns(table: &Table) -> impl Iterator<Item = &Column> {
    table.dependencies.primary_key.iter().filter_map(|name| table.columns.get(name))
}

/// What must stay the same for a value's text to find its row. PostgreSQL rejects text of another type.
fn label(column: &Column, dialect: Dialect) -> String {
    let form = if is_hexadecimal(column, dialect) { "hex" } else { "text" };
    format!("{} {}", column.sql, dialect.choose(&*column.declared, form))
}

fn is_hexadecimal(column: &Column, dialect: Dialect) -> bool {
    dialect == Dialect::MySql && column.type_name.ends_with("binary")
}

fn note_name(name: &TableName) -> String {
    format!("{PREFIX}{name}")
}
