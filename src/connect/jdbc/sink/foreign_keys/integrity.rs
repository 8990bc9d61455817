//! Applies a source transaction whose events a foreign key would reject or cascade one by one.
//!
//! The events include the results of the source's referential actions. So the sink can suspend the
//! destination's foreign keys, as PostgreSQL's own replication does, and verify them afterwards.
//!
//! Invariants: such a transaction commits only if the suspended constraints hold, or if a snapshot
//! or a repair is incomplete and a problem names the table.

use std::collections::BTreeSet;

use ottla_connect_api::{Error, Report, Result, SinkRecord};
use ottla_connect_database::postgres::{Client, classify};
use tokio_postgres::types::Type;

use crate::{
    session::{Dialect, Fault, Session},
    sink::{
        change,
        options::Options,
        problems::Found,
        row::Row,
        table::{Catalog, Generation, Table},
    },
};

const PROBLEM_PREFIX: &str = "unchecked ";

/// For each constraint of the tables `$1` that a trigger enforces: whether it is a foreign key, the
/// tables to lock, and a query that finds a violation.
const CHECKS: &str = "
    WITH named AS (SELECT to_regclass(name) AS id FROM unnest($1) name),
    tree AS (TABLE named
             UNION SELECT relid FROM named, pg_partition_tree(id)
             UNION SELECT relid FROM named, pg_partition_ancestors(id)),
    targets AS NOT MATERIALIZED (
        SELECT oid, CASE relkind WHEN 'p' THEN '' ELSE 'ONLY ' END || oid::regclass::text AS target
        FROM pg_class),
    operators AS NOT MATERIALIZED (
        SELECT oid, format('OPERATOR(%s.%s)', oprnamespace::regnamespace, oprname) AS op
        FROM pg_operator)
    SELECT true, c.target || ', ' || p.target,
           format('SELECT FROM %s c WHERE (%s) AND NOT EXISTS (SELECT FROM %s p WHERE %s)',
                  c.target, is_set, p.target, is_equal)
    FROM pg_constraint k JOIN targets c ON c.oid = conrelid JOIN targets p ON p.oid = confrelid,
    LATERAL (SELECT string_agg(format('c.%I IS NOT NULL', ca.attname),
                               CASE confmatchtype WHEN 'f' THEN ' OR ' ELSE ' AND ' END) AS is_set,
                    string_agg(format('p.%I %s c.%I', pa.attname, op, ca.attname), ' AND ')
                        AS is_equal
             FROM unnest(conkey, confkey, conpfeqop) u (own, other, equality)
             JOIN pg_attribute ca ON (ca.attrelid, ca.attnum) = (conrelid, own)
             JOIN pg_attribute pa ON (pa.attrelid, pa.attnum) = (confrelid, other)
             JOIN operators o ON o.oid = equality) parts
    WHERE contype = 'f' AND conparentid = 0
      AND (conrelid IN (SELECT id::oid FROM tree) OR confrelid IN (SELECT id::oid FROM tree))
    UNION ALL
    SELECT false, target,
           format('WITH r AS (SELECT tableoid t, ctid p, %s FROM %s WHERE %s)
                   SELECT FROM r a, r b WHERE (a.t <> b.t OR a.p <> b.p) AND %s',
                  list, target, coalesce(pg_get_expr(indpred, indrelid), 'true'), conflicts)
    FROM pg_constraint k JOIN targets c ON c.oid = conrelid
    JOIN pg_index i ON indexrelid = conindid,
    LATERAL (SELECT string_agg(format('%s AS c%s', pg_get_indexdef(conindid, n, false), n), ', ')
                        AS list,
                    string_agg(format('a.c%s %s b.c%1$s', n, coalesce(op,
                        CASE to_jsonb(i) ->> 'indnullsnotdistinct'
                        WHEN 'true' THEN 'IS NOT DISTINCT FROM' ELSE '=' END)), ' AND ')
                        AS conflicts
             FROM generate_series(1, indnkeyatts::int) n
             LEFT JOIN operators o ON o.oid = conexclop[n]) parts
    WHERE contype IN ('p', 'u', 'x') AND condeferrable AND conparentid = 0
      AND conrelid IN (SELECT id::oid FROM tree)
    UNION ALL
    -- A trigger or a rule for replicas has run, although the sink is not one.
    SELECT false, target, 'SELECT' FROM tree JOIN targets c ON c.oid = id
    WHERE EXISTS (SELECT FROM pg_trigger WHERE tgrelid = id AND tgenabled = 'R')
       OR EXISTS (SELECT FROM pg_rewrite WHERE ev_class = id AND ev_enabled = 'R')";

