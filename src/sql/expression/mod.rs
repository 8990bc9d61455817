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
#[cfg(test)]
pub(crate) mod tests;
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
