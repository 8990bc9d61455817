//! Turns a query into stages of operators.
//!
//! `names` first qualifies every column, so that equal expressions compare as equal. `continuous`
//! then applies the clauses in order to a `Flow`, which is the stage under construction.
//!
//! Every server plans a persistent query again from its text. A plan's stages, state IDs and stored
//! columns are therefore a stored format: for a query that was accepted once, they must not change.

mod aggregation;
mod continuous;
mod dates;
mod flow;
mod guard;
mod join_analysis;
mod joins;
mod names;
mod passed;
mod pull;
mod select;
mod tombstones;
mod upgrade;

use std::{fmt::Display, ops::RangeInclusive, sync::Arc};

pub(crate) use self::pull::is_key_range;
use crate::{
    model::{
        Catalog, Column, Copying, Error, Result, Row, Semantics, Source,
        ast::{Expr, Query},
        plan::Topology,
    },
    syntax,
};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Purpose {
    /// The result goes to a topic. Its keys must be selected, and are not among its values. The
    /// caller compares the result's kind and columns with the sink's.
    Persistent,
    /// The result goes to a client. Its values are all selected columns. The caller applies `LIMIT`.
    Push,
}

/// A query that reads the current contents of one stream or table.
#[derive(Debug, Clone)]
pub(crate) struct PullPlan {
    pub source: Arc<Source>,
    /// The distinct keys to look up in a table, with the types of its key columns. `None` is a scan.
    pub keys: Option<Vec<Row>>,
    /// Windows that start outside this range cannot match. It may be empty.
    pub window_start_ms: RangeInclusive<i64>,
    /// Windows that end outside this range cannot match. It may be empty.
    pub window_end_ms: RangeInclusive<i64>,
    /// One stateless stage that filters and projects the rows that were read.
    pub topology: Topology,
    pub limit: Option<u64>,
}

/// What a plan depends on, besides the query and its sources.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Planner<'a> {
    pub semantics: Semantics,
    /// The value columns of an existing sink. A selected value is coerced to its column's type, if
    /// that is possible.
    pub sink: &'a [Column],
}

impl Planner<'_> {
    pub(crate) const fn new(semantics: Semantics) -> Self {
        Self { semantics, sink: &[] }
    }

    /// Plans a continuous query. The same query and sources always give the same plan.
    pub(crate) fn plan(
        self,
        query: &Query,
        catalog: &Catalog,
        purpose: Purpose,
    ) -> Result<Topology> {
        planning(query, || Ok(continuous::plan(query, catalog, purpose, self)?.topology))
    }

    /// Plans a query without `EMIT`. Returns `None` if it is an ad-hoc query.
    pub(crate) fn pull(self, query: &Query, catalog: &Catalog) -> Result<Option<PullPlan>> {
        planning(query, || Ok(pull::plan(query, catalog, self)?.map(|(plan, _)| plan)))
    }

    /// `None` if a result of the persistent query can have another key than its record.
    pub(crate) fn passed(
        self,
        query: &Query,
        catalog: &Catalog,
        sink: &[Column],
    ) -> Result<Option<Copying>> {
        planning(query, || passed::find(query, catalog, self, sink))
    }

    /// The plan as text, for `EXPLAIN`. For a client's query without `EMIT`, it is the pull plan.
    pub(crate) fn explain(
        self,
        query: &Query,
        catalog: &Catalog,
        purpose: Purpose,
    ) -> Result<String> {
        planning(query, || {
            if purpose == Purpose::Persistent || query.emit.is_some() {
                return Ok(continuous::plan(query, catalog, purpose, self)?.text);
            }
            let text = pull::plan(query, catalog, self)?.map(|(_, text)| text);
            Ok(text.unwrap_or_else(|| "Ad-hoc query\n".to_owned()))
        })
    }
}

/// Checks that the persistent query `new` can continue from the state, offsets and output of `old`.
/// Each query comes with the sources that it is planned against.
pub(crate) fn check_upgrade(old: (&Query, &Catalog), new: (&Query, &Catalog)) -> Result<()> {
    planning(new.0, || {
        let plan = |(query, catalog)| {
            continuous::plan(query, catalog, Purpose::Persistent, Planner::default())
        };
        upgrade::check(&plan(old)?, &plan(new)?)
    })
}