pub(in crate::sink) const fn suspend(dialect: Dialect) -> &'static str {
    dialect.choose("SET LOCAL session_replication_role = replica", "SET foreign_key_checks = 0")
}

/// After a failed statement, the session has resumed the checks already.
pub(in crate::sink) const fn resume(dialect: Dialect) -> &'static str {
    dialect.choose("SET LOCAL session_replication_role TO DEFAULT", "SET foreign_key_checks = 1")
}

/// Whether the user may suspend foreign keys. It is tried when that is first needed.
#[derive(Default)]
pub(in crate::sink) struct Permission(Option<bool>);

impl Permission {
    /// Runs outside a transaction, or before a rollback to a savepoint.
    pub(in crate::sink) async fn is_granted(&mut self, client: &Session) -> Result<bool> {
        if let Session::MySql(session) = client {
            return Ok(session.checks_foreign_keys);
        }
        if self.0.is_none() {
            let sql = "SELECT set_config('session_replication_role', 'replica', true)";
            self.0 = Some(unless_rejected(client.execute(sql).await)?.is_some());
        }
        Ok(self.0 == Some(true))
    }
}

/// Adds to the error of a key change that needs a delete how to let the sink apply it.
pub(in crate::sink) fn suggest_for_key_change(
    error: &Error,
    row: &Row,
    options: &Options,
) -> Error {
    let seen = "The source has only changed the row's key, which needs that delete here";
    let mut key = row.key_columns().iter().map(|index| &row.table.columns[*index]);
    Error::data(match key.find(|it| it.generation == Generation::Identity) {
        Some(column) => format!(
            "{error}. {seen}; run: ALTER TABLE {} ALTER {} SET GENERATED BY DEFAULT",
            row.table.name, column.sql
        ),
        None => format!(
            "{error}. {seen}; to turn off the foreign keys from the task's next start, {}",
            how_to_disable(options)
        ),
    })
}

/// Adds the remedies to the error of an [action](super::actions). No single record is at fault, so it
/// pauses the topic whatever `errors.tolerance` is.
pub(in crate::sink) fn suggest_for_action(
    error: &Error,
    needs_grant: bool,
    options: &Options,
) -> Error {
    let grant = match needs_grant && options.dialect() == Dialect::Postgres {
        true => {
            format!(". Or, to let the sink suspend them for such a transaction, {}", grant(options))
        }
        false => String::new(),
    };
    Error::fatal(format!(
        "{error}. The transaction is rolled back. To turn off the foreign keys from the task's next \
         start, {}{grant}",
        how_to_disable(options)
    ))
}

fn grant(options: &Options) -> String {
    format!("run: GRANT SET ON PARAMETER session_replication_role TO {}", options.role())
}

/// The step that turns off the destination's foreign keys for the sink.
pub(in crate::sink) fn how_to_disable(options: &Options) -> String {
    match options.dialect() {
        Dialect::Postgres => {
            format!("run: ALTER ROLE {} SET session_replication_role = replica", options.role())
        }
        Dialect::MySql => "add sessionVariables=foreign_key_checks=0 to the URL".to_owned(),
    }
}

/// Whether a snapshot or a repair may still deliver the rows that these refer to.
pub(in crate::sink) fn awaits_snapshot(rows: &[Row], records: &[SinkRecord]) -> bool {
    is_reordered(rows, records)
        || rows.iter().any(|row| change::awaits_snapshot(&records[row.record].record))
}

/// Whether a repair has taken these rows out of the source's order.
pub(in crate::sink) fn is_reordered(rows: &[Row], records: &[SinkRecord]) -> bool {
    rows.iter().any(|row| change::reordered(&records[row.record].record).is_some())
}

pub(in crate::sink) fn table_names<'a>(
    rows: impl IntoIterator<Item = &'a Row>,
) -> BTreeSet<String> {
    rows.into_iter().map(|row| row.table.name.to_string()).collect()
}

