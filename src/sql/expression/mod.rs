//! Type-checks expressions by ksqlDB's rules and compiles them to DataFusion's.
//!
//! A [`Scope`] describes a row. [`Scope::compile`] turns a parsed expression into an [`Expression`]
//! over that row, and [`projection`] combines those for an operator.
//!
//! Every operand is cast to its exact type here, so DataFusion's own coercion never applies. If
//! ksqlDB's result differs from that of DataFusion's operator, the operator is a DataFusion function
//! in `kernels`. No error from evaluation contains a value, because the processing log receives it.

mod arithmetic;
pub(crate) mod arrow;
mod budget;
mod cast;
mod coercion;
mod comparison;
mod compiler;
mod constructors;
mod evaluation;
pub(crate) mod failures;
mod higher_order;
mod kernels;
mod lambda;
pub(crate) mod order;
mod scope;
mod short_circuit;
pub(crate) mod text;
mod tree;

use std::{collections::BTreeSet, sync::Arc};

use datafusion::{common::ScalarValue, logical_expr::Expr as Logical};

pub(crate) use self::{
    arithmetic::overflows,
    coercion::{common_type, is_nested, is_numeric},
    evaluation::{Evaluator, cause},
    kernels::external,
    lambda::descriptions as lambda_descriptions,
    scope::Scope,
};
use self::{compiler::Compiler, constructors::Conversion};
use crate::{
    functions::{self, Kind},
    model::{
        Error, Position, Projection, Result, Semantics, SqlType, TableFunctions, Value,
        ast::{Expr, aggregate_names},
    },
    syntax,
};

/// The most characters of an expression's text that an error repeats.
const LABEL_LENGTH: usize = 120;

/// A type-checked scalar expression over the rows of a [`Scope`].
#[derive(Debug, Clone)]
pub(crate) struct Expression {
    term: Term,
    /// The types of the scope's columns.
    row: Arc<Vec<SqlType>>,
    /// The start of its text, for errors.
    label: String,
}

/// A type-checked sub-expression.
#[derive(Debug, Clone)]
struct Term {
    logical: Logical,
    /// `None` only for an untyped `NULL`.
    sql_type: Option<SqlType>,
    /// The value of a literal, to which more coercions apply.
    literal: Option<Value>,
    /// The operands of a constructor, which may be literals. A map's keys come before its values.
    operands: Option<Arc<[Self]>>,
    position: Option<Position>,
}

impl Term {
    const fn new(logical: Logical, sql_type: SqlType) -> Self {
        Self { logical, sql_type: Some(sql_type), literal: None, operands: None, position: None }
    }

    const fn null() -> Self {
        let logical = Logical::Literal(ScalarValue::Null, None);
        Self { logical, sql_type: None, literal: Some(Value::Null), operands: None, position: None }
    }

    fn literal(value: Value, sql_type: SqlType) -> Result<Self> {
        let logical = Logical::Literal(arrow::scalar(&sql_type, &value)?, None);
        Ok(Self { literal: Some(value), ..Self::new(logical, sql_type) })
    }

    fn type_name(&self) -> String {
        self.sql_type.as_ref().map_or_else(|| "NULL".to_owned(), ToString::to_string)
    }

    fn error(&self, message: impl std::fmt::Display) -> Error {
        Error::statement(message).at(self.position)
    }

    fn known_type(&self) -> Result<SqlType> {
        self.sql_type.clone().ok_or_else(|| {
            self.error("the type of NULL is unknown here; write CAST(NULL AS <type>)")
        })
    }
}

impl Expression {
    /// `None` is the type of a bare `NULL`.
    #[must_use]
    pub(crate) const fn sql_type(&self) -> Option<&SqlType> {
        self.term.sql_type.as_ref()
    }

    /// The type of a result column. An untyped `NULL` is an error that suggests a cast.
    pub(crate) fn column_type(&self) -> Result<SqlType> {
        self.term.known_type()
    }

    /// The position in the row, if the expression is only a column.
    #[must_use]
    pub(crate) fn as_column(&self) -> Option<usize> {
        let Logical::Column(column) = &self.term.logical else { return None };
        column.name.parse().ok()
    }

