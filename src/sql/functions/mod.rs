//! ksqlDB's scalar and table functions, as DataFusion functions.

use std::sync::Arc;

use datafusion::logical_expr::ScalarUDF;

use crate::model::{Result, SqlType};

/// A function, specialized for the argument types of one call.
#[derive(Debug, Clone)]
pub struct Call {
    /// Takes and returns the Arrow types of `expression::arrow`. For a table function, it returns
    /// an array with one element for each output row; a null array has none.
    pub function: Arc<ScalarUDF>,
    /// The type that the caller must cast each argument to. These casts only widen.
    pub arguments: Vec<SqlType>,
    /// For a table function, the type of one output row.
    pub result: SqlType,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    Scalar,
    Table,
}

/// An entry of `SHOW FUNCTIONS` and `DESCRIBE FUNCTION`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Description {
    pub name: &'static str,
    pub kind: Kind,
    pub category: &'static str,
    pub summary: &'static str,
    pub variants: Vec<Variant>,
}

/// One overload. `T`, `K` and `V` stand for any type.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Variant {
    /// The name and type of each parameter.
    pub parameters: Vec<(String, String)>,
    /// Whether the last parameter may repeat.
    pub is_variadic: bool,
    pub result: String,
}

/// Selects the overload of a scalar or table function. `name` is upper case, and `None` is the type
/// of an untyped `NULL`. The caller adds the position to an error.
pub fn resolve(name: &str, arguments: &[Option<SqlType>]) -> Result<Call> {
    todo!()
}

/// The kind of the function `name`, if this module has it.
#[must_use]
pub fn kind(name: &str) -> Option<Kind> {
    todo!()
}

/// Whether the first argument of `name` is an interval unit, as in `DATEADD(DAYS, 1, d)`. The caller
/// passes that identifier as a `STRING` literal.
#[must_use]
pub fn takes_unit(name: &str) -> bool {
    todo!()
}

/// Rejects constant arguments that would fail for every row, such as an unknown interval unit or a
/// malformed pattern. `constants` has `None` for each argument that is not a literal.
pub fn check_constants(name: &str, constants: &[Option<crate::model::Value>]) -> Result<()> {
    todo!()
}

/// Every function of this module, sorted by name.
#[must_use]
pub fn descriptions() -> Vec<Description> {
    todo!()
}
