//! The columns that an expression can refer to.

use std::collections::BTreeSet;

use super::Expression;
use crate::model::{Column, Error, Result, SqlType, ast::Expr};

/// The layout of a row, and the names and bound expressions that refer to its positions.
#[derive(Debug, Clone, Default)]
pub struct Scope {
    types: Vec<SqlType>,
}

impl Scope {
    /// A row of `columns`, which can also be written as `qualifier.column`.
    pub fn of(qualifier: Option<&str>, columns: impl IntoIterator<Item = Column>) -> Self {}

    /// An empty row that an aggregation derives from `input`. A column of `input` is an error that
    /// mentions `GROUP BY`, unless it is inside a [bound](Self::bind) expression. Names that are
    /// added to the new scope, such as `WINDOWSTART`, take precedence.
    pub fn grouped(input: &Self) -> Self {}

    /// Appends a column, and returns its position.
    pub fn push(&mut self, qualifier: Option<&str>, column: Column) -> usize {}

    /// Appends a column without a name, and returns its position.
    pub fn push_unnamed(&mut self, sql_type: SqlType) -> usize {}

    /// Adds a name for a position. An unqualified name is ambiguous if it refers to several
    /// positions, unless it was itself added without a qualifier.
    pub fn alias(&mut self, qualifier: Option<&str>, name: &str, position: usize) {}

    /// Appends the columns and names of `right`, as a join does.
    pub fn extend(&mut self, right: &Self) {}

    /// Makes every occurrence of `expr` read `position`. Use it for group keys, aggregate calls and
    /// table function calls. Parentheses and optional qualifiers do not affect the match.
    pub fn bind(&mut self, expr: &Expr, position: usize) {}

    /// The position that `expr` as a whole is bound to or names.
    pub fn position_of(&self, expr: &Expr) -> Option<usize> {}

    /// Whether two expressions differ only in parentheses and optional qualifiers.
    pub fn are_same(&self, left: &Expr, right: &Expr) -> bool {}

    pub fn width(&self) -> usize {}

    pub fn types(&self) -> &[SqlType] {}

    /// Resolves a name. The error for an unknown or ambiguous one has no position.
    pub fn find(&self, qualifier: Option<&str>, name: &str) -> Result<usize> {}

    /// The positions that `expr` reads. It is not type-checked, so it may contain aggregate calls.
    pub fn columns_read(&self, expr: &Expr) -> Result<BTreeSet<usize>> {}

    /// The expression that reads a position below [`width`](Self::width).
    pub fn column(&self, position: usize) -> Expression {}

    /// Type-checks `expr`. An aggregate or table function call must be bound.
    pub fn compile(&self, expr: &Expr) -> Result<Expression> {}

    /// Compiles the condition of a `clause` such as `WHERE`, which must be a `BOOLEAN`.
    pub fn predicate(&self, expr: &Expr, clause: &str) -> Result<Expression> {}
}
