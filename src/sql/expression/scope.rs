//! The columns that an expression can refer to.

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::ControlFlow,
    sync::Arc,
};

use datafusion::{common::Column as LogicalColumn, logical_expr::Expr as Logical};
use sqlparser::ast::{Ident, visit_expressions_mut};

use super::{Expression, Term, compiler::Compiler, label, tree};
use crate::{
    model::{Column, Error, Result, Semantics, SqlType, ast::Expr},
    syntax::{self, quote},
};

/// The similarity, from 0 to 1, above which an error suggests a column's name.
const SUGGESTION_SIMILARITY: f64 = 0.6;

/// The layout of a row, and the names and bound expressions that refer to its positions.
#[derive(Debug, Clone, Default)]
pub(crate) struct Scope {
    types: Arc<Vec<SqlType>>,
    /// The qualifier and the position of each column with a name.
    names: BTreeMap<String, Vec<(Option<String>, usize)>>,
    /// Positions by [canonical](Self::canonical) expression.
    bindings: BTreeMap<Expr, usize>,
    /// For an aggregation's result, the scope of its input.
    input: Option<Arc<Self>>,
    pub(crate) semantics: Semantics,
}

impl Scope {
    /// A row of `columns`, which can also be written as `qualifier.column`.
    #[cfg(test)]
    pub(crate) fn of(qualifier: Option<&str>, columns: impl IntoIterator<Item = Column>) -> Self {
        let mut scope = Self::default();
        for column in columns {
            scope.push(qualifier, column);
        }
        scope
    }

    /// An empty row that an aggregation derives from `input`. A column of `input` is an error that
    /// mentions `GROUP BY`, unless it is inside a [bound](Self::bind) expression. Names that are
    /// added to the new scope, such as `WINDOWSTART`, take precedence.
    #[must_use]
    pub(crate) fn grouped(input: &Self) -> Self {
        Self { input: Some(Arc::new(input.clone())), ..Self::default() }.with(input.semantics)
    }

    pub(crate) fn with(self, semantics: Semantics) -> Self {
        Self { semantics, ..self }
    }

    /// Appends a column, and returns its position.
    pub(crate) fn push(&mut self, qualifier: Option<&str>, column: Column) -> usize {
        let position = self.push_unnamed(column.sql_type);
        self.alias(qualifier, &column.name, position);
        position
    }

    /// Appends a column without a name, and returns its position.
    pub(crate) fn push_unnamed(&mut self, sql_type: SqlType) -> usize {
        Arc::make_mut(&mut self.types).push(sql_type);
        self.types.len() - 1
    }

    /// Adds a name for a position. An unqualified name is ambiguous if it refers to several
    /// positions, unless it was itself added without a qualifier.
    pub(crate) fn alias(&mut self, qualifier: Option<&str>, name: &str, position: usize) {
        let entry = (qualifier.map(str::to_owned), position);
        self.names.entry(name.to_owned()).or_default().push(entry);
    }

    /// Makes every occurrence of `expr` read `position`. Use it for group keys, aggregate calls and
    /// table function calls. Parentheses and optional qualifiers do not affect the match.
    pub(crate) fn bind(&mut self, expr: &Expr, position: usize) {
        self.bindings.entry(self.canonical(expr)).or_insert(position);
    }

    /// The position that `expr` as a whole is bound to or names.
    #[must_use]
    pub(crate) fn position_of(&self, expr: &Expr) -> Option<usize> {
        let named = tree::name(expr).and_then(|(qualifier, name)| self.find(qualifier, name).ok());
        if named.is_some() || self.bindings.is_empty() {
            return named;
        }
        self.bindings.get(&self.canonical(expr)).copied()
    }

    #[cfg(test)]
    pub(crate) fn width(&self) -> usize {
        self.types.len()
    }

    #[cfg(test)]
    pub(super) fn types(&self) -> &[SqlType] {
        &self.types
    }

    /// Resolves a name. The error for an unknown or ambiguous one has no position.
    pub(crate) fn find(&self, qualifier: Option<&str>, name: &str) -> Result<usize> {
        match self.candidates(qualifier, name)[..] {
            [position] => Ok(position),
            [] => Err(self.unknown(qualifier, name)),
            _ => {
                let choices: BTreeSet<String> = (self.names.get(name).into_iter().flatten())
                    .map(|(qualifier, _)| written(qualifier.as_deref(), name))
                    .collect();
                let choices = Vec::from_iter(choices).join(" or ");
                let name = written(qualifier, name);
                Err(Error::statement(format!("column {name} is ambiguous; write {choices}")))
            }
        }
    }

    /// The expression that reads a position of this scope.
    #[must_use]
    pub(crate) fn column(&self, position: usize) -> Expression {
        self.expression(self.term(position), format!("column {}", position + 1))
    }

    /// Type-checks `expr`. An aggregate or table function call must be bound.
    pub(crate) fn compile(&self, expr: &Expr) -> Result<Expression> {
        Ok(self.expression(Compiler::new(self).compile(expr)?, label(expr)))
    }

