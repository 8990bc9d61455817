//! The statements that write a group of rows, with their values as literals.

use std::slice;

use ottla_connect_api::Error;
use ottla_connect_database::mysql::{Client, Failure};

use crate::{
    mysql::Session,
    session::{Cause, Fault},
    sink::{
        batch::Group,
        foreign_keys::{actions::Effects, dependencies::Order},
        options::Operation,
        row::Row,
        statement::{Count, Sql, Statement},
        table::Generation,
    },
};

const MAX_STATEMENT_ROWS: usize = 1000;
const MAX_STATEMENT_BYTES: usize = 1 << 20;
/// The server compares each row that a check finds with each of its keys.
const MAX_CHECKED_KEYS: usize = 100;
/// An expression that fails with [`GUARD_ERROR`] if it is evaluated.
const GUARD: &str = "(SELECT 1 UNION ALL SELECT 2)";
const GUARD_ERROR: u16 = 1242;
const NO_DEFAULT_ERROR: u16 = 1364;
/// The warnings with which a server stores another value than it received.
const ALTERATIONS: [u16; 5] = [1264, 1265, 1292, 1366, 1406];

/// The statements of a group, in order. One with [`Count::Inserted`] runs only if the statement
/// before it has found no row.
pub(in crate::sink) fn plan<'a>(
    group: &'a Group<'a>,
    is_echo: bool,
    session: &Session,
) -> Vec<Statement<'a>> {
    let Some(Row { table, shape, .. }) = group.rows.first() else { return Vec::new() };
    let (sql, name) = (Text { sql: Sql { table, shape } }, &table.name);
    let key: Vec<_> = (shape.columns[..shape.key_len].iter())
        .filter_map(|index| Some(table.columns.get_index(*index)?.0.as_str()))
        .collect();
    let finds_conflicts = !shape.updates_first && table.dependencies.has_unique_within(&key);
    let is_bulk = match shape.operation {
        Operation::Insert => true,
        Operation::Upsert => finds_conflicts,
        // InnoDB checks foreign keys after each row, in the order of an index.
        Operation::Delete => shape.order == Order::Free,
        Operation::Update | Operation::ChangeKey | Operation::Truncate => false,
    };
    let mut statements = sql.collation_checks(&group.rows);
    let mut rest = &group.rows[..];
    while let Some(row) = rest.first() {
        let rows;
        (rows, rest) = rest.split_at(if is_bulk { fitting(rest, session) } else { 1 });
        let mut add = |sql, count| statements.push(Statement { sql, rows, count });
        match shape.operation {
            // TRUNCATE would commit. Like it, this causes no referential actions.
            Operation::Truncate => {
                add(
                    "SET @checks = @@foreign_key_checks, foreign_key_checks = 0".to_owned(),
                    Count::Unused,
                );
                add(format!("DELETE FROM {}", row.table.name), Count::Unused);
                add("SET foreign_key_checks = @checks".to_owned(), Count::Unused);
            }
            Operation::Delete => {
                let keys: Vec<_> = rows.iter().map(|row| sql.has_key(row)).collect();
                add(format!("DELETE FROM {name} WHERE {}", keys.join(" OR ")), Count::Deleted);
            }
            Operation::Insert => add(sql.insert(rows), Count::Stored),
            Operation::Update => add(sql.update(row, &sql.has_key(row)), Count::Found),
            Operation::Upsert if finds_conflicts => {
                add(sql.upsert(rows, &key, session), Count::Stored);
            }
            Operation::Upsert if shape.needs_row => {
                add(sql.update(row, &sql.has_key(row)), Count::Existing);
            }
            Operation::Upsert => {
                add(sql.update(row, &sql.has_key(row)), Count::Unused);
                add(sql.insert(rows), Count::Inserted);
            }
            // Either key may have a row, or both, as after a replay.
            Operation::ChangeKey => {
                let old = sql.pairs(row, sql.sql.own().end..shape.columns.len(), " AND ");
                let new = sql.has_key(row);
                let exists =
                    format!("EXISTS (SELECT 1 FROM (SELECT 1 FROM {name} WHERE {new} LIMIT 1) t)");
                let update = if is_echo {
                    sql.update(row, &format!("{old} AND NOT {exists} OR {new}"))
                } else {
                    let stale = format!("{old} AND NOT ({new}) AND {exists}");
                    add(format!("DELETE FROM {name} WHERE {stale}"), Count::Unused);
                    sql.update(row, &format!("{old} OR {new}"))
                };
                if shape.needs_row {
                    add(update, Count::Existing);
                } else {
                    add(update, Count::Unused);
                    add(sql.insert(rows), Count::Inserted);
                }
            }
        }
    }
    // Two new keys may have become one row.
    if shape.operation == Operation::Upsert && group.rows.len() > 1 {
        statements.extend(sql.collation_checks(&group.rows));
    }
    for row in group.replaced.iter().filter(|_| shape.operation == Operation::Update) {
        let sql = format!("SELECT 1 FROM {name} WHERE {} LIMIT 1", sql.has_key(row));
        statements.push(Statement { sql, rows: slice::from_ref(row), count: Count::Found });
    }
    statements
}