    /// The value, if the expression is only a literal.
    #[must_use]
    pub(crate) const fn as_literal(&self) -> Option<&Value> {
        self.term.literal.as_ref()
    }

    /// The positions that the expression reads.
    #[must_use]
    pub(crate) fn columns(&self) -> BTreeSet<usize> {
        let columns = self.term.logical.column_refs();
        columns.into_iter().filter_map(|column| column.name.parse().ok()).collect()
    }

    /// Applies an implicit coercion, such as from `INTEGER` to `BIGINT`, or fails.
    pub(crate) fn coerce(self, target: &SqlType) -> Result<Self> {
        Ok(Self { term: self.term.coerce(target)?, ..self })
    }

    /// The first of the expressions that is not null, as for the key of a full outer join. They
    /// must come from one scope.
    pub(crate) fn coalesce(expressions: Vec<Self>) -> Result<Self> {
        let row = expressions.iter().map(|each| &each.row).max_by_key(|row| row.len());
        let row = row.cloned().unwrap_or_default();
        let label = expressions.first().map(|first| first.label.clone()).unwrap_or_default();
        let terms = expressions.into_iter().map(|each| each.term).collect();
        let (terms, sql_type) = coercion::unify(terms, "the keys")?;
        Ok(Self { term: kernels::coalesce(terms, sql_type), row, label })
    }
}

fn label(expr: &Expr) -> String {
    let mut text = syntax::text(expr);
    if let Some((end, _)) = text.char_indices().nth(LABEL_LENGTH) {
        text.replace_range(end.., "...");
    }
    text
}

/// Evaluates the expressions in order. Those that are only columns do not use Arrow.
pub(crate) fn projection(expressions: Vec<Expression>) -> Result<Arc<dyn Projection>> {
    Ok(Arc::new(Evaluator::new(expressions)?))
}

/// Compiles calls for which [`is_table_function`] holds, and returns the type of each.
pub(crate) fn table_functions(
    scope: &Scope,
    calls: &[&Expr],
) -> Result<(Arc<dyn TableFunctions>, Vec<SqlType>)> {
    let (mut arrays, mut types) = (Vec::new(), Vec::new());
    for call in calls {
        let (term, row_type) = Compiler::new(scope).table_function(call)?;
        arrays.push(scope.expression(term, label(call)));
        types.push(row_type);
    }
    Ok((Arc::new(evaluation::Exploder(Evaluator::new(arrays)?)), types))
}

/// Evaluates an expression without columns, and coerces it as `INSERT VALUES` does: a number fits
/// any numeric type that holds it, and a string fits the time types.
pub(crate) fn constant(semantics: Semantics, expr: &Expr, target: &SqlType) -> Result<Value> {
    let scope = Scope::default().with(semantics);
    let term = Compiler::new(&scope).converted(expr, target, Conversion::Assignment)?;
    let evaluator = Evaluator::new(vec![scope.expression(term, label(expr))])?;
    let mut errors = Vec::new();
    let value =
        evaluator.evaluate(&[&Vec::new()], &mut errors).into_iter().flatten().flatten().next();
    match errors.pop() {
        Some(error) => Err(Error::statement(error.message).at(syntax::position(expr))),
        None => Ok(value.unwrap_or_default()),
    }
}

/// Whether the upper-case `name` is an aggregate function.
#[must_use]
pub(crate) fn is_aggregate(name: &str) -> bool {
    aggregate_names().any(|known| known == name)
}

/// Whether no kind of function has the upper-case `name`.
pub(crate) fn is_unknown(name: &str) -> bool {
    functions::kind(name).is_none()
        && !is_aggregate(name)
        && lambda::Function::named(name).is_none()
}

pub(crate) fn unknown_function(name: &str) -> Error {
    let lambdas = lambda::Function::ALL.map(lambda::Function::name);
    functions::unknown(name, aggregate_names().chain(lambdas))
}

/// Whether the upper-case `name` is a table function.
#[must_use]
pub(crate) fn is_table_function(name: &str) -> bool {
    functions::kind(name) == Some(Kind::Table)
}

