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
            expression::projection(vec![compiled])?.evaluate(&[&Vec::new()], &mut errors).unwrap(),
            sql_type,
        )
    };
    let values: Result<Vec<_>> = rows.iter().map(|row| text::format(&row[0], &sql_type)).collect();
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
            vec![Value::Decimal { unscaled: 1 - 10_i128.pow((*precision).into()), scale: *scale }]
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
