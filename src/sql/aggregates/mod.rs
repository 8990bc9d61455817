//! ksqlDB's aggregate functions.
//!
//! `AVG`, `MIN`, `MAX`, `STDDEV_SAMP` and `CORRELATION` are DataFusion's accumulators. The others
//! keep their state as [`Value`]s, so that adding one row needs no Arrow array, and [`udafs`] offers
//! some to ad-hoc queries. The states of a group have at most [`GROUP_BYTES`] together.
//!
//! A snapshot is the version, then one value for each call:
//!
//! | function | value |
//! |---|---|
//! | `COUNT`, `SUM*`, `MIN`, `MAX`, `COLLECT_*`, `HISTOGRAM`, `TOPK*` | the result |
//! | an integer `SUM*` outside its range | an array of its carry, the negated carry and the wrapped sum |
//! | `ATTR` | an array of structs of a value and its count, sorted by value |
//! | `AVG` | a struct of the count and the sum |
//! | `STDDEV_SAMP` | a struct of the count, the mean and the sum of squared deviations |
//! | `CORRELATION` | a struct of the count, those two for each column, and the co-moment |
//! | `EARLIEST_BY_OFFSET`, `LATEST_BY_OFFSET` | an array of structs of a sequence number and a value |
//! | `COUNT_DISTINCT` | bytes: 0 and sorted big-endian hashes, or 1 and the HyperLogLog registers |
//! | a call that exceeded the limit | an empty struct |

mod by_offset;
mod collections;
mod distinct;
mod function;
mod native;
mod state;
mod totals;
mod udaf;

use std::sync::{
    Arc,
    atomic::{AtomicI64, Ordering},
};

use ottla_core::base::{Clock, SystemClock};

pub(crate) use self::udaf::udafs;
use self::{
    function::Call,
    state::{Input, Oversized, State, corrupt},
};
use crate::{
    expression::{self, Evaluator, Expression, Scope},
    functions::Description,
    model::{
        AggregateArguments, AggregateState, Aggregates, Error, Result, Row, SourceKind, SqlType,
        Value, ast::Expr, limits::GROUP_BYTES,
    },
    syntax,
};

const VERSION: Value = Value::Integer(1);

/// Sequence numbers start from the wall clock, shifted by this, so that they also increase across
/// restarts.
const SEQUENCE_BITS: u32 = 20;

/// Compiles calls for which [`is_aggregate`](crate::expression::is_aggregate) holds, and returns
/// the type of each. If `input` is a table, a function that cannot retract is rejected by name.
pub(crate) fn compile(
    scope: &Scope,
    calls: &[&Expr],
    input: SourceKind,
) -> Result<(Arc<dyn Aggregates>, Vec<SqlType>)> {
    let (mut resolved, mut arguments) = (Vec::new(), Vec::new());
    for expr in calls {
        let (call, own) =
            compile_call(scope, expr, input).map_err(|e| e.at(syntax::position(expr)))?;
        resolved.push(call);
        arguments.extend(own);
    }
    let types = resolved.iter().map(|call| call.result.clone()).collect();
    let arguments = Evaluator::new(arguments)?;
    Ok((Arc::new(Calls { calls: resolved, arguments, next_sequence: AtomicI64::new(0) }), types))
}

/// The aggregate functions and the functions with lambdas, for `SHOW FUNCTIONS`.
#[must_use]
pub(crate) fn descriptions() -> Vec<Description> {
    let mut descriptions = function::descriptions();
    descriptions.extend(expression::lambda_descriptions());
    descriptions
}

fn compile_call(scope: &Scope, expr: &Expr, input: SourceKind) -> Result<(Call, Vec<Expression>)> {
    let (name, arguments) = syntax::call(expr).unwrap_or_default();
    let arguments: Vec<_> =
        arguments.into_iter().map(|each| scope.compile(each)).collect::<Result<_>>()?;
    let types: Vec<_> = arguments.iter().map(Expression::column_type).collect::<Result<_>>()?;
    let literals: Vec<_> = arguments.iter().map(|each| each.as_literal().cloned()).collect();
    let mut call = Call::resolve(name, &types, &literals, scope.semantics)?;
    if input == SourceKind::Table && !call.retracts() {
        return Err(Error::statement(format!(
            "{name} cannot aggregate a table, because it cannot retract a row that changes; \
             aggregate a stream, or use ATTR, AVG, COLLECT_LIST, CORRELATION, COUNT, HISTOGRAM, \
             STDDEV_SAMPLE, SUM or SUM_LIST"
        )));
    }
    if input == SourceKind::Table {
        call.prepare_retractions();
    }
    let arguments = arguments.into_iter().zip(&call.inputs).map(|(each, to)| each.coerce(to));
    let arguments = arguments.collect::<Result<_>>()?;
    Ok((call, arguments))
}