    /// Compiles the condition of a `clause` such as `WHERE`, which must be a `BOOLEAN`.
    pub(crate) fn predicate(&self, expr: &Expr, clause: &str) -> Result<Expression> {
        let what = format!("the condition of {clause}");
        let term = Compiler::new(self).compile(expr)?.expect(&SqlType::Boolean, &what)?;
        Ok(self.expression(term, label(expr)))
    }

    pub(super) fn expression(&self, term: Term, label: String) -> Expression {
        Expression { term, row: Arc::clone(&self.types), label }
    }

    /// DataFusion knows a column by its position, as a name.
    pub(super) fn term(&self, position: usize) -> Term {
        let column = LogicalColumn::new_unqualified(position.to_string());
        Term::new(Logical::Column(column), self.types[position].clone())
    }

    /// The position that `expr` reads as a whole, if it uses none of the lambda `variables`. It is
    /// an error if `expr` is a name that is neither a variable nor a column.
    pub(super) fn resolve(&self, expr: &Expr, variables: &[&str]) -> Result<Option<usize>> {
        let mut is_variable =
            |each| matches!(tree::name(each), Some((None, name)) if variables.contains(&name));
        let uses_variable = !variables.is_empty() && tree::any(expr, &mut is_variable);
        if uses_variable || matches!(expr, Expr::Value(_)) {
            return Ok(None);
        }
        match (self.position_of(expr), tree::name(expr)) {
            (None, Some((qualifier, name))) => {
                self.find(qualifier, name).map(Some).map_err(|e| e.at(syntax::position(expr)))
            }
            (position, _) => Ok(position),
        }
    }

    fn candidates(&self, qualifier: Option<&str>, name: &str) -> Vec<usize> {
        let entries = self.names.get(name).map_or(&[][..], Vec::as_slice);
        let has_exact = entries.iter().any(|(own, _)| own.as_deref() == qualifier);
        let mut positions: Vec<usize> = (entries.iter())
            .filter(|(own, _)| own.as_deref() == qualifier || (qualifier.is_none() && !has_exact))
            .map(|(_, position)| *position)
            .collect();
        positions.dedup();
        positions
    }

    fn unknown(&self, qualifier: Option<&str>, name: &str) -> Error {
        let column = written(qualifier, name);
        if let Some(input) = &self.input {
            return input.find(qualifier, name).err().unwrap_or_else(|| {
                Error::statement(format!(
                    "column {column} is not part of GROUP BY; add it there, or pass it to an \
                     aggregate function such as LATEST_BY_OFFSET"
                ))
            });
        }
        let is_source = |wanted: &str| {
            self.names.values().flatten().any(|(own, _)| own.as_deref() == Some(wanted))
        };
        let hint = match qualifier {
            Some(qualifier) if self.names.contains_key(qualifier) && !is_source(qualifier) => {
                format!("write {}->{} for a field of a struct", quote(qualifier), quote(name))
            }
            Some(qualifier) if !is_source(qualifier) => {
                format!("{} is not a source or an alias of this query", quote(qualifier))
            }
            None if matches!(name, "WINDOWSTART" | "WINDOWEND") => {
                "it exists only in a windowed source and in the results of a window".to_owned()
            }
            _ if self.names.is_empty() => "only constants are allowed here".to_owned(),
            _ => match similar(name, self.names.keys().map(String::as_str)) {
                Some(other) => format!("did you mean {}?", quote(other)),
                None => "DESCRIBE lists a source's columns".to_owned(),
            },
        };
        Error::statement(format!("column {column} cannot be resolved; {hint}"))
    }

    /// A copy of `expr` in which each column is named by its position.
    fn canonical(&self, expr: &Expr) -> Expr {
        let scope = self.input.as_deref().unwrap_or(self);
        let mut variables = BTreeSet::new();
        tree::any(expr, &mut |each| {
            variables.extend(tree::parameters(each));
            false
        });
        let mut copy = expr.clone();
        let _ = visit_expressions_mut(&mut copy, |each| {
            if let Some((qualifier, name)) = tree::name(each)
                && (qualifier.is_some() || !variables.contains(name))
                && let [position] = scope.candidates(qualifier, name)[..]
            {
                *each = Expr::Identifier(Ident::with_quote('[', position.to_string()));
            }
            ControlFlow::<()>::Continue(())
        });
        copy
    }
}

fn written(qualifier: Option<&str>, name: &str) -> String {
    match qualifier {
        Some(qualifier) => format!("{}.{}", quote(qualifier), quote(name)),
        None => quote(name),
    }
}

/// The other name that `name` most likely misspells.
pub(super) fn similar<'a>(name: &str, names: impl Iterator<Item = &'a str>) -> Option<&'a str> {
    const LONGEST: usize = 128;
    let wanted = name.to_uppercase();
    names
        .filter(|other| *other != name && other.len().max(name.len()) <= LONGEST)
        .map(|other| {
            (strsim::normalized_damerau_levenshtein(&wanted, &other.to_uppercase()), other)
        })
        .filter(|(similarity, _)| *similarity >= SUGGESTION_SIMILARITY)
        .max_by(|left, right| left.0.total_cmp(&right.0))
        .map(|(_, other)| other)
}