/// Runs `work` with enough stack for the deepest expression, and gives every error a position.
fn planning<T>(query: &Query, work: impl FnOnce() -> Result<T>) -> Result<T> {
    stacker::maybe_grow(4 << 20, 8 << 20, work).map_err(|error| error.at(query.position))
}

fn error_at(expr: &Expr, message: impl Display) -> Error {
    Error::statement(message).at(syntax::position(expr))
}

fn list<T: Display>(items: impl IntoIterator<Item = T>) -> String {
    items.into_iter().map(|item| item.to_string()).collect::<Vec<_>>().join(", ")
}

#[cfg(test)]
mod tests {
    //! Tests of the planner: its plans, its errors, and what the operators compute from its plans.

    use super::*;
    use crate::{
        expression,
        model::{
            Column, Event, Format, FormatKind, SourceKind, Value, Window, WindowKind, Windowing,
            ast::{ColumnRole, Statement},
            limits::{DEPTH, JOINED_SOURCES},
            plan::Input,
        },
        operators::{Driver, Options},
        syntax::{Types, Variables, tests::golden},
    };

    const HOUR_MS: i64 = 3_600_000;

    const SOURCES: &str = "
    CREATE STREAM orders (id INT KEY, buyer STRING, amount INT, tags ARRAY<STRING>);
    CREATE STREAM payments (id INT KEY, paid INT);
    CREATE STREAM avro_keys (id INT KEY, label STRING) WITH (key_format = 'AVRO');
    CREATE STREAM ksql_cols (id INT KEY, ksql_col_0 INT, name STRING, address STRUCT<city STRING>);
    CREATE TABLE json_keys (id INT PRIMARY KEY, label STRING) WITH (key_format = 'JSON');
    CREATE TABLE users (id STRING PRIMARY KEY, name STRING, region STRING, address STRUCT<city STRING, zip INT>);
    CREATE TABLE scores (id STRING PRIMARY KEY, score INT);
    CREATE TABLE titles (id STRING PRIMARY KEY, title STRING);
    CREATE TABLE regions (id STRING PRIMARY KEY, title STRING) WITH (partitions = 1);
    CREATE TABLE pairs (a INT PRIMARY KEY, b BIGINT PRIMARY KEY, v INT) WITH (key_format = 'JSON');
    CREATE TABLE hourly (id STRING PRIMARY KEY, n INT) WITH (window_type = 'TUMBLING');
    CREATE TABLE hourly_too (id STRING PRIMARY KEY, n INT) WITH (window_type = 'TUMBLING');
    CREATE TABLE sessions (id STRING PRIMARY KEY, n INT) WITH (window_type = 'SESSION');";

    fn statements(sql: &str) -> Vec<Statement> {
        let pieces = syntax::split(sql).unwrap();
        let parse =
            |piece| syntax::parse(piece, &Variables::new(), &Types::new()).unwrap().statement;
        pieces.iter().map(parse).collect()
    }

    fn catalog(sql: &str) -> Catalog {
        let mut catalog = Catalog::default();
        for statement in statements(sql) {
            let Statement::CreateSource(source) = statement else { panic!("{statement:?}") };
            let property = |key| source.create.properties.get(key).map(|(_, value)| value.as_str());
            let columns = |is_value| {
                let columns =
                    source.columns.iter().filter(|c| (c.role == ColumnRole::Value) == is_value);
                columns.map(|c| Column::new(&c.name.text, c.sql_type.clone())).collect()
            };
            let format = |name| {
                let kind = match name {
                    Some("AVRO") => FormatKind::Avro,
                    Some(_) => FormatKind::Json,
                    None => FormatKind::Kafka,
                };
                Format { is_unwrapped: true, ..Format::of(kind) }
            };
            let window = property("WINDOW_TYPE").map(|name| match name {
                "SESSION" => WindowKind::Session { gap_ms: 0 },
                _ => WindowKind::Tumbling { size_ms: HOUR_MS },
            });
            let name = source.create.name.text.clone();
            let source = Source {
                name: name.clone(),
                kind: source.create.kind,
                topic: name.to_lowercase(),
                partitions: property("PARTITIONS").map_or(4, |count| count.parse().unwrap()),
                keys: columns(false),
                values: columns(true),
                headers: Vec::new(),
                key_format: format(property("KEY_FORMAT")),
                value_format: format(Some("JSON")),
                window: window.map(|kind| Windowing { kind, grace_ms: None, retention_ms: None }),
                timestamp: None,
                is_read_only: false,
                statement: String::new(),
            };
            catalog.sources.insert(name, Arc::new(source));
        }
        catalog
    }

