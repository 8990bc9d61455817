//! The statements that write a group of rows. PostgreSQL's take one text array per column.

use std::{iter, ops::Range};

use futures::{FutureExt as _, future::Either};
use ottla_connect_database::postgres::Client;
use tokio_postgres::types::{ToSql, Type};

use super::{
    batch::Group,
    foreign_keys::{
        actions::{self, Effects, Probe},
        balance::{Change, Counters, Reading},
        dependencies::Referrer,
    },
    mysql,
    options::{Operation, Options},
    row::{Row, Shape},
    table::{Column, Generation, Table},
};
use crate::session::{Dialect, Fault, Session};

/// A transaction's own ID has the age zero, and those of its savepoints are newer. The age of a frozen
/// row wraps around, and becomes negative too.
const MIN_OWN_AGE: i32 = -10_000_000;

/// What a statement's row count means.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Count {
    Unused,
    /// The rows that an insert or upsert stored. It should store all.
    Stored,
    /// The rows that an update found.
    Found,
    Deleted,
    /// The rows that an upsert did not find, and inserted.
    Inserted,
    /// The rows that exist, of those that [need to](Shape::needs_row).
    Existing,
    /// The rows whose identity column has another value, which no update can set.
    KeptIdentity,
    /// The rows whose key equals a record's only by the column's collation.
    Collated,
    Probe(Probe),
    /// The statement reads the [`Counters`], and has the rows of a span instead of parameters.
    BeforeSpan,
    AfterSpan,
}

pub(super) struct Statement<'a> {
    pub(super) sql: String,
    /// Not empty.
    pub(super) rows: &'a [&'a Row],
    pub(super) count: Count,
}

