//! Builds the query for the rows after a position, and decodes its rows.

use std::sync::Arc;

use jiff::tz::TimeZone;
use ottla_connect_api::{Error, Field, Result, Schema, SchemaRef, Type, Value};

use super::{
    columns::{self, Column, Decoder},
    cursor::Cursor,
    describe,
    horizon::Horizon,
    options::{Mapping, Options},
    position::Position,
    tables::Input,
};
use crate::{
    connection::not_data,
    session::{Cause, Dialect, Fault, Session},
    time,
};

/// MySQL's date before all others, which stands for none.
const ZERO_DATE: &str = "'0000-00-00 00:00:00'";

/// A query for an input's current columns. Its rows end with the timestamp and the incrementing
/// value, which are null if the mode does not use them.
pub(super) struct Query {
    pub(super) schema: SchemaRef,
    /// Whether row-level security applies to the table.
    pub(super) has_policies: bool,
    dialect: Dialect,
    columns: Vec<Column>,
    is_table: bool,
    from: String,
    /// SQL expressions.
    timestamp: Option<String>,
    incrementing: Option<String>,
    timestamp_has_zone: bool,
    zone: TimeZone,
    delay_ms: i64,
}

/// Classifies a failure to read. A source has no record to skip, and must never write.
pub(super) fn failed(fault: impl Into<Fault>) -> Error {
    let Fault { error, cause } = fault.into();
    if cause == Cause::ReadOnly {
        return Error::fatal("it writes to the database, but source queries run read-only");
    }
    not_data(error)
}

impl Query {
    pub(super) async fn new(client: &Session, input: &Input, options: &Options) -> Result<Self> {
        let (dialect, is_table) = (client.dialect(), matches!(input, Input::Table(_)));
        let from = match input {
            Input::Table(table) => dialect.table(&table.schema, &table.name).map_err(not_data)?,
            // The line break ends a trailing comment.
            Input::Query(query) => format!("({query}\n)"),
        };
        let (columns, has_policies) =
            describe::columns(client, &from, is_table, options).await.map_err(failed)?;
        let select = |key, mapping, fits: fn(&Column) -> bool| {
            let mut names = configured(input, options, key, mapping);
            if names.is_empty() && key == "incrementing.column.name" {
                names.extend(columns.iter().find(|it| it.is_generated).map(|it| it.name.as_str()));
            }
            let found = find_columns(&columns, &names, key, fits)?;
            let is_checked = is_table && options.config.flag("validate.non.null");
            if is_checked && !found.iter().any(|column| column.is_not_null) {
                return Err(Error::fatal(format!(
                    "the column {} is nullable, and rows with a null would never be read; make it \
                     NOT NULL, or set validate.non.null=false",
                    names.join(", ")
                )));
            }
            Ok(found)
        };
        let (mut timestamp, mut incrementing, mut timestamp_has_zone) = (None, None, false);
        if options.uses_timestamp {
            let fits = |column: &Column| matches!(column.decoder, Decoder::Timestamp { .. });
            let found = select("timestamp.column.name", &options.timestamp_mapping, fits)?;
            let has_zone =
                |it: &&Column| matches!(it.decoder, Decoder::Timestamp { has_zone: true, .. });
            timestamp_has_zone = found.iter().any(has_zone);
            let is_mixed = timestamp_has_zone && !found.iter().all(has_zone);
            if is_mixed && dialect == Dialect::MySql && options.zone.iana_name() != Some("UTC") {
                return Err(Error::fatal(
                    "TIMESTAMP and DATETIME columns have no common order unless db.timezone is \
                     UTC; check timestamp.column.name",
                ));
            }
            timestamp = Some(expression(&found, dialect)?);
        }
        if options.uses_incrementing {
            let fits = |column: &Column| column.is_integer || column.is_decimal;
            let found = select("incrementing.column.name", &options.incrementing_mapping, fits)?;
            incrementing = Some(expression(&found, dialect)?);
        }
        Ok(Self {
            schema: schema(input, &columns, options)?,
            zone: options.zone.clone(),
            delay_ms: options.config.number("timestamp.delay.interval.ms"),
            has_policies,
            dialect,
            columns,
            is_table,
            from,
            timestamp,
            incrementing,
            timestamp_has_zone,
        })
    }

    /// Checks the privileges without reading a row.
    pub(super) async fn check(&self, client: &Session) -> Result<()> {
        client.execute(&format!("SELECT * FROM {} t LIMIT 0", self.from)).await.map_err(failed)
    }

    /// Returns a problem if the timestamp is probably in MySQL's zone, and no key names a zone.
    pub(super) async fn check_zone(
        &self,
        client: &Session,
        options: &Options,
    ) -> Result<Option<String>> {
        const SQL: &str = "SELECT CONVERT_TZ(NOW(), '+00:00', @@global.time_zone) <> NOW()";
        let is_doubtful = self.dialect == Dialect::MySql
            && self.timestamp.is_some()
            && !self.timestamp_has_zone
            && !options.config.raw().contains_key("db.timezone")
            && client.number(SQL).await.map_err(failed)? == Some(1);
        let problem = "its DATETIME is read as UTC, but the server has another zone, so rows can be \
                       late or missed; set db.timezone to the column's zone, even if that is UTC";
        Ok(is_doubtful.then(|| problem.to_owned()))
    }