#[cfg(test)]
pub(crate) mod tests {
    //! Golden tests of expressions, and tests of batches, scopes and limits.

    use super::*;
    use crate::model::{Column, Row, Semantics};

    pub(crate) fn parse(sql: &str) -> Expr {
        syntax::parse_expression(sql, &syntax::Types::new()).unwrap()
    }

    fn sql_type(sql: &str) -> SqlType {
        syntax::parse_type(sql, &syntax::Types::new()).unwrap()
    }

    /// A scope of columns such as `"A INT"`, with the qualifier `T`.
    pub(crate) fn scope(columns: &[&str]) -> Scope {
        let columns = columns.iter().map(|column| column.split_once(' ').unwrap());
        Scope::of(Some("T"), columns.map(|(name, text)| Column::new(name, sql_type(text))))
    }

    /// A row of the scope from a list of constants.
    pub(crate) fn row(scope: &Scope, constants: &str) -> Row {
        let list = parse(&format!("ARRAY[{constants}]"));
        let constants = syntax::children(&list);
        assert_eq!(constants.len(), scope.width());
        constants
            .iter()
            .zip(scope.types())
            .map(|(expr, to)| constant(Semantics::default(), expr, to).unwrap())
            .collect()
    }

    pub(crate) fn show(value: &Value, sql_type: &SqlType) -> String {
        text::format(value, sql_type).unwrap_or_else(|_| format!("{value:?}"))
    }

    /// Compares each line `input ==> output` with what `run` returns, and reports all differences.
    pub(crate) fn check_golden(golden: &str, run: impl Fn(&str) -> Result<String>) {
        let mut differences = String::new();
        for line in golden.lines().filter(|line| !line.is_empty() && !line.starts_with('#')) {
            let (input, expected) = line.split_once(" ==>").unwrap();
            let actual = run(input).unwrap_or_else(|error| error.to_string());
            if actual != expected.trim_start() {
                differences += &format!("-{line}\n+{input} ==> {actual}\n");
            }
        }
        assert!(differences.is_empty(), "\n{differences}");
    }

    fn evaluate(scope: &Scope, sqls: &[&str], rows: &[Row]) -> Result<(Vec<Row>, Vec<Error>)> {
        let expressions =
            sqls.iter().map(|sql| scope.compile(&parse(sql))).collect::<Result<_>>()?;
        let mut errors = Vec::new();
        Ok((projection(expressions)?.evaluate(&Vec::from_iter(rows), &mut errors).unwrap(), errors))
    }

    fn sample() -> (Scope, Vec<Row>) {
        let scope = scope(&[
            "I INT",
            "L BIGINT",
            "D DOUBLE",
            "N DECIMAL(4, 2)",
            "S STRING",
            "B BOOLEAN",
            "TS TIMESTAMP",
            "A ARRAY<INT>",
            "M MAP<STRING, INT>",
            "R STRUCT<X INT, Y STRUCT<Z STRING>>",
        ]);
        let rows = [
            "7, 3000000000, 1.5, 12.34, 'a_c', TRUE, '2024-02-29T10:20:30.400', ARRAY[1, NULL, 3], \
         MAP('a' := 1, 'b' := 2), STRUCT(X := 1, Y := STRUCT(Z := 'z'))",
            "NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL",
            "0, -2, -0.25, -0.05, '12', FALSE, '1969-12-31T23:59:59', ARRAY[], MAP(), STRUCT(X := NULL)",
        ];
        let rows = rows.map(|constants| row(&scope, constants)).into();
        (scope, rows)
    }

    #[test]
    fn expressions_follow_the_golden_file() {
        check_expressions(include_str!("testdata/expressions.txt"), Semantics::default());
    }

    #[test]
    fn arithmetic_on_a_null_fails_a_lambda_that_matches_ksqldb() {
        let semantics = Semantics { matches_ksqldb: true, ..Semantics::default() };
        check_expressions(include_str!("testdata/match_ksqldb.txt"), semantics);
    }