/// The query of a probe for the one row in `rows`. Only [`Probe::Untouched`] takes several.
pub(super) fn probe<'a>(rows: &'a [&'a Row], probe: Probe, options: &Options) -> Statement<'a> {
    let dialect = options.dialect();
    let row @ Row { table, shape, .. } = rows[0];
    let sql = Sql { table, shape };
    let compare = |at: usize, operator: &str| {
        let value = match dialect {
            Dialect::Postgres => sql.value(at),
            Dialect::MySql => mysql::statement::literal(row, at).to_owned(),
        };
        format!("t.{} {operator} {value}", sql.column(at).sql)
    };
    let equal = |at: Range<usize>| Vec::from_iter(at.map(|at| compare(at, "="))).join(" AND ");
    let new = equal(0..shape.key_len);
    let old = match shape.operation {
        Operation::ChangeKey => equal(sql.own().end..shape.columns.len()),
        _ => new.clone(),
    };
    let reaches = |is_wanted: &dyn Fn(&Referrer) -> bool| {
        let referrers = table.dependencies.referrers.iter().filter(|key| is_wanted(key));
        let conditions = iter::once("false").chain(referrers.map(|key| &*key.condition));
        Vec::from_iter(conditions).join(" OR ")
    };
    let cascades_to = |is_wanted: &dyn Fn(&Referrer) -> bool| {
        format!("{old} AND ({})", reaches(&|key| key.has_delete_action && is_wanted(key)))
    };
    let propagates_to = |is_wanted: &dyn Fn(&Referrer) -> bool| {
        let is_same = dialect.choose("IS NOT DISTINCT FROM", "<=>");
        let same = Vec::from_iter(actions::propagated(row).map(|at| compare(at, is_same)));
        let reached = reaches(&|key| key.has_update_action && is_wanted(key));
        format!("{old} AND NOT ({}) AND ({reached})", same.join(" AND "))
    };
    let acts_on = |is_wanted: &dyn Fn(&Referrer) -> bool| match shape.operation {
        Operation::Delete => cascades_to(is_wanted),
        _ => propagates_to(is_wanted),
    };
    let condition = match probe {
        Probe::Forbidden | Probe::Cascades { .. } => cascades_to(&|_| true),
        Probe::Propagates { to_keys } => propagates_to(&|key| key.is_in_key == to_keys),
        Probe::Reordered => acts_on(&|_| true),
        Probe::Uncounted => acts_on(&|key| !options.cascades_to(&key.child_name)),
        Probe::Followed => acts_on(&|key| options.cascades_to(&key.child_name)),
        Probe::Untouched => format!("{old} AND age(t.xmin) NOT BETWEEN {MIN_OWN_AGE} AND 0"),
        Probe::Finds(_) => format!("{old} OR {new}"),
        Probe::FollowsParent => "false".to_owned(),
    };
    let values = match dialect {
        Dialect::Postgres => format!(", {}", sql.rows()),
        Dialect::MySql => String::new(),
    };
    let sql = format!("SELECT 1 FROM {} t{values} WHERE {condition}", table.target());
    Statement { sql, rows, count: Count::Probe(probe) }
}

/// The statements of a group, in order. If a key change `is_echo` of an action and its new key has a
/// row, it leaves the old key alone.
pub(super) fn plan<'a>(
    group: &'a Group<'a>,
    is_echo: bool,
    session: &Session,
) -> Vec<Statement<'a>> {
    if let Session::MySql(session) = session {
        return mysql::statement::plan(group, is_echo, session);
    }
    let Some(first @ Row { table, shape, .. }) = group.rows.first() else { return Vec::new() };
    let sql = Sql { table, shape };
    let update = |count| sql.update(&sql.has_key()).map(|sql| (sql, count));
    let steps = match shape.operation {
        Operation::Truncate => {
            let (deleted, truncated): (Vec<_>, Vec<_>) = (group.rows.iter().map(|row| &row.table))
                .partition(|table| table.dependencies.is_referenced_without_checks());
            let names: Vec<_> = truncated.iter().map(|table| table.target()).collect();
            let truncate = (!names.is_empty()).then(|| format!("TRUNCATE {}", names.join(", ")));
            let deletes = deleted.iter().map(|table| format!("DELETE FROM {}", table.target()));
            deletes.chain(truncate).map(|sql| Some((sql, Count::Unused))).collect()
        }
        Operation::Delete => vec![Some((sql.delete(&sql.has_key()), Count::Deleted))],
        Operation::Update => vec![update(Count::Found)],
        Operation::Insert => vec![Some((sql.insert(), Count::Stored))],
        Operation::Upsert if shape.updates_first => {
            vec![update(Count::Unused), Some(sql.after_update())]
        }
        Operation::Upsert => vec![Some(sql.upsert())],
        // Either key may have a row, or both, as after a replay.
        Operation::ChangeKey => {
            let (old, new) = (sql.has_old_key(), sql.has_key());
            let only_old = match is_echo {
                true => format!("{old} AND NOT {}", sql.exists()),
                false => format!("{old} AND NOT ({new})"),
            };
            let delete =
                (!is_echo).then(|| sql.delete(&format!("{only_old} AND {}", sql.exists())));
            let steps = match first.has_fixed_key() {
                true => vec![delete, sql.update(&new), Some(sql.reinsert(&only_old))],
                false => vec![delete, sql.update(&format!("({only_old} OR {new})"))],
            };
            let steps = steps.into_iter().map(|sql| Some((sql?, Count::Unused)));
            steps.chain([Some(sql.after_update())]).collect()
        }
    };
    let steps =
        steps.into_iter().chain([sql.other_identity().map(|sql| (sql, Count::KeptIdentity))]);
    let mut statements: Vec<_> =
        steps.flatten().map(|(sql, count)| Statement { sql, rows: &group.rows, count }).collect();
    if shape.operation == Operation::Update && !group.replaced.is_empty() {
        let sql = sql.select_existing();
        statements.push(Statement { sql, rows: &group.replaced, count: Count::Found });
    }
    statements
}

