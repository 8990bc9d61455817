//! The signatures of the aggregate functions.

use super::{
    by_offset::{ByOffset, Selection},
    collections::{Collect, Histogram, Only, Top},
    distinct::Distinct,
    native::{Extreme, Moments, Statistic},
    state::{ELEMENTS, Input, State},
    totals::{Count, Sum},
};
use crate::{
    expression::{arrow, is_nested, is_numeric},
    functions::{self, Description, Variant},
    model::{Error, Field, Result, Semantics, SqlType, Value, ast::aggregate_names, limits},
};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Kind {
    ByOffset(Selection),
    Collect { limit: usize, is_distinct: bool },
    Count,
    Distinct,
    Extreme { is_max: bool },
    Histogram { limit: usize },
    Moments(Statistic),
    Only { retracts: bool, counts_nulls: bool },
    Sum { wraps: bool },
    Top { limit: usize, is_distinct: bool },
}

/// An aggregate function, specialized for the arguments of one call.
#[derive(Debug, Clone)]
pub(super) struct Call {
    kind: Kind,
    /// The types that the leading arguments widen to. The other arguments are constants.
    pub inputs: Vec<SqlType>,
    pub result: SqlType,
}

impl Call {
    /// `literals` has the value of each argument that is a literal.
    pub(super) fn resolve(
        name: &str,
        types: &[SqlType],
        literals: &[Option<Value>],
        semantics: Semantics,
    ) -> Result<Self> {
        use SqlType::{Bigint, Boolean, Decimal, Double, Integer};
        let array = |element: &SqlType| SqlType::Array(Box::new(element.clone()));
        let plain =
            |kind, count: usize, result| Self { kind, inputs: types[..count].into(), result };
        let moments = |statistic| Self {
            kind: Kind::Moments(statistic),
            inputs: vec![Double; types.len()],
            result: Double,
        };
        let are_numbers = types.iter().all(is_numeric);
        let total = Kind::Sum { wraps: semantics.matches_ksqldb };
        let default_limit = if semantics.matches_ksqldb { ELEMENTS } else { usize::MAX };
        Ok(match (name, types) {
            ("COUNT", [] | [_]) => plain(Kind::Count, types.len(), Bigint),
            ("COUNT_DISTINCT", [_]) => plain(Kind::Distinct, 1, Bigint),
            ("SUM", &[Decimal { scale, .. }]) => {
                plain(total, 1, Decimal { precision: limits::DECIMAL_PRECISION, scale })
            }
            ("SUM", [number]) if are_numbers => plain(total, 1, number.clone()),
            ("SUM_LIST", [SqlType::Array(element)]) if is_numeric(element) => {
                let sum = Self::resolve("SUM", std::slice::from_ref(&**element), &[], semantics)?;
                plain(total, 1, sum.result)
            }
            ("ATTR", [value]) => {
                let kind = Kind::Only { retracts: false, counts_nulls: semantics.matches_ksqldb };
                plain(kind, 1, value.clone())
            }
            ("AVG", [_]) if are_numbers => moments(Statistic::Average),
            ("STDDEV_SAMP" | "STDDEV_SAMPLE", [_]) if are_numbers => moments(Statistic::Deviation),
            ("CORRELATION", [_, _]) if are_numbers => moments(Statistic::Correlation),
            ("MIN" | "MAX", [value]) if !is_nested(value) => {
                plain(Kind::Extreme { is_max: name == "MAX" }, 1, value.clone())
            }
            ("COLLECT_LIST" | "COLLECT_SET", [value]) => {
                let is_distinct = name == "COLLECT_SET";
                let limit = if is_distinct {
                    semantics.collect_set_limit
                } else {
                    semantics.collect_list_limit
                };
                let limit = limit.unwrap_or(default_limit);
                plain(Kind::Collect { limit, is_distinct }, 1, array(value))
            }
            ("HISTOGRAM", [SqlType::String]) => {
                let kind = Kind::Histogram { limit: default_limit };
                plain(kind, 1, SqlType::Map(Box::new(SqlType::String), Box::new(Bigint)))
            }
            ("TOPK" | "TOPKDISTINCT", [key, others @ .., Integer | Bigint])
                if !is_nested(key) && (name == "TOPK" || others.is_empty()) =>
            {
                let limit = count(name, literals.last())?;
                let kind = Kind::Top { limit, is_distinct: name == "TOPKDISTINCT" };
                plain(kind, 1 + others.len(), array(&ranked(key, others)))
            }
            (
                "EARLIEST_BY_OFFSET" | "LATEST_BY_OFFSET",
                [value] | [value, Integer | Boolean] | [value, Integer, Boolean],
            ) => {
                let has_count = types.get(1) == Some(&Integer);
                let count = has_count.then(|| count(name, literals.get(1))).transpose()?;
                let ignores_nulls = match (&types[1..], literals.last()) {
                    ([] | [Integer], _) => true,
                    (_, Some(Some(Value::Boolean(flag)))) => *flag,
                    _ => {
                        let message = format!("ignoreNulls of {name} must be TRUE or FALSE");
                        return Err(Error::statement(message));
                    }
                };
                let is_latest = name == "LATEST_BY_OFFSET";
                let kind = Kind::ByOffset(Selection { is_latest, count, ignores_nulls });
                plain(kind, 1, if has_count { array(value) } else { value.clone() })
            }
            _ => return Err(mismatch(name, types)),
        })
    }

