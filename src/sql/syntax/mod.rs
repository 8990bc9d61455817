//! The parser of ksqlDB's dialect.
//!
//! sqlparser's tokenizer splits the text. The grammar is written out here, so that it accepts only
//! the dialect and bounds the depth of a tree while it builds the tree.
//!
//! Expressions are sqlparser's `Expr`, but only these nodes occur. Parentheses leave no node.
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
//! | `COUNT(*)` | `Function` with an empty `List`, like `COUNT()`; another aggregate gets the argument `ROWTIME` |
//! | `t AT TIME ZONE z` | the call `CONVERT_TZ(t, 'UTC', z)` |
//! | `x => e`, `(k, v) => e` | `Lambda`, only as an argument; the body refers to a parameter by `Identifier` |
//! | `DATEADD(DAY, 1, d)` | the unit of `DATEADD`, `TIMESUB` and so on is a plural `SingleQuotedString`, such as `'DAYS'` |
//!
//! Use [`text`] in messages, because `Expr`'s own `Display` prints another dialect.

mod connectors;
mod expressions;
mod lexer;
mod lines;
mod parser;
mod print;
mod queries;
mod statements;
#[cfg(test)]
pub(crate) mod tests;
mod tree;
mod types;
mod variables;

use std::collections::BTreeMap;

use sqlparser::ast::DataType;

pub(crate) use self::{
    connectors::ConnectorStatement,
    expressions::{call_of, split_alias},
    lines::{Locator, with_line_feeds},
    print::{quote, text},
    tree::{call, children, children_mut, field, position},
    types::{TYPE_DEPTH, type_depth},
};
use self::{lexer::Kind, parser::Parser};
use crate::model::{Position, Result, SqlType, ast::Statement};

const START: Position = Position { line: 1, column: 1 };

/// Custom types, by name.
pub(crate) type Types = BTreeMap<String, SqlType>;

/// The values of `DEFINE`, by name. Names are matched without regard to case.
pub(crate) type Variables = BTreeMap<String, String>;

/// One statement of a request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Piece {
    /// From the first token up to and including the semicolon, which the last statement may lack.
    pub text: String,
    pub position: Position,
}

#[derive(Debug, Clone, PartialEq)]
pub(crate) struct Parsed {
    pub statement: Statement,
    /// The text after variables were substituted. [`parse_stored`] gives the same statement for it.
    pub text: String,
}

/// Splits a request into statements, and skips empty ones.
pub(crate) fn split(text: &str) -> Result<Vec<Piece>> {
    let text = &*lexer::normalize(text, START)?;
    let lexemes = lexer::lex(text, START)?;
    let statements = lexemes.split_inclusive(|lexeme| lexeme.kind == Kind::Symbol(";"));
    let pieces = statements.filter_map(|lexemes| {
        let (first, last) = (lexemes.first()?, lexemes.last()?);
        (first.kind != Kind::Symbol(";")).then(|| Piece {
            text: text[first.bytes.start..last.bytes.end].to_owned(),
            position: first.position,
        })
    });
    Ok(pieces.collect())
}

/// Substitutes variables and parses one statement. Positions refer to the text as it was written.
pub(crate) fn parse(piece: &Piece, variables: &Variables, types: &Types) -> Result<Parsed> {
    let (statement, text) = parse_with(piece, variables, types, |parser| parser.statement())?;
    Ok(Parsed { statement, text })
}

/// A statement of a request to `/ksql`.
pub(crate) enum AnyStatement {
    Sql(Statement),
    Connector(ConnectorStatement),
}

/// Like [`parse`], but it also accepts the connector statements. Returns the substituted text too.
pub(crate) fn parse_any(
    piece: &Piece,
    variables: &Variables,
    types: &Types,
) -> Result<(AnyStatement, String)> {
    parse_with(piece, variables, types, |parser| match parser.connector_statement()? {
        Some(statement) => Ok(AnyStatement::Connector(statement)),
        None => parser.statement().map(AnyStatement::Sql),
    })
}

type Rule<T> = fn(&mut Parser<'_>) -> Result<T>;

fn parse_with<T>(
    piece: &Piece,
    variables: &Variables,
    types: &Types,
    rule: Rule<T>,
) -> Result<(T, String)> {
    let text = &*lexer::normalize(&piece.text, piece.position)?;
    let mut lexemes = lexer::lex(text, piece.position)?;
    let substituted = variables::substitute(text, &lexemes, variables)?;
    if substituted.text != text {
        lexemes = lexer::lex(&substituted.text, piece.position)?;
        let mut locator = Locator::new(text, piece.position);
        for lexeme in &mut lexemes {
            lexeme.position = locator.position(substituted.original_offset(lexeme.bytes.start));
        }
    }
    let statement =
        only_statement(Parser::new(&substituted.text, lexemes, piece.position, types), rule)?;
    Ok((statement, substituted.text))
}

/// Parses a [`Parsed::text`] again. A second substitution would remove another `$` from `$${name}`.
///
/// A CR does not end a comment here. [`parse`] has replaced such a CR with LF, and a query that
/// release 0.3.0 or earlier stored must keep the plan that its state belongs to.
pub(crate) fn parse_stored(text: &str, types: &Types) -> Result<Statement> {
    only_statement(Parser::new(text, lexer::lex(text, START)?, START, types), |parser| {
        parser.statement()
    })
}

fn only_statement<T>(mut parser: Parser<'_>, rule: Rule<T>) -> Result<T> {
    let statement = rule(&mut parser)?;
    parser.eat_symbol(";");
    parser.finish()?;
    Ok(statement)
}

pub(crate) fn parse_type(text: &str, types: &Types) -> Result<SqlType> {
    let text = &*lexer::normalize(text, START)?;
    let mut parser = Parser::new(text, lexer::lex(text, START)?, START, types);
    let sql_type = parser.sql_type()?;
    parser.finish()?;
    Ok(sql_type)
}

#[cfg(test)]
pub(crate) fn parse_expression(text: &str, types: &Types) -> Result<crate::model::ast::Expr> {
    let text = &*lexer::normalize(text, START)?;
    let mut parser = Parser::new(text, lexer::lex(text, START)?, START, types);
    let expr = parser.expression()?;
    parser.finish()?;
    Ok(expr)
}

/// The target of an `Expr::Cast`.
pub(crate) fn cast_type(data_type: &DataType) -> Result<SqlType> {
    parse_type(&data_type.to_string(), &Types::new())
}
