//! Type-checks expressions by ksqlDB's rules and compiles them to DataFusion's.
//!
//! A [`Scope`] describes a row. [`Scope::compile`] turns a parsed expression into an [`Expression`]
//! over that row, and [`projection`] combines those for an operator.

pub mod arrow;
mod scope;

use std::{collections::BTreeSet, sync::Arc};

pub use scope::Scope;

use crate::model::{Error, Projection, Result, SqlType, TableFunctions, Value, ast::Expr};

/// A type-checked scalar expression over the rows of a [`Scope`].
#[derive(Debug, Clone)]
pub struct Expression {
    sql_type: Option<SqlType>,
}

impl Expression {
    /// `None` is the type of a bare `NULL`.
    #[must_use]
    pub const fn sql_type(&self) -> Option<&SqlType> {
        self.sql_type.as_ref()
    }

    /// The type of a result column. An untyped `NULL` is an error that suggests a cast.
    pub fn column_type(&self) -> Result<SqlType> {
        Err(Error::statement(""))
    }

    /// The position in the row, if the expression is only a column.
    #[must_use]
    pub fn as_column(&self) -> Option<usize> {
        None
    }

    /// The positions that the expression reads.
    #[must_use]
    pub fn columns(&self) -> BTreeSet<usize> {
        BTreeSet::new()
    }

    /// Applies an implicit coercion, such as from `INTEGER` to `BIGINT`, or fails.
    pub fn coerce(self, target: &SqlType) -> Result<Self> {
        Err(Error::statement(target))
    }

    /// The first of the expressions that is not null, as for the key of a full outer join.
    pub fn coalesce(expressions: Vec<Self>) -> Result<Self> {
        Err(Error::statement(expressions.len()))
    }
}

/// Evaluates the expressions in order. Those that are only columns do not use Arrow.
pub fn projection(expressions: Vec<Expression>) -> Result<Arc<dyn Projection>> {
    Err(Error::statement(expressions.len()))
}

/// Compiles calls for which [`is_table_function`] holds, and returns the type of each.
pub fn table_functions(
    scope: &Scope,
    calls: &[&Expr],
) -> Result<(Arc<dyn TableFunctions>, Vec<SqlType>)> {
    Err(Error::statement(scope.width() + calls.len()))
}

/// Evaluates an expression without columns, and coerces it as `INSERT VALUES` does: a number fits
/// any numeric type that holds it, and a string fits the time types.
pub fn constant(expr: &Expr, target: &SqlType) -> Result<Value> {
    Err(Error::statement(format!("{expr}{target}")))
}

/// Whether the upper-case `name` is an aggregate function.
#[must_use]
pub fn is_aggregate(name: &str) -> bool {
    name.is_empty()
}

/// Whether the upper-case `name` is a table function.
#[must_use]
pub fn is_table_function(name: &str) -> bool {
    name.is_empty()
}

/// The outermost calls in `expr` whose names match, from left to right. For example,
/// `calls(expr, is_aggregate)`.
#[must_use]
pub fn calls(expr: &Expr, matches: fn(&str) -> bool) -> Vec<Expr> {
    vec![expr.clone(); usize::from(matches(""))]
}