    /// Whether it applies to tables, as in ksqlDB.
    pub(super) const fn retracts(&self) -> bool {
        matches!(
            self.kind,
            Kind::Collect { is_distinct: false, .. }
                | Kind::Count
                | Kind::Histogram { .. }
                | Kind::Moments(_)
                | Kind::Only { .. }
                | Kind::Sum { .. }
        )
    }

    /// Makes its states keep what a retraction needs.
    pub(super) const fn prepare_retractions(&mut self) {
        if let Kind::Only { retracts, .. } = &mut self.kind {
            *retracts = true;
        }
    }

    pub(super) fn input(&self, columns: Vec<Vec<Value>>, first_sequence: i64) -> Result<Input> {
        let mut arrays = Vec::new();
        if matches!(self.kind, Kind::Moments(_) | Kind::Extreme { .. }) {
            for (sql_type, column) in self.inputs.iter().zip(&columns) {
                arrays.push(arrow::array(sql_type, column)?);
            }
        }
        Ok(Input { columns, arrays, first_sequence })
    }

    pub(super) fn state(&self) -> Result<Box<dyn State>> {
        Ok(match self.kind {
            Kind::ByOffset(selection) => Box::new(ByOffset::new(selection)),
            Kind::Collect { limit, is_distinct } => Box::new(Collect::new(limit, is_distinct)),
            Kind::Count => Box::<Count>::default(),
            Kind::Distinct => Box::new(Distinct::Exact(Vec::new())),
            Kind::Extreme { is_max } => Box::new(Extreme::new(is_max, &self.result)?),
            Kind::Histogram { limit } => Box::new(Histogram::new(limit)),
            Kind::Moments(statistic) => Box::new(Moments::new(statistic)?),
            Kind::Only { retracts, counts_nulls } => Box::new(Only::new(retracts, counts_nulls)),
            Kind::Sum { wraps } => Box::new(Sum::new(&self.result, wraps)),
            Kind::Top { limit, is_distinct } => Box::new(Top::new(limit, is_distinct)),
        })
    }
}

/// The type of an element of `TOPK`.
fn ranked(key: &SqlType, others: &[SqlType]) -> SqlType {
    if others.is_empty() {
        return key.clone();
    }
    let others =
        others.iter().enumerate().map(|(at, own)| Field::new(format!("col{at}"), own.clone()));
    SqlType::Struct([Field::new("sort_col", key.clone())].into_iter().chain(others).collect())
}

fn count(name: &str, literal: Option<&Option<Value>>) -> Result<usize> {
    let count = match literal {
        Some(Some(Value::Integer(count))) => usize::try_from(*count).ok(),
        Some(Some(Value::Bigint(count))) => usize::try_from(*count).ok(),
        _ => None,
    };
    count.filter(|count| (1..=ELEMENTS).contains(count)).ok_or_else(|| {
        Error::statement(format!("the count of {name} must be a literal from 1 to {ELEMENTS}"))
    })
}

