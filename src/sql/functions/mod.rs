//! ksqlDB's scalar and table functions, as DataFusion functions.
//!
//! Each category is a table of names, signatures and bodies. A body is DataFusion's own function if
//! the semantics are the same, and otherwise a function of [`Value`]s that `adapter` applies to each
//! row. Errors never quote an argument, because they go to the processing log.

mod adapter;
mod arguments;
mod bytes;
mod collections;
mod json;
mod nulls;
mod numeric;
mod order;
mod patterns;
mod signature;
mod strings;
mod time;
mod urls;

use std::sync::Arc;

use datafusion::logical_expr::ScalarUDF;

use self::{
    adapter::Adapter,
    arguments::{Arguments, Outcome},
    signature::Signature,
};
use crate::{
    date_pattern::{DatePattern, time_zone},
    model::{Error, Result, SqlType, Value},
};

const TABLE: &str = "TABLE";
const CATEGORIES: &[(&str, &[Function])] = &[
    ("MATHEMATICAL", numeric::FUNCTIONS),
    ("ARRAY", collections::ARRAY_FUNCTIONS),
    ("MAP", collections::MAP_FUNCTIONS),
    ("STRING", strings::FUNCTIONS),
    ("STRING", bytes::FUNCTIONS),
    ("REGULAR EXPRESSION", patterns::FUNCTIONS),
    ("JSON", json::FUNCTIONS),
    ("CONDITIONAL", nulls::FUNCTIONS),
    ("DATE / TIME", time::FUNCTIONS),
    ("URL", urls::FUNCTIONS),
    (TABLE, collections::TABLE_FUNCTIONS),
];
/// The least Jaro-Winkler similarity of a suggested name.
const SIMILARITY: f64 = 0.82;

/// A function, specialized for the argument types of one call.
#[derive(Debug, Clone)]
pub(crate) struct Call {
    /// Takes and returns the Arrow types of `expression::arrow`. For a table function, it returns
    /// an array with one element for each output row; a null array has none.
    pub function: Arc<ScalarUDF>,
    /// The type that the caller must cast each argument to. These casts only widen.
    pub arguments: Vec<SqlType>,
    /// For a table function, the type of one output row.
    pub result: SqlType,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Kind {
    Scalar,
    Table,
}

/// An entry of `SHOW FUNCTIONS` and `DESCRIBE FUNCTION`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Description {
    pub name: &'static str,
    pub kind: Kind,
    pub category: &'static str,
    pub summary: &'static str,
    pub variants: Vec<Variant>,
}

/// One overload. `T`, `K` and `V` stand for any type, and `P` for one that is not nested.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Variant {
    /// The name and type of each parameter.
    pub parameters: Vec<(String, String)>,
    /// Whether the last parameter may repeat.
    pub is_variadic: bool,
    pub result: String,
}

/// How a function is called.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash)]
pub(crate) struct Mode {
    /// Whether a call that fails is null and reports its error, instead of failing its batch.
    pub(crate) survives_failures: bool,
    pub(crate) matches_ksqldb: bool,
}