#[derive(Debug)]
struct Calls {
    calls: Vec<Call>,
    /// The inputs of every call, in order.
    arguments: Evaluator,
    next_sequence: AtomicI64,
}

impl Calls {
    fn group(&self) -> Result<Group> {
        Ok(Group(self.calls.iter().map(Call::state).collect::<Result<_>>()?))
    }

    /// Reserves a sequence number for each row, and returns the first.
    fn reserve(&self, rows: usize) -> i64 {
        self.next_sequence.fetch_max(SystemClock.wall_ms() << SEQUENCE_BITS, Ordering::Relaxed);
        self.next_sequence.fetch_add(rows as i64, Ordering::Relaxed)
    }
}

impl Aggregates for Calls {
    fn arguments(
        &self,
        rows: &[&Row],
        errors: &mut Vec<Error>,
    ) -> Result<Option<AggregateArguments>> {
        let Some(columns) = self.arguments.columns(rows, errors) else { return Ok(None) };
        let mut columns = columns.into_iter();
        let first_sequence = self.reserve(rows.len());
        let inputs = self.calls.iter().map(|call| {
            call.input(columns.by_ref().take(call.inputs.len()).collect(), first_sequence)
        });
        Ok(Some(Box::new(inputs.collect::<Result<Vec<Input>>>()?)))
    }

    fn create(&self) -> Result<Box<dyn AggregateState>> {
        Ok(Box::new(self.group()?))
    }

    fn restore(&self, snapshot: &Row) -> Result<Box<dyn AggregateState>> {
        let mut group = self.group()?;
        group.add_snapshot(snapshot)?;
        Ok(Box::new(group))
    }
}

/// The state of each call.
struct Group(Vec<Box<dyn State>>);

impl Group {
    /// Changes every state, even if one fails.
    fn update(
        &mut self,
        arguments: &AggregateArguments,
        change: impl Fn(&mut dyn State, &Input) -> Result<()>,
    ) -> Result<()> {
        let inputs = arguments.downcast_ref::<Vec<Input>>();
        let inputs =
            inputs.ok_or_else(|| Error::fatal("the arguments are of another aggregation"))?;
        let results =
            self.0.iter_mut().zip(inputs).map(|(state, input)| change(&mut **state, input));
        results.reduce(Result::and).unwrap_or(Ok(()))
    }

    fn add_snapshot(&mut self, snapshot: &Row) -> Result<()> {
        let merge = |(state, own): (&mut Box<dyn State>, &Value)| {
            if *own == Oversized::SNAPSHOT {
                *state = Box::new(Oversized);
            }
            state.merge(own)
        };
        match snapshot.split_first() {
            Some((version, values)) if *version == VERSION && values.len() == self.0.len() => {
                self.0.iter_mut().zip(values).map(merge).reduce(Result::and).unwrap_or(Ok(()))
            }
            _ => Err(corrupt()),
        }
    }

    /// Discards the largest states until the rest fit. A result without some of its values would
    /// look valid, so a discarded one is null.
    fn enforce_limit(&mut self) -> Result<()> {
        let mut result = Ok(());
        while self.0.iter().map(|state| state.heap_size()).sum::<usize>() > GROUP_BYTES
            && let Some((index, largest)) =
                self.0.iter_mut().enumerate().max_by_key(|(_, state)| state.heap_size())
        {
            *largest = Box::new(Oversized);
            result = Err(Error::data(format!(
                "the aggregates of a group exceed {GROUP_BYTES} bytes, so aggregate number {} is \
                 null for that group from now on; aggregate smaller values, or use smaller groups",
                index + 1
            )));
        }
        result
    }
}

impl AggregateState for Group {
    fn add(&mut self, arguments: &AggregateArguments, index: usize) -> Result<()> {
        let added = self.update(arguments, |state, input| state.add(input, index));
        // The limit is reported only once, so its error comes first.
        self.enforce_limit().and(added)
    }