/// How many of `rows` share a statement: at least one.
fn fitting(rows: &[&Row], session: &Session) -> usize {
    let (limit, mut bytes) = (MAX_STATEMENT_BYTES.min(session.max_packet_bytes / 2), 0);
    let fits = |row: &&&Row| {
        bytes += row.bytes() + 8 * row.values.len();
        bytes <= limit
    };
    rows.iter().take(MAX_STATEMENT_ROWS).take_while(fits).count().max(1)
}

/// Returns the statements' row counts, or the first error with its statement's index.
pub(in crate::sink) async fn execute(
    session: &Session,
    statements: &[Statement<'_>],
    effects: &mut Effects,
) -> Result<Vec<u64>, (usize, Fault)> {
    let mut client = session.client.lock().await;
    let mut counts = Vec::with_capacity(statements.len());
    for (index, statement) in statements.iter().enumerate() {
        if statement.count == Count::Inserted && counts.last() != Some(&0) {
            counts.push(0);
            continue;
        }
        let result = run(&mut client, statement, session.max_packet_bytes).await;
        match result.and_then(|count| effects.check(statement, count)) {
            Ok(count) => counts.push(count),
            Err(fault) => {
                // A rollback does not restore the setting that a truncate has changed.
                let restore =
                    format!("SET foreign_key_checks = {}", u8::from(session.checks_foreign_keys));
                let lost = client.execute(&restore).await.err();
                let lost =
                    lost.filter(|_| !matches!(fault.error, Error::Retriable(_) | Error::Fatal(_)));
                return Err((index, lost.map_or(fault, Fault::from)));
            }
        }
    }
    Ok(counts)
}

async fn run(
    client: &mut Client,
    statement: &Statement<'_>,
    max_bytes: usize,
) -> Result<u64, Fault> {
    let Statement { sql, rows, .. } = statement;
    // The server would close the connection.
    if sql.len() + 2 >= max_bytes {
        return Err(Fault::from(Error::data(format!(
            "the row's statement exceeds {max_bytes} bytes; raise the server's max_allowed_packet"
        ))));
    }
    if sql.starts_with("SELECT") {
        return Ok(client.query(sql).await?.len() as u64);
    }
    let done = match client.execute(sql).await {
        Err(failure) if failure.code() == Some(GUARD_ERROR) && sql.contains(GUARD) => {
            let message = "a row with another key has the same value in a unique index; correct the data or the table";
            return Err(Fault { error: Error::data(message), cause: Cause::Conflict });
        }
        Err(Failure::Server(error)) if error.code == NO_DEFAULT_ERROR => {
            return Err(Fault::from(Error::data(format!(
                "{}, and the record lacks it; if the source has dropped the column, drop it here or \
                 make it nullable",
                error.message
            ))));
        }
        result => result?,
    };
    // The config allows the losses that are known. Any other is rejected.
    if done.warnings > 0 && rows.iter().all(|row| !row.is_lossy) {
        for warning in client.query("SHOW WARNINGS").await? {
            if let Some(code) = warning.parse(1).filter(|code| ALTERATIONS.contains(code)) {
                let (state, message) = ("22000".to_owned(), warning.string(2));
                return Err(Failure::Server(ottla_connect_database::mysql::ServerError {
                    code,
                    state,
                    message,
                })
                .into());
            }
        }
    }
    Ok(done.affected_rows)
}

struct Text<'a> {
    sql: Sql<'a>,
}

pub(in crate::sink) fn literal(row: &Row, position: usize) -> &str {
    row.values[position].as_deref().unwrap_or("NULL")
}