/// Returns the statements' row counts, or the first error with its statement's index.
pub(super) async fn execute(
    session: &Session,
    statements: &[Statement<'_>],
    counters: Option<&Counters>,
    effects: &mut Effects,
) -> Result<Vec<u64>, (usize, Fault)> {
    let client = match session {
        Session::Postgres(client) => client,
        Session::MySql(session) => {
            return mysql::statement::execute(session, statements, effects).await;
        }
    };
    // All are sent before a response is awaited, so that ordered rows do not cost a round trip each.
    let mut responses = Vec::with_capacity(statements.len());
    for statement in statements {
        let mut response = Box::pin(send(client, statement));
        // The first poll queues the request.
        responses.push(match response.as_mut().now_or_never() {
            Some(result) => Either::Left(std::future::ready(result)),
            None => Either::Right(response),
        });
    }
    let mut counts = Vec::with_capacity(statements.len());
    for (index, response) in responses.into_iter().enumerate() {
        let result = response.await.map_err(Fault::from);
        let checked = result.and_then(|response| match (response, counters) {
            (Response::Count(count), _) => effects.check(&statements[index], count),
            (Response::Counters(reading), Some(counters)) => {
                effects.check_counters(&statements[index], counters, &reading).map(|()| 0)
            }
            (Response::Counters(_), None) => Ok(0),
        });
        counts.push(checked.map_err(|fault| (index, fault))?);
    }
    Ok(counts)
}

enum Response {
    Count(u64),
    Counters(Reading),
}

async fn send(
    client: &Client,
    statement: &Statement<'_>,
) -> Result<Response, tokio_postgres::Error> {
    let Statement { sql, rows, count } = statement;
    if matches!(count, Count::BeforeSpan | Count::AfterSpan) {
        let mut reading = Reading::new();
        for row in client.query_typed(sql, &[]).await? {
            reading.push((
                row.try_get(0)?,
                Change { rows: row.try_get(1)?, updates: row.try_get(2)? },
            ));
        }
        return Ok(Response::Counters(reading));
    }
    let arrays: Vec<Vec<Option<&str>>> = (0..rows[0].values.len())
        .map(|column| rows.iter().map(|row| row.values[column].as_deref()).collect())
        .collect();
    let parameters: Vec<(&(dyn ToSql + Sync), _)> =
        arrays.iter().map(|array| (array as _, Type::TEXT_ARRAY)).collect();
    client.execute_typed(sql, &parameters).await.map(Response::Count)
}

/// In its statements, `t` is the table, and `u` has the columns `c1`, `c2`, … of the rows.
pub(super) struct Sql<'a> {
    pub(super) table: &'a Table,
    pub(super) shape: &'a Shape,
}