    fn check_expressions(golden: &str, semantics: Semantics) {
        let (scope, rows) = sample();
        let scope = scope.with(semantics);
        check_golden(golden, |sql| {
            let expression = scope.compile(&parse(sql))?;
            let sql_type = expression.column_type()?;
            let rows = if expression.columns().is_empty() { &rows[..1] } else { &rows[..] };
            let (results, errors) = evaluate(&scope, &[sql], rows)?;
            let shown: Vec<_> = results.iter().map(|row| show(&row[0], &sql_type)).collect();
            for (row, expected) in rows.iter().zip(&shown) {
                let alone = evaluate(&scope, &[sql], std::slice::from_ref(row))?.0;
                assert_eq!(show(&alone[0][0], &sql_type), *expected, "{sql} depends on its batch");
            }
            let mut outcome = format!("{sql_type}: {}", shown.join(" | "));
            for error in errors {
                outcome += &format!(" ! {}", error.message.rsplit(": ").next().unwrap());
            }
            Ok(outcome)
        });
    }

    #[test]
    fn constants_are_assigned_only_if_they_fit() {
        check_golden(include_str!("testdata/constants.txt"), |input| {
            let (sql, target) = input.split_once(" INTO ").unwrap();
            let target = sql_type(target);
            Ok(show(&constant(Semantics::default(), &parse(sql), &target)?, &target))
        });
    }

    #[test]
    fn values_survive_arrow_also_in_slices() {
        let (scope, rows) = sample();
        for (position, sql_type) in scope.types().iter().enumerate() {
            let values: Vec<_> = rows.iter().rev().map(|row| row[position].clone()).collect();
            let array = arrow::array(sql_type, &values).unwrap();
            assert_eq!(arrow::sql_type(array.data_type()).as_ref(), Some(sql_type));
            assert_eq!(arrow::values(&array).unwrap(), values);
            assert_eq!(arrow::values(&array.slice(1, 2)).unwrap(), values[1..]);
            for value in &values {
                assert_eq!(arrow::value(&arrow::scalar(sql_type, value).unwrap()).unwrap(), *value);
            }
        }
    }

    #[test]
    fn a_failure_nulls_only_its_own_expression_and_row() {
        let scope = scope(&["I INT", "S STRING"]);
        let text = |i: i32| if i == 50 { "secret".to_owned() } else { i.to_string() };
        let rows: Vec<Row> =
            (0..100).map(|i| vec![Value::Integer(i), text(i).as_str().into()]).collect();
        let sqls = ["100 / (I % 37)", "I", "CAST(S AS INT)", "I + 1"];
        let (results, errors) = evaluate(&scope, &sqls, &rows).unwrap();
        for (i, result) in (0..).zip(results) {
            let expected =
                [100_i32.checked_div(i % 37), Some(i), (i != 50).then_some(i), Some(i + 1)];
            assert_eq!(result, expected.map(|n| n.map_or(Value::Null, Value::Integer)));
        }
        let mut expected = vec!["cannot evaluate 100 / (I % 37): division by zero"; 3];
        expected.push("cannot evaluate CAST(S AS INTEGER): the text is not a valid INTEGER");
        assert_eq!(errors.iter().map(ToString::to_string).collect::<Vec<_>>(), expected);
        assert_eq!(evaluate(&scope, &sqls, &[]).unwrap(), (vec![], vec![]));
    }

    #[test]
    fn the_failures_of_a_batch_are_limited_and_the_rest_are_counted() {
        let rows = [vec![Value::Array(vec!["n/a".into(); 100])]];
        let sql = "ARRAY_LENGTH(TRANSFORM(A, X => PARSE_DATE(X, 'MM')))";
        let (results, errors) = evaluate(&scope(&["A ARRAY<STRING>"]), &[sql], &rows).unwrap();
        assert_eq!((results, errors.len()), (vec![vec![Value::Integer(100)]], 17));
        assert!(errors[16].message.ends_with("84 more errors occurred"), "{}", errors[16]);
    }