    fn queries(sql: &str) -> Vec<(Query, Purpose)> {
        let query = |statement| match statement {
            Statement::Query(query) => (*query, Purpose::Push),
            Statement::CreateAsSelect { query, .. } => (*query, Purpose::Persistent),
            other => panic!("{other:?}"),
        };
        statements(sql).into_iter().map(query).collect()
    }

    /// `None` is an ad-hoc query.
    fn topology(query: &Query, catalog: &Catalog, purpose: Purpose) -> Result<Option<Topology>> {
        if purpose == Purpose::Push && query.emit.is_none() {
            return Ok(Planner::default().pull(query, catalog)?.map(|plan| plan.topology));
        }
        Planner::default().plan(query, catalog, purpose).map(Some)
    }

    fn describe(sql: &str, catalog: &Catalog) -> Result<String> {
        let (query, purpose) = queries(sql).remove(0);
        let mut text = Planner::default().explain(&query, catalog, purpose)?;
        if let Some(Topology { result, .. }) = topology(&query, catalog, purpose)? {
            let columns =
                |all: &[Column]| list(all.iter().map(|c| format!("{} {}", c.name, c.sql_type)));
            let noun = if result.kind == SourceKind::Table { "table" } else { "stream" };
            let windowed = if result.window.is_some() { "windowed " } else { "" };
            text += &format!(
                "{windowed}{noun} ({}) = ({})",
                columns(&result.keys),
                columns(&result.values)
            );
        }
        Ok(text)
    }

    #[test]
    fn plans_and_errors() {
        let catalog = catalog(SOURCES);
        for file in ["planner/testdata/plans.txt", "planner/testdata/errors.txt"] {
            golden::check(file, |sql| {
                describe(sql, &catalog).unwrap_or_else(|error| error.to_string())
            });
        }
    }

    #[test]
    fn a_source_is_marked_with_the_fields_that_its_query_reads() {
        let catalog = catalog(SOURCES);
        for (sql, expected) in [
            ("SELECT address->zip FROM users", [false, true]),
            ("SELECT name FROM users WHERE LEN(users.address->city) > 1", [true, false]),
            (
                "SELECT address->zip, COUNT(address->city) FROM users GROUP BY address->zip",
                [true; 2],
            ),
            ("SELECT address->zip FROM users u JOIN scores s ON address->city = s.id", [true; 2]),
            ("SELECT address->zip, CAST(address AS STRING) FROM users", [true; 2]),
            ("SELECT address->* FROM users", [true; 2]),
            ("SELECT * FROM users", [true; 2]),
        ] {
            let (query, purpose) = queries(&format!("{sql} EMIT CHANGES;")).remove(0);
            let plan = Planner::default().plan(&query, &catalog, purpose).unwrap();
            let Input::Source(users) = &plan.stages[0].inputs[0] else { panic!("{sql}") };
            assert_eq!([0, 1].map(|field| users.uses_field(3, field)), expected, "{sql}");
        }
    }

    #[test]
    fn upgrades() {
        let catalog = catalog(SOURCES);
        golden::check("planner/testdata/upgrades.txt", |sql| {
            let queries = queries(sql);
            let result = check_upgrade((&queries[0].0, &catalog), (&queries[1].0, &catalog));
            result.map_or_else(|error| error.message, |()| "compatible".to_owned())
        });
    }