    /// Finds the end of a scan from `position`. Returns `None` in `bulk` mode.
    pub(super) async fn horizon(
        &self,
        client: &Session,
        position: Position,
        waits_for_all: bool,
    ) -> Result<Option<Horizon>> {
        let highest = match (&self.timestamp, &self.incrementing) {
            (None, None) => return Ok(None),
            (None, Some(column)) => {
                let cast = self.dialect.choose("::numeric", "");
                let mut sql = format!("SELECT ceil(max({column}){cast}) FROM {} t", self.from);
                // A query may be expensive without the bound.
                if let Some(after) = position.incrementing.filter(|_| !self.is_table) {
                    sql += &format!(" WHERE {column} > {after}");
                }
                let rows = client.query(&sql).await.map_err(failed)?;
                let text = rows.first().map(|row| row.text(0)).filter(|text| !text.is_empty());
                text.map(|text| text.parse::<i64>().map_err(|_| not_an_integer())).transpose()?
            }
            // Planning locks the partitions.
            (Some(_), _) => self.check(client).await.map(|()| None)?,
        };
        let mut horizon = Horizon::new(client, highest).await?;
        if self.dialect == Dialect::MySql {
            let rows =
                (self.is_table && !waits_for_all).then(|| self.rows(position, Some(&horizon)));
            horizon.wait_for(rows, waits_for_all);
        }
        Ok(Some(horizon))
    }

    /// Counts the rows that have no place in the mode's order.
    pub(super) async fn count_unreadable(&self, client: &Session) -> Result<u64> {
        let special = self.dialect.choose("'infinity', '-infinity'", ZERO_DATE);
        let timestamp = self
            .timestamp
            .iter()
            .map(|column| format!("{column} IS NULL OR {column} IN ({special})"));
        let incrementing = self.incrementing.iter().map(|column| format!("{column} IS NULL"));
        let conditions: Vec<_> = timestamp.chain(incrementing).collect();
        if conditions.is_empty() {
            return Ok(0);
        }
        let sql = format!("SELECT count(*) FROM {} t WHERE {}", self.from, conditions.join(" OR "));
        Ok(client.number(&sql).await.map_err(failed)?.unwrap_or(0).unsigned_abs())
    }

    /// The literal for comparing the timestamp with an instant, whose local time is `local`.
    fn time_literal(&self, instant: i64, local: i64) -> String {
        let micros = if self.timestamp_has_zone { instant } else { local };
        if self.dialect == Dialect::Postgres {
            let kind = if self.timestamp_has_zone { "timestamptz" } else { "timestamp" };
            return format!("'{}'::{kind}", time::format_timestamp(micros, &TimeZone::UTC));
        }
        let limit = if micros < 0 { ZERO_DATE } else { "'9999-12-31 23:59:59.999999'" };
        time::format_local(micros).map_or(limit.to_owned(), |text| format!("'{text}'"))
    }

    /// The `FROM` and `WHERE` clauses for the rows from `position` to `horizon`.
    fn rows(&self, position: Position, horizon: Option<&Horizon>) -> String {
        let (mut conditions, mut bounds) = (vec!["true".to_owned()], Vec::new());
        if let Some((timestamp, horizon)) = self.timestamp.as_ref().zip(horizon) {
            let end = horizon.time - self.delay_ms * 1000;
            let end = self.time_literal(end, time::earliest_local(&self.zone, end));
            let lowest = self.dialect.choose("'-infinity'", ZERO_DATE);
            conditions.push(format!("{timestamp} > {lowest} AND {timestamp} < {end}"));
            bounds.extend(position.timestamp.map(|at| {
                (
                    timestamp,
                    self.time_literal(at, at.saturating_add(time::offset_at(&self.zone, at))),
                )
            }));
        }
        if let Some(incrementing) = &self.incrementing {
            conditions.push(match horizon.and_then(|horizon| horizon.incrementing) {
                Some(highest) => format!("{incrementing} <= {highest}"),
                None => format!("{incrementing} IS NOT NULL"),
            });
            let lacks_timestamp = self.timestamp.is_some() && position.timestamp.is_none();
            let after = position.incrementing.filter(|_| !lacks_timestamp);
            bounds.extend(after.map(|after| (incrementing, after.to_string())));
        }
        conditions.extend(match (&bounds[..], self.dialect) {
            ([(column, bound)], _) => Some(format!("{column} > {bound}")),
            ([(a, x), (b, y)], Dialect::Postgres) => Some(format!("({a}, {b}) > ({x}, {y})")),
            // MySQL uses no index for a comparison of rows.
            ([(a, x), (b, y)], Dialect::MySql) => {
                Some(format!("{a} >= {x} AND ({a} > {x} OR {b} > {y})"))
            }
            _ => None,
        });
        format!("FROM {} t WHERE {}", self.from, conditions.join(" AND "))
    }