/// Returns whether rows that were written with suspended constraints may be committed.
pub(in crate::sink) async fn verify(
    client: &Session,
    catalog: &Catalog,
    rows: &[Row],
    records: &[SinkRecord],
    problems: &mut Found,
) -> Result<bool> {
    let tables = Vec::from_iter(table_names(rows));
    let is_incomplete = awaits_snapshot(rows, records);
    problems.extend(tables.iter().filter(|_| is_incomplete).map(|table| unchecked(table)));
    holds(client, catalog, &tables, !is_incomplete).await
}

/// Verifies a table whose rows a repair has replaced with suspended constraints. A violated foreign
/// key is only a problem, because the repair of its other table may follow.
pub(in crate::sink) async fn verify_repair(
    client: &Session,
    catalog: &Catalog,
    table: &Table,
    problems: &mut Found,
) -> Result<()> {
    let names = [table.name.to_string()];
    if holds(client, catalog, &names, true).await? {
        return Ok(());
    }
    problems.extend([unchecked(&names[0])]);
    match holds(client, catalog, &names, false).await? {
        true => Ok(()),
        false => Err(Error::data("the rows violate a deferrable constraint; correct the table")),
    }
}

fn unchecked(table: &str) -> (String, String) {
    let message = format!(
        "rows of table {table} may violate a foreign key, because a snapshot had not delivered the \
         rows of the other table; if this remains after the snapshot, copy those rows"
    );
    (format!("{PROBLEM_PREFIX}{table}"), message)
}

/// Adds to a violation of a foreign key how to let the sink suspend it in PostgreSQL.
pub(in crate::sink) fn suggest_grant(error: &Error, options: &Options) -> Error {
    Error::data(format!("{error}; if the source's rows are valid, {}", grant(options)))
}

/// After a snapshot or a repair, returns the problems of the `tables` whose foreign keys hold again.
pub(in crate::sink) async fn review(
    client: &Session,
    catalog: &Catalog,
    tables: &BTreeSet<String>,
    report: &Report,
) -> Result<Vec<String>> {
    let mut repaired = Vec::new();
    for table in tables {
        let key = format!("{PROBLEM_PREFIX}{table}");
        if report.has_past_problem(&key)
            && holds(client, catalog, std::slice::from_ref(table), true).await?
        {
            repaired.push(key);
        }
    }
    Ok(repaired)
}

/// Returns false also if the user cannot read every row. The locks last until the commit.
pub(super) async fn holds(
    session: &Session,
    catalog: &Catalog,
    tables: &[String],
    checks_references: bool,
) -> Result<bool> {
    match (session, catalog) {
        (Session::Postgres(client), _) => {
            holds_in_postgres(client, tables, checks_references).await
        }
        (Session::MySql(session), Catalog::MySql(catalog)) if checks_references => {
            Ok(unless_rejected(catalog.holds(session, tables).await)? == Some(true))
        }
        (Session::MySql(_), _) => Ok(!checks_references),
    }
}

async fn holds_in_postgres(
    client: &Client,
    tables: &[String],
    checks_references: bool,
) -> Result<bool> {
    let run = async |sql| client.batch_execute(sql).await.map_err(|error| classify(&error));
    run("SAVEPOINT verify; SET LOCAL row_security = off").await?;
    let check = async {
        for row in client.query_typed(CHECKS, &[(&tables, Type::TEXT_ARRAY)]).await? {
            let is_reference: bool = row.try_get(0)?;
            let (locked, query): (&str, &str) = (row.try_get(1)?, row.try_get(2)?);
            if checks_references || !is_reference {
                client.batch_execute(&format!("LOCK TABLE {locked} IN SHARE MODE")).await?;
                if client.execute_typed(&format!("{query} LIMIT 1"), &[]).await? > 0 {
                    return Ok(false);
                }
            }
        }
        Ok::<_, Fault>(true)
    };
    let holds = unless_rejected(check.await)? == Some(true);
    run(if holds { "SET LOCAL row_security TO DEFAULT" } else { "ROLLBACK TO verify" }).await?;
    Ok(holds)
}

fn unless_rejected<T>(result: Result<T, Fault>) -> Result<Option<T>> {
    match result.map_err(Error::from) {
        Ok(value) => Ok(Some(value)),
        Err(error @ Error::Retriable(_)) => Err(error),
        Err(error) => {
            tracing::warn!(%error, "cannot suspend or verify the foreign keys");
            Ok(None)
        }
    }
}