type RowFunction = fn(&mut Arguments<'_>) -> Outcome;

#[derive(Clone, Copy)]
enum Body {
    Native(fn() -> Arc<ScalarUDF>),
    Pure(RowFunction),
    /// The result may differ between calls with the same arguments.
    Volatile(RowFunction),
    /// Returns its only argument.
    Identity,
}

struct Function {
    name: &'static str,
    /// In the notation of [`Signature::parse`].
    signatures: &'static str,
    summary: &'static str,
    body: Body,
}

impl Function {
    const fn new(
        name: &'static str,
        signatures: &'static str,
        summary: &'static str,
        body: Body,
    ) -> Self {
        Self { name, signatures, summary, body }
    }

    fn overloads(&self) -> Vec<Signature> {
        Signature::parse(self.signatures)
    }
}

const fn pure(
    name: &'static str,
    signatures: &'static str,
    summary: &'static str,
    body: RowFunction,
) -> Function {
    Function::new(name, signatures, summary, Body::Pure(body))
}

/// Every function, with its category.
fn all() -> impl Iterator<Item = (&'static str, &'static Function)> {
    CATEGORIES.iter().flat_map(|&(category, table)| table.iter().map(move |it| (category, it)))
}

fn find(name: &str) -> Option<(&'static str, &'static Function)> {
    all().find(|(_, function)| function.name == name)
}

fn kind_of(category: &str) -> Kind {
    if category == TABLE { Kind::Table } else { Kind::Scalar }
}

/// Selects the overload of a scalar or table function. `name` is upper case, and `None` is the type
/// of an untyped `NULL`. The caller adds the position to an error.
pub(crate) fn resolve(mode: Mode, name: &str, arguments: &[Option<SqlType>]) -> Result<Call> {
    let (category, function) = find(name).ok_or_else(|| unknown(name, []))?;
    let overloads = function.overloads();
    let matches = overloads.iter().filter_map(|overload| overload.bind(arguments));
    let Some(best) = matches.min_by_key(|bound| bound.cost) else {
        let name_of = |it: &Option<SqlType>| it.as_ref().map_or("NULL".into(), SqlType::to_string);
        let given: Vec<String> = arguments.iter().map(name_of).collect();
        let accepted: Vec<String> = overloads.iter().map(|it| format!("{name}({it})")).collect();
        return Err(Error::statement(format!(
            "function {name} does not accept ({}); cast the arguments to one of: {}",
            given.join(", "),
            accepted.join(", "),
        )));
    };
    let returned = match kind_of(category) {
        Kind::Scalar => best.result.clone(),
        Kind::Table => SqlType::Array(Box::new(best.result.clone())),
    };
    let function = match function.body {
        Body::Native(native) => native(),
        _ => Arc::new(Adapter::new(function, best.arguments.clone(), returned, mode).into()),
    };
    Ok(Call { function, arguments: best.arguments, result: best.result })
}

/// The error for an unknown function. It suggests a similar name, of this module or of `others`.
pub(crate) fn unknown(name: &str, others: impl IntoIterator<Item = &'static str>) -> Error {
    let names = all().map(|(_, function)| function.name).chain(others);
    let scored = names.map(|known| (strsim::jaro_winkler(name, known), known));
    let advice = match scored.max_by(|left, right| left.0.total_cmp(&right.0)) {
        Some((SIMILARITY.., known)) => format!("did you mean {known}?"),
        _ => "SHOW FUNCTIONS lists all functions".to_owned(),
    };
    Error::statement(format!("unknown function {name}; {advice}"))
}

/// The kind of the function `name`, if this module has it.
#[must_use]
pub(crate) fn kind(name: &str) -> Option<Kind> {
    find(name).map(|(category, _)| kind_of(category))
}

/// The names of the scalar functions.
pub(crate) fn scalar_names() -> impl Iterator<Item = &'static str> {
    all().filter(|(category, _)| *category != TABLE).map(|(_, function)| function.name)
}

/// Whether the first argument of `name` is an interval unit, as in `DATEADD(DAYS, 1, d)`. The caller
/// passes that identifier as a `STRING` literal.
#[must_use]
pub(crate) fn takes_unit(name: &str) -> bool {
    find(name).is_some_and(|(_, function)| function.signatures.starts_with("unit UNIT"))
}