impl Sql<'_> {
    /// The positions of the row's own values, without a key change's old key.
    pub(super) fn own(&self) -> Range<usize> {
        let old = if self.shape.operation == Operation::ChangeKey { self.shape.key_len } else { 0 };
        0..self.shape.columns.len() - old
    }

    pub(super) fn column(&self, position: usize) -> &Column {
        &self.table.columns[self.shape.columns[position]]
    }

    fn value(&self, position: usize) -> String {
        cast(&format!("u.c{}", position + 1), self.column(position))
    }

    /// Joins `part(quoted name, value)` of the columns at `positions`.
    fn join(
        &self,
        positions: impl Iterator<Item = usize>,
        separator: &str,
        part: impl Fn(&str, String) -> String,
    ) -> String {
        let part = |position| part(&self.column(position).sql, self.value(position));
        positions.map(part).collect::<Vec<_>>().join(separator)
    }

    fn rows(&self) -> String {
        let (arrays, names): (Vec<_>, Vec<_>) = (1..=self.shape.columns.len())
            .map(|n| (format!("unnest(${n})"), format!("c{n}")))
            .unzip();
        format!("ROWS FROM ({}) u({})", arrays.join(", "), names.join(", "))
    }

    fn equal(&self, positions: impl Iterator<Item = usize>) -> String {
        self.join(positions, " AND ", |name, value| format!("t.{name} = {value}"))
    }

    fn has_key(&self) -> String {
        self.equal(0..self.shape.key_len)
    }

    fn has_old_key(&self) -> String {
        self.equal(self.own().end..self.shape.columns.len())
    }

    fn exists(&self) -> String {
        format!("EXISTS (SELECT FROM {} t WHERE {})", self.table.target(), self.has_key())
    }

    fn assignments(&self, part: impl Fn(&str, String) -> String) -> String {
        let key = if self.shape.operation == Operation::ChangeKey { 0 } else { self.shape.key_len };
        let is_assignable = |at: &usize| self.column(*at).is_assignable();
        self.join(self.own().skip(key).filter(is_assignable), ", ", part)
    }

    fn delete(&self, condition: &str) -> String {
        format!("DELETE FROM {} t USING {} WHERE {condition}", self.table.target(), self.rows())
    }

    fn update(&self, condition: &str) -> Option<String> {
        let assignments = self.assignments(|name, value| format!("{name} = {value}"));
        let (table, rows) = (self.table.target(), self.rows());
        (!assignments.is_empty())
            .then(|| format!("UPDATE {table} t SET {assignments} FROM {rows} WHERE {condition}"))
    }

    fn insert(&self) -> String {
        self.insert_from(&self.rows(), &[])
    }

    /// Moves the row that meets `condition` to its new key, with the values that the record lacks.
    fn reinsert(&self, condition: &str) -> String {
        let kept = self.table.columns_besides(&self.shape.columns);
        let kept = Vec::from_iter(kept.map(|column| &*column.sql));
        let insert = self.insert_from(&format!("{}, moved", self.rows()), &kept);
        format!("WITH moved AS ({} RETURNING t.*) {insert}", self.delete(condition))
    }

    /// `kept` has the columns whose values are those of the relation `moved` in `from`.
    fn insert_from(&self, from: &str, kept: &[&str]) -> String {
        let given = self.own().filter(|at| self.column(*at).generation != Generation::Expression);
        let own = given.map(|at| (&*self.column(at).sql, self.value(at)));
        let kept = kept.iter().map(|name| (*name, format!("moved.{name}")));
        let (names, values): (Vec<_>, Vec<_>) = own.chain(kept).unzip();
        let (names, values) = (names.join(", "), values.join(", "));
        let table = &self.table.name;
        format!(
            "INSERT INTO {table} AS target ({names}) OVERRIDING SYSTEM VALUE \
             SELECT {values} FROM {from}"
        )
    }

    fn upsert(&self) -> (String, Count) {
        let key = self.join(0..self.shape.key_len, ", ", |name, _| name.to_owned());
        let assignments = self.assignments(|name, _| format!("{name} = EXCLUDED.{name}"));
        let (action, count) = match assignments.is_empty() {
            true => ("NOTHING", Count::Unused),
            false => ("UPDATE SET", Count::Stored),
        };
        (format!("{} ON CONFLICT ({key}) DO {action} {assignments}", self.insert()), count)
    }

    /// Handles the rows that an upsert's update has not found. The update's own count would miss those
    /// whose update a trigger has suppressed.
    fn after_update(&self) -> (String, Count) {
        match self.shape.needs_row {
            true => (self.select_existing(), Count::Existing),
            false => (format!("{} WHERE NOT {}", self.insert(), self.exists()), Count::Inserted),
        }
    }

    fn select_existing(&self) -> String {
        format!("SELECT FROM {} WHERE {}", self.rows(), self.exists())
    }

    /// Selects the rows whose identity columns differ from the record's.
    fn other_identity(&self) -> Option<String> {
        let mut identities = (self.own().skip(self.shape.key_len))
            .filter(|at| self.column(*at).generation == Generation::Identity);
        let first = identities.next().filter(|_| self.shape.operation != Operation::Insert)?;
        let equal = self.equal(iter::once(first).chain(identities));
        let (table, rows, key) = (self.table.target(), self.rows(), self.has_key());
        Some(format!("SELECT FROM {table} t, {rows} WHERE {key} AND NOT ({equal})"))
    }
}

/// The parser of `money` follows `lc_monetary`, in which a point may separate thousands.
fn cast(text: &str, column: &Column) -> String {
    let kind = &column.type_sql;
    let number = match column.type_name.as_str() {
        "money" => "numeric",
        "_money" => "numeric[]",
        _ => return format!("{text}::{kind}"),
    };
    format!(
        r#"CASE WHEN {text} ~ '^[-0-9.]+$|^[{{]("[-0-9.]+"|NULL|,)*[}}]$'
           THEN {text}::{number}::{kind} ELSE {text}::{kind} END"#
    )
}