fn mismatch(name: &str, types: &[SqlType]) -> Error {
    let given: Vec<_> = types.iter().map(ToString::to_string).collect();
    let overloads = documentation(name).1.iter();
    let accepted: Vec<_> =
        overloads.map(|(parameters, _)| format!("{name}({parameters})")).collect();
    Error::statement(format!(
        "function {name} does not accept ({}); write {}",
        given.join(", "),
        accepted.join(" or ")
    ))
}

/// The summary, and the parameters and result of each overload.
fn documentation(name: &str) -> (&'static str, &'static [(&'static str, &'static str)]) {
    const BY_OFFSET: &[(&str, &str)] = &[
        ("value T", "T"),
        ("value T, ignoreNulls BOOLEAN", "T"),
        ("value T, n INTEGER", "ARRAY<T>"),
        ("value T, n INTEGER, ignoreNulls BOOLEAN", "ARRAY<T>"),
    ];
    match name {
        "ATTR" => ("The only value of the group, or null if it has several.", &[("value T", "T")]),
        "AVG" => ("The mean of the values.", &[("value DOUBLE", "DOUBLE")]),
        "COLLECT_LIST" => ("The values in the order of arrival.", &[("value T", "ARRAY<T>")]),
        "COLLECT_SET" => ("The distinct values.", &[("value T", "ARRAY<T>")]),
        "CORRELATION" => {
            ("Pearson's correlation coefficient.", &[("x DOUBLE, y DOUBLE", "DOUBLE")])
        }
        "COUNT" => (
            "The number of rows, or of values that are not null.",
            &[("", "BIGINT"), ("value T", "BIGINT")],
        ),
        "COUNT_DISTINCT" => {
            ("The number of distinct values, estimated above 2,048.", &[("value T", "BIGINT")])
        }
        "EARLIEST_BY_OFFSET" => ("The value or the n values with the lowest offsets.", BY_OFFSET),
        "LATEST_BY_OFFSET" => ("The value or the n values with the highest offsets.", BY_OFFSET),
        "HISTOGRAM" => {
            ("The count of each distinct string.", &[("value STRING", "MAP<STRING, BIGINT>")])
        }
        "MAX" => ("The greatest value of a primitive type.", &[("primitive T", "T")]),
        "MIN" => ("The least value of a primitive type.", &[("primitive T", "T")]),
        "STDDEV_SAMP" | "STDDEV_SAMPLE" => {
            ("The sample standard deviation.", &[("value DOUBLE", "DOUBLE")])
        }
        "SUM" => (
            "The sum of the values.",
            &[
                ("value INTEGER", "INTEGER"),
                ("value BIGINT", "BIGINT"),
                ("value DOUBLE", "DOUBLE"),
                ("value DECIMAL", "DECIMAL"),
            ],
        ),
        "SUM_LIST" => ("The sum of the elements of arrays.", &[("numbers ARRAY<T>", "T")]),
        "TOPK" => (
            "The k greatest values, optionally with other columns of their rows.",
            &[
                ("primitive T, k INTEGER", "ARRAY<T>"),
                ("primitive T, others ANY..., k INTEGER", "ARRAY<STRUCT>"),
            ],
        ),
        "TOPKDISTINCT" => {
            ("The k greatest distinct values.", &[("primitive T, k INTEGER", "ARRAY<T>")])
        }
        _ => ("", &[]),
    }
}

pub(super) fn descriptions() -> Vec<Description> {
    let variant = |(parameters, result): &(&str, &str)| Variant {
        parameters: (parameters.split(", ").filter_map(|each| each.split_once(' ')))
            .map(|(name, sql_type)| (name.to_owned(), sql_type.to_owned()))
            .collect(),
        is_variadic: false,
        result: (*result).to_owned(),
    };
    let describe = |name| {
        let (summary, overloads) = documentation(name);
        let variants = overloads.iter().map(variant).collect();
        // `expression::is_aggregate` distinguishes these from scalar functions.
        Description {
            name,
            kind: functions::Kind::Scalar,
            category: "AGGREGATE",
            summary,
            variants,
        }
    };
    aggregate_names().map(describe).collect()
}