/// Rejects constant arguments that would fail for every row, such as an unknown interval unit or a
/// malformed pattern. `constants` has `None` for each argument that is not a literal.
pub(crate) fn check_constants(name: &str, constants: &[Option<Value>]) -> Result<()> {
    let overloads = find(name).map(|(_, function)| function.overloads()).unwrap_or_default();
    let Some(overload) = overloads.iter().find(|it| it.names().count() == constants.len()) else {
        return Ok(());
    };
    for (parameter, constant) in overload.names().zip(constants) {
        let Some(Value::String(text)) = constant else { continue };
        let checked = match parameter {
            "unit" => time::unit_millis(text).map(drop),
            "regex" => patterns::compile(text).map(drop),
            "pattern" => DatePattern::new(text).map(drop),
            "path" => json::path(text).map(drop),
            "zone" | "from_zone" | "to_zone" => time_zone(text).map(drop),
            "encoding" | "from_encoding" | "to_encoding" => bytes::encoding(text).map(drop),
            _ => Ok(()),
        };
        checked.map_err(|error| Error::statement(error).context(name))?;
    }
    Ok(())
}

/// Every function of this module, sorted by name.
#[must_use]
pub(crate) fn descriptions() -> Vec<Description> {
    let describe = |(category, function): (&'static str, &Function)| Description {
        name: function.name,
        kind: kind_of(category),
        category,
        summary: function.summary,
        variants: function.overloads().iter().map(Signature::variant).collect(),
    };
    let mut descriptions: Vec<_> = all().map(describe).collect();
    descriptions.sort_by_key(|description| description.name);
    descriptions
}

#[cfg(test)]
mod tests {
    //! Evaluates the examples, and checks the tables against the manual.

    use proptest::{prelude::*, sample::select};

    use super::{arguments::Cache, *};
    use crate::{
        expression::{self, Scope, arrow, text},
        syntax::{self, Types},
    };

    /// Returns the values, the type, and the error for the processing log.
    fn evaluate(sql: &str) -> Result<(String, SqlType, Vec<Error>)> {
        let (expr, scope) = (syntax::parse_expression(sql, &Types::new())?, Scope::of(None, []));
        let mut errors = Vec::new();
        let (rows, sql_type) = if sql.contains("EXPLODE") {
            let (functions, mut types) = expression::table_functions(&scope, &[&expr])?;
            (functions.evaluate(&[&Vec::new()], &mut errors).unwrap().remove(0), types.remove(0))
        } else {
            let compiled = scope.compile(&expr)?;
            let sql_type = compiled.column_type()?;
            (
                expression::projection(vec![compiled])?
                    .evaluate(&[&Vec::new()], &mut errors)
                    .unwrap(),
                sql_type,
            )
        };
        let values: Result<Vec<_>> =
            rows.iter().map(|row| text::format(&row[0], &sql_type)).collect();
        Ok((values?.join("; "), sql_type, errors))
    }

    /// A line is `call => value`, optionally with `: type`, or `call => value! part of an error`.
    #[test]
    fn examples_give_their_results() {
        let mut failures = Vec::new();
        for line in include_str!("examples.txt").lines() {
            let (sql, expected) = line.split_once(" => ").unwrap();
            let (actual, sql_type, errors) =
                evaluate(sql).unwrap_or_else(|error| (String::new(), SqlType::String, vec![error]));
            let is_right = match (expected.split_once("! "), &errors[..]) {
                (Some((value, cause)), [error]) => actual == value && error.message.contains(cause),
                (None, []) => expected == actual || expected == format!("{actual}: {sql_type}"),
                _ => false,
            };
            if !is_right {
                failures.push(format!("{line}\n  but {actual}: {sql_type} {errors:?}"));
            }
        }
        assert!(failures.is_empty(), "{}", failures.join("\n"));
    }

    #[test]
    fn every_function_has_an_example_and_an_entry_in_the_manual() {
        let manual = include_str!("../../../docs/sql/functions.md");
        let descriptions = descriptions();
        assert!(descriptions.windows(2).all(|pair| pair[0].name < pair[1].name));
        for Description { name, variants, .. } in descriptions {
            assert!(!variants.is_empty(), "{name}");
            assert!(include_str!("examples.txt").contains(&format!("{name}(")), "{name}");
            assert!(manual.contains(&format!("`{name}(")), "{name}");
        }
    }