    fn retract(&mut self, arguments: &AggregateArguments, index: usize) -> Result<()> {
        self.update(arguments, |state, input| state.retract(input, index))
    }

    fn merge(&mut self, snapshot: &Row) -> Result<()> {
        let merged = self.add_snapshot(snapshot);
        self.enforce_limit().and(merged)
    }

    fn results(&mut self) -> Result<Row> {
        self.0.iter_mut().map(|state| state.result()).collect()
    }

    fn snapshot(&mut self) -> Result<Row> {
        let mut snapshot = Vec::with_capacity(self.0.len() + 1);
        snapshot.push(VERSION);
        for state in &mut self.0 {
            snapshot.push(state.snapshot()?);
        }
        Ok(snapshot)
    }

    fn size(&self) -> usize {
        let size = |state: &dyn State| size_of_val(state) + state.heap_size();
        size_of_val(&self.0[..]) + self.0.iter().map(|state| size(&**state)).sum::<usize>()
    }
}

#[cfg(test)]
mod tests {
    //! Golden tests of the aggregate functions, and tests of their snapshots and bounds.

    use std::ops::Range;

    use datafusion::prelude::{SessionConfig, SessionContext};

    use super::*;
    use crate::{
        expression::{
            arrow,
            tests::{check_golden, parse, row, scope, show},
        },
        model::{ErrorKind, Semantics, ast::AGGREGATES},
    };

    struct Fixture {
        aggregates: Arc<dyn Aggregates>,
        types: Vec<SqlType>,
        arguments: AggregateArguments,
    }

    impl Fixture {
        fn new(scope: &Scope, calls: &[&str], input: SourceKind, rows: &[Row]) -> Result<Self> {
            let calls: Vec<_> = calls.iter().map(|sql| parse(sql)).collect();
            let (aggregates, types) = compile(scope, &Vec::from_iter(&calls), input)?;
            let arguments = aggregates.arguments(&Vec::from_iter(rows), &mut Vec::new())?.unwrap();
            Ok(Self { aggregates, types, arguments })
        }

        fn group(&self, rows: Range<usize>) -> Box<dyn AggregateState> {
            let mut group = self.aggregates.create().unwrap();
            rows.for_each(|row| group.add(&self.arguments, row).unwrap());
            group
        }

        /// The first result. A double is rounded, because the order of operations affects it.
        fn show(&self, group: &mut dyn AggregateState) -> String {
            let value = match group.results().unwrap().remove(0) {
                Value::Double(number) => Value::Double((number * 1e9).round() / 1e9),
                other => other,
            };
            show(&value, &self.types[0])
        }
    }

    fn sample() -> (Scope, Vec<Row>) {
        let scope = scope(&["I INT", "D DOUBLE", "N DECIMAL(2, 1)", "S STRING", "ROWTIME BIGINT"]);
        let rows = [
            "3, 1.5, 9.9, 'b', 10",
            "1, 0.5, 0.5, 'a', 20",
            "NULL, NULL, NULL, NULL, 30",
            "3, 2, 0.1, 'c', 40",
            "5, 3, 9.9, 'b', 50",
        ];
        let rows = rows.map(|constants| row(&scope, constants)).into();
        (scope, rows)
    }

    #[test]
    fn aggregates_follow_the_golden_file_after_restores_and_merges() {
        let (scope, rows) = sample();
        check_golden(include_str!("testdata/aggregates.txt"), |sql| {
            let stream = Fixture::new(&scope, &[sql], SourceKind::Stream, &rows)?;
            let whole = stream.show(&mut *stream.group(0..5));
            for split in 0..=5 {
                let mut first = stream.group(0..split);
                let mut restored = stream.aggregates.restore(&first.snapshot()?)?;
                (split..5).try_for_each(|row| restored.add(&stream.arguments, row))?;
                assert_eq!(stream.show(&mut *restored), whole, "{sql} restored at {split}");
                first.merge(&stream.group(split..5).snapshot()?)?;
                assert_eq!(stream.show(&mut *first), whole, "{sql} merged at {split}");
            }
            let empty = stream.show(&mut *stream.group(0..0));
            let outcome = format!("{}: {empty} | {whole}", stream.types[0]);
            let table = match Fixture::new(&scope, &[sql], SourceKind::Table, &rows) {
                Ok(table) => table,
                Err(error) => {
                    let name = sql.split('(').next().unwrap();
                    assert!(error.message.starts_with(&format!("{name} cannot aggregate a table")));
                    return Ok(outcome);
                }
            };
            let mut group = table.group(0..5);
            [0, 3].into_iter().try_for_each(|row| group.retract(&table.arguments, row))?;
            let retracted = table.show(&mut *group);
            [1, 2, 4].into_iter().try_for_each(|row| group.retract(&table.arguments, row))?;
            assert_eq!(table.show(&mut *group), empty, "{sql} with every row retracted");
            Ok(format!("{outcome} | {retracted}"))
        });
    }