impl Text<'_> {
    /// The positions of the values to store. They include the key, whose case may have changed.
    fn stored(&self) -> impl Iterator<Item = usize> {
        self.sql.own().filter(|at| self.sql.column(*at).generation != Generation::Expression)
    }

    fn pairs(&self, row: &Row, positions: impl Iterator<Item = usize>, separator: &str) -> String {
        let pair = |at| format!("{} = {}", self.sql.column(at).sql, literal(row, at));
        positions.map(pair).collect::<Vec<_>>().join(separator)
    }

    fn has_key(&self, row: &Row) -> String {
        self.pairs(row, 0..self.sql.shape.key_len, " AND ")
    }

    /// Queries for a row that has one of the keys in another spelling.
    fn collation_checks<'r>(&self, rows: &'r [&'r Row]) -> Vec<Statement<'r>> {
        let is_collated = |at: &usize| {
            let column = self.sql.column(*at);
            !column.has_exact_text
                && ["char", "text"].iter().any(|it| column.type_name.ends_with(it))
        };
        let collated: Vec<_> = (0..self.sql.shape.key_len).filter(is_collated).collect();
        let operations = [Operation::Upsert, Operation::Update, Operation::Delete];
        if collated.is_empty() || !operations.contains(&self.sql.shape.operation) {
            return Vec::new();
        }
        let condition = |row: &&Row| {
            let differs = |at: &usize| {
                let column = self.sql.column(*at);
                let trim = if column.type_name == "char" { "RTRIM" } else { "" };
                let bytes =
                    |text: &str| format!("CAST({trim}(CONVERT({text} USING utf8mb4)) AS BINARY)");
                format!("{} <> {}", bytes(&column.sql), bytes(literal(row, *at)))
            };
            format!(
                "{} AND ({})",
                self.has_key(row),
                Vec::from_iter(collated.iter().map(differs)).join(" OR ")
            )
        };
        let check = |rows: &'r [&'r Row]| {
            let any = Vec::from_iter(rows.iter().map(condition)).join(" OR ");
            let sql = format!("SELECT 1 FROM {} WHERE {any}", self.sql.table.name);
            Statement { sql, rows, count: Count::Collated }
        };
        rows.chunks(MAX_CHECKED_KEYS).map(check).collect()
    }

    fn update(&self, row: &Row, condition: &str) -> String {
        let assignments = self.pairs(row, self.stored(), ", ");
        format!("UPDATE {} SET {assignments} WHERE {condition}", self.sql.table.name)
    }

    fn insert(&self, rows: &[&Row]) -> String {
        let table = self.sql.table;
        let positions: Vec<_> = self.stored().collect();
        let names: Vec<_> = positions.iter().map(|at| &*self.sql.column(*at).sql).collect();
        let mut sql = format!("INSERT INTO {} ({}) VALUES ", table.name, names.join(", "));
        for row in rows {
            for (number, position) in positions.iter().enumerate() {
                sql.push(if number == 0 { '(' } else { ',' });
                sql.push_str(literal(row, *position));
            }
            sql.push_str("),");
        }
        sql.pop();
        sql
    }

    /// A conflict in any unique index causes the update, so it must fail for a row of another key.
    fn upsert(&self, rows: &[&Row], key: &[&str], session: &Session) -> String {
        let (table, server) = (self.sql.table, &session.server);
        // MySQL has deprecated the function.
        let has_alias = !server.is_mariadb() && server.version >= (8, 0, 19);
        let new = |at: usize| match has_alias {
            true => format!("ottla_new.{}", self.sql.column(at).sql),
            false => format!("VALUES({})", self.sql.column(at).sql),
        };
        let is_same = |at| format!("{}.{} = {}", table.name, self.sql.column(at).sql, new(at));
        let is_same = (0..key.len()).map(is_same).collect::<Vec<_>>().join(" AND ");
        let is_guarded = !table.dependencies.conflicts_only_on(key);
        let assign = |(number, at): (usize, usize)| {
            let (name, new) = (&self.sql.column(at).sql, new(at));
            match number == 0 && is_guarded {
                true => format!("{name} = IF({is_same} OR {GUARD}, {new}, {new})"),
                false => format!("{name} = {new}"),
            }
        };
        let assignments = self.stored().enumerate().map(assign).collect::<Vec<_>>().join(", ");
        let alias = if has_alias { " AS ottla_new" } else { "" };
        format!("{}{alias} ON DUPLICATE KEY UPDATE {assignments}", self.insert(rows))
    }
}