    fn extreme_values(sql_type: &SqlType) -> Vec<Value> {
        let texts =
            ["", "é", "DAYS", "hex", "$[0]", "%é", "\\u", "yyyy[", "(a*)*", "//:", "[1,{}]", "+18"];
        let mut values: Vec<Value> = match sql_type {
            SqlType::Boolean => vec![Value::Boolean(true)],
            SqlType::Integer => [i32::MIN, -1, 0, 3, i32::MAX].map(Value::Integer).into(),
            SqlType::Bigint => [i64::MIN, 0, i64::MAX].map(Value::Bigint).into(),
            SqlType::Double => [f64::MIN, -0.0, 5e-324, f64::NAN].map(Value::Double).into(),
            SqlType::Decimal { precision, scale } => {
                vec![Value::Decimal {
                    unscaled: 1 - 10_i128.pow((*precision).into()),
                    scale: *scale,
                }]
            }
            SqlType::String => texts.map(Value::from).into(),
            SqlType::Bytes => [&[][..], &[0x80, 0xFF]].map(|it| Value::Bytes(it.into())).into(),
            SqlType::Date => [i32::MIN, i32::MAX].map(Value::Date).into(),
            SqlType::Time => [0, 86_399_999].map(Value::Time).into(),
            SqlType::Timestamp => [i64::MIN, 253_402_300_799_999, 0].map(Value::Timestamp).into(),
            SqlType::Array(it) => vec![Value::Array(Vec::new()), Value::Array(extreme_values(it))],
            SqlType::Map(..) | SqlType::Struct(_) => vec![Value::Map(Vec::new())],
        };
        values.push(Value::Null);
        values
    }

    /// The function, the argument types and the result type of each overload.
    fn overloads() -> Vec<(usize, Vec<SqlType>, SqlType)> {
        let concrete = |(_, kind): &(String, String)| {
            let kind = kind.replace("INTERVAL_UNIT", "STRING").replace("DECIMAL", "DECIMAL(38, 2)");
            let words = kind.split_inclusive(['<', '>', ',']);
            let word = |it: &str| match it.trim_matches(['<', '>', ',', ' ']) {
                variable @ ("T" | "K" | "V" | "P") => it.replace(variable, "DOUBLE"),
                _ => it.to_owned(),
            };
            syntax::parse_type(&words.map(word).collect::<String>(), &Types::new()).ok()
        };
        let mut overloads = Vec::new();
        for (index, (category, function)) in all().enumerate() {
            for overload in function.overloads() {
                let types: Vec<_> = overload.variant().parameters.iter().map(concrete).collect();
                let call = resolve(Mode::default(), function.name, &types).unwrap();
                if category != TABLE {
                    overloads.push((index, call.arguments, call.result));
                }
            }
        }
        overloads
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(4000))]

        #[test]
        fn extreme_arguments_never_panic_and_results_have_their_type(
            (index, types, result) in select(overloads()),
            picks in any::<[prop::sample::Index; 6]>(),
            matches_ksqldb in any::<bool>(),
        ) {
            let (Body::Pure(body) | Body::Volatile(body)) = all().nth(index).unwrap().1.body else {
                return Ok(());
            };
            let pick = |(sql_type, pick): (_, prop::sample::Index)| pick.get(&extreme_values(sql_type)).clone();
            let values: Vec<Value> = types.iter().zip(picks).map(pick).collect();
            let cache = &mut Cache::default();
            let mut arguments = Arguments { values: &values, types: &types, result: &result, cache, matches_ksqldb };
            if let Ok(value) = body(&mut arguments) {
                let stored = arrow::values(&arrow::array(&result, [&value]).unwrap()).unwrap();
                prop_assert!(order::Ordered(&stored[0]) == order::Ordered(&value), "{value:?}");
            }
        }
    }
}
