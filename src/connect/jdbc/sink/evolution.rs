//! Creates, extends and widens destination tables.
//!
//! Columns outside the key are nullable, because the source may drop a column or its `NOT NULL`.
//!
//! No event describes what an added column holds in the source's older rows. They get the field's
//! default. If that may be wrong, the status names the column.

use ottla_connect_api::{Error, Result, Type, Value};
use ottla_connect_database::postgres::quote_literal;

use super::{
    change::{Cell, Change},
    freeze, locks, mysql,
    options::Options,
    problems::Problems,
    repair::Stage,
    table::{Catalog, Column, Generation, MARK, Table, TableName},
    values::{self, Logical, RowFormat, Unit, bytes},
    widening::{self, Need},
};
use crate::session::{Cause, Dialect, Fault, Session};

/// Creates the table or adds columns, so that it has all fields of `change`.
pub(super) async fn define(
    client: &Session,
    catalog: &Catalog,
    (name, stage): (&TableName, Option<&Stage>),
    change: &Change<'_>,
    options: &Options,
    problems: &Problems,
) -> Result<Table> {
    let failed = |Fault { error, cause }| {
        let error = match cause {
            Cause::InvalidColumns => Error::data(error),
            // Someone who does not take the lock has created the table concurrently.
            Cause::ExistingTable | Cause::Conflict => Error::retriable(error),
            _ => error,
        };
        error.context(format_args!("cannot create or alter table {name}"))
    };
    // Each task sees what the previous one has done.
    locks::begin_definition(client, name).await.map_err(failed)?;
    let define = async {
        let definer = Definer { change, options, session: client, stage };
        let (sql, doubtful) = match catalog.describe(client, name).await? {
            Some(table) => definer.alter(&table)?,
            None => (Some(definer.create(name)?), Vec::new()),
        };
        if let Some(sql) = sql {
            client.execute(&sql).await.map_err(failed)?;
            tracing::info!(table = %name, "created or extended a table");
        }
        let any_row = format!("SELECT 1 FROM {name} LIMIT 1");
        if !doubtful.is_empty() && client.number(&any_row).await.map_err(failed)?.is_some() {
            let problem = |column| {
                let message = format!(
                    "table {name} had rows when the sink added {column}, and no event has their \
                     values; if the source's column has a default or was renamed, update those \
                     rows in the source. If the capture has ottla.exact.copy=true, it does that, so \
                     set the key in this sink too"
                );
                (format!("backfill {name}.{column}"), message)
            };
            problems.raise(doubtful.iter().map(problem).collect()).await?;
        }
        catalog.describe(client, name).await?.ok_or_else(|| name.missing(options))
    };
    let table = define.await;
    locks::end_definition(client, name, table.is_ok()).await.map_err(failed)?;
    table
}

/// Widens the columns that cannot take `change`, or makes them nullable. Returns false if the database
/// rejects that, as it does for a column that a view uses.
pub(super) async fn widen(
    client: &Session,
    catalog: &Catalog,
    (name, stage): (&TableName, Option<&Stage>),
    change: &Change<'_>,
    options: &Options,
) -> Result<bool> {
    let alter = async {
        let Some(table) = catalog.describe(client, name).await? else { return Ok(()) };
        let (needs, mut clauses) = (widening::needs(&table, change, options), Vec::new());
        // A staging table has no readers.
        let freezes = stage.is_none() && needs.iter().any(|it| matches!(it.1, Need::TypeOf(_)));
        for (index, need) in needs {
            let column = &table.columns[index].sql;
            clauses.push(match (need, client.dialect()) {
                (Need::TypeOf(at), Dialect::Postgres) => {
                    let relax = format!(", ALTER {column} DROP NOT NULL");
                    let relax = if at < change.key_len { "" } else { &relax };
                    format!("ALTER {column} TYPE {}{relax}", column_type(change, at, client)?)
                }
                (Need::TypeOf(at), Dialect::MySql) => {
                    let definer = Definer { change, options, session: client, stage: None };
                    format!("MODIFY {}", definer.column(at, false)?)
                }
                (Need::Null, dialect) => make_nullable(&table.columns[index], dialect),
            });
        }
        if freezes {
            freeze::check(&table, &clauses, client.dialect())?;
        }
        if !clauses.is_empty() {
            client.execute(&format!("ALTER TABLE {name} {}", clauses.join(", "))).await?;
            tracing::info!(table = %name, "widened columns, or made them nullable");
        }
        if freezes {
            freeze::reload(client, &table).await?;
        }
        Ok(())
    };
    let failed = |error: Error| error.context(format_args!("cannot alter table {name}"));
    locks::begin_definition(client, name).await.map_err(|fault| failed(fault.error))?;
    let result: Result<()> = alter.await;
    locks::end_definition(client, name, result.is_ok())
        .await
        .map_err(|fault| failed(fault.error))?;
    match result.map_err(failed) {
        Ok(()) => Ok(true),
        Err(error @ Error::Retriable(_)) => Err(error),
        Err(error) => {
            tracing::warn!(%error, "a value that does not fit the table will be a bad record");
            Ok(false)
        }
    }
}