    #[test]
    fn attr_counts_null_as_a_value_if_it_matches_ksqldb() {
        for input in [SourceKind::Stream, SourceKind::Table] {
            let [default, matching] = [false, true].map(|matches_ksqldb| {
                let scope =
                    scope(&["S STRING"]).with(Semantics { matches_ksqldb, ..Semantics::default() });
                let rows = ["'x'", "NULL", "'x'"].map(|constant| row(&scope, constant));
                Fixture::new(&scope, &["ATTR(S)"], input, &rows).unwrap()
            });
            assert_eq!(default.show(&mut *default.group(0..2)), "x");
            for (rows, expected) in [(0..1, "x"), (0..2, "null"), (1..3, "null")] {
                let snapshot = matching.group(rows).snapshot().unwrap();
                let mut restored = matching.aggregates.restore(&snapshot).unwrap();
                assert_eq!(matching.show(&mut *restored), expected);
            }

            // What release 0.3.0 stored for the first two rows.
            let counts = Value::Array(vec![Value::Struct(vec!["x".into(), Value::Bigint(1)])]);
            let mut group = matching.aggregates.restore(&vec![Value::Integer(1), counts]).unwrap();
            assert_eq!(matching.show(&mut *group), "x");
            group.add(&matching.arguments, 1).unwrap();
            assert_eq!(matching.show(&mut *group), "null");
            if input == SourceKind::Table {
                (0..2).for_each(|_| group.retract(&matching.arguments, 1).unwrap());
                assert_eq!(matching.show(&mut *group), "x");
            }
        }
    }