    /// Parses `SOURCE @timestamp key = values`. A tombstone has no `= values`.
    fn event<'a>(line: &'a str, catalog: &Catalog) -> (&'a str, Event) {
        let (name, rest) = line.split_once(" @").unwrap();
        let (timestamp, rest) = rest.split_once(' ').unwrap();
        let (source, timestamp_ms) = (&catalog.sources[name], timestamp.parse().unwrap());
        let literals = format!("ARRAY[{}]", rest.replacen(" = ", ", ", 1));
        let literals = syntax::parse_expression(&literals, &Types::new()).unwrap();
        let values = syntax::children(&literals).into_iter().zip(source.columns());
        let mut row: Row = values
            .map(|(expr, column)| {
                expression::constant(Semantics::default(), expr, &column.sql_type).unwrap()
            })
            .collect();
        let key = row[..source.keys.len()].to_vec();
        row.extend([Value::Bigint(timestamp_ms), Value::Integer(0), Value::Bigint(0)]);
        let start_ms = timestamp_ms / HOUR_MS * HOUR_MS;
        let window = source.window.map(|_| Window { start_ms, end_ms: start_ms + HOUR_MS });
        row.extend(
            window.iter().flat_map(|window| [window.start_ms, window.end_ms]).map(Value::Bigint),
        );
        (
            name,
            Event {
                key,
                window,
                row: rest.contains(" = ").then_some(row),
                old: None,
                timestamp_ms,
            },
        )
    }

    fn show(row: &[Value]) -> String {
        list(row.iter().map(|value| match value {
            Value::Null => "NULL".to_owned(),
            Value::Integer(number) => number.to_string(),
            Value::Bigint(number) => number.to_string(),
            Value::String(text) => format!("'{text}'"),
            Value::Array(elements) => format!("[{}]", show(elements)),
            other => format!("{other:?}"),
        }))
    }

    /// A case is a query followed by records. A second query replaces the first and keeps its state.
    /// Each output starts with the timestamp of the record that caused it.
    #[test]
    fn results() {
        let catalog = catalog(SOURCES);
        golden::check("planner/testdata/results.txt", |case| {
            let mut running: Option<Driver> = None;
            let mut output = String::new();
            for line in case.lines().filter(|line| !line.starts_with("--")) {
                if line.ends_with(';') {
                    let (query, purpose) = queries(line).remove(0);
                    let topology = topology(&query, &catalog, purpose).unwrap().unwrap();
                    let mut driver = Driver::new(&topology, Options::default());
                    if let Some(mut replaced) = running {
                        assert_eq!(replaced.flush(), []);
                        driver.stores = replaced.stores;
                    }
                    running = Some(driver);
                    continue;
                }
                let (source, event) = event(line, &catalog);
                let (driver, cause) = (running.as_mut().unwrap(), event.timestamp_ms);
                for Event { key, window, row, .. } in driver.send(source, event) {
                    output += &format!("@{cause} ({})", show(&key));
                    output.extend(window.map(|w| format!(" in {}..{}", w.start_ms, w.end_ms)));
                    output += &row.map_or_else(
                        || " deleted\n".to_owned(),
                        |row| format!(" = {}\n", show(&row)),
                    );
                }
                output.extend(
                    driver
                        .rejected
                        .drain(..)
                        .map(|entry| format!("@{cause} logs {}\n", entry.error)),
                );
            }
            output
        });
    }

    #[test]
    fn a_batch_with_large_results_equals_its_single_records() {
        let catalog = catalog(SOURCES);
        let large = Value::from(&*"x".repeat(1 << 20));
        // The copies share one string, but each one counts toward the limit.
        let copies = |item: &str| list((0..10).map(|n| format!("{item} AS c{n}")));
        let counts = copies("COUNT(name)");
        for (source, sql) in [
            ("KSQL_COLS", format!("{}, 1 / 0 FROM ksql_cols", copies("name"))),
            ("KSQL_COLS", format!("{counts} FROM ksql_cols GROUP BY id")),
            ("KSQL_COLS", format!("{counts} FROM ksql_cols WINDOW SESSION (1 HOUR) GROUP BY id")),
            ("JSON_KEYS", format!("{} FROM json_keys WHERE 8 / id > 0", copies("label"))),
        ] {
            let (query, purpose) = queries(&format!("SELECT {sql} EMIT CHANGES")).remove(0);
            let topology = Planner::default().plan(&query, &catalog, purpose).unwrap();
            let columns = catalog.sources[source].row_columns();
            let record = |id| {
                let value = |column: &Column| match &*column.name {
                    "ID" => Value::Integer(id),
                    "NAME" | "LABEL" => large.clone(),
                    _ => Value::Null,
                };
                let row = Some(columns.iter().map(value).collect());
                (source, Event { key: vec![Value::Integer(id)], row, ..Event::default() })
            };
            let records = Vec::from_iter((0..8).map(record));
            let [whole, single] = [records.len(), 1].map(|size| {
                let mut driver = Driver::new(&topology, Options::default());
                let batches = records.chunks(size).flat_map(|batch| driver.send_batch(batch));
                (Vec::from_iter(batches), driver.rejected)
            });
            assert!(whole.0.len() >= 7 && whole == single, "{sql}");
        }
    }

    #[test]
    fn pull_keys_have_the_key_columns_types() {
        let (query, _) =
            queries("SELECT * FROM pairs WHERE b IN (3, 4) AND a = 1 LIMIT 7").remove(0);
        let plan = Planner::default().pull(&query, &catalog(SOURCES)).unwrap().unwrap();
        let keys = [3, 4].map(|b| vec![Value::Integer(1), Value::Bigint(b)]);
        assert_eq!((plan.keys, plan.limit), (Some(keys.to_vec()), Some(7)));
    }

    #[test]
    fn state_cannot_move_to_more_partitions() {
        let catalogs = [1, 2].map(|n| {
            catalog(&format!("CREATE STREAM s (k INT KEY, v INT) WITH (partitions = {n})"))
        });
        let upgrade = |sql| {
            let (query, _) = queries(sql).remove(0);
            check_upgrade((&query, &catalogs[0]), (&query, &catalogs[1]))
        };
        upgrade("SELECT * FROM s").unwrap();
        let error = upgrade("SELECT k, SUM(v) FROM s GROUP BY k").unwrap_err();
        assert!(error.message.contains("needs state in 2 partitions"), "{error}");
    }

    #[test]
    fn expanded_fields_are_bounded() {
        let fields = list((0..400).map(|n| format!("f{n} := id")));
        let sql = format!("SELECT STRUCT({fields})->* FROM orders EMIT CHANGES");
        let error = describe(&sql, &catalog(SOURCES)).unwrap_err();
        assert!(error.message.contains("with ->* expanded"), "{error}");
    }

    #[test]
    fn date_strings() {
        let cases = [
            ("1970", Some(0)),
            ("1970-02", Some(31 * 24 * HOUR_MS)),
            ("1970-01-01T01", Some(HOUR_MS)),
            ("1970-01-01 00:00:01.5Z", Some(1_500)),
            ("1970-01-01T00:00:00.0000", Some(0)),
            ("1970-01-01T00:00-0330", Some(HOUR_MS * 7 / 2)),
            ("1970-01-01T00:00+01:00", Some(-HOUR_MS)),
            ("1970-02-30", None),
            ("1970-01-01T00:00:00:00", None),
            ("1970-01-01T00+é", None),
            ("", None),
        ];
        for (text, expected) in cases {
            assert_eq!(expression::text::parse_timestamp(text).ok(), expected, "{text}");
        }
    }

    #[test]
    fn the_largest_queries_plan_on_a_small_stack() {
        let check = || {
            let tables = (0..JOINED_SOURCES)
                .map(|n| format!("CREATE TABLE t{n} (id INT PRIMARY KEY, v INT);"));
            let catalog = catalog(&tables.collect::<String>());
            let joins =
                (1..JOINED_SOURCES).map(|n| format!(" JOIN t{n} ON t{}.v = t{n}.id", n - 1));
            let deepest = format!("t0.v{}", " + 1".repeat(DEPTH - 1));
            let sql = format!("SELECT {deepest} FROM t0{} EMIT CHANGES", joins.collect::<String>());
            let topology =
                Planner::default().plan(&queries(&sql)[0].0, &catalog, Purpose::Push).unwrap();
            assert_eq!(topology.stages.len(), 2 * JOINED_SOURCES - 1);
        };
        std::thread::Builder::new().stack_size(512 << 10).spawn(check).unwrap().join().unwrap();
    }
}