/// The clause of `ALTER TABLE` that drops a `NOT NULL`.
pub(super) fn make_nullable(Column { sql, declared, .. }: &Column, dialect: Dialect) -> String {
    match dialect {
        Dialect::Postgres => format!("ALTER {sql} DROP NOT NULL"),
        Dialect::MySql => format!("MODIFY {sql} {declared} NULL"),
    }
}

/// PostgreSQL's statement that marks a table as the sink's.
pub(super) fn mark(name: &TableName) -> String {
    format!("COMMENT ON TABLE {name} IS '{MARK}'")
}

/// Defines the columns for the cells of a change.
struct Definer<'a> {
    change: &'a Change<'a>,
    options: &'a Options,
    session: &'a Session,
    /// Set for a staging table.
    stage: Option<&'a Stage>,
}

impl Definer<'_> {
    /// Also returns the new columns that may need a backfill.
    fn alter(&self, table: &Table) -> Result<(Option<String>, Vec<String>)> {
        let Self { change, options, stage, .. } = *self;
        let positions: Vec<_> =
            change.cells.iter().map(|c| table.position(c.name, options)).collect();
        let may_be_renamed = (table.columns.values().enumerate()).any(|(index, column)| {
            column.generation == Generation::None && !positions.contains(&Some(index))
        });
        let (mut additions, mut doubtful) = (Vec::new(), Vec::new());
        for (index, cell) in
            change.cells.iter().enumerate().filter(|(i, _)| positions[*i].is_none())
        {
            let is_key = index < change.key_len;
            if is_key || !options.adds_columns && stage.is_none() {
                return Err(table.missing_column(cell.name, is_key, options));
            }
            additions.push(format!("ADD {}", self.column(index, true)?));
            let is_doubtful = may_be_renamed || !explains_older_rows(cell, default(cell, change));
            // If an exact capture starts no repair for the column, the older rows have null in it.
            let is_repaired = stage.is_some() || options.is_exact_copy && options.replaces_rows();
            if change.is_captured && is_doubtful && !is_repaired {
                doubtful.push(options.column_name(cell.name)?);
            }
        }
        let sql = format!("ALTER TABLE {} {}", table.name, additions.join(", "));
        Ok(((!additions.is_empty()).then_some(sql), doubtful))
    }

    fn create(&self, name: &TableName) -> Result<String> {
        let Change { cells, key_len, .. } = self.change;
        let columns = (0..cells.len()).map(|index| self.column(index, false));
        let mut parts = columns.collect::<Result<Vec<_>>>()?;
        if *key_len > 0 {
            let key: Result<Vec<_>> = (0..*key_len).map(|index| self.name(index)).collect();
            parts.push(format!("PRIMARY KEY ({})", key?.join(", ")));
        }
        let create = format!("CREATE TABLE {name} ({})", parts.join(", "));
        Ok(match self.options.dialect() {
            Dialect::Postgres => format!("{create}; {}", mark(name)),
            Dialect::MySql => {
                format!("{create} ENGINE = InnoDB ROW_FORMAT = DYNAMIC COMMENT = '{MARK}'")
            }
        })
    }

    /// The column in the copy, for a staging table's cell at `index`.
    fn original(&self, index: usize) -> Result<Option<&Column>> {
        let (field, is_key) = (self.change.cells[index].name, index < self.change.key_len);
        self.stage.map_or(Ok(None), |stage| stage.column(field, is_key, self.options))
    }

    fn name(&self, index: usize) -> Result<String> {
        match self.original(index)? {
            Some(column) => Ok(column.sql.clone()),
            None => self.options.column_name(self.change.cells[index].name),
        }
    }

    /// Defines the column of the cell at `index`. A type that a user has chosen may reject the field's
    /// default, so it gets one only if the table `has_rows`.
    fn column(&self, index: usize, has_rows: bool) -> Result<String> {
        let Self { change, options, session, stage } = *self;
        let (cell, name) = (&change.cells[index], self.name(index)?);
        // A repair does not retype a column that already stores the bytes of a text.
        let keeps_type = |column: &&Column| {
            stage.is_some_and(|stage| stage.keeps_type(column))
                || bytes::is_text(cell.schema) && bytes::has_binary_column(cell.schema, column)
        };
        let kept = self.original(index)?.filter(keeps_type);
        let default = default(cell, change).filter(|_| has_rows || kept.is_none());
        let (schema, default) = (cell.schema, default.unwrap_or(&Value::Null));
        let describe = || -> Result<(String, Option<String>)> {
            let kind = match kept {
                Some(column) => column.declared.clone(),
                None => column_type(change, index, session)?,
            };
            if session.dialect() == Dialect::MySql {
                let default = mysql::values::default(schema, default, &kind, &options.zone)?;
                return Ok((kind, default));
            }
            let text = values::format(schema, default, &kind, &RowFormat::new(&options.zone))?;
            Ok((kind, text.as_deref().map(quote_literal).transpose()?))
        };
        let (kind, default) =
            describe().map_err(|error| error.context(format_args!("field {name}")))?;
        // With explicit_defaults_for_timestamp off, MySQL's TIMESTAMP is NOT NULL by default.
        let null = if kept.is_some() && index >= change.key_len { " NULL" } else { "" };
        let default = default.map(|default| format!(" DEFAULT {default}")).unwrap_or_default();
        Ok(format!("{name} {kind}{null}{default}"))
    }
}