    #[test]
    fn a_large_literal_splits_the_batch_without_errors() {
        let sql = format!("CASE WHEN I < 0 THEN '{}' ELSE 'y' END", "x".repeat(1 << 17));
        let rows = vec![vec![Value::Integer(1)]; 1000];
        let scope = scope(&["I INT"]);
        assert_eq!(evaluate(&scope, &[&sql], &rows), Ok((vec![vec!["y".into()]; 1000], vec![])));
    }

    #[test]
    fn a_panic_fails_only_its_row() {
        let scope = scope(&["I INT"]);
        let term = kernels::map_values("panic", scope.term(0), SqlType::Integer, |value| {
            assert_ne!(value, Value::Integer(2));
            Ok(value)
        });
        let projection = projection(vec![scope.expression(term, "F(I)".to_owned())]).unwrap();
        let (rows, mut errors) = ([1, 2, 3].map(|i| vec![Value::Integer(i)]), Vec::new());
        let results = projection.evaluate(&rows.each_ref(), &mut errors).unwrap();
        assert_eq!(results.concat(), [Value::Integer(1), Value::Null, Value::Integer(3)]);
        let message = "cannot evaluate F(I): an internal error occurred; please report it as a bug";
        assert_eq!(errors, [Error::data(message)]);
    }

    #[test]
    fn a_grouped_scope_reads_bound_expressions() {
        let input = scope(&["K STRING", "V INT", "A ARRAY<INT>"]);
        let mut grouped = Scope::grouped(&input);
        for (sql, result) in
            [("T.K", "STRING"), ("V % 2", "INT"), ("COLLECT_LIST(V)", "ARRAY<INT>")]
        {
            let position = grouped.push_unnamed(sql_type(result));
            grouped.bind(&parse(sql), position);
        }
        grouped.push(None, Column::new("WINDOWSTART", SqlType::Bigint));
        let rows = [row(&grouped, "'k', 1, ARRAY[4, 6], 100")];
        let sqls =
            ["K", "(T.V % 2) + WINDOWSTART", "TRANSFORM(COLLECT_LIST(T.V), V => V % 2 + T.V % 2)"];
        let expected =
            row(&scope(&["A STRING", "B BIGINT", "C ARRAY<INT>"]), "'k', 101, ARRAY[1, 1]");
        assert_eq!(evaluate(&grouped, &sqls, &rows).unwrap(), (vec![expected], vec![]));
        assert_eq!(grouped.compile(&parse("K")).unwrap().as_column(), Some(0));
        let error = grouped.compile(&parse("1 + V")).unwrap_err().to_string();
        assert!(error.starts_with("line 1:5: column V is not part of GROUP BY"), "{error}");
    }

    #[test]
    fn a_joined_scope_needs_qualifiers_for_shared_names() {
        let mut joined = scope(&["K INT", "V INT"]);
        joined.push(Some("U"), Column::new("K", SqlType::Bigint));
        assert_eq!((joined.find(Some("U"), "K"), joined.find(None, "V")), (Ok(2), Ok(1)));
        let error = joined.find(None, "K").unwrap_err();
        assert_eq!(error.message, "column K is ambiguous; write T.K or U.K");

        let key = Expression::coalesce(vec![joined.column(0), joined.column(2)]).unwrap();
        let rows =
            ["1, 0, 2", "NULL, 0, 2", "NULL, 0, NULL"].map(|constants| row(&joined, constants));
        let keys =
            projection(vec![key]).unwrap().evaluate(&rows.each_ref(), &mut Vec::new()).unwrap();
        assert_eq!(keys.concat(), [Value::Bigint(1), Value::Bigint(2), Value::Null]);
    }

    #[test]
    fn table_functions_are_zipped_and_padded() {
        let (scope, rows) = sample();
        let calls = ["EXPLODE(A)", "EXPLODE(ARRAY[S])"].map(parse);
        let (functions, types) = table_functions(&scope, &calls.each_ref()).unwrap();
        assert_eq!(types, [SqlType::Integer, SqlType::String]);
        let results = functions.evaluate(&[&rows[0], &rows[2]], &mut Vec::new()).unwrap();
        let pair = |constants| row(&self::scope(&["A INT", "B STRING"]), constants);
        let first = ["1, 'a_c'", "NULL, NULL", "3, NULL"].map(pair).into();
        assert_eq!(results, [first, vec![pair("NULL, '12'")]]);
    }