    /// Opens a cursor on the rows from `position` to `horizon`, in the current transaction.
    pub(super) async fn open(
        &self,
        client: &Session,
        position: Position,
        horizon: Option<&Horizon>,
    ) -> Result<Cursor> {
        let order = [self.timestamp.as_deref(), self.incrementing.as_deref()];
        let columns = order.map(|column| column.unwrap_or("NULL")).join(", ");
        let mut sql = format!("SELECT t.*, {columns} {}", self.rows(position, horizon));
        let order: Vec<_> = order.into_iter().flatten().collect();
        if !order.is_empty() {
            sql += &format!(" ORDER BY {}", order.join(", "));
        }
        Cursor::open(client, &sql).await.map_err(failed)
    }

    /// The inner error is that of a bad record.
    pub(super) fn decode(
        &self,
        row: &[Option<&[u8]>],
        options: &Options,
    ) -> Result<(Result<Value>, Position)> {
        let (cells, [timestamp, incrementing]) = (row.split_last_chunk::<2>())
            .filter(|(cells, _)| cells.len() == self.columns.len())
            .ok_or_else(|| Error::retriable("the columns have changed"))?;
        let decode = |(column, cell): (&Column, &Option<&[u8]>)| {
            let value = cell.map_or(Ok(Value::Null), |bytes| column.decode(bytes, options));
            value.map_err(|error| error.context(format_args!("column {}", column.name)))
        };
        let values = self.columns.iter().zip(cells).map(decode).collect::<Result<Vec<_>>>();
        let parse = |cell: &Option<&[u8]>, parse: &dyn Fn(&str) -> Option<i64>| {
            cell.map(|it| str::from_utf8(it).ok().and_then(parse).ok_or_else(not_an_integer))
                .transpose()
        };
        let position = Position {
            timestamp: parse(timestamp, &|it| {
                columns::instant(it, self.timestamp_has_zone, &self.zone)
            })?,
            incrementing: parse(incrementing, &|it| it.parse().ok())?,
        };
        Ok((values.map(Value::Struct), position))
    }
}

fn not_an_integer() -> Error {
    Error::fatal("a row's timestamp or incrementing value is not a 64-bit integer")
}

fn schema(input: &Input, columns: &[Column], options: &Options) -> Result<SchemaRef> {
    let mut fields = Vec::<Field>::new();
    for column @ Column { name, decoder, is_not_null, .. } in columns {
        if fields.iter().any(|field| *field.name == **name) {
            return Err(Error::fatal(format!("two columns are named {name}; rename one with AS")));
        }
        let is_optional = !is_not_null || column.may_become_null(options);
        fields.push(Field::new(name.as_str(), decoder.schema().with_optional(is_optional)));
    }
    let schema = Schema::new(Type::Struct(fields));
    Ok(Arc::new(match input {
        Input::Table(table) => schema.with_name(&table.name),
        Input::Query(_) => schema,
    }))
}

/// The column names from the first entry of `mapping` that matches, or else from `key`.
fn configured<'a>(
    input: &Input,
    options: &'a Options,
    key: &str,
    mapping: &'a Mapping,
) -> Vec<&'a str> {
    let entry = mapping.iter().find(|(pattern, _)| match input {
        Input::Table(table) => table.matches(pattern, options),
        Input::Query(_) => true,
    });
    match entry {
        Some((_, names)) => names.iter().map(String::as_str).collect(),
        None => options.config.list(key),
    }
}

/// Finds each name, in another case if there is no exact match.
fn find_columns<'a>(
    columns: &'a [Column],
    names: &[&str],
    key: &str,
    fits: fn(&Column) -> bool,
) -> Result<Vec<&'a Column>> {
    if names.is_empty() {
        return Err(Error::fatal(format!("the mode needs a column; set {key}")));
    }
    let find = |name: &&str| {
        let column = (columns.iter().find(|column| column.name == *name))
            .or_else(|| columns.iter().find(|column| column.name.eq_ignore_ascii_case(name)))
            .ok_or_else(|| Error::fatal(format!("there is no column {name}; check {key}")))?;
        if !fits(column) {
            let kind = &column.type_name;
            return Err(Error::fatal(format!("the column {name} has type {kind}; check {key}")));
        }
        Ok(column)
    };
    names.iter().map(find).collect()
}

/// One column stays bare, so that its index applies.
fn expression(columns: &[&Column], dialect: Dialect) -> Result<String> {
    let names = columns.iter().map(|column| Ok(format!("t.{}", dialect.identifier(&column.name)?)));
    let names = names.collect::<Result<Vec<_>>>().map_err(not_data)?.join(", ");
    Ok(if columns.len() == 1 { names } else { format!("COALESCE({names})") })
}
