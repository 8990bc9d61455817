//! ksqlDB's aggregate functions, as DataFusion accumulators.

use std::sync::Arc;

use crate::{
    expression::Scope,
    model::{Aggregates, Error, Result, SourceKind, SqlType, ast::Expr},
};

/// Compiles calls for which [`is_aggregate`](crate::expression::is_aggregate) holds, and returns
/// the type of each. If `input` is a table, a function that cannot retract is rejected by name.
pub fn compile(
    scope: &Scope,
    calls: &[&Expr],
    input: SourceKind,
) -> Result<(Arc<dyn Aggregates>, Vec<SqlType>)> {
    Err(Error::statement(format!("{scope:?}{calls:?}{input:?}")))
}

/// The aggregate functions and the functions with lambdas, for `SHOW FUNCTIONS`.
pub fn descriptions() -> Vec<crate::functions::Description> {
    Vec::new()
}