    #[test]
    fn time_memory_and_depth_are_bounded() {
        let scope = scope(&["I INT", "A ARRAY<INT>"]);
        let rows = [vec![Value::Integer(1), Value::Array(vec![Value::Integer(1); 5000])]];
        let nest = |levels, inner: &str, wrap: fn(String) -> String| {
            (0..levels).fold(inner.to_owned(), |sql, _| wrap(sql))
        };
        let outcome = |sql: &str| match evaluate(&scope, &[sql], &rows) {
            Ok((results, errors)) if errors.is_empty() => format!("{:?}", results[0][0]),
            Ok((_, errors)) => errors[0].to_string(),
            Err(error) => error.to_string(),
        };
        let constants = format!("ARRAY[{}]", ["1"; 500].join(", "));
        let long = format!("'{}'", "x".repeat(20_000));
        let case =
            |result: &str| format!("TRANSFORM(A, X => LEN(CASE WHEN X > 0 THEN {result} END))");
        let copies = format!("TRANSFORM(A, X => '{}')", "x".repeat(4000));
        let cases = [
            ("TRANSFORM(A, X => A)".to_owned(), "larger than 64 MiB"),
            (case(&long), "larger than 64 MiB"),
            (case(&format!("{long} + 'y'")), "larger than 64 MiB"),
            (format!("COALESCE({})", [&*copies; 4].join(", ")), "larger than 64 MiB"),
            (
                "LEN(REDUCE(SLICE(A, 1, 80), LPAD('', 999999, 'xyz'), (S, X) => S + ''))"
                    .to_owned(),
                "(999999)",
            ),
            (
                format!("TRANSFORM(A, X => TRANSFORM({constants}, Y => 1))"),
                "visit too many elements",
            ),
            ("REDUCE(A, 'x', (S, X) => S + S)".to_owned(), "longer than 1048576 bytes"),
            (
                nest(20, "A", |a| format!("TRANSFORM({a}, X => STRUCT(P := X, Q := X))")),
                "nested types",
            ),
            (nest(9, "I", |i| format!("CASE WHEN I > 0 THEN {i} END")), "more than 8 levels deep"),
            (nest(40, "I", |i| format!("CASE WHEN I < 0 THEN 0 ELSE {i} END")), "Integer(1)"),
            (nest(60, "I", |i| format!("I + ({i})")), "Integer(61)"),
            (nest(60, "TRUE", |b| format!("({b}) IN (I > 0, TRUE)")), "Boolean(true)"),
            (nest(30, "TRUE", |b| format!("I / 1 > 0 AND NOT ({b})")), "Boolean(true)"),
        ];
        for (sql, expected) in cases {
            let actual = outcome(&sql);
            assert!(actual.contains(expected), "{sql:.80}: {actual:.300}");
        }
    }

    #[test]
    fn the_results_of_a_batch_and_of_a_row_are_limited() {
        let scope = scope(&["S STRING", "I INT"]);
        let large = vec![Value::from(&*"x".repeat(1 << 20)), Value::Integer(0)];
        for sql in ["S", "COALESCE(S, '')"] {
            let run = |columns, rows| {
                let sqls = std::iter::once("1 / I").chain(std::iter::repeat_n(sql, columns));
                let expressions = sqls.map(|sql| scope.compile(&parse(sql)).unwrap());
                let (projection, mut errors) =
                    (projection(expressions.collect()).unwrap(), Vec::new());
                let results = projection.evaluate(&vec![&large; rows], &mut errors);
                let values =
                    results.map(|rows| rows.concat().iter().filter(|it| !it.is_null()).count());
                (
                    values,
                    Vec::from_iter(errors.iter().map(|it| it.message.contains("exceed 64 MiB"))),
                )
            };
            assert_eq!(run(2, 2), (Some(4), vec![false; 2]), "{sql}");
            assert_eq!(run(9, 8), (None, Vec::new()), "{sql}");
            assert_eq!(run(64, 1), (Some(0), vec![true]), "{sql}");
        }
    }
}