    #[test]
    fn the_snapshot_layout_is_stable() {
        let (scope, rows) = sample();
        let expected = [
            ("COUNT(*)", "Bigint(2)"),
            ("SUM(N)", "Decimal { unscaled: 104, scale: 1 }"),
            ("MAX(S)", r#"String("b")"#),
            ("AVG(I)", "Struct([Bigint(2), Double(4.0)])"),
            ("STDDEV_SAMP(I)", "Struct([Bigint(2), Double(2.0), Double(2.0)])"),
            (
                "CORRELATION(I, D)",
                "Struct([Bigint(2), Double(2.0), Double(2.0), Double(1.0), Double(0.5), Double(1.0)])",
            ),
            ("COLLECT_LIST(I)", "Array([Integer(3), Integer(1)])"),
            ("COLLECT_SET(I)", "Array([Integer(3), Integer(1)])"),
            ("HISTOGRAM(S)", r#"Map([(String("a"), Bigint(1)), (String("b"), Bigint(1))])"#),
            ("TOPK(I, S, 1)", r#"Array([Struct([Integer(3), String("b")])])"#),
            ("LATEST_BY_OFFSET(I)", "Array([Struct([Bigint(8), Integer(1)])])"),
            ("SUM_LIST(ARRAY[I, I])", "Integer(8)"),
            (
                "ATTR(I)",
                "Array([Struct([Integer(1), Bigint(1)]), Struct([Integer(3), Bigint(1)])])",
            ),
            ("COUNT_DISTINCT(1)", "Bytes([0, 124, 249, 196, 19, 98, 178, 94, 172])"),
        ];
        let calls = expected.map(|(sql, _)| sql);
        let mut fixture = Fixture::new(&scope, &calls, SourceKind::Stream, &rows).unwrap();
        for input in fixture.arguments.downcast_mut::<Vec<Input>>().unwrap() {
            input.first_sequence = 7;
        }
        let snapshot = fixture.group(0..2).snapshot().unwrap();
        assert_eq!(snapshot[0], Value::Integer(1));
        let actual: Vec<_> = snapshot[1..].iter().map(|value| format!("{value:?}")).collect();
        assert_eq!(actual, expected.map(|(_, text)| text));

        for position in 0..snapshot.len() {
            let mut damaged = snapshot.clone();
            damaged[position] = Value::Boolean(true);
            for snapshot in [damaged, snapshot[..position].to_vec()] {
                let error = fixture.aggregates.restore(&snapshot).err().unwrap();
                assert_eq!(error.kind, ErrorKind::Fatal);
            }
        }
    }

    #[test]
    fn merged_sessions_keep_the_order_of_offsets() {
        let (scope, rows) = sample();
        for (sql, expected) in
            [("EARLIEST_BY_OFFSET(S, 2)", "[b, a]"), ("LATEST_BY_OFFSET(I)", "5")]
        {
            let fixture = Fixture::new(&scope, &[sql], SourceKind::Stream, &rows).unwrap();
            let mut earlier_session = fixture.group(3..5);
            earlier_session.merge(&fixture.group(0..3).snapshot().unwrap()).unwrap();
            assert_eq!(fixture.show(&mut *earlier_session), expected);
        }
    }

    #[test]
    fn collections_are_complete_and_a_distinct_count_is_bounded() {
        const ROWS: usize = 30_000;
        let rows: Vec<Row> = (0..ROWS).map(|n| vec![n.to_string().as_str().into()]).collect();
        let calls = ["COUNT_DISTINCT(S)", "COLLECT_LIST(S)", "COLLECT_SET(S)", "HISTOGRAM(S)"];
        let fixture =
            Fixture::new(&scope(&["S STRING"]), &calls, SourceKind::Stream, &rows).unwrap();
        let mut exact = fixture.group(0..distinct::EXACT);
        assert_eq!(exact.results().unwrap()[0], Value::Bigint(2048));

        let mut group = fixture.group(0..ROWS);
        let results = group.results().unwrap();
        let [Value::Bigint(estimate), Value::Array(list), Value::Array(set), Value::Map(counts)] =
            &results[..]
        else {
            panic!("{results:?}");
        };
        assert!(estimate.abs_diff(ROWS as i64) < 600, "{estimate}");
        assert_eq!([list.len(), set.len(), counts.len()], [ROWS; 3]);
        assert!((2_000_000..8_000_000).contains(&group.size()), "{}", group.size());
        exact.merge(&group.snapshot().unwrap()).unwrap();
        assert_eq!(exact.results().unwrap()[0], results[0]);
    }

    #[test]
    fn the_largest_state_of_an_oversized_group_is_null_and_reported_once() {
        let text = |n: usize| n.to_string().repeat(GROUP_BYTES / 6);
        let rows: Vec<Row> = (0..8).map(|n| vec![text(n).as_str().into()]).collect();
        let scope = scope(&["S STRING"]);
        for sql in [
            "COLLECT_LIST(S)",
            "COLLECT_SET(S)",
            "HISTOGRAM(S)",
            "TOPK(1, S, 9)",
            "TOPKDISTINCT(S, 9)",
            "EARLIEST_BY_OFFSET(S, 9)",
            "LATEST_BY_OFFSET(S, 9)",
        ] {
            let fixture =
                Fixture::new(&scope, &["MAX(S)", sql], SourceKind::Stream, &rows).unwrap();
            let mut added = fixture.group(0..4);
            let mut merged = fixture.group(0..3);
            let second_session = fixture.group(3..5).snapshot().unwrap();
            for result in [added.add(&fixture.arguments, 4), merged.merge(&second_session)] {
                let error = result.unwrap_err();
                assert_eq!(error.kind, ErrorKind::Data);
                assert!(error.message.contains("aggregate number 2 is null"), "{sql}: {error}");
            }
            let snapshot = added.snapshot().unwrap();
            let restored = fixture.aggregates.restore(&snapshot).unwrap();
            let mut earlier_session = fixture.group(0..1);
            earlier_session.merge(&snapshot).unwrap();
            for mut group in [added, merged, restored, earlier_session] {
                group.add(&fixture.arguments, 7).unwrap();
                assert!(group.results().unwrap() == [rows[7][0].clone(), Value::Null], "{sql}");
            }
        }
    }

    #[test]
    fn another_error_does_not_hide_an_oversized_group() {
        let (scope, calls) =
            (scope(&["N DECIMAL(38, 0)", "S STRING"]), ["SUM(N)", "COLLECT_LIST(S)"]);
        let mut large = row(&scope, &format!("{}, NULL", "9".repeat(38)));
        large[1] = "x".repeat(GROUP_BYTES * 2 / 3).as_str().into();
        let fixture = Fixture::new(&scope, &calls, SourceKind::Stream, &[large]).unwrap();
        let error = fixture.group(0..1).add(&fixture.arguments, 0).unwrap_err();
        assert!(error.message.contains("aggregate number 2 is null"), "{error}");
    }

    #[test]
    fn a_stored_group_above_the_limit_is_restored() {
        let scope = scope(&["S STRING"]);
        let fixture = Fixture::new(&scope, &["COLLECT_LIST(S)"], SourceKind::Table, &[]).unwrap();
        let list = Value::Array(vec!["x".repeat(GROUP_BYTES).as_str().into()]);
        let mut group = fixture.aggregates.restore(&vec![VERSION, list.clone()]).unwrap();
        assert!(group.results().unwrap() == [list]);
    }

    #[test]
    fn an_overflow_affects_only_its_own_sum() {
        let scope = scope(&["N DECIMAL(38, 0)"]);
        let rows = [row(&scope, &"9".repeat(38))];
        let fixture =
            Fixture::new(&scope, &["SUM(N)", "COUNT(N)"], SourceKind::Table, &rows).unwrap();
        let mut group = fixture.group(0..1);
        assert_eq!(group.add(&fixture.arguments, 0).unwrap_err().kind, ErrorKind::Data);
        let mut group = fixture.aggregates.restore(&group.snapshot().unwrap()).unwrap();
        group.add(&fixture.arguments, 0).unwrap();
        assert_eq!(group.results().unwrap(), [Value::Null, Value::Bigint(3)]);
    }

    #[test]
    fn an_integer_sum_is_null_while_it_overflows() {
        let scope = scope(&["I INT", "L BIGINT"]);
        let rows = [row(&scope, "2000000000, 9000000000000000000")];
        for (sql, single) in [
            ("SUM(I)", "2000000000"),
            ("SUM(L)", "9000000000000000000"),
            ("SUM_LIST(ARRAY[I, 1])", "2000000001"),
        ] {
            let fixture = Fixture::new(&scope, &[sql], SourceKind::Table, &rows).unwrap();
            let (mut added, mut merged) = (fixture.group(0..1), fixture.group(0..1));
            let snapshot = added.snapshot().unwrap();
            for result in [added.add(&fixture.arguments, 0), merged.merge(&snapshot)] {
                let error = result.unwrap_err();
                assert_eq!(error.kind, ErrorKind::Data);
                assert!(error.message.contains("a SUM overflows"), "{sql}: {error}");
            }
            assert_eq!([fixture.show(&mut *added), fixture.show(&mut *merged)], ["null"; 2]);
            let mut restored = fixture.aggregates.restore(&added.snapshot().unwrap()).unwrap();
            restored.retract(&fixture.arguments, 0).unwrap();
            assert_eq!(fixture.show(&mut *restored), single);
        }
    }

    #[test]
    fn every_function_is_described() {
        let descriptions = descriptions();
        assert_eq!(descriptions.len(), AGGREGATES.len() + 5);
        assert!(
            descriptions.iter().all(|each| !each.summary.is_empty() && !each.variants.is_empty())
        );
    }

    #[tokio::test]
    async fn datafusion_runs_the_udafs() {
        let context =
            SessionContext::new_with_config(SessionConfig::new().with_target_partitions(2));
        udafs(false).into_iter().for_each(|udaf| context.register_udaf(udaf));
        let sql = "SELECT topk(n, s, 1), histogram(s), topkdistinct(k, 2), stddev_sample(n) \
               FROM (VALUES (1, 'a', 0), (3, 'b', 0), (2, 'a', 0)) AS t (n, s, k) GROUP BY k";
        let batches = context.sql(sql).await.unwrap().collect().await.unwrap();
        let batch = batches.iter().find(|batch| batch.num_rows() == 1).unwrap();
        let shown = batch.columns().iter().map(|column| {
            show(&arrow::values(column).unwrap()[0], &arrow::sql_type(column.data_type()).unwrap())
        });
        assert_eq!(
            Vec::from_iter(shown),
            ["[Struct{sort_col=3,col0=b}]", "{a=2, b=1}", "[0]", "1.0"]
        );
    }
}