/// The type that holds every value of the cell at `index`.
fn column_type(change: &Change<'_>, index: usize, session: &Session) -> Result<String> {
    let (cell, is_key) = (&change.cells[index], index < change.key_len);
    if let Session::MySql(session) = session {
        let (key_len, is_mariadb) =
            (if is_key { change.key_len } else { 0 }, session.server.is_mariadb());
        return mysql::values::column_type(cell.schema, key_len, change.is_from_mysql, is_mariadb);
    }
    let name = match values::logical(cell.schema) {
        Logical::Time(Unit::Micros) if change.is_from_mysql || cell.is_outside_day() => "interval",
        // MySQL's POINT can have an SRID.
        Logical::Point if change.is_from_mysql => "bytea",
        // The type json has no equality.
        Logical::Text("json") if is_key => "jsonb",
        _ => return values::column_type(cell.schema),
    };
    Ok(name.to_owned())
}

/// Debezium describes a function such as `now()` as its type's zero. For dates, times and UUIDs,
/// that is hardly ever a real default.
fn default<'a>(cell: &Cell<'a>, change: &Change<'_>) -> Option<&'a Value> {
    let kind = values::column_type(cell.schema).unwrap_or_default();
    let is_implausible =
        change.is_captured && (kind.starts_with("time") || kind == "date" || kind == "uuid");
    cell.schema.default.as_ref().filter(|default| !(is_implausible && is_zero(default)))
}

/// Whether the source's older rows have `default`, as far as a change event shows.
fn explains_older_rows(cell: &Cell<'_>, default: Option<&Value>) -> bool {
    let Some(default) = default else {
        // Debezium never describes a default of these types.
        let hides_default = !matches!(
            cell.schema.kind,
            Type::Boolean
                | Type::Int16
                | Type::Int32
                | Type::Int64
                | Type::Float32
                | Type::Float64
                | Type::String
        ) || cell.schema.is_named("io.debezium.time.ZonedTime");
        return cell.schema.optional && cell.schema.default.is_none() && !hides_default;
    };
    !is_zero(default) || *cell.value == *default
}

fn is_zero(value: &Value) -> bool {
    match value {
        Value::Boolean(flag) => !flag,
        Value::Float32(number) => *number == 0.0,
        Value::Float64(number) => *number == 0.0,
        Value::Bytes(bytes) => bytes.iter().all(|byte| *byte == 0),
        Value::String(text) => {
            let rest = text.trim_start_matches("1970-01-01");
            ["{}", "P0Y0M0DT0H0M0S"].contains(&rest) || rest.chars().all(|c| "T0:.-Z".contains(c))
        }
        _ => value.as_i64() == Some(0),
    }
}
