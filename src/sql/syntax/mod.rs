//! The parser of ksqlDB's dialect.
//!
//! Expressions are sqlparser's [`Expr`], but only these nodes occur. Parentheses leave no node.
//!
//! | SQL | node |
//! |---|---|
//! | `a`, `s.a` | `Identifier`, `CompoundIdentifier` with two parts |
//! | `NULL`, `TRUE`, `'text'` | `Value` with `Null`, `Boolean`, `SingleQuotedString` |
//! | `1`, `-1.5`, `1e3` | `Value` with `Number`: the text as written, with its minus sign |
//! | `-x`, `+x`, `NOT x` | `UnaryOp` with `Minus`, `Plus`, `Not` |
//! | arithmetic, concatenation, comparisons, `AND`, `OR` | `BinaryOp` with `Plus`, `Minus`, `Multiply`, `Divide`, `Modulo`, `StringConcat`, `Eq`, `NotEq`, `Lt`, `LtEq`, `Gt`, `GtEq`, `And`, `Or` |
//! | `a->b` | `BinaryOp` with `Arrow`; the right side is the field's name as a `SingleQuotedString` |
//! | `x[1]` | `CompoundFieldAccess` with exactly one `Subscript::Index` |
//! | `IS [NOT] NULL`, `IS [NOT] DISTINCT FROM` | `IsNull`, `IsNotNull`, `IsDistinctFrom`, `IsNotDistinctFrom` |
//! | `[NOT] BETWEEN`, `[NOT] IN`, `[NOT] LIKE` | `Between`, `InList`, `Like`; `ESCAPE` is a `SingleQuotedString` of one character |
//! | `CASE` | `Case`, with or without an operand |
//! | `CAST(x AS type)` | `Cast`; [`cast_type`] returns the type, with custom types resolved |
//! | `ARRAY[1, 2]` | `Array` |
//! | `MAP(k := v)` | `Map` |
//! | `STRUCT(a := 1)` | `Dictionary` |
//! | `f(a, b)` | `Function` with a one-part name in upper case and a `List` of `Unnamed` expressions; see [`call`] |
//! | `COUNT(*)` | `Function` with an empty `List`, like `COUNT()` |
//! | `x => e`, `(k, v) => e` | `Lambda`, only as an argument; the body refers to a parameter by `Identifier` |
//! | `DATEADD(DAY, 1, d)` | the unit of `DATEADD`, `TIMESUB` and so on is a plural `SingleQuotedString`, such as `'DAYS'` |
//!
//! Use [`text`] in messages, because `Expr`'s own `Display` prints another dialect.

use std::collections::BTreeMap;

use crate::model::{
    Error, Position, Result, SqlType,
    ast::{Expr, Statement},
};

/// Custom types, by name.
pub type Types = BTreeMap<String, SqlType>;

/// The values of `DEFINE`, by name. Names are matched without regard to case.
pub type Variables = BTreeMap<String, String>;

/// One statement of a request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Piece {
    /// From the first token up to and including the semicolon, which the last statement may lack.
    pub text: String,
    pub position: Position,
}

#[derive(Debug, Clone, PartialEq)]
pub struct Parsed {
    pub statement: Statement,
    /// The text after variables were substituted. It parses to the same statement without them.
    pub text: String,
}

fn pending<T>() -> Result<T> {
    Err(Error::statement("the parser is not implemented"))
}

/// Splits a request into statements, and skips empty ones.
pub fn split(_text: &str) -> Result<Vec<Piece>> {
    pending()
}

pub fn parse(_piece: &Piece, _variables: &Variables, _types: &Types) -> Result<Parsed> {
    pending()
}

pub fn parse_type(_text: &str, _types: &Types) -> Result<SqlType> {
    pending()
}

pub fn parse_expression(_text: &str, _types: &Types) -> Result<Expr> {
    pending()
}

/// The target of an `Expr::Cast`.
pub fn cast_type(_data_type: &sqlparser::ast::DataType) -> Result<SqlType> {
    pending()
}

/// The name and the arguments, if `expr` is a function call.
pub fn call(_expr: &Expr) -> Option<(&str, Vec<&Expr>)> {
    None
}

/// An identifier as SQL, in backquotes only if it needs them.
pub fn quote(name: &str) -> String {
    name.to_owned()
}

/// An expression as SQL.
pub fn text(expr: &Expr) -> String {
    expr.to_string()
}

/// The position of an expression's first name or literal.
pub fn position(_expr: &Expr) -> Option<Position> {
    None
}
